//! A simulated disk: the log segments as they would survive a power failure, the operations in
//! flight, and injected faults.

mod recycling;
mod space;

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard};

use base::directory::orders::{
    ArchiveStep, LogPieceOrder, LookUpOrder, PieceOrder, RebuildOrder, StorageOperation,
    VerifyOrder,
};
use base::machine::file_watch::FileWatch;
use base::machine::founding::Preparation;
use base::machine::large::LargeWork;
use engine::rng::Rng;
use replication::checkpoint::FileOperation;
use replication::ids::Lsn;
use replication::log::journal::JOURNAL_SEGMENT;
use replication::log::limits::BLOCK_BYTES;
use replication::log::record::HEADER_BYTES;
use replication::log::segment::SegmentHeader;
use replication::log::walk::walk_segment;
use replication::log::{BlockBuffer, LogOperation, SegmentSource};
use storage::newest::Newest;

pub(crate) use self::space::Available;
pub(crate) use self::space::small_capacity_bytes;
use super::files::Files;
use super::journal::Journal;
use crate::features::Feature;

/// The unit of atomic writes.
const SECTOR_BYTES: usize = 512;

/// The markers of the logs' ends. As on a real disk, they lag behind what the cores report.
#[derive(Clone, Debug, Default)]
pub struct Reach(Arc<Mutex<ReachState>>);

#[derive(Debug, Default)]
struct ReachState {
    /// Records by core.
    reported: BTreeMap<u16, u64>,
    recorded: BTreeMap<u16, u64>,
    recorded_ns: Option<u64>,
}

impl Reach {
    const INTERVAL_NS: u64 = 500_000_000;

    pub fn note(&self, core: u16, record: u64) {
        self.state().reported.insert(core, record);
    }

    pub(crate) fn record_if_due(&self, now_ns: u64) {
        let recorded_ns = *self.state().recorded_ns.get_or_insert(now_ns);
        if now_ns.abs_diff(recorded_ns) >= Reach::INTERVAL_NS {
            self.record();
            self.state().recorded_ns = Some(now_ns);
        }
    }

    pub(crate) fn record(&self) {
        let state = &mut *self.state();
        state.recorded.append(&mut state.reported);
    }

    fn state(&self) -> MutexGuard<'_, ReachState> {
        self.0.lock().expect("no thread but this one")
    }
}

/// One core's segments by number. Copies of a disk share a segment until one of them writes to it.
pub type Segments = BTreeMap<u64, Arc<Vec<u8>>>;

/// A storage operation in flight.
pub enum InFlight {
    Write {
        id: u64,
        segment: u64,
        offset: u64,
        buffer: BlockBuffer,
    },
    Prepare {
        number: u64,
        header: BlockBuffer,
        size_bytes: u64,
        recycle: Option<u64>,
        /// Zero-filling finishes once the core has written this many log bytes.
        paced_until_bytes: u64,
    },
    Remove {
        number: u64,
    },
    Checkpoint(FileOperation),
    /// Rebuilds a shard from the disk's state at completion.
    Rebuild(Box<RebuildOrder>),
    /// A piece of a checkpoint is read.
    ReadPiece(Box<PieceOrder>),
    /// A checkpoint of another node is read.
    Verify(Box<VerifyOrder>),
    /// A piece of the log is read.
    ReadLog(Box<LogPieceOrder>),
    /// A DNS lookup: not disk I/O, but also blocking work on a thread.
    LookUp(Box<LookUpOrder>),
    /// The mutex lets threads share an idle `Disk`.
    Large(Mutex<LargeWork>),
    Values(Mutex<Box<base::directory::values::ValueWork>>),
    Archive(Box<ArchiveStep>),
    Standby(Mutex<Box<base::directory::orders::StandbyStep>>),
    PrepareGrowth(Box<Preparation>),
}

