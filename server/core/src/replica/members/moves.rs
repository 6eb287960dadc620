//! Peer address changes. A new address takes effect on all local cores at once. The leader records
//! it in the roster (the replicated member list), from which every node learns it.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use replication::group::NodeId;
use replication::group::roster::{Known, Roster, decode_address, encode_address, take};
use replication::ids::ShardId;

use super::Found;
use super::Membership;
use crate::context::Context;
use crate::links::Links;
use crate::mesh::kinds::MOVED;
use crate::mesh::lead::CoordinatorMessage;
use crate::mesh::members::MembersOrder;
use crate::replica::Replication;
use crate::replica::lead::Serving;
use crate::store::Store;

impl Replication {
    /// Whether the roster's address for this node differs from the one known at startup, so that
    /// peers may be dialling the wrong one.
    pub(crate) fn has_moved(&self, context: &Context) -> bool {
        let own = NodeId(context.node.node);
        let Some(cluster) = &context.config.cluster else { return false };
        let began = cluster.nodes.iter().find(|(node, _)| *node == own);
        let known = self.roster().get(own);
        began.zip(known).is_some_and(|((_, began), known)| *began != known.address)
    }

    /// On the coordinator: records the addresses at which peers were reached.
    pub(crate) fn note_moves(&mut self, context: &mut Context) {
        let mut news = false;
        for (node, address) in self.links.take_reached() {
            context.tell_others(&CoordinatorMessage::Linked(node));
            let Some(instead_of) = self.roster().get(node).map(|known| known.address) else {
                continue;
            };
            if instead_of == address {
                news |= self.membership.found.remove(&node).is_some();
                continue;
            }
            let found = Found { address, instead_of, reached: true };
            let before = self.membership.found.insert(node, found);
            if before.is_none_or(|before| before.address != address) {
                tracing::info!(
                    node = node.0, %address, before = %instead_of,
                    "peer address changed"
                );
                news = true;
            }
        }
        if news {
            self.broadcast_cluster_view(context);
        }
    }

    /// Resends new addresses to the leader until the roster changes.
    pub(crate) fn tell_moves(&mut self, context: &Context, store: &mut Store) {
        // The only node of a cluster has no peer to discover its new address.
        if let ([only], Some(address)) = (&self.roster().nodes[..], context.config.lone_address)
            && only.node.0 == context.node.node
            && only.address != address
        {
            let _ = self.obey_members(context, store, MembersOrder::Move(only.node, address));
        }
        let is_news = |node: NodeId, found: &Found| {
            let known = self.roster().get(node).map(|known| known.address);
            found.reached && found.address != found.instead_of && known == Some(found.instead_of)
        };
        let found = self.membership.found.iter();
        let news = found.filter(|(node, found)| is_news(**node, found));
        for (node, address) in news.map(|(node, f)| (*node, f.address)).collect::<Vec<_>>() {
            if let Serving::AsReplica(Some(leader)) = self.leadership.serving() {
                let mut message = node.0.to_le_bytes().to_vec();
                encode_address(&address, &mut message);
                message.push(MOVED);
                self.links.send(leader, ShardId(0), &message);
            } else {
                // A failure is retried on the next call.
                let _ = self.obey_members(context, store, MembersOrder::Move(node, address));
            }
        }
    }

    pub(crate) fn on_move_passed_on(
        &mut self,
        context: &Context,
        store: &mut Store,
        message: &[u8],
    ) {
        let mut rest = message;
        let node = take(&mut rest).map(|bytes| NodeId(u64::from_le_bytes(bytes)));
        if let (Some(node), Some(address)) = (node, decode_address(&mut rest)) {
            let _ = self.obey_members(context, store, MembersOrder::Move(node, address));
        }
    }
}

impl Membership {
    /// Lets addresses configured at startup override the roster's.
    pub(crate) fn take_told_addresses(
        &mut self,
        links: &mut Links,
        context: &Context,
        roster: &Roster,
    ) {
        let Some(cluster) = &context.config.cluster else { return };
        let told = |known: &Known| {
            let address = cluster.told_address(known.node)?;
            Some((known.node, Found { address, instead_of: known.address, reached: false }))
        };
        let found: BTreeMap<NodeId, Found> = roster.nodes.iter().filter_map(told).collect();
        self.found = found;
        // Keep them as candidates: the roster may yet replay an older address, and a node found
        // elsewhere may later move to its configured one.
        let others = cluster.nodes.iter().filter(|(node, _)| node.0 != context.node.node);
        let others = others.map(|(_, address)| *address).collect();
        links.set_named(others);
    }

    /// The nodes' effective addresses, with overrides applied.
    pub(crate) fn reached<'a>(
        &self,
        nodes: impl IntoIterator<Item = &'a Known>,
    ) -> BTreeMap<NodeId, SocketAddr> {
        let found = |known: &Known| {
            let found = self.found.get(&known.node);
            found.filter(|found| found.instead_of == known.address).map(|found| found.address)
        };
        let reached = |known: &Known| (known.node, found(known).unwrap_or(known.address));
        nodes.into_iter().map(reached).collect()
    }
}
