//! This core's gatherings, or trips: requests that borrow shards for a cross-core command.

use std::collections::{BTreeMap, HashMap};

use base::limits::TUNNEL_PRIMARY_NS_MAX;
use base::machine::io::ConnId;
use base::placement::ShardSet;

use crate::mesh::message::{Answers, Gather};

/// The gatherings that this core started.
#[derive(Default)]
pub struct Gatherings {
    pub(crate) collecting: Option<Trip>,
    /// Trips of any purpose with unanswered claims, by id.
    pub(crate) claimed: BTreeMap<u64, Collecting>,
    /// The id of the trip that takes a cut (a consistent point across shards).
    pub(crate) cut: Option<u64>,
    /// Trips for a single blocked client that is next in line for a key, by trip id.
    pub(crate) errands: HashMap<u64, (ConnId, ShardSet)>,
    /// Shards that the operation now running changed or read, and the entry to wait for.
    pub(crate) foreign: BTreeMap<u16, u64>,
    /// Replies held until every owning core has released the running trip's writes.
    pub(crate) replies: Vec<(ConnId, u64)>,
    /// The same for the clients of a pooled trip, by their core.
    pub(crate) answers: BTreeMap<u16, Box<Answers>>,
    /// Trips with unreleased writes: their held replies, and how many owning cores have yet to
    /// confirm.
    pub(crate) unreleased: HashMap<u64, Unreleased>,
    pub(crate) last_id: u64,
    /// An operation is running on shards borrowed from other cores.
    pub(crate) running: bool,
    /// Backoff after a rejected trip: no trip starts before this time.
    pub(crate) not_before_ns: u64,
    /// The last trip failed, so the next claims no more than it needs.
    pub(crate) was_refused: bool,
    /// At a follower: trips of any core that wait here for an entry.
    pub(crate) aligning: Vec<Box<Gather>>,
    /// The shards of the running trip, if a follower has aligned them.
    pub(crate) aligned: ShardSet,
    /// Times of the first and last of consecutive reads that found their shards unaligned.
    unaligned_ns: Option<(u64, u64)>,
}

impl Gatherings {
    pub fn note_foreign(&mut self, shard: u16, index: u64) {
        let last = self.foreign.entry(shard).or_insert(0);
        *last = (*last).max(index);
    }

    /// Marks the start of an operation on borrowed shards. Returns the trip id.
    pub fn begin_run(&mut self) -> u64 {
        self.running = true;
        self.last_id += 1;
        self.last_id
    }

    pub fn begin_errand(&mut self, conn: ConnId, needed: ShardSet) -> u64 {
        self.last_id += 1;
        self.errands.insert(self.last_id, (conn, needed));
        self.last_id
    }

    /// Records that a read found its shards unaligned. Returns whether the wait has timed out.
    pub fn note_unaligned(&mut self, now_ns: u64) -> bool {
        let series =
            self.unaligned_ns.filter(|(_, last_ns)| now_ns < last_ns + TUNNEL_PRIMARY_NS_MAX);
        let first_ns = series.map_or(now_ns, |(first_ns, _)| first_ns);
        self.unaligned_ns = Some((first_ns, now_ns));
        now_ns >= first_ns + TUNNEL_PRIMARY_NS_MAX
    }

    pub fn note_aligned(&mut self, shards: &ShardSet) {
        (self.aligned, self.unaligned_ns) = (shards.clone(), None);
    }

    pub fn is_running(&self) -> bool {
        self.running
    }

    pub fn can_start(&self, now_ns: u64) -> bool {
        self.collecting.is_none() && now_ns >= self.not_before_ns
    }

    pub fn is_idle(&self) -> bool {
        self.errands.is_empty()
            && self.claimed.is_empty()
            && self.cut.is_none()
            && self.collecting.is_none()
            && self.unreleased.is_empty()
    }
}

/// The trip in progress.
pub(crate) struct Trip {
    pub(crate) needed: ShardSet,
    /// The number of operations that were queued when the trip started.
    pub(crate) departed_with: usize,
}

pub(crate) struct Unreleased {
    pub(crate) homes: usize,
    pub(crate) answers: BTreeMap<u16, Box<Answers>>,
    pub(crate) replies: Vec<(ConnId, u64)>,
}

pub(crate) struct Collecting {
    /// `None` after a refusal.
    pub(crate) gather: Option<Box<Gather>>,
    pub(crate) awaited: usize,
}
