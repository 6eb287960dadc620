//! Chooses the next move of a replica or leader between nodes. No I/O.
//!
//! Repairs come first: replica counts, leaving and dead nodes, zones. Then leaders are balanced by
//! load, and replicas by size. A move must narrow the gap between two nodes by more than a
//! tolerance, so balancing converges.

use replication::group::NodeId;

use super::limits::COPIES_PER_NODE_MAX;
use crate::mesh::spread::{Goal, ShardReport};

/// The weight of an average shard. Half of it is a fixed cost per shard.
const AVERAGE_WEIGHT: i64 = 1000;
/// Differences below these count little: operations a second, and bytes.
const LOAD_FLOOR: u64 = 10_000;
const BYTES_FLOOR: u64 = 64 << 20;

#[derive(Clone, Debug)]
pub(crate) struct Node {
    pub id: NodeId,
    /// Empty: a zone of its own.
    pub zone: String,
    pub is_up: bool,
    pub is_leaving: bool,
    /// The node votes in shard 0, has disk space and is not stopping.
    pub takes_replicas: bool,
    pub may_lead: bool,
}

/// A shard's placement. Nodes are indexes into `Balancer::nodes`.
struct Placement {
    leader: Option<usize>,
    voters: Vec<usize>,
    learners: Vec<usize>,
    /// Some of its members have left the cluster.
    has_unknown_members: bool,
    load: i64,
    bytes: i64,
    /// Not movable: the shard is already moving, has no leader, or is shard 0.
    is_fixed: bool,
}

pub(crate) struct Balancer {
    nodes: Vec<Node>,
    /// By node.
    zones: Vec<usize>,
    leader_load: Vec<i64>,
    replica_weight: Vec<i64>,
    copies_in_flight: Vec<usize>,
    shard_counts: Vec<i64>,
    dead: Vec<bool>,
    shards: Vec<Placement>,
    replicas: usize,
    copies_max: usize,
    shards_per_node_max: usize,
}

/// New voters, and the leader if that is to change.
type PlannedMove = (usize, Vec<usize>, Option<usize>);

impl Balancer {
    /// `reports` has one of each shard, in their order.
    pub(crate) fn new(nodes: Vec<Node>, reports: &[&ShardReport], replicas: usize) -> Balancer {
        let index_of = |id: &NodeId| nodes.iter().position(|node| node.id == *id);
        let weigher = |metric: fn(&ShardReport) -> u64, floor: u64| {
            let sum: u128 = reports.iter().map(|report| u128::from(metric(report))).sum();
            let mean = sum / reports.len().max(1) as u128;
            move |report: &ShardReport| {
                let smoothed = u128::from(metric(report)) + mean + u128::from(floor);
                (smoothed * AVERAGE_WEIGHT as u128 / (2 * mean + u128::from(floor))) as i64
            }
        };
        let load = weigher(|it| it.load, LOAD_FLOOR);
        let bytes = weigher(|it| it.bytes, BYTES_FLOOR);
        let placement = |report: &&ShardReport| {
            let leader = index_of(&report.claim.node)
                .filter(|index| nodes[*index].is_up && !report.claim.is_over);
            Placement {
                leader,
                voters: report.voters.iter().filter_map(index_of).collect(),
                learners: report.learners.iter().filter_map(index_of).collect(),
                has_unknown_members: report
                    .voters
                    .iter()
                    .chain(&report.learners)
                    .any(|it| index_of(it).is_none()),
                load: load(report),
                bytes: bytes(report),
                is_fixed: leader.is_none() || report.shard == 0,
            }
        };
        let shards: Vec<Placement> = reports.iter().map(placement).collect();
        let zone_of = |(index, node): (usize, &Node)| {
            nodes.iter().position(|it| it.zone == node.zone && !it.zone.is_empty()).unwrap_or(index)
        };
        let staying = nodes.iter().filter(|node| !node.is_leaving).count();
        let mut balancer = Balancer {
            zones: nodes.iter().enumerate().map(zone_of).collect(),
            leader_load: vec![0; nodes.len()],
            replica_weight: vec![0; nodes.len()],
            copies_in_flight: vec![0; nodes.len()],
            shard_counts: vec![0; nodes.len()],
            dead: vec![false; nodes.len()],
            shards_per_node_max: usize::MAX,
            replicas: replicas.min(staying).max(1),
            copies_max: COPIES_PER_NODE_MAX,
            shards,
            nodes,
        };
        (0..reports.len()).for_each(|shard| balancer.add_weights(shard, 1));
        balancer
    }

