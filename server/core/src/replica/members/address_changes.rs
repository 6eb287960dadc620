//! Peer address changes. A new address takes effect on all local cores at once. The leader records
//! it in the roster (the replicated member list), from which every node learns it.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use faults::Fault;
use replication::group::NodeId;
use replication::group::roster::{Roster, RosterEntry, decode_address, encode_address, take};
use replication::ids::ShardId;

use super::AddressOverride;
use super::Membership;
use super::peers::configured_roster;
use crate::context::Context;
use crate::links::Links;
use crate::mesh::kinds::ADDRESS_CHANGED;
use crate::mesh::lead::CoordinatorMessage;
use crate::mesh::members::MembershipChange;
use crate::replica::Replication;
use crate::replica::lead::Serving;
use crate::store::Store;

impl Replication {
    /// Whether the roster's address for this node differs from the one known at startup, so that
    /// peers may be dialling the wrong one.
    pub(crate) fn has_local_address_changed(&self, context: &Context) -> bool {
        let local_node = NodeId(context.node.node);
        let Some(cluster) = &context.config.cluster else { return false };
        let at_startup = cluster.nodes.iter().find(|(node, _)| *node == local_node);
        let member = self.roster().get(local_node);
        at_startup
            .zip(member)
            .is_some_and(|((_, at_startup), member)| *at_startup != member.address)
    }

    /// On the coordinator: records the addresses at which peers were reached.
    pub(crate) fn record_address_changes(&mut self, context: &mut Context) {
        let mut has_changed = false;
        for (node, address) in self.links.take_reached() {
            context.notify_other_cores(&CoordinatorMessage::Linked(node));
            let Some(roster_address) = self.listed_address(context, node) else { continue };
            if roster_address == address {
                has_changed |= self.membership.address_overrides.remove(&node).is_some();
                continue;
            }
            let new_override = AddressOverride { address, roster_address, is_confirmed: true };
            let previous = self.membership.address_overrides.insert(node, new_override);
            if previous.is_none_or(|previous| previous.address != address) {
                tracing::info!(
                    node = node.0, %address, before = %roster_address,
                    "peer address changed"
                );
                has_changed = true;
            }
        }
        if has_changed {
            self.broadcast_cluster_view(context);
        }
    }

    /// A node's address without an override. A lagging replica's roster may not have the node yet.
    fn listed_address(&self, context: &Context, node: NodeId) -> Option<SocketAddr> {
        let address_in = |roster: &Roster| roster.get(node).map(|member| member.address);
        let listed = address_in(self.roster());
        if Fault::NewMemberMoveIgnored.is_injected() {
            return listed;
        }
        listed
            .or_else(|| address_in(&self.membership.gossiped_roster))
            .or_else(|| address_in(&configured_roster(context)?))
    }

    /// Resends new addresses to the leader until the roster changes.
    pub(crate) fn resend_address_changes(&mut self, context: &Context, store: &mut Store) {
        // The only node of a cluster has no peer to discover its new address.
        if let ([only], Some(address)) = (&self.roster().nodes[..], context.config.lone_address)
            && only.node.0 == context.node.node
            && only.address != address
        {
            let _ = self.obey_members(context, store, MembershipChange::Move(only.node, address));
        }
        let is_unrecorded = |node: NodeId, discovered: &AddressOverride| {
            let member = self.roster().get(node).map(|member| member.address);
            discovered.is_confirmed
                && discovered.address != discovered.roster_address
                && member == Some(discovered.roster_address)
        };
        let discovered = self.membership.address_overrides.iter();
        let changes = discovered.filter(|(node, discovered)| is_unrecorded(**node, discovered));
        for (node, address) in changes.map(|(node, f)| (*node, f.address)).collect::<Vec<_>>() {
            if let Serving::AsReplica(Some(leader)) = self.leadership.serving() {
                let mut message = node.0.to_le_bytes().to_vec();
                encode_address(&address, &mut message);
                message.push(ADDRESS_CHANGED);
                self.links.send(leader, ShardId(0), &message);
            } else {
                // A failure is retried on the next call.
                let _ = self.obey_members(context, store, MembershipChange::Move(node, address));
            }
        }
    }

    pub(crate) fn on_forwarded_address(
        &mut self,
        context: &Context,
        store: &mut Store,
        message: &[u8],
    ) {
        let mut rest = message;
        let node = take(&mut rest).map(|bytes| NodeId(u64::from_le_bytes(bytes)));
        if let (Some(node), Some(address)) = (node, decode_address(&mut rest)) {
            let _ = self.obey_members(context, store, MembershipChange::Move(node, address));
        }
    }
}

impl Membership {
    /// Lets addresses configured at startup override the roster's.
    pub(crate) fn apply_configured_addresses(
        &mut self,
        links: &mut Links,
        context: &Context,
        roster: &Roster,
    ) {
        let Some(cluster) = &context.config.cluster else { return };
        let configured_override = |member: &RosterEntry| {
            let address = cluster.told_address(member.node)?;
            Some((
                member.node,
                AddressOverride { address, roster_address: member.address, is_confirmed: false },
            ))
        };
        let overrides: BTreeMap<NodeId, AddressOverride> =
            roster.nodes.iter().filter_map(configured_override).collect();
        self.address_overrides = overrides;
        // Keep them as candidates: the roster may yet replay an older address, and a node found
        // elsewhere may later move to its configured one.
        let peers = cluster.nodes.iter().filter(|(node, _)| node.0 != context.node.node);
        let peers = peers.map(|(_, address)| *address).collect();
        links.set_named(peers);
    }

    pub(crate) fn peer_address(&self, node: NodeId) -> Option<SocketAddr> {
        self.peers.get(&node).copied()
    }

    /// The nodes' effective addresses, with overrides applied.
    pub(crate) fn effective_addresses<'a>(
        &self,
        nodes: impl IntoIterator<Item = &'a RosterEntry>,
    ) -> BTreeMap<NodeId, SocketAddr> {
        let override_of = |member: &RosterEntry| {
            let override_of = self.address_overrides.get(&member.node);
            override_of.filter(|it| it.roster_address == member.address).map(|it| it.address)
        };
        let address_of =
            |member: &RosterEntry| (member.node, override_of(member).unwrap_or(member.address));
        nodes.into_iter().map(address_of).collect()
    }
}
