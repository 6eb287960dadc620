//! The tunnels of a core. Each client's own state is in `connection::tunnel`.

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
    pub(super) last_attempt: u64,
    /// Clients whose tunnels have pending work, and those paused because of unread replies.
    pub(crate) dirty: Vec<ConnId>,
    pub(crate) paused: Vec<ConnId>,
    /// The next timer deadline.
    pub(crate) wake_ns: Option<u64>,
    /// The shutdown deadline for commands in flight.
    pub(super) drain_deadline_ns: Option<u64>,
    pub(super) handshakes: super::handshakes::HandshakeLimiter,
    pub(crate) follower_liveness: super::silence::FollowerLiveness,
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

    pub(super) fn wake_by(&mut self, at_ns: u64) {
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
