//! Handles client connections when this node gains or loses Raft leadership, or shuts down.
//!
//! A hand-over is a planned leadership transfer. A command is in doubt if it ran but may not
//! commit. A tunnelled connection is one that a follower proxies to this node. The coordinator is
//! core 0.
//!
//! A leader epoch is one unbroken period in which this node leads all shards.

use base::limits::UNREAD_DRAIN_NS_MAX;
use base::machine::io::{ConnId, Output};
use base::refusal::RefusalKind;
use faults::Fault;

use super::subscribers;
use crate::admin::sentinel::publish_switch_master;
use crate::connection::Connection;
use crate::connection::tunnel::TunnelWait;
use crate::connection::waiting::Waiting;
use crate::core::{Core, spread, system};
use crate::mesh::lead::{CoordinatorMessage, HandoverStep};
use crate::replica::lead::Serving;
use crate::replica::lead::barrier::Reason;
use crate::replica::lead::handover::is_fully_decided;
use crate::replica::shard::Replica;
use crate::routes::tunnel::upstream::count_lost_subscriber;

impl Core {
    /// Drives the Raft groups, whose records join this turn's log write.
    pub(crate) fn drive_raft_groups(&mut self) {
        self.replication.begin_driving(&mut self.context, &mut self.store, &self.checkpoints);
        self.replication.drive_scheduled(&mut self.context, &mut self.store, &mut self.checkpoints);
        while self.context.lifecycle.failure().is_none() && self.advance_leadership() {
            self.replication.drive_scheduled(
                &mut self.context,
                &mut self.store,
                &mut self.checkpoints,
            );
        }
        if self.replication.has_shard_leaders() {
            spread::drive(self);
        }
        if self.replication.membership.split_cut().is_some() {
            crate::backup::final_cut::drive_for_split(self);
        }
        spread::process_local_updates(self);
        for shard in self.replication.replicas.take_discarded() {
            spread::refresh_replica_readable(self, shard);
            self.reject_queued_claims(shard);
        }
        self.replication.drive_catch_up(&mut self.context, &mut self.store);
        self.replication.watch_log_room(&mut self.context, &mut self.store);
        self.refresh_serving();
        self.drive_fence();
        self.drive_message_log();
        if self.deposition.is_some() {
            self.drive_deposition();
        }
        if self.context.authors.has_full_generation() {
            let (now_ns, gate) = (self.context.host.monotonic_ns(), &self.store.gate);
            self.context.authors.begin_generation(now_ns, gate.unreleased_numbers());
        }
    }

    /// Performs the next leadership transition for all of this core's shards. Returns whether there
    /// was a transition, in which case the Raft groups must be driven again.
    pub(super) fn advance_leadership(&mut self) -> bool {
        self.announce_term();
        if self.replication.must_step_down() {
            self.end_leader_epoch(true);
            self.replication.report_core_status(&mut self.context, &self.store);
            return true;
        }
        if !self.replication.leadership.is_epoch_open() {
            // Distribute the current ACL users to all cores before a new leader serves.
            system::drive(self);
        }
        let has_progress = self.replication.report_core_status(&mut self.context, &self.store);
        self.context.is_coordinator()
            && self.replication.coordinate(&mut self.context, &mut self.store)
            || has_progress
    }

    /// Passes a coordinator message to `Replication`, and applies its effects on clients.
    pub(crate) fn on_coordinator_message(&mut self, message: CoordinatorMessage) {
        let ends_epoch = match message {
            CoordinatorMessage::Ended { epoch } => self.replication.leadership.is_in_epoch(epoch),
            _ => false,
        };
        let is_transfer =
            matches!(message, CoordinatorMessage::HandOver(HandoverStep::Transfer { .. }));
        self.replication.on_coordinator_message(&mut self.context, &mut self.store, message);
        if ends_epoch {
            self.end_leader_epoch(false);
        } else if is_transfer {
            self.refresh_serving();
        }
    }

    /// Ends the leader epoch. Clients with commands in flight are frozen, since their writes are in
    /// doubt and their reads may show uncommitted data. A planned hand-over leaves no such client.
    pub(crate) fn end_leader_epoch(&mut self, notify_cores: bool) {
        self.end_reservations();
        let epoch = self.replication.leadership.epoch();
        let is_drained = self.replication.leave_epoch(&mut self.context, &self.store, notify_cores);
        if !is_drained {
            self.replication.cancel_subscriber_moves();
        }
        self.clients.connections.iter_mut().for_each(|it| self.pubsub.drop_held(it));
        self.end_message_log();
        self.begin_deposition(epoch, is_drained);
        if !is_drained {
            self.close_inbound_tunnels(|_| true);
        }
        self.disconnect_subscribers();
        self.close_dropped_connections();
        self.clients.connections.iter_mut().for_each(|c| c.expects_leader = true);
        self.move_blocked_to_leader();
        self.clients.connections.forget_departed();
        self.replication.revert_to_follower(
            &mut self.context,
            &mut self.store,
            &mut self.checkpoints,
        );
        self.drop_trips();
        self.pubsub.drop_unreleased_events();
        // CLIENT UNPAUSE goes to the next leader from now on.
        self.end_pause();
        self.expire_final_cut(u64::MAX);
        self.replication.on_deposed_in_handover(&mut self.context);
        self.refresh_serving();
    }

