//! Spread mode: each shard has its own leader, and replicas on some nodes (`docs/adr/0056`). Shard
//! 0 is on all nodes. Its leader maintains the roster (member list) and runs the balancer.
//!
//! - [`shard_leader`]: gaining and losing a shard's leadership. [`moves`]: changing its members.
//! - [`reports`]: leaders broadcast shard status. [`admission`]: run, delay or redirect a command.
//! - [`balancer`]: chooses moves. [`balancing`]: runs the balancer and manual moves.
//! - [`switch`]: entering and leaving this mode. `loans`: a large shard borrows memory.
//! - `copies`: reads at followers. `split`: new shards. `publications`: pub/sub between nodes.

pub(crate) mod admission;
pub(crate) mod balancer;
pub(crate) mod balancing;
mod copies;
pub mod limits;
mod loans;
pub mod moves;
mod publications;
pub mod reports;
pub mod shard_leader;
mod split;
pub mod switch;

use std::collections::BTreeMap;

use replication::group::NodeId;

use crate::mesh::spread::{Goal, LeaderClaim, LocalLeadState, NodeStatus, ShardReport};

/// One core's state in spread mode.
#[derive(Default)]
pub struct Spread {
    /// The roster specifies spread mode. This core switches as soon as it can.
    pub(super) is_configured: bool,
    /// The clock, read after the last input. A lease valid then covers all commands received.
    pub(super) lease_check_ns: u64,
    /// By shard, of all cores.
    pub(super) leaderships: Vec<ShardLeadership>,
    /// Each shard's voters. Empty on a node without replica ports.
    pub(super) voters: Vec<Vec<NodeId>>,
    /// By shard; those of other cores stay unused.
    local_shards: Vec<LocalShardState>,
    /// A tick has passed since `take_tick`, or a move can continue at once.
    pub(super) has_ticked: bool,
    /// Shards no longer led here, and when to notify their subscribers. Clients then refresh the
    /// slot map only once, so it must already name the next leader.
    lost_shards: Vec<(u16, u64)>,
    /// The shard whose wait for a leader is looked at next.
    timeout_cursor: usize,
    /// Reports of this core's shards from the current event loop iteration.
    unsent_reports: Vec<ShardReport>,
    /// Leadership claims have changed since `take_leaders_changed`.
    pub(super) leaders_changed: bool,
    publications: publications::Publications,
    /// Search messages from other nodes, still encoded, with their senders, shards and kinds.
    searches: Vec<(NodeId, u16, u8, Vec<u8>)>,
    /// A cut (a consistent point across all shards, for the archive) is being taken, so this core
    /// makes no further writes visible to clients.
    pub(super) are_replies_paused: bool,

    // On the coordinator.
    /// The newest report of each shard.
    latest_reports: Vec<Option<ShardReport>>,
    /// By shard: a claim that the next leader's report replaced before its own end was reported.
    overtaken_claims: BTreeMap<u16, LeaderClaim>,
    statuses: BTreeMap<NodeId, NodeStatus>,
    moves: BTreeMap<u16, Move>,
    next_balance_ns: u64,
    next_allowances_ns: u64,
    /// How many shards each node holds, and the most of these.
    shards_per_node: BTreeMap<NodeId, u16>,
    pub(super) max_shards_per_node: u16,
    /// The number of leaderless shards last logged.
    logged_down_count: usize,
}

/// The leadership of one shard, as any core knows it.
#[derive(Clone, Copy, Debug, Default)]
pub struct ShardLeadership {
    /// Whether this node leads the shard.
    pub here: LocalLeadState,
    /// The last known leader and its term.
    pub claim: Option<LeaderClaim>,
    /// Valid only for a shard that this core owns or holds.
    pub leased_until_ns: u64,
    /// The first tick at which commands had to wait.
    waiting_since_ns: Option<u64>,
    is_down: bool,
    /// The owning core has announced a readable follower copy.
    pub(crate) has_readable_copy: bool,
}

