//! Random choice, in which every entry is equally likely.
//!
//! Hashes need not cover their range evenly: a scan returns entries in hash order, so any work on a
//! part of a scan skews a table. Segments are therefore weighted by their entries.

use super::segment::Segment;
use super::{Entry, Table};

/// The least number of draws before a choice falls back to counting.
const DRAWS_MIN: usize = 128;

impl<E: Entry> Table<E> {
    pub fn random(&self, random: u64) -> Option<&E> {
        let mut draws = Draws(random);
        let segment = self.random_segment(&mut draws)?;
        segment.at_slot_index(random_slot(segment, &mut draws)?)
    }

    /// Visits adjacent entries of one segment from a random entry on, until `visit` returns true or
    /// `max` were visited. Adjacent entries are unrelated, since they are in hash order.
    pub fn sample(&self, random: u64, max: usize, mut visit: impl FnMut(&E) -> bool) {
        let (mut draws, mut remaining) = (Draws(random), max);
        let Some(segment) = self.random_segment(&mut draws) else { return };
        visit_from_random_slot(segment, &mut draws, |entry| {
            remaining = remaining.saturating_sub(1);
            visit(entry) || remaining == 0
        });
    }

    /// As [`Table::sample`], within the segment of `hash` and without `max`.
    pub(crate) fn sample_segment(&self, hash: u64, random: u64, visit: impl FnMut(&E) -> bool) {
        visit_from_random_slot(self.segment(hash), &mut Draws(random), visit);
    }

    /// Draws segments, and accepts each with a chance that is proportional to its length.
    fn random_segment(&self, draws: &mut Draws) -> Option<&Segment<E>> {
        let (count, len_max) = (self.segments.len(), self.len.min(self.segment_len_max as usize));
        if self.is_empty() {
            return None;
        }
        for _ in 0..count.max(DRAWS_MIN) {
            let segment = &self.segments[draws.below(count)];
            if draws.below(len_max) < segment.len() {
                return Some(segment);
            }
        }
        let mut rank = draws.below(self.len);
        self.segments
            .iter()
            .find(|segment| rank.checked_sub(segment.len()).inspect(|rest| rank = *rest).is_none())
    }
}

fn visit_from_random_slot<E: Entry>(
    segment: &Segment<E>,
    draws: &mut Draws,
    visit: impl FnMut(&E) -> bool,
) {
    if let Some(position) = random_slot(segment, draws) {
        segment.visit_from(position, visit);
    }
}

/// The index of an occupied slot. `None` if the segment is empty.
fn random_slot<E: Entry>(segment: &Segment<E>, draws: &mut Draws) -> Option<usize> {
    let is_occupied = |position: &usize| segment.at_slot_index(*position).is_some();
    let draw_count = if segment.len() == 0 { 0 } else { DRAWS_MIN };
    let drawn = (0..draw_count).map(|_| draws.below(segment.slot_count())).find(is_occupied);
    drawn.or_else(|| (0..segment.slot_count()).filter(is_occupied).nth(draws.below(segment.len())))
}

/// The generator splitmix64 (Steele, Lea, Flood 2014).
struct Draws(u64);

impl Draws {
    fn below(&mut self, end: usize) -> usize {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let mut mixed = self.0;
        mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        ((u128::from(mixed ^ (mixed >> 31)) * end as u128) >> 64) as usize
    }
}
