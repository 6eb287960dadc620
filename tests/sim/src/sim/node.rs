//! A simulated node: its cores, their message queues and its disk. The caller schedules events.

use std::collections::VecDeque;
use std::io;
use std::net::{IpAddr, SocketAddr};
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use engine::defrag::Defrag;
use engine::hash::Hasher64;
use engine::rng::Rng;
use replication::link::channel::{Channel, Credential};
use replication::link::hello::DirectoryId;
use replication::link::proof::Key;
use replication::log::LogIdentity;
use server::config::Config;
use server::core::Core;
use server::machine::founding::{GrowthOrder, Prepared};
use server::machine::host::Host;
use server::machine::io::{ConnId, Input, Machine, Now, OsError, Output, Port};
use server::machine::keyring::Keyring;
use server::machine::known_peers::{KnownPeers, Remembered};
use server::mesh::lead::FailoverOrder;
use server::mesh::members::MembersOrder;
use server::mesh::message::Message;
use server::startup::starts::deal_out;
use server::storage::checkpoints::CheckpointDirectory;
use server::storage::orders::{LogDone, StorageOperation};

use super::disk::{Available, Disk, Reach, UnderWay};
use super::encryption::Keys;
use super::hosts::Hosts;
use super::recovery::{identity_of, rebuild, recover_disk};

pub const IDENTITY: LogIdentity = LogIdentity { cluster: 0x51, node: 1, core: 0 };

/// The monotonic clock as a core sees it in the middle of a turn, set by the world: zero where no
/// time passes within a turn.
pub type TurnClock = Arc<AtomicU64>;

/// The peers recorded in a node's directory.
pub type Known = Arc<Remembered>;

/// The simulated `Host`. It has no files except the logs.
struct Still {
    clock: TurnClock,
    known: Known,
    available: Available,
    reach: Reach,
    credential: Option<Credential>,
}

impl Host for Still {
    fn monotonic_ns(&self) -> u64 {
        self.clock.load(Ordering::Relaxed)
    }

    fn thread_cpu_ns(&self) -> u64 {
        0
    }

    fn sleep_ns(&self, _ns: u64) {}

    fn acquaintances(&self) -> Arc<dyn KnownPeers> {
        self.known.clone()
    }

    fn available_bytes(&self, _directory: &Path) -> io::Result<u64> {
        Ok(self.available.load(Ordering::Relaxed))
    }

    fn file_number(&self, _path: &Path) -> io::Result<Option<u64>> {
        Ok(Some(0))
    }

    fn note_reach(&self, _directory: &Path, core: u16, record: u64) -> io::Result<()> {
        self.reach.note(core, record);
        Ok(())
    }

    fn note_removed(&self, _: bool) {}

    fn keyring(&self) -> Option<&Keyring> {
        Some(harness::issuer::keyring())
    }

    fn link_credential(&self) -> Result<Option<Credential>, String> {
        Ok(self.credential)
    }

    fn fill_secret(&self, _bytes: &mut [u8]) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn read_text(&self, _path: &Path) -> io::Result<String> {
        Err(io::ErrorKind::Unsupported.into())
    }

    fn replace_text(&self, _path: &Path, _text: &str) -> io::Result<()> {
        Err(io::ErrorKind::Unsupported.into())
    }
}

pub const ECONNREFUSED: i32 = 111;
const EPIPE: i32 = 32;

/// The wall clock at the start of time.
pub const EPOCH_MS: i64 = 1_700_000_000_000;

/// An input queued for a core's next turn.
pub enum Waiting {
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
    /// A connect reached an older binary, which rejects TLS.
    ConnectedToOlder(u64, ConnId),
    Log(LogDone),
    Shutdown,
    Failover,
    Role(archive::standby::role::Role),
    /// For the event history.
    Event(String),
    /// An operator's membership command to the leader.
    Members(MembersOrder),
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

struct Seat {
    core: Core,
    mesh: VecDeque<(u16, Message)>,
    waiting: VecDeque<Waiting>,
    stopped: bool,
    /// Moves a few allocations between any two turns, and the shard that it is at.
    defrag: (Defrag, usize),
}

/// A start was refused; the disk is as it was.
pub struct NoStart {
    pub disk: Disk,
    pub message: String,
}

pub struct Node {
    seats: Vec<Seat>,
    keys: Option<Keys>,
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
    pub fn start(config: &Config, disk: Disk, rng: &mut Rng) -> Result<Node, Box<NoStart>> {
        let known = Arc::new(Remembered::new(DirectoryId([1; 16])));
        Node::start_with(config, disk, rng, (TurnClock::default(), known, None), false)
    }

