//! Handles running out of disk space or file descriptors. While the next segment cannot be created,
//! writes are refused in stages as the current segment fills:
//!
//! ```text
//! the next segment lacks → less than a quarter of this one is left: nothing that may grow is taken
//!                        → less than a sixteenth: nothing but what empties a database
//!                        → less than a thirty-second: nothing at all
//! ```
//! The volume's remaining space is reserved for checkpoints ([`LogWriter::spare_volume`]), which
//! free segments for reuse. A new segment is taken from that reserve only if deletions have filled
//! the current one, and not while a checkpoint needs the space ([`LogWriter::await_checkpoint`]): a
//! deletion may use more log space than it frees.

use std::collections::VecDeque;

use super::super::buffer::BlockBuffer;
use super::super::limits::WRITE_BUFFER_BYTES;
use super::{Lack, LogOperation, LogWriter, NextSegment};
use crate::fault::{Fault, is_planted};
use crate::ids::{Index, ShardId};

const EIO: i32 = 5;

/// Segments that a log may always have: the current and previous ones are never released
/// (`letting_go`), so a third is needed for recycling.
const SEGMENTS_MIN: usize = 3;

/// The writer's state during a shortage of disk space or file descriptors.
#[derive(Default)]
pub(super) struct Lacking {
    /// Why the next segment is unavailable, until one is prepared.
    lack: Option<Lack>,
    /// The volume's free space is reserved for checkpoints.
    spares_volume: bool,
    /// A checkpoint is running or about to start.
    awaits_checkpoint: bool,
    /// The data set has reached the volume's capacity.
    refuses_growth: bool,
    /// The current segment's file was unlinked.
    is_gone: bool,
    /// The last segment was taken from the reserved space, for deletions only.
    is_reserve: bool,
    /// Writes that found no space, to be retried unchanged. `retried` of them may be resubmitted
    /// now; `unwritten_count` also counts retries in flight.
    unwritten: VecDeque<(u64, BlockBuffer)>,
    retried: usize,
    unwritten_count: usize,
}

impl Lacking {
    /// Whether writes may be blocked on the requested segment.
    pub(super) fn is_urgent(&self) -> bool {
        self.lack.is_some() && !is_planted(Fault::ZerosAwaitWrites)
    }

    /// Whether a failed request must be repeated, due or not: only its success ends the shortage.
    pub(super) fn awaits_segment(&self) -> bool {
        self.lack.is_some() && !self.spares_volume
    }

    /// Records the result of preparing a segment. Returns the missing resource, if any.
    pub(super) fn note_segment(&mut self, result: Result<(), i32>) -> Option<Lack> {
        // Btrfs reports EIO when zero-filling runs out of space. No data depends on the zeros.
        let found_none = self.spares_volume && result == Err(EIO);
        let lack = Lack::of(result).or(found_none.then_some(Lack::Space));
        self.lack = lack.or(self.is_reserve.then_some(Lack::Space));
        lack
    }

    /// Records a write's result, and updates its `lacked` flag.
    pub(super) fn note_write(&mut self, lacked: &mut bool, result: Result<(), i32>) {
        let lacks = Lack::of(result) == Some(Lack::Space);
        let before = std::mem::replace(lacked, lacks);
        self.unwritten_count += usize::from(lacks);
        self.unwritten_count -= usize::from(before);
    }

    /// Queues a write that found no space, as can happen on copy-on-write file systems. Until it
    /// succeeds, later writes do not count as durable, and no new write starts.
    pub(super) fn keep_unwritten(&mut self, id: u64, buffer: BlockBuffer) {
        self.unwritten.push_back((id, buffer));
    }
}

impl LogWriter {
    /// The shortage, if any, for which commands that may add data are refused. The rest of the
    /// segment is kept for deletions and queued entries. Clears automatically, provided that
    /// [`LogWriter::retry`] is called.
    #[inline]
    pub fn full_for(&self) -> Option<Lack> {
        if self.lacking.is_gone {
            return Some(Lack::File);
        }
        let lack = self.lack()?;
        let Lacking { refuses_growth, is_reserve, .. } = self.lacking;
        let full = self.is_stalled() || refuses_growth || is_reserve || self.has_less_than(4);
        full.then_some(lack)
    }

    /// The shortage, if any, for which deletions are refused too.
    pub fn spent_for(&self) -> Option<Lack> {
        self.lack_with_less_than(16)
    }

    /// The shortage, if any, for which even flushing a database is refused.
    pub fn exhausted_for(&self) -> Option<Lack> {
        self.lack_with_less_than(32)
    }

    fn lack_with_less_than(&self, parts: u64) -> Option<Lack> {
        if self.lacking.is_gone {
            return Some(Lack::File);
        }
        let is_ready = self.next_segment == NextSegment::Ready;
        let spent = self.is_stalled() || !is_ready && self.has_less_than(parts);
        self.lack().filter(|_| spent)
    }

