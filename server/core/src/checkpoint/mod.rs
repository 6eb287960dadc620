//! Schedules checkpoints of a core's shards, one shard at a time and incrementally, and determines
//! which log segments they make obsolete. No I/O of its own.
//!
//! - [`round`]: one checkpoint. [`drive`]: the driver. [`pinned`]: shards that block truncation.
//!   [`space`]: disk space. [`presence`]: deleted log files. [`archiving`]: the archive schedule.

pub mod archiving;
pub mod cutting;
pub mod departures;
pub mod drive;
pub mod pinned;
pub mod presence;
pub mod round;
pub mod space;

use std::collections::VecDeque;

use archiving::Archiving;
use base::directory::catalogue::Files;
use base::limits::CHECKPOINT_HURRY;
use engine::keyspace::ShardBits;
use replication::buggify::{Point, is_taken};
use replication::fault::{Fault, is_planted};
use replication::ids::{Incarnation, Index, ShardId};
use round::Round;
use space::Space;

use crate::mesh::question::Asker;
use crate::metrics::stats::CheckpointStats;

/// A core's share of the node's checkpoints.
pub struct Checkpoints {
    pub(crate) round: Option<Round>,
    /// By shard of this core.
    files: Vec<Files>,
    /// Shards that may have an obsolete checkpoint file.
    untidy: ShardBits,
    /// By shard: bytes of its entries since its last checkpoint began.
    logged_bytes: Vec<u64>,
    growth: Growth,
    pub(crate) space: Space,
    presence: Presence,
    /// Shards with a requested checkpoint.
    asked: VecDeque<u16>,
    /// Only BGSAVE has requested them.
    is_cancellable: bool,
    /// The running checkpoint was due, whether requested or not.
    was_due: bool,
    /// A requested checkpoint failed.
    asked_failed: bool,
    /// The shard changed between the start of the running checkpoint and a request for one, so
    /// another must follow.
    asked_since: bool,
    /// The shard's change count and entry bytes that the running checkpoint covers.
    changes_taken: u64,
    logged_taken_bytes: u64,
    /// Requests to answer when the `asked` checkpoints complete.
    waiting: Vec<Asker>,
    /// Shards whose log has grown enough, or whose last checkpoint failed.
    due: VecDeque<u16>,
    /// An obsolete checkpoint file is being removed.
    removing: bool,
    /// Cores whose startup records are not durable yet. Until there are none, a shard's log may
    /// hold entries that another restart would truncate.
    starting: usize,
    own_started: bool,
    incarnation: Incarnation,
    begun: u64,
    not_before_ns: u64,
    /// Log segments may have become obsolete in this turn.
    pub may_release: bool,
    /// Requests whose checkpoints have ended, and whether any failed.
    pub answered: Vec<(Asker, bool)>,
    /// The core is shutting down.
    stopping: bool,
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
            round: None,
            growth: Growth::new(files.len(), log_bytes),
            space: Space::default(),
            presence: Presence::default(),
            logged_bytes,
            untidy: ShardBits::full(files.len()),
            files,
            asked: VecDeque::new(),
            is_cancellable: false,
            was_due: false,
            asked_failed: false,
            asked_since: false,
            changes_taken: 0,
            logged_taken_bytes: 0,
            waiting: Vec::new(),
            due: VecDeque::new(),
            removing: false,
            starting: cores,
            own_started: false,
            incarnation,
            begun: 0,
            not_before_ns: 0,
            may_release: false,
            answered: Vec::new(),
            stopping: false,
            stats: CheckpointStats::default(),
            archiving: Archiving::default(),
        }
    }

    /// Counts a logged entry. A checkpoint is due once the shard's logged bytes exceed both
    /// `least_bytes` and the size of its last checkpoint.
    #[inline]
    pub fn note_logged(&mut self, shard: u16, bytes: usize, least_bytes: u64) {
        // Empty entries count too.
        self.logged_bytes[usize::from(shard)] += bytes.max(1) as u64;
        self.look_at_logged(shard, least_bytes);
    }

    fn look_at_logged(&mut self, shard: u16, least_bytes: u64) {
        let logged = self.logged_bytes[usize::from(shard)];
        if logged > self.wanted_bytes(shard, least_bytes) || is_taken(Point::CheckpointSoon) {
            self.make_due(shard);
        }
    }

    fn make_due(&mut self, shard: u16) {
        if !self.due.contains(&shard) {
            self.due.push_back(shard);
        }
    }

    /// A checkpoint's rate limit in bytes per second. It is raised if the shard's next checkpoint
    /// is already due, and 0 (unlimited) at shutdown or when disk space is short.
    fn pace(&self, shard: u16, bytes_per_second: u64) -> u64 {
        if self.stopping || self.space.is_short {
            0
        } else if self.due.contains(&shard) {
            bytes_per_second.saturating_mul(CHECKPOINT_HURRY)
        } else {
            bytes_per_second
        }
    }

    /// The shard whose checkpoint is next.
    fn next_shard(&self) -> Option<u16> {
        self.asked.front().or(self.due.front()).copied()
    }

    /// The index up to which recovery does not need the shard's log, even if the newest checkpoint
    /// is corrupt. When space is short, a verified newest checkpoint is trusted.
    pub(crate) fn covered(&self, shard: ShardId) -> Index {
        if is_planted(Fault::SegmentsReleasedEarly) {
            return Index(u64::MAX);
        }
        let is_short = self.space.is_short;
        self.files.get(usize::from(shard.0)).map_or(Index(0), |files| files.covered(is_short))
    }
}

