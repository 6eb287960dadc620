//! A replica whose node is no longer a member of the group drops its data, and becomes vacant
//! (`docs/adr/0056`).
//!
//! It keeps its vote and a log position at or after everything that it has acknowledged. So a
//! candidate that still counts it as a voter gets no vote that it would have refused before.
//!
//! Invariant: a vacant replica accepts no entry until it has received a checkpoint. That checkpoint
//! must lie beyond its position, because the replica's own file at that index is empty.

use faults::Fault;

use super::{Group, GroupStart, Members, NodeId, SnapshotMeta};
use crate::ids::{Index, Term};

impl Group {
    pub fn is_vacant(&self) -> bool {
        self.members.is_vacant
    }

    /// Whether the given committed entry is at or after this log's end, and no work is pending.
    pub fn may_vacate(&self, (term, index): (Term, Index)) -> bool {
        let log = &self.raft.raft.raft_log;
        let is_idle =
            !self.raft.has_ready() && self.unsynced_writes.is_empty() && self.installing.is_none();
        is_idle && (log.last_term(), log.last_index()) <= (term.0, index.0)
    }

    /// Forgets all entries. `members` are those as of that entry, and lack this node.
    pub fn vacate(&mut self, (term, index): (Term, Index), members: Members) {
        let local_node = NodeId(self.raft.raft.id);
        assert!(
            self.may_vacate((term, index)) && !members.contains(local_node),
            "replica is still needed"
        );
        let members = Members { is_vacant: true, ..members };
        let start = GroupStart {
            base: SnapshotMeta { index: index.0, term: term.0, members, ended: None },
            applied: index,
            committed: index,
            vote: self.vote,
            lost: self.excluded_nodes.clone(),
            ..GroupStart::default()
        };
        let config =
            super::GroupConfig { patience_ticks: self.max_campaign_delay_ticks, ..self.config };
        let (campaign_delay_ticks, reluctant) = (self.config.patience_ticks, self.is_reluctant);
        let vacant = Group::new(local_node, config, start, self.rng.0);
        *self = vacant.expect("a leader's membership is valid");
        self.set_patience(campaign_delay_ticks);
        self.set_reluctant(reluctant);
    }

    /// Replaces the log by a checkpoint whose only voter is this node (`docs/adr/0079`). The former
    /// members must be unable to elect a leader. Returns false if the replica is busy.
    pub fn restore(&mut self, term: Term, index: Index) -> bool {
        if self.installing.is_some() || self.raft.has_ready() {
            return false;
        }
        let members = Members::of_voters([NodeId(self.raft.raft.id)]);
        let base = SnapshotMeta { index: index.0, term: term.0, members, ended: None };
        self.raft.raft.become_follower(term.0, raft::INVALID_ID);
        let is_restored = self.raft.raft.restore(base.to_snapshot());
        self.sync_after_step();
        is_restored
    }

    /// On a leader: the lowest checkpoint index that satisfies all vacant replicas' requests.
    pub fn checkpoint_index_min(&self) -> Index {
        let requested = self.raft.raft.prs().iter().map(|(_, it)| it.pending_request_snapshot);
        Index(requested.max().unwrap_or(0))
    }

    pub(super) fn await_checkpoint_if_vacant(&mut self) {
        if self.is_vacant() && !Fault::VacantTakesEntries.is_injected() {
            self.raft.raft.pending_request_snapshot = self.last().0 + 1;
        }
    }

    /// Whether the local checkpoint at this index may be one that only records the vacancy.
    pub(super) fn may_be_empty_checkpoint(&self, index: Index) -> bool {
        self.is_vacant() && index <= self.last()
    }
}
