//! Peer TLS, between a core's event loop (driver) and its state machine (`docs/adr/0048`). It
//! bounds handshakes and encryption (sealing) per loop iteration (turn).
//!
//! The machine sees a connection at once, so its limits on unidentified peers cover the handshake.
//! Its sends wait until [`Machine::on_secured`] reports the handshake's end. The first byte shows
//! whether an accepted connection uses TLS; the machine decides whether to allow plaintext.

use std::collections::VecDeque;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use base::machine::io::{ConnId, Input, Machine, Now, OsError, Output, Port};
use base::machine::line_rate::LineRate;
use base::machine::tls::HELLO_BEGIN;
use replication::link::channel::{Binding, Channel};

use super::error::TlsError;
use super::node_trust::Rules;
use super::nodes::{NodeTls, Parked};
use super::wire::Wire;
use crate::layer::{forward_log, forward_to_machine};
use crate::limits::{
    HANDSHAKE_BYTES_MAX, NODE_HANDSHAKE_STEPS_MAX, SEAL_AT_ONCE_BYTES_MAX, SEAL_TURN_BYTES_MAX,
};

type Out<M> = Output<<M as Machine>::Message, <M as Machine>::LogOperation>;
type In<'a, M> = Input<'a, <M as Machine>::Message, <M as Machine>::LogDone>;

/// Prefix of a socket's handover data. The session's channel binding follows.
const HANDOVER_MAGIC: &[u8; 8] = b"QUORPARK";

pub struct NodeLayer<M: Machine> {
    machine: M,
    /// `None`: the layer does nothing.
    tls: Option<Arc<NodeTls>>,
    /// By connection index. Empty until the first peer connection.
    peer_conns: Vec<Option<Box<PeerConn>>>,
    /// Connects in flight, with their attempt ids.
    dials: Vec<(u64, SocketAddr)>,
    /// Handshakes with work to do, and sends waiting for encryption budget.
    ready_handshakes: VecDeque<ConnId>,
    send_queue: VecDeque<ConnId>,
    /// This layer's outputs, emitted before the machine's at the next end of a turn.
    layer_outputs: Vec<Out<M>>,
    /// The machine's outputs; empty between turns.
    machine_outputs: Vec<Out<M>>,
    log_limiter: LineRate<(IpAddr, TlsError)>,
    now_ns: u64,
    turn: u64,
    /// Bytes encrypted in this turn.
    sealed_bytes: usize,
}

/// A peer connection.
struct PeerConn {
    conn: ConnId,
    peer: SocketAddr,
    /// The TLS state. `None` until an accepted connection has sent its first byte.
    wire: Option<Wire>,
    handshake: Option<Handshake>,
    channel: Option<Channel>,
    /// Shut down the write side after the pending bytes.
    shutdown_after_send: bool,
}

struct Handshake {
    rules: Arc<Rules>,
    /// Received bytes waiting for handshake budget.
    unread: Vec<u8>,
    received_bytes: usize,
}

impl<M: Machine> Machine for NodeLayer<M> {
    forward_to_machine!();

    #[inline]
    fn begin_turn(&mut self, now: Now, mesh_waiting: &[u32]) {
        self.now_ns = now.mono_ns;
        self.machine.begin_turn(now, mesh_waiting);
    }

    fn awaits_long_word(&mut self, conn: ConnId) -> bool {
        find_peer_conn(&mut self.peer_conns, conn).is_none() && self.machine.awaits_long_word(conn)
    }

    fn on_end_ahead(&mut self, conn: ConnId) {
        self.machine.on_end_ahead(conn);
    }

    fn on_client_moved(&mut self, conn: ConnId, client_id: u64) {
        self.machine.on_client_moved(conn, client_id);
    }

    #[inline]
    fn on_input(&mut self, input: In<'_, M>) {
        let is_peer_input = match input {
            Input::Received { conn, .. }
            | Input::Sent { conn, .. }
            | Input::ReceiveEnded { conn, .. } => {
                find_peer_conn(&mut self.peer_conns, conn).is_some()
            }
            Input::Accepted { port: Port::Peer, .. } | Input::Connected { .. } => {
                self.tls.is_some()
            }
            _ => false,
        };
        if is_peer_input { self.on_peer_input(input) } else { self.machine.on_input(input) }
    }

