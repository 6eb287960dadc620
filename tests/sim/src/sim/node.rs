//! A simulated node: its cores, their message queues and its disk. The caller schedules events.

mod completion;
mod reply_ages;

use std::collections::{BTreeSet, VecDeque};
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use base::config::Config;
use base::directory::orders::StorageOperation;
use base::machine::doubles::FakeHost;
use base::machine::file_watch::FileWatch;
use base::machine::founding::GrowthOrder;
use base::machine::host::Host;
use base::machine::io::{ConnId, Input, Load, Machine, MovedClient, Now, OsError, Output, Port};
use base::machine::known_peers::InMemoryPeers;
use base::machine::node::Node as SharedNode;
use engine::defrag::Defrag;
use engine::hash::Hasher64;
use engine::rng::Rng;
use replication::link::channel::{Channel, Credential};
use replication::link::hello::DirectoryId;
use replication::log::LogIdentity;
use server::startup::starts::deal_out;
use server_core::completion::LogDone;
use server_core::core::Core;
use server_core::core::view::Inspection;
use server_core::mesh::lead::FailoverRequest;
use server_core::mesh::members::MembershipChange;
use server_core::mesh::message::Message;

use self::completion::to_completion;
use self::reply_ages::ReplyAges;
use super::client_moves::MovedSockets;
use super::core_changes::{CoreChanges, check_votes};
use super::disk::Disk;
use super::encryption::Keys;
use super::holders::Holders;
use super::hosts::Hosts;
pub use super::recovery::identity_of;
pub(crate) use super::recovery::recover_disk;
use crate::features::{Feature, Selection};

pub const IDENTITY: LogIdentity = LogIdentity { cluster: 0x51, node: 1, core: 0 };

/// The monotonic clock as a core sees it in the middle of a turn, set by the world: zero where no
/// time passes within a turn.
pub type TurnClock = Arc<AtomicU64>;

/// The peers recorded in a node's directory.
pub type Known = Arc<InMemoryPeers>;

pub(crate) const ECONNREFUSED: i32 = 111;
const EPIPE: i32 = 32;

/// The wall clock at the start of time.
pub(crate) const EPOCH_MS: i64 = 1_700_000_000_000;

/// An input queued for a core's next turn.
pub enum QueuedInput {
    Accepted(ConnId),
    /// Accepted at the given port.
    AcceptedAt(ConnId, u16),
    /// Accepted at the peer port, from the given address.
    AcceptedPeer(ConnId, IpAddr),
    Received(ConnId, Vec<u8>),
    Ended(ConnId),
    Sent(ConnId, Vec<u8>),
    SentPart(ConnId),
    SendFailed(ConnId),
    /// The result of a connect to a peer.
    Connected(u64, Result<ConnId, OsError>),
    /// The handshake of a connection with another node is over.
    Secured(ConnId, Channel),
    Log(LogDone),
    /// A sample of the core's load, in percent.
    Load(u8),
    Shutdown,
    Failover,
    Role(archive::standby::role::Role),
    /// For the event history.
    Event(String),
    /// An operator's membership command to the leader.
    Members(MembershipChange),
    Grow(GrowthOrder),
}

/// An output of a turn, which the simulator carries out.
pub enum Effect {
    /// Bytes to send on a connection.
    Send {
        conn: ConnId,
        bytes: Vec<u8>,
    },
    Close(ConnId),
    /// Half-closes a connection.
    EndSend(ConnId),
    /// Connect to another node; only of a node with peers.
    Connect {
        attempt: u64,
        address: SocketAddr,
    },
    /// Passes a connection to another core, with the bytes already read.
    HandOver {
        conn: ConnId,
        to: u16,
        bytes: Vec<u8>,
    },
    /// Pauses or resumes reading.
    Pause(ConnId),
    Resume(ConnId),
    /// A core has a message, or an answer of the network.
    Mesh(u16),
    /// A disk operation has begun.
    Disk(u64),
    /// The core wants a turn at this time.
    Wake(u64),
    /// The process ends.
    Fail(String),
}

