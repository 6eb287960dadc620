//! Replaces dead nodes (`docs/adr/0076`). Every coordinator core times the silence of its peers;
//! the leader of shard 0 acts on it, by ordinary membership changes.
//!
//! A node's successor is a later node that joined under its name. A spare is any node that joined
//! while it was silent.
//!
//! Invariant: a voter is removed only while no node reaches it, and after a successor or a spare
//! has caught up. So healing never makes the cluster smaller.

use base::limits::GOSSIP_NS;
use faults::Fault;
use replication::group::roster::{Duty, RosterEntry};
use replication::group::{Members, NodeId};
use replication::link::hello::{DirectoryId, NameTag};

use super::limits::REPLACE_AFTER_SILENCE_NS;
use crate::context::Context;
use crate::mesh::members::{MembershipChange, SyncState};
use crate::replica::Replication;
use crate::store::Store;

impl Replication {
    /// The name that this node reports to the cluster.
    pub(crate) fn local_node_name(&self, context: &Context) -> String {
        let local_member = self.roster().get(NodeId(context.node.node));
        let local_member = local_member.filter(|_| context.config.healing().is_enabled);
        local_member.map_or(String::new(), |member| context.config.node_name(member.address))
    }

    /// Called on each tick of the coordinator.
    pub(crate) fn update_silence_timers(&mut self, context: &Context) {
        let (now_ns, health) = (context.now.mono_ns, &mut self.membership.health);
        // A pause of this process says nothing about its peers. Nor does time spent in a minority.
        let elapsed_ns = now_ns.saturating_sub(health.silences_updated_ns).min(GOSSIP_NS);
        health.silences_updated_ns = now_ns;
        let (mut silences, is_current) = (std::mem::take(&mut health.silences), health.was_synced);
        let is_responsive =
            |node: &&NodeId| node.0 == context.node.node || self.links.is_heard(**node);
        let voters = self.replicas.first_shard_members().map_or(&[][..], |members| &members.voters);
        let has_majority = voters.iter().filter(is_responsive).count() * 2 > voters.len();
        let is_silent = |node: &NodeId| {
            node.0 != context.node.node
                && (!self.is_alive(*node) || Fault::LivingNodeReplaced.is_injected())
        };
        silences.retain(|node, _| is_silent(node) && self.roster().get(*node).is_some());
        for node in self.roster().nodes.iter().map(|member| member.node).filter(is_silent) {
            let silence = silences.entry(node).or_default();
            silence.duration_ns = if has_majority { silence.duration_ns + elapsed_ns } else { 0 };
            if silence.last_node == 0 || !is_current && silence.last_node != self.roster().last_node
            {
                silence.cluster_size = self.effective_cluster_size(context);
                silence.last_node = self.roster().last_node;
            }
        }
        self.membership.health.silences = silences;
    }

    /// The members that have the same name as a joining machine. Fails if one of them has not been
    /// silent for long enough to be replaced.
    pub(crate) fn check_same_name_nodes(
        &self,
        context: &Context,
        directory: DirectoryId,
    ) -> Result<Vec<NodeId>, String> {
        let others = self
            .roster()
            .nodes
            .iter()
            .filter(|it| it.directory != directory && context.config.healing().is_enabled);
        let same_name = others.filter(|member| name_tag(context, member) == directory.name_tag());
        let check = |member: &RosterEntry| match self.silence_ns(member.node) {
            REPLACE_AFTER_SILENCE_NS.. => Ok(member.node),
            _ => Err(format!(
                "node {} has this machine's name, and is replaced only after {} s of silence. If \
                 this is an additional node, give it another --node-name",
                member.node.0,
                REPLACE_AFTER_SILENCE_NS / 1_000_000_000
            )),
        };
        same_name.map(check).collect()
    }

    /// Whether this node's predecessor is silent and still a member.
    pub(super) fn is_replacing(&self, context: &Context) -> bool {
        let mut silent = self.membership.health.silences.keys();
        silent.any(|node| self.successor_of(context, *node) == Some(NodeId(context.node.node)))
    }

    /// With per-shard leaders: whether the node's replicas are to be re-created elsewhere.
    pub(crate) fn is_dead(&self, context: &Context, node: NodeId) -> bool {
        let is_voter = |new_node| {
            self.replicas.first_shard_members().is_some_and(|it| it.voters.contains(&new_node))
        };
        self.is_past_dead_timeout(context, node)
            || self.replacement_for(context, node).is_some_and(is_voter)
    }