    /// Moves replicas off dead nodes, to nodes that have fewer than `shards_per_node_max`.
    pub(crate) fn with_dead(
        self,
        is_dead: impl Fn(NodeId) -> bool,
        shards_per_node_max: usize,
    ) -> Self {
        let dead = self.nodes.iter().map(|node| !node.is_leaving && is_dead(node.id)).collect();
        Balancer { dead, shards_per_node_max, ..self }
    }

    /// For a dry run: moves do not wait for each other.
    pub(crate) fn without_pace(self) -> Balancer {
        Balancer { copies_max: usize::MAX, ..self }
    }

    /// Copies that a shard is to have.
    pub(crate) fn replicas(&self) -> usize {
        self.replicas
    }

    /// Counts a move in progress as done.
    pub(crate) fn assume(&mut self, goal: &Goal) {
        let index_of = |id: &NodeId| self.nodes.iter().position(|node| node.id == *id);
        let voters = goal.voters.iter().filter_map(index_of).collect();
        self.apply((goal.shard.into(), voters, goal.leader.as_ref().and_then(index_of)));
    }

    /// The next move, which counts as done from then on. Without `rebalance`, only repairs.
    pub(crate) fn next(&mut self, rebalance: bool, revision: u64) -> Option<Goal> {
        // While any node is down, replicas are not rebalanced.
        let may_move_replicas = rebalance && self.nodes.iter().all(|node| node.is_up);
        let choice = self
            .next_repair()
            .or_else(|| self.balance_leaders().filter(|_| rebalance))
            .or_else(|| {
                may_move_replicas
                    .then(|| self.balance_replicas().or_else(|| self.balance_leaders_by_copy()))?
            })?;
        let mut voters: Vec<NodeId> = choice.1.iter().map(|index| self.nodes[*index].id).collect();
        voters.sort_unstable();
        let (shard, leader) = (choice.0 as u16, choice.2.map(|index| self.nodes[index].id));
        self.apply(choice);
        Some(Goal { shard, revision, voters, leader })
    }

    /// Adds a shard's weights to its nodes' totals, or subtracts them if `sign` is -1.
    fn add_weights(&mut self, shard: usize, sign: i64) {
        let placement = &self.shards[shard];
        placement.leader.iter().for_each(|index| self.leader_load[*index] += sign * placement.load);
        placement
            .voters
            .iter()
            .for_each(|index| self.replica_weight[*index] += sign * placement.bytes);
        placement.voters.iter().for_each(|index| self.shard_counts[*index] += sign);
    }

    fn apply(&mut self, (shard, voters, leader): PlannedMove) {
        self.add_weights(shard, -1);
        let placement = &mut self.shards[shard];
        for added in voters.iter().filter(|index| !placement.voters.contains(index)) {
            placement
                .leader
                .iter()
                .chain([added])
                .for_each(|index| self.copies_in_flight[*index] += 1);
        }
        placement.voters = voters;
        placement.leader = leader.or(placement.leader);
        placement.is_fixed = true;
        self.add_weights(shard, 1);
    }

    fn movable(&self) -> impl Iterator<Item = (usize, &Placement, usize)> {
        let available = self.shards.iter().enumerate().filter(|(_, placement)| !placement.is_fixed);
        available.filter_map(|(shard, placement)| Some((shard, placement, placement.leader?)))
    }

    fn accepts_replicas(&self, index: usize) -> bool {
        let node = &self.nodes[index];
        node.is_up && node.takes_replicas && !node.is_leaving
    }

    fn can_lead(&self, index: usize) -> bool {
        self.nodes[index].is_up && self.nodes[index].may_lead
    }

