//! Tests a leader failure with cross-shard transactions partly replicated, followed by a failure of
//! its successor before it has resolved them. Random seeds rarely reach this.

use std::ops::Range;

use faults::Fault;
use replication::checkpoint::catalogue::parse_name;

use super::bounds::{MS, ask_once, leader, others, seen};
use super::plan::Plan;
use super::planted::WRONG_DATA;
use super::scripted::{on_seeds, quiet_plan};
use super::tests::plan;
use super::wires::End;
use super::world::World;
use crate::features::Selection;
use crate::planted::assert_detects;
use crate::sim::client::Reply;

const SEEDS: u64 = 12;
/// Exposing the planted bug takes more seeds than reaching the scenario.
const PLANTED_SEEDS: Range<u64> = 50..500;
const ELECTION_NS_MAX: u64 = 5_000 * MS;
const PARTIAL_REPLICATION_NS: u64 = 40 * MS;
const DOWNTIME_NS: u64 = 6_000 * MS;
/// Shorter than the election timeout.
const PAUSE_NS: u64 = 200 * MS;

/// A shard's latest term and leader.
fn leader_of(world: &World, shard: u16) -> Option<(u64, usize)> {
    let terms = world.leaders.range((shard, 0)..=(shard, u64::MAX));
    terms.map(|((_, term), machine)| (*term, *machine)).next_back()
}

/// Stalls a core's peer connections.
pub(super) fn stall_peer_links(world: &mut World, machine: usize, core: u16) -> Vec<u64> {
    let mut stalled = world.wires.of_machine(machine);
    stalled.retain(|id| {
        let Some(wire) = world.wires.get_mut(*id) else { return false };
        let ends = wire.ends;
        let is_on_core = |end: &End| match end {
            End::Node { machine: owner, conn, .. } => {
                *owner == machine && world.machines[machine].core_of(*conn) == core
            }
            End::Client(_) => false,
        };
        let is_peer_link = ends.iter().all(|end| matches!(end, End::Node { .. }));
        is_peer_link && ends.iter().any(is_on_core)
    });
    for id in &stalled {
        if let Some(wire) = world.wires.get_mut(*id) {
            wire.stalled = true;
        }
    }
    stalled
}

/// The leader dies with transaction parts replicated in shard 1 but not in shard 0. Its successor's
/// first entry takes a lost part's index. A follower that has this entry only in a checkpoint must
/// then resolve the transactions. Returns whether the seed reached this scenario.
fn lose_transaction_parts(seed: u64, features: Selection) -> Result<bool, String> {
    let nodes = 3;
    let shards = 2;
    let cores = 2;
    let operations = 1_000;
    let (kinds, transactions_percent) = (0, 100);
    let plan = Plan { nodes, shards, cores, operations, kinds, ..plan(seed) };
    let mut world = World::new(Plan { features, transactions_percent, ..plan })?;
    world.run_for(2_000 * MS)?;
    let Some((_, first)) = leader_of(&world, 0) else { return Ok(false) };
    let before = leader_of(&world, 1);
    if world.machines[first].running_cores() != 2
        || before.map(|(_, machine)| machine) != Some(first)
    {
        return Ok(false);
    }
    let stalled = stall_peer_links(&mut world, first, 0);
    world.run_for(PARTIAL_REPLICATION_NS)?;
    for wire in stalled {
        world.break_wire(wire);
    }
    world.stop(first, false, DOWNTIME_NS / 4);
    let is_elected = |world: &World| leader_of(world, 0).is_some_and(|(_, leader)| leader != first);
    world.run_until(ELECTION_NS_MAX, "another leader", is_elected)?;
    let Some((_, second)) = leader_of(&world, 0) else { return Ok(false) };
    let third = others(first).into_iter().find(|other| *other != second).expect("of three");
    let entry = seen(&world.machines[second]).last;
    let has_entry = |world: &World| seen(&world.machines[third]).applied >= entry;
    world.run_until(ELECTION_NS_MAX, "its first entry", has_entry)?;
    world.machines[second].paused_until_ns = world.now_ns + PAUSE_NS;
    ask_once(&mut world, third, &[&["BGSAVE"]]);
    let has_checkpoint = |world: &World| {
        world.machines[third].node().is_some_and(|node| {
            let names = node.disk.files.list();
            let mut checkpoints = names.iter().filter_map(|(name, _)| parse_name(name));
            checkpoints.any(|(shard, index)| shard.0 == 0 && index >= entry)
        })
    };
    let saved = world.run_until(PAUSE_NS, "its checkpoint", has_checkpoint).is_ok();
    let is_in_time = leader_of(&world, 1) == before;
    world.stop(second, false, DOWNTIME_NS);
    world.stop(third, false, MS);
    world.live().map(|()| saved && is_in_time)
}

/// Few seeds reach the scenario, and which ones do changes with the timing of the code.
fn run_all_seeds() -> Result<usize, String> {
    (0..PLANTED_SEEDS.start).try_fold(0, |times, seed| {
        let was_reached = lose_transaction_parts(seed, Selection::default())
            .map_err(|error| format!("seed {seed}: {error}"))?;
        Ok(times + usize::from(was_reached))
    })
}

#[test]
#[ignore = "a long search"]
fn checkpoints_say_where_their_shards_have_ended() {
    let times = run_all_seeds().unwrap();
    assert!(times > 0, "it never came to be");
    println!("{times} seeds have reached the scenario");
    assert_detects(Fault::EndUnsaid, WRONG_DATA, || {
        let features = Selection::default().unordered();
        PLANTED_SEEDS.clone().try_for_each(|seed| lose_transaction_parts(seed, features).map(drop))
    });
}

/// An idle shard gets an empty entry, which looks like a new leader's first one. The nodes then
/// stop while only that shard's log records the outcome of a transaction.
fn power_fails_after_empty_entry(seed: u64) -> Result<(), String> {
    let mut world = World::with_leader(Plan { shards: 2, ..quiet_plan(seed) })?;
    let writer = world.open_client(leader(&world));
    world.run_ok(writer, "SET b idle")?;
    world.pass_time(500 * MS)?;
    let filler = format!("SET a {}", "x".repeat(2_000));
    (0..300).try_for_each(|_| world.run_ok(writer, &filler))?;
    // As if no tick came before the power fails.
    Fault::MarkerUnsaid.plant_in(|| {
        for command in ["MSET a 1 b 1", "SET b 2", "SET b 3", "SET b 4"] {
            world.run_ok(writer, command)?;
        }
        world.pass_time(20 * MS)
    })?;
    (0..3).for_each(|machine| world.stop(machine, false, 1));
    world.pass_time(ELECTION_NS_MAX)?;
    let reader = world.open_client(leader(&world));
    match world.run_command(reader, "STRLEN a")? {
        Reply::Integer(1) => Ok(()),
        other => Err(format!("an acknowledged MSET is lost: {other:?}")),
    }
}

#[test]
fn takeover_keeps_transactions_that_follow_an_empty_entry() {
    let run = || on_seeds(SEEDS, power_fails_after_empty_entry);
    run().unwrap();
    let result = Fault::EmptyEntryEnds.plant_in(run);
    // A node that knows the transaction as decided refuses the void instead.
    let is_found = |it: &String| it.contains("is lost") || it.contains("entry is malformed");
    assert!(result.as_ref().is_err_and(is_found), "{result:?}");
}
