//! Validates membership commands and join requests. This file only starts a change; [`super::plan`]
//! completes it. The roster is the replicated member list.

use std::net::SocketAddr;

use base::config::cluster::{Cluster, NODES_MAX};
use base::refusal::RefusalKind;
use faults::Fault;
use replication::group::roster::{
    Duty, Leaders, Roster, RosterEntry, Split, decode_address, encode_address, take,
};
use replication::group::{Members, NodeId};
use replication::link::hello::DirectoryId;
use replication::link::join_protocol::{self, JoinRequest, READ_REPLICAS_NEED_VERSION, Welcome};
use replication::version::Version;

use super::plan::{FIRST_SHARD, awaits_third_node, without_node};
use crate::context::Context;
use crate::links::Links;
use crate::mesh::kinds::JOIN;
use crate::mesh::members::MembershipChange;
use crate::replica::Replication;
use crate::replica::lead::Serving;
use crate::replica::leadership::{Leadership, Mode};
use crate::replica::members::plan::members_for_change;
use crate::replica::members::versions::check_version_raise;
use crate::replica::split::restart::check_split;
use crate::replica::spread::limits::SPREAD_NODES_MAX;
use crate::store::Store;

const CHANGE_IN_PROGRESS: &str = "another change is under way";

/// Follows the address in a forwarded join request.
const AS_READ_REPLICA: u8 = 1;

impl Replication {
    /// Starts a membership change, which completes asynchronously. Returns the affected node.
    pub(crate) fn obey_members(
        &mut self,
        context: &Context,
        store: &mut Store,
        change: MembershipChange,
    ) -> Result<NodeId, String> {
        if let (MembershipChange::Split(count), false) = (change, self.replicas.is_grouped()) {
            return self.split_standalone(context, count).map(|()| NodeId(context.node.node));
        }
        self.check_is_leader()?;
        let members = members_for_change(&self.links, &self.replicas, context)
            .ok_or("this node has no cluster")?;
        if let MembershipChange::MoveShard { shard, from, to } = change {
            return self.start_manual_move(context, shard, from, to).map(|()| to);
        }
        // Nodes join one at a time, so a machine that lost its directory while joining would be
        // blocked by its own earlier learner. Remove that one first.
        if let MembershipChange::Add { directory, .. } = change
            && let Ok(same_name) = self.check_same_name_nodes(context, directory)
            && let Some(learner) = members.learners.iter().find(|it| same_name.contains(it))
        {
            self.obey_members(context, store, MembershipChange::Remove(*learner))?;
            return Err(RefusalKind::Busy.because(CHANGE_IN_PROGRESS));
        }
        let (target, node) = self.members_after_change(context, &members, change)?;
        if target == members {
            return match self.is_about_to_be_undone(context, change) {
                true => Err(RefusalKind::Busy.because(CHANGE_IN_PROGRESS)),
                false => Ok(node),
            };
        }
        if members.roster.layout.split != Split::None {
            return Err(RefusalKind::Busy.because("the shards are being split"));
        }
        if let Some(member) = members.roster.nodes.iter().find(|entry| entry.duty == Duty::Leaving)
            && change != MembershipChange::Undrain(member.node)
            && !matches!(change, MembershipChange::Forget(_))
        {
            return Err(format!("node {} is being removed; one at a time", member.node.0));
        }
        let can_start = self.is_plan_complete()
            && self.membership.deferred_change.is_none_or(|it| it == change);
        if !can_start {
            return Err(RefusalKind::Busy.because(CHANGE_IN_PROGRESS));
        }
        let is_proposed = self.replicas.change_first_shard(store, &target);
        let is_deferred = !is_proposed && store.away.deferred_changes.contains(&0);
        self.membership.deferred_change = is_deferred.then_some(change);
        if !is_proposed && !is_deferred {
            return Err(RefusalKind::Busy.because(CHANGE_IN_PROGRESS));
        }
        self.membership.ordered_members = Some(target);
        if is_deferred {
            return Ok(node);
        }
        self.membership.split.failure = None;
        tracing::info!(
            core = context.id,
            change = change.name(),
            node = node.0,
            "changing cluster membership"
        );
        Ok(node)
    }

