//! Maintains the set of peers and gossips the roster (the replicated member list). Each core
//! reports its groups' members to the coordinator core, which broadcasts the union. A peer stays
//! connected as long as it is in any group of any core.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use base::limits::{GOSSIP_NS, LEADERLESS_NS_MAX};
use base::machine::founding::FOUNDER_CALL_NS;
use replication::buggify::{Point, is_taken};
use replication::fault::{Fault, is_planted};
use replication::group::roster::{Duty, Known, Roster};
use replication::group::{Loss, NodeId};
use replication::ids::ShardId;
use replication::link::hello::DirectoryId;

use super::Membership;
use super::limits::ROSTERS_PER_GOSSIP_MAX;
use crate::context::{COORDINATOR, Context};
use crate::links::Links;
use crate::mesh::kinds::{REMOVED, ROSTER};
use crate::mesh::lead::CoordinatorMessage;
use crate::mesh::members::{ClusterView, Entrances, GroupsHave, Out};
use crate::mesh::message::Message;
use crate::replica::Replication;
use crate::replica::lead::Serving;
use crate::replica::leadership::Mode;
use crate::replica::members::entrances::announce_endpoint;
use crate::replica::members::versions::begin_versions;
use crate::replica::shard::Replica;
use crate::store::Store;

impl Replication {
    pub fn roster(&self) -> &Roster {
        &self.membership.around.roster
    }

    /// Whether a node may lead: it is not drained or being removed.
    pub(crate) fn may_lead(&self, context: &Context, node: NodeId) -> bool {
        if node.0 == context.node.node && self.membership.is_out(context) {
            return false;
        }
        self.roster().get(node).is_none_or(|known| known.duty == Duty::Full)
    }

    /// Initializes membership from this core's groups and the configuration.
    pub(crate) fn begin_membership(&mut self, context: &mut Context) {
        let cores = if context.is_coordinator() { context.config.cores } else { 1 };
        self.membership.of_cores = vec![None; cores];
        self.membership.followed = vec![None; context.config.cores];
        let first = self.replicas.iter().next().map(|(_, replica)| roster_of(context, replica));
        if let Some(roster) = first.or_else(|| told_roster(context)) {
            self.membership.take_told_addresses(&mut self.links, context, &roster);
            self.membership.around.peers = self.membership.reached(&roster.nodes);
            self.membership.around.roster = roster;
        }
        begin_versions(&mut self.links, &self.replicas);
        self.links.set_pins(&self.membership.around.roster);
        self.note_members(context);
        self.refresh_peers(context);
        self.use_peers();
        // The configured addresses may be outdated.
        for known in self.roster().nodes.clone() {
            self.links.hear_of(known.node, known.address);
        }
    }

    /// Recomputes this core's member set, at startup and after a membership change.
    fn note_members(&mut self, context: &mut Context) {
        self.membership.changed = false;
        if !self.replicas.is_grouped() {
            return;
        }
        let own = NodeId(context.node.node);
        // The roster of a shard that has moved away stays as it was.
        let current = self
            .replicas
            .iter()
            .filter(|(shard, _)| *shard == 0 || self.leadership.mode() != Mode::PerShard);
        let rosters: Vec<Roster> = current.map(|(_, r)| roster_of(context, r)).collect();
        let nodes: BTreeMap<NodeId, Known> = rosters
            .iter()
            .flat_map(|roster| &roster.nodes)
            .map(|known| (known.node, *known))
            .collect();
        let have = GroupsHave {
            from: context.id,
            nodes: nodes.into_values().collect(),
            without_own: rosters.iter().all(|roster| roster.has_removed(own)),
            state: self.membership.health.of_core,
        };
        for known in have.nodes.iter().filter(|known| known.directory != DirectoryId::default()) {
            if let Err(error) = self.links.note_directory(known.node, known.directory) {
                tracing::error!(
                    core = context.id,
                    node = known.node.0,
                    "cannot update node.toml: {error}"
                );
            }
        }
        if context.is_coordinator() {
            return self.on_groups_have(context, have);
        }
        if self.membership.of_cores[0].as_ref() != Some(&have) {
            self.membership.of_cores[0] = Some(have.clone());
            context.outbox.send(COORDINATOR, Message::GroupsHave(Box::new(have)));
            self.refresh_peers(context);
        }
    }

    /// On the coordinator: records the members of one core's groups.
    pub(crate) fn on_groups_have(&mut self, context: &mut Context, have: GroupsHave) {
        let place = usize::from(have.from);
        self.membership.of_cores[place] = Some(have);
        self.broadcast_cluster_view(context);
    }

