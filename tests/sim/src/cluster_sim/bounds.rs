//! Tests the limits between nodes in `server/base/src/limits.rs`: at each limit, further work waits
//! as documented, and resumes once there is room. Single-node limits are in `sim::bounds`.

use base::limits::{
    APPLIED_BYTES_PER_TURN_MAX, CATCH_UP_LOG_BYTES, CATCH_UP_MEMORY_BYTES, MEMBER_ENTRY,
    TUNNEL_BYTES_MAX, TUNNEL_COMMANDS_MAX, UNCOMMITTED_BYTES_MAX,
};
use harness::client::encode;

use super::client::PendingOperation;
use super::machine::Machine;
use super::plan::Plan;
use super::tests::plan;
use super::wires::End;
use super::world::{Event, World};
use crate::sim::node::QueuedInput;

pub(crate) const MS: u64 = 1_000_000;
const TIMEOUT_NS: u64 = 20_000 * MS;

/// Three fault-free nodes with large logs. Clients 0 and 1 connect to the leader if `at_leader`,
/// otherwise to a follower.
fn start_cluster(at_leader: bool) -> World {
    let nodes = 3;
    let shards = 1;
    let cores = 1;
    let clients = 2;
    let plan = Plan { nodes, shards, cores, clients, operations: 0, kinds: 0, ..plan(1) };
    let mut world = World::new(plan).expect("nodes start");
    for machine in 0..3 {
        let config = &mut world.machines[machine].config;
        config.log_writes_in_flight = 4;
        config.log_segment_bytes = 8 << 20;
        config.checkpoint_log_bytes = 1 << 40;
        config.entry = MEMBER_ENTRY;
        config.catch_up_memory_bytes = CATCH_UP_MEMORY_BYTES;
        config.catch_up_log_bytes = CATCH_UP_LOG_BYTES;
        world.stop(machine, false, 1);
    }
    world.run_until(TIMEOUT_NS, "a leader", |world| !world.leaders.is_empty()).unwrap();
    advance_time(&mut world, 1_000 * MS);
    let leader = leader(&world);
    let machine = if at_leader { leader } else { others(leader)[0] };
    (0..2).for_each(|client| connect(&mut world, client, machine));
    world
}

pub(super) fn leader(world: &World) -> usize {
    *world.leaders.values().next_back().expect("one leads")
}

pub(super) fn others(machine: usize) -> Vec<usize> {
    (0..3).filter(|other| *other != machine).collect()
}

/// Connects a client that never times out.
pub(super) fn connect(world: &mut World, client: usize, machine: usize) {
    let state = &mut world.clients[client];
    state.machine = machine;
    state.scripted = true;
    state.patient = true;
    assert!(world.connect_client(client), "the node runs");
}

/// Sends a command `times` times, without network delay.
pub(super) fn ask(world: &mut World, client: usize, args: &[&str], times: usize) {
    let state = &mut world.clients[client];
    let wire = state.wire.expect("it is connected");
    state.asked.extend((0..times).map(|_| PendingOperation {
        record: None,
        operation: None,
        replies: Vec::new(),
        second: false,
        since: None,
    }));
    let end = world.wires.get_mut(wire).map(|wire| wire.ends[1]);
    let Some(End::Node { machine, conn, .. }) = end else { panic!("a node is there") };
    world.add_for(machine, conn, QueuedInput::Received(conn, encode(args).repeat(times)));
}

/// Waits until all of the client's requests have succeeded.
pub(crate) fn await_all(world: &mut World, client: usize) {
    let done = |world: &World| world.clients[client].asked.is_empty();
    world.run_until(TIMEOUT_NS, "answers", done).unwrap();
}

/// Runs `commands` at `machine` through client 0, which then resumes its random workload.
pub(crate) fn ask_once(world: &mut World, machine: usize, commands: &[&[&str]]) {
    world.drop_client(0);
    connect(world, 0, machine);
    commands.iter().for_each(|args| ask(world, 0, args, 1));
    await_all(world, 0);
    world.drop_client(0);
    (world.clients[0].scripted, world.clients[0].patient) = (false, false);
}

/// Advances time by `ns`. The extra event keeps an idle cluster from overshooting.
fn advance_time(world: &mut World, ns: u64) {
    world.after(ns, Event::Step { client: 0 });
    world.run_for(ns).unwrap();
}

