//! The cost of the runtime before any database work: answers `+OK\r\n` to every request without
//! parsing or storing it. With a directory, one synchronous write precedes the reply.
//!
//! ```text
//! taskset -c 0 floor 7001 1 & taskset -c 1 redis-benchmark -p 7001 -t set -d 64 -c 50 -n 500000
//! -r 1000000
//! ```
//! Arguments: port, cores, poll in microseconds, directory. SIGINT prints the requests and the
//! processor time of each.

use std::path::PathBuf;
use std::sync::atomic::{AtomicU64, Ordering};

use anyhow::Context;
use base::machine::doubles::SimpleMachine;
use base::machine::io::{ConnId, Input, Now, Output};
use runtime::config::{LogConfig, LogSync};
use runtime::disk::AlignedBytes;
use runtime::file::call::LogBuffer;
use runtime::file::prepare::PrepareSegment;
use runtime::file::{Done, Operation, Write};
use runtime::signals::Signals;
use runtime::{Config, Drives, run};

#[global_allocator]
static ALLOCATOR: allocator::Allocator = allocator::Allocator::new();

static REQUESTS: AtomicU64 = AtomicU64::new(0);
static TURNS: AtomicU64 = AtomicU64::new(0);

fn main() -> anyhow::Result<()> {
    let mut arguments = std::env::args().skip(1);
    let mut number = |default: u64| -> anyhow::Result<u64> {
        arguments.next().map_or(Ok(default), |text| text.parse().context("a number, please"))
    };
    let port = u16::try_from(number(7001)?)?;
    let cores = usize::try_from(number(1)?)?;
    let poll_us = u32::try_from(number(0)?)?;
    let log = arguments.next().map(PathBuf::from).map(|directory| LogConfig {
        side_directory: directory.join("side"),
        directory,
        sync: LogSync::EachWrite,
        direct: true,
    });
    let is_durable = log.is_some();
    let config = Config {
        log,
        listen: vec![([127, 0, 0, 1], port).into()],
        cores: Some(cores),
        poll_us,
        signals: Some(Signals::listen()?),
        ..Config::default()
    };
    let floor = move |_| Ok(Floor { log: is_durable.then(Log::default), ..Floor::default() });
    run(config, floor, |running| println!("ready on {:?}", running.addresses()))?;
    let processor_us = processor_us()?;
    let requests = REQUESTS.load(Ordering::Relaxed).max(1);
    let turns = TURNS.load(Ordering::Relaxed).max(1);
    println!(
        "{requests} requests in {turns} turns ({:.1} each), {:.2} us of processor a request",
        requests as f64 / turns as f64,
        processor_us / requests as f64
    );
    Ok(())
}

/// Processor time of this process so far: fields 14 and 15 of /proc/self/stat, in ticks of 10 ms.
fn processor_us() -> anyhow::Result<f64> {
    let stat = std::fs::read_to_string("/proc/self/stat")?;
    let after_name = stat.rsplit_once(')').context("the name ends with a parenthesis")?.1;
    let fields: Vec<&str> = after_name.split_whitespace().collect();
    let ticks = fields[11].parse::<f64>()? + fields[12].parse::<f64>()?;
    Ok(ticks * 10_000.0)
}

/// The size of the only segment, which is overwritten in a circle.
const SEGMENT_BYTES: u64 = 64 << 20;
const WRITE_BYTES_MAX: usize = 1 << 20;

#[derive(Default)]
struct Floor {
    clients: Vec<Client>,
    /// Clients that were active in this turn.
    touched: Vec<ConnId>,
    closes: Vec<ConnId>,
    log: Option<Log>,
    requests: u64,
    turns: u64,
    stopping: bool,
}

#[derive(Default)]
struct Client {
    /// Set while the client is connected.
    conn: Option<ConnId>,
    replies: Vec<u8>,
    spare: Vec<u8>,
    sending: bool,
}

/// One write at a time, of as many bytes as have been received.
#[derive(Default)]
struct Log {
    /// `None` while the segment is prepared or written.
    buffer: Option<Block>,
    is_requested: bool,
    offset: u64,
    waiting_bytes: usize,
    /// The clients that await the next write and the present one, with their numbers of requests.
    waiting: Vec<(ConnId, usize)>,
    writing: Vec<(ConnId, usize)>,
}

impl Log {
    fn next_operation(&mut self) -> Option<Operation<Block>> {
        if !std::mem::replace(&mut self.is_requested, true) {
            return Some(Operation::PrepareSegment(PrepareSegment {
                number: 1,
                header: Vec::new(),
                size_bytes: SEGMENT_BYTES,
                recycle: None,
                within_bytes: 0,
            }));
        }
        let buffer = self.buffer.take_if(|_| !self.waiting.is_empty())?;
        std::mem::swap(&mut self.waiting, &mut self.writing);
        let len =
            std::mem::take(&mut self.waiting_bytes).next_multiple_of(4096).min(WRITE_BYTES_MAX);
        let offset = if self.offset + len as u64 > SEGMENT_BYTES { 0 } else { self.offset };
        self.offset = offset + len as u64;
        Some(Operation::Write(Write { id: 0, segment: 1, offset, buffer, len: len as u32 }))
    }
}

