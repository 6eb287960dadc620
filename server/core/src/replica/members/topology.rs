//! The cluster as cluster clients and Sentinel clients see it. Every core can make the view by
//! itself, so a storm of reconnecting clients sends no message between cores.
//!
//! A node is in the view once it has announced itself.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use base::limits::CORES_MAX;
use base::placement::{CorePorts, home_of};
use engine::slot::{SLOT_COUNT, first_slot_of, shard_of_slot};
use replication::group::NodeId;

use super::Membership;
use crate::context::Context;
use crate::mesh::kinds::TLS_PORT;
use crate::mesh::members::{Announcement, ClientEndpoint};
use crate::replica::Replication;
use crate::replica::lead::Serving;
use crate::replica::leadership::Mode;

/// An endpoint's ID has the core number in the bits above the node ID: enough for a million nodes
/// and 4,095 cores.
const CORE_SHIFT: u32 = 20;
/// Takes the place of a core's number for the replica port.
const REPLICA_PSEUDO_CORE: u16 = 4094;

/// The epoch shown to clients has the member list's revision in the bits above the Raft term, so
/// that it keeps rising when a shard split resets the terms.
const EPOCH_SHIFT: u32 = 16;

#[derive(Clone, Debug)]
pub struct Endpoint {
    pub node: NodeId,
    /// Never empty.
    pub host: String,
    /// `plain_port` or `tls_port`: whichever matches the client's connection, or the only one.
    pub port: u16,
    pub plain_port: Option<u16>,
    pub tls_port: Option<u16>,
    pub peer_port: u16,
    /// 0: none.
    pub sentinel_port: u16,
    /// The node speaks the cluster protocol, at a port that suits the client.
    pub cluster_enabled: bool,
    pub is_up: bool,
    pub core_ports: Option<CorePorts>,
    /// 0: no replica port.
    pub replica_offset: u16,
    /// The ports above are those of this core, or else the node's.
    pub core: Option<u16>,
}

pub struct Topology {
    /// Sorted by node ID, including this node.
    pub endpoints: Vec<Endpoint>,
    /// This node.
    pub own: Endpoint,
    /// During an election, the leader before it.
    pub leader: Option<Endpoint>,
    /// By shard, with per-shard leaders: its last known leader.
    pub shard_leaders: Option<Vec<Option<NodeId>>>,
    /// By shard, with per-shard leaders and replica ports.
    pub shard_voters: Vec<Vec<NodeId>>,
    /// How many followers a shard should have, with per-shard leaders.
    pub follower_count: usize,
    /// No election is in progress.
    pub is_led: bool,
    pub has_majority: bool,
    /// Slots whose commands get CLUSTERDOWN.
    pub slots_down: u32,
    pub epoch: u64,
    /// 32 hexadecimal digits.
    cluster_id: String,
}

impl Endpoint {
    /// The endpoint for a client that connected to `local`, with or without TLS.
    pub(crate) fn for_client(mut self, context: &Context, local: SocketAddr) -> Endpoint {
        let is_tls = context.config.is_tls_port(local.port());
        match if is_tls { self.tls_port } else { self.plain_port } {
            Some(port) => self.port = port,
            None => self.cluster_enabled = false,
        }
        self
    }

    /// A node's endpoint for one of its cores. It is the node's own if cores have no ports.
    pub(crate) fn for_core(&self, core: u16) -> Endpoint {
        let Some(ports) = self.core_ports else { return self.clone() };
        let shift = |port| ports.port_of(core, port);
        Endpoint {
            port: shift(self.port),
            plain_port: self.plain_port.map(shift),
            tls_port: self.tls_port.map(shift),
            core: Some(core),
            ..self.clone()
        }
    }

