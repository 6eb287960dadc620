//! Generates a log over several runs, each ending in a crash or a clean shutdown.

use engine::rng::Rng;
use replication::cipher::Keyring;
use replication::ids::{Incarnation, Index, Lsn, ShardId, Term};
use replication::log::limits::{BLOCK_BYTES, SEGMENT_BYTES_MIN};
use replication::log::record::{Fragment, HEADER_BYTES, RecordHeader, RecordKind};
use replication::log::writer::EntryRef;
use replication::log::{BlockBuffer, LogOperation, LogWriter, Tail};

use super::disk::{Disk, IDENTITY, recover_all};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Entry {
    pub shard: u16,
    pub index: u64,
    pub payload: Vec<u8>,
}

pub(super) type Entries = Vec<Entry>;

const SHARDS: u64 = 3;

struct Write {
    id: u64,
    segment: u64,
    offset: u64,
    buffer: BlockBuffer,
}

/// The entries that one run recovered and appended.
struct Timeline {
    entries: Entries,
    /// Number of acknowledged entries.
    acknowledged: usize,
    /// Number of entries that the last write records as durable.
    marked_durable: usize,
}

pub(super) struct History {
    pub disk: Disk,
    timelines: Vec<Timeline>,
    /// The files after each earlier run.
    earlier_disks: Vec<Disk>,
    /// Segment and range of this run's last completed write.
    last_write: (u64, std::ops::Range<usize>),
    writer: Option<Running>,
}

struct Running {
    writer: LogWriter,
    /// The highest LSN of each entry that this run appended.
    appended: Vec<Lsn>,
    in_flight: Vec<Write>,
    /// A segment that is being created.
    preparing: Option<(u64, Vec<u8>)>,
    indexes: [u64; SHARDS as usize],
}

impl History {
    pub(super) fn new() -> History {
        History {
            disk: Disk::default(),
            timelines: Vec::new(),
            earlier_disks: Vec::new(),
            last_write: (0, 0..0),
            writer: None,
        }
    }

    /// All entries that the last run recovered or appended, in order.
    pub(super) fn written(&self) -> &Entries {
        &self.last().entries
    }

    /// How many of them were acknowledged.
    pub(super) fn certain(&self) -> usize {
        self.last().acknowledged
    }

    /// Entries that survive any corruption that spares the last write, unless recovery fails.
    pub(crate) fn witnessed(&self) -> usize {
        self.last().marked_durable
    }

    pub(crate) fn timelines(&self) -> impl Iterator<Item = &Entries> {
        self.timelines.iter().map(|timeline| &timeline.entries)
    }

    pub(crate) fn last_write(&self) -> (u64, std::ops::Range<usize>) {
        self.last_write.clone()
    }

    /// The files after a random earlier run.
    pub(super) fn earlier(&self, rng: &mut Rng) -> Option<&Disk> {
        self.earlier_disks.get(rng.below(self.earlier_disks.len().max(1) as u64) as usize)
    }

    fn last(&self) -> &Timeline {
        self.timelines.last().expect("a history is looked at after its first run")
    }

    /// Recovers the log and appends for some turns.
    pub(super) fn run(&mut self, rng: &mut Rng) {
        self.earlier_disks.push(self.disk.clone());
        let found = recover_all(&mut self.disk);
        let (entries, tail) = found.expect("checked after the crash");
        let mut running = Running::new(segment_bytes(rng), &entries, tail);
        running.writer.set_writes_in_flight_max(1 + rng.below(3) as usize);
        let acknowledged = entries.len();
        self.timelines.push(Timeline { entries, acknowledged, marked_durable: 0 });
        self.last_write = (0, 0..0);
        self.writer = Some(running);
        for _ in 0..rng.below(40) {
            self.turn(rng);
        }
    }

    fn turn(&mut self, rng: &mut Rng) {
        let Some(running) = &mut self.writer else { return };
        for _ in 0..rng.below(4) {
            let shard = rng.below(SHARDS) as u16;
            let payload = payload(rng, &self.disk, running.writer.appended());
            let entry = running.append(shard, payload);
            self.timelines.last_mut().expect("a run began").entries.push(entry);
        }
        self.advance(rng, 3);
    }

