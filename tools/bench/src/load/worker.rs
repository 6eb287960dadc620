//! A load thread: starts operations, follows redirects, and completes each exactly once.
//!
//! A command is retried after a transient error. A lost connection counts as an error, since the
//! command may have run.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::{Acquire, Relaxed};

use anyhow::{Result, bail};

use super::links::{Links, Outcome};
use super::schedule::Schedule;
use super::tally::Tally;
use super::template::Filling;
use super::verify::Ledger;
use super::{Request, Shared, Task, Window, lock};
use crate::keys::Random;
use crate::net::Net;
use crate::net::process::{is_interrupted, now_ns};
use crate::resp::command;
use crate::routes::{Routes, slot_of};
use crate::watch::SILENCE_NS;

/// Interval for checking timeouts, routes and signals.
const TICK_NS: u64 = 50_000_000;

/// Retry interval of requests that wait for a connection or leader.
const RETRY_NS: u64 = 5_000_000;

/// The timeout at a node that has lost its slots, and still answers the watcher.
const DEPOSED_NS: u64 = 1_000_000_000;

/// Grace period for replies after Ctrl-C.
const INTERRUPT_GRACE_NS: u64 = 500_000_000;

const TIMED_OUT: &str = "no answer within --timeout";
const DEPOSED: &str = "given up: no answer from a node that leads no more";
const INTERRUPTED: &str = "given up: no answer after Ctrl-C";

/// Redirects that are followed at once; nodes may disagree for a while.
const REDIRECTS_MAX: u8 = 3;

/// A sweep's limits per client: operations in flight, and their approximate bytes.
const SWEEP_DEPTH: u64 = 32;
const SWEEP_BYTES: u64 = 64 << 10;

/// Transient errors: the command did not run, and can be retried.
const TRANSIENT_ERRORS: [&str; 5] =
    ["TRYAGAIN", "CLUSTERDOWN", "LOADING", "MASTERDOWN", "READONLY"];

pub(crate) struct Worker<'a> {
    shared: &'a Shared,
    thread_index: usize,
    links: Links<'a>,
    routes: Routes,
    routes_version: u64,
    in_use: Vec<bool>,
    random: Random,
    ledger: Option<Ledger<'a>>,
    tally: Tally,
    source: Source,
    /// Operations in flight: per client, and in total.
    in_flight_by_client: Vec<u32>,
    in_flight: usize,
    /// Clients with room: once for each operation in an open loop, else once for a whole pipeline.
    free_clients: VecDeque<u32>,
    parked: Vec<Request>,
    retry_ns: u64,
    tick_ns: u64,
    /// End of the grace period after Ctrl-C.
    give_up_ns: u64,
    scratch: Vec<u8>,
}

/// Where operations come from.
enum Source {
    Nothing,
    Sweep { operation: usize, next: u64, depth: u64 },
    ClosedLoop,
    OpenLoop(Schedule),
}

