//! The replica of one shard on this node.

use std::collections::VecDeque;

use bytes::Bytes;
use engine::keyspace::Shard;
use replication::group::{Base, Entry, Group, NodeId};
use replication::ids::{Index, Lsn, Term};

use super::catchup::Sending;
use super::dependencies::Dependencies;

pub struct Replica {
    pub(crate) group: Group,
    pub(crate) standing: Standing,
    /// Numbers of the group's writes, with the last record of each, that are not durable yet.
    pub(crate) writes: VecDeque<(Lsn, u64)>,
    /// The last released entry that is reflected in memory.
    pub(crate) applied: Index,
    /// Start time of the last turn that applied an entry.
    pub(crate) applied_ns: u64,
    /// Committed entries after `applied`, and their total size.
    pub(crate) pending: VecDeque<Entry>,
    pub(crate) pending_bytes: usize,
    pub(crate) retention: super::retention::Retention,
    pub(crate) dependencies: Dependencies,
    /// An entry that was executed could not be appended.
    pub(crate) refused: bool,
    /// An operation has borrowed the shard. It is always returned, whatever happens to the replica,
    /// and no second copy is loaded until then.
    pub(crate) is_out: bool,
    /// With [`Standing::Aside`].
    pub(crate) aside: Option<Box<Aside>>,
    /// The newest checkpoint that was made since the start.
    pub(crate) offered: Option<Base>,
    /// Since when a follower has needed a checkpoint that does not exist yet.
    pub(crate) checkpoint_lacked_ns: Option<u64>,
    /// Checkpoints on their way to other nodes.
    pub(crate) sending: Vec<Sending>,
    /// Followers that were sent a checkpoint and still need the log after it.
    pub(crate) pins: Vec<NodeId>,
    /// Times that entries were voided.
    pub(crate) voids: u64,
    pub(crate) lag: Lag,
}

/// Whether a replica keeps up with its leader.
#[derive(Default)]
pub(crate) struct Lag {
    pub is_caught_up: bool,
    /// A commit index of the leader, and when it was sampled.
    pub target: Option<(Index, u64)>,
}

impl Replica {
    /// Whether the replica executes commands, so that memory may be ahead of the commit index.
    pub(crate) fn executes(&self) -> bool {
        matches!(self.standing, Standing::Serving { .. })
    }

    /// Proposes an executed entry, which must get `index`. False means the node must stop serving.
    pub(crate) fn propose(&mut self, index: Index, payload: Bytes) -> bool {
        let appended = match self.refused {
            // The payload encodes its own index.
            false if self.executes() && self.group.last().0 + 1 == index.0 => {
                self.group.propose(payload).ok()
            }
            _ => None,
        };
        self.refused |= appended != Some(index);
        !self.refused
    }

    /// Drops the pending entries up to `last`, which memory already reflects.
    pub(crate) fn drop_pending_through(&mut self, last: Index) {
        let behind = self.pending.partition_point(|entry| entry.index <= last);
        let dropped: usize = self.pending.drain(..behind).map(|entry| bytes_of(&entry)).sum();
        self.pending_bytes -= dropped;
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Standing {
    /// Memory reflects the applied entries.
    Following,
    /// Leader, but this or another shard has yet to commit an entry of its term and apply the log.
    Elected { term: Term },
    /// Leader, executing commands. Memory may be ahead of the commit index.
    Serving { term: Term },
    /// No longer serving, while another core still has the shard on loan.
    Away,
    /// No longer serving. Memory has uncommitted entries and is kept: see [`super::lead::aside`].
    Aside,
    /// Memory was discarded, and is reloaded once the log is durable up to `after`.
    Rebuilding { after: Lsn, ordered: bool },
}

/// A deposed leader's in-memory shard, unreadable until its entries are decided.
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
