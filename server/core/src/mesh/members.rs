//! Cross-core messages about cluster membership: the view that the coordinator (core 0) broadcasts,
//! requested changes and their progress, and the addresses that nodes announce for clients. The
//! roster is the replicated member list.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use replication::group::roster::{Roster, RosterEntry};
use replication::group::{Members, NodeId};
use replication::link::hello::DirectoryId;
use replication::version::Version;

use super::kinds::{ANNOUNCEMENT, CLIENT_ENDPOINT};
use super::lead::LeaderEpoch;

/// The coordinator core's view of the cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ClusterView {
    /// The member list, from shard 0's group or the configuration.
    pub(crate) roster: Roster,
    /// A newer roster, gossiped by a peer.
    pub(crate) gossiped_roster: Roster,
    pub(crate) peers: BTreeMap<NodeId, SocketAddr>,
    pub(crate) endpoints: ClientEndpoints,
    pub(crate) discovery: DiscoveryView,
    pub(crate) ranking: super::fitness::FitnessRanking,
    /// Addresses resolved from peer names, not yet matched to nodes.
    pub(crate) resolved_addresses: Vec<SocketAddr>,
    pub(crate) is_removed: bool,
}

/// The nodes of a core's groups.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CoreMembers {
    pub from: u16,
    pub(crate) nodes: Vec<RosterEntry>,
    /// All of the groups have removed this node.
    pub(crate) is_removed: bool,
    pub(crate) state: SyncState,
}

/// The state of the least advanced replica of a core or node.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum SyncState {
    #[default]
    Behind = 0,
    /// Has the data, but cannot be counted on for a majority.
    CaughtUp = 1,
    Synced = 2,
}

/// Why a node is excluded although it is a member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ExclusionReason {
    /// Its data directory lacks entries that it had acknowledged.
    Outdated,
    /// Another process runs as the node.
    Twin,
    /// A surviving node forced a quorum without it.
    LeftBehind,
    /// The others know the node by another directory.
    Wiped,
    /// It has committed entries that the leader lacks, and may be their only copy.
    Diverged,
}

impl ExclusionReason {
    /// The error returned to clients.
    pub fn refusal(self) -> &'static str {
        match self {
            ExclusionReason::Outdated => {
                "READONLY The data directory of this node is older than its acknowledged \
                 writes; the node is excluded from the cluster"
            }
            ExclusionReason::Twin => {
                "READONLY Another process runs as this node of the cluster; this one is excluded"
            }
            ExclusionReason::LeftBehind => {
                "READONLY This node was excluded from the cluster by force-quorum"
            }
            ExclusionReason::Wiped => {
                "READONLY The other nodes know this one by another data directory; it is \
                 excluded from the cluster"
            }
            ExclusionReason::Diverged => {
                "READONLY This node has acknowledged writes that the other nodes have lost; it \
                 is excluded from the cluster to keep them. Do not wipe it, and see its log"
            }
        }
    }
}

/// The target membership of all groups, taken from shard 0's. Valid for one leader epoch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembershipPlan {
    pub(crate) epoch: LeaderEpoch,
    pub(crate) number: u64,
    pub(crate) members: Members,
    /// A learner that is being promoted. It becomes a voter in all other groups first, and in shard
    /// 0's last.
    pub(crate) promoting: Option<NodeId>,
}

impl MembershipPlan {
    /// The target members of a group other than shard 0's, where a learner may already vote.
    pub(crate) fn target_for_group(&self, current: &Members) -> Members {
        let should_vote =
            |node: &&NodeId| current.voters.contains(node) || self.promoting == Some(**node);
        let promoted = self.members.learners.iter().filter(should_vote);
        promoted.fold(self.members.clone(), |target, node| with_voter(&target, *node))
    }
}

