//! The nodes of the cluster, as far as this node knows. Each core tells the first one whom its
//! groups have, and that one tells all: a node has links with another as long as any group of any
//! core has it.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use replication::buggify::{Point, is_taken};
use replication::fault::{Fault, is_planted};
use replication::group::roster::{Duty, Known, Roster};
use replication::group::{Loss, NodeId};
use replication::ids::ShardId;
use replication::link::hello::DirectoryId;

use super::limits::ROSTERS_PER_GOSSIP_MAX;
use crate::context::{COORDINATOR, Context};
use crate::limits::{GOSSIP_NS, LEADERLESS_NS_MAX};
use crate::machine::founding::FOUNDER_CALL_NS;
use crate::mesh::kinds::{REMOVED, ROSTER};
use crate::mesh::lead::Word;
use crate::mesh::members::{Around, Entrances, GroupsHave, Out};
use crate::mesh::message::Message;
use crate::replica::Replication;
use crate::replica::lead::Serving;
use crate::replica::shard::Replica;
use crate::store::Store;

impl Replication {
    /// The other nodes, and where they are.
    pub(crate) fn other_nodes(&self) -> impl Iterator<Item = (NodeId, SocketAddr)> {
        self.membership.peers.iter().map(|(node, address)| (*node, *address))
    }

    pub(crate) fn entrances(&self) -> &Entrances {
        &self.membership.around.entrances
    }

    /// Gossip goes to the first core, so only that one can tell silence.
    pub(crate) fn is_heard_by_first(&self, node: NodeId) -> bool {
        self.membership.around.outlook.heard.contains(&node)
    }

    pub fn roster(&self) -> &Roster {
        &self.membership.around.roster
    }

    /// Whether a node may lead: it votes, and nobody wants otherwise.
    pub(crate) fn may_lead(&self, context: &Context, node: NodeId) -> bool {
        if node.0 == context.node.node && self.is_out(context) {
            return false;
        }
        self.roster().get(node).is_none_or(|known| known.duty == Duty::Full)
    }

    /// Others say that this node was removed. What its own groups have comes later, or never.
    pub(crate) fn is_out(&self, context: &Context) -> bool {
        self.membership.around.heard.has_removed(NodeId(context.node.node))
    }

    /// A core begins: it knows what its own groups have, and what it was told.
    pub(crate) fn begin_membership(&mut self, context: &mut Context) {
        let cores = if context.is_coordinator() { context.config.cores } else { 1 };
        self.membership.of_cores = vec![None; cores];
        self.membership.followed = vec![None; context.config.cores];
        let first = self.replicas.iter().next().map(|(_, replica)| roster_of(context, replica));
        if let Some(roster) = first.or_else(|| told_roster(context)) {
            self.take_told_addresses(context, &roster);
            self.membership.around.peers = self.reached(&roster.nodes);
            self.membership.around.roster = roster;
        }
        self.begin_versions();
        self.links.set_pins(&self.membership.around.roster);
        self.note_members(context);
        self.refresh_peers(context);
        self.use_peers();
        // An operator may have said where nodes were some time ago.
        for known in self.roster().nodes.clone() {
            self.links.hear_of(known.node, known.address);
        }
    }