    #[inline]
    fn end_turn(&mut self, outputs: &mut Vec<Out<M>>) -> Option<u64> {
        if !self.peer_conns.is_empty() {
            return self.end_turn_with_peers(outputs);
        }
        let wake_ns = self.machine.end_turn(outputs);
        if self.tls.as_deref().is_some_and(NodeTls::is_prepared) {
            outputs.iter().for_each(|output| self.record_dial(output));
        }
        wake_ns
    }
}

impl<M: Machine> NodeLayer<M> {
    pub fn new(machine: M, tls: Option<Arc<NodeTls>>) -> Self {
        NodeLayer {
            machine,
            tls,
            peer_conns: Vec::new(),
            dials: Vec::new(),
            ready_handshakes: VecDeque::new(),
            send_queue: VecDeque::new(),
            layer_outputs: Vec::new(),
            machine_outputs: Vec::new(),
            log_limiter: LineRate::default(),
            now_ns: 0,
            turn: 0,
            sealed_bytes: 0,
        }
    }

    #[inline(never)]
    fn on_peer_input(&mut self, input: In<'_, M>) {
        match input {
            Input::Accepted { conn, peer, .. } => {
                self.insert(conn, peer);
                self.machine.on_input(input);
            }
            Input::Connected { attempt, result } => {
                let position = self.dials.iter().position(|(id, _)| *id == attempt);
                let address = position.map(|position| self.dials.swap_remove(position).1);
                self.machine.on_input(input);
                if let Ok(conn) = result {
                    let address = address.expect("a node has its key before it connects");
                    self.insert(conn, address);
                    self.begin_handshake(conn, |rules| rules.connect(address));
                    self.ready_handshakes.push_back(conn);
                }
            }
            Input::Received { conn, bytes } => self.on_received(conn, bytes),
            Input::Sent { conn, buffer } => self.on_sent(conn, buffer),
            Input::ReceiveEnded { conn, .. } => {
                // Unread bytes may hold an alert with the reason.
                self.step_handshake(conn);
                self.machine.on_input(input);
            }
            input => self.machine.on_input(input),
        }
    }

    fn insert(&mut self, conn: ConnId, peer: SocketAddr) {
        let index = conn.index as usize;
        self.peer_conns.resize_with(self.peer_conns.len().max(index + 1), || None);
        let peer_conn = PeerConn {
            conn,
            peer,
            wire: None,
            handshake: None,
            channel: None,
            shutdown_after_send: false,
        };
        self.peer_conns[index] = Some(Box::new(peer_conn));
    }

    fn begin_handshake(
        &mut self,
        conn: ConnId,
        begin: impl FnOnce(&Rules) -> Result<super::Session, TlsError>,
    ) {
        let (Some(tls), Some(peer_conn)) = (&self.tls, find_peer_conn(&mut self.peer_conns, conn))
        else {
            return;
        };
        match tls.rules().and_then(|rules| Ok((begin(&rules)?, rules))) {
            Ok((session, rules)) => {
                peer_conn.wire = Some(Wire::new(conn, peer_conn.peer, session));
                peer_conn.handshake =
                    Some(Handshake { rules, unread: Vec::new(), received_bytes: 0 });
            }
            Err(why) => self.fail(conn, why),
        }
    }

    fn on_received(&mut self, conn: ConnId, bytes: &[u8]) {
        let machine = &mut self.machine;
        let Some(peer_conn) = find_peer_conn(&mut self.peer_conns, conn) else { return };
        match (&mut peer_conn.wire, &mut peer_conn.handshake) {
            (None, _) => self.on_first_bytes(conn, bytes),
            (Some(wire), _) if wire.is_broken => {}
            (Some(_), Some(handshake)) => {
                if handshake.unread.is_empty() {
                    self.ready_handshakes.push_back(conn);
                }
                handshake.unread.extend_from_slice(bytes);
                handshake.received_bytes += bytes.len();
                if handshake.received_bytes > HANDSHAKE_BYTES_MAX {
                    let why = format!("the handshake exceeds {HANDSHAKE_BYTES_MAX} bytes");
                    self.fail(conn, TlsError(why));
                }
            }
            (Some(wire), None) => {
                let deliver = |bytes: &[u8]| machine.on_input(Input::Received { conn, bytes });
                if let Err(why) = wire.session.receive(bytes, deliver) {
                    self.fail(conn, why);
                }
            }
        }
    }

