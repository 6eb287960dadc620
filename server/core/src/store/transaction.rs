//! Open entries that belong together: what an operation wrote in one shard may rest on what it
//! wrote or read in another, and after a crash both are there or neither is.
//!
//! Operations of one turn, or of one gathering's trip, that share no shard still become one
//! transaction: they are in the same writes anyway, and it costs one entry a shard instead of one
//! for each operation. An entry belongs to one transaction at most.

use std::sync::Arc;

use base::placement::ShardSet;
use replication::ids::{CoreId, Incarnation, TransactionId};
use replication::release::Transaction;

/// The transactions of a core's open entries.
pub struct Transactions {
    /// By shard of this core: the transaction of a gathering that its open entry is a part of.
    open: Vec<Option<Arc<Transaction>>>,
    /// Shards held here whose open entries will be one transaction.
    pub(crate) linked: ShardSet,
    node: u64,
    incarnation: Incarnation,
    core: CoreId,
    last: u64,
}

impl Transactions {
    /// Names are unique by the start's `incarnation`.
    pub fn new(core: u16, node: u64, incarnation: Incarnation, shards: usize) -> Transactions {
        Transactions {
            open: vec![None; shards],
            linked: ShardSet::new(),
            node,
            incarnation,
            core: CoreId(core),
            last: 0,
        }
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
    pub fn forget_open(&mut self) {
        self.open.fill(None);
        self.linked.clear();
    }

    /// A shard came home with an open entry that is part of this.
    pub fn put(&mut self, shard: u16, transaction: Arc<Transaction>) {
        let before = self.open[usize::from(shard)].replace(transaction);
        assert!(before.is_none(), "an entry belongs to one transaction");
    }

    pub(super) fn next_id(&mut self) -> TransactionId {
        self.last += 1;
        let Transactions { node, incarnation, core, last, .. } = *self;
        TransactionId { node, incarnation, core, counter: last }
    }
}