    /// Closes a connection whose pending commands have an unknown outcome. In cluster mode they get
    /// errors first, since cluster clients retry even writes after a plain disconnect.
    pub(crate) fn close_in_doubt(&mut self, conn: ConnId) {
        let Some(mut connection) = self.clients.connections.take(conn) else { return };
        let is_plain = !connection.is_tunnelled()
            && connection.tunnel.is_none()
            && !connection.is_subscribed();
        if !self.context.config.discovery.cluster_enabled || !is_plain {
            return self.close_at_once(connection);
        }
        self.cancel_wait(&mut connection);
        self.unwatch_all(&mut connection);
        self.pubsub.drop_held(&mut connection);
        let error =
            if Fault::DoubtDenied.is_injected() { "CLUSTERDOWN Try again" } else { IN_DOUBT };
        for _ in 0..connection.replies.replace_all(error) {
            self.context.count_error(error.as_bytes());
        }
        connection.closing = true;
        self.reschedule_connection(connection);
    }

    /// Updates the serving state as of the start of this turn.
    #[inline]
    pub(crate) fn refresh_serving(&mut self) {
        if !self.replication.replicas.is_grouped() {
            return;
        }
        let serving = self.replication.serving_at(&self.context, self.context.lease_now_ns());
        if self.replication.leadership.set_serving(serving) {
            self.replication.leadership.serving_since_ns = self.context.now.mono_ns;
            self.on_serving_changed();
        }
    }

    #[cold]
    pub(crate) fn on_serving_changed(&mut self) {
        self.replication.system.wake_by(0);
        if let Some(leaders) = self.replication.take_leader_change(&self.context) {
            publish_switch_master(&self.context, &self.replication, &mut self.clients, leaders);
        }
        let is_replica = matches!(self.replication.leadership.serving(), Serving::AsReplica(_));
        if self.context.is_coordinator() {
            self.context.host.note_role(is_replica);
        }
        if is_replica {
            self.close_inbound_tunnels(|_| true);
            self.replication.spread.clear_moves();
        } else if !self.replication.leadership.routes_by_slot() {
            // Close the tunnels of other terms, whose commands may have been resent elsewhere.
            let term = self.context.first_shard_term;
            self.close_inbound_tunnels(|it| {
                it.replies.origin.binding.is_some_and(|it| it.1 != term)
            });
        }
        if !self.tunnels.is_empty() {
            self.advance_all_tunnels();
        }
    }

    /// Moves subscribers and tracking clients to the next leader where possible. Disconnects the
    /// others, so that they know that they may have missed messages.
    pub(crate) fn disconnect_subscribers(&mut self) {
        let direct_clients = self
            .clients
            .connections
            .iter()
            .filter(|c| c.subscriptions.is_some() || c.listening.is_bound_to_leader())
            .filter(|c| !c.is_tunnelled() && !c.is_sentinel);
        for conn in direct_clients.map(|connection| connection.id).collect::<Vec<ConnId>>() {
            let Some(mut connection) = self.clients.connections.take(conn) else { continue };
            if !subscribers::move_to_leader(self, &mut connection) && !connection.closing {
                count_lost_subscriber(&mut self.context, &connection);
                connection.closing = true;
            }
            self.reschedule_connection(connection);
        }
    }

    /// Prepares this node's own clients for the next leader. Their blocking commands move to that
    /// leader, and their watched keys count as changed.
    pub(crate) fn move_blocked_to_leader(&mut self) {
        let direct_clients =
            self.clients.connections.iter().filter(|connection| !connection.is_tunnelled());
        let affected = direct_clients.filter(|c| c.waiting.is_blocked() || !c.watched.is_empty());
        for conn in affected.map(|connection| connection.id).collect::<Vec<ConnId>>() {
            let Some(mut connection) = self.clients.connections.take(conn) else { continue };
            if connection.waiting.is_blocked()
                && let Some(command) = self.cancel_wait(&mut connection)
            {
                self.waiting.enter(
                    &mut connection,
                    Waiting::for_tunnel(command.as_args(), TunnelWait::Local),
                );
            }
            if !connection.watched.is_empty() {
                self.unwatch_all(&mut connection);
                connection.watch_lost = true;
            }
            self.reschedule_connection(connection);
        }
    }

