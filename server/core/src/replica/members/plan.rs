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
use replication::fault::{Fault, is_planted};
use replication::group::roster::{Duty, Layout, Leaders, Split};
use replication::group::{Members, NodeId};
use replication::ids::ShardId;
use replication::link::hello::DirectoryId;
use replication::version::Version;

use super::Membership;
use super::peers::roster_of;
use crate::context::{COORDINATOR, Context};
use crate::links::Links;
use crate::mesh::lead::CoordinatorMessage;
use crate::mesh::members::{Followed, Plan, with_voter};
use crate::mesh::message::Message;
use crate::replica::Replication;
use crate::replica::drive::is_group_silent;
use crate::replica::lead::Serving;
use crate::replica::lead::standing::follow_index;
use crate::replica::leadership::Leadership;
use crate::replica::leadership::Mode;
use crate::replica::replicas::Replicas;
use crate::replica::shard::Replica;
use crate::store::Store;

impl Replication {
    /// On each core's tick, while this node leads: moves the groups towards the planned membership.
    pub(crate) fn drive_members(&mut self, context: &mut Context, store: &mut Store, looks: bool) {
        self.drive_peers(context, store);
        self.drive_split(context);
        if !self.retry_deferred(context, store) {
            self.step_members(context, store, looks);
        }
    }

    /// A busy shard is between entries only for moments, which ticks would miss.
    #[cold]
    pub(crate) fn retry_members(&mut self, context: &mut Context, store: &mut Store) {
        if store.away.unchanged.iter().any(|shard| store.is_between_entries(*shard)) {
            store.away.unchanged.clear();
            if !self.retry_deferred(context, store) && self.leadership.mode() == Mode::Single {
                self.step_members(context, store, true);
            }
        }
    }

    fn step_members(&mut self, context: &mut Context, store: &mut Store, looks: bool) {
        let acts = self.leadership.serving() == Serving::Everything
            && !is_group_silent(&self.membership, &self.handover, context);
        if !acts || !self.handover.is_idle() {
            return;
        }
        if self.leadership.mode() == Mode::PerShard {
            if context.is_coordinator() && self.spread.is_wanted {
                self.take_next_step_per_shard(context, store);
                self.balance(context);
            }
            return;
        }
        if self.membership.is_as_planned(&self.leadership, context) && !looks {
            return;
        }
        if context.is_coordinator() {
            self.membership.make_plan(&self.replicas, &self.leadership, context, None);
        }
        self.follow_plan(context, store);
        if context.is_coordinator() && self.is_followed() {
            self.take_next_step(context, store);
        }
    }

    /// Moves this core's groups one step towards the plan, and reports the progress.
    fn follow_plan(&mut self, context: &mut Context, store: &mut Store) {
        let Some(plan) = self.membership.plan.take() else { return };
        if plan.period == self.leadership.period {
            let mut along = true;
            for shard in (0..store.shards.count() as u16).filter(|shard| *shard != FIRST.0) {
                let Some(replica) = self.replicas.get(shard) else { continue };
                let members = replica.group.members();
                let goal = plan.goal_of_other(members);
                if !members.is_as(&goal) {
                    along = false;
                    self.with_replica(shard, |_, replica| {
                        change_members(store, ShardId(shard), replica, &goal);
                    });
                }
            }
            let nodes = plan.members.voters.iter().chain(&plan.members.learners);
            let near = nodes
                .copied()
                .filter(|node| is_near_here(&self.links, &self.replicas, context, *node))
                .collect();
            let place = usize::from(context.id);
            let before = self.membership.followed[place].as_ref().map_or(0, |own| own.number);
            let number = if along { plan.number } else { before };
            let followed = Followed { from: context.id, period: plan.period, number, near };
            if self.membership.followed[place].as_ref() != Some(&followed) {
                if !context.is_coordinator() {
                    let message = Message::Followed(Box::new(followed.clone()));
                    context.outbox.send(COORDINATOR, message);
                }
                self.membership.followed[place] = Some(followed);
            }
        }
        self.membership.plan = Some(plan);
    }

    /// Whether all groups on all cores match the current membership of shard 0.
    pub(super) fn is_followed(&self) -> bool {
        if self.leadership.mode() == Mode::PerShard {
            // Each shard's leader updates its own group.
            return self
                .replicas
                .first_members()
                .is_some_and(|first| first.roster == *self.roster());
        }
        let Some(plan) = &self.membership.plan else { return false };
        let follows =
            |own: &Followed| own.period == self.leadership.period && own.number == plan.number;
        let all = self.membership.followed.iter();
        plan.period == self.leadership.period
            && self.replicas.first_members() == Some(&plan.members)
            && all.into_iter().all(|own| own.as_ref().is_some_and(follows))
    }

