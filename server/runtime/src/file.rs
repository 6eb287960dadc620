//! A core's log files: writes, syncs, new segments and their removal, all through the ring, so that
//! no disk ever holds up the loop; and side files such as checkpoints. Must be dropped after its
//! ring.
//!
//! The types mirror what a log writer asks for and gets back; they are generic over its buffers.
//!
//! JUSTIFICATION: writes lend memory and paths to the kernel by address; there is no safe
//! interface.
#![allow(unsafe_code)]

use std::collections::VecDeque;
use std::ffi::CString;
use std::fs::{self, File};
use std::os::fd::{AsFd, AsRawFd, OwnedFd, RawFd};
use std::path::{Path, PathBuf};

use base::machine::io::OsError;
use base::machine::limits::VALUE_READS_MAX;
use call::{FileCall, LogBuffer, name_for_kernel};
use prepare::{Pace, Prepare, PrepareSegment, Step};
use replication::log::journal::JOURNAL_SEGMENT;
use replication::log::segment::file_name;
use side::{SideFile, SidePending};

use super::config::{LogConfig, LogSync};
use super::disk;
use super::error::RuntimeError;
use super::jobs::{Job, JobDone};
use super::limits::{BLOCK_BYTES, FILE_OPERATIONS_MAX, OPEN_SEGMENTS_MAX};
use super::newest::NewestFile;
use super::ring::Ring;
use super::shared::CoreId;
use super::token::{Completion, Kind, Token};

pub mod call;
pub mod prepare;
mod read;
mod shrink;
mod side;

pub use read::FileRead;
pub use side::SideOperation;

/// The first `len` bytes of `buffer` to `offset` of a segment. Offset, length and, with O_DIRECT,
/// the buffer's address are multiples of 4 KiB.
pub struct Write<B> {
    pub id: u64,
    pub segment: u64,
    pub offset: u64,
    pub buffer: B,
    pub len: u32,
}

/// A core's storage request.
pub enum Operation<B> {
    Write(Write<B>),
    PrepareSegment(PrepareSegment),
    /// Ends the pacing of the preparations under way. It has no result.
    HurrySegment,
    /// Creates the log's missing directory, in which later segments are made. It has no result.
    RenewFolder,
    /// Makes completed writes durable under `LogSync::OnRequest`.
    Fdatasync {
        id: u64,
        segment: u64,
    },
    /// Unlinks a segment, if it exists. No operation on it may be in flight or follow. Removals run
    /// one at a time; queued ones are dropped at shutdown.
    RemoveSegment {
        number: u64,
    },
    /// At most one at a time.
    Side(SideOperation<B>),
    /// Work for a background thread.
    Job(Job),
    /// Its result arrives as that of a job.
    Read(FileRead),
}

pub struct WriteDone<B> {
    pub id: u64,
    pub buffer: B,
    /// All bytes written, and stable with `LogSync::EachWrite`; or final failure.
    pub result: Result<(), OsError>,
}

/// The result of an operation; exactly one each.
pub enum Done<B> {
    Write(WriteDone<B>),
    SegmentReady {
        number: u64,
        result: Result<(), OsError>,
    },
    Synced {
        id: u64,
        result: Result<(), OsError>,
    },
    SegmentRemoved {
        number: u64,
        result: Result<(), OsError>,
    },
    /// The buffer of a write is freed.
    Side {
        result: Result<(), OsError>,
    },
    Job(JobDone),
}

pub struct LogFiles<B> {
    directory: PathBuf,
    directory_fd: OwnedFd,
    sync: LogSync,
    direct: bool,
    segments: Vec<(u64, OwnedFd)>,
    /// The node's journal, which every core may write.
    journal: Option<OwnedFd>,
    /// The marker file that records the newest segment.
    newest_marker: Option<NewestFile>,
    side: SideFile,
    /// Segments to remove; the first is in flight.
    removals: VecDeque<u64>,
    /// Total bytes of requested writes.
    written_bytes: u64,
    /// Segment preparations waiting for more log writes; empty at shutdown.
    throttled_prepares: Vec<u32>,
    is_shutting_down: bool,
    operations: Vec<Option<Pending<B>>>,
    free: Vec<u32>,
}

enum Pending<B> {
    Write { write: Write<B>, fd: RawFd, done_bytes: u32 },
    Sync { id: u64, segment: u64, fd: RawFd },
    Prepare(Box<Prepare>),
    Remove { path: CString },
    Side(SidePending<B>),
    Read(FileRead),
}

