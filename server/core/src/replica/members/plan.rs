//! Membership changes (`docs/adr/0014`). The members of shard 0's Raft group are the plan. The
//! leader changes them one node at a time, and updates the other groups to match. There is no other
//! state: the remaining steps are derived from the groups' members.
//!
//! ```text
//! add:    learner in group 0 → in all → nearly caught up → voter in all others → in group 0
//! remove: marked as leaving → leads no shard → removed from group 0 → from all
//! ```
//!
//! Invariant: a voter in group 0 votes in all groups, since group 0's leader must be able to lead
//! them all. With per-shard leaders only group 0 changes here, and the balancer does the rest.

use base::limits::{DRAIN_RETRY_NS, HANDOVER_CLOSE_ENTRIES};
use base::placement::add_shard;
use faults::Fault;
use replication::group::roster::{Duty, Layout, Leaders, Split};
use replication::group::{Members, NodeId};
use replication::ids::ShardId;
use replication::link::hello::DirectoryId;

use super::Membership;
use super::peers::roster_of;
use crate::checkpoint::archiving::Archiving;
use crate::context::{COORDINATOR, Context};
use crate::links::Links;
use crate::mesh::lead::CoordinatorMessage;
use crate::mesh::members::{MembershipPlan, PlanProgress, with_voter};
use crate::mesh::message::Message;
use crate::replica::Replication;
use crate::replica::drive::is_raft_stopped;
use crate::replica::lead::Serving;
use crate::replica::lead::transitions::sync_next_index;
use crate::replica::leadership::Leadership;
use crate::replica::leadership::Mode;
use crate::replica::replicas::Replicas;
use crate::replica::shard::Replica;
use crate::store::Store;

impl Replication {
    /// On each core's tick, while this node leads: moves the groups towards the planned membership.
    pub(crate) fn drive_members(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        archiving: &Archiving,
        is_check_due: bool,
    ) {
        self.drive_peers(context, store);
        self.drive_split(context);
        if !self.retry_deferred_change(context, store) {
            self.step_members(context, store, archiving, is_check_due);
        }
    }

    /// Retries deferred membership changes. A change needs a moment at which its shard has no
    /// unlogged writes. In a busy shard such moments are brief, so ticks would miss them.
    #[cold]
    pub(crate) fn retry_member_changes(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        archiving: &Archiving,
    ) {
        if store.away.deferred_changes.iter().any(|shard| store.is_between_entries(*shard)) {
            store.away.deferred_changes.clear();
            if !self.retry_deferred_change(context, store) && self.leadership.mode() == Mode::Single
            {
                self.step_members(context, store, archiving, true);
            }
        }
    }

    fn step_members(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        archiving: &Archiving,
        is_check_due: bool,
    ) {
        let is_active_leader = self.leadership.serving() == Serving::Everything
            && !is_raft_stopped(&self.membership, &self.handover, context);
        if !is_active_leader || !self.handover.is_idle() || self.split.goal.is_some() {
            return;
        }
        if self.leadership.mode() == Mode::PerShard {
            if context.is_coordinator() && self.spread.is_configured {
                self.advance_members_per_shard(context, store);
                self.balance(context);
            }
            return;
        }
        if self.membership.is_plan_done_locally(&self.leadership, context) && !is_check_due {
            return;
        }
        if context.is_coordinator() {
            self.membership.update_plan(&self.replicas, &self.leadership, context, None);
        }
        self.follow_plan(context, store);
        if context.is_coordinator() && self.is_plan_complete() {
            self.advance_membership(context, store, archiving);
        }
    }

