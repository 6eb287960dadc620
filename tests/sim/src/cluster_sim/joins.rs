//! Tests that a node that has joined, and the other nodes, find each other again.

use replication::fault::Fault;
use replication::group::NodeId;
use server::mesh::members::MembershipChange;

use super::bounds::{MS, leader, others, seen};
use super::plan::Plan;
use super::scripted::{TIMEOUT_NS, on_seeds, quiet_plan};
use super::world::World;
use crate::planted::assert_detects;

const SEEDS: u64 = 4;
/// The machine that joins. Its id is the highest, so the others dial it.
const JOINER: usize = 3;

fn add_voter(world: &mut World) -> Result<(), String> {
    world.add_machine();
    world.run_until(TIMEOUT_NS, "a fourth voter", |world| {
        world.members().len() == 4 && world.are_members_settled()
    })
}

/// A learner is cut off and removed. No node dials it again, and it has no election timeout. It
/// probes the founders in any case, so only another joined node becomes reachable.
fn learner_is_removed_unheard(seed: u64) -> Result<(), String> {
    const LEARNER: usize = JOINER + 1;
    let mut world = World::with_leader(quiet_plan(seed))?;
    add_voter(&mut world)?;
    world.add_machine();
    world.run_until(TIMEOUT_NS, "a message from the leader", |world| {
        world.machines[LEARNER].is_up() && seen(&world.machines[LEARNER]).term.0 > 0
    })?;
    world.cut_off(LEARNER);
    world.wires.of_machine(LEARNER).into_iter().for_each(|wire| world.break_wire(wire));
    let node = NodeId(LEARNER as u64 + 1);
    let members = world.machines[LEARNER].node().and_then(|it| it.core(0).see().members(0));
    assert!(members.is_some_and(|it| !it.voters.contains(&node)), "it is a learner");
    world.pass_time(1_000 * MS)?;
    world.order(MembershipChange::Remove(node));
    world.run_until(TIMEOUT_NS, "the removal", |world| world.members() == [0, 1, 2, JOINER])?;
    // Dials from before the removal time out.
    world.pass_time(10_000 * MS)?;
    world.wires.cut.retain(|(from, to)| *from != JOINER && *to != JOINER);
    world.pass_time(TIMEOUT_NS)?;
    let knows = world.machines[LEARNER].node().is_some_and(|it| it.core(0).see().is_removed());
    knows.then_some(()).ok_or("the learner does not know of its removal".into())
}

#[test]
fn learner_whom_no_node_dials_asks_its_peers() {
    let run = || on_seeds(SEEDS, learner_is_removed_unheard);
    run().unwrap();
    assert_detects(Fault::LearnerAwaitsLostLeader, "does not know of its removal", run);
}

/// A founder restarts while the joined node leads. Its flags do not name that node, and only one of
/// its cores has a shard whose log does.
fn founder_restarts_under_joiner(seed: u64) -> Result<(), String> {
    let mut world = World::with_leader(Plan { cores: 3, ..quiet_plan(seed) })?;
    add_voter(&mut world)?;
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
