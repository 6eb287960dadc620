//! Tests failures of the sender or receiver during a checkpoint transfer to a node that is too far
//! behind to catch up from the log. Random seeds rarely reach these moments.
//!
//! A stalled transfer is always cleaned up after twenty seconds, so the tests require recovery in
//! less time.

use engine::rng::Rng;
use engine::tier::Mode;
use faults::Fault;
use replication::checkpoint::catalogue::parse_name;
use replication::checkpoint::file::PAGE_BYTES;

use super::bounds::{MS, ask_once, leader, others, seen};
use super::plan::Plan;
use super::scripted::{on_seeds, quiet_plan};
use super::tests::plan;
use super::world::World;
use crate::planted::assert_detects;
use crate::sim::files::PIECE_BYTES;
use crate::sim::node::QueuedInput;

const SEEDS: u64 = 6;
/// Repetitions of a scenario that one attempt rarely reaches.
const ROUNDS: usize = 8;
/// Bytes of values, so that a checkpoint goes in several pieces.
const VALUE_BYTES: usize = 20_000;
/// Fast enough to transfer a checkpoint before the next is made.
const BYTES_PER_SECOND: u64 = 64 << 20;
/// Downtime in which more is written than the leader retains.
const DOWNTIME_NS: u64 = 1_500 * MS;
/// Timeout for a transfer to begin.
const BEGIN_NS_MAX: u64 = 8_000 * MS;
const CAUGHT_UP_NS_MAX: u64 = 10_000 * MS;
const PART: &str = "a part of a checkpoint";
/// A catch-up buffer that retains every entry.
const ALL_BYTES: usize = 1 << 26;

/// Returns whether the seed reached the intended situation, or the violation found.
type Scenario = fn(&mut World) -> Result<bool, String>;

/// Three nodes with little log retention, one shard, and clients that write all the time.
fn start_cluster(seed: u64) -> Result<World, String> {
    let nodes = 3;
    let shards = 1;
    let cores = 1;
    let operations = usize::MAX / 2;
    let kinds = 0;
    let plan = Plan { nodes, shards, cores, operations, kinds, forgetful: true, ..plan(seed) };
    let mut world = World::new(plan)?;
    for machine in 0..3 {
        world.machines[machine].config.catch_up_bytes_per_second = BYTES_PER_SECOND;
        world.stop(machine, false, 1);
    }
    world.run_until(BEGIN_NS_MAX, "a leader", |world| !world.leaders.is_empty())?;
    world.run_for(DOWNTIME_NS)?;
    let (machine, mut rng) = (leader(&world), Rng::new(seed));
    for key in ["first", "second", "third"] {
        // Random letters resist compression.
        let letters = (0..VALUE_BYTES).map(|_| char::from(b'a' + rng.below(26) as u8));
        ask_once(&mut world, machine, &[&["SET", key, &letters.collect::<String>()]]);
    }
    Ok(world)
}

/// Runs until a lagging follower has part of a checkpoint, and returns the follower. The second
/// piece's arrival proves that the first was acknowledged.
fn start_transfer(world: &mut World) -> Result<usize, String> {
    let follower = others(leader(world))[0];
    world.stop(follower, false, DOWNTIME_NS);
    world.run_until(BEGIN_NS_MAX, PART, |world| {
        let receiver = &world.machines[follower];
        // The follower's own checkpoints never exceed its applied index.
        let is_sent = |name: &str| {
            let finished = name.strip_suffix(".new").and_then(parse_name);
            finished.is_some_and(|(_, at)| at > seen(receiver).applied)
        };
        // An encrypted file begins with the page of its label.
        let label_bytes = if receiver.config.encryption.keyring.is_on() { PAGE_BYTES } else { 0 };
        receiver.node().is_some_and(|node| {
            let files = node.disk.files.list();
            files
                .iter()
                .any(|(name, bytes)| is_sent(name) && *bytes > (label_bytes + PIECE_BYTES) as u64)
        })
    })?;
    Ok(follower)
}

