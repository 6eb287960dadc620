//! Blocking file I/O for startup and tools: locks the data directory, and lists and reads log
//! segments and other files. Must not be called from a running core.
//!
//! JUSTIFICATION: memory aligned for O_DIRECT needs the allocator's own interface.
#![allow(unsafe_code)]

use std::alloc::{Layout, alloc_zeroed, dealloc, handle_alloc_error};
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Seek, Write as _};
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::ptr::NonNull;
use std::time::{Duration, Instant, UNIX_EPOCH};

use base::directory::SEGMENT_SUFFIX;
pub use base::directory::segment_path;
use replication::log::journal::JOURNAL_SEGMENT;
use rustix::fs::FlockOperation;
use rustix::io::Errno;

use super::config::LogSync;
use super::error::RuntimeError;
use super::limits::BLOCK_BYTES;

/// How long to wait for the previous process's writes before the disk is presumed hung.
const OLD_WRITES_TIMEOUT: Duration = Duration::from_secs(60);

/// An exclusive lock on a data directory, held until dropped or until the process exits.
#[derive(Debug)]
pub struct DataLock {
    file: File,
    is_copy: bool,
}

/// How long startup waits for another process to release the lock.
const LOCK_WAIT_MAX: Duration = Duration::from_secs(1);
const LOCK_RETRY: Duration = Duration::from_millis(20);

/// Durably creates a directory and its missing parents.
fn make_directory(directory: &Path) -> io::Result<()> {
    let directory = std::path::absolute(directory)?;
    let missing: Vec<&Path> = directory.ancestors().take_while(|path| !path.exists()).collect();
    fs::create_dir_all(&directory)?;
    missing
        .iter()
        .filter_map(|path| path.parent())
        .try_for_each(|path| File::open(path)?.sync_all())
}

impl DataLock {
    /// Makes the directory if needed and locks it.
    pub fn acquire(directory: &Path) -> Result<Self, RuntimeError> {
        let path = directory.join(LOCK);
        let fail = |what| {
            let path = path.clone();
            move |error| RuntimeError::File { what, path, error }
        };
        make_directory(directory).map_err(|error| RuntimeError::File {
            what: "cannot create the data directory (--dir)",
            path: std::path::absolute(directory).unwrap_or_else(|_| directory.to_owned()),
            error,
        })?;
        let mut file = OpenOptions::new()
            .read(true)
            .write(true)
            .create(true)
            .truncate(false)
            .mode(0o640)
            .open(&path)
            .map_err(fail("cannot open the lock file"))?;
        let began = Instant::now();
        let lock = || rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive);
        let mut locked = lock();
        // The previous server may still be shutting down.
        while locked == Err(Errno::WOULDBLOCK) && began.elapsed() < LOCK_WAIT_MAX {
            std::thread::sleep(LOCK_RETRY);
            locked = lock();
        }
        match locked {
            Ok(()) => {}
            Err(Errno::WOULDBLOCK) => {
                let holder = LockText::read(&mut file).holder;
                return Err(RuntimeError::Locked { path: directory.to_owned(), holder });
            }
            Err(error) => return Err(fail("cannot lock")(error.into())),
        }
        let mut text = LockText::read(&mut file);
        let is_copy = text.is_copied(&file);
        if !is_copy {
            text.created_ns = created_ns(&file);
        }
        text.write(&mut file).map_err(fail("cannot write the lock file"))?;
        Ok(Self { file, is_copy })
    }

    /// Whether the directory is a copy, and no server has been started in it yet.
    pub fn is_copy(&self) -> bool {
        self.is_copy
    }

    /// Clears the directory's status as a copy.
    pub fn adopt(&mut self) -> io::Result<()> {
        self.is_copy = false;
        LockText { created_ns: created_ns(&self.file), ..LockText::default() }.write(&mut self.file)
    }
}

const LOCK: &str = "LOCK";

/// Whether a server or tool holds the directory's lock.
pub fn is_in_use(directory: &Path) -> bool {
    let probe = |file: File| rustix::fs::flock(&file, FlockOperation::NonBlockingLockShared);
    File::open(directory.join(LOCK)).is_ok_and(|file| probe(file) == Err(Errno::WOULDBLOCK))
}