impl<B: LogBuffer> LogFiles<B> {
    /// Opens or creates the log and side directories, and probes them for O_DIRECT.
    pub fn open(config: &LogConfig, core: CoreId) -> Result<Self, RuntimeError> {
        let directory = config.core_directory(core);
        let (directory_fd, direct) = open_directory(&directory, config.direct)?;
        let newest = NewestFile::find(&config.directory, core.0).map_err(|error| {
            let path = config.directory.clone();
            RuntimeError::File { what: "cannot list", path, error }
        })?;
        let (side_fd, side_direct) = open_directory(&config.side_directory, config.direct)?;
        let journal_path = disk::segment_path(&config.core_directory(CoreId(0)), JOURNAL_SEGMENT);
        Ok(Self {
            journal: disk::open_for_writing(&journal_path, direct, config.sync).ok(),
            directory,
            directory_fd,
            sync: config.sync,
            direct,
            segments: Vec::new(),
            newest_marker: newest,
            side: SideFile::new(config.side_directory.clone(), side_fd, side_direct),
            removals: VecDeque::new(),
            written_bytes: 0,
            throttled_prepares: Vec::new(),
            is_shutting_down: false,
            operations: Vec::new(),
            free: Vec::new(),
        })
    }

    /// Opens a segment for writing before descriptors can run out.
    pub(crate) fn open_segment(&mut self, segment: u64) -> Result<(), RuntimeError> {
        let path = disk::segment_path(&self.directory, segment);
        let explain = |OsError(errno)| {
            let error = std::io::Error::from_raw_os_error(errno);
            RuntimeError::File { what: "cannot open the log segment", path, error }
        };
        self.segment_fd(segment).map(drop).map_err(explain)
    }

    pub fn is_busy(&self) -> bool {
        self.free.len() < self.operations.len()
    }

    /// Drops queued removals and paused segment preparations at shutdown.
    pub(crate) fn cancel_waiting(&mut self) {
        self.removals.truncate(1);
        self.is_shutting_down = true;
        for slot in std::mem::take(&mut self.throttled_prepares) {
            self.finish(slot, Ok(0));
        }
    }

    /// Starts an operation. Returns its result at once if it cannot start.
    pub fn start(
        &mut self,
        ring: &mut Ring,
        operation: Operation<B>,
    ) -> Result<Option<Done<B>>, RuntimeError> {
        match operation {
            Operation::Write(write) => self.start_write(ring, write),
            Operation::Fdatasync { id, segment } => {
                let fd = match self.segment_fd(segment) {
                    Ok(fd) => fd,
                    Err(error) => return Ok(Some(Done::Synced { id, result: Err(error) })),
                };
                let slot = self.allocate_slot(Pending::Sync { id, segment, fd });
                self.push(ring, slot)?;
                Ok(None)
            }
            Operation::PrepareSegment(request) => {
                let number = request.number;
                assert!(!self.removals.contains(&number), "a removed segment does not come back");
                let pace = Pace::new(&request, self.written_bytes);
                let (directory, newest) = (&self.directory, self.newest_marker.as_ref());
                match Prepare::new(request, pace, directory, newest, self.direct, self.sync) {
                    Ok(prepare) => {
                        let slot = self.allocate_slot(Pending::Prepare(Box::new(prepare)));
                        self.push_prepare(ring, slot)?;
                        Ok(None)
                    }
                    Err(error) => Ok(Some(Done::SegmentReady { number, result: Err(error) })),
                }
            }
            Operation::HurrySegment => {
                for pending in self.operations.iter_mut().flatten() {
                    if let Pending::Prepare(prepare) = pending {
                        prepare.end_pacing();
                    }
                }
                self.resume_prepares(ring).map(|()| None)
            }
            Operation::RenewFolder => {
                if let Err(error) = self.renew_directory() {
                    let path = self.directory.display();
                    tracing::error!(%path, "cannot create the log's folder again: {error}");
                }
                Ok(None)
            }
            Operation::RemoveSegment { number } => self.start_removal(ring, number),
            Operation::Read(read) => {
                let slot = self.allocate_slot(Pending::Read(read));
                self.push(ring, slot).map(|()| None)
            }
            Operation::Job(_) => unreachable!("the driver gives it to a thread"),
            Operation::Side(request) => match self.side.begin(request) {
                Ok(pending) => {
                    let slot = self.allocate_slot(Pending::Side(pending));
                    self.push(ring, slot)?;
                    Ok(None)
                }
                Err(error) => Ok(Some(Done::Side { result: Err(error) })),
            },
        }
    }

