//! A core: one thread's state and its turn (event loop pass). It has no I/O, clock or randomness.
//!
//! Each part (field of [`Core`]) owns its state and takes lower parts as arguments, never `Core`.
//! This module has the logic that spans parts. Command processing is in `dispatch`.
//!
//! - [`turn`]: inputs, cross-core messages, and the stages that end a turn. `wake`: the next one.
//! - `light`: messages for which a sleeping core need not be woken.
//! - [`storage`]: entries, checkpoints, expiry.
//! - [`system`]: users and libraries. `settings`: CONFIG SET, and cluster settings.
//! - `spread`: a leader for each shard. `notices`: notifies clients that such a leader has moved.
//! - `split`: more shards, while the node serves. `reassignment`: more or fewer active cores.
//! - `growth`: a standalone server becomes a cluster node. [`view`]: inspection for simulators.

pub(crate) mod growth;
mod light;
pub(crate) mod loading;
mod notices;
mod reassignment;
pub(crate) mod settings;
mod split;
pub(crate) mod spread;
pub mod storage;
pub mod system;
pub mod turn;
pub mod view;
mod wake;

use base::config::Config;
use base::directory::catalogue::Files;
use base::machine::founding::GrowthOrder;
use base::machine::host::Host;
use engine::hash::Hasher64;
use engine::keyspace::{Shard, Shards};
use engine::system::Records;
use replication::group::{GroupStart, NodeId};
use replication::ids::{Incarnation, Index, ShardId};
use replication::log::{LogIdentity, LogWriter};
use replication::release::ReleaseTracker;
use replication::version::Version;
use view::Inspection;

use crate::admin::key_sizes::SizeCensus;
use crate::checkpoint::Checkpoints;
use crate::clients::Clients;
use crate::clients::waiting_room::WaitingRoom;
use crate::context::Context;
use crate::eviction::Memory;
use crate::eviction::account::MemoryAccount;
use crate::failover::deposition::state::Deposition;
use crate::fan_outs::FanOuts;
use crate::links::Links;
use crate::links::identity::LocalIdentity;
use crate::long_jobs::LongJobs;
use crate::mesh::lead::FailoverRequest;
use crate::mesh::members::MembershipChange;
use crate::mesh::routing::fan_out::Requester;
use crate::pubsub::Pubsub;
use crate::replica::Replication;
use crate::replica::replicas::Replicas;
use crate::routes::client_move::state::ClientMoves;
use crate::routes::cold::state::ColdValues;
use crate::routes::delegation::state::Delegations;
use crate::routes::follower_read::state::ReadPoints;
use crate::routes::scatter::state::Scatters;
use crate::routes::search::state::Searches;
use crate::routes::trip::state::Trips;
use crate::routes::tunnel::state::Tunnels;
use crate::script::Scripts;
use crate::standby::Standby;
use crate::store::Store;
use crate::store::transaction::Transactions;

/// One pinned thread's share of the server. Lives on its core from start to end.
pub struct Core {
    pub(crate) context: Context,
    pub(crate) store: Store,
    pub(crate) memory: Memory,
    pub(crate) checkpoints: Checkpoints,
    pub(crate) replication: Replication,
    pub(crate) clients: Clients,
    pub(crate) waiting: WaitingRoom,
    pub(crate) pubsub: Pubsub,
    /// Client connections proxied to the leader.
    pub(crate) tunnels: Tunnels,
    /// Operations that borrow shards from other cores.
    pub(crate) trips: Trips,
    /// Multi-key commands that are split by key and sent to the owning cores.
    pub(crate) scatters: Scatters,
    pub(crate) delegations: Delegations,
    pub(crate) client_moves: ClientMoves,
    pub(crate) read_points: ReadPoints,
    pub(crate) scripts: Scripts,
    pub(crate) jobs: LongJobs,
    pub(crate) searches: Searches,
    pub(crate) cold: ColdValues,
    pub(crate) standby: Standby,
    /// Requests to all cores that await responses.
    pub(crate) fan_outs: FanOuts,
    pub(crate) size_census: SizeCensus,
    pub(crate) deposition: Option<Box<Deposition>>,
    reassignment: reassignment::state::Reassignment,
}

