//! Propagates the commit index to followers. It normally rides on the next append or heartbeat; if
//! none is due soon, the caller requests a broadcast.
//!
//! The `raft` crate's broadcast at every commit is off (`skip_bcast_commit`). Under load the next
//! append is imminent, and each extra message and its reply cost both sides an event loop
//! iteration.

use super::{Group, Role};

impl Group {
    /// Whether the commit index has advanced since the last broadcast.
    pub fn has_untold(&self) -> bool {
        self.role() == Role::Leader
            && self.last_sent_commit < self.committed().0
            && self.raft.raft.prs().iter().len() > 1
    }

    /// Broadcasts the commit index, if it has advanced.
    pub fn tell_committed(&mut self) {
        if self.has_untold() {
            self.raft.raft.bcast_append();
            self.record_commit_sent();
            self.sync_after_step();
        }
    }

    /// Every broadcast carries the commit index. A follower skipped by flow control gets it with
    /// its next message.
    pub(super) fn record_commit_sent(&mut self) {
        self.last_sent_commit = self.committed().0;
    }
}