    /// The descriptor keeps its number, since calls in flight may name it.
    fn renew_directory(&mut self) -> std::io::Result<()> {
        fs::create_dir(&self.directory)?;
        File::open(self.directory.join(".."))?.sync_all()?;
        let flags = rustix::io::DupFlags::CLOEXEC;
        Ok(rustix::io::dup3(File::open(&self.directory)?, &mut self.directory_fd, flags)?)
    }

    /// A step completed: the next one is submitted, or the operation is done.
    pub fn on_completion(
        &mut self,
        ring: &mut Ring,
        token: Token,
        completion: Completion,
    ) -> Result<Option<Done<B>>, RuntimeError> {
        let slot = token.index;
        let result = match completion.result {
            result @ 0.. => Ok(result as u32),
            error if -error == libc::ECANCELED => self.run_blocking(slot),
            error => Err(OsError(-error)),
        };
        match &mut self.operations[slot as usize] {
            None => unreachable!("a file operation completes once"),
            Some(Pending::Read(_))
                if matches!(result, Err(OsError(libc::EINTR | libc::EAGAIN))) =>
            {
                return self.push(ring, slot).map(|()| None);
            }
            Some(Pending::Sync { .. } | Pending::Read(_)) => {}
            Some(Pending::Write { write, done_bytes, .. }) => match result {
                Err(OsError(libc::EINTR | libc::EAGAIN)) => {
                    self.push(ring, slot)?;
                    return Ok(None);
                }
                Ok(bytes) => {
                    *done_bytes += bytes;
                    assert!(*done_bytes <= write.len);
                    // Resume a short write only at a block boundary.
                    let aligned = (*done_bytes as usize).is_multiple_of(BLOCK_BYTES);
                    if *done_bytes < write.len && bytes > 0 && aligned {
                        self.push(ring, slot)?;
                        return Ok(None);
                    }
                }
                Err(_) => {}
            },
            Some(Pending::Prepare(prepare)) => {
                if prepare.advance(result) != Step::Done {
                    self.push_prepare(ring, slot)?;
                    return Ok(None);
                }
            }
            Some(Pending::Remove { .. }) => return self.advance_removal(ring, slot, result),
            Some(Pending::Side(pending)) => match self.side.advance(pending, result) {
                None => {
                    self.push(ring, slot)?;
                    return Ok(None);
                }
                Some(ended) => return Ok(Some(self.finish(slot, ended.map(|()| 0)))),
            },
        }
        Ok(Some(self.finish(slot, result)))
    }

    /// The next system call of an operation.
    fn call(&self, slot: u32) -> FileCall {
        match &self.operations[slot as usize] {
            None => unreachable!("the slot holds the operation that is due"),
            Some(Pending::Write { write, fd, done_bytes }) => {
                FileCall::write(*fd, write.offset, &write.buffer, (*done_bytes, write.len))
            }
            Some(Pending::Sync { fd, .. }) => FileCall::SyncData { file: *fd },
            Some(Pending::Prepare(prepare)) => prepare.call(self.directory_fd.as_raw_fd()),
            Some(Pending::Remove { path }) => {
                FileCall::Unlink { directory: self.directory_fd.as_raw_fd(), path: path.as_ptr() }
            }
            Some(Pending::Side(pending)) => self.side.call(pending),
            Some(Pending::Read(read)) => read.call(),
        }
    }

    fn push(&self, ring: &mut Ring, slot: u32) -> Result<(), RuntimeError> {
        // SAFETY: buffers, slices and paths stay in their slot, unchanged and at their addresses
        // (on the heap, or by the contract of `LogBuffer`), until the call has completed; the
        // table outlives the ring.
        unsafe { ring.push_file(self.call(slot), Token::new(Kind::File, 0, slot)) }
    }

    /// Runs the call on the core's thread, blocking it, because no thread can be created
    /// (RLIMIT_NPROC, pids.max).
    fn run_blocking(&self, slot: u32) -> Result<u32, OsError> {
        // SAFETY: the slot owns all memory that the call references.
        unsafe { self.call(slot).perform() }
    }