    fn can_be_led(&self, voters: &[usize]) -> bool {
        voters.iter().any(|index| self.nodes[*index].may_lead)
    }

    fn may_copy(&self, from: usize, to: usize) -> bool {
        self.copies_in_flight[from].max(self.copies_in_flight[to]) < self.copies_max
    }

    fn zone_count(&self, nodes: &[usize]) -> usize {
        let is_first = |(position, index): &(usize, &usize)| {
            !nodes[..*position].iter().any(|before| self.zones[*before] == self.zones[**index])
        };
        nodes.iter().enumerate().filter(is_first).count()
    }

    fn next_repair(&self) -> Option<PlannedMove> {
        let targets: Vec<usize> =
            (0..self.nodes.len()).filter(|index| self.accepts_replicas(*index)).collect();
        let zones = self.zone_count(&targets).min(self.replicas);
        self.movable().find_map(|(shard, placement, leader)| {
            let is_healthy = placement.voters.len() == self.replicas
                && placement.learners.is_empty()
                && !placement.has_unknown_members
                && placement
                    .voters
                    .iter()
                    .all(|index| !self.nodes[*index].is_leaving && !self.dead[*index])
                && self.can_be_led(&placement.voters);
            if is_healthy && self.zone_count(&placement.voters) >= zones {
                return None;
            }
            let voters = self.choose_voters(placement, leader, &targets)?;
            let mut added =
                voters.iter().filter(|index| !placement.voters.contains(index)).peekable();
            let has_changed = added.peek().is_some()
                || voters.len() != placement.voters.len()
                || placement.has_unknown_members
                || !placement.learners.is_empty();
            // A node that leaves keeps its replica until another one can take it.
            let keeps_replica_count = voters.len() >= self.replicas.min(placement.voters.len());
            let may_begin = added.all(|to| self.may_copy(leader, *to));
            let new_leader = voters[0];
            (has_changed && keeps_replica_count && may_begin).then_some((
                shard,
                voters,
                Some(new_leader),
            ))
        })
    }

    /// The best voters for a shard, with as few copies as its zones allow. The first is to lead.
    fn choose_voters(
        &self,
        placement: &Placement,
        leader: usize,
        targets: &[usize],
    ) -> Option<Vec<usize>> {
        let staying =
            placement.voters.iter().copied().filter(|index| !self.nodes[*index].is_leaving);
        let mut candidates: Vec<usize> = staying
            .chain(targets.iter().copied().filter(|index| !placement.voters.contains(index)))
            .collect();
        let is_voter = |index: usize| placement.voters.contains(&index);
        let has_dead = placement.voters.iter().any(|index| self.dead[*index]);
        // Keep a dead voter rather than move its replica to a node that is at its shard limit.
        let is_full = |index: usize| {
            has_dead
                && !is_voter(index)
                && self.shard_counts[index] as usize >= self.shards_per_node_max
        };
        let shrinks = placement.voters.len() > self.replicas + 1;
        let new_leader = *candidates.iter().min_by_key(|index| {
            let other_load =
                self.leader_load[**index] - if **index == leader { placement.load } else { 0 };
            let is_other = **index != leader;
            (
                self.dead[**index],
                !self.can_lead(**index),
                !is_voter(**index),
                !shrinks && is_other,
                other_load,
                is_other,
            )
        })?;
        let mut chosen = vec![new_leader];
        while chosen.len() < self.replicas {
            candidates.retain(|index| !chosen.contains(index));
            let Some(&next) = candidates.iter().min_by_key(|index| {
                let index = **index;
                let in_zone =
                    chosen.iter().filter(|it| self.zones[**it] == self.zones[index]).count();
                let is_learner = placement.learners.contains(&index);
                (
                    is_full(index),
                    self.dead[index],
                    in_zone,
                    !is_voter(index),
                    !self.nodes[index].is_up,
                    !is_learner,
                    self.replica_weight[index],
                )
            }) else {
                break;
            };
            chosen.push(next);
        }
        Some(chosen)
    }

