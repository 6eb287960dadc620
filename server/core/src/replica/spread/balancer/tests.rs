use engine::rng::Rng;

use super::super::limits::MOVES_MAX;
use super::*;
use crate::mesh::spread::LeaderClaim;

/// A cluster in which every move is done by the next round.
struct Model {
    nodes: Vec<Node>,
    reports: Vec<ShardReport>,
    replicas: usize,
    copies: usize,
}

impl Model {
    /// Three nodes with all shards, and more that have joined. `zones`: 0 for none.
    fn new(nodes: u64, shards: u16, zones: u64) -> Model {
        let report = |shard| ShardReport {
            shard,
            claim: LeaderClaim { node: NodeId(1), term: 1, is_over: false },
            index: 2,
            revision: 1,
            keys: 0,
            bytes: 1 << 30,
            load: 0,
            voters: [1, 2, 3].map(NodeId).into(),
            learners: Vec::new(),
        };
        let reports = (0..shards).map(report).collect();
        let mut model = Model { nodes: Vec::new(), reports, replicas: 3, copies: 0 };
        model.join(nodes, zones);
        model
    }

    fn join(&mut self, count: u64, zones: u64) {
        for number in (self.nodes.len() as u64 + 1..).take(count as usize) {
            self.nodes.push(Node {
                id: NodeId(number),
                zone: number.checked_rem(zones).map_or(String::new(), |zone| zone.to_string()),
                is_up: true,
                is_leaving: false,
                takes_replicas: true,
                may_lead: true,
            });
        }
        self.reports[0].voters = self.nodes.iter().map(|node| node.id).collect();
    }

    /// Returns the number of rounds.
    fn settle(&mut self, evens: bool) -> usize {
        for round in 0..100 + self.reports.len() * 4 {
            let reports: Vec<&ShardReport> = self.reports.iter().collect();
            let mut balancer = Balancer::new(self.nodes.clone(), &reports, self.replicas);
            let goals: Vec<Goal> =
                std::iter::from_fn(|| balancer.next(evens, 1)).take(MOVES_MAX).collect();
            if goals.is_empty() {
                return round;
            }
            let mut incoming = vec![0; self.nodes.len() + 1];
            for Goal { shard, voters, leader, .. } in goals {
                let report = &mut self.reports[usize::from(shard)];
                for new in voters.iter().filter(|node| !report.voters.contains(node)) {
                    incoming[new.0 as usize] += 1;
                    self.copies += 1;
                }
                report.claim.node = leader.unwrap_or(report.claim.node);
                assert!(shard != 0 && voters.contains(&report.claim.node));
                report.voters = voters;
                report.learners = Vec::new();
            }
            assert!(incoming.iter().all(|count| *count <= COPIES_PER_NODE_MAX));
        }
        panic!("the moves do not end");
    }

    /// The least and the most of any node.
    fn range(&self, of: impl Fn(&ShardReport, NodeId) -> u64) -> (u64, u64) {
        let sums =
            self.nodes.iter().map(|node| self.reports.iter().map(|it| of(it, node.id)).sum());
        sums.fold((u64::MAX, 0), |(least, most), sum: u64| (least.min(sum), most.max(sum)))
    }

    fn leads(&self) -> (u64, u64) {
        self.range(|report, node| (report.claim.node == node).into())
    }

    fn zones_of(&self, report: &ShardReport) -> usize {
        let zones = report.voters.iter().map(|node| &self.nodes[node.0 as usize - 1].zone);
        zones.collect::<std::collections::BTreeSet<_>>().len()
    }
}

#[test]
fn each_node_leads_where_there_are_shards_enough() {
    for (nodes, shards) in (3..12).flat_map(|nodes| (nodes..30).map(move |shards| (nodes, shards)))
    {
        let mut model = Model::new(nodes, shards as u16, 0);
        model.settle(true);
        assert_eq!(model.leads(), (shards / nodes, shards.div_ceil(nodes)), "{nodes} {shards}");
    }
}

#[test]
fn shards_that_are_everywhere_spread_with_hardly_a_copy() {
    let mut model = Model::new(6, 13, 3);
    let all = model.reports[0].voters.clone();
    model.reports.iter_mut().for_each(|report| report.voters.clone_from(&all));
    model.settle(true);
    assert!(model.copies <= 1, "{} copies", model.copies);
    assert_eq!(model.leads(), (2, 3));
    assert!(model.reports[1..].iter().all(|it| it.voters.len() == 3 && model.zones_of(it) == 3));
}