    pub(crate) fn broadcast_cluster_view(&mut self, context: &mut Context) {
        let Some((_, replica)) = self.replicas.iter().next() else { return };
        let first = roster_of(context, replica);
        let of_cores = &self.membership.of_cores;
        let removed = of_cores.iter().all(|have| have.as_ref().is_some_and(|h| h.without_own));
        let known = of_cores.iter().flatten().flat_map(|have| &have.nodes);
        let told = told_roster(context).unwrap_or_default().nodes;
        let later = told.iter().chain(&self.membership.heard.nodes);
        let later = later.filter(|known| known.node.0 > first.last_node);
        let nodes: Vec<Known> = known.chain(&first.nodes).chain(later).copied().collect();
        let (peers, heard) = (self.membership.reached(&nodes), self.membership.heard.clone());
        let endpoints = self.membership.endpoints.clone();
        let named = self.membership.names.found.clone();
        let outlook = self.membership.outlook.clone();
        let ranking = self.membership.fitness.ranking.clone();
        let around = ClusterView {
            roster: first,
            heard,
            peers,
            endpoints,
            outlook,
            ranking,
            named,
            removed,
        };
        if around != self.membership.around || !self.membership.around_told {
            self.membership.around_told = true;
            context.tell_others(&CoordinatorMessage::Around(Box::new(around.clone())));
            self.on_cluster_view(context, around);
        }
    }

    /// Applies the view broadcast by the coordinator.
    pub(crate) fn on_cluster_view(&mut self, context: &mut Context, around: ClusterView) {
        if context.is_coordinator() && around.roster != self.membership.around.roster {
            audit_members(context, &around.roster);
        }
        self.links.require(around.roster.version);
        self.links.set_pins(&around.roster);
        self.links.set_looked_up(around.named.clone());
        self.spread.is_wanted = around.roster.layout.is_spread();
        self.spread.has_news = true;
        self.membership.around = around;
        self.refresh_peers(context);
        let reluctant = !self.is_willing(context, NodeId(context.node.node));
        let was_reluctant = std::mem::replace(&mut self.membership.is_reluctant, reluctant);
        // Dormant replicas are not woken for nothing.
        if was_reluctant != reluctant || self.leadership.mode() != Mode::PerShard {
            self.for_each_replica(|_, _, replica| replica.group.set_reluctant(reluctant));
        }
        if self.membership.around.removed {
            self.membership.on_removed(context);
        }
    }

    /// Recomputes the peers, including members of local groups that the coordinator's view lacks.
    fn refresh_peers(&mut self, context: &Context) {
        let own = NodeId(context.node.node);
        let have = self.membership.of_cores.iter().flatten().flat_map(|have| &have.nodes);
        let mut peers = self.membership.reached(have);
        peers.extend(self.membership.around.peers.iter().map(|(node, at)| (*node, *at)));
        peers.remove(&own);
        if peers == self.membership.peers {
            return;
        }
        let before = std::mem::replace(&mut self.membership.peers, peers);
        self.membership.peers_changed = true;
        if !context.is_coordinator() {
            return;
        }
        for node in before.into_keys() {
            if !self.membership.peers.contains_key(&node) && self.roster().has_removed(node) {
                tracing::info!(core = context.id, node = node.0, "node removed from the cluster");
                self.links.send(node, ShardId(0), &[REMOVED]);
            }
        }
    }

    /// Once a tick.
    pub(crate) fn drive_peers(&mut self, context: &mut Context, store: &mut Store) {
        self.sample_replicas(context);
        if self.membership.changed {
            self.note_members(context);
        } else if std::mem::take(&mut self.membership.peers_changed) {
            self.use_peers();
        }
        if self.links.told_removed {
            self.membership.on_removed(context);
        }
        if let Some(why) = self.links.told_out {
            // A single peer, perhaps a copy with a forced quorum, must not stop a working cluster.
            let by_one = matches!(why, Out::LeftBehind | Out::Wiped);
            match by_one && (self.membership.has_had_leader || !context.is_coordinator()) {
                true => self.links.told_out = None,
                false => self.membership.leave(&mut self.links, context, why),
            }
        }
        if context.is_coordinator() {
            self.note_moves(context);
            self.membership.look_up_names(&self.links, context);
            self.gossip(context, store);
            self.membership.call_founders(&mut self.links, context);
            self.drive_fitness(context);
            self.refresh_outlook(context);
            if context.config.healing().is_enabled {
                self.time_silences(context);
                self.gossip_health(context);
            }
            self.membership.rejoin_if_removed(context);
        }
    }

    fn use_peers(&mut self) {
        if self.membership.out == Some(Out::Twin) {
            return;
        }
        let peers: Vec<_> = self.membership.other_nodes().collect();
        self.links.set_peers(&peers);
        self.links.set_last_node(self.roster().last_node);
    }

