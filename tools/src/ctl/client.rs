//! The RESP2 client that all commands of `quoring-ctl` use.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use base::refusal::RefusalKind;
use engine::number::parse_i64;
use engine::reply::{Protocol, Reply};
use runtime::tls::client::{Connector, Stream};

/// The longest time that [`Link::poll`] waits.
const POLL_WAIT: Duration = Duration::from_millis(50);
/// The default of Redis's `repl-timeout`.
const IDLE_TIMEOUT: Duration = Duration::from_secs(60);
/// Bounds connecting, and each read and write of [`command`].
pub(super) const COMMAND_TIMEOUT: Duration = Duration::from_secs(10);
/// For imports and exports: a server may delay commands while it frees log space.
pub(super) const TRANSFER_TIMEOUT: Duration = Duration::from_secs(120);
/// Bounds [`read_reply`]; far above the size of INFO.
const REPLY_BYTES_MAX: u64 = 1 << 20;
const BUFFER_BYTES: usize = 256 * 1024;
const LINE_BYTES_MAX: u64 = 64 * 1024;
const DEPTH_MAX: usize = 8;

pub(crate) const UNEXPECTED: &str = "the server's reply has an unexpected form";

pub(super) const PASSWORD_REQUIRED: &str =
    "the server requires a password: give --password, or QUORING_PASSWORD";

#[derive(Clone)]
pub struct Server {
    pub host: String,
    pub port: u16,
    pub user: Option<String>,
    pub password: Option<String>,
    pub tls: Option<Connector>,
}

impl Server {
    /// HOST:PORT, in the form that `--at` accepts.
    pub fn address(&self) -> String {
        let Server { host, port, .. } = self;
        if host.contains(':') { format!("[{host}]:{port}") } else { format!("{host}:{port}") }
    }

    /// Another server at HOST:PORT, with the same credentials.
    pub fn at(&self, address: &str) -> Option<Server> {
        let (host, port) = address.rsplit_once(':')?;
        Some(Server {
            host: host.trim_matches(['[', ']']).into(),
            port: port.parse().ok()?,
            ..self.clone()
        })
    }

    /// The AUTH command, if there are credentials.
    pub(super) fn login(&self) -> Option<Vec<&str>> {
        match (self.user.as_deref(), self.password.as_deref()) {
            (Some(user), password) => Some(vec!["AUTH", user, password.unwrap_or_default()]),
            (None, password) => Some(vec!["AUTH", password?]),
        }
    }
}

pub struct Link(BufReader<TimedStream>);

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

/// An error reply, in a message that does not name its origin otherwise.
#[derive(Debug)]
pub(super) struct ServerSays(pub String);

/// The cause of a timeout. The server may still run what it was sent.
#[derive(Debug)]
struct Silence(Duration);

/// Retries reads and writes until `timeout`, unless it `polls`.
struct TimedStream {
    stream: Stream,
    timeout: Duration,
    polls: bool,
}

pub fn encode(bytes: &mut Vec<u8>, args: &[impl AsRef<[u8]>]) {
    let mut command = Reply::new(bytes, Protocol::Resp2);
    command.array(args.len());
    args.iter().for_each(|arg| command.bulk(arg.as_ref()));
}

/// Whether a retry on a new connection may succeed.
pub fn is_transient(error: &anyhow::Error) -> bool {
    const STARTS: &str = "MOVED,CLUSTERDOWN,READONLY,LOADING,TRYAGAIN,BUSY ,MASTERDOWN,\
                          NOMASTERLINK,ERR max number of clients";
    match refusal_of(error) {
        Some(text) => {
            STARTS.split(',').any(|start| text.starts_with(start))
                || RefusalKind::InDoubt.is_in(text)
                || RefusalKind::CutNeedsShard.is_in(text)
                || RefusalKind::CutTimedOut.is_in(text)
        }
        None => error.is::<io::Error>(),
    }
}

/// Separates an error that calls for a retry, which is the outer one, from a final outcome.
pub(super) fn unless_transient<T>(outcome: Result<T>) -> Result<Result<T>> {
    if outcome.as_ref().is_err_and(is_transient) { outcome.map(Ok) } else { Ok(outcome) }
}

/// The error reply that caused `error`.
pub(super) fn refusal_of(error: &anyhow::Error) -> Option<&str> {
    let said = error.downcast_ref().map(|ServerSays(text)| &**text);
    said.or(error.downcast_ref().map(|Refusal(text)| &**text))
}

pub(super) fn is_silence(error: &anyhow::Error) -> bool {
    error.downcast_ref().and_then(io::Error::get_ref).is_some_and(|it| it.is::<Silence>())
}

