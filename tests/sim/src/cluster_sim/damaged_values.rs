//! Tests a follower whose value files are damaged while the log edits those values. It must get
//! them from a leader, and must not lead before that.

use engine::tier::Mode;
use faults::Fault;

use super::bounds::{MS, leader, others};
use super::plan::Plan;
use super::scripted::{TIMEOUT_NS, on_seeds, quiet_plan};
use super::world::World;
use crate::sim::client::Reply;

const SEEDS: u64 = 8;
/// For each key: the write that creates it, its edit, a read, and the right reply.
const CASES: [[&str; 4]; 6] = [
    ["SET text old", "APPEND text er", "GET text", "older"],
    ["SET number 41", "INCR number", "GET number", "42"],
    ["HSET hash a 1 b 2", "HINCRBY hash b 5", "HGET hash b", "7"],
    ["RPUSH list a b", "LPOP list", "LINDEX list 0", "b"],
    ["SADD {gone}set a", "SREM {gone}set a", "SET {gone}set new GET", ""],
    ["SET {name}from moved", "RENAME {name}from {name}to", "GET {name}to", "moved"],
];

fn cold_cluster(seed: u64) -> Result<World, String> {
    let mut world = World::new(Plan { shards: 1 + seed as u16 % 2, ..quiet_plan(seed) })?;
    for machine in 0..3 {
        let tiering = &mut world.machines[machine].config.tiering;
        tiering.mode = Mode::Always;
        tiering.value_bytes_min = 0;
        world.stop(machine, true, 1);
    }
    world.run_until(TIMEOUT_NS, "a leader", |world| world.newest_leader().is_some())?;
    world.pass_time(2_000 * MS)?;
    Ok(world)
}

fn damage(world: &mut World, machine: usize) {
    world.machines[machine].has_damaged_values = true;
    let node = world.machines[machine].node_mut().expect("the node runs");
    let mut state = node.disk.values.state();
    assert!(!state.files.is_empty(), "there are value files");
    state.files.values_mut().flatten().for_each(|byte| *byte ^= 0x55);
}

fn check_values(world: &mut World, client: usize) -> Result<(), String> {
    for [_, _, read, right] in CASES {
        match world.run_command(client, read)? {
            Reply::Bulk(text) if text == right.as_bytes() => {}
            Reply::Null if right.is_empty() => world
                .send_commands(client, "DEL {gone}set")
                .and_then(|()| world.next_reply(client))
                .map(drop)?,
            other => return Err(format!("{read} is answered with {other:?}")),
        }
    }
    Ok(())
}

/// Only the damaged follower gets the edits before the leader is lost, so it wins the election.
fn damaged_follower_is_elected(seed: u64) -> Result<(), String> {
    let mut world = cold_cluster(seed)?;
    let first = leader(&world);
    let (damaged, lagging) = (others(first)[0], others(first)[1]);
    let writer = world.open_client(first);
    CASES.iter().try_for_each(|case| world.run_command(writer, case[0]).map(drop))?;
    world.pass_time(1_000 * MS)?;
    damage(&mut world, damaged);
    world.cut_off(lagging);
    world.send_commands(writer, &CASES.map(|case| case[1]).join("; "))?;
    CASES.iter().try_for_each(|_| world.next_reply(writer).map(drop))?;
    world.machines[first].is_lost = true;
    world.stop(first, false, 1);
    world.mend()?;
    world.pass_time(8_000 * MS)?;
    let reader = world.open_client(damaged);
    check_values(&mut world, reader)?;
    world.run_ok(reader, "READONLY")?;
    check_values(&mut world, reader)
}

#[test]
fn follower_with_skipped_edits_is_repaired_before_it_leads() {
    on_seeds(SEEDS, damaged_follower_is_elected).unwrap();
    let result = Fault::StaleValueLed.plant_in(|| on_seeds(SEEDS, damaged_follower_is_elected));
    assert!(result.as_ref().is_err_and(|it| it.contains("IOERR")), "{result:?}");
}

/// Only the damaged node has the last entry of shard 0, so it wins that shard. Its damaged value is
/// in the other shard.
fn damaged_node_wins_the_first_shard(seed: u64) -> Result<(), String> {
    let mut world = cold_cluster(2 * seed + 1)?;
    let first = leader(&world);
    let (damaged, lagging) = (others(first)[0], others(first)[1]);
    let writer = world.open_client(first);
    world.run_ok(writer, "SET a old")?;
    world.pass_time(1_000 * MS)?;
    damage(&mut world, damaged);
    world.cut_off(lagging);
    world.run_command(writer, "APPEND a er")?;
    world.run_ok(writer, "SET b new")?;
    world.machines[first].is_lost = true;
    world.stop(first, false, 1);
    world.mend()?;
    world.check_lasting_fault(&[], None, 0)?;
    let reader = world.open_client(damaged);
    match world.run_command(reader, "GET a")? {
        Reply::Bulk(text) if text == b"older" => Ok(()),
        other => Err(format!("GET is answered with {other:?}")),
    }
}

#[test]
fn node_that_cannot_repair_a_shard_gives_way() {
    let run = || on_seeds(SEEDS, damaged_node_wins_the_first_shard);
    run().unwrap();
    let result = Fault::NeverGivesWay.plant_in(run);
    assert!(result.as_ref().is_err_and(|it| it.contains("served no write")), "{result:?}");
}