impl<'a> Worker<'a> {
    pub(crate) fn new(shared: &'a Shared, thread_index: usize) -> Worker<'a> {
        let clients = (shared.clients + shared.threads - 1 - thread_index) / shared.threads;
        let routes = lock(&shared.routes).clone();
        Worker {
            shared,
            thread_index,
            links: Links::new(shared, clients),
            in_use: routes.in_use(),
            routes,
            routes_version: 0,
            random: Random(Random(shared.seed ^ ((thread_index as u64) << 48)).next()),
            ledger: Ledger::new(shared, thread_index),
            tally: Tally::new(shared, Window::default()),
            source: Source::Nothing,
            in_flight_by_client: vec![0; clients],
            in_flight: 0,
            free_clients: VecDeque::new(),
            parked: Vec::new(),
            retry_ns: 0,
            tick_ns: 0,
            give_up_ns: u64::MAX,
            scratch: Vec::new(),
        }
    }

    pub(crate) fn carry_out(&mut self, net: &mut dyn Net, task: Task) -> Result<Tally> {
        let shared = self.shared;
        let window = if let Task::Measure(window) = task { window } else { Window::default() };
        self.tally = Tally::new(shared, window);
        self.source = match task {
            Task::Connect => self.connect(net).map(|()| Source::Nothing)?,
            Task::Sweep(operation) => {
                let (_, bytes) = shared.workload.operations[operation].value_size.0;
                let depth = (SWEEP_BYTES / bytes.max(1)).clamp(1, SWEEP_DEPTH);
                Source::Sweep { operation, next: self.thread_index as u64, depth }
            }
            Task::Measure(Window { rate: None, .. }) => Source::ClosedLoop,
            Task::Measure(Window { rate: Some(rate), .. }) => {
                let random = shared.is_poisson.then(|| Random(self.random.next()));
                let (index, threads) = (self.thread_index, shared.threads);
                Source::OpenLoop(Schedule::new(&window, rate, index, threads, random))
            }
        };
        let slots_per_client = if window.rate.is_some() { shared.pipeline } else { 1 };
        self.free_clients =
            (0..slots_per_client).flat_map(|_| 0..self.in_flight_by_client.len() as u32).collect();
        loop {
            let now_ns = now_ns();
            self.tally.roll(shared, now_ns);
            self.run_housekeeping(now_ns);
            self.begin_due(now_ns);
            if self.in_flight == 0 && matches!(self.source, Source::Nothing) {
                break;
            }
            self.exchange(net, now_ns, self.next_wake_ns())?;
        }
        if let Task::Measure(_) = task {
            self.tally.publish(shared, now_ns());
        }
        self.tally.disconnects = std::mem::take(&mut self.links.disconnects);
        if let Some(ledger) = &mut self.ledger {
            self.tally.findings = std::mem::take(&mut ledger.findings);
        }
        Ok(std::mem::replace(&mut self.tally, Tally::new(shared, Window::default())))
    }

    /// Connects each client to each node that has slots.
    fn connect(&mut self, net: &mut dyn Net) -> Result<()> {
        let until_ns = now_ns() + self.shared.timeout_ns;
        while !is_interrupted() {
            let (now_ns, mut missing) = (now_ns(), None);
            self.run_housekeeping(now_ns);
            for node in (0..self.in_use.len()).filter(|node| self.in_use[*node]) {
                for client in 0..self.in_flight_by_client.len() {
                    if self.links.take(client, node, now_ns).is_none() {
                        missing = Some(self.routes.nodes[node].address);
                    }
                }
            }
            match missing {
                None => break,
                Some(address) if now_ns > until_ns => {
                    let why = self.links.failure.as_deref().unwrap_or(TIMED_OUT);
                    bail!("cannot connect all clients to {address}: {why}");
                }
                Some(_) => self.exchange(net, now_ns, now_ns + RETRY_NS)?,
            }
        }
        Ok(())
    }

    /// Sends requests, waits, and handles replies.
    fn exchange(&mut self, net: &mut dyn Net, began_ns: u64, until_ns: u64) -> Result<()> {
        self.links.flush(net, &self.routes.nodes, began_ns)?;
        Ok(net.wait(until_ns, &mut |id, event| {
            self.links.on_event(id, event);
            self.process_outcomes(now_ns());
        })?)
    }

    fn next_wake_ns(&self) -> u64 {
        let end_ns = self.tally.window.until_ns;
        let source_ns = match &self.source {
            Source::OpenLoop(schedule) if !self.free_clients.is_empty() => {
                schedule.next_ns().unwrap_or(end_ns)
            }
            Source::OpenLoop(_) | Source::ClosedLoop => end_ns,
            Source::Nothing | Source::Sweep { .. } => u64::MAX,
        };
        let retry_ns = if self.parked.is_empty() { u64::MAX } else { self.retry_ns };
        source_ns.min(retry_ns).min(self.tick_ns)
    }

    fn run_housekeeping(&mut self, now_ns: u64) {
        let version = self.shared.routes_version.load(Acquire);
        if std::mem::replace(&mut self.routes_version, version) != version {
            let published = lock(&self.shared.routes).clone();
            let indexes: Vec<usize> =
                published.nodes.iter().map(|it| self.routes.place_of(it)).collect();
            self.routes.owners = published.owners.iter().map(|owner| indexes[*owner]).collect();
            self.routes.abandoned = published.abandoned;
            self.in_use = self.routes.in_use();
            self.tick_ns = now_ns;
        }
        if now_ns >= self.tick_ns {
            self.tick_ns = now_ns + TICK_NS;
            self.expire(now_ns);
            if is_interrupted() {
                self.give_up_ns = self.give_up_ns.min(now_ns + INTERRUPT_GRACE_NS);
                self.tally.window.until_ns = self.tally.window.until_ns.min(now_ns);
                self.end_source(now_ns);
            }
        }
        let has_ready_link = std::mem::take(&mut self.links.has_news);
        if !self.parked.is_empty() && (has_ready_link || now_ns >= self.retry_ns) {
            self.retry_ns = now_ns + RETRY_NS;
            for request in std::mem::take(&mut self.parked) {
                self.send(request, None, now_ns);
            }
        }
    }

    fn expire(&mut self, now_ns: u64) {
        let Routes { nodes, abandoned, .. } = &self.routes;
        let timeout_ns = self.shared.timeout_ns;
        self.links.expire(now_ns, |node| match self.in_use.get(node) {
            _ if now_ns >= self.give_up_ns => (0, INTERRUPTED),
            Some(false) if abandoned.contains(&nodes[node].address) => {
                (timeout_ns.min(SILENCE_NS), DEPOSED)
            }
            Some(false) => (timeout_ns.min(DEPOSED_NS), DEPOSED),
            _ => (timeout_ns, TIMED_OUT),
        });
        self.process_outcomes(now_ns);
    }

    fn is_overdue(&self, request: &Request, now_ns: u64) -> bool {
        now_ns >= self.give_up_ns.min(request.begun_ns + self.shared.timeout_ns)
    }

    fn begin_due(&mut self, now_ns: u64) {
        let (shared, is_over) = (self.shared, now_ns >= self.tally.window.until_ns);
        while let Some(&client) = self.free_clients.front() {
            match &mut self.source {
                Source::OpenLoop(schedule) => {
                    let Some(intended_ns) = schedule.take_due(now_ns) else { break };
                    self.begin_random(client, intended_ns, now_ns);
                }
                Source::ClosedLoop if !is_over => {
                    (0..shared.pipeline).for_each(|_| self.begin_random(client, now_ns, now_ns));
                }
                Source::Sweep { operation, next, depth } => {
                    let (operation, first) = (*operation, *next);
                    *next += *depth * shared.threads as u64;
                    let end = shared.workload.key_count.min(*next);
                    if end == shared.workload.key_count || !self.tally.errors.is_empty() {
                        self.source = Source::Nothing;
                    }
                    for key in (first..end).step_by(shared.threads) {
                        self.begin(client, operation, key, (now_ns, now_ns));
                    }
                }
                Source::ClosedLoop | Source::Nothing => break,
            }
            self.free_clients.pop_front();
        }
        if is_over && !matches!(self.source, Source::Sweep { .. }) {
            self.end_source(now_ns);
        }
    }

    /// Unsent open-loop operations count with their waiting time so far.
    fn end_source(&mut self, now_ns: u64) {
        let Source::OpenLoop(mut schedule) = std::mem::replace(&mut self.source, Source::Nothing)
        else {
            return;
        };
        schedule.end_at(self.tally.window.until_ns);
        for (intended_ns, count) in schedule.take_rest(self.tally.window.from_ns) {
            let operation = self.draw_operation();
            let latency = &mut self.tally.operations[operation].latency;
            latency.record(now_ns.saturating_sub(intended_ns), count);
            self.tally.unsent += count;
        }
    }

    fn draw_operation(&mut self) -> usize {
        self.shared.workload.draw_operation(&mut self.random)
    }

    fn begin_random(&mut self, client: u32, intended_ns: u64, now_ns: u64) {
        let (shared, operation) = (self.shared, self.draw_operation());
        let key = match shared.workload.operations[operation].inserts {
            true => shared.keys_begun.fetch_add(1, Relaxed),
            false => shared.workload.keys.draw(&mut self.random, shared.keys_ended.load(Relaxed)),
        };
        self.begin(client, operation, key, (intended_ns, now_ns));
    }

    fn begin(&mut self, client: u32, operation: usize, key: u64, times_ns: (u64, u64)) {
        let (intended_ns, begun_ns) = times_ns;
        let seed = self.random.next();
        let length =
            1 + (seed >> 32) as u32 % self.shared.workload.operations[operation].scan.max(1);
        let operation = operation as u32;
        let mut request = Request {
            intended_ns,
            begun_ns,
            key,
            seed,
            client,
            operation,
            length,
            ..Request::default()
        };
        if let Some(ledger) = &mut self.ledger {
            ledger.begin(&mut request);
        }
        self.in_flight_by_client[client as usize] += 1;
        self.in_flight += 1;
        self.send(request, None, begun_ns);
    }

    /// Sends a request's current command to its slot's node, or to `redirect`: a redirect's target,
    /// and whether it was ASK.
    fn send(&mut self, request: Request, redirect: Option<(usize, bool)>, now_ns: u64) {
        let Shared { workload, pool, .. } = self.shared;
        let operation = &workload.operations[request.operation as usize];
        let command_index = (request.step as usize).min(operation.commands.len() - 1);
        let key = match u64::from(request.step) - command_index as u64 {
            0 => request.key,
            scan_offset => (request.key + scan_offset) % self.shared.keys_ended.load(Relaxed),
        };
        let (seed, size) = (request.seed.wrapping_add(request.step.into()), operation.value_size);
        let filling = Filling { workload, pool, key, length: request.length, seed, size };
        let template = &operation.commands[command_index];
        let node = redirect.map(|it| it.0).unwrap_or_else(|| match &self.routes.owners[..] {
            [only] => *only,
            owners => {
                template.write_routing(&filling, &mut self.scratch);
                owners[slot_of(&self.scratch)]
            }
        });
        let Some(link) = self.links.take(request.client as usize, node, now_ns) else {
            if !self.is_overdue(&request, now_ns) {
                return self.parked.push(request);
            }
            let why = self.links.failure.as_deref().unwrap_or(TIMED_OUT);
            let error = format!("no connection to {}: {why}", self.routes.nodes[node].address);
            return self.end(&request, Err(&error), now_ns);
        };
        if redirect.is_some_and(|it| it.1) {
            link.out.extend(command(&["ASKING"]));
            link.awaited.push_back(None);
        }
        let ledger = self.ledger.as_mut().filter(|_| request.version > 0);
        let value = ledger.map(|ledger| ledger.value_of(&request));
        let replies =
            operation.write(command_index, &filling, value, &mut self.scratch, &mut link.out);
        (1..replies).for_each(|_| link.awaited.push_back(None));
        link.awaited.push_back(Some(request));
    }

    fn process_outcomes(&mut self, now_ns: u64) {
        self.tally.roll(self.shared, now_ns);
        let mut outcomes = std::mem::take(&mut self.links.outcomes);
        for (request, outcome) in outcomes.drain(..) {
            match outcome {
                Outcome::Found(value) => self.on_reply(request, Some(&value), now_ns),
                Outcome::Missed => {
                    self.on_reply(Request { has_missed: true, ..request }, None, now_ns);
                }
                Outcome::Refused(error, node) => self.on_error_reply(request, &error, node, now_ns),
                Outcome::Lost(why) => self.end(&request, Err(&why), now_ns),
            }
        }
        self.links.outcomes = outcomes;
    }

    fn on_reply(&mut self, mut request: Request, value: Option<&[u8]>, now_ns: u64) {
        let operation = &self.shared.workload.operations[request.operation as usize];
        request.step += 1;
        match request.step < operation.round_trips() as u32 - 1 + request.length {
            true => self.send(Request { begun_ns: now_ns, redirects: 0, ..request }, None, now_ns),
            false => self.end(&request, Ok(value), now_ns),
        }
    }

    #[cold]
    fn on_error_reply(&mut self, mut request: Request, error: &str, node: usize, now_ns: u64) {
        let words: Vec<&str> = error.splitn(3, ' ').collect();
        if self.is_overdue(&request, now_ns) {
            return self.end(&request, Err(error), now_ns);
        }
        if TRANSIENT_ERRORS.contains(&words[0]) {
            self.tally.retries += 1;
            if let Some(ledger) = &mut self.ledger {
                ledger.doubt(&request);
            }
            return self.parked.push(request);
        }
        let ["MOVED" | "ASK", slot, address] = words[..] else {
            return self.end(&request, Err(error), now_ns);
        };
        let redirect = address.rsplit_once(':').map(|it| self.routes.learn(node, it.0, it.1));
        let (Ok(slot), Some(Ok(redirect))) = (slot.parse(), redirect) else {
            return self.end(&request, Err(error), now_ns);
        };
        if words[0] == "MOVED" {
            self.routes.assign(slot, redirect);
        }
        if let Some(is_used) = self.in_use.get_mut(redirect) {
            *is_used = true;
        }
        self.tally.redirects += 1;
        request.redirects = request.redirects.saturating_add(1);
        match request.redirects % REDIRECTS_MAX {
            0 => self.parked.push(Request { redirects: 0, ..request }),
            _ => self.send(request, Some((redirect, words[0] == "ASK")), now_ns),
        }
    }

    fn end(&mut self, request: &Request, result: Result<Option<&[u8]>, &str>, now_ns: u64) {
        self.tally.count(request, result.err(), now_ns);
        if let Some(ledger) = &mut self.ledger {
            ledger.end(request, result.map_err(drop));
        }
        let shared = self.shared;
        if shared.workload.operations[request.operation as usize].inserts {
            shared.keys_ended.fetch_add(1, Relaxed);
        } else if request.operation as usize >= shared.workload.loader() && result.is_ok() {
            shared.swept.fetch_add(1, Relaxed);
        }
        let busy = &mut self.in_flight_by_client[request.client as usize];
        *busy -= 1;
        self.in_flight -= 1;
        if *busy == 0 || self.tally.window.rate.is_some() {
            self.free_clients.push_back(request.client);
        }
    }
}
