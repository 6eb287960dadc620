//! Lists searched by value: LREM, LPOS, LINSERT.

use std::borrow::Cow;

use super::item::Stored;
use super::{End, List};

impl List {
    /// The index of the first item equal to `pivot`, for LINSERT.
    pub fn find(&self, pivot: &[u8]) -> Option<usize> {
        self.positions(pivot, End::Head, 0, 1, 0).pop()
    }

    /// The indices of `wanted`, searching from one end. Skips `skip` matches, returns up to
    /// `count_max`, and compares up to `compare_max` items (0: all).
    pub fn positions(
        &self,
        wanted: &[u8],
        from: End,
        skip: usize,
        count_max: usize,
        compare_max: usize,
    ) -> Vec<usize> {
        let looked_at = if compare_max == 0 { usize::MAX } else { compare_max };
        let (wanted, all) = (&*Stored::of(wanted), self.stored(0..self.len()));
        let matches = |(index, item): (usize, Cow<'_, [u8]>)| (item == wanted).then_some(index);
        match from {
            End::Head => {
                let items = all.enumerate().take(looked_at);
                items.filter_map(matches).skip(skip).take(count_max).collect()
            }
            End::Tail => {
                let items = (0..self.len()).rev().zip(all.rev()).take(looked_at);
                items.filter_map(matches).skip(skip).take(count_max).collect()
            }
        }
    }
}
