//! Tests what clients see of a change of leader, in virtual time: pauses, timeouts and order.

use super::bounds::{MS, leader, others};
use super::plan::Plan;
use super::scripted::{on_seeds, quiet_plan};
use super::world::World;
use crate::sim::client::Reply;
use crate::sim::node::QueuedInput;

const SEEDS: u64 = 12;
const ELECTION_TIMEOUT_MS: u64 = 4_000;
/// Less than one tick of that timeout, so no hand-over waits for a timer. A simulated message takes
/// up to 30 ms, and a write to the disk up to 20 ms.
const PAUSE_NS_MAX: u64 = 250 * MS;

/// Increments a counter at each client in turn. Returns the longest wait for a reply.
fn count_up(world: &mut World, clients: &[usize], times: i64) -> Result<u64, String> {
    let mut longest_ns = 0;
    for (count, client) in (1..=times).zip(clients.iter().cycle()) {
        let began_ns = world.now_ns;
        match world.run_command(*client, "INCR counter")? {
            Reply::Integer(reply) if reply == count => {}
            other => return Err(format!("increment {count} is answered with {other:?}")),
        }
        longest_ns = longest_ns.max(world.now_ns - began_ns);
    }
    Ok(longest_ns)
}

/// Even seeds hand over by FAILOVER, odd ones by SIGTERM.
fn hand_over_under_writes(seed: u64) -> Result<(), String> {
    let election_timeout_ms = ELECTION_TIMEOUT_MS;
    let plan = Plan { shards: 3, cores: 2, election_timeout_ms, ..quiet_plan(seed) };
    let mut world = World::with_leader(plan)?;
    let before = leader(&world);
    let clients: Vec<_> = others(before).into_iter().map(|at| world.open_client(at)).collect();
    clients.iter().try_for_each(|client| world.run_ok(*client, "SET counter 0"))?;
    match seed.is_multiple_of(2) {
        true => world.add_to_all(before, || QueuedInput::Failover),
        false => world.add_to_all(before, || QueuedInput::Shutdown),
    }
    let pause_ns = count_up(&mut world, &clients, 200)?;
    if leader(&world) == before {
        return Err("the leader has not changed".into());
    }
    (pause_ns <= PAUSE_NS_MAX).then_some(()).ok_or(format!("writes pause for {pause_ns} ns"))
}

#[test]
fn every_hand_over_pauses_writes_for_less_than_a_tick() {
    on_seeds(SEEDS, hand_over_under_writes).unwrap();
}

/// The followers' disks stall for longer than a hand-over waits for its pending writes.
fn hand_over_is_aborted(seed: u64) -> Result<(), String> {
    let plan = Plan { election_timeout_ms: ELECTION_TIMEOUT_MS, ..quiet_plan(seed) };
    let mut world = World::with_leader(plan)?;
    let before = leader(&world);
    let clients: Vec<_> = (0..3).map(|machine| world.open_client(machine)).collect();
    clients.iter().try_for_each(|client| world.run_ok(*client, "SET counter 0"))?;
    for follower in others(before) {
        world.machines[follower].disk_stands_until_ns = world.now_ns + 1_500 * MS;
    }
    clients.iter().try_for_each(|client| world.send_commands(*client, "SET pending 1"))?;
    world.pass_time(50 * MS)?;
    world.add_to_all(before, || QueuedInput::Failover);
    clients.iter().try_for_each(|client| world.await_ok(*client))?;
    count_up(&mut world, &clients, 30)?;
    match world.run_command(clients[before], "INFO replication")? {
        Reply::Bulk(info) if leader(&world) == before => {
            let info = String::from_utf8_lossy(&info);
            info.contains("timeout waiting for pending commands").then_some(()).ok_or(info.into())
        }
        _ => Err("the hand-over was not aborted".into()),
    }
}

#[test]
fn aborted_hand_over_leaves_no_write_in_doubt() {
    on_seeds(SEEDS, hand_over_is_aborted).unwrap();
}

/// Clients wait at the old leader, at the new leader and at the third node.
fn waits_span_a_hand_over(seed: u64) -> Result<(), String> {
    let mut world = World::with_leader(quiet_plan(seed))?;
    let (before, mut waiting) = (leader(&world), Vec::new());
    for machine in 0..3 {
        for wait in [("BLPOP none 10", Reply::Null), ("WAIT 3 10000", Reply::Integer(2))] {
            let client = world.open_client(machine);
            world.run_ok(client, "SET key 1")?;
            waiting.push((client, wait));
        }
    }
    waiting.iter().try_for_each(|(client, (command, _))| world.send_commands(*client, command))?;
    let began_ns = world.now_ns;
    world.pass_time(6_000 * MS)?;
    world.add_to_all(before, || QueuedInput::Failover);
    // The nodes' clocks drift by up to 5 %.
    world.run_to(began_ns + 9_400 * MS)?;
    if leader(&world) == before {
        return Err("the leader has not changed".into());
    }
    if world.clients.iter().any(|it| it.transcript.as_ref().is_some_and(|it| !it.is_empty())) {
        return Err("a wait ends early".into());
    }
    for (client, (command, expected)) in waiting {
        let reply = world.next_reply(client)?;
        let took_ms = (world.now_ns - began_ns) / MS;
        if reply != expected || took_ms > 10_700 {
            return Err(format!("{command}: {reply:?} after {took_ms} ms"));
        }
    }
    Ok(())
}

#[test]
fn wait_that_continues_at_the_next_leader_keeps_its_deadline() {
    on_seeds(4, waits_span_a_hand_over).unwrap();
}
