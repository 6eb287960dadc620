//! Benchmarks replicated writes: pipelines of SET, each followed by a wait command if the server
//! does not wait by itself. One thread serves all connections, as in redis-benchmark, to keep
//! client CPU low. Prints one JSON line: acknowledged writes, seconds, and pipeline latency in
//! microseconds.
//!
//! `benches/peers/catchup.py` runs it against clusters.

use std::io::{ErrorKind, Read, Write};
use std::mem::MaybeUninit;
use std::net::TcpStream;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use rustix::event::epoll;

const VALUE_BYTES: usize = 64;
const KEY_DIGITS: usize = 12;
/// Reply timeout.
const REPLY_TIMEOUT: Duration = Duration::from_secs(20);
const READ_BYTES: usize = 64 * 1024;
const EVENTS_PER_WAIT: usize = 256;

struct Options {
    port: u16,
    clients: usize,
    pipeline: usize,
    seconds: f64,
    keys: u64,
    /// The wait command. Each count in its reply must reach the requested one.
    wait_command: Vec<String>,
}

fn main() -> ExitCode {
    match options().and_then(|options| run(&options)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            eprintln!("writers: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn options() -> Result<Options> {
    let args: Vec<String> = std::env::args().skip(1).collect();
    let usage = "usage: writers PORT CLIENTS PIPELINE SECONDS KEYS [WORDS OF A COMMAND…]";
    ensure!(args.len() >= 5, usage);
    Ok(Options {
        port: args[0].parse().context(usage)?,
        clients: args[1].parse().context(usage)?,
        pipeline: args[2].parse().context(usage)?,
        seconds: args[3].parse().context(usage)?,
        keys: args[4].parse().context(usage)?,
        wait_command: args[5..].to_vec(),
    })
}

fn run(options: &Options) -> Result<()> {
    let poll = epoll::create(epoll::CreateFlags::CLOEXEC)?;
    let mut clients = (0..options.clients)
        .map(|number| Client::connect(options, number as u64))
        .collect::<Result<Vec<_>>>()?;
    for (number, client) in clients.iter().enumerate() {
        let data = epoll::EventData::new_u64(number as u64);
        epoll::add(&poll, &client.stream, data, epoll::EventFlags::IN)?;
    }
    let began = Instant::now();
    clients.iter_mut().try_for_each(|client| client.send_pipeline(options))?;
    let mut events = [MaybeUninit::uninit(); EVENTS_PER_WAIT];
    let mut input = vec![0; READ_BYTES];
    let mut latencies_us = Vec::new();
    let mut open = clients.len();
    while open > 0 {
        let timeout = REPLY_TIMEOUT.try_into()?;
        let (ready, _) = epoll::wait(&poll, &mut events, Some(&timeout))?;
        ensure!(!ready.is_empty(), "no reply within {} s", REPLY_TIMEOUT.as_secs());
        for event in ready {
            let client = &mut clients[event.data.u64() as usize];
            if !client.read(options, &mut input)? {
                continue;
            }
            latencies_us.push(client.sent_at.elapsed().as_micros() as u64);
            if began.elapsed().as_secs_f64() < options.seconds {
                client.send_pipeline(options)?;
            } else {
                open -= 1;
            }
        }
    }
    report(options, latencies_us, began.elapsed());
    Ok(())
}

fn report(options: &Options, mut latencies_us: Vec<u64>, elapsed: Duration) {
    latencies_us.sort_unstable();
    let quantile = |share: f64| {
        latencies_us.get((latencies_us.len() as f64 * share) as usize).copied().unwrap_or(0)
    };
    println!(
        "{{\"writes\": {}, \"seconds\": {:.3}, \"p50_us\": {}, \"p99_us\": {}}}",
        latencies_us.len() * options.pipeline,
        elapsed.as_secs_f64(),
        quantile(0.5),
        quantile(0.99)
    );
}

struct Client {
    stream: TcpStream,
    /// An encoded pipeline, whose keys are rewritten before each send.
    request: Vec<u8>,
    /// Offsets of each key's digits.
    key_offsets: Vec<usize>,
    replies: Vec<u8>,
    sent_at: Instant,
    random: u64,
}

impl Client {
    fn connect(options: &Options, number: u64) -> Result<Client> {
        let stream = TcpStream::connect(("127.0.0.1", options.port)).context("no server")?;
        stream.set_nodelay(true)?;
        stream.set_nonblocking(true)?;
        let value = "v".repeat(VALUE_BYTES);
        let key = format!("key:{:0KEY_DIGITS$}", 0);
        let (mut request, mut key_offsets) = (Vec::new(), Vec::new());
        for _ in 0..options.pipeline {
            encode(&["SET", &key], 3, &mut request);
            key_offsets.push(request.len() - "\r\n".len() - KEY_DIGITS);
            encode_arg(&value, &mut request);
        }
        if !options.wait_command.is_empty() {
            let args: Vec<&str> = options.wait_command.iter().map(String::as_str).collect();
            encode(&args, args.len(), &mut request);
        }
        let random = (number + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
        Ok(Client {
            stream,
            request,
            key_offsets,
            replies: Vec::new(),
            sent_at: Instant::now(),
            random,
        })
    }

    fn send_pipeline(&mut self, options: &Options) -> Result<()> {
        for at in &self.key_offsets {
            self.random ^= self.random << 13;
            self.random ^= self.random >> 7;
            self.random ^= self.random << 17;
            let mut number = self.random % options.keys;
            for digit in self.request[*at..at + KEY_DIGITS].iter_mut().rev() {
                *digit = b'0' + (number % 10) as u8;
                number /= 10;
            }
        }
        self.sent_at = Instant::now();
        // No earlier pipeline is in flight, so this one fits in the socket buffer.
        let sent = self.stream.write(&self.request)?;
        ensure!(sent == self.request.len(), "the socket took {sent} bytes of a pipeline");
        Ok(())
    }

    /// Whether all replies of the pipeline have arrived and are as expected.
    fn read(&mut self, options: &Options, input: &mut [u8]) -> Result<bool> {
        match self.stream.read(input) {
            Ok(0) => bail!("the connection was closed"),
            Ok(len) => self.replies.extend_from_slice(&input[..len]),
            Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
            Err(error) => return Err(error.into()),
        }
        let mut rest = &self.replies[..];
        for _ in 0..options.pipeline {
            let Some(reply) = take_line(&mut rest) else { return Ok(false) };
            ensure!(reply == b"+OK", "SET was answered {}", String::from_utf8_lossy(reply));
        }
        if !options.wait_command.is_empty() && !counts_suffice(&mut rest, &options.wait_command)? {
            return Ok(false);
        }
        ensure!(rest.is_empty(), "more replies than commands");
        self.replies.clear();
        Ok(true)
    }
}

/// Checks WAIT's count, or WAITAOF's two, against the command's first arguments. Returns whether
/// the reply is complete.
fn counts_suffice(rest: &mut &[u8], wait_command: &[String]) -> Result<bool> {
    let Some(first) = take_line(rest) else { return Ok(false) };
    let mut counts = Vec::new();
    match first.split_first() {
        Some((b':', count)) => counts.push(count),
        Some((b'*', len)) => {
            for _ in 0..String::from_utf8_lossy(len).parse::<usize>()? {
                let Some(line) = take_line(rest) else { return Ok(false) };
                counts.push(line.get(1..).unwrap_or_default());
            }
        }
        _ => bail!("{} was answered {}", wait_command[0], String::from_utf8_lossy(first)),
    }
    for (count, wanted) in counts.iter().zip(&wait_command[1..]) {
        let count: u64 = String::from_utf8_lossy(count).parse()?;
        ensure!(
            count >= wanted.parse::<u64>()?,
            "{} gave up: {count} of {wanted}",
            wait_command[0]
        );
    }
    Ok(true)
}

/// Takes the first line, without its terminator, if it is complete.
fn take_line<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let end = memchr::memchr(b'\n', rest)?;
    let line = rest[..end].trim_ascii_end();
    *rest = &rest[end + 1..];
    Some(line)
}

/// Encodes the first words of a command that has `count` in total.
fn encode(args: &[&str], count: usize, out: &mut Vec<u8>) {
    out.extend_from_slice(format!("*{count}\r\n").as_bytes());
    args.iter().for_each(|arg| encode_arg(arg, out));
}

fn encode_arg(arg: &str, out: &mut Vec<u8>) {
    out.extend_from_slice(format!("${}\r\n{arg}\r\n", arg.len()).as_bytes());
}
