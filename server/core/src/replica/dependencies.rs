//! A shard's cross-shard transaction dependencies: the entries that other shards must have applied
//! before a follower reads them together with this shard (ADR 65).

use std::collections::VecDeque;
use std::sync::Arc;

use replication::ids::Index;
use replication::release::Transaction;

use crate::mesh::alignment::Floor;

/// The nominal load time of shards recovered at startup, the same on all cores.
const STARTUP_LOAD_NS: u64 = 1;

#[derive(Default)]
pub(crate) struct Dependencies {
    /// Transactions by their index in this shard. Those that are applied move into `required`.
    pub(super) recent: VecDeque<(Index, Arc<Transaction>)>,
    /// By shard: the index that it must have applied.
    pub(super) required: Vec<Index>,
    /// When the shard was last loaded from disk, which loses the list of its transactions; 0 if all
    /// are known.
    pub(super) loaded_ns: u64,
    pub(super) floor: Floor,
}

/// State of a core's queries for floors: the leader's commit indexes after a checkpoint load.
pub struct FloorQueries {
    /// The newest load of any shard of this node.
    pub(super) loaded_ns: u64,
    pub(super) next_query_ns: u64,
}

impl Dependencies {
    pub(crate) fn recovered(applied: Index) -> Dependencies {
        Dependencies {
            loaded_ns: if applied.0 > 0 { STARTUP_LOAD_NS } else { 0 },
            ..Default::default()
        }
    }

    /// Records the transaction of entry `index`, after folding those up to `applied` into
    /// `required`.
    pub(crate) fn push(&mut self, applied: Index, index: Index, transaction: Arc<Transaction>) {
        while self.recent.front().is_some_and(|(index, _)| *index <= applied)
            && let Some((_, applied_transaction)) = self.recent.pop_front()
        {
            for part in applied_transaction.participants.iter().rev() {
                let shard = usize::from(part.shard.0);
                if shard >= self.required.len() {
                    self.required.resize(shard + 1, Index(0));
                }
                self.required[shard] = part.index;
            }
        }
        self.recent.push_back((index, transaction));
    }

    /// Visits at least each shard's last part of the transactions up to `applied`.
    pub(super) fn for_each_required(&self, applied: Index, mut visit: impl FnMut(usize, Index)) {
        self.required.iter().enumerate().for_each(|(shard, index)| visit(shard, *index));
        let recent = self.recent.iter().take_while(|(index, _)| *index <= applied);
        for part in recent.flat_map(|(_, transaction)| &transaction.participants) {
            visit(part.shard.0.into(), part.index);
        }
    }

    /// Drops the entries from `from` on, which are aborted or will be delivered again.
    pub(crate) fn truncate(&mut self, from: Index) {
        self.recent.truncate(self.recent.partition_point(|(index, _)| *index < from));
    }

    /// Called when this node leads all shards, so every transaction is complete.
    pub(crate) fn clear(&mut self) {
        *self = Dependencies { floor: self.floor, ..Default::default() };
    }
}

impl Default for FloorQueries {
    fn default() -> FloorQueries {
        FloorQueries { loaded_ns: STARTUP_LOAD_NS, next_query_ns: 0 }
    }
}

impl FloorQueries {
    pub(crate) fn on_load(&mut self, loaded_ns: u64) {
        self.loaded_ns = self.loaded_ns.max(loaded_ns);
        self.next_query_ns = 0;
    }
}
