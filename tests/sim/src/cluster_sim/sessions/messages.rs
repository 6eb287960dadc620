//! A publisher numbers its messages. A subscriber that stays connected must get all of them in
//! order, whichever nodes lead.

use super::Role;
use super::reference::take_frames;
use super::script::encode_line;
use crate::cluster_sim::client::Client;
use crate::cluster_sim::world::{Event, World};
use crate::sim::client::Reply;

const THINK_NS_MAX: u64 = 4_000_000;
const SUBSCRIPTIONS: [&str; 2] = ["SUBSCRIBE sequence", "PSUBSCRIBE seq*"];

/// It has one message in flight, and reconnects after an error.
#[derive(Default)]
pub(in crate::cluster_sim) struct Publisher {
    last_number: u64,
    awaits_reply: bool,
    received: Vec<u8>,
}

#[derive(Default)]
pub(in crate::cluster_sim) struct Subscriber {
    /// The publisher's connection and number in the last message.
    last: Option<(u64, u64)>,
    received: Vec<u8>,
}

impl World {
    pub(super) fn publisher_step(&mut self, client: usize) {
        if !self.connect_client(client) {
            return;
        }
        let Client { wire: Some(wire), role: Some(Role::Publisher(publisher)), connection, .. } =
            &mut self.clients[client]
        else {
            return;
        };
        if !std::mem::replace(&mut publisher.awaits_reply, true) {
            publisher.last_number += 1;
            let line = format!("PUBLISH sequence {connection}:{}", publisher.last_number);
            let wire = *wire;
            self.send_bytes(wire, 0, encode_line(&line), 0);
        }
    }

    pub(super) fn on_publisher_bytes(&mut self, client: usize, bytes: &[u8]) -> Result<(), String> {
        let Some(Role::Publisher(publisher)) = &mut self.clients[client].role else {
            return Ok(());
        };
        publisher.received.extend_from_slice(bytes);
        match take_frames(&mut publisher.received)?.pop_front().map(|frame| frame.reply) {
            Some(Reply::Integer(_)) => {
                publisher.awaits_reply = false;
                let think_ns = self.rng.below(THINK_NS_MAX);
                self.after(think_ns, Event::Step { client });
            }
            Some(_) => self.drop_client(client),
            None => {}
        }
        Ok(())
    }

    pub(super) fn subscriber_step(&mut self, client: usize) {
        if self.clients[client].wire.is_none()
            && self.connect_client(client)
            && let Some(wire) = self.clients[client].wire
        {
            let subscription = SUBSCRIPTIONS[self.rng.below(2) as usize];
            self.send_bytes(wire, 0, encode_line(subscription), 0);
        }
    }

    pub(super) fn on_sequence_bytes(&mut self, client: usize, bytes: &[u8]) -> Result<(), String> {
        let are_leases_in_doubt = self.now_ns < self.history.leases_hold_ns();
        let Some(Role::Subscriber(subscriber)) = &mut self.clients[client].role else {
            return Ok(());
        };
        subscriber.received.extend_from_slice(bytes);
        for frame in take_frames(&mut subscriber.received)? {
            let Reply::Array(parts) = frame.reply else {
                self.drop_client(client);
                return Ok(());
            };
            let Some(Reply::Bulk(payload)) = parts.last() else { continue };
            let message = parse_message(payload).ok_or(format!("no message: {parts:?}"))?;
            let last = subscriber.last.replace(message).filter(|it| it.0 == message.0);
            if last.is_some_and(|(_, number)| number + 1 != message.1) && !are_leases_in_doubt {
                return Err(format!("subscriber {client} gets {message:?} after {last:?}"));
            }
        }
        Ok(())
    }
}

fn parse_message(payload: &[u8]) -> Option<(u64, u64)> {
    let (connection, number) = std::str::from_utf8(payload).ok()?.split_once(':')?;
    Some((connection.parse().ok()?, number.parse().ok()?))
}