/// Whether a directory that nobody has locked is a copy in which no server has been started yet.
pub fn is_copied(directory: &Path) -> bool {
    let file = File::open(directory.join(LOCK));
    file.is_ok_and(|mut file| LockText::read(&mut file).is_copied(&file))
}

/// A lock file's contents: the holding process, and the file's creation time, which no longer
/// matches in a copy. Empty if the file is unreadable.
#[derive(Default)]
struct LockText {
    holder: String,
    created_ns: Option<u128>,
}

impl LockText {
    fn read(file: &mut File) -> LockText {
        let mut text = String::new();
        let _ = file.take(64).read_to_string(&mut text);
        let mut lines = text.lines();
        let holder = format!("process {}", lines.next().unwrap_or_default().trim());
        let created = lines.next().and_then(|line| line.strip_prefix("born "));
        LockText { holder, created_ns: created.and_then(|ns| ns.parse().ok()) }
    }

    fn is_copied(&self, file: &File) -> bool {
        self.created_ns.zip(created_ns(file)).is_some_and(|(recorded, actual)| recorded != actual)
    }

    /// Records this process as the holder.
    fn write(&self, file: &mut File) -> io::Result<()> {
        file.set_len(0)?;
        file.rewind()?;
        writeln!(file, "{}", std::process::id())?;
        self.created_ns.map_or(Ok(()), |ns| writeln!(file, "born {ns}"))
    }
}

/// The file's creation time, if the file system records it.
fn created_ns(file: &File) -> Option<u128> {
    let created = file.metadata().ok()?.created().ok()?;
    created.duration_since(UNIX_EPOCH).ok().map(|since| since.as_nanos()).filter(|ns| *ns > 0)
}

/// A file system.
#[derive(Clone, Copy, Debug)]
pub struct Volume {
    /// Free space available to this process.
    pub available_bytes: u64,
}

pub fn volume_of(directory: &Path) -> io::Result<Volume> {
    let stats = rustix::fs::statvfs(directory)?;
    Ok(Volume { available_bytes: stats.f_bavail.saturating_mul(stats.f_frsize) })
}

/// Whether the directory is on tmpfs or ramfs, which a reboot empties.
pub fn is_volatile(directory: &Path) -> bool {
    const MAGICS: [u32; 2] = [0x0102_1994, 0x8584_58f6];
    rustix::fs::statfs(directory).is_ok_and(|stats| MAGICS.contains(&(stats.f_type as u32)))
}

/// A segment found at start-up.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SegmentFile {
    pub number: u64,
    pub path: PathBuf,
    pub size_bytes: u64,
}

/// The segments of a core's directory by number. A missing directory has none.
pub fn list_segments(directory: &Path) -> Result<Vec<SegmentFile>, RuntimeError> {
    let fail = cannot_list(directory);
    let mut segments = Vec::new();
    for entry in list_entries(directory)? {
        let name = entry.file_name();
        if let Some(number) = name.to_str().and_then(segment_number)
            && number != JOURNAL_SEGMENT
            && let Some(metadata) = metadata_of(&entry).map_err(&fail)?
        {
            let size_bytes = metadata.len();
            segments.push(SegmentFile { number, path: entry.path(), size_bytes });
        }
    }
    segments.sort_by_key(|segment| segment.number);
    Ok(segments)
}

