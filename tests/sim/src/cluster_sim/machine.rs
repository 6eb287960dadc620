//! A simulated machine: its disk, its clock, and the node that runs on it.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use archive::seal::Seal;
use base::config::Config;
use base::config::cluster::Cluster;
use base::directory::identity::owed_ms;
use base::machine::io::ConnId;
use base::machine::known_peers::{InMemoryPeers, KnownPeers};
use base::placement::home_of;
use engine::hash::Hasher64;
use engine::rng::Rng;
use replication::group::{GroupStart, NodeId};
use replication::ids::Index;
use replication::link::channel::{Credential, Fingerprint};
use replication::link::hello::DirectoryId;
use replication::version::Version;

use super::configuration;
use super::plan::Plan;
use super::spoiling::CheckpointFaults;
use crate::features::Selection;
use crate::sim::disk::{Disk, small_capacity_bytes};
use crate::sim::hosts::Hosts;
use crate::sim::journal::Journal;
use crate::sim::node::{Known, Node, TurnClock};
use crate::sim::recovery::recover_disk;

/// Machine `n` has node `n + 1`, and listens for peers at this port plus `n`.
const PEER_PORT: u16 = 20_000;
/// Clock rates differ by at most 4.8 %; the lease tolerates 5 %.
const SLOWEST_PER_MILLE: u64 = 976;
const RATE_RANGE_PER_MILLE: u64 = 48;

pub enum State {
    Up(Box<Node>),
    Down(Box<Disk>),
}

/// An entry in a node's connection table.
#[derive(Default)]
struct Slot {
    generation: u32,
    wire: Option<u64>,
    core: u16,
}

pub struct Machine {
    features: Selection,
    /// The journal with which each start begins.
    journal: Journal,
    /// The size of a small disk.
    pub(super) capacity_bytes: Option<u64>,
    /// Presented to peers since the last boot, if links are encrypted.
    pub credential: Option<Credential>,
    encrypts: bool,
    /// While the node has a wrong key: each shard's last index on any node before the change.
    pub barred_behind: Option<Vec<Index>>,
    pub number: usize,
    pub config: Config,
    pub state: State,
    /// Boot count, used to discard events meant for an earlier process.
    pub start: u32,
    /// By core: when its next turn is.
    pub turns: Vec<Option<(u64, u64)>>,
    pub paused_until_ns: u64,
    /// The next turn of any core pauses this long after reading the clock.
    pub stops_in_turn_ns: u64,
    /// During that pause the core uses its processor, as in a long command.
    pub(super) is_next_pause_busy: bool,
    /// By core: a long turn in progress.
    /// The machines that this one has dialled.
    pub(super) dialled: std::collections::BTreeSet<usize>,
    pub(super) long_turns: BTreeMap<u16, super::long_turns::LongTurn>,
    /// By core: whether it is paused within a turn.
    pub in_turn: Vec<bool>,
    /// By shard: the boot count and index at which its digest was last compared.
    pub compared: Vec<(u32, u64)>,
    /// By shard: how often entries of it were voided.
    pub voids: Vec<u64>,
    /// By shard: the boot count and group version last seen.
    pub versions: Vec<(u32, Version)>,
    /// Cut incoming peer traffic once a hand-over begins.
    pub deaf_when_handing_over: bool,
    pub(super) changes: super::disconnects::Changes,
    /// The current process has received SIGTERM.
    pub told_to_stop: bool,
    /// Number of address changes.
    address_changes: u8,
    hosts: Hosts,
    /// The directory's small files: its ID, its boot count, and what it knows of peers.
    pub(super) metadata: Known,
    /// The real directory, while the node runs with an empty or stale one.
    original_directory: Option<(Box<Disk>, Known, u64)>,
    /// An earlier copy of the directory.
    stale_copy: Option<(Box<Disk>, Known, u64)>,
    /// The election timeout recorded in the directory, and whether this boot has waited it out.
    recorded_timeout_ms: u64,
    has_waited: bool,
    pub disk_slow_until_ns: u64,
    /// The node is wiped, and has a marker file outside its directory.
    pub has_marker_file: bool,
    pub disk_full_until_ns: u64,
    /// Disk operations stall until then.
    pub disk_stands_until_ns: u64,
    /// Shard rebuilds stall until then.
    pub memory_stands_until_ns: u64,
    /// The next disk operation to end fails.
    pub disk_fails: bool,
    /// Injected checkpoint I/O errors.
    pub spoiling: Option<CheckpointFaults>,
    /// By core and file: when an operation failed last, in this start.
    pub spoilt: BTreeMap<(u16, String), u64>,
    /// The disk has flipped bits. `is_lost` is set once that prevents a start.
    pub is_rotten: bool,
    /// The node learns of damaged files while it runs, and rewrites them.
    is_watched: bool,
    /// The node has reported that it has rewritten all of them, so no start may be refused.
    pub(super) is_repaired: bool,
    /// Its value files cannot be read, so its shards have no digest.
    pub(super) has_damaged_values: bool,
    /// Consecutive self-scheduled turns that did nothing.
    pub spins: usize,
    pub is_lost: bool,
    clock: TurnClock,
    rate_per_mille: u64,
    offset_ns: u64,
    /// How far its wall clock is ahead of its monotonic one.
    wall_ahead_ms: i64,
    /// The monotonic clock has jumped, so the node's timers are unreliable.
    pub has_leapt: bool,
    slots: Vec<Slot>,
}

