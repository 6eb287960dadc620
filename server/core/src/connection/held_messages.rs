//! A client's messages that wait until its earlier writes are released (ADR 23).

use super::Connection;
use super::publication::{HeldMessage, Publication};
use super::replies::kept::Trace;

impl Connection {
    pub(crate) fn hold_message(&mut self, publication: Publication) {
        self.messages.bytes += publication.bytes();
        self.messages.queue.push_back(HeldMessage {
            publication,
            segment_count: self.replies.segment_counts().1,
            follows_silent_commands: !self.unreleased.is_empty(),
            number: self.replies.origin.count,
        });
    }

    #[inline]
    pub(crate) fn has_due_message(&self) -> bool {
        self.messages.queue.front().is_some_and(|first| {
            first.segment_count <= self.replies.segment_counts().0
                && (!first.follows_silent_commands || self.unreleased.is_empty())
        })
    }

    /// Takes the first message if it is due. The caller must publish it.
    pub(crate) fn take_due_message(&mut self) -> Option<Publication> {
        if !self.has_due_message() {
            return None;
        }
        let HeldMessage { publication, number, .. } = self.messages.queue.pop_front()?;
        self.messages.bytes -= publication.bytes();
        if self.messages.is_empty() {
            self.messages.queue.shrink_to(IDLE_MESSAGES_MAX);
        }
        self.keep_trace_of(number, || Trace::Published);
        Some(publication)
    }
}

/// A client without messages keeps room for this many.
const IDLE_MESSAGES_MAX: usize = 16;
