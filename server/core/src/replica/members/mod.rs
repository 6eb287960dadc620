//! Cluster membership, as seen by one core. The roster is the replicated list of nodes.
//!
//! - [`peers`]: known nodes. [`orders`], [`plan`]: adding and removing. [`versions`]: upgrades.
//! - [`address_changes`], [`names`], [`endpoints`]: peer addresses, DNS names and client addresses.
//! - [`fitness`]: whether a node should lead. `slow_disk`, [`hung_disk`]: disk health.
//! - `health`: whether a node has caught up. `healing`: replacing dead nodes.
//! - `archive_wait`: a new node votes once the archive has what its log lacks.
//! - [`topology`]: the view of cluster and Sentinel clients.
//! - `online_split`: more shards while the nodes serve. [`split`]: the same with a restart.
//!
//! The coordinator (core 0) gossips with other nodes and broadcasts its view to the other cores.
//! Founders are the nodes that bootstrapped the cluster.

pub mod address_changes;
mod archive_wait;
pub mod endpoints;
pub mod fitness;
mod healing;
mod health;
pub mod hung_disk;
mod limits;
pub mod names;
pub(crate) mod online_split;
pub mod orders;
pub mod peers;
pub mod plan;
mod slow_disk;
pub mod split;
pub mod topology;
pub mod versions;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use replication::group::NodeId;
use replication::group::roster::Roster;
use replication::ids::Lsn;

use crate::mesh::fitness::{DiskReport, FitnessRanking, UnfitReason};
use crate::mesh::members::{
    ClientEndpoints, ClusterView, CoreMembers, DiscoveryView, ExclusionReason, MembershipPlan,
    PlanProgress, SyncState,
};

#[derive(Default)]
pub struct Membership {
    /// An accepted change that waits until shard 0 is between two log entries of client writes.
    deferred_change: Option<crate::mesh::members::MembershipChange>,
    /// The coordinator's latest view.
    pub(super) view: ClusterView,
    /// The view was broadcast at least once. Until then, cores without shards know only the
    /// configured peers.
    is_view_broadcast: bool,
    /// The members of each core's groups. Only the coordinator has those of other cores.
    members_by_core: Vec<Option<CoreMembers>>,
    /// The peers that are members of any group.
    peers: BTreeMap<NodeId, SocketAddr>,
    /// A group's members have changed since `refresh_core_members` last ran.
    pub(super) members_changed: bool,
    /// Links to removed peers must be closed, after the last messages are sent.
    peers_changed: bool,
    /// The value last set on this core's groups: this node lets others campaign first.
    delays_campaign: bool,
    /// This node is no longer a member.
    pub(super) is_removed: bool,
    /// Why this node is excluded although it is in the roster.
    pub(super) exclusion: Option<ExclusionReason>,
    /// The target membership of all groups, and each core's progress towards it.
    plan: Option<MembershipPlan>,
    plan_progress: Vec<Option<PlanProgress>>,
    next_drain_ns: u64,
    archive_wait: ArchiveWait,
    /// The roster gossiped by peers. A node that joined while this one was down may now lead.
    gossiped_roster: Roster,
    address_overrides: BTreeMap<NodeId, AddressOverride>,
    endpoints: ClientEndpoints,
    /// On the coordinator: the state shown to Cluster and Sentinel clients.
    discovery: DiscoveryView,
    /// During an election, the leader before it.
    last_leader: Option<NodeId>,
    /// Connected peers that have been sent this node's client address.
    announced_to: BTreeMap<NodeId, base::machine::io::ConnId>,
    dns: DnsState,
    /// Timers for gossip, and for probing peers while there is no leader.
    next_gossip_ns: u64,
    leaderless_since_ns: u64,
    next_founder_probe_ns: u64,
    /// The warning about founders that this node waits for has been logged.
    has_logged_founder_wait: bool,
    /// A leader has been known since startup.
    has_had_leader: bool,
    fitness: Fitness,
    disk_watchdog: DiskWatchdog,
    pub(super) health: Health,
    pub(super) split: SplitState,
}

/// Learners that had caught up when shard 0 was at `index`. A later cut covers their checkpoints.
#[derive(Default)]
struct ArchiveWait {
    learners: Vec<NodeId>,
    index: u64,
    deadline_ns: u64,
    is_upload_wanted: bool,
    is_cut_wanted: bool,
}

