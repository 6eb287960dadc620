//! Schedules checkpoints of a core's shards, one shard at a time and incrementally, and determines
//! which log segments they make obsolete. No I/O of its own.
//!
//! - [`active`]: one checkpoint. [`drive`]: the driver. [`pinned`]: shards that block truncation.
//!   [`space`]: disk space. [`presence`]: deleted log files. [`archiving`]: the archive schedule.
//!   `stagger`: turns among the cores. `split`: new shards. `shrinkage`: after a flush.
//!   `summary`: the file that lets a start skip the covered log. `timing`: figures for INFO.
//!   `damage`, `soundness`: files that must be rewritten from memory. `moving`: shards that pass
//!   to another core.
//!
//! A checkpoint is a snapshot of one shard at a log index. All shards of a core share one log.

pub mod active;
pub(crate) mod archiving;
pub(crate) mod cutting;
mod damage;
pub mod drive;
pub(crate) mod moving;
pub mod pinned;
pub(crate) mod presence;
mod shrinkage;
pub(crate) mod shutdowns;
mod soundness;
pub mod space;
mod split;
mod stagger;
mod summary;
mod timing;

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use active::ActiveCheckpoint;
use archiving::Archiving;
use base::directory::catalogue::Files;
use base::limits::CHECKPOINT_HURRY;
use engine::keyspace::ShardBits;
use faults::Fault;
use replication::buggify::{Point, takes_rare_path};
use replication::ids::{Incarnation, Index, ShardId};
use space::DiskSpace;

use crate::mesh::routing::fan_out::Requester;
use crate::metrics::checkpoints::CheckpointStats;
use crate::metrics::counters::Counters;

/// A core's share of the node's checkpoints.
pub struct Checkpoints {
    pub(crate) active: Option<ActiveCheckpoint>,
    /// The checkpoint files, indexed by shard.
    files: Vec<Files>,
    /// Shards that may have an obsolete checkpoint file.
    needs_cleanup: ShardBits,
    /// By shard: bytes of its entries since its last checkpoint began.
    logged_bytes: Vec<u64>,
    log_growth: LogGrowth,
    pub(crate) space: DiskSpace,
    log_check: LogFileCheck,
    pub(crate) damage: soundness::Damage,
    /// Shards with a requested checkpoint.
    requested: VecDeque<u16>,
    /// The index at which an online split began the shards.
    first_index: Index,
    /// A split is being prepared, so only requested checkpoints begin.
    pub(crate) defers_due: bool,
    /// Only BGSAVE has requested them.
    is_cancellable: bool,
    /// The running checkpoint was due, whether requested or not.
    was_due: bool,
    /// A requested checkpoint failed.
    has_request_failed: bool,
    /// The shard changed between the start of the running checkpoint and a request for one, so
    /// another must follow.
    needs_rerun: bool,
    /// The shard's change count and entry bytes that the running checkpoint covers.
    covered_changes: u64,
    covered_log_bytes: u64,
    /// Requests to answer when the requested checkpoints complete.
    requesters: Vec<Requester>,
    /// Shards whose log has grown enough, or whose last checkpoint failed.
    due: VecDeque<u16>,
    /// An obsolete checkpoint file is being removed.
    is_removing: bool,
    /// Cores whose startup records are not durable yet. Until there are none, a shard's log may
    /// hold entries that another restart would truncate.
    cores_starting: usize,
    is_startup_durable: bool,
    /// The number of this process start, which makes checkpoint stamps unique.
    pub(crate) incarnation: Incarnation,
    started_count: u64,
    not_before_ns: u64,
    stagger: stagger::Stagger,
    summary: summary::SummaryFile,
    timing: timing::Timing,
    /// Log segments may have become obsolete in this turn.
    pub may_release: bool,
    /// Requests whose checkpoints have ended, and whether any failed.
    pub answered: Vec<(Requester, bool)>,
    /// The core is shutting down.
    is_shutting_down: bool,
    pub stats: CheckpointStats,
    pub archiving: Archiving,
}

