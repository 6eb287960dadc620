//! Lists searched by value: LREM, LPOS, LINSERT.

use std::borrow::Cow;

use super::{EncodingLimits, End, List};

impl List {
    /// The index of the first item equal to `pivot`, for LINSERT.
    pub fn find(&self, pivot: &[u8]) -> Option<usize> {
        self.iter().position(|item| item == pivot)
    }

    /// LPOS: the indices of `wanted`, searching from one end. Skips `skip` matches, returns up to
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
        let matches = |(index, item): (usize, Cow<'_, [u8]>)| (item == wanted).then_some(index);
        match from {
            End::Head => {
                let items = self.iter().enumerate().take(looked_at);
                items.filter_map(matches).skip(skip).take(count_max).collect()
            }
            End::Tail => {
                let items = (0..self.len()).rev().zip(self.iter().rev()).take(looked_at);
                items.filter_map(matches).skip(skip).take(count_max).collect()
            }
        }
    }

    /// LREM: removes up to `count_max` matches, from one end. Returns the number removed.
    pub fn remove(
        &mut self,
        unwanted: &[u8],
        from: End,
        count_max: usize,
        limits: &EncodingLimits,
    ) -> usize {
        let mut indices = self.positions(unwanted, from, 0, count_max, 0);
        indices.sort_unstable();
        // Delete runs back to front, so that the remaining indices stay valid.
        let mut end = indices.len();
        while end > 0 {
            let mut start = end - 1;
            while start > 0 && indices[start - 1] + 1 == indices[start] {
                start -= 1;
            }
            self.delete(indices[start]..indices[end - 1] + 1, limits);
            end = start;
        }
        indices.len()
    }
}
