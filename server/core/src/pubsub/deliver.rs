//! Writes published messages to subscribers' output buffers, in arrival order. The work per turn
//! (event loop pass) is bounded; the rest stays queued.
//!
//! One socket send costs as much as many messages. So the head of the queue is batched into a
//! pass, and each window (a range of connections) gets the whole pass before the next window.
//!
//! Invariant: a client is in one window of a pass, so it gets its messages in order.

use std::ops::{Bound, Range};
use std::sync::Arc;

use base::limits::{
    DELIVERED_BYTES_PER_TURN_MAX, DELIVERED_CLIENTS_PER_TURN_MAX, DELIVERY_BYTES_MIN,
    DELIVERY_ROUND_MESSAGES_MAX, DELIVERY_WINDOW_CLIENTS, IDLE_BUFFER_BYTES_MAX,
};
use base::machine::io::ConnId;
use engine::reply::{Protocol, Reply};
use replication::buggify::{self, Point};
use smallvec::SmallVec;

use super::Pubsub;
use crate::clients::Clients;
use crate::connection::Connection;
use crate::connection::publication::{Publication, Standing};
use crate::connection::subscriptions::{Kind, Name};
use crate::connection::tunnel::words::{
    LOGGED_LETTER, PROGRESS_LETTER, PUSH, UNLOGGED, write_position,
};

/// One message on its way to this core's subscribers.
#[derive(Debug)]
pub struct Delivery {
    publication: Arc<Publication>,
    /// The publisher's core.
    from_core: u16,
    sequence: u64,
    /// The matching channel and patterns that have subscribers on this core.
    topics: SmallVec<(Kind, Name), 1>,
    /// Progress in this window: the topics completed, and the last client served of the next topic.
    topics_done: usize,
    last_served: Option<ConnId>,
    /// The connection index of the first subscriber after the windows already served.
    next_index: Option<u32>,
}

/// A batch of messages that is delivered window by window.
#[derive(Default)]
pub(super) struct DeliveryPass {
    /// Indexes of connections.
    window: Range<u32>,
    /// Messages at the front of the queue still to deliver to this window; 0 between passes.
    remaining: usize,
    /// Messages delivered to this window that have subscribers in later windows.
    unfinished: Vec<Delivery>,
}

impl Pubsub {
    pub(super) fn enqueue_delivery(&mut self, from: u16, publication: Arc<Publication>) {
        self.last_sequence += 1;
        let (kind, channel) = (publication.kind, publication.channel());
        let topics = match publication.standing {
            Standing::Progress(_) => SmallVec::from([(kind, Name::default())]),
            _ => self.directory.own_topics(kind, channel).collect(),
        };
        let sequence = self.last_sequence;
        let topics_done = 0;
        let last_served = None;
        let next_index = None;
        let delivery = Delivery {
            publication,
            from_core: from,
            sequence,
            topics,
            topics_done,
            last_served,
            next_index,
        };
        self.deliveries.push_back(delivery);
    }
}

/// The delivery budget left in this turn.
pub(super) struct DeliveryBudget {
    clients: usize,
    bytes: usize,
    window_clients: u32,
}

impl DeliveryBudget {
    pub(crate) fn per_turn() -> DeliveryBudget {
        let defaults = (DELIVERED_BYTES_PER_TURN_MAX, DELIVERY_WINDOW_CLIENTS);
        let (bytes, window_clients) = buggify::limit(Point::DeliversLittle, defaults, (1, 2));
        DeliveryBudget { clients: DELIVERED_CLIENTS_PER_TURN_MAX, bytes, window_clients }
    }

    pub(crate) fn is_spent(&self) -> bool {
        self.clients == 0 || self.bytes == 0
    }

    /// A client that already has output pending does not count against the client limit.
    fn allows(&self, needs_send: bool) -> bool {
        self.bytes > 0 && (self.clients > 0 || !needs_send)
    }

    /// Charges one message. `needs_send`: the client has no other output in this turn.
    pub(crate) fn spend(&mut self, bytes: usize, needs_send: bool) {
        self.clients -= usize::from(needs_send);
        self.bytes = self.bytes.saturating_sub(bytes.max(DELIVERY_BYTES_MIN));
    }
}

impl Pubsub {
    /// Delivers queued messages to subscribers, within the turn's budget.
    pub(crate) fn deliver_publications(&mut self, clients: &mut Clients) {
        let mut budget = DeliveryBudget::per_turn();
        if self.deliveries.is_empty() {
            return;
        }
        while budget.bytes > 0
            && let Some(mut delivery) = self.deliveries.pop_front()
        {
            if self.pass.remaining == 0 {
                self.pass.remaining = DELIVERY_ROUND_MESSAGES_MAX.min(1 + self.deliveries.len());
                self.pass.window = 0..budget.window_clients;
            }
            if !self.deliver(clients, &mut delivery, &mut budget) {
                self.deliveries.push_front(delivery);
                break;
            }
            if delivery.next_index.is_some() {
                self.pass.unfinished.push(delivery);
            } else {
                self.has_delivered_bytes = true;
                self.delivered_bytes[usize::from(delivery.from_core)] +=
                    delivery.publication.bytes();
            }
            self.pass.remaining -= 1;
            if self.pass.remaining == 0 {
                self.advance_window(budget.window_clients);
            }
        }
        self.encoded.iter_mut().for_each(|encoded| {
            encoded.clear();
            encoded.shrink_to(IDLE_BUFFER_BYTES_MAX);
        });
    }

