//! This core's gatherings, or trips: requests that borrow shards for a cross-core command.
//!
//! A trip claims each shard from its owner, runs the waiting commands, and returns the shards.
//! Replies are held until the owners report the writes as released (committed on all shards
//! involved). At a follower the shards must first be aligned: applied up to a consistent point.

use std::collections::{BTreeMap, HashMap};

use base::limits::TUNNEL_PRIMARY_NS_MAX;
use base::machine::io::ConnId;
use base::placement::ShardSet;

use crate::mesh::message::{Answers, Gather};

/// The gatherings that this core started.
#[derive(Default)]
pub struct Gatherings {
    /// The trip that is collecting shards for this core's queued clients.
    pub(crate) current_trip: Option<Trip>,
    /// Trips of any purpose with unanswered claims, by id.
    pub(crate) awaiting_grants: BTreeMap<u64, PendingGrants>,
    /// The id of the trip that takes a cut (a consistent point across shards).
    pub(crate) cut_trip: Option<u64>,
    /// Trips for a single blocked client that is next in line for a key, by trip id.
    pub(crate) wakeup_trips: HashMap<u64, (ConnId, ShardSet)>,
    /// Per borrowed shard: the log index that must be released before the running trip replies.
    pub(crate) borrowed_fences: BTreeMap<u16, u64>,
    /// Replies held until every owning core has released the running trip's writes.
    pub(crate) held_replies: Vec<(ConnId, u64)>,
    /// Held replies for other cores' clients whose operations share this trip, by core.
    pub(crate) remote_replies: BTreeMap<u16, Box<Answers>>,
    /// Trips with unreleased writes: their held replies, and how many owning cores have yet to
    /// confirm.
    pub(crate) unreleased: HashMap<u64, UnreleasedTrip>,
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
    /// Records that the running trip's replies depend on entry `index` of `shard`.
    pub fn note_foreign(&mut self, shard: u16, index: u64) {
        let fence = self.borrowed_fences.entry(shard).or_insert(0);
        *fence = (*fence).max(index);
    }

    /// Marks the start of an operation on borrowed shards. Returns the trip id.
    pub fn begin_run(&mut self) -> u64 {
        self.running = true;
        self.last_id += 1;
        self.last_id
    }

    /// Registers a trip that retries one blocked client's command. Returns the trip id.
    pub fn begin_errand(&mut self, conn: ConnId, needed: ShardSet) -> u64 {
        self.last_id += 1;
        self.wakeup_trips.insert(self.last_id, (conn, needed));
        self.last_id
    }

    /// Records that a read found its shards unaligned. Returns whether the wait has timed out.
    pub fn record_unaligned(&mut self, now_ns: u64) -> bool {
        let streak =
            self.unaligned_ns.filter(|(_, last_ns)| now_ns < last_ns + TUNNEL_PRIMARY_NS_MAX);
        let first_ns = streak.map_or(now_ns, |(first_ns, _)| first_ns);
        self.unaligned_ns = Some((first_ns, now_ns));
        now_ns >= first_ns + TUNNEL_PRIMARY_NS_MAX
    }

    pub fn record_aligned(&mut self, shards: &ShardSet) {
        (self.aligned, self.unaligned_ns) = (shards.clone(), None);
    }

    pub fn is_running(&self) -> bool {
        self.running
    }

    pub fn can_start(&self, now_ns: u64) -> bool {
        self.current_trip.is_none() && now_ns >= self.not_before_ns
    }

    pub fn is_idle(&self) -> bool {
        self.wakeup_trips.is_empty()
            && self.awaiting_grants.is_empty()
            && self.cut_trip.is_none()
            && self.current_trip.is_none()
            && self.unreleased.is_empty()
    }
}

/// The trip in progress.
pub(crate) struct Trip {
    pub(crate) needed: ShardSet,
    /// The number of operations that were queued when the trip started.
    pub(crate) queued_at_start: usize,
}

pub(crate) struct UnreleasedTrip {
    pub(crate) pending_owners: usize,
    pub(crate) remote_replies: BTreeMap<u16, Box<Answers>>,
    pub(crate) held_replies: Vec<(ConnId, u64)>,
}

pub(crate) struct PendingGrants {
    /// `None` after a refusal.
    pub(crate) gather: Option<Box<Gather>>,
    pub(crate) pending_claims: usize,
}