struct SimCore {
    core: Core,
    mesh: VecDeque<(u16, Message)>,
    inputs: Vec<QueuedInput>,
    stopped: bool,
    /// Moves a few allocations between any two turns, and the shard that it is at.
    defrag: (Defrag, usize),
}

impl SimCore {
    /// The sender that runs this turn, as the runtime's may if it has only light messages. In every
    /// third microsecond the owner counts as awake.
    fn stand_in(&self, now_ns: u64) -> Option<u16> {
        let is_asleep = self.inputs.is_empty() && !(now_ns / 1000).is_multiple_of(3);
        self.mesh.front().filter(|_| is_asleep && self.has_only_light_messages()).map(|it| it.0)
    }

    fn has_only_light_messages(&self) -> bool {
        self.mesh.iter().all(|(_, message)| self.core.is_light(message))
    }
}

/// What a start makes of a disk.
type Started = (Vec<SimCore>, Option<Keys>, Option<CoreChanges>);

/// A start was refused; the disk is as it was.
pub struct RefusedStart {
    pub disk: Disk,
    pub message: String,
}

pub struct Node {
    features: Selection,
    cores: Vec<SimCore>,
    keys: Option<Keys>,
    core_changes: Option<CoreChanges>,
    holders: Holders,
    moved: MovedSockets,
    /// An empty buffer for the next turn.
    spare_outputs: Vec<Output<Message, StorageOperation>>,
    pub(crate) reply_ages: ReplyAges,
    pub(crate) shared: Arc<SharedNode>,
    /// The connections that carry a proxied client. TCP never gives up on their data.
    pub(crate) tunnels: BTreeSet<ConnId>,
    pub disk: Disk,
    /// The backlog behind full inter-core rings that is reported to each core.
    pub mesh_waiting: u32,
    /// How far the wall clock is ahead of the monotonic one.
    pub wall_ahead_ms: i64,
    /// Name resolution.
    pub hosts: Hosts,
    /// There is a network with other nodes: the world connects.
    has_peers: bool,
}

impl Node {
    /// Starts from what is on the disk, as the server does.
    pub fn start(
        config: &Config,
        features: Selection,
        disk: Disk,
        rng: &mut Rng,
    ) -> Result<Node, Box<RefusedStart>> {
        let peers = Arc::new(InMemoryPeers::new(DirectoryId([1; 16])));
        Node::start_with(config, features, disk, rng, (TurnClock::default(), peers, None), false)
    }

    /// Starts a cluster node, whose clock can advance within a turn.
    pub fn start_among_peers(
        config: &Config,
        features: Selection,
        disk: Disk,
        rng: &mut Rng,
        clock: TurnClock,
        peers: Known,
        credential: Option<Credential>,
    ) -> Result<Node, Box<RefusedStart>> {
        Node::start_with(config, features, disk, rng, (clock, peers, credential), true)
    }

    /// `None` while some cores have switched to the shards of a split, and others have not.
    pub(crate) fn shard_count(&self) -> Option<usize> {
        let mut counts = self.cores.iter().map(|it| it.core.see().shard_count());
        counts.next().filter(|first| counts.all(|count| count == *first))
    }

    /// Whether some cores know the new owners of the shards, and others do not.
    fn is_switching_cores(&self) -> bool {
        let changes = |it: &SimCore| it.core.see().core_changes();
        self.cores.iter().any(|it| changes(it) != changes(&self.cores[0]))
    }

    /// Whether a replica may be in a message between two cores.
    pub(crate) fn is_moving_shards(&self) -> bool {
        self.is_switching_cores() || self.cores.iter().any(|it| it.core.see().awaits_new_shards())
    }

