//! Tunnels: a follower proxies to the leader the commands that need it (`docs/adr/0015`).
//!
//! Each such client gets its own connection to the leader's peer port, on demand. After the peer
//! handshake, the leader treats it as an ordinary client. Session state (HELLO, SELECT, MULTI) is
//! kept here and sent with the next command. Commands are kept until they are answered.
//!
//! - [`follower`]: proxying commands. [`session`]: transferring session state.
//! - [`upstream`]: the connection to the leader. [`silence`]: hung followers.
//! - [`redirect`]: cluster clients are redirected instead.
//! - `handshakes`: limits concurrent handshakes.
//!
//! Per-client state is in `connection::tunnel`, and event handling in `dispatch::tunnels`.

pub mod follower;
mod handshakes;
pub mod redirect;
pub mod session;
pub mod silence;
pub mod upstream;

use std::collections::{BTreeSet, HashMap};

use base::machine::io::ConnId;
use replication::group::NodeId;

/// The tunnels of a core.
#[derive(Default)]
pub struct Tunnels {
    /// Clients that have a tunnel.
    pub(crate) clients: BTreeSet<ConnId>,
    /// Maps each connection to the leader to its client.
    pub(crate) client_by_upstream: HashMap<ConnId, ConnId>,
    pub(crate) pending_dials: HashMap<u64, (ConnId, NodeId)>,
    last_attempt: u64,
    /// Clients whose tunnels have pending work, and those paused because of unread replies.
    pub(crate) dirty: Vec<ConnId>,
    pub(crate) paused: Vec<ConnId>,
    /// The next timer deadline.
    pub(crate) wake_ns: Option<u64>,
    /// The shutdown deadline for commands in flight.
    drain_deadline_ns: Option<u64>,
    handshakes: handshakes::HandshakeLimiter,
    pub(crate) follower_liveness: silence::FollowerLiveness,
}

/// Attempts to connect are numbered from here on, apart from those of links.
pub const ATTEMPTS_FROM: u64 = 1 << 63;

impl Tunnels {
    pub fn len(&self) -> usize {
        self.clients.len()
    }

    pub fn is_empty(&self) -> bool {
        self.clients.is_empty()
    }

    fn wake_by(&mut self, at_ns: u64) {
        self.wake_ns = Some(self.wake_ns.map_or(at_ns, |wake_ns| wake_ns.min(at_ns)));
    }

    /// Nothing is due once the last tunnel is gone.
    pub fn next_wake_ns(&self) -> Option<u64> {
        self.wake_ns.filter(|_| !self.is_empty())
    }

    /// Whether a tunnel has something to do.
    pub fn has_rest(&self) -> bool {
        !self.dirty.is_empty() && !self.is_empty()
    }
}
