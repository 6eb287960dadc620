//! Runs one seed: a node, its clients, simulated time, and power failures.

mod caches;
mod clients;
mod shared_clients;

use base::config::Config;
use base::machine::io::ConnId;
use engine::rng::Rng;
use engine::settings::Policy;
use replication::buggify;
use replication::log::limits::SEGMENT_BYTES_MIN;
use replication::log::segment::file_name;

use super::checker::Checker;
use super::client::{Client, PendingOperation};
use super::disk::{Bit, Damage, Disk, small_capacity_bytes};
use super::disk_faults::DiskFaults;
use super::node::{Effect, Node, QueuedInput};
use super::outcome::Outcome;
use super::shared_client::SharedClient;
use super::workload::{COUNTERS, Operation, QUEUES};
use crate::agenda::Agenda;
use crate::features::{Feature, Selection};

/// What a seed is run with; everything else comes from the seed.
#[derive(Clone, Copy, Debug, Default)]
pub struct Plan {
    pub seed: u64,
    pub features: Selection,
    pub clients: usize,
    pub operations: usize,
    pub crashes: usize,
    /// Cuts power at this disk operation, and again soon after the restart.
    pub cut: Option<(u64, Damage)>,
    /// Rare paths in production code are taken often.
    pub buggify: bool,
    /// Half of the operations are on streams, expiring fields and the tally.
    pub streams: bool,
    /// Further clients cache values and subscribe to notifications.
    pub caches: bool,
    pub encrypts: bool,
}

impl Plan {
    /// The options that a seed draws.
    pub fn of_seed(seed: u64) -> Plan {
        Plan {
            seed,
            features: Selection::default(),
            clients: 6,
            operations: 400,
            crashes: (seed % 4) as usize,
            cut: None,
            buggify: crate::cluster_sim::plan::Plan::buggifies(seed),
            streams: seed % 7 < 3,
            caches: seed % 11 > 2,
            encrypts: seed % 19 < 9,
        }
    }
}

/// Virtual time without an answer after which the node counts as stuck.
const STUCK_NS: u64 = 60_000_000_000;
/// Polling interval for paced disk operations.
const PACED_POLL_NS: u64 = 1_000_000;
const EIO: i32 = 5;
const ENOSPC: i32 = 28;

enum Event {
    Turn(u16),
    Input(u16, QueuedInput),
    Disk(u16, u64),
    ToClient {
        client: usize,
        conn: ConnId,
        bytes: Vec<u8>,
    },
    Dropped {
        client: usize,
        conn: ConnId,
    },
    /// A client sends its next requests.
    Step(usize),
    /// A vanished client returns.
    Reconnect(usize),
}

struct World {
    rng: Rng,
    config: Config,
    node: Node,
    clients: Vec<Client>,
    checker: Checker,
    events: Agenda<Event>,
    now_ns: u64,
    /// When each core's next turn is, if it has one.
    turns: Vec<Option<(u64, u64)>>,
    last_value: u64,
    outcome: Outcome,
    operations_left: usize,
    disk_faults: DiskFaults,
    /// The process has ended because of its disk.
    failed: bool,
    /// SIGTERM was sent: the server may close connections.
    stopping: bool,
    /// The flipped bits of the log that no start has read, because of a summary.
    unread_flips: Vec<Bit>,
    /// Clients half-close or vanish with requests in flight.
    clients_leave: bool,
    plan: Plan,
}

/// Runs one seed. An error says what was violated.
pub fn run(plan: Plan) -> Result<Outcome, String> {
    buggify::end();
    if plan.buggify {
        buggify::begin(plan.seed);
    }
    let outcome = run_plan(plan);
    buggify::end();
    outcome
}