    fn start_write(
        &mut self,
        ring: &mut Ring,
        write: Write<B>,
    ) -> Result<Option<Done<B>>, RuntimeError> {
        let bytes = write.buffer.as_ref();
        let len = write.len as usize;
        assert!(len > 0 && len <= bytes.len() && len.is_multiple_of(BLOCK_BYTES));
        assert!(write.offset.is_multiple_of(BLOCK_BYTES as u64));
        assert!(!self.direct || (bytes.as_ptr() as usize).is_multiple_of(BLOCK_BYTES));
        match self.segment_fd(write.segment) {
            Ok(fd) => {
                if write.segment != JOURNAL_SEGMENT {
                    self.written_bytes += u64::from(write.len);
                }
                let slot = self.allocate_slot(Pending::Write { write, fd, done_bytes: 0 });
                self.push(ring, slot)?;
                self.resume_prepares(ring).map(|()| None)
            }
            Err(error) => Ok(Some(Done::Write(WriteDone {
                id: write.id,
                buffer: write.buffer,
                result: Err(error),
            }))),
        }
    }

    #[inline]
    fn resume_prepares(&mut self, ring: &mut Ring) -> Result<(), RuntimeError> {
        let slots = std::mem::take(&mut self.throttled_prepares);
        slots.into_iter().try_for_each(|slot| self.push_prepare(ring, slot))
    }

    fn push_prepare(&mut self, ring: &mut Ring, slot: u32) -> Result<(), RuntimeError> {
        let Some(Pending::Prepare(prepare)) = &self.operations[slot as usize] else {
            unreachable!("the slot holds the preparation that is pushed");
        };
        if !prepare.may_go_on(self.written_bytes) {
            match self.is_shutting_down {
                true => _ = self.finish(slot, Ok(0)),
                false => self.throttled_prepares.push(slot),
            }
            return Ok(());
        }
        self.push(ring, slot)
    }

    /// Removals run one at a time: freeing gigabytes competes with log writes.
    fn start_removal(
        &mut self,
        ring: &mut Ring,
        number: u64,
    ) -> Result<Option<Done<B>>, RuntimeError> {
        assert!(!self.is_used(number), "a segment is removed after its last write");
        assert!(!self.removals.contains(&number), "a segment is removed once");
        // Close first, so that the blocks are freed outside the event loop.
        self.segments.retain(|(segment, _)| *segment != number);
        self.removals.push_back(number);
        if self.removals.len() == 1 {
            self.begin_removal(ring, number)?;
        }
        Ok(None)
    }

    fn begin_removal(&mut self, ring: &mut Ring, number: u64) -> Result<(), RuntimeError> {
        let Ok(path) = name_for_kernel(&file_name(number)) else {
            unreachable!("the name of a segment is valid");
        };
        shrink::free_gradually(self.directory_fd.as_fd(), &path);
        let slot = self.allocate_slot(Pending::Remove { path });
        self.push(ring, slot)
    }

    fn advance_removal(
        &mut self,
        ring: &mut Ring,
        slot: u32,
        result: Result<u32, OsError>,
    ) -> Result<Option<Done<B>>, RuntimeError> {
        if matches!(result, Err(OsError(libc::EINTR | libc::EAGAIN))) {
            self.push(ring, slot)?;
            return Ok(None);
        }
        let done = self.finish(slot, result);
        if let Some(next) = self.removals.front() {
            self.begin_removal(ring, *next)?;
        }
        Ok(Some(done))
    }

