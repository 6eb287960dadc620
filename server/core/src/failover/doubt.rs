//! Numbers the commands of a tunnel, and keeps its client waiting if the leader is lost with writes
//! in flight. The log then shows which commands have run, and the follower resends the others
//! (ADR 112). A command is in doubt until the log has shown its outcome.

use base::machine::io::ConnId;
use faults::Fault;

use super::fence;
use crate::clients::waiting_room::WaitingRoom;
use crate::connection::Connection;
use crate::connection::tunnel::Tunnel;
use crate::connection::tunnel::ledger::Ledger;
use crate::connection::tunnel::outcome::{NODE_COUNT, NUMBER_COUNT, TAG_COUNT, first_id, tag_of};
use crate::connection::tunnel::queue::settlement::DoubtCause;
use crate::connection::tunnel::words::{KEEP, ORIGIN, write_command};
use crate::context::{COORDINATOR, Context};
use crate::core::Core;
use crate::mesh::routing::outcomes::OutcomeMessage;
use crate::metrics::counters::Counter;
use crate::replica::Replication;
use crate::replica::leadership::Mode;
use crate::routes::tunnel::state::Tunnels;
use crate::routes::tunnel::upstream::empty_cache;

/// Counts and logs the disconnection of a client whose commands have an unknown outcome.
pub(crate) fn count_disconnect(context: &mut Context, connection: &Connection, cause: DoubtCause) {
    let (counter, reason) = match cause {
        DoubtCause::OldVersion => {
            (Counter::DoubtOfOldVersion, "leaders are spread, or the cluster version is below 11")
        }
        DoubtCause::Unlogged => {
            (Counter::DoubtOfUnlogged, "a command acts outside the log, or runs long")
        }
        DoubtCause::Oversized => {
            (Counter::DoubtOfOversized, "its commands or replies in flight are too large")
        }
        DoubtCause::Skipped => (Counter::DoubtOfSkipped, "this node has skipped entries"),
        DoubtCause::Overdue => (Counter::DoubtOverdue, "no new leader has served in time"),
        DoubtCause::Withheld => {
            (Counter::DoubtOfWithheld, "a write has run, but a reply up to it is lost")
        }
    };
    context.counters.add(counter, 1);
    tracing::warn!(
        client = %connection.peer,
        last_command = connection.last_command.map(|spec| spec.full_name),
        "client disconnected: the leader was lost, and the outcome of its commands is unknown, \
         because {reason}"
    );
}

impl Tunnels {
    /// Tells the leader how to log the next commands. Returns false if those commands must wait for
    /// earlier replies. They wait if the tunnel's tag is running out of numbers, if the term has
    /// changed, or if a write would overtake a command whose reply is not logged.
    #[inline]
    pub(crate) fn prepare_commands(
        &mut self,
        context: &Context,
        replication: &Replication,
        client: ConnId,
        tunnel: &mut Tunnel,
    ) -> bool {
        if !tunnel.queue.begins_command() || tunnel.is_sending {
            return true;
        }
        let answered_count = tunnel.queue.answered_count();
        // A split begins a new term, in which the same leader goes on serving the tunnel.
        let is_usable = |it: &Ledger| {
            answered_count - it.first_count < NUMBER_COUNT / 2
                && it.began_ns.is_some() == context.has_seamless_failover()
                && (it.term == context.first_shard_term || Fault::TermOfSplitIgnored.is_injected())
        };
        if !tunnel.ledger.as_ref().is_some_and(is_usable) {
            if tunnel.queue.is_under_way() {
                return tunnel.ledger.is_none();
            }
            self.begin_ledger(context, replication, client, tunnel);
        }
        let Some(ledger) = &mut tunnel.ledger else { return true };
        ledger.forget_before(ledger.id_after(answered_count));
        let keeps_replies = tunnel.queue.needs_logged_replies(ledger.has_waited);
        // Do not wait behind a blocked command. It may never be answered, and the leader must still
        // notice if the client disconnects.
        if keeps_replies
            && !ledger.keeps_replies
            && tunnel.queue.is_under_way()
            && !tunnel.queue.is_blocked()
        {
            ledger.has_waited = true;
            return false;
        }
        if std::mem::replace(&mut ledger.keeps_replies, keeps_replies) != keeps_replies {
            let flag: &[u8] = if keeps_replies { b"1" } else { b"0" };
            write_command(&mut tunnel.preface, [KEEP, flag].into_iter());
        }
        true
    }

