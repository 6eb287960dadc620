//! The writer of a core's log: the next writes, and the durable position. Lives on the core; no I/O
//! of its own.
//!
//! Each event loop turn appends entries, then polls for I/O. A buffer waits while the allowed
//! number of writes is in flight, and takes more entries meanwhile: group commit.
//!
//! - `batches`: records enter buffers.
//! - `shortage`: a disk without space. `retention`: releasing segments. `reading`: reads of the
//!   live log. `operation`: I/O requests. `planned`: long entries. `sharing`: the journal.
//! - `damage`: leaving segments whose files are damaged.

use std::collections::{BTreeMap, VecDeque};

use faults::Fault;
pub use operation::{LogFailed, LogOperation, Shortage};
use planned::Planned;
pub use reading::{FollowerRetention, Readable};
use shortage::ShortageState;

use super::buffer::BlockBuffer;
pub use super::entries::EntryRef;
pub(crate) use super::entries::GroupEntryRef;
use super::entries::RecordMeta;
use super::envelope::Encryptor;
use super::journal::RecordRange;
use super::limits::{
    BLOCK_BYTES, NEXT_WRITE_PART, PAYLOAD_BYTES_MAX, SEGMENT_BYTES_MIN, SMALL_WRITE_BYTES,
    SPARE_BUFFERS_MAX, WRITE_BUFFER_BYTES, WRITES_IN_FLIGHT_DEFAULT,
};
use super::record::RecordKind;
use super::recovery::Tail;
use super::runs::{LogPosition, SparseIndex};
use super::segment::{LogIdentity, SegmentHeader};
use super::uses::SegmentUse;
use crate::buggify::{Point, takes_rare_path};
use crate::cipher::Keyring;
use crate::group::{Members, Vote};
use crate::ids::{Incarnation, Index, Lsn, ShardId, Term};

mod batches;
mod damage;
mod operation;
mod planned;
mod reading;
mod retention;
mod sharing;
mod shortage;

struct InFlight {
    id: u64,
    segment: u64,
    offset: u64,
    /// Record bytes, without padding.
    bytes: usize,
    last_lsn: Lsn,
    done: bool,
    /// The write failed for lack of space, and has not succeeded since.
    is_out_of_space: bool,
}

/// One index per shard.
type Indexes = Vec<(ShardId, Index)>;

struct Batch {
    buffer: BlockBuffer,
    first_lsn: Lsn,
    last_lsn: Lsn,
    /// By shard: the highest index in this batch.
    max_indexes: Indexes,
    /// By shard: the lowest index that starts in this batch.
    min_indexes: Indexes,
    /// The prefix that the journal has, and the first record after it.
    journaled_bytes: usize,
    first_unsent: Lsn,
    /// The buffer's capacity, or what is left of the segment once the batch's place is fixed.
    bytes_max: usize,
}

