//! The node's journal: one file in which the cores share a write (ADR 85). It holds pieces, each a
//! copy of bytes that a core will write to its own log later. `FORMAT.md` has the layout.
//!
//! Invariant: a piece equals the bytes of its place in the log, so replaying it is always harmless.
//! A write is overwritten only after a durable write has said that the logs have its pieces.

use faults::Fault;

use std::collections::{BTreeSet, VecDeque};

use super::buffer::BlockBuffer;
use super::limits::{BLOCK_BYTES, JOURNAL_WRITE_PARTS};
use super::segment::field;
use crate::ids::Lsn;

/// The journal is this segment of core 0. Releases that do not know it refuse its format version.
pub const JOURNAL_SEGMENT: u64 = 0;

const MAGIC: &[u8; 8] = b"QUORSEG1";
const FORMAT_VERSION: u32 = 4;
const WRITE_MAGIC: &[u8; 4] = b"QJNL";
const WRITE_HEADER_BYTES: usize = 36;
const PIECE_HEADER_BYTES: usize = 22;

/// The file's first block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct JournalHeader {
    pub cluster: u128,
    pub node: u64,
    pub size_bytes: u64,
    /// Random, so that neither client data nor another journal's write passes for a write.
    pub nonce: u64,
}

/// Whole records of a core's log, and their place in it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Piece<'a> {
    pub core: u16,
    pub segment: u64,
    pub offset: u64,
    pub bytes: &'a [u8],
}

/// Consecutive records of a core's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct RecordRange {
    pub core: u16,
    pub first: Lsn,
    pub last: Lsn,
}

/// The valid parts of a journal file.
pub struct JournalContents<'a> {
    pub header: JournalHeader,
    pub pieces: Vec<Piece<'a>>,
    /// An acknowledged write is corrupt, and the logs may lack its records.
    pub is_damaged: bool,
}

/// Collects pieces into writes, and tracks which part of the file may be reused.
pub(super) struct JournalWriter {
    header: JournalHeader,
    open: BlockBuffer,
    open_ranges: Vec<RecordRange>,
    spare_buffers: Vec<BlockBuffer>,
    /// Counts the bytes of all passes over the file.
    position: u64,
    next_number: u64,
    /// The writes that are in flight, or have pieces that a log lacks. Oldest first.
    needed: VecDeque<Write>,
    /// All writes up to this one have completed.
    durable_number: u64,
    /// By core: the last record in its own log.
    written: Vec<Lsn>,
}

struct Write {
    number: u64,
    position: u64,
    ranges: Vec<RecordRange>,
    is_done: bool,
}

impl JournalHeader {
    pub fn new(cluster: u128, node: u64, size_bytes: u64, nonce: u64) -> JournalHeader {
        JournalHeader { cluster, node, size_bytes, nonce }
    }

    pub fn encode(&self) -> Vec<u8> {
        let mut block = [&MAGIC[..], &FORMAT_VERSION.to_le_bytes(), &[0; 4]].concat();
        block.extend(self.cluster.to_le_bytes());
        let numbers = [self.node, JOURNAL_SEGMENT, self.size_bytes, self.nonce];
        block.extend(numbers.map(u64::to_le_bytes).as_flattened());
        block.extend(crc32c::crc32c(&block).to_le_bytes());
        block.resize(BLOCK_BYTES, 0);
        block
    }

    fn decode(file: &[u8]) -> Option<JournalHeader> {
        let block = file.get(..BLOCK_BYTES)?;
        let [node, size_bytes, nonce] = [32, 48, 56].map(|at| u64::from_le_bytes(field(block, at)));
        let header =
            JournalHeader::new(u128::from_le_bytes(field(block, 16)), node, size_bytes, nonce);
        (header.encode()[..68] == block[..68]).then_some(header)
    }

    fn checksum(&self, write: &[u8]) -> u32 {
        crc32c::crc32c_append(crc32c::crc32c(&self.nonce.to_le_bytes()), &write[8..])
    }
}

/// Reads a whole journal file. `None` if its header is corrupt or of another format.
pub fn read_journal(file: &[u8]) -> Option<JournalContents<'_>> {
    let header = JournalHeader::decode(file)?;
    let mut pieces = Vec::new();
    let mut numbers = BTreeSet::new();
    let mut newest = [0, 0, 1];
    for offset in (BLOCK_BYTES..file.len()).step_by(BLOCK_BYTES) {
        let Some(write) = write_at(&header, &file[offset..]) else { continue };
        let [number, durable, needed] = [12, 20, 28].map(|at| u64::from_le_bytes(field(write, at)));
        numbers.insert(number);
        newest = newest.max([number, durable, needed]);
        let mut rest = &write[WRITE_HEADER_BYTES..];
        pieces.extend(std::iter::from_fn(|| take_piece(&mut rest)));
    }
    let [_, durable, needed] = newest;
    let is_damaged = file.len() as u64 != header.size_bytes
        || (needed..=durable).any(|number| !numbers.contains(&number));
    Some(JournalContents { header, pieces, is_damaged })
}

fn write_at<'a>(header: &JournalHeader, bytes: &'a [u8]) -> Option<&'a [u8]> {
    let start = bytes.get(..WRITE_HEADER_BYTES).filter(|it| it.starts_with(WRITE_MAGIC))?;
    let [checksum, len] = [4, 8].map(|at| u32::from_le_bytes(field(start, at)));
    let write = bytes.get(..len as usize).filter(|it| it.len() >= WRITE_HEADER_BYTES)?;
    (header.checksum(write) == checksum || Fault::JournalUnchecked.is_injected()).then_some(write)
}

