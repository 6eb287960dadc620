//! Sends MIGRATE's commands to another server. It blocks, so it runs as a background job.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use base::machine::exchange::{Commands, Exchange, Failure, Outcome, Target};

/// Far above the length of an error reply.
const LINE_BYTES_MAX: u64 = 4096;

/// Sends the commands and records their outcome. Keeps the socket only if it can be reused.
pub fn carry_out(exchange: &mut Exchange) {
    match run_exchange(exchange) {
        Ok(stream) => exchange.socket = Some(Box::new(stream)),
        Err(failure) => _ = exchange.outcome.failure.get_or_insert(failure),
    }
    // Free the commands on this thread: large ones would stall the core's event loop.
    exchange.commands = Commands::default();
}

fn run_exchange(exchange: &mut Exchange) -> Result<TcpStream, Failure> {
    let timeout = Duration::from_millis(exchange.timeout_ms.min(i32::MAX as u64));
    let cached = exchange.socket.take().and_then(|socket| socket.downcast::<TcpStream>().ok());
    if let Some(stream) = cached.filter(|stream| is_open(stream)) {
        match round_trip(&stream, &exchange.commands, timeout, &mut exchange.outcome) {
            // The target closed the cached connection. Retry once, as Redis does.
            Err(_) if exchange.outcome.confirmed.is_empty() && !is_open(&stream) => {}
            result => return result.map(|()| *stream),
        }
    }
    let stream = connect(&exchange.target, timeout)?;
    round_trip(&stream, &exchange.commands, timeout, &mut exchange.outcome)?;
    Ok(stream)
}

/// Whether the connection is open and has no unsolicited data.
fn is_open(stream: &TcpStream) -> bool {
    let peeked = stream.set_nonblocking(true).and_then(|()| stream.peek(&mut [0]));
    peeked.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
        && stream.set_nonblocking(false).is_ok()
}

fn connect(target: &Target, timeout: Duration) -> Result<TcpStream, Failure> {
    let mut addresses = (target.host.as_str(), target.port).to_socket_addrs().into_iter().flatten();
    let stream = addresses.find_map(|address| TcpStream::connect_timeout(&address, timeout).ok());
    let (stream, mut outcome) = (stream.ok_or(Failure::Connecting)?, Outcome::default());
    let result = round_trip(&stream, &target.greeting, timeout, &mut outcome);
    outcome.failure.map_or(result, Err).map(|()| stream)
}

fn round_trip(
    stream: &TcpStream,
    commands: &Commands,
    timeout: Duration,
    outcome: &mut Outcome,
) -> Result<(), Failure> {
    send(stream, &commands.bytes, timeout).map_err(|_| Failure::Writing)?;
    read_replies(&mut BufReader::new(stream), commands.count, outcome)
}

/// Each reply is one line. Anything except OK and an error ends the exchange.
pub fn read_replies(
    replies: &mut impl BufRead,
    count: usize,
    outcome: &mut Outcome,
) -> Result<(), Failure> {
    for _ in 0..count {
        let mut line = Vec::new();
        let read = replies.by_ref().take(LINE_BYTES_MAX).read_until(b'\n', &mut line);
        match read.ok().and(line.strip_suffix(b"\r\n")) {
            Some(b"+OK") => outcome.confirmed.push(true),
            Some([b'-', text @ ..]) => {
                outcome.confirmed.push(false);
                outcome.failure.get_or_insert_with(|| Failure::Refused(text.into()));
            }
            _ => return Err(Failure::Reading),
        }
    }
    Ok(())
}

fn send(mut stream: &TcpStream, bytes: &[u8], timeout: Duration) -> io::Result<()> {
    stream.set_nodelay(true)?;
    stream.set_read_timeout(Some(timeout))?;
    stream.set_write_timeout(Some(timeout))?;
    stream.write_all(bytes)
}