    /// Issues operations and completes pending ones, skipping one in `skip_one_in`.
    fn advance(&mut self, rng: &mut Rng, skip_one_in: u64) {
        let Some(running) = &mut self.writer else { return };
        running.submit();
        if rng.below(skip_one_in) > 0
            && let Some((number, bytes)) = running.preparing.take()
        {
            self.disk.segments.insert(number, bytes);
            running.writer.on_segment_ready(number, Ok(())).expect("nothing failed");
            running.submit();
        }
        while !running.in_flight.is_empty() && rng.below(skip_one_in) > 0 {
            let index = rng.below(running.in_flight.len() as u64) as usize;
            let write = running.in_flight.remove(index);
            let bytes = write.buffer.bytes();
            let range = write.offset as usize..write.offset as usize + bytes.len();
            let segment = self.disk.segments.get_mut(&write.segment).expect("it is prepared");
            segment[range.clone()].copy_from_slice(bytes);
            if (write.segment, range.start) >= (self.last_write.0, self.last_write.1.start) {
                self.last_write = (write.segment, range);
            }
            running.writer.on_write_done(write.id, write.buffer, Ok(())).expect("nothing failed");
            running.submit();
        }
    }

    /// Ends the run with a clean shutdown or a power failure.
    pub(super) fn end(&mut self, rng: &mut Rng) {
        if rng.below(4) == 0 {
            self.seal(rng);
        }
        let Some(running) = self.writer.take() else { return };
        let durable = running.writer.durable();
        let recorded = self.recorded_durable_lsn();
        let timeline = self.timelines.last_mut().expect("a run began");
        let up_to = |lsn| running.appended.iter().filter(|appended| **appended <= lsn).count();
        timeline.marked_durable =
            recorded.map_or(0, |recorded| timeline.acknowledged + up_to(recorded));
        timeline.acknowledged += up_to(durable);
        for write in running.in_flight {
            let segment = self.disk.segments.get_mut(&write.segment).expect("it is prepared");
            let bytes = write.buffer.bytes();
            let target = &mut segment[write.offset as usize..][..bytes.len()];
            tear(rng, target, bytes);
        }
        if let Some((number, bytes)) = running.preparing
            && rng.below(2) == 0
        {
            // The segment was already renamed.
            self.disk.segments.insert(number, bytes);
        }
    }

    /// The highest durable LSN recorded in the last write.
    fn recorded_durable_lsn(&self) -> Option<Lsn> {
        let (segment, range) = &self.last_write;
        let bytes = self.disk.segments.get(segment)?.get(range.clone())?;
        let (mut offset, mut recorded) = (0, None);
        while let Ok((header, payload, _)) =
            RecordHeader::read(&bytes[offset..], IDENTITY.checksum_start())
        {
            recorded = recorded.max(Some(header.durable));
            offset += HEADER_BYTES + payload.len();
        }
        recorded
    }

    fn seal(&mut self, rng: &mut Rng) {
        loop {
            self.advance(rng, 8);
            let Some(running) = &mut self.writer else { return };
            if running.writer.seal() {
                return;
            }
        }
    }
}

impl Running {
    fn new(segment_bytes: u64, entries: &Entries, tail: Tail) -> Running {
        let mut indexes = [0; SHARDS as usize];
        for entry in entries {
            indexes[usize::from(entry.shard)] = entry.index;
        }
        let incarnation = Incarnation(tail.incarnation.0 + 1);
        let writer =
            LogWriter::new(IDENTITY, &Keyring::default(), segment_bytes, tail, incarnation);
        Running { writer, appended: Vec::new(), in_flight: Vec::new(), preparing: None, indexes }
    }

    fn append(&mut self, shard: u16, payload: Vec<u8>) -> Entry {
        let index = &mut self.indexes[usize::from(shard)];
        *index += 1;
        let lsn = self.writer.append(EntryRef {
            shard: ShardId(shard),
            term: Term(1),
            index: Index(*index),
            decided: Index(*index - 1),
            transaction: None,
            payload: &payload,
        });
        self.appended.push(lsn);
        Entry { shard, index: *index, payload }
    }

    fn submit(&mut self) {
        while let Some(operation) = self.writer.poll_operation() {
            match operation {
                LogOperation::Write { id, segment, offset, buffer } => {
                    self.in_flight.push(Write { id, segment, offset, buffer });
                }
                LogOperation::RemoveSegment { .. } => unreachable!("none is released here"),
                LogOperation::PrepareSegment { number, header, size_bytes, .. } => {
                    let mut bytes = header.bytes().to_vec();
                    bytes.resize(size_bytes as usize, 0);
                    self.preparing = Some((number, bytes));
                }
            }
        }
    }
}

