//! What the cores share with the threads that watch the data directory (ADR 118).
//!
//! The cores say how far their logs reach, and which files a restart needs. The threads record the
//! former on disk, and read the latter again. Only a core decides whether a finding still matters.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use replication::ids::{Index, Lsn, ShardId};
use replication::log::LogIdentity;

/// A file whose contents can be checked.
#[derive(Clone, Debug)]
pub enum NeededFile {
    Checkpoint(ShardId, Index),
    Segment(NeededSegment),
}

#[derive(Clone, Debug)]
pub struct NeededSegment {
    pub path: PathBuf,
    pub identity: LogIdentity,
    pub number: u64,
    /// The writes before this offset have completed.
    pub end: u64,
}

/// What a file's metadata says about it. Any write or replacement changes the stamp.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FileStamp {
    pub inode: u64,
    pub size_bytes: u64,
    pub modified_ns: i128,
}

#[derive(Default)]
pub struct Files {
    pub needed: Vec<NeededFile>,
    /// Findings that the core has not taken yet, each with its description.
    pub damaged: Vec<(NeededFile, String)>,
}

/// One core's share. It has a cache line of its own, since each log write changes it.
#[derive(Default)]
#[repr(align(128))]
pub struct CoreWatch {
    reach: AtomicU64,
    /// A restart would miss a file of this core, or find one damaged.
    pub has_damage: AtomicBool,
    /// The journal was removed, and this core's log has all that the core has put there.
    pub has_left_journal: AtomicBool,
    files: Mutex<Files>,
}

impl CoreWatch {
    #[inline]
    pub fn set_reach(&self, record: Lsn) {
        self.reach.store(record.0, Ordering::Release);
    }

    /// The last record that the core has reported durable, or 0.
    pub fn reach(&self) -> u64 {
        self.reach.load(Ordering::Acquire)
    }

    pub fn files(&self) -> MutexGuard<'_, Files> {
        self.files.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The log of a core that an earlier start had. Nothing writes it, but a restart reads it. A
/// damaged one is removed once checkpoints cover it.
#[derive(Clone, Default)]
pub struct RetiredLog {
    pub core: u16,
    pub folder: PathBuf,
    /// With their sizes.
    pub segments: Vec<(NeededSegment, u64)>,
    /// Each shard's last entry in it.
    pub lasts: Vec<(ShardId, Index)>,
    pub is_damaged: bool,
    /// The running cores whose shards need it no longer.
    pub released_by: BTreeSet<u16>,
}

pub struct FileWatch {
    pub cores: Vec<CoreWatch>,
    retired: Mutex<Vec<RetiredLog>>,
    /// The folder of this start's markers. It is gone if the directory was moved or emptied.
    pub markers: PathBuf,
    /// The directory is on a file system that a reboot empties.
    pub is_volatile: bool,
}

impl FileWatch {
    pub fn new(
        core_count: usize,
        retired: Vec<RetiredLog>,
        markers: PathBuf,
        is_volatile: bool,
    ) -> FileWatch {
        let cores = (0..core_count).map(|_| CoreWatch::default()).collect();
        FileWatch { cores, retired: retired.into(), markers, is_volatile }
    }

    pub fn retired(&self) -> MutexGuard<'_, Vec<RetiredLog>> {
        self.retired.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn has_damage(&self) -> bool {
        self.cores.iter().any(|core| core.has_damage.load(Ordering::Relaxed))
    }
}
