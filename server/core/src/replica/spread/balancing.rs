//! Runs the balancer periodically, and handles manual shard moves, when each shard has its own
//! leader. A move sends a goal (target voters and leader) to the shard's leader until its reports
//! match.
//!
//! Runs on the coordinator (core 0) of shard 0's leader, and keeps no state that a successor needs.

use base::limits::GOSSIP_NS;
use base::refusal::RefusalKind;
use faults::Fault;
use replication::group::NodeId;
use replication::group::roster::{Duty, RosterEntry};
use replication::ids::ShardId;

use super::Move;
use super::Spread;
use super::balancer::{Balancer, Node};
use super::limits::{BALANCE_PERIOD_NS, LEAD_MOVE_NS_MAX, MOVES_MAX};
use crate::context::Context;
use crate::links::Links;
use crate::mesh::spread::{Goal, ShardReport, SpreadMessage};
use crate::replica::Replication;
use crate::replica::leadership::Mode;

/// Moves that a dry run lists at most.
const DRY_RUN_MOVES_MAX: usize = 4 * MOVES_MAX;

impl Replication {
    /// On each tick of shard 0's leader: if a balancer run is due, plans moves and sends their
    /// goals.
    pub(crate) fn balance(&mut self, context: &mut Context) {
        let (now_ns, layout) = (context.now.mono_ns, self.roster().layout);
        if now_ns < self.spread.next_balance_ns {
            return;
        }
        self.spread.next_balance_ns = now_ns + BALANCE_PERIOD_NS;
        let Some(mut balancer) = self.build_balancer(context) else { return };
        let mut moves = std::mem::take(&mut self.spread.moves);
        moves.retain(|_, it| self.is_move_pending(context, it, balancer.replicas()));
        moves.values().for_each(|it| balancer.assume(&it.goal));
        while moves.len() < MOVES_MAX
            && let Some(goal) =
                balancer.next(layout.is_balanced && self.split.target.is_none(), layout.revision)
        {
            let (voters, leader) = (list(&goal.voters), goal.leader.map(|node| node.0));
            tracing::info!(shard = goal.shard, voters, leader, "moving a shard");
            moves.insert(goal.shard, Move { goal, began_ns: now_ns, last_sent: None });
        }
        for it in moves.values_mut() {
            self.send_goal(context, it);
        }
        self.spread.moves = moves;
    }

    /// `None` until every shard has reported, and every live node has announced its zone.
    fn build_balancer(&self, context: &Context) -> Option<Balancer> {
        let reports: Option<Vec<&ShardReport>> =
            self.spread.latest_reports.iter().map(Option::as_ref).collect();
        let voters = &self.replicas.get(0)?.group.members().voters;
        let node = |member: &RosterEntry| {
            let (id, is_up) = (member.node, is_up(&self.links, context, member.node));
            let zone = self.zone_of(context, id).or((!is_up).then_some(""))?.into();
            let takes_replicas =
                voters.contains(&id) && !self.membership.view.discovery.ineligible.contains(&id);
            let is_leaving = member.duty == Duty::Leaving;
            let may_lead = self.should_lead(context, id);
            Some(Node { id, zone, is_up, is_leaving, takes_replicas, may_lead })
        };
        let nodes = self.roster().nodes.iter().map(node).collect::<Option<_>>()?;
        let balancer = Balancer::new(nodes, &reports?, self.roster().layout.replicas.into());
        let is_dead = |node| self.is_dead(context, node) && !Fault::DeadReplicasKept.is_injected();
        Some(balancer.with_dead(is_dead, self.shards_per_node_max(context)))
    }

    /// How many shards fit on a node. Beyond the current maximum, each shard's part of `maxmemory`
    /// shrinks, so the largest shard must still fit its part with a quarter to spare.
    fn shards_per_node_max(&self, context: &Context) -> usize {
        let limit_bytes = match context.config.maxmemory_bytes {
            0 => context.config.overrides.maxmemory_cap_bytes.unwrap_or(u64::MAX),
            bytes => bytes,
        };
        let largest_bytes =
            self.spread.latest_reports.iter().flatten().map(|it| it.bytes).fold(1, u64::max);
        (limit_bytes / 4 * 3 / largest_bytes).max(self.spread.max_shards_per_node.into()) as usize
    }

