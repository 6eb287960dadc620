//! A simulated client: its pending requests, and replies that arrive in fragments.

use std::collections::VecDeque;

use base::machine::io::ConnId;
pub use harness::Value as Reply;
use harness::resp::Node;

use super::cache::Cache;
use super::shared_client::SharedClient;
use super::workload::Operation;

/// An operation in flight.
#[derive(Debug)]
pub struct PendingOperation {
    pub operation: Operation,
    pub started_ns: u64,
    /// Replies received so far.
    pub replies: Vec<Reply>,
}

impl PendingOperation {
    /// Whether a pop timed out, with a timeout longer than any pause of a core.
    pub(crate) fn has_waited(&self) -> bool {
        let is_long =
            matches!(self.operation, Operation::Pop { timeout_ms, .. } if timeout_ms >= 20);
        is_long && matches!(self.replies[..], [Reply::Null])
    }
}

#[derive(Default)]
pub struct Client {
    /// Its core and connection.
    pub connected: Option<(u16, ConnId)>,
    /// The client has half-closed the connection.
    pub ended: bool,
    /// The client has vanished, and receives nothing until all its requests have run.
    pub gone: bool,
    pub asked: VecDeque<PendingOperation>,
    received: Vec<u8>,
    /// Arrival time of the last request bytes; delivery is in order.
    pub sent_until_ns: u64,
    /// Arrival time of the last reply bytes.
    pub answered_until_ns: u64,
    /// Connections so far.
    pub generation: u32,
    /// If set, runs instead of the normal workload.
    pub cache: Option<Cache>,
    pub(super) shared: Option<SharedClient>,
}

impl Client {
    /// Whether bytes sent on `conn` reach this client.
    pub(crate) fn hears(&self, conn: ConnId) -> bool {
        !self.gone && self.connected.is_some_and(|(_, current)| current == conn)
    }

    /// Takes bytes of the server; returns the operations that they complete.
    pub(crate) fn on_bytes(&mut self, bytes: &[u8]) -> Result<Vec<PendingOperation>, String> {
        self.received.extend_from_slice(bytes);
        let (mut used, mut done) = (0, Vec::new());
        while let Some((reply, len)) = parse(&self.received[used..])? {
            used += len;
            let pending = self.asked.front_mut().ok_or_else(|| format!("unasked: {reply:?}"))?;
            pending.replies.push(reply);
            if pending.replies.len() == pending.operation.reply_count() {
                done.extend(self.asked.pop_front());
            }
        }
        self.received.drain(..used);
        Ok(done)
    }

    /// Returns the operations in flight, whose outcome is unknown.
    pub(crate) fn disconnect(&mut self) -> Vec<PendingOperation> {
        self.connected = None;
        self.ended = false;
        self.gone = false;
        self.received.clear();
        self.cache.iter_mut().for_each(Cache::on_disconnect);
        self.shared.iter_mut().for_each(|shared| shared.on_disconnect(false));
        self.asked.drain(..).collect()
    }
}

/// The reply at the start of `bytes` and its length, if it is there whole.
pub fn parse(bytes: &[u8]) -> Result<Option<(Reply, usize)>, String> {
    let mut rest = bytes;
    let reply = Node::read(&mut rest).and_then(|node| node.map(Reply::try_from).transpose());
    Ok(reply.map_err(|error| error.to_string())?.map(|reply| (reply, bytes.len() - rest.len())))
}
