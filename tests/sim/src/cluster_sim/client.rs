//! A simulated client: one connection at a time, its pending requests, and incoming replies.

use std::collections::{BTreeSet, VecDeque};

use super::disconnects::Baseline;
use super::holders::WaitBaseline;
use super::operation::Operation;
use super::rights::Actor;
use super::sessions::Role;
use crate::sim::cache::Cache;
use crate::sim::client::{Reply, parse};

/// An operation in flight.
pub struct PendingOperation {
    /// Index in the history. `None` for a reader's initial READONLY.
    pub record: Option<usize>,
    pub operation: Option<Operation>,
    pub replies: Vec<Reply>,
    /// The second of two steps was taken.
    pub second: bool,
    /// For WAIT: the cluster's state when it was sent.
    pub since: Option<WaitBaseline>,
}

impl PendingOperation {
    fn is_complete(&self) -> bool {
        let count = self.operation.map_or(1, |operation| operation.reply_count());
        let refused = self.operation.is_some_and(|operation| operation.is_over(&self.replies));
        self.replies.len() == count || refused
    }
}

#[derive(Default)]
pub struct Client {
    pub wire: Option<u64>,
    /// The current or next machine to connect to.
    pub machine: usize,
    /// The target of a MOVED, followed once the pipeline is answered.
    pub moved_to: Option<usize>,
    /// The machine's core count, if connected to a per-core port.
    pub cores: Option<usize>,
    /// The client has half-closed this connection.
    pub ended: bool,
    /// This connection sends READONLY and only reads.
    pub reader: bool,
    pub reads_left: u64,
    /// A client that rarely writes keeps running at a node that cannot commit.
    pub writes_percent: u64,
    /// ID of the latest connection, unique across clients.
    pub connection: u64,
    pub asked: VecDeque<PendingOperation>,
    /// Prescribed operations, each retried until answered.
    pub script: VecDeque<Operation>,
    pub scripted: bool,
    /// The client never times out.
    pub patient: bool,
    /// The client is only a subscriber. `received_values` has the values received.
    pub listens: bool,
    received_values: BTreeSet<u64>,
    /// If set, the listener runs this caching client.
    pub cache: Option<Cache>,
    pub actor: Option<Actor>,
    pub(super) role: Option<Role>,
    /// With a role: its node's counts when it connected, and when it last got bytes.
    pub(super) baseline: Baseline,
    pub(super) heard_ns: u64,
    received: Vec<u8>,
    /// Operations answered so far, for detecting timeouts.
    pub answers: u64,
    /// If set, replies are kept here for a test to read, and nothing else checks them.
    pub(super) transcript: Option<Vec<u8>>,
    pub(super) uses_replica_port: bool,
}

impl Client {
    /// A subscriber that never times out.
    pub fn listener() -> Client {
        Client { listens: true, scripted: true, patient: true, ..Client::default() }
    }

    /// After a reconnect, another node may deliver a message again.
    pub(crate) fn forget_heard(&mut self) {
        self.received_values.clear();
    }

    /// Parses a subscriber's input into `(list, value)` messages. Returns `None` on an error reply,
    /// which is not a test failure.
    pub(crate) fn on_bytes_heard(
        &mut self,
        bytes: &[u8],
    ) -> Result<Option<Vec<(u64, u64)>>, String> {
        self.received.extend_from_slice(bytes);
        let (mut used, mut messages) = (0, Vec::new());
        while let Some((reply, len)) = parse(&self.received[used..])? {
            used += len;
            match message_of(&reply) {
                Some((list, value)) if self.received_values.insert(value) => {
                    messages.push((list, value))
                }
                Some((list, value)) => return Err(format!("heard twice: {value} of list {list}")),
                None if matches!(reply, Reply::Error(_)) => return Ok(None),
                None if is_confirmation(&reply) => {}
                None => return Err(format!("no message: {reply:?}")),
            }
        }
        self.received.drain(..used);
        Ok(Some(messages))
    }

    /// Takes bytes of a node; returns the operations that they complete.
    pub(crate) fn on_bytes(&mut self, bytes: &[u8]) -> Result<Vec<PendingOperation>, String> {
        self.received.extend_from_slice(bytes);
        let (mut used, mut done) = (0, Vec::new());
        while let Some((reply, len)) = parse(&self.received[used..])? {
            used += len;
            let pending = self.asked.front_mut().ok_or_else(|| format!("unasked: {reply:?}"))?;
            pending.replies.push(reply);
            if pending.is_complete() {
                done.extend(self.asked.pop_front());
            }
        }
        self.received.drain(..used);
        self.answers += done.len() as u64;
        Ok(done)
    }

    /// Returns the second request of a two-step operation, once.
    pub(crate) fn second_step(&mut self) -> Option<Vec<u8>> {
        let pending = self.asked.front_mut().filter(|pending| !pending.second)?;
        let bytes = pending.operation?.encode_second(&pending.replies)?;
        pending.second = true;
        Some(bytes)
    }

    /// Resets the connection. Returns the operations in flight, whose outcome is unknown.
    pub fn forget(&mut self) -> VecDeque<PendingOperation> {
        self.wire = None;
        self.moved_to = None;
        self.received.clear();
        self.cache.iter_mut().for_each(Cache::on_disconnect);
        self.actor.iter_mut().for_each(Actor::on_disconnect);
        self.role.iter_mut().for_each(Role::on_disconnect);
        std::mem::take(&mut self.asked)
    }
}

/// `message l<list> <value>`.
fn message_of(reply: &Reply) -> Option<(u64, u64)> {
    let Reply::Array(parts) = reply else { return None };
    let [Reply::Bulk(kind), Reply::Bulk(channel), Reply::Bulk(payload)] = &parts[..] else {
        return None;
    };
    let number = |text: &[u8]| std::str::from_utf8(text).ok()?.parse().ok();
    let list = channel.strip_prefix(b"l").and_then(number)?;
    (kind == b"message").then_some((list, number(payload)?))
}

fn is_confirmation(reply: &Reply) -> bool {
    let Reply::Array(parts) = reply else { return false };
    matches!(&parts[..], [Reply::Bulk(kind), _, Reply::Integer(_)] if kind == b"subscribe")
}
