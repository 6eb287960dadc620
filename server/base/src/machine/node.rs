//! The state that the cores of a node share in memory. It lasts from a start to the next stop.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU16, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock, PoisonError, RwLock};

use engine::keyspace::LeadHistory;
use engine::keyspace::series::links::LinkTable;

use super::accounts::Accounts;
use super::busy::BusyNodes;
use super::messages::MessageClock;
use super::totals::NodeTotals;
use crate::proxy::ProxyNetworks;

pub struct Node {
    /// 40 digits that identify this run.
    pub run_id: String,
    /// The number of keys that the start has recovered.
    pub keys_loaded: usize,
    pub client_counts: Arc<ClientCounts>,
    pub busy_nodes: BusyNodes,
    pub totals: NodeTotals,
    pub accounts: Accounts,
    /// The compaction rules that connect time series of different slots.
    pub series_links: Arc<LinkTable>,
    /// With spread leaders: the shards that this node has led, for the cursors of scans.
    pub lead_history: OnceLock<Arc<LeadHistory>>,
    pub messages: MessageClock,
    /// The cluster version of shard 0's group, or 0 before the coordinator has seen it.
    pub cluster_version: AtomicU16,
    /// For the layer that reads PROXY headers, which does not see the settings of a core.
    pub proxy_networks: RwLock<ProxyNetworks>,
}

impl Node {
    pub fn is_proxy(&self, peer: SocketAddr) -> bool {
        self.proxy_networks.read().unwrap_or_else(PoisonError::into_inner).contains(peer)
    }

    pub fn set_proxy_networks(&self, networks: &ProxyNetworks) {
        self.proxy_networks.write().unwrap_or_else(PoisonError::into_inner).clone_from(networks);
    }
}

impl Default for Node {
    fn default() -> Node {
        Node {
            run_id: "0".repeat(40),
            keys_loaded: 0,
            client_counts: Arc::default(),
            busy_nodes: BusyNodes::default(),
            totals: NodeTotals::default(),
            accounts: Accounts::default(),
            series_links: Arc::default(),
            lead_history: OnceLock::new(),
            messages: MessageClock::default(),
            cluster_version: AtomicU16::new(0),
            proxy_networks: RwLock::default(),
        }
    }
}

/// The clients of a node, over all its cores.
#[derive(Debug, Default)]
pub struct ClientCounts {
    /// Those that count towards `maxclients`.
    pub served: AtomicUsize,
    /// Those that other nodes proxy.
    pub tunnelled: AtomicUsize,
    /// The connections by which this node proxies its own clients.
    pub upstreams: AtomicUsize,
    /// The cores that have closed their clients in a client drain.
    pub drained_cores: AtomicUsize,
}

impl ClientCounts {
    /// The file descriptors that clients take.
    pub fn descriptors(&self) -> usize {
        let counts = [&self.served, &self.tunnelled, &self.upstreams];
        counts.iter().map(|count| count.load(Ordering::Relaxed)).sum()
    }
}