impl Machine {
    /// `keeps_whole_log`: its log keeps everything, however many checkpoints there are.
    pub fn new(
        number: usize,
        plan: &Plan,
        keeps_whole_log: bool,
        hosts: &Hosts,
        rng: &mut Rng,
    ) -> Machine {
        let config = configuration::of_node(number, plan, keeps_whole_log, hosts, rng);
        let shards = usize::from(plan.shards);
        Machine {
            features: plan.features,
            journal: configuration::journal(number, plan),
            capacity_bytes: small_capacity_bytes(
                &config,
                plan.cores.into(),
                plan.seed,
                plan.features,
            ),
            credential: None,
            encrypts: configuration::authenticates(plan),
            barred_behind: None,
            number,
            config,
            state: State::Down(Box::default()),
            start: 0,
            turns: Vec::new(),
            paused_until_ns: 0,
            stops_in_turn_ns: 0,
            is_next_pause_busy: false,
            dialled: Default::default(),
            long_turns: BTreeMap::new(),
            in_turn: Vec::new(),
            compared: vec![(0, 0); shards],
            voids: vec![0; shards],
            versions: vec![(0, Version(1)); shards],
            deaf_when_handing_over: false,
            changes: Default::default(),
            told_to_stop: false,
            address_changes: 0,
            hosts: hosts.clone(),
            metadata: new_directory(rng),
            original_directory: None,
            stale_copy: None,
            recorded_timeout_ms: plan.election_timeout_ms,
            has_waited: false,
            disk_slow_until_ns: 0,
            has_marker_file: false,
            disk_full_until_ns: 0,
            disk_stands_until_ns: 0,
            memory_stands_until_ns: 0,
            disk_fails: false,
            spoiling: None,
            spoilt: BTreeMap::new(),
            is_rotten: false,
            is_watched: plan.watches_files,
            is_repaired: false,
            has_damaged_values: false,
            spins: 0,
            is_lost: false,
            clock: TurnClock::default(),
            rate_per_mille: SLOWEST_PER_MILLE + rng.below(RATE_RANGE_PER_MILLE),
            offset_ns: 1 + rng.below(1 << 40),
            wall_ahead_ms: 0,
            has_leapt: false,
            slots: Vec::new(),
        }
    }

    /// The data may have outgrown a small disk, so the operator adds space when the faults cease.
    pub(super) fn enlarge_disk(&mut self) {
        self.capacity_bytes = self.capacity_bytes.map(|bytes| 2 * bytes + (8 << 20));
    }

    /// Which machine listens at an address, or did.
    pub fn at(address: SocketAddr) -> usize {
        usize::from(address.port() - PEER_PORT)
    }

    pub fn node(&self) -> Option<&Node> {
        match &self.state {
            State::Up(node) => Some(node),
            State::Down(_) => None,
        }
    }

    pub(crate) fn node_mut(&mut self) -> Option<&mut Node> {
        match &mut self.state {
            State::Up(node) => Some(node),
            State::Down(_) => None,
        }
    }

    pub(crate) fn is_up(&self) -> bool {
        self.node().is_some()
    }

    pub(crate) fn local_ns(&self, true_ns: u64) -> u64 {
        true_ns * self.rate_per_mille / 1000 + self.offset_ns
    }