    /// Starts a cluster node, whose clock can advance within a turn.
    pub fn start_among_peers(
        config: &Config,
        disk: Disk,
        rng: &mut Rng,
        clock: TurnClock,
        known: Known,
        credential: Option<Credential>,
    ) -> Result<Node, Box<NoStart>> {
        Node::start_with(config, disk, rng, (clock, known, credential), true)
    }

    fn start_with(
        config: &Config,
        mut disk: Disk,
        rng: &mut Rng,
        world: (TurnClock, Known, Option<Credential>),
        has_peers: bool,
    ) -> Result<Node, Box<NoStart>> {
        match Node::recover(config, &mut disk, rng, world) {
            Ok((seats, keys)) => {
                let (mesh_waiting, wall_ahead_ms, hosts) = (0, 0, Hosts::default());
                Ok(Node { seats, keys, disk, mesh_waiting, wall_ahead_ms, hosts, has_peers })
            }
            Err(message) => Err(Box::new(NoStart { disk, message })),
        }
    }

    fn recover(
        config: &Config,
        disk: &mut Disk,
        rng: &mut Rng,
        (clock, known, credential): (TurnClock, Known, Option<Credential>),
    ) -> Result<(Vec<Seat>, Option<Keys>), String> {
        let hasher = Hasher64::new(std::array::from_fn(|_| rng.next_u64()));
        let recovered = recover_disk(config, disk, hasher)?;
        let (identity, seed, mut config) =
            (identity_of(config).log(0), rng.next_u64(), config.clone());
        // Manually stepped tests give every start the same generator.
        let keys = Keys::begin(&config, identity, seed ^ disk.labels.len() as u64);
        keys.iter().for_each(|keys| config.encryption.keyring = keys.running.clone());
        let host = || -> Box<dyn Host> {
            let (clock, known) = (clock.clone(), known.clone());
            let (available, reach) = (disk.available.clone(), disk.reach.clone());
            Box::new(Still { clock, known, available, reach, credential })
        };
        let starts = deal_out(&config, recovered, Some(identity), seed, host);
        let seat = |core| Seat {
            core,
            mesh: VecDeque::new(),
            waiting: VecDeque::new(),
            stopped: false,
            defrag: (Defrag::new(|_, _| true), 0),
        };
        Ok((starts.into_iter().map(|start| seat(Core::new(start))).collect(), keys))
    }

    pub fn core(&self, core: u16) -> &Core {
        &self.seats[usize::from(core)].core
    }

    pub fn cores(&self) -> u16 {
        self.seats.len() as u16
    }

    /// Whether every core has stopped gracefully.
    pub fn has_stopped(&self) -> bool {
        self.seats.iter().all(|seat| seat.stopped)
    }

    pub fn add(&mut self, core: u16, input: Waiting) {
        self.seats[usize::from(core)].waiting.push_back(input);
    }

    /// Completes a disk operation successfully.
    pub fn finish_disk(&mut self, core: u16, operation: u64) {
        let ended = self.disk.finish(core, operation);
        let done = log_done(&mut self.disk, &self.hosts, ended, Ok(()));
        self.add(core, Waiting::Log(done));
    }

    /// Ends a disk operation of a core with an error.
    pub fn fail_disk(&mut self, core: u16, operation: u64, errno: i32, rng: &mut Rng) {
        let ended = self.disk.fail(core, operation, rng);
        let done = log_done(&mut self.disk, &self.hosts, ended, Err(OsError(errno)));
        self.add(core, Waiting::Log(done));
    }

