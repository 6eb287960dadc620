//! Replaces dead nodes (`docs/adr/0076`). Every coordinator core times the silence of its peers;
//! the leader of shard 0 acts on it, by ordinary membership changes.
//!
//! A node's successor is a later node that joined under its name. A spare is any node that joined
//! while it was silent.
//!
//! Invariant: a voter is removed only while no node hears it, and only after a successor or a spare
//! has caught up. So healing never makes the cluster smaller.

use base::limits::GOSSIP_NS;
use replication::fault::{Fault, is_planted};
use replication::group::roster::{Duty, Known};
use replication::group::{Members, NodeId};
use replication::link::hello::{DirectoryId, NameTag};
use replication::version::Version;

use super::limits::NAMESAKE_SILENCE_NS;
use crate::context::Context;
use crate::mesh::members::{MembersOrder, SyncState};
use crate::replica::Replication;
use crate::store::Store;

impl Replication {
    /// The name that this node reports to the cluster.
    pub(crate) fn own_name(&self, context: &Context) -> String {
        let own = self.roster().get(NodeId(context.node.node));
        let own = own.filter(|_| context.config.healing().is_enabled);
        own.map_or(String::new(), |known| context.config.node_name(known.address))
    }

    /// Called on each tick of the coordinator.
    pub(super) fn time_silences(&mut self, context: &Context) {
        let (now_ns, health) = (context.now.mono_ns, &mut self.membership.health);
        // A pause of this process says nothing about its peers. Nor does time spent in a minority.
        let passed_ns = now_ns.saturating_sub(health.timed_ns).min(GOSSIP_NS);
        health.timed_ns = now_ns;
        let (mut silences, is_current) = (std::mem::take(&mut health.silences), health.was_synced);
        let is_heard = |node: &&NodeId| node.0 == context.node.node || self.links.is_heard(**node);
        let voters = self.replicas.first_members().map_or(&[][..], |first| &first.voters);
        let has_majority = voters.iter().filter(is_heard).count() * 2 > voters.len();
        let is_silent = |node: &NodeId| {
            node.0 != context.node.node
                && (!self.is_alive(*node) || is_planted(Fault::LivingNodeReplaced))
        };
        silences.retain(|node, _| is_silent(node) && self.roster().get(*node).is_some());
        for node in self.roster().nodes.iter().map(|known| known.node).filter(is_silent) {
            let silence = silences.entry(node).or_default();
            silence.length_ns = if has_majority { silence.length_ns + passed_ns } else { 0 };
            if silence.last_node == 0 || !is_current && silence.last_node != self.roster().last_node
            {
                (silence.size, silence.last_node) = (self.size(context), self.roster().last_node);
            }
        }
        self.membership.health.silences = silences;
    }

    /// The members whose name a joining machine has. An error if it may not replace them yet.
    pub(super) fn check_namesakes(
        &self,
        context: &Context,
        directory: DirectoryId,
    ) -> Result<Vec<NodeId>, String> {
        let others = self
            .roster()
            .nodes
            .iter()
            .filter(|it| it.directory != directory && self.heals(context));
        let namesakes = others.filter(|known| name_tag(context, known) == directory.name_tag());
        let check = |known: &Known| match self.silence_ns(known.node) {
            NAMESAKE_SILENCE_NS.. => Ok(known.node),
            _ => Err(format!(
                "node {} has this machine's name, and is replaced only after {} s of silence. If \
                 this is an additional node, give it another --node-name",
                known.node.0,
                NAMESAKE_SILENCE_NS / 1_000_000_000
            )),
        };
        namesakes.map(check).collect()
    }

    /// Whether this node's predecessor is silent and still a member.
    pub(super) fn is_replacing(&self, context: &Context) -> bool {
        let mut silent = self.membership.health.silences.keys();
        silent.any(|node| self.successor(context, *node) == Some(NodeId(context.node.node)))
    }