    fn balance_leaders(&self) -> Option<PlannedMove> {
        let pairs = self.movable().flat_map(|(shard, placement, leader)| {
            let candidates = placement.voters.iter().filter(|index| self.can_lead(**index));
            candidates.map(move |to| {
                (self.leader_load[leader] - self.leader_load[*to] - placement.load, shard, *to)
            })
        });
        let (_, shard, to) =
            pairs.max().filter(|(gain, ..)| *gain > tolerance(&self.leader_load))?;
        Some((shard, self.shards[shard].voters.clone(), Some(to)))
    }

    fn balance_replicas(&self) -> Option<PlannedMove> {
        let mut targets: Vec<usize> =
            (0..self.nodes.len()).filter(|index| self.accepts_replicas(*index)).collect();
        targets.sort_by_key(|index| self.replica_weight[*index]);
        let lightest = self.replica_weight[*targets.first()?];
        let mut best = (tolerance(&self.replica_weight), None);
        for (shard, placement, leader) in self.movable() {
            for &from in placement.voters.iter().filter(|index| **index != leader) {
                let gain = |target_weight: i64| {
                    self.replica_weight[from] - target_weight - placement.bytes
                };
                if gain(lightest) <= best.0 {
                    continue;
                }
                let better =
                    targets.iter().take_while(|to| gain(self.replica_weight[**to]) > best.0);
                let mut available = better.filter(|to| self.may_copy(leader, **to));
                if let Some((to, voters)) =
                    available.find_map(|to| Some((*to, self.replace_voter(placement, from, *to)?)))
                {
                    best = (gain(self.replica_weight[to]), Some((shard, voters, None)));
                }
            }
        }
        best.1
    }

    /// Moves a leadership to the least loaded node, which must get a replica first.
    fn balance_leaders_by_copy(&self) -> Option<PlannedMove> {
        let targets = (0..self.nodes.len())
            .filter(|index| self.accepts_replicas(*index) && self.can_lead(*index));
        let to = targets.min_by_key(|index| self.leader_load[*index])?;
        let tolerance = tolerance(&self.leader_load);
        let choices = self.movable().filter_map(|(shard, placement, leader)| {
            let gain = self.leader_load[leader] - self.leader_load[to] - placement.load;
            if gain <= tolerance || !self.may_copy(leader, to) {
                return None;
            }
            let options = placement.voters.iter().filter_map(|from| {
                Some((self.replica_weight[*from], self.replace_voter(placement, *from, to)?))
            });
            Some((gain, shard, options.max()?.1))
        });
        choices.max().map(|(_, shard, voters)| (shard, voters, Some(to)))
    }

    /// The voters with `from` replaced by `to`, unless that costs a zone or the only leader.
    fn replace_voter(&self, placement: &Placement, from: usize, to: usize) -> Option<Vec<usize>> {
        let voters: Vec<usize> =
            placement.voters.iter().map(|index| if *index == from { to } else { *index }).collect();
        let keeps_zones = self.zone_count(&voters) >= self.zone_count(&placement.voters);
        (!placement.voters.contains(&to) && keeps_zones && self.can_be_led(&voters))
            .then_some(voters)
    }

    /// Whether these voters span fewer zones than they could, so that the balancer would undo a
    /// manual move to them.
    pub(crate) fn lacks_zones(&self, voters: &[NodeId]) -> bool {
        let all = 0..self.nodes.len();
        let voters: Vec<usize> =
            all.clone().filter(|index| voters.contains(&self.nodes[*index].id)).collect();
        let targets: Vec<usize> = all.filter(|index| self.accepts_replicas(*index)).collect();
        self.zone_count(&voters) < self.zone_count(&targets).min(voters.len())
    }
}

/// The smallest gain that justifies a move: half an average shard's weight or a tenth of an average
/// node's, whichever is more.
fn tolerance(weights: &[i64]) -> i64 {
    (weights.iter().sum::<i64>() / weights.len().max(1) as i64 / 10).max(AVERAGE_WEIGHT / 2)
}

#[cfg(test)]
mod tests;
