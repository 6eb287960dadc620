//! A disk without space, and a process without descriptors: what is refused meanwhile, what the
//! last space is for, and how the log goes on.
//!
//! ```text
//! the next segment lacks → less than a quarter of this one is left: nothing that may grow is taken
//!                        → less than a sixteenth: nothing but what empties a database
//!                        → less than a thirty-second: nothing at all
//! ```
//! What the volume has left is for checkpoints ([`LogWriter::spare_volume`]): they free segments,
//! which become the next ones. Only where deletions have used up this one is another one made of
//! it, and not while a checkpoint needs the place ([`LogWriter::await_checkpoint`]): a deletion may
//! take more in the log than it frees.

use std::collections::VecDeque;

use super::super::buffer::BlockBuffer;
use super::super::limits::WRITE_BUFFER_BYTES;
use super::{Lack, LogOperation, LogWriter, NextSegment};
use crate::fault::{Fault, is_planted};
use crate::ids::{Index, ShardId};

const EIO: i32 = 5;

/// Segments that a log always may have: the one being written and the one before it stay
/// (`letting_go`), and a third can be let go.
const SEGMENTS_MIN: usize = 3;

#[derive(Default)]
pub(super) struct Lacking {
    /// From a segment that could not be made for lack of something until one was.
    lack: Option<Lack>,
    /// What the volume has left is for checkpoints.
    spares_volume: bool,
    /// One of those is under way or next.
    awaits_checkpoint: bool,
    /// The data is as much as the volume bears.
    refuses_growth: bool,
    /// The segment being written is not in its directory any more.
    is_gone: bool,
    /// The last segment was made of that all the same: for deletions alone.
    is_reserve: bool,
    /// Writes for which there was no space, to be done again as they were; how many may be now; and
    /// all of them, with those that are.
    unwritten: VecDeque<(u64, BlockBuffer)>,
    retried: usize,
    unwritten_count: usize,
}

impl Lacking {
    /// Writes may wait for the segment that is asked for.
    pub(super) fn is_urgent(&self) -> bool {
        self.lack.is_some() && !is_planted(Fault::ZerosAwaitWrites)
    }

    /// How a segment's preparation ended: what it lacked.
    pub(super) fn note_segment(&mut self, result: Result<(), i32>) -> Option<Lack> {
        // Btrfs calls it an I/O error where the zeros found no space. Nothing rests on them.
        let found_none = self.spares_volume && result == Err(EIO);
        let lack = Lack::of(result).or(found_none.then_some(Lack::Space));
        self.lack = lack.or(self.is_reserve.then_some(Lack::Space));
        lack
    }

    /// How a write ended; whether it `lacked` space so far.
    pub(super) fn note_write(&mut self, lacked: &mut bool, result: Result<(), i32>) {
        let lacks = Lack::of(result) == Some(Lack::Space);
        let before = std::mem::replace(lacked, lacks);
        self.unwritten_count += usize::from(lacks);
        self.unwritten_count -= usize::from(before);
    }

    /// There was no space for a write, as file systems need it that put every write to another
    /// place: nothing behind it counts until it was done, and nothing more is written.
    pub(super) fn keep_unwritten(&mut self, id: u64, buffer: BlockBuffer) {
        self.unwritten.push_back((id, buffer));
    }
}

impl LogWriter {
    /// What there is too little of to take anything that may grow: what is left of this segment is
    /// kept for deletions and for what was appended already. Passes by itself as long as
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

    /// What there is too little of to take deletions.
    pub fn spent_for(&self) -> Option<Lack> {
        self.lack_with_less_than(16)
    }

    /// What there is too little of even to take what leaves nothing behind.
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

    /// What the next segment could not be made for, or a write not be done.
    #[inline]
    pub fn lack(&self) -> Option<Lack> {
        let for_sure = self.is_stalled() || self.lacking.refuses_growth;
        if for_sure { Some(Lack::Space) } else { self.lacking.lack }
    }

    /// Whether the segment being written was removed: what is appended would be lost.
    pub fn note_gone(&mut self, is_gone: bool) {
        self.lacking.is_gone = is_gone;
    }

