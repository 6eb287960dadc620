//! Client TLS, between a core's event loop (driver) and its state machine, which sees plaintext.
//!
//! The layer implements `Machine` itself, so the I/O backends are unaware of it. It is absent
//! without TLS. It bounds handshakes and encryption (sealing) per loop iteration (turn).

use std::collections::{BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use base::machine::io::{ConnId, Input, Machine, MovedClient, Now, OsError, Output, Port};
use base::machine::line_rate::LineRate;

use super::acceptor::{Acceptor, lock};
use super::error::TlsError;
use super::wire::{Admitted, Handshake, Wire};
use crate::layer::{forward_log, forward_to_machine};
use crate::limits::{
    HANDSHAKE_BYTES_MAX, HANDSHAKES_BYTES_MAX, SEAL_AT_ONCE_BYTES_MAX, SEAL_TURN_BYTES_MAX,
};

type Outputs<M> = Vec<Output<<M as Machine>::Message, <M as Machine>::LogOperation>>;

pub struct Layer<M: Machine> {
    machine: M,
    acceptor: Arc<Acceptor>,
    ports: Vec<u16>,
    connections: TlsConnections,
    handshakes: Handshakes,
    /// Connections waiting for encryption budget.
    send_queue: VecDeque<ConnId>,
    /// This layer's outputs, emitted before the machine's at the next end of a turn.
    layer_outputs: Outputs<M>,
    /// The machine's outputs; empty between turns.
    machine_outputs: Outputs<M>,
    log_limiter: LineRate<(IpAddr, TlsError)>,
    now_ns: u64,
    turn: u64,
}

/// TLS connections by connection index.
#[derive(Default)]
struct TlsConnections(Vec<Option<Box<Wire>>>);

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
    forward_to_machine!();

    fn begin_turn(&mut self, now: Now, mesh_waiting: &[u32]) {
        self.now_ns = now.mono_ns;
        self.turn += 1;
        self.machine.begin_turn(now, mesh_waiting);
    }

    fn awaits_long_word(&mut self, conn: ConnId) -> bool {
        self.connections.get(conn).is_none() && self.machine.awaits_long_word(conn)
    }

    fn on_end_ahead(&mut self, conn: ConnId) {
        let is_open = |tls_conn: &mut Wire| tls_conn.handshake.is_none() && !tls_conn.is_broken;
        if self.connections.get(conn).is_none_or(is_open) {
            self.machine.on_end_ahead(conn);
        }
    }

    fn on_client_moved(&mut self, conn: ConnId, client_id: u64) {
        if let Some(mut tls_conn) = lock(&self.acceptor.in_transit).remove(&client_id) {
            let (slots, index) = (&mut self.connections.0, conn.index as usize);
            slots.resize_with(slots.len().max(index + 1), || None);
            tls_conn.conn = conn;
            slots[index] = Some(tls_conn);
        }
        self.machine.on_client_moved(conn, client_id);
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
            | Input::SendFailed { conn, .. } => match self.connections.get(conn) {
                None => self.machine.on_input(input),
                Some(tls_conn) if tls_conn.handshake.is_some() => {
                    self.on_handshake_input(conn, input)
                }
                Some(_) => self.on_session_input(conn, input),
            },
            input => self.machine.on_input(input),
        }
    }

    fn end_turn(&mut self, outputs: &mut Outputs<M>) -> Option<u64> {
        if !self.handshakes.by_deadline.is_empty() {
            self.step_handshakes();
            self.evict_handshakes();
        }
        for layer_output in self.layer_outputs.drain(..) {
            if let Output::Close { conn } = layer_output {
                self.connections.0[conn.index as usize] = None;
            }
            outputs.push(layer_output);
        }
        let mut machine_outputs = std::mem::take(&mut self.machine_outputs);
        let wake_ns = self.machine.end_turn(&mut machine_outputs);
        outputs.extend(machine_outputs.drain(..).filter_map(|output| self.translate(output)));
        self.machine_outputs = machine_outputs;
        self.encrypt_queued(outputs);
        if self.send_queue.len() + self.layer_outputs.len() + self.handshakes.ready.len() > 0 {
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
            connections: TlsConnections::default(),
            handshakes: Handshakes { count_max: handshakes_max, ..Handshakes::default() },
            send_queue: VecDeque::new(),
            layer_outputs: Vec::new(),
            machine_outputs: Vec::new(),
            log_limiter: LineRate::default(),
            now_ns: 0,
            turn: 0,
        }
    }

    fn on_accepted(&mut self, conn: ConnId, peer: SocketAddr, local: SocketAddr) {
        let (policy, index) = (self.acceptor.policy(), conn.index as usize);
        let deadline_ns = self.now_ns + policy.settings.handshake_timeout_ms * 1_000_000;
        self.connections.0.resize_with(self.connections.0.len().max(index + 1), || None);
        match Wire::accept(conn, (peer, local), policy, deadline_ns) {
            Ok(tls_conn) => {
                self.connections.0[index] = Some(tls_conn);
                self.handshakes.by_deadline.insert((deadline_ns, conn));
            }
            Err(why) => {
                self.log_disconnect(peer, why);
                self.layer_outputs.push(Output::Close { conn });
            }
        }
    }

    fn on_handshake_input(&mut self, conn: ConnId, input: Input<'_, M::Message, M::LogDone>) {
        let Some(tls_conn) = self.connections.get(conn) else { return };
        let Some(handshake) = &mut tls_conn.handshake else { return };
        match input {
            Input::Received { bytes, .. } if !tls_conn.is_broken => {
                if handshake.unread.is_empty() {
                    self.handshakes.ready.push_back(conn);
                }
                handshake.unread.extend_from_slice(bytes);
                handshake.received_bytes += bytes.len();
                self.handshakes.received_bytes += bytes.len();
                // Only pause: the excess may be commands after the handshake.
                if handshake.received_bytes > HANDSHAKE_BYTES_MAX && !handshake.is_paused {
                    handshake.is_paused = true;
                    self.layer_outputs.push(Output::PauseReceive { conn });
                }
            }
            Input::Sent { buffer, .. } => {
                tls_conn.on_sent(buffer);
                self.layer_outputs.extend(tls_conn.next_send());
            }
            Input::ReceiveEnded { .. } if !handshake.unread.is_empty() => tls_conn.has_ended = true,
            Input::ReceiveEnded { .. } | Input::SendFailed { .. } => self.abandon(conn),
            _ => {}
        }
    }

    fn on_session_input(&mut self, conn: ConnId, input: Input<'_, M::Message, M::LogDone>) {
        let (Some(tls_conn), machine) = (self.connections.get(conn), &mut self.machine) else {
            return;
        };
        match input {
            Input::Sent { buffer, .. } => match tls_conn.on_sent(buffer) {
                Some(buffer) => machine.on_input(Input::Sent { conn, buffer }),
                None if tls_conn.slice_bytes() > 0 => {
                    machine.on_input(Input::SentPart { conn });
                    self.send_queue.push_back(conn);
                }
                None => {}
            },
            _ if tls_conn.is_broken => {}
            Input::Received { .. } | Input::ReceiveEnded { .. } if tls_conn.has_ended => {}
            Input::Received { bytes, .. } => {
                let deliver = |bytes: &[u8]| machine.on_input(Input::Received { conn, bytes });
                if let Err(why) = tls_conn.session.receive(bytes, deliver) {
                    tls_conn.shut();
                    machine.on_input(Input::SendFailed { conn, error: OsError(libc::EPROTO) });
                    let peer = tls_conn.peer;
                    self.log_disconnect(peer, why);
                } else if tls_conn.session.has_peer_ended() {
                    tls_conn.has_ended = true;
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
            let Some(tls_conn) = self.connections.get(conn) else { continue };
            let has_ended = tls_conn.has_ended;
            match tls_conn.step() {
                Ok(Some(admitted)) => self.admit(conn, &admitted),
                Ok(None) => self.layer_outputs.extend(tls_conn.next_send()),
                Err(why) => self.refuse(conn, why),
            }
            if has_ended {
                self.abandon(conn);
            }
        }
    }

    /// Drops expired or excess handshakes, oldest first, so idle connections cannot block others.
    fn evict_handshakes(&mut self) {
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
        let Some(tls_conn) = self.connections.get(conn) else { return };
        let Some(handshake) = self.handshakes.remove(tls_conn) else { return };
        self.acceptor.update_stats(|stats| {
            stats.handshakes += 1;
            stats.resumed += u64::from(tls_conn.session.is_resumed());
        });
        self.layer_outputs.extend(handshake.is_paused.then_some(Output::ResumeReceive { conn }));
        // The session ticket is sent with the first reply, if this turn has one.
        self.send_queue.push_back(conn);
        let (peer, local) = (tls_conn.peer, handshake.local);
        self.machine.on_input(Input::Accepted { conn, port: Port::Client, peer, local });
        if !admitted.names.is_empty() {
            self.machine.on_certified(conn, &admitted.names);
        }
        if !admitted.plain.is_empty() {
            self.machine.on_input(Input::Received { conn, bytes: &admitted.plain });
        }
        tls_conn.has_ended |= tls_conn.session.has_peer_ended();
        if tls_conn.has_ended {
            self.machine.on_input(Input::ReceiveEnded { conn, error: None });
        }
    }

    /// Sends a TLS alert and lets the client close. Closing here could cause a TCP reset, which may
    /// overtake the alert.
    fn refuse(&mut self, conn: ConnId, why: TlsError) {
        let Some(tls_conn) = self.connections.get(conn).filter(|tls_conn| !tls_conn.is_broken)
        else {
            return;
        };
        tls_conn.shut();
        if let Some(alert) = tls_conn.next_send() {
            self.layer_outputs.extend([
                alert,
                Output::EndSend { conn },
                Output::ResumeReceive { conn },
            ]);
        }
        let peer = tls_conn.peer;
        self.acceptor.update_stats(|stats| stats.refused += 1);
        self.log_disconnect(peer, why);
    }

    /// Closes a connection if its handshake is still pending.
    fn abandon(&mut self, conn: ConnId) {
        if let Some(tls_conn) = self.connections.get(conn)
            && self.handshakes.remove(tls_conn).is_some()
        {
            tls_conn.shut();
            self.layer_outputs.push(Output::Close { conn });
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
            Output::EndSend { conn } => {
                let Some(tls_conn) = self.connections.get(conn) else { return Some(output) };
                tls_conn.end_send();
                self.layer_outputs.push(output);
                return tls_conn.next_send();
            }
            Output::HandOver { conn, ref bytes, .. } if self.connections.get(conn).is_some() => {
                let client_id = MovedClient::decode(bytes).map(|(client_id, _)| client_id);
                let tls_conn = self.connections.0[conn.index as usize].take();
                lock(&self.acceptor.in_transit).extend(client_id.zip(tls_conn));
                return Some(output);
            }
            _ => return Some(output),
        };
        let Some(tls_conn) = self.connections.get(conn) else { return Some(output) };
        if let Ok((bytes, await_sent)) = output.into_send() {
            tls_conn.begin_send(bytes, await_sent, self.turn);
            if tls_conn.slice_bytes() > SEAL_AT_ONCE_BYTES_MAX {
                self.send_queue.push_back(conn);
                return None;
            }
        } else {
            // Close in the next turn, so that `close_notify` can be sent.
            tls_conn.shut();
            self.layer_outputs.push(Output::Close { conn });
        }
        tls_conn.next_send()
    }

    fn encrypt_queued(&mut self, outputs: &mut Outputs<M>) {
        let mut sealed_bytes = 0;
        while sealed_bytes < SEAL_TURN_BYTES_MAX
            && let Some(conn) = self.send_queue.pop_front()
        {
            if let Some(tls_conn) = self.connections.get(conn) {
                tls_conn.await_if_late(self.turn);
                sealed_bytes += tls_conn.slice_bytes();
                outputs.extend(tls_conn.next_send());
            }
        }
    }

    fn log_disconnect(&mut self, client: SocketAddr, why: TlsError) {
        if self.log_limiter.admits((client.ip(), why.clone()), self.now_ns) {
            tracing::warn!(
                %client, suppressed = self.log_limiter.take_left_out(),
                "client disconnected: {why}"
            );
        }
    }
}

impl TlsConnections {
    fn get(&mut self, conn: ConnId) -> Option<&mut Wire> {
        self.0.get_mut(conn.index as usize)?.as_deref_mut().filter(|tls_conn| tls_conn.conn == conn)
    }
}

impl Handshakes {
    fn remove(&mut self, tls_conn: &mut Wire) -> Option<Box<Handshake>> {
        let handshake = tls_conn.handshake.take()?;
        self.by_deadline.remove(&(handshake.deadline_ns, tls_conn.conn));
        self.received_bytes -= handshake.received_bytes;
        // The oldest is near the front, so the search is short.
        if !handshake.unread.is_empty()
            && let Some(position) = self.ready.iter().position(|conn| *conn == tls_conn.conn)
        {
            self.ready.remove(position);
        }
        Some(handshake)
    }
}

forward_log!(Layer);
