//! Online splits in scripted runs.

use archive::catalogue::Catalogue;
use server_core::mesh::members::MembershipChange;

use crate::cluster_sim::plan::{Plan, Trouble};
use crate::cluster_sim::world::{World, run};
use crate::cluster_sim::{archives, tests};

const MS: u64 = 1_000_000;

/// Splits 2 shards into 32 under load.
fn split_under_load(seed: u64) -> Result<(), String> {
    let plan = |seed| Plan {
        nodes: 3,
        kinds: 0,
        shards: 2,
        cores: 4,
        archives: true,
        operations: 1_000_000,
        ..tests::plan(seed)
    };
    let keeps_log = |plan: &Plan| archives::settings(plan).log_bytes > 0;
    let mut world = World::new((seed * 100..).map(plan).find(keeps_log).ok_or("no plan")?)?;
    world.hosts.store().end_faults();
    world.run_until(20_000 * MS, "a base", |world| {
        Catalogue::fetch(&world.hosts.store().inner)
            .is_ok_and(|it| it.is_some_and(|it| it.is_whole()))
    })?;
    world.order(MembershipChange::Raise(None));
    world.run_for(500 * MS)?;
    let since_ns = world.now_ns;
    world.patient = true;
    world.order(MembershipChange::Split(32));
    world.run_until(20_000 * MS, "the split", |world| {
        world.machines.iter().all(|it| it.shards() == 32)
    })?;
    world.run_for(300 * MS)?;
    world.left = 0;
    world.run_for(500 * MS)?;
    world.history.check_answers(&world.members(), since_ns, 100 * MS)?;
    world.audit_archive()?;
    assert_eq!((world.outcome.stops, world.outcome.gaps), (0, 0), "seed {seed}");
    world.history.check()
}

#[test]
fn online_split_delays_no_command_over_100_ms_and_leaves_no_gap() {
    (0..4).for_each(|seed| assert_eq!(split_under_load(seed), Ok(()), "seed {seed}"));
}

#[test]
fn follower_that_misses_the_first_entries_of_new_shards_catches_up() {
    let plan = Plan { nodes: 3, only: Some(Trouble::Partition), ..tests::plan(11) }.split();
    assert_eq!(run(plan).map(|outcome| outcome.splits), Ok(1));
}

/// The second core has no shard, and so writes nothing after the space has returned.
#[test]
fn idle_node_splits_once_its_disk_has_room_again() {
    let plan = Plan { cores: 2, ..crate::cluster_sim::scripted::quiet_plan(1) };
    let mut world = World::with_leader(plan).unwrap();
    world.order(MembershipChange::Raise(None));
    world.pass_time(500 * MS).unwrap();
    let (leader, client) = (world.newest_leader().unwrap(), world.open_client(0));
    world.run_ok(client, "SET a 1").unwrap();
    let full = (leader + 1) % 3;
    world.machines[full].disk_full_until_ns = world.now_ns + 1_000 * MS;
    let local = world.open_client(full);
    world.run_command(local, "SAVE").unwrap();
    world.pass_time(3_000 * MS).unwrap();
    world.order(MembershipChange::Split(2));
    let has_split = |world: &World| world.machines.iter().all(|it| it.shards() == 2);
    world.run_until(20_000 * MS, "the split", has_split).unwrap();
}
