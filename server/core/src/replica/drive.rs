//! Drives a core's Raft groups, one per shard, in each turn (event loop iteration): delivers peer
//! messages, reports durable writes, ticks the groups and processes their output.

use base::limits::GROUP_HEARTBEAT_TICKS;
use faults::Fault;
use replication::buggify::{Point, takes_rare_path};
use replication::group::{Entry, NodeId, Role};
use replication::ids::{Index, Lsn, ShardId};
use replication::link::frame::Received;
use replication::log::LogWriter;

use super::Replication;
use super::apply_budget::ApplyBudget;
use super::busy::Excuses;
use super::catchup::log::log_covers_transfers;
use super::catchup::transfer::ensure_checkpoint;
use super::lead::Handover;
use super::lead::Serving;
use super::lead::transitions::advance_replica_state;
use super::members::Membership;
use super::replicas::Replicas;
use super::shard::Replica;
use crate::checkpoint::Checkpoints;
use crate::context::Context;
use crate::links::Links;
use crate::mesh::kinds::OF_GROUP;
use crate::mesh::message::GroupMessages;
use crate::metrics::counters::Counter;
use crate::replica::leadership::Mode;
use crate::replica::members::peers::awaited_founder;
use crate::store::Store;

impl Replication {
    /// Handles a peer's message for one of this core's shards. The checksum was valid, so a message
    /// that cannot be decoded comes from a different program version.
    pub(crate) fn on_group_message(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        checkpoints: &Checkpoints,
        from: NodeId,
        Received { shard: ShardId(shard), payload: message, block }: Received<'_>,
    ) {
        if self.split.is_decided() && crate::mesh::kinds::names_shards(message) {
            return;
        }
        let Some((&OF_GROUP, bytes)) = message.split_last() else {
            return self.on_non_raft_message(
                context,
                store,
                checkpoints,
                from,
                ShardId(shard),
                message,
            );
        };
        if is_raft_stopped(&self.membership, &self.handover, context) {
            if self.membership.has_applied_own_removal()
                && let Some(replica) = self.replicas.get_mut(shard)
            {
                replica.group.receive_as_removed(bytes);
            }
            return;
        }
        let Some(replica) = self.replicas.get_mut(shard) else {
            context.counters.add(Counter::UnknownPeerMessages, 1);
            return;
        };

        // A deposed leader must stop serving the shard and notify its clients before a checkpoint
        // may replace it. A follower must give up its read point.
        let is_serving = replica.is_executing() || replica.limit.is_pinned;
        let is_offer = std::cell::Cell::new(false);
        let can_install = |index| {
            is_offer.set(true);
            checkpoints.has(shard, index) && !is_serving
        };
        let result = match block {
            Some(block) => replica.group.receive_shared(&block.slice_ref(bytes), can_install),
            None => replica.group.receive(bytes, can_install),
        };
        if let Err(error) = result {
            context.counters.add(Counter::UnknownPeerMessages, 1);
            tracing::error!(
                core = context.id,
                shard,
                node = from.0,
                "dropped an invalid Raft message from a peer: {error}"
            );
        }
        if let Some(loss) = replica.group.loss() {
            self.membership.on_log_loss(&mut self.links, context, ShardId(shard), loss);
        }
        self.replicas.was_offered_checkpoint |= is_offer.get();
    }