/// Waits until the machine has applied the leader's current last entry.
fn await_caught_up(world: &mut World, machine: usize) -> Result<(), String> {
    let last = seen(&world.machines[leader(world)]).last;
    world.run_until(CAUGHT_UP_NS_MAX, "what the others have", |world| {
        let receiver = &world.machines[machine];
        receiver.is_up() && seen(receiver).applied >= last
    })
}

fn receiver_restarts(world: &mut World) -> Result<bool, String> {
    let follower = start_transfer(world)?;
    // Stop writing, or a newer checkpoint would be sent instead.
    world.left = 0;
    world.stop(follower, true, MS);
    world.run_for(2 * MS)?;
    await_caught_up(world, follower).map(|()| true)
}

/// The sender is re-elected, since the third node is paused, and sends another checkpoint.
fn sender_restarts(world: &mut World) -> Result<bool, String> {
    let follower = start_transfer(world)?;
    let sender = leader(world);
    let third = others(sender).into_iter().find(|other| *other != follower).expect("of three");
    world.machines[third].paused_until_ns = world.now_ns + 2_000 * MS;
    world.stop(sender, false, MS);
    world.run_for(2_000 * MS)?;
    if leader(world) != sender {
        return Ok(false);
    }
    await_caught_up(world, follower).map(|()| true)
}

/// The sender stops. The third node catches the receiver up from memory, and hands over to it. The
/// old sender then needs a checkpoint from the receiver.
fn receiver_becomes_leader(world: &mut World) -> Result<bool, String> {
    let sender = leader(world);
    for machine in others(sender) {
        world.machines[machine].config.catch_up_memory_bytes =
            if machine == others(sender)[1] { ALL_BYTES } else { 0 };
    }
    world.stop(others(sender)[1], false, MS);
    world.run_for(1_000 * MS)?;
    if leader(world) != sender {
        return Ok(false);
    }
    let follower = match start_transfer(world) {
        // The follower caught up without a checkpoint.
        Err(error) if error.starts_with(PART) => return Ok(false),
        sent => sent?,
    };
    world.stop(sender, false, 4_000 * MS);
    world.run_for(1_500 * MS)?;
    let third = leader(world);
    if third == sender || third == follower {
        return Ok(false);
    }
    await_caught_up(world, follower)?;
    world.add_to_all(third, || QueuedInput::Failover);
    world.run_for(2_000 * MS)?;
    if leader(world) != follower {
        return Ok(false);
    }
    let is_back = |world: &World| world.machines[sender].is_up();
    world.run_until(5_000 * MS, "who was away", is_back)?;
    await_caught_up(world, sender).map(|()| true)
}

/// The follower's acknowledgements are lost, then some entries too. The leader assumes that it
/// lacks all unacknowledged entries.
fn receiver_is_ahead(world: &mut World) -> Result<bool, String> {
    for machine in 0..3 {
        world.machines[machine].config.catch_up_memory_bytes = 1_500;
        world.stop(machine, false, MS);
    }
    world.run_for(DOWNTIME_NS)?;
    let sender = leader(world);
    for _ in 0..ROUNDS {
        let follower = others(sender)[world.rng.below(2) as usize];
        world.wires.cut = [(follower, sender)].into();
        world.run_for(150 * MS)?;
        ask_once(world, sender, &[&["BGSAVE"]]);
        world.run_for(20 * MS)?;
        let follower_wires = world.wires.of_machine(follower);
        for wire in world.wires.of_machine(sender) {
            if follower_wires.contains(&wire) {
                world.break_wire(wire);
            }
        }
        world.run_for(10 * MS)?;
        world.mend()?;
        if leader(world) != sender {
            return Ok(false);
        }
        await_caught_up(world, follower)?;
    }
    Ok(true)
}