    /// The core that has a shard's replica, or else its owner. They differ while the shard moves.
    pub(crate) fn owner_of(&self, shard: u16) -> Option<u16> {
        let mut cores = 0..if self.core_changes.is_some() { self.cores() } else { 0 };
        let with_replica = cores.find(|core| self.core(*core).see().replica(shard).is_some());
        with_replica.or(self.core(0).see().owner_of(shard))
    }

    fn start_with(
        config: &Config,
        features: Selection,
        mut disk: Disk,
        rng: &mut Rng,
        world: (TurnClock, Known, Option<Credential>),
        has_peers: bool,
    ) -> Result<Node, Box<RefusedStart>> {
        let shared = Arc::default();
        match Node::recover(config, features, &mut disk, rng, world, &shared) {
            Ok((sim_cores, keys, core_changes)) => {
                let mesh_waiting = 0;
                let wall_ahead_ms = 0;
                let hosts = Hosts::default();
                let mut holders = Holders::default();
                (0..).zip(&sim_cores).for_each(|(id, it)| holders.recount_core(id, &it.core));
                Ok(Node {
                    features,
                    core_changes,
                    holders,
                    moved: MovedSockets::default(),
                    spare_outputs: Vec::new(),
                    reply_ages: ReplyAges::default(),
                    shared,
                    tunnels: BTreeSet::new(),
                    cores: sim_cores,
                    keys,
                    disk,
                    mesh_waiting,
                    wall_ahead_ms,
                    hosts,
                    has_peers,
                })
            }
            Err(message) => Err(Box::new(RefusedStart { disk, message })),
        }
    }

    fn recover(
        config: &Config,
        features: Selection,
        disk: &mut Disk,
        rng: &mut Rng,
        (clock, peers, credential): (TurnClock, Known, Option<Credential>),
        shared: &Arc<SharedNode>,
    ) -> Result<Started, String> {
        let seeds = disk.hash_seeds.unwrap_or_else(|| std::array::from_fn(|_| rng.next_u64()));
        let hasher = Hasher64::new(seeds);
        let config = &crate::tiering::configure(config, features, disk, rng)?;
        let recovered = recover_disk(config, disk, hasher)?;
        if features.has(Feature::ActiveCores) {
            check_votes(disk, &recovered.tails)?;
        }
        let identity = identity_of(config).log(0);
        let seed = rng.next_u64();
        let mut config = config.clone();
        // A survey would hide some losses of entries. Scripted scenes rely on their timing.
        let has_survey = features.choice(Feature::Journal).is_some()
            && !seed.is_multiple_of(2)
            && !faults::is_any_planted();
        if has_survey && seed % 4 == 1 {
            config.load_ns = 700_000_000;
        }
        let core_changes = CoreChanges::begin(&mut config, features, seed);
        // Manually stepped tests give every start the same generator.
        let keys = Keys::begin(&config, identity, seed ^ disk.labels.len() as u64);
        keys.iter().for_each(|keys| config.encryption.keyring = keys.running.clone());
        let device = disk.journal.begin(config.cores);
        let watch = || Arc::new(FileWatch::new(config.cores, Vec::new(), "markers".into(), false));
        disk.watch = disk.is_watched.then(watch);
        let host = || -> Box<dyn Host> {
            let (clock, reach) = (clock.clone(), disk.reach.clone());
            Box::new(FakeHost {
                monotonic_ns: Box::new(move || clock.load(Ordering::Relaxed)),
                thread_cpu_ns: || 0,
                acquaintances: peers.clone(),
                available_bytes: Arc::clone(&disk.available.0),
                note_reach: Box::new(move |core, record| reach.note(core, record.0)),
                log_device: device.clone(),
                node: Arc::clone(shared),
                can_move_clients: true,
                keyring: || Some(harness::issuer::keyring()),
                link_credential: credential,
                file_watch: disk.watch.clone(),
            })
        };
        let starts = deal_out(&config, recovered, Some(identity), seed, host);
        let sim_core = |core| SimCore {
            core,
            mesh: VecDeque::new(),
            inputs: Vec::new(),
            stopped: false,
            defrag: (Defrag::new(|_, _| true), 0),
        };
        let mut cores: Vec<_> = starts.into_iter().map(Core::new).collect();
        if !has_survey {
            cores.iter_mut().for_each(Core::trust_disk);
        }
        if disk.journal.is_of_earlier_release() {
            cores.iter_mut().for_each(Core::assume_readers);
        }
        if features.is_unordered {
            cores.iter_mut().for_each(Core::disable_ordering);
        }
        Ok((cores.into_iter().map(sim_core).collect(), keys, core_changes))
    }

