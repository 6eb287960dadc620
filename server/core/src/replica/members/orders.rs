//! Validates membership commands and join requests. This file only starts a change; [`super::plan`]
//! completes it. The roster is the replicated member list.

use std::net::SocketAddr;

use base::config::cluster::{Cluster, NODES_MAX};
use replication::group::roster::{
    Duty, Known, Roster, Split, decode_address, encode_address, take,
};
use replication::group::{Members, NodeId};
use replication::link::hello::DirectoryId;
use replication::link::meeting::{self, Welcome};
use replication::version::Version;

use super::plan::{FIRST, is_growing, without};
use crate::context::Context;
use crate::links::Links;
use crate::mesh::kinds::JOIN;
use crate::mesh::members::MembersOrder;
use crate::replica::Replication;
use crate::replica::lead::Serving;
use crate::replica::leadership::Leadership;
use crate::replica::leadership::Mode;
use crate::replica::members::plan::members_of_first;
use crate::replica::members::split::check_split;
use crate::replica::members::versions::check_raise;
use crate::replica::spread::limits::{NARROW_NODES_MAX, SPREAD_NODES_MAX};
use crate::store::Store;

const UNDER_WAY: &str = "another change is under way; ask again in a moment";

impl Replication {
    /// Starts a membership change, which completes asynchronously. Returns the affected node.
    pub fn obey_members(
        &mut self,
        context: &Context,
        store: &mut Store,
        order: MembersOrder,
    ) -> Result<NodeId, String> {
        if matches!(order, MembersOrder::Split(_)) && !self.replicas.is_grouped() {
            return Err("a standalone server splits at a start with a larger --shards".into());
        }
        self.check_primary()?;
        let members = members_of_first(&self.links, &self.replicas, context)
            .ok_or("this node has no cluster")?;
        if let MembersOrder::MoveShard { shard, from, to } = order {
            return self.order_move(context, shard, from, to).map(|()| to);
        }
        // A machine that lost its directory while joining would wait for itself.
        if let MembersOrder::Add { directory, .. } = order
            && let Ok(namesakes) = self.check_namesakes(context, directory)
            && let Some(learner) = members.learners.iter().find(|it| namesakes.contains(it))
        {
            self.obey_members(context, store, MembersOrder::Remove(*learner))?;
            return Err(UNDER_WAY.into());
        }
        let (goal, node) = self.goal_of_order(context, &members, order)?;
        if goal == members {
            return Ok(node);
        }
        if members.roster.layout.split != Split::None {
            return Err("the shards are being split; ask again in a moment".into());
        }
        if let Some(known) = members.roster.nodes.iter().find(|of| of.duty == Duty::Leaving)
            && order != MembersOrder::Undrain(known.node)
            && !matches!(order, MembersOrder::Forget(_))
        {
            return Err(format!("node {} is being removed; one at a time", known.node.0));
        }
        let is_next = self.is_followed() && self.membership.deferred.is_none_or(|it| it == order);
        if !is_next {
            return Err(UNDER_WAY.into());
        }
        if !self.replicas.change_first(store, &goal) {
            self.membership.deferred = store.away.unchanged.contains(&0).then_some(order);
            return self.membership.deferred.map(|_| node).ok_or_else(|| UNDER_WAY.into());
        }
        self.membership.deferred = None;
        self.membership.split.failure = None;
        tracing::info!(
            core = context.id,
            change = order.name(),
            node = node.0,
            "changing cluster membership"
        );
        Ok(node)
    }

    /// Returns whether an order still waits for shard 0.
    pub(super) fn retry_deferred(&mut self, context: &Context, store: &mut Store) -> bool {
        if let Some(order) = self.membership.deferred.take()
            && let Err(why) = self.obey_members(context, store, order)
        {
            tracing::warn!(change = order.name(), "membership change abandoned: {why}");
        }
        self.membership.deferred.is_some()
    }