    /// Runs a turn with all queued input, inter-core messages first, as the runtime does. A stopped
    /// core still serves the cores that are running.
    pub fn turn(&mut self, core: u16, now_ns: u64) -> Vec<Effect> {
        let cores = self.seats.len();
        let seat = &mut self.seats[usize::from(core)];
        let since_ms = (now_ns / 1_000_000) as i64 + self.wall_ahead_ms;
        let unix_us = (EPOCH_MS + self.wall_ahead_ms) * 1000 + (now_ns / 1000) as i64;
        let now = Now { unix_ms: EPOCH_MS + since_ms, unix_us, mono_ns: now_ns };
        seat.core.begin_turn(now, &vec![self.mesh_waiting; cores]);
        for input in &seat.waiting {
            if let Waiting::Ended(conn) = input {
                seat.core.on_end_ahead(*conn);
            }
        }
        for (from, message) in seat.mesh.drain(..) {
            seat.core.on_input(Input::Mesh { from, message });
        }
        let own = |input: &Waiting| matches!(input, Waiting::Log(_) | Waiting::Sent(..));
        let (own, clients): (Vec<_>, Vec<_>) = seat.waiting.drain(..).partition(own);
        for input in own.into_iter().chain(clients) {
            deliver(&mut seat.core, input);
        }
        let mut outputs = Vec::new();
        let wake = seat.core.end_turn(&mut outputs);
        let (defrag, shard) = &mut seat.defrag;
        *shard += usize::from(seat.core.relocate(defrag, *shard, 3));
        let goes_on = !outputs.iter().any(|output| matches!(output, Output::Fail(_)));
        let forgotten = seat.core.see().forgotten_changes().filter(|_| goes_on);
        assert!(forgotten.is_none(), "what changed in shard {forgotten:?} is in no entry");
        let mut effects: Vec<Effect> =
            outputs.into_iter().filter_map(|output| self.carry_out(core, output)).collect();
        effects.extend(wake.map(Effect::Wake));
        effects
    }

