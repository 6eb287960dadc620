//! Tracks what each segment holds. Summarizes the part that checkpoints cover, and releases
//! obsolete segments, which are then removed or recycled.

use super::{FollowerRetention, LogOperation, LogWriter, NextSegment};
use crate::group::terms::TermRuns;
use crate::ids::{Index, Lsn, ShardId};
use crate::log::entries::RecordMeta;
use crate::log::kept::RetainedTerms;
use crate::log::record::{RecordHeader, RecordKind};
use crate::log::runs::LogPosition;
use crate::log::summary::{IsCovered, LogSummary};
use crate::log::uses::{self, SegmentUse};

impl LogWriter {
    /// A batch goes to the current segment, and has been indexed.
    #[inline]
    pub(super) fn record_segment_use(
        &mut self,
        position: LogPosition,
        records: &[u8],
        max_indexes: &[(ShardId, Index)],
    ) {
        if self.segments.back().is_none_or(|last| last.number != self.segment) {
            self.segments.push_back(SegmentUse::new(self.segment, self.current_segment_bytes));
        }
        if let Some(SegmentUse { lasts, .. }) = self.segments.back_mut() {
            let describe = || (RecordHeader::claimed_crc(records), lasts.clone());
            self.sparse_index.offer_resume_point(position, describe);
            max_indexes.iter().for_each(|(shard, last)| uses::note(lasts, *shard, *last));
        }
    }

    /// Summarizes the part of the log that checkpoints cover, if that part ends after record
    /// `known`. `terms`: those of each group's covered entries.
    pub fn summarize(
        &self,
        is_covered: IsCovered<'_>,
        known: Lsn,
        terms: impl Iterator<Item = (ShardId, TermRuns)>,
    ) -> Option<LogSummary> {
        let point = self.sparse_index.resume.last_covered(&self.segments, self.written, is_covered);
        let point = point.filter(|point| point.position.lsn > known)?;
        let position = point.position;
        let segments = self.segments.iter().take_while(|it| it.number <= position.segment);
        let mut uses = Vec::from_iter(segments.cloned());
        uses.last_mut()?.lasts.clone_from(&point.lasts);
        Some(LogSummary {
            position,
            crc: point.crc,
            uses,
            runs: self.sparse_index.before(position.lsn),
            released: self.released.clone(),
            votes: self.votes.clone(),
            kept: RetainedTerms::of(terms, self.incarnation),
        })
    }

    /// The oldest released segment, if its file can become the next one.
    pub(super) fn recyclable_segment(&self) -> Option<u64> {
        let (number, size_bytes) = *self.obsolete.front()?;
        let is_sound = Some(number) > self.damaged_through;
        (is_sound && size_bytes == self.segment_bytes).then_some(number)
    }

    /// All unneeded segments but one, which waits to be recycled, are removed, one after the other.
    #[inline]
    pub(super) fn poll_removal(&mut self) -> Option<LogOperation> {
        self.obsolete.front()?;
        let spare = usize::from(self.recyclable_segment().is_some());
        // Wait while an older segment may be being recycled, so that the numbers get no gap.
        let recycling = self.next_segment == NextSegment::Requested;
        let is_release_durable = self.durable >= self.release_lsn;
        if self.removing || recycling || !is_release_durable || self.obsolete.len() <= spare {
            return None;
        }
        let (number, _) = self.obsolete.pop_front()?;
        self.removing = true;
        Some(LogOperation::RemoveSegment { number })
    }

    /// Also called if the removal failed: the next start then removes the segment.
    pub fn on_segment_removed(&mut self) {
        self.removing = false;
        self.retry();
    }

    /// Releases the oldest segments whose entries are all `covered` by checkpoints, unless
    /// `retention` keeps them for followers. The current and previous segments stay, so that
    /// recovery can follow the record chain. Returns whether any was released.
    pub fn release_segments(
        &mut self,
        covered: &dyn Fn(ShardId) -> Index,
        retention: &FollowerRetention<'_>,
    ) -> bool {
        let before = self.obsolete.len();
        let mut covered_bytes = self.covered_bytes(covered);
        while self.segments.len() > 2
            && self.segments[0].is_covered(covered)
            && !self.must_retain_oldest(covered_bytes, retention)
        {
            if let Some(segment) = self.segments.pop_front() {
                covered_bytes -= segment.size_bytes;
                self.obsolete.push_back((segment.number, segment.size_bytes));
                for (shard, last) in segment.lasts {
                    uses::note(&mut self.released, shard, last);
                }
            }
        }
        let released_any = self.obsolete.len() > before;
        if released_any {
            let first = self.segments[0].number;
            self.sparse_index.release_before(first);
            self.rewrite_votes();
            self.append_release();
            self.retry();
        }
        released_any
    }

    /// Recovery must be able to distinguish released segments from lost ones.
    pub(super) fn append_release(&mut self) {
        let first = self.segments.front().map_or(self.segment, |oldest| oldest.number);
        let meta = RecordMeta::without_shard(RecordKind::Release);
        let payload = uses::encode_release(first, &self.released);
        self.release_lsn = self.append_record(meta, [&[], &payload]);
    }

    /// Total size of the used and released segments.
    pub fn segments_bytes(&self) -> u64 {
        let needed = self.segments.iter().map(|segment| segment.size_bytes);
        needed.chain(self.obsolete.iter().map(|(_, size)| *size)).sum()
    }
}
