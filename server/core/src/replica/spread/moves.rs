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
use crate::mesh::spread::{Goal, LocalLeadState, Report};
use crate::replica::Replication;
use crate::replica::leadership::Mode;
use crate::replica::members::plan::change_members;
use crate::replica::shard::{Replica, Standing};
use crate::store::Store;

enum Step {
    Change(Box<Members>),
    Promote(NodeId),
    HandOver(Vec<NodeId>),
}

impl Replication {
    pub(crate) fn on_goal(&mut self, context: &Context, goal: Goal) {
        let place = usize::from(goal.shard);
        if self.leadership.mode() == Mode::PerShard
            && self.replicas.get(goal.shard).is_some_and(Replica::executes)
        {
            self.spread.tenures[place].goal = Some((goal, context.now.mono_ns + GOAL_NS_MAX));
        }
    }

    /// With each tick, for the shards that this core serves.
    pub(crate) fn drive_moves(
        &mut self,
        context: &Context,
        store: &mut Store,
        archiving: &Archiving,
    ) {
        let own = NodeId(context.node.node);
        let sheds = !self.is_willing(context, own) || self.handover.is_shedding();
        let mut cursor = 0;
        while let Some(shard) = self.replicas.awake.next(&mut cursor) {
            let serves = self.spread.here(shard) == LocalLeadState::Serves && self.spread.is_wanted;
            let tenure = &mut self.spread.tenures[usize::from(shard)];
            tenure.goal.take_if(|(_, until_ns)| context.now.mono_ns >= *until_ns);
            let is_free = serves && !self.handover.holds_shard(shard);
            let Some(replica) = self.replicas.get(shard).filter(|_| is_free) else { continue };
            if sheds {
                let successors = self.successors(context, replica);
                self.begin_hold(context, store, shard, &successors);
            }
            if self.handover.holds_shard(shard) {
                continue;
            }
            match self.next_step(context, shard) {
                Some(Step::Change(members)) => self.with_replica(shard, |this, replica| {
                    this.spread.tenures[usize::from(shard)].arrival = None;
                    change_members(store, ShardId(shard), replica, &members);
                }),
                Some(Step::Promote(node))
                    if self.spread.is_ready(
                        &mut self.links,
                        &self.replicas,
                        context,
                        shard,
                        node,
                    ) && self.is_archived(context, archiving, shard, node) =>
                {
                    self.with_replica(shard, |_, replica| {
                        let members = with_voter(replica.group.members(), node);
                        change_members(store, ShardId(shard), replica, &members);
                    });
                }
                Some(Step::HandOver(to)) => self.begin_hold(context, store, shard, &to),
                Some(Step::Promote(_)) | None => {}
            }
        }
    }

    /// Whether the archive has all that a learner's log lacks. As a leader it would leave a gap.
    fn is_archived(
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
        let arrival = &mut self.spread.tenures[usize::from(shard)].arrival;
        arrival.take_if(|(learner, ..)| *learner != node);
        let (_, index, since_ns) = *arrival.get_or_insert((node, replica.group.last().0, now_ns));
        let is_there =
            |it: &NodeId| it.0 == context.node.node || self.membership.is_heard_by_first(*it);
        let is_repair = !replica.group.members().voters.iter().all(is_there);
        let periods = if is_repair { REPAIR_WAITS_MAX } else { MOVE_WAITS_MAX };
        let is_archived = archiving.archived(ShardId(shard)).0 >= index;
        let is_over = now_ns >= since_ns + periods * archive.every_ms * 1_000_000;
        if is_over && !is_archived {
            tracing::warn!(
                shard,
                "shard move timed out waiting for the archive, which may get a gap"
            );
        }
        is_archived || is_over
    }

