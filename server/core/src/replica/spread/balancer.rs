//! Chooses the next move of a replica or leader between nodes. No I/O.
//!
//! Repairs come first: replica counts, leaving and dead nodes, zones. Then leaders are balanced by
//! load, and replicas by size. A move must narrow the gap between two nodes by more than a
//! tolerance, so balancing converges.

use replication::group::NodeId;

use super::limits::COPIES_PER_NODE_MAX;
use crate::mesh::spread::{Goal, Report};

/// The weight of an average shard. Half of it is a fixed cost per shard.
const UNIT: i64 = 1000;
/// Differences below these count little: operations a second, and bytes.
const LOAD_FLOOR: u64 = 10_000;
const BYTES_FLOOR: u64 = 64 << 20;

#[derive(Clone, Debug)]
pub struct Node {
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
struct Place {
    leader: Option<usize>,
    voters: Vec<usize>,
    learners: Vec<usize>,
    /// It has members that the roster lacks.
    has_strangers: bool,
    load: i64,
    bytes: i64,
    /// Not movable: the shard is already moving, has no leader, or is shard 0.
    is_fixed: bool,
}

pub struct Balancer {
    nodes: Vec<Node>,
    /// By node.
    zones: Vec<usize>,
    led: Vec<i64>,
    held: Vec<i64>,
    copies: Vec<usize>,
    shard_counts: Vec<i64>,
    dead: Vec<bool>,
    shards: Vec<Place>,
    replicas: usize,
    copies_max: usize,
    shards_per_node_max: usize,
}

/// New voters, and the leader if that is to change.
type Choice = (usize, Vec<usize>, Option<usize>);

impl Balancer {
    /// `reports` has one of each shard, in their order.
    pub fn new(nodes: Vec<Node>, reports: &[&Report], replicas: usize) -> Balancer {
        let find = |id: &NodeId| nodes.iter().position(|node| node.id == *id);
        let weigher = |of: fn(&Report) -> u64, floor: u64| {
            let sum: u128 = reports.iter().map(|report| u128::from(of(report))).sum();
            let mean = sum / reports.len().max(1) as u128;
            move |report: &Report| {
                let own = u128::from(of(report)) + mean + u128::from(floor);
                (own * UNIT as u128 / (2 * mean + u128::from(floor))) as i64
            }
        };
        let (load, bytes) =
            (weigher(|it| it.load, LOAD_FLOOR), weigher(|it| it.bytes, BYTES_FLOOR));
        let place = |report: &&Report| {
            let leader =
                find(&report.claim.node).filter(|at| nodes[*at].is_up && !report.claim.is_over);
            Place {
                leader,
                voters: report.voters.iter().filter_map(find).collect(),
                learners: report.learners.iter().filter_map(find).collect(),
                has_strangers: report
                    .voters
                    .iter()
                    .chain(&report.learners)
                    .any(|it| find(it).is_none()),
                load: load(report),
                bytes: bytes(report),
                is_fixed: leader.is_none() || report.shard == 0,
            }
        };
        let shards: Vec<Place> = reports.iter().map(place).collect();
        let zone_of = |(at, node): (usize, &Node)| {
            nodes.iter().position(|it| it.zone == node.zone && !it.zone.is_empty()).unwrap_or(at)
        };
        let staying = nodes.iter().filter(|node| !node.is_leaving).count();
        let mut balancer = Balancer {
            zones: nodes.iter().enumerate().map(zone_of).collect(),
            led: vec![0; nodes.len()],
            held: vec![0; nodes.len()],
            copies: vec![0; nodes.len()],
            shard_counts: vec![0; nodes.len()],
            dead: vec![false; nodes.len()],
            shards_per_node_max: usize::MAX,
            replicas: replicas.min(staying).max(1),
            copies_max: COPIES_PER_NODE_MAX,
            shards,
            nodes,
        };
        (0..reports.len()).for_each(|shard| balancer.count(shard, 1));
        balancer
    }

    /// Moves replicas off dead nodes, to nodes that have fewer than `shards_per_node_max`.
    pub fn with_dead(self, is_dead: impl Fn(NodeId) -> bool, shards_per_node_max: usize) -> Self {
        let dead = self.nodes.iter().map(|node| !node.is_leaving && is_dead(node.id)).collect();
        Balancer { dead, shards_per_node_max, ..self }
    }

    /// For a dry run: moves do not wait for each other.
    pub fn without_pace(self) -> Balancer {
        Balancer { copies_max: usize::MAX, ..self }
    }

    /// Copies that a shard is to have.
    pub fn replicas(&self) -> usize {
        self.replicas
    }

