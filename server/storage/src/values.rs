//! The value files of a data directory (ADR 96). They bypass the page cache, so that `maxmemory`
//! stays the only cache. Everything here blocks.
//!
//! - [`check`]: finds missing and damaged files. [`scratch`]: temporary files for tools.
//! - [`owner`]: keeps two data directories from sharing the folder.

pub mod check;
pub mod owner;
pub mod scratch;
pub(crate) mod validation;

use std::fs::{self, File};
use std::io;
use std::os::fd::AsRawFd;
use std::os::unix::fs::{FileExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};

use archive::values::ValueCiphers;
use base::directory::identity::random;
use engine::settings::Settings;
use engine::tier::{Mode, RawFile, ValueStore, Volume};
use replication::cipher::Keyring;
use runtime::disk::{AlignedBytes, list_files};

/// The subdirectory of a data directory. It is created with its first file.
pub const DIRECTORY: &str = "values";

/// Scattered reads use a thread for each this many, up to the queue depth that an SSD needs.
const READS_PER_THREAD: usize = 8;
const THREADS_MAX: usize = 16;
/// Longer writes would delay those of the log.
const WRITE_BYTES: usize = 512 << 10;

struct Folder(PathBuf);

struct DirectFile(File);

/// A file that the next start must find under its name.
struct NamedFile {
    file: DirectFile,
    path: PathBuf,
    /// Device and inode.
    id: (u64, u64),
    durable_bytes: AtomicU64,
}

/// Opens the value files of a data directory.
pub fn open(directory: &Path, keyring: &Keyring) -> Result<Arc<ValueStore>, String> {
    open_volume(Folder(directory.join(DIRECTORY)), keyring)
}

/// The settings with the directory's value files, unless they have a store already.
pub fn attach(
    settings: &Settings,
    directory: &Path,
    keyring: &Keyring,
) -> Result<Settings, String> {
    let mut settings = settings.clone();
    settings.tiering.store =
        Some(settings.tiering.store.take().map_or_else(|| open(directory, keyring), Ok)?);
    Ok(settings)
}

/// Settings under which loading and replay move values to `store` at half of `maxmemory_bytes`.
pub fn spilling_to(store: Arc<ValueStore>, maxmemory_bytes: u64) -> Settings {
    let mut settings = Settings { maxmemory_bytes, ..Settings::default() };
    settings.tiering.mode = Mode::Yes;
    settings.tiering.store = Some(store);
    settings
}

fn open_volume(
    volume: impl Volume + 'static,
    keyring: &Keyring,
) -> Result<Arc<ValueStore>, String> {
    ValueStore::open(Box::new(volume), Box::new(ValueCiphers(keyring.clone())), random()? as u64)
}

impl Folder {
    fn open_file(&self, name: &str, is_writable: bool) -> io::Result<Box<dyn RawFile>> {
        let open = |flags| {
            File::options()
                .read(true)
                .write(is_writable)
                .custom_flags(flags)
                .open(self.0.join(name))
        };
        let file = open(libc::O_DIRECT).or_else(|_| open(0))?;
        let metadata = file.metadata()?;
        Ok(Box::new(NamedFile {
            file: DirectFile(file),
            path: self.0.join(name),
            id: (metadata.dev(), metadata.ino()),
            durable_bytes: metadata.len().into(),
        }))
    }
}

impl Volume for Folder {
    fn list(&self) -> io::Result<Vec<(String, u64)>> {
        list_files(&self.0).map_err(io::Error::other)
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn RawFile>> {
        self.open_file(name, false)
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn RawFile>> {
        fs::create_dir(&self.0)
            .or_else(|error| if self.0.is_dir() { Ok(()) } else { Err(error) })?;
        File::options().write(true).create_new(true).mode(0o640).open(self.0.join(name))?;
        std::path::absolute(&self.0)?
            .ancestors()
            .take(2)
            .try_for_each(|folder| File::open(folder)?.sync_all())?;
        self.open_file(name, true)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        runtime::disk::remove_file(&self.0.join(name)).map_err(io::Error::other)?;
        File::open(&self.0)?.sync_all()
    }

    fn overlap(&self, count: usize, read: &(dyn Fn(usize) + Sync)) {
        let next = AtomicUsize::new(0);
        let work = || {
            std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed))
                .take_while(|at| *at < count)
                .for_each(read)
        };
        std::thread::scope(|scope| {
            // Without further threads, this one does it all.
            (1..THREADS_MAX.min(count / READS_PER_THREAD))
                .for_each(|_| _ = std::thread::Builder::new().spawn_scoped(scope, work));
            work();
        });
    }
}

impl RawFile for NamedFile {
    fn read(&self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        self.file.read(offset, len)
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        // A write would hide a truncation, by filling the lost part with zeros.
        if !self.is_in_place() {
            return Err(io::Error::other("it was removed, replaced or truncated"));
        }
        self.file.write(offset, bytes)?;
        self.durable_bytes.store(offset + bytes.len() as u64, Ordering::Release);
        Ok(())
    }

    fn descriptor(&self) -> Option<i32> {
        self.file.descriptor()
    }

    fn is_in_place(&self) -> bool {
        let durable_bytes = self.durable_bytes.load(Ordering::Acquire);
        fs::metadata(&self.path)
            .is_ok_and(|it| (it.dev(), it.ino()) == self.id && it.len() >= durable_bytes)
    }
}

impl RawFile for DirectFile {
    fn read(&self, offset: u64, len: usize) -> io::Result<Vec<u8>> {
        let mut pages = AlignedBytes::zeroed(len.max(1));
        self.0.read_exact_at(&mut pages.as_mut()[..len], offset)?;
        Ok(pages.as_ref()[..len].to_vec())
    }

    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        let mut pages = AlignedBytes::zeroed(bytes.len().clamp(1, WRITE_BYTES));
        for (at, part) in (offset..).step_by(WRITE_BYTES).zip(bytes.chunks(WRITE_BYTES)) {
            let aligned = &mut pages.as_mut()[..part.len()];
            aligned.copy_from_slice(part);
            self.0.write_all_at(aligned, at)?;
        }
        self.0.sync_data()
    }

    fn descriptor(&self) -> Option<i32> {
        Some(self.0.as_raw_fd())
    }
}
