//! The cores of an empty node, with default settings and a host without files.

use std::net::SocketAddr;
use std::sync::Arc;

use base::config::cluster::Cluster;
use base::config::{Config, Durability};
use base::machine::doubles::FakeHost;
use base::machine::host::Host;
use base::machine::known_peers::InMemoryPeers;
use base::machine::node::Node;
use engine::hash::Hasher64;
use replication::group::restart::Restart;
use replication::group::{NodeId, SnapshotMeta};
use replication::link::hello::DirectoryId;
use replication::log::LogIdentity;
use replication::log::device::Device;
use replication::log::journal::JournalHeader;
use replication::log::limits::JOURNAL_BYTES;
use server::startup::starts::deal_out;
use server_core::core::Core;
use storage::recovery::Recovered;
use storage::replay::{Replayed, empty_shards};

use crate::clock;
use crate::options::{Mode, Options};

pub(crate) const CLUSTER_NODES: usize = 3;
const CLUSTER_ID: u128 = 1;
const FIRST_PORT: u16 = 20_000;
const UNLIMITED_BYTES: u64 = 1 << 48;

/// A simulated address: the model opens no socket.
pub(crate) fn address_of(node: usize) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], FIRST_PORT + node as u16))
}

pub(crate) fn node_at(address: SocketAddr) -> usize {
    usize::from(address.port() - FIRST_PORT)
}

pub(crate) fn start(options: &Options, node: usize, cores: usize) -> Vec<Core> {
    let (id, has_log) = (node as u64 + 1, options.mode != Mode::None);
    let nodes = (0..CLUSTER_NODES).map(|it| (NodeId(it as u64 + 1), address_of(it))).collect();
    let shard_count = options.shards.map_or(cores, usize::from);
    let mut config = Config {
        cores,
        shards: Some(shard_count),
        durability: if has_log { Durability::Sync } else { Durability::None },
        cluster: options.is_cluster().then(|| Cluster::of(CLUSTER_ID, NodeId(id), nodes)),
        checkpoint_log_bytes: UNLIMITED_BYTES,
        maxclients: 1 << 24,
        ..Config::default()
    };
    if options.has_archive() {
        config.archive.location = "s3://model/archive".into();
    }
    let mut replayed = Replayed::default();
    if let Some(cluster) = &config.cluster {
        let base = SnapshotMeta { members: cluster.members(), ..SnapshotMeta::default() };
        replayed.groups = Restart::<Vec<u8>>::new(vec![base; shard_count], config.applied).finish();
    }
    let shards = empty_shards(shard_count, Hasher64::new(Cluster::hash_seeds(CLUSTER_ID)));
    let files = vec![Default::default(); shard_count];
    let recovered = Recovered { shards, tails: Vec::new(), replayed, files };
    let log = has_log.then_some(LogIdentity { cluster: CLUSTER_ID, node: id, core: 0 });
    let peers = Arc::new(InMemoryPeers::new(DirectoryId([id as u8; 16])).begin(0));
    let journal = (cores > 1).then(|| JournalHeader::new(CLUSTER_ID, id, JOURNAL_BYTES, 0));
    let device = Arc::new(Device::new(cores, journal));
    let shared = Arc::<Node>::default();
    let host = || -> Box<dyn Host> {
        Box::new(FakeHost {
            monotonic_ns: Box::new(clock::virtual_ns),
            thread_cpu_ns: clock::virtual_ns,
            acquaintances: peers.clone(),
            available_bytes: Arc::new(UNLIMITED_BYTES.into()),
            note_reach: Box::new(|_, _| {}),
            log_device: Some(Arc::clone(&device)),
            node: Arc::clone(&shared),
            can_move_clients: false,
            keyring: || None,
            link_credential: None,
            file_watch: None,
        })
    };
    let starts = deal_out(&config, recovered, log, id << 32, host);
    starts.into_iter().map(Core::new).collect()
}