    /// The endpoint at which a node serves reads of the shards that it follows.
    pub(crate) fn as_replica(&self) -> Option<Endpoint> {
        let shift = |port: u16| port.checked_add(self.replica_offset).filter(|it| *it != port);
        Some(Endpoint {
            port: shift(self.port)?,
            plain_port: self.plain_port.and_then(shift),
            tls_port: self.tls_port.and_then(shift),
            core: Some(REPLICA_PSEUDO_CORE),
            ..self.clone()
        })
    }

    /// The endpoint of the core that owns a slot.
    pub(crate) fn for_slot(&self, slot: u16, shard_count: usize) -> Endpoint {
        self.for_core(home_of(shard_of_slot(slot, shard_count), shard_count, self.core_count()))
    }

    /// The number of cores visible to clients.
    pub(crate) fn core_count(&self) -> usize {
        self.core_ports.map_or(1, |ports| ports.cores.into())
    }
}

impl Topology {
    /// 40 hexadecimal digits that stay for the life of the node's directory.
    pub fn id_of(&self, endpoint: &Endpoint) -> String {
        let core = endpoint.core.map_or(0, |core| u32::from(core) + 1);
        format!("{:08x}{}", endpoint.node.0 as u32 ^ core << CORE_SHIFT, self.cluster_id)
    }

    /// The ID of a master and its replicas, derived from its first slot.
    pub fn shard_id(&self, first_slot: u16) -> String {
        format!("{}{first_slot:08x}", self.cluster_id)
    }

    /// All endpoints except one.
    pub fn beside(&self, excluded: &Endpoint) -> impl Iterator<Item = &Endpoint> + Clone {
        self.endpoints.iter().filter(|endpoint| endpoint.node != excluded.node)
    }
}

impl Replication {
    /// `local` is the address at which the client has reached this node.
    pub(crate) fn topology(&self, context: &Context, local: SocketAddr) -> Topology {
        let (node, is_standalone) = (NodeId(context.node.node), !self.replicas.is_grouped());
        let mut myself = self.membership.endpoint(context, node).unwrap_or_else(|| {
            let address = SocketAddr::new(local.ip(), context.config.peer_port);
            local_endpoint(context, address)
        });
        if myself.port == 0 {
            myself.plain_port = Some(local.port());
        }
        let myself = myself.for_client(context, local);
        let peers = self
            .membership
            .other_nodes()
            .filter_map(|(node, _)| self.membership.endpoint(context, node));
        let peers = peers.map(|other| other.for_client(context, local));
        let mut endpoints: Vec<Endpoint> = peers.chain([myself.clone()]).collect();
        endpoints.sort_by_key(|endpoint| endpoint.node);
        let leader = if is_standalone { Some(node) } else { self.membership.last_leader };
        let discovery = &self.membership.view.discovery;
        let has_majority = !self.membership.is_excluded()
            && (discovery.has_majority || self.leadership.leader(context).is_some());
        let slots_of = |shard: u16| {
            let [first, end] =
                [shard, shard + 1].map(|it| first_slot_of(it.into(), context.shard_count()));
            u32::from(end - first)
        };
        Topology {
            slots_down: match () {
                () if self.leadership.mode() == Mode::PerShard
                    && !self.membership.is_excluded() =>
                {
                    self.shards_down().map(slots_of).sum()
                }
                () if has_majority => 0,
                () => SLOT_COUNT,
            },
            leader: endpoints.iter().find(|endpoint| Some(endpoint.node) == leader).cloned(),
            shard_leaders: (self.leadership.mode() == Mode::PerShard).then(|| {
                self.spread
                    .leaderships
                    .iter()
                    .map(|leadership| leadership.claim.map(|claim| claim.node))
                    .collect()
            }),
            shard_voters: self.spread.voters.clone(),
            follower_count: self
                .roster()
                .nodes
                .len()
                .min(self.roster().layout.replicas.into())
                .saturating_sub(1),
            endpoints,
            own: myself,
            is_led: self.leadership.leader(context).is_some(),
            has_majority,
            epoch: discovery.epoch,
            cluster_id: match context.public_id() {
                0 => context.shared.run_id[..32].into(),
                cluster => format!("{cluster:032x}"),
            },
        }
    }

