//! Clients that send a workload of `quoring-bench`, and take no processor time.
//!
//! A request is one round trip: a command, or a whole transaction.

use std::collections::VecDeque;

use anyhow::{Context, Result, ensure};
use quoring_bench::keys::Random;
use quoring_bench::resp::{Kind, Scanner};
use quoring_bench::workload::Workload;
use quoring_bench::{Filling, Histogram};

use crate::world::{Event, Owner, World};

/// Keys per write while loading.
const LOAD_BATCH: u64 = 64;

#[derive(Clone, Copy)]
pub(crate) enum Source {
    /// Writes each key once.
    Load {
        next_key: u64,
    },
    Closed {
        pipeline: u16,
    },
    /// Poisson arrivals. An operation waits for an idle client, and that time counts.
    Open {
        per_second: f64,
        /// The only client sends each operation at once instead.
        is_shared: bool,
    },
}

#[derive(Clone, Copy)]
struct Request {
    due_ns: u64,
    operation: usize,
    key: u64,
    step: usize,
}

struct Client {
    socket: usize,
    scanner: Scanner,
    /// The requests in flight, each with the number of replies that it lacks.
    in_flight: VecDeque<(Request, usize)>,
}

pub(crate) struct Clients<'a> {
    /// Requests that were answered, and their latencies by operation.
    pub answered: u64,
    pub latencies: Vec<Histogram>,
    workload: &'a Workload,
    source: Source,
    all: Vec<Client>,
    idle: Vec<usize>,
    backlog: VecDeque<Request>,
    random: Random,
    pool: Vec<u8>,
    arg_buffer: Vec<u8>,
    out: Vec<u8>,
}

impl<'a> Clients<'a> {
    pub(crate) fn new(workload: &'a Workload) -> Clients<'a> {
        Clients {
            answered: 0,
            latencies: vec![Histogram::new(2); workload.operations.len()],
            workload,
            source: Source::Load { next_key: 0 },
            all: Vec::new(),
            idle: Vec::new(),
            backlog: VecDeque::new(),
            random: Random(1),
            pool: workload.value_pool(1),
            arg_buffer: Vec::new(),
            out: Vec::new(),
        }
    }

    pub(crate) fn connect(&mut self, world: &mut World, core: usize) {
        let mut scanner = Scanner::default();
        scanner.reports_nested_errors = true;
        let socket = world.connect(Owner::Client(self.all.len()), core);
        self.idle.push(self.all.len());
        self.all.push(Client { socket, scanner, in_flight: VecDeque::new() });
    }

    pub(crate) fn are_idle(&self) -> bool {
        self.idle.len() == self.all.len()
    }

    pub(crate) fn reset_counters(&mut self) {
        self.answered = 0;
        self.latencies.fill(Histogram::new(2));
    }

    pub(crate) fn start(&mut self, world: &mut World, source: Source) {
        self.source = source;
        for client in std::mem::take(&mut self.idle) {
            self.send(world, client);
        }
        self.on_arrival(world);
    }

    pub(crate) fn on_arrival(&mut self, world: &mut World) {
        let Source::Open { per_second, is_shared } = self.source else { return };
        let request = self.draw(world.now_ns);
        if is_shared {
            self.idle.clear();
            self.write(0, request);
            self.send(world, 0);
        } else {
            self.backlog.push_back(request);
        }
        if !self.idle.is_empty() {
            let client = self.idle.swap_remove(self.random.below(self.idle.len() as u64) as usize);
            self.send(world, client);
        }
        let requests = self.workload.operations[request.operation].round_trips() as f64;
        let pause_s = -(1.0 - self.random.share()).ln() * requests / per_second;
        world.schedule(world.now_ns + (pause_s * 1e9).round() as u64, Event::Arrival);
    }

    pub(crate) fn on_received(
        &mut self,
        world: &mut World,
        client: usize,
        mut bytes: &[u8],
    ) -> Result<()> {
        ensure!(!bytes.is_empty(), "the server has disconnected a client");
        loop {
            let Client { scanner, in_flight, .. } = &mut self.all[client];
            let Some(kind) = scanner.next(&mut bytes).map_err(anyhow::Error::msg)? else { break };
            ensure!(kind != Kind::Error, "error reply: {}", String::from_utf8_lossy(&scanner.text));
            let (request, replies) = in_flight.pop_front().context("a reply without a request")?;
            if replies > 1 {
                in_flight.push_front((request, replies - 1));
                continue;
            }
            self.answered += 1;
            self.latencies[request.operation].record(world.now_ns - request.due_ns, 1);
            let step = request.step + 1;
            if step < self.workload.operations[request.operation].round_trips() {
                self.write(client, Request { due_ns: world.now_ns, step, ..request });
            }
        }
        self.send(world, client);
        Ok(())
    }

    /// Sends what is written, or new requests if the client has none in flight.
    fn send(&mut self, world: &mut World, client: usize) {
        let due_ns = world.now_ns;
        match self.source {
            _ if !self.all[client].in_flight.is_empty() => {}
            Source::Load { next_key } => {
                let (operation, end) = (self.workload.loader(), next_key + LOAD_BATCH);
                self.source = Source::Load { next_key: end };
                for key in next_key..end.min(self.workload.key_count) {
                    self.write(client, Request { due_ns, operation, key, step: 0 });
                }
            }
            Source::Closed { pipeline } => {
                for _ in 0..pipeline {
                    let request = self.draw(due_ns);
                    self.write(client, request);
                }
            }
            Source::Open { .. } => {
                if let Some(request) = self.backlog.pop_front() {
                    self.write(client, request);
                }
            }
        }
        if !self.out.is_empty() {
            world.send(due_ns, self.all[client].socket, self.out.clone());
            self.out.clear();
        } else if self.all[client].in_flight.is_empty() {
            self.idle.push(client);
        }
    }

    fn draw(&mut self, due_ns: u64) -> Request {
        let operation = self.workload.draw_operation(&mut self.random);
        let key = self.workload.keys.draw(&mut self.random, self.workload.key_count);
        Request { due_ns, operation, key, step: 0 }
    }

    fn write(&mut self, client: usize, request: Request) {
        let workload = self.workload;
        let pool = &self.pool;
        let key = request.key;
        let operation = &workload.operations[request.operation];
        let (seed, size) = (self.random.next(), operation.value_size);
        let filling = Filling { workload, pool, key, length: 1, seed, size };
        let replies =
            operation.write(request.step, &filling, None, &mut self.arg_buffer, &mut self.out);
        self.all[client].in_flight.push_back((request, replies));
    }
}
