//! Maintains the set of peers and gossips the roster (the replicated member list). Each core
//! reports its groups' members to the coordinator core, which broadcasts the union. A peer stays
//! connected as long as it is in any group of any core.
//!
//! Founders are the nodes that bootstrapped the cluster. A link is a connection to a peer.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use base::limits::{GOSSIP_NS, LEADERLESS_NS_MAX};
use base::machine::founding::FOUNDER_DIAL_INTERVAL_NS;
use faults::Fault;
use replication::buggify::{Point, takes_rare_path};
use replication::group::roster::{Duty, Roster, RosterEntry};
use replication::group::{LogLoss, NodeId};
use replication::ids::ShardId;
use replication::link::hello::DirectoryId;

use super::Membership;
use crate::context::{COORDINATOR, Context};
use crate::links::Links;
use crate::mesh::kinds::{REMOVED, ROSTER};
use crate::mesh::lead::CoordinatorMessage;
use crate::mesh::members::{ClientEndpoints, ClusterView, CoreMembers, ExclusionReason};
use crate::mesh::message::Message;
use crate::replica::Replication;
use crate::replica::lead::Serving;
use crate::replica::leadership::Mode;
use crate::replica::members::endpoints::announce_endpoint;
use crate::replica::members::versions::init_required_version;
use crate::replica::shard::Replica;
use crate::store::Store;

/// Peers that get the member list per gossip period. With a single leader this covers all.
const ROSTERS_PER_GOSSIP_MAX: usize = 8;
/// How many times as long as its own data took a node waits for a peer to load the same data. A
/// limit is needed, since a frozen process and a proxy accept connections too.
const LOADING_WAIT_FACTOR: u64 = 2;

impl Replication {
    pub fn roster(&self) -> &Roster {
        &self.membership.view.roster
    }

    /// Whether a node may lead: it is not drained, being removed, or a read replica.
    pub(crate) fn may_lead(&self, context: &Context, node: NodeId) -> bool {
        if node.0 == context.node.node && self.membership.is_reported_removed(context) {
            return false;
        }
        self.roster().get(node).is_none_or(|member| member.duty == Duty::Full)
    }

    /// Initializes membership from this core's groups and the configuration.
    pub(crate) fn init_membership(&mut self, context: &mut Context) {
        let cores = if context.is_coordinator() { context.config.cores } else { 1 };
        self.membership.members_by_core = vec![None; cores];
        self.membership.plan_progress = vec![None; context.config.cores];
        let first_roster =
            self.replicas.iter().next().map(|(_, replica)| roster_of(context, replica));
        if let Some(roster) = first_roster.or_else(|| configured_roster(context)) {
            self.membership.apply_configured_addresses(&mut self.links, context, &roster);
            self.membership.view.peers = self.membership.effective_addresses(&roster.nodes);
            reserve_descriptors(context, &roster);
            self.membership.view.roster = roster;
        }
        init_required_version(&mut self.links, &self.replicas);
        self.links.set_pins(&self.membership.view.roster);
        self.refresh_core_members(context);
        self.refresh_peers(context);
        self.sync_links_with_peers();
        // The configured addresses may be outdated.
        for member in self.roster().nodes.clone() {
            self.links.hear_of(member.node, member.address);
        }
    }

