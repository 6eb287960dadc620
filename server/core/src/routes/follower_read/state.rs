//! A core's state of read points.

use std::collections::BTreeMap;

use replication::group::NodeId;
use replication::ids::Index;

use crate::context::Context;
use crate::mesh::message::Message;
use crate::mesh::routing::follower_read::{Fallback, ReadPoint, ReadPointMessage};

#[derive(Default)]
pub(crate) struct ReadPoints {
    /// When the published point was asked for. `None` if reads cannot rely on a point.
    pub published_asked_ns: Option<u64>,
    pub fallback: Fallback,
    /// The attempt and point that this core has yet to confirm.
    pub preparing: Option<(u64, ReadPoint)>,
    /// This core's shards may have limits, or will get some.
    pub is_limited: bool,
    /// The `QueuedWork::ApplyThrough` items in its shards' queues.
    pub queued_count: usize,
    /// Each is sent at most once between two publications.
    pub has_sent_want: bool,
    pub has_sent_abandon: bool,
    pub last_read_ns: Option<u64>,
    /// At a follower's coordinator.
    pub exchange: Exchange,
    /// At the leader's coordinator: one query of each follower.
    pub collections: BTreeMap<NodeId, Collection>,
}

#[derive(Default)]
pub(crate) struct Exchange {
    pub phase: Phase,
    pub attempt: u64,
    pub is_wanted: bool,
    /// Some core has been sent a point, and not yet the end of it.
    pub is_limited: bool,
    pub next_query_ns: u64,
    /// Since when a point has been awaited from a reachable leader: in all, and in this attempt.
    pub awaited_since_ns: u64,
    pub attempt_since_ns: u64,
    pub leader_seen_ns: Option<u64>,
    /// The current lack of read points has been logged.
    pub has_warned: bool,
    pub fallback: Fallback,
    pub wake_ns: Option<u64>,
}

#[derive(Default)]
pub(crate) enum Phase {
    #[default]
    Idle,
    Asking {
        asked_ns: u64,
        repeat_ns: u64,
    },
    Preparing(Preparation),
}

pub(crate) struct Preparation {
    pub asked_ns: u64,
    /// `None`: the node gives up its point.
    pub point: Option<ReadPoint>,
    pub pending_cores: usize,
    /// A shard has applied more than the point.
    pub is_past: bool,
    pub has_readers: bool,
}

pub(crate) struct Collection {
    pub asked_ns: u64,
    pub pending_cores: usize,
    pub indexes: Option<Vec<Index>>,
}

pub(crate) fn send(context: &mut Context, core: u16, step: ReadPointMessage) {
    context.outbox.send(core, Message::ReadPoint(Box::new(step)));
}

/// Includes this core, so that all get the step at the same place in the mesh's order.
pub(crate) fn broadcast(context: &mut Context, step: &ReadPointMessage) {
    (0..context.config.cores as u16).for_each(|core| send(context, core, step.clone()));
}
