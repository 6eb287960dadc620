//! Spread mode: each shard has its own leader, and replicas on some nodes (`docs/adr/0056`). Shard
//! 0 is on all nodes. Its leader maintains the roster (member list) and runs the balancer.
//!
//! - [`tenure`]: gaining and losing a shard's leadership. [`moves`]: changing its members.
//! - [`reports`]: leaders broadcast shard status. [`verdict`]: run, delay or redirect a command.
//! - [`balancer`]: chooses moves. [`balancing`]: runs the balancer and manual moves.
//! - [`switch`]: entering and leaving this mode. `loans`: a large shard borrows memory.
//! - `copies`: reads at followers.

pub mod balancer;
pub mod balancing;
mod copies;
pub mod limits;
mod loans;
pub mod moves;
pub mod reports;
pub mod switch;
pub mod tenure;
pub mod verdict;

use std::collections::{BTreeMap, BTreeSet};

use replication::group::NodeId;

use crate::mesh::spread::{Claim, Goal, LocalLeadState, Report, Status};

/// One core's state in spread mode.
#[derive(Default)]
pub struct Spread {
    /// The roster specifies spread mode. This core switches as soon as it can.
    pub(super) is_wanted: bool,
    /// The clock, read after the last input. A lease valid then covers all commands received.
    pub(super) checked_ns: u64,
    /// By shard, of all cores.
    pub(super) leads: Vec<ShardLead>,
    /// By shard. Empty on a node without replica ports.
    pub(super) voters: Vec<Vec<NodeId>>,
    /// By shard; those of other cores stay unused.
    tenures: Vec<Tenure>,
    /// A tick has passed since `take_tick`, or a move can continue at once.
    pub(super) has_ticked: bool,
    /// Shards no longer led here, and when to notify their subscribers. Clients then refresh the
    /// slot map only once, so it must already name the next leader.
    left: Vec<(u16, u64)>,
    /// The shard whose wait for a leader is looked at next.
    next_timed: usize,
    /// Own reports of this turn.
    reports: Vec<Report>,
    /// Leadership claims have changed since `take_news`.
    pub(super) has_news: bool,
    /// Pub/sub messages from other nodes, still encoded.
    published: Vec<Vec<u8>>,
    /// Likewise search messages, with their senders, shards and kinds.
    searches: Vec<(NodeId, u16, u8, Vec<u8>)>,
    /// An archive cut is in progress, so this core releases no further entries.
    pub(super) holds_replies: bool,
    /// Peers that missed pub/sub messages from this core and have not been notified.
    have_missed: BTreeSet<NodeId>,

    // On the coordinator.
    /// The newest report of each shard.
    known: Vec<Option<Report>>,
    statuses: BTreeMap<NodeId, Status>,
    moves: BTreeMap<u16, Move>,
    next_round_ns: u64,
    next_loans_ns: u64,
    /// How many shards each node holds, and the most of these.
    held: BTreeMap<NodeId, u16>,
    pub(super) held_max: u16,
    /// The number of leaderless shards last logged.
    logged_down: usize,
}

/// The leadership of one shard, as any core knows it.
#[derive(Clone, Copy, Debug, Default)]
pub struct ShardLead {
    pub here: LocalLeadState,
    pub claim: Option<Claim>,
    /// Valid only for a shard that this core owns or holds.
    pub leased_until_ns: u64,
    /// The first tick at which commands had to wait.
    waits_since_ns: Option<u64>,
    is_down: bool,
    /// The owning core has announced a readable follower copy.
    pub(crate) has_copy: bool,
}

/// The state of an own shard's lead.
#[derive(Debug, Default)]
struct Tenure {
    /// Followers that have the shard in memory, and until when that is believed.
    ready: Vec<(NodeId, u64)>,
    /// A learner that has caught up, the last entry then, and since when it waits for the archive.
    arrival: Option<(NodeId, u64, u64)>,
    /// The target placement, and when it expires.
    goal: Option<(Goal, u64)>,
    /// The next report, the last entry when its members were first seen, and its time.
    report: Option<Report>,
    since: u64,
    due_ns: u64,
    /// Reads and changes at the last report, and its time.
    counted: (u64, u64),
    /// Two checkpoints say that the replica is vacant, or soon will.
    is_sealed: bool,
}

/// A move that the balancer has begun.
#[derive(Debug)]
struct Move {
    goal: Goal,
    began_ns: u64,
    /// The term of the leader to which the goal was last sent, and when.
    told: Option<(u64, u64)>,
}

impl Spread {
    pub fn new(shard_count: usize) -> Spread {
        Spread {
            leads: vec![ShardLead::default(); shard_count],
            tenures: (0..shard_count).map(|_| Tenure::default()).collect(),
            known: vec![None; shard_count],
            ..Spread::default()
        }
    }

    pub fn here(&self, shard: u16) -> LocalLeadState {
        self.leads[usize::from(shard)].here
    }

    pub(crate) fn lead(&self, shard: u16) -> &ShardLead {
        &self.leads[usize::from(shard)]
    }

    pub(crate) fn set_lease(&mut self, shard: u16, until_ns: u64) {
        self.leads[usize::from(shard)].leased_until_ns = until_ns;
    }

    pub(crate) fn on_voters(&mut self, changes: Vec<(u16, Vec<NodeId>)>) {
        self.voters.resize(self.leads.len(), Vec::new());
        changes.into_iter().for_each(|(shard, voters)| self.voters[usize::from(shard)] = voters);
    }

    pub(crate) fn is_wanted(&self) -> bool {
        self.is_wanted
    }

    /// Commands that wait for a leader are to be admitted again.
    pub(crate) fn note_news(&mut self) {
        self.has_news = true;
    }

    pub(crate) fn take_news(&mut self) -> bool {
        std::mem::take(&mut self.has_news)
    }

    pub(crate) fn take_tick(&mut self) -> bool {
        std::mem::take(&mut self.has_ticked)
    }

    pub(crate) fn take_published(&mut self) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.published)
    }

    pub(crate) fn has_lost_publications(&self) -> bool {
        !self.have_missed.is_empty()
    }

    pub(crate) fn hold_replies(&mut self) {
        self.holds_replies = true;
    }

    pub(crate) fn take_searches(&mut self) -> Vec<(NodeId, u16, u8, Vec<u8>)> {
        std::mem::take(&mut self.searches)
    }
}