    /// Members are other ones than they were, or this core starts.
    fn note_members(&mut self, context: &mut Context) {
        self.membership.changed = false;
        if !self.replicas.is_grouped() {
            return;
        }
        let own = NodeId(context.node.node);
        // The roster of a shard that has moved away stays as it was.
        let current = self.replicas.iter().filter(|(shard, _)| *shard == 0 || !self.is_spread());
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
        };
        for known in have.nodes.iter().filter(|known| known.directory != DirectoryId::default()) {
            if let Err(error) = self.links.note_directory(known.node, known.directory) {
                tracing::error!(core = context.id, node = known.node.0, "node.toml: {error}");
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

    /// A core's groups have these.
    pub(crate) fn on_groups_have(&mut self, context: &mut Context, have: GroupsHave) {
        let place = usize::from(have.from);
        self.membership.of_cores[place] = Some(have);
        self.tell_around(context);
    }

    pub(crate) fn tell_around(&mut self, context: &mut Context) {
        let Some((_, replica)) = self.replicas.iter().next() else { return };
        let first = roster_of(context, replica);
        let of_cores = &self.membership.of_cores;
        let removed = of_cores.iter().all(|have| have.as_ref().is_some_and(|h| h.without_own));
        let known = of_cores.iter().flatten().flat_map(|have| &have.nodes);
        let told = told_roster(context).unwrap_or_default().nodes;
        let later = told.iter().chain(&self.membership.heard.nodes);
        let later = later.filter(|known| known.node.0 > first.last_node);
        let nodes: Vec<Known> = known.chain(&first.nodes).chain(later).copied().collect();
        let (peers, heard) = (self.reached(&nodes), self.membership.heard.clone());
        let entrances = self.membership.entrances.clone();
        let named = self.membership.names.found.clone();
        let outlook = self.membership.outlook.clone();
        let ranking = self.membership.fitness.ranking.clone();
        let around =
            Around { roster: first, heard, peers, entrances, outlook, ranking, named, removed };
        if around != self.membership.around || !self.membership.around_told {
            self.membership.around_told = true;
            context.tell_others(&Word::Around(Box::new(around.clone())));
            self.on_around(context, around);
        }
    }

    /// The first core's word.
    pub(crate) fn on_around(&mut self, context: &mut Context, around: Around) {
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
        if was_reluctant != reluctant || !self.is_spread() {
            self.for_each_replica(|_, _, replica| replica.group.set_reluctant(reluctant));
        }
        if self.membership.around.removed {
            self.on_removed(context);
        }
    }

    /// Also whom a group here has and the first core has not heard of, or not yet.
    fn refresh_peers(&mut self, context: &Context) {
        let own = NodeId(context.node.node);
        let have = self.membership.of_cores.iter().flatten().flat_map(|have| &have.nodes);
        let mut peers = self.reached(have);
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
                tracing::info!(core = context.id, node = node.0, "the node is removed");
                self.links.send(node, ShardId(0), &[REMOVED]);
            }
        }
    }

    /// This node takes no part any more.
    pub(crate) fn on_removed(&mut self, context: &mut Context) {
        if !std::mem::replace(&mut self.membership.removed, true) {
            context.tell_others(&Word::Removed);
            tracing::error!(
                core = context.id,
                node = context.node.node,
                "this node was removed from the cluster: it takes no part and answers nobody. \
                 Stop it. To use the machine again, start it with an empty directory and --join"
            );
        }
    }

    /// A leader has had more confirmed by this node than its directory has: that is an old one.
    pub(crate) fn on_loss(&mut self, context: &mut Context, shard: ShardId, loss: Loss) {
        if self.membership.out.is_some() {
            return;
        }
        let Loss { confirmed, has, leader } = loss;
        tracing::error!(
            core = context.id,
            node = context.node.node,
            shard = shard.0,
            confirmed = confirmed.0,
            has = has.0,
            "this node's data directory is older than what the node had confirmed to node {}, \
             which leads: it was put back from a copy. It takes no part in the cluster; the others \
             go on. Stop it, take the node out (quoring-ctl remove-node {}), and start it with an \
             empty directory and --join",
            leader.0,
            context.node.node
        );
        self.leave(context, Out::Outdated);
    }

    /// This node takes no part any more; with an old directory neither does a later start.
    fn leave(&mut self, context: &mut Context, why: Out) {
        if self.membership.out.is_some() {
            return;
        }
        if why == Out::Outdated
            && let Err(error) = self.links.note_outdated()
        {
            tracing::error!(core = context.id, "node.toml: {error}");
        }
        context.tell_others(&Word::Out(why));
        self.on_out(why);
    }

    /// A node with an old directory connects anew, so that the others hear why. One that is a
    /// second process does not: it would take the place of the first one when that restarts.
    pub(crate) fn on_out(&mut self, why: Out) {
        (self.membership.out, self.membership.removed) = (Some(why), true);
        match why {
            Out::Outdated => self.links.break_all(),
            Out::Twin => self.links.forget_all(),
            Out::LeftBehind | Out::Wiped => {}
        }
    }

    /// Once a tick.
    pub(crate) fn drive_peers(&mut self, context: &mut Context, store: &mut Store) {
        if self.membership.changed {
            self.note_members(context);
        } else if std::mem::take(&mut self.membership.peers_changed) {
            self.use_peers();
        }
        if self.links.told_removed {
            self.on_removed(context);
        }
        if let Some(why) = self.links.told_out {
            // One node, with a copy that went on alone perhaps, must not end a cluster that works.
            let by_one = matches!(why, Out::LeftBehind | Out::Wiped);
            match by_one && (self.membership.has_had_leader || !context.is_coordinator()) {
                true => self.links.told_out = None,
                false => self.leave(context, why),
            }
        }
        if context.is_coordinator() {
            self.note_moves(context);
            self.look_up_names(context);
            self.gossip(context, store);
            self.call_founders(context);
            self.drive_fitness(context);
            self.refresh_outlook(context);
        }
    }