    /// Moves this core's groups one step towards the plan, and reports the progress.
    fn follow_plan(&mut self, context: &mut Context, store: &mut Store) {
        let Some(plan) = self.membership.plan.take() else { return };
        if plan.epoch == self.leadership.epoch {
            let mut all_match = true;
            for shard in (0..store.shards.count() as u16).filter(|shard| *shard != FIRST_SHARD.0) {
                let Some(replica) = self.replicas.get(shard) else { continue };
                let members = replica.group.members();
                let target = plan.target_for_group(members);
                if !members.is_as(&target) {
                    all_match = false;
                    self.with_replica(shard, |_, replica| {
                        change_members(store, ShardId(shard), replica, &target);
                    });
                }
            }
            let nodes = plan.members.voters.iter().chain(&plan.members.learners);
            let caught_up = nodes
                .copied()
                .filter(|node| is_caught_up_on_core(&self.links, &self.replicas, context, *node))
                .collect();
            let core = usize::from(context.id);
            let previous = self.membership.plan_progress[core]
                .as_ref()
                .map_or(0, |progress| progress.plan_number);
            let number = if all_match { plan.number } else { previous };
            let new_progress = PlanProgress {
                from: context.id,
                epoch: plan.epoch,
                plan_number: number,
                nearly_caught_up: caught_up,
            };
            if self.membership.plan_progress[core].as_ref() != Some(&new_progress) {
                if !context.is_coordinator() {
                    let message = Message::PlanProgress(Box::new(new_progress.clone()));
                    context.outbox.send(COORDINATOR, message);
                }
                self.membership.plan_progress[core] = Some(new_progress);
            }
        }
        self.membership.plan = Some(plan);
    }

    /// Whether all groups on all cores match the current membership of shard 0.
    pub(crate) fn is_plan_complete(&self) -> bool {
        if self.leadership.mode() == Mode::PerShard {
            // Each shard's leader updates its own group.
            return self
                .replicas
                .first_shard_members()
                .is_some_and(|first_shard| first_shard.roster == *self.roster());
        }
        let Some(plan) = &self.membership.plan else { return false };
        let is_complete = |progress: &PlanProgress| {
            progress.epoch == self.leadership.epoch && progress.plan_number == plan.number
        };
        let cores = self.membership.plan_progress.iter();
        plan.epoch == self.leadership.epoch
            && self.replicas.first_shard_members() == Some(&plan.members)
            && cores.into_iter().all(|progress| progress.as_ref().is_some_and(is_complete))
    }

    /// Whether a node is nearly caught up in all groups; with per-shard leaders, in shard 0.
    pub(crate) fn is_nearly_caught_up(&self, node: NodeId) -> bool {
        if let Some(first_shard) =
            self.replicas.get(FIRST_SHARD.0).filter(|_| self.leadership.mode() == Mode::PerShard)
        {
            return first_shard.group.leader() == Some(node)
                || self.links.is_linked(node)
                    && first_shard.group.is_close(node, HANDOVER_CLOSE_ENTRIES);
        }
        let caught_up = |progress: &PlanProgress| {
            progress.epoch == self.leadership.epoch && progress.nearly_caught_up.contains(&node)
        };
        self.membership
            .plan_progress
            .iter()
            .all(|progress| progress.as_ref().is_some_and(caught_up))
    }

    /// Makes the next membership change that is due in shard 0's group, under a single leader.
    fn advance_membership(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        archiving: &Archiving,
    ) {
        let Some(members) = self.members_to_change(context, store) else { return };
        if let Some(node) = leaving_node(context, &members) {
            return self.remove_if_safe(store, &members, node);
        }
        let must_yield = !self.may_lead(context, NodeId(context.node.node));
        if must_yield && context.now.mono_ns >= self.membership.next_drain_ns {
            self.membership.next_drain_ns = context.now.mono_ns + DRAIN_RETRY_NS;
            if self.leader_candidates(context).next().is_some() {
                self.handover.hand_over_all(context);
            }
            return;
        }
        if with_pinned_keys(&self.links, context, &members)
            .is_some_and(|target| self.replicas.change_first_shard(store, &target))
        {
            return;
        }
        // The dead voter goes first. Promoting its successor would raise the quorum.
        if self.remove_dead_node(context, store, &members) {
            return;
        }
        if let Some(node) = self.membership.plan.as_ref().and_then(|plan| plan.promoting) {
            if self.is_nearly_caught_up(node) {
                self.replicas.change_first_shard(store, &with_voter(&members, node));
            }
        } else if let Some(node) = self.promotable_learner(context, &members)
            && self.is_archived_for(context, archiving, node)
        {
            self.membership.update_plan(&self.replicas, &self.leadership, context, Some(node));
        }
    }

