//! The value files of a node, shared by all its threads. All I/O goes through a [`Volume`].
//!
//! Invariant: a file is removed only while nothing in memory holds it. No lock is held during I/O.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock, PoisonError};
use std::{fmt, io};

use super::record;

/// The unit of all reads and writes.
pub const PAGE_BYTES: usize = 4096;
const SUFFIX: &str = ".values";

/// A directory. All methods block.
pub trait Volume: Send + Sync {
    /// Names and sizes.
    fn list(&self) -> io::Result<Vec<(String, u64)>>;
    fn open(&self, name: &str) -> io::Result<Box<dyn RawFile>>;
    /// The name is on stable storage when this returns.
    fn create(&self, name: &str) -> io::Result<Box<dyn RawFile>>;
    fn remove(&self, name: &str) -> io::Result<()>;
    /// Calls `read` with each number below `count`, concurrently if that is faster.
    fn overlap(&self, count: usize, read: &(dyn Fn(usize) + Sync)) {
        (0..count).for_each(read);
    }
}

/// Offsets and lengths are multiples of [`PAGE_BYTES`].
pub trait RawFile: Send + Sync {
    /// Blocks.
    fn read(&self, offset: u64, len: usize) -> io::Result<Vec<u8>>;
    /// Blocks until the bytes are on stable storage.
    fn write(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// For asynchronous reads.
    fn descriptor(&self) -> Option<i32> {
        None
    }
    /// Whether its name still leads to this file, with all that was written to it. Blocks.
    fn is_in_place(&self) -> bool {
        true
    }
}

/// The keys of encryption at rest. A file's name has the label of its key.
pub trait Ciphers: Send + Sync {
    /// The label of a key that has never been used.
    fn new_label(&self) -> Option<String>;
    /// Fails for a label without a key, and for a plain file where all must be encrypted.
    fn cipher(
        &self,
        file: u64,
        label: Option<&str>,
    ) -> Result<Option<Box<dyn RecordCipher>>, String>;
    /// Whether a rotation has replaced the key of this label.
    fn is_outdated(&self, _label: &str) -> bool {
        false
    }
}

pub trait RecordCipher: Send + Sync {
    /// Returns the authentication tag.
    fn encrypt(&self, offset: u32, bytes: &mut [u8]) -> [u8; 16];
    /// `stored` ends with the tag.
    fn decrypt(&self, offset: u32, stored: &[u8]) -> Option<Vec<u8>>;
}

pub struct ValueFile {
    pub(super) id: u64,
    pub(super) name: String,
    pub(super) raw: Box<dyn RawFile>,
    pub(super) cipher: Option<Box<dyn RecordCipher>>,
    pub(super) size_bytes: AtomicU64,
    /// An appender may still write to it.
    pub(super) is_open: AtomicBool,
    /// It was removed, replaced or truncated, so the next start could not use it.
    pub(super) is_missing: AtomicBool,
    /// Reads that have failed outside a shard. Each makes a scrub of the file due.
    pub(super) damage_reports: AtomicU64,
    /// The size of the records that keys refer to.
    pub(super) live_bytes: AtomicU64,
    pub(super) cold_count: AtomicU64,
    /// The memory that its cold values would take.
    pub(super) cold_bytes: AtomicU64,
}

/// Sums over files.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    pub files: u64,
    pub missing_files: u64,
    largest_file_bytes: u64,
    pub file_bytes: u64,
    pub live_bytes: u64,
    pub cold_count: u64,
    /// The memory that the cold values would take.
    pub cold_bytes: u64,
}

pub struct ValueStore {
    pub(super) volume: Box<dyn Volume>,
    ciphers: Box<dyn Ciphers>,
    files: Mutex<BTreeMap<u64, Arc<ValueFile>>>,
    next_id: AtomicU64,
    descriptors: OnceLock<Descriptors>,
    /// Each shard that may have a cold value holds a clone.
    pub(super) cold_token: Arc<()>,
    /// So does each shard that is cleaning.
    pub(super) cleaning_token: Arc<()>,
    pub(super) ledger: super::reservation::Ledger,
}

/// The file descriptors that value files share with clients. Every file stays open.
struct Descriptors {
    total: usize,
    client_count: Box<dyn Fn() -> usize + Send + Sync>,
}

impl ValueStore {
    /// Opens all files. Blocks. `seed` is random, so that no ID is ever used twice.
    pub fn open(
        volume: Box<dyn Volume>,
        ciphers: Box<dyn Ciphers>,
        seed: u64,
    ) -> Result<Arc<ValueStore>, String> {
        let names =
            volume.list().map_err(|error| format!("cannot list the value files: {error}"))?;
        let (files, descriptors, cold_token, cleaning_token, ledger) = Default::default();
        let store = ValueStore {
            volume,
            ciphers,
            files,
            next_id: seed.into(),
            descriptors,
            cold_token,
            cleaning_token,
            ledger,
        };
        for (name, size_bytes) in names {
            let Some((id, _)) = parse_name(&name) else { continue };
            match store.volume.open(&name) {
                // A running server has removed it since.
                Err(error) if error.kind() == io::ErrorKind::NotFound => {}
                // The lost file has been put back beside its stand-in.
                Ok(_) if size_bytes == 0 && store.file(id).is_some() => {}
                // It may stand in for a lost file, whose key is unknown.
                Ok(_) if size_bytes == 0 => _ = store.insert(id, name, Box::new(EmptyFile), None),
                raw => store.add(id, name, raw)?.size_bytes.store(size_bytes, Relaxed),
            }
        }
        Ok(Arc::new(store))
    }