    fn carry_out(
        &mut self,
        core: u16,
        output: Output<Message, StorageOperation>,
    ) -> Option<Effect> {
        match output {
            Output::Send { conn, bytes, await_sent: _ } => Some(Effect::Send { conn, bytes }),
            Output::SendSpliced { conn, bytes, await_sent: _ } => {
                Some(Effect::Send { conn, bytes: bytes.to_vec() })
            }
            Output::Close { conn } => Some(Effect::Close(conn)),
            Output::EndSend { conn } => Some(Effect::EndSend(conn)),
            Output::PauseReceive { conn } => Some(Effect::Pause(conn)),
            Output::ResumeReceive { conn } => Some(Effect::Resume(conn)),
            Output::Connect { attempt, address } if self.has_peers => {
                Some(Effect::Connect { attempt, address })
            }
            // A standalone node has no peers to connect to or accept.
            Output::Connect { attempt, .. } => {
                self.add(core, Waiting::Connected(attempt, Err(OsError(ECONNREFUSED))));
                Some(Effect::Mesh(core))
            }
            Output::HandOver { conn, to, bytes } => Some(Effect::HandOver { conn, to, bytes }),
            Output::Mesh { to, message } => {
                self.seats[usize::from(to)].mesh.push_back((core, message));
                Some(Effect::Mesh(to))
            }
            Output::Log(operation) => {
                self.keys
                    .iter_mut()
                    .for_each(|it| it.watch(core, &operation, &mut self.disk.labels));
                Some(Effect::Disk(self.disk.start(core, operation)))
            }
            // Simulated clients are never idle that long.
            Output::Keepalive { .. } => None,
            // Nobody connects to a node before it has welcomed them.
            Output::ListenToNodes { .. } => None,
            Output::Fail(message) => Some(Effect::Fail(message)),
            Output::Stop => {
                self.seats[usize::from(core)].stopped = true;
                None
            }
        }
    }
}

fn log_done(
    disk: &mut Disk,
    hosts: &Hosts,
    ended: UnderWay,
    result: Result<(), OsError>,
) -> LogDone {
    match ended {
        UnderWay::Archive(mut step) => {
            step.run(hosts.store(), disk);
            LogDone::Archived(step)
        }
        UnderWay::Standby(step) => {
            let mut step = step.into_inner().expect("nobody locks it");
            step.output = step.follower.step(Ok(&*hosts.source), &step.input);
            LogDone::Followed(step)
        }
        UnderWay::Large(work) => {
            let mut work = work.into_inner().expect("nobody locks it");
            work.run();
            LogDone::RanLarge(work)
        }
        UnderWay::LookUp(order) => hosts.look_up(&order),
        UnderWay::PrepareGrowth(preparation) => {
            let ip = preparation.order.advertise.and_then(|ip| ip.parse().ok());
            let address =
                ip.zip(preparation.listen).map(|(ip, (_, port))| SocketAddr::new(ip, port));
            LogDone::GrowthPrepared(Box::new(Ok(Prepared { key: Key([7; 32]), address })))
        }
        UnderWay::Write { id, buffer, .. } => LogDone::Written { id, buffer, result },
        UnderWay::Prepare { number, .. } => LogDone::SegmentReady { number, result },
        UnderWay::Remove { number } => LogDone::SegmentRemoved { number, result },
        UnderWay::Checkpoint(_) => LogDone::Checkpoint { result },
        UnderWay::ReadPiece(order) => {
            let piece = result.map_err(|error| format!("{error:?}"));
            let piece = piece.and_then(|()| disk.files.piece(&order));
            LogDone::Piece { order, piece }
        }
        UnderWay::Verify(order) => {
            let result = result.map_err(|error| format!("{error:?}"));
            let file = result.and_then(|()| disk.files.open(&order.file_name()));
            let result = file.and_then(|file| order.verify(file).map_err(|e| e.to_string()));
            LogDone::Verified { order, result }
        }
        UnderWay::ReadLog(order) => {
            let bytes = result.map_err(|error| format!("{error:?}"));
            let bytes = bytes.and_then(|()| disk.log_piece(&order));
            LogDone::LogPiece { order, bytes }
        }
        UnderWay::Rebuild(order) => {
            let result = result.map_err(|error| format!("{error:?}"));
            let result = result.and_then(|()| rebuild(disk, &order));
            let through = order.through;
            LogDone::Rebuilt { shard: order.shard.0, through, result }
        }
    }
}

fn deliver(core: &mut Core, input: Waiting) {
    let address = SocketAddr::from(([127, 0, 0, 1], 1));
    if let Waiting::Failover = input {
        return core.order_failover(FailoverOrder::Begin { to: None, sync_ns_max: None });
    }
    if let Waiting::Members(order) = input {
        // The order may be refused; the simulator checks only its effects.
        let _ = core.order_members(order);
        return;
    }
    if let Waiting::Received(conn, bytes) = &input
        && let Some((mut buffer, _)) = core.lend_buffer(*conn)
    {
        buffer.extend_from_slice(bytes);
        return core.on_input(Input::Filled { conn: *conn, buffer, count: bytes.len() });
    }
    core.on_input(match &input {
        Waiting::Accepted(conn) => {
            Input::Accepted { conn: *conn, port: Port::Client, peer: address, local: address }
        }
        Waiting::AcceptedAt(conn, port) => {
            let local = SocketAddr::new(address.ip(), *port);
            Input::Accepted { conn: *conn, port: Port::Client, peer: address, local }
        }
        Waiting::Received(conn, bytes) => Input::Received { conn: *conn, bytes },
        Waiting::Ended(conn) => Input::ReceiveEnded { conn: *conn, error: None },
        Waiting::AcceptedPeer(conn, ip) => {
            let peer = SocketAddr::new(*ip, 1);
            Input::Accepted { conn: *conn, port: Port::Peer, peer, local: address }
        }
        Waiting::Connected(attempt, result) => {
            Input::Connected { attempt: *attempt, result: *result }
        }
        Waiting::Secured(conn, channel) => return core.on_secured(*conn, *channel),
        Waiting::ConnectedToOlder(attempt, conn) => {
            core.on_input(Input::Connected { attempt: *attempt, result: Ok(*conn) });
            if !core.stays_plain(*conn) {
                core.on_input(Input::ReceiveEnded { conn: *conn, error: None });
            }
            return;
        }
        Waiting::SentPart(conn) => Input::SentPart { conn: *conn },
        Waiting::SendFailed(conn) => Input::SendFailed { conn: *conn, error: OsError(EPIPE) },
        Waiting::Shutdown => Input::Shutdown,
        Waiting::Event(action) => return core.note_event(action),
        Waiting::Grow(order) => return core.order_growth(order),
        Waiting::Role(role) => return core.order_role(role),
        Waiting::Sent(..) | Waiting::Log(_) | Waiting::Failover | Waiting::Members(_) => {
            return core.on_input(match input {
                Waiting::Sent(conn, buffer) => Input::Sent { conn, buffer },
                Waiting::Log(done) => Input::Log(done),
                _ => unreachable!("matched above"),
            });
        }
    });
}
