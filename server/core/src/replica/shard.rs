//! The replica of one shard on this node: its Raft group, its role, and the committed entries that
//! wait to be applied. An entry is released (visible to clients) once it is committed and its
//! cross-shard transaction, if any, is decided.

use std::collections::VecDeque;

use base::limits::UNCOMMITTED_BYTES_MAX;
use bytes::Bytes;
use engine::keyspace::Shard;
use replication::group::{Entry, Group, SnapshotMeta};
use replication::ids::{Index, Lsn, ShardId, Term};
use replication::invariant;

use super::catchup::OutgoingTransfer;
use super::catchup::pin::LogPin;
use super::dependencies::Dependencies;

pub struct Replica {
    pub(crate) group: Group,
    pub(crate) state: ReplicaState,
    /// The group's writes that are not durable yet: the LSN of each one's last record, and its
    /// `Work::number`.
    pub(crate) unsynced_writes: VecDeque<(Lsn, u64)>,
    /// The last released entry that is reflected in memory.
    pub(crate) applied: Index,
    pub(crate) limit: ApplyLimit,
    /// Earlier entries may be in the log of a core that had the replica before.
    pub(crate) first_in_log: Index,
    /// Start time of the last turn that applied an entry.
    pub(crate) applied_ns: u64,
    /// The last pending entry whose cold values have been requested.
    pub(crate) loaded_through: Index,
    /// Committed entries after `applied`, and their total size.
    pub(crate) pending: VecDeque<Entry>,
    pub(crate) pending_bytes: usize,
    pub(crate) retention: super::retention::Retention,
    pub(crate) dependencies: Dependencies,
    /// An entry that was executed could not be appended.
    pub(crate) append_failed: bool,
    /// The last entry that was executed here and appended.
    pub(crate) last_proposed: Index,
    /// The index and size of the last entry that alone would fill the uncommitted bytes.
    pub(crate) long_entry: (Index, usize),
    /// Since this node was deposed: the term in which it led, and its last entry that may still
    /// take effect.
    pub(crate) doubt: Option<(Term, Index)>,
    /// With [`ReplicaState::Aside`].
    pub(crate) aside: Option<Box<Aside>>,
    /// The newest checkpoint that was made since the start.
    pub(crate) offered_checkpoint: Option<SnapshotMeta>,
    /// Since when a follower has needed a checkpoint that does not exist yet.
    pub(crate) checkpoint_needed_ns: Option<u64>,
    /// Checkpoints on their way to other nodes.
    pub(crate) transfers: Vec<OutgoingTransfer>,
    /// Followers that were sent a checkpoint and still need the log after it.
    pub(crate) log_pins: Vec<LogPin>,
    /// How often entries of incomplete transactions were aborted.
    pub(crate) abort_count: u64,
    pub(crate) lag: Lag,
}

/// A follower's share of its node's read point.
pub(crate) struct ApplyLimit {
    /// No later entry is applied.
    pub current: Index,
    /// The limit once the reads in the shard's queue have run.
    pub published: Index,
    /// Reads may rely on the limit, so no checkpoint may replace the shard.
    pub is_pinned: bool,
    /// The limit is part of a read point that all shards can reach, and that none has passed.
    pub is_consistent: bool,
}

impl ApplyLimit {
    pub(crate) const NONE: ApplyLimit = ApplyLimit {
        current: Index(u64::MAX),
        published: Index(u64::MAX),
        is_pinned: false,
        is_consistent: false,
    };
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
    pub(crate) fn is_executing(&self) -> bool {
        matches!(self.state, ReplicaState::Serving { .. })
    }

    /// Call before clients or memory may reflect the entry at `index`.
    #[inline]
    pub(crate) fn check_committed(&self, shard: ShardId, index: Index) {
        let committed = self.group.committed();
        invariant!(index <= committed, "{index:?} of {shard:?} is not committed: {committed:?} is");
    }

    /// Changes the state, which must be a legal transition.
    #[track_caller]
    pub(crate) fn enter(&mut self, next: ReplicaState) {
        use ReplicaState::{Aside, Away, Elected, Following, Rebuilding, Serving};
        let is_legal = match (self.state, next) {
            (_, Rebuilding { ordered: false, .. }) => true,
            (Rebuilding { ordered: false, .. }, Rebuilding { ordered: true, .. }) => true,
            (Rebuilding { ordered, .. }, Following) => ordered,
            (Rebuilding { .. }, _) | (_, Rebuilding { .. }) => false,
            (Following, Elected { .. }) | (Following | Elected { .. }, Serving { .. }) => true,
            (Serving { .. }, Aside) => true,
            (_, Elected { .. } | Serving { .. } | Aside) => false,
            (_, Following | Away) => true,
        };
        invariant!(is_legal, "a replica changes from {:?} to {next:?}", self.state);
        self.state = next;
    }

    /// Proposes an executed entry, which must get `index`. False means the node must stop serving.
    pub(crate) fn propose(&mut self, index: Index, payload: Bytes) -> bool {
        if payload.len() > UNCOMMITTED_BYTES_MAX && self.long_entry.0 <= self.group.committed() {
            self.long_entry = (index, payload.len());
        }
        let appended = match self.append_failed {
            // The payload encodes its own index.
            false if self.is_executing() && self.group.last().0 + 1 == index.0 => {
                self.group.propose(payload).ok()
            }
            _ => None,
        };
        self.append_failed |= appended != Some(index);
        if !self.append_failed {
            self.last_proposed = index;
        }
        !self.append_failed
    }

    /// The uncommitted bytes for which clients wait. One long entry must not stop the other shards.
    pub(crate) fn counted_uncommitted_bytes(&self) -> usize {
        let (index, bytes) = self.long_entry;
        let exempt_bytes = if index > self.group.committed() { bytes } else { 0 };
        self.group.uncommitted_bytes().saturating_sub(exempt_bytes)
    }

    /// Records that no entry of the deposed leader from `first` on will take effect.
    pub(crate) fn lose_entries_from(&mut self, first: Index) {
        if let Some((_, last)) = &mut self.doubt {
            *last = Index(first.0 - 1).min(*last);
        }
    }

    /// Drops the pending entries up to `last`, which memory already reflects.
    pub(crate) fn drop_pending_through(&mut self, last: Index) {
        let count = self.pending.partition_point(|entry| entry.index <= last);
        let dropped_bytes: usize =
            self.pending.drain(..count).map(|entry| entry_bytes(&entry)).sum();
        self.pending_bytes -= dropped_bytes;
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ReplicaState {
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
    /// Memory was discarded, and is reloaded once the log is durable up to `after`. `ordered`: the
    /// reload has been requested.
    Rebuilding { after: Lsn, ordered: bool },
}

/// A deposed leader's in-memory shard, hidden from clients until all its entries are released.
pub struct Aside {
    pub(crate) shard: Box<Shard>,
    /// The last entry that `shard` reflects. By Raft's log matching, a log with this index and
    /// `term` also has all of the shard's earlier entries.
    pub(crate) last_index: Index,
    pub(crate) term: Term,
    /// Some of its entries belong to aborted transactions.
    pub(crate) has_aborted_entries: bool,
    pub(crate) deadline_ns: u64,
}

impl Aside {
    /// Records that the entries from `from` on are aborted.
    pub fn void(&mut self, from: Index) {
        self.has_aborted_entries |= from <= self.last_index;
    }

    pub(crate) fn into_shard(self) -> Box<Shard> {
        self.shard
    }
}

pub(crate) fn entry_bytes(entry: &Entry) -> usize {
    entry.payload.len() + size_of::<Entry>()
}