    /// The members of shard 0's group after `order`, and the affected node.
    fn goal_of_order(
        &self,
        context: &Context,
        members: &Members,
        order: MembersOrder,
    ) -> Result<(Members, NodeId), String> {
        let (mut goal, own) = (members.clone(), NodeId(context.node.node));
        let node = match order {
            MembersOrder::Add { address, directory } => {
                let mut known = members.roster.nodes.iter();
                if let Some(known) = known.find(|known| known.directory == directory) {
                    return Ok((goal, known.node));
                }
                self.check_join(context, members, address, directory)?;
                let node = goal.roster.add(address, directory);
                goal.learners.push(node);
                node
            }
            MembersOrder::Remove(node) => {
                self.check_removal(context, members, node)?;
                known_of(&mut goal.roster, node)?.duty = Duty::Leaving;
                node
            }
            MembersOrder::Forget(node) => {
                return Ok((self.check_forget(context, members, node)?, node));
            }
            MembersOrder::Drain(node) => {
                self.check_others_lead(context, members, node)?;
                known_of(&mut goal.roster, node)?.duty = Duty::Drained;
                node
            }
            MembersOrder::Undrain(node) => {
                known_of(&mut goal.roster, node)?.duty = Duty::Full;
                node
            }
            MembersOrder::Move(node, address) => {
                known_of(&mut goal.roster, node)?.address = address;
                node
            }
            MembersOrder::Raise(asked) => {
                goal.roster.version = check_raise(&self.links, context, &members.roster, asked)?;
                own
            }
            MembersOrder::Spread(replicas) => {
                goal.roster.layout = self.membership.check_spread(context, members, replicas)?;
                own
            }
            MembersOrder::Together => {
                goal.roster.layout = self.spread.check_together(members)?;
                own
            }
            MembersOrder::Split(count) => {
                goal.roster.layout = check_split(&self.links, context, members, count)?;
                own
            }
            MembersOrder::Balance(_) if self.leadership.mode() != Mode::PerShard => {
                return Err("leaders are together: there is nothing to balance".into());
            }
            MembersOrder::Balance(is_on) => {
                goal.roster.layout.is_balanced = is_on;
                own
            }
            MembersOrder::MoveShard { to, .. } => to,
        };
        Ok((goal, node))
    }

    /// Handles a join request forwarded by a follower.
    pub(crate) fn on_join_passed_on(
        &mut self,
        context: &Context,
        store: &mut Store,
        message: &[u8],
    ) {
        let mut rest = message;
        let directory = take(&mut rest).map(DirectoryId);
        if let (Some(directory), Some(address)) = (directory, decode_address(&mut rest)) {
            // The joiner retries, and gets any error from the node that it contacted.
            let _ = self.obey_members(context, store, MembersOrder::Add { address, directory });
        }
    }

    fn check_primary(&self) -> Result<(), String> {
        match self.leadership.serving() {
            _ if !self.replicas.is_grouped() => Err("this node is not part of a cluster".into()),
            Serving::Everything if self.handover.is_idle() => Ok(()),
            Serving::AsReplica(Some(NodeId(node))) => {
                Err(format!("this node follows node {node}; ask that one"))
            }
            _ => Err("no node leads at the moment; ask again in a moment".into()),
        }
    }

    /// Checks whether a new node may join at this address. Followers can check this too.
    fn check_join(
        &self,
        context: &Context,
        members: &Members,
        address: SocketAddr,
        directory: DirectoryId,
    ) -> Result<(), String> {
        let replaced = self.check_namesakes(context, directory)?;
        let mut others = members.roster.nodes.iter().filter(|it| !replaced.contains(&it.node));
        if let Some(known) = others.find(|known| known.address == address) {
            let node = known.node.0;
            return Err(format!(
                "node {node} is at {address}, with another data directory. If that is lost, \
                 remove the node first: remove-node {node}"
            ));
        }
        let most = if members.roster.layout.is_spread() { SPREAD_NODES_MAX } else { NODES_MAX };
        if members.roster.nodes.len() >= (most + replaced.len()).min(SPREAD_NODES_MAX) {
            return Err(format!("a cluster has {most} nodes at most"));
        }
        if members.roster.nodes.len() >= NARROW_NODES_MAX && members.roster.version < Version::WIDE
        {
            return Err(format!(
                "more than {NARROW_NODES_MAX} nodes need version 7 of the cluster. Upgrade all \
                 nodes, then run quoring-ctl raise-version"
            ));
        }
        match members.learners[..] {
            [second] if is_growing(context, members) && self.is_near(second) => Ok(()),
            [.., node] => Err(format!("node {} is joining; one at a time", node.0)),
            [] => Ok(()),
        }
    }

    fn check_removal(
        &self,
        context: &Context,
        members: &Members,
        node: NodeId,
    ) -> Result<(), String> {
        let rest = without(members, node);
        if rest.voters.is_empty() {
            return Err(format!("node {} is the last one", node.0));
        }
        if let Some(shard) = self.shards_down().next() {
            return Err(format!(
                "shard {shard} has no leader, and a removal changes every shard. Start a majority \
                 of its replicas first"
            ));
        }
        if !self.has_majority(&rest) {
            let own = NodeId(context.node.node);
            let there = |voter: &&NodeId| **voter == own || self.links.is_linked(**voter);
            let (count, all) = (rest.voters.iter().filter(there).count(), rest.voters.len());
            return Err(match count * 2 > all {
                true => "the followers lag too far behind; ask again in a moment".into(),
                false => format!(
                    "without node {} only {count} of {all} nodes would be up, which is no \
                     majority: the quorum would be lost. Start the others first",
                    node.0
                ),
            });
        }
        // Removing an unreachable node takes away no candidate for leadership.
        let is_there = node.0 == context.node.node || self.links.is_linked(node);
        match members.voters.contains(&node) && is_there {
            true => self.check_others_lead(context, members, node),
            false => Ok(()),
        }
    }

