//! Tests that when only the leader's disk fills up, a node with free space takes over and remains
//! the leader.

use faults::Fault;

use super::bounds::{MS, ask, connect, leader, others};
use super::plan::Plan;
use super::tests::plan;
use super::world::World;
use crate::planted::assert_detects;

const SEEDS: u64 = 3;

fn write_for(world: &mut World, ns: u64, until: impl Fn(&World) -> bool) -> Result<bool, String> {
    let until_ns = world.now_ns + ns;
    while world.now_ns < until_ns && !until(world) {
        world.left = world.left.max(100);
        world.step()?;
    }
    Ok(until(world))
}

fn fill_leader(seed: u64) -> Result<(), String> {
    let nodes = 3;
    let shards = 2;
    let cores = 1;
    let kinds = 0;
    let mut world = World::new(Plan { nodes, shards, cores, kinds, ..plan(seed) })?;
    write_for(&mut world, 1_500 * MS, |_| false)?;
    let full = leader(&world);
    world.machines[full].disk_full_until_ns = u64::MAX;
    let has_new_leader = |world: &World| {
        let last = world.leaders.values().next_back();
        last.is_some_and(|machine| *machine != full)
    };
    if !write_for(&mut world, 30_000 * MS, has_new_leader)? {
        return Err("the lead stays where no space is".into());
    }
    let changes = world.leaders.len();
    write_for(&mut world, 5_000 * MS, |_| false)?;
    if world.leaders.len() > changes + 2 || !has_new_leader(&world) {
        return Err("the lead goes back and forth".into());
    }
    world.machines[full].disk_full_until_ns = 0;
    world.live()
}

fn run_all_seeds() -> Result<(), String> {
    (0..SEEDS)
        .try_for_each(|seed| fill_leader(seed).map_err(|error| format!("seed {seed}: {error}")))
}

#[test]
#[ignore = "a long search"]
fn a_leader_without_space_hands_over_once() {
    run_all_seeds().unwrap();
    assert_detects(Fault::FullKeepsLead, "the lead stays where no space is", run_all_seeds);
}

#[test]
fn refusals_name_the_full_nodes() {
    let refusal = |args: &[&str]| {
        let mut world =
            World::new(Plan { nodes: 3, shards: 2, cores: 1, kinds: 0, ..plan(0) }).unwrap();
        write_for(&mut world, 1_500 * MS, |_| false).unwrap();
        let first = leader(&world);
        others(first).iter().for_each(|it| world.machines[*it].disk_full_until_ns = u64::MAX);
        write_for(&mut world, 30_000 * MS, |_| false).unwrap();
        world.drop_client(0);
        connect(&mut world, 0, first);
        ask(&mut world, 0, args, 1);
        // The world reports any answer except OK.
        (world.run_for(1_000 * MS).unwrap_err(), others(first))
    };
    let (error, full) = refusal(&["SET", "other", "1"]);
    let expected = format!("disk is full at node {} and node {}.", full[0] + 1, full[1] + 1);
    assert!(error.contains(&expected), "{error}");
    let (error, full) = refusal(&["FAILOVER"]);
    assert!(error.contains(&format!("node {} is unfit to lead", full[0] + 1)), "{error}");
}