    /// Returns the former leader and the new one, if the leadership has moved since the last call.
    pub(crate) fn take_leader_change(&mut self, context: &Context) -> Option<(NodeId, NodeId)> {
        let new = self
            .leadership
            .leader(context)
            .filter(|_| self.leadership.serving() != Serving::Waits)?;
        let former = self.membership.last_leader.replace(new)?;
        (former != new).then_some((former, new))
    }

    pub(crate) fn on_announcement(&mut self, context: &mut Context, from: NodeId, body: &[u8]) {
        let is_wanted = tracks_discovery(context) && self.membership.peers.contains_key(&from);
        if let Some(announcement) = Announcement::decode(body).filter(|_| is_wanted) {
            let previous =
                self.membership.discovery.announcements.insert(from, announcement.clone());
            // An unchanged announcement from a responsive peer can wait for the next tick.
            if previous != Some(announcement) || !self.membership.is_peer_responsive(from) {
                self.refresh_discovery(context);
            }
        }
    }

    /// On each tick of the coordinator (core 0): updates the state behind the view, and broadcasts
    /// it if it changed.
    pub(super) fn refresh_discovery(&mut self, context: &mut Context) {
        let first_replica = self.replicas.iter().next().filter(|_| tracks_discovery(context));
        let Some((_, first_replica)) = first_replica else { return };
        let peers = self.membership.other_nodes().map(|(node, _)| node);
        let responsive: BTreeSet<NodeId> =
            peers.filter(|node| self.links.is_heard(*node)).collect();
        let voters = &first_replica.group.members().voters;
        let is_up = |node: &&NodeId| node.0 == context.node.node || responsive.contains(node);
        let ineligible = self.ineligible_nodes(context);
        let discovery = &mut self.membership.discovery;
        discovery.has_majority = voters.iter().filter(is_up).count() > voters.len() / 2;
        discovery.ineligible = ineligible;
        discovery.max_shards_per_node = self.spread.max_shards_per_node;
        let revision = first_replica.group.members().roster.layout.revision;
        discovery.responsive = responsive;
        discovery.epoch = (revision << EPOCH_SHIFT) + first_replica.group.term().0;
        discovery.announcements.retain(|node, _| self.membership.peers.contains_key(node));
        discovery.replica_offsets.retain(|node, _| self.membership.peers.contains_key(node));
        discovery.tls_ports.retain(|node, _| self.membership.peers.contains_key(node));
        discovery.core_ports.retain(|node, _| self.membership.peers.contains_key(node));
        if *discovery != self.membership.view.discovery {
            self.broadcast_cluster_view(context);
        }
    }
}

impl Membership {
    /// `None` for a node that has not announced itself, and for a server without peers.
    pub(crate) fn endpoint(&self, context: &Context, node: NodeId) -> Option<Endpoint> {
        let view = &self.view;
        let address = *view.peers.get(&node).filter(|_| context.config.has_port_for_nodes())?;
        if node.0 == context.node.node {
            return Some(local_endpoint(context, address));
        }
        let announcement = view.discovery.announcements.get(&node)?.clone();
        let tls_port =
            view.discovery.tls_ports.get(&node).copied().filter(|_| announcement.has_tls);
        let core_ports =
            view.discovery.core_ports.get(&node).filter(|_| announcement.has_core_ports);
        let is_up = view.discovery.responsive.contains(&node);
        let core_ports = core_ports.copied();
        let offset =
            view.discovery.replica_offsets.get(&node).filter(|_| announcement.has_replica_ports);
        let replica_offset = offset.copied().unwrap_or(0);
        Some(Endpoint {
            core_ports,
            replica_offset,
            ..announced_endpoint(node, announcement, tls_port, address, is_up)
        })
    }

