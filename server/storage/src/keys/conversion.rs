//! Encrypts a directory with its newest key, whether its files are plain or have earlier keys: each
//! checkpoint separately, and each core's log as a whole. Records keep their numbers and segments.
//! Any step may be interrupted, and is then repeated.

use std::fs::{self, File, OpenOptions};
use std::io::{self, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

use base::directory::error::StartError;
use base::directory::identity::Identity;
use replication::checkpoint::catalogue::{is_temporary, parse_name};
use replication::checkpoint::encrypted::{FileEncryptor, PlainFile};
use replication::checkpoint::writer::WRITE_BYTES;
use replication::checkpoint::{CheckpointReader, FileError};
use replication::cipher::Keyring;
use replication::ids::Lsn;
use replication::log::envelope::{Decryptor, Encryptor};
use replication::log::limits::{BLOCK_BYTES, RECORD_BYTES_MAX};
use replication::log::record::{RecordHeader, RecordKind};
use replication::log::segment::SegmentHeader;
use replication::log::walk::{Stored, walk_segment};
use replication::log::{BlockBuffer, LogIdentity, Tail, recover};
use runtime::disk::{
    FileReader, await_writes, list_files, remove_file, remove_leftovers, segment_path, volume_of,
};

use crate::checkpoint_files::{DIRECTORY, FileSource};
use crate::segments::{SegmentFiles, core_directories};
use crate::values::check::{list_records, require_files};

/// Suffix of a segment's encrypted replacement.
const SUFFIX: &str = ".encrypted";

/// Marks a core's directory while all replacements are complete but not yet all renamed.
const COMMITTED: &str = "encryption-committed";

/// Refuses a directory with encrypted files, or with a damaged log.
pub(crate) fn check_plain(directory: &Path, identity: &Identity) -> Result<(), StartError> {
    let (no_keys, folder) = (Keyring::default(), directory.join(DIRECTORY));
    for (name, _) in list_files(&folder)?.iter().filter(|(name, _)| parse_name(name).is_some()) {
        let path = folder.join(name);
        if let Err(FileError::Cipher { error, .. }) =
            PlainFile::open(FileSource::open(&path)?, &no_keys)
        {
            return Err(format!("{}: {error}", path.display()).into());
        }
    }
    check_logs(directory, identity, &no_keys)
}

/// Refuses an encrypted directory whose conversion could not end.
pub(crate) fn check_readable(
    directory: &Path,
    identity: &Identity,
    keyring: &Keyring,
) -> Result<(), StartError> {
    let folder = directory.join(DIRECTORY);
    for (name, _) in list_files(&folder)?.iter().filter(|(name, _)| parse_name(name).is_some()) {
        let explain = |error| format!("{DIRECTORY}/{name}: {error}");
        let file = FileSource::open(&folder.join(name))?;
        let mut reader = CheckpointReader::open(file, keyring).map_err(explain)?;
        while reader.next_payload().map_err(explain)?.is_some() {}
    }
    require_files(directory, keyring)?;
    check_logs(directory, identity, keyring)
}

fn check_logs(directory: &Path, identity: &Identity, keyring: &Keyring) -> Result<(), StartError> {
    let cores = core_directories(directory)?;
    await_writes(&cores)?;
    (0..)
        .zip(&cores)
        .try_for_each(|(core, path)| read_log(path, identity.log(core), keyring).map(drop))
}

/// Checks free space first, since the conversion is irreversible.
pub(crate) fn check_space(directory: &Path) -> Result<(), StartError> {
    let folder = directory.join(DIRECTORY);
    let largest = list_files(&folder)?
        .into_iter()
        .chain(list_files(&directory.join(crate::values::DIRECTORY))?)
        .map(|(_, bytes)| bytes)
        .max();
    let mut needs = Vec::from_iter(largest.map(|bytes| (folder, bytes)));
    for core in core_directories(directory)? {
        let bytes = list_files(&core)?.into_iter().map(|(_, bytes)| bytes).sum();
        needs.push((core, bytes));
    }
    // Tags and envelopes add a few percent to all files.
    let growth_bytes = needs.iter().map(|(_, bytes)| bytes / 16).sum::<u64>();
    for (folder, bytes) in needs {
        let (needed, free) = (bytes + growth_bytes, volume_of(&folder)?.available_bytes);
        if free < needed {
            let folder = folder.display();
            let needed = needed.div_ceil(1 << 20);
            let free = free >> 20;
            return Err(format!(
                "encrypting {folder} needs {needed} MiB of free space, and there are {free}. \
                 Nothing was changed"
            )
            .into());
        }
    }
    Ok(())
}

pub(crate) fn encrypt_directory(
    directory: &Path,
    identity: &Identity,
    keyring: &Keyring,
) -> Result<(), StartError> {
    // Only the first conversion accepts plain files.
    let is_first = keyring.keys().len() == 1;
    let keyring = if is_first { keyring.taking_plain() } else { keyring.clone() };
    let cores = core_directories(directory)?;
    if !cores.is_empty() {
        tracing::info!("encrypting the data directory before startup");
    }
    let interrupted = |path: &Path, error: StartError| {
        let path = path.display();
        format!("cannot encrypt {path}: {error}. The next start with this key resumes from here")
    };
    for (core, path) in (0..).zip(&cores) {
        encrypt_log(path, identity.log(core), &keyring)
            .map_err(|error| interrupted(path, error))?;
    }
    let folder = directory.join(DIRECTORY);
    let (temporary, named): (Vec<_>, Vec<_>) =
        list_files(&folder)?.into_iter().partition(|(name, _)| is_temporary(name));
    temporary.iter().try_for_each(|(name, _)| remove_file(&folder.join(name)))?;
    for (name, _) in named.iter().filter(|(name, _)| parse_name(name).is_some()) {
        let path = folder.join(name);
        encrypt_checkpoint(&path, &keyring).map_err(|error| interrupted(&path, error))?;
    }
    let values = crate::values::open(directory, &keyring)?;
    match is_first {
        true => values.encrypt_files()?,
        false => values.reencrypt_files(&list_records(directory, &keyring)?)?,
    }
    if identity.encrypted_keys.is_some() {
        let mut identity = identity.clone();
        identity.unlock(keyring)?;
        identity.create(directory)?;
    }
    Ok(if folder.exists() { sync(&folder) } else { Ok(()) }?)
}

/// Of a plain file it encrypts the raw bytes, preserving any corruption.
fn encrypt_checkpoint(path: &Path, keyring: &Keyring) -> Result<(), StartError> {
    let mut encrypted = match PlainFile::open(FileSource::open(path)?, keyring) {
        Err(error @ FileError::Read { .. }) => return Err(error.to_string().into()),
        opened => opened.ok().filter(PlainFile::is_encrypted),
    };
    if encrypted.as_ref().is_some_and(|file| file.has_newest_key(keyring)) {
        return Ok(());
    }
    let (reader, replacement) = (FileReader::open(path)?, with_suffix(path, ".new"));
    let (mut file, mut encryptor) = (create(&replacement)?, FileEncryptor::new(keyring));
    let size_bytes = encrypted.as_ref().map_or(reader.size_bytes(), PlainFile::size_bytes);
    for offset in (0..size_bytes).step_by(WRITE_BYTES) {
        let remaining = size_bytes - offset;
        let mut pages = vec![0; remaining.min(WRITE_BYTES as u64) as usize];
        match &mut encrypted {
            Some(source) => source.read(offset, &mut pages).map_err(|it| it.to_string())?,
            None => reader.read_at(offset, &mut pages)?,
        }
        pages.resize(pages.len().next_multiple_of(BLOCK_BYTES), 0);
        file.write_all(encryptor.write(&pages, remaining <= WRITE_BYTES as u64).1.bytes())?;
    }
    file.sync_all()?;
    Ok(fs::rename(replacement, path)?)
}

/// Records are chained by checksum, so all segments are replaced together.
fn encrypt_log(path: &Path, log: LogIdentity, keyring: &Keyring) -> Result<(), StartError> {
    let committed = path.join(COMMITTED);
    if !committed.exists() {
        list_replacements(path)?.iter().try_for_each(|name| remove_file(&path.join(name)))?;
        let tail = read_log(path, log, keyring)?;
        remove_leftovers(path)?;
        tail.leftovers.iter().try_for_each(|number| remove_file(&segment_path(path, *number)))?;
        let mut source = SegmentFiles::list(path)?;
        let mut copy = LogCopy::new(log, keyring, &tail);
        for file in source.files().to_vec().iter().filter(|file| file.number <= tail.newest) {
            let mut out = create(&with_suffix(&file.path, SUFFIX))?;
            copy.copy_segment(&mut source, file.number, file.size_bytes, &mut out)?;
            out.sync_all()?;
        }
        sync(path)?;
        create(&committed)?;
        sync(path)?;
    }
    for name in list_replacements(path)? {
        fs::rename(path.join(&name), path.join(name.trim_end_matches(SUFFIX)))?;
    }
    sync(path)?;
    remove_file(&committed)?;
    Ok(sync(path)?)
}

/// An encrypted copy of a log's record chain. Other bytes in the segments are dropped.
struct LogCopy<'t> {
    log: LogIdentity,
    tail: &'t Tail,
    decryptor: Decryptor,
    encryptor: Encryptor,
    /// The last record, with its checksums in the source and in the copy.
    last: Option<(RecordHeader, u32, u32)>,
    record: BlockBuffer,
    /// The segment so far.
    bytes: Vec<u8>,
}

