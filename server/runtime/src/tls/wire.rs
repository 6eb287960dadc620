//! One TLS connection of a core: its handshake, and the bytes on their way to its socket.

use std::net::SocketAddr;
use std::sync::Arc;

use base::machine::io::{ConnId, Output};
use engine::shared::Spliced;

use super::acceptor::Policy;
use super::error::TlsError;
use super::session::Session;
use crate::limits::{HANDSHAKE_BYTES_MAX, SEAL_SLICE_BYTES, SEALED_SPARE_BYTES_MAX};

/// Plaintext size of a full record, and its maximum encryption overhead.
const RECORD_BYTES: usize = 16 << 10;
const RECORD_OVERHEAD_BYTES: usize = 29;

pub(super) struct Wire {
    pub conn: ConnId,
    pub peer: SocketAddr,
    pub session: Session,
    /// Set until the client is reported to the core.
    pub handshake: Option<Box<Handshake>>,
    /// Nothing more is received.
    pub has_ended: bool,
    /// Nothing more is encrypted.
    pub is_broken: bool,
    /// A send is in flight.
    pub is_sending: bool,
    /// Records that wait for the socket.
    ciphertext: Vec<u8>,
    /// The pending plaintext send, if any.
    plain: Spliced,
    plain_offset: usize,
    await_sent: bool,
    /// The event loop iteration in which the pending send was requested.
    send_start_turn: u64,
}

pub(super) struct Handshake {
    pub policy: Arc<Policy>,
    pub local: SocketAddr,
    pub deadline_ns: u64,
    /// Received bytes waiting for handshake budget.
    pub unread: Vec<u8>,
    pub received_bytes: usize,
    pub is_paused: bool,
}

/// The result of a handshake.
pub(super) struct Admitted {
    pub names: Vec<Vec<u8>>,
    /// Application data received after the last handshake message.
    pub plain: Vec<u8>,
}

impl Wire {
    pub(super) fn accept(
        conn: ConnId,
        (peer, local): (SocketAddr, SocketAddr),
        policy: Arc<Policy>,
        deadline_ns: u64,
    ) -> Result<Box<Wire>, TlsError> {
        let (session, unread) = (policy.accept()?, Vec::new());
        let handshake =
            Handshake { policy, local, deadline_ns, unread, received_bytes: 0, is_paused: false };
        Ok(Box::new(Wire {
            handshake: Some(Box::new(handshake)),
            ..Wire::new(conn, peer, session)
        }))
    }

    /// The caller drives the handshake.
    pub(super) fn new(conn: ConnId, peer: SocketAddr, session: Session) -> Wire {
        Wire {
            conn,
            peer,
            session,
            handshake: None,
            has_ended: false,
            is_broken: false,
            is_sending: false,
            ciphertext: Vec::new(),
            plain: Spliced::default(),
            plain_offset: 0,
            await_sent: false,
            send_start_turn: 0,
        }
    }

    /// Processes received handshake bytes. `None` if more are needed.
    pub(super) fn step(&mut self) -> Result<Option<Admitted>, TlsError> {
        let Some(handshake) = &mut self.handshake else { return Ok(None) };
        let (unread, mut plain) = (std::mem::take(&mut handshake.unread), Vec::new());
        self.session.receive(&unread, |bytes| plain.extend_from_slice(bytes))?;
        let admitted = match self.session.is_established() {
            true => Some(Admitted { names: handshake.policy.admit(&self.session)?, plain }),
            false if handshake.received_bytes <= HANDSHAKE_BYTES_MAX => None,
            false => {
                return Err(TlsError(format!("the handshake exceeds {HANDSHAKE_BYTES_MAX} bytes")));
            }
        };
        self.flush();
        Ok(admitted)
    }

    /// Queues pending handshake messages for sending.
    pub(super) fn flush(&mut self) {
        self.session.flush(&mut self.ciphertext);
    }

    pub(crate) fn begin_send(&mut self, plain: Spliced, await_sent: bool, turn: u64) {
        assert!(self.plain.is_empty(), "a send is already in flight on this connection");
        if !self.is_broken {
            self.plain = plain;
            self.plain_offset = 0;
            self.await_sent = await_sent;
            self.send_start_turn = turn;
        }
    }

    /// Requests a completion for a delayed send, since newer replies may be waiting for it.
    pub(crate) fn await_if_late(&mut self, turn: u64) {
        self.await_sent |= turn != self.send_start_turn && !self.plain.is_empty();
    }

    /// Plaintext bytes that the next send would encrypt; 0 during the handshake.
    pub(super) fn slice_bytes(&self) -> usize {
        if !self.session.is_established() {
            return 0;
        }
        (self.plain.len() - self.plain_offset).min(SEAL_SLICE_BYTES)
    }

    pub(crate) fn has_unsent(&self) -> bool {
        self.slice_bytes() > 0 || !self.ciphertext.is_empty()
    }

    /// Encrypts the next slice, unless a send is in flight.
    pub(crate) fn next_send<M, L>(&mut self) -> Option<Output<M, L>> {
        if self.is_sending || !self.has_unsent() {
            return None;
        }
        let len = self.slice_bytes();
        if len > 0 {
            let range = self.plain_offset..self.plain_offset + len;
            // Each part may end with a short record.
            self.ciphertext.reserve(len + (len.div_ceil(RECORD_BYTES) + 2) * RECORD_OVERHEAD_BYTES);
            for part in self.plain.parts_in(range) {
                self.session.send(part, &mut self.ciphertext);
            }
            self.plain_offset += len;
        }
        let bytes = std::mem::take(&mut self.ciphertext);
        self.is_sending = !bytes.is_empty();
        let await_sent = self.await_sent || self.has_unsent();
        self.is_sending.then_some(Output::Send { conn: self.conn, bytes, await_sent })
    }

    /// Returns the plaintext buffer once it is fully sent.
    pub(crate) fn on_sent(&mut self, mut buffer: Vec<u8>) -> Option<Vec<u8>> {
        self.is_sending = false;
        let has_more = self.plain_offset < self.plain.len();
        if self.ciphertext.is_empty() && (has_more || buffer.capacity() <= SEALED_SPARE_BYTES_MAX) {
            buffer.clear();
            self.ciphertext = buffer;
        }
        if has_more || self.plain.is_empty() {
            return None;
        }
        self.plain_offset = 0;
        Some(std::mem::take(&mut self.plain).buffer)
    }

    /// Queues `close_notify`, and goes on receiving. No plaintext may be pending.
    pub(crate) fn end_send(&mut self) {
        self.session.close(&mut self.ciphertext);
    }

    /// Replaces the pending plaintext with an alert or `close_notify`.
    pub(crate) fn shut(&mut self) {
        self.plain = Spliced::default();
        self.plain_offset = 0;
        self.await_sent = false;
        if !std::mem::replace(&mut self.is_broken, true) {
            self.session.close(&mut self.ciphertext);
        }
    }
}
