//! Handles running out of disk space or file descriptors. While the next segment cannot be created,
//! writes are refused in stages as the current segment fills:
//!
//! ```text
//! next segment missing   → less than a quarter of this one is free: only deletions are accepted
//!                        → less than a sixteenth: only flushing a database
//!                        → less than a thirty-second: nothing at all
//! ```
//! The volume's remaining space is reserved for checkpoints ([`LogWriter::spare_volume`]), which
//! free segments for reuse. A new segment is taken from that reserve only if deletions have filled
//! the current one, and not while a checkpoint needs the space ([`LogWriter::await_checkpoint`]): a
//! deletion may use more log space than it frees.

use faults::Fault;

use std::collections::VecDeque;

use super::super::buffer::BlockBuffer;
use super::super::limits::WRITE_BUFFER_BYTES;
use super::{LogOperation, LogWriter, NextSegment, Shortage};
use crate::ids::{Index, ShardId};

const EIO: i32 = 5;

/// Segments that a log may always have: the current and previous ones are never released
/// (`retention`), so a third is needed for recycling.
const SEGMENTS_MIN: usize = 3;

/// The writer's state during a shortage of disk space or file descriptors.
#[derive(Default)]
pub(super) struct ShortageState {
    /// Why the next segment is unavailable, until one is prepared.
    cause: Option<Shortage>,
    /// The volume's free space is reserved for checkpoints.
    reserves_free_space: bool,
    /// A checkpoint is running or about to start.
    awaits_checkpoint: bool,
    /// The data set has reached the volume's capacity.
    refuses_growth: bool,
    /// The current segment's file was unlinked.
    is_unlinked: bool,
    /// The last segment was taken from the reserved space, for deletions only.
    uses_reserve: bool,
    /// Writes that found no space, to be retried unchanged. `retries_due` of them may be resent
    /// now; `unwritten_count` also counts retries in flight.
    unwritten: VecDeque<(u64, BlockBuffer)>,
    retries_due: usize,
    unwritten_count: usize,
}

impl ShortageState {
    /// Whether writes may be blocked on the requested segment.
    pub(super) fn is_urgent(&self) -> bool {
        self.cause.is_some() && !Fault::ZerosAwaitWrites.is_injected()
    }

    /// Whether a failed request must be repeated, due or not: only its success ends the shortage.
    pub(super) fn awaits_segment(&self) -> bool {
        self.cause.is_some()
            && !self.reserves_free_space
            && !Fault::SegmentRetryAwaitsDue.is_injected()
    }

    /// Records the result of preparing a segment. Returns the missing resource, if any.
    pub(super) fn on_segment_result(&mut self, result: Result<(), i32>) -> Option<Shortage> {
        // Btrfs reports EIO when zero-filling runs out of space. No data depends on the zeros.
        let is_btrfs_full = self.reserves_free_space && result == Err(EIO);
        let shortage = Shortage::from_result(result).or(is_btrfs_full.then_some(Shortage::Space));
        self.cause = shortage.or(self.uses_reserve.then_some(Shortage::Space));
        shortage
    }

    /// Records a write's result, and updates its `was_out_of_space` flag.
    pub(super) fn on_write_result(&mut self, was_out_of_space: &mut bool, result: Result<(), i32>) {
        let is_out_of_space = Shortage::from_result(result) == Some(Shortage::Space);
        let before = std::mem::replace(was_out_of_space, is_out_of_space);
        self.unwritten_count += usize::from(is_out_of_space);
        self.unwritten_count -= usize::from(before);
    }

    /// Queues a write that found no space, as can happen on copy-on-write file systems. Until it
    /// succeeds, later writes do not count as durable, and no new write starts.
    pub(super) fn queue_retry(&mut self, id: u64, buffer: BlockBuffer) {
        self.unwritten.push_back((id, buffer));
    }
}

impl LogWriter {
    /// The shortage, if any, for which commands that may add data are refused. The rest of the
    /// segment is kept for deletions and queued entries. Clears automatically, provided that
    /// [`LogWriter::retry`] is called.
    #[inline]
    pub fn full_for(&self) -> Option<Shortage> {
        if self.shortage.is_unlinked {
            return Some(Shortage::File);
        }
        let shortage = self.lack()?;
        let ShortageState { refuses_growth, uses_reserve, .. } = self.shortage;
        let full = self.is_stalled() || refuses_growth || uses_reserve || self.is_free_below(4);
        full.then_some(shortage)
    }

    /// The shortage, if any, for which deletions are refused too.
    pub fn spent_for(&self) -> Option<Shortage> {
        self.shortage_if_free_below(16)
    }

    /// The shortage, if any, for which even flushing a database is refused.
    pub fn exhausted_for(&self) -> Option<Shortage> {
        self.shortage_if_free_below(32)
    }

    fn shortage_if_free_below(&self, divisor: u64) -> Option<Shortage> {
        if self.shortage.is_unlinked {
            return Some(Shortage::File);
        }
        let is_ready = self.next_segment == NextSegment::Ready;
        let is_exhausted = self.is_stalled() || !is_ready && self.is_free_below(divisor);
        self.lack().filter(|_| is_exhausted)
    }

