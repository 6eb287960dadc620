//! Leadership transfer, and recovery from a failed transfer.
//!
//! A lease rests on the voters' promise not to vote for a while, which does not apply to an
//! election started by `MsgTimeoutNow`. So the leader gives up its lease for the rest of the term
//! before that message can be sent.

use faults::Fault;
use raft::eraftpb::{Message, MessageType};

use super::{Group, NodeId, Role};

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
        if !Fault::LeaseKept.is_injected() {
            self.lease.give_up();
        }
        self.raft.transfer_leader(to.0);
        self.sync_after_step();
    }

    /// After a failed transfer, the leader campaigns itself, overriding lease promises. The new
    /// term makes the old `MsgTimeoutNow` harmless: its target cannot also win a majority. Does
    /// nothing until the local log is durable, which the crate requires of a sole voter; a later
    /// tick retries.
    pub fn take_back(&mut self) {
        let log = &self.raft.raft.raft_log;
        let is_persisted = log.persisted == log.last_index();
        if self.role() != Role::Leader || !self.lease.is_given_up() || !is_persisted {
            return;
        }
        let (id, term) = (self.raft.raft.id, self.raft.raft.term);
        self.raft.raft.become_follower(term, 0);
        let mut timeout_now = Message::default();
        timeout_now.set_msg_type(MessageType::MsgTimeoutNow);
        timeout_now.from = id;
        timeout_now.to = id;
        timeout_now.term = term;
        // Refused only during a membership change; a normal election then follows.
        let _ = self.raft.raft.step(timeout_now);
        self.sync_after_step();
    }

    /// Saves a `MsgTimeoutNow` that raft-rs drops while a committed membership change is unapplied.
    /// That is usual when the leader is drained: the transfer directly follows that change's
    /// commit.
    pub(super) fn defer_timeout_now(&mut self, timeout_now: Message) {
        let raft = &self.raft.raft;
        let is_dropped = self.role() == Role::Follower && timeout_now.term == raft.term;
        if is_dropped && raft.raft_log.applied < raft.raft_log.committed {
            self.deferred_timeout_now = Some(Box::new(timeout_now));
        }
    }

    /// Replays the saved `MsgTimeoutNow`, as if the network had delayed it.
    pub(super) fn replay_timeout_now(&mut self) {
        let log = &self.raft.raft.raft_log;
        let is_applied = log.applied >= log.committed && self.installing.is_none();
        let may_campaign = is_applied && !self.must_sync_before_campaign();
        if let Some(timeout_now) = self.deferred_timeout_now.take_if(|_| may_campaign) {
            let _ = self.raft.step(*timeout_now);
            self.sync_after_step();
        }
    }

    /// Requests a lease now, not at the next tick. Returns whether a round began.
    pub fn seek_lease(&mut self, now_ns: u64) -> bool {
        let started = self.renew_lease(now_ns);
        self.sync_after_step();
        started
    }

    /// Whether proposals are accepted: this node leads, and no transfer is pending.
    pub fn accepts(&self) -> bool {
        self.role() == Role::Leader && self.raft.raft.lead_transferee.is_none()
    }
}