    /// Reports durable writes to the groups, which unblocks their messages. A follower with a large
    /// apply backlog delays this, so the leader's in-flight limit provides backpressure.
    pub(crate) fn report_durable_writes(&mut self, context: &Context, store: &Store, durable: Lsn) {
        let pending_max = context.config.shard_backlog_bytes(context.shard_count());
        self.for_each_writing(|this, shard, replica| {
            // Delay only if the backlog can be applied now. If it waits for the outcome of a
            // cross-shard transaction, the leader must be able to send the entry that has it.
            // So it must for a shard that is set aside until its last entry is decided.
            let is_aside = replica.aside.is_some() && !Fault::AsideDelaysLeader.is_injected();
            let can_apply = |next: &Entry| next.index <= store.release.point(shard) && !is_aside;
            let has_backlog = replica.pending_bytes > pending_max;
            if has_backlog
                && (replica.pending.front().is_some_and(can_apply)
                    || Fault::FullAwaitsMarker.is_injected())
                || takes_rare_path(Point::DurableToldLate)
            {
                return true;
            }
            let mut last_durable = None;
            while let Some((_, number)) =
                replica.unsynced_writes.front().filter(|(lsn, _)| *lsn <= durable)
            {
                last_durable = Some(*number);
                replica.unsynced_writes.pop_front();
            }
            if let Some(number) = last_durable {
                replica.group.on_durable(number);
                this.replicas.schedule(shard.0);
            }
            !replica.unsynced_writes.is_empty()
        });
    }

    /// First steps of the groups' turn: durable writes, ticks and commit notices.
    pub(crate) fn begin_driving(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        checkpoints: &Checkpoints,
    ) {
        let durable = store.log.as_ref().map(LogWriter::durable);
        if let Some(durable) = durable {
            self.report_durable_writes(context, store, durable);
        }
        if context.now.mono_ns >= self.replicas.clock.wake_ns() {
            self.tick_groups(context, store, checkpoints);
        } else if !store.away.deferred_changes.is_empty() {
            self.retry_member_changes(context, store, &checkpoints.archiving);
        }
        self.send_commit_notices(context);
        self.replicas.apply_budget = ApplyBudget::default();
    }

    /// Drives the groups that may have something to do.
    pub(crate) fn drive_scheduled(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        checkpoints: &mut Checkpoints,
    ) {
        let mut cursor = 0;
        while let Some(shard) = self.replicas.scheduled.next(&mut cursor) {
            let Some(mut replica) = self.replicas.take_scheduled(shard) else { continue };
            self.drive_group(context, store, checkpoints, ShardId(shard), &mut replica);
            let ticks = skippable_ticks(context, &replica);
            self.replicas.put_driven(shard, replica, ticks, self.leadership.mode());
            store.shards.set_unused(shard, !self.replicas.awake.has(shard));
        }
    }

    fn drive_group(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        checkpoints: &mut Checkpoints,
        shard: ShardId,
        replica: &mut Replica,
    ) {
        // Every node reads the users and settings in the first shard.
        replica.group.set_has_readers(context.has_readers || shard.0 == 0);
        loop {
            if takes_rare_path(Point::GroupPolledLate) {
                self.replicas.schedule(shard.0);
                return;
            }
            let mut work = self.replicas.spare_work.take().unwrap_or_default();
            while replica.group.poll_into(&mut work) {
                self.process_raft_work(context, store, checkpoints, shard, replica, &mut work);
                work.clear();
            }
            self.replicas.spare_work = Some(work);
            let through = if self.replicas.awaits_offload { Index(0) } else { Index(u64::MAX) };
            self.replicas.apply_committed(context, store, shard, through, replica);
            let has_changed = advance_replica_state(context, store, shard, replica);
            if !has_changed || context.lifecycle.failure().is_some() {
                break;
            }
        }
        let (applied, released) = (replica.applied, store.release.point(shard));
        replica.check_committed(shard, released);
        replication::invariant!(
            applied <= released,
            "{shard:?} has applied {applied:?}, but released only {released:?}"
        );
        if let Some(round_trip_ns) = replica.group.take_round_trip_ns(context.lease_now_ns())
            && let Some(device) = context.host.log_device()
        {
            device.set_round_trip(round_trip_ns, self.leadership.is_single_leader());
        }
        let memory_bytes = context.config.shard_catch_up_bytes(context.shard_count());
        // The follower will need the entries after a checkpoint that is in transfer.
        if log_covers_transfers(context, store, shard, replica) {
            replica.group.forget_beyond(memory_bytes, replica.applied);
            replica.retention.free_old(&mut replica.group, replica.applied, context.now.mono_ns);
        }
        if replica.group.has_catch_up_work() {
            self.catch_up.position_readers(&self.links, context, store, shard, replica);
            ensure_checkpoint(context, checkpoints, shard, replica);
        }
        let has_allowance =
            self.replicas.commit_notices.has_allowance(shard.0, context.now.mono_ns);
        replica.group.set_notifies_all(has_allowance);
        self.replicas.set_commit_notice_due(context, shard.0, replica.group.has_untold());
    }

