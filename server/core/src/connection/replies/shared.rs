//! Zero-copy replies: a large string is sent directly from its key's allocation. The body of a long
//! reply is treated the same way.
//!
//! Invariant: only CRLF follows such a string in its reply, and that reply ends its segment (run of
//! held replies). So the string is spliced in before the segment's last CRLF.

use engine::shared::{SharedBytes, Spliced};

use super::{Hold, Replies};

pub(super) const CRLF_BYTES: usize = 2;

/// Takes all but the last line end out of a whole reply of `bytes_min` or more, without a copy.
pub(crate) fn take_long_body(reply: &mut Vec<u8>, bytes_min: usize) -> Option<SharedBytes> {
    if reply.len() < bytes_min.max(CRLF_BYTES + 1) {
        return None;
    }
    let end = reply.split_off(reply.len() - CRLF_BYTES);
    Some(std::mem::replace(reply, end).into())
}

/// A connection's unsent large strings.
#[derive(Debug, Default)]
pub(super) struct SharedStrings {
    /// With their offsets in the ready buffer.
    pub ready: Vec<(usize, SharedBytes)>,
    /// With the numbers of their segments.
    pub held: Vec<(u64, SharedBytes)>,
}

impl Replies {
    /// Attaches a string to the most recent reply.
    pub(crate) fn share_last(&mut self, bytes: SharedBytes) {
        self.shared_bytes += bytes.len();
        let strings = self.shared_strings.get_or_insert_default();
        match self.held.len().checked_sub(1) {
            None => strings.ready.push((self.ready.len() - CRLF_BYTES, bytes)),
            Some(last) => {
                strings.held.push((self.popped_segments + last as u64, bytes));
                self.push_segment(Hold::Open, self.held_buffer.len());
            }
        }
    }

    /// Attaches a string to the upcoming answer with this ticket.
    pub(crate) fn share_answer(&mut self, ticket: u64, bytes: SharedBytes) {
        let slot = self.search_order().find(|slot| self.held[*slot].awaits(ticket));
        if let Some(slot) = slot.filter(|slot| !self.held[*slot].is_silent) {
            self.answer_size_estimate = self.answer_size_estimate.max(Some(bytes.len()));
            self.shared_bytes += bytes.len();
            self.shared_strings
                .get_or_insert_default()
                .held
                .push((self.popped_segments + slot as u64, bytes));
        }
    }

    /// Whether what is ready has to be taken by [`Replies::take_spliced`].
    #[inline]
    pub(crate) fn is_spliced(&self) -> bool {
        self.shared_strings.as_ref().is_some_and(|strings| !strings.ready.is_empty())
    }

    /// As [`Replies::take_ready`], with the strings.
    pub(crate) fn take_spliced(&mut self) -> Option<Spliced> {
        let buffer = self.take_buffer()?;
        let spliced = self.splice(buffer);
        self.sending_bytes = spliced.len();
        Some(spliced)
    }

    /// Splices the ready strings into `buffer`, the former ready buffer.
    pub(super) fn splice(&mut self, buffer: Vec<u8>) -> Spliced {
        let mut spliced = Spliced::from(buffer);
        for (offset, bytes) in
            self.shared_strings.iter_mut().flat_map(|strings| strings.ready.drain(..))
        {
            self.shared_bytes -= bytes.len();
            spliced.insert(offset, bytes);
        }
        self.shared_strings.take_if(|strings| strings.held.is_empty());
        spliced
    }
}

impl SharedStrings {
    /// The segment of this number has become ready, up to `end`.
    #[cold]
    pub(super) fn on_ready(&mut self, segment: u64, end: usize) {
        if let Some(slot) = self.held.iter().position(|(number, _)| *number == segment) {
            self.ready.push((end - CRLF_BYTES, self.held.remove(slot).1));
        }
    }

    /// Renumbers the strings after a segment was inserted.
    pub(super) fn on_inserted(&mut self, segment: u64) {
        self.held.iter_mut().for_each(|(number, _)| *number += u64::from(*number >= segment));
    }
}
