//! Groups log entries of several shards into atomic transactions. A write in one shard may depend
//! on a read or write in another, so after a crash either both entries survive or neither.
//!
//! Multi-shard operations of one event loop pass, or on one set of borrowed shards, become one
//! transaction even if they share no shard: they are in the same log writes anyway, and this costs
//! one entry per shard instead of one per operation. An entry is in at most one transaction.

use std::sync::Arc;

use base::placement::ShardSet;
use replication::ids::{CoreId, Incarnation, TransactionId};
use replication::release::Transaction;

/// The transactions of a core's open entries.
pub struct Transactions {
    /// Per local shard: its open entry's transaction, once the participants are final.
    open: Vec<Option<Arc<Transaction>>>,
    /// Shards held here whose open entries will be one transaction.
    pub(crate) linked: ShardSet,
    node: u64,
    incarnation: Incarnation,
    core: CoreId,
    last_counter: u64,
}

impl Transactions {
    pub(crate) fn has_linked(&self) -> bool {
        !self.linked.is_empty()
    }

    /// `incarnation` identifies this process start, so transaction ids are unique across restarts.
    pub fn new(core: u16, node: u64, incarnation: Incarnation, shard_count: usize) -> Transactions {
        Transactions {
            open: vec![None; shard_count],
            linked: ShardSet::new(),
            node,
            incarnation,
            core: CoreId(core),
            last_counter: 0,
        }
    }

    pub(super) fn set_shard_count(&mut self, shard_count: usize) {
        self.open.resize(shard_count, None);
    }

    pub fn is_open(&self, shard: u16) -> bool {
        self.open[usize::from(shard)].is_some()
    }

    pub fn is_linked(&self, shard: u16) -> bool {
        self.linked.contains(&shard)
    }

    pub fn take(&mut self, shard: u16) -> Option<Arc<Transaction>> {
        self.open[usize::from(shard)].take()
    }

    /// Discards the open transactions.
    pub(crate) fn forget_open(&mut self) {
        self.open.fill(None);
        self.linked.clear();
    }

    /// Records that a local shard's open entry belongs to `transaction`.
    pub fn put(&mut self, shard: u16, transaction: Arc<Transaction>) {
        let previous = self.open[usize::from(shard)].replace(transaction);
        assert!(previous.is_none(), "an entry belongs to one transaction");
    }

    pub(crate) fn next_id(&mut self) -> TransactionId {
        self.last_counter += 1;
        let Transactions { node, incarnation, core, last_counter: last, .. } = *self;
        TransactionId { node, incarnation, core, counter: last }
    }
}
