//! Tests stopping a leader that has no possible successor, so new writes could never commit.

use faults::Fault;

use super::bounds::{MS, ask_once, leader, others};
use super::plan::Plan;
use super::tests::plan;
use super::world::World;
use crate::planted::assert_detects;
use crate::sim::node::QueuedInput;

const SEEDS: u64 = 16;
/// Several in each shard.
const KEYS: usize = 30;
/// A TTL that expires within the lease, before the checkpoints finish.
const TTL_MS: &str = "100";
const STOP_NS_MAX: u64 = 8_000 * MS;

/// Keys expire while the stopping node still has shards to checkpoint.
fn stop_without_successor(seed: u64) -> Result<(), String> {
    let nodes = 3;
    let shards = 3;
    let cores = 1;
    let kinds = 0;
    let mut world = World::new(Plan { nodes, shards, cores, kinds, ..plan(seed) })?;
    world.run_for(1_500 * MS)?;
    world.left = 0;
    world.run_for(500 * MS)?;
    // A drain of these clients would delay the stop until the keys have expired.
    (0..world.clients.len()).for_each(|client| world.drop_client(client));
    let leader_machine = leader(&world);
    let keys: Vec<String> = (0..KEYS).map(|key| format!("key{key}")).collect();
    let sets = keys.iter().map(|key| ["SET", key, "value", "PX", TTL_MS]);
    let sets: Vec<_> = sets.collect();
    let mut commands: Vec<&[&str]> = sets.iter().map(|set| &set[..]).collect();
    commands.push(&["BGSAVE"]);
    ask_once(&mut world, leader_machine, &commands);
    world.machines[leader_machine].disk_slow_until_ns = world.now_ns + STOP_NS_MAX;
    for other in others(leader_machine) {
        world.stop(other, false, STOP_NS_MAX);
    }
    // Let the leader notice.
    world.run_for(10 * MS)?;
    let stops = world.outcome.stops;
    world.add_to_all(leader_machine, || QueuedInput::Shutdown);
    world.run_until(STOP_NS_MAX, "its end", |world| world.outcome.stops > stops)?;
    world.live()
}

fn run_all_seeds() -> Result<(), String> {
    (0..SEEDS).try_for_each(|seed| {
        stop_without_successor(seed).map_err(|error| format!("seed {seed}: {error}"))
    })
}

#[test]
#[ignore = "a long search"]
fn a_primary_that_stops_lets_no_key_end() {
    run_all_seeds().unwrap();
    assert_detects(Fault::ExpiresStopping, "its end: not within", run_all_seeds);
}