    /// Whether every subscriber has all messages up to this one.
    pub(super) fn has_delivered(&self, sequence: u64) -> bool {
        let oldest = self.pass.unfinished.first().or(self.deliveries.front());
        oldest.is_none_or(|delivery| delivery.sequence > sequence)
    }

    /// The messages with further subscribers go back to the front of the queue.
    fn advance_window(&mut self, window_clients: u32) {
        let DeliveryPass { window, remaining, unfinished } = &mut self.pass;
        let Some(first) = unfinished.iter().filter_map(|it| it.next_index).min() else { return };
        *window = first..first.saturating_add(window_clients);
        *remaining = unfinished.len();
        unfinished.drain(..).rev().for_each(|delivery| self.deliveries.push_front(delivery));
    }

    /// Continues delivering a message to the current window. False if the budget ran out.
    fn deliver(
        &mut self,
        clients: &mut Clients,
        delivery: &mut Delivery,
        budget: &mut DeliveryBudget,
    ) -> bool {
        let window = self.pass.window.clone();
        delivery.next_index.take_if(|index| *index < window.end);
        if delivery.topics_done == 0 && delivery.next_index.is_some() {
            return true;
        }
        while let Some((kind, name)) = delivery.topics.get(delivery.topics_done) {
            self.encoded.iter_mut().for_each(Vec::clear);
            // The subscribers may have left since the message was queued.
            let standing = delivery.publication.standing;
            let topic = match standing {
                Standing::Progress(_) => Some(&self.directory.everyone),
                _ => self.directory.topic(*kind, name),
            };
            let first = Bound::Included(ConnId { index: window.start, generation: 0 });
            let begin = delivery.last_served.map_or(first, Bound::Excluded);
            let subscribers =
                topic.into_iter().flat_map(|topic| topic.own.range((begin, Bound::Unbounded)));
            for (conn, subscribed_at) in subscribers {
                if conn.index >= window.end {
                    let next_index = delivery.next_index.get_or_insert(conn.index);
                    *next_index = conn.index.min(*next_index);
                    break;
                }
                let Some(connection) = clients.connections.get_mut(*conn) else { continue };
                if *subscribed_at >= delivery.sequence
                    || connection.closing
                    || is_past(connection, standing)
                {
                    continue;
                }
                if connection.login.is_limited()
                    && let Some((db, key)) = delivery.publication.key()
                    && !connection.login.user().hears_of_key(db, key)
                {
                    continue;
                }
                if !budget.allows(!connection.dirty) {
                    return false;
                }
                delivery.last_served = Some(*conn);
                let protocol_index = usize::from(connection.protocol == Protocol::Resp3);
                let encoded = &mut self.encoded[protocol_index];
                if encoded.is_empty() {
                    encode(encoded, connection.protocol, (*kind, name), &delivery.publication);
                }
                write_publication(connection, standing, encoded);
                let needs_send = !std::mem::replace(&mut connection.dirty, true);
                if needs_send {
                    clients.dirty.push(*conn);
                }
                budget.spend(encoded.len(), needs_send);
            }
            delivery.topics_done += 1;
            delivery.last_served = None;
        }
        delivery.topics_done = 0;
        true
    }
}

/// Whether a subscriber has a logged message already, or will get it from the backlog.
#[inline]
fn is_past(connection: &Connection, standing: Standing) -> bool {
    let Some(subscriptions) = &connection.subscriptions else { return false };
    match standing {
        Standing::Logged(position) => {
            subscriptions.is_resuming
                || subscriptions.cursor.is_some_and(|it| position < it.position)
        }
        Standing::Progress(_) => subscriptions.is_resuming,
        Standing::Unlogged => false,
    }
}

/// Writes an encoded message, and advances the subscriber's cursor here and at its follower.
#[inline]
pub(crate) fn write_publication(connection: &mut Connection, standing: Standing, encoded: &[u8]) {
    let is_tunnelled = connection.is_tunnelled();
    let Some(subscriptions) = &mut connection.subscriptions else { return };
    let (out, _) = connection.replies.begin();
    match standing {
        Standing::Unlogged if is_tunnelled => out.extend_from_slice(PUSH),
        Standing::Unlogged => {}
        Standing::Logged(position) => {
            subscriptions.on_message(position);
            if is_tunnelled {
                write_position(out, LOGGED_LETTER, position);
            }
        }
        Standing::Progress(position) => {
            subscriptions.on_progress(position);
            match position {
                _ if !is_tunnelled => {}
                Some(position) => write_position(out, PROGRESS_LETTER, position),
                None => out.extend_from_slice(UNLOGGED),
            }
            return;
        }
    }
    out.extend_from_slice(encoded);
}

/// The output buffer for one push message, which is sent regardless of CLIENT REPLY.
pub(crate) fn begin_push(connection: &mut Connection) -> &mut Vec<u8> {
    let tunnelled = connection.is_tunnelled();
    let (out, _) = connection.replies.begin();
    if tunnelled {
        out.extend_from_slice(PUSH);
    }
    out
}

pub(crate) fn encode(
    out: &mut Vec<u8>,
    protocol: Protocol,
    (kind, name): (Kind, &Name),
    publication: &Publication,
) {
    let mut reply = Reply::new(out, protocol);
    match kind {
        Kind::Pattern => {
            reply.push(4);
            reply.bulk(b"pmessage");
            reply.bulk(name);
        }
        kind => {
            reply.push(3);
            reply.bulk(if kind == Kind::Shard { b"smessage" } else { b"message" });
        }
    }
    reply.bulk(publication.channel());
    reply.bulk(publication.payload());
}