#[derive(Default)]
pub struct Disk {
    pub available: Available,
    /// Logs, checkpoints and value files. `None` once they may have changed.
    known_used_bytes: Option<u64>,
    /// Without these, each start hashes keys differently.
    pub(crate) hash_seeds: Option<[u64; 4]>,
    /// As `node.toml` has them.
    pub(crate) splits: base::machine::online_split::SplitHistory,
    /// Encryption labels that the logs have used.
    pub labels: std::collections::HashSet<replication::cipher::Label>,
    /// By core.
    logs: Vec<Segments>,
    in_flight: BTreeMap<(u16, u64), InFlight>,
    last_operation: u64,
    /// Log bytes, by core.
    written_bytes: BTreeMap<u16, u64>,
    /// The segments and records that recovery must find.
    pub newest: Newest,
    /// The shards for which the last start found a vote.
    pub voted_shards: std::collections::BTreeSet<u16>,
    pub reach: Reach,
    /// Whether the next start gets a watch, through which it learns of damaged files.
    pub is_watched: bool,
    pub watch: Option<Arc<FileWatch>>,
    /// Checkpoints, and those that a start found damaged.
    pub files: Files,
    pub damaged: Vec<String>,
    pub(crate) journal: Journal,
    pub(crate) values: engine::tier::memory::MemoryVolume,
}

/// What became of an operation's data when the power was cut.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Damage {
    Lost,
    Kept,
    Prefix,
    SomeSectors,
}

impl Damage {
    pub const ALL: [Damage; 4] = [Damage::Lost, Damage::Kept, Damage::Prefix, Damage::SomeSectors];

    fn random(rng: &mut Rng) -> Damage {
        Damage::ALL[rng.below(4) as usize]
    }
}

#[derive(Debug)]
pub struct LostSegment {
    core: u16,
    number: u64,
    bytes: Arc<Vec<u8>>,
}

/// A bit of a core's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Bit {
    pub(crate) core: u16,
    pub(crate) segment: u64,
    pub(crate) at: usize,
}

impl Disk {
    pub fn log(&mut self, core: u16) -> &mut Segments {
        let index = usize::from(core);
        if self.logs.len() <= index {
            self.logs.resize_with(index + 1, Segments::new);
        }
        &mut self.logs[index]
    }

    /// Cores that ever had a log.
    pub(crate) fn log_count(&self) -> u16 {
        self.logs.len() as u16
    }

    /// The oldest segment of a core's log.
    pub fn first_segment(&self, core: u16) -> Option<u64> {
        self.logs.get(usize::from(core))?.keys().next().copied()
    }

    /// The segments and records that recovery must find, including reports since the last start.
    pub fn newest(&self) -> Newest {
        let mut newest = self.newest.clone();
        for (core, record) in &self.reach.state().recorded {
            newest.reached.retain(|(other, _)| other != core);
            newest.reached.push((*core, Lsn(*record)));
        }
        newest
    }

    /// Requires that no operation is in flight.
    pub fn copy(&self) -> Disk {
        assert!(self.in_flight.is_empty(), "a copy has no operations");
        self.snapshot()
    }

    /// The completed operations, with the journal replayed.
    fn snapshot(&self) -> Disk {
        let (mut logs, mut journal) = (self.logs.clone(), self.journal.clone());
        journal.replay(&mut logs);
        let (files, values) = (self.files.clone(), self.values.snapshot());
        Disk { logs, journal, values, newest: self.newest(), files, ..Disk::default() }
    }

    /// The disk after a power cut that loses all operations in flight.
    pub fn durable(&self) -> Disk {
        let mut disk = Disk { splits: self.splits.clone(), ..self.snapshot() };
        disk.files.cut_power(&mut Rng::new(1));
        disk
    }

