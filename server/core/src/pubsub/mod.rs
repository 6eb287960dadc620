//! Pub/sub. A message reaches subscribers on all cores, and on all nodes, because followers proxy
//! their clients to the leader (`docs/adr/0023`).
//!
//! Every core knows all subscriptions on the node: its own clients individually, other cores' as
//! counts. So a message goes only to cores with subscribers, and PUBLISH can return the count
//! immediately. SUBSCRIBE replies once all cores have recorded the subscription.
//!
//! - [`directory`]: a core's index of subscriptions.
//! - [`subscribe`]: SUBSCRIBE, UNSUBSCRIBE and their variants; cleanup on disconnect.
//! - [`publish`]: PUBLISH, and its wait for earlier writes. [`command`]: PUBSUB.
//! - [`deliver`]: writes messages to subscribers, a bounded amount per event loop pass.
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
pub mod monitor;
mod nodes;
pub mod notify;
pub mod publish;
pub mod pushes;
pub mod queues;
pub mod subscribe;
pub mod tracked;
pub mod tracking;

use std::collections::VecDeque;

use base::limits::PUBLISHED_BYTES_MAX;
use base::machine::io::ConnId;
use deliver::{Delivery, Round};
use directory::Directory;
use engine::classes::Classes;
use listeners::Listeners;
use queues::{Pushes, Unreleased};
use tracked::Tables;

use crate::connection::publication::Publication;
use crate::connection::subscriptions::Subscriptions;
use crate::context::Context;
use crate::mesh::message::Message;
use crate::mesh::news::News;

/// One core's pub/sub state.
#[derive(Default)]
pub struct Pubsub {
    /// Each node has its own subscribers, since there is no single leader to proxy them to.
    spans_nodes: bool,
    pub directory: Directory,
    /// Messages queued for this core's subscribers, in arrival order.
    deliveries: VecDeque<Delivery>,
    round: Round,
    /// Subscriptions of disconnected clients that are still to be removed from the directory.
    departed: Vec<(ConnId, Box<Subscriptions>)>,
    /// Message sequence number, so that no client gets a message from before it subscribed.
    last_number: u64,
    /// Bytes that were published here and are not delivered on every core.
    undelivered_bytes: usize,
    /// Backpressure ended in this turn; waiting publishers resume in the next.
    has_room_again: bool,
    /// Messages published by the running transaction.
    pub(crate) in_transaction: Vec<Publication>,
    /// By core: bytes of its publications that this turn has delivered here.
    delivered_bytes: Vec<usize>,
    /// Reused buffers for the message being delivered, in RESP2 and RESP3.
    encoded: [Vec<u8>; 2],

    /// This turn's messages for other nodes. `awaits_links`: the links to them are full.
    pub(crate) outgoing: Vec<u8>,
    pub(crate) awaits_links: bool,

    pub listeners: Listeners,
    pub tables: Tables,
    /// The keyspace events that are published.
    classes: Classes,
    unreleased: Unreleased,
    pushes: Pushes,
    /// This turn's lines for monitors.
    monitored: Vec<u8>,
    /// Whether commands take the slower, observed path: at their shards, and at the client's core.
    pub observes_keys: bool,
    pub observes_commands: bool,
    /// Whether [`announce`] has to run, and whether it needs a turn even on an idle core.
    is_announcing: bool,
    has_unannounced: bool,
    /// Cores with a delivery backlog, and whether the last `announce` saw any.
    congested: Vec<u16>,
    pub holds_clients: bool,
}

impl Pubsub {
    pub fn new(cores: usize) -> Pubsub {
        Pubsub { delivered_bytes: vec![0; cores], ..Pubsub::default() }
    }

    /// Whether publishers have to wait because of a delivery backlog.
    pub fn is_full(&self) -> bool {
        self.undelivered_bytes + self.outgoing.len() > PUBLISHED_BYTES_MAX || self.awaits_links
    }

    /// Whether any client of this node has a subscription.
    pub fn has_subscribers(&self) -> bool {
        !self.directory.is_empty()
    }

    /// Whether work is left for another turn.
    pub fn has_rest(&self) -> bool {
        !self.deliveries.is_empty()
            || self.has_room_again
            || self.has_unannounced
            || !self.departed.is_empty()
    }

    pub(crate) fn set_spans_nodes(&mut self, spans_nodes: bool) {
        self.spans_nodes = spans_nodes;
    }

    pub fn has_monitors(&self) -> bool {
        !self.listeners.monitors.is_empty()
    }
}

fn tell_others(context: &mut Context, news: impl Fn() -> News) {
    for core in context.other_cores() {
        context.outbox.send(core, Message::News { from: context.id, news: Box::new(news()) });
    }
}
