//! A client's messages that wait until its earlier writes are released (ADR 23).

use super::Connection;
use super::publication::{HeldMessage, Publication, Slot, Source};

impl Connection {
    pub(crate) fn hold_message(&mut self, publication: Publication, source: Source, slot: Slot) {
        self.messages.bytes += publication.bytes();
        self.messages.queue.push_back(HeldMessage {
            publication,
            slot,
            source,
            segment_count: self.replies.segment_counts().1,
            follows_silent_commands: !self.unreleased.is_empty(),
        });
        if let Slot::Receivers(_) = slot {
            self.replies.expect_receivers();
        }
    }

    /// Whether the replies before the first held message are ready to be sent.
    #[inline]
    pub(crate) fn has_due_message(&self) -> bool {
        self.messages.queue.front().is_some_and(|first| {
            first.segment_count <= self.replies.segment_counts().0
                && (!first.follows_silent_commands || self.unreleased.is_empty())
        })
    }

    /// Takes the first message if it is due. The caller must publish it, and fill its slot.
    pub(crate) fn take_due_message(&mut self, released: &[u64]) -> Option<HeldMessage> {
        let first = self.messages.queue.front()?;
        let (segment_count, follows_silent) = (first.segment_count, first.follows_silent_commands);
        self.has_unreleased(released);
        let checked = &mut self.messages.checked_segments;
        *checked = self.replies.skip_released(*checked..segment_count, released);
        let is_due = *checked >= segment_count && (!follows_silent || self.unreleased.is_empty());
        is_due.then(|| self.messages.pop())?
    }

    /// Gives the reply that has waited for a message.
    pub(crate) fn fill_message_slot(&mut self, slot: Slot, receivers: u64) {
        match slot {
            Slot::None => {}
            Slot::Receivers(segment) => self.replies.answer_receivers(segment, receivers),
            Slot::Batch(_, segment) => self.replies.open_batch(segment),
        }
    }
}