fn run_plan(plan: Plan) -> Result<Outcome, String> {
    let mut world = World::new(plan)?;
    if let Some((operation, damage)) = plan.cut {
        world
            .run_until(|world| world.node.disk.operations() >= operation || world.is_finished())?;
        world.crash(Some(damage))?;
        world.run_some_events(60)?;
        world.crash(Some(damage))?;
    }
    let part = plan.operations / (plan.crashes + 1);
    for crash in 0..plan.crashes {
        let until = plan.operations.saturating_sub((crash + 1) * part);
        world.run_until(|world| world.operations_left <= until)?;
        world.begin_bursts()?;
        // Stop or crash at a random later event.
        world.run_some_events(40)?;
        if world.rng.below(4) == 0 {
            world.stop()?;
        }
        world.crash(None)?;
    }
    world.run_until(World::is_finished)?;
    world.audit_caches()?;
    world.audit_shared_clients()?;
    world.outcome.journal_pieces = world.node.disk.journal.piece_count();
    world.finish()?;
    if plan.features.has(Feature::EventStreams) {
        super::events::look_for_stream(&world.config, world.disk_without_flips())?;
    }
    world.outcome.virtual_ns = world.now_ns;
    (world.outcome.watches_kept, world.outcome.watches_broken) = world.checker.watched;
    world.outcome.disk_operations = world.node.disk.operations();
    world.outcome.checkpoints = world.node.disk.files.named();
    world.outcome.popped = world.checker.popped;
    for core in 0..world.node.cores() {
        let (expired, evicted) = world.node.core(core).see().keys_gone();
        world.outcome.expired += expired;
        world.outcome.evicted += evicted;
    }
    Ok(world.outcome)
}

/// Most seeds have few cores, where operations conflict more often.
fn cores_max(seed: u64) -> u64 {
    if seed % 13 >= 11 { 16 } else { 4 }
}

impl World {
    fn new(plan: Plan) -> Result<World, String> {
        let mut rng = Rng::new(plan.seed);
        let shards = 1 + rng.below(cores_max(plan.seed) + 1) as usize;
        let mut config = Config {
            cores: 1 + rng.below(cores_max(plan.seed)) as usize,
            shards: Some(shards),
            log_segment_bytes: SEGMENT_BYTES_MIN * (1 + rng.below(3)),
            log_writes_in_flight: 1 + rng.below(3) as usize,
            checkpoint_log_bytes: 50 + rng.below(1_500),
            checkpoint_bytes_per_second: rng.below(2) * 100_000_000,
            ..Config::default()
        };
        super::client_moves::configure(&mut config, plan.seed, plan.features);
        if plan.seed % 5 == 4 {
            // Nearly every operation closes its entries mid-turn, as large values do.
            config.entry.closed_bytes = 60;
        }
        if matches!(plan.seed % 7, 2 | 3) {
            config.large.command_elements = 1;
        }
        if plan.seed % 11 == 5 {
            // Every string is treated as a large one.
            config.large.string_bytes = 1;
        }
        // Evict only keys with a TTL: the accounts must stay.
        config.eviction.policy = [Policy::VolatileLru, Policy::VolatileTtl, Policy::VolatileRandom]
            [(plan.seed % 3) as usize];
        if plan.caches {
            super::cache::configure(&mut config, plan.seed);
        }
        if plan.encrypts || harness::encryption::is_on() {
            super::encryption::configure(&mut config, plan.seed);
        }
        config.orders_writes = !plan.features.is_unordered
            && plan.features.choice(Feature::OrderedWrites).unwrap_or(plan.seed % 17 != 16);
        if plan.features.has(Feature::EventStreams) {
            super::events::configure(&mut config, plan.seed);
        }
        let small_bytes =
            small_capacity_bytes(&config, cores_max(plan.seed), plan.seed, plan.features);
        let disk_faults = DiskFaults::random(&mut rng, small_bytes);
        let mut disk = Disk::default();
        disk.journal = super::journal::Journal::for_seed(plan.seed, plan.features);
        let node = Node::start(&config, plan.features, disk, &mut rng)
            .map_err(|refusal| refusal.message)?;
        let mut checker = Checker::of_shards(if config.orders_writes { 1 } else { shards });
        checker.may_evict = plan.features.choice(Feature::Eviction).unwrap_or(rng.below(5) == 0);
        checker.may_refuse = checker.may_evict || !disk_faults.full_ns.is_empty();
        let mut world = World {
            turns: vec![None; config.cores],
            checker,
            clients: caches::clients(plan),
            events: Agenda::default(),
            now_ns: 1,
            last_value: 0,
            outcome: Outcome::default(),
            operations_left: plan.operations,
            failed: false,
            stopping: false,
            unread_flips: Vec::new(),
            clients_leave: plan.seed % 6 == 5,
            plan,
            disk_faults,
            rng,
            config,
            node,
        };
        world.add_shared_clients();
        world.begin();
        Ok(world)
    }