/// Runs one command on a new connection, and returns its reply as text.
pub(super) fn command(server: &Server, args: &[&str]) -> Result<String> {
    let name = format!("{}:{}", server.host, server.port);
    let mut link = Link::connect(server, COMMAND_TIMEOUT)?;
    let ask =
        |link: &mut Link, args: &[&str]| link.send(args).and_then(|()| read_reply(&mut link.0));
    if let Some(login) = server.login() {
        ask(&mut link, &login).with_context(|| format!("{name}: AUTH"))?;
    }
    link.greet().with_context(|| name.clone())?;
    // Keep the cluster token out of error messages.
    let shown = if args.starts_with(&["NODES", "GROW"]) { &args[..2] } else { args };
    ask(&mut link, args).with_context(|| format!("{name}: {}", shown.join(" ")))
}

/// `timeout` bounds each read and write.
fn connect(server: &Server, connect_timeout: Duration, timeout: Duration) -> Result<Stream> {
    let Server { host, port, tls, .. } = server;
    let socket = dial(server, connect_timeout)
        .with_context(|| format!("cannot connect to {host}:{port}"))?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(timeout))?;
    socket.set_write_timeout(Some(timeout))?;
    match tls {
        Some(tls) => Ok(tls.secure(socket, host)?),
        None => Ok(Box::new(socket)),
    }
}

fn dial(server: &Server, timeout: Duration) -> Result<TcpStream> {
    let mut last = None;
    for address in (server.host.as_str(), server.port).to_socket_addrs()? {
        match TcpStream::connect_timeout(&address, timeout) {
            Ok(stream) => return Ok(stream),
            Err(error) => last = Some(error),
        }
    }
    match last {
        Some(error) => Err(error.into()),
        None => bail!("cannot resolve the host name"),
    }
}

impl Link {
    fn new(stream: Stream, timeout: Duration) -> Link {
        Link(BufReader::with_capacity(BUFFER_BYTES, TimedStream { stream, timeout, polls: false }))
    }

    /// Connects without logging in. `timeout` bounds each read and write, and also a poll.
    pub(super) fn connect(server: &Server, timeout: Duration) -> Result<Link> {
        Ok(Link::new(connect(server, timeout.min(COMMAND_TIMEOUT), timeout)?, timeout))
    }

    /// Connects and logs in.
    pub fn open(server: &Server) -> Result<Link> {
        Link::open_within(server, IDLE_TIMEOUT)
    }

    /// Connects and logs in. `timeout` bounds connecting, and each read and write.
    pub(super) fn open_within(server: &Server, timeout: Duration) -> Result<Link> {
        let mut link =
            Link::new(connect(server, timeout.min(COMMAND_TIMEOUT), POLL_WAIT)?, timeout);
        if let Some(login) = server.login() {
            link.ask(&login).context("AUTH")?;
        }
        link.greet().map(|()| link)
    }

    /// Names the connection if this process is a loader. A refusal shows at the next command.
    pub(super) fn greet(&mut self) -> Result<()> {
        let Some(greeting) = super::loading::greeting() else { return Ok(()) };
        self.send(&greeting).and_then(|()| self.read()).map(drop)
    }

    /// Sends a command and returns its reply. An error reply becomes `Err`.
    pub fn ask(&mut self, args: &[impl AsRef<[u8]>]) -> Result<Value> {
        self.send(args)?;
        self.read()?.checked()
    }

    pub fn send(&mut self, args: &[impl AsRef<[u8]>]) -> Result<()> {
        let mut bytes = Vec::new();
        encode(&mut bytes, args);
        self.write(&bytes)
    }

    pub fn write(&mut self, bytes: &[u8]) -> Result<()> {
        self.0.get_mut().write_all(bytes)?;
        Ok(self.0.get_mut().flush()?)
    }

    pub fn read(&mut self) -> Result<Value> {
        read_value(&mut self.0)
    }

    /// Sends QUIT, and discards replies until the connection ends. False after a timeout.
    pub(super) fn close(mut self) -> bool {
        let ended = self.send(&["QUIT"]).and_then(|()| Ok(io::copy(&mut self.0, &mut io::sink())?));
        !ended.as_ref().is_err_and(is_silence)
    }

    /// The next line that is not empty. A primary sends empty ones while it saves.
    pub fn line(&mut self) -> Result<Vec<u8>> {
        read_line(&mut self.0)
    }

    /// Waits for bytes. They stay until they are consumed.
    pub fn bytes(&mut self) -> io::Result<&[u8]> {
        let bytes = self.0.fill_buf()?;
        if bytes.is_empty() { Err(io::Error::other(Closed)) } else { Ok(bytes) }
    }

    pub fn consume(&mut self, len: usize) {
        self.0.consume(len);
    }

    /// Waits briefly, and returns whether input is available.
    pub fn poll(&mut self) -> Result<bool> {
        self.0.get_mut().polls = true;
        let outcome = self.bytes().map(|_| true);
        self.0.get_mut().polls = false;
        if outcome.as_ref().is_err_and(is_timeout) { Ok(false) } else { Ok(outcome?) }
    }
}