    /// Recomputes this core's member set, at startup and after a membership change.
    fn refresh_core_members(&mut self, context: &mut Context) {
        self.membership.members_changed = false;
        if !self.replicas.is_grouped() {
            return;
        }
        let local_node = NodeId(context.node.node);
        // With per-shard leaders only shard 0 counts: a shard that moved away has a stale roster.
        let current = self
            .replicas
            .iter()
            .filter(|(shard, _)| *shard == 0 || self.leadership.mode() != Mode::PerShard);
        let rosters: Vec<Roster> = current.map(|(_, r)| roster_of(context, r)).collect();
        let nodes: BTreeMap<NodeId, RosterEntry> = rosters
            .iter()
            .flat_map(|roster| &roster.nodes)
            .map(|member| (member.node, *member))
            .collect();
        let core_members = CoreMembers {
            from: context.id,
            nodes: nodes.into_values().collect(),
            is_removed: rosters.iter().all(|roster| roster.has_removed(local_node)),
            state: self.membership.health.core_state,
        };
        for member in
            core_members.nodes.iter().filter(|member| member.directory != DirectoryId::default())
        {
            if let Err(error) = self.links.note_directory(member.node, member.directory) {
                tracing::error!(
                    core = context.id,
                    node = member.node.0,
                    "cannot update node.toml: {error}. Check the disk"
                );
            }
        }
        if context.is_coordinator() {
            return self.on_core_members(context, core_members);
        }
        if self.membership.members_by_core[0].as_ref() != Some(&core_members) {
            self.membership.members_by_core[0] = Some(core_members.clone());
            context.outbox.send(COORDINATOR, Message::CoreMembers(Box::new(core_members)));
            self.refresh_peers(context);
        }
    }

    /// On the coordinator: records the members of one core's groups.
    pub(crate) fn on_core_members(&mut self, context: &mut Context, core_members: CoreMembers) {
        let core = usize::from(core_members.from);
        self.membership.members_by_core[core] = Some(core_members);
        self.broadcast_cluster_view(context);
    }

    pub(crate) fn broadcast_cluster_view(&mut self, context: &mut Context) {
        let Some((_, replica)) = self.replicas.iter().next() else { return };
        let first_roster = roster_of(context, replica);
        let members_by_core = &self.membership.members_by_core;
        let is_removed = members_by_core
            .iter()
            .all(|core_members| core_members.as_ref().is_some_and(|h| h.is_removed));
        let member = members_by_core.iter().flatten().flat_map(|core_members| &core_members.nodes);
        let configured = configured_roster(context).unwrap_or_default().nodes;
        let newer_nodes = configured.iter().chain(&self.membership.gossiped_roster.nodes);
        let newer_nodes = newer_nodes.filter(|member| member.node.0 > first_roster.last_node);
        let nodes: Vec<RosterEntry> =
            member.chain(&first_roster.nodes).chain(newer_nodes).copied().collect();
        let peers = self.membership.effective_addresses(&nodes);
        let gossiped = self.membership.gossiped_roster.clone();
        let endpoints = self.membership.endpoints.clone();
        let resolved_addresses = self.membership.dns.resolved.clone();
        let discovery = self.membership.discovery.clone();
        let ranking = self.membership.fitness.ranking.clone();
        let view = ClusterView {
            roster: first_roster,
            gossiped_roster: gossiped,
            peers,
            endpoints,
            discovery,
            ranking,
            resolved_addresses,
            is_removed,
        };
        if view != self.membership.view || !self.membership.is_view_broadcast {
            self.membership.is_view_broadcast = true;
            context.notify_other_cores(&CoordinatorMessage::Around(Box::new(view.clone())));
            self.on_cluster_view(context, view);
        }
    }

    /// Applies the view broadcast by the coordinator.
    pub(crate) fn on_cluster_view(&mut self, context: &mut Context, view: ClusterView) {
        if context.is_coordinator() && view.roster != self.membership.view.roster {
            audit_members(context, &view.roster);
        }
        self.links.require(view.roster.version);
        self.links.set_pins(&view.roster);
        self.links.set_looked_up(view.resolved_addresses.clone());
        reserve_descriptors(context, &view.roster);
        self.spread.is_configured = view.roster.layout.is_spread();
        self.spread.leaders_changed = true;
        self.membership.view = view;
        self.refresh_peers(context);
        // If all nodes waited for a better one, they would give up each shard before they had all.
        let delays_campaign = !self.should_lead(context, NodeId(context.node.node))
            && !self.membership.view.ranking.lacks_candidate;
        let delayed_before =
            std::mem::replace(&mut self.membership.delays_campaign, delays_campaign);
        // Dormant replicas are not woken for nothing.
        if delayed_before != delays_campaign || self.leadership.mode() != Mode::PerShard {
            self.for_each_replica(|_, _, replica| replica.group.set_reluctant(delays_campaign));
        }
        if self.membership.view.is_removed {
            self.membership.on_removed(context);
        }
    }

