//! Statistics of a core's Raft groups (one per shard), for INFO and NODES.

use std::collections::{BTreeMap, BTreeSet};

use replication::group::NodeId;
use replication::group::fetch::CatchUpSource;
use replication::version::Version;

/// Totals over the groups of one core, or of all cores.
#[derive(Clone, Debug, Default)]
pub struct RaftGroupStats {
    /// Log indexes, summed over the groups.
    pub(crate) last: u64,
    pub(crate) committed: u64,
    pub(crate) applied: u64,
    /// The last indexes that are no longer in memory, summed, and the size of the later entries.
    pub(crate) evicted: u64,
    pub(crate) kept_bytes: u64,
    /// The bytes that wait to be sent to other nodes.
    pub(crate) link_bytes: u64,
    pub(crate) incoming: Option<IncomingStats>,
    /// Per node: the sum of its match indexes.
    pub(crate) matched: BTreeMap<u64, u64>,
    /// Per node: the number of groups in which it votes.
    pub(crate) voter_counts: BTreeMap<u64, usize>,
    /// Per follower: the catch-up method and totals.
    pub(crate) catch_up_methods: BTreeMap<u64, CatchUpSource>,
    pub(crate) catch_up_stats: BTreeMap<u64, CatchUpStats>,
    /// Unresponsive peers, according to the coordinator (core 0).
    pub(crate) unresponsive: BTreeSet<u64>,
    /// Nodes that vote and have caught up, according to the coordinator.
    pub(crate) synced: BTreeSet<NodeId>,
    /// One INFO line per shard.
    pub(crate) shard_lines: BTreeMap<u16, String>,
    /// The state of a leadership transfer and the last result, from the coordinator core.
    pub(crate) failover: Option<(&'static str, &'static str)>,
    /// The lowest cluster version among the groups.
    pub(crate) version: Option<Version>,
    /// From the coordinator core.
    pub(crate) version_raise: Option<VersionRaise>,
}

/// What becomes of the cluster version. INFO shows it as `quoring_version_raise`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum VersionRaise {
    /// The version is the newest, or not all nodes are known to support a higher one.
    #[default]
    None,
    /// By `version-raise-delay no`.
    Held,
    /// An older standby may follow the archive, so the operator decides.
    Manual,
    InSeconds(u64),
}

impl std::fmt::Display for VersionRaise {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            VersionRaise::None => f.write_str("none"),
            VersionRaise::Held => f.write_str("held"),
            VersionRaise::Manual => f.write_str("manual"),
            VersionRaise::InSeconds(seconds) => seconds.fmt(f),
        }
    }
}

impl RaftGroupStats {
    pub fn add(&mut self, other: &RaftGroupStats) {
        self.last += other.last;
        self.committed += other.committed;
        self.applied += other.applied;
        self.evicted += other.evicted;
        self.kept_bytes += other.kept_bytes;
        self.link_bytes += other.link_bytes;
        self.incoming = self.incoming.into_iter().chain(other.incoming).reduce(IncomingStats::sum);
        for (node, matched) in &other.matched {
            *self.matched.entry(*node).or_default() += matched;
        }
        for (node, votes) in &other.voter_counts {
            *self.voter_counts.entry(*node).or_default() += votes;
        }
        for (node, method) in &other.catch_up_methods {
            let current = self.catch_up_methods.entry(*node).or_default();
            *current = (*current).max(*method);
        }
        for (node, stats) in &other.catch_up_stats {
            self.catch_up_stats.entry(*node).or_default().add(stats);
        }
        self.shard_lines
            .extend(other.shard_lines.iter().map(|(shard, line)| (*shard, line.clone())));
        self.unresponsive.extend(&other.unresponsive);
        self.synced.extend(&other.synced);
        self.failover = self.failover.or(other.failover);
        self.version_raise = self.version_raise.or(other.version_raise);
        self.version = self.version.into_iter().chain(other.version).min();
    }

    pub(crate) fn version(&self) -> Version {
        self.version.unwrap_or_default()
    }

    pub(crate) fn votes_in_all(&self, node: NodeId) -> bool {
        self.voter_counts.get(&node.0) == Some(&self.shard_lines.len())
    }

    /// How many entries a node lacks, as known to the leader.
    pub(crate) fn lag_of(&self, node: NodeId) -> Option<u64> {
        let matched = self.matched.get(&node.0)?;
        Some(self.last.saturating_sub(*matched))
    }
}

/// The checkpoints that are arriving from other nodes.
#[derive(Clone, Copy, Debug)]
pub(crate) struct IncomingStats {
    pub read_bytes: u64,
    /// `None` if a sender does not know the size yet.
    pub total_bytes: Option<u64>,
    pub last_received_ns: u64,
}

impl IncomingStats {
    fn sum(self, other: IncomingStats) -> IncomingStats {
        IncomingStats {
            read_bytes: self.read_bytes + other.read_bytes,
            total_bytes: self.total_bytes.zip(other.total_bytes).map(|(a, b)| a.saturating_add(b)),
            last_received_ns: self.last_received_ns.max(other.last_received_ns),
        }
    }
}

/// Catch-up data sent to a node.
#[derive(Clone, Copy, Debug, Default)]
pub struct CatchUpStats {
    pub log_bytes: u64,
    pub checkpoint_bytes: u64,
    pub checkpoints: u64,
}

impl CatchUpStats {
    pub fn add(&mut self, other: &CatchUpStats) {
        self.log_bytes += other.log_bytes;
        self.checkpoint_bytes += other.checkpoint_bytes;
        self.checkpoints += other.checkpoints;
    }
}