/// The text of the next reply, safe to print. An error reply is an error.
pub fn read_reply(reader: &mut impl BufRead) -> Result<String> {
    let mut reader = reader.take(REPLY_BYTES_MAX);
    // At the maximum depth, arrays are rejected.
    match read_nested(&mut reader, DEPTH_MAX) {
        Ok(Value::Error(Refusal(text))) if text.starts_with("NOAUTH") => bail!(PASSWORD_REQUIRED),
        Ok(Value::Error(Refusal(text))) => bail!(ServerSays(text)),
        Err(_) if reader.limit() == 0 => bail!("the reply exceeds {REPLY_BYTES_MAX} bytes"),
        value => Ok(escape_controls(&value?.text()?)),
    }
}

/// The cause of an I/O error at the end of the server's output.
#[derive(Debug)]
struct Closed;

impl std::fmt::Display for Closed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the server closed the connection")
    }
}

impl std::error::Error for Closed {}

pub(super) fn is_closed(error: &anyhow::Error) -> bool {
    error.downcast_ref().and_then(io::Error::get_ref).is_some_and(|cause| cause.is::<Closed>())
}

/// Escapes all control characters except line ends.
pub(super) fn escape_controls(text: &str) -> String {
    let is_shown = |c: &char| !c.is_control() || matches!(c, '\r' | '\n');
    let mut plain = String::new();
    for c in text.chars() {
        match is_shown(&c) {
            true => plain.push(c),
            false => plain.extend(c.escape_default()),
        }
    }
    plain
}

/// Reads the next reply. Allocates as bytes arrive, not from declared lengths.
pub fn read_value(reader: &mut impl BufRead) -> Result<Value> {
    read_nested(reader, 0)
}

fn read_nested(reader: &mut impl BufRead, depth: usize) -> Result<Value> {
    let mut line = read_line(reader)?;
    let kind = line.remove(0);
    Ok(match (kind, parse_i64(&line)) {
        (b'+' | b':', _) => Value::Text(line),
        (b'-', _) => Value::Error(Refusal(escape_controls(&String::from_utf8_lossy(&line)))),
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
            bail!(io::Error::other(Closed));
        }
        line.truncate(line.trim_ascii_end().len());
    }
    Ok(line)
}

impl Value {
    pub fn checked(self) -> Result<Value> {
        if let Value::Error(refusal) = self { Err(refusal.into()) } else { Ok(self) }
    }

    /// Looks a name up in an array of names and values.
    pub(super) fn field(&self, name: &str) -> Option<&Value> {
        let Value::Array(items) = self else { return None };
        let is_wanted = |key: &Value| matches!(key, Value::Text(text) if text == name.as_bytes());
        items.as_chunks().0.iter().find(|[key, _]| is_wanted(key)).map(|[_, value]| value)
    }

    /// Redis has no error code for this.
    pub(super) fn is_unknown_command(&self) -> bool {
        matches!(self, Value::Error(Refusal(why)) if why.contains("unknown command"))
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

impl std::fmt::Display for ServerSays {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "the server says: {}", self.0)
    }
}

impl std::error::Error for ServerSays {}

impl std::fmt::Display for Silence {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "timeout: no answer within {} s", self.0.as_secs())
    }
}

impl std::error::Error for Silence {}

impl TimedStream {
    fn retry<T>(
        &mut self,
        mut operation: impl FnMut(&mut Stream) -> io::Result<T>,
    ) -> io::Result<T> {
        let began = Instant::now();
        loop {
            match operation(&mut self.stream) {
                Err(error) if is_timeout(&error) && !self.polls => {
                    // A socket timeout can fire slightly early.
                    check_timeout(began.elapsed() + POLL_WAIT, self.timeout)?;
                }
                outcome => return outcome,
            }
        }
    }
}

impl Read for TimedStream {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        self.retry(|stream| stream.read(buffer))
    }
}

impl Write for TimedStream {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.retry(|stream| stream.write(bytes))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.retry(Write::flush)
    }
}

pub(crate) fn check_silence(last_received: Instant) -> io::Result<()> {
    check_timeout(last_received.elapsed(), IDLE_TIMEOUT)
}

fn check_timeout(elapsed: Duration, timeout: Duration) -> io::Result<()> {
    if elapsed < timeout {
        return Ok(());
    }
    Err(io::Error::other(Silence(timeout)))
}

fn is_timeout(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::WouldBlock | ErrorKind::TimedOut | ErrorKind::Interrupted)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_in_replies_are_escaped() {
        assert_eq!(escape_controls("a:é\r\nb: c\n"), "a:é\r\nb: c\n");
        assert_eq!(escape_controls("\x1b[2J\u{9b}1m\x07\t"), r"\u{1b}[2J\u{9b}1m\u{7}\t");
    }
}