/// Move and report state of a shard that this core owns.
#[derive(Debug, Default)]
struct LocalShardState {
    /// Followers that have the shard in memory, and until when that is believed.
    ready_followers: Vec<(NodeId, u64)>,
    /// A learner that has caught up, the last entry then, and since when it waits for the archive.
    waiting_learner: Option<(NodeId, u64, u64)>,
    /// The target placement, and when it expires.
    goal: Option<(Goal, u64)>,
    /// The shard's report, as it will next be sent.
    report: Option<ShardReport>,
    /// The last log index when the report's members were first seen.
    members_since_index: u64,
    report_due_ns: u64,
    /// Reads and changes at the last report, and its time.
    last_load_sample: (u64, u64),
    /// The replica has dropped its data (is vacant), and the second of the two empty checkpoints
    /// that replace its files has been requested.
    is_sealed: bool,
}

/// What only a shard's owner knows about it, on its way to the next owner.
pub(crate) struct MovedShardState {
    local: LocalShardState,
    leased_until_ns: u64,
}

impl Spread {
    pub(super) fn take_shard(&mut self, shard: u16) -> MovedShardState {
        let shard = usize::from(shard);
        let local = std::mem::take(&mut self.local_shards[shard]);
        MovedShardState { local, leased_until_ns: self.leaderships[shard].leased_until_ns }
    }

    pub(super) fn add_shard(&mut self, shard: u16, moved: MovedShardState) {
        self.local_shards[usize::from(shard)] = moved.local;
        self.leaderships[usize::from(shard)].leased_until_ns = moved.leased_until_ns;
    }
}

/// A move that the balancer has begun.
#[derive(Debug)]
struct Move {
    goal: Goal,
    began_ns: u64,
    /// The term of the leader to which the goal was last sent, and when.
    last_sent: Option<(u64, u64)>,
}

impl Spread {
    pub fn new(shard_count: usize) -> Spread {
        Spread {
            leaderships: vec![ShardLeadership::default(); shard_count],
            local_shards: (0..shard_count).map(|_| LocalShardState::default()).collect(),
            latest_reports: vec![None; shard_count],
            overtaken_claims: BTreeMap::new(),
            ..Spread::default()
        }
    }

    /// This node's leadership state for a shard.
    pub fn here(&self, shard: u16) -> LocalLeadState {
        self.leaderships[usize::from(shard)].here
    }

    pub(crate) fn leadership(&self, shard: u16) -> &ShardLeadership {
        &self.leaderships[usize::from(shard)]
    }

    pub(crate) fn set_lease(&mut self, shard: u16, until_ns: u64) {
        self.leaderships[usize::from(shard)].leased_until_ns = until_ns;
    }

    pub(crate) fn on_voters(&mut self, changes: Vec<(u16, Vec<NodeId>)>) {
        self.voters.resize(self.leaderships.len(), Vec::new());
        for (shard, voters) in changes {
            self.voters[usize::from(shard)] = voters;
        }
    }

    pub(crate) fn is_configured(&self) -> bool {
        self.is_configured
    }

    /// Commands that wait for a leader are to be admitted again.
    pub(crate) fn mark_leaders_changed(&mut self) {
        self.leaders_changed = true;
    }

    pub(crate) fn take_leaders_changed(&mut self) -> bool {
        std::mem::take(&mut self.leaders_changed)
    }

    pub(crate) fn take_tick(&mut self) -> bool {
        std::mem::take(&mut self.has_ticked)
    }

    pub(crate) fn take_published(&mut self) -> Vec<Vec<u8>> {
        std::mem::take(&mut self.publications.received)
    }

    pub(crate) fn pause_replies(&mut self) {
        self.are_replies_paused = true;
    }

    #[inline]
    pub(crate) fn has_searches(&self) -> bool {
        !self.searches.is_empty()
    }

    pub(crate) fn take_searches(&mut self) -> Vec<(NodeId, u16, u8, Vec<u8>)> {
        std::mem::take(&mut self.searches)
    }
}
