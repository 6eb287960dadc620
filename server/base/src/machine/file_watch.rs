//! State that the cores share with the threads that watch the data directory (ADR 118).
//!
//! Each core publishes its last durable log record, and the files that a restart needs. The threads
//! store that position on disk, and reread the files. The core decides if a finding still matters.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use replication::ids::{Index, Lsn, ShardId};
use replication::log::walk::find_damage;
use replication::log::{LogIdentity, SegmentSource};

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

impl NeededSegment {
    /// Reads the segment, and describes its damage.
    pub fn find_fault(&self, source: &mut impl SegmentSource) -> Option<String> {
        match find_damage(source, &self.identity, self.number, self.end) {
            Ok(offset) => offset.map(|offset| format!("it is corrupt at offset {offset}")),
            Err(error) => Some(error.to_string()),
        }
    }
}

/// A file's metadata. Any write to the file, or its replacement, changes the stamp.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FileStamp {
    pub inode: u64,
    pub size_bytes: u64,
    pub modified_ns: i128,
}

#[derive(Default)]
pub struct Files {
    pub needed: Vec<NeededFile>,
    /// Damaged files that the core has not handled yet, each with a description of the fault.
    pub damaged: Vec<(NeededFile, String)>,
}

/// The state of one core. It has its own cache line, since each log write changes it.
#[derive(Default)]
#[repr(align(128))]
pub struct CoreWatch {
    reach: AtomicU64,
    /// Whether a file of this core is missing or damaged.
    pub has_damage: AtomicBool,
    /// Whether the journal was removed, and all of this core's records in it are in its own log.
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

/// The log of a core that existed in an earlier run. Nothing writes to it, but a restart reads it.
/// A damaged log is removed once checkpoints cover it.
#[derive(Clone, Default)]
pub struct RetiredLog {
    pub core: u16,
    pub folder: PathBuf,
    /// The segments, each with its size in bytes.
    pub segments: Vec<(NeededSegment, u64)>,
    /// The last entry of each shard in this log.
    pub lasts: Vec<(ShardId, Index)>,
    pub is_damaged: bool,
    /// The running cores whose shards no longer need this log.
    pub released_by: BTreeSet<u16>,
}

pub struct FileWatch {
    pub cores: Vec<CoreWatch>,
    retired: Mutex<Vec<RetiredLog>>,
    /// The folder of this run's markers. It is missing if the data directory was moved or emptied.
    pub markers: PathBuf,
    /// Whether the data directory is on a file system that a reboot empties.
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

    /// The files that a restart needs of a core. The first core has those of retired cores too.
    pub fn needed_of(&self, core: usize) -> Vec<NeededFile> {
        let retired = if core == 0 { self.retired().clone() } else { Vec::new() };
        let segments = retired.into_iter().flat_map(|log| log.segments);
        let own = self.cores[core].files().needed.clone();
        segments.map(|(segment, _)| NeededFile::Segment(segment)).chain(own).collect()
    }

    pub fn has_damage(&self) -> bool {
        self.cores.iter().any(|core| core.has_damage.load(Ordering::Relaxed))
    }
}