    /// Whether each shard has left a node, or already has a voter on every other node.
    pub(crate) fn is_evacuated(&self, node: NodeId) -> bool {
        let is_everywhere = |report: &ShardReport| {
            self.roster().nodes.iter().all(|it| report.voters.contains(&it.node))
        };
        let is_safe = |report: &ShardReport| !report.has(node) || is_everywhere(report);
        let mut reports = self.spread.latest_reports.iter().skip(1);
        reports.all(|report| report.as_ref().is_some_and(is_safe))
    }

    pub(crate) fn zone_of<'a>(&'a self, context: &'a Context, node: NodeId) -> Option<&'a str> {
        match node.0 == context.node.node {
            true => Some(&context.config.discovery.zone),
            false => self.spread.statuses.get(&node).map(|status| status.zone.as_str()),
        }
    }

    /// False for a move that is done, or that cannot be done any more.
    fn is_move_pending(
        &self,
        context: &Context,
        Move { goal, began_ns, .. }: &Move,
        replicas: usize,
    ) -> bool {
        let Some(report) = self.spread.report_of(goal.shard) else { return false };
        let is_placed = report.voters == goal.voters && report.learners.is_empty();
        let is_valid_voter = |node: &NodeId| {
            let stays = self.roster().get(*node).is_some_and(|it| it.duty != Duty::Leaving);
            let is_ineligible = self.membership.view.discovery.ineligible.contains(node);
            stays
                && (report.voters.contains(node)
                    || is_up(&self.links, context, *node) && !is_ineligible)
        };
        let awaits_leader = goal.leader.is_some_and(|node| {
            node != report.claim.node
                && is_up(&self.links, context, node)
                && self.should_lead(context, node)
        });
        let needs_copy = goal.voters.iter().any(|node| !report.voters.contains(node));
        let is_in_time = needs_copy || context.now.mono_ns < began_ns + LEAD_MOVE_NS_MAX;
        (goal.shard == 0
            || (replicas.min(report.voters.len())..=replicas).contains(&goal.voters.len()))
            && goal.voters.iter().all(is_valid_voter)
            && is_in_time
            && (!is_placed || awaits_leader)
    }

    fn send_goal(&mut self, context: &mut Context, shard_move: &mut Move) {
        let (now_ns, revision) = (context.now.mono_ns, self.roster().layout.revision);
        let Some(report) = self.spread.report_of(shard_move.goal.shard) else { return };
        if shard_move.goal.voters.iter().any(|node| !report.voters.contains(node)) {
            // The time for the hand-over counts from the end of the copy.
            shard_move.began_ns = now_ns;
        }
        let claim = report.claim;
        let was_sent_recently = shard_move
            .last_sent
            .is_some_and(|(term, at_ns)| term == claim.term && now_ns < at_ns + GOSSIP_NS / 2);
        if was_sent_recently && shard_move.goal.revision == revision {
            return;
        }
        shard_move.goal.revision = revision;
        shard_move.last_sent = Some((claim.term, now_ns));
        if claim.node.0 == context.node.node {
            let owner = context.owner_of(shard_move.goal.shard);
            context.send_spread_update(owner, SpreadMessage::Goal(shard_move.goal.clone()));
        } else {
            self.links.send(claim.node, ShardId(shard_move.goal.shard), &shard_move.goal.encode());
        }
    }

    /// The moves that the balancer would begin next, were it on.
    pub(crate) fn plan_moves(&self, context: &Context) -> Option<Vec<Goal>> {
        let mut balancer = self.build_balancer(context)?.without_pace();
        self.spread.moves.values().for_each(|it| balancer.assume(&it.goal));
        Some(std::iter::from_fn(|| balancer.next(true, 0)).take(DRY_RUN_MOVES_MAX).collect())
    }

