//! A client's messages that wait until its earlier writes are released (ADR 23).

use std::collections::VecDeque;

use super::Connection;
use super::publication::Publication;
use super::replies::kept::Trace;

#[derive(Debug)]
struct HeldMessage {
    publication: Publication,
    /// The message is due once this many segments of replies have become ready.
    segment_count: u64,
    /// Whether it also waits for commands that have no reply.
    follows_silent_commands: bool,
    /// The number of its command on the connection.
    number: u64,
}

/// Messages in the order of their commands.
#[derive(Debug, Default)]
pub(crate) struct HeldMessages {
    queue: VecDeque<HeldMessage>,
    bytes: usize,
    /// Whether the client is on the core's list of clients that hold messages.
    pub is_listed: bool,
}

impl HeldMessages {
    #[inline]
    pub(crate) fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.bytes
    }

    /// Returns the size of the messages that it has dropped.
    pub(crate) fn clear(&mut self) -> usize {
        self.queue = VecDeque::new();
        std::mem::take(&mut self.bytes)
    }
}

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