    fn is_finished(&self) -> bool {
        self.operations_left == 0 && self.are_clients_idle()
    }

    fn begin(&mut self) {
        for core in 0..self.node.cores() {
            self.schedule_turn(core, self.now_ns);
        }
        for client in 0..self.clients.len() {
            let delay_ns = self.rng.below(1_000_000);
            self.schedule(self.now_ns + delay_ns, Event::Step(client));
        }
    }

    fn describe_pending(&self) -> String {
        let clients = self.clients.iter().enumerate();
        let waiting: Vec<_> = clients
            .filter_map(|(number, client)| Some((number, client.connected, client.asked.front()?)))
            .map(|(number, at, pending)| {
                let PendingOperation { operation, started_ns, replies } = pending;
                format!("client {number} at {at:?}: {operation:?} since {started_ns}, {replies:?}")
            })
            .collect();
        format!("left {}, waiting for answers: {waiting:#?}", self.operations_left)
    }

    fn are_clients_idle(&self) -> bool {
        self.clients.iter().all(|client| client.asked.is_empty())
    }

    fn run_until(&mut self, done: impl Fn(&World) -> bool) -> Result<(), String> {
        let (mut answered, mut since_ns) = (self.outcome.operations, self.now_ns);
        while !done(self) {
            self.step()?;
            if self.outcome.operations > answered {
                answered = self.outcome.operations;
                since_ns = self.now_ns;
            } else if self.now_ns > since_ns + STUCK_NS {
                return Err(format!("stuck; {}", self.describe_pending()));
            }
        }
        Ok(())
    }

    /// Runs a random number of events below `events_max`.
    fn run_some_events(&mut self, events_max: u64) -> Result<(), String> {
        for _ in 0..self.rng.below(events_max) {
            if self.events.next_ns().is_none() {
                break;
            }
            self.step()?;
        }
        Ok(())
    }

    /// Runs the next event.
    fn step(&mut self) -> Result<(), String> {
        let Some(((at_ns, number), event)) = self.events.pop() else {
            return Err(format!("nothing happens any more; {}", self.describe_pending()));
        };
        self.now_ns = at_ns.max(self.now_ns);
        match event {
            Event::Turn(core) => {
                if self.turns[usize::from(core)] == Some((at_ns, number)) {
                    self.turns[usize::from(core)] = None;
                }
                self.turn(core);
            }
            Event::Input(core, input) => {
                self.node.add(core, input);
                self.schedule_soon(core);
            }
            Event::Disk(core, operation) => self.end_disk_operation(core, operation),
            Event::ToClient { client, conn, bytes } => self.on_reply_bytes(client, conn, &bytes)?,
            Event::Dropped { client, conn } => {
                if self.clients[client].hears(conn) {
                    self.on_dropped(client)?;
                }
            }
            Event::Reconnect(client) => self.on_client_return(client),
            Event::Step(client) if self.clients[client].cache.is_some() => self.cache_step(client),
            Event::Step(client) if self.clients[client].shared.is_some() => {
                self.shared_step(client)
            }
            Event::Step(client) => self.client_step(client),
        }
        if std::mem::take(&mut self.failed) {
            self.outcome.disk_failures += 1;
            self.crash(None)?;
        }
        Ok(())
    }

    fn end_disk_operation(&mut self, core: u16, operation: u64) {
        let lacks_space = self.disk_faults.full_ns.contains(&self.now_ns)
            && match self.disk_faults.small_bytes {
                Some(bytes) => self.node.disk.lacks_space(core, operation, bytes),
                None => self.node.disk.takes_space(core, operation),
            };
        if self.disk_faults.failing == Some(operation) {
            self.node.fail_disk(core, operation, EIO, &mut self.rng);
        } else if lacks_space {
            self.outcome.checkpoints_failed +=
                usize::from(self.node.disk.is_checkpoint(core, operation));
            self.node.fail_disk(core, operation, ENOSPC, &mut self.rng);
        } else if self.node.disk.awaits_writes(core, operation) {
            self.schedule(self.now_ns + PACED_POLL_NS, Event::Disk(core, operation));
            return;
        } else {
            self.node.finish_disk(core, operation);
        }
        self.schedule_soon(core);
    }