    /// Whether an accepted change has yet to take effect, and `change` would be needed after it.
    fn is_about_to_be_undone(&self, context: &Context, change: MembershipChange) -> bool {
        let is_pending = self.membership.deferred_change.is_some()
            || self.replicas.get(FIRST_SHARD.0).is_some_and(|it| !it.group.can_change());
        self.membership.ordered_members.as_ref().filter(|_| is_pending).is_some_and(|ordered| {
            self.members_after_change(context, ordered, change).is_ok_and(|(it, _)| it != *ordered)
        })
    }

    /// Returns whether a change still waits for shard 0.
    pub(super) fn retry_deferred_change(&mut self, context: &Context, store: &mut Store) -> bool {
        if let Some(change) = self.membership.deferred_change.take()
            && let Err(error) = self.obey_members(context, store, change)
        {
            tracing::warn!(
                change = change.name(),
                "membership change abandoned before it began: {error}. Repeat the command"
            );
        }
        self.membership.deferred_change.is_some()
    }

    /// The members of shard 0's group after `change`, and the affected node.
    fn members_after_change(
        &self,
        context: &Context,
        members: &Members,
        change: MembershipChange,
    ) -> Result<(Members, NodeId), String> {
        let (mut target, local_node) = (members.clone(), NodeId(context.node.node));
        let node = match change {
            MembershipChange::Add { address, directory, is_read_replica } => {
                let mut member = members.roster.nodes.iter();
                if let Some(member) = member.find(|member| member.directory == directory) {
                    return Ok((target, member.node));
                }
                self.check_join(context, members, (address, directory), is_read_replica)?;
                let node = target.roster.add(address, directory);
                target.learners.push(node);
                if is_read_replica && !Fault::ReadReplicaVotes.is_injected() {
                    member_mut(&mut target.roster, node)?.duty = Duty::ReadReplica;
                }
                node
            }
            MembershipChange::Promote(node) => {
                let member = member_mut(&mut target.roster, node)?;
                if member.duty == Duty::ReadReplica {
                    self.check_promotion(context, members, node)?;
                    member.duty = Duty::Full;
                }
                node
            }
            // A read replica never leads.
            MembershipChange::Drain(node) | MembershipChange::Undrain(node)
                if members.roster.is_read_replica(node) =>
            {
                node
            }
            // The learner may have been a read replica, and would become a voter.
            MembershipChange::Undrain(node)
                if members.learners.contains(&node)
                    && members.roster.get(node).is_some_and(|it| it.duty == Duty::Leaving) =>
            {
                return Err(format!("node {} is being removed", node.0));
            }
            MembershipChange::Remove(node) => {
                self.check_removal(context, members, node)?;
                member_mut(&mut target.roster, node)?.duty = Duty::Leaving;
                node
            }
            MembershipChange::Forget(node) => {
                return Ok((self.check_forget(context, members, node)?, node));
            }
            MembershipChange::Drain(node) => {
                self.check_other_can_lead(context, members, node)?;
                member_mut(&mut target.roster, node)?.duty = Duty::Drained;
                node
            }
            MembershipChange::Undrain(node) => {
                member_mut(&mut target.roster, node)?.duty = Duty::Full;
                node
            }
            MembershipChange::Move(node, address) => {
                member_mut(&mut target.roster, node)?.address = address;
                node
            }
            MembershipChange::Raise(requested) => {
                target.roster.version =
                    check_version_raise(&self.links, context, &members.roster, requested)?;
                local_node
            }
            MembershipChange::Spread(replicas) => {
                if context.settings.catalog.schemas().any(|it| it.idle_ms.is_some()) {
                    return Err("a TEMPORARY search index needs a single leader: drop it".into());
                }
                target.roster.layout = self.membership.check_spread(context, members, replicas)?;
                local_node
            }
            MembershipChange::Together => {
                target.roster.layout = self.spread.check_together(members)?;
                local_node
            }
            MembershipChange::Split(count) => {
                target.roster.layout = check_split(&self.links, context, members, count)?;
                local_node
            }
            MembershipChange::Balance(_) if self.leadership.mode() != Mode::PerShard => {
                return Err("leaders are together: there is nothing to balance".into());
            }
            MembershipChange::Balance(is_on) => {
                target.roster.layout.is_balanced = is_on;
                local_node
            }
            MembershipChange::MoveShard { to, .. } => to,
        };
        Ok((target, node))
    }