    /// Starts a new numbering of the commands. Call it only while no command is in flight.
    #[cold]
    fn begin_ledger(
        &mut self,
        context: &Context,
        replication: &Replication,
        client: ConnId,
        tunnel: &mut Tunnel,
    ) {
        let node = context.node.node;
        let has_same_number = |other: u64| other != node && other % NODE_COUNT == node % NODE_COUNT;
        let can_number = replication.leadership.mode() == Mode::Single
            && !replication.membership.other_nodes().any(|(other, _)| has_same_number(other.0));
        if !can_number && tunnel.ledger.is_none() {
            return;
        }
        self.end_ledger(tunnel);
        // A tag modulo the number of cores is the id of the core that assigned the tag.
        let cores = context.config.cores as u32;
        let tag = loop {
            self.last_serial = (self.last_serial + 1) % (TAG_COUNT / cores);
            let tag = self.last_serial * cores + u32::from(context.id);
            if !self.client_by_tag.contains_key(&tag) {
                break tag;
            }
        };
        self.client_by_tag.insert(tag, client);
        let id = first_id(node, context.outcomes.start, tag);
        let term = context.first_shard_term;
        let ledger = tunnel.ledger.insert(Ledger::new(id, tunnel.queue.answered_count(), term));
        ledger.began_ns = context.has_seamless_failover().then_some(context.now.mono_ns);
        let numbers = [id, term.0].into_iter().chain(ledger.began_ns);
        let numbers = Vec::from_iter(numbers.map(|number| number.to_string()));
        let words =
            Vec::from_iter([ORIGIN].into_iter().chain(numbers.iter().map(String::as_bytes)));
        write_command(&mut tunnel.preface, words.into_iter());
    }

    pub(crate) fn end_ledger(&mut self, tunnel: &mut Tunnel) {
        if let Some(ledger) = tunnel.ledger.take() {
            self.client_by_tag.remove(&tag_of(ledger.first_id));
        }
    }

    /// Handles the loss of a connection that the leader did not close with a final message. A
    /// client that must be disconnected for its subscriptions first gets the replies of its writes.
    pub(crate) fn lose_upstream(
        &mut self,
        context: &mut Context,
        waiting: &mut WaitingRoom,
        connection: &mut Connection,
    ) {
        let Some(tunnel) = &mut connection.tunnel else { return };
        let has_writes = tunnel.queue.is_under_way() && !tunnel.queue.may_repeat();
        if !has_writes || Fault::TunnelRepeats.is_injected() {
            return self.disconnect_upstream(context, waiting, connection, false);
        }
        let knowable = tunnel.ledger.as_mut().ok_or(DoubtCause::OldVersion).and_then(|ledger| {
            tunnel.queue.check_knowable(ledger).map(|()| ledger.lost_ns = Some(context.now.mono_ns))
        });
        if let Err(cause) = knowable {
            return self.give_up(context, waiting, connection, cause);
        }
        if let Some(Ledger { first_id, began_ns: Some(began_ns), .. }) = tunnel.ledger {
            fence::send(context, COORDINATOR, OutcomeMessage::Lost(first_id, began_ns));
        }
        self.close_upstream(&tunnel.upstream, &mut context.outputs);
        tunnel.reset_upstream();
        self.dirty.push(connection.id);
        empty_cache(connection);
    }

    /// Disconnects a client that has waited too long for the outcome of its commands.
    pub(crate) fn limit_doubt(
        &mut self,
        context: &mut Context,
        waiting: &mut WaitingRoom,
        connection: &mut Connection,
    ) {
        let ledger = connection.tunnel.as_ref().and_then(|tunnel| tunnel.ledger.as_ref());
        let Some((since_ns, term)) = ledger.and_then(|it| Some((it.lost_ns?, it.term))) else {
            return;
        };
        let wait_ns = context.doubt_ns_max(context.first_shard_term > term);
        match context.now.mono_ns < since_ns + wait_ns {
            true => self.wake_by(since_ns + wait_ns),
            false => self.give_up(context, waiting, connection, DoubtCause::Overdue),
        }
    }

    pub(crate) fn give_up(
        &mut self,
        context: &mut Context,
        waiting: &mut WaitingRoom,
        connection: &mut Connection,
        cause: DoubtCause,
    ) {
        count_disconnect(context, connection, cause);
        self.close_after_replies(context, waiting, connection);
    }
}

impl Core {
    /// Answers commands in doubt from the log, once no further outcome of theirs can arrive.
    #[cold]
    pub(crate) fn settle_doubt(&mut self, connection: &mut Connection) {
        let Core { context, waiting, tunnels, .. } = self;
        let Some(tunnel) = &mut connection.tunnel else { return };
        let is_settled = |ledger: &&mut Ledger| {
            ledger.is_fenced
                || ledger.began_ns.is_none() && tunnels.fence.settled_term > Some(ledger.term)
                || Fault::OutcomesUnawaited.is_injected()
        };
        let Some(ledger) = tunnel.ledger.as_mut().filter(is_settled) else { return };
        tunnel.lost_term = ledger.term.0;
        if !tunnel.queue.repeats_publication() {
            tunnel.first_publishing_term = ledger.began_ns.map_or(0, |_| ledger.term.0);
        }
        let settlement = tunnel.queue.settle(ledger, connection.replies.begin().0);
        context.counters.add(Counter::RecoveredWrites, settlement.recovered_count);
        context.counters.add(Counter::ResentWrites, settlement.resent_count);
        context.counters.add(Counter::OvertakenCommands, settlement.overtaken_count);
        connection.replies.order.has_read_ahead |=
            connection.reads_replica || settlement.recovered_count > 0;
        if let Some(cause) = settlement.failure {
            return tunnels.give_up(context, waiting, connection, cause);
        }
        tunnel.queue.count_loss(Some(ledger.term));
        tunnels.disconnect_upstream(context, waiting, connection, true);
        if !settlement.session_changes.is_empty() {
            self.apply_session_changes(connection, settlement.session_changes);
        }
    }
}
