//! Limits the entries that a follower applies, so that its shards stay at a read point (ADR 91).

use faults::Fault;
use replication::group::Role;
use replication::ids::{Index, ShardId};

use super::Replication;
use super::replicas::Replicas;
use super::shard::{ApplyLimit, Replica, ReplicaState};
use crate::context::Context;
use crate::store::Store;

pub(crate) const NO_LIMIT: Index = ApplyLimit::NONE.current;

impl Replication {
    /// Whether a limit would hold up an election or a checkpoint, or cost too much memory.
    pub(crate) fn must_apply_freely(&mut self, context: &Context) -> bool {
        std::mem::take(&mut self.replicas.was_offered_checkpoint)
            || self.catch_up.is_receiving()
            || self.handover.is_rearranging()
            || !self.leadership.needs_read_alignment()
            || self.replicas.local(context).any(|(_, replica)| {
                replica.state != ReplicaState::Following
                    || replica.group.role() == Role::Leader
                    || replica.pending_bytes
                        > context.config.shard_backlog_bytes(context.shard_count())
            })
    }
}

impl Replicas {
    /// At the leader: for each shard of the node, the last entry that this core has released, or
    /// that belongs to a transaction which this core has released.
    pub(crate) fn released_with_transactions(&self, context: &Context) -> Vec<Index> {
        let mut indexes = vec![Index(0); context.shard_count()];
        let mut include = |shard: usize, index: Index| indexes[shard] = indexes[shard].max(index);
        for (shard, replica) in self.local(context) {
            include(shard.into(), replica.applied);
            if !Fault::ReadPointIncomplete.is_injected() {
                replica.dependencies.for_each_required(replica.applied, &mut include);
            }
        }
        indexes
    }

    pub(crate) fn has_unpublished_entries(&self, context: &Context, store: &Store) -> bool {
        self.local(context)
            .any(|(shard, replica)| store.release.point(ShardId(shard)) > replica.limit.published)
    }

    /// Whether this core's shards can reach a point without further messages.
    pub(crate) fn have_released(&self, context: &Context, store: &Store, point: &[Index]) -> bool {
        context.local_shards().all(|it| store.release.point(ShardId(it)) >= point[usize::from(it)])
    }

    /// Applies entries up to a point. Returns whether all shards stand still, there or beyond it.
    pub(crate) fn approach(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        point: &[Index],
    ) -> bool {
        let mut have_arrived = !self.is_applying_large_entry() && !self.has_large_entries();
        for shard in context.local_shards() {
            let index = point[usize::from(shard)];
            self.set_published(shard, index, false);
            have_arrived &= self.apply_through(context, store, (shard, index), false);
        }
        have_arrived
    }

    /// Keeps checkpoints from replacing this core's shards. Returns whether one is beyond `point`.
    pub(crate) fn pin(&mut self, context: &Context, point: &[Index]) -> bool {
        self.by_shard.iter_mut().flatten().for_each(|replica| replica.limit.is_pinned = true);
        self.local(context).any(|(shard, replica)| {
            replica.applied.max(replica.limit.published) > point[usize::from(shard)]
                && !Fault::ReadPointIgnored.is_injected()
        })
    }

    /// Returns whether the index is a new one.
    pub(crate) fn set_published(&mut self, shard: u16, index: Index, is_consistent: bool) -> bool {
        let replica = self.by_shard[usize::from(shard)].as_deref_mut();
        replica.is_some_and(|it| {
            it.limit.is_consistent = is_consistent;
            std::mem::replace(&mut it.limit.published, index) != index
        })
    }

    /// Moves a shard's limit, and applies a turn's share of entries. Returns whether it is reached.
    ///
    /// If a trip waits for the shard, replay does not pause for tiering: the trip may hold the very
    /// shards that are to free memory.
    pub(crate) fn apply_through(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        (shard, index): (u16, Index),
        is_claimed: bool,
    ) -> bool {
        let Some(mut replica) = self.take(shard) else { return true };
        replica.limit.current =
            if Fault::ReadPointIgnored.is_injected() { NO_LIMIT } else { index };
        replica.limit.is_pinned &= index != NO_LIMIT;
        let through = if self.awaits_offload && !is_claimed { Index(0) } else { index };
        self.apply_committed(context, store, ShardId(shard), through, &mut replica);
        let is_reached = index == NO_LIMIT || replica.applied >= index;
        self.put(shard, replica);
        is_reached
    }

    fn local(&self, context: &Context) -> impl Iterator<Item = (u16, &Replica)> {
        context.local_shards().filter_map(|shard| Some((shard, self.get(shard)?)))
    }
}
