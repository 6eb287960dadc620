//! The effects on clients of gaining or losing leadership, and of shutdown.

use base::limits::UNREAD_DRAIN_NS_MAX;
use base::machine::io::{ConnId, Output};
use replication::fault::{Fault, is_planted};
use replication::ids::Lsn;
use replication::log::LogWriter;

use super::{Core, spread, system};
use crate::admin::sentinel::publish_switch;
use crate::connection::Connection;
use crate::connection::tunnel::Until;
use crate::connection::waiting::Waiting;
use crate::mesh::lead::{CoordinatorMessage, Step};
use crate::replica::lead::Serving;
use crate::replica::lead::handover::is_settled;
use crate::replica::shard::Replica;

impl Core {
    /// Drives the Raft groups, whose records join this turn's log write.
    pub(crate) fn drive_groups(&mut self) {
        self.replication.begin_driving(&mut self.context, &mut self.store, &self.checkpoints);
        self.replication.drive_scheduled(&mut self.context, &mut self.store, &mut self.checkpoints);
        while self.context.lifecycle.failure().is_none() && self.change_primary() {
            self.replication.drive_scheduled(
                &mut self.context,
                &mut self.store,
                &mut self.checkpoints,
            );
        }
        if self.replication.has_shard_leaders() {
            spread::drive(self);
        }
        spread::take_own_news(self);
        for shard in self.replication.replicas.take_discarded() {
            spread::refresh_copy(self, shard);
            self.turn_back_parked(shard);
        }
        self.replication.drive_catch_up(&mut self.context, &mut self.store);
        self.refresh_serving();
    }

    /// Takes the next step that this core's shards take together. Returns whether there was one,
    /// after which their groups have to be driven again.
    pub(super) fn change_primary(&mut self) -> bool {
        if self.replication.must_step_down() {
            self.end_period(true);
            self.replication.report_core_status(&mut self.context, &self.store);
            return true;
        }
        if !self.replication.leadership.is_open() {
            // The cores of a new leader have all its users before they serve.
            system::drive(self);
        }
        let sought = self.replication.report_core_status(&mut self.context, &self.store);
        self.context.is_coordinator()
            && self.replication.coordinate(&mut self.context, &mut self.store)
            || sought
    }

    /// Passes a coordinator message to `Replication`, and applies its effects on clients.
    pub(crate) fn on_coordinator_message(&mut self, word: CoordinatorMessage) {
        let ends = match word {
            CoordinatorMessage::Ended { period } => self.replication.leadership.is_in(period),
            _ => false,
        };
        let transfers = matches!(word, CoordinatorMessage::HandOver(Step::Transfer { .. }));
        self.replication.on_coordinator_message(&mut self.context, &mut self.store, word);
        if ends {
            self.end_period(false);
        } else if transfers {
            self.refresh_serving();
        }
    }

    /// Ends the leader epoch. Clients are disconnected, since their writes are in doubt and their
    /// reads may show uncommitted data. After a planned hand-over neither applies.
    pub(super) fn end_period(&mut self, tell: bool) {
        self.end_reservations();
        if self.replication.leave_period(&mut self.context, &self.store, tell) {
            self.dismiss_subscribers();
            self.clients.connections.iter_mut().for_each(|c| c.expects_leader = true);
            match self.replication.handover.stops() {
                true => self.end_waits_of_leader(),
                false => self.move_waits_of_leader(),
            }
        } else {
            let all = self.clients.connections.iter().filter(|connection| !connection.is_sentinel);
            let all: Vec<_> = all.map(|connection| connection.id).collect();
            let clients = all.len();
            all.into_iter().for_each(|conn| self.close_in_doubt(conn));
            tracing::warn!(
                core = self.context.id,
                clients,
                "lost leadership; disconnecting clients"
            );
        }
        self.clients.connections.forget_departed();
        self.replication.follow_again(&mut self.context, &mut self.store, &mut self.checkpoints);
        self.forget_gatherings();
        self.pubsub.forget_unreleased();
        // CLIENT UNPAUSE goes to the next leader from now on.
        self.end_pause();
        self.replication.leave_handover(&mut self.context);
        self.refresh_serving();
    }

    /// Cluster clients repeat the commands of a lost connection, writes too. They repeat none that
    /// got an error.
    pub(super) fn close_in_doubt(&mut self, conn: ConnId) {
        let is_plain =
            |c: &mut Connection| !c.is_tunnelled() && c.tunnel.is_none() && !c.is_subscribed();
        if !self.context.config.discovery.cluster_enabled
            || !self.clients.connections.get_mut(conn).is_some_and(is_plain)
        {
            return self.close_connection(conn);
        }
        let Some(mut connection) = self.clients.connections.take(conn) else { return };
        self.stop_waiting(&mut connection);
        self.unwatch_all(&mut connection);
        let error = if is_planted(Fault::DoubtDenied) { "CLUSTERDOWN Try again" } else { IN_DOUBT };
        for _ in 0..connection.replies.replace_all(error) {
            self.context.count_error(error.as_bytes());
        }
        connection.closing = true;
        self.settle(connection);
    }

