//! Client TLS, between a core's event loop (driver) and its state machine, which sees plaintext.
//!
//! The layer implements `Machine` itself, so the I/O backends are unaware of it. It is absent
//! without TLS. It bounds handshakes and encryption (sealing) per loop iteration (turn).

use std::collections::{BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use base::machine::io::{ConnId, Input, Machine, Now, OsError, Output, Port};
use base::machine::line_rate::LineRate;

use super::acceptor::Acceptor;
use super::error::TlsError;
use super::wire::{Admitted, Handshake, Wire};
use crate::driver::Drives;
use crate::file::{Done, Operation};
use crate::limits::{
    HANDSHAKE_BYTES_MAX, HANDSHAKES_BYTES_MAX, SEAL_AT_ONCE_BYTES_MAX, SEAL_TURN_BYTES_MAX,
};

type Outputs<M> = Vec<Output<<M as Machine>::Message, <M as Machine>::LogOperation>>;

pub struct Layer<M: Machine> {
    machine: M,
    acceptor: Arc<Acceptor>,
    ports: Vec<u16>,
    wires: Wires,
    handshakes: Handshakes,
    /// Connections waiting for encryption budget.
    sendable: VecDeque<ConnId>,
    /// This layer's outputs, emitted before the machine's at the next end of a turn.
    orders: Outputs<M>,
    /// The machine's outputs; empty between turns.
    of_machine: Outputs<M>,
    told: LineRate<(IpAddr, TlsError)>,
    now_ns: u64,
    turn: u64,
}

/// TLS connections by connection index.
#[derive(Default)]
struct Wires(Vec<Option<Box<Wire>>>);

/// The unfinished handshakes. A refused client counts until it is closed.
#[derive(Default)]
struct Handshakes {
    by_deadline: BTreeSet<(u64, ConnId)>,
    /// Handshakes with unprocessed bytes.
    ready: VecDeque<ConnId>,
    received_bytes: usize,
    count_max: usize,
}

impl<M: Machine> Machine for Layer<M> {
    type Message = M::Message;
    type LogDone = M::LogDone;
    type LogOperation = M::LogOperation;

    fn begin_turn(&mut self, now: Now, mesh_waiting: &[u32]) {
        self.now_ns = now.mono_ns;
        self.turn += 1;
        self.machine.begin_turn(now, mesh_waiting);
    }

    fn awaits_long_word(&mut self, conn: ConnId) -> bool {
        self.wires.get(conn).is_none() && self.machine.awaits_long_word(conn)
    }

    fn lend_buffer(&mut self, conn: ConnId) -> Option<(Vec<u8>, usize)> {
        self.machine.lend_buffer(conn)
    }

    fn on_end_ahead(&mut self, conn: ConnId) {
        let is_open = |wire: &mut Wire| wire.handshake.is_none() && !wire.is_broken;
        if self.wires.get(conn).is_none_or(is_open) {
            self.machine.on_end_ahead(conn);
        }
    }

    fn on_input(&mut self, input: Input<'_, M::Message, M::LogDone>) {
        match input {
            Input::Accepted { conn, port: Port::Client, peer, local }
                if self.ports.contains(&local.port()) =>
            {
                self.on_accepted(conn, peer, local);
            }
            Input::Received { conn, .. }
            | Input::ReceiveEnded { conn, .. }
            | Input::Sent { conn, .. }
            | Input::SentPart { conn }
            | Input::SendFailed { conn, .. } => match self.wires.get(conn) {
                None => self.machine.on_input(input),
                Some(wire) if wire.handshake.is_some() => self.on_handshake_input(conn, input),
                Some(_) => self.on_session_input(conn, input),
            },
            input => self.machine.on_input(input),
        }
    }

    fn end_turn(&mut self, outputs: &mut Outputs<M>) -> Option<u64> {
        if !self.handshakes.by_deadline.is_empty() {
            self.step_handshakes();
            self.bound_handshakes();
        }
        for order in self.orders.drain(..) {
            if let Output::Close { conn } = order {
                self.wires.0[conn.index as usize] = None;
            }
            outputs.push(order);
        }
        let mut of_machine = std::mem::take(&mut self.of_machine);
        let wake_ns = self.machine.end_turn(&mut of_machine);
        outputs.extend(of_machine.drain(..).filter_map(|output| self.translate(output)));
        self.of_machine = of_machine;
        self.seal_slices(outputs);
        if self.sendable.len() + self.orders.len() + self.handshakes.ready.len() > 0 {
            return Some(self.now_ns);
        }
        let deadline_ns = self.handshakes.by_deadline.first().map(|(at_ns, _)| *at_ns);
        wake_ns.into_iter().chain(deadline_ns).min()
    }
}

impl<M: Machine> Layer<M> {
    /// Enables TLS on `ports`, with at most `handshakes_max` pending handshakes.
    pub fn new(
        machine: M,
        acceptor: Arc<Acceptor>,
        ports: Vec<u16>,
        handshakes_max: usize,
    ) -> Self {
        Layer {
            machine,
            acceptor,
            ports,
            wires: Wires::default(),
            handshakes: Handshakes { count_max: handshakes_max, ..Handshakes::default() },
            sendable: VecDeque::new(),
            orders: Vec::new(),
            of_machine: Vec::new(),
            told: LineRate::default(),
            now_ns: 0,
            turn: 0,
        }
    }

    fn on_accepted(&mut self, conn: ConnId, peer: SocketAddr, local: SocketAddr) {
        let (policy, index) = (self.acceptor.policy(), conn.index as usize);
        let deadline_ns = self.now_ns + policy.settings.handshake_timeout_ms * 1_000_000;
        self.wires.0.resize_with(self.wires.0.len().max(index + 1), || None);
        match Wire::accept(conn, (peer, local), policy, deadline_ns) {
            Ok(wire) => {
                self.wires.0[index] = Some(wire);
                self.handshakes.by_deadline.insert((deadline_ns, conn));
            }
            Err(why) => {
                self.tell(peer, why);
                self.orders.push(Output::Close { conn });
            }
        }
    }

    fn on_handshake_input(&mut self, conn: ConnId, input: Input<'_, M::Message, M::LogDone>) {
        let Some(wire) = self.wires.get(conn) else { return };
        let Some(handshake) = &mut wire.handshake else { return };
        match input {
            Input::Received { bytes, .. } if !wire.is_broken => {
                if handshake.unread.is_empty() {
                    self.handshakes.ready.push_back(conn);
                }
                handshake.unread.extend_from_slice(bytes);
                handshake.received_bytes += bytes.len();
                self.handshakes.received_bytes += bytes.len();
                // Only pause: the excess may be commands after the handshake.
                if handshake.received_bytes > HANDSHAKE_BYTES_MAX && !handshake.is_paused {
                    handshake.is_paused = true;
                    self.orders.push(Output::PauseReceive { conn });
                }
            }
            Input::Sent { buffer, .. } => {
                wire.on_sent(buffer);
                self.orders.extend(wire.next_send());
            }
            Input::ReceiveEnded { .. } if !handshake.unread.is_empty() => wire.has_ended = true,
            Input::ReceiveEnded { .. } | Input::SendFailed { .. } => self.abandon(conn),
            _ => {}
        }
    }

    fn on_session_input(&mut self, conn: ConnId, input: Input<'_, M::Message, M::LogDone>) {
        let (Some(wire), machine) = (self.wires.get(conn), &mut self.machine) else { return };
        match input {
            Input::Sent { buffer, .. } => match wire.on_sent(buffer) {
                Some(buffer) => machine.on_input(Input::Sent { conn, buffer }),
                None if wire.slice_bytes() > 0 => {
                    machine.on_input(Input::SentPart { conn });
                    self.sendable.push_back(conn);
                }
                None => {}
            },
            _ if wire.is_broken => {}
            Input::Received { .. } | Input::ReceiveEnded { .. } if wire.has_ended => {}
            Input::Received { bytes, .. } => {
                let deliver = |bytes: &[u8]| machine.on_input(Input::Received { conn, bytes });
                if let Err(why) = wire.session.receive(bytes, deliver) {
                    wire.shut();
                    machine.on_input(Input::SendFailed { conn, error: OsError(libc::EPROTO) });
                    let peer = wire.peer;
                    self.tell(peer, why);
                } else if wire.session.has_peer_ended() {
                    wire.has_ended = true;
                    machine.on_input(Input::ReceiveEnded { conn, error: None });
                }
            }
            input => machine.on_input(input),
        }
    }

    /// A handshake has two steps: the client's hello, and its answer to the server's.
    fn step_handshakes(&mut self) {
        if self.handshakes.ready.is_empty() {
            return;
        }
        for _ in 0..2 * self.acceptor.policy().settings.handshakes_per_turn {
            let Some(conn) = self.handshakes.ready.pop_front() else { break };
            let Some(wire) = self.wires.get(conn) else { continue };
            let has_ended = wire.has_ended;
            match wire.step() {
                Ok(Some(admitted)) => self.admit(conn, &admitted),
                Ok(None) => self.orders.extend(wire.next_send()),
                Err(why) => self.refuse(conn, why),
            }
            if has_ended {
                self.abandon(conn);
            }
        }
    }

    /// Drops expired or excess handshakes, oldest first, so idle connections cannot block others.
    fn bound_handshakes(&mut self) {
        while let Some(&(deadline_ns, conn)) = self.handshakes.by_deadline.first() {
            let Handshakes { by_deadline, received_bytes, count_max, .. } = &self.handshakes;
            let why = if by_deadline.len() > *count_max || *received_bytes > HANDSHAKES_BYTES_MAX {
                "too many pending TLS handshakes; this was the oldest"
            } else if deadline_ns <= self.now_ns {
                "TLS handshake timeout: see tls-handshake-timeout-ms"
            } else {
                break;
            };
            self.refuse(conn, TlsError(why.into()));
            self.abandon(conn);
        }
    }

    fn admit(&mut self, conn: ConnId, admitted: &Admitted) {
        let Some(wire) = self.wires.get(conn) else { return };
        let Some(handshake) = self.handshakes.remove(wire) else { return };
        self.acceptor.count(|figures| {
            figures.handshakes += 1;
            figures.resumed += u64::from(wire.session.is_resumed());
        });
        self.orders.extend(handshake.is_paused.then_some(Output::ResumeReceive { conn }));
        // The session ticket is sent with the first reply, if this turn has one.
        self.sendable.push_back(conn);
        let (peer, local) = (wire.peer, handshake.local);
        self.machine.on_input(Input::Accepted { conn, port: Port::Client, peer, local });
        if !admitted.names.is_empty() {
            self.machine.on_certified(conn, &admitted.names);
        }
        if !admitted.plain.is_empty() {
            self.machine.on_input(Input::Received { conn, bytes: &admitted.plain });
        }
        wire.has_ended |= wire.session.has_peer_ended();
        if wire.has_ended {
            self.machine.on_input(Input::ReceiveEnded { conn, error: None });
        }
    }

    /// Sends an alert and lets the client close, since a reset could overtake the alert.
    fn refuse(&mut self, conn: ConnId, why: TlsError) {
        let Some(wire) = self.wires.get(conn).filter(|wire| !wire.is_broken) else { return };
        wire.shut();
        if let Some(alert) = wire.next_send() {
            self.orders.extend([alert, Output::EndSend { conn }, Output::ResumeReceive { conn }]);
        }
        let peer = wire.peer;
        self.acceptor.count(|figures| figures.refused += 1);
        self.tell(peer, why);
    }

    /// Closes a connection if its handshake is still pending.
    fn abandon(&mut self, conn: ConnId) {
        if let Some(wire) = self.wires.get(conn)
            && self.handshakes.remove(wire).is_some()
        {
            wire.shut();
            self.orders.push(Output::Close { conn });
        }
    }

    /// Turns an output of the machine into one for the driver, or keeps it for later.
    fn translate(
        &mut self,
        output: Output<M::Message, M::LogOperation>,
    ) -> Option<Output<M::Message, M::LogOperation>> {
        let conn = match output {
            Output::Send { conn, .. } | Output::SendSpliced { conn, .. } => conn,
            Output::Close { conn } => conn,
            _ => return Some(output),
        };
        let Some(wire) = self.wires.get(conn) else { return Some(output) };
        if let Ok((bytes, await_sent)) = output.into_send() {
            wire.begin_send(bytes, await_sent, self.turn);
            if wire.slice_bytes() > SEAL_AT_ONCE_BYTES_MAX {
                self.sendable.push_back(conn);
                return None;
            }
        } else {
            // Close in the next turn, so that `close_notify` can be sent.
            wire.shut();
            self.orders.push(Output::Close { conn });
        }
        wire.next_send()
    }

    fn seal_slices(&mut self, outputs: &mut Outputs<M>) {
        let mut sealed_bytes = 0;
        while sealed_bytes < SEAL_TURN_BYTES_MAX
            && let Some(conn) = self.sendable.pop_front()
        {
            if let Some(wire) = self.wires.get(conn) {
                wire.await_if_late(self.turn);
                sealed_bytes += wire.slice_bytes();
                outputs.extend(wire.next_send());
            }
        }
    }

    fn tell(&mut self, client: SocketAddr, why: TlsError) {
        if self.told.admits((client.ip(), why.clone()), self.now_ns) {
            tracing::warn!(
                %client, suppressed = self.told.take_left_out(),
                "client disconnected: {why}"
            );
        }
    }
}

impl Wires {
    fn get(&mut self, conn: ConnId) -> Option<&mut Wire> {
        self.0.get_mut(conn.index as usize)?.as_deref_mut().filter(|wire| wire.conn == conn)
    }
}

impl Handshakes {
    fn remove(&mut self, wire: &mut Wire) -> Option<Box<Handshake>> {
        let handshake = wire.handshake.take()?;
        self.by_deadline.remove(&(handshake.deadline_ns, wire.conn));
        self.received_bytes -= handshake.received_bytes;
        // The oldest is near the front, so the search is short.
        if !handshake.unread.is_empty()
            && let Some(place) = self.ready.iter().position(|conn| *conn == wire.conn)
        {
            self.ready.remove(place);
        }
        Some(handshake)
    }
}

impl<M: Drives> Drives for Layer<M> {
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