    /// Unblocks clients waiting on keys after the database became read-only, so that they can move
    /// to the new primary.
    pub(crate) fn unblock_all(&mut self) {
        let blocked =
            self.clients.connections.iter().filter(|it| matches!(it.waiting, Waiting::Key(_)));
        for conn in Vec::from_iter(blocked.map(|connection| connection.id)) {
            self.unblock_with_reply(conn, Some(UNBLOCKED));
            self.clients.mark_dirty(conn);
        }
    }

    /// Advances a hand-over. Runs after this turn's replies are sent.
    pub(crate) fn advance_handover(&mut self) {
        self.replication.handover.on_turn();
        if self.replication.handover.is_idle() {
            return;
        }
        if self.replication.handover.is_growing() {
            return crate::core::growth::end_turn(self);
        }
        let is_draining = self.replication.handover.is_draining();
        // This turn's replies may depend on a lease that has ended.
        let is_ready = is_draining && self.clients.dirty.is_empty() && self.can_hand_over();
        let subscriber_count = is_ready.then(|| subscribers::count_movable(self));
        self.replication.drive_handover(&mut self.context, subscriber_count);
        if is_draining && self.replication.handover.awaits_leader() {
            self.refresh_serving();
        }
    }

    /// Whether everything that this core has executed is committed, and all replies are sent.
    fn can_hand_over(&self) -> bool {
        let Core { store, replication, clients, .. } = self;
        // A reply passed to the kernel counts as sent, even if unread.
        let has_pending = |replies: &crate::connection::replies::Replies| {
            replies.awaits_answer_soon() || replies.has_ready() && !replies.is_sending()
        };
        self.is_drained()
            && !replication.handover.barrier.holds(Reason::Subscribers)
            && replication.replicas.iter().all(|(shard, it)| is_fully_decided(store, shard, it))
            && !clients.connections.iter().any(|connection| has_pending(&connection.replies))
    }

    /// Disconnects clients whose unread replies would block shutdown. Runs a few times a second.
    pub(crate) fn close_stuck_at_shutdown(&mut self) {
        if !self.context.lifecycle.is_draining() {
            return;
        }
        let now_ns = self.context.now.mono_ns;
        let since_ns = self.replication.handover.shutdown_since_ns();
        let is_stuck = |connection: &&Connection| {
            let last_read_ns = connection.taken_ns.max(since_ns);
            connection.replies.is_sending() && now_ns >= last_read_ns + UNREAD_DRAIN_NS_MAX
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
    pub(crate) fn report_pending_replies(&mut self) {
        if !self.context.lifecycle.is_draining()
            || self.replication.handover.is_all_quiet(&self.context)
        {
            return;
        }
        // Entries that a checkpoint would wait for must commit now, since Raft stops afterwards.
        let settled = |(shard, replica): (u16, &Replica)| {
            !replica.is_executing() || is_fully_decided(&self.store, shard, replica)
        };
        let is_quiet = !self.has_pending_replies()
            && self.clients.dirty.is_empty()
            && self.replication.replicas.iter().all(settled);
        self.replication.handover.report_quiet(&mut self.context, is_quiet);
    }

    /// Whether any work in flight will produce a reply.
    fn has_pending_replies(&self) -> bool {
        let Core { context, store, clients, waiting, trips, jobs, .. } = self;
        !store.gate.is_idle()
            || !trips.is_idle()
            || !self.scatters.is_idle()
            || !self.delegations.is_idle()
            || !self.client_moves.is_idle()
            || !self.cold.is_idle()
            || !store.custody.is_idle()
            || !jobs.is_idle()
            || self.replication.replicas.is_applying_large_entry()
            || self.standby.batches_on_workers > 0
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

    /// After SIGTERM, stops the core once all acknowledged writes are durable and all replies sent.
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
            || self.has_pending_replies()
            || self.tunnels.awaits_upstream(&self.context, &self.clients)
        {
            return;
        }
        let Core { context, store, checkpoints, replication, .. } = self;
        let (is_receiving, is_only_copy) =
            (replication.blocks_checkpoints(), replication.replicas.are_only_copies());
        let rewrites =
            checkpoints.rewrites_for_shutdown(context, store, is_receiving, is_only_copy);
        if !checkpoints.checkpoint_for_shutdown(context, store) || rewrites {
            return;
        }
        if let Some(log) = &mut self.store.log
            && !log.seal()
        {
            // The seal records that the log before it is durable. Wait until the seal is durable.
            return self.store.push_log_operations(&mut self.context);
        }
        self.context.lifecycle.stop();
        self.context.flush_outbox();
        self.context.outputs.push(Output::Stop);
    }
}

/// Redis's error for a blocked client when its master becomes a replica.
const UNBLOCKED: &str =
    "UNBLOCKED force unblock from blocking operation, instance state changed (master -> replica?)";

pub const IN_DOUBT: &str = RefusalKind::InDoubt.text();
