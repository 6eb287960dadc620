//! The flag `--maxmemory`, under which a command keeps values on disk.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::{Path, PathBuf};

use anyhow::{Error, Result, anyhow};
use archive::object;
use archive::plan::Plan;
use archive::store::ObjectStore;
use base::config::memory_text::parse_memory;
use engine::settings::Settings;
use runtime::disk::volume_of;
use rustix::fs::{MemfdFlags, memfd_create, statfs};
use storage::new_directory::NewDirectory;
use storage::values::scratch::{self, ScratchFile};

use super::operator::require_consent;
use super::status::bytes;

/// File systems refuse writes a little before their free space is zero.
const FULL_BYTES: u64 = 4 << 20;
const TMPFS_MAGIC: rustix::fs::FsWord = 0x0102_1994;

#[derive(clap::Args, Default)]
pub struct MemoryFlags {
    /// Keep values on disk, to stay near this much memory, such as 4gb. All keys stay in memory
    #[arg(long, value_name = "BYTES", value_parser = parse_limit)]
    maxmemory: Option<u64>,
    /// The directory for the temporary files of --maxmemory
    #[arg(long, value_name = "DIRECTORY", default_value = ".", requires = "maxmemory")]
    spool: PathBuf,
}

/// The settings for restored shards, and the folder of their values if those go to disk.
#[derive(Default)]
pub(crate) struct Space {
    pub settings: Settings,
    folder: Option<PathBuf>,
}

/// A file that is read by offset.
pub(super) enum DataFile {
    Plain(File),
    Scratch(Box<ScratchFile>),
}

pub(super) fn parse_limit(text: &str) -> Result<u64, &'static str> {
    parse_memory(text).filter(|bytes| *bytes >= 1 << 20).ok_or("expected a size of at least 1mb")
}

impl MemoryFlags {
    pub(super) fn is_limited(&self) -> bool {
        self.maxmemory.is_some()
    }

    /// Values go to the new directory, or else to scratch files.
    pub(super) fn space(&self, directory: Option<(&NewDirectory, &Path)>) -> Result<Space> {
        let Some(bytes) = self.maxmemory else { return Ok(Space::default()) };
        if directory.is_none() && statfs(&self.spool).is_ok_and(|it| it.f_type == TMPFS_MAGIC) {
            eprintln!("warning: {} is in memory. Name a disk with --spool", self.spool.display());
        }
        let store = match directory {
            Some((directory, _)) => directory.open_values().map_err(Error::msg)?,
            None => scratch::open(&self.spool).map_err(|error| anyhow!("{error}; see --spool"))?,
        };
        // The other half is for archive objects and the output.
        let settings = storage::values::spilling_to(store, bytes / 2);
        Ok(Space { settings, folder: Some(directory.map_or(&*self.spool, |it| it.1).into()) })
    }

    /// An empty, unnamed file. With `is_secret`, no plaintext reaches a disk.
    pub(super) fn temporary_file(&self, is_secret: bool) -> Result<DataFile> {
        Ok(match self.maxmemory {
            Some(_) => {
                DataFile::Scratch(ScratchFile::create(&self.spool).map_err(Error::msg)?.into())
            }
            None if is_secret => {
                DataFile::Plain(memfd_create("restored keys", MemfdFlags::CLOEXEC)?.into())
            }
            None => DataFile::Plain(tempfile::tempfile()?),
        })
    }
}

impl Space {
    /// Requires consent if the plan's base does not fit the disk. With `has_copy`, an uncompressed
    /// copy must fit too. The catalogue does not have the size of later writes.
    pub(crate) fn check_plan(
        &self,
        store: &dyn ObjectStore,
        plan: &Plan,
        has_copy: bool,
        has_yes_flag: bool,
    ) -> Result<()> {
        let Some((folder, free_bytes)) = self.volume().filter(|_| !has_yes_flag) else {
            return Ok(());
        };
        let data_bytes: f64 = plan.images.iter().map(|it| it.payload_bytes as f64).sum();
        // Loading keeps values in half of its limit.
        let moved_bytes = (data_bytes - self.settings.maxmemory_bytes as f64 / 2.0).max(0.0);
        let needed_bytes =
            |ratio| (moved_bytes * ratio + if has_copy { data_bytes } else { 0.0 }) as u64;
        if needed_bytes(1.0) <= free_bytes {
            return Ok(());
        }
        let needed_bytes = needed_bytes(compression_ratio(store, plan)?);
        let needed = bytes(needed_bytes);
        let folder = folder.display();
        let free = bytes(free_bytes);
        let harm = format!("the data needs at least {needed} in {folder}, which has {free} free");
        if needed_bytes <= free_bytes { Ok(()) } else { require_consent(false, &harm) }
    }

    /// Fails once values have filled the disk, since all further ones would stay in memory.
    pub(crate) fn check_not_full(&self) -> Result<()> {
        let used_bytes = self.settings.tiering.store.as_ref().map_or(0, |it| it.usage().file_bytes);
        match self.volume().filter(|(_, free_bytes)| used_bytes > 0 && *free_bytes < FULL_BYTES) {
            Some((folder, free_bytes)) => Err(anyhow!(
                "the disk of {} is too small: the values need over {}, and {} is left",
                folder.display(),
                bytes(used_bytes),
                bytes(free_bytes)
            )),
            None => Ok(()),
        }
    }

    /// The folder and its free bytes, if they are known.
    fn volume(&self) -> Option<(&Path, u64)> {
        let folder = self.folder.as_deref()?;
        Some((folder, volume_of(folder).ok()?.available_bytes))
    }
}

/// Judged by one part of the largest image. Single values compress no better than that.
fn compression_ratio(store: &dyn ObjectStore, plan: &Plan) -> archive::Result<f64> {
    let largest = plan.images.iter().max_by_key(|it| it.payload_bytes);
    let name = largest.and_then(|it| it.parts.first()).ok_or("an image has no parts")?;
    let stored = store.require(name)?;
    Ok((stored.len() as f64 / object::body(name, &stored)?.len() as f64).min(1.0))
}

impl DataFile {
    pub(super) fn writer(&mut self) -> &mut dyn Write {
        match self {
            DataFile::Plain(file) => file,
            DataFile::Scratch(file) => file,
        }
    }

    pub(super) fn size_bytes(&self) -> io::Result<u64> {
        match self {
            DataFile::Plain(file) => Ok(file.metadata()?.len()),
            DataFile::Scratch(file) => Ok(file.size_bytes()),
        }
    }

    pub(super) fn read_exact_at(&self, into: &mut [u8], offset: u64) -> io::Result<()> {
        match self {
            DataFile::Plain(file) => file.read_exact_at(into, offset),
            DataFile::Scratch(file) => file.read_exact_at(into, offset),
        }
    }
}
