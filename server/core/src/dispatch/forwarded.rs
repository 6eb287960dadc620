//! Commands on one shard of another core: running them at the owner, and taking their answers.

use base::limits::COMMANDS_AHEAD_MAX;
use base::placement::ShardSet;
use engine::args::Args;
use engine::reply::Reply;

use super::caller::{Outcome, Recipient};
use super::large;
use crate::clients::waiting_room::Parked;
use crate::connection::replies::Hold;
use crate::core::Core;
use crate::mesh::lead::LeaderEpoch;
use crate::mesh::message::{Answers, ForwardedCommands, ForwardedHead};
use crate::replica::lead::serving::READ_ONLY;

impl Core {
    /// At the start of a turn, runs the work that exceeded the previous turn's budget.
    pub(crate) fn run_rest(&mut self) {
        for shard in self.context.budget.parked_left.drain(..) {
            self.waiting.wake_line(shard);
        }
        self.run_ready();
        if let Some((forwarded, first)) = self.waiting.forwards.rest.take() {
            self.on_run(forwarded, first);
        }
        while self.waiting.forwards.has_run_all()
            && let Some(message) = self.waiting.forwards.behind.pop_front()
        {
            self.on_message(message);
        }
    }

    /// Runs forwarded commands from index `first` on, within the turn's budget.
    pub(crate) fn on_run(&mut self, forwarded: Box<ForwardedCommands>, first: usize) {
        let mut at = first;
        while at < forwarded.heads.len() {
            if !self.context.budget.has_room_for_others() {
                self.waiting.forwards.rest = Some((forwarded, at));
                return;
            }
            let end = forwarded.heads.len().min(at + COMMANDS_AHEAD_MAX);
            let heads = &forwarded.heads[at..end];
            self.store.shards.prefetch(heads[0].db, heads.iter().filter_map(|head| head.key_place));
            let before = at;
            self.context.begin_waited(forwarded.sent_ns);
            self.store.shards.received = forwarded.words.shared().cloned();
            for head in heads {
                let args = forwarded.words.get(head.words.0, head.words.1);
                self.run_or_park(forwarded.from, head, args);
                self.run_ready();
                at += 1;
                if !self.context.budget.has_room_for_others() {
                    break;
                }
            }
            self.store.shards.received = None;
            self.context.measures.end_waited();
            self.context.spend_forwarded(at - before);
        }
        self.context.outbox.keep_commands(forwarded);
    }

    fn run_or_park(&mut self, from: u16, head: &ForwardedHead, args: Args<'_>) {
        if self.store.shards.holds(usize::from(head.shard)) && !self.waiting.has_line(head.shard) {
            if let (Some(key), Some(place)) = (args.get(1), head.key_place) {
                self.store.shards.know(key, place);
            }
            self.run_forwarded(from, head, args);
            self.store.shards.forget_known();
        } else {
            let command = Parked::forwarded(from, *head, args);
            self.waiting.park(head.shard, command);
            if self.store.is_frozen(head.shard) {
                self.waiting.wake_line(head.shard);
            }
        }
    }

    /// The answers to commands that were forwarded.
    pub(crate) fn on_answers(&mut self, answers: &Answers) {
        for (conn, ticket, bytes) in &answers.shared {
            if let Some(connection) = self.clients.connections.get_mut(*conn) {
                connection.replies.share_answer(*ticket, bytes.clone());
            }
        }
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
            if connection.query.is_empty()
                && connection.replies.awaits_answer_soon()
                && !connection.replies.is_ready_plenty()
                && !connection.must_read()
            {
                // Nothing can be run or sent before that answer.
                self.clients.connections.put_back(connection);
                continue;
            }
            self.settle(connection);
            self.clients.mark_dirty(conn);
        }
    }

    /// Runs one command of another core's client: its shard is held here.
    pub(crate) fn run_forwarded(&mut self, from: u16, head: &ForwardedHead, args: Args<'_>) {
        if self.replication.must_refuse(&self.context, head) {
            if self.replication.leadership.routes_by_slot() || head.period == LeaderEpoch::SPREAD {
                return super::spread::hold_forwarded(self, from, head, args);
            }
            self.context.count_error(READ_ONLY.as_bytes());
            let mut text = Vec::new();
            Reply::new(&mut text, head.protocol).error(READ_ONLY);
            return self.context.outbox.add_answer(from, head, (&text, None));
        }
        let needed = match head.spec.keys {
            [] => self.store.shards_in_hand(head.spec, args),
            _ => ShardSet::from_slice(&[head.shard]),
        };
        let mut reply = std::mem::take(&mut self.waiting.forwards.reply);
        let to = Recipient::Remote { core: from, head, buffer: &mut reply };
        match self.run_operation(to, head.spec, args, &needed) {
            Outcome::Answered | Outcome::Shared(_) => {}
            Outcome::Blocked(_) => unreachable!("a command that may block is not forwarded"),
            Outcome::Large => large::defer_forwarded(self, from, head, args),
        }
        self.waiting.forwards.keep_buffer(reply);
    }
}