    fn finish(&mut self, slot: u32, result: Result<u32, OsError>) -> Done<B> {
        self.free.push(slot);
        match self.operations[slot as usize].take() {
            None => unreachable!("a file operation completes once"),
            Some(Pending::Sync { id, .. }) => Done::Synced { id, result: result.map(drop) },
            Some(Pending::Write { write, done_bytes, .. }) => {
                let result = match result {
                    Err(error) => Err(error),
                    Ok(_) if done_bytes == write.len => Ok(()),
                    // A write of a partial block, or of nothing, cannot be continued.
                    Ok(_) => Err(OsError(libc::EIO)),
                };
                Done::Write(WriteDone { id: write.id, buffer: write.buffer, result })
            }
            Some(Pending::Prepare(prepare)) => {
                let is_marker_updated = prepare.is_told();
                let (number, recycled, outcome) = prepare.finish();
                if let Some(newest) = self.newest_marker.as_mut().filter(|_| is_marker_updated) {
                    newest.on_renamed(number);
                }
                if let Some(old) = recycled {
                    self.segments.retain(|(segment, _)| *segment != old);
                }
                let result = outcome.map(|fd| self.cache_segment_fd(number, fd));
                Done::SegmentReady { number, result }
            }
            Some(Pending::Remove { .. }) => {
                let Some(number) = self.removals.pop_front() else {
                    unreachable!("the removal under way is in front");
                };
                let gone = result == Err(OsError(libc::ENOENT));
                let result = if gone { Ok(()) } else { result.map(drop) };
                Done::SegmentRemoved { number, result }
            }
            Some(Pending::Side(_)) => Done::Side { result: result.map(drop) },
            Some(Pending::Read(read)) => Done::Job(read.finish(result)),
        }
    }

    /// The descriptor of a segment; one that recovery found is opened here, once.
    fn segment_fd(&mut self, segment: u64) -> Result<RawFd, OsError> {
        if segment == JOURNAL_SEGMENT {
            return self.journal.as_ref().map(AsRawFd::as_raw_fd).ok_or(OsError(libc::ENOENT));
        }
        if let Some((_, fd)) = self.segments.iter().find(|(number, _)| *number == segment) {
            return Ok(fd.as_raw_fd());
        }
        assert!(!self.removals.contains(&segment), "a removed segment is not written");
        let path = disk::segment_path(&self.directory, segment);
        let fd = disk::open_for_writing(&path, self.direct, self.sync)
            .map_err(|error| OsError(error.raw_os_error().unwrap_or(libc::EIO)))?;
        let raw = fd.as_raw_fd();
        self.cache_segment_fd(segment, fd);
        Ok(raw)
    }

    /// Caches a descriptor, evicting the oldest idle one if needed.
    fn cache_segment_fd(&mut self, segment: u64, fd: OwnedFd) {
        self.segments.retain(|(number, _)| *number != segment);
        let full = self.segments.len() + usize::from(self.journal.is_some()) >= OPEN_SEGMENTS_MAX;
        let is_unused = |(number, _): &(u64, OwnedFd)| !self.is_used(*number);
        if full && let Some(unused) = self.segments.iter().position(is_unused) {
            self.segments.remove(unused);
        }
        self.segments.push((segment, fd));
    }

    /// Whether a submission in flight uses the segment's descriptor.
    fn is_used(&self, number: u64) -> bool {
        self.operations.iter().flatten().any(|operation| match operation {
            Pending::Write { write, .. } => write.segment == number,
            Pending::Sync { segment, .. } => *segment == number,
            Pending::Prepare(_) | Pending::Remove { .. } | Pending::Side(_) | Pending::Read(_) => {
                false
            }
        })
    }

    fn allocate_slot(&mut self, operation: Pending<B>) -> u32 {
        if let Some(slot) = self.free.pop() {
            self.operations[slot as usize] = Some(operation);
            return slot;
        }
        assert!(
            self.operations.len() < FILE_OPERATIONS_MAX + VALUE_READS_MAX,
            "log operations are not coming back"
        );
        self.operations.push(Some(operation));
        (self.operations.len() - 1) as u32
    }
}

/// Opens or durably creates a directory. Also returns whether to use O_DIRECT in it.
fn open_directory(directory: &Path, direct: bool) -> Result<(OwnedFd, bool), RuntimeError> {
    let fail = |what| {
        let path = directory.to_owned();
        move |error| RuntimeError::File { what, path, error }
    };
    fs::create_dir_all(directory).map_err(fail("cannot create the directory"))?;
    let fd = File::open(directory).map_err(fail("cannot open the directory"))?;
    if let Some(parent) = directory.parent() {
        let parent = if parent.as_os_str().is_empty() { Path::new(".") } else { parent };
        // Make the new directory entry durable.
        File::open(parent)
            .and_then(|parent| parent.sync_all())
            .map_err(fail("cannot sync the parent of the directory"))?;
    }
    let use_direct = direct
        && disk::supports_direct_io(directory).map_err(fail("cannot write to the directory"))?;
    if direct && !use_direct {
        tracing::warn!(
            directory = %directory.display(),
            "this file system refuses O_DIRECT: writes go through the page cache"
        );
    }
    Ok((fd.into(), use_direct))
}