impl Batch {
    fn room(&self) -> usize {
        self.bytes_max - self.buffer.len()
    }
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum NextSegment {
    NotRequested,
    Requested,
    Ready,
    /// Preparation lacked a resource, and waits for `retry`.
    AwaitingRetry,
    /// Deferred to save space, until `retry` or until deletions need the segment.
    Deferred,
}

pub struct LogWriter {
    identity: LogIdentity,
    encryptor: Encryptor,
    /// Size of segments to be made.
    segment_bytes: u64,
    /// Size of the segment being written, which another start may have made.
    current_segment_bytes: u64,
    incarnation: Incarnation,
    appended: Lsn,
    durable: Lsn,
    /// As `durable`, without the journal.
    written: Lsn,
    /// Records in the journal that wait for earlier ones to be durable, ascending.
    journaled: VecDeque<RecordRange>,
    previous_crc: u32,
    segment: u64,
    /// Where the next write goes; 0 while there is no segment yet.
    offset: u64,
    next_segment: NextSegment,
    shortage: ShortageState,
    /// Segments with records that may still be needed, ascending; the last one is being written.
    segments: VecDeque<SegmentUse>,
    /// Index of the entries in those segments.
    sparse_index: SparseIndex,
    /// The first segment that is being read.
    pinned_segment: Option<u64>,
    /// Released segments (number and size, ascending), and the release record that must be durable
    /// before they are removed or recycled.
    obsolete: VecDeque<(u64, u64)>,
    release_lsn: Lsn,
    /// By shard: the last index in released segments.
    released: Vec<(ShardId, Index)>,
    /// Each group's vote, rewritten before segments are released.
    votes: BTreeMap<ShardId, Vote>,
    /// A segment removal is in flight.
    removing: bool,
    /// The newest segment whose file is damaged, until that file is removed.
    damaged_through: Option<u64>,
    /// Batches that wait, oldest first; the last one still takes entries.
    waiting: VecDeque<Batch>,
    /// Records queued after `waiting`, not yet in a buffer.
    planned: VecDeque<Planned>,
    /// Bytes in `waiting` and `planned`.
    waiting_bytes: usize,
    /// Bytes of the long entry at the front of `planned`, exempt from backpressure.
    exempt_bytes: usize,
    in_flight: VecDeque<InFlight>,
    writes_in_flight_max: usize,
    holds_small_writes: bool,
    payload_bytes_max: usize,
    last_write_id: u64,
    written_bytes: u64,
    payload_bytes: u64,
    spare_buffers: Vec<BlockBuffer>,
    /// Scratch buffer for encoding a transaction.
    transaction_buffer: Vec<u8>,
    spare_indexes: Vec<(Indexes, Indexes)>,
    failed: Option<LogFailed>,
    sealed: Option<Lsn>,
}

impl LogWriter {
    /// Continues after the recovered `tail`. `incarnation`, the number of this process start, must
    /// exceed all in the directory.
    pub fn new(
        identity: LogIdentity,
        keyring: &Keyring,
        segment_bytes: u64,
        tail: Tail,
        incarnation: Incarnation,
    ) -> LogWriter {
        assert!(segment_bytes >= SEGMENT_BYTES_MIN && segment_bytes.is_multiple_of(4096));
        assert!(incarnation > tail.incarnation, "an incarnation is never used twice");
        LogWriter {
            identity,
            encryptor: Encryptor::new(identity, keyring),
            segment_bytes,
            current_segment_bytes: tail.segment_bytes,
            incarnation,
            appended: tail.last_lsn,
            durable: tail.last_lsn,
            written: tail.last_lsn,
            journaled: VecDeque::new(),
            previous_crc: tail.last_crc,
            segment: tail.segment,
            offset: tail.offset,
            next_segment: NextSegment::NotRequested,
            shortage: ShortageState::default(),
            segments: tail.uses.into(),
            sparse_index: tail.runs,
            pinned_segment: None,
            obsolete: VecDeque::new(),
            release_lsn: Lsn(0),
            released: tail.released,
            votes: tail.votes,
            removing: false,
            damaged_through: None,
            waiting: VecDeque::new(),
            planned: VecDeque::new(),
            waiting_bytes: 0,
            exempt_bytes: 0,
            in_flight: VecDeque::new(),
            writes_in_flight_max: WRITES_IN_FLIGHT_DEFAULT,
            holds_small_writes: false,
            payload_bytes_max: PAYLOAD_BYTES_MAX,
            last_write_id: 0,
            written_bytes: 0,
            payload_bytes: 0,
            spare_buffers: Vec::new(),
            transaction_buffer: Vec::new(),
            spare_indexes: Vec::new(),
            failed: None,
            sealed: None,
        }
    }

    pub fn set_writes_in_flight_max(&mut self, count: usize) {
        assert!(count > 0);
        self.writes_in_flight_max = count;
    }

    /// While set, entries accumulate until they make a large write.
    pub fn hold_small_writes(&mut self, holds: bool) {
        self.holds_small_writes = holds;
    }

    /// Stops rewriting the votes of shards that another core now owns.
    pub fn keep_votes_of(&mut self, is_owned: impl Fn(ShardId) -> bool) {
        self.votes.retain(|shard, _| is_owned(*shard));
    }

    /// Returns the vote of a shard that passes to another core, and stops rewriting it.
    pub fn take_vote(&mut self, shard: ShardId) -> Option<Vote> {
        self.votes.remove(&shard)
    }

    /// Gives all further records a later incarnation, which begins with the votes as a start does.
    pub fn begin_incarnation(&mut self, incarnation: Incarnation) {
        assert!(incarnation > self.incarnation, "an incarnation is never used twice");
        self.incarnation = incarnation;
        self.rewrite_votes();
    }

    fn rewrite_votes(&mut self) {
        for (shard, vote) in self.votes.clone() {
            self.append_vote(shard, vote);
        }
    }

