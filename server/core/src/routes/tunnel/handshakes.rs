//! Limits concurrent handshakes of tunnels, the connections that proxy clients to the leader. After
//! a failover all of them reconnect at once, but handshakes are costly and the leader allows few
//! pending ones.

use std::collections::VecDeque;

use base::limits::TUNNEL_GREETINGS_MAX;
use base::machine::io::ConnId;
use replication::group::NodeId;

use super::state::Tunnels;
use crate::clients::Clients;
use crate::connection::tunnel::{Tunnel, Upstream};

#[derive(Default)]
pub(super) struct HandshakeLimiter {
    leader: Option<NodeId>,
    /// Clients that hold a handshake slot.
    in_progress: Vec<ConnId>,
    queue: VecDeque<ConnId>,
    /// When a connection was last seen to be made.
    last_opened_ns: u64,
}

impl HandshakeLimiter {
    /// Whether a client may connect now. Otherwise it is queued.
    pub(super) fn try_acquire(
        &mut self,
        client: ConnId,
        tunnel: &mut Tunnel,
        leader: NodeId,
    ) -> bool {
        // Free all slots when the leader changes: connects to the old one may take seconds to fail.
        if self.leader.replace(leader) != Some(leader) {
            self.in_progress.clear();
        }
        if self.in_progress.contains(&client) {
            return true;
        }
        let has_capacity = self.in_progress.len() < TUNNEL_GREETINGS_MAX && self.queue.is_empty();
        if has_capacity {
            self.in_progress.push(client);
        } else if !std::mem::replace(&mut tunnel.is_connect_queued, true) {
            self.queue.push_back(client);
        }
        has_capacity
    }

    /// Time in a queue that is advancing does not count towards the no-leader timeout.
    pub(super) fn extend_timeout(&self, tunnel: &mut Tunnel) {
        if tunnel.is_connect_queued {
            tunnel.waits_since_ns =
                tunnel.waits_since_ns.map(|at_ns| at_ns.max(self.last_opened_ns));
        }
    }
}

impl Tunnels {
    /// Gives free handshake slots to queued clients, which connect in the next event loop
    /// iteration.
    pub(crate) fn admit_queued_handshakes(&mut self, clients: &mut Clients, now_ns: u64) {
        let limiter = &mut self.handshakes;
        limiter.in_progress.retain(|client| {
            match tunnel_of(clients, *client).map(|it| &it.upstream) {
                Some(Upstream::Connecting { .. } | Upstream::Handshaking { .. }) => true,
                Some(Upstream::Open { .. }) => {
                    limiter.last_opened_ns = now_ns;
                    false
                }
                Some(Upstream::None) | None => false,
            }
        });
        while limiter.in_progress.len() < TUNNEL_GREETINGS_MAX
            && let Some(client) = limiter.queue.pop_front()
        {
            if let Some(tunnel) = tunnel_of(clients, client).filter(|it| it.is_connect_queued) {
                limiter.extend_timeout(tunnel);
                tunnel.is_connect_queued = false;
                limiter.in_progress.push(client);
                self.dirty.push(client);
            }
        }
    }
}

fn tunnel_of(clients: &mut Clients, client: ConnId) -> Option<&mut Tunnel> {
    Some(clients.connections.get_mut(client)?.tunnel.as_mut()?)
}
