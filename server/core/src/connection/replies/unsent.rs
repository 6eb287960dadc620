//! Counts, replaces or discards a client's unsent replies when this node loses leadership.

use super::shared::CRLF_BYTES;
use super::{Hold, Replies};
use crate::connection::tunnel::scanner::{ScanResult, Scanner};

/// The offset at which each reply in these parts ends.
fn reply_ends<'a>(parts: impl IntoIterator<Item = &'a [u8]>) -> Vec<usize> {
    let mut scanner = Scanner::default();
    let mut offset = 0;
    let mut ends = Vec::new();
    for mut rest in parts {
        while !rest.is_empty() {
            let (used, kind) = scanner.scan(rest);
            rest = &rest[used..];
            offset += used;
            ends.extend(matches!(kind, ScanResult::Reply { .. }).then_some(offset));
        }
    }
    ends
}

impl Replies {
    /// The number of segments that have become ready, and the number that have begun.
    #[inline]
    pub(crate) fn segment_counts(&self) -> (u64, u64) {
        (self.popped_segments, self.popped_segments + self.held.len() as u64)
    }

    /// Replaces each unsent reply with an error. Returns the number of replies replaced.
    pub(crate) fn replace_all(&mut self, error: &str) -> usize {
        let mut count = self.awaited_replies();
        while !self.held.is_empty() {
            self.pop_segment();
        }
        let ready = std::mem::take(&mut self.ready);
        count += reply_ends(self.splice(ready).parts()).len();
        let ready = format!("-{error}\r\n").repeat(count).into_bytes();
        *self = Replies { ready, sending_bytes: self.sending_bytes, ..Replies::default() };
        count
    }

    /// The replies that other cores owe for forwarded and scattered commands.
    fn awaited_replies(&self) -> usize {
        let slots = self.held.iter().filter(|it| matches!(it.hold, Hold::Answer { .. }));
        let replies = |slot: &super::Segment| {
            usize::from(slot.is_forwarded && !slot.is_silent) + usize::from(slot.batch_replies)
        };
        slots.map(replies).sum()
    }

    /// The number of unsent replies, including those that other cores owe. `None` if it is unknown.
    pub(crate) fn unsent_count(&self) -> Option<usize> {
        let has_unknown_slot = self.held.iter().any(|it| {
            matches!(it.hold, Hold::Answer { .. })
                && !(it.is_forwarded || it.is_silent || it.batch_replies > 0)
        });
        if has_unknown_slot {
            return None;
        }
        Some(reply_ends(self.unsent_parts()).len() + self.awaited_replies())
    }

    /// The bytes of the ready and the held replies, in order.
    fn unsent_parts(&self) -> Vec<&[u8]> {
        let (mut parts, mut start) = (Vec::new(), 0);
        for (offset, string) in self.shared_strings.iter().flat_map(|it| &it.ready) {
            parts.extend([&self.ready[std::mem::replace(&mut start, *offset)..*offset], string]);
        }
        parts.push(&self.ready[start..]);
        let mut start = self.held_consumed;
        for (position, segment) in self.held.iter().enumerate() {
            let end = match position + 1 == self.held.len() {
                true => self.held_buffer.len(),
                false => (segment.end - self.held_base_offset) as usize,
            };
            let own = &self.held_buffer[std::mem::replace(&mut start, end)..end];
            let early = segment.early_range.start.into()..segment.early_range.end.into();
            let pieces = [own, &segment.answer, &self.early_buffer[early]];
            parts.extend(pieces.into_iter().filter(|piece| !piece.is_empty()));
            let number = self.popped_segments + position as u64;
            let mut strings = self.shared_strings.iter().flat_map(|it| &it.held);
            if let Some((_, string)) = strings.find(|(of, _)| *of == number)
                && let Some(frame) = parts.pop()
            {
                let (head, line_end) = frame.split_at(frame.len() - CRLF_BYTES);
                parts.extend([head, string, line_end]);
            }
        }
        parts
    }

    /// The number of replies in the last slot, if that is a batch of scattered commands.
    pub(crate) fn last_batch_replies(&self) -> Option<usize> {
        let last = self.held.back().filter(|it| matches!(it.hold, Hold::Answer { .. }))?;
        (last.batch_replies > 0).then_some(last.batch_replies.into())
    }

    /// Keeps the first `count` ready replies and all pushes, and discards the other replies and
    /// slots. Returns false, and keeps nothing, if fewer are ready or `is_refusal` matches one.
    pub(crate) fn keep_first(&mut self, count: usize, is_refusal: impl Fn(&[u8]) -> bool) -> bool {
        let strings = self.shared_strings.iter().flat_map(|it| &it.ready);
        let ready_bytes = self.ready.len() + strings.map(|(_, it)| it.len()).sum::<usize>();
        let unsent = self.unsent_parts().concat();
        let (mut scanner, mut start) = (Scanner::default(), 0);
        let (mut ready, mut kept_count) = (Vec::new(), 0);
        while start < unsent.len() {
            let (used, kind) = scanner.scan(&unsent[start..]);
            let frame = &unsent[start..start + used];
            start += used;
            match kind {
                ScanResult::Push if scanner.is_between() => ready.extend_from_slice(frame),
                ScanResult::Reply { .. } if kept_count < count => {
                    if start > ready_bytes || is_refusal(frame) {
                        break;
                    }
                    kept_count += 1;
                    ready.extend_from_slice(frame);
                }
                _ => {}
            }
        }
        let is_whole = kept_count == count;
        ready.truncate(if is_whole { ready.len() } else { 0 });
        let Replies { sending_bytes, order, origin, kept, check, .. } = std::mem::take(self);
        *self = Replies { ready, sending_bytes, order, origin, kept, check, ..Replies::default() };
        // Send the kept replies at once, without waiting for the commands that run again.
        self.has_overlapping_requests = true;
        is_whole
    }
}