/// What a core starts with, after recovery.
pub struct CoreStart {
    pub id: u16,
    pub config: Config,
    pub shard_count: usize,
    pub shards: Vec<Box<Shard>>,
    pub system: Records,
    pub hasher: Hasher64,
    pub log: Option<LogWriter>,
    /// Identify this node and process start in transaction IDs.
    pub node: LogIdentity,
    pub incarnation: Incarnation,
    /// Checkpoint files by shard.
    pub checkpoints: Vec<Files>,
    /// The recovered Raft state of each shard; empty on a standalone server.
    pub groups: Vec<(u16, GroupStart)>,
    /// Bytes of each shard's entries after its last checkpoint; empty for none.
    pub logged_bytes: Vec<u64>,
    pub seed: u64,
    pub host: Box<dyn Host>,
}

impl Core {
    /// Lets a test of the runtime send messages to other nodes.
    pub fn links_mut(&mut self) -> &mut Links {
        &mut self.replication.links
    }

    /// Lets the simulator vote without a survey, which would hide some losses of entries.
    pub fn trust_disk(&mut self) {
        self.replication.replicas.end_surveys();
    }

    pub fn new(mut start: CoreStart) -> Core {
        let (cores, shard_count) = (start.config.cores, start.shard_count);
        let (release, standby) = (build_release_points(&start), Standby::new(&start.config));
        let transactions =
            Transactions::new(start.id, start.node.node, start.incarnation, shard_count);
        Core {
            replication: Replication::new(
                build_replicas(&mut start),
                build_links(&start),
                shard_count,
            ),
            checkpoints: build_checkpoints(&mut start),
            memory: Memory::new(MemoryAccount::new(
                shard_count,
                cores,
                start.config.maxmemory_bytes,
            )),
            store: Store::new(
                build_shards(shard_count, start.hasher, start.shards),
                start.log,
                transactions,
                release,
            ),
            clients: Clients::new(&*start.host),
            context: Context::new(
                start.id,
                start.node,
                start.config,
                shard_count,
                start.seed,
                start.host,
            ),
            waiting: WaitingRoom::new(shard_count),
            pubsub: Pubsub::new(cores),
            tunnels: Tunnels::default(),
            trips: Trips::default(),
            scatters: Scatters::default(),
            delegations: Delegations::default(),
            client_moves: ClientMoves::default(),
            read_points: ReadPoints::default(),
            scripts: Scripts::default(),
            jobs: LongJobs::default(),
            searches: Default::default(),
            cold: ColdValues::new(),
            standby,
            fan_outs: FanOuts::default(),
            size_census: SizeCensus::default(),
            deposition: None,
            reassignment: Default::default(),
        }
        .initialize(start.system)
    }

    /// As FAILOVER, without a client.
    pub fn order_failover(&mut self, request: FailoverRequest) {
        self.replication.obey_failover(&mut self.context, request);
    }

    /// As NODES with a change, without a client.
    pub fn order_members(&mut self, request: MembershipChange) -> Result<NodeId, String> {
        self.replication.obey_members(&self.context, &mut self.store, request)
    }

    /// As NODES GROW, without a client.
    pub fn order_growth(&mut self, request: &GrowthOrder) {
        let requester = Requester { core: self.context.id, ticket: self.context.next_ticket() };
        self.replication.growth.start_growth(&mut self.context, request, requester);
    }

    /// Asks for commit notices from the start. For simulations.
    pub fn assume_readers(&mut self) {
        self.context.has_readers = true;
    }

