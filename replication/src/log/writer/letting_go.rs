//! Releases obsolete segments, which are then removed or recycled.

use super::{KeptFor, LogOperation, LogWriter, NextSegment};
use crate::ids::{Index, ShardId};
use crate::log::entries::Subject;
use crate::log::record::RecordKind;
use crate::log::uses;

impl LogWriter {
    /// All unneeded segments but one, which waits to be recycled, are removed, one after the other.
    pub(super) fn poll_removal(&mut self) -> Option<LogOperation> {
        let recyclable = self.unneeded.front().is_some_and(|(_, size)| *size == self.segment_bytes);
        let spare = usize::from(recyclable);
        // A segment that is being recycled is older than these: it must be gone before them.
        let recycling = self.next_segment == NextSegment::Asked;
        let told = self.durable >= self.unneeded_since;
        if self.removing || recycling || !told || self.unneeded.len() <= spare {
            return None;
        }
        let (number, _) = self.unneeded.pop_front()?;
        self.removing = true;
        Some(LogOperation::RemoveSegment { number })
    }

    /// Also called if the removal failed: the next start then removes the segment.
    pub fn on_segment_removed(&mut self) {
        self.removing = false;
        self.retry();
    }

    /// Releases the oldest segments whose entries are all `covered` by checkpoints, unless they are
    /// `kept` for followers. The current and previous segments stay, so that recovery can follow
    /// the record chain. Returns whether any was released.
    pub fn release_segments(
        &mut self,
        covered: &dyn Fn(ShardId) -> Index,
        kept: &KeptFor<'_>,
    ) -> bool {
        let before = self.unneeded.len();
        let mut covered_bytes = self.covered_bytes(covered);
        while self.uses.len() > 2
            && self.uses[0].is_covered(covered)
            && !self.keeps_oldest(covered_bytes, kept)
        {
            if let Some(unneeded) = self.uses.pop_front() {
                covered_bytes -= unneeded.size_bytes;
                self.unneeded.push_back((unneeded.number, unneeded.size_bytes));
                for (shard, last) in unneeded.lasts {
                    uses::note(&mut self.released, shard, last);
                }
            }
        }
        let any = self.unneeded.len() > before;
        if any {
            let first = self.uses[0].number;
            self.runs.release_before(first);
            let votes: Vec<_> = self.votes.iter().map(|(shard, vote)| (*shard, *vote)).collect();
            for (shard, vote) in votes {
                self.append_vote(shard, vote);
            }
            // Recovery must be able to distinguish released segments from lost ones.
            let subject = Subject::of_log(RecordKind::Release);
            let payload = uses::encode_release(first, &self.released);
            self.unneeded_since = self.append_record(subject, [&[], &payload]);
            self.retry();
        }
        any
    }

    /// Total size of the used and released segments.
    pub fn segments_bytes(&self) -> u64 {
        let needed = self.uses.iter().map(|segment| segment.size_bytes);
        needed.chain(self.unneeded.iter().map(|(_, size)| *size)).sum()
    }
}
