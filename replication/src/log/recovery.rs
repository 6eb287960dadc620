//! Reads a core's log at startup: yields its entries in order and decides where it ends. Records
//! form a chain, each with the checksum of the one before. [`decide`] classifies the end of the
//! chain as clean, torn or corrupt; `FORMAT.md` has the rules.

use faults::Fault;

use std::collections::BTreeMap;
use std::sync::Arc;

use super::assembler::Assembler;
use super::envelope::Decryptor;
use super::kept::RetainedTerms;
use super::limits::{BLOCK_BYTES, READ_BYTES};
use super::record::{Fragment, HEADER_BYTES, RecordHeader, RecordKind};
use super::runs::{LogPosition, SparseIndex};
use super::segment::{HeaderError, LogIdentity, SegmentHeader, file_name};
use super::summary::{IsCovered, LogSummary};
use super::uses::{self, SegmentUse};
use super::walk::walk_segment;
use super::window::Window;
use crate::cipher::Keyring;
use crate::group::{NodeId, Vote};
use crate::ids::{Incarnation, Index, Lsn, ShardId, Term};
use crate::release::resolve::Content;

pub use error::RecoveryError;

mod error;
mod shortcuts;

/// Gets each entry in order, and may refuse it. An entry of several fragments comes with the block
/// that holds its payload, which the visitor may keep.
pub type Visitor<'a> = &'a mut dyn FnMut(Entry<'_>, Option<&Arc<Vec<u8>>>) -> Result<(), String>;

/// Where the segments of a log are read from.
pub trait SegmentSource {
    type Error: std::fmt::Display;

    /// Numbers of the segments there are, ascending, with their sizes.
    fn segments(&mut self) -> Result<Vec<(u64, u64)>, Self::Error>;

    /// Fills `out` from `offset` on, which lies within the segment.
    fn read(&mut self, segment: u64, offset: u64, out: &mut [u8]) -> Result<(), Self::Error>;

    /// The last start of the server, if something other than the log records it.
    fn last_start(&self) -> Option<Incarnation> {
        None
    }
}

/// How far recovery searches for records where none can be.
const PROBED_BYTES: u64 = 2 * READ_BYTES as u64;

/// The recovered state of a log, from which the writer continues.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tail {
    /// 0: there is no segment yet.
    pub segment: u64,
    /// The highest existing segment, which may be preallocated and unused.
    pub newest: u64,
    /// Where the next write goes; 0 when there is no segment.
    pub offset: u64,
    /// Where the last record ends, within the blocks of its write.
    pub last_end: u64,
    /// The size of `segment`; writes must not exceed it.
    pub segment_bytes: u64,
    pub last_lsn: Lsn,
    pub last_crc: u32,
    /// The last record is the seal of an orderly stop.
    pub sealed: bool,
    /// The highest incarnation (number of a process start) found, even in an abandoned tail.
    pub incarnation: Incarnation,
    /// Records beyond the end that are truncated: none of them was acknowledged.
    pub cut_records: u64,
    /// Offset of an incomplete next record in the last segment. It is a torn write or a corrupt
    /// final record; the two are indistinguishable.
    pub torn_at: Option<u64>,
    /// The segments up to `segment`, ascending.
    pub uses: Vec<SegmentUse>,
    /// Segments that were released (declared obsolete by a log record) but not yet removed.
    pub leftovers: Vec<u64>,
    /// By shard: the last index in released segments, which checkpoints must cover.
    pub released: Vec<(ShardId, Index)>,
    /// Each group's latest vote in this log.
    pub votes: BTreeMap<ShardId, Vote>,
    /// The entries' positions, and their terms.
    pub runs: SparseIndex,
    pub kept: RetainedTerms,
}

impl Tail {
    /// The last record, not counting a final seal.
    pub fn last_content(&self) -> Lsn {
        Lsn(self.last_lsn.0.saturating_sub(u64::from(self.sealed)))
    }
}

/// A shard's record, reassembled from its fragments.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry<'a> {
    pub incarnation: Incarnation,
    pub shard: ShardId,
    pub term: Term,
    pub index: Index,
    /// When this record was written, the shard's entries up to here were committed, and the outcome
    /// of their cross-shard transactions was known.
    pub decided: Index,
    pub content: Content<&'a [u8]>,
}

/// Summarizes the records found after the end of the checksum chain.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RecordsPastEnd {
    /// Valid records with an LSN above the chain's last.
    pub records: u64,
    /// The highest durable LSN in those records.
    pub durable: Lsn,
    /// Segment and offset of the first of them.
    pub first: Option<(u64, u64)>,
    /// The next record marks the chain's last LSN durable, but names another checksum for it.
    pub contradicts: bool,
    pub incarnation: Incarnation,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    CleanEnd,
    TornTail,
    Corrupt,
}

