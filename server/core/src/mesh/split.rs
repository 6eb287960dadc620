//! Messages of an online split (ADR 95): between the cores of a node, and between nodes.

use std::sync::Arc;

use base::directory::catalogue::Files;
use base::machine::online_split::OnlineSplit;
use engine::keyspace::Shard;
use serde::{Deserialize, Serialize};

use super::message::Message;

/// The coordinator (core 0) sends orders to all cores, itself included. The other steps go to it,
/// except for `Children`.
pub enum SplitMessage {
    Order(Order),
    Status(u16, CoreStatus),
    /// The answer to a poll.
    Idle {
        poll: u64,
        was_busy: bool,
        parents: Vec<Parent>,
    },
    /// A peer has this many shards, so the split is decided.
    Decided(u16),
    /// The sender has switched to the new shards, and passes on those that the receiver owns.
    Children {
        from: u16,
        shards: Vec<Box<Shard>>,
    },
}

#[derive(Clone)]
pub enum Order {
    /// Divide the keys for this many shards, or undo that.
    Divide(Option<u16>),
    /// Pause commands, and answer once the core is idle at the goal.
    Poll(u64, Goal),
    /// With `is_bound`, the node has promised to take no writes.
    Resume {
        is_bound: bool,
    },
    Switch(Arc<OnlineSplit>, Arc<[Parent]>),
    /// All new shards have checkpoints.
    Settle,
}

#[derive(Clone)]
pub enum Goal {
    /// Every member has all entries of the shards that this node leads.
    Drained,
    /// Each replica's log ends where the proposal says, and is durable and applied.
    Reached(Arc<OnlineSplit>),
    /// The split is decided, and the shards can be replaced.
    Switchable(Arc<OnlineSplit>),
}

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CoreStatus {
    /// The counts from which and into which the core divides its shards.
    pub counts: (usize, Option<u16>),
    /// 100 once it is ready to pause.
    pub percent: u8,
    pub objection: Option<&'static str>,
    pub has_checkpoints: bool,
}

/// An old shard, as its owner reports it.
pub struct Parent {
    pub shard: u16,
    /// Set if this node leads it.
    pub end: Option<ShardEnd>,
    pub leased_until_ns: u64,
    pub files: Files,
}

/// The end of a shard's log at its leader.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ShardEnd {
    pub shard: u16,
    pub index: u64,
    pub term: u64,
    pub keys: u64,
    pub voters: Vec<u64>,
    /// At a standby: the source's history, which changes at the source's split.
    pub source: Option<u64>,
}

/// Between the leader of shard 0 and each node. It is sent as JSON, after the roster's revision.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum PeerStep {
    Vote(Vote),
    Pause { timeout_ns: u64 },
    Drained(Vec<ShardEnd>),
    Propose(OnlineSplit),
    Promised,
    Decided,
}

/// How far a node is prepared, in percent, or why it refuses.
pub(crate) type Vote = Result<u8, String>;

impl From<SplitMessage> for Message {
    fn from(step: SplitMessage) -> Message {
        Message::Split(Box::new(step))
    }
}