    /// Orders neither a connection's writes nor its reads at a follower. For simulations.
    pub fn disable_ordering(&mut self) {
        self.context.is_ordering_disabled = true;
        self.context.has_blocking_clients = true;
    }

    /// Adds a flush event to the cluster's event history, for simulations.
    pub fn record_event(&mut self, action: &str) {
        self.replication.events.record(
            &mut self.context,
            crate::mesh::events::EventKind::Flush,
            action,
        );
    }

    /// A step of defragmentation outside its schedule, for simulations.
    pub fn defrag_step(
        &mut self,
        defrag: &mut engine::defrag::Defrag,
        shard: usize,
        budget: usize,
    ) -> bool {
        self.store
            .shards
            .get_mut(shard % self.context.shard_count())
            .is_none_or(|shard_data| defrag.step(shard_data, budget))
    }

    /// A read-only view of this core, mainly for simulators.
    pub fn see(&self) -> Inspection<'_> {
        Inspection(self)
    }
}

fn build_shards(shard_count: usize, hasher: Hasher64, local_shards: Vec<Box<Shard>>) -> Shards {
    let mut shards = Shards::new(shard_count, hasher);
    for shard in local_shards {
        shards.put(shard);
    }
    shards
}

fn build_links(start: &CoreStart) -> Links {
    let identity = LocalIdentity {
        cluster: start.node.cluster.to_le_bytes(),
        keys: start.config.cluster.as_ref().and_then(|cluster| cluster.keys),
        node: NodeId(start.node.node),
        core: start.id,
        cores: start.config.cores as u16,
        shard_count: start.shard_count,
        epoch: start.config.cluster.as_ref().map_or(0, |cluster| cluster.epoch),
        election_timeout_ms: start.config.election_timeout_ms as u16,
        founded: start.config.cluster.as_ref().map_or(Version(1), |cluster| cluster.founded),
        applied: start.config.applied,
        encrypts: start.config.has_port_for_nodes() && start.host.link_credential() != Ok(None),
    };
    // The inverted seed keeps these random numbers apart from those of commands.
    let known_peers = start.host.acquaintances();
    let mut links = Links::new(identity, known_peers, start.incarnation, !start.seed);
    let listed_port = start.config.cluster.as_ref().and_then(|cluster| cluster.own_port());
    let told_port = start.config.is_peer_port_given.then_some(start.config.peer_port);
    links.peer_port = told_port.or(listed_port).unwrap_or(0);
    links
}

/// The initial checkpoint state, with the log volume that counts towards the next checkpoints.
fn build_checkpoints(start: &mut CoreStart) -> Checkpoints {
    let files = std::mem::take(&mut start.checkpoints);
    let logged = std::mem::take(&mut start.logged_bytes);
    let existing_log_bytes = start.log.as_ref().map_or(0, LogWriter::segments_bytes);
    Checkpoints::new(start.config.cores, start.incarnation, files, logged, existing_log_bytes)
}

fn build_replicas(start: &mut CoreStart) -> Replicas {
    if start.config.cluster.is_none() {
        return Replicas::default();
    }
    let (node, groups) = (NodeId(start.node.node), std::mem::take(&mut start.groups));
    let counts = (start.shard_count, start.config.cores);
    // Recovery has validated these inputs.
    Replicas::new(node, counts, groups, start.config.group_tick_ns(), start.seed)
        .expect("the recovered Raft state is valid")
        .with_surveys()
}

/// Treats all recovered entries as released: final, so replies may show them.
fn build_release_points(start: &CoreStart) -> ReleaseTracker {
    let mut release = ReleaseTracker::new(start.shard_count);
    for shard in &start.shards {
        release.resume(ShardId(shard.id()), Index(shard.released()));
    }
    if !start.groups.is_empty() {
        release.limit_early(base::limits::GROUP_EARLY_REPORTS_MAX);
    }
    for (shard, group) in &start.groups {
        release.resume_ended(ShardId(*shard), group.base.ended);
    }
    release
}
