//! Any node takes any client: what needs the primary is passed on to it (`docs/adr/0015`).
//!
//! A client of a node that follows has, once it needs it, a connection of its own from its core to
//! the primary's port for nodes, which begins with hellos as links do and is an ordinary client's
//! connection there from then on. What a client sets (HELLO, SELECT, MULTI) is kept here and told
//! to the primary with the next command; its commands are kept until they are answered.
//!
//! - [`follower`]: commands are passed on. [`session`]: what the client has set goes along.
//! - [`upstream`]: the connection with the leader. [`silence`]: followers that hang.
//! - [`redirect`]: cluster clients are sent to the leader instead.
//! - `greetings`: few clients connect at once.
//!
//! One client's state is in `connection::tunnel`, the flows are in `dispatch::tunnels`.

pub mod follower;
mod greetings;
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
    /// Clients that have one.
    pub(crate) clients: BTreeSet<ConnId>,
    /// By the connection with the primary: whose it is.
    pub(crate) by_upstream: HashMap<ConnId, ConnId>,
    pub(crate) attempts: HashMap<u64, (ConnId, NodeId)>,
    last_attempt: u64,
    /// Clients whose tunnels have something to do, and those that have much to read.
    pub(crate) dirty: Vec<ConnId>,
    pub(crate) paused: Vec<ConnId>,
    /// When something is due although nothing happens.
    pub(crate) wake_ns: Option<u64>,
    /// A node that stops waits so long for what is under way.
    drained_by_ns: Option<u64>,
    greetings: greetings::Greetings,
    pub(crate) silences: silence::Silences,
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

    fn note_wake(&mut self, at_ns: u64) {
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
