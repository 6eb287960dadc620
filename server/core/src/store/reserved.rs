//! Shards reserved for a round: multi-key commands of all cores, run as one transaction (ADR 69).
//!
//! Invariant: until the round arrives, a reserved shard stays on this core, and its open entry
//! keeps its index and joins no other transaction. Commands on that shard alone still run.

use faults::Fault;

use super::Store;
use super::custody::Holder;

impl Store {
    #[inline]
    pub(crate) fn is_reserved(&self, shard: u16) -> bool {
        let reserved = self.custody.reserved();
        !reserved.is_empty() && reserved.binary_search(&shard).is_ok()
    }

    /// Whether a shard is held here, and free to leave or to join a transaction.
    pub(crate) fn is_available(&self, shard: u16) -> bool {
        self.shards.holds(shard.into()) && !self.is_reserved(shard)
    }

    /// Whether a shard's entry must stay open. Without a log there are no transactions.
    #[inline]
    pub(crate) fn is_entry_pinned(&self, shard: u16) -> bool {
        self.is_reserved(shard) && self.log.is_some() && !Fault::ReservedEntryClosed.is_injected()
    }

    /// Whether changes remain in open entries after the others were closed.
    pub(crate) fn has_pinned_effects(&self) -> bool {
        let active = self.custody.reserved().iter().filter_map(|it| self.shards.get((*it).into()));
        let mut reserved = active.chain(self.custody.deposited(Holder::Round));
        reserved.any(|shard| !shard.effects.is_empty())
    }

    /// Whether a local shard's Raft group may append an entry of its own now. A transaction names
    /// the index of its part, even if that has no effects.
    pub(crate) fn is_between_entries(&self, shard: u16) -> bool {
        !self.is_entry_pinned(shard)
            && !self.transactions.is_open(shard)
            && self.shards.get(shard.into()).is_some_and(|shard_data| shard_data.effects.is_empty())
    }
}