    /// Handles a join request forwarded by a follower.
    pub(crate) fn on_forwarded_join(
        &mut self,
        context: &Context,
        store: &mut Store,
        message: &[u8],
    ) {
        let mut rest = message;
        let directory = take(&mut rest).map(DirectoryId);
        if let (Some(directory), Some(address)) = (directory, decode_address(&mut rest)) {
            let is_read_replica = rest.first() == Some(&AS_READ_REPLICA);
            let change = MembershipChange::Add { address, directory, is_read_replica };
            // The joiner retries, and gets any error from the node that it contacted.
            let _ = self.obey_members(context, store, change);
        }
    }

    fn check_is_leader(&self) -> Result<(), String> {
        match self.leadership.serving() {
            _ if !self.replicas.is_grouped() => Err("this node is not part of a cluster".into()),
            Serving::Everything if self.handover.is_idle() => Ok(()),
            Serving::AsReplica(Some(NodeId(node))) => {
                Err(RefusalKind::NotLeader.because(format!("this node follows node {node}")))
            }
            _ => Err(RefusalKind::Busy.because("no node leads at the moment")),
        }
    }

    /// Checks whether a new node may join at this address. Followers can check this too.
    fn check_join(
        &self,
        context: &Context,
        members: &Members,
        (address, directory): (SocketAddr, DirectoryId),
        is_read_replica: bool,
    ) -> Result<(), String> {
        let replaced = self.check_same_name_nodes(context, directory)?;
        if is_read_replica {
            check_read_replica(members, &replaced)?;
        }
        let mut others = members.roster.nodes.iter().filter(|it| !replaced.contains(&it.node));
        if let Some(member) = others.find(|member| member.address == address) {
            let node = member.node.0;
            return Err(format!(
                "node {node} is at {address}, with another data directory. If that is lost, \
                 remove the node first: remove-node {node}"
            ));
        }
        let max_nodes =
            if members.roster.layout.is_spread() { SPREAD_NODES_MAX } else { NODES_MAX };
        if members.roster.nodes.len() >= (max_nodes + replaced.len()).min(SPREAD_NODES_MAX) {
            return Err(format!("a cluster has {max_nodes} nodes at most"));
        }
        if is_read_replica { Ok(()) } else { self.check_no_join(context, members) }
    }

    fn check_promotion(
        &self,
        context: &Context,
        members: &Members,
        node: NodeId,
    ) -> Result<(), String> {
        match self.links.is_heard(node) {
            true => self.check_no_join(context, members),
            false => Err(format!("node {} is down", node.0)),
        }
    }