impl Checkpoints {
    /// Whether a checkpoint exists at this index.
    pub fn has(&self, shard: u16, index: Index) -> bool {
        self.files.get(usize::from(shard)).is_some_and(|files| files.has(index))
    }

    /// Whether a checkpoint exists at a later index.
    pub fn has_behind(&self, shard: u16, index: Index) -> bool {
        self.files[usize::from(shard)].newest() > index
    }

    /// Whether a checkpoint of the shard is in progress at a released index.
    pub(crate) fn will_have(&self, shard: ShardId, released: Index) -> bool {
        let of_shard = |round: &&Round| round.shard() == shard.0 && round.index() <= released;
        self.round.as_ref().filter(of_shard).is_some()
    }

    /// Whether an operation on a file of checkpoints may be in progress.
    pub fn uses_directory(&self) -> bool {
        self.round.is_some() || self.removing
    }

    /// Stops relying on a possibly corrupt checkpoint, and schedules a new one.
    pub fn distrust(&mut self, shard: ShardId, index: Index) {
        self.files_mut(shard.0).distrust(index);
        self.make_due(shard.0);
    }

    /// Records a checkpoint received from another node.
    pub fn add_received(&mut self, shard: u16, index: Index, bytes: u64) {
        self.stats.received += 1;
        self.files_mut(shard).add(index, bytes);
    }

    /// The shard whose checkpoint is in progress, or next.
    pub fn current_shard(&self) -> Option<u16> {
        self.round.as_ref().map(Round::shard).or_else(|| self.next_shard())
    }
}

/// The growth of a core's log since each shard's last checkpoint, in bytes on disk.
#[derive(Default)]
pub struct Growth {
    /// The size of the segments found at startup.
    found_bytes: u64,
    /// By shard: how long the log was when its last checkpoint began.
    begun_at_bytes: Vec<u64>,
    /// The log size at which to check again.
    look_at_bytes: u64,
    /// Shards that get an entry in this turn although nothing has changed.
    advancing: Vec<u16>,
}

impl Growth {
    pub fn new(shards: usize, found_bytes: u64) -> Growth {
        Growth { found_bytes, begun_at_bytes: vec![0; shards], ..Growth::default() }
    }

    pub fn note_begun(&mut self, shard: u16, written_bytes: u64) {
        self.begun_at_bytes[usize::from(shard)] = self.found_bytes + written_bytes;
    }
}

/// State of the check that the log files still exist.
#[derive(Default)]
pub struct Presence {
    /// The current segment and its inode number, as first seen.
    seen: Option<(u64, u64)>,
    written_bytes: u64,
    next_look_ns: u64,
    /// The log's end has been recorded in the data directory since startup.
    reach_told: bool,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_checkpoint_that_the_log_outgrows_is_hurried() {
        let files = vec![Files::found(vec![(Index(1), 5_000)]), Files::default()];
        let mut checkpoints = Checkpoints::new(1, Incarnation(1), files, Vec::new(), 0);
        // The threshold is the larger of the last checkpoint's size and the setting.
        for (shard, most) in [(0, 5_000), (1, 1_000)] {
            checkpoints.note_logged(shard, most, 1_000);
            assert_eq!(checkpoints.pace(shard, 100), 100);
            checkpoints.note_logged(shard, 1, 1_000);
            assert_eq!(checkpoints.pace(shard, 100), 100 * CHECKPOINT_HURRY);
        }
        assert_eq!(checkpoints.next_shard(), Some(0));
        checkpoints.stopping = true;
        assert_eq!(checkpoints.pace(0, 100), 0, "a stop knows no limit");
    }
}