    /// Lowers the payload limit below that of recovery.
    pub fn set_payload_bytes_max(&mut self, bytes: usize) {
        assert!(bytes <= PAYLOAD_BYTES_MAX, "recovery must read what is written");
        self.payload_bytes_max = bytes;
    }

    /// The highest LSN assigned.
    pub fn appended(&self) -> Lsn {
        self.appended
    }

    /// Everything up to here is on stable storage.
    pub fn durable(&self) -> Lsn {
        self.durable
    }

    /// Bytes appended but not yet submitted. One long entry is exempt, so that it does not block
    /// clients that need no log.
    pub fn queued_bytes(&self) -> usize {
        self.waiting_bytes - self.exempt_bytes
    }

    /// The number of writes completed without a gap.
    pub fn ended_writes(&self) -> u64 {
        self.last_write_id - self.in_flight.len() as u64
    }

    /// Bytes submitted so far, including headers and padding.
    pub fn written_bytes(&self) -> u64 {
        self.written_bytes
    }

    /// Bytes of entries' payloads appended so far.
    pub fn payload_bytes(&self) -> u64 {
        self.payload_bytes
    }

    /// The segment that the next write goes to, if there is one.
    pub fn current_segment(&self) -> Option<u64> {
        (self.offset > 0).then_some(self.segment)
    }

    /// Appends an entry; it is durable once [`LogWriter::durable`] has reached the result.
    ///
    /// # Panics
    /// If the entry is too long for recovery to read back, so that it is never acknowledged.
    pub fn append(&mut self, entry: EntryRef<'_>) -> Lsn {
        let mut prefix = std::mem::take(&mut self.transaction_buffer);
        prefix.clear();
        let meta = self.begin_entry(&entry, 0, &mut prefix);
        let lsn = self.append_record(meta, [&prefix, entry.payload]);
        self.transaction_buffer = prefix;
        lsn
    }

    /// Checks and counts an entry with `extra` bytes after its payload. Encodes its transaction.
    #[inline]
    fn begin_entry(
        &mut self,
        entry: &EntryRef<'_>,
        extra: usize,
        prefix: &mut Vec<u8>,
    ) -> RecordMeta {
        if let Some(transaction) = entry.transaction {
            transaction.encode(prefix);
        }
        let (len, max) = (prefix.len() + entry.payload.len() + extra, self.payload_bytes_max);
        assert!(len <= max, "an entry of {len} bytes, of which the log takes {max}");
        self.payload_bytes += (entry.payload.len() + extra) as u64;
        entry.meta()
    }

    /// Appends this node's term and vote in a shard's group.
    pub fn append_vote(&mut self, shard: ShardId, vote: Vote) -> Lsn {
        self.votes.insert(shard, vote);
        let (kind, term) = (RecordKind::Vote, vote.term);
        let meta = RecordMeta { shard, term, ..RecordMeta::without_shard(kind) };
        let voted_for = vote.voted_for.map_or(0, |node| node.0);
        self.append_record(meta, [&[], &voted_for.to_le_bytes()])
    }

    /// Appends a Raft entry. An existing index replaces that entry and all later ones.
    pub fn append_group_entry(&mut self, entry: GroupEntryRef<'_>) -> Lsn {
        self.payload_bytes += entry.payload.len() as u64;
        self.append_record(entry.meta(), [&[], entry.payload])
    }

    /// Appends a group's membership as of an index. If `installed`, a checkpoint at that index
    /// supersedes all earlier records of the shard.
    pub fn append_members(
        &mut self,
        shard: ShardId,
        (term, index): (Term, Index),
        members: &Members,
        installed: bool,
    ) -> Lsn {
        let kind = if installed { RecordKind::Base } else { RecordKind::Members };
        let meta = RecordMeta { shard, term, index, ..RecordMeta::without_shard(kind) };
        let mut payload = Vec::new();
        members.encode(&mut payload);
        let first = Lsn(self.appended.0 + 1);
        self.sparse_index.resume.memberships.push((shard, index, first));
        self.append_record(meta, [&[], &payload])
    }

    /// Appends a void, which permanently cancels a shard's entries from `from` on. `index` is the
    /// next unused index.
    pub fn append_void(&mut self, shard: ShardId, term: Term, index: Index, from: Index) -> Lsn {
        assert!(from.0 > 0 && from < index);
        let decided = Index(from.0 - 1);
        let kind = RecordKind::Void;
        let meta = RecordMeta { kind, shard, term, index, decided, participants: 0 };
        self.append_record(meta, [&[], &from.0.to_le_bytes()])
    }

