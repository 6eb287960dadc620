//! Decides whether this node is synced: it has caught up in all its shards, and votes unless it is
//! a read replica. Each core samples its own replicas. The coordinator core combines the results,
//! and gossips them together with the peers that it cannot reach (`docs/adr/0076`).

use std::collections::BTreeSet;

use base::limits::GOSSIP_NS;
use replication::group::NodeId;
use replication::ids::{Index, ShardId};

use super::limits::{
    ADDRESS_CONFIRM_NS_MAX, CAUGHT_UP_NS_MAX, FALLEN_BEHIND_NS, ISOLATED_NS, SYNC_SAMPLE_NS,
};
use super::{Health, PeerHealth};
use crate::context::Context;
use crate::context::lifecycle::Stop;
use crate::mesh::kinds::HEALTH;
use crate::mesh::members::SyncState;
use crate::replica::Replication;
use crate::replica::shard::{Lag, Replica, ReplicaState};

impl Replication {
    /// Why this node is not synced. Only the coordinator core knows.
    pub(crate) fn why_not_synced(&self, context: &Context) -> Option<&'static str> {
        if !context.is_coordinator() {
            return None;
        }
        if context.lifecycle.is_draining() || context.client_drain.stop != Stop::NotAsked {
            return Some("this node is stopping");
        }
        if !context.config.has_port_for_nodes() {
            return None;
        }
        let health = &self.membership.health;
        Some(match self.min_replica_sync_state() {
            _ if self.membership.is_removed => "this node was removed or excluded from the cluster",
            _ if context.now.mono_ns > health.last_contact_ns + ISOLATED_NS => {
                "this node reaches no other node"
            }
            SyncState::Behind => "this node is catching up",
            SyncState::CaughtUp => "this node does not vote yet",
            SyncState::Synced if health.was_synced => return None,
            SyncState::Synced if self.is_replacing(context) => {
                "this node is taking over the shards of the node that it replaces"
            }
            // In a rolling restart, the majority may next depend on the missing connection.
            SyncState::Synced if self.is_missing_peer_link() => {
                "this node is connecting to its peers"
            }
            // If the node that moved became leader now, commands would go to its old address.
            SyncState::Synced
                if self.has_unconfirmed_address()
                    && context.now.mono_ns
                        < health.addresses_confirmed_ns + ADDRESS_CONFIRM_NS_MAX =>
            {
                "a node's new address is not confirmed yet"
            }
            SyncState::Synced => return None,
        })
    }

    /// On the coordinator: the synced nodes, including this one.
    pub(crate) fn synced_nodes(&self, context: &Context) -> BTreeSet<NodeId> {
        let nodes = self.roster().nodes.iter().map(|member| member.node);
        nodes.filter(|node| self.sync_state(context, *node) == SyncState::Synced).collect()
    }

    pub(super) fn sync_state(&self, context: &Context, node: NodeId) -> SyncState {
        if node.0 != context.node.node {
            let report = self.membership.health.peers.get(&node);
            return report
                .filter(|_| self.links.is_heard(node))
                .map_or(SyncState::Behind, |it| it.state);
        }
        match self.why_not_synced(context) {
            None => SyncState::Synced,
            Some(_) => self.min_replica_sync_state().min(SyncState::CaughtUp),
        }
    }

    /// Whether this node, or any responsive peer, receives messages from `node`.
    pub(super) fn is_alive(&self, node: NodeId) -> bool {
        self.links.is_heard(node)
            || self.membership.health.peers.values().any(|peer| !peer.unreachable.contains(&node))
    }

    /// Called on each tick of every core.
    pub(crate) fn sample_replicas(&mut self, context: &Context) {
        let (now_ns, local_node) = (context.now.mono_ns, NodeId(context.node.node));
        if now_ns < self.membership.health.next_sample_ns || !context.config.healing().is_enabled {
            return;
        }
        self.membership.health.next_sample_ns = now_ns + SYNC_SAMPLE_NS;
        let (is_spread, mut state) = (self.is_spread(), SyncState::Synced);
        let is_read_replica = self.roster().is_read_replica(local_node);
        for (shard, replica) in self.replicas.by_shard.iter_mut().enumerate() {
            let Some(replica) = replica else { continue };
            replica.group.announce_commit_index();
            replica.sample_lag(now_ns);
            state = state.min(match replica.group.members().voters.contains(&local_node) {
                // The shard is placed on other nodes, or is still being moved to this one.
                false if is_spread && shard != 0 => SyncState::Synced,
                _ if !replica.lag.is_caught_up => SyncState::Behind,
                false if !is_read_replica => SyncState::CaughtUp,
                _ => SyncState::Synced,
            });
        }
        self.membership.members_changed |= state != self.membership.health.core_state;
        self.membership.health.core_state = state;
    }

    /// On each tick of the coordinator: sends this node's health if it has changed, or is due.
    pub(crate) fn gossip_health(&mut self, context: &Context) {
        let (now_ns, peers) = (context.now.mono_ns, &self.membership.peers);
        let unreachable: Vec<NodeId> =
            peers.keys().copied().filter(|node| !self.links.is_heard(*node)).collect();
        let is_sole_voter =
            self.replicas.first_shard_members().is_some_and(|it| it.voters.len() == 1);
        let health = &mut self.membership.health;
        health.peers.retain(|node, _| self.links.is_heard(*node));
        if unreachable.len() < peers.len() || is_sole_voter {
            health.last_contact_ns = now_ns;
        }
        if !self.has_unconfirmed_address() {
            self.membership.health.addresses_confirmed_ns = now_ns;
        }
        let is_locating = self.links.has_unconfirmed_address();
        let local_health = PeerHealth {
            state: self.sync_state(context, NodeId(context.node.node)),
            unreachable,
            is_locating,
        };
        let health = &mut self.membership.health;
        health.was_synced |= local_health.state == SyncState::Synced;
        if local_health == health.announced && now_ns < health.next_gossip_ns {
            return;
        }
        let node_ids = local_health.unreachable.iter().flat_map(|node| node.0.to_le_bytes());
        let message: Vec<u8> =
            node_ids.chain([local_health.state as u8, is_locating.into(), HEALTH]).collect();
        health.announced = local_health;
        health.next_gossip_ns = now_ns + GOSSIP_NS;
        for (node, _) in self.links.linked_peers() {
            self.links.send(node, ShardId(0), &message);
        }
    }

    fn min_replica_sync_state(&self) -> SyncState {
        let cores = self.membership.members_by_core.iter();
        cores.map(|report| report.as_ref().map(|it| it.state)).min().flatten().unwrap_or_default()
    }

    fn has_unconfirmed_address(&self) -> bool {
        self.links.has_unconfirmed_address()
            || self.membership.health.peers.values().any(|it| it.is_locating)
    }

    /// Whether some peer is reachable for other nodes but not for this one.
    fn is_missing_peer_link(&self) -> bool {
        self.membership
            .other_nodes()
            .any(|(node, _)| !self.links.is_heard(node) && self.is_alive(node))
    }
}

