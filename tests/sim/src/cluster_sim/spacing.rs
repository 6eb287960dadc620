//! Nodes space their small log writes by the round trip (ADR 105).

use super::bounds::{MS, leader};
use super::plan::Plan;
use super::scripted::{on_seeds, quiet_plan};
use super::world::World;
use crate::features::Features;

const WRITERS: usize = 200;
const GAP_NS: u64 = 100_000;

/// A simulated write takes about 0.2 ms. Without spacing, at least a third of the SETs get one.
fn steady_writes_at_a_distance(seed: u64) -> Result<(), String> {
    let mut world = World::with_leader(Plan { shards: 4, cores: 4, ..quiet_plan(seed) })?;
    for machine in &mut world.machines {
        machine.config.checkpoint_log_bytes = 1 << 40;
        machine.config.log_segment_bytes = 1 << 20;
    }
    world.peer_distance_ns = 2 * MS;
    world.start_all_again()?;
    world.pass_time(4_000 * MS)?;
    let machine = leader(&world);
    let writers = [(); WRITERS].map(|()| world.open_client(machine));
    let operations = |it: &World| it.machines[machine].node().map_or(0, |it| it.disk.operations());
    let before = operations(&world);
    for writer in writers {
        world.send_commands(writer, &format!("SET {writer} 1"))?;
        world.pass_time(GAP_NS)?;
    }
    let count = operations(&world) - before;
    writers.into_iter().try_for_each(|writer| world.await_ok(writer))?;
    // One a millisecond, and a few more where the simulator's small journal is full.
    match count <= 2 * WRITERS as u64 * GAP_NS / MS {
        true => Ok(()),
        false => Err(format!("the leader makes {count} writes for {WRITERS} SETs")),
    }
}

#[test]
fn distant_leader_writes_about_once_a_millisecond() {
    Features::DEFAULT.select(|| on_seeds(8, steady_writes_at_a_distance)).0.unwrap();
}