fn take_piece<'a>(rest: &mut &'a [u8]) -> Option<Piece<'a>> {
    let head = rest.split_off(..PIECE_HEADER_BYTES)?;
    let [segment, offset] = [2, 10].map(|at| u64::from_le_bytes(field(head, at)));
    let bytes = rest.split_off(..u32::from_le_bytes(field(head, 18)) as usize)?;
    Some(Piece { core: u16::from_le_bytes(field(head, 0)), segment, offset, bytes })
}

impl JournalWriter {
    pub(super) fn new(header: JournalHeader, cores: usize) -> JournalWriter {
        let write_bytes = (header.size_bytes / JOURNAL_WRITE_PARTS) as usize;
        assert!(write_bytes >= BLOCK_BYTES && write_bytes.is_multiple_of(BLOCK_BYTES));
        JournalWriter {
            header,
            open: BlockBuffer::with_capacity(write_bytes),
            open_ranges: Vec::new(),
            spare_buffers: Vec::new(),
            position: 0,
            next_number: 1,
            needed: VecDeque::new(),
            durable_number: 0,
            written: vec![Lsn(0); cores],
        }
    }

    /// The size of the next write, without padding. 0 if it has no piece.
    pub(crate) fn open_bytes(&self) -> usize {
        self.open.len()
    }

    /// The writes after the last one up to which all have completed.
    pub(crate) fn writes_in_flight(&self) -> u64 {
        self.next_number - 1 - self.durable_number
    }

    /// Adds a piece to the next write. False if that write or the file has no room.
    pub(super) fn offer(&mut self, piece: Piece<'_>, range: RecordRange) -> bool {
        // The other half takes the writes that follow before one of them is durable.
        let oldest = self.needed.front().map_or(self.position, |write| write.position);
        let is_file_full = self.position - oldest > self.header.size_bytes / 2
            && !Fault::JournalOverwritten.is_injected();
        let bytes = WRITE_HEADER_BYTES + PIECE_HEADER_BYTES + piece.bytes.len();
        if is_file_full || bytes > self.open.room() {
            return false;
        }
        if self.open.is_empty() {
            self.open.extend(&[0; WRITE_HEADER_BYTES]);
        }
        self.open.extend(&piece.core.to_le_bytes());
        self.open.extend([piece.segment, piece.offset].map(u64::to_le_bytes).as_flattened());
        self.open.extend(&(piece.bytes.len() as u32).to_le_bytes());
        self.open.extend(piece.bytes);
        let is_before =
            |it: &&mut RecordRange| (it.core, it.last.0 + 1) == (range.core, range.first.0);
        match self.open_ranges.iter_mut().rfind(is_before) {
            Some(before) => before.last = range.last,
            None => self.open_ranges.push(range),
        }
        true
    }

    /// Closes the next write. Returns its number, its offset in the file and its bytes.
    pub(crate) fn take_write(&mut self) -> (u64, u64, BlockBuffer) {
        let next = self.spare_buffers.pop();
        let next = next.unwrap_or_else(|| BlockBuffer::with_capacity(self.open.capacity()));
        let (mut buffer, number) = (std::mem::replace(&mut self.open, next), self.next_number);
        let needed = self.needed.front().map_or(number, |write| write.number);
        let (len, bytes) = (buffer.len() as u32, buffer.bytes_mut());
        bytes[..4].copy_from_slice(WRITE_MAGIC);
        bytes[8..12].copy_from_slice(&len.to_le_bytes());
        let numbers = [number, self.durable_number, needed].map(u64::to_le_bytes);
        bytes[12..WRITE_HEADER_BYTES].copy_from_slice(numbers.as_flattened());
        let checksum = self.header.checksum(bytes);
        bytes[4..8].copy_from_slice(&checksum.to_le_bytes());
        buffer.pad();

        let (ring_bytes, len) = (self.header.size_bytes - BLOCK_BYTES as u64, buffer.len() as u64);
        if self.position % ring_bytes + len > ring_bytes {
            self.position = self.position.next_multiple_of(ring_bytes);
        }
        let (position, ranges) = (self.position, std::mem::take(&mut self.open_ranges));
        self.needed.push_back(Write { number, position, ranges, is_done: false });
        self.position = position + len;
        self.next_number = number + 1;
        (number, BLOCK_BYTES as u64 + position % ring_bytes, buffer)
    }

    /// Records a successful write, and adds its records to `durable`.
    pub(super) fn on_write_done(
        &mut self,
        number: u64,
        mut buffer: BlockBuffer,
        durable: &mut Vec<RecordRange>,
    ) {
        buffer.clear();
        self.spare_buffers.push(buffer);
        let first_open = self.needed.len() - self.writes_in_flight() as usize;
        for write in self.needed.range_mut(first_open..) {
            if write.number == number {
                write.is_done = true;
                durable.extend(&write.ranges);
            }
            if write.is_done && write.number == self.durable_number + 1 {
                self.durable_number += 1;
            }
        }
        self.release_writes();
    }

    /// Records that a core's own log has its records up to `written`.
    pub(super) fn on_log_written(&mut self, core: u16, written: Lsn) {
        if std::mem::replace(&mut self.written[usize::from(core)], written) < written {
            self.release_writes();
        }
    }

    fn release_writes(&mut self) {
        let is_in_log = |it: &RecordRange| it.last <= self.written[usize::from(it.core)];
        let is_obsolete =
            |it: &Write| it.number <= self.durable_number && it.ranges.iter().all(is_in_log);
        while self.needed.front().is_some_and(is_obsolete) {
            self.needed.pop_front();
        }
    }
}

#[cfg(test)]
mod tests;
