//! NODES GROW, which turns a standalone server into a cluster: its request and stored state.

use std::net::{IpAddr, SocketAddr};

use replication::link::proof::Key;
use replication::version::Version;

/// Interval at which a joined node dials an unreachable founding node. The founder may be starting
/// with an empty directory, and listens for a few intervals.
pub const FOUNDER_DIAL_INTERVAL_NS: u64 = 250_000_000;

/// The arguments of NODES GROW.
#[derive(Clone)]
pub struct GrowthOrder {
    pub token: String,
    /// The name or address by which other nodes reach this one.
    pub advertise: Option<String>,
    pub peer_port: Option<u16>,
}

/// Leaves out the token.
impl std::fmt::Debug for GrowthOrder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "growth at {:?}, port {:?}", self.advertise, self.peer_port)
    }
}

/// The blocking part of the request, run on a background thread.
#[derive(Debug)]
pub struct Preparation {
    pub order: GrowthOrder,
    /// The peer addresses and port. `None` if the server is already a cluster node.
    pub listen: Option<(Vec<IpAddr>, u16)>,
}

/// The result of a [`Preparation`].
#[derive(Clone, Copy, Debug)]
pub struct Prepared {
    pub key: Key,
    pub address: Option<SocketAddr>,
}

/// The stored state of a new single-node cluster.
#[derive(Clone, Copy, Debug)]
pub struct Founding {
    pub key: Key,
    pub address: SocketAddr,
    pub version: Version,
    pub election_timeout_ms: u64,
}

/// A [`Founding`] was not stored.
#[derive(Debug)]
pub enum FoundingError {
    /// The directory still belongs to a standalone server.
    Unchanged(std::io::Error),
    /// The next startup may find either the old or the new state.
    InDoubt(std::io::Error),
}
