//! Full disks in a cluster. If only the leader's disk fills up, a node with free space takes over
//! and remains the leader. If the followers' disks fill up, the leader goes on serving reads.

use faults::Fault;
use replication::log::limits::SEGMENT_BYTES_MIN;

use super::bounds::{MS, ask, connect, leader, others};
use super::exactly_once::flat;
use super::plan::Plan;
use super::scripted::{check_scene, quiet_plan};
use super::tests::plan;
use super::world::World;
use crate::planted::assert_detects;

const SEEDS: u64 = 3;
/// The deletions of this many keys exceed the room that a full node has.
const KEYS: u64 = 1_000;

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

/// Deletions use up the room that full followers have left. The leader must stop before they do.
fn delete_at_full_followers(seed: u64) -> Result<(), String> {
    let mut world = World::new(quiet_plan(seed))?;
    for machine in 0..3 {
        world.machines[machine].config.log_segment_bytes = 4 * SEGMENT_BYTES_MIN;
        world.stop(machine, false, 1);
    }
    world.pass_time(3_000 * MS)?;
    let first = leader(&world);
    let client = world.open_client(first);
    let key = |number| format!("{number:0>800}");
    (0..KEYS).try_for_each(|it| world.run_ok(client, &format!("SET {} 1", key(it))))?;
    fill_followers(&mut world, client)?;
    for number in 0..KEYS {
        match flat(&world.run_command(client, &format!("DEL {}", key(number)))?).as_str() {
            "1" => {}
            error if error.contains("deletions are refused") => break,
            other => return Err(format!("DEL gets {other}")),
        }
    }
    world.pass_time(3_000 * MS)?;
    match flat(&world.run_command(client, &format!("GET {}", key(KEYS - 1)))?).as_str() {
        "1" => {}
        other => return Err(format!("GET gets {other}")),
    }
    world.machines.iter_mut().for_each(|machine| machine.disk_full_until_ns = 0);
    world.pass_time(5_000 * MS)?;
    world.run_ok(client, "SET other 1")
}

/// Fills the followers' disks, and writes until the leader refuses that.
pub(super) fn fill_followers(world: &mut World, client: usize) -> Result<(), String> {
    others(leader(world)).iter().for_each(|it| world.machines[*it].disk_full_until_ns = u64::MAX);
    for _ in 0..10_000 {
        world.pass_time(20 * MS)?;
        let reply = world.run_command(client, &format!("SET filler {:0>2000}", 0))?;
        if flat(&reply).starts_with("MISCONF") {
            return Ok(());
        }
    }
    Err("no write is refused".into())
}

#[test]
fn reads_go_on_when_no_majority_has_room_for_deletions() {
    check_scene(4, delete_at_full_followers, Fault::SpentQuorumIgnored, "client 0");
}
