//! Publishing and subscribing: what a client publishes reaches the clients of all cores, and of all
//! nodes, for those that follow pass their clients on to the primary (`docs/adr/0023`).
//!
//! Every core knows what is subscribed to on the whole node: its own clients one by one, those of
//! other cores as counts. So a message goes only to cores that have somebody for it, and PUBLISH
//! knows at once how many it reaches. Who subscribes is answered once all cores know.
//!
//! # Layout
//! - [`directory`]: the subscriptions, as a core knows them.
//! - [`subscribe`]: SUBSCRIBE, UNSUBSCRIBE and their kin; clients that go.
//! - [`publish`]: PUBLISH, and what waits until it may be heard. [`command`]: PUBSUB.
//! - [`deliver`]: messages become bytes of clients, a bounded part in each turn.
//! - `nodes`: messages between nodes, where leaders are spread.
//!
//! Keyspace notifications, tracking and MONITOR (`docs/adr/0038`):
//! - [`announce`]: their stage of a turn. [`listeners`]: trackers and monitors of the node.
//! - [`notify`]: events that wait for a release. [`monitor`]: the lines of MONITOR.
//! - [`tracking`]: the commands. [`tracked`]: a table. [`invalidate`]: changes meet readers.
//! - [`pushes`]: messages for single clients. [`queues`]: those that wait.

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
    /// What this core's subscribers are yet to be given, in the order in which it came.
    deliveries: VecDeque<Delivery>,
    round: Round,
    /// The subscriptions of clients that have gone, as far as the directory still has them.
    departed: Vec<(ConnId, Box<Subscriptions>)>,
    /// Message sequence number, so that no client gets a message from before it subscribed.
    last_number: u64,
    /// Bytes that were published here and are not delivered on every core.
    undelivered_bytes: usize,
    /// This turn has made room for publishers that wait; they go on in the next.
    has_room_again: bool,
    /// What the transaction that runs has published so far.
    pub(crate) in_transaction: Vec<Publication>,
    /// By core: bytes of its publications that this turn has delivered here.
    delivered_bytes: Vec<usize>,
    /// Push messages of the subscription at hand, as each protocol has them; kept for their room.
    encoded: [Vec<u8>; 2],

    /// This turn's publications for other nodes; their links have no room.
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
    /// Commands take the longer way at their shards, and at their client's core.
    pub observes_keys: bool,
    pub observes_commands: bool,
    /// The stage of [`announce`] runs; it needs a turn even if nothing else happens.
    is_announcing: bool,
    has_unannounced: bool,
    /// Cores with too much to deliver, and whether the last stage saw any.
    congested: Vec<u16>,
    pub holds_clients: bool,
}

impl Pubsub {
    pub fn new(cores: usize) -> Pubsub {
        Pubsub { delivered_bytes: vec![0; cores], ..Pubsub::default() }
    }

    /// Whether publishers have to wait: cores have much to deliver.
    pub fn is_full(&self) -> bool {
        self.undelivered_bytes + self.outgoing.len() > PUBLISHED_BYTES_MAX || self.awaits_links
    }

    /// Whether any client of the node listens to anything.
    pub fn has_subscribers(&self) -> bool {
        !self.directory.is_empty()
    }

    /// Whether something is left to do here: to deliver, or to publish.
    pub fn has_rest(&self) -> bool {
        !self.deliveries.is_empty()
            || self.has_room_again
            || self.has_unannounced
            || !self.departed.is_empty()
    }

    pub(crate) fn set_spans_nodes(&mut self, spans_nodes: bool) {
        self.spans_nodes = spans_nodes;
    }
}

fn tell_others(context: &mut Context, news: impl Fn() -> News) {
    for core in context.other_cores() {
        context.outbox.send(core, Message::News { from: context.id, news: Box::new(news()) });
    }
}
