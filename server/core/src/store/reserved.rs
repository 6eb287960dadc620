//! Shards that are reserved for a round (ADR 69).
//!
//! Invariant: until the round arrives, a reserved shard stays on this core, and its open entry
//! keeps its index and joins no other transaction. Commands on that shard alone go on meanwhile.

use base::placement::ShardSet;
use engine::keyspace::Shard;
use replication::fault::{Fault, is_planted};

use super::Store;

#[derive(Default)]
pub struct Reserved {
    pub(crate) shards: ShardSet,
    /// Those whose next work would break the reservation. They take no commands until the round.
    pub(crate) suspended: Vec<Box<Shard>>,
}

impl Store {
    #[inline]
    pub(crate) fn is_reserved(&self, shard: u16) -> bool {
        !self.reserved.shards.is_empty() && self.reserved.shards.binary_search(&shard).is_ok()
    }

    /// Whether a shard is held here, and free to leave or to join a transaction.
    pub(crate) fn is_free(&self, shard: u16) -> bool {
        self.shards.holds(shard.into()) && !self.is_reserved(shard)
    }

    /// Whether a shard's entry must stay open. Without a log there are no transactions.
    #[inline]
    pub(crate) fn is_pinned(&self, shard: u16) -> bool {
        self.is_reserved(shard) && self.log.is_some() && !is_planted(Fault::ReservedEntryClosed)
    }

    /// Whether changes remain in open entries after the others were closed.
    pub(crate) fn has_pinned_effects(&self) -> bool {
        let held = self.reserved.shards.iter().filter_map(|it| self.shards.get((*it).into()));
        let mut all = held.chain(self.reserved.suspended.iter().map(Box::as_ref));
        all.any(|shard| !shard.effects.is_empty())
    }

    /// Whether an own shard's Raft group may append an entry of its own now.
    pub(crate) fn is_between_entries(&self, shard: u16) -> bool {
        !self.is_pinned(shard)
            && self.shards.get(shard.into()).is_some_and(|held| held.effects.is_empty())
    }
}
