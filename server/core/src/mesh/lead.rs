//! Cross-core messages for gaining and transferring leadership when one node leads all shards. Each
//! core reports its status to the coordinator (core 0), which decides the next step
//! ([`crate::replica::lead::coordinator`]). Fields named `period` hold a [`LeaderEpoch`].

use replication::group::NodeId;
use replication::release::takeover::TakeoverLog;

use super::members::{ClusterView, ExclusionReason, MembershipPlan};

/// Counts this node's leadership periods since startup: odd while it is the single leader, even
/// otherwise. Cores advance at different moments, so work on another core's shard is valid only if
/// both are in the same epoch.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaderEpoch(pub u32);

impl LeaderEpoch {
    /// The constant epoch used with per-shard leaders.
    pub const SPREAD: LeaderEpoch = LeaderEpoch(u32::MAX - 1);

    /// Whether this node is the single leader in this epoch.
    pub fn is_primary(self) -> bool {
        self.0 % 2 == 1
    }

    pub fn next(self) -> LeaderEpoch {
        LeaderEpoch(self.0 + 1)
    }
}

/// A core's report to the coordinator.
#[derive(Clone, Debug)]
pub struct CoreStatus {
    pub from: u16,
    pub epoch: LeaderEpoch,
    /// Set if the core leads all its groups and their entries are committed.
    pub ready: Option<ReadyReport>,
    /// Until when it holds the leases of all its groups, in this epoch.
    pub leased_until_ns: u64,
}

#[derive(Clone, Debug)]
pub struct ReadyReport {
    /// Identifies this state of the logs. Messages that refer to another number are stale.
    pub number: u64,
    /// Everything is applied.
    pub is_caught_up: bool,
    /// A split is requested, and every node has every entry.
    pub is_everywhere: bool,
    pub logs: Vec<(u16, TakeoverLog)>,
}

/// The coordinator's view of the leader of shard 0, which will soon lead all shards.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lead {
    pub leader: Option<NodeId>,
    /// This node leads, or is about to.
    pub is_own: bool,
    /// All cores have left the leader epoch, so groups may be transferred.
    pub is_apart: bool,
    /// A planned hand-over is in progress.
    pub is_handing_over: bool,
}

/// A node that has stopped sending while it was the known leader of shard 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SilentLeader {
    pub(crate) node: NodeId,
    pub(crate) last_heard_ns: u64,
}

/// Messages from the coordinator to the other cores. Any core may send `Ended`.
#[derive(Clone, Debug)]
pub enum CoordinatorMessage {
    /// Resolve the cross-shard transactions that the previous leader left open, if the logs still
    /// match report `number`. `cuts` has the first log entry to abort in each shard.
    Settle {
        number: u64,
        cuts: Vec<Option<replication::ids::Index>>,
    },
    /// Enter this epoch, if the logs still match report `number`. Clients keep waiting.
    Begin {
        epoch: LeaderEpoch,
        number: u64,
    },
    /// All cores have entered the epoch: start serving.
    Open {
        epoch: LeaderEpoch,
    },
    /// A core has left this epoch, so all must.
    Ended {
        epoch: LeaderEpoch,
    },
    /// All cores hold all leases until then.
    Leased {
        epoch: LeaderEpoch,
        until_ns: u64,
    },
    Lead(Lead),
    /// The coordinator's view of the cluster has changed.
    Around(Box<ClusterView>),
    /// The target membership of the groups.
    Plan(Box<MembershipPlan>),
    /// The coordinator has connected to this peer, so the other cores can reach it too.
    Linked(NodeId),
    /// This peer accepts connections but has no link, so it may be loading its data.
    Loading(NodeId),
    /// This node was removed from the cluster. Any core may send this.
    Removed,
    /// This node is excluded from the cluster.
    Out(ExclusionReason),
    HandOver(HandoverStep),
    /// During shutdown: no core owes a reply.
    AllQuiet,
    /// A peer has this many shards. Any core may send this.
    HeardShards(u16),
    StopForSplit,
}

/// A hand-over step ordered by the coordinator.
#[derive(Clone, Debug)]
pub enum HandoverStep {
    /// Pause client commands. `hold` identifies this pause.
    Hold { hold: u32 },
    /// The hand-over was abandoned: resume commands.
    Resume { why: &'static str },
    /// All cores are drained.
    Transfer { to: NodeId },
    /// Nothing is left to hand over: a requested shutdown may proceed.
    Stop,
}

/// A core has nothing in progress that would keep this node from handing over.
#[derive(Clone, Debug)]
pub struct Drained {
    pub(crate) from: u16,
    pub(crate) pause_id: u32,
    /// Followers that are caught up in all of the core's shards.
    pub(crate) caught_up: Vec<NodeId>,
    /// The subscribers that are to move to the next leader.
    pub(crate) subscriber_count: u64,
}

/// A step in moving subscribers to the next leader. Each comes with the epoch that it is about.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubscriberStep {
    /// At the old leader: subscribers move when the epoch ends. It has this term.
    Depart(replication::ids::Term),
    /// At the new leader: hold commands, and accept the subscribers of this term.
    Accept(replication::ids::Term),
    /// To the coordinator: one has arrived.
    Arrived,
    /// Accept no more of them.
    Close,
    /// To the coordinator: this core has sent all subscriptions that it has accepted.
    Closed,
    Resume,
}

/// What FAILOVER asks of every core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailoverRequest {
    /// The target (`None` for any), and the time it is given to catch up.
    Begin {
        to: Option<NodeId>,
        sync_ns_max: Option<u64>,
    },
    Abort,
}