    pub(crate) fn route_group_message(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        checkpoints: &Checkpoints,
        from: NodeId,
        message: Received<'_>,
    ) {
        match context.shard_owners().get(usize::from(message.shard.0)) {
            _ if self.reassignment.is_frozen => {
                self.reassignment.hold(from, message.shard, message.payload)
            }
            Some(owner) if *owner != context.id => {
                // Raft retransmits, so drop the message to keep the cross-core queue bounded.
                if context.backpressure.is_mesh_full() {
                    self.links.stats.dropped_pressed += 1;
                } else {
                    context.outbox.add_group_message(*owner, from, message.shard, message.payload);
                }
            }
            // This includes unknown shards, which `on_group_message` counts.
            _ => self.on_group_message(context, store, checkpoints, from, message),
        }
    }

    /// Handles peer messages that another core received for this core's shards.
    pub(crate) fn on_group_messages(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        checkpoints: &Checkpoints,
        messages: &GroupMessages,
    ) {
        for (from, shard, payload) in messages.iter() {
            let message = Received { shard, payload, block: None };
            self.route_group_message(context, store, checkpoints, from, message);
        }
    }

    /// Ticks this core's groups, skipping those that would only advance counters. A stopped node
    /// ticks no group, except the ones that a removed node still leads, so that it steps down.
    pub(crate) fn tick_groups(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        checkpoints: &Checkpoints,
    ) {
        let is_stopped = is_raft_stopped(&self.membership, &self.handover, context);
        let is_removed = self.membership.is_removed;
        let (is_steady, excuses) = (self.is_steady(context), Excuses::at_tick(context));
        let mut cursor = 0;
        while let Some(shard) = self.replicas.awake.next(&mut cursor) {
            let (clock, index) = (&self.replicas.clock, usize::from(shard));
            if is_steady
                && !self.replicas.scheduled.has(shard)
                && clock.due_tick[index] > clock.ticks + 1
            {
                continue;
            }
            self.with_replica(shard, |this, replica| {
                let mut is_excused = false;
                if !is_stopped {
                    this.replicas.clock.applied_tick[index] += 1;
                    match replica.group.leader() {
                        Some(leader)
                            if leader.0 != context.node.node && !this.links.is_linked(leader) =>
                        {
                            replica.group.on_leader_unlinked()
                        }
                        _ => is_excused = excuses.apply_to(&mut replica.group),
                    }
                    extend_peer_timeouts(&mut this.links, context, ShardId(shard), replica);
                }
                // Without ticks, a newly started replica neither votes nor campaigns.
                let abstains =
                    is_excused || awaited_founder(&this.links, context, replica).is_some();
                if !is_stopped && !abstains || is_removed && replica.group.role() == Role::Leader {
                    replica.group.tick(context.lease_now_ns());
                }
                this.check_transfers(context, store, checkpoints, ShardId(shard), replica);
            });
        }
        let clock = &mut self.replicas.clock;
        clock.last_tick_ns = context.now.mono_ns;
        clock.ticks_until_wake = 1;
        clock.ticks += u64::from(!is_stopped);
        let is_check_due = clock.take_periodic_check();
        self.drop_idle_readers(context, store, checkpoints);
        if !is_stopped {
            // No client is served until one node leads all shards.
            if (is_check_due || !is_steady) && self.leadership.mode() != Mode::PerShard {
                self.propose_single_leader();
                self.colocate_leaders(context, store);
            }
            self.settle_leadership(context);
            self.propose_due_markers(store);
            self.request_floors(context);
        }
        self.check_leader_contact(context);
        self.audience.publish(&self.links, &self.replicas, context);
        self.spread.has_ticked = true;
        self.drive_per_shard_shutdown(context);
        self.drive_members(context, store, &checkpoints.archiving, is_check_due);
    }