    /// Whether a node is nearly caught up in all groups; with per-shard leaders, in shard 0.
    pub(super) fn is_near(&self, node: NodeId) -> bool {
        if let Some(first) =
            self.replicas.get(FIRST.0).filter(|_| self.leadership.mode() == Mode::PerShard)
        {
            return first.group.leader() == Some(node)
                || self.links.is_linked(node)
                    && first.group.is_close(node, HANDOVER_CLOSE_ENTRIES);
        }
        let near =
            |own: &Followed| own.period == self.leadership.period && own.near.contains(&node);
        self.membership.followed.iter().all(|own| own.as_ref().is_some_and(near))
    }

    /// Makes the next membership change that is due in shard 0's group, under a single leader.
    fn take_next_step(&mut self, context: &mut Context, store: &mut Store) {
        let Some(members) = self.members_to_change(context, store) else { return };
        if let Some(node) = leaving_node(context, &members) {
            return self.remove_if_safe(store, &members, node);
        }
        let must_yield = !self.may_lead(context, NodeId(context.node.node));
        if must_yield && context.now.mono_ns >= self.membership.next_drain_ns {
            self.membership.next_drain_ns = context.now.mono_ns + DRAIN_RETRY_NS;
            if self.candidates(context).next().is_some() {
                self.handover.hand_over_all(context);
            }
            return;
        }
        if with_pins(&self.links, context, &members)
            .is_some_and(|goal| self.replicas.change_first(store, &goal))
        {
            return;
        }
        // The dead voter goes first. Promoting its successor would raise the quorum.
        if self.heal(context, store, &members) {
            return;
        }
        if let Some(node) = self.membership.plan.as_ref().and_then(|plan| plan.voting) {
            if self.is_near(node) {
                self.replicas.change_first(store, &with_voter(&members, node));
            }
        } else if let Some(node) = self.promotable_learner(context, &members) {
            self.membership.make_plan(&self.replicas, &self.leadership, context, Some(node));
        }
    }

    /// The same with a leader per shard. The balancer changes the other groups.
    fn take_next_step_per_shard(&mut self, context: &mut Context, store: &mut Store) {
        let Some(members) = self.members_to_change(context, store) else { return };
        self.heal(context, store, &members);
        // A leaving node blocks no join, since its shards may need the new node.
        if let Some(node) = leaving_node(context, &members)
            && self.is_followed()
            && self.is_emptied(node)
        {
            self.remove_if_safe(store, &members, node);
        }
        if !with_pins(&self.links, context, &members)
            .is_some_and(|goal| self.replicas.change_first(store, &goal))
            && let Some(node) = self.promotable_learner(context, &members)
        {
            self.replicas.change_first(store, &with_voter(&members, node));
        }
    }

    /// `None` while the mode or the number of shards changes. That change is driven instead.
    fn members_to_change(&mut self, context: &mut Context, store: &mut Store) -> Option<Members> {
        let members = members_of_first(&self.links, &self.replicas, context)?;
        let Layout { leaders, split, .. } = members.roster.layout;
        if leaders != Leaders::Spreading && split == Split::None {
            return Some(members);
        }
        let is_due = split == Split::None
            || self.membership.has_split_votes(&self.links, &mut self.replicas, context, store);
        if is_due && context.now.mono_ns >= self.membership.next_drain_ns {
            self.membership.next_drain_ns = context.now.mono_ns + DRAIN_RETRY_NS;
            self.drain_for_spread(context);
        }
        None
    }

    fn remove_if_safe(&mut self, store: &mut Store, members: &Members, node: NodeId) {
        let remaining = without(members, node);
        if self.has_majority(&remaining) {
            self.replicas.change_first(store, &remaining);
        }
    }

    fn promotable_learner(&self, context: &Context, members: &Members) -> Option<NodeId> {
        let mut near = members.learners.iter().copied().filter(|node| self.is_near(*node));
        near.next().filter(|_| near.next().is_some() || !is_growing(context, members))
    }

    /// Whether a majority of these voters is nearly caught up. A voter that needs a checkpoint does
    /// not count, since committing that checkpoint's entries might require its vote.
    pub(super) fn has_majority(&self, members: &Members) -> bool {
        let near = members.voters.iter().filter(|node| self.is_near(**node)).count();
        near * 2 > members.voters.len() || is_planted(Fault::RemovesAnyway)
    }
}

impl Membership {
    /// On the coordinator: broadcasts the target membership if it changed.
    fn make_plan(
        &mut self,
        replicas: &Replicas,
        leadership: &Leadership,
        context: &mut Context,
        voting: Option<NodeId>,
    ) {
        let Some(members) = replicas.first_members().cloned() else { return };
        let (period, before) = (leadership.period, self.plan.as_ref());
        let of_period = before.filter(|plan| plan.period == period);
        let voting = voting.or(of_period.and_then(|plan| plan.voting));
        let voting = voting.filter(|node| members.learners.contains(node));
        if of_period.is_some_and(|plan| plan.members == members && plan.voting == voting) {
            return;
        }
        let number = before.map_or(0, |plan| plan.number) + 1;
        let plan = Plan { period, number, members, voting };
        context.tell_others(&CoordinatorMessage::Plan(Box::new(plan.clone())));
        self.plan = Some(plan);
    }

