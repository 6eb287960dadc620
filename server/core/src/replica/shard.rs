//! The replica of one shard on this node.

use std::collections::VecDeque;

use bytes::Bytes;
use engine::keyspace::Shard;
use replication::group::{Base, Entry, Group, NodeId};
use replication::ids::{Index, Lsn, Term};

use super::catchup::Sending;
use super::dependencies::Dependencies;

/// One shard's replica on this node.
pub struct Replica {
    pub(crate) group: Group,
    pub(crate) standing: Standing,
    /// Numbers of the group's writes, with the last record of each, that are not durable yet.
    pub(crate) writes: VecDeque<(Lsn, u64)>,
    /// The shard's memory has everything up to here, as far as it is released.
    pub(crate) applied: Index,
    /// When the turn began that applied something last.
    pub(crate) applied_ns: u64,
    /// Committed entries behind it, and their bytes.
    pub(crate) pending: VecDeque<Entry>,
    pub(crate) pending_bytes: usize,
    pub(crate) dependencies: Dependencies,
    /// An entry that was executed could not be appended.
    pub(crate) refused: bool,
    /// An operation has the shard's memory in hand. Whatever becomes of the replica meanwhile, it
    /// comes back, and until then there is no other.
    pub(crate) is_out: bool,
    /// With [`Standing::Aside`].
    pub(crate) aside: Option<Box<Aside>>,
    /// The newest checkpoint that was made since the start.
    pub(crate) offered: Option<Base>,
    /// Since when some node lacks one that there is not.
    pub(crate) checkpoint_lacked_ns: Option<u64>,
    /// Checkpoints on their way to other nodes.
    pub(crate) sending: Vec<Sending>,
    /// Nodes that were sent one, and lack what the log has behind it.
    pub(crate) pins: Vec<NodeId>,
    /// Times that entries were voided.
    pub(crate) voids: u64,
}

impl Replica {
    /// Whether memory has what clients' commands did, ahead of what is committed.
    pub(crate) fn executes(&self) -> bool {
        matches!(self.standing, Standing::Serving { .. })
    }

    /// Appends what was executed; it must get this index. False if it cannot be appended: the node
    /// leads no more, or not well enough to go on.
    pub(crate) fn propose(&mut self, index: Index, payload: Bytes) -> bool {
        let appended = match self.refused {
            // At another index it would name itself wrongly.
            false if self.executes() && self.group.last().0 + 1 == index.0 => {
                self.group.propose(payload).ok()
            }
            _ => None,
        };
        self.refused |= appended != Some(index);
        !self.refused
    }

    /// Memory has what is committed up to there.
    pub(crate) fn drop_pending_through(&mut self, last: Index) {
        let behind = self.pending.partition_point(|entry| entry.index <= last);
        let dropped: usize = self.pending.drain(..behind).map(|entry| bytes_of(&entry)).sum();
        self.pending_bytes -= dropped;
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// Memory is as of what was applied.
    Following,
    /// It leads, and has yet to commit an entry of its term and to apply all before it, or the
    /// other shards have.
    Elected { term: Term },
    /// It leads and executes: memory is ahead of what is committed.
    Serving { term: Term },
    /// It serves no more. Memory is with an operation of another core.
    Away,
    /// It serves no more. Memory is ahead of what is committed, and kept: see
    /// [`super::lead::aside`].
    Aside,
    /// Memory was thrown away. Once the log is durable up to `after` it is read again.
    Rebuilding { after: Lsn, ordered: bool },
}

/// A shard's memory, which nobody reads meanwhile.
pub struct Aside {
    pub(crate) shard: Box<Shard>,
    /// The last entry that it has. A log with an entry of this index and term has all before it.
    pub(crate) last: Index,
    pub(crate) term: Term,
    /// Some of its entries are voided.
    pub(crate) is_voided: bool,
    pub(crate) until_ns: u64,
}

impl Aside {
    /// Entries from there on are voided.
    pub fn void(&mut self, from: Index) {
        self.is_voided |= from <= self.last;
    }

    pub fn into_shard(self) -> Box<Shard> {
        self.shard
    }
}

pub(crate) fn bytes_of(entry: &Entry) -> usize {
    entry.payload.len() + size_of::<Entry>()
}