    /// Recomputes the peers, including members of local groups that the coordinator's view lacks.
    fn refresh_peers(&mut self, context: &Context) {
        let local_node = NodeId(context.node.node);
        let core_members = self
            .membership
            .members_by_core
            .iter()
            .flatten()
            .flat_map(|core_members| &core_members.nodes);
        let mut peers = self.membership.effective_addresses(core_members);
        peers.extend(self.membership.view.peers.iter().map(|(node, address)| (*node, *address)));
        peers.remove(&local_node);
        if peers == self.membership.peers {
            return;
        }
        let old_peers = std::mem::replace(&mut self.membership.peers, peers);
        self.membership.peers_changed = true;
        if !context.is_coordinator() {
            return;
        }
        for node in old_peers.into_keys() {
            if !self.membership.peers.contains_key(&node) && self.roster().has_removed(node) {
                tracing::info!(core = context.id, node = node.0, "node removed from the cluster");
                self.links.send(node, ShardId(0), &[REMOVED]);
            }
        }
    }

    /// On each tick: refreshes the peer set. The coordinator also gossips and checks health.
    pub(crate) fn drive_peers(&mut self, context: &mut Context, store: &mut Store) {
        self.sample_replicas(context);
        // Every change of the active cores sets `members_changed`, and must not delay the links.
        if std::mem::take(&mut self.membership.peers_changed) {
            self.sync_links_with_peers();
        }
        if self.membership.members_changed {
            self.refresh_core_members(context);
        }
        if self.links.told_removed {
            self.membership.on_removed(context);
        }
        if let Some(reason) = self.links.told_out {
            // A single peer, perhaps a copy with a forced quorum, must not stop a working cluster.
            let is_from_single_peer =
                matches!(reason, ExclusionReason::LeftBehind | ExclusionReason::Wiped);
            match is_from_single_peer
                && (self.membership.has_had_leader || !context.is_coordinator())
            {
                true => self.links.told_out = None,
                false => self.membership.exclude_self(&mut self.links, context, reason),
            }
        }
        if context.is_coordinator() {
            self.record_address_changes(context);
            self.membership.resolve_peer_names(&self.links, context);
            self.gossip(context, store);
            self.membership.probe_founders(&mut self.links, context);
            self.drive_fitness(context);
            self.refresh_discovery(context);
            if context.config.healing().is_enabled {
                self.update_silence_timers(context);
                self.gossip_health(context);
            }
            self.drive_version_raise(context, store);
            self.membership.rejoin_if_removed(context);
        }
    }

