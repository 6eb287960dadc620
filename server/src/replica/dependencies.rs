//! The parts that other shards must have applied before a follower reads them together with this
//! one (ADR 65).

use std::collections::VecDeque;
use std::sync::Arc;

use replication::fault::{Fault, is_planted};
use replication::group::NodeId;
use replication::ids::{Index, ShardId};
use replication::release::Transaction;
use replication::version::Version;

use super::Replication;
use super::shard::Replica;
use crate::context::Context;
use crate::mesh::alignment::{Alignment, Floor, Position};
use crate::mesh::kinds::FLOOR;
use crate::mesh::message::Message;

/// The time of the load at a start, the same on all cores.
const START_NS: u64 = 1;

#[derive(Default)]
pub struct Dependencies {
    /// Transactions by their index in this shard. Those that are applied move into `required`.
    recent: VecDeque<(Index, Arc<Transaction>)>,
    /// By shard.
    required: Vec<Index>,
    /// The time at which the shard was loaded without its transactions; 0 if all are known.
    loaded_ns: u64,
    floor: Floor,
}

/// A core's questions for the floors of its shards.
pub struct FloorQueries {
    /// The newest load of any shard of this node.
    loaded_ns: u64,
    next_ns: u64,
}

impl Dependencies {
    pub fn recovered(applied: Index) -> Dependencies {
        Dependencies { loaded_ns: if applied.0 > 0 { START_NS } else { 0 }, ..Default::default() }
    }

    pub fn push(&mut self, applied: Index, index: Index, transaction: Arc<Transaction>) {
        while self.recent.front().is_some_and(|(index, _)| *index <= applied)
            && let Some((_, done)) = self.recent.pop_front()
        {
            for part in done.participants.iter().rev() {
                let place = usize::from(part.shard.0);
                if place >= self.required.len() {
                    self.required.resize(place + 1, Index(0));
                }
                self.required[place] = part.index;
            }
        }
        self.recent.push_back((index, transaction));
    }

    /// The entries from this one on are void, or will come again.
    pub fn truncate(&mut self, from: Index) {
        self.recent.truncate(self.recent.partition_point(|(index, _)| *index < from));
    }

    /// This node leads all shards, so each has all its parts.
    pub fn clear(&mut self) {
        *self = Dependencies { floor: self.floor, ..Default::default() };
    }
}

impl Default for FloorQueries {
    fn default() -> FloorQueries {
        FloorQueries { loaded_ns: START_NS, next_ns: 0 }
    }
}

impl FloorQueries {
    pub fn on_load(&mut self, loaded_ns: u64) {
        (self.loaded_ns, self.next_ns) = (self.loaded_ns.max(loaded_ns), 0);
    }
}

impl Replication {
    /// Whether a read of several shards needs an [`Alignment`].
    #[inline]
    pub(crate) fn applies_shards_apart(&self) -> bool {
        self.replicas.is_grouped()
            && !self.replicas.period.is_primary()
            && !self.is_spread()
            && !is_planted(Fault::ReadsUnaligned)
    }

    /// Adds an own shard as it is now.
    pub(crate) fn note_position(&self, shard: u16, alignment: &mut Alignment) {
        let Some(replica) = self.replicas.get(shard) else { return };
        let (own, applied) = (&replica.dependencies, replica.applied);
        let loaded_ns = if is_planted(Fault::CheckpointUnaligned) { 0 } else { own.loaded_ns };
        alignment.note(Position { shard, applied, floor: own.floor }, loaded_ns);
        own.required.iter().enumerate().for_each(|(other, index)| alignment.require(other, *index));
        let recent = own.recent.iter().take_while(|(index, _)| *index <= applied);
        for part in recent.flat_map(|(_, transaction)| &transaction.participants) {
            alignment.require(part.shard.0.into(), part.index);
        }
    }

    /// A checkpoint of the leader replaces a shard. All shards need new floors.
    pub(super) fn note_loaded(&mut self, context: &mut Context, replica: &mut Replica) {
        let loaded_ns = context.now.mono_ns.max(self.floors.loaded_ns + 1);
        replica.dependencies = Dependencies { loaded_ns, ..Default::default() };
        self.floors.on_load(loaded_ns);
        for core in context.other_cores() {
            context.outbox.send(core, Message::ShardLoaded { loaded_ns });
        }
    }

    /// With each tick, until all own shards have their floors.
    pub(super) fn ask_for_floors(&mut self, context: &Context) {
        let FloorQueries { loaded_ns, next_ns } = self.floors;
        if context.now.mono_ns < next_ns || context.homes.len() == 1 || !self.applies_shards_apart()
        {
            return;
        }
        self.floors.next_ns = u64::MAX;
        for (shard, replica) in (0..).zip(&mut self.replicas.by_shard) {
            let Some(replica) = replica else { continue };
            let floor = &mut replica.dependencies.floor;
            if floor.loaded_ns >= loaded_ns {
                continue;
            }
            self.floors.next_ns = context.now.mono_ns + context.config.group_tick_ns();
            let Some(leader) = replica.group.leader() else { continue };
            let Some(applied) = self.links.applied_by(leader) else { continue };
            if applied.most.min(context.config.applied.most) < Version::SETTINGS {
                // An older leader does not answer.
                *floor = Floor { loaded_ns, index: replica.group.committed() };
            } else if leader.0 != context.node.node {
                let question = [&loaded_ns.to_le_bytes()[..], &[FLOOR]].concat();
                self.links.send(leader, ShardId(shard), &question);
            }
        }
    }

    pub(super) fn on_floor_message(
        &mut self,
        context: &mut Context,
        (from, shard): (NodeId, ShardId),
        body: &[u8],
    ) {
        let now_ns = context.now.mono_ns.max(context.host.monotonic_ns());
        match (self.replicas.get_mut(shard.0), body.as_chunks::<8>().0) {
            (Some(replica), [loaded_ns]) => {
                if replica.executes() && now_ns < replica.group.leased_until_ns() {
                    let index = replica.group.committed().0.to_le_bytes();
                    self.links.send(from, shard, &[&loaded_ns[..], &index, &[FLOOR]].concat());
                }
            }
            (Some(replica), &[loaded_ns, index]) => {
                let [loaded_ns, index] = [loaded_ns, index].map(u64::from_le_bytes);
                if loaded_ns > replica.dependencies.floor.loaded_ns {
                    replica.dependencies.floor = Floor { loaded_ns, index: Index(index) };
                }
            }
            _ => context.stats.group_messages_unknown += 1,
        }
    }
}
