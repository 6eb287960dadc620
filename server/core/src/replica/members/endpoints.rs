//! Each node's endpoint: its host and port for clients. Nodes announce theirs periodically. INFO,
//! ROLE and NODES show it, and FAILOVER accepts it.

use std::collections::BTreeMap;

use base::machine::io::ConnId;
use faults::Fault;
use replication::group::NodeId;
use replication::ids::ShardId;

use super::Membership;
use super::topology::{local_announcement, local_tls_port};
use crate::context::Context;
use crate::links::Links;
use crate::mesh::kinds::{CORE_PORTS, REPLICA_PORT, TLS_PORT};
use crate::mesh::members::ClientEndpoint;
use crate::replica::Replication;

impl Replication {
    /// Announces this node to newly connected peers, whose clients may ask for the leader's
    /// address.
    pub(crate) fn announce_to_new_peers(&mut self, context: &Context, first_shard: u16) {
        // A peer may have restarted since the last tick, so its connection identifies it.
        let link_to = |(node, _)| Some((node, self.links.first_link_to(node)?));
        let connected: BTreeMap<NodeId, ConnId> =
            self.membership.other_nodes().filter_map(link_to).collect();
        let earlier = std::mem::replace(&mut self.membership.announced_to, connected.clone());
        let is_new = |(node, conn): &(NodeId, ConnId)| {
            earlier
                .get(node)
                .is_none_or(|old| old != conn && !Fault::QuickRestartUnnoticed.is_injected())
        };
        for (node, _) in connected.into_iter().filter(is_new) {
            announce_endpoint(&mut self.links, context, node, first_shard);
            self.send_node_status(context, Some(node));
            self.offer_password(context, node);
        }
    }

    pub(crate) fn on_endpoint(&mut self, context: &mut Context, from: NodeId, body: &[u8]) {
        let Some(endpoint) = ClientEndpoint::decode(body) else { return };
        if context.is_coordinator()
            && self.membership.endpoints.get(&from) != Some(&endpoint)
            && self.roster().get(from).is_some()
        {
            self.membership.endpoints.insert(from, endpoint);
            self.broadcast_cluster_view(context);
        }
    }
}

impl Membership {
    /// A peer's client address, or its peer address if it has announced none.
    pub(crate) fn endpoint_of(&self, node: NodeId) -> Option<(String, u16)> {
        let address = self.other_nodes().find(|(other, _)| *other == node)?.1;
        let (host, announced) = (address.ip().to_string(), self.endpoints().get(&node));
        Some(match announced {
            Some(ClientEndpoint { name, port }) => (name.clone().unwrap_or(host), *port),
            None => (host, address.port()),
        })
    }

    /// Whether a peer has announced its client address since this process started.
    pub(crate) fn knows_endpoint(&self, node: NodeId) -> bool {
        self.endpoints().contains_key(&node)
    }

    /// The peer with this client address or peer address.
    pub(crate) fn node_at(&self, host: &str, port: u16) -> Option<NodeId> {
        let has_address = |(node, address): &(NodeId, std::net::SocketAddr)| {
            let ip = address.ip().to_string();
            let endpoint = self.endpoint_of(*node);
            let is_endpoint = endpoint.is_some_and(|(name, client_port)| {
                client_port == port && (name.eq_ignore_ascii_case(host) || ip == host)
            });
            is_endpoint || ip == host && address.port() == port
        };
        self.other_nodes().find(has_address).map(|(node, _)| node)
    }
}

/// Sends this node's client addresses to a peer, as part of the gossip.
pub(crate) fn announce_endpoint(
    links: &mut Links,
    context: &Context,
    to: NodeId,
    first_shard: u16,
) {
    let name = context.config.advertised_name().map(str::to_owned);
    let message = ClientEndpoint { name, port: context.config.client_port() }.encode();
    links.send(to, ShardId(first_shard), &message);
    if let Some([low, high]) = local_tls_port(context).map(u16::to_le_bytes) {
        links.send(to, ShardId(first_shard), &[low, high, TLS_PORT]);
    }
    if let offset @ 1.. = context.config.discovery.replica_port_offset {
        let [low, high] = offset.to_le_bytes();
        links.send(to, ShardId(first_shard), &[low, high, REPLICA_PORT]);
    }
    if let Some(ports) = context.config.core_ports() {
        let numbers = [ports.cores, ports.step].map(u16::to_le_bytes);
        links.send(to, ShardId(first_shard), &[numbers.as_flattened(), &[CORE_PORTS]].concat());
    }
    links.send(to, ShardId(first_shard), &local_announcement(context).encode());
}