    /// The resource that the next segment or a write lacks.
    #[inline]
    pub fn lack(&self) -> Option<Shortage> {
        let is_disk_full = self.is_stalled() || self.shortage.refuses_growth;
        if is_disk_full { Some(Shortage::Space) } else { self.shortage.cause }
    }

    /// Records whether the current segment was unlinked, so that appends would be lost.
    pub fn note_gone(&mut self, is_gone: bool) {
        self.shortage.is_unlinked = is_gone;
    }

    pub fn is_gone(&self) -> bool {
        self.shortage.is_unlinked
    }

    /// Set while the data set is at the volume's capacity, and may only shrink.
    pub fn refuse_growth(&mut self, refuses: bool) {
        self.shortage.refuses_growth = refuses;
    }

    pub fn refuses_growth(&self) -> bool {
        self.shortage.refuses_growth
    }

    /// Retries the writes and the segment that lacked a resource.
    pub fn retry(&mut self) {
        self.shortage.retries_due = self.shortage.unwritten.len();
        if matches!(self.next_segment, NextSegment::AwaitingRetry | NextSegment::Deferred) {
            self.next_segment = NextSegment::NotRequested;
        }
    }

    /// Sets whether the volume's free space is reserved for checkpoints.
    pub fn spare_volume(&mut self, reserves: bool) {
        let before = std::mem::replace(&mut self.shortage.reserves_free_space, reserves);
        if before && !reserves {
            self.end_reserve();
            self.retry();
        }
    }

    /// While set, deletions get no segment from the reserved space: a checkpoint will make room.
    pub fn await_checkpoint(&mut self, awaits: bool) {
        self.shortage.awaits_checkpoint = awaits;
    }

    pub fn segment_bytes(&self) -> u64 {
        self.segment_bytes
    }

    /// Sets the size of new segments. Ignored while the next segment is requested or ready.
    pub fn set_segment_bytes(&mut self, bytes: u64) {
        assert!(bytes >= 2 * WRITE_BUFFER_BYTES as u64 && bytes.is_multiple_of(4096));
        if !matches!(self.next_segment, NextSegment::Requested | NextSegment::Ready) {
            self.segment_bytes = bytes;
        }
    }

    /// The shards that need a checkpoint before the oldest segment can be released.
    pub fn pinned_by(&self, covered: &dyn Fn(ShardId) -> Index) -> Vec<ShardId> {
        let oldest = self.segments.front().filter(|_| self.segments.len() >= SEGMENTS_MIN);
        let max_indexes = oldest.into_iter().flat_map(|segment| &segment.lasts);
        max_indexes
            .filter(|(shard, last)| covered(*shard) < *last)
            .map(|(shard, _)| *shard)
            .collect()
    }

    /// Whether less than `1 / divisor` of the current segment is free.
    fn is_free_below(&self, divisor: u64) -> bool {
        let free_bytes =
            self.current_segment_bytes.saturating_sub(self.offset + self.waiting_bytes as u64);
        self.offset == 0 || free_bytes < self.current_segment_bytes / divisor
    }

    fn is_stalled(&self) -> bool {
        self.shortage.unwritten_count > 0
    }

    /// Whether to wait, in a shortage, for a segment that can be recycled once its release record
    /// is durable.
    pub(super) fn awaits_release(&self) -> bool {
        self.lack().is_some() && !self.is_free_below(16)
    }

    /// Returns true if the next segment is deferred to save space.
    pub(super) fn defer_segment(&mut self) -> bool {
        let reserves = self.shortage.reserves_free_space && self.segments.len() >= SEGMENTS_MIN;
        if reserves && !self.is_used_up() {
            self.next_segment = NextSegment::Deferred;
            self.shortage.cause = Some(Shortage::Space);
            return true;
        }
        self.shortage.uses_reserve |= reserves;
        false
    }

    /// Whether deletions now need the deferred segment.
    #[inline]
    pub(super) fn needs_reserve(&self) -> bool {
        self.next_segment == NextSegment::Deferred && self.is_used_up()
    }

    /// Whether a segment must be taken from the reserved space. Queued entries that do not fit
    /// always get one, since a checkpoint waits for them to be durable.
    fn is_used_up(&self) -> bool {
        let overflows = self.offset + self.waiting_bytes as u64 > self.current_segment_bytes;
        self.offset == 0 || overflows || !self.shortage.awaits_checkpoint && self.is_free_below(8)
    }

    /// Lifts the restriction to deletions.
    pub(super) fn end_reserve(&mut self) {
        self.shortage.uses_reserve = false;
        if matches!(self.next_segment, NextSegment::Ready | NextSegment::NotRequested) {
            self.shortage.cause = None;
        }
    }

    pub(super) fn has_unwritten(&self) -> bool {
        !self.shortage.unwritten.is_empty()
    }

    /// The next write to retry after a lack of space, if one is due.
    pub(super) fn poll_unwritten(&mut self) -> Option<LogOperation> {
        self.shortage.retries_due = self.shortage.retries_due.checked_sub(1)?;
        let (id, buffer) = self.shortage.unwritten.pop_front()?;
        let write = self.in_flight.iter().find(|write| write.id == id);
        let write = write.expect("a write stays in flight until it succeeds");
        Some(LogOperation::Write { id, segment: write.segment, offset: write.offset, buffer })
    }
}
