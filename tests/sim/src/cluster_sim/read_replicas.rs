//! Tests that a read replica has the data, and is needed for nothing until it is promoted.

use faults::Fault;
use replication::group::NodeId;
use server_core::mesh::members::MembershipChange;

use super::bounds::{MS, leader};
use super::plan::Plan;
use super::scripted::{TIMEOUT_NS, check_scene, on_seeds, quiet_plan};
use super::world::World;

const REPLICA: usize = 3;
const REPLICA_NODE: NodeId = NodeId(REPLICA as u64 + 1);

fn with_replica(seed: u64) -> Result<World, String> {
    let plan = Plan { shards: 2, cores: 2, has_read_replica: true, ..quiet_plan(seed) };
    let mut world = World::with_leader(Plan { upgrades: false, grows: false, ..plan })?;
    world.run_until(TIMEOUT_NS, "the join", |it| {
        it.members().len() == 4 && it.are_members_settled()
    })?;
    world.pass_time(2_000 * MS)?;
    Ok(world)
}

fn write_at(world: &mut World, machine: usize) -> Result<(), String> {
    let client = world.open_client(machine);
    ["a", "b"].iter().try_for_each(|key| world.run_ok(client, &format!("SET {key} 1")))
}

/// Two of four nodes would be no majority.
fn replica_and_leader_fail(seed: u64) -> Result<(), String> {
    let mut world = with_replica(seed)?;
    write_at(&mut world, REPLICA)?;
    let old = leader(&world);
    [REPLICA, old].into_iter().for_each(|machine| world.stop(machine, true, 1_000_000 * MS));
    world.run_until(TIMEOUT_NS, "a new leader", |world| world.newest_leader().is_some())?;
    write_at(&mut world, (old + 1) % 3)
}

#[test]
fn two_voters_serve_without_the_read_replica() {
    check_scene(4, replica_and_leader_fail, Fault::ReadReplicaVotes, "a new leader");
}

/// Four shards come online, and three by a restart.
#[test]
fn read_replica_follows_a_split_and_votes_after_its_promotion() {
    let scene = |seed| {
        let (mut world, count) = (with_replica(seed)?, 3 + seed as u16 % 2);
        write_at(&mut world, REPLICA)?;
        world.order(MembershipChange::Split(count));
        world.run_until(30_000 * MS, "the split", |world| {
            world.machines.iter().all(|it| it.shards() == count) && world.are_members_settled()
        })?;
        world.pass_time(2_000 * MS)?;
        write_at(&mut world, REPLICA)?;
        world.is_read_replica(REPLICA).then_some(()).ok_or("the split has promoted the replica")?;
        world.order(MembershipChange::Promote(REPLICA_NODE));
        world.run_until(TIMEOUT_NS, "the promotion", |world| {
            world.voters().len() == 4 && world.are_members_settled()
        })
    };
    on_seeds(4, scene).unwrap();
}
