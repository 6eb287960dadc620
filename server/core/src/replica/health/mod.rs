//! Whether the nodes are able to vote and to lead.
//!
//! - `sync`: whether a node has caught up. `healing`: the replacement of dead nodes.
//! - `fitness`: whether a node should lead. `slow_disk`, `hung_disk`: the health of its disk.

pub(crate) mod fitness;
mod healing;
pub(crate) mod hung_disk;
mod limits;
mod slow_disk;
mod sync;

use std::collections::BTreeMap;

use replication::group::NodeId;
use replication::ids::Lsn;

use crate::mesh::fitness::{DiskReport, FitnessRanking, UnfitReason};
use crate::mesh::members::SyncState;

/// The health of this core's replicas. The coordinator also knows its node, and the others.
#[derive(Default)]
pub(crate) struct Health {
    pub(super) core_state: SyncState,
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

#[derive(Default)]
pub struct DiskWatchdog {
    /// The durable position and the count of completed writes. A large value takes many writes.
    last_progress: (Lsn, u64),
    /// Consecutive checks without progress. A pause of the process counts as one.
    stalled_checks: u32,
}

/// A core's knowledge of its own log. The coordinator also knows its node, and the others.
#[derive(Default)]
pub struct Fitness {
    pub(super) meter: slow_disk::LatencyMeter,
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
    announced_lack: Lack,
    /// A log has run out of room, or has room again, since the last assessment.
    has_news: bool,
    /// What each peer has said of itself, and when its report expires.
    lacking_peers: BTreeMap<NodeId, (Lack, u64)>,
    pub(super) ranking: FitnessRanking,
    next_gossip_ns: u64,
    next_handover_ns: u64,
}

/// What a node has no room for. A follower cannot refuse entries, so its leader refuses commands.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
struct Lack {
    /// Its data fills its memory.
    is_outgrown: bool,
    /// Its log has hardly any room left, even for deletions.
    is_spent: bool,
}
