//! Keeps a long turn from causing an election (`docs/adr/0108`). This core names the peers that the
//! watcher must tell, and excuses the silence of nodes that are busy.
//!
//! Binaries before cluster version 11 have no watcher. Their leaders warn beforehand that a script
//! may stall a core, and their followers get such warnings. Neither kind extends a lease.

use std::collections::BTreeMap;

use base::limits::GOSSIP_NS;
use replication::group::{Group, NodeId, Role};
use replication::ids::ShardId;
use replication::version::Version;

use super::replicas::Replicas;
use crate::context::Context;
use crate::links::Links;
use crate::mesh::kinds::STALL_WARNING;

/// A script near its memory limit of 1 GiB stalls its core for about a second.
const WARNING_TTL_NS: u64 = 5_000_000_000;
const RESEND_INTERVAL_NS: u64 = WARNING_TTL_NS / 50;

/// A new peer is told of long turns after at most this time.
pub(super) const AUDIENCE_INTERVAL_NS: u64 = GOSSIP_NS / 4;

#[derive(Default)]
pub(super) struct StallWarnings {
    next_audience_ns: u64,
    next_send_ns: u64,
    /// By shard: the node that has warned, and when the warning expires.
    received: BTreeMap<u16, (NodeId, u64)>,
}

impl StallWarnings {
    /// Periodically tells the watcher which peers share a group with this core, and the other
    /// cores that this one runs.
    pub(crate) fn publish_audience(
        &mut self,
        links: &Links,
        replicas: &Replicas,
        context: &Context,
    ) {
        if context.now.mono_ns < self.next_audience_ns {
            return;
        }
        self.next_audience_ns = context.now.mono_ns + AUDIENCE_INTERVAL_NS;
        context.shared.busy_nodes.record_alive(context.id, context.now.mono_ns);
        let shares_group = |node: &NodeId| {
            replicas
                .iter()
                .any(|(_, it)| !it.group.is_vacant() && it.group.members().contains(*node))
        };
        let peers = links.peers_supporting(Version::BUSY_NOTICES).into_iter().map(|it| it.0);
        let audience =
            peers.filter(shares_group).filter_map(|it| Some((it.0, links.address_of(it)?)));
        context.shared.busy_nodes.set_audience(context.id, audience.collect(), links.credentials());
    }

    /// Warns those followers of this core's shards that cannot receive the watcher's notices.
    pub(super) fn send(&mut self, links: &mut Links, replicas: &Replicas, context: &Context) {
        if context.now.mono_ns < self.next_send_ns {
            return;
        }
        self.next_send_ns = context.now.mono_ns + RESEND_INTERVAL_NS;
        let notified = links.peers_supporting(Version::BUSY_NOTICES);
        let mut peers = links.peers_supporting(Version::SETTINGS);
        peers.retain(|peer| !notified.contains(peer));
        for (shard, replica) in replicas.iter().filter(|(_, it)| it.group.role() == Role::Leader) {
            for (node, _) in peers.iter().filter(|(it, _)| replica.group.members().contains(*it)) {
                links.send_unordered(*node, ShardId(shard), &[STALL_WARNING]);
            }
        }
    }

    pub(super) fn on_received(&mut self, context: &Context, from: NodeId, shard: ShardId) {
        self.received.insert(shard.0, (from, context.now.mono_ns + WARNING_TTL_NS));
    }

    /// Whether the silence of a shard's leader is expected.
    pub(crate) fn is_stall_expected(&self, context: &Context, leader: NodeId, shard: u16) -> bool {
        self.received
            .get(&shard)
            .is_some_and(|(from, until_ns)| *from == leader && context.now.mono_ns < *until_ns)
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