    /// From now on, no file is created while files and clients take `total` descriptors.
    pub fn share_descriptors(
        &self,
        total: usize,
        client_count: impl Fn() -> usize + Send + Sync + 'static,
    ) {
        self.descriptors
            .get_or_init(|| Descriptors { total, client_count: Box::new(client_count) });
    }

    pub(super) fn shared_descriptors(&self) -> Option<usize> {
        self.descriptors.get().map(|it| it.total)
    }

    pub(super) fn file_count(&self) -> usize {
        self.files().len()
    }

    pub fn usage(&self) -> Usage {
        Usage::of(self.files().values())
    }

    /// Whether any shard of the node may have a cold value. Also true for a while after the last.
    #[inline]
    pub fn may_have_cold_values(&self) -> bool {
        Arc::strong_count(&self.cold_token) > 1
    }

    /// The files that nothing in memory holds. Checkpoints may still need them.
    pub fn unheld_files(&self) -> Vec<u64> {
        self.files()
            .values()
            .filter(|file| Arc::strong_count(file) == 1)
            .map(|file| file.id)
            .collect()
    }

    /// Marks the files that are no longer in place, so that their values are written again.
    /// Blocks, and must not run beside [`ValueStore::remove`].
    pub fn find_missing(&self) -> Result<(), String> {
        let files = Vec::from_iter(self.files().values().cloned());
        let listed =
            self.volume.list().map_err(|error| format!("cannot list the value files: {error}"))?;
        let names = BTreeMap::from_iter(listed);
        for file in &files {
            let is_in_place = names.contains_key(&file.name) && file.raw.is_in_place();
            file.is_missing.store(!is_in_place, Relaxed);
        }
        let Some(file) = files.iter().find(|file| file.is_missing.load(Relaxed)) else {
            return Ok(());
        };
        Err(format!(
            "the value file {} was removed, replaced or truncated, so its values are being written \
             again. DO NOT STOP the server until INFO has tiered_missing_files:0",
            file.name
        ))
    }

    /// Removes a file, unless it is held again. Blocks.
    pub fn remove(&self, id: u64) -> Result<(), String> {
        let mut files = self.files();
        let is_unheld = files.get(&id).is_some_and(|file| Arc::strong_count(file) == 1);
        let Some(file) = is_unheld.then(|| files.remove(&id)).flatten() else { return Ok(()) };
        drop(files);
        let removed = self.volume.remove(&file.name);
        if file.is_missing.load(Relaxed) {
            return Ok(());
        }
        removed.map_err(|error| {
            self.files().insert(id, Arc::clone(&file));
            format!("cannot remove the value file {}: {error}", file.name)
        })
    }

    /// Holds a file, so that it is not removed.
    pub fn file(&self, id: u64) -> Option<Arc<ValueFile>> {
        self.files().get(&id).cloned()
    }

    pub(super) fn next_id(&self) -> u64 {
        self.next_id.fetch_add(1, Relaxed)
    }

    /// Blocks.
    pub(super) fn create(&self, id: u64) -> Result<Arc<ValueFile>, String> {
        let is_exhausted = |it: &Descriptors| self.file_count() + (it.client_count)() >= it.total;
        if self.descriptors.get().is_some_and(is_exhausted) {
            return Err("cannot create a value file: the remaining descriptors are for the log. \
                        Raise the limit of open files (ulimit -n), or disconnect clients"
                .into());
        }
        let name = file_name(id, self.ciphers.new_label().as_deref());
        let raw = self.volume.create(&name);
        self.add(id, name, raw)
    }

    pub(super) fn has_outdated_key(&self, name: &str) -> bool {
        parse_name(name).and_then(|it| it.1).is_some_and(|label| self.ciphers.is_outdated(label))
    }

    fn add(
        &self,
        id: u64,
        name: String,
        raw: io::Result<Box<dyn RawFile>>,
    ) -> Result<Arc<ValueFile>, String> {
        let explain = |error: String| format!("cannot open the value file {name}: {error}");
        let raw = raw.map_err(|error| explain(error.to_string()))?;
        let cipher =
            self.ciphers.cipher(id, parse_name(&name).and_then(|it| it.1)).map_err(explain)?;
        Ok(self.insert(id, name, raw, cipher))
    }

