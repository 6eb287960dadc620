//! Moves a shard to its goal (target voters and leader). The shard's leader takes one step per
//! tick; a removed node drops its replica.
//!
//! ```text
//! add learner ─ nearly caught up → promote → remove old voters → hand over → remove old leader
//! ```
//!
//! Goals are kept only in memory. After a failover the balancer checks the members and resends.

use engine::keyspace::Shard;
use replication::group::roster::Duty;
use replication::group::{Members, NodeId, Role};
use replication::ids::{Index, ShardId, Term};

use super::limits::{GOAL_NS_MAX, MOVE_WAITS_MAX, REPAIR_WAITS_MAX};
use crate::checkpoint::Checkpoints;
use crate::checkpoint::archiving::Archiving;
use crate::context::Context;
use crate::links::Links;
use crate::mesh::members::with_voter;
use crate::mesh::spread::{Goal, LocalLeadState, ShardReport};
use crate::replica::Replication;
use crate::replica::leadership::Mode;
use crate::replica::members::plan::change_members;
use crate::replica::shard::{Replica, ReplicaState};
use crate::store::Store;

enum MoveStep {
    Change(Box<Members>),
    Promote(NodeId),
    HandOver(Vec<NodeId>),
}

impl Replication {
    pub(crate) fn on_goal(&mut self, context: &Context, goal: Goal) {
        let position = usize::from(goal.shard);
        if self.leadership.mode() == Mode::PerShard
            && self.replicas.get(goal.shard).is_some_and(Replica::is_executing)
        {
            self.spread.local_shards[position].goal =
                Some((goal, context.now.mono_ns + GOAL_NS_MAX));
        }
    }

    /// With each tick, for the shards that this core serves.
    pub(crate) fn drive_moves(
        &mut self,
        context: &Context,
        store: &mut Store,
        archiving: &Archiving,
    ) {
        let local_node = NodeId(context.node.node);
        let must_shed_leadership =
            !self.should_lead(context, local_node) || self.handover.is_shedding_leadership();
        let mut cursor = 0;
        while let Some(shard) = self.replicas.awake.next(&mut cursor) {
            let is_serving =
                self.spread.here(shard) == LocalLeadState::Serves && self.spread.is_configured;
            let state = &mut self.spread.local_shards[usize::from(shard)];
            state.goal.take_if(|(_, until_ns)| context.now.mono_ns >= *until_ns);
            let can_move =
                is_serving && self.split.goal.is_none() && !self.handover.is_shard_paused(shard);
            let Some(replica) = self.replicas.get(shard).filter(|_| can_move) else { continue };
            if must_shed_leadership {
                let successors = self.handover_targets(context, replica);
                self.begin_shard_handover(context, store, shard, &successors);
            }
            if self.handover.is_shard_paused(shard) {
                continue;
            }
            match self.next_move_step(context, shard) {
                Some(MoveStep::Change(members)) => self.with_replica(shard, |this, replica| {
                    this.spread.local_shards[usize::from(shard)].waiting_learner = None;
                    change_members(store, ShardId(shard), replica, &members);
                }),
                Some(MoveStep::Promote(node))
                    if self.spread.poll_follower_ready(
                        &mut self.links,
                        &self.replicas,
                        context,
                        shard,
                        node,
                    ) && self.is_archive_wait_over(context, archiving, shard, node) =>
                {
                    self.with_replica(shard, |_, replica| {
                        let members = with_voter(replica.group.members(), node);
                        change_members(store, ShardId(shard), replica, &members);
                    });
                }
                Some(MoveStep::HandOver(targets)) => {
                    self.begin_shard_handover(context, store, shard, &targets)
                }
                Some(MoveStep::Promote(_)) | None => {}
            }
        }
    }

    /// Whether a learner may be promoted: the archive has all entries that its log lacks, or the
    /// wait has timed out. Otherwise it would leave a gap in the archive as leader.
    fn is_archive_wait_over(
        &mut self,
        context: &Context,
        archiving: &Archiving,
        shard: u16,
        node: NodeId,
    ) -> bool {
        let (archive, now_ns) = (&context.config.archive, context.now.mono_ns);
        let Some(replica) = self.replicas.get(shard).filter(|_| archive.is_on()) else {
            return true;
        };
        let waiting_learner = &mut self.spread.local_shards[usize::from(shard)].waiting_learner;
        waiting_learner.take_if(|(learner, ..)| *learner != node);
        let (_, index, since_ns) =
            *waiting_learner.get_or_insert((node, replica.group.last().0, now_ns));
        let is_up =
            |it: &NodeId| it.0 == context.node.node || self.membership.is_peer_responsive(*it);
        let is_repair = !replica.group.members().voters.iter().all(is_up);
        let periods = if is_repair { REPAIR_WAITS_MAX } else { MOVE_WAITS_MAX };
        let is_archived = archiving.archived(ShardId(shard)).0 >= index;
        let has_timed_out = now_ns >= since_ns + periods * archive.every_ms * 1_000_000;
        if has_timed_out && !is_archived {
            tracing::warn!(
                shard,
                "shard move timed out waiting for the archive, which may get a gap"
            );
        }
        is_archived || has_timed_out
    }