    /// Returns the members without the node.
    fn check_forget(
        &self,
        context: &Context,
        members: &Members,
        node: NodeId,
    ) -> Result<Members, String> {
        let (rest, NodeId(number)) = (without(members, node), node);
        Err(match () {
            () if number == 0 || number > members.roster.last_node => {
                format!("there is no node {number}")
            }
            () if rest == *members => return Ok(rest),
            () if number == context.node.node || self.links.is_heard(node) => {
                format!("node {number} is up")
            }
            () if self.shards_down().next().is_none() => {
                "no shard is down; use quoring-ctl remove-node".into()
            }
            () if !self.has_majority(&rest) => {
                "the followers lag too far behind; ask again in a moment".into()
            }
            () => return Ok(rest),
        })
    }

    /// Checks that a voter other than `node` is reachable and may lead.
    fn check_others_lead(
        &self,
        context: &Context,
        members: &Members,
        node: NodeId,
    ) -> Result<(), String> {
        let own = NodeId(context.node.node);
        let can = |voter: &NodeId| {
            *voter != node
                && (*voter == own || self.links.is_linked(*voter))
                && self.may_lead(context, *voter)
        };
        match members.voters.iter().any(can) {
            true => Ok(()),
            false => Err(format!("no other node than {} is up and may lead", node.0)),
        }
    }

    /// The node ID that belongs to a data directory.
    pub fn number_of(&self, directory: DirectoryId) -> Option<NodeId> {
        let nodes = &self.roster().nodes;
        let known = nodes.iter().find(|known| match known.directory == DirectoryId::default() {
            true => self.links.directory_of(known.node) == Some(directory),
            false => known.directory == directory,
        });
        known.map(|known| known.node)
    }

    /// The initial cluster configuration for the node with this directory, if it is a member.
    pub fn welcome(&self, context: &Context, directory: DirectoryId) -> Option<Cluster> {
        let (node, of) = (self.number_of(directory)?, context.config.cluster.as_ref()?);
        let nodes = self.roster().nodes.iter();
        let nodes = nodes.map(|known| (known.node, known.address)).collect();
        let (founders, lost) = (of.founders.clone(), of.lost.clone());
        let (founded, epoch) = (of.founded, of.epoch);
        let keys = of.keys;
        Some(Cluster { keys, founders, founded, epoch, lost, ..Cluster::of(of.id, node, nodes) })
    }

    /// Answers a machine without a node ID that has connected to the peer port.
    pub(crate) fn answer_meeting(
        &mut self,
        context: &Context,
        store: &mut Store,
        question: &meeting::Question,
    ) -> meeting::Answer {
        let shards = context.shard_count() as u16;
        if question.shards != 0 && question.shards != shards {
            let asked = question.shards;
            return meeting::Answer::Wait(format!(
                "the cluster has {shards} shards, not {asked}: leave out --shards"
            ));
        }
        let own_ms = context.config.election_timeout_ms as u16;
        if let Some(why) = question.differs_in_timeout(own_ms) {
            return meeting::Answer::Wait(why);
        }
        if let Some(why) = question.lacks_version(self.roster().version) {
            return meeting::Answer::Wait(why);
        }
        if let Some(of) = self.welcome(context, question.directory) {
            return meeting::Answer::Welcome(Welcome {
                node: of.node,
                epoch: of.epoch,
                shards,
                founded: of.founded,
                founders: of.founders,
                lost: of.lost,
                roster: self.roster().clone(),
            });
        }
        if self.shares_settings(context)
            && let Some(refusal) = self.settings.screen_joiner(context, question.means)
        {
            return refusal;
        }
        let (address, directory) = (question.address, question.directory);
        match self.obey_members(context, store, MembersOrder::Add { address, directory }) {
            Ok(NodeId(node)) => meeting::Answer::Wait(format!("it becomes node {node}")),
            Err(why) => {
                pass_on_join(&mut self.links, &self.leadership, address, directory);
                let is_new = |members: &Members| {
                    members.roster.nodes.iter().all(|known| known.directory != directory)
                };
                let members = members_of_first(&self.links, &self.replicas, context).filter(is_new);
                let why = members
                    .and_then(|members| {
                        self.check_join(context, &members, address, directory).err()
                    })
                    .unwrap_or(why);
                meeting::Answer::Wait(format!("node {}: {why}", context.node.node))
            }
        }
    }
}

/// Forwards a join request to the leader.
pub(crate) fn pass_on_join(
    links: &mut Links,
    leadership: &Leadership,
    address: SocketAddr,
    directory: DirectoryId,
) {
    if let Serving::AsReplica(Some(leader)) = leadership.serving() {
        let mut message = directory.0.to_vec();
        encode_address(&address, &mut message);
        message.push(JOIN);
        links.send(leader, FIRST, &message);
    }
}

fn known_of(roster: &mut Roster, node: NodeId) -> Result<&mut Known, String> {
    let last = roster.last_node;
    roster.get_mut(node).ok_or_else(|| match node.0 <= last {
        true => format!("node {} was removed", node.0),
        false => format!("there is no node {}", node.0),
    })
}
