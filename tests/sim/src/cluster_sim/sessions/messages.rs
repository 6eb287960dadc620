//! A publisher numbers its messages. A subscriber that stays connected must get each acknowledged
//! one once and in order, whichever nodes lead.

use std::collections::{BTreeMap, VecDeque};

use super::Role;
use super::reference::take_frames;
use super::script::encode_line;
use crate::cluster_sim::client::Client;
use crate::cluster_sim::disconnects::Unanswered;
use crate::cluster_sim::world::{Event, World};
use crate::sim::client::Reply;

const THINK_NS_MAX: u64 = 8_000_000;
const PIPELINE_MESSAGES_MAX: u64 = 3;
const SUBSCRIPTIONS: [&str; 2] = ["SUBSCRIBE sequence", "PSUBSCRIBE seq*"];

/// The ways to publish the message `#`. Only the first needs no logged messages to be exact.
const PUBLICATIONS: [&str; 5] = [
    "PUBLISH sequence #",
    "SET sequence:a 1; PUBLISH sequence #",
    "MULTI; SET sequence:b 1; PUBLISH sequence #; EXEC",
    "EVAL redis.call('set',KEYS[1],1);return(redis.call('publish','sequence',ARGV[1])) 1 sequence:c #",
    "EVAL return(redis.call('publish','sequence',ARGV[1])) 0 #",
];

/// A message: its publisher's connection and its number there.
type MessageId = (u64, u64);

/// It sends one pipeline at a time, and reconnects after an error.
#[derive(Default)]
pub(in crate::cluster_sim) struct Publisher {
    last_number: u64,
    sent_ns: u64,
    /// The pipeline has a transaction, which runs as a long job under the lowest thresholds.
    has_transaction: bool,
    /// For each awaited reply, the message that it acknowledges, if any.
    awaited: VecDeque<Option<u64>>,
    received: Vec<u8>,
}

#[derive(Default)]
pub(in crate::cluster_sim) struct Subscriber {
    /// The number of the last message from each of the publisher's connections.
    last: BTreeMap<u64, u64>,
    received: Vec<u8>,
}

/// What publishers and subscribers have seen. No message may be in both.
#[derive(Default)]
pub(super) struct Deliveries {
    /// For each connection, the messages up to this number are acknowledged.
    acknowledged: BTreeMap<u64, u64>,
    /// For each connection, the first message that a subscriber has not got before a later one.
    missed: BTreeMap<u64, u64>,
}

impl Deliveries {
    fn check(&self, connection: u64) -> Result<(), String> {
        match (self.missed.get(&connection), self.acknowledged.get(&connection)) {
            (Some(missed), Some(acknowledged)) if missed <= acknowledged => {
                Err(format!("a subscriber misses the acknowledged message {connection}:{missed}"))
            }
            _ => Ok(()),
        }
    }
}

impl World {
    /// Whether this run has had no cause for a message to bypass the log.
    pub(in crate::cluster_sim) fn logs_messages(&self) -> bool {
        !(self.plan.upgrades || self.is_standby() || self.may_have_lacked_space())
    }

    pub(in crate::cluster_sim) fn may_close_publisher(
        &self,
        client: usize,
        it: &Publisher,
    ) -> bool {
        let commands = Unanswered {
            since_ns: it.sent_ns,
            may_write: true,
            may_publish: true,
            has_unlogged: false,
            is_irregular: self.plan.has_large_commands && it.has_transaction,
        };
        !it.awaited.is_empty() && self.is_in_doubt(client, commands)
    }

    pub(super) fn publisher_step(&mut self, client: usize) {
        if !self.connect_client(client) {
            return;
        }
        let is_logged = self.logs_messages();
        let Client { wire: Some(wire), role: Some(Role::Publisher(publisher)), connection, .. } =
            &mut self.clients[client]
        else {
            return;
        };
        if !publisher.awaited.is_empty() {
            return;
        }
        let (ways, count) = match is_logged {
            true => (PUBLICATIONS.len() as u64, 1 + self.rng.below(PIPELINE_MESSAGES_MAX)),
            false => (1, 1),
        };
        (publisher.sent_ns, publisher.has_transaction) = (self.now_ns, false);
        let mut bytes = Vec::new();
        for _ in 0..count {
            publisher.last_number += 1;
            let id = format!("{connection}:{}", publisher.last_number);
            for line in PUBLICATIONS[self.rng.below(ways) as usize].replace('#', &id).split("; ") {
                bytes.extend(encode_line(line));
                publisher.awaited.push_back(None);
                publisher.has_transaction |= line == "EXEC";
            }
            publisher.awaited.pop_back();
            publisher.awaited.push_back(Some(publisher.last_number));
        }
        let wire = *wire;
        self.send_bytes(wire, 0, bytes, 0);
    }

    pub(super) fn on_publisher_bytes(&mut self, client: usize, bytes: &[u8]) -> Result<(), String> {
        let Client { role: Some(Role::Publisher(publisher)), connection, .. } =
            &mut self.clients[client]
        else {
            return Ok(());
        };
        let (connection, deliveries) = (*connection, &mut self.sessions.deliveries);
        publisher.received.extend_from_slice(bytes);
        for frame in take_frames(&mut publisher.received)? {
            let awaited =
                publisher.awaited.pop_front().ok_or("a publisher gets a reply too many")?;
            if frame.bytes.starts_with(b"-") || frame.contains("\n-") {
                self.drop_client(client);
                return Ok(());
            }
            deliveries.acknowledged.extend(awaited.map(|number| (connection, number)));
            deliveries.check(connection)?;
        }
        if publisher.awaited.is_empty() {
            let think_ns = self.rng.below(THINK_NS_MAX);
            self.after(think_ns, Event::Step { client });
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
            let ((connection, number), deliveries) = (message, &mut self.sessions.deliveries);
            match subscriber.last.insert(connection, number) {
                Some(last) if number == last + 1 || are_leases_in_doubt && number > last => {}
                Some(last) if number > last => {
                    let missed = deliveries.missed.entry(connection).or_insert(last + 1);
                    *missed = (last + 1).min(*missed);
                    deliveries.check(connection)?;
                }
                Some(last) => {
                    return Err(format!("subscriber {client} gets {message:?} after {last}"));
                }
                None => {}
            }
        }
        Ok(())
    }
}

fn parse_message(payload: &[u8]) -> Option<MessageId> {
    let (connection, number) = std::str::from_utf8(payload).ok()?.split_once(':')?;
    Some((connection.parse().ok()?, number.parse().ok()?))
}
