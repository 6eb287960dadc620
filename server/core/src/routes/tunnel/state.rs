//! The tunnels of a core. Each client's own state is in `connection::tunnel`.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::atomic::Ordering;

use base::machine::io::ConnId;
use replication::group::NodeId;
use replication::ids::Term;

use crate::context::Context;
use crate::mesh::routing::follower_read::ReadPoint;

/// The tunnels of a core.
#[derive(Default)]
pub(crate) struct Tunnels {
    /// Clients that have a tunnel.
    pub(crate) clients: BTreeSet<ConnId>,
    /// Maps each connection to the leader to its client.
    pub(crate) client_by_upstream: HashMap<ConnId, ConnId>,
    pub(crate) pending_dials: HashMap<u64, (ConnId, NodeId)>,
    pub(super) last_attempt: u64,
    /// This core's part of the node's connections to the leader.
    pub(super) published_upstreams: usize,
    /// Clients whose tunnels have pending work, and those paused because of unread replies.
    pub(crate) dirty: Vec<ConnId>,
    pub(crate) paused: Vec<ConnId>,
    /// The next timer deadline.
    pub(crate) wake_ns: Option<u64>,
    /// The shutdown deadline for commands in flight.
    pub(super) drain_deadline_ns: Option<u64>,
    pub(super) handshakes: super::handshakes::HandshakeLimiter,
    pub(crate) follower_liveness: super::silence::FollowerLiveness,
    /// The clients whose commands are numbered, by the tag in their ids.
    pub(crate) client_by_tag: BTreeMap<u32, ConnId>,
    pub(crate) last_serial: u32,
    pub(crate) fence: Fence,
    /// At a leader, for each follower: the sender in its ids, and the time at which the newest of
    /// its lost tunnels began. An older numbering that arrives later may be one of those.
    pub(crate) fenced: BTreeMap<NodeId, (u64, u64)>,
}

/// The progress towards settling lost tunnels: see `fence`.
#[derive(Default)]
pub(crate) struct Fence {
    /// The outcomes of all terms before this one are known.
    pub settled_term: Option<Term>,
    /// The point that this core has yet to apply.
    pub awaited: Option<(Term, Option<ReadPoint>)>,
    /// At the coordinator, from here on. The first query whose answer counts, and when to ask
    /// again.
    pub query: Option<(u64, u64)>,
    /// The number of the last query, and that of the one whose point the cores are applying.
    pub query_count: u64,
    pub answered_query: u64,
    pub pending_cores: usize,
    pub shard_count: usize,
    /// The tunnels that await a fence, by their first ids.
    pub lost: BTreeMap<u64, LostTunnel>,
}

pub(crate) struct LostTunnel {
    pub began_ns: u64,
    /// This query and all later ones name it.
    pub first_query: u64,
    /// Its client has given up by then.
    pub expires_ns: u64,
}

/// Attempts to connect are numbered from here on, apart from those of links.
pub(crate) const ATTEMPTS_FROM: u64 = 1 << 63;

impl Tunnels {
    pub(crate) fn is_empty(&self) -> bool {
        self.clients.is_empty()
    }

    pub(super) fn publish_upstreams(&mut self, context: &Context) {
        let count = self.client_by_upstream.len() + self.pending_dials.len();
        let change = count.wrapping_sub(std::mem::replace(&mut self.published_upstreams, count));
        if change != 0 {
            context.shared.client_counts.upstreams.fetch_add(change, Ordering::Relaxed);
        }
    }

    /// Whether one more connection leaves the log its descriptors. The limit on clients provides
    /// for that, except just after a change of leader or of members.
    pub(super) fn has_descriptor(&mut self, context: &Context) -> bool {
        self.publish_upstreams(context);
        context.shared.client_counts.descriptors() < context.client_descriptors()
    }

    pub(crate) fn wake_by(&mut self, at_ns: u64) {
        self.wake_ns = Some(self.wake_ns.map_or(at_ns, |wake_ns| wake_ns.min(at_ns)));
    }

    /// Nothing is due once the last tunnel is gone.
    pub(crate) fn next_wake_ns(&self) -> Option<u64> {
        self.wake_ns.filter(|_| !self.is_empty())
    }

    /// Whether a tunnel has something to do.
    pub(crate) fn has_rest(&self) -> bool {
        !self.dirty.is_empty() && !self.is_empty()
    }
}