    /// Updates the serving state as of the start of this turn.
    pub(crate) fn refresh_serving(&mut self) {
        if self.replication.replicas.is_grouped() {
            let now = self.replication.serving_at(&self.context, self.context.lease_now_ns());
            if self.replication.leadership.set_serving(now) {
                self.on_serving_changed();
            }
        }
    }

    pub(crate) fn on_serving_changed(&mut self) {
        self.replication.system.wake_by(0);
        if let Some(leaders) = self.replication.note_leader(&self.context) {
            publish_switch(&self.context, &self.replication, &mut self.clients, leaders);
        }
        if matches!(self.replication.leadership.serving(), Serving::AsReplica(_)) {
            self.dismiss_tunnelled(|_| true);
            self.replication.spread.forget_moves();
        }
        if !self.tunnels.is_empty() {
            self.tend_all_tunnels();
        }
    }

    /// After a hand-over, disconnects subscribers, since publications now go to the new leader. The
    /// disconnect shows them that they may have missed messages.
    pub(crate) fn dismiss_subscribers(&mut self) {
        let own = self
            .clients
            .connections
            .iter()
            .filter(|c| c.subscriptions.is_some() || c.listening.is_bound_to_leader())
            .filter(|c| !c.is_tunnelled() && !c.is_sentinel);
        for conn in own.map(|connection| connection.id).collect::<Vec<ConnId>>() {
            let Some(mut connection) = self.clients.connections.take(conn) else { continue };
            connection.closing = true;
            self.settle(connection);
        }
    }

    /// After a hand-over, local clients stay connected. Their blocking commands move to the new
    /// leader, and their watched keys count as changed.
    pub(crate) fn move_waits_of_leader(&mut self) {
        let own = self.clients.connections.iter().filter(|connection| !connection.is_tunnelled());
        let waits = own.filter(|c| c.waiting.is_blocked() || !c.watched.is_empty());
        for conn in waits.map(|connection| connection.id).collect::<Vec<ConnId>>() {
            let Some(mut connection) = self.clients.connections.take(conn) else { continue };
            if connection.waiting.is_blocked()
                && let Some(command) = self.stop_waiting(&mut connection)
            {
                self.waiting
                    .enter(&mut connection, Waiting::for_tunnel(command.as_args(), Until::Local));
            }
            if !connection.watched.is_empty() {
                self.unwatch_all(&mut connection);
                connection.watch_lost = true;
            }
            self.settle(connection);
        }
    }

    /// After a hand-over for shutdown, ends the waits of clients that are blocked on keys or in
    /// WAIT, or that watch keys, since they must go to the new leader. Other clients stay for now.
    pub(super) fn end_waits_of_leader(&mut self) {
        let (mut blocked, mut watching): (Vec<ConnId>, Vec<ConnId>) = Default::default();
        for connection in
            self.clients.connections.iter().filter(|connection| !connection.is_tunnelled())
        {
            match &connection.waiting {
                Waiting::Key(_) | Waiting::Nodes(_) => blocked.push(connection.id),
                _ if !connection.watched.is_empty() => watching.push(connection.id),
                _ => {}
            }
        }
        for conn in blocked {
            self.end_waiting(conn, Some(UNBLOCKED));
            if let Some(connection) = self.clients.connections.get_mut(conn) {
                connection.closing = true;
            }
            self.clients.mark_dirty(conn);
        }
        watching.into_iter().for_each(|conn| self.close_connection(conn));
    }

    /// The database has become read-only, so its workers must go to the new primary.
    pub(super) fn unblock_all(&mut self) {
        let blocked =
            self.clients.connections.iter().filter(|it| matches!(it.waiting, Waiting::Key(_)));
        for conn in Vec::from_iter(blocked.map(|connection| connection.id)) {
            self.end_waiting(conn, Some(UNBLOCKED));
            self.clients.mark_dirty(conn);
        }
    }

    /// Ends the turn of a hand-over, once the turn's replies are out.
    pub(crate) fn end_turn_of_handover(&mut self) {
        self.replication.handover.on_turn();
        if self.replication.handover.is_idle() {
            return;
        }
        if self.replication.handover.is_growing() {
            return super::growth::end_turn(self);
        }
        let drains = self.replication.handover.holds_commands();
        // This turn's replies may depend on a lease that has ended.
        let is_drained = drains && self.clients.dirty.is_empty() && self.is_drained();
        self.replication.drive_handover(&mut self.context, is_drained);
        if drains && self.replication.handover.awaits_leader() {
            self.refresh_serving();
        }
    }

    /// Everything that was executed here is committed, and its replies are out.
    fn is_drained(&self) -> bool {
        let Core { store, replication, clients, .. } = self;
        // A reply passed to the kernel counts as sent, even if unread.
        let waits = |replies: &crate::connection::replies::Replies| {
            replies.awaits_answer_soon() || replies.has_ready() && !replies.is_sending()
        };
        let settled =
            |shard, replica: &Replica| !replica.is_out && is_settled(store, shard, replica);
        replication.replicas.iter().all(|(shard, replica)| settled(shard, replica))
            && !self.has_operations()
            && !clients.connections.iter().any(|connection| waits(&connection.replies))
    }

