//! Catch-up from disk. The host (the core that drives the group) reads entries that are no longer
//! in memory from its log, in batches, and the group sends them. If the log has dropped them, the
//! member gets a checkpoint (a Raft snapshot).

use raft::ProgressState;
use raft::eraftpb;

use super::{Entry, Group, NodeId, Role};
use crate::ids::Index;

/// Messages per log read. One read is not much longer than a message.
const MESSAGES_PER_READ_MAX: usize = 8;

/// The source from which a member catches up.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum CatchUpSource {
    /// The member has all committed entries, or they are in flight.
    #[default]
    None,
    Memory,
    Log,
    Checkpoint,
}

impl Group {
    /// Takes the pending log reads: each member with the first index that it needs.
    pub fn wanting_entries(&mut self) -> Vec<(NodeId, Index)> {
        let requested = self.raft.mut_store().take_pending_reads();
        if self.role() != Role::Leader {
            self.raft.mut_store().retain_fetched(|_| false);
            return Vec::new();
        }
        let last_evicted = self.raft.store().last_evicted();
        let progress: Vec<(NodeId, u64)> = self
            .raft
            .raft
            .prs()
            .iter()
            .filter(|(_, peer)| peer.state != ProgressState::Snapshot)
            .map(|(node, peer)| (NodeId(*node), peer.next_idx))
            .collect();
        let needs_disk_read = |node: NodeId| {
            progress.iter().any(|(peer, next)| *peer == node && *next <= last_evicted)
        };
        self.raft.mut_store().retain_fetched(needs_disk_read);
        let waiting = progress.into_iter().filter(|(_, next)| requested.contains(next));
        waiting.map(|(node, next)| (node, Index(next))).collect()
    }

    /// Sends entries read from the log, as far as flow control allows. They must be consecutive,
    /// and their terms must match [`Group::term_of`].
    pub fn on_entries_read(&mut self, to: NodeId, entries: &[Entry]) {
        let last = entries.last().map_or(0, |entry| entry.index.0);
        if self.role() != Role::Leader || self.raft.raft.prs().get(to.0).is_none() {
            return;
        }
        let raw: Vec<eraftpb::Entry> = entries.iter().map(Into::into).collect();
        self.raft.mut_store().set_fetched(to, raw);
        for _ in 0..MESSAGES_PER_READ_MAX {
            let next = self.next_index_of(to);
            if next > last {
                break;
            }
            self.raft.raft.send_append(to.0);
            if self.next_index_of(to) == next {
                break;
            }
        }
        // Request the next read while these entries are in flight.
        if self.next_index_of(to) > last {
            self.raft.raft.send_append(to.0);
        }
        self.sync_after_step();
    }

    /// Marks entries up to `through` as missing or unreadable on disk. Members that lack them get a
    /// checkpoint.
    pub fn lose(&mut self, through: Index) {
        self.raft.mut_store().mark_unavailable(through.0);
    }

    /// Retries a member's catch-up after one source has failed.
    pub fn try_again(&mut self, to: NodeId) {
        if self.role() == Role::Leader && self.raft.raft.prs().get(to.0).is_some() {
            self.raft.raft.send_append(to.0);
            self.sync_after_step();
        }
    }

    /// The last index evicted from memory.
    pub fn memory_behind(&self) -> Index {
        Index(self.raft.store().last_evicted())
    }

    /// Whether a member's next entry is on disk only.
    pub fn reads_for(&self, member: NodeId) -> bool {
        self.role() == Role::Leader && self.catch_up_way(member) == CatchUpSource::Log
    }

    /// The index after which the log must be kept: the lowest among members that can catch up from
    /// it, counting checkpoints in flight.
    pub fn needed_by_members(&self) -> Index {
        if self.role() != Role::Leader {
            return Index(u64::MAX);
        }
        let progress = self.raft.raft.prs().iter();
        let matched = progress.map(|(_, peer)| peer.matched.max(peer.pending_snapshot));
        let first = self.first().0;
        Index(matched.filter(|matched| matched + 1 >= first).min().unwrap_or(u64::MAX))
    }

    pub fn catch_up_way(&self, member: NodeId) -> CatchUpSource {
        let Some(progress) = self.raft.raft.prs().get(member.0) else { return CatchUpSource::None };
        if progress.state == ProgressState::Snapshot {
            CatchUpSource::Checkpoint
        } else if progress.next_idx <= self.raft.store().last_evicted() {
            CatchUpSource::Log
        } else if progress.matched < self.committed().0 {
            CatchUpSource::Memory
        } else {
            CatchUpSource::None
        }
    }

    fn next_index_of(&self, member: NodeId) -> u64 {
        self.raft.raft.prs().get(member.0).map_or(u64::MAX, |progress| progress.next_idx)
    }
}