    fn next_move_step(&self, context: &Context, shard: u16) -> Option<MoveStep> {
        let replica = self.replicas.get(shard)?;
        let (local_node, members) = (NodeId(context.node.node), replica.group.members());
        if shard != 0 && members.roster.layout.revision < self.roster().layout.revision {
            let renewed = Members { roster: self.roster().clone(), ..members.clone() };
            return Some(MoveStep::Change(Box::new(renewed)));
        }
        let (goal, _) = self.spread.local_shards[usize::from(shard)].goal.as_ref()?;
        if goal.revision != members.roster.layout.revision {
            return None;
        }
        if shard != 0 && !goal.matches_members(members, local_node) {
            return next_change(&self.links, replica, goal, local_node);
        }
        let mut targets = self.handover_targets(context, replica);
        targets.retain(|node| goal.voters.contains(node));
        let stays = goal.voters.contains(&local_node);
        match goal.leader {
            Some(leader) if targets.contains(&leader) => Some(MoveStep::HandOver(vec![leader])),
            _ => (!stays).then_some(MoveStep::HandOver(targets)),
        }
    }

    /// Handles a leader's report that this node is not in its group. The replica becomes vacant: it
    /// drops its data, and keeps only its vote and a log position. A shard keeps two checkpoints,
    /// so this takes effect twice, each time writing an empty one.
    pub(crate) fn on_removed_from_group(
        &mut self,
        context: &Context,
        store: &mut Store,
        checkpoints: &mut Checkpoints,
        report: ShardReport,
    ) {
        let (shard, position) = (report.shard, usize::from(report.shard));
        let Some(replica) = self.replicas.get(shard) else { return };
        let (group, is_vacant) = (&replica.group, replica.group.is_vacant());
        let is_due = match is_vacant {
            true => {
                !self.spread.local_shards[position].is_sealed
                    && checkpoints.has(shard, group.last())
                    && group.last().0 < report.index
            }
            false => group.last().0 > 0 || group.members().contains(NodeId(context.node.node)),
        };
        let log_position = (Term(report.claim.term), Index(report.index - u64::from(!is_vacant)));
        let is_idle = replica.state == ReplicaState::Following
            && group.role() != Role::Leader
            && store.shards.holds(position)
            && !self.catch_up.is_receiving()
            && !checkpoints.has_behind(shard, log_position.1);
        if self.leadership.mode() != Mode::PerShard
            || !is_due
            || !is_idle
            || !group.may_vacate(log_position)
        {
            return;
        }
        let ShardReport { voters, learners, .. } = report;
        let members =
            Members { voters, learners, roster: self.roster().clone(), ..Members::default() };
        self.with_replica(shard, |this, replica| {
            replica.group.vacate(log_position, members);
            replica.drop_pending_through(log_position.1);
            replica.unsynced_writes.clear();
            replica.applied = log_position.1;
            replica.offered_checkpoint = None;
            store.release.reset(ShardId(shard), log_position.1);
            this.replicas.discard_shard(
                context,
                store,
                checkpoints,
                ShardId(shard),
                log_position.1,
            );
        });
        let mut empty = Box::new(Shard::new(shard, store.shards.hasher()));
        empty.resume_after(log_position.1.0);
        store.load_shard(empty);
        checkpoints.request_checkpoint(shard);
        self.spread.local_shards[position].is_sealed = is_vacant;
        if !is_vacant {
            tracing::info!(
                core = context.id,
                shard,
                "shard moved to another node; deleting the local replica"
            );
        }
    }
}

/// The step that brings the members one node nearer to the goal.
fn next_change(
    links: &Links,
    replica: &Replica,
    goal: &Goal,
    local_node: NodeId,
) -> Option<MoveStep> {
    let mut members = replica.group.members().clone();
    if let Some(position) = members.learners.iter().position(|node| !goal.voters.contains(node)) {
        members.learners.remove(position);
    } else if let Some(&learner) = members.learners.first() {
        return Some(MoveStep::Promote(learner));
    } else if let Some(&added) = goal.voters.iter().find(|node| !members.contains(**node)) {
        members.roster.get(added).filter(|member| member.duty != Duty::Leaving)?;
        members.learners.push(added);
    } else {
        // Remove an unreachable voter first, so that the rest form a quorum sooner.
        let extra =
            members.voters.iter().filter(|it| **it != local_node && !goal.voters.contains(it));
        let removed = *extra.min_by_key(|node| links.is_linked(**node))?;
        // Keep it if all nodes are to host all shards: a switch to a single leader relies on that,
        // and can come at any time.
        let is_fully_replicated =
            usize::from(members.roster.layout.replicas) >= members.roster.nodes.len();
        if is_fully_replicated
            && members.roster.get(removed).is_some_and(|it| it.duty != Duty::Leaving)
        {
            return None;
        }
        members.voters.retain(|node| *node != removed);
    }
    Some(MoveStep::Change(Box::new(members)))
}

impl Goal {
    /// Whether the members are those of the goal, except for a leader that is yet to go.
    fn matches_members(&self, members: &Members, leader: NodeId) -> bool {
        members.learners.is_empty()
            && self.voters.iter().all(|node| members.voters.contains(node))
            && members.voters.iter().all(|node| *node == leader || self.voters.contains(node))
    }
}