    /// The resource that the next segment or a write lacks.
    #[inline]
    pub fn lack(&self) -> Option<Lack> {
        let for_sure = self.is_stalled() || self.lacking.refuses_growth;
        if for_sure { Some(Lack::Space) } else { self.lacking.lack }
    }

    /// Records whether the current segment was unlinked, so that appends would be lost.
    pub fn note_gone(&mut self, is_gone: bool) {
        self.lacking.is_gone = is_gone;
    }

    pub fn is_gone(&self) -> bool {
        self.lacking.is_gone
    }

    /// Set while the data set is at the volume's capacity, and may only shrink.
    pub fn refuse_growth(&mut self, refuses: bool) {
        self.lacking.refuses_growth = refuses;
    }

    pub fn refuses_growth(&self) -> bool {
        self.lacking.refuses_growth
    }

    /// Retries the writes and the segment that lacked a resource.
    pub fn retry(&mut self) {
        self.lacking.retried = self.lacking.unwritten.len();
        if matches!(self.next_segment, NextSegment::Lacking | NextSegment::Held) {
            self.next_segment = NextSegment::NotAsked;
        }
    }

    /// Sets whether the volume's free space is reserved for checkpoints.
    pub fn spare_volume(&mut self, spares: bool) {
        let before = std::mem::replace(&mut self.lacking.spares_volume, spares);
        if before && !spares {
            self.end_reserve();
            self.retry();
        }
    }

    /// While set, deletions get no segment from the reserved space: a checkpoint will make room.
    pub fn await_checkpoint(&mut self, awaits: bool) {
        self.lacking.awaits_checkpoint = awaits;
    }

    pub fn segment_bytes(&self) -> u64 {
        self.segment_bytes
    }

    /// Sets the size of new segments. Ignored while the next segment is requested or ready.
    pub fn set_segment_bytes(&mut self, bytes: u64) {
        assert!(bytes >= 2 * WRITE_BUFFER_BYTES as u64 && bytes.is_multiple_of(4096));
        if !matches!(self.next_segment, NextSegment::Asked | NextSegment::Ready) {
            self.segment_bytes = bytes;
        }
    }

    /// The shards that need a checkpoint before the oldest segment can be released.
    pub fn pinned_by(&self, covered: &dyn Fn(ShardId) -> Index) -> Vec<ShardId> {
        let oldest = self.uses.front().filter(|_| self.uses.len() >= SEGMENTS_MIN);
        let lasts = oldest.into_iter().flat_map(|segment| &segment.lasts);
        lasts.filter(|(shard, last)| covered(*shard) < *last).map(|(shard, _)| *shard).collect()
    }

    /// Whether less than `1 / parts` of the current segment is free.
    fn has_less_than(&self, parts: u64) -> bool {
        let left = self.current_bytes.saturating_sub(self.offset + self.waiting_bytes as u64);
        self.offset == 0 || left < self.current_bytes / parts
    }

    fn is_stalled(&self) -> bool {
        self.lacking.unwritten_count > 0
    }

    /// Whether to wait, in a shortage, for a segment that can be recycled once its release record
    /// is durable.
    pub(super) fn awaits_release(&self) -> bool {
        self.lack().is_some() && !self.has_less_than(16)
    }

    /// Returns true if the next segment is deferred to save space.
    pub(super) fn holds_segment(&mut self) -> bool {
        let spares = self.lacking.spares_volume && self.uses.len() >= SEGMENTS_MIN;
        if spares && !self.is_used_up() {
            self.next_segment = NextSegment::Held;
            self.lacking.lack = Some(Lack::Space);
            return true;
        }
        self.lacking.is_reserve |= spares;
        false
    }

    /// Whether deletions now need the deferred segment.
    pub(super) fn needs_reserve(&self) -> bool {
        self.next_segment == NextSegment::Held && self.is_used_up()
    }

    /// Queued entries always get a segment, since a checkpoint waits for them to be durable.
    fn is_used_up(&self) -> bool {
        let overflows = self.offset + self.waiting_bytes as u64 > self.current_bytes;
        self.offset == 0 || overflows || !self.lacking.awaits_checkpoint && self.has_less_than(8)
    }

    /// Lifts the restriction to deletions.
    pub(super) fn end_reserve(&mut self) {
        self.lacking.is_reserve = false;
        if matches!(self.next_segment, NextSegment::Ready | NextSegment::NotAsked) {
            self.lacking.lack = None;
        }
    }

    pub(super) fn has_unwritten(&self) -> bool {
        !self.lacking.unwritten.is_empty()
    }

    /// The next write to retry after a lack of space, if one is due.
    pub(super) fn poll_unwritten(&mut self) -> Option<LogOperation> {
        self.lacking.retried = self.lacking.retried.checked_sub(1)?;
        let (id, buffer) = self.lacking.unwritten.pop_front()?;
        let write = self.in_flight.iter().find(|write| write.id == id);
        let write = write.expect("it is under way until it was done");
        Some(LogOperation::Write { id, segment: write.segment, offset: write.offset, buffer })
    }
}
