//! Tests that a node that has joined, and the other nodes, find each other again.

use super::bounds::{MS, leader, others};
use super::plan::Plan;
use super::scripted::{TIMEOUT_NS, on_seeds, quiet_plan};
use super::world::World;

const SEEDS: u64 = 4;
/// The machine that joins. Its id is the highest, so the others dial it.
const JOINER: usize = 3;

/// A founder restarts while the joined node leads. Its flags do not name that node, and only one of
/// its cores has a shard whose log does.
fn founder_restarts_under_joiner(seed: u64) -> Result<(), String> {
    let mut world = World::with_leader(Plan { cores: 3, ..quiet_plan(seed) })?;
    world.add_machine();
    world.run_until(TIMEOUT_NS, "a fourth voter", |world| {
        world.members().len() == 4 && world.are_members_settled()
    })?;
    let (founder, address) = (others(leader(&world))[0], world.machines[JOINER].address());
    let operator = world.open_client(leader(&world));
    world.run_ok(operator, &format!("FAILOVER TO {} {}", address.ip(), address.port()))?;
    world.run_until(TIMEOUT_NS, "the hand-over", |world| leader(world) == JOINER)?;
    // Each start draws its number of cores.
    loop {
        world.stop(founder, false, MS);
        world.pass_time(3_000 * MS)?;
        if world.machines[founder].cores() > 1 {
            break;
        }
    }
    (0..20).try_for_each(|_| {
        let client = world.open_client(founder);
        world.run_ok(client, "SET key 1")
    })?;
    (leader(&world) == JOINER).then_some(()).ok_or("the joined node has lost the lead".into())
}

#[test]
fn cores_without_a_shard_reach_a_joined_leader_after_a_restart() {
    on_seeds(SEEDS, founder_restarts_under_joiner).unwrap();
}