    fn turn(&mut self, core: u16) {
        let is_limited = self.disk_faults.full_ns.contains(&self.now_ns);
        match self.disk_faults.small_bytes.filter(|_| is_limited) {
            Some(bytes) => self.node.disk.set_capacity(bytes),
            None => self.node.disk.set_full(is_limited),
        }
        let effects = self.node.turn(core, self.now_ns);
        // A turn takes some time.
        let after_ns = self.now_ns + 1_000 + self.rng.below(20_000);
        for effect in effects {
            match effect {
                Effect::Send { conn, bytes } => {
                    let client = self.client_of(conn);
                    let delay_ns = 1_000 + self.rng.below(100_000);
                    let state = &mut self.clients[client];
                    let at_ns = state.answered_until_ns.max(after_ns + delay_ns) + 1;
                    state.answered_until_ns = at_ns;
                    let event = Event::ToClient { client, conn, bytes: bytes.clone() };
                    self.schedule(at_ns, event);
                    let sent_ns = after_ns + self.rng.below(5_000);
                    let sent = match self.clients[client].hears(conn) {
                        true => QueuedInput::Sent(conn, bytes),
                        false => QueuedInput::SendFailed(conn),
                    };
                    self.schedule(sent_ns, Event::Input(core, sent));
                }
                Effect::Close(conn) => {
                    let client = self.client_of(conn);
                    let at_ns = self.clients[client].answered_until_ns.max(after_ns) + 1;
                    self.schedule(at_ns, Event::Dropped { client, conn });
                }
                // A core must accept input after a pause anyway, so pauses are ignored.
                Effect::Pause(_) | Effect::Resume(_) => {}
                Effect::Mesh(to) => self.schedule_soon(to),
                Effect::Disk(operation) => {
                    // Mostly fast, now and then slow.
                    let max_ns = if self.rng.below(20) == 0 { 20_000_000 } else { 300_000 };
                    let at_ns = after_ns + 20_000 + self.rng.below(max_ns);
                    self.schedule(at_ns, Event::Disk(core, operation));
                }
                Effect::Wake(at_ns) => self.schedule_turn(core, at_ns.max(after_ns)),
                Effect::Connect { .. } | Effect::HandOver { .. } | Effect::EndSend(_) => {
                    unreachable!("a node without peers connects to none")
                }
                Effect::Fail(_) => self.failed = true,
            }
        }
    }

    /// Sends SIGTERM and lets the work in flight finish.
    fn stop(&mut self) -> Result<(), String> {
        let (crashes, began_ns) = (self.outcome.crashes, self.now_ns);
        self.stopping = true;
        for core in 0..self.node.cores() {
            self.schedule(self.now_ns + 1, Event::Input(core, QueuedInput::Shutdown));
        }
        while !self.node.has_stopped() && self.outcome.crashes == crashes {
            self.step()?;
            if self.now_ns > began_ns + STUCK_NS {
                return Err("an orderly stop does not end".into());
            }
        }
        self.outcome.stops += usize::from(self.outcome.crashes == crashes);
        Ok(())
    }

    /// Cuts power and restarts the node, possibly with another core count.
    fn crash(&mut self, damage: Option<Damage>) -> Result<(), String> {
        self.outcome.crashes += 1;
        self.stopping = false;
        self.events = Agenda::default();
        for (number, client) in self.clients.iter_mut().enumerate() {
            self.checker.on_lost(number, &client.disconnect(), self.now_ns);
        }
        let mut disk = std::mem::take(&mut self.node.disk);
        disk.cut_power(&mut self.rng, damage);
        self.config.cores = 1 + self.rng.below(cores_max(self.plan.seed)) as usize;
        self.turns = vec![None; self.config.cores];
        self.node = self.start(disk)?;
        self.now_ns += 1_000_000;
        self.wake_shared_clients(SharedClient::end_pause);
        self.begin();
        Ok(())
    }

