//! Groups that begin at an online split of their shard (`docs/adr/0095`).
//!
//! All nodes agree on the split, and on one leader for each new group's first term. That replaces
//! an election. The parent's lease stays valid: a node that has confirmed it starts the new group
//! later, and a new group grants no vote for an election timeout.

use super::Group;

impl Group {
    /// Takes the lead of a new group in the term of its base, with the parent's lease.
    pub fn inherit_leadership(&mut self, leased_until_ns: u64) {
        let raft = &mut self.raft.raft;
        assert_eq!(raft.term, raft.raft_log.last_term(), "the group has had no election");
        raft.term -= 1;
        raft.become_candidate();
        raft.become_leader();
        // Every member begins with the same log, so there is nothing to probe.
        let base_index = raft.raft_log.committed;
        for (_, progress) in raft.mut_prs().iter_mut() {
            progress.matched = base_index;
            progress.become_replicate();
        }
        self.sync_after_step();
        self.lease.inherit(leased_until_ns);
    }

    /// Follows the leader of a new group's first term, before its first message.
    pub fn inherit_leader(&mut self, leader: super::NodeId) {
        let term = self.raft.raft.term;
        self.raft.raft.become_follower(term, leader.0);
        self.sync_after_step();
    }

    /// Sends heartbeats now, which tell every follower the commit index.
    pub fn send_heartbeats(&mut self) {
        self.raft.ping();
    }
}