/// The health of this core's replicas. The coordinator also knows its node, and the others.
#[derive(Default)]
pub(crate) struct Health {
    core_state: SyncState,
    next_sample_ns: u64,

    /// This node has been synced at some time since startup.
    was_synced: bool,
    /// When any peer was last heard.
    last_contact_ns: u64,
    /// The last time at which no node was waiting to confirm a peer's new address.
    addresses_confirmed_ns: u64,
    announced: PeerHealth,
    next_gossip_ns: u64,
    /// The latest reports of the peers that this node hears.
    peers: BTreeMap<NodeId, PeerHealth>,
    silences: BTreeMap<NodeId, Silence>,
    silences_updated_ns: u64,
}

#[derive(Default, PartialEq, Eq)]
struct PeerHealth {
    state: SyncState,
    unreachable: Vec<NodeId>,
    /// The node has yet to confirm some peer's new address.
    is_locating: bool,
}

/// A period in which no node hears a member.
#[derive(Default)]
struct Silence {
    duration_ns: u64,
    /// The cluster's size and highest node ID when the period began.
    cluster_size: usize,
    last_node: u64,
}

/// A split of the shards; on the coordinator.
#[derive(Default)]
pub struct SplitState {
    /// The roster revision that requested the split.
    revision: u64,
    /// This node's vote and, on the leader, those of its peers. An empty string means yes.
    votes: BTreeMap<NodeId, String>,
    /// When the leader began to wait for votes, and when it paused commands.
    vote_started_ns: Option<u64>,
    paused_since_ns: Option<u64>,
    next_vote_ns: u64,
    /// When the node shuts down. Set once the decision is persisted.
    shutdown_at_ns: Option<u64>,
    /// Why this node aborted the last split.
    failure: Option<String>,
    /// On a leader with an archive, once all nodes have agreed.
    final_cut: Option<SplitCut>,
}

/// The upload of the last writes before a split.
#[derive(Debug, Default)]
pub(crate) struct SplitCut {
    pub next_tick_ns: u64,
    pub result: Option<Result<(), String>>,
}

#[derive(Default)]
pub struct DiskWatchdog {
    /// The durable position and the count of completed writes. A large value takes many writes.
    last_progress: (Lsn, u64),
    /// Consecutive checks without progress. A pause of the process counts as one.
    stalled_checks: u32,
}

/// DNS resolution state, on the coordinator core.
#[derive(Default)]
pub struct DnsState {
    is_resolving: bool,
    next_lookup_ns: u64,
    /// Resolved addresses.
    resolved: Vec<SocketAddr>,
    /// Names that did not resolve.
    unresolved: Vec<String>,
}

/// A peer address that overrides the roster's.
#[derive(Clone, Copy, Debug)]
pub struct AddressOverride {
    address: SocketAddr,
    /// The roster's address at the time. The override ends when that changes.
    roster_address: SocketAddr,
    /// A connection succeeded. Otherwise the address only comes from the configuration.
    is_confirmed: bool,
}

/// A core's knowledge of its own log. The coordinator also knows its node, and the others.
#[derive(Default)]
pub struct Fitness {
    meter: slow_disk::LatencyMeter,
    full_since_ns: Option<u64>,
    reported: DiskReport,

    disks_by_core: BTreeMap<u16, DiskReport>,
    /// Of the slowest core, in the last second with writes.
    latency_us: u32,
    slowness: slow_disk::SlowDiskDetector,
    unmet_setting_since_ns: Option<u64>,
    is_isolated: bool,
    announced: Option<UnfitReason>,
    /// Why each unfit peer should not lead, and when its report expires.
    unfit_peers: BTreeMap<NodeId, (UnfitReason, u64)>,
    peer_latencies_us: BTreeMap<NodeId, u32>,
    /// This node's data fills its memory.
    is_outgrown: bool,
    has_announced_outgrown: bool,
    /// The peers that have said so of themselves, and when each report expires.
    outgrown_peers: BTreeMap<NodeId, u64>,
    ranking: FitnessRanking,
    next_gossip_ns: u64,
    next_handover_ns: u64,
}

impl Membership {
    pub(crate) fn split_failure(&self) -> Option<&str> {
        self.split.failure.as_deref()
    }

    /// Measures the latency of the log, between the start and the end of a turn.
    pub(crate) fn record_log_progress(&mut self, turn_ns: (u64, u64), durable: Lsn, appended: Lsn) {
        self.fitness.meter.on_turn(turn_ns, durable, appended);
    }
}
