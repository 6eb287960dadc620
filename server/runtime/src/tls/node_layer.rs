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
use crate::driver::Drives;
use crate::file::{Done, Operation};
use crate::limits::{
    HANDSHAKE_BYTES_MAX, NODE_HANDSHAKE_STEPS_MAX, SEAL_AT_ONCE_BYTES_MAX, SEAL_TURN_BYTES_MAX,
};

type Out<M> = Output<<M as Machine>::Message, <M as Machine>::LogOperation>;
type In<'a, M> = Input<'a, <M as Machine>::Message, <M as Machine>::LogDone>;

/// Prefix of a socket's handover data. The session's channel binding follows.
const PARKED: &[u8; 8] = b"QUORPARK";

pub struct NodeLayer<M: Machine> {
    machine: M,
    /// `None`: the layer does nothing.
    tls: Option<Arc<NodeTls>>,
    /// By connection index. Empty until the first peer connection.
    lines: Vec<Option<Box<Line>>>,
    /// Connects in flight, with their attempt ids.
    dials: Vec<(u64, SocketAddr)>,
    /// Handshakes with work to do, and sends waiting for encryption budget.
    ready: VecDeque<ConnId>,
    sendable: VecDeque<ConnId>,
    /// This layer's outputs, emitted before the machine's at the next end of a turn.
    orders: Vec<Out<M>>,
    /// The machine's outputs; empty between turns.
    of_machine: Vec<Out<M>>,
    told: LineRate<(IpAddr, TlsError)>,
    now_ns: u64,
    turn: u64,
    /// Bytes encrypted in this turn.
    sealed_bytes: usize,
}

/// A peer connection.
struct Line {
    conn: ConnId,
    peer: SocketAddr,
    /// `None` until an accepted connection has sent its first byte.
    wire: Option<Wire>,
    handshake: Option<Handshake>,
    channel: Option<Channel>,
    /// Shut down the write side after the pending bytes.
    ends_send: bool,
}

struct Handshake {
    rules: Arc<Rules>,
    /// Received bytes waiting for handshake budget.
    unread: Vec<u8>,
    received_bytes: usize,
}

impl<M: Machine> Machine for NodeLayer<M> {
    type Message = M::Message;
    type LogDone = M::LogDone;
    type LogOperation = M::LogOperation;

    #[inline]
    fn begin_turn(&mut self, now: Now, mesh_waiting: &[u32]) {
        self.now_ns = now.mono_ns;
        self.machine.begin_turn(now, mesh_waiting);
    }

    fn awaits_long_word(&mut self, conn: ConnId) -> bool {
        line_of(&mut self.lines, conn).is_none() && self.machine.awaits_long_word(conn)
    }

    fn lend_buffer(&mut self, conn: ConnId) -> Option<(Vec<u8>, usize)> {
        self.machine.lend_buffer(conn)
    }

    fn on_end_ahead(&mut self, conn: ConnId) {
        self.machine.on_end_ahead(conn);
    }

    fn on_certified(&mut self, conn: ConnId, names: &[Vec<u8>]) {
        self.machine.on_certified(conn, names);
    }

    #[inline]
    fn on_input(&mut self, input: In<'_, M>) {
        let is_own = match input {
            Input::Received { conn, .. }
            | Input::Sent { conn, .. }
            | Input::ReceiveEnded { conn, .. } => line_of(&mut self.lines, conn).is_some(),
            Input::Accepted { port: Port::Peer, .. } | Input::Connected { .. } => {
                self.tls.is_some()
            }
            _ => false,
        };
        if is_own { self.on_own_input(input) } else { self.machine.on_input(input) }
    }

    #[inline]
    fn end_turn(&mut self, outputs: &mut Vec<Out<M>>) -> Option<u64> {
        if !self.lines.is_empty() {
            return self.end_turn_with_lines(outputs);
        }
        let wake_ns = self.machine.end_turn(outputs);
        if self.tls.as_deref().is_some_and(NodeTls::is_prepared) {
            outputs.iter().for_each(|output| self.note_dial(output));
        }
        wake_ns
    }
}

impl<M: Machine> NodeLayer<M> {
    pub fn new(machine: M, tls: Option<Arc<NodeTls>>) -> Self {
        NodeLayer {
            machine,
            tls,
            lines: Vec::new(),
            dials: Vec::new(),
            ready: VecDeque::new(),
            sendable: VecDeque::new(),
            orders: Vec::new(),
            of_machine: Vec::new(),
            told: LineRate::default(),
            now_ns: 0,
            turn: 0,
            sealed_bytes: 0,
        }
    }

