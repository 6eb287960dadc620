//! A sparse index of a log. Each extent (byte range) records the lowest index of every shard in
//! it, so an entry is found without a full scan and with little memory.

use std::collections::VecDeque;

use super::limits::BLOCK_BYTES;
use super::summary::{ResumePoint, ResumePoints, Words, put_indexes, put_list, put_position};
use crate::ids::{Index, Lsn, ShardId};

/// Length of an extent, which bounds the wasted reading per lookup.
pub(crate) const STRETCH_BYTES: u64 = 1 << 20;

/// A place at which a record begins, at a block's boundary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct LogPosition {
    pub segment: u64,
    pub offset: u64,
    pub lsn: Lsn,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct Extent {
    start: LogPosition,
    /// End offset, in the same segment.
    end: u64,
    /// Total bytes of all earlier extents, including released ones.
    before_bytes: u64,
    /// By shard: the lowest index that starts in this extent.
    min_indexes: Vec<(ShardId, Index)>,
}

/// The extents of unreleased segments, in log order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SparseIndex {
    extents: VecDeque<Extent>,
    bytes: u64,
    pub(super) resume: ResumePoints,
}

/// Lowers a shard's minimum to `index`, or adds the shard.
pub(crate) fn note_least(min_indexes: &mut Vec<(ShardId, Index)>, shard: ShardId, index: Index) {
    match min_indexes.iter_mut().find(|(id, _)| *id == shard) {
        Some((_, min_index)) => *min_index = index.min(*min_index),
        None => min_indexes.push((shard, index)),
    }
}

impl SparseIndex {
    /// Indexes a write from `start` to `end` in one segment. Like writes, extents start at block
    /// boundaries.
    pub fn note(&mut self, start: LogPosition, end: u64, min_indexes: &[(ShardId, Index)]) {
        assert!(end > start.offset, "a write has bytes");
        let fits = |last: &&mut Extent| {
            let is_mid_block = !start.offset.is_multiple_of(BLOCK_BYTES as u64);
            let is_short = || end - last.start.offset <= STRETCH_BYTES;
            last.start.segment == start.segment && (is_mid_block || is_short())
        };
        let added_bytes = match self.extents.back_mut().filter(fits) {
            Some(last) => {
                let before = std::mem::replace(&mut last.end, end);
                min_indexes.iter().for_each(|(shard, min_index)| {
                    note_least(&mut last.min_indexes, *shard, *min_index);
                });
                end.saturating_sub(before)
            }
            None => {
                let (before_bytes, min_indexes) = (self.bytes, min_indexes.to_vec());
                self.extents.push_back(Extent { start, end, before_bytes, min_indexes });
                end - start.offset
            }
        };
        self.bytes += added_bytes;
    }

    /// Segments before this one are gone.
    pub(crate) fn release_before(&mut self, segment: u64) {
        while self.extents.front().is_some_and(|first| first.start.segment < segment) {
            self.extents.pop_front();
        }
        let first = self.extents.front().map_or(Lsn(0), |first| first.start.lsn);
        self.resume.points.retain(|point| point.position.lsn > first);
        self.resume.memberships.retain(|(.., lsn)| *lsn >= first);
    }

    /// Makes the record that was indexed last a resume point, if it begins any extent but the
    /// first. `describe` returns its checksum, and the last indexes before it in its segment.
    #[inline]
    pub(super) fn offer_resume_point(
        &mut self,
        position: LogPosition,
        describe: impl FnOnce() -> (u32, Vec<(ShardId, Index)>),
    ) {
        if self.extents.back().is_some_and(|last| last.start.lsn == position.lsn)
            && self.extents.len() > 1
        {
            let (crc, lasts) = describe();
            self.resume.points.push_back(ResumePoint { position, crc, lasts });
        }
    }

    /// The index of the records before a resume point.
    pub(super) fn before(&self, lsn: Lsn) -> SparseIndex {
        let count = self.extents.partition_point(|extent| extent.start.lsn < lsn);
        let memberships = self.resume.memberships.iter().filter(|(.., at)| *at < lsn);
        SparseIndex {
            extents: self.extents.range(..count).cloned().collect(),
            bytes: self.extents.get(count).map_or(self.bytes, |next| next.before_bytes),
            resume: ResumePoints {
                points: VecDeque::new(),
                memberships: memberships.copied().collect(),
            },
        }
    }

    pub(super) fn encode(&self, words: &mut Vec<u64>) {
        put_list(words, &self.extents, |words, extent| {
            put_position(words, extent.start);
            words.extend([extent.end, extent.before_bytes]);
            put_indexes(words, &extent.min_indexes);
        });
        words.push(self.bytes);
        put_list(words, &self.resume.memberships, |words, (shard, index, lsn)| {
            words.extend([shard.0.into(), index.0, lsn.0]);
        });
    }

