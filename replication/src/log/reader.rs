//! Reads a shard's entries from a live log, for a lagging follower. Sans-IO: the caller supplies
//! the bytes that the reader requests.
//!
//! Reading stops at a record that breaks the checksum chain. Overwritten entries are skipped: an
//! entry's term must match the group's current term for that index.

use faults::Fault;

use super::envelope::Decryptor;
use super::limits::BLOCK_BYTES;
use super::record::{HEADER_BYTES, NoRecord, RecordHeader};
use super::runs::LogPosition;
use super::segment::{LogIdentity, file_name};
use crate::cipher::Keyring;
use crate::group::Entry;
use crate::group::payload::from_record;
use crate::ids::{Index, Lsn, ShardId, Term};
use crate::release::resolve::{Content, PositionedRecord};

/// Why the log cannot be read. The follower gets a checkpoint instead.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Unreadable {
    pub file: String,
    pub offset: u64,
    pub why: &'static str,
}

impl std::fmt::Display for Unreadable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} at offset {}: {}", self.file, self.offset, self.why)
    }
}

impl std::error::Error for Unreadable {}

/// An entry of which the last fragment has not come.
struct Partial {
    term: Term,
    payload: Vec<u8>,
}

pub struct LogReader {
    checksum_start: u32,
    decryptor: Decryptor,
    shard: ShardId,
    /// The entry that comes next.
    next: Index,
    segment: u64,
    /// Where the next record may be: `buffer` begins there.
    offset: u64,
    /// Unparsed bytes of an incomplete record.
    buffer: Vec<u8>,
    /// The LSN and previous checksum that the next record must have.
    lsn: Lsn,
    previous_crc: Option<u32>,
    partial: Option<Partial>,
}

impl LogReader {
    /// Searches for entry `next` from `position` on.
    pub fn new(
        identity: LogIdentity,
        keyring: &Keyring,
        shard: ShardId,
        next: Index,
        position: LogPosition,
    ) -> LogReader {
        let LogPosition { segment, offset, lsn } = position;
        let (buffer, checksum_start) = (Vec::new(), identity.checksum_start());
        let (previous_crc, partial) = (None, None);
        LogReader {
            checksum_start,
            decryptor: Decryptor::new(identity, keyring),
            shard,
            next,
            segment,
            offset,
            buffer,
            lsn,
            previous_crc,
            partial,
        }
    }

    /// The index of the entry that comes next.
    pub fn next(&self) -> Index {
        self.next
    }

    /// Segment and offset of the next bytes to read.
    pub fn wants(&self) -> (u64, u64) {
        (self.segment, self.offset + self.buffer.len() as u64)
    }

    /// Moves to `segment` at the end of the current one.
    pub fn enter(&mut self, segment: u64) -> Result<(), Unreadable> {
        let (_, read) = self.wants();
        if self.offset.next_multiple_of(BLOCK_BYTES as u64) != read {
            return Err(self.error("the segment ends within a record"));
        }
        self.buffer.clear();
        self.segment = segment;
        self.offset = BLOCK_BYTES as u64;
        Ok(())
    }

    /// Consumes the requested bytes, in whole blocks, and returns consecutive entries. The segment
    /// has records at least up to `end`. `term_of` gives the group's term for an index.
    pub fn take(
        &mut self,
        bytes: &[u8],
        end: u64,
        term_of: impl Fn(Index) -> Option<Term>,
    ) -> Result<Vec<Entry>, Unreadable> {
        self.buffer.extend_from_slice(bytes);
        let buffer = std::mem::take(&mut self.buffer);
        let (mut used, mut entries) = (0, Vec::new());
        while used < buffer.len() {
            match RecordHeader::read(&buffer[used..], self.checksum_start) {
                Ok((header, payload, crc)) if self.continues_chain(&header) => {
                    self.handle_record(&header, payload, &term_of, &mut entries)?;
                    self.lsn.0 = header.lsn.0 + 1;
                    self.previous_crc = Some(crc);
                    used += HEADER_BYTES + payload.len();
                    self.offset += (HEADER_BYTES + payload.len()) as u64;
                }
                Err(NoRecord::NeedsBytes(needed)) if self.offset + needed as u64 <= end => break,
                // After a write's last record there are zeros up to the next block.
                _ => {
                    let block = self.offset.next_multiple_of(BLOCK_BYTES as u64);
                    if block == self.offset {
                        return Err(self.error("no log record found"));
                    }
                    used += (block - self.offset) as usize;
                    self.offset = block;
                }
            }
        }
        self.buffer.extend_from_slice(&buffer[used.min(buffer.len())..]);
        Ok(entries)
    }

    fn continues_chain(&self, header: &RecordHeader) -> bool {
        header.lsn == self.lsn && self.previous_crc.is_none_or(|crc| header.previous_crc == crc)
    }

    fn handle_record(
        &mut self,
        header: &RecordHeader,
        payload: &[u8],
        term_of: &impl Fn(Index) -> Option<Term>,
        entries: &mut Vec<Entry>,
    ) -> Result<(), Unreadable> {
        let RecordHeader { index, term, fragment, .. } = *header;
        if header.shard != self.shard || !header.kind.is_entry() {
            return Ok(());
        }
        if fragment.first {
            let is_current =
                term_of(index) == Some(term) || Fault::ReplacedEntriesRead.is_injected();
            self.partial =
                (index == self.next && is_current).then(|| Partial { term, payload: Vec::new() });
        }
        let Some(mut partial) = self.partial.take() else { return Ok(()) };
        if partial.term != term {
            return Err(self.error("the parts of an entry do not fit together"));
        }
        let Ok(payload) = self.decryptor.payload(header, payload) else {
            return Err(self.error("a record fails authentication"));
        };
        if !fragment.last {
            partial.payload.extend_from_slice(payload);
            self.partial = Some(partial);
            return Ok(());
        }
        let assembled: &[u8] = match partial.payload.is_empty() {
            true => payload,
            false => {
                partial.payload.extend_from_slice(payload);
                &partial.payload
            }
        };
        entries.push(decode_entry(header, assembled).map_err(|why| self.error(why))?);
        self.next = Index(index.0 + 1);
        Ok(())
    }

    fn error(&self, why: &'static str) -> Unreadable {
        Unreadable { file: file_name(self.segment), offset: self.offset, why }
    }
}

fn decode_entry(header: &RecordHeader, payload: &[u8]) -> Result<Entry, &'static str> {
    let RecordHeader { kind, incarnation, shard, index, term, decided, participants, .. } = *header;
    let content = Content::decode(kind, participants, (shard, index), payload);
    let content = content.map_err(|_| "an entry is malformed")?;
    let record = PositionedRecord { incarnation, shard, index, term, decided, content };
    from_record(&record).ok_or("a record is not an entry")
}

#[cfg(test)]
mod tests;