    pub fn core(&self, core: u16) -> &Core {
        &self.cores[usize::from(core)].core
    }

    #[cfg(test)]
    pub(super) fn needs_own_thread(&self, core: u16) -> bool {
        !self.cores[usize::from(core)].has_only_light_messages()
    }

    /// The messages that wait for a core's next turn, with their senders.
    #[cfg(test)]
    pub(super) fn messages_for(&mut self, core: u16) -> &mut VecDeque<(u16, Message)> {
        &mut self.cores[usize::from(core)].mesh
    }

    pub fn cores(&self) -> u16 {
        self.cores.len() as u16
    }

    /// Whether every core has stopped gracefully.
    pub(crate) fn has_stopped(&self) -> bool {
        self.cores.iter().all(|sim_core| sim_core.stopped)
    }

    pub fn add(&mut self, core: u16, input: QueuedInput) {
        use QueuedInput::{Ended, Received, SendFailed, Sent, SentPart};
        let core = match input {
            Received(conn, _) | Ended(conn) | Sent(conn, _) | SentPart(conn) | SendFailed(conn) => {
                self.moved.route(conn, core)
            }
            _ => core,
        };
        self.cores[usize::from(core)].inputs.push(input);
    }

    /// Completes a disk operation successfully.
    pub fn finish_disk(&mut self, core: u16, operation: u64) {
        let ended = self.disk.finish(core, operation);
        let done = to_completion(&mut self.disk, &self.hosts, self.features, ended, Ok(()));
        self.add(core, QueuedInput::Log(done));
    }

    /// Ends a disk operation of a core with an error.
    pub(crate) fn fail_disk(&mut self, core: u16, operation: u64, errno: i32, rng: &mut Rng) {
        let ended = self.disk.fail(core, operation, rng);
        let done =
            to_completion(&mut self.disk, &self.hosts, self.features, ended, Err(OsError(errno)));
        self.add(core, QueuedInput::Log(done));
    }