    pub(crate) fn wall_ms(&self, true_ns: u64) -> i64 {
        crate::sim::node::EPOCH_MS
            + self.wall_ahead_ms
            + (self.local_ns(true_ns) / 1_000_000) as i64
    }

    pub(crate) fn set_wall_clock(&mut self, ahead_ms: i64) {
        self.wall_ahead_ms = ahead_ms;
        if let Some(node) = self.node_mut() {
            node.wall_ahead_ms = ahead_ms;
        }
    }

    /// Returns the actual jump, clamped to keep the clock positive.
    pub(crate) fn leap_clock(&mut self, by_ns: i64) -> i64 {
        let before_ns = self.offset_ns;
        self.has_leapt = true;
        self.offset_ns = before_ns.saturating_add_signed(by_ns).max(1);
        self.offset_ns as i64 - before_ns as i64
    }

    /// Converts the machine's clock to simulation time.
    pub(crate) fn true_ns(&self, local_ns: u64) -> u64 {
        local_ns.saturating_sub(self.offset_ns) * 1000 / self.rate_per_mille + 1
    }

    /// Sets the time that the node reads within a turn.
    pub(crate) fn set_clock(&self, true_ns: u64) {
        self.clock.store(self.local_ns(true_ns), Ordering::Relaxed);
    }

    /// The delay owed before booting with this election timeout. Returned once per boot.
    pub(crate) fn waits_ns(&mut self, election_timeout_ms: u64) -> u64 {
        self.config.election_timeout_ms = election_timeout_ms;
        let owed_ms = owed_ms(self.recorded_timeout_ms, election_timeout_ms);
        if self.is_up() || owed_ms == 0 || std::mem::replace(&mut self.has_waited, true) {
            return 0;
        }
        owed_ms * 1_000_000 * 1000 / self.rate_per_mille + 1
    }

    /// Starts the node from what is on the disk, with some number of cores.
    /// Returns checkpoints that were found damaged.
    pub(crate) fn boot(&mut self, cores_max: u16, rng: &mut Rng) -> Result<Vec<String>, String> {
        let State::Down(disk) = &mut self.state else { return Ok(Vec::new()) };
        if cores_max > 1 {
            self.config.cores = 1 + rng.below(u64::from(cores_max)) as usize;
        }
        let mut disk = std::mem::take(&mut **disk);
        if let Some(plan) = self.metadata.split().filter(|plan| plan.is_decided) {
            let shards = plan.shards;
            disk = super::split::split_node(&mut self.config, disk, plan)?;
            self.metadata.note_split(None).map_err(|error| error.to_string())?;
            self.set_shards(shards);
        }
        disk.splits = self.metadata.split_history();
        disk.splits.last.iter().for_each(|it| self.set_shards(it.point.shards as u16));
        disk.journal = self.journal.clone();
        disk.is_watched = self.is_watched;
        self.metadata = Arc::new(self.metadata.begin(self.start));
        let encrypts = self.encrypts;
        // A key is lost and copied with its directory.
        let key = if self.barred_behind.is_some() { &b"other"[..] } else { &self.metadata.own().0 };
        self.credential = encrypts.then(|| Credential::Key(Fingerprint::of(key)));
        // The server looks for its seal before its cores start.
        let seal = Seal::fetch(&self.hosts.store().inner)?;
        let archive = &mut self.config.archive;
        archive.standby.sealed_archive = seal.map(|_| archive.location.clone());
        let started = Node::start_among_peers(
            &self.config,
            self.features,
            disk,
            rng,
            self.clock.clone(),
            self.metadata.clone(),
            self.credential,
        );
        let mut node = match started {
            Ok(node) => node,
            Err(refused) => {
                self.state = State::Down(Box::new(refused.disk));
                return Err(format!("node {}: {}", self.number + 1, refused.message));
            }
        };
        node.wall_ahead_ms = self.wall_ahead_ms;
        node.hosts = self.hosts.clone();
        let damaged = std::mem::take(&mut node.disk.damaged);
        if !damaged.is_empty() && !self.is_rotten {
            return Err(format!("node {}: damaged: {damaged:?}", self.number + 1));
        }
        self.state = State::Up(Box::new(node));
        self.start += 1;
        self.recorded_timeout_ms = self.config.election_timeout_ms;
        self.has_waited = false;
        self.slots.clear();
        self.turns = vec![None; self.config.cores];
        self.in_turn = vec![false; self.config.cores];
        Ok(damaged)
    }