/// The state of the machine's replica of shard 0.
pub(super) fn seen(machine: &Machine) -> server_core::core::view::ReplicaView {
    machine.node().and_then(|node| node.core(0).see().replica(0)).expect("it runs")
}

/// Returns the peak commands and bytes that a follower forwards for client 0 while the leader does
/// not reply.
fn fill_tunnel(value_bytes: usize, commands: usize) -> (usize, usize) {
    let mut world = start_cluster(false);
    let follower = world.clients[0].machine;
    ask(&mut world, 1, &["SET", "key", "1"], 1);
    await_all(&mut world, 1);
    let before = world.wires.ids();
    ask(&mut world, 0, &["SET", "key", "1"], 1);
    await_all(&mut world, 0);
    let mut new_wires = world.wires.ids();
    new_wires.retain(|wire| !before.contains(wire));
    assert_eq!(new_wires.len(), 1, "its way to the primary");
    world.wires.get_mut(new_wires[0]).expect("it is there").stalled = true;
    ask(&mut world, 0, &["SET", "key", &"x".repeat(value_bytes)], commands);
    let (mut peak, mut peak_bytes) = (0, 0);
    for _ in 0..100 {
        advance_time(&mut world, MS);
        let core = world.machines[follower].node().expect("it runs").core(0);
        for (count, bytes) in core.see().passed_on() {
            (peak, peak_bytes) = (peak.max(count), peak_bytes.max(bytes));
        }
    }
    assert_eq!(world.clients[0].asked.len(), commands, "nothing is answered");
    // Other clients are unaffected.
    ask(&mut world, 1, &["SET", "key", "2"], 1);
    await_all(&mut world, 1);
    world.unstall(new_wires[0]).unwrap();
    await_all(&mut world, 0);
    (peak, peak_bytes)
}

#[test]
fn a_client_has_so_many_commands_at_the_primary() {
    let (commands, bytes) = fill_tunnel(1, 2 * TUNNEL_COMMANDS_MAX);
    assert!(bytes < TUNNEL_BYTES_MAX, "{bytes} bytes");
    assert_eq!(commands, TUNNEL_COMMANDS_MAX + 1, "the one too many is the last one");
}

#[test]
fn a_clients_commands_at_the_primary_have_so_many_bytes() {
    const VALUE_BYTES: usize = 100_000;
    let (_, bytes) = fill_tunnel(VALUE_BYTES, 2 * TUNNEL_BYTES_MAX / VALUE_BYTES);
    let limit = TUNNEL_BYTES_MAX + VALUE_BYTES + 100;
    assert!((TUNNEL_BYTES_MAX + 1..limit).contains(&bytes), "{bytes} bytes");
}

/// Stalls the followers' disks while client 0 writes, and checks the leader's peak of uncommitted
/// bytes. Returns the leader.
fn fill_leader(world: &mut World) -> usize {
    const VALUE_BYTES: usize = 1 << 20;
    let leader = leader(world);
    for other in others(leader) {
        world.machines[other].disk_stands_until_ns = world.now_ns + 200 * MS;
    }
    let value = "x".repeat(VALUE_BYTES);
    let mut peak = 0;
    let values = UNCOMMITTED_BYTES_MAX * 3 / 2 / VALUE_BYTES;
    // The extra rounds let the leader's disk catch up.
    for round in 0..values + 70 {
        if round < values {
            ask(world, 0, &["SET", "key", &value], 1);
        }
        advance_time(world, MS);
        peak = peak.max(seen(&world.machines[leader]).uncommitted_bytes);
    }
    // One turn's appends may exceed the limit.
    let limit = UNCOMMITTED_BYTES_MAX + MEMBER_ENTRY.closed_bytes + 2 * VALUE_BYTES;
    assert!((UNCOMMITTED_BYTES_MAX..limit).contains(&peak), "{peak} bytes");
    leader
}

#[test]
fn clients_wait_while_too_much_is_not_committed() {
    let mut world = start_cluster(true);
    fill_leader(&mut world);
    ask(&mut world, 1, &["PING"], 1);
    advance_time(&mut world, 20 * MS);
    assert_eq!(world.clients[1].asked.len(), 1, "it is not answered");
    (0..2).for_each(|client| await_all(&mut world, client));
}

