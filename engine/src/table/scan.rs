//! Iteration in hash order: SCAN's cursor, views of one segment, deadlines.
//!
//! A cursor is the top 48 bits of a hash: everything below it has been visited. 0 begins and ends.
//! Clients get a short form, because Lua and cjson print only 14 digits of a number.

use super::segment::Segment;
use super::segment::WALK_AHEAD;
use super::{CURSOR_BITS, Entry, Table};

const CURSOR_END: u64 = 1 << CURSOR_BITS;
const CURSOR_SHIFT: u32 = 64 - CURSOR_BITS;

/// The unit of a short cursor.
const SCAN_STEP: u64 = 1 << 16;

/// A scan stops only at multiples of this, so 31 bits hold its position.
pub(crate) const STOP_STEP: u64 = 2 * SCAN_STEP;

/// The short form of a cursor is odd and below 2^33, which leaves room for the number of a shard.
fn shorten_cursor(cursor: u64) -> u64 {
    if cursor == CURSOR_END { 0 } else { cursor / SCAN_STEP * 2 + 1 }
}

/// A client may send any number, which then stands for some position.
pub(super) fn expand_cursor(cursor: u64) -> u64 {
    cursor / 2 % (CURSOR_END / SCAN_STEP) * SCAN_STEP
}

/// Home chunks scanned per requested entry (plus one), so that a sparse table cannot stall a scan.
/// Redis has the same bound.
const CHUNKS_PER_WANTED: usize = 10;

/// A read-only view of a segment. Active expiry works segment by segment.
pub(crate) struct SegmentView<'a, E> {
    segment: &'a Segment<E>,
}

impl<'a, E: Entry> SegmentView<'a, E> {
    /// A hash in this segment, to pass to `set_deadline`.
    pub(crate) fn hash(&self) -> u64 {
        self.segment.prefix
    }

    /// The cursor of the segment after this one; 0 after the last.
    pub(crate) fn next_cursor(&self) -> u64 {
        self.segment.cursor_after(usize::MAX - 1) % CURSOR_END
    }

    pub(crate) fn prefetch(&self) {
        self.iter().for_each(super::prefetch::prefetch_entry_target);
    }

    pub(crate) fn deadline_ms(&self) -> i64 {
        self.segment.deadline_ms
    }

    #[cfg(test)]
    pub(crate) fn len(&self) -> usize {
        self.segment.len()
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &'a E> + use<'a, E> {
        self.segment.iter()
    }
}

impl<E: Entry> Table<E> {
    /// Visits entries in hash order from `cursor` on: whole home chunks, until `at_least` entries
    /// were visited (fewer in a sparse table). Returns the next cursor, 0 when done.
    ///
    /// An entry that is in the table from the call with cursor 0 to the one that returns 0 is
    /// visited exactly once, regardless of other changes between the calls.
    pub fn scan(&self, cursor: u64, at_least: usize, visit: impl FnMut(&E)) -> u64 {
        self.scan_in_steps(cursor, (at_least, STOP_STEP), visit)
    }

    /// As [`Table::scan`], but stops only at multiples of `step`, so that cursors need fewer bits.
    pub(crate) fn scan_in_steps(
        &self,
        cursor: u64,
        (at_least, step): (usize, u64),
        visit: impl FnMut(&E),
    ) -> u64 {
        self.scan_range(expand_cursor(cursor), CURSOR_END, at_least, step, visit)
    }

    fn scan_range(
        &self,
        mut from: u64,
        mut end: u64,
        at_least: usize,
        step: u64,
        mut visit: impl FnMut(&E),
    ) -> u64 {
        let mut visited = 0;
        let mut is_first = true;
        let mut chunks_left = at_least.saturating_add(1).saturating_mul(CHUNKS_PER_WANTED);
        while from < end {
            let segment = self.segment(from << CURSOR_SHIFT);
            let home = segment.home_chunk(from << CURSOR_SHIFT);
            let first_ahead = if is_first || home == 0 { 0 } else { WALK_AHEAD };
            (first_ahead..=WALK_AHEAD).for_each(|ahead| segment.prefetch_entries(home + ahead));
            is_first = false;
            segment.visit_home(home, &self.hasher, |hash, entry| {
                if (from..end).contains(&(hash >> CURSOR_SHIFT)) {
                    visited += 1;
                    visit(entry);
                }
            });
            from = segment.cursor_after(home);
            chunks_left = chunks_left.saturating_sub(1);
            if visited >= at_least || chunks_left == 0 {
                end = end.min(from.next_multiple_of(step));
            }
        }
        shorten_cursor(end)
    }

    /// The segment where a cursor falls.
    pub(crate) fn segment_at(&self, cursor: u64) -> SegmentView<'_, E> {
        SegmentView { segment: self.segment((cursor % CURSOR_END) << CURSOR_SHIFT) }
    }

    /// Looks for a segment whose deadline is at or before `now_ms`, from `cursor` on through at
    /// most `segments_max` segments. Returns it, and the cursor to go on from (0: at the end).
    ///
    /// The caller removes the expired entries and then resets the deadline.
    pub(crate) fn find_due(
        &self,
        now_ms: i64,
        cursor: u64,
        segments_max: usize,
    ) -> (Option<SegmentView<'_, E>>, u64) {
        let mut cursor = cursor;
        for _ in 0..segments_max {
            let view = self.segment_at(cursor);
            cursor = view.next_cursor();
            if view.deadline_ms() <= now_ms {
                return (Some(view), cursor);
            }
            if cursor == 0 {
                break;
            }
        }
        (None, cursor)
    }
}

/// As [`Table::scan`] over the union of tables that have one hasher. It visits `count` entries on
/// average.
pub(crate) fn scan_together<'t, E: Entry + 't>(
    tables: impl Iterator<Item = &'t Table<E>> + Clone,
    cursor: u64,
    (count, step): (usize, u64),
    mut visit: impl FnMut(&E),
) -> u64 {
    let (from, len) = (expand_cursor(cursor), tables.clone().map(Table::len).sum::<usize>());
    let width = CURSOR_END.div_ceil(len.max(1) as u64) * count.clamp(1, len.max(1)) as u64;
    let end = (from + width).next_multiple_of(step).min(CURSOR_END);
    tables.for_each(|table| _ = table.scan_range(from, end, usize::MAX, step, &mut visit));
    shorten_cursor(end)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cursors_have_14_digits_and_skip_nothing() {
        for full in [SCAN_STEP, 3 * SCAN_STEP, 1 << 33, CURSOR_END - SCAN_STEP] {
            assert_eq!(expand_cursor(shorten_cursor(full)), full);
            assert!(
                shorten_cursor(full) <= full && (shorten_cursor(full) + 1) * 4096 < 10_u64.pow(14)
            );
        }
    }
}
