//! A replica whose node is no member of the group drops its data (`docs/adr/0056`).
//!
//! It keeps its vote and a position in the log, at or after all that it has confirmed. So it gives
//! no vote that it would have refused before, to a node that still counts on it.
//!
//! Invariant: a vacant replica takes no entry until a checkpoint has come.

use super::{Base, Group, GroupStart, Members, NodeId};
use crate::fault::{Fault, is_planted};
use crate::ids::{Index, Term};

impl Group {
    pub fn is_vacant(&self) -> bool {
        self.members.is_vacant
    }

    /// Whether the given committed entry is at or after this log's end, and no work is pending.
    pub fn may_vacate(&self, (term, index): (Term, Index)) -> bool {
        let log = &self.raft.raft.raft_log;
        let is_at_rest =
            !self.raft.has_ready() && self.unwritten.is_empty() && self.installing.is_none();
        is_at_rest && (log.last_term(), log.last_index()) <= (term.0, index.0)
    }

    /// Forgets all entries. `members` are those as of that entry, and lack this node.
    pub fn vacate(&mut self, (term, index): (Term, Index), members: Members) {
        let own = NodeId(self.raft.raft.id);
        assert!(self.may_vacate((term, index)) && !members.contains(own), "it may be needed");
        let members = Members { is_vacant: true, ..members };
        let start = GroupStart {
            base: Base { index: index.0, term: term.0, members, ended: None },
            applied: index,
            committed: index,
            vote: self.vote,
            lost: self.lost.clone(),
            ..GroupStart::default()
        };
        let config = super::GroupConfig { patience_ticks: self.patience_ticks_max, ..self.config };
        let (patience_ticks, reluctant) = (self.config.patience_ticks, self.reluctant);
        let vacant = Group::new(own, config, start, self.chance.0);
        *self = vacant.expect("a leader's members can be");
        self.set_patience(patience_ticks);
        self.set_reluctant(reluctant);
    }

    /// Replaces the log by a checkpoint whose only voter is this node (`docs/adr/0079`). The former
    /// members must be unable to elect a leader. Returns false if the replica is busy.
    pub fn restore(&mut self, term: Term, index: Index) -> bool {
        if self.installing.is_some() || self.raft.has_ready() {
            return false;
        }
        let members = Members::of_voters([NodeId(self.raft.raft.id)]);
        let base = Base { index: index.0, term: term.0, members, ended: None };
        self.raft.raft.become_follower(term.0, raft::INVALID_ID);
        let is_restored = self.raft.raft.restore(base.to_message());
        self.settle();
        is_restored
    }

    /// On a leader: the lowest checkpoint index that satisfies all vacant replicas' requests.
    pub fn checkpoint_index_min(&self) -> Index {
        let asked = self.raft.raft.prs().iter().map(|(_, it)| it.pending_request_snapshot);
        Index(asked.max().unwrap_or(0))
    }

    pub(super) fn await_checkpoint_if_vacant(&mut self) {
        if self.is_vacant() && !is_planted(Fault::VacantTakesEntries) {
            self.raft.raft.pending_request_snapshot = self.last().0;
        }
    }
}
