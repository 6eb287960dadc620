//! The flag `--maxmemory`, under which a command keeps values on disk.

use std::fs::File;
use std::io::{self, Write};
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use anyhow::{Error, Result, anyhow};
use base::config::memory_text::parse_memory;
use engine::settings::Settings;
use rustix::fs::{MemfdFlags, memfd_create, statfs};
use storage::new_directory::NewDirectory;
use storage::values::scratch::{self, ScratchFile};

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

    /// The settings for restored shards. Values go to the new directory, or else to scratch files.
    pub(super) fn settings(&self, directory: Option<&NewDirectory>) -> Result<Settings> {
        let Some(bytes) = self.maxmemory else { return Ok(Settings::default()) };
        if directory.is_none() && statfs(&self.spool).is_ok_and(|it| it.f_type == TMPFS_MAGIC) {
            eprintln!("warning: {} is in memory. Name a disk with --spool", self.spool.display());
        }
        let store = match directory {
            Some(directory) => directory.open_values().map_err(Error::msg)?,
            None => scratch::open(&self.spool).map_err(|error| anyhow!("{error}; see --spool"))?,
        };
        // The other half is for archive objects and the output.
        Ok(storage::values::spilling_to(store, bytes / 2))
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

impl DataFile {
    pub fn writer(&mut self) -> &mut dyn Write {
        match self {
            DataFile::Plain(file) => file,
            DataFile::Scratch(file) => file,
        }
    }

    pub fn size_bytes(&self) -> io::Result<u64> {
        match self {
            DataFile::Plain(file) => Ok(file.metadata()?.len()),
            DataFile::Scratch(file) => Ok(file.size_bytes()),
        }
    }

    pub fn read_exact_at(&self, into: &mut [u8], offset: u64) -> io::Result<()> {
        match self {
            DataFile::Plain(file) => file.read_exact_at(into, offset),
            DataFile::Scratch(file) => file.read_exact_at(into, offset),
        }
    }
}
