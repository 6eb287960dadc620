//! Drives a core's Raft groups in each turn (event loop pass): messages, durable writes, ticks.

use base::limits::GROUP_HEARTBEAT_TICKS;
use replication::buggify::{Point, is_taken};
use replication::fault::{Fault, is_planted};
use replication::group::{Entry, NodeId, Role};
use replication::ids::{Index, Lsn, ShardId};
use replication::link::frame::Received;
use replication::log::LogWriter;

use super::Replication;
use super::catchup::log::log_follows_sent;
use super::catchup::transfer::offer_checkpoint;
use super::lead::Handover;
use super::lead::Serving;
use super::lead::standing::change_standing;
use super::members::Membership;
use super::replicas::Replicas;
use super::shard::Replica;
use crate::checkpoint::Checkpoints;
use crate::context::Context;
use crate::links::Links;
use crate::mesh::kinds::OF_GROUP;
use crate::mesh::message::GroupMessages;
use crate::replica::leadership::Mode;
use crate::replica::members::peers::unmet_founder;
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
        let Some((&OF_GROUP, bytes)) = message.split_last() else {
            return self.on_transfer_message(
                context,
                store,
                checkpoints,
                from,
                ShardId(shard),
                message,
            );
        };
        if is_group_silent(&self.membership, &self.handover, context) {
            return;
        }
        let Some(replica) = self.replicas.get_mut(shard) else {
            context.stats.group_messages_unknown += 1;
            return;
        };

        // A serving shard accepts no checkpoint until its clients have been notified.
        let is_served = replica.executes();
        let is_here = |index| checkpoints.has(shard, index) && !is_served;
        let result = match block {
            Some(block) => replica.group.receive_shared(&block.slice_ref(bytes), is_here),
            None => replica.group.receive(bytes, is_here),
        };
        if let Err(error) = result {
            context.stats.group_messages_unknown += 1;
            tracing::error!(
                core = context.id,
                shard,
                node = from.0,
                "Raft message rejected: {error}"
            );
        }
        if let Some(loss) = replica.group.loss() {
            self.membership.on_loss(&mut self.links, context, ShardId(shard), loss);
        }
    }

    /// Reports durable writes to the groups, which unblocks their messages. A follower with a large
    /// apply backlog delays this, so the leader's in-flight limit provides backpressure.
    pub(crate) fn note_group_writes(&mut self, context: &Context, store: &Store, durable: Lsn) {
        let pending_max = context.config.catch_up_memory_bytes;
        self.for_each_writing(|this, shard, replica| {
            // Do not delay if the backlog is waiting for a later entry that decides a transaction.
            let applies = |next: &Entry| next.index <= store.release.point(shard);
            let much = replica.pending_bytes > pending_max;
            if much
                && (replica.pending.front().is_some_and(applies)
                    || is_planted(Fault::FullAwaitsMarker))
                || is_taken(Point::DurableToldLate)
            {
                return true;
            }
            let mut last = None;
            while let Some((_, number)) = replica.writes.front().filter(|(lsn, _)| *lsn <= durable)
            {
                last = Some(*number);
                replica.writes.pop_front();
            }
            if let Some(number) = last {
                replica.group.on_durable(number);
                this.replicas.schedule(shard.0);
            }
            !replica.writes.is_empty()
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
        durable.into_iter().for_each(|durable| self.note_group_writes(context, store, durable));
        if context.now.mono_ns >= self.replicas.clock.wake_ns() {
            self.tick_groups(context, store, checkpoints);
        } else if !store.away.unchanged.is_empty() {
            self.retry_members(context, store);
        }
        self.tell_committed(context);
        self.replicas.applied_bytes = 0;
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
            let ticks = counting_ticks(context, &replica);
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
        loop {
            let mut worked = false;
            if is_taken(Point::GroupPolledLate) {
                self.replicas.schedule(shard.0);
                return;
            }
            while let Some(work) = replica.group.poll() {
                self.carry_out(context, store, checkpoints, shard, replica, work);
                worked = true;
            }
            self.replicas.apply_committed(context, store, (shard, Index(u64::MAX)), replica);
            worked |= change_standing(context, store, shard, replica);
            if !worked || context.lifecycle.failure().is_some() {
                break;
            }
        }
        let memory_bytes = context.config.catch_up_memory_bytes;
        // The follower will need the entries after a checkpoint that is in transfer.
        if log_follows_sent(context, store, shard, replica) {
            replica.group.forget_beyond(memory_bytes, replica.applied);
            replica.retention.free_old(&mut replica.group, replica.applied, context.now.mono_ns);
        }
        self.catch_up.note_wanted_entries(&self.links, context, store, shard, replica);
        offer_checkpoint(context, checkpoints, shard, replica);
        self.replicas.note_untold(context, shard.0, replica.group.has_untold());
    }

    pub(crate) fn route_group_message(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        checkpoints: &Checkpoints,
        from: NodeId,
        message: Received<'_>,
    ) {
        match context.homes().get(usize::from(message.shard.0)) {
            Some(home) if *home != context.id => {
                // Raft retransmits, so drop the message to keep the cross-core queue bounded.
                if context.backpressure.is_mesh_full() {
                    self.links.stats.dropped_pressed += 1;
                } else {
                    context.outbox.add_group_message(*home, from, message.shard, message.payload);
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
            self.on_group_message(context, store, checkpoints, from, message);
        }
    }

    /// Ticks this core's groups, skipping those that would only advance counters. A silent node
    /// ticks no group, except the ones that a removed node still leads, so that it steps down.
    pub(crate) fn tick_groups(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        checkpoints: &Checkpoints,
    ) {
        let (silent, removed) =
            (is_group_silent(&self.membership, &self.handover, context), self.membership.removed);
        let steady = self.is_steady(context);
        let mut cursor = 0;
        while let Some(shard) = self.replicas.awake.next(&mut cursor) {
            let (clock, place) = (&self.replicas.clock, usize::from(shard));
            if steady && !self.replicas.scheduled.has(shard) && clock.due[place] > clock.ticks + 1 {
                continue;
            }
            self.with_replica(shard, |this, replica| {
                if !silent {
                    this.replicas.clock.heard[place] += 1;
                    match replica.group.leader() {
                        Some(leader) if !this.links.is_linked(leader) => {
                            replica.group.on_leader_unlinked()
                        }
                        Some(leader) if this.stall_warnings.excuses(context, leader, shard) => {
                            replica.group.excuse_leader()
                        }
                        _ => {}
                    }
                    excuse_silence(&mut this.links, context, ShardId(shard), replica);
                }
                // Without ticks, a newly started replica neither votes nor campaigns.
                let abstains = unmet_founder(&this.links, context, replica).is_some();
                if !silent && !abstains || removed && replica.group.role() == Role::Leader {
                    replica.group.tick(context.lease_now_ns());
                }
                this.tend_transfers(context, store, checkpoints, ShardId(shard), replica);
            });
        }
        let clock = &mut self.replicas.clock;
        (clock.last_ns, clock.planned) = (context.now.mono_ns, 1);
        clock.ticks += u64::from(!silent);
        let looks = clock.looks();
        self.tend_catch_up(context, store, checkpoints);
        if !silent {
            // No client is served until one node leads all shards.
            if (looks || !steady) && self.leadership.mode() != Mode::PerShard {
                self.unspread_groups();
                self.gather_leads(context, store);
            }
            self.mark_decided(store);
            self.ask_for_floors(context);
        }
        self.spread.has_ticked = true;
        self.drive_spread_stop(context);
        self.drive_members(context, store, looks);
    }

    /// Whether the node is in a steady state, with no timed operation in progress. Otherwise no
    /// tick may be skipped, since work can become due without any change in a group.
    fn is_steady(&self, context: &Context) -> bool {
        let serves = match self.leadership.serving() {
            Serving::Everything => true,
            Serving::AsReplica(leader) => leader.is_some_and(|node| self.links.is_linked(node)),
            Serving::Waits => false,
        };
        let quiet = self.handover.is_idle() && !self.catch_up.is_receiving();
        let quiet = quiet
            && !(self.leadership.mode() == Mode::PerShard
                && self.handover.has_holds(&self.replicas, &self.spread));
        serves && quiet && !is_group_silent(&self.membership, &self.handover, context)
    }

    /// At the end of a turn, chooses the tick at which the core wakes next.
    pub(crate) fn plan_tick(&mut self, context: &Context, store: &Store) {
        let steady = self.is_steady(context);
        let Replicas { clock, scheduled, awake, .. } = &mut self.replicas;
        let soonest = awake.iter().map(|shard| match scheduled.has(shard) {
            true => 1,
            false => clock.due[usize::from(shard)].saturating_sub(clock.ticks).max(1),
        });
        let next_look = clock.looked + GROUP_HEARTBEAT_TICKS as u64;
        let most = next_look.saturating_sub(clock.ticks).max(1);
        let soonest = if steady { soonest.fold(most, u64::min) } else { 1 };
        let marks =
            soonest > 1 && awake.iter().any(|it| store.release.may_lack_marker(ShardId(it)));
        clock.planned = if marks { 1 } else { soonest };
    }

    pub(crate) fn tell_committed(&mut self, context: &Context) {
        while let Some(shard) = self.replicas.commit_notices.take_due(context.now.mono_ns) {
            self.with_replica(shard, |_, replica| replica.group.tell_committed());
        }
    }

    pub(crate) fn warn_of_stall(&mut self, context: &Context) {
        self.stall_warnings.send(&mut self.links, &self.replicas, context);
    }
}

impl Replicas {
    pub(crate) fn note_untold(&mut self, context: &Context, shard: u16, is_untold: bool) {
        self.commit_notices.note(shard, is_untold, context.now.mono_ns);
    }
}

/// Whether this node has stopped participating in Raft: it was removed, or is about to exit.
pub(crate) fn is_group_silent(
    membership: &Membership,
    handover: &Handover,
    context: &Context,
) -> bool {
    membership.removed || handover.is_all_quiet(context)
}

/// A large message can delay heartbeats and their responses. While one is in flight, and for an
/// election timeout afterwards, the peer counts as active.
fn excuse_silence(links: &mut Links, context: &Context, shard: ShardId, replica: &mut Replica) {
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
pub(crate) fn counting_ticks(context: &Context, replica: &Replica) -> u64 {
    let is_tended = replica.checkpoint_lacked_ns.is_some()
        || !replica.sending.is_empty()
        || !replica.pins.is_empty();
    match is_tended {
        true => 0,
        false => replica.group.counting_ticks(context.lease_now_ns()) as u64,
    }
}
