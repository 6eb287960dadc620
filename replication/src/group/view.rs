//! Read-only accessors for a Raft group's state.

use std::collections::VecDeque;

use super::terms::TermRuns;
use raft::StateRole;

use super::{Entry, Group, Members, NodeId, Role};
use crate::ids::{Index, Term};
use crate::version::Version;

impl Group {
    pub fn role(&self) -> Role {
        match self.raft.raft.state {
            StateRole::Leader => Role::Leader,
            StateRole::Follower => Role::Follower,
            StateRole::Candidate | StateRole::PreCandidate => Role::Candidate,
        }
    }

    pub fn leader(&self) -> Option<NodeId> {
        let id = self.raft.raft.leader_id;
        (id != 0).then_some(NodeId(id))
    }

    pub fn term(&self) -> Term {
        Term(self.raft.raft.term)
    }

    /// A majority has everything up to here.
    pub fn committed(&self) -> Index {
        Index(self.raft.raft.raft_log.committed)
    }

    /// The last committed index that [`Group::poll`] has returned: the `raft` crate's applied
    /// index.
    pub fn handed_out(&self) -> Index {
        Index(self.raft.raft.raft_log.applied)
    }

    pub fn last(&self) -> Index {
        Index(self.raft.raft.raft_log.last_index())
    }

    /// The first entry in memory or on disk. Earlier entries need a checkpoint.
    pub fn first(&self) -> Index {
        Index(self.raft.raft.raft_log.first_index())
    }

    /// The term of an entry from `first() - 1` on.
    pub fn term_of(&self, index: Index) -> Option<Term> {
        self.raft.raft.raft_log.term(index.0).ok().map(Term)
    }

    /// The terms of the entries from `first() - 1` through `last`.
    pub fn terms_through(&self, last: Index) -> TermRuns {
        let mut runs = VecDeque::new();
        let mut first = self.first().0.saturating_sub(1).max(1);
        while first <= last.0 {
            let Some(term) = self.term_of(Index(first)) else { return TermRuns::default() };
            runs.push_back((Index(first), term));
            // Terms never decrease, so a binary search finds the next run.
            let mut end = last.0 + 1;
            while first < end {
                let middle = first.midpoint(end);
                match self.term_of(Index(middle)) == Some(term) {
                    true => first = middle + 1,
                    false => end = middle,
                }
            }
        }
        TermRuns::from_runs(runs, last)
    }

    /// Bytes of this leader's uncommitted proposals. 0 on other nodes, where the crate's count is
    /// stale.
    pub fn uncommitted_bytes(&self) -> usize {
        match self.role() {
            Role::Leader => self.raft.raft.uncommitted_size(),
            _ => 0,
        }
    }

    /// Memory used by entries, whether or not followers still need them.
    pub fn kept_bytes(&self) -> usize {
        self.raft.store().bytes()
    }

    /// The cluster version, which limits the next entry's format.
    pub fn version(&self) -> Version {
        self.members.roster.version
    }

    /// The highest cluster version in this replica's state, committed or not. A peer that does not
    /// support it must be sent none of that state.
    pub fn said_version(&self) -> Version {
        self.declared_version
    }

    pub fn members(&self) -> &Members {
        &self.members
    }

    /// The members as of an entry from `first() - 1` on. The group applies a change when it
    /// commits, so [`Group::members`] can be ahead of data that waits for a transaction.
    pub fn members_at(&self, index: Index) -> &Members {
        let next_change = self.replaced_members.iter().find(|(at, _)| *at > index);
        next_change.map_or(&self.members, |(_, members)| members)
    }

    /// Memory used by entries.
    pub fn bytes(&self) -> usize {
        self.raft.store().bytes()
    }

    /// The entries in memory after `index` that were already handed out as committed.
    pub fn committed_behind(&self, index: Index) -> Vec<Entry> {
        let delivered = self.raft.raft.raft_log.applied;
        let entries = self.raft.store().entries().iter();
        let in_range = entries.filter(|entry| entry.index > index.0 && entry.index <= delivered);
        in_range.map(Into::into).collect()
    }

    /// This replica has no data, and is no member.
    pub fn is_bystander(&self) -> bool {
        (self.is_vacant() || self.last() == Index(0))
            && !self.members.contains(NodeId(self.raft.raft.id))
            && self.role() == Role::Follower
            && self.installing.is_none()
    }

    /// Each member's match index, as known to this leader.
    pub fn progress(&self) -> impl Iterator<Item = (NodeId, Index)> {
        self.raft.raft.prs().iter().map(|(id, progress)| (NodeId(*id), Index(progress.matched)))
    }
}
