//! Moves a replica to another core, when the active cores change (ADR 125).

pub(crate) mod state;

use base::placement::ActiveCores;
use replication::ids::{Index, Lsn};

use super::Replication;
use super::shard::{Replica, ReplicaState};
use super::spread::MovedShardState;
use crate::context::Context;
use crate::store::Store;

/// A replica on its way to another core.
pub(crate) struct MovedReplica {
    replica: Box<Replica>,
    last_tick_ns: u64,
    spread: MovedShardState,
}

impl Replication {
    /// Why this core's replicas cannot change their core now.
    pub(crate) fn reassignment_obstacle(
        &self,
        context: &Context,
        target: ActiveCores,
    ) -> Option<&'static str> {
        let is_in_transition = |replica: &Replica| {
            replica.state != ReplicaState::Following && replica.has_lost_leadership()
        };
        let is_sending = |replica: &Replica| {
            !replica.transfers.is_empty()
                || !replica.log_pins.is_empty()
                || replica.checkpoint_needed_ns.is_some()
        };
        let any = |test: &dyn Fn(&Replica) -> bool| self.replicas.iter().any(|(_, it)| test(it));
        let is_opening = self.leadership.is_single_leader() && !self.leadership.is_epoch_open();
        Some(match () {
            () if self.split.wake_ns.is_some() || context.splits.needs_parents => "a split",
            () if self.growth.has_requester() => "the conversion into a cluster",
            () if !self.handover.is_at_rest() => "a hand-over",
            // The cores switch one by one, each when its own shards allow it.
            () if self.spread.is_configured() != self.is_spread() => "a new layout of the leaders",
            () if is_opening || self.must_step_down() || any(&is_in_transition) => "an election",
            // Each core reports whether the groups that it has follow the plan.
            () if context.is_coordinator()
                && self.leadership.is_single_leader()
                && !self.is_plan_complete() =>
            {
                "a change of members"
            }
            () if self.catch_up.is_active() || any(&is_sending) => "the catch-up of a node",
            // Only a shard's owner reads its log for followers, so the move would cost such a node
            // a checkpoint. That is worth it only for a load that needs more cores.
            // Only the links of the coordinator are never silent.
            () if context.is_coordinator()
                && target.count() < context.active_cores().count()
                && self.membership.other_nodes().any(|(node, _)| !self.links.is_heard(node)) =>
            {
                "an absent node"
            }
            () => return None,
        })
    }

    /// Takes out the replica of a shard that leaves. This core's log has written all its records.
    pub(crate) fn take_replica(&mut self, store: &mut Store, shard: u16) -> Option<MovedReplica> {
        let mut replica = self.replicas.remove(shard)?;
        store.shards.set_unused(shard, false);
        self.handover.remove_shard(shard);
        // The numbers of these records mean nothing in another log.
        replica.unsynced_writes.iter_mut().for_each(|(lsn, _)| *lsn = Lsn(0));
        replica.first_in_log = Index(replica.group.last().0 + 1);
        let last_tick_ns = self.replicas.clock.last_tick_ns;
        Some(MovedReplica { replica, last_tick_ns, spread: self.spread.take_shard(shard) })
    }

    pub(crate) fn add_replica(&mut self, shard: u16, moved: MovedReplica) {
        let MovedReplica { mut replica, last_tick_ns, spread } = moved;
        replica.group.set_reluctant(self.membership.delays_campaign);
        self.replicas.insert(shard, replica, last_tick_ns);
        self.spread.add_shard(shard, spread);
    }

    /// Discards what the cores have reported about their former shards. Call this before any leave.
    pub(crate) fn forget_core_reports(&mut self, store: &mut Store) {
        self.leadership.limit_reported_leases(self.replicas.summary().leased_until_ns);
        self.leadership.forget_ready_reports();
        self.membership.members_changed = true;
        self.floors.next_query_ns = 0;
        self.holders.forget_all();
        store.away.deferred_changes.clear();
    }
}
