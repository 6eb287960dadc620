//! New TLS connections at a fixed rate, for `benches/peers/tls.py`. Prints their number.
//!
//! ```text
//! handshakes PORT GROUP PER_SECOND SECONDS
//! ```
//! Each makes a whole handshake without a ticket, sends PING, reads the reply and closes. `GROUP`
//! is the one key exchange that it offers, as in `tls-groups`. The certificate is not verified.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::{Duration, Instant};

use anyhow::{Error, Result, bail, ensure};
use base::machine::tls::TlsSettings;
use runtime::tls::client::Connector;

const HOST: &str = "127.0.0.1";
/// Concurrent connections.
const THREADS: usize = 16;
const WAIT_MAX: Duration = Duration::from_secs(30);

fn main() -> Result<()> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let [port, group, per_second, seconds] = &args[..] else {
        bail!("usage: handshakes PORT GROUP PER_SECOND SECONDS");
    };
    let port = port.parse()?;
    let settings = TlsSettings { groups: group.clone(), ..Default::default() };
    let (interval, began) = (Duration::from_secs(1) / per_second.parse()?, Instant::now());
    let (end, next) = (began + Duration::from_secs_f64(seconds.parse()?), AtomicU32::new(0));
    let work = || -> Result<u32> {
        for count in 0.. {
            let due = began + interval * next.fetch_add(1, Ordering::Relaxed);
            if due.max(Instant::now()) >= end {
                return Ok(count);
            }
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            ping(port, &settings)?;
        }
        bail!("too many connections");
    };
    let count: Result<u32> = std::thread::scope(|scope| {
        let threads: Vec<_> = (0..THREADS).map(|_| scope.spawn(work)).collect();
        threads.into_iter().map(|thread| thread.join().expect("none panics")).sum()
    });
    Ok(writeln!(std::io::stdout(), "{}", count?)?)
}

fn ping(port: u16, settings: &TlsSettings) -> Result<()> {
    let socket = TcpStream::connect((HOST, port))?;
    socket.set_nodelay(true)?;
    socket.set_read_timeout(Some(WAIT_MAX))?;
    // A new connector has no ticket.
    let secured = Connector::new(settings, None, true).and_then(|it| it.secure(socket, HOST));
    let (mut stream, mut reply) = (secured.map_err(|error| Error::msg(error.to_string()))?, [0; 7]);
    stream.write_all(b"PING\r\n")?;
    stream.read_exact(&mut reply)?;
    ensure!(&reply == b"+PONG\r\n", "PING was answered {}", reply.escape_ascii());
    Ok(())
}