    fn insert(
        &self,
        id: u64,
        name: String,
        raw: Box<dyn RawFile>,
        cipher: Option<Box<dyn RecordCipher>>,
    ) -> Arc<ValueFile> {
        let (size_bytes, is_open, is_missing, damage_reports, live_bytes, cold_count, cold_bytes) =
            Default::default();
        let file = Arc::new(ValueFile {
            id,
            name,
            raw,
            cipher,
            size_bytes,
            is_open,
            is_missing,
            damage_reports,
            live_bytes,
            cold_count,
            cold_bytes,
        });
        self.files().insert(id, Arc::clone(&file));
        file
    }

    fn files(&self) -> MutexGuard<'_, BTreeMap<u64, Arc<ValueFile>>> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Replaces each plain file by an encrypted one with the same offsets. Blocks. After an
    /// interruption it starts again with the files that are still plain.
    pub fn encrypt_files(&self) -> Result<(), String> {
        self.replace_files(|name| matches!(parse_name(name), Some((_, None))), record::reseal_all)
    }

    /// The same for the files of earlier keys. Only the `records` of each file are kept.
    pub fn reencrypt_files(&self, records: &BTreeMap<u64, Vec<Range<u32>>>) -> Result<(), String> {
        self.replace_files(
            |name| self.has_outdated_key(name),
            |from, to, bytes| {
                record::reseal_listed(from, to, records.get(&from.id).map_or(&[], |it| it), bytes)
            },
        )
    }

    fn replace_files(
        &self,
        is_due: impl Fn(&str) -> bool,
        convert: impl Fn(&ValueFile, &ValueFile, &mut [u8]),
    ) -> Result<(), String> {
        let explain = |error: io::Error| format!("cannot encrypt the value files: {error}");
        let names = self.volume.list().map_err(explain)?;
        for (name, size_bytes) in &names {
            let Some((id, _)) = parse_name(name).filter(|_| is_due(name) && *size_bytes > 0) else {
                continue;
            };
            let mut unfinished = names
                .iter()
                .filter(|it| !is_due(&it.0) && parse_name(&it.0).is_some_and(|it| it.0 == id));
            unfinished.try_for_each(|it| self.volume.remove(&it.0)).map_err(explain)?;
            let old = self.add(id, name.clone(), self.volume.open(name))?;
            let mut bytes =
                old.raw.read(0, *size_bytes as usize / PAGE_BYTES * PAGE_BYTES).map_err(explain)?;
            let encrypted = self.create(id)?;
            convert(&old, &encrypted, &mut bytes);
            encrypted
                .raw
                .write(0, &bytes)
                .and_then(|()| self.volume.remove(name))
                .map_err(explain)?;
        }
        Ok(())
    }
}

struct EmptyFile;

impl RawFile for EmptyFile {
    fn read(&self, _: u64, _: usize) -> io::Result<Vec<u8>> {
        Err(io::Error::other("the file was empty at startup"))
    }

    fn write(&self, _: u64, _: &[u8]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

impl ValueFile {
    pub fn name(&self) -> &str {
        &self.name
    }

    /// Whether it lacks a page of the record that ends at `end`. An empty file stands in for a lost
    /// one, and does not count.
    pub fn is_truncated_before(&self, end: u32) -> bool {
        let needed_bytes = u64::from(end).next_multiple_of(PAGE_BYTES as u64);
        (1..needed_bytes).contains(&self.size_bytes.load(Relaxed))
    }

    pub(crate) fn report_damage(&self) {
        self.damage_reports.fetch_add(1, Relaxed);
    }
}

impl Usage {
    pub(super) fn of<'a>(files: impl Iterator<Item = &'a Arc<ValueFile>>) -> Usage {
        files.fold(Usage::default(), |sum, file| Usage {
            files: sum.files + 1,
            missing_files: sum.missing_files + u64::from(file.is_missing.load(Relaxed)),
            largest_file_bytes: sum.largest_file_bytes.max(file.size_bytes.load(Relaxed)),
            file_bytes: sum.file_bytes + file.size_bytes.load(Relaxed),
            live_bytes: sum.live_bytes + file.live_bytes.load(Relaxed),
            cold_count: sum.cold_count + file.cold_count.load(Relaxed),
            cold_bytes: sum.cold_bytes + file.cold_bytes.load(Relaxed),
        })
    }

    /// The disk space that must stay free, so that cleaning can turn deletions into free space.
    pub fn reserve_bytes(&self) -> u64 {
        (3 * self.largest_file_bytes).min(self.file_bytes)
    }

    pub fn garbage_bytes(&self) -> u64 {
        self.file_bytes.saturating_sub(self.live_bytes)
    }
}

impl fmt::Debug for ValueStore {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.usage().fmt(f)
    }
}

fn file_name(id: u64, label: Option<&str>) -> String {
    format!("{id:016x}{}{}{SUFFIX}", if label.is_some() { "-" } else { "" }, label.unwrap_or(""))
}

fn parse_name(name: &str) -> Option<(u64, Option<&str>)> {
    let (id, rest) = name.strip_suffix(SUFFIX)?.split_at_checked(16)?;
    let label = if rest.is_empty() { None } else { Some(rest.strip_prefix('-')?) };
    Some((u64::from_str_radix(id, 16).ok()?, label))
}