    /// Starts the node, sometimes with a log bit flipped. The flip must be harmless, or the start
    /// refused with the name of the segment; then the bit is restored.
    fn start(&mut self, mut disk: Disk) -> Result<Node, String> {
        if self.last_value % 4 == 1 {
            disk = self.start_without_newest(disk)?;
        }
        let rot = self.rng.below(3) == 0;
        let flipped = if rot { disk.acknowledged_bit(&mut self.rng) } else { None };
        if let Some(bit) = flipped {
            disk.flip(bit);
        }
        if flipped.is_none()
            && self.outcome.checkpoints_rotten == 0
            // After a full disk, only one checkpoint may exist.
            && self.disk_faults.full_ns.is_empty()
            && self.rng.below(3) == 0
            && disk.files.rot(&mut self.rng).is_some()
        {
            // The previous checkpoint and the log have everything.
            self.outcome.checkpoints_rotten += 1;
        }
        let mut damage = std::mem::take(&mut self.unread_flips);
        damage.extend(flipped);
        let node = loop {
            let mut refused =
                match Node::start(&self.config, self.plan.features, disk, &mut self.rng) {
                    Ok(node) => break node,
                    Err(refused) => refused,
                };
            let is_named = |bit: &mut Bit| {
                refused.message.contains(&format!("log of core {}: ", bit.core))
                    && refused.message.contains(&file_name(bit.segment))
            };
            let named = Vec::from_iter(damage.extract_if(.., is_named));
            if named.is_empty() {
                return Err(refused.message);
            }
            self.outcome.rot_refused += 1;
            named.into_iter().for_each(|bit| refused.disk.flip(bit));
            disk = refused.disk;
        };
        // A later start that cannot use the summary reads these bits, and may then be refused.
        damage.retain(|bit| node.disk.is_summarized(*bit));
        self.unread_flips = damage;
        match node.disk.damaged[..] {
            [_, ..] if self.outcome.checkpoints_rotten == 0 => {
                Err(format!("checkpoints damaged by a power cut: {:?}", node.disk.damaged))
            }
            _ => Ok(node),
        }
    }

    /// The disk after a power cut, which may lose the summary that has hidden a flipped bit.
    fn disk_without_flips(&self) -> Disk {
        let mut disk = self.node.disk.durable();
        for bit in &self.unread_flips {
            if disk.log(bit.core).contains_key(&bit.segment) {
                disk.flip(*bit);
            }
        }
        disk
    }

    /// Checks that a start without a core's newest segment is refused, then restores the segment.
    fn start_without_newest(&mut self, mut disk: Disk) -> Result<Disk, String> {
        let Some(lost) = disk.lose_newest(self.last_value) else { return Ok(disk) };
        match Node::start(&self.config, self.plan.features, disk, &mut Rng::new(self.last_value)) {
            Ok(_) => Err(format!("a start does not miss the newest segment: {lost:.0?}")),
            Err(mut refused) => {
                self.outcome.segments_missed += 1;
                refused.disk.bring_back(lost);
                Ok(refused.disk)
            }
        }
    }

    /// Checks the final data against all replies.
    fn finish(&mut self) -> Result<(), String> {
        loop {
            let crashes = self.outcome.crashes;
            let rest = (0..QUEUES).map(|queue| Operation::Rest { queue });
            let counters = (0..COUNTERS).map(|counter| Operation::ReadCounter { counter });
            self.send_pipeline(0, rest.chain(counters).chain([Operation::Audit]).collect());
            self.run_until(World::are_clients_idle)?;
            // The disk may fail even now.
            if self.outcome.crashes == crashes {
                return self.checker.check_end();
            }
            self.checker.forget_rest();
        }
    }

    fn schedule(&mut self, at_ns: u64, event: Event) {
        self.events.push(at_ns, event);
    }

    /// Schedules a turn soon, occasionally after a long scheduling delay.
    fn schedule_soon(&mut self, core: u16) {
        let pause_ns = if self.rng.below(200) == 0 { 5_000_000 } else { 5_000 };
        let delay_ns = self.rng.below(pause_ns);
        self.schedule_turn(core, self.now_ns + delay_ns);
    }

    fn schedule_turn(&mut self, core: u16, at_ns: u64) {
        let index = usize::from(core);
        if self.turns[index].is_some_and(|(other_ns, _)| other_ns <= at_ns) {
            return;
        }
        self.turns[index] = Some(self.events.push(at_ns, Event::Turn(core)));
    }
}