    /// Runs a turn with all queued input, inter-core messages first, as the runtime does. A stopped
    /// core still serves the cores that are running.
    pub fn turn(&mut self, core: u16, now_ns: u64) -> Vec<Effect> {
        self.disk.reach.record_if_due(now_ns);
        let cores = self.cores.len();
        let sim_core = &mut self.cores[usize::from(core)];
        let since_ms = (now_ns / 1_000_000) as i64 + self.wall_ahead_ms;
        let unix_us = (EPOCH_MS + self.wall_ahead_ms) * 1000 + (now_ns / 1000) as i64;
        let now = Now { unix_ms: EPOCH_MS + since_ms, unix_us, mono_ns: now_ns };
        self.disk.values.state().forbids_io = true;
        sim_core.core.on_thread_changed(sim_core.stand_in(now_ns).unwrap_or(core));
        sim_core.core.begin_turn(now, &vec![self.mesh_waiting; cores]);
        for input in &sim_core.inputs {
            if let QueuedInput::Ended(conn) = input {
                sim_core.core.on_end_ahead(*conn);
            }
        }
        for (from, message) in sim_core.mesh.drain(..) {
            self.holders.count_message(&message, -1);
            sim_core.core.on_input(Input::Mesh { from, message });
        }
        self.moved.deliver(core, &mut sim_core.core);
        let is_completion =
            |input: &mut QueuedInput| matches!(input, QueuedInput::Log(_) | QueuedInput::Sent(..));
        let mut receive = |input: QueuedInput| {
            if let QueuedInput::Log(LogDone::RanLarge(work)) = &input {
                self.holders.count_work(work, -1);
            }
            self.reply_ages.on_input(&input, now_ns);
            deliver(&mut sim_core.core, input);
        };
        sim_core.inputs.extract_if(.., is_completion).for_each(&mut receive);
        sim_core.inputs.drain(..).for_each(receive);
        if let Some(changes) = self.core_changes.as_mut().filter(|_| core == 0) {
            changes.on_turn(&mut sim_core.core, now_ns);
        }
        let mut outputs = std::mem::take(&mut self.spare_outputs);
        let wake = sim_core.core.end_turn(&mut outputs);
        self.disk.values.state().forbids_io = false;
        let (defrag, shard) = &mut sim_core.defrag;
        *shard += usize::from(sim_core.core.defrag_step(defrag, *shard, 3));
        let is_running = !outputs.iter().any(|output| matches!(output, Output::Fail(_)));
        let unlogged = sim_core.core.see().forgotten_changes().filter(|_| is_running);
        assert!(unlogged.is_none(), "what changed in shard {unlogged:?} is in no entry");
        self.holders.recount_core(core, &sim_core.core);
        if outputs.iter().any(|output| matches!(output, Output::Log(StorageOperation::Log(_)))) {
            mark_active_features(sim_core.core.see());
        }
        let mut effects: Vec<Effect> =
            outputs.drain(..).filter_map(|output| self.execute_output(core, output)).collect();
        self.spare_outputs = outputs;
        if is_running && self.shard_count().is_some() && !self.is_switching_cores() {
            self.holders.check();
        }
        if is_running && self.features.shares_connections() {
            self.reply_ages.check(core, self.cores[usize::from(core)].core.see(), &effects, now_ns);
        }
        effects.extend(self.moved.take_wakeups(core).map(Effect::Mesh));
        effects.extend(wake.map(Effect::Wake));
        effects
    }

    fn execute_output(
        &mut self,
        core: u16,
        output: Output<Message, StorageOperation>,
    ) -> Option<Effect> {
        match output {
            Output::Send { conn, bytes, await_sent: _ } => Some(Effect::Send { conn, bytes }),
            Output::SendSpliced { conn, bytes, await_sent: _ } => {
                Some(Effect::Send { conn, bytes: bytes.to_vec() })
            }
            Output::Close { conn } => {
                self.moved.on_closed(conn);
                self.tunnels.remove(&conn);
                Some(Effect::Close(conn))
            }
            Output::EndSend { conn } => Some(Effect::EndSend(conn)),
            Output::PauseReceive { conn } => Some(Effect::Pause(conn)),
            Output::ResumeReceive { conn } => Some(Effect::Resume(conn)),
            Output::Connect { attempt, address } if self.has_peers => {
                Some(Effect::Connect { attempt, address })
            }
            // A standalone node has no peers to connect to or accept.
            Output::Connect { attempt, .. } => {
                self.add(core, QueuedInput::Connected(attempt, Err(OsError(ECONNREFUSED))));
                Some(Effect::Mesh(core))
            }
            Output::HandOver { conn, to, bytes } => match MovedClient::decode(&bytes) {
                Some((client_id, _)) => {
                    self.moved.begin(conn, to, client_id);
                    Some(Effect::Resume(conn))
                }
                None => Some(Effect::HandOver { conn, to, bytes }),
            },
            Output::Mesh { to, message } => {
                self.holders.count_message(&message, 1);
                self.cores[usize::from(to)].mesh.push_back((core, message));
                Some(Effect::Mesh(to))
            }
            // Only the simulator of one node paces segments, and it has no watch.
            Output::Log(StorageOperation::HurrySegment) => None,
            Output::Log(operation) => {
                if let StorageOperation::RunLarge(work) = &operation {
                    self.holders.count_work(work, 1);
                    Feature::LargeValues.mark_active_if(self.features.has(Feature::LargeValues));
                }
                self.keys
                    .iter_mut()
                    .for_each(|it| it.watch(core, &operation, &mut self.disk.labels));
                Some(Effect::Disk(self.disk.start(core, operation)))
            }
            Output::AllowBackpressure { conn } => {
                self.tunnels.insert(conn);
                None
            }
            // Simulated clients are never idle that long.
            Output::Keepalive { .. } => None,
            // Nobody connects to a node before it has welcomed them.
            Output::ListenToNodes { .. } => None,
            Output::Fail(message) => Some(Effect::Fail(message)),
            Output::Stop => {
                self.cores[usize::from(core)].stopped = true;
                self.disk.reach.record();
                None
            }
        }
    }
}