/// Backpressure from uncommitted entries ends when the leader is deposed.
#[test]
fn a_leader_that_is_replaced_with_too_much_uncommitted_serves_as_a_follower() {
    let mut world = start_cluster(true);
    let before = fill_leader(&mut world);
    let cut = others(before).into_iter().flat_map(|other| [(before, other), (other, before)]);
    world.wires.cut = cut.collect();
    let replaced = |world: &World| leader(world) != before;
    world.run_until(TIMEOUT_NS, "another leader", replaced).unwrap();
    world.mend().unwrap();
    advance_time(&mut world, 5_000 * MS);
    assert!(replaced(&world));
    assert_eq!(seen(&world.machines[before]).uncommitted_bytes, 0);
    (0..2).for_each(|client| world.drop_client(client));
    connect(&mut world, 0, before);
    ask(&mut world, 0, &["SET", "key", "1"], 1);
    await_all(&mut world, 0);
}

/// A follower misses more entries than the leader keeps in memory. It catches up from the log, and
/// no client waits.
#[test]
fn a_leader_keeps_so_many_bytes_in_memory_for_who_is_away() {
    const VALUE_BYTES: usize = 1 << 20;
    const VALUES: usize = CATCH_UP_MEMORY_BYTES * 3 / 2 / VALUE_BYTES;
    let mut world = start_cluster(true);
    let leader = leader(&world);
    let lagging = others(leader)[0];
    world.stop(lagging, false, 3_000 * MS);
    let value = "x".repeat(VALUE_BYTES);
    let mut peak = 0;
    for _ in 0..VALUES {
        ask(&mut world, 0, &["SET", "key", &value], 1);
        await_all(&mut world, 0);
        peak = peak.max(seen(&world.machines[leader]).kept_bytes);
    }
    // Measured between turns.
    let bound = CATCH_UP_MEMORY_BYTES;
    assert!(peak <= bound && peak + 2 * VALUE_BYTES > bound, "{peak} bytes");
    assert!(world.machines[lagging].node().is_none(), "it is away");
    let last = seen(&world.machines[leader]).last;
    let has_caught_up = |world: &World| {
        let lagging = &world.machines[lagging];
        lagging.node().is_some() && seen(lagging).applied >= last
    };
    world.run_until(TIMEOUT_NS, "all that it lacked", has_caught_up).unwrap();
    let core = world.machines[leader].node().expect("it runs").core(0);
    let from_log = core.see().bytes_from_log() as usize;
    assert!(from_log > VALUES * VALUE_BYTES / 4, "{from_log} bytes");
    assert_eq!(core.see().checkpoints_received(), 0);
    let is_freed =
        |world: &World| world.machines.iter().all(|it| seen(it).kept_bytes < VALUE_BYTES);
    world.run_until(10_000 * MS, "entries that all have are freed", is_freed).unwrap();
}

/// The followers' acknowledgements are delayed, so many entries commit at once.
#[test]
fn a_follower_applies_so_much_a_turn() {
    const VALUE_BYTES: usize = 100_000;
    const ENTRIES: u64 = 60;
    let mut world = start_cluster(true);
    let leader = leader(&world);
    let followers = others(leader);
    let replica = |world: &World| seen(&world.machines[followers[0]]);
    let before = replica(&world).applied;
    world.wires.cut = followers.iter().map(|follower| (*follower, leader)).collect();
    for _ in 0..ENTRIES {
        ask(&mut world, 0, &["SET", "key", &"x".repeat(VALUE_BYTES)], 1);
        advance_time(&mut world, MS);
    }
    advance_time(&mut world, 50 * MS);
    assert_eq!((replica(&world).last.0, replica(&world).applied), (before.0 + ENTRIES, before));
    world.mend().unwrap();
    let (mut applied, mut peak) = (before.0, 0);
    let until_ns = world.now_ns + TIMEOUT_NS;
    while applied < before.0 + ENTRIES && world.now_ns < until_ns {
        world.step().unwrap();
        let now = replica(&world).applied.0;
        peak = peak.max(now - applied);
        applied = now;
    }
    assert_eq!(applied, before.0 + ENTRIES);
    assert_eq!(peak, APPLIED_BYTES_PER_TURN_MAX.div_ceil(VALUE_BYTES) as u64, "entries in a turn");
    await_all(&mut world, 0);
}