    /// Like `advance_membership`, with a leader per shard. The balancer changes the other groups.
    fn advance_members_per_shard(&mut self, context: &mut Context, store: &mut Store) {
        let Some(members) = self.members_to_change(context, store) else { return };
        self.remove_dead_node(context, store, &members);
        // A leaving node blocks no join, since its shards may need the new node.
        if let Some(node) = leaving_node(context, &members)
            && self.is_plan_complete()
            && self.has_no_replicas_left(node)
        {
            self.remove_if_safe(store, &members, node);
        }
        if !with_pinned_keys(&self.links, context, &members)
            .is_some_and(|target| self.replicas.change_first_shard(store, &target))
            && let Some(node) = self.promotable_learner(context, &members)
        {
            self.replicas.change_first_shard(store, &with_voter(&members, node));
        }
    }

    /// Shard 0's members, as the basis for a change. While a switch to per-shard leaders or a shard
    /// split is pending, advances that instead and returns `None`.
    fn members_to_change(&mut self, context: &mut Context, store: &mut Store) -> Option<Members> {
        let members = members_for_change(&self.links, &self.replicas, context)?;
        let Layout { leaders, split, .. } = members.roster.layout;
        if leaders != Leaders::Spreading && split == Split::None {
            return Some(members);
        }
        if self.online_layout(context).split != Split::None {
            return None;
        }
        let is_due = split == Split::None
            || self.membership.poll_split_votes(&self.links, &mut self.replicas, context, store);
        if is_due && context.now.mono_ns >= self.membership.next_drain_ns {
            self.membership.next_drain_ns = context.now.mono_ns + DRAIN_RETRY_NS;
            self.drain_for_layout_change(context);
        }
        None
    }

    fn remove_if_safe(&mut self, store: &mut Store, members: &Members, node: NodeId) {
        let remaining = without_node(members, node);
        if self.has_caught_up_majority(&remaining) {
            self.replicas.change_first_shard(store, &remaining);
        }
    }

    fn promotable_learner(&self, context: &Context, members: &Members) -> Option<NodeId> {
        let mut caught_up = members.joining().filter(|node| self.is_nearly_caught_up(*node));
        caught_up
            .next()
            .filter(|_| caught_up.next().is_some() || !awaits_third_node(context, members))
    }

    /// Whether a majority of these voters is nearly caught up. A voter that needs a checkpoint does
    /// not count, since committing that checkpoint's entries might require its vote.
    pub(super) fn has_caught_up_majority(&self, members: &Members) -> bool {
        let caught_up =
            members.voters.iter().filter(|node| self.is_nearly_caught_up(**node)).count();
        caught_up * 2 > members.voters.len() || Fault::RemovesAnyway.is_injected()
    }
}

impl Membership {
    /// On the coordinator: broadcasts the target membership if it changed.
    fn update_plan(
        &mut self,
        replicas: &Replicas,
        leadership: &Leadership,
        context: &mut Context,
        promoting: Option<NodeId>,
    ) {
        let Some(members) = replicas.first_shard_members().cloned() else { return };
        let (epoch, previous) = (leadership.epoch, self.plan.as_ref());
        let current_plan = previous.filter(|plan| plan.epoch == epoch);
        let promoting = promoting.or(current_plan.and_then(|plan| plan.promoting));
        let promoting = promoting.filter(|node| members.learners.contains(node));
        if current_plan.is_some_and(|plan| plan.members == members && plan.promoting == promoting) {
            return;
        }
        let number = previous.map_or(0, |plan| plan.number) + 1;
        let plan = MembershipPlan { epoch, number, members, promoting };
        context.notify_other_cores(&CoordinatorMessage::Plan(Box::new(plan.clone())));
        self.plan = Some(plan);
    }

    pub(crate) fn on_plan(&mut self, plan: MembershipPlan) {
        self.plan = Some(plan);
    }

    pub(crate) fn on_plan_progress(&mut self, new_progress: PlanProgress) {
        let core = usize::from(new_progress.from);
        self.plan_progress[core] = Some(new_progress);
    }

    /// Whether this core has completed the current plan, so that a periodic check suffices.
    fn is_plan_done_locally(&self, leadership: &Leadership, context: &Context) -> bool {
        let progress = self.plan_progress[usize::from(context.id)].as_ref();
        let plan = self.plan.as_ref().filter(|plan| plan.promoting.is_none());
        plan.is_some_and(|plan| {
            plan.epoch == leadership.epoch
                && progress.is_some_and(|progress| {
                    (progress.epoch, progress.plan_number) == (plan.epoch, plan.number)
                })
        })
    }
}

