//! The state of a simulated cluster, and its time-ordered event queue.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use engine::keyspace::digest::{Digest, DigestCache};
use engine::rng::Rng;
use replication::buggify::{self, Point};

use super::client::Client;
use super::faults::FaultMix;
use super::history::History;
use super::machine::Machine;
use super::outcome::Outcome;
use super::plan::{Plan, Trouble};
use super::probes::Probe;
use super::rights::Rights;
use super::spread::Operator;
use super::timeouts::Timeouts;
use super::transaction::Transactions;
use super::upgrades::Upgrades;
use super::wires::{Parcel, Wires};
use crate::agenda::Agenda;
use crate::features::Feature;
use crate::sim::hosts::Hosts;

pub enum Event {
    Turn {
        machine: usize,
        core: u16,
        start: u32,
    },
    /// Resumes a turn that paused after reading the clock.
    Rest {
        machine: usize,
        core: u16,
        start: u32,
        began_ns: u64,
    },
    Disk {
        machine: usize,
        core: u16,
        start: u32,
        operation: u64,
    },
    Boot {
        machine: usize,
        start: u32,
    },
    /// A connection attempt reaches its target.
    Dial {
        machine: usize,
        core: u16,
        start: u32,
        attempt: u64,
        address: SocketAddr,
    },
    DialFailed {
        machine: usize,
        core: u16,
        start: u32,
        attempt: u64,
    },
    Arrive {
        wire: u64,
        to: usize,
        parcel: Parcel,
    },
    /// A send completes.
    Taken {
        wire: u64,
        end: usize,
        bytes: Vec<u8>,
    },
    /// An end notices that the wire is broken.
    Broken {
        wire: u64,
        end: usize,
    },
    /// A connection times out if still partitioned.
    TimeOut {
        wire: u64,
    },
    /// All partitions heal.
    Mend,
    /// The next step of `Trouble::OldDirectory`.
    PutBack {
        machine: usize,
    },
    Unstall {
        wire: u64,
    },
    Step {
        client: usize,
    },
    /// A client times out, unless its reply count has passed `answers`.
    Patience {
        client: usize,
        connection: u64,
        answers: u64,
    },
    Restore {
        machine: usize,
    },
    /// The next step from a standalone server to a cluster.
    Grow,
    /// The next command to split the shards.
    Split,
    /// The machine that joins asks again.
    Admit,
    /// The operator replaces a machine with a corrupt disk.
    Replace {
        machine: usize,
    },
    /// A running node's files are reread.
    Scrub {
        machine: usize,
    },
    /// The next random fault is injected.
    Trouble,
    /// The next check of a lost node.
    Incident,
    /// The operator's next command about per-shard leaders.
    Operate,
    /// The operator picks a new election timeout.
    Retime,
    /// A node restarts with the new election timeout.
    RetimeOne {
        machine: usize,
    },
    /// The operator changes a binary, or raises the cluster version.
    Upgrade,
    /// A node restarts with a binary that supports versions up to `most`.
    UpgradeOne {
        machine: usize,
        most: u16,
    },
}