    /// Whether a node is known to have no replica except of the first shard.
    pub(crate) fn has_no_replicas_left(&self, node: NodeId) -> bool {
        let revision = self.roster().layout.revision;
        // A group with this roster revision will not add the node again.
        let excludes_node = |report: &ShardReport| !report.has(node) && report.revision == revision;
        self.spread
            .latest_reports
            .iter()
            .skip(1)
            .all(|report| report.as_ref().is_some_and(excludes_node))
    }

    /// Starts a manual move of a replica or, without `from`, of the leadership.
    pub(crate) fn start_manual_move(
        &mut self,
        context: &Context,
        shard: u16,
        from: Option<NodeId>,
        to: NodeId,
    ) -> Result<(), String> {
        let shard_count = self.spread.latest_reports.len();
        let report = match self.spread.report_of(shard) {
            _ if self.leadership.mode() != Mode::PerShard => {
                return Err("leaders are together: every node has every shard".into());
            }
            _ if usize::from(shard) >= shard_count => {
                return Err(format!("the shards are 0 to {}", shard_count - 1));
            }
            _ if self.spread.goal_of(shard).is_some() => {
                return Err(RefusalKind::Busy.because(format!("shard {shard} is moving")));
            }
            Some(report) => report,
            None => return Err(RefusalKind::Busy.because(format!("shard {shard} has no leader"))),
        };
        let member = self.roster().get(to).ok_or(format!("there is no node {}", to.0))?;
        let is_voter = |node: NodeId| report.voters.contains(&node);
        let refusal = match from {
            _ if !is_up(&self.links, context, to) => format!("node {} is down", to.0),
            _ if member.duty == Duty::Leaving => format!("node {} is being removed", to.0),
            _ if self.membership.view.discovery.ineligible.contains(&to) => {
                format!("node {} stops, or its disk is full", to.0)
            }
            Some(_) if shard == 0 => "shard 0 is on every node".into(),
            Some(from) if !is_voter(from) => {
                format!("node {} has no replica of shard {shard}", from.0)
            }
            Some(_) if is_voter(to) => {
                format!("node {} has a replica of shard {shard} already", to.0)
            }
            None if !is_voter(to) => format!("node {} has no replica of shard {shard}", to.0),
            None if !self.may_lead(context, to) => format!("node {} is drained", to.0),
            None => self
                .membership
                .demotion_reason(to)
                .map_or(String::new(), |why| format!("node {} is unfit to lead: {why}", to.0)),
            _ => String::new(),
        };
        if !refusal.is_empty() {
            return Err(refusal);
        }
        let swap = |node: &NodeId| if Some(*node) == from { to } else { *node };
        let mut voters: Vec<NodeId> = report.voters.iter().map(swap).collect();
        voters.sort_unstable();
        if from.is_some() && self.build_balancer(context).is_some_and(|it| it.lacks_zones(&voters))
        {
            return Err(format!("shard {shard} would have fewer zones than it can have"));
        }
        let leader = from.is_none_or(|from| from == report.claim.node).then_some(to);
        let goal = Goal { shard, revision: 0, voters, leader };
        self.spread
            .moves
            .insert(shard, Move { goal, began_ns: context.now.mono_ns, last_sent: None });
        self.spread.next_balance_ns = 0;
        Ok(())
    }
}

impl Spread {
    /// Called when another node leads shard 0.
    pub(crate) fn clear_moves(&mut self) {
        self.moves.clear();
    }

    pub(crate) fn report_of(&self, shard: u16) -> Option<&ShardReport> {
        self.latest_reports.get(usize::from(shard))?.as_ref()
    }

    pub(crate) fn goal_of(&self, shard: u16) -> Option<&Goal> {
        self.moves.get(&shard).map(|it| &it.goal)
    }
}

fn is_up(links: &Links, context: &Context, node: NodeId) -> bool {
    node.0 == context.node.node || links.is_heard(node)
}

/// Comma-separated node IDs.
pub(crate) fn list(nodes: &[NodeId]) -> String {
    nodes.iter().map(|node| node.0.to_string()).collect::<Vec<_>>().join(",")
}