    /// Starts an operation; it ends with [`Disk::finish`] under the number returned.
    pub fn start(&mut self, core: u16, operation: StorageOperation) -> u64 {
        self.last_operation += 1;
        let in_flight = match operation {
            StorageOperation::Log(LogOperation::Write { id, segment, offset, buffer }) => {
                match segment {
                    JOURNAL_SEGMENT => Feature::Journal.mark_active(),
                    _ => *self.written_bytes.entry(core).or_default() += buffer.len() as u64,
                }
                InFlight::Write { id, segment, offset, buffer }
            }
            StorageOperation::Log(LogOperation::PrepareSegment {
                number,
                header,
                size_bytes,
                recycle,
                within_bytes,
            }) => {
                let written = self.written_bytes.get(&core).copied().unwrap_or_default();
                // A recycled segment needs no zero-filling.
                let paced_until_bytes = if recycle.is_some() { 0 } else { written + within_bytes };
                InFlight::Prepare { number, header, size_bytes, recycle, paced_until_bytes }
            }
            StorageOperation::Log(LogOperation::RemoveSegment { number }) => {
                InFlight::Remove { number }
            }
            StorageOperation::Checkpoint(operation) => InFlight::Checkpoint(operation),
            StorageOperation::Rebuild(request) => InFlight::Rebuild(request),
            StorageOperation::ReadPiece(request) => InFlight::ReadPiece(request),
            StorageOperation::VerifyCheckpoint(request) => InFlight::Verify(request),
            StorageOperation::ReadLog(request) => InFlight::ReadLog(request),
            StorageOperation::HurrySegment | StorageOperation::RenewFolder => {
                unreachable!("no segment is hurried, and no folder is lost")
            }
            StorageOperation::Exchange(_) => unreachable!("no workload sends MIGRATE"),
            StorageOperation::Archive(step) => InFlight::Archive(step),
            StorageOperation::Standby(step) => InFlight::Standby(step.into()),
            StorageOperation::Rehearse(..) => unreachable!("no workload rehearses"),
            StorageOperation::Keys(_) | StorageOperation::InspectKeys(..) => {
                unreachable!("keys rotate without a command")
            }
            StorageOperation::RunLarge(work) => InFlight::Large(Mutex::new(work)),
            StorageOperation::Values(work) => InFlight::Values(work.into()),
            StorageOperation::LookUp(request) => InFlight::LookUp(request),
            StorageOperation::PrepareGrowth(request) => InFlight::PrepareGrowth(request),
        };
        self.in_flight.insert((core, self.last_operation), in_flight);
        self.last_operation
    }

    /// Operations started so far.
    pub fn operations(&self) -> u64 {
        self.last_operation
    }

    /// Completes an operation, making its data durable.
    pub fn finish(&mut self, core: u16, operation: u64) -> InFlight {
        let ended = self.in_flight.remove(&(core, operation)).expect("it ends once");
        self.known_used_bytes.take_if(|_| !matches!(ended, InFlight::Write { .. }));
        match &ended {
            InFlight::Write { segment, offset, buffer, .. } => {
                let bytes = buffer.bytes();
                self.segment_range_mut(core, *segment, *offset, bytes.len()).copy_from_slice(bytes);
            }
            InFlight::Prepare { number, header, size_bytes, recycle, .. } => {
                self.prepare(core, *number, header, *size_bytes, *recycle);
            }
            InFlight::Remove { number } => {
                self.log(core).remove(number);
            }
            InFlight::Checkpoint(operation) => self.files.finish(core, operation),
            InFlight::Rebuild(_)
            | InFlight::ReadPiece(_)
            | InFlight::Verify(_)
            | InFlight::ReadLog(_)
            | InFlight::PrepareGrowth(_)
            | InFlight::Archive(_)
            | InFlight::Standby(_)
            | InFlight::Large(_)
            | InFlight::Values(_)
            | InFlight::LookUp(_) => {}
        }
        ended
    }