impl<'t> LogCopy<'t> {
    fn new(log: LogIdentity, keyring: &Keyring, tail: &'t Tail) -> LogCopy<'t> {
        let (decryptor, encryptor) = (Decryptor::new(log, keyring), Encryptor::new(log, keyring));
        let record = BlockBuffer::with_capacity(RECORD_BYTES_MAX);
        LogCopy { log, tail, decryptor, encryptor, last: None, record, bytes: Vec::new() }
    }

    /// Copies one segment, growing it if needed.
    fn copy_segment(
        &mut self,
        source: &mut SegmentFiles,
        number: u64,
        size_bytes: u64,
        out: &mut File,
    ) -> Result<(), StartError> {
        self.bytes = vec![0; BLOCK_BYTES];
        let (log, mut copied) = (self.log, Ok(()));
        walk_segment(source, &log, (number, size_bytes), BLOCK_BYTES as u64, &mut |stored| {
            if copied.is_ok() && self.continues_chain(&stored) {
                copied = self.copy_record(&stored);
            }
        })?;
        copied?;
        if number == self.tail.segment {
            self.finish_log()?;
        }
        let len = self.bytes.len().next_multiple_of(BLOCK_BYTES).max(size_bytes as usize);
        self.bytes.resize(len, 0);
        let header = SegmentHeader { identity: log, number, size_bytes: len as u64 }.encode();
        self.bytes[..BLOCK_BYTES].copy_from_slice(header.bytes());
        Ok(out.write_all(&self.bytes)?)
    }

    fn continues_chain(&self, Stored { header, .. }: &Stored<'_>) -> bool {
        let follows = |(last, crc, _): (RecordHeader, u32, u32)| {
            (header.lsn.0, header.previous_crc) == (last.lsn.0 + 1, crc)
                && header.incarnation >= last.incarnation
        };
        header.lsn <= self.tail.last_lsn && self.last.is_none_or(follows)
    }

    fn copy_record(&mut self, stored: &Stored<'_>) -> Result<(), StartError> {
        if stored.offset.is_multiple_of(BLOCK_BYTES as u64) {
            self.bytes.resize(self.bytes.len().next_multiple_of(BLOCK_BYTES), 0);
        }
        let previous_crc = self.last.map_or(stored.header.previous_crc, |(.., crc)| crc);
        let header = RecordHeader { previous_crc, ..stored.header };
        let payload = self.decryptor.payload(&stored.header, stored.payload)?;
        self.record.clear();
        let crc = self.encryptor.write(&header, [&[], payload], &mut self.record);
        self.bytes.extend_from_slice(self.record.bytes());
        self.last = Some((header, stored.crc, crc));
        Ok(())
    }

    /// If the last incarnation (startup number) occurs only in a torn tail, which is not copied,
    /// appends an empty `Seal` record to preserve it.
    fn finish_log(&mut self) -> Result<(), StartError> {
        let (lsn, incarnation) = (self.tail.last_lsn, self.tail.incarnation);
        if self.last.map_or((Lsn(0), 0), |(last, crc, _)| (last.lsn, crc))
            != (lsn, self.tail.last_crc)
        {
            return Err("the log has changed meanwhile".into());
        }
        if self.last.map_or(0, |(last, ..)| last.incarnation.0) == incarnation.0 {
            return Ok(());
        }
        let header = RecordHeader::after(
            lsn,
            self.last.map_or(0, |(.., crc)| crc),
            RecordKind::Seal,
            incarnation,
        );
        self.record.clear();
        self.encryptor.write(&header, [&[], &[]], &mut self.record);
        self.bytes.extend_from_slice(self.record.bytes());
        Ok(())
    }
}

fn read_log(path: &Path, log: LogIdentity, keyring: &Keyring) -> Result<Tail, StartError> {
    let read = recover(&mut SegmentFiles::list(path)?, log, keyring, &mut |_| Ok(()));
    read.map_err(|error| format!("{}/{error}", path.display()).into())
}

fn list_replacements(path: &Path) -> Result<Vec<String>, StartError> {
    let names = list_files(path)?.into_iter().map(|(name, _)| name);
    Ok(names.filter(|name| name.ends_with(SUFFIX)).collect())
}

fn with_suffix(path: &Path, suffix: &str) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(suffix);
    name.into()
}

fn create(path: &Path) -> io::Result<File> {
    OpenOptions::new().write(true).create(true).truncate(true).mode(0o640).open(path)
}

fn sync(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}