pub struct World {
    pub plan: Plan,
    pub rng: Rng,
    pub now_ns: u64,
    events: Agenda<Event>,
    pub machines: Vec<Machine>,
    pub hosts: Hosts,
    pub wires: Wires,
    pub clients: Vec<Client>,
    pub history: History,
    pub mood: FaultMix,
    pub rights: Rights,
    pub probes: super::probes::Probes,
    /// The `maxmemory` that the operator wants, with [`Feature::Eviction`].
    pub(super) memory_limit_bytes: u64,
    pub(super) sessions: super::sessions::Sessions,
    pub(super) shared_clients: super::shared_clients::SharedClients,
    pub timeouts: Timeouts,
    pub upgrades: Upgrades,
    pub operator: Operator,
    pub transactions: Transactions,
    /// A machine that has no node ID yet.
    pub joining: Option<usize>,
    /// The cluster began as a standalone server, and has not had all its voters yet.
    pub is_growing: bool,
    /// The target shard count of an unfinished split.
    pub splits_into: Option<u16>,
    /// The newest revision of the database's role under which a node has taken writes.
    pub(super) newest_writing_role: u64,
    /// Corrupt machines that the operator has yet to remove.
    pub to_replace: usize,
    pub incident: Option<super::healing::Incident>,
    /// The incident of `Plan::loses_node` is not over.
    pub is_healing: bool,
    /// Logs keep everything.
    pub roomy: bool,
    /// Fault injection has ended.
    pub calm: bool,
    /// Clients never time out.
    pub patient: bool,
    /// Operations that clients may still begin.
    pub left: usize,
    pub last_value: u64,
    pub last_connection: u64,
    /// When the first write sent after the faults was acknowledged.
    pub written_ns: Option<u64>,
    pub calm_since_ns: u64,
    /// The first digest seen for each shard and log index.
    pub digests: BTreeMap<(u16, u64), Digest>,
    pub(super) digests_before_split: BTreeMap<(u16, u64), Digest>,
    pub(super) digest_cache: DigestCache,
    pub(super) gaps: super::gaps::Gaps,
    /// The length limit of the event streams at the primary that this cluster has replaced.
    pub(super) inherited_events_len_max: usize,
    /// Added to the latency of every message between two nodes.
    pub(super) peer_distance_ns: u64,
    pub(super) evictions: super::evictions::Evictions,
    /// The records of the history whose requests were sent as scripts.
    pub(super) records_with_scripts: std::collections::BTreeSet<usize>,
    /// See [`World::may_be_busy`].
    pub(super) busy_until_ns: u64,
    /// When a node has last disconnected a client for a command that may act outside the log.
    pub(super) unlogged_disconnect_ns: u64,
    /// Messages bypass the log at a standby, and at a primary during a switch.
    pub was_read_only: bool,
    /// The leader by shard and term.
    pub leaders: BTreeMap<(u16, u64), usize>,
    /// The error of a node that failed without a disk fault.
    pub unexplained: Option<String>,
    pub outcome: Outcome,
    /// How often each buggify point fired.
    pub rare_ways: Vec<(Point, u64)>,
}

/// Subscribers in a run with `Plan::tells`.
const SUBSCRIBERS: usize = 2;

/// Runs one seed. An error says what was violated.
pub fn run(plan: Plan) -> Result<Outcome, String> {
    buggify::end();
    if plan.buggify {
        buggify::begin(plan.seed);
    }
    let mut world = World::new(plan)?;
    world.live()?;
    world.audit_chains()?;
    if !world.check_damaged_values()? {
        world.check_random_lasting_fault()?;
    }
    Ok(world.outcome)
}

impl World {
    pub fn new(plan: Plan) -> Result<World, String> {
        World::with_hosts(plan, Hosts::default())
    }