    /// Counts a move in progress as done.
    pub fn assume(&mut self, goal: &Goal) {
        let find = |id: &NodeId| self.nodes.iter().position(|node| node.id == *id);
        let voters = goal.voters.iter().filter_map(find).collect();
        self.apply((goal.shard.into(), voters, goal.leader.as_ref().and_then(find)));
    }

    /// The next move, which counts as done from then on. `evens`: not only repairs.
    pub fn next(&mut self, evens: bool, revision: u64) -> Option<Goal> {
        // While any node is down, replicas are not rebalanced.
        let copies = evens && self.nodes.iter().all(|node| node.is_up);
        let choice = self
            .repair()
            .or_else(|| self.even_leads().filter(|_| evens))
            .or_else(|| copies.then(|| self.even_replicas().or_else(|| self.lead_by_copy()))?)?;
        let mut voters: Vec<NodeId> = choice.1.iter().map(|at| self.nodes[*at].id).collect();
        voters.sort_unstable();
        let (shard, leader) = (choice.0 as u16, choice.2.map(|at| self.nodes[at].id));
        self.apply(choice);
        Some(Goal { shard, revision, voters, leader })
    }

    fn count(&mut self, shard: usize, sign: i64) {
        let place = &self.shards[shard];
        place.leader.iter().for_each(|at| self.led[*at] += sign * place.load);
        place.voters.iter().for_each(|at| self.held[*at] += sign * place.bytes);
        place.voters.iter().for_each(|at| self.shard_counts[*at] += sign);
    }

    fn apply(&mut self, (shard, voters, leader): Choice) {
        self.count(shard, -1);
        let place = &mut self.shards[shard];
        for new in voters.iter().filter(|at| !place.voters.contains(at)) {
            place.leader.iter().chain([new]).for_each(|at| self.copies[*at] += 1);
        }
        (place.voters, place.leader, place.is_fixed) = (voters, leader.or(place.leader), true);
        self.count(shard, 1);
    }

    fn movable(&self) -> impl Iterator<Item = (usize, &Place, usize)> {
        let free = self.shards.iter().enumerate().filter(|(_, place)| !place.is_fixed);
        free.filter_map(|(shard, place)| Some((shard, place, place.leader?)))
    }

    fn takes(&self, at: usize) -> bool {
        let node = &self.nodes[at];
        node.is_up && node.takes_replicas && !node.is_leaving
    }

    fn leads(&self, at: usize) -> bool {
        self.nodes[at].is_up && self.nodes[at].may_lead
    }

    fn can_be_led(&self, voters: &[usize]) -> bool {
        voters.iter().any(|at| self.nodes[*at].may_lead)
    }

    fn may_copy(&self, from: usize, to: usize) -> bool {
        self.copies[from].max(self.copies[to]) < self.copies_max
    }

    fn zone_count(&self, nodes: &[usize]) -> usize {
        let is_first = |(place, at): &(usize, &usize)| {
            !nodes[..*place].iter().any(|before| self.zones[*before] == self.zones[**at])
        };
        nodes.iter().enumerate().filter(is_first).count()
    }

    fn repair(&self) -> Option<Choice> {
        let takers: Vec<usize> = (0..self.nodes.len()).filter(|at| self.takes(*at)).collect();
        let zones = self.zone_count(&takers).min(self.replicas);
        self.movable().find_map(|(shard, place, leader)| {
            let is_sound = place.voters.len() == self.replicas
                && place.learners.is_empty()
                && !place.has_strangers
                && place.voters.iter().all(|at| !self.nodes[*at].is_leaving && !self.dead[*at])
                && self.can_be_led(&place.voters);
            if is_sound && self.zone_count(&place.voters) >= zones {
                return None;
            }
            let voters = self.choose(place, leader, &takers)?;
            let mut new = voters.iter().filter(|at| !place.voters.contains(at)).peekable();
            let is_news = new.peek().is_some()
                || voters.len() != place.voters.len()
                || place.has_strangers
                || !place.learners.is_empty();
            // A node that leaves keeps its replica until another one can take it.
            let loses_none = voters.len() >= self.replicas.min(place.voters.len());
            let may_begin = new.all(|to| self.may_copy(leader, *to));
            let first = voters[0];
            (is_news && loses_none && may_begin).then_some((shard, voters, Some(first)))
        })
    }