impl Checkpoints {
    /// `files` is indexed by shard, including other cores' shards. `log_bytes` is the size of the
    /// segments found at startup.
    pub fn new(
        cores: usize,
        incarnation: Incarnation,
        files: Vec<Files>,
        mut logged_bytes: Vec<u64>,
        log_bytes: u64,
    ) -> Checkpoints {
        logged_bytes.resize(files.len(), 0);
        Checkpoints {
            active: None,
            log_growth: LogGrowth::new(files.len(), log_bytes),
            space: DiskSpace::default(),
            log_check: LogFileCheck::default(),
            damage: Default::default(),
            logged_bytes,
            needs_cleanup: ShardBits::full(files.len()),
            files,
            requested: VecDeque::new(),
            first_index: Index(0),
            defers_due: false,
            is_cancellable: false,
            was_due: false,
            has_request_failed: false,
            needs_rerun: false,
            covered_changes: 0,
            covered_log_bytes: 0,
            requesters: Vec::new(),
            due: VecDeque::new(),
            is_removing: false,
            cores_starting: cores,
            is_startup_durable: false,
            incarnation,
            started_count: 0,
            not_before_ns: 0,
            stagger: Default::default(),
            summary: Default::default(),
            timing: Default::default(),
            may_release: false,
            answered: Vec::new(),
            is_shutting_down: false,
            stats: CheckpointStats::default(),
            archiving: Archiving::default(),
        }
    }

    /// Counts a logged entry. A checkpoint is due once the shard's logged bytes exceed both
    /// `min_bytes` and the size of its last checkpoint.
    #[inline]
    pub(crate) fn note_logged(&mut self, shard: u16, bytes: usize, min_bytes: u64) {
        // Empty entries count too.
        self.logged_bytes[usize::from(shard)] += bytes.max(1) as u64;
        self.check_log_threshold(shard, min_bytes);
    }

    fn check_log_threshold(&mut self, shard: u16, min_bytes: u64) {
        let logged = self.logged_bytes[usize::from(shard)];
        if logged > self.threshold_bytes(shard, min_bytes) || takes_rare_path(Point::CheckpointSoon)
        {
            self.schedule(shard);
        }
    }

    /// Whether a checkpoint of the shard is due or in progress.
    pub(crate) fn is_scheduled(&self, shard: u16) -> bool {
        self.due.contains(&shard) || self.current_shard() == Some(shard)
    }

    pub(crate) fn schedule(&mut self, shard: u16) {
        if !self.due.contains(&shard) {
            self.due.push_back(shard);
        }
    }

    /// A checkpoint's rate limit in bytes per second. It is raised if the shard's next checkpoint
    /// is already due, and 0 (unlimited) at shutdown or when disk space is short.
    fn rate_limit(&self, shard: u16, bytes_per_second: u64) -> u64 {
        if self.is_shutting_down || self.space.is_low {
            0
        } else if self.due.contains(&shard) {
            bytes_per_second.saturating_mul(CHECKPOINT_HURRY)
        } else {
            bytes_per_second
        }
    }

    /// The shard whose checkpoint is next.
    fn next_shard(&self) -> Option<u16> {
        let queue =
            if self.requested.is_empty() && !self.defers_due { &self.due } else { &self.requested };
        queue.front().copied()
    }

    /// Whether a checkpoint of this core or of the shard's owner includes the entry at `index`.
    pub(crate) fn is_saved(&self, shard: ShardId, index: Index) -> bool {
        let own = self.files.get(usize::from(shard.0)).map(|files| files.newest());
        let elsewhere = self.log_growth.covered_elsewhere.get(&shard).copied();
        index <= self.first_index || Some(index) <= own.max(elsewhere)
    }

    /// The index up to which recovery does not need the shard's log, even if the newest checkpoint
    /// is corrupt. When space is short, a verified newest checkpoint is trusted. A damaged log is
    /// no fallback, so the newest checkpoint is trusted then too.
    pub(crate) fn covered_index(&self, shard: ShardId) -> Index {
        if Fault::SegmentsReleasedEarly.is_injected() {
            return Index(u64::MAX);
        }
        if let Some(index) = self.log_growth.covered_elsewhere.get(&shard) {
            return *index;
        }
        let Some(files) = self.files.get(usize::from(shard.0)) else { return Index(0) };
        match self.damage.is_in_log() {
            true => files.newest_trusted().max(self.first_index),
            false => files.covered(self.space.is_low).max(self.first_index),
        }
    }
}

impl Checkpoints {
    /// Whether a checkpoint exists at this index.
    pub fn has(&self, shard: u16, index: Index) -> bool {
        self.files.get(usize::from(shard)).is_some_and(|files| files.has(index))
    }

    /// Whether a checkpoint exists at a later index.
    pub(crate) fn has_behind(&self, shard: u16, index: Index) -> bool {
        self.files[usize::from(shard)].newest() > index
    }