    pub(crate) fn with_hosts(plan: Plan, hosts: Hosts) -> Result<World, String> {
        let mut rng = Rng::new(plan.seed);
        let count = if plan.grows { 1 } else { plan.nodes as usize };
        // Without `roomy`, a lagging node may need entries that the logs have dropped.
        let roomy = rng.below(3) > 0 && !plan.features.has(Feature::SmallDisk);
        let machines =
            (0..count).map(|number| Machine::new(number, &plan, roomy, &hosts, &mut rng));
        let machines = machines.collect();
        let subscribers = if plan.tells { SUBSCRIBERS } else { 0 };
        let clients = (0..plan.clients).map(|_| Client::default());
        let clients = clients.chain((0..subscribers).map(|_| Client::listener())).collect();
        let fault_mix = FaultMix::random(&Trouble::ALL[..plan.kinds], &plan, &mut rng);
        let mut world = World {
            plan,
            rng,
            now_ns: 1_000_000,
            events: Agenda::default(),
            machines,
            hosts,
            wires: Wires::default(),
            clients,
            history: History::begin(),
            mood: fault_mix,
            rights: Rights::default(),
            probes: Default::default(),
            memory_limit_bytes: super::feature_probes::FIRST_LIMIT_BYTES,
            sessions: Default::default(),
            shared_clients: Default::default(),
            timeouts: Timeouts::new(&plan),
            upgrades: Upgrades::new(&plan),
            operator: Operator::new(plan.seed),
            transactions: Transactions::new(plan.seed, plan.transactions_percent),
            joining: None,
            is_growing: plan.grows,
            splits_into: plan.splits.then(|| super::split::new_count(&plan)),
            newest_writing_role: 0,
            to_replace: 0,
            incident: None,
            is_healing: plan.loses_node,
            roomy,
            calm: false,
            patient: false,
            left: plan.operations,
            last_value: 0,
            last_connection: 0,
            written_ns: None,
            calm_since_ns: 0,
            digests: BTreeMap::new(),
            digests_before_split: BTreeMap::new(),
            digest_cache: DigestCache::default(),
            gaps: Default::default(),
            inherited_events_len_max: usize::MAX,
            peer_distance_ns: 0,
            evictions: Default::default(),
            records_with_scripts: Default::default(),
            busy_until_ns: 0,
            unlogged_disconnect_ns: 0,
            was_read_only: false,
            leaders: BTreeMap::new(),
            unexplained: None,
            outcome: Outcome::default(),
            rare_ways: Vec::new(),
        };
        world.begin()?;
        if plan.has_read_replica {
            world.add_machine();
        }
        Ok(world)
    }

    /// Starts machines and clients, and schedules the first faults.
    fn begin(&mut self) -> Result<(), String> {
        let (plan, count) = (self.plan, self.machines.len());
        if plan.grows {
            self.begin_alone();
        }
        self.hosts.store().begin_faults(plan.seed);
        if plan.rights {
            self.add_actors();
        }
        if plan.probes {
            self.add_probes(Probe::ALL);
            self.add_chain_probes();
        }
        if plan.searches {
            self.add_probes(Probe::of_searches());
        }
        self.add_feature_probes();
        self.add_session_clients()?;
        self.add_shared_clients();
        self.add_operator_clients();
        if plan.caches {
            self.add_caches();
        }
        if plan.upgrades {
            self.begin_upgrades();
        }
        if plan.is_old {
            self.begin_with_old_release();
        }
        for machine in 0..count {
            self.boot(machine)?;
        }
        for client in 0..self.clients.len() {
            self.clients[client].machine = client % count;
            self.after(1_000_000, Event::Step { client });
        }
        let delay_ns = self.rng.below(1_000_000_000);
        self.after(delay_ns, Event::Trouble);
        if plan.splits {
            self.after(delay_ns, Event::Split);
        }
        if plan.spreads {
            self.after(delay_ns / 2, Event::Operate);
        }
        if plan.loses_node {
            self.keep_spread();
            self.after(delay_ns, Event::Incident);
        }
        if plan.retimed {
            self.retime_later();
        }
        Ok(())
    }

    pub fn after(&mut self, delay_ns: u64, event: Event) {
        self.at(self.now_ns + delay_ns, event);
    }

    /// Returns the event's key in the queue.
    pub fn at(&mut self, at_ns: u64, event: Event) -> (u64, u64) {
        self.events.push(at_ns.max(self.now_ns), event)
    }

