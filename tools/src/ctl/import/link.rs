//! A connection to any server that speaks RESP2, with replies of any shape.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use engine::number::parse_i64;
use engine::reply::{Protocol, Reply};
use runtime::tls::client::Stream;

use crate::ctl::status::{Server, connect, plain};

/// The longest time that [`Link::poll`] waits.
const POLL_WAIT: Duration = Duration::from_millis(50);
/// The default of Redis's `repl-timeout`.
const SILENCE_MAX: Duration = Duration::from_secs(60);
const BUFFER_BYTES: usize = 256 * 1024;
const LINE_BYTES_MAX: u64 = 64 * 1024;
const DEPTH_MAX: usize = 8;
const CLOSED: &str = "the server closed the connection";

pub const UNEXPECTED: &str = "the server's reply has an unexpected form";

pub struct Link(BufReader<Patient>);

#[derive(Debug, PartialEq, Eq)]
pub enum Value {
    Text(Vec<u8>),
    Error(Refusal),
    Null,
    Array(Vec<Value>),
}

/// An error reply.
#[derive(Debug, PartialEq, Eq)]
pub struct Refusal(pub String);

/// Repeats reads and writes that time out, unless it `polls`.
struct Patient {
    stream: Stream,
    polls: bool,
}

pub fn encode(bytes: &mut Vec<u8>, words: &[impl AsRef<[u8]>]) {
    let mut command = Reply::new(bytes, Protocol::Resp2);
    command.array(words.len());
    words.iter().for_each(|word| command.bulk(word.as_ref()));
}

/// Whether another connection, or a later one, may do better.
pub fn is_transient(error: &anyhow::Error) -> bool {
    const STARTS: &str = "MOVED,CLUSTERDOWN,READONLY,LOADING,TRYAGAIN,BUSY ,MASTERDOWN,\
                          NOMASTERLINK,ERR This node has lost the lead,ERR max number of clients";
    match error.downcast_ref() {
        Some(Refusal(text)) => STARTS.split(',').any(|start| text.starts_with(start)),
        None => error.is::<io::Error>(),
    }
}

impl Link {
    pub fn open(server: &Server) -> Result<Link> {
        let stream = Patient { stream: connect(server, POLL_WAIT)?, polls: false };
        let mut link = Link(BufReader::with_capacity(BUFFER_BYTES, stream));
        if let Some(login) = server.login() {
            link.ask(&login).context("AUTH")?;
        }
        Ok(link)
    }

    /// An error reply is an error.
    pub fn ask(&mut self, words: &[impl AsRef<[u8]>]) -> Result<Value> {
        self.send(words)?;
        self.read()?.checked()
    }

    pub fn send(&mut self, words: &[impl AsRef<[u8]>]) -> Result<()> {
        let mut bytes = Vec::new();
        encode(&mut bytes, words);
        self.write(&bytes)
    }

    pub fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.0.get_mut().write_all(bytes)?;
        Ok(self.0.get_mut().flush()?)
    }

    pub fn read(&mut self) -> Result<Value> {
        read_value(&mut self.0)
    }

    /// The next line that is not empty. A primary sends empty ones while it saves.
    pub fn line(&mut self) -> Result<Vec<u8>> {
        read_line(&mut self.0)
    }

    /// Waits for bytes. They stay until they are consumed.
    pub fn bytes(&mut self) -> io::Result<&[u8]> {
        let bytes = self.0.fill_buf()?;
        if bytes.is_empty() { Err(io::Error::other(CLOSED)) } else { Ok(bytes) }
    }

    pub fn consume(&mut self, len: usize) {
        self.0.consume(len);
    }

    /// Whether bytes are there, after a short wait.
    pub fn poll(&mut self) -> Result<bool> {
        self.0.get_mut().polls = true;
        let outcome = self.bytes().map(|_| true);
        self.0.get_mut().polls = false;
        if outcome.as_ref().is_err_and(is_late) { Ok(false) } else { Ok(outcome?) }
    }
}

/// The next reply. It takes memory as its bytes come, whatever lengths it claims.
pub fn read_value(reader: &mut impl BufRead) -> Result<Value> {
    read_nested(reader, 0)
}

fn read_nested(reader: &mut impl BufRead, depth: usize) -> Result<Value> {
    let mut line = read_line(reader)?;
    let kind = line.remove(0);
    Ok(match (kind, parse_i64(&line)) {
        (b'+' | b':', _) => Value::Text(line),
        (b'-', _) => Value::Error(Refusal(plain(&String::from_utf8_lossy(&line)))),
        (b'$' | b'*', Some(-1)) => Value::Null,
        (b'$', Some(len @ 0..)) => {
            line.clear();
            reader.by_ref().take(len as u64).read_to_end(&mut line)?;
            let mut end = [0; 2];
            reader.read_exact(&mut end)?;
            ensure!(end == *b"\r\n", UNEXPECTED);
            Value::Text(line)
        }
        (b'*', Some(count @ 0..)) if depth < DEPTH_MAX => {
            Value::Array((0..count).map(|_| read_nested(reader, depth + 1)).collect::<Result<_>>()?)
        }
        _ => bail!(UNEXPECTED),
    })
}

fn read_line(reader: &mut impl BufRead) -> Result<Vec<u8>> {
    let mut line = Vec::new();
    while line.is_empty() {
        reader.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line)?;
        if !line.ends_with(b"\n") {
            ensure!((line.len() as u64) < LINE_BYTES_MAX, UNEXPECTED);
            bail!(io::Error::other(CLOSED));
        }
        line.truncate(line.trim_ascii_end().len());
    }
    Ok(line)
}

impl Value {
    pub fn checked(self) -> Result<Value> {
        if let Value::Error(refusal) = self { Err(refusal.into()) } else { Ok(self) }
    }

    pub fn bytes(self) -> Result<Vec<u8>> {
        if let Value::Text(bytes) = self.checked()? { Ok(bytes) } else { bail!(UNEXPECTED) }
    }

    pub fn text(self) -> Result<String> {
        Ok(String::from_utf8_lossy(&self.bytes()?).into())
    }

    pub fn number(self) -> Result<i64> {
        parse_i64(&self.bytes()?).context(UNEXPECTED)
    }

    pub fn items(self) -> Result<Vec<Value>> {
        if let Value::Array(items) = self.checked()? { Ok(items) } else { bail!(UNEXPECTED) }
    }

    pub fn pair(self) -> Result<[Value; 2]> {
        self.items()?.try_into().ok().context(UNEXPECTED)
    }
}

impl std::fmt::Display for Refusal {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Refusal {}

impl Patient {
    fn repeat<T>(&mut self, mut act: impl FnMut(&mut Stream) -> io::Result<T>) -> io::Result<T> {
        let began = Instant::now();
        loop {
            match act(&mut self.stream) {
                Err(error) if is_late(&error) && !self.polls => check_silence(began)?,
                outcome => return outcome,
            }
        }
    }
}

impl Read for Patient {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.repeat(|stream| stream.read(buffer))
    }
}

impl Write for Patient {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.repeat(|stream| stream.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.repeat(Write::flush)
    }
}

pub fn check_silence(heard_at: Instant) -> io::Result<()> {
    if heard_at.elapsed() < SILENCE_MAX {
        return Ok(());
    }
    Err(io::Error::other(format!("the server is silent for {} s", SILENCE_MAX.as_secs())))
}

fn is_late(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted)
}