    fn prepare(
        &mut self,
        core: u16,
        number: u64,
        header: &BlockBuffer,
        size_bytes: u64,
        recycle: Option<u64>,
    ) {
        let old = recycle.and_then(|old| self.log(core).remove(&old));
        let mut bytes = old.unwrap_or_else(|| Arc::new(vec![0; size_bytes as usize]));
        Arc::make_mut(&mut bytes)[..header.len()].copy_from_slice(header.bytes());
        self.log(core).insert(number, bytes);
        self.newest.segments.retain(|(other, _)| *other != core);
        self.newest.segments.push((core, number));
    }

    /// Deletes or empties a core's newest segment.
    pub(crate) fn lose_newest(&mut self, random: u64) -> Option<LostSegment> {
        let core = (random % self.logs.len().max(1) as u64) as u16;
        let log = self.logs.get_mut(usize::from(core))?;
        // A segment left by a power cut is still empty and unrecorded.
        let number = *log.last_key_value()?.0;
        if !self.newest.segments.contains(&(core, number)) {
            return None;
        }
        let bytes = log.remove(&number)?;
        if random.is_multiple_of(3) {
            self.log(core).insert(number, Arc::default());
        }
        Some(LostSegment { core, number, bytes })
    }

    pub(crate) fn bring_back(&mut self, LostSegment { core, number, bytes }: LostSegment) {
        self.log(core).insert(number, bytes);
    }

    #[cfg(test)]
    pub(crate) fn checkpoint_operation(&self, core: u16, operation: u64) -> Option<&FileOperation> {
        match self.in_flight.get(&(core, operation))? {
            InFlight::Checkpoint(operation) => Some(operation),
            _ => None,
        }
    }

    /// Fails an operation. Any part of its data may have been written.
    pub fn fail(&mut self, core: u16, operation: u64, rng: &mut Rng) -> InFlight {
        let ended = self.in_flight.remove(&(core, operation)).expect("it ends once");
        if let InFlight::Write { segment, offset, buffer, .. } = &ended {
            let damage = Damage::random(rng);
            self.tear_write(core, *segment, *offset, buffer.bytes(), damage, rng);
        }
        if let InFlight::Checkpoint(operation @ FileOperation::Write { .. }) = &ended
            && Damage::random(rng) == Damage::Kept
        {
            self.files.finish(core, operation);
        }
        ended
    }

    /// Whether an operation cannot end before the core has written more.
    pub(crate) fn awaits_writes(&self, core: u16, operation: u64) -> bool {
        let written = self.written_bytes.get(&core).copied().unwrap_or_default();
        matches!(
            self.in_flight.get(&(core, operation)),
            Some(InFlight::Prepare { paced_until_bytes, .. }) if *paced_until_bytes > written
        )
    }

    pub(crate) fn is_preparation(&self, core: u16, operation: u64) -> bool {
        matches!(self.in_flight.get(&(core, operation)), Some(InFlight::Prepare { .. }))
    }

    pub(crate) fn is_checkpoint(&self, core: u16, operation: u64) -> bool {
        matches!(self.in_flight.get(&(core, operation)), Some(InFlight::Checkpoint(_)))
    }

    /// The checkpoint file that an operation creates or fills, and whether it creates it.
    pub(crate) fn checkpoint_made(&self, core: u16, operation: u64) -> Option<(String, bool)> {
        let Some(InFlight::Checkpoint(operation)) = self.in_flight.get(&(core, operation)) else {
            return None;
        };
        match operation {
            FileOperation::Create { name } => Some((name.clone(), true)),
            FileOperation::Rename { from, .. } => Some((from.clone(), false)),
            FileOperation::Write { .. } | FileOperation::Sync => {
                Some((self.files.open_name(core)?.to_owned(), false))
            }
            FileOperation::SyncDirectory | FileOperation::Remove { .. } => None,
        }
    }

    /// Whether an operation concerns a local or received checkpoint.
    pub(crate) fn is_about_checkpoint(&self, core: u16, operation: u64) -> bool {
        matches!(
            self.in_flight.get(&(core, operation)),
            Some(InFlight::Checkpoint(_) | InFlight::ReadPiece(_) | InFlight::Verify(_))
        )
    }