/// A core's progress on a [`MembershipPlan`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PlanProgress {
    pub from: u16,
    pub(crate) epoch: LeaderEpoch,
    /// The last plan that all of the core's groups match.
    pub(crate) plan_number: u64,
    /// Nodes that are nearly caught up in all of the core's groups.
    pub(crate) nearly_caught_up: Vec<NodeId>,
}

/// What an operator, or a node that joins, asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum MembershipChange {
    Add {
        address: SocketAddr,
        directory: DirectoryId,
        is_read_replica: bool,
    },
    /// Let a read replica become a voter.
    Promote(NodeId),
    Remove(NodeId),
    /// Remove a dead node at once, although shards without a majority still count on it.
    Forget(NodeId),
    /// Keep the node from leading.
    Drain(NodeId),
    Undrain(NodeId),
    /// Raise the cluster version; by default to the newest that the leader supports.
    Raise(Option<Version>),
    /// Change a node's peer address.
    Move(NodeId, SocketAddr),
    /// Use per-shard leaders with this many replicas; 0 keeps the number (initially three).
    Spread(u8),
    /// Return to a single leader for all shards.
    Together,
    Balance(bool),
    /// Split into this many shards.
    Split(u16),
    /// A replica of a shard goes to another node; without `from`, its leadership does.
    MoveShard {
        shard: u16,
        from: Option<NodeId>,
        to: NodeId,
    },
}

/// The longest name that the DNS has.
const NAME_BYTES_MAX: usize = 253;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientEndpoint {
    /// The advertised host. Without one, clients use the peer address.
    pub(crate) name: Option<String>,
    pub(crate) port: u16,
}

impl ClientEndpoint {
    pub fn name(&self) -> Option<&str> {
        self.name.as_deref()
    }

    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut message = self.port.to_le_bytes().to_vec();
        message.extend_from_slice(self.name.as_deref().unwrap_or_default().as_bytes());
        message.push(CLIENT_ENDPOINT);
        message
    }

    pub(crate) fn decode(body: &[u8]) -> Option<ClientEndpoint> {
        let (port, name) = body.split_first_chunk()?;
        let name = std::str::from_utf8(name).ok()?;
        let is_name_char = |c: char| c.is_ascii_alphanumeric() || ".-_:".contains(c);
        let is_valid = name.len() <= NAME_BYTES_MAX && name.chars().all(is_name_char);
        let name = (!name.is_empty()).then(|| name.to_owned());
        is_valid.then_some(ClientEndpoint { name, port: u16::from_le_bytes(*port) })
    }
}

/// The client address of each node.
pub type ClientEndpoints = BTreeMap<NodeId, ClientEndpoint>;

/// A node as cluster and Sentinel clients see it. Bytes: flags u8 (1: `cluster-enabled`, 2: a
/// TLS port, 4: no plain port, 8: ports of cores, 16: replica ports), the Sentinel port u16, the
/// port u16, the name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Announcement {
    pub(crate) cluster_enabled: bool,
    pub(crate) has_tls: bool,
    /// The port of `endpoint` is the TLS port.
    pub(crate) is_tls_only: bool,
    pub(crate) has_core_ports: bool,
    pub(crate) has_replica_ports: bool,
    /// 0: none.
    pub(crate) sentinel_port: u16,
    pub(crate) endpoint: ClientEndpoint,
}

impl Announcement {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let ports = [self.sentinel_port, self.endpoint.port].map(u16::to_le_bytes);
        let name = self.endpoint.name().unwrap_or_default().as_bytes();
        let flags = u8::from(self.cluster_enabled)
            | u8::from(self.has_tls) << 1
            | u8::from(self.is_tls_only) << 2
            | u8::from(self.has_core_ports) << 3
            | u8::from(self.has_replica_ports) << 4;
        [&[flags], ports.as_flattened(), name, &[ANNOUNCEMENT]].concat()
    }

    pub(crate) fn decode(body: &[u8]) -> Option<Announcement> {
        let (&[flags, low, high], rest) = body.split_first_chunk()?;
        Some(Announcement {
            cluster_enabled: flags & 1 != 0,
            has_tls: flags & 2 != 0,
            is_tls_only: flags & 4 != 0,
            has_core_ports: flags & 8 != 0,
            has_replica_ports: flags & 16 != 0,
            sentinel_port: u16::from_le_bytes([low, high]),
            endpoint: ClientEndpoint::decode(rest)?,
        })
    }
}

