//! Pub/sub. A message reaches subscribers on all cores, and on all nodes, because followers proxy
//! their clients to the leader (`docs/adr/0023`).
//!
//! Every core knows all subscriptions on the node: its own clients individually, other cores' as
//! counts. So a message goes only to cores with subscribers, and PUBLISH can return the count
//! immediately. SUBSCRIBE replies once all cores have recorded the subscription.
//!
//! - [`directory`]: a core's index of subscriptions.
//! - [`subscribe`]: SUBSCRIBE, UNSUBSCRIBE and their variants; cleanup on disconnect.
//! - [`publish`]: PUBLISH, and messages that await writes. [`command`]: PUBSUB.
//! - [`deliver`]: writes messages to subscribers, a bounded amount per event loop pass.
//! - `log`: in a cluster, messages go through the log, so that a failover loses none.
//! - `nodes`: messages between nodes, with per-shard leaders.
//!
//! Keyspace notifications, tracking and MONITOR (`docs/adr/0038`):
//! - [`announce`]: collects the shards' changes. [`listeners`]: tracking and MONITOR clients.
//! - [`notify`]: events held until their write is durable. [`monitor`]: MONITOR output.
//! - [`tracking`]: the commands. [`tracked`]: readers by key. [`invalidate`]: invalidations.
//! - [`pushes`]: messages for single clients. [`queues`]: pending events and pushes.

pub mod announce;
mod channels;
pub mod command;
pub mod deliver;
pub mod directory;
pub mod invalidate;
pub mod listeners;
pub(crate) mod log;
pub mod monitor;
mod nodes;
pub mod notify;
pub mod publish;
pub mod pushes;
pub mod queues;
pub mod subscribe;
pub(crate) mod tracked;
pub mod tracking;

use std::collections::VecDeque;

use base::limits::PUBLISHED_BYTES_MAX;
use base::machine::io::ConnId;
use deliver::{Delivery, DeliveryPass};
use directory::Directory;
use engine::classes::Classes;
use faults::Fault;
use listeners::Observers;
use queues::{Pushes, UnreleasedEvents};
use tracked::TrackingTables;

use crate::connection::publication::Publication;
use crate::connection::subscriptions::Subscriptions;
use crate::context::Context;
use crate::mesh::message::Message;
use crate::mesh::notifications::TrackingMessage;

/// One core's pub/sub state.
#[derive(Default)]
pub struct Pubsub {
    /// Each node has its own subscribers, since there is no single leader to proxy them to.
    pub(crate) spans_nodes: bool,
    pub directory: Directory,
    /// Messages queued for this core's subscribers, in arrival order.
    deliveries: VecDeque<Delivery>,
    pass: DeliveryPass,
    /// Subscriptions of disconnected clients that are still to be removed from the directory.
    pending_removals: Vec<(ConnId, Box<Subscriptions>)>,
    /// Message sequence number, so that no client gets a message from before it subscribed.
    pub(crate) last_sequence: u64,
    /// Bytes that were published here and are not delivered on every core.
    pub(crate) undelivered_bytes: usize,
    /// Backpressure ended in this turn; waiting publishers resume in the next.
    backlog_cleared: bool,
    /// Subscribers that have published resume once this message is delivered.
    pub(crate) awaited_sequence: Option<u64>,
    /// Clients that may hold messages until their writes are released, and the size of those.
    holders: Vec<ConnId>,
    pub(crate) held_bytes: usize,
    /// Messages published by the running transaction.
    pub(crate) transaction_messages: Vec<Publication>,
    /// By core: bytes of its publications that this turn has delivered here.
    delivered_bytes: Vec<usize>,
    has_delivered_bytes: bool,
    /// Reused buffers for the message being delivered, in RESP2 and RESP3.
    encoded: [Vec<u8>; 2],

    pub(crate) log: log::MessageLog,

    /// This turn's messages for other nodes. `are_links_full`: the links to them are full.
    pub(crate) peer_outbox: Vec<u8>,
    pub(crate) are_links_full: bool,

    pub listeners: Observers,
    pub tables: TrackingTables,
    /// The keyspace events that are published.
    event_classes: Classes,
    unreleased_events: UnreleasedEvents,
    pushes: Pushes,
    /// This turn's lines for monitors.
    monitor_lines: Vec<u8>,
    /// Shards record key accesses, for tracking or keyspace notifications.
    pub observes_keys: bool,
    /// Each command is inspected at its client's core, for tracking or MONITOR.
    pub observes_commands: bool,
    /// Whether [`announce`] has to run, and whether it needs a turn even on an idle core.
    has_notice_work: bool,
    needs_notice_turn: bool,
    /// Cores with a delivery backlog.
    congested_cores: Vec<u16>,
    /// Client commands are paused, because some core has a delivery backlog.
    pub holds_clients: bool,
}

impl Pubsub {
    pub fn new(cores: usize) -> Pubsub {
        Pubsub { delivered_bytes: vec![0; cores], ..Pubsub::default() }
    }

    /// Whether publishers have to wait because of a delivery backlog.
    pub fn is_full(&self) -> bool {
        self.undelivered_bytes + self.peer_outbox.len() > PUBLISHED_BYTES_MAX || self.are_links_full
    }

    /// Whether any client of this node has a subscription.
    pub(crate) fn has_subscribers(&self) -> bool {
        !self.directory.is_empty()
    }

    /// Whether work is left for another turn.
    pub(crate) fn has_rest(&self) -> bool {
        !self.deliveries.is_empty()
            || self.backlog_cleared
            || self.needs_notice_turn
            || !self.pending_removals.is_empty()
            || self.log.has_rest()
    }

    pub(crate) fn set_spans_nodes(&mut self, spans_nodes: bool) {
        self.spans_nodes = spans_nodes;
        // Spread leaders log no messages.
        if !Fault::UnloggedMessageHidden.is_injected() {
            self.log.on_messages_skipped();
        }
    }

    /// Whether all messages and events of this core are in their subscribers' buffers, on any core.
    pub(crate) fn has_delivered_all(&self) -> bool {
        self.undelivered_bytes == 0
            && self.held_bytes == 0
            && self.deliveries.is_empty()
            && self.log.is_idle()
            && self.unreleased_events.queues.values().all(|queue| queue.is_empty())
    }

    pub(crate) fn has_monitors(&self) -> bool {
        !self.listeners.monitors.is_empty()
    }
}

fn notify_other_cores(context: &mut Context, make_update: impl Fn() -> TrackingMessage) {
    for core in context.other_cores() {
        context
            .outbox
            .send(core, Message::Tracking { from: context.id, update: Box::new(make_update()) });
    }
}
