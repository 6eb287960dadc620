//! Tests a leader failure with cross-shard transactions partly replicated, followed by a failure of
//! its successor before it has resolved them. Random seeds rarely reach this.

use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};

use replication::checkpoint::catalogue::parse_name;
use replication::fault::{Fault, plant};

use super::bounds::{MS, ask_once, others, seen};
use super::plan::Plan;
use super::tests::plan;
use super::wires::End;
use super::world::World;

const SEEDS: u64 = 12;
/// Exposing the planted bug takes more seeds than reaching the scenario.
const PLANTED_SEEDS: Range<u64> = 50..500;
const ELECTION_NS_MAX: u64 = 5_000 * MS;
const HALVES_NS: u64 = 40 * MS;
const AWAY_NS: u64 = 6_000 * MS;
/// Shorter than the election timeout.
const STANDS_NS: u64 = 200 * MS;

/// A shard's latest term and leader.
fn leader_of(world: &World, shard: u16) -> Option<(u64, usize)> {
    let of_shard = world.leaders.range((shard, 0)..=(shard, u64::MAX));
    of_shard.map(|((_, term), machine)| (*term, *machine)).next_back()
}

/// Stalls a core's peer connections.
fn silence(world: &mut World, machine: usize, core: u16) -> Vec<u64> {
    let mut silenced = world.wires.of_machine(machine);
    silenced.retain(|id| {
        let Some(wire) = world.wires.get_mut(*id) else { return false };
        let ends = wire.ends;
        let is_of_core = |end: &End| match end {
            End::Node { machine: of, conn, .. } => {
                *of == machine && world.machines[machine].core_of(*conn) == core
            }
            End::Client(_) => false,
        };
        let of_nodes = ends.iter().all(|end| matches!(end, End::Node { .. }));
        of_nodes && ends.iter().any(is_of_core)
    });
    for id in &silenced {
        if let Some(wire) = world.wires.get_mut(*id) {
            wire.stalled = true;
        }
    }
    silenced
}

/// The leader dies with transaction parts replicated in shard 1 but not in shard 0. Its successor's
/// first entry takes a lost part's index. A follower that has this entry only in a checkpoint must
/// then resolve the transactions. Returns whether the seed reached this scenario.
fn lose_halves(seed: u64) -> Result<bool, String> {
    let (nodes, shards, cores, operations) = (3, 2, 2, 1_000);
    let (kinds, transactions_percent) = (0, 100);
    let plan = Plan { nodes, shards, cores, operations, kinds, ..plan(seed) };
    let mut world = World::new(Plan { transactions_percent, ..plan })?;
    world.run_for(2_000 * MS)?;
    let Some((_, first)) = leader_of(&world, 0) else { return Ok(false) };
    let before = leader_of(&world, 1);
    if world.machines[first].running_cores() != 2 || before.map(|(_, who)| who) != Some(first) {
        return Ok(false);
    }
    let silenced = silence(&mut world, first, 0);
    world.run_for(HALVES_NS)?;
    silenced.into_iter().for_each(|wire| world.break_wire(wire));
    world.stop(first, false, AWAY_NS / 4);
    let is_elected = |world: &World| leader_of(world, 0).is_some_and(|(_, leader)| leader != first);
    world.run_until(ELECTION_NS_MAX, "another leader", is_elected)?;
    let Some((_, second)) = leader_of(&world, 0) else { return Ok(false) };
    let third = others(first).into_iter().find(|other| *other != second).expect("of three");
    let entry = seen(&world.machines[second]).last;
    let has_entry = |world: &World| seen(&world.machines[third]).applied >= entry;
    world.run_until(ELECTION_NS_MAX, "its first entry", has_entry)?;
    world.machines[second].paused_until_ns = world.now_ns + STANDS_NS;
    ask_once(&mut world, third, &[&["BGSAVE"]]);
    let has_checkpoint = |world: &World| {
        world.machines[third].node().is_some_and(|node| {
            let names = node.disk.files.list();
            let mut of_first = names.iter().filter_map(|(name, _)| parse_name(name));
            of_first.any(|(shard, index)| shard.0 == 0 && index >= entry)
        })
    };
    let saved = world.run_until(STANDS_NS, "its checkpoint", has_checkpoint).is_ok();
    let is_in_time = leader_of(&world, 1) == before;
    world.stop(second, false, AWAY_NS);
    world.stop(third, false, MS);
    world.live().map(|()| saved && is_in_time)
}

fn lose_all() -> Result<usize, String> {
    (0..SEEDS).try_fold(0, |times, seed| {
        let came = lose_halves(seed).map_err(|what| format!("seed {seed}: {what}"))?;
        Ok(times + usize::from(came))
    })
}

#[test]
#[ignore = "a long search"]
fn checkpoints_say_where_their_shards_have_ended() {
    let times = lose_all().unwrap();
    assert!(times > 0, "it never came to be");
    plant(Some(Fault::EndUnsaid));
    let is_right =
        |seed| catch_unwind(AssertUnwindSafe(|| lose_halves(seed))).map(|run| run.is_ok());
    let found = PLANTED_SEEDS.clone().find(|seed| !matches!(is_right(*seed), Ok(true)));
    plant(None);
    println!("{times} of {SEEDS} came to be; seed {found:?} finds it");
    assert!(found.is_some(), "it is not found");
}
