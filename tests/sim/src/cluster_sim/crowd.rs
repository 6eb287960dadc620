//! Many nodes with spread leaders: a zone is lost, all start at once, and machines join.
//!
//! `simulate --crowd` prints the figures of `docs/operate/scaling.md`.

use server::replica::shard::Standing;

use super::plan::Plan;
use super::planted::plan;
use super::world::World;

const MS: u64 = 1_000_000;
const FOUNDERS: u16 = 3;
const PLACED_NS_MAX: u64 = 600_000 * MS;
const SERVED_NS_MAX: u64 = 3_000 * MS;

/// By shard: the machine that serves it, and in which term.
fn served(world: &World) -> Option<Vec<(usize, u64)>> {
    let leader_of = |shard| {
        world.machines.iter().find_map(|machine| {
            match machine.node()?.core(machine.home_of(shard)).see().replica(shard)?.standing {
                Standing::Serving { term } => Some((machine.number, term.0)),
                _ => None,
            }
        })
    };
    world.shards().map(leader_of).collect()
}

/// Returns the time taken. Inspecting all replicas is slow, so this polls every `every_ns`.
fn await_state(
    world: &mut World,
    (every_ns, within_ns): (u64, u64),
    holds: impl Fn(&World) -> bool,
) -> Result<u64, String> {
    let began_ns = world.now_ns;
    while !holds(world) {
        if world.now_ns > began_ns + within_ns {
            return Err(format!("not within {} ms", within_ns / MS));
        }
        world.run_for(every_ns)?;
    }
    Ok((world.now_ns - began_ns) / MS)
}

/// Returns the fewest and the most leads of any node.
fn await_balance(world: &mut World, what: &str) -> Result<(usize, usize), String> {
    let began_ns = world.now_ns;
    loop {
        await_state(world, (200 * MS, PLACED_NS_MAX), World::is_placed)
            .map_err(|it| format!("{what}: {it}"))?;
        let (before, took_ms) = (served(world), (world.now_ns - began_ns) / MS);
        world.run_for(1_000 * MS)?;
        let Some(leaders) =
            served(world).filter(|now| Some(now) == before.as_ref() && world.is_placed())
        else {
            continue;
        };
        let count = |machine| leaders.iter().filter(|(leader, _)| *leader == machine).count();
        let counts = || (0..world.machines.len()).map(count);
        let range = (counts().min().unwrap_or(0), counts().max().unwrap_or(0));
        println!("{what}: balanced after {took_ms} ms, with {range:?} leads a node");
        return Ok(range);
    }
}

fn await_service(
    world: &mut World,
    what: &str,
    before: &[(usize, u64)],
) -> Result<Vec<(usize, u64)>, String> {
    let took_ms = await_state(world, (10 * MS, SERVED_NS_MAX), |world| served(world).is_some());
    let took_ms = took_ms.map_err(|it| format!("{what}: {it}"))?;
    let after = served(world).unwrap_or_default();
    let terms: Vec<u64> = after.iter().zip(before).map(|(now, then)| now.1 - then.1).collect();
    let (moved, sum) = (terms.iter().filter(|it| **it > 0).count(), terms.iter().sum::<u64>());
    println!("{what}: all served after {took_ms} ms; {moved} shards had {sum} elections");
    Ok(after)
}

fn join(world: &mut World, count: u16) -> Result<(), String> {
    let began_ns = world.now_ns;
    for _ in 0..count {
        world.add_machine();
        await_state(world, (10 * MS, PLACED_NS_MAX), |world| world.joining.is_none())?;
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
    let plan = Plan { nodes: FOUNDERS.into(), shards, cores, kinds: 0, operations: 300, ..plan(2) };
    let mut world = World::new(plan.spread())?;
    world.keep_spread();
    await_state(&mut world, (50 * MS, PLACED_NS_MAX), World::is_placed)?;
    join(&mut world, nodes - FOUNDERS)?;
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

    let before = served(&world).ok_or("a shard is not served")?;
    (0..world.machines.len()).step_by(3).for_each(|it| world.stop(it, true, 5_000 * MS));
    let after = await_service(&mut world, "a zone loses power", &before)?;
    let stayed =
        |(now, then): (&(usize, u64), &(usize, u64))| then.0.is_multiple_of(3) || now == then;
    if !after.iter().zip(&before).all(stayed) {
        return Err("a shard of another zone has had an election".into());
    }
    world.run_for(5_000 * MS)?;
    await_balance(&mut world, "the zone is back")?;

    let before = served(&world).ok_or("a shard is not served")?;
    world.start_all_again()?;
    await_service(&mut world, "all start at once", &before)?;

    join(&mut world, joining)?;
    let (fewest, most) = await_balance(&mut world, "machines have joined")?;
    if fewest == 0 || most > fewest + 1 + most / 8 {
        return Err(format!("nodes lead {fewest} to {most} shards"));
    }
    world.audit_slots()?;
    world.history.check()
}

#[test]
fn a_crowd_outlives_a_zone_and_takes_in_machines() {
    run([6, 3, 18, 2]).unwrap();
}