/// During a rebuild, a second checkpoint is on disk before the Raft group knows of it.
fn transfer_during_rebuild(world: &mut World) -> Result<bool, String> {
    let follower = start_transfer(world)?;
    let sender = leader(world);
    world.machines[follower].memory_stands_until_ns = u64::MAX;
    let is_rebuilding = |world: &World| {
        let receiver = &world.machines[follower];
        receiver.node().is_some_and(|node| node.disk.is_reading_memory())
    };
    world.run_until(CAUGHT_UP_NS_MAX, "memory to be read", is_rebuilding)?;
    let index = seen(&world.machines[follower]).applied;
    let pairs = [(follower, sender), (sender, follower)];
    world.wires.cut = pairs.into();
    world.run_for(1_000 * MS)?;
    world.mend()?;
    let has_another = |world: &World| {
        world.machines[follower].node().is_some_and(|node| {
            let names = node.disk.files.list();
            names.iter().any(|(name, _)| parse_name(name).is_some_and(|(_, at)| at > index))
        })
    };
    if world.run_until(BEGIN_NS_MAX, "another", has_another).is_err() {
        return Ok(false);
    }
    world.wires.cut = pairs.into();
    world.machines[follower].memory_stands_until_ns = 0;
    world.run_for(500 * MS)?;
    world.mend()?;
    await_caught_up(world, follower).map(|()| true)
}

/// More is written during the transfer than the leader otherwise keeps.
fn writes_outrun_the_transfer(seed: u64) -> Result<(), String> {
    let mut world = start_cluster(seed)?;
    world.left = 0;
    let writer = world.open_client(leader(&world));
    let command = format!("SET filler {}", "x".repeat(2_000));
    let write = |world: &mut World| (0..4).try_for_each(|_| world.run_ok(writer, &command));
    world.stop(others(leader(&world))[0], false, DOWNTIME_NS);
    write(&mut world)?;
    // This leader reads no entries from its log, so its checkpoint must cover those before the
    // transfer. Otherwise a second one is needed, whatever is written meanwhile.
    world.run_for(200 * MS)?;
    world.run_ok(writer, "SAVE")?;
    let follower = start_transfer(&mut world)?;
    world.machines[follower].paused_until_ns = world.now_ns + 200 * MS;
    write(&mut world)?;
    await_caught_up(&mut world, follower)?;
    match world.machines[follower].node().map(|it| it.core(0).see().checkpoints_received()) {
        Some(1) => Ok(()),
        count => Err(format!("the follower has received {count:?} checkpoints")),
    }
}

#[test]
fn one_checkpoint_suffices_although_writes_go_on() {
    let run = || on_seeds(SEEDS, writes_outrun_the_transfer);
    run().unwrap();
    let result = Fault::PinEndsWithTransfer.plant_in(run);
    assert!(result.as_ref().is_err_and(|it| it.contains("has received")), "{result:?}");
}

/// The leader has cold values, so the length of its checkpoint is unknown at first.
fn disk_is_too_small(seed: u64) -> Result<(), String> {
    let mut world = World::new(Plan { forgetful: true, ..quiet_plan(seed) })?;
    for machine in &mut world.machines {
        let tiering = &mut machine.config.tiering;
        tiering.mode = Mode::Always;
        tiering.value_bytes_min = 0;
    }
    world.start_all_again()?;
    world.pass_time(3_000 * MS)?;
    let (follower, mut rng) = (others(leader(&world))[0], Rng::new(seed));
    let writer = world.open_client(leader(&world));
    world.cut_off(follower);
    for key in 0..50 {
        let letters = (0..VALUE_BYTES).map(|_| char::from(b'a' + rng.below(26) as u8));
        world.run_ok(writer, &format!("SET {key} {}", letters.collect::<String>()))?;
    }
    world.pass_time(2_000 * MS)?;
    for wire in world.wires.of_machine(follower) {
        world.break_wire(wire);
    }
    let machine = &mut world.machines[follower];
    machine.capacity_bytes = machine.node().map(|node| node.disk.used_bytes() + 400_000);
    world.mend()?;
    for _ in 0..500 {
        world.pass_time(10 * MS)?;
        let node = world.machines[follower].node().ok_or("the follower has stopped")?;
        if !node.disk.values.state().files.is_empty() {
            return Err("the follower stores values that cannot fit".into());
        }
    }
    world.machines[follower].enlarge_disk();
    world.pass_time(CAUGHT_UP_NS_MAX)?;
    await_caught_up(&mut world, follower)
}