    /// With per-shard leaders: whether the node's replicas are to be re-created elsewhere.
    pub(crate) fn is_dead(&self, context: &Context, node: NodeId) -> bool {
        let votes = |new| self.replicas.first_members().is_some_and(|it| it.voters.contains(&new));
        self.has_timed_out(context, node) || self.replacement(context, node).is_some_and(votes)
    }

    /// On the leader: starts to remove a dead node, once nothing depends on its copies. Returns
    /// whether a removal is pending.
    pub(super) fn heal(&mut self, context: &Context, store: &mut Store, members: &Members) -> bool {
        let silent: Vec<NodeId> = self.membership.health.silences.keys().copied().collect();
        let mut is_pending = false;
        for node in silent {
            let is_due = match self.replacement(context, node) {
                _ if members.learners.contains(&node) => self.has_timed_out(context, node),
                Some(new) => {
                    is_pending = true;
                    self.has_taken_over(context, node, new) || is_planted(Fault::ReplacedTooEarly)
                }
                None => false,
            };
            // A refused or deferred removal is judged anew, since the node may return meanwhile.
            if is_due
                && members.roster.nodes.iter().all(|known| known.duty != Duty::Leaving)
                && self.obey_members(context, store, MembersOrder::Remove(node)).is_ok()
                && self.membership.deferred.take().is_none()
            {
                let silent_s = self.silence_ns(node) / 1_000_000_000;
                tracing::warn!(node = node.0, silent_s, "removing a dead node");
                return true;
            }
        }
        is_pending
    }

    fn has_taken_over(&self, context: &Context, old: NodeId, new: NodeId) -> bool {
        self.is_near(new)
            && self.sync_state(context, new) >= SyncState::CaughtUp
            && (!self.is_spread() || self.is_evacuated(old))
    }

    /// The successor or spare of a node that has been silent for long enough.
    fn replacement(&self, context: &Context, node: NodeId) -> Option<NodeId> {
        let silence = self.membership.health.silences.get(&node)?;
        if silence.length_ns < NAMESAKE_SILENCE_NS || !self.heals(context) {
            return None;
        }
        self.successor(context, node).or_else(|| {
            let newest = self.roster().nodes.last()?.node;
            let is_spare = self.has_timed_out(context, node)
                && newest.0 > silence.last_node
                && self.size(context) > silence.size;
            is_spare.then_some(newest)
        })
    }

    fn successor(&self, context: &Context, node: NodeId) -> Option<NodeId> {
        let tag = name_tag(context, self.roster().get(node).filter(|_| self.heals(context))?);
        let mut later = self.roster().nodes.iter().rev().take_while(|known| known.node > node);
        Some(later.find(|it| it.directory.name_tag() == tag && name_tag(context, it) == tag)?.node)
    }

    /// The number of members, without those that are being replaced or removed.
    fn size(&self, context: &Context) -> usize {
        let staying = self.roster().nodes.iter().filter(|known| known.duty != Duty::Leaving);
        staying.filter(|known| self.successor(context, known.node).is_none()).count()
    }

    fn has_timed_out(&self, context: &Context, node: NodeId) -> bool {
        let timeout_ms = context.config.healing().dead_node_timeout_ms;
        let timeout_ns = timeout_ms.map(|ms| (ms * 1_000_000).max(NAMESAKE_SILENCE_NS));
        self.heals(context) && timeout_ns.is_some_and(|ns| self.silence_ns(node) >= ns)
    }

    fn silence_ns(&self, node: NodeId) -> u64 {
        self.membership.health.silences.get(&node).map_or(0, |silence| silence.length_ns)
    }

    fn heals(&self, context: &Context) -> bool {
        context.config.healing().is_enabled && self.roster().version >= Version::SETTINGS
    }
}

/// The tag of a node's reported name, or else of the name under which it joined.
fn name_tag(context: &Context, known: &Known) -> NameTag {
    match context.system.settings.cluster.nodes.get(&known.node.0) {
        Some(report) if !report.name.is_empty() => NameTag::of(&report.name),
        // Founders have no directory ID at first, and must not count as namesakes.
        _ if known.directory == DirectoryId::default() => NameTag::of(""),
        _ => known.directory.name_tag(),
    }
}