impl Health {
    pub(crate) fn on_report(&mut self, from: NodeId, body: &[u8]) {
        let (node_ids, &[state, is_locating, ..]) = body.as_chunks::<8>() else { return };
        let state = match state {
            1 => SyncState::CaughtUp,
            2 => SyncState::Synced,
            _ => SyncState::Behind,
        };
        let unreachable = node_ids.iter().map(|bytes| NodeId(u64::from_le_bytes(*bytes))).collect();
        self.peers.insert(from, PeerHealth { state, unreachable, is_locating: is_locating != 0 });
    }
}

impl Replica {
    /// Measures how long this replica takes to apply what its leader has committed. Without a
    /// leader there is nothing new to apply, so an election does not change the result.
    fn sample_lag(&mut self, now_ns: u64) {
        if self.is_executing() || self.group.is_vacant() {
            self.lag = Lag { is_caught_up: self.is_executing(), target: None };
            return;
        }
        let Some(leader_commit) = self.group.leader_commit_index() else { return };
        let is_loaded = !matches!(self.state, ReplicaState::Rebuilding { .. });
        let has_applied = |index: Index| is_loaded && self.applied >= index;
        let (index, since_ns) = *self.lag.target.get_or_insert((leader_commit, now_ns));
        if has_applied(index) {
            // With a long election timeout, an idle core takes its samples seconds apart.
            self.lag.is_caught_up |=
                has_applied(leader_commit) || now_ns <= since_ns + CAUGHT_UP_NS_MAX;
            self.lag.target = Some((leader_commit, now_ns));
        } else if now_ns > since_ns + FALLEN_BEHIND_NS {
            self.lag.is_caught_up = false;
        }
    }
}
