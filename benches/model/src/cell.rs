//! One cell of the table: starts the nodes, loads the keys, warms up, and measures.

use anyhow::{Context, Result, bail, ensure};
use quoring_bench::resp::{Value, command};
use quoring_bench::workload::Workload;

use crate::clients::{Clients, Source};
use crate::driver::{Counters, Driver};
use crate::options::{Mode, Options};
use crate::report::Row;
use crate::world::{Event, Owner, World};
use crate::{clock, node};

/// A run fails after this much virtual or real time without progress.
const STALL_NS_MAX: u64 = 20_000_000_000;
const ELECTION_POLL_NS: u64 = 200_000_000;

/// Events between two readings of the real clock.
const CLOCK_PERIOD: u64 = 256;

/// `rate` is in requests a second, or `None` for a closed loop.
pub(crate) fn run(
    options: &Options,
    workload: &Workload,
    cores: usize,
    rate: Option<f64>,
) -> Result<Row> {
    let is_supported = workload.operations.iter().all(|it| !it.inserts && it.scan == 0);
    ensure!(is_supported, "the model does not support inserts and scans");
    let mut cell = Cell::new(options, workload, cores);
    let leader_core = if options.is_cluster() { cell.await_leader()? } else { 0 };
    let first_core = match options.mode {
        Mode::Follower => (leader_core + cores) % cell.drivers.len(),
        _ => leader_core,
    };
    let operator = cell.world.connect(Owner::Operator, leader_core);
    cell.call(operator, &["DBSIZE"])?;
    for source in &workload.scripts {
        cell.call(operator, &["SCRIPT", "LOAD", source])?;
    }
    let total_clients = if options.shared { Some(1) } else { options.total_clients };
    let clients = total_clients.map_or(usize::from(options.clients) * cores, usize::from);
    for core in base::placement::client_cores(cores).cycle().take(clients) {
        cell.clients.connect(&mut cell.world, first_core + core);
    }
    if !workload.operations[workload.loader()].commands.is_empty() {
        cell.clients.start(&mut cell.world, Source::Load { next_key: 0 });
        cell.run_until(|cell| cell.clients.are_idle())?;
    }

    let (pipeline, is_shared) = (options.pipeline, options.shared);
    let open_loop = |per_second| Source::Open { per_second, is_shared };
    let source = rate.map_or(Source::Closed { pipeline }, open_loop);
    let requests = clients as u64 * u64::from(pipeline) * u64::from(options.round_trips);
    let real_ns = options.duration.as_nanos() as u64;
    cell.clients.start(&mut cell.world, source);
    cell.run_for(requests / 3, real_ns / 3)?;

    cell.clients.reset_counters();
    cell.drivers.iter_mut().for_each(|driver| driver.counters = Counters::default());
    let begin_ns = cell.world.now_ns;
    cell.run_for(requests / 2, real_ns / 2)?;
    let (middle_ns, mut cut_us) = (cell.world.now_ns, None);
    // A run of less than a second may miss the periodic cut. A mark takes the same path.
    if options.has_archive() && middle_ns - begin_ns < 500_000_000 {
        cell.call(operator, &["ARCHIVE", "MARK", "model"])?;
        cut_us = Some((cell.world.now_ns - middle_ns) as f64 / 1e3);
    }
    cell.run_for(requests.div_ceil(2), real_ns / 2)?;

    let counters = Vec::from_iter(cell.drivers[first_core..][..cores].iter().map(|it| it.counters));
    let row = Row::new(workload, &cell.clients, &counters, cell.world.now_ns - begin_ns);
    let log_writes: u64 = cell.drivers.iter().map(|it| it.counters.log_writes).sum();
    let log_writes = log_writes as f64 / cell.clients.answered as f64;
    Ok(Row { offered_per_second: rate, cut_us, log_writes, ..row })
}

struct Cell<'a> {
    world: World,
    drivers: Vec<Driver>,
    clients: Clients<'a>,
    /// A recent reading of the real clock.
    used_ns: u64,
}

