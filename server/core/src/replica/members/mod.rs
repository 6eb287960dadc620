//! Cluster membership, as seen by one core. The roster is the replicated list of nodes.
//!
//! - [`peers`]: known nodes. [`orders`], [`plan`]: adding and removing. [`versions`]: upgrades.
//! - [`address_changes`], [`names`], [`endpoints`]: peer addresses, DNS names and client addresses.
//! - `archive_wait`: a new node votes once the archive has what its log lacks.
//! - [`topology`]: the view of cluster and Sentinel clients.
//!
//! The coordinator (core 0) gossips with other nodes and broadcasts its view to the other cores.
//! Founders are the nodes that bootstrapped the cluster.

pub mod address_changes;
mod archive_wait;
pub mod endpoints;
pub mod names;
pub mod orders;
pub mod peers;
pub mod plan;
pub mod topology;
pub mod versions;

use std::collections::BTreeMap;
use std::net::SocketAddr;

use replication::group::Members;
use replication::group::NodeId;
use replication::group::roster::Roster;
use replication::ids::Lsn;

use super::health::{DiskWatchdog, Fitness, Health};
use super::split::SplitState;
use crate::mesh::members::{
    ClientEndpoints, ClusterView, CoreMembers, DiscoveryView, ExclusionReason, MembershipPlan,
    PlanProgress,
};

#[derive(Default)]
pub struct Membership {
    /// An accepted change that waits until shard 0 is between two log entries of client writes.
    pub(super) deferred_change: Option<crate::mesh::members::MembershipChange>,
    /// The members that the last accepted command has asked for.
    ordered_members: Option<Members>,
    /// The coordinator's latest view.
    pub(super) view: ClusterView,
    /// The view was broadcast at least once. Until then, cores without shards know only the
    /// configured peers.
    pub(super) is_view_broadcast: bool,
    /// The members of each core's groups. Only the coordinator has those of other cores.
    pub(super) members_by_core: Vec<Option<CoreMembers>>,
    /// The peers that are members of any group.
    pub(super) peers: BTreeMap<NodeId, SocketAddr>,
    /// A group's members have changed since `refresh_core_members` last ran.
    pub(super) members_changed: bool,
    /// Links to removed peers must be closed, after the last messages are sent.
    peers_changed: bool,
    /// The value last set on this core's groups: this node lets others campaign first.
    pub(super) delays_campaign: bool,
    /// This node is no longer a member.
    pub(super) is_removed: bool,
    /// Why this node is excluded although it is in the roster.
    pub(super) exclusion: Option<ExclusionReason>,
    /// The target membership of all groups, and each core's progress towards it.
    pub(super) plan: Option<MembershipPlan>,
    pub(super) plan_progress: Vec<Option<PlanProgress>>,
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
    /// On the coordinator: until when the first election waits for peers that load their data.
    awaits_loading_until_ns: u64,
    /// The warning about founders that this node waits for has been logged.
    has_logged_founder_wait: bool,
    /// A leader has been known since startup.
    has_had_leader: bool,
    pub(super) fitness: Fitness,
    pub(super) disk_watchdog: DiskWatchdog,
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

impl Membership {
    pub(crate) fn split_failure(&self) -> Option<&str> {
        self.split.failure.as_deref()
    }

    /// Measures the latency of the log, between the start and the end of a turn.
    pub(crate) fn record_log_progress(&mut self, turn_ns: (u64, u64), durable: Lsn, appended: Lsn) {
        self.fitness.meter.on_turn(turn_ns, durable, appended);
    }
}
