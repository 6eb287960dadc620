//! Keeps a long turn from causing an election (`docs/adr/0108`). This core names the peers that the
//! watcher must tell, and excuses the silence of nodes that are busy.

use base::limits::GOSSIP_NS;
use faults::Fault;
use replication::group::{Group, NodeId, Role};

use super::replicas::Replicas;
use crate::context::Context;
use crate::links::Links;

/// A new peer is told of long turns after at most this time.
pub(super) const AUDIENCE_INTERVAL_NS: u64 = GOSSIP_NS / 4;

#[derive(Default)]
pub(super) struct Audience {
    next_update_ns: u64,
}

impl Audience {
    /// Periodically tells the watcher which peers share a group with this core, and the other
    /// cores that this one runs.
    pub(crate) fn publish(&mut self, links: &Links, replicas: &Replicas, context: &Context) {
        if context.now.mono_ns < self.next_update_ns {
            return;
        }
        self.next_update_ns = context.now.mono_ns + AUDIENCE_INTERVAL_NS;
        context.shared.busy_nodes.record_alive(context.id, context.now.mono_ns);
        let shares_group = |node: &NodeId| {
            replicas
                .iter()
                .any(|(_, it)| !it.group.is_vacant() && it.group.members().contains(*node))
        };
        let peers = links.linked_peers().into_iter().map(|it| it.0);
        let audience =
            peers.filter(shares_group).filter_map(|it| Some((it.0, links.address_of(it)?)));
        context.shared.busy_nodes.set_audience(context.id, audience.collect(), links.credentials());
    }
}

/// The long turns that excuse a peer's silence at one tick.
pub(super) struct Excuses {
    busy_nodes: Vec<u64>,
    /// This node has recently had a long turn, which may have held back any peer's messages.
    was_busy: bool,
    /// Another core of this node is still in that turn.
    is_busy: bool,
}

impl Excuses {
    pub(super) fn at_tick(context: &Context) -> Excuses {
        let busy_nodes = context.recently_busy_nodes();
        let was_busy = busy_nodes.contains(&context.node.node);
        let since_ns = context.now.mono_ns.saturating_sub(context.config.election_timeout_ns());
        let is_busy = was_busy && context.shared.busy_nodes.end_long_turn(context.id, since_ns);
        Excuses { busy_nodes, was_busy, is_busy }
    }

    /// Call before a group's tick. Returns whether the tick must be left out. A follower's own long
    /// turns only stop its clock, since they are no sign that its leader is alive.
    pub(super) fn apply_to(&self, group: &mut Group) -> bool {
        let is_busy = |node: NodeId| self.busy_nodes.contains(&node.0);
        match group.leader() {
            Some(_) if group.role() == Role::Leader => {
                group.excuse_voters(|node| self.was_busy || is_busy(node))
            }
            Some(leader) if is_busy(leader) => group.excuse_leader(),
            Some(_) if self.was_busy && Fault::OwnTurnExcusesLeader.is_injected() => {
                group.excuse_leader()
            }
            Some(_) => return self.is_busy && group.excuse_tick(),
            None => {}
        }
        false
    }
}