/// Each run may use a different segment size.
fn segment_bytes(rng: &mut Rng) -> u64 {
    match rng.below(30) {
        0 => 2 << 20,
        1..=6 => 256 << 10,
        7..=10 => SEGMENT_BYTES_MIN + 8192,
        _ => SEGMENT_BYTES_MIN,
    }
}

/// Tears an in-flight write: each 512-byte sector is written entirely or not at all.
fn tear(rng: &mut Rng, target: &mut [u8], bytes: &[u8]) {
    const SECTOR_BYTES: usize = 512;
    let sectors = bytes.len() / SECTOR_BYTES;
    let boundary = rng.below(sectors as u64 + 1) as usize;
    let kind = rng.below(5);
    for sector in 0..sectors {
        let is_written = match kind {
            0 => false,
            1 => true,
            2 => sector < boundary,
            3 => sector >= boundary,
            _ => rng.below(4) > 0,
        };
        if is_written {
            let range = sector * SECTOR_BYTES..(sector + 1) * SECTOR_BYTES;
            target[range.clone()].copy_from_slice(&bytes[range]);
        }
    }
}

fn payload(rng: &mut Rng, disk: &Disk, appended: Lsn) -> Vec<u8> {
    let len = match rng.below(30) {
        0 => rng.below(200_000),
        1..=4 => rng.below(12_000),
        _ => rng.below(300),
    } as usize;
    match rng.below(10) {
        0 => forged(rng, len, appended),
        // Reuse bytes from the disk: records of this log and others.
        1 => match disk.segments.values().rfind(|segment| !segment.is_empty()) {
            Some(segment) => {
                let start = rng.below(segment.len() as u64) as usize / BLOCK_BYTES * BLOCK_BYTES;
                segment[start..segment.len().min(start + len)].to_vec()
            }
            None => Vec::new(),
        },
        _ => {
            let byte = rng.next_u64() as u8;
            vec![byte; len]
        }
    }
}

/// A payload forged to look like log records after a torn write, by a client that knows the format
/// but not the cluster id.
fn forged(rng: &mut Rng, len: usize, appended: Lsn) -> Vec<u8> {
    let header = RecordHeader {
        is_encrypted: false,
        kind: if rng.below(4) == 0 { RecordKind::Seal } else { RecordKind::Entry },
        fragment: Fragment::WHOLE,
        lsn: Lsn(appended.0 + rng.below(40)),
        incarnation: Incarnation(if rng.below(3) == 0 { u64::MAX } else { rng.below(6) }),
        durable: Lsn(if rng.below(2) == 0 { u64::MAX } else { appended.0 + rng.below(40) }),
        term: Term(1),
        index: Index(1),
        shard: ShardId(rng.below(SHARDS + 1) as u16),
        participants: 0,
        decided: Index(0),
        payload_len: 0,
        previous_crc: rng.next_u64() as u32,
    };
    let mut block = BlockBuffer::with_capacity(BLOCK_BYTES);
    header.write([&[], &[]], 0, &mut block);
    let mut record = block.bytes().to_vec();
    if rng.below(3) == 0 {
        // A record that declares a large length.
        record[52..56].copy_from_slice(&(rng.below(1 << 22) as u32).to_le_bytes());
    }
    record.iter().copied().cycle().take(len).collect()
}

/// Appends after a recovery. Returns the next recovery's actual and expected entries.
pub(super) fn go_on(rng: &mut Rng, disk: Disk, found: &Entries, tail: Tail) -> (Entries, Entries) {
    let mut history = History {
        disk,
        timelines: vec![Timeline { entries: found.clone(), acknowledged: 0, marked_durable: 0 }],
        last_write: (0, 0..0),
        earlier_disks: Vec::new(),
        writer: None,
    };
    history.writer = Some(Running::new(segment_bytes(rng), found, tail));
    for _ in 0..3 {
        history.turn(rng);
    }
    history.seal(rng);
    let again = recover_all(&mut history.disk);
    let (entries, _) = again.expect("what was written in good order is sound");
    (entries, history.written().clone())
}
