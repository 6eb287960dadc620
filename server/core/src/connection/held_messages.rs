//! A client's messages that wait until its earlier writes are released (ADR 23).

use super::Connection;
use super::publication::{HeldMessage, Publication};
use super::replies::kept::Trace;

impl Connection {
    /// `is_answered`: the message's command has its reply already, or gets none.
    pub(crate) fn hold_message(&mut self, publication: Publication, is_answered: bool) {
        self.messages.bytes += publication.bytes();
        self.messages.queue.push_back(HeldMessage {
            publication,
            has_slot: !is_answered,
            segment_count: self.replies.segment_counts().1,
            follows_silent_commands: !self.unreleased.is_empty(),
            number: self.replies.origin.count,
        });
        if !is_answered {
            self.replies.expect_receivers();
        }
    }

    #[inline]
    pub(crate) fn has_due_message(&self) -> bool {
        self.messages.queue.front().is_some_and(|first| {
            first.segment_count <= self.replies.segment_counts().0
                && (!first.follows_silent_commands || self.unreleased.is_empty())
        })
    }

    /// Takes the first message if it is due. The caller must publish it, and answer its command.
    pub(crate) fn take_due_message(&mut self, released: &[u64]) -> Option<HeldMessage> {
        if self.messages.is_empty() {
            return None;
        }
        self.has_unreleased(released);
        let message = self.has_due_message().then(|| self.messages.pop())??;
        self.keep_trace_of(message.number, || Trace::Published);
        Some(message)
    }
}

impl HeldMessage {
    /// The position of the slot for its command's reply, if it has one.
    pub(crate) fn slot(&self) -> Option<u64> {
        self.has_slot.then_some(self.segment_count)
    }
}