    /// Appends the record of an orderly stop once everything else is durable. True when the seal
    /// itself is durable: nothing is left to do.
    pub fn seal(&mut self) -> bool {
        match self.sealed {
            Some(lsn) => self.written >= lsn,
            None if self.written < self.appended => false,
            None => {
                let meta = RecordMeta::without_shard(RecordKind::Seal);
                self.sealed = Some(self.append_record(meta, [&[], &[]]));
                false
            }
        }
    }

    /// The next thing to do now, if any; call until `None`.
    #[inline]
    pub fn poll_operation(&mut self) -> Option<LogOperation> {
        if self.failed.is_some() {
            return None;
        }
        if !self.planned.is_empty() {
            self.write_planned();
        }
        if self.damaged_through.is_some() {
            self.leave_damage();
        }
        if let Some(operation) = self.poll_segment().or_else(|| self.poll_removal()) {
            return Some(operation);
        }
        if self.has_unwritten() {
            return self.poll_unwritten();
        }
        if self.in_flight.len() >= self.writes_in_flight_max || self.offset == 0 {
            return None;
        }
        self.poll_write(self.waiting.front()?.buffer.len())
    }

    /// The write of the first waiting batch, which has `bytes`, if that is due.
    #[inline(never)]
    fn poll_write(&mut self, bytes: usize) -> Option<LogOperation> {
        let is_worthwhile =
            self.in_flight.back().is_none_or(|last| bytes >= last.bytes / NEXT_WRITE_PART);
        let is_worthwhile =
            is_worthwhile && !(self.holds_small_writes && self.waiting_bytes < SMALL_WRITE_BYTES);
        // While records are planned, the first batch cannot grow.
        let is_worthwhile = is_worthwhile || !self.planned.is_empty();
        let len = bytes.next_multiple_of(BLOCK_BYTES) as u64;
        let waits = !self.in_flight.is_empty() && takes_rare_path(Point::LogWriteWaits);
        if len == 0 || !is_worthwhile || waits {
            return None;
        }
        let may_move = self.next_segment == NextSegment::Ready && self.journaled_bytes() == 0;
        if self.offset + len > self.current_segment_bytes
            || may_move && (self.must_move_on() || takes_rare_path(Point::LogSegmentShort))
        {
            if self.next_segment != NextSegment::Ready {
                return None;
            }
            self.segment += 1;
            self.current_segment_bytes = self.segment_bytes;
            self.offset = BLOCK_BYTES as u64;
            self.next_segment = NextSegment::NotRequested;
        }
        let Batch { mut buffer, first_lsn, last_lsn, max_indexes, min_indexes, .. } =
            self.waiting.pop_front()?;
        let (segment, offset) = (self.segment, self.offset);
        let position = LogPosition { segment, offset, lsn: first_lsn };
        self.sparse_index.note(position, offset + len, &min_indexes);
        self.record_segment_use(position, buffer.bytes(), &max_indexes);
        if self.spare_indexes.len() < SPARE_BUFFERS_MAX {
            self.spare_indexes.push((max_indexes, min_indexes));
        }
        self.waiting_bytes -= bytes;
        buffer.pad();
        self.offset += len;
        self.written_bytes += len;
        self.last_write_id += 1;
        let id = self.last_write_id;
        self.in_flight.push_back(InFlight {
            id,
            segment,
            offset,
            bytes,
            last_lsn,
            done: false,
            is_out_of_space: false,
        });
        Some(LogOperation::Write { id, segment, offset, buffer })
    }

    /// The first segment is asked for at once, the next one when half of this one is used or the
    /// batch that is next does not fit into it.
    #[inline]
    fn poll_segment(&mut self) -> Option<LogOperation> {
        let next_len = self.waiting.front().map_or(0, |batch| batch.buffer.capacity() as u64);
        let due = self.offset == 0
            || self.offset >= self.current_segment_bytes / 2
            || self.offset + next_len > self.current_segment_bytes
            || takes_rare_path(Point::LogSegmentEarly)
            || self.must_move_on()
            || self.shortage.awaits_segment();
        let should_request =
            due && self.next_segment == NextSegment::NotRequested || self.needs_reserve();
        if should_request { self.request_segment() } else { None }
    }