#[test]
fn a_node_that_is_away_moves_no_replica_until_it_is_removed() {
    let mut model = Model::new(6, 24, 0);
    model.settle(true);
    let gone = NodeId(6);
    model.nodes[5].is_up = false;
    for report in model.reports.iter_mut().filter(|report| report.claim.node == gone) {
        report.claim.node = report.voters[0];
    }
    model.copies = 0;
    model.settle(true);
    assert_eq!(model.copies, 0);
    let had = model.reports[1..].iter().filter(|report| report.has(gone)).count();
    model.nodes[5].is_leaving = true;
    model.settle(false);
    assert_eq!(model.copies, had);
    assert!(model.reports[1..].iter().all(|it| it.voters.len() == 3 && !it.has(gone)));
}

#[test]
fn a_node_that_leaves_keeps_its_replicas_while_no_other_can_take_them() {
    let mut model = Model::new(4, 8, 0);
    (model.nodes[2].is_leaving, model.nodes[3].takes_replicas) = (true, false);
    model.settle(false);
    assert!(model.reports.iter().all(|report| report.has(NodeId(3))));
}

#[test]
fn the_only_replica_of_a_shard_leaves_a_drained_node() {
    let mut model = Model::new(4, 12, 0);
    model.replicas = 1;
    model.settle(true);
    model.nodes[2].may_lead = false;
    model.settle(true);
    assert!(model.reports[1..].iter().all(|report| !report.has(NodeId(3))));
}

#[test]
fn a_hot_shard_gets_a_node_of_its_own() {
    let mut model = Model::new(3, 9, 0);
    model.reports[4].load = 1_000_000;
    model.settle(true);
    let hot = model.reports[4].claim.node;
    assert_eq!(model.reports[1..].iter().filter(|report| report.claim.node == hot).count(), 1);
}

#[test]
fn any_cluster_comes_to_rest_with_its_replicas_in_all_zones() {
    for seed in 0..200 {
        let rng = &mut Rng::new(seed);
        let (nodes, zones) = (3 + rng.below(12), 1 + rng.below(4));
        let mut model = Model::new(nodes, 2 + rng.below(40) as u16, zones);
        model.replicas = 1 + rng.below(5) as usize;
        for report in &mut model.reports[1..] {
            report.bytes = 1 << rng.below(34);
            report.load = 1 << rng.below(20);
            report.learners.extend((rng.below(8) == 0).then_some(NodeId(4)));
        }
        model.nodes[1 + rng.below(2) as usize].may_lead = false;
        model.settle(true);
        let copies = model.replicas.min(nodes as usize);
        for report in &model.reports[1..] {
            let has = (report.voters.len(), report.learners.len(), model.zones_of(report));
            assert_eq!(has, (copies, 0, copies.min(zones as usize)), "seed {seed}: {report:?}");
        }
    }
}

/// `--nocapture` prints the figures of `docs/operate/scaling.md`.
#[test]
fn ten_machines_that_join_ninety_get_their_share_and_little_else_moves() {
    let mut model = Model::new(90, 2048, 3);
    model.settle(true);
    model.join(10, 3);
    model.copies = 0;
    let rounds = model.settle(true);
    let (held, share) = (model.range(|report, node| report.has(node).into()), 2048 * 3 / 10);
    println!(
        "{} copies in {rounds} rounds; replicas {held:?}, leads {:?}",
        model.copies,
        model.leads()
    );
    assert!(model.copies <= share * 5 / 4, "{} copies", model.copies);
    assert!(held.1 - held.0 <= 10 && model.leads().1 - model.leads().0 <= 3);
}

#[test]
fn replicas_leave_a_dead_node_only_for_nodes_with_room() {
    let mut model = Model::new(4, 6, 3);
    model.nodes[2].is_up = false;
    let reports: Vec<&ShardReport> = model.reports.iter().collect();
    // Node 4 has shard 0 already.
    for (dead, shards_max, moves) in [(0, 6, 0), (3, 6, 5), (3, 3, 2), (3, 1, 0)] {
        let balancer = Balancer::new(model.nodes.clone(), &reports, 3).without_pace();
        let mut balancer = balancer.with_dead(|node| node.0 == dead, shards_max);
        let goals: Vec<Goal> = std::iter::from_fn(|| balancer.next(false, 1)).collect();
        assert_eq!(goals.len(), moves);
        assert!(goals.iter().all(|goal| goal.voters == [1, 2, 4].map(NodeId)));
    }
}