    /// Records a peer's TLS port or replica offset, which takes effect with its next announcement.
    pub(crate) fn on_port(&mut self, context: &Context, from: NodeId, kind: u8, body: &[u8]) {
        if let Some(port) = body.first_chunk().filter(|_| tracks_discovery(context)) {
            let discovery = &mut self.discovery;
            let ports = if kind == TLS_PORT {
                &mut discovery.tls_ports
            } else {
                &mut discovery.replica_offsets
            };
            ports.insert(from, u16::from_le_bytes(*port));
        }
    }

    /// Records a peer's per-core ports, like [`Self::on_port`].
    pub(crate) fn on_core_ports(&mut self, context: &Context, from: NodeId, body: &[u8]) {
        let Some(&[a, b, c, d]) = body.first_chunk().filter(|_| tracks_discovery(context)) else {
            return;
        };
        let ports =
            CorePorts { cores: u16::from_le_bytes([a, b]), step: u16::from_le_bytes([c, d]) };
        if (1..=CORES_MAX).contains(&ports.cores.into()) {
            self.discovery.core_ports.insert(from, ports);
        }
    }
}

pub(super) fn local_announcement(context: &Context) -> Announcement {
    let (config, discovery) = (&context.config, &context.config.discovery);
    let name = Some(discovery.announced_host.as_str()).filter(|host| !host.is_empty());
    let name = name.or(config.advertised_name()).map(str::to_owned);
    let port = if discovery.announced_port == 0 { config.port } else { discovery.announced_port };
    let port = local_tls_port(context).filter(|_| config.is_tls_only()).unwrap_or(port);
    Announcement {
        has_tls: config.tls.port != 0,
        is_tls_only: config.is_tls_only(),
        has_core_ports: discovery.has_core_ports,
        has_replica_ports: discovery.replica_port_offset != 0,
        cluster_enabled: discovery.cluster_enabled,
        sentinel_port: discovery.sentinel_port,
        endpoint: ClientEndpoint { name, port },
    }
}

/// On a node without a plain port, `cluster-announce-port` can only mean the TLS port.
pub(super) fn local_tls_port(context: &Context) -> Option<u16> {
    let (config, tls) = (&context.config, &context.config.tls);
    let tls_only_port = if config.is_tls_only() { config.discovery.announced_port } else { 0 };
    [tls.announced_port, tls_only_port, tls.port]
        .into_iter()
        .find(|port| *port != 0 && tls.port != 0)
}

fn tracks_discovery(context: &Context) -> bool {
    let discovery = &context.config.discovery;
    context.is_coordinator() && (discovery.cluster_enabled || discovery.sentinel_port != 0)
}

fn local_endpoint(context: &Context, address: SocketAddr) -> Endpoint {
    let (node, announcement) = (NodeId(context.node.node), local_announcement(context));
    let core_ports = context.config.core_ports();
    let replica_offset = context.config.discovery.replica_port_offset;
    Endpoint {
        core_ports,
        replica_offset,
        ..announced_endpoint(node, announcement, local_tls_port(context), address, true)
    }
}

/// `address` is the peer address.
fn announced_endpoint(
    node: NodeId,
    announcement: Announcement,
    tls_port: Option<u16>,
    address: SocketAddr,
    is_up: bool,
) -> Endpoint {
    let Announcement {
        cluster_enabled,
        sentinel_port,
        endpoint: ClientEndpoint { name, port },
        ..
    } = announcement;
    let plain_port = (!announcement.is_tls_only).then_some(port);
    let host = name.unwrap_or_else(|| address.ip().to_canonical().to_string());
    Endpoint {
        node,
        host,
        port,
        plain_port,
        tls_port,
        peer_port: address.port(),
        sentinel_port,
        cluster_enabled,
        is_up,
        core_ports: None,
        replica_offset: 0,
        core: None,
    }
}
