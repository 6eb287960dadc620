//! A SCAN that ends has seen every key that its node led when it began, whatever moves meanwhile.

use std::collections::BTreeSet;

use engine::rng::Rng;
use faults::Fault;
use server_core::mesh::members::MembershipChange;

use super::bounds::{MS, leader};
use super::plan::Plan;
use super::regressions::serving_machine;
use super::scripted::{check_scene, quiet_plan};
use super::spread::key_in;
use super::world::World;
use crate::sim::client::Reply;

const SHARDS: u16 = 6;
const KEYS_PER_SHARD: usize = 30;

type Keys = BTreeSet<Vec<u8>>;

fn keys_of(shard: u16) -> impl Iterator<Item = String> {
    let tag = key_in(shard, SHARDS);
    (0..KEYS_PER_SHARD).map(move |number| format!("{tag}{number}"))
}

fn filled_cluster(seed: u64) -> Result<World, String> {
    let plan =
        Plan { shards: SHARDS, cores: 1 + seed as u16 % 3, redirects: true, ..quiet_plan(seed) };
    let mut world = World::with_leader(plan)?;
    // Real nodes derive their hash from the cluster's id, so a scan can continue at another.
    for node in world.machines.iter_mut().filter_map(|machine| machine.node_mut()) {
        node.disk.hash_seeds = Some([seed, 1, 2, 3]);
    }
    world.start_all_again()?;
    world.pass_time(10_000 * MS)?;
    let writer = world.open_client(leader(&world));
    (0..SHARDS)
        .flat_map(keys_of)
        .try_for_each(|key| world.run_ok(writer, &format!("SET {key} 1")))?;
    world.order(MembershipChange::Spread(3));
    world.run_until(20_000 * MS, "balanced leaders", |world| {
        world.is_placed() && (0..3).all(|machine| led_by(world, machine).len() == 2)
    })?;
    world.pass_time(1_000 * MS)?;
    Ok(world)
}

fn led_by(world: &World, machine: usize) -> Vec<u16> {
    (0..SHARDS).filter(|shard| serving_machine(world, *shard) == Some(machine)).collect()
}

/// Each call uses a new connection, which may be on another core. The inner error is the server's.
fn scan(
    world: &mut World,
    (machine, options): (usize, &str),
    mut after_call: impl FnMut(&mut World, usize) -> Result<(), String>,
) -> Result<Result<Vec<Vec<u8>>, String>, String> {
    let (mut cursor, mut seen) = ("0".to_owned(), Vec::new());
    for call in 0..1_000 {
        let client = world.open_client(machine);
        let reply = world.run_command(client, &format!("SCAN {cursor} {options}"))?;
        world.drop_client(client);
        let Reply::Array(parts) = reply else { return Ok(Err(format!("{reply:?}"))) };
        let [Reply::Bulk(next), Reply::Array(keys)] = &parts[..] else { unreachable!("{parts:?}") };
        for key in keys {
            let Reply::Bulk(key) = key else { unreachable!("{key:?}") };
            seen.push(key.clone());
        }
        cursor = String::from_utf8_lossy(next).into();
        if cursor == "0" {
            return Ok(Ok(seen));
        }
        assert!(cursor.parse().is_ok_and(|it: u64| it < 1 << 53), "{cursor}");
        after_call(world, call)?;
    }
    Err("the scan does not end".into())
}

fn check_whole(seen: Vec<Vec<u8>>, shards: &[u16]) -> Result<(), String> {
    let seen = Keys::from_iter(seen);
    let keys = shards.iter().copied().flat_map(keys_of);
    match keys.filter(|key| !seen.contains(key.as_bytes())).count() {
        0 => Ok(()),
        count => Err(format!("the scan has missed {count} keys")),
    }
}

/// The order may be refused while an earlier one is under way.
fn order(world: &mut World, command: &str, pause_ms: u64) -> Result<(), String> {
    if let Some(machine) = serving_machine(world, 0) {
        let operator = world.open_client(machine);
        world.send_commands(operator, command)?;
    }
    world.pass_time(pause_ms * MS)
}

#[test]
fn scan_continues_in_the_copy_of_a_shard_that_has_moved() {
    let scene = |seed| {
        let (mut world, mut rng) = (filled_cluster(seed)?, Rng::new(seed));
        order(&mut world, "NODES BALANCE OFF", 100)?;
        let machine = serving_machine(&world, SHARDS - 1).ok_or("no leader")?;
        let (mut led, tag) = (led_by(&world, machine), key_in(SHARDS - 1, SHARDS));
        let options = ["COUNT 3".into(), format!("COUNT 3 MATCH {tag}*")];
        led.retain(|shard| seed % 2 == 0 || *shard == SHARDS - 1);
        let outcome = scan(&mut world, (machine, &options[seed as usize % 2]), |world, call| {
            let node = (machine + 1) % 3 + 1;
            match led.iter().rev().nth(call) {
                Some(shard) => order(world, &format!("NODES LEAD {shard} {node}"), rng.below(30)),
                None => world.pass_time(rng.below(100) * MS),
            }
        })?;
        check_whole(outcome?, &led)?;

        // Afterwards, the nodes together return each key once.
        world.pass_time(1_000 * MS)?;
        // An order is refused while an earlier one is under way.
        order(&mut world, &format!("NODES LEAD {} {}", SHARDS - 1, (machine + 1) % 3 + 1), 1_000)?;
        assert!(serving_machine(&world, SHARDS - 1) != Some(machine));
        let mut all = Vec::new();
        for machine in 0..3 {
            all.extend(scan(&mut world, (machine, "COUNT 7"), |_, _| Ok(()))??);
        }
        assert_eq!(all.len(), usize::from(SHARDS) * KEYS_PER_SHARD);
        check_whole(all, &Vec::from_iter(0..SHARDS))
    };
    check_scene(12, scene, Fault::ScanSkipsMovedShards, "has missed");
}

#[test]
fn scan_is_whole_or_fails_through_any_change() {
    let scene = |seed| {
        let (mut world, mut rng) = (filled_cluster(seed)?, Rng::new(seed));
        let machine = rng.below(3) as usize;
        let led = led_by(&world, machine);
        let outcome = scan(&mut world, (machine, "COUNT 8"), |world, call| {
            let (shard, node) = (rng.below(SHARDS.into()), rng.below(3) + 1);
            let pause_ms = [0, 5, 50, 2_000][rng.below(4) as usize];
            match rng.below(if call < 4 { 9 } else { 40 }) {
                0 | 1 => order(world, &format!("NODES LEAD {shard} {node}"), pause_ms),
                2 => order(world, &format!("NODES DRAIN {}", machine + 1), pause_ms),
                3 => order(world, "NODES SPREAD 1", pause_ms),
                4 => order(world, &format!("NODES SPLIT {}", 2 * SHARDS), pause_ms),
                5 => order(world, "NODES TOGETHER", pause_ms),
                6 => {
                    world.stop(node as usize - 1, false, 1_500 * MS);
                    world.pass_time(3_000 * MS)
                }
                7 => {
                    world.cut_off(machine);
                    world.pass_time(1_500 * MS)?;
                    world.mend()?;
                    world.pass_time(pause_ms * MS)
                }
                _ => Ok(()),
            }
        })?;
        match outcome {
            Ok(seen) => check_whole(seen, &led),
            Err(reply) if reply.contains("no longer has") || reply.contains("CLUSTERDOWN") => {
                Ok(())
            }
            Err(reply) => Err(reply),
        }
    };
    check_scene(30, scene, Fault::ScanSkipsMovedShards, "has missed");
}