/// Waits for writes that a killed process left in flight, so that files do not change during
/// recovery. Writers lock each segment ([`open_for_writing`]), and a write in flight keeps the lock
/// held.
///
/// Then drops the files' clean pages from the page cache. After a failed writeback Linux marks the
/// pages clean and reports the error once, so they may hold records that the device lacks. Dirty
/// pages stay: the caller must sync a file before it relies on its contents.
pub fn await_writes(directories: &[PathBuf]) -> Result<(), RuntimeError> {
    let started = Instant::now();
    let mut has_warned = false;
    for directory in directories {
        let journal = Some(segment_path(directory, JOURNAL_SEGMENT)).filter(|path| path.exists());
        for path in list_segments(directory)?.into_iter().map(|file| file.path).chain(journal) {
            let fail = |error| {
                let what = "the previous process is still writing to";
                RuntimeError::File { what, path: path.clone(), error }
            };
            let file = File::open(&path).map_err(fail)?;
            // Closing the file releases the lock.
            while let Err(error) =
                rustix::fs::flock(&file, FlockOperation::NonBlockingLockExclusive)
            {
                match error {
                    Errno::WOULDBLOCK if started.elapsed() < OLD_WRITES_TIMEOUT => {}
                    Errno::WOULDBLOCK => return Err(fail(error.into())),
                    // The file system does not support locks.
                    _ => break,
                }
                if !has_warned && started.elapsed() > Duration::from_secs(1) {
                    has_warned = true;
                    let file = path.display();
                    tracing::warn!(%file, "waiting for the previous process to finish its writes");
                }
                std::thread::sleep(Duration::from_millis(5));
            }
            let _ = rustix::fs::fadvise(&file, 0, None, rustix::fs::Advice::DontNeed);
        }
    }
    Ok(())
}

/// Removes the temporary files of interrupted segment preparations.
pub fn remove_leftovers(directory: &Path) -> Result<(), RuntimeError> {
    for entry in list_entries(directory)? {
        if entry.file_name().to_str().is_some_and(|name| name.ends_with(TEMPORARY_SUFFIX)) {
            fs::remove_file(entry.path()).map_err(cannot_list(directory))?;
        }
    }
    Ok(())
}

/// Names and sizes of a directory's regular files, sorted. Skips non-UTF-8 names. A missing
/// directory has none.
pub fn list_files(directory: &Path) -> Result<Vec<(String, u64)>, RuntimeError> {
    let fail = cannot_list(directory);
    let mut files = Vec::new();
    for entry in list_entries(directory)? {
        let Some(metadata) = metadata_of(&entry).map_err(&fail)? else { continue };
        if let Ok(name) = entry.file_name().into_string()
            && metadata.is_file()
        {
            files.push((name, metadata.len()));
        }
    }
    files.sort();
    Ok(files)
}

/// Removes a file if it exists.
pub fn remove_file(path: &Path) -> Result<(), RuntimeError> {
    match fs::remove_file(path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => {
            Err(RuntimeError::File { what: "cannot remove", path: path.to_owned(), error })
        }
        _ => Ok(()),
    }
}

/// Syncs a file's data, including the drive's cache.
pub fn flush(path: &Path) -> Result<(), RuntimeError> {
    let flushed = File::open(path).and_then(|file| file.sync_data());
    let fail = |error| RuntimeError::File { what: "cannot sync", path: path.to_owned(), error };
    flushed.map_err(fail)
}

/// `None` if a running server has removed the file since it was listed.
fn metadata_of(entry: &fs::DirEntry) -> io::Result<Option<fs::Metadata>> {
    match entry.metadata() {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
        other => other.map(Some),
    }
}

fn list_entries(directory: &Path) -> Result<Vec<fs::DirEntry>, RuntimeError> {
    let fail = cannot_list(directory);
    match fs::read_dir(directory) {
        Ok(entries) => entries.collect::<Result<_, _>>().map_err(fail),
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(Vec::new()),
        Err(error) => Err(fail(error)),
    }
}

fn cannot_list(directory: &Path) -> impl Fn(io::Error) -> RuntimeError {
    let path = directory.to_owned();
    move |error| RuntimeError::File { what: "cannot list", path: path.clone(), error }
}

/// A segment open for reading.
pub struct SegmentReader {
    file: File,
    path: PathBuf,
}

impl SegmentReader {
    pub fn open(segment: &SegmentFile) -> Result<Self, RuntimeError> {
        let path = segment.path.clone();
        match File::open(&path) {
            Ok(file) => Ok(Self { file, path }),
            Err(error) => Err(RuntimeError::File { what: "cannot open", path, error }),
        }
    }