    fn sync_links_with_peers(&mut self) {
        if let Some(ExclusionReason::Twin | ExclusionReason::Diverged) = self.membership.exclusion {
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
        let Some(first_shard) = self.replicas.iter().next().map(|(first_shard, _)| first_shard)
        else {
            return;
        };
        self.announce_to_new_peers(context, first_shard);
        let Some((_, replica)) = self.replicas.iter().next() else { return };
        let has_leader = replica.group.leader().is_some();
        self.membership.has_had_leader |= has_leader;
        // A learner has no election timeout, so it keeps the name of a leader that is gone.
        let is_voter = replica.group.members().voters.contains(&NodeId(context.node.node));
        let is_reachable = |leader| is_voter || self.links.is_linked(leader);
        let has_serving_leader = replica.group.leader().is_some_and(is_reachable)
            && !matches!(self.leadership.serving(), Serving::Waits);
        let is_first_call = self.membership.leaderless_since_ns == 0;
        if has_serving_leader && !self.has_local_address_changed(context) || is_first_call {
            self.membership.leaderless_since_ns = now_ns;
            // Peers that should dial this node may be backing off. A stopping leader needs its
            // successors to be connected to each other.
            if is_first_call {
                self.membership.awaits_loading_until_ns =
                    now_ns + LOADING_WAIT_FACTOR * context.config.load_ns;
                self.links.ask_around();
            }
        } else if now_ns > self.membership.leaderless_since_ns + LEADERLESS_NS_MAX {
            if let Some(NodeId(node)) = awaited_founder(&self.links, context, replica)
                && !std::mem::replace(&mut self.membership.has_logged_founder_wait, true)
            {
                tracing::warn!(
                    "this node has no data, and votes only once node {node} has accepted its \
                     directory. Start that node. If this one has lost its directory, remove it \
                     (quoring-ctl remove-node) and start it with an empty directory and --join"
                );
            }
            self.membership.leaderless_since_ns = now_ns;
            self.links.ask_around();
        }
        let is_early =
            now_ns < self.membership.next_gossip_ns && !takes_rare_path(Point::GossipSoon);
        if is_early || self.membership.is_removed {
            return;
        }
        self.membership.next_gossip_ns = now_ns + GOSSIP_NS;
        if now_ns < self.membership.awaits_loading_until_ns {
            self.links.ask_around();
        }
        self.resend_address_changes(context, store);
        let mut message = Vec::new();
        // Gossip the addresses in use. The roster records a new one only with a leader and no
        // removal in progress, and both may depend on a peer connecting to that address first.
        let mut roster = self.roster().clone();
        for member in roster.nodes.iter_mut().filter(|member| self.links.is_linked(member.node)) {
            member.address = self.links.address_of(member.node).unwrap_or(member.address);
        }
        roster.encode(&mut message);
        message.push(ROSTER);
        let peers: Vec<NodeId> = self.membership.other_nodes().map(|(node, _)| node).collect();
        // The roster grows with the cluster, so each period sends it to a rotating subset.
        let periods = peers.len().div_ceil(ROSTERS_PER_GOSSIP_MAX) as u64;
        let period = now_ns / GOSSIP_NS + context.node.node;
        for (index, node) in (0..).zip(peers) {
            if self.links.is_linked(node) {
                if (index + period).is_multiple_of(periods) {
                    self.links.send(node, ShardId(first_shard), &message);
                }
                announce_endpoint(&mut self.links, context, node, first_shard);
            }
        }
        self.send_node_status(context, None);
    }

    /// A peer has accepted a connection. If it is still loading, it may have the newest log.
    pub(crate) fn on_peer_listens(&mut self, context: &mut Context, node: NodeId) {
        if context.now.mono_ns < self.membership.awaits_loading_until_ns
            && !self.links.is_linked(node)
        {
            context.notify_other_cores(&CoordinatorMessage::Loading(node));
            self.replicas.prolong_surveys(node);
        }
    }

    /// Handles a roster gossiped by a peer.
    pub(crate) fn on_gossip(&mut self, context: &mut Context, message: &[u8]) {
        let Some(gossiped) = Roster::decode(message) else { return };
        gossiped.nodes.iter().for_each(|member| self.links.hear_of(member.node, member.address));
        let last_known_node =
            self.roster().last_node.max(self.membership.gossiped_roster.last_node);
        let local_node = NodeId(context.node.node);
        let is_newer = gossiped.last_node > last_known_node || gossiped.has_removed(local_node);
        if is_newer && context.is_coordinator() && gossiped != self.membership.gossiped_roster {
            self.membership.gossiped_roster = gossiped;
            self.broadcast_cluster_view(context);
        }
    }

    /// A founder that is not accepted yet may have lost its directory, and must serve no reads.
    pub(crate) fn awaits_founder_approval(&self, context: &Context) -> bool {
        self.replicas
            .iter()
            .next()
            .is_some_and(|(_, it)| awaited_founder(&self.links, context, it).is_some())
    }
}

impl Membership {
    pub(crate) fn has_applied_own_removal(&self) -> bool {
        self.view.is_removed && self.exclusion.is_none()
    }