    /// Whether an operation is a shard rebuild.
    pub(crate) fn reads_memory(&self, core: u16, operation: u64) -> bool {
        matches!(self.in_flight.get(&(core, operation)), Some(InFlight::Rebuild(_)))
    }

    /// Whether any shard rebuild is in flight.
    #[cfg(test)]
    pub(crate) fn is_reading_memory(&self) -> bool {
        self.in_flight.values().any(|operation| matches!(operation, InFlight::Rebuild(_)))
    }

    pub(crate) fn is_archiving(&self, core: u16, operation: u64) -> bool {
        matches!(
            self.in_flight.get(&(core, operation)),
            Some(InFlight::Archive(_) | InFlight::Standby(_))
        )
    }

    pub(crate) fn is_log_write(&self, core: u16, operation: u64) -> bool {
        matches!(self.in_flight.get(&(core, operation)), Some(InFlight::Write { .. }))
    }

    /// A random bit in the records that later records mark durable.
    pub(crate) fn acknowledged_bit(&self, rng: &mut Rng) -> Option<Bit> {
        let core = rng.below(self.logs.len().max(1) as u64) as u16;
        let (last, end) = self.durable_end(core)?;
        let log = &self.logs[usize::from(core)];
        let numbers: Vec<u64> = log.keys().copied().filter(|number| *number <= last).collect();
        let segment = numbers[rng.below(numbers.len() as u64) as usize];
        let bytes = if segment == last { end as usize } else { log[&segment].len() };
        // Prefer data to padding.
        let is_written = |at: &usize| log[&segment][at / 8] != 0;
        let positions = (0..64).map(|_| rng.below(bytes as u64 * 8) as usize);
        let at = positions.reduce(|at, next| if is_written(&at) { at } else { next })?;
        let at = (at..bytes * 8).chain(0..at).find(is_written)?;
        Some(Bit { core, segment, at })
    }

    /// Segment and end offset of the last record that a later one marks durable.
    fn durable_end(&self, core: u16) -> Option<(u64, u64)> {
        let log = self.logs.get(usize::from(core))?;
        let mut records = Vec::new();
        for (&number, bytes) in log {
            let identity = SegmentHeader::decode(&bytes[..BLOCK_BYTES]).ok()?.identity;
            let segment = (number, bytes.len() as u64);
            let (source, from) = (&mut LogSource(log), BLOCK_BYTES as u64);
            let walked = walk_segment(source, &identity, segment, from, &mut |stored| {
                let end = stored.offset + (HEADER_BYTES + stored.payload.len()) as u64;
                records.push((stored.header, (number, end)));
            });
            walked.ok()?;
        }
        let durable_lsn = records.iter().map(|(header, _)| header.durable).max()?;
        records.iter().filter(|(header, _)| header.lsn == durable_lsn).map(|(_, end)| *end).min()
    }

    /// Whether a start may skip the bit, because of the summary of its log.
    pub(crate) fn is_summarized(&self, Bit { core, segment, at }: Bit) -> bool {
        let start = self.files.summary(core).map(|summary| summary.position());
        start.is_some_and(|start| (segment, at as u64 / 8) < (start.segment, start.offset))
            && self.logs[usize::from(core)].contains_key(&segment)
    }

    pub(crate) fn flip(&mut self, Bit { core, segment, at }: Bit) {
        let bytes = self.log(core).get_mut(&segment).expect("segments stay");
        Arc::make_mut(bytes)[at / 8] ^= 1 << (at % 8);
    }

    /// Each operation in flight suffers `damage`, or random damage if `None`.
    pub(crate) fn cut_power(&mut self, rng: &mut Rng, damage: Option<Damage>) {
        self.known_used_bytes = None;
        self.interrupt_operations(rng, damage);
        self.journal.replay(&mut self.logs);
        self.files.cut_power(rng);
    }