    pub fn is_gone(&self) -> bool {
        self.lacking.is_gone
    }

    /// Whether the data is as much as the volume bears: then it may only become less.
    pub fn refuse_growth(&mut self, refuses: bool) {
        self.lacking.refuses_growth = refuses;
    }

    pub fn refuses_growth(&self) -> bool {
        self.lacking.refuses_growth
    }

    /// Asks again for what could not be had.
    pub fn retry(&mut self) {
        self.lacking.retried = self.lacking.unwritten.len();
        if matches!(self.next_segment, NextSegment::Lacking | NextSegment::Held) {
            self.next_segment = NextSegment::NotAsked;
        }
    }

    /// Whether what the volume has left is for checkpoints.
    pub fn spare_volume(&mut self, spares: bool) {
        let before = std::mem::replace(&mut self.lacking.spares_volume, spares);
        if before && !spares {
            self.end_reserve();
            self.retry();
        }
    }

    /// Whether deletions get no segment of a volume that is spared: a checkpoint makes room.
    pub fn await_checkpoint(&mut self, awaits: bool) {
        self.lacking.awaits_checkpoint = awaits;
    }

    pub fn segment_bytes(&self) -> u64 {
        self.segment_bytes
    }

    /// Segments made from now on are so large. One that is asked for already is not.
    pub fn set_segment_bytes(&mut self, bytes: u64) {
        assert!(bytes >= 2 * WRITE_BUFFER_BYTES as u64 && bytes.is_multiple_of(4096));
        if !matches!(self.next_segment, NextSegment::Asked | NextSegment::Ready) {
            self.segment_bytes = bytes;
        }
    }

    /// The shards whose checkpoints would let the oldest segment go.
    pub fn pinned_by(&self, covered: &dyn Fn(ShardId) -> Index) -> Vec<ShardId> {
        let oldest = self.uses.front().filter(|_| self.uses.len() >= SEGMENTS_MIN);
        let lasts = oldest.into_iter().flat_map(|segment| &segment.lasts);
        lasts.filter(|(shard, last)| covered(*shard) < *last).map(|(shard, _)| *shard).collect()
    }

    /// Less than one of so many parts of this segment is left.
    fn has_less_than(&self, parts: u64) -> bool {
        let left = self.current_bytes.saturating_sub(self.offset + self.waiting_bytes as u64);
        self.offset == 0 || left < self.current_bytes / parts
    }

    fn is_stalled(&self) -> bool {
        self.lacking.unwritten_count > 0
    }

    /// Space lacks, and in a moment there is a segment to be used again: once this one has the
    /// record that lets it go.
    pub(super) fn awaits_release(&self) -> bool {
        self.lack().is_some() && !self.has_less_than(16)
    }

    /// Whether the volume is to be spared another segment now; else it is asked for.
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

    /// One that was held back is needed now, for deletions.
    pub(super) fn needs_reserve(&self) -> bool {
        self.next_segment == NextSegment::Held && self.is_used_up()
    }

    /// What was appended always gets its segment: a checkpoint waits until that is durable.
    fn is_used_up(&self) -> bool {
        let overflows = self.offset + self.waiting_bytes as u64 > self.current_bytes;
        self.offset == 0 || overflows || !self.lacking.awaits_checkpoint && self.has_less_than(8)
    }

    /// Growth is taken again.
    pub(super) fn end_reserve(&mut self) {
        self.lacking.is_reserve = false;
        if matches!(self.next_segment, NextSegment::Ready | NextSegment::NotAsked) {
            self.lacking.lack = None;
        }
    }

    pub(super) fn has_unwritten(&self) -> bool {
        !self.lacking.unwritten.is_empty()
    }

    /// A write that had no space before, if it is to be tried again now.
    pub(super) fn poll_unwritten(&mut self) -> Option<LogOperation> {
        self.lacking.retried = self.lacking.retried.checked_sub(1)?;
        let (id, buffer) = self.lacking.unwritten.pop_front()?;
        let write = self.in_flight.iter().find(|write| write.id == id);
        let write = write.expect("it is under way until it was done");
        Some(LogOperation::Write { id, segment: write.segment, offset: write.offset, buffer })
    }
}
