//! Propagates the commit index. It normally rides on the next append or heartbeat; if none is due
//! soon, the host requests a broadcast.
//!
//! The crate's broadcast at every commit is off (`skip_bcast_commit`). Under load the next append
//! is imminent, and each extra message and its reply cost both sides a turn.

use super::{Group, Role};

impl Group {
    /// Whether the commit index has advanced since the last broadcast.
    pub fn has_untold(&self) -> bool {
        self.role() == Role::Leader
            && self.told < self.committed().0
            && self.raft.raft.prs().iter().len() > 1
    }

    /// Broadcasts the commit index, if it has advanced.
    pub fn tell_committed(&mut self) {
        if self.has_untold() {
            self.raft.raft.bcast_append();
            self.note_told();
            self.settle();
        }
    }

    /// Every broadcast carries the commit index. A follower skipped by flow control gets it with
    /// its next message.
    pub(super) fn note_told(&mut self) {
        self.told = self.committed().0;
    }
}
