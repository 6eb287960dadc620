//! A core's state of an online split.

use std::collections::{BTreeMap, BTreeSet};

use base::machine::online_split::SplitHistory;
use replication::group::NodeId;
use replication::group::roster::{Layout, Roster, Split};
use replication::version::Version;

use crate::mesh::message::GroupMessages;
use crate::mesh::split::{CoreStatus, Goal, Parent, PeerStep, ShardEnd, Vote};

#[derive(Default)]
pub(crate) struct SplitState {
    /// When the next turn is due. Turns skip all work of a split while this is `None`.
    pub wake_ns: Option<u64>,
    /// The number of shards for which the keys are divided.
    pub target: Option<u16>,
    /// By local shard: how much of that work, or of undoing it, is done.
    pub percents: BTreeMap<u16, u8>,
    pub next_slice_ns: u64,
    pub reported: Option<CoreStatus>,
    /// Set while commands are paused.
    pub goal: Option<Goal>,
    /// The poll that this core has yet to answer, and whether it has worked since the last one.
    pub poll: Option<u64>,
    pub was_busy: bool,
    /// The pause has ended, but not the node's promise. A shard with its own leader must wait.
    pub is_bound: bool,
    /// Cores whose messages still refer to the old shards.
    pub stale_cores: Vec<u16>,
    /// Messages of peers that have switched before this core.
    pub early_messages: GroupMessages,
    pub node: NodeState,
}

/// The coordinator's share.
#[derive(Default)]
pub(crate) struct NodeState {
    /// As stored. After a decision it is ahead of `Context::splits`, until the switch.
    pub history: SplitHistory,
    /// What a roster would hold, for a standalone server.
    pub standalone: Layout,
    pub inbox: Vec<(NodeId, u64, PeerStep)>,
    pub statuses: BTreeMap<u16, CoreStatus>,
    /// The last order to divide.
    pub(super) target: Option<u16>,
    /// The requested count, and whether this node has room for it.
    pub(super) capacity: Option<(u16, Result<(), String>)>,
    /// The revision and content of the last vote, and when it is repeated.
    pub(super) vote: Option<((u64, Vote), u64)>,
    pub(super) pause: Option<Pause>,
    /// The promise stems from this process, whose shards are therefore ready.
    pub(super) has_fresh_promise: bool,
    pub(super) last_poll: u64,
    pub(super) next_settle_ns: u64,
    pub(super) lead: Option<Lead>,
}

pub(super) struct Pause {
    pub leader: NodeId,
    pub revision: u64,
    pub deadline_ns: u64,
    pub goal: Goal,
    /// The answers to the current poll.
    pub pending_cores: usize,
    pub was_busy: bool,
    pub parents: Vec<Parent>,
}

/// The state of shard 0's leader, for one term.
#[derive(Default)]
pub(super) struct Lead {
    pub term: u64,
    /// This revision may have had an attempt.
    pub spent_revision: u64,
    /// Each node's last vote, with its revision and time.
    pub votes: BTreeMap<NodeId, (u64, Vote, u64)>,
    /// The highest sum of the votes' percentages, and when it was reached.
    pub progress: (u32, u64),
    pub failures: u32,
    pub not_before_ns: u64,
    pub attempt: Option<Attempt>,
    pub abort_reason: Option<String>,
}

#[derive(Default)]
pub(super) struct Attempt {
    pub deadline_ns: u64,
    pub ends: BTreeMap<NodeId, Vec<ShardEnd>>,
    pub has_proposal: bool,
    pub promises: BTreeSet<NodeId>,
    /// The decision is in the log. This leader must not serve the old shards again.
    pub is_logged: bool,
}

impl SplitState {
    pub(crate) fn wake(&mut self) {
        self.wake_ns = Some(0);
    }

    /// Whether the node may rely on this core to change no shard.
    pub(crate) fn is_quiesced(&self) -> bool {
        self.has_fixed_logs() || self.goal.is_some() && !self.was_busy
    }

    #[inline]
    pub(crate) fn has_fixed_logs(&self) -> bool {
        matches!(self.goal, Some(Goal::Reached(_) | Goal::Switchable(_)))
    }

    #[inline]
    pub(crate) fn is_decided(&self) -> bool {
        matches!(self.goal, Some(Goal::Switchable(_)))
    }

    /// The progress of the slowest node that this one knows of.
    pub(crate) fn percent(&self) -> u8 {
        let others = self.node.lead.iter().flat_map(|lead| lead.votes.values().map(|it| &it.1));
        let votes = others.chain(self.node.vote.iter().map(|((_, vote), _)| vote));
        votes.flatten().copied().min().unwrap_or(0)
    }
}

/// The cluster version that added splits without a restart.
const ONLINE_SPLITS: Version = Version(9);

/// Whether the roster's split is made online. Any other restarts the nodes. A leader ends a split
/// of an older version before it raises the version, so the split keeps its kind.
pub(crate) fn is_online(roster: &Roster, shard_count: usize) -> bool {
    let (Split::Asked(count) | Split::Decided(count)) = roster.layout.split else { return false };
    roster.version >= ONLINE_SPLITS && usize::from(count).is_multiple_of(shard_count)
}