    /// The best voters for a shard, with as few copies as its zones allow. The first is to lead.
    fn choose(&self, place: &Place, leader: usize, takers: &[usize]) -> Option<Vec<usize>> {
        let staying = place.voters.iter().copied().filter(|at| !self.nodes[*at].is_leaving);
        let mut left: Vec<usize> =
            staying.chain(takers.iter().copied().filter(|at| !place.voters.contains(at))).collect();
        let is_voter = |at: usize| place.voters.contains(&at);
        let has_dead = place.voters.iter().any(|at| self.dead[*at]);
        // A dead voter is better than a replica that does not fit.
        let is_full = |at: usize| {
            has_dead && !is_voter(at) && self.shard_counts[at] as usize >= self.shards_per_node_max
        };
        let shrinks = place.voters.len() > self.replicas + 1;
        let first = *left.iter().min_by_key(|at| {
            let others = self.led[**at] - if **at == leader { place.load } else { 0 };
            let is_other = **at != leader;
            (
                self.dead[**at],
                !self.leads(**at),
                !is_voter(**at),
                !shrinks && is_other,
                others,
                is_other,
            )
        })?;
        let mut chosen = vec![first];
        while chosen.len() < self.replicas {
            left.retain(|at| !chosen.contains(at));
            let Some(&next) = left.iter().min_by_key(|at| {
                let at = **at;
                let in_zone = chosen.iter().filter(|it| self.zones[**it] == self.zones[at]).count();
                let is_learner = place.learners.contains(&at);
                (
                    is_full(at),
                    self.dead[at],
                    in_zone,
                    !is_voter(at),
                    !self.nodes[at].is_up,
                    !is_learner,
                    self.held[at],
                )
            }) else {
                break;
            };
            chosen.push(next);
        }
        Some(chosen)
    }

    fn even_leads(&self) -> Option<Choice> {
        let pairs = self.movable().flat_map(|(shard, place, leader)| {
            let others = place.voters.iter().filter(|at| self.leads(**at));
            others.map(move |to| (self.led[leader] - self.led[*to] - place.load, shard, *to))
        });
        let (_, shard, to) = pairs.max().filter(|(gain, ..)| *gain > tolerance(&self.led))?;
        Some((shard, self.shards[shard].voters.clone(), Some(to)))
    }

    fn even_replicas(&self) -> Option<Choice> {
        let mut takers: Vec<usize> = (0..self.nodes.len()).filter(|at| self.takes(*at)).collect();
        takers.sort_by_key(|at| self.held[*at]);
        let (lightest, mut best) = (self.held[*takers.first()?], (tolerance(&self.held), None));
        for (shard, place, leader) in self.movable() {
            for &from in place.voters.iter().filter(|at| **at != leader) {
                let gain = |to_held: i64| self.held[from] - to_held - place.bytes;
                if gain(lightest) <= best.0 {
                    continue;
                }
                let better = takers.iter().take_while(|to| gain(self.held[**to]) > best.0);
                let mut free = better.filter(|to| self.may_copy(leader, **to));
                if let Some((to, voters)) =
                    free.find_map(|to| Some((*to, self.replace(place, from, *to)?)))
                {
                    best = (gain(self.held[to]), Some((shard, voters, None)));
                }
            }
        }
        best.1
    }

    /// Moves a leadership to the least loaded node, which must get a replica first.
    fn lead_by_copy(&self) -> Option<Choice> {
        let takers = (0..self.nodes.len()).filter(|at| self.takes(*at) && self.leads(*at));
        let (to, tolerance) = (takers.min_by_key(|at| self.led[*at])?, tolerance(&self.led));
        let choices = self.movable().filter_map(|(shard, place, leader)| {
            let gain = self.led[leader] - self.led[to] - place.load;
            if gain <= tolerance || !self.may_copy(leader, to) {
                return None;
            }
            let ways = place
                .voters
                .iter()
                .filter_map(|from| Some((self.held[*from], self.replace(place, *from, to)?)));
            Some((gain, shard, ways.max()?.1))
        });
        choices.max().map(|(_, shard, voters)| (shard, voters, Some(to)))
    }

    /// The voters with `from` replaced by `to`, unless that costs a zone or the only leader.
    fn replace(&self, place: &Place, from: usize, to: usize) -> Option<Vec<usize>> {
        let voters: Vec<usize> =
            place.voters.iter().map(|at| if *at == from { to } else { *at }).collect();
        let keeps_zones = self.zone_count(&voters) >= self.zone_count(&place.voters);
        (!place.voters.contains(&to) && keeps_zones && self.can_be_led(&voters)).then_some(voters)
    }

    /// Whether a repair would follow an operator's move, for the sake of zones.
    pub fn lacks_zones(&self, voters: &[NodeId]) -> bool {
        let all = 0..self.nodes.len();
        let voters: Vec<usize> =
            all.clone().filter(|at| voters.contains(&self.nodes[*at].id)).collect();
        let takers: Vec<usize> = all.filter(|at| self.takes(*at)).collect();
        self.zone_count(&voters) < self.zone_count(&takers).min(voters.len())
    }
}

/// Half an average shard, or a tenth of an average node.
fn tolerance(weights: &[i64]) -> i64 {
    (weights.iter().sum::<i64>() / weights.len().max(1) as i64 / 10).max(UNIT / 2)
}

#[cfg(test)]
mod tests;