    /// On the leader: starts to remove a dead node, once nothing depends on its copies. Returns
    /// whether a removal is pending.
    pub(crate) fn remove_dead_node(
        &mut self,
        context: &Context,
        store: &mut Store,
        members: &Members,
    ) -> bool {
        let silent: Vec<NodeId> = self.membership.health.silences.keys().copied().collect();
        let mut is_pending = false;
        for node in silent {
            let is_due = match self.replacement_for(context, node) {
                _ if members.roster.is_read_replica(node) => false,
                _ if members.learners.contains(&node) => self.is_past_dead_timeout(context, node),
                Some(new_node) => {
                    is_pending = true;
                    self.has_taken_over(context, node, new_node)
                        || Fault::ReplacedTooEarly.is_injected()
                }
                None => false,
            };
            // A refused or deferred removal is judged anew, since the node may return meanwhile.
            if is_due
                && members.roster.nodes.iter().all(|member| member.duty != Duty::Leaving)
                && self.obey_members(context, store, MembershipChange::Remove(node)).is_ok()
                && self.membership.deferred_change.take().is_none()
            {
                let silent_s = self.silence_ns(node) / 1_000_000_000;
                tracing::warn!(node = node.0, silent_s, "removing a dead node");
                return true;
            }
        }
        is_pending
    }

    fn has_taken_over(&self, context: &Context, old_node: NodeId, new_node: NodeId) -> bool {
        self.is_nearly_caught_up(new_node)
            && self.sync_state(context, new_node) >= SyncState::CaughtUp
            && (!self.is_spread() || self.is_evacuated(old_node))
    }

    /// The successor or spare of a node that has been silent for long enough.
    fn replacement_for(&self, context: &Context, node: NodeId) -> Option<NodeId> {
        let silence = self.membership.health.silences.get(&node)?;
        if silence.duration_ns < REPLACE_AFTER_SILENCE_NS || !context.config.healing().is_enabled {
            return None;
        }
        self.successor_of(context, node).or_else(|| {
            let newest = self.roster().nodes.iter().rfind(|it| it.duty != Duty::ReadReplica)?.node;
            let is_spare = self.is_past_dead_timeout(context, node)
                && newest.0 > silence.last_node
                && self.effective_cluster_size(context) > silence.cluster_size;
            is_spare.then_some(newest)
        })
    }

    fn successor_of(&self, context: &Context, node: NodeId) -> Option<NodeId> {
        let tag = name_tag(
            context,
            self.roster().get(node).filter(|_| context.config.healing().is_enabled)?,
        );
        let newer_nodes = self.roster().nodes.iter().rev().take_while(|member| member.node > node);
        let mut newer_nodes = newer_nodes.filter(|member| member.duty != Duty::ReadReplica);
        Some(
            newer_nodes
                .find(|it| it.directory.name_tag() == tag && name_tag(context, it) == tag)?
                .node,
        )
    }

    /// The number of members, without read replicas and those that are being replaced or removed.
    fn effective_cluster_size(&self, context: &Context) -> usize {
        let is_counted = |it: &&RosterEntry| matches!(it.duty, Duty::Full | Duty::Drained);
        let staying = self.roster().nodes.iter().filter(is_counted);
        staying.filter(|member| self.successor_of(context, member.node).is_none()).count()
    }

    fn is_past_dead_timeout(&self, context: &Context, node: NodeId) -> bool {
        let timeout_ms = context.config.healing().dead_node_timeout_ms;
        let timeout_ns = timeout_ms.map(|ms| (ms * 1_000_000).max(REPLACE_AFTER_SILENCE_NS));
        context.config.healing().is_enabled
            && timeout_ns.is_some_and(|ns| self.silence_ns(node) >= ns)
    }

    fn silence_ns(&self, node: NodeId) -> u64 {
        self.membership.health.silences.get(&node).map_or(0, |silence| silence.duration_ns)
    }
}

/// The tag of a node's reported name, or else of the name under which it joined.
fn name_tag(context: &Context, member: &RosterEntry) -> NameTag {
    match context.system.settings.cluster.nodes.get(&member.node.0) {
        Some(report) if !report.name.is_empty() => NameTag::of(&report.name),
        // Bootstrap nodes have no directory ID at first, and must not match by name.
        _ if member.directory == DirectoryId::default() => NameTag::of(""),
        _ => member.directory.name_tag(),
    }
}
