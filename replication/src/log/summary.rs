//! Summarizes the part of a log that checkpoints cover, so that a start need not read that part.
//! `FORMAT.md` has the bytes.
//!
//! A summary is a cache. A start ignores one that is damaged, that belongs to another history, or
//! that the loaded checkpoints do not cover, and then reads the whole log.

use faults::Fault;

use std::collections::{BTreeMap, VecDeque};

use super::buffer::BlockBuffer;
use super::kept::RetainedTerms;
use super::limits::BLOCK_BYTES;
use super::record::RecordHeader;
use super::runs::{LogPosition, SparseIndex};
use super::uses::SegmentUse;
use crate::group::{NodeId, Vote};
use crate::ids::{Index, Lsn, ShardId, Term};

const MAGIC: u64 = u64::from_le_bytes(*b"QUORSUM1");

/// The name of a core's summary in the directory of checkpoints.
pub fn file_name(core: u16) -> String {
    format!("core-{core}.summary")
}

/// The highest LSN that a write in these blocks claims. It shows a prefetch where the log ends.
pub fn newest_write_in(blocks: &[u8]) -> Option<Lsn> {
    blocks.chunks(BLOCK_BYTES).filter_map(RecordHeader::claimed_lsn).max()
}

/// Whether checkpoints have a shard's entries up to an index.
pub type IsCovered<'a> = &'a dyn Fn(ShardId, Index) -> bool;

/// A record at which a start can begin to read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct ResumePoint {
    pub position: LogPosition,
    /// The record's checksum. Through the chain, it identifies all earlier records too.
    pub crc: u32,
    /// By shard: the highest index that precedes the record in its segment.
    pub lasts: Vec<(ShardId, Index)>,
}

/// The resume points of a log's unreleased segments, and the records that limit their use.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct ResumePoints {
    pub points: VecDeque<ResumePoint>,
    /// The records of memberships. Each is needed until a checkpoint has a later index.
    pub memberships: Vec<(ShardId, Index, Lsn)>,
}

impl ResumePoints {
    /// The last written point before which checkpoints cover everything.
    pub(crate) fn last_covered<'s>(
        &self,
        segments: impl IntoIterator<Item = &'s SegmentUse>,
        written: Lsn,
        is_covered: IsCovered<'_>,
    ) -> Option<&ResumePoint> {
        let mut segments = segments.into_iter();
        let uncovered = segments.find(|segment| !are_covered(&segment.lasts, is_covered));
        let needed = self.memberships.iter().filter(|it| !is_superseded(it, is_covered));
        let lsn_max = needed.map(|(.., lsn)| *lsn).fold(written, Lsn::min);
        self.points.iter().rev().find(|point| {
            point.position.lsn <= lsn_max
                && uncovered.is_none_or(|segment| point.position.segment <= segment.number)
                && are_covered(&point.lasts, is_covered)
        })
    }
}

fn are_covered(lasts: &[(ShardId, Index)], is_covered: IsCovered<'_>) -> bool {
    lasts.iter().all(|(shard, last)| is_covered(*shard, *last))
}

/// A membership can change without an entry, so a checkpoint of the same index may lack it.
fn is_superseded((shard, index, _): &(ShardId, Index, Lsn), is_covered: IsCovered<'_>) -> bool {
    is_covered(*shard, Index(index.0.saturating_add(1)))
}

/// What recovery would learn from the records before a resume point.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LogSummary {
    pub(super) position: LogPosition,
    pub(super) crc: u32,
    /// The unreleased segments up to the position, ascending.
    pub(super) uses: Vec<SegmentUse>,
    pub(super) runs: SparseIndex,
    /// These three may include later records, which recovery then reads again.
    pub(super) released: Vec<(ShardId, Index)>,
    pub(super) votes: BTreeMap<ShardId, Vote>,
    pub(super) kept: RetainedTerms,
}

impl LogSummary {
    /// The first record that a start reads.
    pub fn position(&self) -> LogPosition {
        self.position
    }

    pub(super) fn is_covered(&self, is_covered: IsCovered<'_>) -> bool {
        Fault::UncoveredLogSkipped.is_injected()
            || self.uses.iter().all(|segment| are_covered(&segment.lasts, is_covered))
                && self.runs.resume.memberships.iter().all(|it| is_superseded(it, is_covered))
    }

