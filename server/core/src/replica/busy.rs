//! Keeps a long turn from causing an election (`docs/adr/0108`). This core names the peers that the
//! watcher must tell, and excuses the silence of nodes that are busy.

use base::limits::GOSSIP_NS;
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

/// Call before a group's tick. A busy core of this node may hold back any peer's messages.
pub(super) fn excuse_busy_nodes(context: &Context, busy_nodes: &[u64], group: &mut Group) {
    let is_delayed =
        |node: NodeId| busy_nodes.iter().any(|it| [node.0, context.node.node].contains(it));
    match group.leader() {
        Some(_) if group.role() == Role::Leader => group.excuse_voters(is_delayed),
        Some(leader) if is_delayed(leader) => group.excuse_leader(),
        _ => {}
    }
}
