//! A shard's cross-shard transaction dependencies: the entries that other shards must have applied
//! before a follower reads them together with this shard (ADR 65).

use std::collections::VecDeque;
use std::sync::Arc;

use replication::ids::Index;
use replication::release::Transaction;

use crate::mesh::alignment::Floor;

/// The time of the load at a start, the same on all cores.
const START_NS: u64 = 1;

#[derive(Default)]
pub struct Dependencies {
    /// Transactions by their index in this shard. Those that are applied move into `required`.
    pub(super) recent: VecDeque<(Index, Arc<Transaction>)>,
    /// By shard.
    pub(super) required: Vec<Index>,
    /// The time at which the shard was loaded without its transactions; 0 if all are known.
    pub(super) loaded_ns: u64,
    pub(super) floor: Floor,
}

/// State of a core's queries for floors: the leader's commit indexes after a checkpoint load.
pub struct FloorQueries {
    /// The newest load of any shard of this node.
    pub(super) loaded_ns: u64,
    pub(super) next_ns: u64,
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

    /// Forgets the entries from `from` on, which are void or will be delivered again.
    pub fn truncate(&mut self, from: Index) {
        self.recent.truncate(self.recent.partition_point(|(index, _)| *index < from));
    }

    /// Called when this node leads all shards, so every transaction is complete.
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