/// Classifies the end of the chain. `next` is the first missing LSN.
pub fn decide(next: Lsn, past_end: RecordsPastEnd) -> Verdict {
    match past_end.records {
        0 => Verdict::CleanEnd,
        _ if Fault::CorruptionCut.is_injected() => Verdict::TornTail,
        _ if past_end.durable >= next || past_end.contradicts => Verdict::Corrupt,
        _ => Verdict::TornTail,
    }
}

/// Reads a log from its first segment on; `visit` gets each entry, in order, and may refuse it.
pub fn recover<S: SegmentSource>(
    source: &mut S,
    identity: LogIdentity,
    keyring: &Keyring,
    visit: &mut dyn FnMut(Entry<'_>) -> Result<(), String>,
) -> Result<Tail, RecoveryError> {
    recover_uncovered(source, identity, keyring, (&|_, _| false, None), &mut |it, _| visit(it))
}

/// Like [`recover`], but may leave out entries that checkpoints cover. If they cover the records
/// that the summary stands for, those are not read.
pub fn recover_uncovered<S: SegmentSource>(
    source: &mut S,
    identity: LogIdentity,
    keyring: &Keyring,
    (is_covered, summary): (IsCovered<'_>, Option<LogSummary>),
    visit: Visitor<'_>,
) -> Result<Tail, RecoveryError> {
    let Some(mut scan) = Scan::new(source, identity)? else { return Ok(Tail::default()) };
    let first = scan.segments[0].0;
    let summary = summary.filter(|summary| summary.is_covered(is_covered));
    let start = summary.map(|summary| scan.resume(summary)).transpose()?.flatten();
    scan.run(start.unwrap_or(BLOCK_BYTES as u64), keyring, is_covered, visit)?;
    if start.is_some() {
        scan.tail.kept.retain_logged(&scan.tail.runs);
    }
    let next = Lsn(scan.tail.last_lsn.0 + 1);
    let past_end = scan.scan_past_end()?;
    let damaged_at = past_end.first.map(|first| scan.damaged_at(first)).transpose()?;
    let (first_needed, torn_at) = (scan.first_needed, scan.torn_at(next)?);
    let mut tail = scan.tail;
    match decide(next, past_end) {
        Verdict::Corrupt if past_end.durable < next => Err(RecoveryError::Corrupt {
            file: file_name(scan.last_record_at.0),
            offset: scan.last_record_at.1,
            lsn: tail.last_lsn.0,
            durable: past_end.durable.0,
        }),
        Verdict::Corrupt => {
            let (segment, offset) = damaged_at.unwrap_or((tail.segment, tail.offset));
            let file = file_name(segment);
            let lsn = next.0;
            let durable = past_end.durable.0;
            Err(RecoveryError::Corrupt { file, offset, lsn, durable })
        }
        Verdict::CleanEnd | Verdict::TornTail if first > first_needed => {
            Err(RecoveryError::Missing { file: file_name(first - 1) })
        }
        Verdict::CleanEnd | Verdict::TornTail => {
            tail.incarnation = tail.incarnation.max(past_end.incarnation);
            tail.cut_records = past_end.records;
            tail.torn_at = torn_at;
            Ok(tail)
        }
    }
}

/// Like [`recover`] for a live log: reads to the end of the chain, without judging that end.
pub fn read_chain<S: SegmentSource>(
    source: &mut S,
    identity: LogIdentity,
    keyring: &Keyring,
    visit: &mut dyn FnMut(Entry<'_>) -> Result<(), String>,
) -> Result<Tail, RecoveryError> {
    read_chain_with_blocks(source, identity, keyring, &mut |entry, _| visit(entry))
}

/// As [`read_chain`], for a visitor that keeps long entries.
pub fn read_chain_with_blocks<S: SegmentSource>(
    source: &mut S,
    identity: LogIdentity,
    keyring: &Keyring,
    visit: Visitor<'_>,
) -> Result<Tail, RecoveryError> {
    let Some(mut scan) = Scan::new(source, identity)? else { return Ok(Tail::default()) };
    scan.run(BLOCK_BYTES as u64, keyring, &|_, _| false, visit)?;
    Ok(scan.tail)
}

/// Checks the headers, ignoring a half-created last segment. Returns first the segments before a
/// gap, which are not part of the log. Release records later show whether they are leftovers of a
/// failed removal, or segments were lost. A file whose recycling was interrupted counts among them.
fn usable_segments<S: SegmentSource>(
    source: &mut S,
    identity: LogIdentity,
) -> Result<(Vec<u64>, Segments), RecoveryError> {
    let mut segments = source.segments().map_err(|e| read_error(0, &e))?;
    let (mut checked, mut leftovers) = (Vec::new(), Vec::new());
    let last = segments.last().map(|(number, _)| *number);
    for (number, size) in segments.drain(..) {
        let file = file_name(number);
        let mut block = vec![0; BLOCK_BYTES];
        let header = if size < BLOCK_BYTES as u64 {
            Err(HeaderError::Blank)
        } else {
            source.read(number, 0, &mut block).map_err(|e| read_error(number, &e))?;
            SegmentHeader::decode(&block)
        };
        match header {
            Ok(header) => {
                let found = header.identity;
                if found != identity {
                    return Err(RecoveryError::Foreign { file, found });
                }
                // Up to release 0.6.0, the new header could be durable before the rename.
                let is_half_recycled =
                    last.is_some_and(|it| number < it && it + 1 == header.number);
                if is_half_recycled && !Fault::RecycledNameUnsynced.is_injected() {
                    leftovers.push(number);
                    continue;
                }
                if header.number != number {
                    return Err(RecoveryError::DamagedHeader { file });
                }
                if size != header.size_bytes {
                    return Err(RecoveryError::WrongSize { file, size, whole: header.size_bytes });
                }
                checked.push((number, header.size_bytes));
            }
            Err(HeaderError::Blank) if Some(number) == last && is_blank(source, number, size)? => {}
            Err(HeaderError::UnknownVersion(version)) => {
                return Err(RecoveryError::UnknownVersion { file, version });
            }
            Err(HeaderError::Blank | HeaderError::Damaged) => {
                return Err(RecoveryError::DamagedHeader { file });
            }
        }
    }
    let gap = checked.windows(2).rposition(|pair| pair[0].0 + 1 != pair[1].0);
    let first = gap.map_or(0, |before| before + 1);
    leftovers.extend(checked.drain(..first).map(|(number, _)| number));
    Ok((leftovers, checked))
}

/// Whether nothing was ever written to a segment.
fn is_blank<S: SegmentSource>(
    source: &mut S,
    number: u64,
    size: u64,
) -> Result<bool, RecoveryError> {
    let mut offset = 0;
    while offset < size {
        let mut part = vec![0; (size - offset).min(READ_BYTES as u64) as usize];
        source.read(number, offset, &mut part).map_err(|e| read_error(number, &e))?;
        if part.iter().any(|byte| *byte != 0) {
            return Ok(false);
        }
        offset += part.len() as u64;
    }
    Ok(true)
}

fn decode_vote(header: &RecordHeader, payload: &[u8]) -> Option<Vote> {
    let node = u64::from_le_bytes(payload.try_into().ok()?);
    Some(Vote { term: header.term, voted_for: (node != 0).then_some(NodeId(node)) })
}

pub(super) fn read_error(segment: u64, error: &dyn std::fmt::Display) -> RecoveryError {
    RecoveryError::Read { file: file_name(segment), message: error.to_string() }
}

/// Numbers and sizes.
type Segments = Vec<(u64, u64)>;

struct Scan<'s, S> {
    source: &'s mut S,
    identity: LogIdentity,
    segments: Segments,
    tail: Tail,
    /// Where the chain left each segment.
    chain_ends: Vec<u64>,
    /// Segment and offset of the last record.
    last_record_at: (u64, u64),
    /// The first segment still needed, according to release records.
    first_needed: u64,
    assembler: Assembler,
}

impl<'s, S: SegmentSource> Scan<'s, S> {
    /// `None`: there is no segment.
    fn new(source: &'s mut S, identity: LogIdentity) -> Result<Option<Scan<'s, S>>, RecoveryError> {
        let (leftovers, segments) = usable_segments(source, identity)?;
        let Some(&(first, segment_bytes)) = segments.first() else { return Ok(None) };
        let newest = segments.last().map_or(first, |(number, _)| *number);
        Ok(Some(Scan {
            source,
            identity,
            segments,
            tail: Tail {
                segment: first,
                newest,
                offset: BLOCK_BYTES as u64,
                last_end: BLOCK_BYTES as u64,
                segment_bytes,
                leftovers,
                ..Tail::default()
            },
            chain_ends: Vec::new(),
            last_record_at: (first, 0),
            first_needed: 1,
            assembler: if first > 1 { Assembler::late() } else { Assembler::default() },
        }))
    }

    /// Follows the chain to its end, from `offset` in the first segment that is not done.
    fn run(
        &mut self,
        mut offset: u64,
        keyring: &Keyring,
        is_covered: IsCovered<'_>,
        visit: Visitor<'_>,
    ) -> Result<(), RecoveryError> {
        let mut decryptor = Decryptor::new(self.identity, keyring);
        for index in self.chain_ends.len()..self.segments.len() {
            let (number, size) = self.segments[index];
            let mut window = Window::new(number, size, &self.identity);
            let resumed = self.tail.uses.pop_if(|last| last.number == number);
            let mut usage = resumed.unwrap_or_else(|| SegmentUse::new(number, size));
            while let Some((header, end, crc)) = self.advance(&mut window, &mut offset)? {
                let start = offset;
                let payload_at = start + HEADER_BYTES as u64;
                let stored = window.bytes(payload_at, header.payload_len as usize);
                let payload = decryptor.payload(&header, stored).map_err(|error| {
                    RecoveryError::Cipher { file: file_name(number), offset: start, error }
                })?;
                let is_fragment =
                    header.kind == RecordKind::Entry && header.fragment != Fragment::WHOLE;
                if !(is_fragment && is_covered(header.shard, header.index)) {
                    let total_bytes = self.assembled_bytes(&header, index, end);
                    let taken = self.assembler.take_sharing(&header, payload, total_bytes, visit);
                    taken.map_err(|message| RecoveryError::Refused {
                        file: file_name(number),
                        offset: start,
                        message,
                    })?;
                }
                if header.kind == RecordKind::Release
                    && let Some((first, released)) = uses::decode_release(payload)
                {
                    self.first_needed = first;
                    self.tail.released = released;
                }
                if header.kind == RecordKind::Vote {
                    let vote = decode_vote(&header, payload).ok_or_else(|| {
                        let (file, offset) = (file_name(number), start);
                        RecoveryError::Refused { file, offset, message: "a malformed vote".into() }
                    })?;
                    self.tail.votes.insert(header.shard, vote);
                }
                self.index_record(&mut usage, &header, crc, start, end);
                self.last_record_at = (number, start);
                offset = end;
                self.tail.last_end = end;
                self.tail.last_lsn = header.lsn;
                self.tail.last_crc = crc;
                self.tail.sealed = header.kind == RecordKind::Seal;
                self.tail.incarnation = header.incarnation;
                self.tail.segment = number;
                self.tail.segment_bytes = size;
                self.tail.offset = offset.next_multiple_of(BLOCK_BYTES as u64);
            }
            // A segment may be empty, if the next batch was too large for it.
            let has_records = self.tail.segment == number;
            self.chain_ends.push(if has_records { self.tail.last_end } else { BLOCK_BYTES as u64 });
            self.tail.uses.push(usage);
            offset = BLOCK_BYTES as u64;
        }
        // Segments after the last record were preallocated, and will be prepared again.
        let end = self.tail.segment;
        self.tail.uses.retain(|usage| usage.number <= end);
        Ok(())
    }

    /// Indexes a record for readers of the live log.
    fn index_record(
        &mut self,
        usage: &mut SegmentUse,
        header: &RecordHeader,
        crc: u32,
        start: u64,
        end: u64,
    ) {
        let RecordHeader { kind, shard, index, lsn, fragment, .. } = *header;
        self.tail.kept.note(header);
        let min_indexes = [(shard, index)];
        let min_indexes = if fragment.first && kind.is_entry() { &min_indexes[..] } else { &[] };
        let position = LogPosition { segment: usage.number, offset: start, lsn };
        let runs = &mut self.tail.runs;
        runs.note(position, end.next_multiple_of(BLOCK_BYTES as u64), min_indexes);
        runs.offer_resume_point(position, || (crc, usage.lasts.clone()));
        if fragment.first && matches!(kind, RecordKind::Members | RecordKind::Base) {
            runs.resume.memberships.push((shard, index, lsn));
        }
        if kind.has_index() {
            uses::note(&mut usage.lasts, shard, index);
        }
    }

    /// Finds the chain's next record at `offset` (same write) or at the next block boundary (next
    /// write). Moves `offset` there.
    fn advance(
        &mut self,
        window: &mut Window,
        offset: &mut u64,
    ) -> Result<Option<(RecordHeader, u64, u32)>, RecoveryError> {
        let found = self.next_record(window, *offset)?;
        let block = offset.next_multiple_of(BLOCK_BYTES as u64);
        if found.is_some() || block == *offset {
            return Ok(found);
        }
        *offset = block;
        self.next_record(window, block)
    }

    /// The record at this place if it continues the chain: header, end, checksum.
    fn next_record(
        &mut self,
        window: &mut Window,
        offset: u64,
    ) -> Result<Option<(RecordHeader, u64, u32)>, RecoveryError> {
        let Some((header, crc)) = window.record(self.source, offset)? else { return Ok(None) };
        // If earlier segments were released, any first record starts the chain. Missing entries are
        // detected against the checkpoints.
        let starts_chain =
            self.tail.last_lsn.0 == 0 && self.assembler.is_late() && self.chain_ends.is_empty();
        let chained = starts_chain
            || header.lsn.0 == self.tail.last_lsn.0 + 1
                && (Fault::ChainUnchecked.is_injected()
                    || header.previous_crc == self.tail.last_crc
                        && header.incarnation >= self.tail.incarnation);
        let end = offset + (HEADER_BYTES + header.payload_len as usize) as u64;
        Ok(chained.then_some((header, end, crc)))
    }

    /// The offset of an incomplete record `next`, directly after the last record or at the start of
    /// the next write.
    fn torn_at(&mut self, next: Lsn) -> Result<Option<u64>, RecoveryError> {
        for offset in [self.tail.last_end, self.tail.offset] {
            let mut header = [0; HEADER_BYTES];
            if offset + HEADER_BYTES as u64 > self.tail.segment_bytes {
                continue;
            }
            let read = self.source.read(self.tail.segment, offset, &mut header);
            read.map_err(|error| read_error(self.tail.segment, &error))?;
            if RecordHeader::claimed_lsn(&header) == Some(next) {
                return Ok(Some(offset));
            }
        }
        Ok(None)
    }

    /// Searches for valid records after the chain's end in every segment: a misdirected write may
    /// have led the chain into the next segment too early.
    ///
    /// No record can follow the seal of the last start, and none can be in a later segment while
    /// the current one has room. Such parts are only probed, unless that finds a record.
    fn scan_past_end(&mut self) -> Result<RecordsPastEnd, RecoveryError> {
        let tail = &self.tail;
        let first_probed = match self.source.last_start().is_some_and(|it| it <= tail.incarnation) {
            true if tail.sealed => tail.segment,
            _ if tail.offset + 2 * PROBED_BYTES <= tail.segment_bytes => tail.segment + 1,
            _ => u64::MAX,
        };
        match self.search_past_end(first_probed)? {
            found if found.records > 0 && first_probed <= self.tail.newest => {
                self.search_past_end(u64::MAX)
            }
            found => Ok(found),
        }
    }

    fn search_past_end(&mut self, first_probed: u64) -> Result<RecordsPastEnd, RecoveryError> {
        let mut past_end = RecordsPastEnd::default();
        let (last, last_crc) = (self.tail.last_lsn, self.tail.last_crc);
        for (index, &(number, size)) in self.segments.iter().enumerate() {
            let start = self.chain_ends.get(index).copied().unwrap_or(BLOCK_BYTES as u64);
            let end = if number < first_probed { size } else { size.min(start + PROBED_BYTES) };
            let segment = (number, end);
            walk_segment(self.source, &self.identity, segment, start, &mut |stored| {
                let header = stored.header;
                if header.lsn > last {
                    past_end.records += 1;
                    past_end.first.get_or_insert((segment.0, stored.offset));
                    past_end.durable = past_end.durable.max(header.durable);
                    let next = header.lsn.0 == last.0 + 1;
                    past_end.contradicts |=
                        next && header.durable == last && header.previous_crc != last_crc;
                }
                past_end.incarnation = past_end.incarnation.max(header.incarnation);
            })?;
        }
        Ok(past_end)
    }

    /// Locates the corrupt record for the operator, assuming that there is only one. `first` is the
    /// position of the next valid record.
    fn damaged_at(&mut self, first: (u64, u64)) -> Result<(u64, u64), RecoveryError> {
        let block = BLOCK_BYTES as u64;
        // The corrupt record starts the next segment, unless `first` does.
        if first.0 > self.tail.segment && first != (self.tail.segment + 1, block) {
            return Ok((self.tail.segment + 1, block));
        }
        // Records within a write are adjacent, and zeros follow the last.
        let (segment, last_end) = (self.tail.segment, self.tail.last_end);
        let mut rest = vec![0; (self.tail.offset - last_end) as usize];
        self.source.read(segment, last_end, &mut rest).map_err(|e| read_error(segment, &e))?;
        let has_data_after = rest.iter().any(|byte| *byte != 0);
        Ok((segment, if has_data_after { last_end } else { self.tail.offset }))
    }
}

#[cfg(test)]
mod tests;