    fn interrupt_operations(&mut self, rng: &mut Rng, damage: Option<Damage>) {
        for ((core, _), operation) in std::mem::take(&mut self.in_flight) {
            let damage = damage.unwrap_or_else(|| Damage::random(rng));
            match operation {
                // A segment gets its name when all of it is on stable storage.
                InFlight::Prepare { number, header, size_bytes, recycle, .. } => match damage {
                    Damage::Kept => self.prepare(core, number, &header, size_bytes, recycle),
                    Damage::Lost => {}
                    Damage::Prefix | Damage::SomeSectors => {
                        if let Some(old) = recycle {
                            let rng = &mut Rng::new(self.last_operation);
                            recycling::interrupt(self.log(core), old, number, &header, rng);
                        }
                    }
                },
                InFlight::Remove { number } => {
                    if damage == Damage::Kept {
                        self.log(core).remove(&number);
                    }
                }
                InFlight::Rebuild(_)
                | InFlight::ReadPiece(_)
                | InFlight::Verify(_)
                | InFlight::ReadLog(_)
                | InFlight::PrepareGrowth(_)
                | InFlight::Archive(_)
                | InFlight::Standby(_)
                | InFlight::Large(_)
                | InFlight::Values(_)
                | InFlight::LookUp(_) => {}
                InFlight::Checkpoint(operation) => {
                    if damage != Damage::Lost {
                        self.files.finish(core, &operation);
                    }
                }
                InFlight::Write { segment, offset, buffer, .. } => {
                    self.tear_write(core, segment, offset, buffer.bytes(), damage, rng);
                }
            }
        }
    }

    fn tear_write(
        &mut self,
        core: u16,
        segment: u64,
        offset: u64,
        bytes: &[u8],
        damage: Damage,
        rng: &mut Rng,
    ) {
        let sectors = bytes.len() / SECTOR_BYTES;
        let prefix = rng.below(sectors as u64 + 1) as usize;
        let target = self.segment_range_mut(core, segment, offset, bytes.len());
        for sector in 0..sectors {
            let kept = match damage {
                Damage::Lost => false,
                Damage::Kept => true,
                Damage::Prefix => sector < prefix,
                Damage::SomeSectors => rng.below(2) == 0,
            };
            if kept {
                let range = sector * SECTOR_BYTES..(sector + 1) * SECTOR_BYTES;
                target[range.clone()].copy_from_slice(&bytes[range]);
            }
        }
    }

    /// A piece of a core's log, as it is now.
    pub(crate) fn log_piece(&self, request: &LogPieceOrder) -> Result<Vec<u8>, String> {
        let log = self.logs.get(usize::from(request.core)).ok_or("no such log")?;
        let bytes = log.get(&request.segment).ok_or("no such segment")?;
        let piece = bytes.get(request.offset as usize..).and_then(|rest| rest.get(..request.len));
        Ok(piece.ok_or("past the end")?.to_vec())
    }

    fn segment_range_mut(&mut self, core: u16, segment: u64, offset: u64, len: usize) -> &mut [u8] {
        let bytes = match segment {
            JOURNAL_SEGMENT => &mut self.journal.file,
            _ => self.log(core).get_mut(&segment).expect("segments are prepared, then written"),
        };
        &mut Arc::make_mut(bytes)[offset as usize..offset as usize + len]
    }
}

/// One core's log for recovery.
pub struct LogSource<'a>(pub &'a Segments);

impl SegmentSource for LogSource<'_> {
    type Error = String;

    fn segments(&mut self) -> Result<Vec<(u64, u64)>, String> {
        Ok(self.0.iter().map(|(number, bytes)| (*number, bytes.len() as u64)).collect())
    }

    fn read(&mut self, segment: u64, offset: u64, out: &mut [u8]) -> Result<(), String> {
        let bytes = self.0.get(&segment).ok_or("no such segment")?;
        let range = offset as usize..offset as usize + out.len();
        out.copy_from_slice(bytes.get(range).ok_or("past the end")?);
        Ok(())
    }
}