    fn on_first_bytes(&mut self, conn: ConnId, bytes: &[u8]) {
        if bytes.first() == HELLO_BEGIN.first() {
            self.begin_handshake(conn, Rules::accept);
            if find_peer_conn(&mut self.peer_conns, conn)
                .is_some_and(|peer_conn| peer_conn.wire.is_some())
            {
                self.on_received(conn, bytes);
            }
            return;
        }
        let claimed = bytes.strip_prefix(HANDOVER_MAGIC).and_then(|rest| {
            let (binding, rest) = rest.split_first_chunk()?;
            Some((self.tls.as_ref()?.claim(Binding(*binding))?, rest))
        });
        let Some((Parked { mut wire, channel, plain, .. }, rest)) = claimed else {
            self.peer_conns[conn.index as usize] = None;
            return self.machine.on_input(Input::Received { conn, bytes });
        };
        let Some(peer_conn) = find_peer_conn(&mut self.peer_conns, conn) else { return };
        wire.conn = conn;
        peer_conn.wire = Some(wire);
        peer_conn.channel = Some(channel);
        self.machine.on_secured(conn, channel);
        self.machine.on_input(Input::Received { conn, bytes: &plain });
        self.on_received(conn, rest);
    }

    fn on_sent(&mut self, conn: ConnId, buffer: Vec<u8>) {
        let Some(peer_conn) = find_peer_conn(&mut self.peer_conns, conn) else { return };
        let Some(wire) = &mut peer_conn.wire else { return };
        let done = wire.on_sent(buffer);
        if wire.has_unsent() {
            self.send_queue.push_back(conn);
        }
        match done {
            Some(buffer) => self.machine.on_input(Input::Sent { conn, buffer }),
            None if peer_conn.channel.is_some() && wire.slice_bytes() > 0 => {
                self.machine.on_input(Input::SentPart { conn });
            }
            None => {}
        }
    }

    fn step_handshake(&mut self, conn: ConnId) {
        let Some(peer_conn) = find_peer_conn(&mut self.peer_conns, conn) else { return };
        let (Some(wire), Some(handshake)) = (&mut peer_conn.wire, &mut peer_conn.handshake) else {
            return;
        };
        let (unread, mut plain) = (std::mem::take(&mut handshake.unread), Vec::new());
        let read = wire.session.receive(&unread, |bytes| plain.extend_from_slice(bytes));
        let admit = || handshake.rules.admit(&wire.session);
        match read.and_then(|()| wire.session.is_established().then(admit).transpose()) {
            Err(why) => return self.fail(conn, why),
            Ok(None) => wire.flush(),
            Ok(Some(channel)) => {
                // The final handshake messages go out with the first data.
                peer_conn.handshake = None;
                peer_conn.channel = Some(channel);
                self.machine.on_secured(conn, channel);
                if !plain.is_empty() {
                    self.machine.on_input(Input::Received { conn, bytes: &plain });
                }
            }
        }
        self.send_queue.push_back(conn);
    }

    /// Reports a socket failure to the machine, which closes the connection.
    fn fail(&mut self, conn: ConnId, why: TlsError) {
        let Some(peer_conn) = find_peer_conn(&mut self.peer_conns, conn) else { return };
        peer_conn.handshake = None;
        if let Some(wire) = &mut peer_conn.wire {
            wire.shut();
            self.layer_outputs.extend(wire.next_send());
        }
        let address = peer_conn.peer;
        if self.log_limiter.admits((address.ip(), why.clone()), self.now_ns) {
            let suppressed = self.log_limiter.take_left_out();
            tracing::error!(%address, suppressed, "peer connection rejected: {why}");
        }
        self.machine.on_input(Input::SendFailed { conn, error: OsError(libc::EPROTO) });
    }

    #[inline(never)]
    fn end_turn_with_peers(&mut self, outputs: &mut Vec<Out<M>>) -> Option<u64> {
        self.turn += 1;
        self.sealed_bytes = 0;
        let mut steps = 0;
        while steps < NODE_HANDSHAKE_STEPS_MAX
            && let Some(conn) = self.ready_handshakes.pop_front()
        {
            steps += usize::from(find_peer_conn(&mut self.peer_conns, conn).is_some());
            self.step_handshake(conn);
        }
        outputs.append(&mut self.layer_outputs);
        let mut machine_outputs = std::mem::take(&mut self.machine_outputs);
        let wake_ns = self.machine.end_turn(&mut machine_outputs);
        for output in machine_outputs.drain(..) {
            self.translate(output, outputs);
        }
        self.machine_outputs = machine_outputs;
        while self.sealed_bytes < SEAL_TURN_BYTES_MAX
            && let Some(conn) = self.send_queue.pop_front()
        {
            if let Some(peer_conn) = find_peer_conn(&mut self.peer_conns, conn) {
                self.sealed_bytes += peer_conn.send(self.turn, outputs);
            }
        }
        let has_more_work =
            self.ready_handshakes.len() + self.send_queue.len() + self.layer_outputs.len() > 0;
        if has_more_work { Some(self.now_ns) } else { wake_ns }
    }

