//! The lead of the groups, and its state.
//!
//! - [`primary`]: one node leads all shards, its cores together by their [`coordinator`].
//! - [`standing`]: a replica leads, serves, follows, or reads its memory again; [`aside`] spares
//!   that.
//! - [`serving`]: the service for clients. [`handover`]: a planned failover. [`stopping`].
//! - [`growth`]: a lone server becomes the leader of a cluster of one.

pub mod aside;
pub mod coordinator;
pub mod growth;
pub mod handover;
pub mod primary;
pub mod serving;
mod shard_handover;
pub mod standing;
pub mod stopping;

use std::collections::BTreeMap;

use base::machine::founding::Founding;
use replication::group::NodeId;
use replication::ids::Index;

use crate::mesh::growth::IdleReport;
use crate::mesh::lead::{CoreStatus, Drained, LeaderEpoch};
use crate::mesh::question::Asker;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Serving {
    /// There are no other nodes, or this one leads and its lease holds.
    #[default]
    Everything,
    /// It leads but must not act on that yet, or not now: commands and replies wait.
    Waits,
    /// Another node leads, if it is known which.
    AsReplica(Option<NodeId>),
}

/// What the first core knows of all, itself included.
#[derive(Default)]
pub struct Coordinator {
    /// By core, as last heard; none where an answer to the last word is awaited.
    statuses: Vec<Option<CoreStatus>>,
    /// All were told to begin it, and not all have.
    opening: Option<LeaderEpoch>,
    told_until_ns: u64,
}

impl Coordinator {
    pub fn new(cores: usize) -> Coordinator {
        Coordinator { statuses: (0..cores).map(|_| None).collect(), ..Coordinator::default() }
    }

    fn all(&self, holds: impl Fn(&CoreStatus) -> bool) -> bool {
        self.statuses.iter().all(|stand| stand.as_ref().is_some_and(&holds))
    }

    /// Until when all cores but the first hold their leases in this period.
    pub fn others_leased_until_ns(&self, period: LeaderEpoch) -> u64 {
        let of = |stand: &Option<CoreStatus>| match stand {
            Some(stand) if stand.period == period => stand.leased_until_ns,
            _ => 0,
        };
        self.statuses.iter().skip(1).map(of).min().unwrap_or(u64::MAX)
    }
}

/// What a core has told the first one.
#[derive(Default)]
pub struct Told {
    period: LeaderEpoch,
    ready: Option<(u64, Vec<LogSeen>)>,
    leased_until_ns: u64,
    last_number: u64,
    /// It was told at all.
    once: bool,
}

/// Changes whenever a log, or how far it is decided or applied, does.
type LogSeen = (u16, u64, Index, Index, Index, usize, bool);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Idle,
    /// Clients are served; a follower is to have nearly everything.
    Approaching { until_ns: u64 },
    /// Clients' commands wait; the first core looks at the time.
    Draining { until_ns: u64 },
    /// The same on a lone server, which hands over to groups of its own.
    Growing,
    /// A node was told to stand for election.
    Transferring { to: NodeId, until_ns: u64 },
    /// It did not come about: this node stands for election.
    TakingBack { until_ns: u64 },
    /// Another node leads; clients that ask here once more are told so before the node stops.
    Lingering { until_ns: u64, quiet_ns: u64, bytes_in: u64 },
}

/// The hand-over of one shard. It passes through `Draining` and `Transferring`.
#[derive(Default)]
struct ShardHandover {
    stage: Stage,
    /// `None`: the cluster returns to a single leader.
    target: Option<NodeId>,
    /// Consecutive attempts that timed out, and the earliest time for the next one.
    failures: u32,
    not_before_ns: u64,
}