impl Replicas {
    pub(crate) fn first_shard_members(&self) -> Option<&Members> {
        self.get(FIRST_SHARD.0).map(|first_shard| first_shard.group.members())
    }

    /// Proposes the next change of shard 0's members towards `target`. Returns whether it did.
    pub(crate) fn change_first_shard(&mut self, store: &mut Store, target: &Members) -> bool {
        let Some(mut replica) = self.take(FIRST_SHARD.0) else { return false };
        let mut target = target.clone();
        let layout = &mut target.roster.layout;
        layout.revision += u64::from(*layout != Layout::default());
        let changed = change_members(store, FIRST_SHARD, &mut replica, &target);
        self.put(FIRST_SHARD.0, replica);
        changed
    }
}

fn is_caught_up_on_core(
    links: &Links,
    replicas: &Replicas,
    context: &Context,
    node: NodeId,
) -> bool {
    let mut groups = replicas.iter().map(|(_, replica)| &replica.group);
    node.0 == context.node.node
        || links.is_linked(node) && groups.all(|group| group.is_close(node, HANDOVER_CLOSE_ENTRIES))
}

/// The members with the keys of linked nodes pinned, if that changes any (`docs/adr/0048`).
fn with_pinned_keys(links: &Links, context: &Context, members: &Members) -> Option<Members> {
    let mut target = members.clone();
    for member in &mut target.roster.nodes {
        member.key = match member.node.0 == context.node.node {
            // A node restarted with a forced quorum may have lost its key.
            true => context.host.link_credential().ok()??.key().or(member.key),
            false => member.key.or_else(|| links.credential_of(member.node)?.key()),
        };
    }
    (target != *members).then_some(target)
}

/// Shard 0's members, with the roster and known directory IDs filled in: the base for a change.
pub(crate) fn members_for_change(
    links: &Links,
    replicas: &Replicas,
    context: &Context,
) -> Option<Members> {
    let first_shard = replicas.get(FIRST_SHARD.0)?;
    let mut members = first_shard.group.members().clone();
    members.roster = roster_of(context, first_shard);
    for member in &mut members.roster.nodes {
        if member.directory == DirectoryId::default() {
            member.directory = links.directory_of(member.node).unwrap_or_default();
        }
    }
    Some(members)
}

/// The node that is being removed, unless it is this one.
fn leaving_node(context: &Context, members: &Members) -> Option<NodeId> {
    let leaving = members.roster.nodes.iter().find(|member| member.duty == Duty::Leaving)?;
    Some(leaving.node).filter(|node| node.0 != context.node.node)
}

/// Proposes the next change towards `target`, if possible now. Returns whether it did.
pub(crate) fn change_members(
    store: &mut Store,
    shard: ShardId,
    replica: &mut Replica,
    target: &Members,
) -> bool {
    // The change takes the next log index, so no core may have unlogged writes meant for it.
    let data = store.shards.get(usize::from(shard.0));
    let is_between_entries = store.is_between_entries(shard.0);
    let keeps_quorum =
        replica.group.would_commit(&target.voters) || Fault::RemovesAnyway.is_injected();
    let is_due = keeps_quorum
        && replica.group.can_change()
        && replica.is_executing()
        && !replica.append_failed;
    if is_due && data.is_none() {
        store.custody.recall(shard.0);
    }
    store.away.deferred_changes.retain(|it| *it != shard.0);
    if is_due && !is_between_entries {
        add_shard(&mut store.away.deferred_changes, shard.0);
    }
    if !is_between_entries || !is_due {
        return false;
    }
    let proposed = replica.group.step_to(&target.voters, &target.learners, &target.roster).is_ok();
    sync_next_index(store, shard, replica);
    proposed
}

/// The shard whose members all other groups follow.
pub(crate) const FIRST_SHARD: ShardId = ShardId(0);

pub(super) fn without_node(members: &Members, node: NodeId) -> Members {
    let mut remaining = members.clone();
    remaining.voters.retain(|voter| *voter != node);
    remaining.learners.retain(|learner| *learner != node);
    remaining.roster.remove(node);
    remaining
}

/// Whether the only voter began as a standalone server. With two voters the failure of either stops
/// the cluster, so the second node stays a learner until a third has caught up.
pub(super) fn awaits_third_node(context: &Context, members: &Members) -> bool {
    context.config.has_grown() && members.voters.len() == 1
}
