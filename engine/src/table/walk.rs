//! Snapshot iteration (a *walk*) over a changing table. An entry is visited before it changes.
//!
//! Progress is tracked per segment (`walked`) and, until then, per slot (`marks`). A change thus
//! forces a visit of only its own entry, or of the whole segment if that has to grow. Marks are
//! allocated on a segment's first change and freed once it is walked: 128 bytes per 500 entries.
//!
//! Invariants:
//! - Entries of an unwalked segment stay in their slots. The segment neither shrinks nor merges,
//!   and is walked before it grows or splits.
//! - An entry in an unwalked segment still needs a visit exactly if its slot is unmarked. A slot
//!   stays marked when its entry is removed or replaced.
//! - Only unwalked segments have marks, and only during a walk.

use super::chunk::SLOTS;
use super::prefetch::prefetch_entry_whole;
use super::segment::{SPLIT_CHUNKS, Segment, SlotPosition};
use super::{CURSOR_BITS, Entry, Table};

const CURSOR_END: u64 = 1 << CURSOR_BITS;
const CURSOR_SHIFT: u32 = 64 - CURSOR_BITS;

/// One byte per chunk, one bit per slot. Chunks `SPLIT_CHUNKS` apart share a byte, which happens
/// only with heavily colliding hashes.
pub(super) type Marks = [u8; SPLIT_CHUNKS];

const ALL_SLOTS: u8 = (1 << SLOTS) - 1;

impl<E: Entry> Table<E> {
    /// Begins a walk. Touches every segment: 48 bytes per roughly 500 entries.
    pub(crate) fn begin_walk(&mut self) {
        for index in 0..self.segments.len() {
            let segment = &mut self.segments[index];
            debug_assert!(segment.marks.is_none());
            segment.walked = false;
        }
        self.walking = true;
    }

    /// Ends or aborts a walk. Touches every segment.
    pub(crate) fn end_walk(&mut self) {
        if !std::mem::replace(&mut self.walking, false) {
            return;
        }
        for index in 0..self.segments.len() {
            self.segments[index].marks = None;
        }
    }

    /// Call before changing, inserting or removing a key during a walk. Visits the unvisited
    /// entries that the change may affect.
    pub(crate) fn visit_before(&mut self, hash: u64, key: &[u8], mut visit: impl FnMut(&mut E)) {
        if !self.walking {
            return;
        }
        let segment = self.segment_mut(hash);
        if segment.walked {
            return;
        }
        let position = match segment.find(hash, key) {
            Some(position) => position,
            None if segment.has_capacity() => segment.vacant_position(hash),
            // The segment is about to grow.
            None => {
                segment.visit_unmarked(&mut |entry| {
                    visit(entry);
                    true
                });
                return segment.set_walked();
            }
        };
        segment.visit_slot(position, visit);
    }

    /// Visits the rest of the segment at `cursor`, chunk by chunk, until `visit` returns false.
    /// Start at 0. Returns the next cursor, or `None` at the end.
    pub(crate) fn walk_slice(
        &mut self,
        cursor: u64,
        mut visit: impl FnMut(&mut E) -> bool,
    ) -> Option<u64> {
        debug_assert!(self.walking);
        let hash = cursor << CURSOR_SHIFT;
        let segment = self.segment_mut(hash);
        if !segment.walked {
            if !segment.visit_unmarked(&mut visit) {
                return Some(cursor);
            }
            segment.set_walked();
        }
        let next = segment.cursor_after(usize::MAX - 1);
        if segment.is_sparse() {
            self.shrink(hash);
        }
        (next < CURSOR_END).then_some(next)
    }
}

impl<E: Entry> Segment<E> {
    fn set_walked(&mut self) {
        self.walked = true;
        self.marks = None;
    }

    fn marks_mut(&mut self) -> &mut Marks {
        self.marks.get_or_insert_with(|| Box::new([0; SPLIT_CHUNKS]))
    }

    /// The slots of a chunk that are not marked.
    fn unmarked(&self, chunk: usize) -> impl Iterator<Item = usize> + use<E> {
        let marked = self.marks.as_ref().map_or(0, |marks| marks[chunk]);
        let mut remaining = ALL_SLOTS & !marked;
        std::iter::from_fn(move || {
            let slot = remaining.trailing_zeros() as usize;
            remaining &= remaining.wrapping_sub(1);
            (slot < SLOTS).then_some(slot)
        })
    }

    /// Visits and marks an unmarked slot, together with any slots that share its mark.
    fn visit_slot(&mut self, position: SlotPosition, visit: impl FnMut(&mut E)) {
        let (chunk, bit) = (position.chunk % SPLIT_CHUNKS, 1 << position.slot);
        let marks = &mut self.marks_mut()[chunk];
        if *marks & bit != 0 {
            return;
        }
        *marks |= bit;
        let aliased_chunks = self.chunks.iter_mut().skip(chunk).step_by(SPLIT_CHUNKS);
        aliased_chunks.filter_map(|chunk| chunk.get_mut(position.slot)).for_each(visit);
    }

    fn prefetch_unmarked(&self, chunk: usize) {
        if chunk >= SPLIT_CHUNKS {
            return;
        }
        for line in self.chunks.iter().skip(chunk).step_by(SPLIT_CHUNKS) {
            let entries = self.unmarked(chunk).filter_map(|slot| line.get(slot));
            entries.for_each(prefetch_entry_whole);
        }
    }

    /// Visits every slot that is not marked, until `visit` asks to stop; then marks those it has
    /// visited. Returns whether it came to the end.
    fn visit_unmarked(&mut self, visit: &mut impl FnMut(&mut E) -> bool) -> bool {
        self.prefetch_unmarked(0);
        for chunk in 0..self.chunks.len().min(SPLIT_CHUNKS) {
            self.prefetch_unmarked(chunk + 1);
            let mut should_continue = true;
            for slot in self.unmarked(chunk) {
                let aliased_chunks = self.chunks.iter_mut().skip(chunk).step_by(SPLIT_CHUNKS);
                for entry in aliased_chunks.filter_map(|line| line.get_mut(slot)) {
                    should_continue &= visit(entry);
                }
            }
            if !should_continue {
                self.marks_mut()[..=chunk].fill(ALL_SLOTS);
                return false;
            }
        }
        true
    }
}
