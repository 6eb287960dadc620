//! Messages by which the cores of a node lead together: each tells the first one how it stands, and
//! that one says what is next ([`crate::replica::lead::coordinator`]).

use replication::group::NodeId;
use replication::release::takeover::Log;

use super::members::{ClusterView, Out, Plan};

/// Numbers the times in which this node is the primary, odd, and those between, even, since its
/// start. All cores count alike, but not at the same moment: what one does with another's shard
/// counts only if both are in the same period.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct LeaderEpoch(pub u32);

impl LeaderEpoch {
    /// Stands for all times in which leaders are spread.
    pub const SPREAD: LeaderEpoch = LeaderEpoch(u32::MAX - 1);

    /// Whether the node is the primary in it.
    pub fn is_primary(self) -> bool {
        self.0 % 2 == 1
    }

    pub fn next(self) -> LeaderEpoch {
        LeaderEpoch(self.0 + 1)
    }
}

/// How a core stands.
#[derive(Clone, Debug)]
pub struct CoreStatus {
    pub from: u16,
    pub period: LeaderEpoch,
    /// It leads all its groups, has everything, and could begin.
    pub ready: Option<Ready>,
    /// Until when it holds the leases of all its groups, in this period.
    pub leased_until_ns: u64,
}

#[derive(Clone, Debug)]
pub struct Ready {
    /// Names this state of its logs: what is said of another is void.
    pub number: u64,
    /// Everything is applied.
    pub is_caught_up: bool,
    /// A split is asked for, and every node has everything.
    pub is_everywhere: bool,
    /// Of its shards.
    pub logs: Vec<(u16, Log)>,
}

/// Which node leads, as the first core sees it: of the first shard, and so of all, soon.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Lead {
    pub leader: Option<NodeId>,
    /// It is this one, or is to be.
    pub is_own: bool,
    /// No core is the primary's any more, so that leads may go.
    pub is_apart: bool,
    /// A planned hand-over is under way.
    pub is_handing_over: bool,
}

/// What the first core says to all others; of a period's end every core tells.
#[derive(Clone, Debug)]
pub enum CoordinatorMessage {
    /// Decide what is open in the receiver's logs: by shard, the first entry to be voided.
    Settle {
        number: u64,
        cuts: Vec<Option<replication::ids::Index>>,
    },
    /// Be the primary's core in this period, if the logs are as they were; clients wait.
    Begin {
        period: LeaderEpoch,
        number: u64,
    },
    /// Every core is.
    Open {
        period: LeaderEpoch,
    },
    Ended {
        period: LeaderEpoch,
    },
    /// All cores hold all leases until then.
    Leased {
        period: LeaderEpoch,
        until_ns: u64,
    },
    Lead(Lead),
    /// Who the nodes are.
    Around(Box<ClusterView>),
    /// What is to become of the groups' members.
    Plan(Box<Plan>),
    /// The first core has a link with this node: it is there for the others too.
    Linked(NodeId),
    /// This node is not of the cluster any more; any core that hears so tells.
    Removed,
    /// This node takes no part for this reason.
    Out(Out),
    HandOver(Step),
    /// No core of this node, which stops, has an answer to give any more.
    AllQuiet,
    /// Another node has so many shards; any core that hears so tells.
    HeardShards(u16),
    StopForSplit,
}

/// What the first core says to the others.
#[derive(Clone, Debug)]
pub enum Step {
    /// Clients' commands wait from now on.
    Hold { hold: u32 },
    /// The lead is this node's still: they go on.
    Resume { why: &'static str },
    /// All cores are drained.
    Transfer { to: NodeId },
    /// There is nothing to hand over: whoever was told to stop does.
    Stop,
}

/// A core has nothing under way that would keep this node from handing over.
#[derive(Clone, Debug)]
pub struct Drained {
    pub(crate) from: u16,
    pub(crate) hold: u32,
    /// Nodes that lack nothing of its shards.
    pub(crate) ready: Vec<NodeId>,
}

/// What FAILOVER asks of every core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FailoverOrder {
    /// To this node, or any; how long it may take to get what it lacks.
    Begin {
        to: Option<NodeId>,
        sync_ns_max: Option<u64>,
    },
    Abort,
}

#[doc(hidden)] // Names of version 0.2.
pub use self::{CoordinatorMessage as Word, CoreStatus as Stand, LeaderEpoch as Period};
