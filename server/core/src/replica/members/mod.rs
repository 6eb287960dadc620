//! The members of the cluster, as a core knows them.
//!
//! - [`peers`]: the nodes. [`orders`], [`plan`]: they come and go. [`versions`]: their programs.
//! - [`moves`], [`names`], [`entrances`]: their addresses.
//! - [`fitness`]: whether they should lead. `slow_disk`, [`hanging`]: their disks.
//! - [`topology`]: the view of cluster and Sentinel clients. [`split`]: they get more shards.

pub mod entrances;
pub mod fitness;
pub mod hanging;
mod limits;
pub mod moves;
pub mod names;
pub mod orders;
pub mod peers;
pub mod plan;
mod slow_disk;
pub mod split;
pub mod topology;
pub mod versions;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use replication::group::NodeId;
use replication::group::roster::Roster;
use replication::ids::Lsn;

use crate::mesh::fitness::{DiskReport, Ranking, Unfit};
use crate::mesh::members::{ClusterView, Entrances, Followed, GroupsHave, Out, Outlook, Plan};

/// What a core knows of the nodes of its cluster.
#[derive(Default)]
pub struct Membership {
    /// The first core's word.
    pub(super) around: ClusterView,
    /// The other cores have heard it since the start: those without a shard know nobody but whom
    /// the operator has named.
    around_told: bool,
    /// All nodes of the groups of each core: on the first core of all, on others their own.
    of_cores: Vec<Option<GroupsHave>>,
    /// The other nodes that any group has.
    peers: BTreeMap<NodeId, SocketAddr>,
    /// Members of a group have changed since that was looked at.
    pub(super) changed: bool,
    /// Links with who has gone are to end, once what was said last is out.
    peers_changed: bool,
    /// What this core's groups were told last: this node leaves elections to others.
    is_reluctant: bool,
    /// This node is none of them any more.
    pub(super) removed: bool,
    /// It takes no part for this reason.
    pub(super) out: Option<Out>,
    /// What is to become of all groups' members, and how far each core is with it.
    plan: Option<Plan>,
    followed: Vec<Option<Followed>>,
    next_drain_ns: u64,
    /// What others have said: nodes that came while this one was away may lead by now.
    heard: Roster,
    found: BTreeMap<NodeId, Found>,
    entrances: Entrances,
    /// On the first core.
    outlook: Outlook,
    /// During an election, the leader before it.
    last_leader: Option<NodeId>,
    /// Nodes that are linked, and have heard where clients reach this one.
    greeted: BTreeSet<NodeId>,
    names: Names,
    /// When others hear from this node, and when it asks why it hears of no leader.
    next_gossip_ns: u64,
    leaderless_ns: u64,
    next_call_ns: u64,
    /// The log has named the founders that this node waits for.
    has_named_unmet: bool,
    /// Since it was started.
    has_had_leader: bool,
    fitness: Fitness,
    hanging: Hanging,
    pub(super) split: Splitting,
}

/// A split of the shards; on the first core.
#[derive(Default)]
pub struct Splitting {
    /// The revision of the roster that has asked.
    revision: u64,
    /// Of this node, and at the leader of the others. An empty text is a yes.
    answers: BTreeMap<NodeId, String>,
    /// When this node began to wait as the leader: while it serves, and while it does not.
    asked_ns: Option<u64>,
    held_ns: Option<u64>,
    next_answer_ns: u64,
    /// The plan is kept as decided. The node stops then.
    stops_ns: Option<u64>,
    /// Why this node gave up the last one.
    failure: Option<String>,
}

#[derive(Default)]
pub struct Hanging {
    /// What was durable, and how many writes had ended: a large value is many writes.
    seen: (Lsn, u64),
    /// How often the log was looked at since, and that was the same. A process that stood still has
    /// looked once.
    looks: u32,
}

/// What is known of names; on the first core.
#[derive(Default)]
pub struct Names {
    is_looking: bool,
    next_ns: u64,
    /// Where they lead.
    found: Vec<SocketAddr>,
    /// Those that had no address.
    unknown: Vec<String>,
}

/// A node is elsewhere than the roster has it.
#[derive(Clone, Copy, Debug)]
pub struct Found {
    address: SocketAddr,
    /// Where the roster had it. What that says later counts before this.
    instead_of: SocketAddr,
    /// It was reached there; an operator may just have said so.
    reached: bool,
}

/// A core's knowledge of its own log. The first core also knows its node, and the others.
#[derive(Default)]
pub struct Fitness {
    meter: slow_disk::LatencyMeter,
    full_since_ns: Option<u64>,
    reported: DiskReport,

    cores: BTreeMap<u16, DiskReport>,
    /// Of the slowest core, in the last second with writes.
    latency_us: u32,
    slowness: slow_disk::Slowness,
    setting_since_ns: Option<u64>,
    is_isolated: bool,
    announced: Option<Unfit>,
    /// The reasons of other nodes, and until when each holds.
    others: BTreeMap<NodeId, (Unfit, u64)>,
    latencies_us: BTreeMap<NodeId, u32>,
    ranking: Ranking,
    next_gossip_ns: u64,
    next_try_ns: u64,
}

impl Membership {
    pub(crate) fn split_failure(&self) -> Option<&str> {
        self.split.failure.as_deref()
    }

    /// Measures the latency of the log, between the start and the end of a turn.
    pub(crate) fn note_log_progress(&mut self, turn_ns: (u64, u64), durable: Lsn, appended: Lsn) {
        self.fitness.meter.on_turn(turn_ns, durable, appended);
    }
}