    pub(crate) fn other_nodes(&self) -> impl Iterator<Item = (NodeId, SocketAddr)> {
        self.peers.iter().map(|(node, address)| (*node, *address))
    }

    pub(crate) fn endpoints(&self) -> &ClientEndpoints {
        &self.view.endpoints
    }

    /// Whether a peer is responsive, according to the coordinator, which alone receives gossip.
    pub(crate) fn is_peer_responsive(&self, node: NodeId) -> bool {
        self.view.discovery.responsive.contains(&node)
    }

    /// Whether peers report this node as removed. Its own groups may learn that later, or never.
    pub(crate) fn is_reported_removed(&self, context: &Context) -> bool {
        self.view.gossiped_roster.has_removed(NodeId(context.node.node))
    }

    pub(crate) fn on_removed(&mut self, context: &mut Context) {
        if !std::mem::replace(&mut self.is_removed, true) {
            context.notify_other_cores(&CoordinatorMessage::Removed);
            tracing::error!(
                core = context.id,
                node = context.node.node,
                "this node was removed from the cluster and serves no clients. Stop it. To use \
                 the machine again, start it with an empty directory and --join"
            );
        }
    }

    /// Stops the process to join again, if this node learns at startup that it was removed. One
    /// that is removed while it runs stays out, since the operator is about to stop it.
    fn rejoin_if_removed(&self, context: &Context) {
        let is_wanted = context.config.healing().auto_rejoin && context.config.join.is_some();
        if is_wanted && self.is_removed && self.exclusion.is_none() && !self.has_had_leader {
            context.host.stop_to_rejoin();
        }
    }

    /// Handles a data directory that lacks acknowledged entries: this node's, or its leader's.
    pub(crate) fn on_log_loss(
        &mut self,
        links: &mut Links,
        context: &mut Context,
        shard: ShardId,
        loss: LogLoss,
    ) {
        if self.exclusion.is_some() {
            return;
        }
        let (core, node, shard) = (context.id, context.node.node, shard.0);
        let reason = match loss {
            LogLoss::Own { confirmed, has, leader } => {
                tracing::error!(
                    core,
                    node,
                    shard,
                    confirmed = confirmed.0,
                    has = has.0,
                    "this node's data directory is stale: it lacks writes acknowledged to leader \
                     {}. Stop it, remove the node (quoring-ctl remove-node {node}), and start it \
                     with an empty directory and --join",
                    leader.0
                );
                ExclusionReason::Outdated
            }
            LogLoss::Leaders { committed, leader } => {
                tracing::error!(
                    core,
                    node,
                    shard,
                    committed = committed.0,
                    "leader {} lacks acknowledged writes that this node has, because another \
                     node's disk has lost them. This node is excluded, to keep them. Stop \
                     it, do not wipe it, and see \"A node has writes that the others have lost\" \
                     in the runbooks",
                    leader.0
                );
                ExclusionReason::Diverged
            }
        };
        self.exclude_self(links, context, reason);
    }

    /// Withdraws this node from the cluster. An outdated or diverged one cannot start again.
    fn exclude_self(&mut self, links: &mut Links, context: &mut Context, reason: ExclusionReason) {
        if self.exclusion.is_some() {
            return;
        }
        let stored = match reason {
            ExclusionReason::Outdated => links.note_outdated(),
            ExclusionReason::Diverged => links.note_diverged(),
            ExclusionReason::Twin | ExclusionReason::LeftBehind | ExclusionReason::Wiped => Ok(()),
        };
        if let Err(error) = stored {
            tracing::error!(
                core = context.id,
                "cannot store the exclusion in the data directory: {error}. Check the disk"
            );
        }
        context.notify_other_cores(&CoordinatorMessage::Out(reason));
        self.on_exclusion(links, reason);
    }