    /// Reads at `offset`; fewer bytes than asked for only at the end of the file.
    pub fn read_at(&self, offset: u64, into: &mut [u8]) -> Result<usize, RuntimeError> {
        let mut done = 0;
        while done < into.len() {
            match self.file.read_at(&mut into[done..], offset + done as u64) {
                Ok(0) => break,
                Ok(count) => done += count,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => {
                    let path = self.path.clone();
                    return Err(RuntimeError::File { what: "cannot read", path, error });
                }
            }
        }
        Ok(done)
    }
}

/// A file open for reading, with its size when opened.
pub struct FileReader {
    file: File,
    path: PathBuf,
    size_bytes: u64,
}

impl FileReader {
    pub fn open(path: &Path) -> Result<Self, RuntimeError> {
        let open = || {
            let file = File::open(path)?;
            let size_bytes = file.metadata()?.len();
            Ok(Self { file, path: path.to_owned(), size_bytes })
        };
        let path = path.to_owned();
        open().map_err(|error| RuntimeError::File { what: "cannot open", path, error })
    }

    pub fn size_bytes(&self) -> u64 {
        self.size_bytes
    }

    /// Reads only what is asked for. A log write would otherwise queue behind megabytes.
    pub fn disable_read_ahead(&self) {
        // This is only advice.
        let _ = rustix::fs::fadvise(&self.file, 0, None, rustix::fs::Advice::Random);
    }

    /// Fills all of `into` from `offset` on; a file that ends before that is a failure.
    pub fn read_at(&self, offset: u64, into: &mut [u8]) -> Result<(), RuntimeError> {
        let read = self.file.read_exact_at(into, offset);
        let path = || self.path.clone();
        read.map_err(|error| RuntimeError::File { what: "cannot read", path: path(), error })
    }

    /// Advises the kernel to drop this range from the page cache.
    pub fn uncache(&self, offset: u64, bytes: u64) {
        let advice = rustix::fs::Advice::DontNeed;
        let _ = rustix::fs::fadvise(&self.file, offset, std::num::NonZeroU64::new(bytes), advice);
    }
}

impl replication::log::SegmentSource for FileReader {
    type Error = String;

    fn segments(&mut self) -> Result<Vec<(u64, u64)>, String> {
        Err("a single file has no list of segments".into())
    }

    fn read(&mut self, _segment: u64, offset: u64, out: &mut [u8]) -> Result<(), String> {
        self.read_at(offset, out).map_err(|error| error.to_string())
    }
}

/// Creates a segment atomically and durably before the cores run: `header`, then written zeros up
/// to `size_bytes`.
pub fn create_segment(
    directory: &Path,
    number: u64,
    header: &[u8],
    size_bytes: u64,
) -> Result<(), RuntimeError> {
    let temporary = temporary_path(directory, number);
    let create = || -> io::Result<()> {
        fs::create_dir_all(directory)?;
        let mut file = OpenOptions::new()
            .write(true)
            .create(true)
            .truncate(true)
            .mode(0o640)
            .open(&temporary)?;
        file.write_all(header)?;
        let zeros = vec![0; ZEROS_BYTES];
        let mut remaining = size_bytes.saturating_sub(header.len() as u64);
        while remaining > 0 {
            let part = remaining.min(ZEROS_BYTES as u64) as usize;
            file.write_all(&zeros[..part])?;
            remaining -= part as u64;
        }
        file.sync_all()?;
        fs::rename(&temporary, segment_path(directory, number))?;
        File::open(directory)?.sync_all()?;
        if let Some(parent) = directory.parent() {
            File::open(parent)?.sync_all()?;
        }
        Ok(())
    };
    let what = "cannot create the log segment";
    create().map_err(|error| RuntimeError::File { what, path: temporary.clone(), error })
}

/// Zeros written at once.
const ZEROS_BYTES: usize = 1 << 20;

const TEMPORARY_SUFFIX: &str = ".log.new";

pub(super) fn temporary_path(directory: &Path, number: u64) -> PathBuf {
    directory.join(format!("{number:016x}{TEMPORARY_SUFFIX}"))
}

fn segment_number(name: &str) -> Option<u64> {
    let digits = name.strip_suffix(SEGMENT_SUFFIX)?;
    if digits.len() != 16 {
        return None;
    }
    u64::from_str_radix(digits, 16).ok()
}