#[test]
fn checkpoint_that_cannot_fit_is_refused_until_the_disk_has_room() {
    on_seeds(2, disk_is_too_small).unwrap();
}

/// One follower dies with all committed entries, and the other needs a checkpoint. The leader has
/// an uncommitted write, so it can make no usable checkpoint unless it steps down.
fn follower_dies_while_the_other_lags(seed: u64) -> Result<(), String> {
    let mut world = World::with_leader(Plan { forgetful: true, ..quiet_plan(seed) })?;
    for machine in &mut world.machines {
        machine.config.catch_up_log_bytes = 0;
        machine.config.catch_up_memory_bytes = 0;
    }
    world.start_all_again()?;
    world.pass_time(4 * world.plan.election_timeout_ms * MS)?;
    let first_leader = leader(&world);
    let (lagging, dying) = (others(first_leader)[0], others(first_leader)[1]);
    let writer = world.open_client(first_leader);
    world.stop(lagging, false, 100 * MS);
    (0..3).try_for_each(|_| world.run_ok(writer, "SET key committed"))?;
    world.run_until(BEGIN_NS_MAX, "a restart", |world| world.machines[lagging].is_up())?;
    world.stop(dying, false, 100 * CAUGHT_UP_NS_MAX);
    world.send_commands(writer, "SET key uncommitted")?;
    world.pass_time(10 * MS)?;
    await_caught_up(&mut world, lagging)?;
    world.pass_time(4 * world.plan.election_timeout_ms * MS)?;
    let writer = world.open_client(lagging);
    world.run_ok(writer, "SET key later")
}

#[test]
fn writes_resume_when_the_only_living_follower_needs_a_checkpoint() {
    on_seeds(SEEDS, follower_dies_while_the_other_lags).unwrap();
}

/// Returns how many seeds reached the scenario.
fn run_all_seeds(scenario: Scenario) -> Result<usize, String> {
    let mut times = 0;
    for seed in 0..SEEDS {
        let mut world = start_cluster(seed)?;
        let done = scenario(&mut world).and_then(|was_reached| {
            world.left = 0;
            world.live().map(|()| was_reached)
        });
        times += usize::from(done.map_err(|error| format!("seed {seed}: {error}"))?);
    }
    Ok(times)
}

/// The scenario must pass, and must fail as `expected` with `fault` planted.
fn check(scenario: Scenario, fault: Fault, expected: &str) {
    let times = run_all_seeds(scenario).unwrap();
    assert!(times > 0, "it never came to be");
    assert_detects(fault, expected, || run_all_seeds(scenario));
}

#[test]
fn a_receiver_that_starts_again_is_sent_the_beginning() {
    check(receiver_restarts, Fault::RestartUnsaid, "not within");
}

#[test]
fn a_sender_that_starts_again_sends_another_one() {
    check(sender_restarts, Fault::FirstReceivedKept, "not within");
}

#[test]
#[ignore = "a long search"]
fn a_receiver_that_leads_waits_for_no_checkpoint() {
    check(receiver_becomes_leader, Fault::AbandonedAwaited, "not within");
}

#[test]
#[ignore = "a long search"]
fn a_receiver_that_has_come_further_says_so() {
    check(receiver_is_ahead, Fault::FurtherUnsaid, "not within");
}

#[test]
fn memory_is_read_from_what_the_group_has_heard_of() {
    check(transfer_during_rebuild, Fault::UnheardRead, "its log ends with entry");
}
