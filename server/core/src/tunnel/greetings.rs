//! Limits concurrent handshakes (greetings) with the leader. After a failover all proxied clients
//! reconnect at once, but handshakes are costly and the leader allows few pending ones.

use std::collections::VecDeque;

use base::limits::TUNNEL_GREETINGS_MAX;
use base::machine::io::ConnId;
use replication::group::NodeId;

use super::Tunnels;
use crate::clients::Clients;
use crate::connection::tunnel::{Tunnel, Upstream};

#[derive(Default)]
pub struct Greetings {
    leader: Option<NodeId>,
    /// Clients that hold a handshake slot.
    begun: Vec<ConnId>,
    line: VecDeque<ConnId>,
    /// When a connection was last seen to be made.
    opened_ns: u64,
}

impl Greetings {
    /// Whether a client may connect now. Otherwise it is queued.
    pub(super) fn admits(&mut self, client: ConnId, tunnel: &mut Tunnel, leader: NodeId) -> bool {
        // Connects to a leader that is gone may take seconds to fail.
        if self.leader.replace(leader) != Some(leader) {
            self.begun.clear();
        }
        if self.begun.contains(&client) {
            return true;
        }
        let has_room = self.begun.len() < TUNNEL_GREETINGS_MAX && self.line.is_empty();
        if has_room {
            self.begun.push(client);
        } else if !std::mem::replace(&mut tunnel.is_in_line, true) {
            self.line.push_back(client);
        }
        has_room
    }

    /// Time in a queue that is advancing does not count towards the no-leader timeout.
    pub(super) fn excuse_wait(&self, tunnel: &mut Tunnel) {
        if tunnel.is_in_line {
            tunnel.waits_since_ns = tunnel.waits_since_ns.map(|at_ns| at_ns.max(self.opened_ns));
        }
    }
}

impl Tunnels {
    /// Places that have become free go to the first in line, in the next turn.
    pub(crate) fn advance_line(&mut self, clients: &mut Clients, now_ns: u64) {
        let greetings = &mut self.greetings;
        greetings.begun.retain(|client| match tunnel_of(clients, *client).map(|of| &of.upstream) {
            Some(Upstream::Connecting { .. } | Upstream::Greeting { .. }) => true,
            Some(Upstream::Open { .. }) => {
                greetings.opened_ns = now_ns;
                false
            }
            Some(Upstream::None) | None => false,
        });
        while greetings.begun.len() < TUNNEL_GREETINGS_MAX
            && let Some(client) = greetings.line.pop_front()
        {
            if let Some(tunnel) = tunnel_of(clients, client).filter(|of| of.is_in_line) {
                greetings.excuse_wait(tunnel);
                tunnel.is_in_line = false;
                greetings.begun.push(client);
                self.dirty.push(client);
            }
        }
    }
}

fn tunnel_of(clients: &mut Clients, client: ConnId) -> Option<&mut Tunnel> {
    Some(clients.connections.get_mut(client)?.tunnel.as_mut()?)
}