/// The hand-overs of one core.
#[derive(Default)]
pub struct Handover {
    stage: Stage,
    /// The node that is to lead; any that is close if it is left open.
    target: Option<NodeId>,
    /// No node takes over: this one ends its period, so that leaders can be spread or shards
    /// split.
    for_spread: bool,
    /// The node stops once it is over, however it went.
    stops: bool,
    /// Since when clients wait.
    held_since_ns: u64,
    /// Counts the times that commands were made to wait.
    hold: u32,
    /// What this core has said of itself in this one.
    said: Option<Vec<NodeId>>,
    /// What the first core has heard of all.
    drained: Vec<Drained>,
    /// How the last one went, and how many went well.
    last: Option<&'static str>,
    done_count: u64,
    /// The first core has nothing to hand over.
    lets_stop: bool,
    /// The stage has changed at the end of a turn: what follows from it wants one.
    wants_turn: bool,
    stopping: Stopping,
    /// With a leader per shard: the shards that are handed over one by one.
    shards: BTreeMap<u16, ShardHandover>,
    /// A stopping node waits until then for those.
    stop_until_ns: Option<u64>,
}

impl Handover {
    /// Commands wait: not for want of a lease, but so that nothing new is under way.
    #[inline]
    pub fn holds_commands(&self) -> bool {
        matches!(self.stage, Stage::Draining { .. } | Stage::Growing)
    }

    #[inline]
    pub fn is_growing(&self) -> bool {
        matches!(self.stage, Stage::Growing)
    }

    /// Nothing that was executed on this core is in doubt.
    pub fn has_drained(&self) -> bool {
        self.awaits_leader() || self.holds_commands() && self.said.is_some()
    }

    /// Who leads is being settled: not to know it is no reason to refuse a client.
    pub fn awaits_leader(&self) -> bool {
        matches!(self.stage, Stage::Transferring { .. } | Stage::TakingBack { .. })
    }

    /// `master_failover_state` of INFO.
    pub fn state(&self) -> &'static str {
        match self.stage {
            Stage::Idle | Stage::Growing | Stage::Lingering { .. } => "no-failover",
            Stage::Approaching { .. } | Stage::Draining { .. } => "waiting-for-sync",
            Stage::Transferring { .. } | Stage::TakingBack { .. } => "failover-in-progress",
        }
    }

    pub fn last(&self) -> &'static str {
        self.last.unwrap_or("none")
    }

    /// The node stops once it is over.
    pub fn stops(&self) -> bool {
        self.stops
    }

    pub fn is_idle(&self) -> bool {
        self.stage == Stage::Idle
    }

    /// FAILOVER ABORT can still put an end to it.
    pub fn is_under_way(&self) -> bool {
        self.state() != "no-failover"
    }

    fn begin(&mut self, target: Option<NodeId>, until_ns: u64) {
        self.target = target;
        self.for_spread = false;
        self.enter(Stage::Approaching { until_ns });
    }

    fn enter(&mut self, stage: Stage) {
        self.stage = stage;
        self.wants_turn = true;
    }

    pub(crate) fn done_count(&self) -> u64 {
        self.done_count
    }

    pub(crate) fn wants_turn(&self) -> bool {
        self.wants_turn
    }

    pub(crate) fn on_turn(&mut self) {
        self.wants_turn = false;
    }

    pub(crate) fn stopping_since_ns(&self) -> u64 {
        self.stopping.since_ns
    }
}

/// How far the cores of a node that stops are.
#[derive(Default)]
pub struct Stopping {
    /// The cores that have nothing to answer, as the first one has heard.
    quiet: Vec<u16>,
    /// What this core has said.
    said: bool,
    /// No core has.
    all_quiet: bool,
    /// Since when this core answers what it has and takes no more.
    pub(super) since_ns: u64,
}

/// The way of one core from a lone server to a node.
#[derive(Default)]
pub struct Growth {
    /// On the first core: the client of NODES GROW, and what is to be stored.
    pub(super) asker: Option<Asker>,
    founding: Option<Founding>,
    /// Of this core's next report.
    attempt: u32,
    round: u32,
    was_busy: bool,
    /// Its last report may end the rounds, so it serves no blocked client either.
    is_at_rest: bool,
    /// Of all cores. One may come before the first core's word to hold.
    reports: Vec<IdleReport>,
    /// The entries of all own shards, counted behind the empty ones.
    ended_at: Option<u64>,
}