    /// Whether a checkpoint of the shard is in progress at or below `released`, the last index that
    /// is visible to clients.
    pub(crate) fn is_in_progress_by(&self, shard: ShardId, released: Index) -> bool {
        let is_match =
            |active: &&ActiveCheckpoint| active.shard() == shard.0 && active.index() <= released;
        self.active.as_ref().filter(is_match).is_some()
    }

    /// Whether an operation on a file of checkpoints may be in progress.
    pub(crate) fn uses_directory(&self) -> bool {
        self.active.is_some() || self.is_removing || self.summary.is_being_written
    }

    pub(crate) fn report_timing(&self, counters: &mut Counters, now_ns: u64) {
        self.timing.report(counters, !self.requested.is_empty(), now_ns);
    }

    /// A request whose checkpoints have ended, and whether any failed. It waits for the summary.
    pub(crate) fn take_answered(&mut self) -> Option<(Requester, bool)> {
        self.answered.pop_if(|_| !self.summary.is_being_written)
    }

    /// Stops relying on a possibly corrupt checkpoint, and schedules a new one.
    pub(crate) fn distrust(&mut self, shard: ShardId, index: Index) {
        if index >= self.first_index {
            self.files_mut(shard.0).distrust(index);
            self.schedule(shard.0);
        }
    }

    /// Records a checkpoint received from another node.
    pub(crate) fn add_received(&mut self, shard: u16, index: Index, bytes: u64) {
        self.stats.received += 1;
        self.damage.forget_stamp(ShardId(shard), index);
        self.files_mut(shard).add(index, bytes);
    }

    /// The shard whose checkpoint is in progress, or next.
    pub(crate) fn current_shard(&self) -> Option<u16> {
        self.active.as_ref().map(ActiveCheckpoint::shard).or_else(|| self.next_shard())
    }
}

/// The growth of a core's log since each shard's last checkpoint, in bytes on disk.
#[derive(Default)]
pub struct LogGrowth {
    /// The size of the segments found at startup.
    startup_bytes: u64,
    /// By shard: how long the log was when its last checkpoint began.
    size_at_checkpoint: Vec<u64>,
    /// The log size at which to check again.
    next_check_bytes: u64,
    /// Shards that get an entry in this turn although nothing has changed.
    empty_entry_shards: Vec<u16>,
    /// Shards that need a further index for a checkpoint, if this node leads them.
    unadvanced_shards: Vec<u16>,
    /// Idle shards that pin a log, so that their leaders are to be asked for a further index.
    idle_followed: BTreeSet<u16>,
    /// Shards that have moved to other cores: the index that their checkpoints are known to cover.
    covered_elsewhere: BTreeMap<ShardId, Index>,
}

impl LogGrowth {
    pub fn new(shards: usize, startup_bytes: u64) -> LogGrowth {
        LogGrowth { startup_bytes, size_at_checkpoint: vec![0; shards], ..LogGrowth::default() }
    }

    pub(crate) fn note_begun(&mut self, shard: u16, written_bytes: u64) {
        self.size_at_checkpoint[usize::from(shard)] = self.startup_bytes + written_bytes;
    }
}

/// State of the check that the log files still exist.
#[derive(Default)]
pub struct LogFileCheck {
    /// The current segment and its inode number, as first seen.
    segment_inode: Option<(u64, u64)>,
    written_bytes: u64,
    next_check_ns: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rate_limit_rises_when_the_next_checkpoint_is_due() {
        let files = vec![Files::found(vec![(Index(1), 5_000)]), Files::default()];
        let mut checkpoints = Checkpoints::new(1, Incarnation(1), files, Vec::new(), 0);
        // The threshold is the larger of the last checkpoint's size and the setting.
        for (shard, most) in [(0, 5_000), (1, 1_000)] {
            checkpoints.note_logged(shard, most, 1_000);
            assert_eq!(checkpoints.rate_limit(shard, 100), 100);
            checkpoints.note_logged(shard, 1, 1_000);
            assert_eq!(checkpoints.rate_limit(shard, 100), 100 * CHECKPOINT_HURRY);
        }
        assert_eq!(checkpoints.next_shard(), Some(0));
        checkpoints.is_shutting_down = true;
        assert_eq!(checkpoints.rate_limit(0, 100), 0, "a stop knows no limit");
    }
}
