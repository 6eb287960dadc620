//! A simulated client: its pending requests, and replies that arrive in fragments.

use std::collections::VecDeque;

use base::machine::io::ConnId;

use super::cache::Cache;
use super::shared_client::SharedClient;
use super::workload::Operation;

/// A reply. Maps and pushes of RESP3 are lists.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reply {
    Simple(String),
    Error(String),
    Integer(i64),
    Bulk(Vec<u8>),
    Null,
    Many(Vec<Reply>),
}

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
        self.shared.iter_mut().for_each(SharedClient::on_disconnect);
        self.asked.drain(..).collect()
    }
}

/// The reply at the start of `bytes` and its length, if it is there whole.
pub fn parse(bytes: &[u8]) -> Result<Option<(Reply, usize)>, String> {
    let Some(end) = bytes.windows(2).position(|two| two == b"\r\n") else { return Ok(None) };
    let line = String::from_utf8_lossy(&bytes[1..end]).into_owned();
    let mut used = end + 2;
    let number = || line.parse::<i64>().map_err(|_| format!("not a number: {line}"));
    let reply = match bytes[0] {
        b'+' => Reply::Simple(line),
        b'-' => Reply::Error(line),
        b':' => Reply::Integer(number()?),
        b'$' | b'*' if number()? < 0 => Reply::Null,
        b'$' => {
            let len = number()? as usize;
            let Some(text) = bytes.get(used..used + len) else { return Ok(None) };
            if bytes.len() < used + len + 2 {
                return Ok(None);
            }
            used += len + 2;
            Reply::Bulk(text.to_vec())
        }
        b'_' => Reply::Null,
        kind @ (b'*' | b'>' | b'%') => {
            let mut items = Vec::new();
            for _ in 0..number()? * if kind == b'%' { 2 } else { 1 } {
                let Some((item, len)) = parse(&bytes[used..])? else { return Ok(None) };
                used += len;
                items.push(item);
            }
            Reply::Many(items)
        }
        other => return Err(format!("no reply begins with {other}: {line}")),
    };
    Ok(Some((reply, used)))
}