    #[cold]
    fn request_segment(&mut self) -> Option<LogOperation> {
        let (number, size_bytes) = (self.segment + 1, self.segment_bytes);
        // Recycle only the oldest segment, so that the numbers have no gap.
        let can_recycle = !self.removing && self.durable >= self.release_lsn;
        let oldest = self.recyclable_segment();
        let recycle = oldest.filter(|_| can_recycle);
        if recycle.is_some() {
            self.obsolete.pop_front();
            self.end_reserve();
        } else if oldest.is_some() && self.awaits_release() || self.defer_segment() {
            return None;
        }
        let header = SegmentHeader { identity: self.identity, number, size_bytes }.encode();
        self.next_segment = NextSegment::Requested;
        let within_bytes = self.zero_fill_window_bytes();
        Some(LogOperation::PrepareSegment { number, header, size_bytes, recycle, within_bytes })
    }

    /// Pacing for zero-filling: three quarters of the bytes that surely fit in this segment. 0 (no
    /// pacing) after a shortage, since writes may be refused until the next segment is ready.
    fn zero_fill_window_bytes(&self) -> u64 {
        let remaining = self.current_segment_bytes.saturating_sub(self.offset);
        match self.offset {
            0 => 0,
            _ if self.shortage.is_urgent() || self.must_move_on() => 0,
            _ => remaining.saturating_sub(WRITE_BUFFER_BYTES as u64) / 4 * 3,
        }
    }

    /// Completes a write and returns the durable LSN. Writes may complete in any order, but become
    /// durable in submission order.
    pub fn on_write_done(
        &mut self,
        id: u64,
        mut buffer: BlockBuffer,
        result: Result<(), i32>,
    ) -> Result<Lsn, LogFailed> {
        let write = self.in_flight.iter_mut().find(|write| write.id == id);
        let write = write.expect("a write completes once");
        let is_out_of_space = Shortage::from_result(result) == Some(Shortage::Space);
        let result = if is_out_of_space && Fault::UnwrittenForgotten.is_injected() {
            Ok(())
        } else {
            result
        };
        self.shortage.on_write_result(&mut write.is_out_of_space, result);
        if write.is_out_of_space && self.failed.is_none() {
            self.shortage.queue_retry(id, buffer);
            return Ok(self.durable);
        }
        write.done = true;
        if let Err(errno) = result
            && !Fault::FailedWriteTaken.is_injected()
        {
            let (segment, offset) = (write.segment, write.offset);
            self.failed.get_or_insert(LogFailed::Write { segment, offset, errno });
        }
        buffer.clear();
        if self.spare_buffers.len() < SPARE_BUFFERS_MAX {
            self.spare_buffers.push(buffer);
        }
        if let Some(failed) = &self.failed {
            return Err(failed.clone());
        }
        let was_durable = self.durable;
        if Fault::DurableOutOfOrder.is_injected() {
            let ended = self.in_flight.iter().filter(|write| write.done);
            self.durable = ended.map(|write| write.last_lsn).max().unwrap_or(self.durable);
        }
        while let Some(write) = self.in_flight.front().filter(|write| write.done) {
            self.written = write.last_lsn;
            self.in_flight.pop_front();
        }
        // Only the journal makes records durable that the log has not written.
        crate::invariant!(
            self.durable <= was_durable.max(self.written),
            "the log is durable up to {:?}, but written only up to {:?}",
            self.durable,
            self.written
        );
        self.advance_durable();
        Ok(self.durable)
    }

    /// A segment is ready, or could not be made. A full disk is no failure, nor is a lack of
    /// descriptors: see `shortage`.
    pub fn on_segment_ready(
        &mut self,
        number: u64,
        result: Result<(), i32>,
    ) -> Result<Lsn, LogFailed> {
        debug_assert_eq!(number, self.segment + 1);
        let shortage = self.shortage.on_segment_result(result);
        match result {
            Ok(()) if self.offset == 0 => {
                self.segment = number;
                self.current_segment_bytes = self.segment_bytes;
                self.offset = BLOCK_BYTES as u64;
                self.next_segment = NextSegment::NotRequested;
            }
            Ok(()) => self.next_segment = NextSegment::Ready,
            Err(_) if shortage.is_some() => self.next_segment = NextSegment::AwaitingRetry,
            Err(errno) => {
                self.failed.get_or_insert(LogFailed::PrepareSegment { number, errno });
            }
        }
        match &self.failed {
            Some(failed) => Err(failed.clone()),
            None => Ok(self.durable),
        }
    }
}

#[cfg(test)]
mod tests;