    /// Checks that another node may begin to become a voter.
    fn check_no_join(&self, context: &Context, members: &Members) -> Result<(), String> {
        match Vec::from_iter(members.joining())[..] {
            [second] if awaits_third_node(context, members) && self.is_nearly_caught_up(second) => {
                Ok(())
            }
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
        let remaining = without_node(members, node);
        if remaining.voters.is_empty() {
            return Err(format!("node {} is the last one", node.0));
        }
        if let Some(shard) = self.shards_down().next() {
            return Err(format!(
                "shard {shard} has no leader, and a removal changes every shard. Start a majority \
                 of its replicas first"
            ));
        }
        if !self.has_caught_up_majority(&remaining) {
            let local_node = NodeId(context.node.node);
            let is_reachable =
                |voter: &&NodeId| **voter == local_node || self.links.is_linked(**voter);
            let up_count = remaining.voters.iter().filter(is_reachable).count();
            let voter_count = remaining.voters.len();
            return Err(match up_count * 2 > voter_count {
                true => RefusalKind::Busy.because("the followers lag too far behind"),
                false => format!(
                    "without node {} only {up_count} of {voter_count} nodes would be up, which is \
                     no majority: the quorum would be lost. Start the others first",
                    node.0
                ),
            });
        }
        // Removing an unreachable node takes away no candidate for leadership.
        let is_up = node.0 == context.node.node || self.links.is_linked(node);
        match members.voters.contains(&node) && is_up {
            true => self.check_other_can_lead(context, members, node),
            false => Ok(()),
        }
    }

    /// Checks that a dead node may be dropped at once because a shard is down. Returns the members
    /// without it.
    fn check_forget(
        &self,
        context: &Context,
        members: &Members,
        node: NodeId,
    ) -> Result<Members, String> {
        let (remaining, NodeId(number)) = (without_node(members, node), node);
        Err(match () {
            () if number == 0 || number > members.roster.last_node => {
                format!("there is no node {number}")
            }
            () if remaining == *members => return Ok(remaining),
            () if number == context.node.node || self.links.is_heard(node) => {
                format!("node {number} is up")
            }
            () if self.shards_down().next().is_none() => {
                "no shard is down; use quoring-ctl remove-node".into()
            }
            () if !self.has_caught_up_majority(&remaining) => {
                RefusalKind::Busy.because("the followers lag too far behind")
            }
            () => return Ok(remaining),
        })
    }

    /// Checks that a voter other than `node` is reachable and may lead.
    fn check_other_can_lead(
        &self,
        context: &Context,
        members: &Members,
        node: NodeId,
    ) -> Result<(), String> {
        let local_node = NodeId(context.node.node);
        let can_lead = |voter: &NodeId| {
            *voter != node
                && (*voter == local_node || self.links.is_linked(*voter))
                && self.may_lead(context, *voter)
        };
        match members.voters.iter().any(can_lead) {
            true => Ok(()),
            false => Err(format!("all nodes but node {} are down or cannot lead", node.0)),
        }
    }

    /// The node ID that belongs to a data directory.
    pub fn number_of(&self, directory: DirectoryId) -> Option<NodeId> {
        let nodes = &self.roster().nodes;
        let member = nodes.iter().find(|member| match member.directory == DirectoryId::default() {
            true => self.links.directory_of(member.node) == Some(directory),
            false => member.directory == directory,
        });
        member.map(|member| member.node)
    }

    /// The initial cluster configuration for the node with this directory, if it is a member.
    pub fn welcome(&self, context: &Context, directory: DirectoryId) -> Option<Cluster> {
        let (node, cluster) = (self.number_of(directory)?, context.config.cluster.as_ref()?);
        let nodes = self.roster().nodes.iter();
        let nodes = nodes.map(|member| (member.node, member.address)).collect();
        let (founders, lost) = (cluster.founders.clone(), cluster.lost.clone());
        let (founded, epoch) = (cluster.founded, cluster.epoch);
        let keys = cluster.keys;
        Some(Cluster {
            keys,
            founders,
            founded,
            epoch,
            lost,
            ..Cluster::of(cluster.id, node, nodes)
        })
    }

    /// Answers a machine without a node ID that has connected to the peer port.
    pub(crate) fn handle_join_request(
        &mut self,
        context: &Context,
        store: &mut Store,
        request: &JoinRequest,
    ) -> join_protocol::JoinResponse {
        let shards = context.shard_count() as u16;
        // The setting may predate a split, so a smaller number is ignored.
        if request.shards > shards {
            let requested = request.shards;
            return join_protocol::JoinResponse::Wait(format!(
                "the cluster has {shards} shards, not {requested}: leave out --shards"
            ));
        }
        let local_timeout_ms = context.config.election_timeout_ms as u16;
        if let Some(error) = request.differs_in_timeout(local_timeout_ms) {
            return join_protocol::JoinResponse::Wait(error);
        }
        if let Some(error) =
            request.lacks_version(self.roster().version.max(Version::OLDEST_SERVED))
        {
            return join_protocol::JoinResponse::Wait(error);
        }
        if let Some(cluster) = self.welcome(context, request.directory) {
            return join_protocol::JoinResponse::Welcome(Welcome {
                node: cluster.node,
                epoch: cluster.epoch,
                shards,
                founded: cluster.founded,
                founders: cluster.founders,
                lost: cluster.lost,
                roster: self.roster().clone(),
            });
        }
        if let Some(refusal) = self.settings.check_joining_node(context, request.capabilities) {
            return refusal;
        }
        let (address, directory) = (request.address, request.directory);
        let (capacity, is_spread) = (self.links.joiner_capacity, store.shards.are_spread());
        if let Some(refusal) = self.settings.check_capacity(context, address, capacity, is_spread) {
            return refusal;
        }
        let is_read_replica = request.capabilities.is_read_replica;
        let change = MembershipChange::Add { address, directory, is_read_replica };
        match self.obey_members(context, store, change) {
            Ok(NodeId(node)) => {
                join_protocol::JoinResponse::Wait(format!("it becomes node {node}"))
            }
            Err(error) => {
                forward_join(&mut self.links, &self.leadership, request);
                let is_new = |members: &Members| {
                    members.roster.nodes.iter().all(|member| member.directory != directory)
                };
                let members =
                    members_for_change(&self.links, &self.replicas, context).filter(is_new);
                let error = members
                    .and_then(|members| {
                        self.check_join(context, &members, (address, directory), is_read_replica)
                            .err()
                    })
                    .unwrap_or(error);
                join_protocol::JoinResponse::Wait(format!("node {}: {error}", context.node.node))
            }
        }
    }
}

/// Forwards a join request to the leader.
fn forward_join(links: &mut Links, leadership: &Leadership, request: &JoinRequest) {
    if let Serving::AsReplica(Some(leader)) = leadership.serving() {
        let mut message = request.directory.0.to_vec();
        encode_address(&request.address, &mut message);
        message.extend(request.capabilities.is_read_replica.then_some(AS_READ_REPLICA));
        message.push(JOIN);
        links.send(leader, FIRST_SHARD, &message);
    }
}

/// Checks whether a read replica may join. `replaced` are the silent members with its name.
fn check_read_replica(members: &Members, replaced: &[NodeId]) -> Result<(), String> {
    Err(match replaced.iter().find(|node| members.voters.contains(node)) {
        _ if members.roster.version < Version::READ_REPLICAS => READ_REPLICAS_NEED_VERSION.into(),
        _ if members.roster.layout.leaders != Leaders::Together => {
            "a read replica needs a single leader: run quoring-ctl leaders together".into()
        }
        Some(NodeId(node)) => format!(
            "node {node} has this machine's name, and votes. Start without --read-replica to \
             replace it, or run quoring-ctl remove-node {node} first"
        ),
        None => return Ok(()),
    })
}

fn member_mut(roster: &mut Roster, node: NodeId) -> Result<&mut RosterEntry, String> {
    let last_node = roster.last_node;
    roster.get_mut(node).ok_or_else(|| match node.0 <= last_node {
        true => format!("node {} was removed", node.0),
        false => format!("there is no node {}", node.0),
    })
}
