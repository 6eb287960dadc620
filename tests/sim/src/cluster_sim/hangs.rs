//! Disks that hang or stall. Nothing fails, and little or nothing is acknowledged.

use faults::{Fault, plant};
use replication::group::Role;

use super::bounds::{MS, leader, others};
use super::plan::Plan;
use super::tests::plan;
use super::world::World;

const SEEDS: u64 = 6;
const HANGS_NS: u64 = 30_000 * MS;
/// Time for the leader to step down and a successor to be elected.
const FAILOVER_NS_MAX: u64 = 6_000 * MS;

fn hang_leader_disk(seed: u64) -> Result<(), String> {
    let nodes = 3;
    let shards = 3;
    let cores = 2;
    let kinds = 0;
    let operations = 5_000;
    let mut world = World::new(Plan { nodes, shards, cores, kinds, operations, ..plan(seed) })?;
    world.run_for(1_500 * MS)?;
    let before = leader(&world);
    world.machines[before].disk_stands_until_ns = world.now_ns + HANGS_NS;
    world.run_until(FAILOVER_NS_MAX, "another leader", |world| leader(world) != before)?;
    world.run_for(1_000 * MS)?;
    if leader(&world) == before {
        return Err("it leads again".into());
    }
    world.machines[before].disk_stands_until_ns = 0;
    world.live()
}

#[test]
#[ignore = "a long search"]
fn a_primary_whose_disk_hangs_gives_up_the_lead() {
    for seed in 0..SEEDS {
        hang_leader_disk(seed).unwrap_or_else(|error| panic!("seed {seed}: {error}"));
    }
}

fn fault_free_world(seed: u64, shards: u16) -> World {
    let plan = Plan { nodes: 3, shards, cores: 2, clients: 2, kinds: 0, ..plan(seed) };
    let mut world = World::new(plan).unwrap();
    world.run_for(2_000 * MS).unwrap();
    world
}

/// These disks work for a moment after each stall, while clients write.
fn stall(world: &mut World, machines: &[usize], stall_ms: u64, for_ms: u64) {
    for _ in 0..for_ms / stall_ms {
        for machine in machines {
            world.machines[*machine].disk_stands_until_ns = world.now_ns + stall_ms * MS;
        }
        world.allow_operations(30);
        world.run_for((stall_ms + 5) * MS).unwrap();
    }
}

#[test]
fn slow_leader_hands_over_once() {
    for (seed, stall_ms) in [(0, 2_000), (1, 200)] {
        let mut world = fault_free_world(seed, 2);
        let slow = leader(&world);
        stall(&mut world, &[slow], stall_ms, 24_000);
        assert_ne!(leader(&world), slow);
        assert_eq!(world.outcome.hand_overs, 1);
        world.live().unwrap();
    }
}

#[test]
fn lead_stays_when_all_disks_are_slow() {
    let mut world = fault_free_world(0, 2);
    let terms = world.leaders.len();
    stall(&mut world, &[0, 1, 2], 1_000, 24_000);
    assert_eq!(world.leaders.len(), terms);
    world.live().unwrap();
}

#[test]
fn lead_outlasts_a_long_write_at_all_followers_but_not_a_hang() {
    let keeps_lead = |stall_ms| {
        let mut world = fault_free_world(0, 1);
        let (before, terms) = (leader(&world), world.leaders.len());
        stall(&mut world, &others(before), stall_ms, stall_ms);
        let first = world.machines[before].node().unwrap().core(0).see().replica(0).unwrap();
        first.role == Role::Leader && world.leaders.len() == terms
    };
    assert!(keeps_lead(1_500));
    assert!(!keeps_lead(10_000));
    plant(Some(Fault::HeartbeatAwaitsDisk));
    assert!(!keeps_lead(1_500));
}

#[test]
fn slow_node_sheds_its_spread_leads_and_gets_none_back() {
    let plan = Plan { nodes: 3, shards: 6, cores: 1, kinds: 0, ..plan(0) }.spread();
    let mut world = World::new(plan).unwrap();
    world.keep_spread();
    world.run_until(60_000 * MS, "shards in their places", World::is_placed).unwrap();
    let leads = |world: &World| {
        let core = world.machines[1].node().unwrap().core(0).see();
        world.shards().any(|shard| core.replica(shard).is_some_and(|it| it.role == Role::Leader))
    };
    world.run_until(60_000 * MS, "a lead at node 2", leads).unwrap();
    stall(&mut world, &[1], 500, 20_000);
    let terms = world.leaders.len();
    stall(&mut world, &[1], 500, 10_000);
    assert!(!leads(&world));
    assert_eq!(world.leaders.len(), terms);
    world.run_until(60_000 * MS, "a lead at the healed node", leads).unwrap();
}
