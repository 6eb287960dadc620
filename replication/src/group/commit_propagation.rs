//! Propagates the commit index to followers. It normally rides on the next append or heartbeat; if
//! none is due soon, the caller requests a broadcast.
//!
//! The `raft` crate's broadcast at every commit is off (`skip_bcast_commit`). Under load the next
//! append is imminent, and each extra message and its reply cost both sides an event loop
//! iteration.

use raft::eraftpb::{Message, MessageType};

use super::{Group, Role};

/// A follower without readers puts this into the `priority` of its responses. The crate reads that
/// field only in votes, and earlier releases leave it 0.
const NO_READERS: i64 = 1;

impl Group {
    /// Whether the commit index has advanced since the last broadcast, and a follower needs it.
    pub fn has_untold(&self) -> bool {
        self.role() == Role::Leader
            && self.last_sent_commit < self.committed().0
            && self.followers_to_notify().next().is_some()
    }

    /// Sends the commit index to the followers that need it, if it has advanced.
    pub fn tell_committed(&mut self) {
        if self.has_untold() {
            for follower in self.followers_to_notify().collect::<Vec<_>>() {
                self.raft.raft.send_append(follower);
            }
            self.record_commit_sent();
            self.sync_after_step();
        }
    }

    /// A follower without readers may learn of commits only from entries and heartbeats.
    pub fn set_has_readers(&mut self, has_readers: bool) {
        self.has_readers = has_readers;
    }

    /// While set, a leader also sends notices to followers without readers.
    pub fn set_notifies_all(&mut self, notifies_all: bool) {
        self.notifies_all = notifies_all;
    }

    pub(super) fn stamp_readers(&self, message: &mut Message) {
        if !self.has_readers && is_response(message) {
            message.priority = NO_READERS;
        }
    }

    pub(super) fn record_readers(&mut self, message: &Message) {
        if !is_response(message) {
            return;
        }
        let followers = &mut self.followers_without_readers;
        match (followers.contains(&message.from), message.priority == NO_READERS) {
            (false, true) => {
                followers.retain(|node| self.raft.raft.prs().get(*node).is_some());
                followers.push(message.from);
            }
            (true, false) => {
                followers.retain(|node| *node != message.from);
                self.last_sent_commit = 0;
            }
            _ => {}
        }
    }

    fn followers_to_notify(&self) -> impl Iterator<Item = u64> {
        let nodes = self.raft.raft.prs().iter().map(|(node, _)| *node);
        let is_exempt =
            |it: &u64| !self.notifies_all && self.followers_without_readers.contains(it);
        nodes.filter(move |it| *it != self.raft.raft.id && !is_exempt(it))
    }

    /// Every broadcast carries the commit index. A follower skipped by flow control gets it with
    /// its next message.
    pub(super) fn record_commit_sent(&mut self) {
        self.last_sent_commit = self.committed().0;
    }
}

fn is_response(message: &Message) -> bool {
    use MessageType::{MsgAppendResponse, MsgHeartbeatResponse};
    matches!(message.get_msg_type(), MsgAppendResponse | MsgHeartbeatResponse)
}