    fn record_dial(&mut self, output: &Out<M>) {
        if let (Output::Connect { attempt, address }, Some(_)) = (output, &self.tls) {
            self.dials.push((*attempt, *address));
        }
    }

    /// Turns an output of the machine into those for the driver, or keeps it for later.
    fn translate(&mut self, output: Out<M>, outputs: &mut Vec<Out<M>>) {
        let (Output::Send { conn, .. }
        | Output::SendSpliced { conn, .. }
        | Output::Close { conn }
        | Output::EndSend { conn }
        | Output::HandOver { conn, .. }) = output
        else {
            self.record_dial(&output);
            return outputs.push(output);
        };
        let Some(peer_conn) = find_peer_conn(&mut self.peer_conns, conn) else {
            return outputs.push(output);
        };
        match (output.into_send(), &mut peer_conn.wire) {
            (Ok((bytes, await_sent)), Some(wire)) => {
                // Keep the output order, so that log entries are sent before replies.
                let has_budget =
                    self.sealed_bytes < SEAL_TURN_BYTES_MAX && self.send_queue.is_empty();
                let sends_now = has_budget || bytes.len() <= SEAL_AT_ONCE_BYTES_MAX;
                wire.begin_send(bytes, await_sent, self.turn);
                match sends_now {
                    true => self.sealed_bytes += peer_conn.send(self.turn, outputs),
                    false => self.send_queue.push_back(conn),
                }
            }
            // Without a session, drop the bytes: never send plaintext.
            (Ok(_), None) => {}
            (Err(Output::EndSend { .. }), _) => {
                peer_conn.shutdown_after_send = true;
                self.send_queue.push_back(conn);
            }
            (Err(Output::HandOver { to, bytes, .. }), _) => {
                outputs.push(self.park(conn, to, bytes))
            }
            (Err(close), wire) => {
                // Close a failed session in the next turn, after its alert is sent.
                let is_broken = wire.as_ref().is_some_and(|wire| wire.is_broken);
                self.peer_conns[conn.index as usize] = None;
                if is_broken { self.layer_outputs.push(close) } else { outputs.push(close) }
            }
        }
    }

    /// Stores the session for the target core, which looks it up by the handover data.
    fn park(&mut self, conn: ConnId, to: u16, plain: Vec<u8>) -> Out<M> {
        let peer_conn = self.peer_conns[conn.index as usize].take();
        let session = peer_conn.and_then(|peer_conn| peer_conn.wire.zip(peer_conn.channel));
        let session = session.filter(|(wire, _)| !wire.is_sending && !wire.is_broken);
        let (Some(tls), Some((wire, channel))) = (&self.tls, session) else {
            return Output::Close { conn };
        };
        tls.park(Parked { wire, channel, plain, since_ns: self.now_ns });
        Output::HandOver { conn, to, bytes: [&HANDOVER_MAGIC[..], &channel.binding.0].concat() }
    }
}

impl PeerConn {
    /// Starts the next send if the socket is idle. Returns the number of bytes encrypted.
    fn send<M, L>(&mut self, turn: u64, outputs: &mut Vec<Output<M, L>>) -> usize {
        let Some(wire) =
            self.wire.as_mut().filter(|wire| !wire.is_sending || self.shutdown_after_send)
        else {
            return 0;
        };
        wire.await_if_late(turn);
        let sealed_bytes = wire.slice_bytes();
        outputs.extend(wire.next_send());
        if !wire.has_unsent() && std::mem::take(&mut self.shutdown_after_send) {
            outputs.push(Output::EndSend { conn: self.conn });
        }
        sealed_bytes
    }
}

#[inline]
fn find_peer_conn(peer_conns: &mut [Option<Box<PeerConn>>], conn: ConnId) -> Option<&mut PeerConn> {
    peer_conns
        .get_mut(conn.index as usize)?
        .as_deref_mut()
        .filter(|peer_conn| peer_conn.conn == conn)
}

forward_log!(NodeLayer);
