//! A command on one shard runs at the core that owns it, within the budget of that core's turn.
//!
//! Gain: one message each way serves all such commands of a turn, and no shard moves (ADR 4).

use base::limits::COMMANDS_AHEAD_MAX;
use base::placement::ShardSet;
use base::resp::write_reply;
use engine::args::Args;
use engine::args::ArgsBatch;
use engine::command::spec::CommandSpec;
use engine::error::CommandError;

use crate::clients::waiting_room::QueuedWork;
use crate::connection::Connection;
use crate::connection::replies::Hold;
use crate::core::Core;
use crate::dispatch::admission::checks::{Obstacle, Operation, check};
use crate::dispatch::caller::{Outcome, Recipient};
use crate::dispatch::order::is_writer;
use crate::mesh::lead::LeaderEpoch;
use crate::mesh::routing::forward::Answers;
use crate::mesh::routing::forward::ForwardedCommands;
use crate::mesh::routing::forward::ForwardedHead;
use crate::metrics::counters::Counter;
use crate::replica::lead::serving::READ_ONLY;
use crate::routes::job::large;

impl Core {
    /// Sends a command to its shard's core and reserves a slot for the reply.
    pub(crate) fn forward(
        &mut self,
        connection: &mut Connection,
        (core, shard): (u16, u16),
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) {
        let key_location = args.get(1).map(|arg| self.store.shards.locate(arg));
        let header = ForwardedHead {
            key_place: key_location,
            ..self.forward_header(connection, spec, shard)
        };
        connection.expect_forwarded(header.ticket, spec.answers_briefly(args), args.span_bytes());
        if is_writer(spec) && self.orders_writes() {
            connection.replies.order.record_write(&[shard]);
        } else if connection.replies.origin.keeps_replies && self.orders_writes() {
            // A later write must not survive without this command's outcome.
            connection.replies.order.record_outcome(shard);
        }
        connection.replies.order.forwarded_shard = Some(shard);
        self.context.counters.add(Counter::Forwarded, 1);
        self.context.polling.awaits_answers = true;
        connection.replies.affinity.record(core, 1, connection.commands_total);
        let now_ns = self.context.now.mono_ns;
        match self.store.shards.received.as_ref().and_then(|it| ArgsBatch::take_over(args, it)) {
            None => self.context.outbox.add_command(core, header, args, now_ns),
            Some(batch) => {
                let header = ForwardedHead { words: (0, args.len() as u32), ..header };
                self.context.outbox.add_batch(core, header, batch, now_ns);
            }
        }
    }

    #[inline]
    pub(crate) fn forward_header(
        &mut self,
        connection: &Connection,
        spec: &'static CommandSpec,
        shard: u16,
    ) -> ForwardedHead {
        ForwardedHead {
            account: connection.meter.account_id,
            spec,
            conn: connection.id,
            ticket: connection.replies.origin.ticket(),
            key_place: None,
            shard,
            db: connection.db,
            protocol: connection.protocol,
            no_touch: connection.no_touch,
            is_tracked: connection.listening.tracks_reads,
            reads_replica: connection.reads_replica
                && (connection.session_flags.reads_follower_shards
                    || !self.replication.leadership.routes_by_slot()),
            epoch: self.replication.leadership.epoch(),
            words: (0, 0),
        }
    }

    /// At the start of a turn, runs the work that exceeded the previous turn's budget.
    pub(crate) fn run_deferred_work(&mut self) {
        for shard in self.context.budget.parked_left.drain(..) {
            self.waiting.wake_line(shard);
        }
        self.run_ready();
        if let Some((forwarded, first)) = self.waiting.forwards.rest.take() {
            self.on_forwarded_commands(forwarded, first);
        }
        while self.waiting.forwards.has_run_all()
            && let Some(message) = self.waiting.forwards.behind.pop_front()
        {
            self.on_message(message);
        }
    }

    /// Runs forwarded commands from index `first` on, within the turn's budget.
    pub(crate) fn on_forwarded_commands(
        &mut self,
        forwarded: Box<ForwardedCommands>,
        first: usize,
    ) {
        let mut index = first;
        while index < forwarded.heads.len() {
            if !self.context.budget.has_room_for_others() {
                self.waiting.forwards.rest = Some((forwarded, index));
                return;
            }
            let end = forwarded.heads.len().min(index + COMMANDS_AHEAD_MAX);
            let headers = &forwarded.heads[index..end];
            self.store
                .shards
                .prefetch(headers[0].db, headers.iter().filter_map(|header| header.key_place));
            let batch_start = index;
            self.context.begin_delayed_commands(forwarded.sent_ns);
            self.store.shards.received = forwarded.words.shared().cloned();
            for header in headers {
                let args = forwarded.words.get(header.words.0, header.words.1);
                self.run_or_queue(forwarded.from, header, args);
                self.run_ready();
                index += 1;
                if !self.context.budget.has_room_for_others() {
                    break;
                }
            }
            self.store.shards.received = None;
            self.context.measures.end_waited();
            self.context.spend_forwarded(index - batch_start);
        }
        self.context.outbox.keep_commands(forwarded);
    }