    /// Whether the node is in a steady state, with no timed operation in progress. Otherwise no
    /// tick may be skipped, since work can become due without any change in a group.
    fn is_steady(&self, context: &Context) -> bool {
        let is_role_stable = match self.leadership.serving() {
            Serving::Everything => true,
            Serving::AsReplica(leader) => {
                !self.leadership.is_in_doubt(leader)
                    && leader.is_some_and(|node| self.links.is_linked(node))
            }
            Serving::Waits => false,
        };
        let is_idle = self.handover.is_idle() && !self.catch_up.is_receiving();
        let is_idle = is_idle
            && !(self.leadership.mode() == Mode::PerShard
                && self.handover.has_paused_shards(&self.replicas, &self.spread));
        is_role_stable && is_idle && !is_raft_stopped(&self.membership, &self.handover, context)
    }

    /// At the end of a turn, chooses the tick at which the core wakes next. None is skipped while a
    /// shard may need a marker, the log entry that tells followers which transactions are complete.
    pub(crate) fn schedule_next_tick(&mut self, context: &Context, store: &Store) {
        if !self.replicas.is_grouped() {
            return;
        }
        let is_steady = self.is_steady(context);
        let Replicas { clock, scheduled, awake, .. } = &mut self.replicas;
        let soonest = awake.iter().map(|shard| match scheduled.has(shard) {
            true => 1,
            false => clock.due_tick[usize::from(shard)].saturating_sub(clock.ticks).max(1),
        });
        let next_check = clock.last_check_tick + GROUP_HEARTBEAT_TICKS as u64;
        let max_ticks = next_check.saturating_sub(clock.ticks).max(1);
        let soonest = if is_steady { soonest.fold(max_ticks, u64::min) } else { 1 };
        let needs_marker =
            soonest > 1 && awake.iter().any(|it| store.release.may_lack_marker(ShardId(it)));
        clock.ticks_until_wake = if needs_marker { 1 } else { soonest };
    }

    pub(crate) fn send_commit_notices(&mut self, context: &Context) {
        while let Some(shard) = self.replicas.commit_notices.take_due(context.now.mono_ns) {
            self.with_replica(shard, |_, replica| replica.group.tell_committed());
        }
    }
}

impl Replicas {
    pub(crate) fn set_commit_notice_due(&mut self, context: &Context, shard: u16, is_unsent: bool) {
        self.commit_notices.set_unsent(shard, is_unsent, context.now.mono_ns);
    }
}

/// Whether this node has stopped participating in Raft: it was removed, or is about to exit.
pub(crate) fn is_raft_stopped(
    membership: &Membership,
    handover: &Handover,
    context: &Context,
) -> bool {
    membership.is_removed || handover.is_all_quiet(context)
}

/// A large message can delay heartbeats and their responses. While one is in flight, and for an
/// election timeout afterwards, the peer counts as active.
fn extend_peer_timeouts(
    links: &mut Links,
    context: &Context,
    shard: ShardId,
    replica: &mut Replica,
) {
    let (group, within_ns) = (&mut replica.group, context.config.election_timeout_ns());
    match group.leader() {
        Some(_) if group.role() == Role::Leader => {
            group.excuse_voters(|node| links.long_traffic(node, shard, within_ns).1);
        }
        Some(leader) if links.long_traffic(leader, shard, within_ns).0 => group.excuse_leader(),
        _ => {}
    }
}

/// How many ticks may pass before a group must be driven.
pub(crate) fn skippable_ticks(context: &Context, replica: &Replica) -> u64 {
    let has_transfer = replica.checkpoint_needed_ns.is_some()
        || !replica.transfers.is_empty()
        || !replica.log_pins.is_empty();
    match has_transfer {
        true => 0,
        false => replica.group.counting_ticks(context.lease_now_ns()) as u64,
    }
}
