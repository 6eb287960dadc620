//! Cluster membership, as seen by one core. The roster is the replicated list of nodes.
//!
//! - [`peers`]: known nodes. [`orders`], [`plan`]: adding and removing. [`versions`]: upgrades.
//! - [`moves`], [`names`], [`entrances`]: peer addresses, DNS names and client addresses.
//! - [`fitness`]: whether a node should lead. `slow_disk`, [`hanging`]: disk health.
//! - `health`: whether a node has caught up. `healing`: replacing dead nodes.
//! - [`topology`]: the view of cluster and Sentinel clients. [`split`]: increasing the shard count.

pub mod entrances;
pub mod fitness;
pub mod hanging;
mod healing;
mod health;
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
use crate::mesh::members::{
    ClusterView, Entrances, Followed, GroupsHave, Out, Outlook, Plan, SyncState,
};

#[derive(Default)]
pub struct Membership {
    /// An accepted order that waits until shard 0 is between entries.
    deferred: Option<crate::mesh::members::MembersOrder>,
    /// The coordinator's latest view.
    pub(super) around: ClusterView,
    /// The view was broadcast at least once. Until then, cores without shards know only the
    /// configured peers.
    around_told: bool,
    /// The members of each core's groups. Only the coordinator has those of other cores.
    of_cores: Vec<Option<GroupsHave>>,
    /// The peers that are members of any group.
    peers: BTreeMap<NodeId, SocketAddr>,
    /// A group's members have changed since `note_members` last ran.
    pub(super) changed: bool,
    /// Links to removed peers must be closed, after the last messages are sent.
    peers_changed: bool,
    /// The value last set on this core's groups: this node lets others campaign first.
    is_reluctant: bool,
    /// This node is no longer a member.
    pub(super) removed: bool,
    /// Why this node is excluded although it is in the roster.
    pub(super) out: Option<Out>,
    /// The target membership of all groups, and each core's progress towards it.
    plan: Option<Plan>,
    followed: Vec<Option<Followed>>,
    next_drain_ns: u64,
    /// The roster gossiped by peers. A node that joined while this one was down may now lead.
    heard: Roster,
    found: BTreeMap<NodeId, Found>,
    endpoints: Entrances,
    /// On the coordinator.
    outlook: Outlook,
    /// During an election, the leader before it.
    last_leader: Option<NodeId>,
    /// Connected peers that have been sent this node's client address.
    greeted: BTreeSet<NodeId>,
    names: Names,
    /// Timers for gossip, and for probing peers while there is no leader.
    next_gossip_ns: u64,
    leaderless_ns: u64,
    next_call_ns: u64,
    /// The warning about founders that this node waits for has been logged.
    has_named_unmet: bool,
    /// A leader has been known since startup.
    has_had_leader: bool,
    fitness: Fitness,
    hanging: Hanging,
    pub(super) health: Health,
    pub(super) split: Splitting,
}

/// The health of this core's replicas. The coordinator also knows its node, and the others.
#[derive(Default)]
pub(crate) struct Health {
    of_core: SyncState,
    next_sample_ns: u64,

    /// This node has been synced at some time since startup.
    was_synced: bool,
    /// When any peer was last heard.
    connected_ns: u64,
    /// When no node was last known to be locating a peer.
    located_ns: u64,
    announced: PeerHealth,
    next_gossip_ns: u64,
    /// The latest reports of the peers that this node hears.
    peers: BTreeMap<NodeId, PeerHealth>,
    silences: BTreeMap<NodeId, Silence>,
    timed_ns: u64,
}

#[derive(Default, PartialEq, Eq)]
struct PeerHealth {
    state: SyncState,
    unheard: Vec<NodeId>,
    is_locating: bool,
}

/// A period in which no node hears a member.
#[derive(Default)]
struct Silence {
    length_ns: u64,
    /// The cluster's size and highest node ID when the period began.
    size: usize,
    last_node: u64,
}

/// A split of the shards; on the coordinator.
#[derive(Default)]
pub struct Splitting {
    /// The roster revision that requested the split.
    revision: u64,
    /// This node's vote and, on the leader, those of its peers. An empty string means yes.
    answers: BTreeMap<NodeId, String>,
    /// When the leader began to wait for votes, and when it paused commands.
    asked_ns: Option<u64>,
    held_ns: Option<u64>,
    next_answer_ns: u64,
    /// When the node shuts down. Set once the decision is persisted.
    stops_ns: Option<u64>,
    /// Why this node aborted the last split.
    failure: Option<String>,
}

#[derive(Default)]
pub struct Hanging {
    /// The durable position and the count of completed writes. A large value takes many writes.
    seen: (Lsn, u64),
    /// Consecutive checks without progress. A pause of the process counts as one.
    looks: u32,
}

/// DNS resolution state, on the coordinator core.
#[derive(Default)]
pub struct Names {
    is_looking: bool,
    next_ns: u64,
    /// Resolved addresses.
    found: Vec<SocketAddr>,
    /// Names that did not resolve.
    unknown: Vec<String>,
}

/// A peer address that overrides the roster's.
#[derive(Clone, Copy, Debug)]
pub struct Found {
    address: SocketAddr,
    /// The roster's address at the time. The override ends when that changes.
    instead_of: SocketAddr,
    /// A connection succeeded. Otherwise the address only comes from the configuration.
    reached: bool,
}

/// A core's knowledge of its own log. The coordinator also knows its node, and the others.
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
