//! A large cluster with a leader per shard: a zone is lost, all nodes restart, and machines join.
//!
//! `simulate --crowd` prints the figures of `docs/reference/performance.md`.

use server_core::replica::shard::ReplicaState;

use super::plan::Plan;
use super::planted::plan;
use super::world::World;

const MS: u64 = 1_000_000;
const INITIAL_NODES: u16 = 3;
const PLACED_NS_MAX: u64 = 600_000 * MS;
const SERVED_NS_MAX: u64 = 3_000 * MS;

/// By shard: the machine that serves it, and in which term.
fn serving_leaders(world: &World) -> Option<Vec<(usize, u64)>> {
    let leader_of = |shard| {
        world.machines.iter().find_map(|machine| {
            match machine.node()?.core(machine.home_of(shard)).see().replica(shard)?.standing {
                ReplicaState::Serving { term } => Some((machine.number, term.0)),
                _ => None,
            }
        })
    };
    world.shards().map(leader_of).collect()
}

/// Returns the time taken. Inspecting all replicas is slow, so this polls every `every_ns`.
fn await_state(
    world: &mut World,
    every_ns: u64,
    within_ns: u64,
    condition: impl Fn(&World) -> bool,
) -> Result<u64, String> {
    let began_ns = world.now_ns;
    while !condition(world) {
        if world.now_ns > began_ns + within_ns {
            return Err(format!("not within {} ms", within_ns / MS));
        }
        world.run_for(every_ns)?;
    }
    Ok((world.now_ns - began_ns) / MS)
}

/// Waits for stable placement. Returns the minimum and maximum number of shards that a node leads.
fn await_balance(world: &mut World, phase: &str) -> Result<(usize, usize), String> {
    let began_ns = world.now_ns;
    loop {
        await_state(world, 200 * MS, PLACED_NS_MAX, World::is_placed)
            .map_err(|it| format!("{phase}: {it}"))?;
        let (before, took_ms) = (serving_leaders(world), (world.now_ns - began_ns) / MS);
        world.run_for(1_000 * MS)?;
        let Some(leaders) =
            serving_leaders(world).filter(|now| Some(now) == before.as_ref() && world.is_placed())
        else {
            continue;
        };
        let count = |machine| leaders.iter().filter(|(leader, _)| *leader == machine).count();
        let counts = || (0..world.machines.len()).map(count);
        let range = (counts().min().unwrap_or(0), counts().max().unwrap_or(0));
        // The balancer pauses between its rounds.
        if range.0 == 0 && world.now_ns < began_ns + PLACED_NS_MAX {
            continue;
        }
        println!("{phase}: balanced after {took_ms} ms, with {range:?} leads a node");
        return Ok(range);
    }
}

fn await_service(
    world: &mut World,
    phase: &str,
    before: &[(usize, u64)],
) -> Result<Vec<(usize, u64)>, String> {
    let took_ms =
        await_state(world, 10 * MS, SERVED_NS_MAX, |world| serving_leaders(world).is_some());
    let took_ms = took_ms.map_err(|it| format!("{phase}: {it}"))?;
    let after = serving_leaders(world).unwrap_or_default();
    let terms: Vec<u64> = after.iter().zip(before).map(|(now, then)| now.1 - then.1).collect();
    let (moved, sum) = (terms.iter().filter(|it| **it > 0).count(), terms.iter().sum::<u64>());
    println!("{phase}: all served after {took_ms} ms; {moved} shards had {sum} elections");
    Ok(after)
}

fn join(world: &mut World, count: u16) -> Result<(), String> {
    let began_ns = world.now_ns;
    for _ in 0..count {
        world.add_machine();
        await_state(world, 10 * MS, PLACED_NS_MAX, |world| world.joining.is_none())?;
    }
    println!("{count} machines have joined after {} ms", (world.now_ns - began_ns) / MS);
    Ok(())
}

fn link_bytes(world: &World) -> Vec<u64> {
    let nodes = world.machines.iter().filter_map(|machine| machine.node());
    nodes
        .map(|node| (0..node.cores()).map(|core| node.core(core).see().link_bytes()).sum())
        .collect()
}

pub fn run([nodes, joining, shards, cores]: [u16; 4]) -> Result<(), String> {
    let plan =
        Plan { nodes: INITIAL_NODES.into(), shards, cores, kinds: 0, operations: 300, ..plan(2) };
    let mut world = World::new(plan.spread())?;
    world.keep_spread();
    await_state(&mut world, 50 * MS, PLACED_NS_MAX, World::is_placed)?;
    join(&mut world, nodes - INITIAL_NODES)?;
    await_balance(&mut world, "spread")?;
    let before = link_bytes(&world);
    world.run_for(1_000 * MS)?;
    let mut sent: Vec<u64> =
        link_bytes(&world).iter().zip(before).map(|(now, then)| now - then).collect();
    sent.sort_unstable();
    println!(
        "idle: a node sends {} bytes a second, the most {}",
        sent[sent.len() / 2],
        sent[sent.len() - 1]
    );

    let before = serving_leaders(&world).ok_or("a shard is not served")?;
    (0..world.machines.len()).step_by(3).for_each(|it| world.stop(it, true, 5_000 * MS));
    let after = await_service(&mut world, "a zone loses power", &before)?;
    let kept_leader =
        |(now, then): (&(usize, u64), &(usize, u64))| then.0.is_multiple_of(3) || now == then;
    if !after.iter().zip(&before).all(kept_leader) {
        return Err(format!("a shard of another zone has had an election: {before:?}, {after:?}"));
    }
    world.run_for(5_000 * MS)?;
    await_balance(&mut world, "the zone is back")?;

    let before = serving_leaders(&world).ok_or("a shard is not served")?;
    world.start_all_again()?;
    await_service(&mut world, "all start at once", &before)?;

    join(&mut world, joining)?;
    let (min_led, max_led) = await_balance(&mut world, "machines have joined")?;
    if min_led == 0 || max_led > min_led + 1 + max_led / 8 {
        return Err(format!("nodes lead {min_led} to {max_led} shards"));
    }
    world.audit_slots()?;
    world.history.check()
}

#[test]
fn a_crowd_outlives_a_zone_and_takes_in_machines() {
    run([6, 3, 18, 2]).unwrap();
}