    /// Periodically sends the roster to peers. Also probes them if there is no serving leader, or
    /// if this node's address has changed.
    fn gossip(&mut self, context: &Context, store: &mut Store) {
        let now_ns = context.now.mono_ns;
        let Some(first) = self.replicas.iter().next().map(|(first, _)| first) else { return };
        self.greet_linked(context, first);
        let Some((_, replica)) = self.replicas.iter().next() else { return };
        let has_leader = replica.group.leader().is_some();
        self.membership.has_had_leader |= has_leader;
        // A learner has no election timeout, so it keeps the name of a leader that is gone.
        let is_voter = replica.group.members().voters.contains(&NodeId(context.node.node));
        let is_heard = |leader| is_voter || self.links.is_linked(leader);
        let is_led = replica.group.leader().is_some_and(is_heard)
            && !matches!(self.leadership.serving(), Serving::Waits);
        let begins = self.membership.leaderless_ns == 0;
        if is_led && !self.has_moved(context) || begins {
            self.membership.leaderless_ns = now_ns;
            // Peers that should dial this node may be backing off. A stopping leader needs its
            // successors to be connected to each other.
            if begins {
                self.links.ask_around();
            }
        } else if now_ns > self.membership.leaderless_ns + LEADERLESS_NS_MAX {
            if let Some(NodeId(node)) = unmet_founder(&self.links, context, replica)
                && !std::mem::replace(&mut self.membership.has_named_unmet, true)
            {
                tracing::warn!(
                    "this node has no data, and votes only once node {node} has accepted its \
                     directory. Start that node. If this one has lost its directory, remove it \
                     (quoring-ctl remove-node) and start it with an empty directory and --join"
                );
            }
            self.membership.leaderless_ns = now_ns;
            self.links.ask_around();
        }
        let early = now_ns < self.membership.next_gossip_ns && !is_taken(Point::GossipSoon);
        if early || self.membership.removed {
            return;
        }
        self.membership.next_gossip_ns = now_ns + GOSSIP_NS;
        self.tell_moves(context, store);
        let mut message = Vec::new();
        // A move enters the roster only with a leader and no removal in progress. Both may need the
        // link that another node cannot make without the new address.
        let mut roster = self.roster().clone();
        for known in roster.nodes.iter_mut().filter(|known| self.links.is_linked(known.node)) {
            known.address = self.links.address_of(known.node).unwrap_or(known.address);
        }
        roster.encode(&mut message);
        message.push(ROSTER);
        let others: Vec<NodeId> = self.membership.other_nodes().map(|(node, _)| node).collect();
        // The roster grows with the cluster, so each round sends it to a rotating subset.
        let turns = others.len().div_ceil(ROSTERS_PER_GOSSIP_MAX) as u64;
        let turn = now_ns / GOSSIP_NS + context.node.node;
        for (place, node) in (0..).zip(others) {
            if self.links.is_linked(node) {
                if (place + turn).is_multiple_of(turns) {
                    self.links.send(node, ShardId(first), &message);
                }
                announce_endpoint(&mut self.links, context, node, first);
            }
        }
        self.say_status(context, None);
    }

    /// Handles a roster gossiped by a peer.
    pub(crate) fn on_gossip(&mut self, context: &mut Context, message: &[u8]) {
        let Some(heard) = Roster::decode(message) else { return };
        heard.nodes.iter().for_each(|known| self.links.hear_of(known.node, known.address));
        let known = self.roster().last_node.max(self.membership.heard.last_node);
        let own = NodeId(context.node.node);
        let news = heard.last_node > known || heard.has_removed(own);
        if news && context.is_coordinator() && heard != self.membership.heard {
            self.membership.heard = heard;
            self.broadcast_cluster_view(context);
        }
    }

    /// A founder that is not accepted yet may have lost its directory, and must serve no reads.
    pub(crate) fn is_unaccepted(&self, context: &Context) -> bool {
        self.replicas
            .iter()
            .next()
            .is_some_and(|(_, it)| unmet_founder(&self.links, context, it).is_some())
    }
}

impl Membership {
    pub(crate) fn other_nodes(&self) -> impl Iterator<Item = (NodeId, SocketAddr)> {
        self.peers.iter().map(|(node, address)| (*node, *address))
    }

    pub(crate) fn endpoints(&self) -> &Entrances {
        &self.around.endpoints
    }

    /// Whether a peer is responsive, according to the coordinator, which alone receives gossip.
    pub(crate) fn is_heard_by_first(&self, node: NodeId) -> bool {
        self.around.outlook.heard.contains(&node)
    }

