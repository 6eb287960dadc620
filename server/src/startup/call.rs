//! An outgoing peer connection, used before joining a cluster. It blocks, with a short timeout. TLS
//! failures are errors of the kind `InvalidData`.

use std::io::{Error, ErrorKind, Read, Result, Write};
use std::net::{SocketAddr, TcpStream};
use std::time::{Duration, Instant};

use replication::link::channel::Binding;
use replication::link::meeting::ANSWER_BYTES_MAX;
use replication::link::proof::take;

use crate::runtime::tls::{NodeTls, Session, TlsError};

/// Timeout for each of the connect, the handshake, and the rest of the exchange.
const ASKED_MAX: Duration = Duration::from_millis(500);

pub struct Call {
    stream: TcpStream,
    session: Option<Session>,
    until: Instant,
    /// Bytes received but not yet consumed.
    received: Vec<u8>,
    has_heard: bool,
}

impl Call {
    pub fn connect(address: SocketAddr) -> Result<Call> {
        let stream = TcpStream::connect_timeout(&address, ASKED_MAX)?;
        stream.set_write_timeout(Some(ASKED_MAX))?;
        stream.set_nodelay(true)?;
        let until = Instant::now() + ASKED_MAX;
        Ok(Call { stream, session: None, until, received: Vec::new(), has_heard: false })
    }

    /// Runs the TLS handshake. `None` if the peer closed without replying, as older versions do.
    pub fn secure(&mut self, tls: &NodeTls) -> Result<Option<Binding>> {
        let rules = tls.rules().map_err(refusal)?;
        self.session = Some(rules.connect(self.stream.peer_addr()?).map_err(refusal)?);
        loop {
            if let Some(session) = self.session.as_ref().filter(|of| of.is_established()) {
                self.until = Instant::now() + ASKED_MAX;
                return rules.admit(session).map(|channel| Some(channel.binding)).map_err(refusal);
            }
            match self.say(&[]).and_then(|()| self.receive()) {
                Err(error) if is_end(&error) && !self.has_heard => return Ok(None),
                other => other?,
            }
        }
    }

    pub fn say(&mut self, bytes: &[u8]) -> Result<()> {
        let Some(session) = &mut self.session else { return self.stream.write_all(bytes) };
        let mut records = Vec::new();
        session.send(bytes, &mut records);
        self.stream.write_all(&records)
    }

    /// Reads exactly `N` bytes.
    pub fn read_next<const N: usize>(&mut self) -> Result<[u8; N]> {
        loop {
            match take(&mut self.received) {
                Some(bytes) => return Ok(bytes),
                None => self.receive()?,
            }
        }
    }

    /// Reads until the peer closes or `ANSWER_BYTES_MAX` is reached. A timeout is an error.
    pub fn read_rest(mut self) -> Result<Vec<u8>> {
        while self.received.len() < ANSWER_BYTES_MAX {
            match self.receive() {
                Err(error) if error.kind() == ErrorKind::UnexpectedEof => break,
                other => other?,
            }
        }
        Ok(self.received)
    }

    fn receive(&mut self) -> Result<()> {
        let left = self.until.saturating_duration_since(Instant::now());
        if left.is_zero() {
            return Err(ErrorKind::TimedOut.into());
        }
        self.stream.set_read_timeout(Some(left))?;
        let mut bytes = [0; 4096];
        let bytes = match self.stream.read(&mut bytes)? {
            0 => return Err(ErrorKind::UnexpectedEof.into()),
            len => &bytes[..len],
        };
        self.has_heard = true;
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
        read.map_err(refusal)
    }
}

fn is_end(error: &Error) -> bool {
    use ErrorKind::{BrokenPipe, ConnectionReset, UnexpectedEof};
    matches!(error.kind(), UnexpectedEof | ConnectionReset | BrokenPipe)
}

fn refusal(why: TlsError) -> Error {
    Error::new(ErrorKind::InvalidData, why)
}
