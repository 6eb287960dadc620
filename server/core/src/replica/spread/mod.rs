//! Leaders spread: each shard has a leader of its own, and replicas on some of the nodes
//! (`docs/adr/0056`). The first shard is on all. Its leader has the roster and the balancer.
//!
//! - [`tenure`]: a shard is served, handed over or lost. [`moves`]: its members change.
//! - [`reports`]: leaders tell all nodes of their shards. [`verdict`]: the fate of a command.
//! - [`balancer`]: the choice of moves. [`balancing`]: its rounds, and the operator's orders.
//! - [`switch`]: from together to spread, and back. `loans`: a large shard borrows memory.

pub mod balancer;
pub mod balancing;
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

/// A core's part of it.
#[derive(Default)]
pub struct Spread {
    /// The first core's roster says so. The core follows once it can.
    pub(super) is_wanted: bool,
    /// Read behind the last input. A lease that holds then covers all commands that have come.
    pub(super) checked_ns: u64,
    /// By shard, of all cores.
    pub(super) leads: Vec<ShardLead>,
    /// By shard; those of other cores stay unused.
    tenures: Vec<Tenure>,
    /// The groups have had a tick since the flows looked, or a move can go on at once.
    pub(super) has_ticked: bool,
    /// Shards whose lead has gone, and when their subscribers hear of it. Clients then ask once for
    /// the slots, which have to name the next leader.
    left: Vec<(u16, u64)>,
    /// The shard whose wait for a leader is looked at next.
    next_timed: usize,
    /// Own reports of this turn.
    reports: Vec<Report>,
    /// Claims have changed since the flows looked.
    pub(super) has_news: bool,
    /// What other nodes' clients have published, as it came.
    published: Vec<Vec<u8>>,
    /// For a cut: clients hear of no further entry of this core's shards.
    pub(super) holds_replies: bool,
    /// Nodes that have not got all that this core's clients have published, and do not know.
    have_missed: BTreeSet<NodeId>,

    // On the first core.
    /// The newest report of each shard.
    known: Vec<Option<Report>>,
    statuses: BTreeMap<NodeId, Status>,
    moves: BTreeMap<u16, Move>,
    next_round_ns: u64,
    next_loans_ns: u64,
    /// How many shards each node holds, and the most of these.
    held: BTreeMap<NodeId, u16>,
    pub(super) held_max: u16,
    /// How many shards the log has as down.
    logged_down: usize,
}

/// The lead of one shard, as any core knows it.
#[derive(Clone, Copy, Debug, Default)]
pub struct ShardLead {
    pub here: LocalLeadState,
    pub claim: Option<Claim>,
    /// Of an own shard, or of one that is in hand.
    pub leased_until_ns: u64,
    /// The first tick at which commands had to wait.
    waits_since_ns: Option<u64>,
    is_down: bool,
}

/// The state of an own shard's lead.
#[derive(Debug, Default)]
struct Tenure {
    /// Followers that have the shard in memory, and until when that is believed.
    ready: Vec<(NodeId, u64)>,
    /// A learner that has caught up, the last entry then, and since when it waits for the archive.
    arrival: Option<(NodeId, u64, u64)>,
    /// With the time at which it is forgotten.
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
    /// The term of the leader that was told last, and when.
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
}