    /// Whether an operation has begun here that is not released yet.
    pub(super) fn has_operations(&self) -> bool {
        let Core { store, waiting, gatherings, jobs, .. } = self;
        !store.touched.is_empty()
            || !store.gate.is_idle()
            || !gatherings.is_idle()
            || !self.scatters.is_idle()
            || !store.reserved.shards.is_empty()
            || !jobs.is_idle()
            || !waiting.forwards.has_run_all()
            || waiting.awaits_shards()
    }

    /// Disconnects clients whose unread replies would block shutdown. Runs a few times a second.
    pub(crate) fn close_unread_at_stop(&mut self) {
        if !self.context.lifecycle.is_draining() {
            return;
        }
        let (now_ns, since_ns) =
            (self.context.now.mono_ns, self.replication.handover.stopping_since_ns());
        let is_stuck = |connection: &&Connection| {
            let taken_ns = connection.taken_ns.max(since_ns);
            connection.replies.is_sending() && now_ns >= taken_ns + UNREAD_DRAIN_NS_MAX
        };
        let stuck: Vec<_> =
            self.clients.connections.iter().filter(is_stuck).map(|c| c.id).collect();
        for conn in stuck {
            let Some(connection) = self.clients.connections.get_mut(conn) else { continue };
            tracing::warn!(
                client = %connection.peer,
                unread_bytes = connection.replies.unsent_bytes(),
                "client disconnected at shutdown: it read nothing for {} s",
                UNREAD_DRAIN_NS_MAX / 1_000_000_000
            );
            self.close_connection(conn);
        }
    }

    /// Reports to the coordinator whether this core still owes replies. Runs before the outbox
    /// flush.
    pub(crate) fn say_if_quiet(&mut self) {
        if !self.context.lifecycle.is_draining()
            || self.replication.handover.is_all_quiet(&self.context)
        {
            return;
        }
        // Entries that a checkpoint would wait for must commit now, since Raft stops afterwards.
        let settled = |(shard, replica): (u16, &Replica)| {
            !replica.executes() || is_settled(&self.store, shard, replica)
        };
        let quiet = !self.has_answers()
            && self.clients.dirty.is_empty()
            && self.replication.replicas.iter().all(settled);
        self.replication.handover.report_quiet(&mut self.context, quiet);
    }

    /// Whether any work in flight will produce a reply.
    fn has_answers(&self) -> bool {
        let Core { context, store, clients, waiting, gatherings, jobs, .. } = self;
        !store.gate.is_idle()
            || !gatherings.is_idle()
            || !self.scatters.is_idle()
            || !store.reserved.shards.is_empty()
            || !jobs.is_idle()
            || self.replication.replicas.is_applying_large_entry()
            || self.standby.on_threads > 0
            || !waiting.for_script.is_empty()
            || !waiting.for_trip.is_empty()
            || !waiting.unrouted.is_empty()
            || waiting.has_woken()
            || !waiting.forwards.has_run_all()
            || !context.budget.parked_left.is_empty()
            || clients.connections.iter().any(|connection| {
                let replies = &connection.replies;
                replies.has_ready() || replies.is_sending() || replies.awaits_answer_soon()
            })
    }

    /// After SIGTERM: once every acknowledged write is durable and every reply out, the core stops.
    pub(crate) fn stop_if_drained(&mut self) {
        if !self.context.lifecycle.is_draining() || self.context.lifecycle.is_stopped() {
            return;
        }
        if self.replication.handover.is_all_quiet(&self.context)
            && self.replication.withholds_replies(&self.context)
        {
            // These late replies need a lease, which can no longer be obtained.
            for conn in std::mem::take(&mut self.clients.dirty) {
                self.close_connection(conn);
            }
        }
        if !self.replication.handover.is_all_quiet(&self.context)
            || self.has_answers()
            || self.tunnels.awaits_upstream(&self.context, &self.clients)
            || !self.checkpoints.finish_checkpoints(&self.context, &self.store)
        {
            return;
        }
        if let Some(log) = &mut self.store.log
            && !log.seal()
        {
            // The last record says that everything before it is durable; wait for it too.
            return self.store.push_log_operations(&mut self.context);
        }
        if let Some(durable) = self.store.log.as_ref().map(LogWriter::durable) {
            // Exclude the final seal record, whose loss is harmless.
            self.checkpoints.tell_reach(&self.context, Lsn(durable.0.saturating_sub(1)));
        }
        self.context.lifecycle.stop();
        self.context.flush_outbox();
        self.context.outputs.push(Output::Stop);
    }
}

/// Redis's error for a blocked client when its master becomes a replica.
const UNBLOCKED: &str =
    "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)";

pub const IN_DOUBT: &str = "ERR This node has lost the lead. The command may or may not have run";