    fn run_or_queue(&mut self, from: u16, header: &ForwardedHead, args: Args<'_>) {
        if self.store.shards.holds(usize::from(header.shard))
            && !self.waiting.has_line(header.shard)
        {
            if let (Some(key), Some(location)) = (args.get(1), header.key_place) {
                self.store.shards.know(key, location);
            }
            self.run_forwarded(from, header, args);
            return self.store.shards.forget_known();
        }
        if self.may_pass_forwarded(from, header, args) {
            return self.read_suspended(|core| core.run_forwarded(from, header, args));
        }
        self.waiting.park(header.shard, QueuedWork::forwarded(from, *header, args));
        if self.store.is_frozen(header.shard) {
            self.waiting.wake_line(header.shard);
        }
    }

    /// Delivers other cores' replies to the clients whose commands were forwarded.
    pub(crate) fn on_remote_replies(&mut self, answers: &Answers) {
        for (conn, ticket, bytes) in &answers.shared {
            if let Some(connection) = self.clients.connections.get_mut(*conn) {
                connection.replies.share_answer(*ticket, bytes.clone());
            }
        }
        self.context.polling.awaits_answers = false;
        let mut answers = answers.iter().peekable();
        while let Some((conn, ticket, answer)) = answers.next() {
            let Some(mut connection) = self.clients.connections.take(conn) else {
                self.clients.connections.on_late_answer(conn);
                continue;
            };
            connection.replies.answer(ticket, Hold::Open, answer);
            while let Some((_, ticket, answer)) = answers.next_if(|next| next.0 == conn) {
                connection.replies.answer(ticket, Hold::Open, answer);
            }
            if connection.query.is_empty() {
                connection.replies.end_pipeline();
            }
            self.context.polling.awaits_answers |= connection.replies.awaited_of_cores() > 0;
            if connection.query.is_empty()
                && connection.replies.awaits_answer_soon()
                && connection.delays_ready_replies()
                && !connection.must_read()
            {
                // No input is left and the next reply is imminent, so send them together.
                self.clients.connections.put_back(connection);
                continue;
            }
            self.reschedule_connection(connection);
            self.clients.mark_dirty(conn);
        }
    }

    /// Runs one command of another core's client: its shard is held here.
    pub(crate) fn run_forwarded(&mut self, from: u16, header: &ForwardedHead, args: Args<'_>) {
        match check(self, Operation::Forwarded(header)) {
            Ok(()) => self.execute_forwarded(from, header, args),
            Err(Obstacle::Wait) => unreachable!("a forwarded command has begun"),
            Err(Obstacle::Outdated)
                if self.replication.leadership.routes_by_slot()
                    || header.epoch == LeaderEpoch::SPREAD =>
            {
                crate::dispatch::admission::spread::queue_or_redirect(self, from, header, args)
            }
            Err(Obstacle::Outdated) => self.refuse_forwarded(from, header, READ_ONLY.as_bytes()),
            Err(Obstacle::Denied(CommandError(text))) => self.refuse_forwarded(from, header, &text),
        }
    }

    #[cold]
    pub(crate) fn refuse_forwarded(&mut self, from: u16, header: &ForwardedHead, error: &[u8]) {
        self.context.count_error(error);
        let answer = write_reply(header.protocol, |reply| reply.error(error));
        self.context.outbox.add_answer(from, header, (&answer, None));
    }

    #[inline]
    fn execute_forwarded(&mut self, from: u16, header: &ForwardedHead, args: Args<'_>) {
        let needed = match header.spec.keys {
            [] => self.store.held_shards_needed(header.spec, args),
            _ => ShardSet::from([header.shard]),
        };
        let mut reply = std::mem::take(&mut self.waiting.forwards.reply_buffer);
        let recipient = Recipient::Remote { core: from, head: header, buffer: &mut reply };
        match self.run_operation(recipient, header.spec, args, &needed) {
            Outcome::Answered | Outcome::Rejected | Outcome::Shared(_) => {}
            Outcome::Blocked(_) => unreachable!("a command that may block is not forwarded"),
            Outcome::Large if super::cold::snapshot::begin(self, from, header, args) => {}
            Outcome::Large => large::offload_forwarded(self, from, header, args),
        }
        self.waiting.forwards.recycle_buffer(reply);
    }
}