/// The coordinator's knowledge for cluster and Sentinel clients. Empty on a node that has none.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DiscoveryView {
    pub(crate) announcements: BTreeMap<NodeId, Announcement>,
    pub(crate) replica_offsets: BTreeMap<NodeId, u16>,
    pub(crate) tls_ports: BTreeMap<NodeId, u16>,
    pub(crate) core_ports: BTreeMap<NodeId, base::placement::CorePorts>,
    /// Other nodes that are linked and not silent.
    pub(crate) responsive: BTreeSet<NodeId>,
    /// With per-shard leaders: nodes that stop or lack space, this one included.
    pub(crate) ineligible: BTreeSet<NodeId>,
    /// With per-shard leaders: the most shards that a node holds.
    pub(crate) max_shards_per_node: u16,
    /// This node and `responsive` form a majority of the voters.
    pub(crate) has_majority: bool,
    /// Rises with the term of the first shard.
    pub(crate) epoch: u64,
}

/// `members` with `node` promoted to voter.
pub(crate) fn with_voter(members: &Members, node: NodeId) -> Members {
    let mut updated = members.clone();
    updated.learners.retain(|learner| *learner != node);
    updated.voters.push(node);
    updated
}

impl MembershipChange {
    /// For the log.
    pub fn name(self) -> &'static str {
        match self {
            MembershipChange::Add { .. } => "add",
            MembershipChange::Promote(_) => "promote",
            MembershipChange::Remove(_) => "remove",
            MembershipChange::Forget(_) => "forget",
            MembershipChange::Drain(_) => "drain",
            MembershipChange::Undrain(_) => "undrain",
            MembershipChange::Move(..) => "move",
            MembershipChange::Raise(_) => "raise-version",
            MembershipChange::Spread(_) => "spread",
            MembershipChange::Together => "together",
            MembershipChange::Balance(_) => "balance",
            MembershipChange::Split(_) => "split",
            MembershipChange::MoveShard { .. } => "move-shard",
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_announcement_has_these_bytes() {
        let endpoint = ClientEndpoint { name: Some("db".into()), port: 0x0304 };
        let said = Announcement {
            cluster_enabled: true,
            has_tls: true,
            is_tls_only: false,
            has_core_ports: true,
            has_replica_ports: true,
            sentinel_port: 0x0102,
            endpoint,
        };
        assert_eq!(said.encode(), b"\x1b\x02\x01\x04\x03db\x09");
        assert_eq!(Announcement::decode(b"\xfb\x02\x01\x04\x03db"), Some(said));
        assert_eq!(Announcement::decode(b"\x01\x02\x01\x04"), None);
    }

    #[test]
    fn an_endpoint_round_trips() {
        for name in [None, Some("db-1.example".into()), Some("fd00::1".into())] {
            let endpoint = ClientEndpoint { name, port: 6379 };
            let message = endpoint.encode();
            let (kind, body) = message.split_last().unwrap();
            assert_eq!((*kind, ClientEndpoint::decode(body)), (CLIENT_ENDPOINT, Some(endpoint)));
        }
        for wrong in [&b"\x01"[..], b"\x01\x02a b", b"\x01\x02a\r\nslave1:x", b"\x01\x02\xff"] {
            assert_eq!(ClientEndpoint::decode(wrong), None, "{wrong:?}");
        }
        assert_eq!(ClientEndpoint::decode(&[b'a'; 300]), None);
    }
}