    /// Whether peers report this node as removed. Its own groups may learn that later, or never.
    pub(crate) fn is_out(&self, context: &Context) -> bool {
        self.around.heard.has_removed(NodeId(context.node.node))
    }

    pub(crate) fn on_removed(&mut self, context: &mut Context) {
        if !std::mem::replace(&mut self.removed, true) {
            context.tell_others(&CoordinatorMessage::Removed);
            tracing::error!(
                core = context.id,
                node = context.node.node,
                "this node was removed from the cluster and serves no clients. Stop it. To use \
                 the machine again, start it with an empty directory and --join"
            );
        }
    }

    /// A node that is removed while it runs stays out, since the operator is about to stop it.
    fn rejoin_if_removed(&self, context: &Context) {
        let is_wanted = context.config.healing().auto_rejoin && context.config.join.is_some();
        if is_wanted && self.removed && self.out.is_none() && !self.has_had_leader {
            context.host.stop_to_rejoin();
        }
    }

    /// Handles an outdated data directory: it lacks entries that this node acknowledged to a
    /// leader.
    pub(crate) fn on_loss(
        &mut self,
        links: &mut Links,
        context: &mut Context,
        shard: ShardId,
        loss: Loss,
    ) {
        if self.out.is_some() {
            return;
        }
        let Loss { confirmed, has, leader } = loss;
        tracing::error!(
            core = context.id,
            node = context.node.node,
            shard = shard.0,
            confirmed = confirmed.0,
            has = has.0,
            "this node's data directory is stale: it lacks writes acknowledged to leader {}. \
             Stop it, remove the node (quoring-ctl remove-node {}), and start it with an empty \
             directory and --join",
            leader.0,
            context.node.node
        );
        self.leave(links, context, Out::Outdated);
    }

    /// Withdraws this node from the cluster. For an outdated directory, that persists on restart.
    fn leave(&mut self, links: &mut Links, context: &mut Context, why: Out) {
        if self.out.is_some() {
            return;
        }
        if why == Out::Outdated
            && let Err(error) = links.note_outdated()
        {
            tracing::error!(core = context.id, "cannot update node.toml: {error}");
        }
        context.tell_others(&CoordinatorMessage::Out(why));
        self.on_out(links, why);
    }

    /// An outdated node reconnects, so that peers learn the reason. A duplicate process does not,
    /// since it would displace the original when that restarts.
    pub(crate) fn on_out(&mut self, links: &mut Links, why: Out) {
        (self.out, self.removed) = (Some(why), true);
        match why {
            Out::Outdated => links.break_all(),
            Out::Twin => links.forget_all(),
            Out::LeftBehind | Out::Wiped => {}
        }
    }

    /// A founding node's flags do not list nodes that joined later, so those dial the founders.
    fn call_founders(&mut self, links: &mut Links, context: &Context) {
        let Some(cluster) = &context.config.cluster else { return };
        let has_joined = !cluster.founders.contains(&cluster.node) && !self.removed;
        if has_joined && context.now.mono_ns >= self.next_call_ns {
            self.next_call_ns = context.now.mono_ns + FOUNDER_CALL_NS;
            cluster.founders.iter().for_each(|node| links.ask(*node));
        }
    }
}

/// A founder that has to accept this node's directory before the replica takes part in its
/// first election. It may know the node by another directory (`docs/adr/0012`).
pub(crate) fn unmet_founder(links: &Links, context: &Context, replica: &Replica) -> Option<NodeId> {
    let voters = &replica.group.members().voters;
    let is_new = replica.group.term().0 == 0
&& voters.contains(&NodeId(context.node.node))
// A joining node never gets an ID that another directory had.
&& context.config.join.is_none()
&& !is_planted(Fault::VotesUnmet);
    is_new.then(|| voters.iter().copied().find(|node| !links.has_met(*node)))?
}

/// The roster from the configuration. In tests, a node without replicas still has peers.
fn told_roster(context: &Context) -> Option<Roster> {
    context.config.cluster.as_ref().map(|cluster| cluster.members().roster)
}

/// A group's roster, or the configured one if an older version created the group without any.
pub(crate) fn roster_of(context: &Context, replica: &Replica) -> Roster {
    let roster = &replica.group.members().roster;
    match roster.nodes.is_empty() {
        true => told_roster(context).unwrap_or_default(),
        false => roster.clone(),
    }
}

fn audit_members(context: &Context, roster: &Roster) {
    context.audit("members-changed", |line| {
        let member = |it: &Known| format!("{} {} {:?}", it.node.0, it.address, it.duty);
        let members: Vec<String> = roster.nodes.iter().map(member).collect();
        let line = line.text("members", members.join(", ").to_lowercase());
        line.number("version", roster.version.0.into())
    });
}