    #[inline(never)]
    fn on_own_input(&mut self, input: In<'_, M>) {
        match input {
            Input::Accepted { conn, peer, .. } => {
                self.insert(conn, peer);
                self.machine.on_input(input);
            }
            Input::Connected { attempt, result } => {
                let place = self.dials.iter().position(|(own, _)| *own == attempt);
                let address = place.map(|place| self.dials.swap_remove(place).1);
                self.machine.on_input(input);
                if let Some(conn) = result.ok().filter(|conn| !self.machine.stays_plain(*conn)) {
                    let address = address.expect("a node has its key before it connects");
                    self.insert(conn, address);
                    self.begin_handshake(conn, |rules| rules.connect(address));
                    self.ready.push_back(conn);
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
        self.lines.resize_with(self.lines.len().max(index + 1), || None);
        let line =
            Line { conn, peer, wire: None, handshake: None, channel: None, ends_send: false };
        self.lines[index] = Some(Box::new(line));
    }

    fn begin_handshake(
        &mut self,
        conn: ConnId,
        begin: impl FnOnce(&Rules) -> Result<super::Session, TlsError>,
    ) {
        let (Some(tls), Some(line)) = (&self.tls, line_of(&mut self.lines, conn)) else { return };
        match tls.rules().and_then(|rules| Ok((begin(&rules)?, rules))) {
            Ok((session, rules)) => {
                line.wire = Some(Wire::new(conn, line.peer, session));
                line.handshake = Some(Handshake { rules, unread: Vec::new(), received_bytes: 0 });
            }
            Err(why) => self.fail(conn, why),
        }
    }

    fn on_received(&mut self, conn: ConnId, bytes: &[u8]) {
        let machine = &mut self.machine;
        let Some(line) = line_of(&mut self.lines, conn) else { return };
        match (&mut line.wire, &mut line.handshake) {
            (None, _) => self.on_first_bytes(conn, bytes),
            (Some(wire), _) if wire.is_broken => {}
            (Some(_), Some(handshake)) => {
                if handshake.unread.is_empty() {
                    self.ready.push_back(conn);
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
            if line_of(&mut self.lines, conn).is_some_and(|line| line.wire.is_some()) {
                self.on_received(conn, bytes);
            }
            return;
        }
        let claimed = bytes.strip_prefix(PARKED).and_then(|rest| {
            let (binding, rest) = rest.split_first_chunk()?;
            Some((self.tls.as_ref()?.claim(Binding(*binding))?, rest))
        });
        let Some((Parked { mut wire, channel, plain, .. }, rest)) = claimed else {
            self.lines[conn.index as usize] = None;
            return self.machine.on_input(Input::Received { conn, bytes });
        };
        let Some(line) = line_of(&mut self.lines, conn) else { return };
        wire.conn = conn;
        (line.wire, line.channel) = (Some(wire), Some(channel));
        self.machine.on_secured(conn, channel);
        self.machine.on_input(Input::Received { conn, bytes: &plain });
        self.on_received(conn, rest);
    }

    fn on_sent(&mut self, conn: ConnId, buffer: Vec<u8>) {
        let Some(line) = line_of(&mut self.lines, conn) else { return };
        let Some(wire) = &mut line.wire else { return };
        let done = wire.on_sent(buffer);
        if wire.has_unsent() {
            self.sendable.push_back(conn);
        }
        match done {
            Some(buffer) => self.machine.on_input(Input::Sent { conn, buffer }),
            None if line.channel.is_some() && wire.slice_bytes() > 0 => {
                self.machine.on_input(Input::SentPart { conn });
            }
            None => {}
        }
    }

    fn step_handshake(&mut self, conn: ConnId) {
        let Some(line) = line_of(&mut self.lines, conn) else { return };
        let (Some(wire), Some(handshake)) = (&mut line.wire, &mut line.handshake) else { return };
        let (unread, mut plain) = (std::mem::take(&mut handshake.unread), Vec::new());
        let read = wire.session.receive(&unread, |bytes| plain.extend_from_slice(bytes));
        let admit = || handshake.rules.admit(&wire.session);
        match read.and_then(|()| wire.session.is_established().then(admit).transpose()) {
            Err(why) => return self.fail(conn, why),
            Ok(None) => wire.flush(),
            Ok(Some(channel)) => {
                // The final handshake messages go out with the first data.
                (line.handshake, line.channel) = (None, Some(channel));
                self.machine.on_secured(conn, channel);
                if !plain.is_empty() {
                    self.machine.on_input(Input::Received { conn, bytes: &plain });
                }
            }
        }
        self.sendable.push_back(conn);
    }

    /// Reports a socket failure to the machine, which closes the connection.
    fn fail(&mut self, conn: ConnId, why: TlsError) {
        let Some(line) = line_of(&mut self.lines, conn) else { return };
        line.handshake = None;
        if let Some(wire) = &mut line.wire {
            wire.shut();
            self.orders.extend(wire.next_send());
        }
        let address = line.peer;
        if self.told.admits((address.ip(), why.clone()), self.now_ns) {
            let suppressed = self.told.take_left_out();
            tracing::error!(%address, suppressed, "peer connection rejected: {why}");
        }
        self.machine.on_input(Input::SendFailed { conn, error: OsError(libc::EPROTO) });
    }

    #[inline(never)]
    fn end_turn_with_lines(&mut self, outputs: &mut Vec<Out<M>>) -> Option<u64> {
        (self.turn, self.sealed_bytes) = (self.turn + 1, 0);
        let mut steps = 0;
        while steps < NODE_HANDSHAKE_STEPS_MAX
            && let Some(conn) = self.ready.pop_front()
        {
            steps += usize::from(line_of(&mut self.lines, conn).is_some());
            self.step_handshake(conn);
        }
        outputs.append(&mut self.orders);
        let mut of_machine = std::mem::take(&mut self.of_machine);
        let wake_ns = self.machine.end_turn(&mut of_machine);
        for output in of_machine.drain(..) {
            self.translate(output, outputs);
        }
        self.of_machine = of_machine;
        while self.sealed_bytes < SEAL_TURN_BYTES_MAX
            && let Some(conn) = self.sendable.pop_front()
        {
            if let Some(line) = line_of(&mut self.lines, conn) {
                self.sealed_bytes += line.send(self.turn, outputs);
            }
        }
        let has_rest = self.ready.len() + self.sendable.len() + self.orders.len() > 0;
        if has_rest { Some(self.now_ns) } else { wake_ns }
    }

    fn note_dial(&mut self, output: &Out<M>) {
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
            self.note_dial(&output);
            return outputs.push(output);
        };
        let Some(line) = line_of(&mut self.lines, conn) else { return outputs.push(output) };
        match (output.into_send(), &mut line.wire) {
            (Ok((bytes, await_sent)), Some(wire)) => {
                // Keep the output order, so that log entries are sent before replies.
                let has_room = self.sealed_bytes < SEAL_TURN_BYTES_MAX && self.sendable.is_empty();
                let goes_now = has_room || bytes.len() <= SEAL_AT_ONCE_BYTES_MAX;
                wire.begin_send(bytes, await_sent, self.turn);
                match goes_now {
                    true => self.sealed_bytes += line.send(self.turn, outputs),
                    false => self.sendable.push_back(conn),
                }
            }
            // Without a session, drop the bytes: never send plaintext.
            (Ok(_), None) => {}
            (Err(Output::EndSend { .. }), _) => {
                line.ends_send = true;
                self.sendable.push_back(conn);
            }
            (Err(Output::HandOver { to, bytes, .. }), _) => {
                outputs.push(self.park(conn, to, bytes))
            }
            (Err(close), wire) => {
                // Close a failed session in the next turn, after its alert is sent.
                let is_broken = wire.as_ref().is_some_and(|wire| wire.is_broken);
                self.lines[conn.index as usize] = None;
                if is_broken { self.orders.push(close) } else { outputs.push(close) }
            }
        }
    }

    /// Stores the session for the target core, which looks it up by the handover data.
    fn park(&mut self, conn: ConnId, to: u16, plain: Vec<u8>) -> Out<M> {
        let line = self.lines[conn.index as usize].take();
        let session = line.and_then(|line| line.wire.zip(line.channel));
        let session = session.filter(|(wire, _)| !wire.is_sending && !wire.is_broken);
        let (Some(tls), Some((wire, channel))) = (&self.tls, session) else {
            return Output::Close { conn };
        };
        tls.park(Parked { wire, channel, plain, since_ns: self.now_ns });
        Output::HandOver { conn, to, bytes: [&PARKED[..], &channel.binding.0].concat() }
    }
}

impl Line {
    /// Starts the next send if the socket is idle. Returns the number of bytes encrypted.
    fn send<M, L>(&mut self, turn: u64, outputs: &mut Vec<Output<M, L>>) -> usize {
        let Some(wire) = self.wire.as_mut().filter(|wire| !wire.is_sending || self.ends_send)
        else {
            return 0;
        };
        wire.await_if_late(turn);
        let sealed_bytes = wire.slice_bytes();
        outputs.extend(wire.next_send());
        if !wire.has_unsent() && std::mem::take(&mut self.ends_send) {
            outputs.push(Output::EndSend { conn: self.conn });
        }
        sealed_bytes
    }
}

#[inline]
fn line_of(lines: &mut [Option<Box<Line>>], conn: ConnId) -> Option<&mut Line> {
    lines.get_mut(conn.index as usize)?.as_deref_mut().filter(|line| line.conn == conn)
}

impl<M: Drives> Drives for NodeLayer<M> {
    type Buffer = M::Buffer;

    fn into_operation(operation: M::LogOperation) -> Operation<M::Buffer> {
        M::into_operation(operation)
    }

    fn from_done(done: Done<M::Buffer>) -> M::LogDone {
        M::from_done(done)
    }

    fn log_buffers(&self) -> Vec<&[u8]> {
        self.machine.log_buffers()
    }

    fn log_segment(&self) -> Option<u64> {
        self.machine.log_segment()
    }
}