    /// A founder that has to accept this node's directory before the replica takes part in its
    /// first election. It may know the node by another directory (`docs/adr/0012`).
    pub(crate) fn unmet_founder(&self, context: &Context, replica: &Replica) -> Option<NodeId> {
        let voters = &replica.group.members().voters;
        // A machine that joins gets no number that another directory had.
        let is_new = replica.group.term().0 == 0
            && voters.contains(&NodeId(context.node.node))
            && context.config.join.is_none()
            && !is_planted(Fault::VotesUnmet);
        is_new.then(|| voters.iter().copied().find(|node| !self.links.has_met(*node)))?
    }

    /// The flags of a founder do not name the nodes that have joined, so these call it.
    fn call_founders(&mut self, context: &Context) {
        let Some(cluster) = &context.config.cluster else { return };
        let has_joined = !cluster.founders.contains(&cluster.node) && !self.membership.removed;
        if has_joined && context.now.mono_ns >= self.membership.next_call_ns {
            self.membership.next_call_ns = context.now.mono_ns + FOUNDER_CALL_NS;
            cluster.founders.iter().for_each(|node| self.links.ask(*node));
        }
    }

    fn use_peers(&mut self) {
        if self.membership.out == Some(Out::Twin) {
            return;
        }
        let peers: Vec<_> = self.other_nodes().collect();
        self.links.set_peers(&peers);
        self.links.set_last_node(self.roster().last_node);
    }

    /// Now and then the others hear who is in the cluster; and who hears of no leader of all shards
    /// asks, as does one that others may look for elsewhere.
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
            && !matches!(self.replicas.serving, Serving::Waits);
        let begins = self.membership.leaderless_ns == 0;
        if is_led && !self.has_moved(context) || begins {
            self.membership.leaderless_ns = now_ns;
            // Who should connect here may have given it up for a while. A leader that stops hands
            // over to nodes that are linked with each other.
            if begins {
                self.links.ask_around();
            }
        } else if now_ns > self.membership.leaderless_ns + LEADERLESS_NS_MAX {
            if let Some(NodeId(node)) = self.unmet_founder(context, replica)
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
        // A move enters the roster only with a leader and no removal under way. Both may need the
        // link that another node cannot make without the new address.
        let mut roster = self.roster().clone();
        for known in roster.nodes.iter_mut().filter(|known| self.links.is_linked(known.node)) {
            known.address = self.links.address_of(known.node).unwrap_or(known.address);
        }
        roster.encode(&mut message);
        message.push(ROSTER);
        let others: Vec<NodeId> = self.other_nodes().map(|(node, _)| node).collect();
        // The roster grows with the nodes. Of many, some get it from each node, in turns.
        let turns = others.len().div_ceil(ROSTERS_PER_GOSSIP_MAX) as u64;
        let turn = now_ns / GOSSIP_NS + context.node.node;
        for (place, node) in (0..).zip(others) {
            if self.links.is_linked(node) {
                if (place + turn).is_multiple_of(turns) {
                    self.links.send(node, ShardId(first), &message);
                }
                self.say_entrance(context, node, first);
            }
        }
        self.say_status(context, None);
    }

    /// Another node says who is in the cluster.
    pub(crate) fn on_hearsay(&mut self, context: &mut Context, message: &[u8]) {
        let Some(heard) = Roster::decode(message) else { return };
        heard.nodes.iter().for_each(|known| self.links.hear_of(known.node, known.address));
        let known = self.roster().last_node.max(self.membership.heard.last_node);
        let own = NodeId(context.node.node);
        let news = heard.last_node > known || heard.has_removed(own);
        if news && context.is_coordinator() && heard != self.membership.heard {
            self.membership.heard = heard;
            self.tell_around(context);
        }
    }
}

/// A node without replicas has nodes to talk to all the same: in tests.
fn told_roster(context: &Context) -> Option<Roster> {
    context.config.cluster.as_ref().map(|cluster| cluster.members().roster)
}

/// Also where a cluster that older programs began has none yet.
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
