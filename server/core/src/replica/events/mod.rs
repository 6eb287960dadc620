//! Records the cluster's event history in the system keyspace (ADR 77), on the coordinator core.
//!
//! The leader of shard 0 derives most events by comparing the cluster's `state` with the one in the
//! [`history`]. A node resends the events that only it can see until the history has them.
//!
//! Invariant: no reply waits for an event, and none is recorded twice.

mod drive;
pub mod history;
mod state;

use std::collections::{BTreeMap, BTreeSet};

use history::{EVENTS_PER_KIND_MAX, EventBatch};
use replication::group::NodeId;
use state::ClusterState;

use crate::context::{COORDINATOR, Context};
use crate::mesh::events::{ClusterEvent, EventKind};
use crate::mesh::message::Message;
use crate::metrics::counters::Counter;

#[derive(Default)]
pub struct EventRecorder {
    /// This node's events that the history lacks.
    local_pending: EventBatch,
    next_send_ns: u64,
    is_send_urgent: bool,
    leaderless_since_ns: Option<u64>,

    // On the leader.
    received: BTreeMap<NodeId, EventBatch>,
    /// The latest observation, kept until it can be written: shard 0 may be lent to another core.
    observed: Option<ClusterState>,
    next_observation_ns: u64,
    /// The nodes that were silent at the last observation.
    unresponsive: BTreeSet<NodeId>,
}

impl EventRecorder {
    /// Records an event of this node, from any core. `action` continues "node 1 ".
    #[cold]
    pub(crate) fn record(&mut self, context: &mut Context, kind: EventKind, action: &str) {
        if !history::is_enabled(context) {
            return;
        }
        let message = format!("node {} {action}", context.node.node);
        let event = ClusterEvent { unix_ms: context.now.unix_ms, kind, message };
        match context.is_coordinator() {
            true => self.enqueue(event),
            false => context.outbox.send(COORDINATOR, Message::Event(Box::new(event))),
        }
    }

    pub(crate) fn enqueue(&mut self, event: ClusterEvent) {
        // The report of a flush leaves this node before the flush is acknowledged.
        self.is_send_urgent |= event.kind == EventKind::Flush;
        if (self.local_pending.events.len() as u64) < EVENTS_PER_KIND_MAX {
            self.local_pending.events.push(event);
        }
    }

    pub(super) fn on_message(&mut self, context: &mut Context, from: NodeId, body: &[u8]) {
        match serde_json::from_slice(body) {
            Ok(batch) => _ = self.received.insert(from, batch),
            Err(_) => context.counters.add(Counter::UnknownPeerMessages, 1),
        }
    }

    /// Whether the leader has an observation to store once shard 0 is back on this core.
    pub(crate) fn is_pending(&self) -> bool {
        self.observed.is_some()
    }
}
