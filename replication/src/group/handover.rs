//! Leadership transfer, and recovery from a failed transfer.
//!
//! After `MsgTimeoutNow`, voters ignore their lease promises. So the leader gives up its lease for
//! the rest of the term before that message can be sent.

use raft::eraftpb::{Message, MessageType};

use super::{Group, NodeId, Role};
use crate::fault::{Fault, is_planted};

impl Group {
    /// How many entries a voter lacks; `None` for a non-voter or an inactive node.
    pub fn lag_of(&self, node: NodeId) -> Option<u64> {
        self.members.voters.contains(&node).then(|| self.lag_of_member(node))?
    }

    /// Transfers leadership to a voter, which campaigns once it has every entry. Even on failure
    /// this term has no lease, since `MsgTimeoutNow` may arrive at any time. So without a successor
    /// within an election timeout, the leader calls `take_back`.
    pub fn hand_over(&mut self, to: NodeId) {
        if self.role() != Role::Leader || to.0 == self.raft.raft.id {
            return;
        }
        if !is_planted(Fault::LeaseKept) {
            self.lease.give_up();
        }
        self.raft.transfer_leader(to.0);
        self.settle();
    }

    /// After a failed transfer, the leader campaigns itself, overriding lease promises. The new
    /// term makes the old `MsgTimeoutNow` harmless: its target cannot also win a majority. Does
    /// nothing until the local log is durable, which the crate requires of a sole voter; a later
    /// tick retries.
    pub fn take_back(&mut self) {
        let log = &self.raft.raft.raft_log;
        let is_stable = log.persisted == log.last_index();
        if self.role() != Role::Leader || !self.lease.is_given_up() || !is_stable {
            return;
        }
        let (id, term) = (self.raft.raft.id, self.raft.raft.term);
        self.raft.raft.become_follower(term, 0);
        let mut word = Message::default();
        word.set_msg_type(MessageType::MsgTimeoutNow);
        (word.from, word.to, word.term) = (id, id, term);
        // Refused only during a membership change; a normal election then follows.
        let _ = self.raft.raft.step(word);
        self.settle();
    }

    /// Saves a `MsgTimeoutNow` that the crate drops while a committed membership change is
    /// unapplied. A drain is such a change, and its commit arrives with that message.
    pub(super) fn keep_early_word(&mut self, word: Message) {
        let raft = &self.raft.raft;
        let is_dropped = self.role() == Role::Follower && word.term == raft.term;
        if is_dropped && raft.raft_log.applied < raft.raft_log.committed {
            self.early_word = Some(Box::new(word));
        }
    }

    /// Replays the saved `MsgTimeoutNow`, as if the network had delayed it.
    pub(super) fn obey_early_word(&mut self) {
        let log = &self.raft.raft.raft_log;
        let is_applied = log.applied >= log.committed && self.installing.is_none();
        if let Some(word) = self.early_word.take_if(|_| is_applied) {
            let _ = self.raft.step(*word);
            self.settle();
        }
    }

    /// Requests a lease now, not at the next tick. Returns whether a round began.
    pub fn seek_lease(&mut self, now_ns: u64) -> bool {
        let asked = self.renew_lease(now_ns);
        self.settle();
        asked
    }

    /// Whether proposals are accepted: this node leads, and no transfer is pending.
    pub fn accepts(&self) -> bool {
        self.role() == Role::Leader && self.raft.raft.lead_transferee.is_none()
    }
}