    /// Kills the process. Unsynced data may be lost.
    pub fn stop(&mut self, rng: &mut Rng) {
        let State::Up(node) = &mut self.state else { return };
        let mut disk = std::mem::take(&mut node.disk);
        disk.cut_power(rng, None);
        self.state = State::Down(Box::new(disk));
        self.paused_until_ns = 0;
        self.stops_in_turn_ns = 0;
        self.is_next_pause_busy = false;
        self.long_turns.clear();
        self.deaf_when_handing_over = false;
        self.told_to_stop = false;
        self.disk_fails = false;
        self.spoilt.clear();
    }

    /// Each shard's last index after a power cut now, or `None` if recovery would fail. For a wiped
    /// node, reads the original directory.
    pub(crate) fn durable_entries(&self) -> Option<Vec<u64>> {
        let disk = match (&self.original_directory, &self.state) {
            (Some((disk, ..)), _) | (None, State::Down(disk)) => disk,
            (None, State::Up(node)) => &node.disk,
        };
        let hasher = Hasher64::new([1; 4]);
        let recovered = recover_disk(&self.config, &mut disk.durable(), hasher).ok()?;
        let last = |group: &GroupStart| {
            group.entries.last().map_or(group.base.index, |entry| entry.index.0)
        };
        Some(recovered.replayed.groups.iter().map(last).collect())
    }

    /// The directory of a node that is down is lost: it will start with an empty one.
    pub fn wipe(&mut self, rng: &mut Rng) {
        if let State::Down(disk) = &mut self.state {
            let metadata = std::mem::replace(&mut self.metadata, new_directory(rng));
            self.original_directory =
                Some((std::mem::take(disk), metadata, self.recorded_timeout_ms));
        }
    }

    /// Copies the directory, unless a copy of it exists. Returns whether it copied.
    pub(crate) fn keep_copy(&mut self) -> bool {
        let is_same_directory =
            |(_, metadata, _): &(_, Known, _)| metadata.own() == self.metadata.own();
        if let State::Up(node) = &self.state
            && !self.stale_copy.as_ref().is_some_and(is_same_directory)
        {
            let disk = Box::new(node.disk.durable());
            self.stale_copy =
                Some((disk, Arc::new(self.metadata.copied()), self.recorded_timeout_ms));
            return true;
        }
        false
    }

    pub(crate) fn has_copy(&self) -> bool {
        self.stale_copy.is_some()
    }

    /// Whether `other` has seen a boot of this node that is newer than the copy.
    pub(crate) fn has_started_since_copy(&self, other: &Machine) -> bool {
        let seen = other.metadata.known_start(self.number as u64 + 1);
        let is_later = |metadata: &Known| {
            metadata.own() == self.metadata.own() && seen.count > metadata.start().count
        };
        self.stale_copy.as_ref().is_some_and(|(_, metadata, _)| is_later(metadata))
    }

    /// Swaps the copy in for a stopped node. The copy may have booted before without reaching a
    /// peer.
    pub(crate) fn put_back_copy(&mut self) {
        let mut rng = Rng::new(u64::from(self.start) ^ 0x0C09_1E50);
        if let (State::Down(disk), Some((copy, metadata, timeout_ms))) =
            (&mut self.state, self.stale_copy.take())
        {
            let nonces = (0..rng.below(4)).map(|_| rng.next_u64() as u32);
            let metadata = nonces.fold(metadata, |metadata, nonce| Arc::new(metadata.begin(nonce)));
            let original =
                (std::mem::replace(disk, copy), std::mem::replace(&mut self.metadata, metadata));
            self.original_directory = Some((original.0, original.1, self.recorded_timeout_ms));
            self.recorded_timeout_ms = timeout_ms;
        }
    }

    /// Adopts the cluster recorded in a standalone server's directory. Returns true the first time.
    pub(crate) fn note_growth(&mut self) -> bool {
        let founding = self.metadata.founding().filter(|_| self.config.cluster.is_none());
        let Some(founding) = founding else { return false };
        self.config.cluster = Some(Cluster::grown(0x51, NodeId(1), founding));
        true
    }

    pub fn directory(&self) -> DirectoryId {
        self.metadata.own()
    }