impl Floor {
    fn client(&mut self, conn: ConnId) -> &mut Client {
        &mut self.clients[conn.index as usize]
    }

    fn answer(&mut self, conn: ConnId, count: usize) {
        let client = self.client(conn);
        if client.conn == Some(conn) {
            (0..count).for_each(|_| client.replies.extend_from_slice(b"+OK\r\n"));
            self.touched.push(conn);
        }
    }

    fn on_log_done(&mut self, done: Done<Block>) {
        let (buffer, result) = match done {
            Done::SegmentReady { result, .. } => {
                (Block(AlignedBytes::zeroed(WRITE_BYTES_MAX)), result)
            }
            Done::Write(write) => (write.buffer, write.result),
            _ => unreachable!("no other operation is started"),
        };
        assert_eq!(result, Ok(()), "the log cannot be written");
        let Some(log) = &mut self.log else { return };
        log.buffer = Some(buffer);
        for (conn, count) in std::mem::take(&mut log.writing) {
            self.answer(conn, count);
        }
    }
}

impl SimpleMachine for Floor {
    type Message = ();
    type LogDone = Done<Block>;
    type LogOperation = Operation<Block>;

    fn begin_turn(&mut self, _now: Now, _mesh_waiting: &[u32]) {
        self.turns += 1;
    }

    fn on_input(&mut self, input: Input<'_, (), Done<Block>>) {
        match input {
            Input::Accepted { conn, .. } => {
                let index = conn.index as usize;
                if index >= self.clients.len() {
                    self.clients.resize_with(index + 1, Client::default);
                }
                *self.client(conn) = Client { conn: Some(conn), ..Client::default() };
            }
            Input::Received { conn, bytes } => {
                // The benchmarks' keys and values have no asterisk.
                let count = memchr::memchr_iter(b'*', bytes).count();
                self.requests += count as u64;
                match &mut self.log {
                    Some(log) => {
                        log.waiting.push((conn, count));
                        log.waiting_bytes += bytes.len();
                    }
                    None => self.answer(conn, count),
                }
            }
            Input::Sent { conn, mut buffer } => {
                buffer.clear();
                let client = self.client(conn);
                client.sending = false;
                client.spare = buffer;
                if !client.replies.is_empty() {
                    self.touched.push(conn);
                }
            }
            Input::ReceiveEnded { conn, .. } | Input::SendFailed { conn, .. } => {
                let closed = self.client(conn).conn.take();
                self.closes.extend(closed);
            }
            Input::Log(done) => self.on_log_done(done),
            Input::Shutdown => self.stopping = true,
            Input::SentPart { .. } | Input::Filled { .. } | Input::Connected { .. } => {}
            Input::Mesh { .. } | Input::Load(_) => {}
        }
    }

    fn end_turn(&mut self, outputs: &mut Vec<Output<(), Operation<Block>>>) -> Option<u64> {
        outputs.extend(self.log.as_mut().and_then(Log::next_operation).map(Output::Log));
        for conn in self.touched.drain(..) {
            let client = &mut self.clients[conn.index as usize];
            if !client.sending && !client.replies.is_empty() {
                client.sending = true;
                let spare = std::mem::take(&mut client.spare);
                let bytes = std::mem::replace(&mut client.replies, spare);
                outputs.push(Output::Send { conn, bytes, await_sent: false });
            }
        }
        outputs.extend(self.closes.drain(..).map(|conn| Output::Close { conn }));
        if self.stopping {
            REQUESTS.fetch_add(std::mem::take(&mut self.requests), Ordering::Relaxed);
            TURNS.fetch_add(std::mem::take(&mut self.turns), Ordering::Relaxed);
            outputs.push(Output::Stop);
        }
        None
    }
}

struct Block(AlignedBytes);

impl AsRef<[u8]> for Block {
    fn as_ref(&self) -> &[u8] {
        self.0.as_ref()
    }
}

#[allow(unsafe_code)]
// SAFETY: `AlignedBytes` is on the heap and has no interior mutability.
unsafe impl LogBuffer for Block {
    fn registered_id(&self) -> Option<u16> {
        None
    }
}

impl Drives for Floor {
    type Buffer = Block;
    fn into_operation(operation: Operation<Block>) -> Operation<Block> {
        operation
    }
    fn from_done(done: Done<Block>) -> Done<Block> {
        done
    }
}
