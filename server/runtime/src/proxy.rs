//! Reads the PROXY header of a load balancer's connection, between a core's event loop (driver) and
//! the TLS layer (ADR 137).
//!
//! The machine learns of such a connection once the header is complete, under the client's address.
//! The local address stays that of the socket, since its port selects TLS and the core.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use base::machine::io::{ConnId, Input, Machine, Now, Output, Port};
use base::machine::line_rate::LineRate;
use base::machine::node::Node;
use base::proxy::Header;

use crate::layer::{forward_log, forward_to_machine};
use crate::limits::PROXY_HEADER_TIMEOUT_NS;

const NO_HEADER: &str = "its address is in proxy-protocol-from, but it sent no PROXY header";
const TOO_MANY: &str = "too many connections await their PROXY header; this was the oldest";

type Outputs<M> = Vec<Output<<M as Machine>::Message, <M as Machine>::LogOperation>>;

pub struct ProxyLayer<M> {
    machine: M,
    node: Arc<Node>,
    pending: BTreeMap<ConnId, Pending>,
    by_deadline: BTreeSet<(u64, ConnId)>,
    pending_max: usize,
    log_limiter: LineRate<(IpAddr, &'static str)>,
    now_ns: u64,
}

/// A connection whose header is not complete.
struct Pending {
    proxy: SocketAddr,
    local: SocketAddr,
    /// Less than `HEADER_BYTES_MAX` between two inputs.
    received: Vec<u8>,
    /// 0 once the connection is refused. It is closed at the end of that turn.
    deadline_ns: u64,
}

impl<M: Machine> ProxyLayer<M> {
    /// At most `pending_max` connections await their header at the end of a turn.
    pub fn new(machine: M, node: Arc<Node>, pending_max: usize) -> Self {
        ProxyLayer {
            machine,
            node,
            pending: BTreeMap::new(),
            by_deadline: BTreeSet::new(),
            pending_max,
            log_limiter: LineRate::default(),
            now_ns: 0,
        }
    }

    /// Returns whether this layer has consumed the input.
    #[cold]
    fn intercept(&mut self, input: &Input<'_, M::Message, M::LogDone>) -> bool {
        match *input {
            Input::Accepted { conn, port: Port::Client, peer, local }
                if self.node.is_proxy(peer) =>
            {
                let deadline_ns = self.now_ns + PROXY_HEADER_TIMEOUT_NS;
                let pending = Pending { proxy: peer, local, received: Vec::new(), deadline_ns };
                self.pending.insert(conn, pending);
                self.by_deadline.insert((deadline_ns, conn));
            }
            Input::Received { conn, bytes } if self.pending.contains_key(&conn) => {
                self.on_received(conn, bytes)
            }
            // A health check may only connect, so this is not logged.
            Input::ReceiveEnded { conn, .. } if self.pending.contains_key(&conn) => {
                self.refuse(conn)
            }
            _ => return false,
        }
        true
    }

    fn on_received(&mut self, conn: ConnId, bytes: &[u8]) {
        let Some(pending) = self.pending.get_mut(&conn).filter(|it| it.deadline_ns > 0) else {
            return;
        };
        pending.received.extend_from_slice(bytes);
        let (proxy, local) = (pending.proxy, pending.local);
        match Header::parse(&pending.received, proxy) {
            Header::Incomplete => {}
            Header::Invalid => {
                self.refuse(conn);
                self.log_disconnect(proxy, NO_HEADER);
            }
            Header::Complete { client, len } => {
                let received = std::mem::take(&mut pending.received);
                self.by_deadline.remove(&(pending.deadline_ns, conn));
                self.pending.remove(&conn);
                let accepted = Input::Accepted { conn, port: Port::Client, peer: client, local };
                self.machine.on_input(accepted);
                if len < received.len() {
                    self.machine.on_input(Input::Received { conn, bytes: &received[len..] });
                }
            }
        }
    }

    fn refuse(&mut self, conn: ConnId) {
        if let Some(pending) = self.pending.get_mut(&conn) {
            self.by_deadline.remove(&(std::mem::take(&mut pending.deadline_ns), conn));
            self.by_deadline.insert((0, conn));
        }
    }

    /// Closes refused, expired and excess connections, oldest first. Returns the next deadline.
    #[cold]
    fn close_due(&mut self, outputs: &mut Outputs<M>) -> Option<u64> {
        loop {
            let &(deadline_ns, conn) = self.by_deadline.first()?;
            let why = match deadline_ns {
                0 => None,
                _ if deadline_ns <= self.now_ns => Some(NO_HEADER),
                _ if self.pending.len() > self.pending_max => Some(TOO_MANY),
                _ => return Some(deadline_ns),
            };
            self.by_deadline.pop_first();
            outputs.push(Output::Close { conn });
            if let Some((pending, why)) = self.pending.remove(&conn).zip(why) {
                self.log_disconnect(pending.proxy, why);
            }
        }
    }

    fn log_disconnect(&mut self, client: SocketAddr, why: &'static str) {
        if self.log_limiter.admits((client.ip(), why), self.now_ns) {
            let suppressed = self.log_limiter.take_left_out();
            tracing::warn!(%client, suppressed, "client disconnected: {why}");
        }
    }
}

impl<M: Machine> Machine for ProxyLayer<M> {
    forward_to_machine!();

    #[inline]
    fn begin_turn(&mut self, now: Now, mesh_waiting: &[u32]) {
        self.now_ns = now.mono_ns;
        self.machine.begin_turn(now, mesh_waiting);
    }

    #[inline(always)]
    fn on_input(&mut self, input: Input<'_, M::Message, M::LogDone>) {
        let may_concern = matches!(input, Input::Accepted { .. }) || !self.pending.is_empty();
        if !(may_concern && self.intercept(&input)) {
            self.machine.on_input(input);
        }
    }

    #[inline(always)]
    fn end_turn(&mut self, outputs: &mut Outputs<M>) -> Option<u64> {
        let wake_ns = self.machine.end_turn(outputs);
        if self.pending.is_empty() {
            return wake_ns;
        }
        wake_ns.into_iter().chain(self.close_due(outputs)).min()
    }

    fn on_end_ahead(&mut self, conn: ConnId) {
        if !self.pending.contains_key(&conn) {
            self.machine.on_end_ahead(conn);
        }
    }

    #[inline]
    fn awaits_long_word(&mut self, conn: ConnId) -> bool {
        self.machine.awaits_long_word(conn)
    }

    fn on_client_moved(&mut self, conn: ConnId, client_id: u64) {
        self.machine.on_client_moved(conn, client_id);
    }
}

forward_log!(ProxyLayer);

#[cfg(test)]
mod tests;