    /// Gives a new machine the name of the machine `namesake`.
    pub(crate) fn join_as(&mut self, namesake: usize) {
        let name = format!("m{namesake}");
        self.metadata = Arc::new(InMemoryPeers::new(self.directory().with_name(&name)));
        self.config.discovery.healing.node_name = name;
    }

    /// The peer address.
    pub fn address(&self) -> SocketAddr {
        address_of(self.number as u64 + 1, self.address_changes)
    }

    /// Changes the address. The host name resolves to the new one at once.
    pub(crate) fn move_on(&mut self) {
        self.address_changes += 1;
        self.hosts.set(name_of(self.address()), self.address());
    }

    pub(crate) fn has_moved(&self) -> bool {
        self.address_changes > 0
    }

    pub(crate) fn has_met(&self, machine: usize) -> bool {
        self.metadata.known(machine as u64 + 1).is_some()
    }

    pub(crate) fn is_wiped(&self) -> bool {
        self.original_directory.is_some()
    }

    /// Restores a stopped node's original directory.
    pub fn restore(&mut self) {
        self.has_marker_file = false;
        self.barred_behind = None;
        if let Some((disk, metadata, timeout_ms)) = self.original_directory.take() {
            self.state = State::Down(disk);
            self.metadata = metadata;
            self.recorded_timeout_ms = timeout_ms;
            self.has_waited = false;
        }
    }

    pub(crate) fn set_shards(&mut self, shards: u16) {
        let shards = usize::from(shards);
        self.config.shards = Some(shards);
        self.compared = vec![(0, 0); shards];
        self.voids = vec![0; shards];
        self.versions = vec![(0, Version(1)); shards];
    }

    pub fn shards(&self) -> u16 {
        self.config.shards.unwrap_or(1) as u16
    }

    pub fn cores(&self) -> u16 {
        self.config.cores as u16
    }

    /// 0 while the node is down.
    pub(crate) fn running_cores(&self) -> u16 {
        self.node().map_or(0, Node::cores)
    }

    /// The core that owns a shard.
    pub(crate) fn home_of(&self, shard: u16) -> u16 {
        let node = self.node().filter(|node| node.core(0).see().config().follows_load());
        node.and_then(|node| node.owner_of(shard)).unwrap_or_else(|| {
            home_of(usize::from(shard), self.config.shards.unwrap_or(1), self.config.cores)
        })
    }

    /// Allocates a connection ID in the lowest free slot.
    pub(crate) fn take_slot(&mut self, core: u16) -> ConnId {
        let free = self.slots.iter().position(|slot| slot.wire.is_none());
        let index = free.unwrap_or_else(|| {
            self.slots.push(Slot::default());
            self.slots.len() - 1
        });
        let slot = &mut self.slots[index];
        slot.generation += 1;
        slot.wire = Some(0);
        slot.core = core;
        ConnId { index: index as u32, generation: slot.generation }
    }

    pub(crate) fn core_of(&self, conn: ConnId) -> u16 {
        self.slots.get(conn.index as usize).map_or(0, |slot| slot.core)
    }

    pub(crate) fn set_wire(&mut self, conn: ConnId, wire: u64) {
        self.slots[conn.index as usize].wire = Some(wire);
    }

    pub(crate) fn wire_of(&self, conn: ConnId) -> Option<u64> {
        let slot = self.slots.get(conn.index as usize)?;
        slot.wire.filter(|_| slot.generation == conn.generation)
    }

    /// The sockets that the node has open.
    #[cfg(test)]
    pub(super) fn open_sockets(&self) -> usize {
        self.slots.iter().filter(|slot| slot.wire.is_some()).count()
    }

    pub(crate) fn free_slot(&mut self, conn: ConnId) {
        self.slots[conn.index as usize].wire = None;
    }
}

pub(super) fn address_of(node: u64, moves: u8) -> SocketAddr {
    SocketAddr::from(([10, moves, 0, node as u8], PEER_PORT + node as u16 - 1))
}

/// The host name and port for an address.
pub(super) fn name_of(address: SocketAddr) -> String {
    format!("node-{}.example:{}", address.port() - PEER_PORT + 1, address.port())
}

fn new_directory(rng: &mut Rng) -> Known {
    let half = [rng.next_u64().to_le_bytes(), rng.next_u64().to_le_bytes()];
    Arc::new(InMemoryPeers::new(DirectoryId(std::array::from_fn(|at| half[at / 8][at % 8]))))
}