    fn next_step(&self, context: &Context, shard: u16) -> Option<Step> {
        let replica = self.replicas.get(shard)?;
        let (own, members) = (NodeId(context.node.node), replica.group.members());
        if shard != 0 && members.roster.layout.revision < self.roster().layout.revision {
            let renewed = Members { roster: self.roster().clone(), ..members.clone() };
            return Some(Step::Change(Box::new(renewed)));
        }
        let (goal, _) = self.spread.tenures[usize::from(shard)].goal.as_ref()?;
        if goal.revision != members.roster.layout.revision {
            return None;
        }
        if shard != 0 && !goal.is_placed(members, own) {
            return next_change(&self.links, replica, goal, own);
        }
        let mut to = self.successors(context, replica);
        to.retain(|node| goal.voters.contains(node));
        let stays = goal.voters.contains(&own);
        match goal.leader {
            Some(leader) if to.contains(&leader) => Some(Step::HandOver(vec![leader])),
            _ => (!stays).then_some(Step::HandOver(to)),
        }
    }

    /// Handles a leader's report that this node is not in its group. Frees the shard, and replaces
    /// its files with two empty checkpoints.
    pub(crate) fn on_outside(
        &mut self,
        context: &Context,
        store: &mut Store,
        checkpoints: &mut Checkpoints,
        report: Report,
    ) {
        let (shard, place) = (report.shard, usize::from(report.shard));
        let Some(replica) = self.replicas.get(shard) else { return };
        let (group, is_vacant) = (&replica.group, replica.group.is_vacant());
        let is_due = match is_vacant {
            true => {
                !self.spread.tenures[place].is_sealed
                    && checkpoints.has(shard, group.last())
                    && group.last().0 < report.index
            }
            false => group.last().0 > 0 || group.members().contains(NodeId(context.node.node)),
        };
        let at = (Term(report.claim.term), Index(report.index - u64::from(!is_vacant)));
        let is_at_rest = replica.standing == Standing::Following
            && group.role() != Role::Leader
            && store.shards.holds(place)
            && !self.catch_up.is_receiving()
            && !checkpoints.has_behind(shard, at.1);
        if self.leadership.mode() != Mode::PerShard
            || !is_due
            || !is_at_rest
            || !group.may_vacate(at)
        {
            return;
        }
        let Report { voters, learners, .. } = report;
        let members =
            Members { voters, learners, roster: self.roster().clone(), ..Members::default() };
        self.with_replica(shard, |this, replica| {
            replica.group.vacate(at, members);
            replica.drop_pending_through(at.1);
            replica.writes.clear();
            (replica.applied, replica.offered) = (at.1, None);
            store.release.reset(ShardId(shard), at.1);
            this.replicas.throw_away(context, store, checkpoints, ShardId(shard), at.1);
        });
        let mut empty = Box::new(Shard::new(shard, store.shards.hasher()));
        empty.resume_after(at.1.0);
        store.shards.put(empty);
        checkpoints.ask_checkpoint_of(shard);
        self.spread.tenures[place].is_sealed = is_vacant;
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
fn next_change(links: &Links, replica: &Replica, goal: &Goal, own: NodeId) -> Option<Step> {
    let mut next = replica.group.members().clone();
    if let Some(place) = next.learners.iter().position(|node| !goal.voters.contains(node)) {
        next.learners.remove(place);
    } else if let Some(&learner) = next.learners.first() {
        return Some(Step::Promote(learner));
    } else if let Some(&new) = goal.voters.iter().find(|node| !next.contains(**node)) {
        next.roster.get(new).filter(|known| known.duty != Duty::Leaving)?;
        next.learners.push(new);
    } else {
        // Remove an unreachable voter first, so that the rest form a quorum sooner.
        let extra = next.voters.iter().filter(|it| **it != own && !goal.voters.contains(it));
        let gone = *extra.min_by_key(|node| links.is_linked(**node))?;
        // While all nodes are to host all shards, a switch to a single leader can come at any time.
        let is_everywhere = usize::from(next.roster.layout.replicas) >= next.roster.nodes.len();
        if is_everywhere && next.roster.get(gone).is_some_and(|it| it.duty != Duty::Leaving) {
            return None;
        }
        next.voters.retain(|node| *node != gone);
    }
    Some(Step::Change(Box::new(next)))
}

impl Goal {
    /// Whether the members are those of the goal, except for a leader that is yet to go.
    fn is_placed(&self, members: &Members, leader: NodeId) -> bool {
        members.learners.is_empty()
            && self.voters.iter().all(|node| members.voters.contains(node))
            && members.voters.iter().all(|node| *node == leader || self.voters.contains(node))
    }
}