/// Runs after a turn that has written to the log.
fn mark_active_features(core: Inspection<'_>) {
    let is_ordered =
        core.config().orders_writes && core.shard_count() > 1 && !core.roster().layout.is_spread();
    Feature::OrderedWrites.mark_active_if(is_ordered && core.commands() > 0);
    Feature::Eviction.mark_active_if(core.keys_gone().1 > 0);
    Feature::UserLimits.mark_active_if(core.delays_for_rate());
}

fn deliver(core: &mut Core, input: QueuedInput) {
    let address = SocketAddr::from(([127, 0, 0, 1], 1));
    if let QueuedInput::Failover = input {
        return core.order_failover(FailoverRequest::Begin { to: None, sync_ns_max: None });
    }
    if let QueuedInput::Members(request) = input {
        // The command may be refused; the simulator checks only its effects.
        let _ = core.order_members(request);
        return;
    }
    if let QueuedInput::Received(conn, bytes) = &input
        && let Some((mut buffer, _)) = core.lend_buffer(*conn)
    {
        buffer.extend_from_slice(bytes);
        return core.on_input(Input::Filled { conn: *conn, buffer, count: bytes.len() });
    }
    core.on_input(match &input {
        QueuedInput::Accepted(conn) => {
            Input::Accepted { conn: *conn, port: Port::Client, peer: address, local: address }
        }
        QueuedInput::AcceptedAt(conn, port) => {
            let local = SocketAddr::new(address.ip(), *port);
            Input::Accepted { conn: *conn, port: Port::Client, peer: address, local }
        }
        QueuedInput::Received(conn, bytes) => Input::Received { conn: *conn, bytes },
        QueuedInput::Ended(conn) => Input::ReceiveEnded { conn: *conn, error: None },
        QueuedInput::AcceptedPeer(conn, ip) => {
            let peer = SocketAddr::new(*ip, 1);
            Input::Accepted { conn: *conn, port: Port::Peer, peer, local: address }
        }
        QueuedInput::Connected(attempt, result) => {
            Input::Connected { attempt: *attempt, result: *result }
        }
        QueuedInput::Secured(conn, channel) => return core.on_secured(*conn, *channel),
        QueuedInput::SentPart(conn) => Input::SentPart { conn: *conn },
        QueuedInput::SendFailed(conn) => Input::SendFailed { conn: *conn, error: OsError(EPIPE) },
        QueuedInput::Load(percent) => {
            Input::Load(Load { working_percent: *percent, waiting_percent: 0 })
        }
        QueuedInput::Shutdown => Input::Shutdown,
        QueuedInput::Event(action) => return core.record_event(action),
        QueuedInput::Grow(request) => return core.order_growth(request),
        QueuedInput::Role(role) => return core.set_role(role),
        QueuedInput::Sent(..)
        | QueuedInput::Log(_)
        | QueuedInput::Failover
        | QueuedInput::Members(_) => {
            return core.on_input(match input {
                QueuedInput::Sent(conn, buffer) => Input::Sent { conn, buffer },
                QueuedInput::Log(done) => Input::Log(done),
                _ => unreachable!("matched above"),
            });
        }
    });
}