    pub(super) fn decode(words: &mut Words<'_>) -> Option<SparseIndex> {
        let extents = words.list(|words| {
            let (start, [end, before_bytes]) = (words.position()?, words.take()?);
            Some(Extent { start, end, before_bytes, min_indexes: words.indexes()? })
        })?;
        let [bytes] = words.take()?;
        let memberships = words.list(|words| {
            let (shard, [index, lsn]) = (words.shard()?, words.take()?);
            Some((shard, Index(index), Lsn(lsn)))
        })?;
        let resume = ResumePoints { points: VecDeque::new(), memberships };
        Some(SparseIndex { extents, bytes, resume })
    }

    /// Where to start reading for the latest version of an entry: the last extent with this index
    /// or a lower one. Replacements come later in the log, and all later extents have only higher
    /// indexes.
    pub fn place_of(&self, shard: ShardId, index: Index) -> Option<LogPosition> {
        let reaches = |extent: &&Extent| {
            extent.min_indexes.iter().any(|(id, min_index)| *id == shard && *min_index <= index)
        };
        self.extents.iter().rev().find(reaches).map(|extent| extent.start)
    }

    /// A shard's lowest index within the last `bytes_max` bytes.
    pub fn reach(&self, shard: ShardId, bytes_max: u64) -> Option<Index> {
        let newest_first = self.extents.iter().rev();
        let within =
            newest_first.take_while(|extent| self.bytes - extent.before_bytes <= bytes_max);
        let indexes = within.flat_map(|extent| &extent.min_indexes);
        indexes.filter(|(id, _)| *id == shard).map(|(_, min_index)| *min_index).min()
    }

    /// The first segment at or after this one that has records.
    pub(crate) fn segment_from(&self, segment: u64) -> Option<u64> {
        let index = self.extents.partition_point(|extent| extent.start.segment < segment);
        self.extents.get(index).map(|extent| extent.start.segment)
    }

    /// Where the records of a segment end.
    pub fn end_of(&self, segment: u64) -> Option<u64> {
        let after = self.extents.partition_point(|extent| extent.start.segment <= segment);
        let last = self.extents.get(after.checked_sub(1)?)?;
        (last.start.segment == segment).then_some(last.end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const A: ShardId = ShardId(1);
    const B: ShardId = ShardId(2);

    fn place(segment: u64, offset: u64) -> LogPosition {
        LogPosition { segment, offset, lsn: Lsn(segment * 100 + offset / 4096) }
    }

    /// Each write half a stretch.
    fn runs() -> SparseIndex {
        let (mut runs, half) = (SparseIndex::default(), STRETCH_BYTES / 2);
        runs.note(place(1, 4096), 4096 + half, &[(A, Index(1)), (B, Index(10))]);
        runs.note(place(1, 4096 + half), 4096 + 2 * half, &[(A, Index(4))]);
        runs.note(place(1, 4096 + 2 * half), 4096 + 3 * half, &[(A, Index(7))]);
        // The entries from 5 on are replaced in the next segment.
        runs.note(place(2, 4096), 4096 + half, &[(A, Index(5))]);
        runs
    }

    #[test]
    fn lookup_finds_the_latest_version_of_an_entry() {
        let runs = runs();
        assert_eq!(runs.extents.len(), 3);
        for (index, at) in [(1, place(1, 4096)), (4, place(1, 4096)), (5, place(2, 4096))] {
            assert_eq!(runs.place_of(A, Index(index)), Some(at), "{index}");
        }
        assert_eq!(runs.place_of(A, Index(8)), Some(place(2, 4096)));
        assert_eq!(runs.place_of(A, Index(0)), None);
        assert_eq!(runs.place_of(B, Index(11)), Some(place(1, 4096)));
        assert_eq!(runs.place_of(ShardId(3), Index(1)), None);
    }

    #[test]
    fn released_or_too_old_extents_are_out_of_reach() {
        let (mut runs, half) = (runs(), STRETCH_BYTES / 2);
        assert_eq!(runs.reach(A, 4 * half), Some(Index(1)));
        assert_eq!(runs.reach(A, 4 * half - 1), Some(Index(5)));
        assert_eq!(runs.reach(A, half), Some(Index(5)));
        assert_eq!(runs.reach(A, half - 1), None);
        assert_eq!(runs.reach(B, 2 * half), None);
        assert_eq!((runs.end_of(1), runs.end_of(3)), (Some(4096 + 3 * half), None));
        assert_eq!((runs.segment_from(1), runs.segment_from(2)), (Some(1), Some(2)));
        runs.release_before(2);
        assert_eq!(runs.reach(A, u64::MAX), Some(Index(5)));
        assert_eq!(runs.place_of(A, Index(4)), None);
        assert_eq!((runs.segment_from(1), runs.end_of(1)), (Some(2), None));
        assert_eq!(runs.segment_from(3), None);
    }
}