    /// Runs the next event.
    pub fn step(&mut self) -> Result<(), String> {
        let Some((key, event)) = self.events.pop() else {
            return Err("nothing happens any more".into());
        };
        self.now_ns = key.0;
        match event {
            Event::Turn { machine, core, start } => self.on_turn((machine, core), start, key)?,
            Event::Rest { machine, core, start, began_ns } => {
                self.on_rest(machine, core, start, began_ns)?;
            }
            Event::Disk { machine, core, start, operation } => {
                self.on_disk((machine, core), start, operation)?;
            }
            Event::Boot { machine, start } => {
                if self.machines[machine].start == start {
                    self.boot(machine)?;
                }
            }
            Event::Dial { machine, core, start, attempt, address } => {
                self.on_dial(machine, core, start, attempt, address);
            }
            Event::DialFailed { machine, core, start, attempt } => {
                self.on_dial_failed((machine, core), start, attempt);
            }
            Event::Arrive { wire, to, parcel } => self.on_arrive(wire, to, parcel)?,
            Event::Taken { wire, end, bytes } => self.on_taken(wire, end, bytes),
            Event::Broken { wire, end } => self.on_broken(wire, end),
            Event::TimeOut { wire } => self.on_time_out(wire),
            Event::Mend => self.mend()?,
            Event::Unstall { wire } => self.unstall(wire)?,
            Event::Step { client } if self.clients[client].role.is_some() => {
                self.role_step(client)?
            }
            Event::Step { client } => self.client_step(client),
            Event::Patience { client, connection, answers } => {
                self.on_patience(client, connection, answers);
            }
            Event::Restore { machine } => self.restore(machine),
            Event::PutBack { machine } => self.put_back_copy(machine),
            Event::Grow => self.grow(),
            Event::Split => self.split(),
            Event::Admit => self.on_admit()?,
            Event::Replace { machine } => self.replace(machine),
            Event::Scrub { machine } => _ = self.scrub(machine),
            Event::Trouble if self.delay_fault_for_bursts() => {}
            Event::Trouble => self.trouble()?,
            Event::Incident => self.drive_incident()?,
            Event::Operate => self.operate(),
            Event::Retime => self.retime(),
            Event::RetimeOne { machine } => self.retime_one(machine),
            Event::Upgrade => self.upgrade(),
            // No binary changes after the faults have ceased.
            Event::UpgradeOne { .. } if self.calm => {}
            Event::UpgradeOne { machine, most } => self.upgrade_one(machine, most),
        }
        Ok(())
    }

    /// Runs until `done`, or fails after `within_ns`.
    pub(crate) fn run_until(
        &mut self,
        within_ns: u64,
        awaited: &str,
        done: impl Fn(&World) -> bool,
    ) -> Result<(), String> {
        let until_ns = self.now_ns + within_ns;
        while !done(self) {
            if self.now_ns > until_ns {
                return Err(format!(
                    "{awaited}: not within {} ms{}",
                    within_ns / 1_000_000,
                    self.sight()
                ));
            }
            self.step()?;
        }
        Ok(())
    }

    pub(crate) fn run_for(&mut self, ns: u64) -> Result<(), String> {
        let until_ns = self.now_ns + ns;
        while self.now_ns < until_ns {
            self.step()?;
        }
        Ok(())
    }

    /// Ends exactly at this time.
    pub(crate) fn run_to(&mut self, at_ns: u64) -> Result<(), String> {
        while self.events.next_ns().is_some_and(|next_ns| next_ns <= at_ns) {
            self.step()?;
        }
        self.now_ns = at_ns;
        Ok(())
    }

    pub fn shards(&self) -> std::ops::Range<u16> {
        0..self.plan.shards
    }

    /// Describes every node's state, for failure reports.
    pub(crate) fn sight(&self) -> String {
        let nodes = self.machines.iter().map(|machine| match machine.node() {
            Some(node) => {
                let owner = |shard| node.core(machine.home_of(shard));
                let state = self.shards().filter_map(|shard| {
                    let members = owner(shard).see().members(shard)?;
                    let (voters, learners) = (&members.voters, &members.learners);
                    let state = owner(shard).see().replica(shard)?;
                    let duties =
                        members.roster.nodes.iter().map(|member| (member.node.0, member.duty));
                    let duties: Vec<_> = duties.collect();
                    Some(format!("\n  {state:?} {voters:?} {learners:?} {duties:?}"))
                });
                let state: String = state.collect();
                format!("\nnode {}:{state}", machine.number + 1)
            }
            None => format!("\nnode {}: down", machine.number + 1),
        });
        nodes.collect()
    }
}
