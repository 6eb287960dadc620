//! Scenes of a replica that has become vacant, because its shard has moved to another node.

use std::sync::atomic::Ordering::Relaxed;

use faults::Fault;
use replication::group::NodeId;
use server_core::mesh::members::MembershipChange;

use super::bounds::MS;
use super::plan::Plan;
use super::regressions::serving_machine;
use super::scripted::{TIMEOUT_NS, check_scene, on_seeds, quiet_plan};
use super::spread::key_in;
use super::world::World;

const SHARD: u16 = 1;

/// Four nodes with spread leaders, of which three have the shard. The balancer is off.
fn spread_world(plan: Plan) -> Result<World, String> {
    let mut world = World::with_leader(Plan { nodes: 4, shards: 2, redirects: true, ..plan })?;
    world.hosts.store().end_faults();
    world.order(MembershipChange::Spread(3));
    world.run_until(TIMEOUT_NS, "shards in their places", World::is_placed)?;
    world.order(MembershipChange::Balance(false));
    world.pass_time(500 * MS)?;
    Ok(world)
}

fn owner(world: &World) -> usize {
    serving_machine(world, SHARD).expect("the shard has a leader")
}

/// A follower of both shards, and the machine without the shard.
fn follower_and_outsider(world: &World) -> [usize; 2] {
    let (voters, leaders) =
        (world.voters_of(SHARD), [0, SHARD].map(|it| serving_machine(world, it)));
    let follower = voters.iter().copied().find(|it| !leaders.contains(&Some(*it)));
    [follower, (0..4).find(|it| !voters.contains(it))].map(|it| it.expect("there are four nodes"))
}

fn move_replica(world: &mut World, from: usize, to: usize) -> Result<(), String> {
    let [source, target] = [from, to].map(|machine| NodeId(machine as u64 + 1));
    world.order(MembershipChange::MoveShard { shard: SHARD, from: Some(source), to: target });
    world.run_until(TIMEOUT_NS, "the move", |world| {
        let voters = world.voters_of(SHARD);
        voters.contains(&to) && !voters.contains(&from)
    })
}

fn await_vacancy(world: &mut World, machine: usize) -> Result<(), String> {
    world.run_until(TIMEOUT_NS, "a vacancy", |world| {
        world
            .inspect(machine, SHARD)
            .and_then(|it| it.members(SHARD))
            .is_some_and(|it| it.is_vacant)
    })
}

/// The leader's checkpoint has the index at which the replica has become vacant.
#[test]
fn shard_that_returns_to_a_node_has_its_data_there() {
    let scene = |seed| {
        let mut world = spread_world(quiet_plan(seed))?;
        let [former, outsider] = follower_and_outsider(&world);
        let client = world.open_client(owner(&world));
        world.run_ok(client, &format!("SET {} 1", key_in(SHARD, 2)))?;
        move_replica(&mut world, former, outsider)?;
        await_vacancy(&mut world, former)?;
        world.run_ok(client, "SAVE")?;
        world.pass_time(1_000 * MS)?;
        // The simulator compares the replicas whenever they have applied the same entries.
        move_replica(&mut world, outsider, former)
    };
    on_seeds(2, scene).unwrap();
}

/// Only the vacant replica's log has the first entry that the archive lacks, and that replica has
/// never learned that the entry is committed.
#[test]
fn vacant_replica_with_an_undecided_entry_does_not_delay_the_archive() {
    let scene = |seed| {
        let mut world = spread_world(Plan { archives: true, forgetful: true, ..quiet_plan(seed) })?;
        let [donor, outsider] = follower_and_outsider(&world);
        for machine in &mut world.machines {
            machine.config.archive.every_ms = 200;
            machine.config.archive.log_bytes = u64::from(machine.number == donor) << 30;
        }
        world.stop(donor, false, 0);
        let restart_others = |world: &mut World| {
            world.cut_off(donor);
            (0..4).filter(|it| *it != donor).for_each(|machine| world.stop(machine, false, 0));
            world.pass_time(3_000 * MS)
        };
        restart_others(&mut world)?;
        world.mend()?;
        world.pass_time(6_000 * MS)?;
        world.await_archive()?;
        world.hosts.store().is_down.store(true, Relaxed);
        let (first, write) =
            (owner(&world), format!("SET {} {}", key_in(SHARD, 2), "v".repeat(2_000)));
        let writer = world.open_client(first);
        world.wires.cut = (0..4).filter(|it| *it != first).map(|other| (other, first)).collect();
        world.send_commands(writer, &write)?;
        world.pass_time(20 * MS)?;
        restart_others(&mut world)?;
        move_replica(&mut world, donor, outsider)?;
        let writer = world.open_client(owner(&world));
        (0..500).try_for_each(|_| world.run_ok(writer, &write))?;
        restart_others(&mut world)?;
        world.mend()?;
        await_vacancy(&mut world, donor)?;
        world.hosts.store().is_down.store(false, Relaxed);
        world.pass_time(30_000 * MS)?;
        world.is_archived()?.then_some(()).ok_or("the archive waits for the replica".into())
    };
    check_scene(2, scene, Fault::JumpedDonorPostpones, "waits for the replica");
}