    pub(crate) fn on_plan(&mut self, plan: Plan) {
        self.plan = Some(plan);
    }

    pub(crate) fn on_followed(&mut self, followed: Followed) {
        let place = usize::from(followed.from);
        self.followed[place] = Some(followed);
    }

    /// Whether this core has completed the current plan, so that a periodic check suffices.
    fn is_as_planned(&self, leadership: &Leadership, context: &Context) -> bool {
        let own = self.followed[usize::from(context.id)].as_ref();
        let plan = self.plan.as_ref().filter(|plan| plan.voting.is_none());
        plan.is_some_and(|plan| {
            plan.period == leadership.period
                && own.is_some_and(|own| (own.period, own.number) == (plan.period, plan.number))
        })
    }
}

impl Replicas {
    pub(crate) fn first_members(&self) -> Option<&Members> {
        self.get(FIRST.0).map(|first| first.group.members())
    }

    pub(super) fn change_first(&mut self, store: &mut Store, goal: &Members) -> bool {
        let Some(mut replica) = self.take(FIRST.0) else { return false };
        let mut goal = goal.clone();
        let layout = &mut goal.roster.layout;
        layout.revision += u64::from(*layout != Layout::default());
        let changed = change_members(store, FIRST, &mut replica, &goal);
        self.put(FIRST.0, replica);
        changed
    }
}

fn is_near_here(links: &Links, replicas: &Replicas, context: &Context, node: NodeId) -> bool {
    let mut groups = replicas.iter().map(|(_, replica)| &replica.group);
    node.0 == context.node.node
        || links.is_linked(node) && groups.all(|group| group.is_close(node, HANDOVER_CLOSE_ENTRIES))
}

/// The members with the keys of linked nodes pinned, if that changes any (`docs/adr/0048`).
fn with_pins(links: &Links, context: &Context, members: &Members) -> Option<Members> {
    if members.roster.version < Version::CLOSED {
        return None;
    }
    let mut goal = members.clone();
    for known in &mut goal.roster.nodes {
        known.key = match known.node.0 == context.node.node {
            // A node restarted with a forced quorum may have lost its key.
            true => context.host.link_credential().ok()??.key().or(known.key),
            false => known.key.or_else(|| links.credential_of(known.node)?.key()),
        };
    }
    (goal != *members).then_some(goal)
}

/// Shard 0's members, with the roster and known directory IDs filled in: the base for a change.
pub(super) fn members_of_first(
    links: &Links,
    replicas: &Replicas,
    context: &Context,
) -> Option<Members> {
    let first = replicas.get(FIRST.0)?;
    let mut members = first.group.members().clone();
    members.roster = roster_of(context, first);
    for known in &mut members.roster.nodes {
        if known.directory == DirectoryId::default() {
            known.directory = links.directory_of(known.node).unwrap_or_default();
        }
    }
    Some(members)
}

/// The node that is being removed, unless it is this one.
fn leaving_node(context: &Context, members: &Members) -> Option<NodeId> {
    let leaving = members.roster.nodes.iter().find(|known| known.duty == Duty::Leaving)?;
    Some(leaving.node).filter(|node| node.0 != context.node.node)
}

/// Proposes the next change towards `goal`, if possible now. Returns whether it did.
pub(crate) fn change_members(
    store: &mut Store,
    shard: ShardId,
    replica: &mut Replica,
    goal: &Members,
) -> bool {
    // The change takes the next index, so no core may have pending effects for that index.
    let held = store.shards.get(usize::from(shard.0));
    let quiet = store.is_between_entries(shard.0);
    let goes_on = replica.group.would_commit(&goal.voters) || is_planted(Fault::RemovesAnyway);
    let is_due = goes_on && replica.group.can_change() && replica.executes() && !replica.refused;
    if is_due && held.is_none() {
        add_shard(&mut store.away.recalled, shard.0);
    }
    store.away.unchanged.retain(|it| *it != shard.0);
    if is_due && !quiet {
        add_shard(&mut store.away.unchanged, shard.0);
    }
    if !quiet || !is_due {
        return false;
    }
    let proposed = replica.group.step_to(&goal.voters, &goal.learners, &goal.roster).is_ok();
    follow_index(store, shard, replica);
    proposed
}

/// The shard whose members all other groups follow.
pub(super) const FIRST: ShardId = ShardId(0);

pub(super) fn without(members: &Members, node: NodeId) -> Members {
    let mut rest = members.clone();
    rest.voters.retain(|voter| *voter != node);
    rest.learners.retain(|learner| *learner != node);
    rest.roster.remove(node);
    rest
}

/// Whether the only voter began as a standalone server. Two voters would be weaker than this one,
/// so the second node waits for the third.
pub(super) fn is_growing(context: &Context, members: &Members) -> bool {
    context.config.has_grown() && members.voters.len() == 1
}