    pub fn encode(&self) -> BlockBuffer {
        let mut words = vec![MAGIC, 0];
        put_position(&mut words, self.position);
        words.push(self.crc.into());
        put_list(&mut words, &self.uses, |words, segment| {
            words.extend([segment.number, segment.size_bytes]);
            put_indexes(words, &segment.lasts);
        });
        self.runs.encode(&mut words);
        put_indexes(&mut words, &self.released);
        put_list(&mut words, &self.votes, |words, (shard, vote)| {
            words.extend([shard.0.into(), vote.term.0, vote.voted_for.map_or(0, |node| node.0)]);
        });
        self.kept.encode(&mut words);
        words[1] = words.len() as u64 * 8;
        let bytes = Vec::from_iter(words.into_iter().flat_map(u64::to_le_bytes));
        let mut buffer = BlockBuffer::with_capacity(bytes.len() + 4);
        buffer.extend(&bytes);
        buffer.extend(&crc32c::crc32c(&bytes).to_le_bytes());
        buffer.pad();
        buffer
    }

    /// `None` if the file is incomplete, damaged or of another version.
    pub fn decode(file: &[u8]) -> Option<LogSummary> {
        let len = u64::from_le_bytes(*file.get(8..)?.first_chunk()?);
        let (bytes, rest) = file.split_at_checked(usize::try_from(len).ok()?)?;
        let words = &mut Words(bytes.as_chunks().0.iter());
        let is_whole = crc32c::crc32c(bytes) == u32::from_le_bytes(*rest.first_chunk()?);
        words.take::<2>().filter(|[magic, _]| is_whole && *magic == MAGIC)?;
        let (position, [crc]) = (words.position()?, words.take()?);
        let uses = words.list(|words| {
            let [number, size_bytes] = words.take()?;
            Some(SegmentUse { number, size_bytes, lasts: words.indexes()? })
        })?;
        let (runs, released) = (SparseIndex::decode(words)?, words.indexes()?);
        let votes = words.list(|words| {
            let (shard, [term, node]) = (words.shard()?, words.take()?);
            Some((shard, Vote { term: Term(term), voted_for: (node != 0).then_some(NodeId(node)) }))
        })?;
        let kept = RetainedTerms::decode(words)?;
        Some(LogSummary { position, crc: crc.try_into().ok()?, uses, runs, released, votes, kept })
    }
}

pub(super) fn put_list<T>(
    words: &mut Vec<u64>,
    items: impl IntoIterator<Item = T, IntoIter: ExactSizeIterator>,
    mut put: impl FnMut(&mut Vec<u64>, T),
) {
    let items = items.into_iter();
    words.push(items.len() as u64);
    items.for_each(|item| put(words, item));
}

pub(super) fn put_indexes(words: &mut Vec<u64>, indexes: &[(ShardId, Index)]) {
    put_list(words, indexes, |words, (shard, index)| words.extend([shard.0.into(), index.0]));
}

pub(super) fn put_position(words: &mut Vec<u64>, position: LogPosition) {
    words.extend([position.segment, position.offset, position.lsn.0]);
}

/// The unread words of a summary.
pub(super) struct Words<'a>(std::slice::Iter<'a, [u8; 8]>);

impl Words<'_> {
    pub(super) fn take<const N: usize>(&mut self) -> Option<[u64; N]> {
        let mut words = [0; N];
        for word in &mut words {
            *word = u64::from_le_bytes(*self.0.next()?);
        }
        Some(words)
    }

    pub(super) fn list<T, C: FromIterator<T>>(
        &mut self,
        mut take: impl FnMut(&mut Self) -> Option<T>,
    ) -> Option<C> {
        let [count] = self.take()?;
        (0..count).map(|_| take(self)).collect()
    }

    pub(super) fn shard(&mut self) -> Option<ShardId> {
        self.take().and_then(|[id]| id.try_into().ok()).map(ShardId)
    }

    pub(super) fn indexes(&mut self) -> Option<Vec<(ShardId, Index)>> {
        self.list(|words| Some((words.shard()?, words.take().map(|[index]| Index(index))?)))
    }

    pub(super) fn position(&mut self) -> Option<LogPosition> {
        self.take().map(|[segment, offset, lsn]| LogPosition { segment, offset, lsn: Lsn(lsn) })
    }
}
