//! Decides whether this node is synced: it votes and has caught up in all its shards. Each core
//! samples its own replicas. The coordinator core combines the results, and gossips them together
//! with the peers that it cannot hear (`docs/adr/0076`).

use std::collections::BTreeSet;

use base::limits::GOSSIP_NS;
use replication::group::NodeId;
use replication::ids::{Index, ShardId};
use replication::version::Version;

use super::limits::{
    CAUGHT_UP_NS_MAX, FALLEN_BEHIND_NS, ISOLATED_NS, LOCATING_NS_MAX, SYNC_SAMPLE_NS,
};
use super::{Health, PeerHealth};
use crate::context::Context;
use crate::mesh::kinds::HEALTH;
use crate::mesh::members::SyncState;
use crate::replica::Replication;
use crate::replica::shard::{Lag, Replica, Standing};

impl Replication {
    /// Why this node is not synced. Only the coordinator core knows.
    pub(crate) fn why_not_synced(&self, context: &Context) -> Option<&'static str> {
        if !context.is_coordinator() {
            return None;
        }
        if context.lifecycle.is_draining() || self.handover.stops() {
            return Some("this node is stopping");
        }
        if !context.config.has_port_for_nodes() {
            return None;
        }
        let health = &self.membership.health;
        Some(match self.state_of_replicas() {
            _ if self.membership.removed => "this node was removed or excluded from the cluster",
            _ if context.now.mono_ns > health.connected_ns + ISOLATED_NS => {
                "this node reaches no other node"
            }
            SyncState::Behind => "this node is catching up",
            SyncState::CaughtUp => "this node does not vote yet",
            SyncState::Synced if health.was_synced => return None,
            SyncState::Synced if self.is_replacing(context) => {
                "this node is taking over the shards of the node that it replaces"
            }
            // The next restart in a rollout may leave these two nodes as the majority.
            SyncState::Synced if self.lacks_link() => "this node is connecting to its peers",
            // Until then, commands would be forwarded to a new leader's old address.
            SyncState::Synced
                if self.is_locating()
                    && context.now.mono_ns < health.located_ns + LOCATING_NS_MAX =>
            {
                "a node's new address is not confirmed yet"
            }
            SyncState::Synced => return None,
        })
    }

    /// On the coordinator: the synced nodes, including this one.
    pub(crate) fn synced_nodes(&self, context: &Context) -> BTreeSet<NodeId> {
        let all = self.roster().nodes.iter().map(|known| known.node);
        all.filter(|node| self.sync_state(context, *node) == SyncState::Synced).collect()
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
            Some(_) => self.state_of_replicas().min(SyncState::CaughtUp),
        }
    }

    /// Whether this node, or any peer that it hears, hears `node`.
    pub(super) fn is_alive(&self, node: NodeId) -> bool {
        self.links.is_heard(node)
            || self.membership.health.peers.values().any(|peer| !peer.unheard.contains(&node))
    }

    /// Called on each tick of every core.
    pub(super) fn sample_replicas(&mut self, context: &Context) {
        let (now_ns, own) = (context.now.mono_ns, NodeId(context.node.node));
        if now_ns < self.membership.health.next_sample_ns || !context.config.healing().is_enabled {
            return;
        }
        self.membership.health.next_sample_ns = now_ns + SYNC_SAMPLE_NS;
        let (is_spread, mut state) = (self.is_spread(), SyncState::Synced);
        for (shard, replica) in self.replicas.by_shard.iter_mut().enumerate() {
            let Some(replica) = replica else { continue };
            replica.group.announce_commit_index();
            replica.sample_lag(now_ns);
            state = state.min(match replica.group.members().voters.contains(&own) {
                // The shard is elsewhere, or on its way here.
                false if is_spread && shard != 0 => SyncState::Synced,
                _ if !replica.lag.is_caught_up => SyncState::Behind,
                false => SyncState::CaughtUp,
                true => SyncState::Synced,
            });
        }
        self.membership.changed |= state != self.membership.health.of_core;
        self.membership.health.of_core = state;
    }

    /// On each tick of the coordinator: sends this node's health if it has changed, or is due.
    pub(super) fn gossip_health(&mut self, context: &Context) {
        let (now_ns, peers) = (context.now.mono_ns, &self.membership.peers);
        let unheard: Vec<NodeId> =
            peers.keys().copied().filter(|node| !self.links.is_heard(*node)).collect();
        let is_sole_voter = self.replicas.first_members().is_some_and(|it| it.voters.len() == 1);
        let health = &mut self.membership.health;
        health.peers.retain(|node, _| self.links.is_heard(*node));
        if unheard.len() < peers.len() || is_sole_voter {
            health.connected_ns = now_ns;
        }
        if !self.is_locating() {
            self.membership.health.located_ns = now_ns;
        }
        let is_locating = self.links.is_locating();
        let own = PeerHealth {
            state: self.sync_state(context, NodeId(context.node.node)),
            unheard,
            is_locating,
        };
        let health = &mut self.membership.health;
        health.was_synced |= own.state == SyncState::Synced;
        if own == health.announced && now_ns < health.next_gossip_ns {
            return;
        }
        let numbers = own.unheard.iter().flat_map(|node| node.0.to_le_bytes());
        let message: Vec<u8> =
            numbers.chain([own.state as u8, is_locating.into(), HEALTH]).collect();
        (health.announced, health.next_gossip_ns) = (own, now_ns + GOSSIP_NS);
        for (node, _) in self.links.peers_applying(Version::SETTINGS) {
            self.links.send(node, ShardId(0), &message);
        }
    }

    fn state_of_replicas(&self) -> SyncState {
        let cores = self.membership.of_cores.iter();
        cores.map(|have| have.as_ref().map(|it| it.state)).min().flatten().unwrap_or_default()
    }

    fn is_locating(&self) -> bool {
        self.links.is_locating() || self.membership.health.peers.values().any(|it| it.is_locating)
    }

    fn lacks_link(&self) -> bool {
        self.membership
            .other_nodes()
            .any(|(node, _)| !self.links.is_heard(node) && self.is_alive(node))
    }
}

impl Health {
    pub(crate) fn on_report(&mut self, from: NodeId, body: &[u8]) {
        let (numbers, &[state, is_locating, ..]) = body.as_chunks::<8>() else { return };
        let state = match state {
            1 => SyncState::CaughtUp,
            2 => SyncState::Synced,
            _ => SyncState::Behind,
        };
        let unheard = numbers.iter().map(|bytes| NodeId(u64::from_le_bytes(*bytes))).collect();
        self.peers.insert(from, PeerHealth { state, unheard, is_locating: is_locating != 0 });
    }
}

impl Replica {
    /// Measures how long this replica takes to apply what its leader has committed. Without a
    /// leader there is nothing new to apply, so an election does not change the result.
    fn sample_lag(&mut self, now_ns: u64) {
        if self.executes() || self.group.is_vacant() {
            self.lag = Lag { is_caught_up: self.executes(), target: None };
            return;
        }
        let Some(newest) = self.group.leader_commit_index() else { return };
        let is_loaded = !matches!(self.standing, Standing::Rebuilding { .. });
        let has = |index: Index| is_loaded && self.applied >= index;
        let (index, since_ns) = *self.lag.target.get_or_insert((newest, now_ns));
        if has(index) {
            self.lag.is_caught_up |= now_ns <= since_ns + CAUGHT_UP_NS_MAX;
            self.lag.target = Some((newest, now_ns));
        } else if now_ns > since_ns + FALLEN_BEHIND_NS {
            self.lag.is_caught_up = false;
        }
    }
}
