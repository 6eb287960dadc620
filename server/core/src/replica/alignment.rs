//! Consistent multi-shard reads at a follower (ADR 65): each shard's applied index, and its floor,
//! which is the leader's commit index as queried after a checkpoint was loaded.

use faults::Fault;
use replication::group::NodeId;
use replication::ids::{Index, ShardId};

use super::Replication;
use super::dependencies::{Dependencies, FloorQueries};
use super::replicas::Replicas;
use super::shard::Replica;
use crate::context::Context;
use crate::links::Links;
use crate::mesh::alignment::{Alignment, Floor, ShardPosition};
use crate::mesh::kinds::COMMIT_INDEX_QUERY;
use crate::mesh::message::Message;
use crate::metrics::counters::Counter;

impl Replication {
    /// Queries the leader on each tick, until all of this core's shards have their floors.
    pub(super) fn request_floors(&mut self, context: &Context) {
        let FloorQueries { loaded_ns, next_query_ns: next_ns } = self.floors;
        if context.now.mono_ns < next_ns
            || context.shard_count() == 1
            || !self.leadership.needs_read_alignment()
        {
            return;
        }
        self.floors.next_query_ns = u64::MAX;
        for (shard, replica) in (0..).zip(&mut self.replicas.by_shard) {
            let Some(replica) = replica else { continue };
            let floor = &mut replica.dependencies.floor;
            if floor.loaded_ns >= loaded_ns {
                continue;
            }
            self.floors.next_query_ns = context.now.mono_ns + context.config.group_tick_ns();
            let Some(leader) = replica.group.leader() else { continue };
            if self.links.is_linked(leader) {
                let request = [&loaded_ns.to_le_bytes()[..], &[COMMIT_INDEX_QUERY]].concat();
                self.links.send(leader, ShardId(shard), &request);
            }
        }
    }
}

impl FloorQueries {
    /// A checkpoint of the leader replaces a shard. All shards need new floors.
    pub(super) fn on_checkpoint_loaded(&mut self, context: &mut Context, replica: &mut Replica) {
        let loaded_ns = context.now.mono_ns.max(self.loaded_ns + 1);
        replica.dependencies = Dependencies { loaded_ns, ..Default::default() };
        self.on_load(loaded_ns);
        for core in context.other_cores() {
            context.outbox.send(core, Message::ShardLoaded { loaded_ns });
        }
    }
}

impl Replicas {
    /// Adds the current position and dependencies of one of this core's shards to `alignment`.
    pub(crate) fn add_position_to(&self, shard: u16, alignment: &mut Alignment) {
        let Some(replica) = self.get(shard) else { return };
        let (dependencies, applied) = (&replica.dependencies, replica.applied);
        // A read point has the transactions of checkpoints whole, and may lie before the floors.
        let needs_no_floors =
            replica.limit.is_consistent || Fault::CheckpointUnaligned.is_injected();
        let loaded_ns = if needs_no_floors { 0 } else { dependencies.loaded_ns };
        alignment
            .set_position(ShardPosition { shard, applied, floor: dependencies.floor }, loaded_ns);
        dependencies.for_each_required(applied, |other, index| alignment.require(other, index));
    }
}

/// Answers a floor query as the leader, or records the response as a follower.
pub(super) fn on_floor_message(
    links: &mut Links,
    replicas: &mut Replicas,
    context: &mut Context,
    from: NodeId,
    shard: ShardId,
    body: &[u8],
) {
    let now_ns = context.now.mono_ns.max(context.host.monotonic_ns());
    match (replicas.get_mut(shard.0), body.as_chunks::<8>().0) {
        (Some(replica), [loaded_ns]) => {
            if replica.is_executing() && now_ns < replica.group.leased_until_ns() {
                let index = replica.group.committed().0.to_le_bytes();
                links.send(from, shard, &[&loaded_ns[..], &index, &[COMMIT_INDEX_QUERY]].concat());
            }
        }
        (Some(replica), &[loaded_ns, index]) => {
            let [loaded_ns, index] = [loaded_ns, index].map(u64::from_le_bytes);
            if loaded_ns > replica.dependencies.floor.loaded_ns {
                replica.dependencies.floor = Floor { loaded_ns, index: Index(index) };
            }
        }
        _ => context.counters.add(Counter::UnknownPeerMessages, 1),
    }
}
