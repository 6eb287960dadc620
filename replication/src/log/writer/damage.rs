//! Replaces segments whose files are damaged. The log moves on to new segments at once. The damaged
//! ones are released as usual once checkpoints cover them, and are removed instead of recycled.

use super::{LogWriter, NextSegment, Readable};
use crate::ids::{Index, ShardId};
use crate::log::limits::BLOCK_BYTES;

/// A segment whose file the log expects to exist.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct HeldSegment {
    pub number: u64,
    pub size_bytes: u64,
    /// The writes before this offset have completed, and recovery may read them.
    pub end: u64,
}

impl LogWriter {
    /// The released, used and prepared segments, in ascending order.
    pub fn held_segments(&self) -> impl Iterator<Item = HeldSegment> {
        let used = self.segments.iter().map(|it| (it.number, it.size_bytes));
        let earlier = used.filter(|(number, _)| *number < self.segment);
        let current = self.current_segment().map(|number| (number, self.current_segment_bytes));
        let is_ready = self.next_segment == NextSegment::Ready;
        let next = is_ready.then_some((self.segment + 1, self.segment_bytes));
        let all = self.obsolete.iter().copied().chain(earlier).chain(current).chain(next);
        all.map(|(number, size_bytes)| {
            let end = match self.readable(number, 0) {
                Readable::Until(end) => end,
                Readable::In(_) | Readable::End | Readable::Gone => BLOCK_BYTES as u64,
            };
            HeldSegment { number, size_bytes, end }
        })
    }

    /// Marks a held segment and all earlier ones as damaged. Returns whether anything changed.
    pub fn note_damaged(&mut self, number: u64) -> bool {
        let is_held = self.held_segments().any(|it| it.number == number);
        let is_news = is_held && self.sealed.is_none() && Some(number) > self.damaged_through;
        if is_news {
            self.damaged_through = Some(number);
        }
        is_news
    }

    pub fn has_damage(&self) -> bool {
        self.damaged_through.is_some()
    }

    /// The shards that need a checkpoint before the damaged segments can be released.
    pub fn shards_in_damage(&self, covered: &dyn Fn(ShardId) -> Index) -> Vec<ShardId> {
        let damaged = self.segments.iter().filter(|it| Some(it.number) <= self.damaged_through);
        let lasts = damaged.flat_map(|segment| &segment.lasts);
        lasts.filter(|(shard, last)| covered(*shard) < *last).map(|(shard, _)| *shard).collect()
    }

    /// The last two segments are never released, so two sound segments must follow the damage.
    #[inline]
    pub(super) fn must_move_on(&self) -> bool {
        self.damaged_through.is_some_and(|damaged| self.segment < damaged + 2)
    }

    /// Appends a record to an idle log, so that it enters the next segment. Clears the damage once
    /// all damaged segments are removed.
    #[cold]
    pub(super) fn leave_damage(&mut self) {
        let is_idle = self.written == self.appended;
        if self.must_move_on() && is_idle && self.next_segment == NextSegment::Ready {
            self.append_release();
        }
        let oldest = self.held_segments().next().map(|it| it.number);
        if oldest > self.damaged_through && !self.removing {
            self.damaged_through = None;
        }
    }
}
