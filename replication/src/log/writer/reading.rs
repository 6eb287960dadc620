//! The readable part of a live log: the durable records of unreleased segments.

use faults::Fault;

use super::LogWriter;
use crate::ids::{Index, ShardId};
use crate::log::runs::LogPosition;

/// The state of a log position, for a reader.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Readable {
    /// Records, or parts of some, up to this offset of the segment at least.
    Until(u64),
    /// The log goes on at the beginning of this segment.
    In(u64),
    /// Nothing more is on stable storage yet.
    End,
    /// The segment was released.
    Gone,
}

/// Log retention for followers, beyond the needs of recovery.
pub struct FollowerRetention<'k> {
    /// By shard: followers that can catch up from the log need the entries after this index.
    pub needed_behind: &'k dyn Fn(ShardId) -> Index,
    /// Limit on the retained segments' total size.
    pub bytes_max: u64,
}

impl FollowerRetention<'_> {
    /// No retention for followers.
    pub const NOBODY: FollowerRetention<'static> =
        FollowerRetention { needed_behind: &|_| Index(u64::MAX), bytes_max: 0 };
}

impl LogWriter {
    /// Where to read from to find an entry of a shard.
    pub fn place_of(&self, shard: ShardId, index: Index) -> Option<LogPosition> {
        self.sparse_index.place_of(shard, index)
    }

    /// A shard's lowest index within the last `bytes_max` bytes of the log.
    pub fn reach(&self, shard: ShardId, bytes_max: u64) -> Option<Index> {
        self.sparse_index.reach(shard, bytes_max)
    }

    pub fn readable(&self, segment: u64, offset: u64) -> Readable {
        // The durable part ends at the oldest write in flight.
        let oldest_in_flight = self.in_flight.front().map(|first| (first.segment, first.offset));
        let durable = oldest_in_flight.unwrap_or((self.segment, self.offset));
        if self.sparse_index.segment_from(segment) != Some(segment) && segment < durable.0 {
            return Readable::Gone;
        }
        let end = self.sparse_index.end_of(segment).unwrap_or(0);
        let end = if segment == durable.0 { end.min(durable.1) } else { end };
        if segment > durable.0 {
            Readable::End
        } else if offset < end {
            Readable::Until(end)
        } else if segment == durable.0 {
            Readable::End
        } else {
            let next = self.sparse_index.segment_from(segment + 1);
            next.filter(|next| *next <= durable.0).map_or(Readable::End, Readable::In)
        }
    }

    /// Protects `segment` and all later ones from release and recycling during a read. `None`
    /// unpins.
    pub fn hold(&mut self, segment: Option<u64>) {
        self.pinned_segment = segment;
    }

    /// Whether a reader or follower still needs the oldest segment, which checkpoints cover.
    pub(super) fn must_retain_oldest(
        &self,
        covered_bytes: u64,
        retention: &FollowerRetention<'_>,
    ) -> bool {
        let Some(oldest) = self.segments.front() else { return false };
        if self.pinned_segment.is_some_and(|pinned| oldest.number >= pinned)
            && !Fault::ReadSegmentsReleased.is_injected()
        {
            return true;
        }
        let needed =
            oldest.lasts.iter().any(|(shard, last)| (retention.needed_behind)(*shard) < *last);
        needed && covered_bytes <= retention.bytes_max
    }

    /// Total size of the oldest segments that checkpoints cover.
    pub fn covered_bytes(&self, covered: &dyn Fn(ShardId) -> Index) -> u64 {
        let old = self.segments.iter().take(self.segments.len().saturating_sub(2));
        old.take_while(|segment| segment.is_covered(covered))
            .map(|segment| segment.size_bytes)
            .sum()
    }
}