impl<'a> Cell<'a> {
    fn new(options: &Options, workload: &'a Workload, cores: usize) -> Cell<'a> {
        let nodes = if options.is_cluster() { node::CLUSTER_NODES } else { 1 };
        let mut world = World::new(options, nodes, cores);
        let machines = (0..nodes).flat_map(|it| node::start(options, it, cores)).enumerate();
        let drivers = machines.map(|(id, core)| Driver::start(&mut world, id, core)).collect();
        Cell { world, drivers, clients: Clients::new(workload), used_ns: clock::used_ns() }
    }

    /// Returns the first core of a node that has led at two polls in a row.
    fn await_leader(&mut self) -> Result<usize> {
        let mut previous = None;
        for _ in 0..STALL_NS_MAX / ELECTION_POLL_NS {
            let (until_ns, mut leader) = (self.world.now_ns + ELECTION_POLL_NS, None);
            self.run_until(|cell| cell.world.now_ns >= until_ns)?;
            for core in (0..self.drivers.len()).step_by(self.world.cores_per_node) {
                let socket = self.world.connect(Owner::Operator, core);
                if self.call(socket, &["INFO", "replication"])?.text().contains("role:master") {
                    leader = Some(core);
                }
            }
            match leader {
                Some(core) if leader == previous => return Ok(core),
                _ => previous = leader,
            }
        }
        bail!("the nodes have elected no leader")
    }

    /// Runs until a command is answered. Its reply must fit one send.
    fn call(&mut self, socket: usize, args: &[&str]) -> Result<Value> {
        self.world.send(self.world.now_ns, socket, command(args));
        let until_ns = clock::used_ns() + STALL_NS_MAX;
        self.run_until(|it| !it.world.sockets[socket].unread.is_empty() || it.used_ns > until_ns)?;
        let reply = std::mem::take(&mut self.world.sockets[socket].unread);
        ensure!(!reply.is_empty(), "{} is not answered", args[0]);
        match Value::read(&mut &reply[..], 1)? {
            Value::Error(error) => bail!("error reply to {}: {error}", args[0]),
            value => Ok(value),
        }
    }

    /// Runs for at least this many requests, and this much real processor time.
    fn run_for(&mut self, requests: u64, real_ns: u64) -> Result<()> {
        let (answered, until_ns) = (self.clients.answered + requests, self.used_ns + real_ns);
        self.run_until(|cell| cell.clients.answered >= answered && cell.used_ns >= until_ns)
    }

    fn run_until(&mut self, is_done: impl Fn(&Self) -> bool) -> Result<()> {
        let (mut events, mut answered) = (0, self.clients.answered);
        let (mut virtual_ns, mut real_ns) = (self.world.now_ns, self.used_ns);
        while !is_done(self) {
            self.step()?;
            events += 1;
            if events % CLOCK_PERIOD == 0 {
                self.used_ns = clock::used_ns();
                if answered != self.clients.answered {
                    answered = self.clients.answered;
                    virtual_ns = self.world.now_ns;
                    real_ns = self.used_ns;
                }
                let stall_ns = (self.world.now_ns - virtual_ns).max(self.used_ns - real_ns);
                ensure!(stall_ns < STALL_NS_MAX, "the server has stopped answering");
            }
        }
        Ok(())
    }

    fn step(&mut self) -> Result<()> {
        let Cell { world, drivers, clients, .. } = self;
        match world.next_event().context("deadlock: all cores sleep, and clients wait")? {
            Event::Core(core, event) => drivers[core].on_event(world, event)?,
            Event::Arrival => clients.on_arrival(world),
            Event::Segment(socket, bytes) => {
                let socket = &mut world.sockets[socket];
                if let Owner::Client(client) = socket.owner {
                    return clients.on_received(world, client, &bytes);
                }
                socket.has_ended |= bytes.is_empty();
                socket.unread.extend_from_slice(&bytes);
                if let (Owner::Core(core, conn), false) = (socket.owner, socket.is_paused) {
                    drivers[core].on_readable(world, conn);
                }
            }
        }
        Ok(())
    }
}
