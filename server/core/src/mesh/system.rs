//! Updates that the coordinator (core 0) sends to the other cores about the system keyspace: the
//! replicated users, functions and settings.

use std::collections::BTreeMap;

use engine::system::Records;

#[derive(Clone, Debug)]
pub struct SystemMessage {
    pub records: Records,
    /// This node had no lease, so clients may have authenticated against outdated users.
    pub is_late: bool,
    pub currency: Freshness,
}

/// How current this node's copy of the system keyspace is. A lease is the leader's promise not to
/// acknowledge a change before the lease holder has it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Freshness {
    /// At a leader: every node has this revision, or has no lease.
    pub confirmed: u64,
    /// Until then, the leader acknowledges no change that this node lacks.
    pub leased_until_ns: u64,
    /// A recent time at which this node led, and so had the newest records. Else 0.
    pub led_at_ns: u64,
    /// At a follower: newer records are on their way.
    pub is_behind: bool,
    /// At a follower: its cached scripts are still on their way to a new leader.
    pub has_unsent_scripts: bool,
}

/// A CONFIG SET or CONFIG RESET with cluster settings.
#[derive(Clone, Debug, Default)]
pub struct SettingsChange {
    /// For the cluster. `None` resets a setting.
    pub cluster: BTreeMap<String, Option<String>>,
    /// For this node, once the cluster has confirmed its part.
    pub local: Vec<(String, Vec<u8>)>,
    /// For the client's core at once, so that the rest of its transaction sees them.
    pub previewed: Vec<(String, Vec<u8>)>,
}