    /// An outdated node reconnects, so that peers learn the reason. A duplicate process does not,
    /// since it would displace the original when that restarts. Nor does a diverged node.
    pub(crate) fn on_exclusion(&mut self, links: &mut Links, reason: ExclusionReason) {
        self.exclusion = Some(reason);
        self.is_removed = true;
        match reason {
            ExclusionReason::Outdated => links.break_all(),
            ExclusionReason::Twin | ExclusionReason::Diverged => links.forget_all(),
            ExclusionReason::LeftBehind | ExclusionReason::Wiped => {}
        }
    }

    /// A founding node's flags do not list nodes that joined later, so those dial the founders.
    fn probe_founders(&mut self, links: &mut Links, context: &Context) {
        let Some(cluster) = &context.config.cluster else { return };
        let has_joined = !cluster.founders.contains(&cluster.node) && !self.is_removed;
        if has_joined && context.now.mono_ns >= self.next_founder_probe_ns {
            self.next_founder_probe_ns = context.now.mono_ns + FOUNDER_DIAL_INTERVAL_NS;
            cluster.founders.iter().for_each(|node| links.dial_once(*node));
        }
    }
}

/// A founder that has to accept this node's directory before the replica takes part in its
/// first election. It may know the node by another directory (`docs/adr/0012`).
pub(crate) fn awaited_founder(
    links: &Links,
    context: &Context,
    replica: &Replica,
) -> Option<NodeId> {
    let voters = &replica.group.members().voters;
    let is_new = replica.group.term().0 == 0
&& voters.contains(&NodeId(context.node.node))
// A joining node never gets an ID that another directory had.
&& context.config.join.is_none()
&& !Fault::VotesUnmet.is_injected();
    is_new.then(|| voters.iter().copied().find(|node| !links.is_accepted_by(*node)))?
}

/// A proxied client takes two descriptors at its node. A single leader takes one for each client of
/// every node, whereas spread leaders proxy only administrative commands.
fn reserve_descriptors(context: &mut Context, roster: &Roster) {
    if Fault::TunnelsUncounted.is_injected() {
        return;
    }
    let nodes = roster.nodes.len().max(1);
    let before = context.clients_max();
    context.descriptors_per_client = if roster.layout.is_spread() { nodes.min(2) } else { nodes };
    if context.clients_max() < before && context.is_coordinator() {
        tracing::warn!(
            asked = context.config.maxclients,
            maxclients = context.clients_max(),
            open_files_per_client = context.descriptors_per_client,
            "fewer clients are admitted, since forwarded clients need open files too; raise the \
             limit (ulimit -n)"
        );
    }
}

/// The roster from the configuration. In tests, a node without replicas still has peers.
pub(super) fn configured_roster(context: &Context) -> Option<Roster> {
    context.config.cluster.as_ref().map(|cluster| cluster.members().roster)
}

/// A group's roster, or the configured one if an older version created the group without any.
pub(crate) fn roster_of(context: &Context, replica: &Replica) -> Roster {
    let roster = &replica.group.members().roster;
    match roster.nodes.is_empty() {
        true => configured_roster(context).unwrap_or_default(),
        false => roster.clone(),
    }
}

fn audit_members(context: &Context, roster: &Roster) {
    context.audit("members-changed", |line| {
        let member = |it: &RosterEntry| format!("{} {} {:?}", it.node.0, it.address, it.duty);
        let members: Vec<String> = roster.nodes.iter().map(member).collect();
        let line = line.text("members", members.join(", ").to_lowercase());
        line.number("version", roster.version.0.into())
    });
}
