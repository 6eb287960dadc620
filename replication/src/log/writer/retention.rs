//! Releases obsolete segments, which are then removed or recycled.

use super::{FollowerRetention, LogOperation, LogWriter, NextSegment};
use crate::ids::{Index, ShardId};
use crate::log::entries::RecordMeta;
use crate::log::record::RecordKind;
use crate::log::uses;

impl LogWriter {
    /// All unneeded segments but one, which waits to be recycled, are removed, one after the other.
    pub(super) fn poll_removal(&mut self) -> Option<LogOperation> {
        let recyclable = self.obsolete.front().is_some_and(|(_, size)| *size == self.segment_bytes);
        let spare = usize::from(recyclable);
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
            let votes: Vec<_> = self.votes.iter().map(|(shard, vote)| (*shard, *vote)).collect();
            for (shard, vote) in votes {
                self.append_vote(shard, vote);
            }
            // Recovery must be able to distinguish released segments from lost ones.
            let meta = RecordMeta::without_shard(RecordKind::Release);
            let payload = uses::encode_release(first, &self.released);
            self.release_lsn = self.append_record(meta, [&[], &payload]);
            self.retry();
        }
        released_any
    }

    /// Total size of the used and released segments.
    pub fn segments_bytes(&self) -> u64 {
        let needed = self.segments.iter().map(|segment| segment.size_bytes);
        needed.chain(self.obsolete.iter().map(|(_, size)| *size)).sum()
    }
}
