//! An outgoing peer connection of a thread other than a core: for joining a cluster, or for a busy
//! notice. It blocks, with a short timeout. TLS failures are errors of the kind `InvalidData`.

use std::io::{Error, ErrorKind, Read, Result, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use replication::link::channel::Binding;
use replication::link::join_protocol::ANSWER_BYTES_MAX;
use replication::link::proof::take;
use runtime::tls::{NodeTls, Session, TlsError};

/// Timeout for each of the connect, the handshake, and the rest of the exchange.
const STEP_TIMEOUT: Duration = Duration::from_millis(500);

pub(super) struct Call {
    stream: TcpStream,
    session: Option<Session>,
    deadline: Instant,
    /// Bytes received but not yet consumed.
    received: Vec<u8>,
}

impl Call {
    pub(super) fn connect(address: SocketAddr) -> Result<Call> {
        let stream = TcpStream::connect_timeout(&address, STEP_TIMEOUT)?;
        stream.set_write_timeout(Some(STEP_TIMEOUT))?;
        stream.set_nodelay(true)?;
        let deadline = Instant::now() + STEP_TIMEOUT;
        Ok(Call { stream, session: None, deadline, received: Vec::new() })
    }

    /// Runs the TLS handshake.
    pub(super) fn secure(&mut self, tls: &NodeTls) -> Result<Binding> {
        let rules = tls.rules().map_err(tls_to_io_error)?;
        self.session = Some(rules.connect(self.stream.peer_addr()?).map_err(tls_to_io_error)?);
        loop {
            if let Some(session) = self.session.as_ref().filter(|it| it.is_established()) {
                self.deadline = Instant::now() + STEP_TIMEOUT;
                return rules
                    .admit(session)
                    .map(|channel| channel.binding)
                    .map_err(tls_to_io_error);
            }
            self.send(&[])?;
            self.receive()?;
        }
    }

    /// Sends `bytes`, encrypted if there is a TLS session.
    pub(super) fn send(&mut self, bytes: &[u8]) -> Result<()> {
        let Some(session) = &mut self.session else { return self.stream.write_all(bytes) };
        let mut records = Vec::new();
        session.send(bytes, &mut records);
        self.stream.write_all(&records)
    }

    /// Reads exactly `N` bytes.
    pub(crate) fn read_next<const N: usize>(&mut self) -> Result<[u8; N]> {
        loop {
            match take(&mut self.received) {
                Some(bytes) => return Ok(bytes),
                None => self.receive()?,
            }
        }
    }

    /// Reads until the peer closes or `ANSWER_BYTES_MAX` is reached. A timeout is an error.
    pub(crate) fn read_rest(mut self) -> Result<Vec<u8>> {
        while self.received.len() < ANSWER_BYTES_MAX {
            match self.receive() {
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => break,
                other => other?,
            }
        }
        Ok(self.received)
    }

    fn receive(&mut self) -> Result<()> {
        let remaining = self.deadline.saturating_duration_since(Instant::now());
        if remaining.is_zero() {
            return Err(ErrorKind::TimedOut.into());
        }
        self.stream.set_read_timeout(Some(remaining))?;
        let mut bytes = [0; 4096];
        let bytes = match self.stream.read(&mut bytes)? {
            0 => return Err(ErrorKind::UnexpectedEof.into()),
            len => &bytes[..len],
        };
        let mut keep = |plain: &[u8]| self.received.extend_from_slice(plain);
        let Some(session) = &mut self.session else {
            keep(bytes);
            return Ok(());
        };
        let read = session.receive(bytes, keep);
        if read.is_err() {
            // Best effort: the alert lets the peer log the reason.
            let mut alert = Vec::new();
            session.close(&mut alert);
            let _ = self.stream.write_all(&alert);
        }
        read.map_err(tls_to_io_error)
    }
}

fn tls_to_io_error(why: TlsError) -> Error {
    Error::new(ErrorKind::InvalidData, why)
}
