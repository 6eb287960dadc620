//! One TLS connection without I/O: converts between records and plaintext.

use std::io::{BufRead, Write};
use std::sync::Arc;

use base::machine::tls::HELLO_BEGIN;
use base::proxy::{Header, UNEXPECTED_HEADER};
use replication::link::channel::Binding;
use rustls::pki_types::CertificateDer;
use rustls::{Connection, HandshakeKind, ServerConfig, ServerConnection};

use super::error::{TlsError, explain, explain_peer_error};

/// Sent in the clear, so that a client without TLS can show it.
const USE_TLS: &[u8] = b"-ERR This port speaks TLS. Connect with rediss:// or --tls\r\n";

/// Exporter label that binds cluster token proofs to the session (RFC 8446, section 7.5).
const BINDING: &[u8] = b"EXPORTER-quoring-link";

pub struct Session {
    connection: Connection,
    state: State,
    explain: fn(&rustls::Error) -> TlsError,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// Nothing received yet.
    New,
    Open,
    /// The other side has sent `close_notify`.
    Ended,
    /// The other side does not speak TLS.
    Plain,
}

impl Session {
    pub(super) fn accept(config: Arc<ServerConfig>) -> Result<Session, TlsError> {
        let mut connection = ServerConnection::new(config).map_err(|e| explain(&e, "client"))?;
        // `send` empties the buffer each time, and its caller bounds it.
        connection.set_buffer_limit(None);
        let explain = |error: &rustls::Error| explain(error, "client");
        Ok(Session { connection: connection.into(), state: State::New, explain })
    }

    /// Either end of a connection with another node.
    pub(super) fn for_peer(
        created: Result<Connection, rustls::Error>,
    ) -> Result<Session, TlsError> {
        let mut connection = created.map_err(|error| explain_peer_error(&error))?;
        connection.set_buffer_limit(None);
        Ok(Session { connection, state: State::Open, explain: explain_peer_error })
    }

    /// Takes any number of bytes, and calls `on_plain` for each whole record of data.
    /// After an error only [`Session::close`] may follow.
    pub fn receive(
        &mut self,
        mut bytes: &[u8],
        mut on_plain: impl FnMut(&[u8]),
    ) -> Result<(), TlsError> {
        if let (State::New, Some(first)) = (self.state, bytes.first()) {
            if Header::begins(bytes) {
                return Err(TlsError(UNEXPECTED_HEADER.into()));
            } else if *first != HELLO_BEGIN[0] {
                self.state = State::Plain;
                return Err(explain(&rustls::InvalidMessage::InvalidContentType.into(), "client"));
            }
            self.state = State::Open;
        }
        while !bytes.is_empty() && self.state == State::Open {
            let read = self.connection.read_tls(&mut bytes);
            read.map_err(|error| TlsError(format!("a TLS message is too long: {error}")))?;
            let io_state = self.connection.process_new_packets().map_err(|e| (self.explain)(&e))?;
            let mut reader = self.connection.reader();
            while let Ok(plain @ [_, ..]) = reader.fill_buf() {
                let len = plain.len();
                on_plain(plain);
                reader.consume(len);
            }
            if io_state.peer_has_closed() {
                self.state = State::Ended;
            }
        }
        Ok(())
    }

    /// Appends `plain` to `out`, one record for each 16 KiB.
    pub fn send(&mut self, plain: &[u8], out: &mut Vec<u8>) {
        self.connection.writer().write_all(plain).expect("the buffer has no limit");
        self.flush(out);
    }

    /// Appends the messages of the protocol itself, such as those of the handshake.
    pub fn flush(&mut self, out: &mut Vec<u8>) {
        while self.connection.wants_write() {
            self.connection.write_tls(out).expect("a vector takes everything");
        }
    }

    /// Appends the last bytes: the alert of an error, or else `close_notify`.
    pub fn close(&mut self, out: &mut Vec<u8>) {
        if self.state == State::Plain {
            return out.extend_from_slice(USE_TLS);
        }
        self.connection.send_close_notify();
        self.flush(out);
    }

    pub fn is_established(&self) -> bool {
        !self.connection.is_handshaking()
    }

    pub(crate) fn has_peer_ended(&self) -> bool {
        self.state == State::Ended
    }

    pub(super) fn binding(&self) -> Result<Binding, TlsError> {
        let exported = self.connection.export_keying_material([0; 32], BINDING, None);
        exported.map(Binding).map_err(|error| (self.explain)(&error))
    }

    pub(super) fn is_resumed(&self) -> bool {
        self.connection.handshake_kind() == Some(HandshakeKind::Resumed)
    }

    /// The remote certificate chain, leaf first. Empty if none was presented.
    pub(super) fn peer_chain(&self) -> &[CertificateDer<'static>] {
        self.connection.peer_certificates().unwrap_or_default()
    }
}