/// Whether `directory` supports O_DIRECT.
pub(super) fn supports_direct_io(directory: &Path) -> io::Result<bool> {
    let path = directory.join(format!("direct{TEMPORARY_SUFFIX}"));
    let opened = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .custom_flags(libc::O_DIRECT)
        .open(&path);
    let probe_result = match &opened {
        Ok(file) => {
            let block = AlignedBytes::zeroed(BLOCK_BYTES);
            file.write_all_at(block.as_ref(), 0)
        }
        Err(error) => Err(io::Error::from(error.kind())),
    };
    let errno = opened.as_ref().err().and_then(io::Error::raw_os_error);
    // A file system may refuse at open and still have made the file.
    match fs::remove_file(&path) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => return Err(error),
        _ => {}
    }
    match probe_result {
        Ok(()) => Ok(true),
        // Start even on a full disk, to serve reads.
        Err(error) if matches!(error.raw_os_error(), Some(libc::ENOSPC | libc::EDQUOT)) => Ok(true),
        Err(error) => match errno.or(error.raw_os_error()) {
            Some(libc::EINVAL | libc::EOPNOTSUPP) => Ok(false),
            _ => Err(opened.err().unwrap_or(error)),
        },
    }
}

/// How a segment is opened for log writes.
pub(super) fn writing_flags(direct: bool, sync: LogSync) -> i32 {
    let mut flags = libc::O_RDWR | libc::O_CLOEXEC;
    if direct {
        flags |= libc::O_DIRECT;
    }
    if sync == LogSync::EachWrite {
        flags |= libc::O_DSYNC;
    }
    flags
}

pub(super) fn open_for_writing(path: &Path, direct: bool, sync: LogSync) -> io::Result<OwnedFd> {
    let flags = writing_flags(direct, sync) & !libc::O_RDWR;
    let file = OpenOptions::new().read(true).write(true).custom_flags(flags).open(path)?;
    lock_for_writing(&file);
    Ok(file.into())
}

/// Locks a segment so that the next startup can detect writes still in flight. Has no effect on
/// file systems without locks.
pub(super) fn lock_for_writing(file: &impl AsFd) {
    let _ = rustix::fs::flock(file, FlockOperation::NonBlockingLockShared);
}

/// Bytes on the heap that begin on a block boundary.
pub struct AlignedBytes {
    memory: NonNull<u8>,
    layout: Layout,
}

// SAFETY: it owns its bytes, as a Vec does.
unsafe impl Send for AlignedBytes {}

impl AlignedBytes {
    /// For the kernel to fill, while nothing borrows the bytes.
    pub(crate) fn address(&self) -> *mut u8 {
        self.memory.as_ptr()
    }

    pub fn zeroed(len: usize) -> Self {
        assert!(len > 0 && len <= isize::MAX as usize / 2);
        let Ok(layout) = Layout::from_size_align(len, BLOCK_BYTES) else {
            unreachable!("the length is far below the limit of a layout");
        };
        // SAFETY: the size is not zero.
        let memory = unsafe { alloc_zeroed(layout) };
        match NonNull::new(memory) {
            Some(memory) => Self { memory, layout },
            None => handle_alloc_error(layout),
        }
    }
}

impl AsRef<[u8]> for AlignedBytes {
    fn as_ref(&self) -> &[u8] {
        // SAFETY: allocated with this size, initialised, owned.
        unsafe { std::slice::from_raw_parts(self.memory.as_ptr(), self.layout.size()) }
    }
}

impl AsMut<[u8]> for AlignedBytes {
    fn as_mut(&mut self) -> &mut [u8] {
        // SAFETY: as in `as_ref`, and borrowed exclusively.
        unsafe { std::slice::from_raw_parts_mut(self.memory.as_ptr(), self.layout.size()) }
    }
}

impl Drop for AlignedBytes {
    fn drop(&mut self) {
        // SAFETY: allocated with this layout, freed once.
        unsafe { dealloc(self.memory.as_ptr(), self.layout) }
    }
}
