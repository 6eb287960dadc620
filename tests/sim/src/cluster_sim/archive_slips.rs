//! Simulates operator mistakes with the backup archive: copies of nodes are started against it, and
//! its base backups are deleted.

use archive::catalogue::Catalogue;
use archive::inspection::find_missing;
use replication::group::NodeId;

use super::world::World;
use crate::sim::node::{Effect, Node};

const TURN_NS: u64 = 5_000_000;
/// Election timeouts in which a copy elects itself, and the time for its first objects.
const COPY_TIMEOUTS: u64 = 3;
const COPY_NS: u64 = 1_000_000_000;
const POLL_NS: u64 = 200_000_000;
/// Inspections come every five seconds at most, and a failed checkpoint is repeated within ten.
const POLLS_MAX: usize = 200;

impl World {
    pub(crate) fn make_archive_mistakes(&mut self) -> Result<(), String> {
        if !self.plan.archives || !self.plan.archive_mistakes {
            return Ok(());
        }
        self.members().into_iter().try_for_each(|machine| self.run_detached_copy(machine))?;
        self.delete_bases()
    }

    /// The cluster is paused meanwhile, so the copy cannot be detected by a diverged history.
    fn run_detached_copy(&mut self, machine: usize) -> Result<(), String> {
        let original = &self.machines[machine];
        let (Some(node), mut config) = (original.node(), original.config.clone()) else {
            return Ok(());
        };
        config.archive.policy.copy_id = "detached".into();
        let cluster = config.cluster.as_mut().ok_or("a member has no cluster")?;
        let all = (1..=self.machines.len() as u64).map(NodeId);
        cluster.lost = all.filter(|other| *other != cluster.node).collect();
        cluster.nodes.retain(|(other, _)| *other == cluster.node);
        cluster.detached = true;
        cluster.epoch += 1;
        cluster.names = Vec::new();
        let disk = node.disk.durable();
        let mut copy = match Node::start(&config, self.plan.features, disk, &mut self.rng) {
            Err(_) if original.is_rotten => return Ok(()),
            started => started.map_err(|refused| refused.message)?,
        };
        copy.hosts = self.hosts.clone();
        let before = self.hosts.store().inner.objects().clone();
        let turns = (COPY_TIMEOUTS * config.election_timeout_ms * 1_000_000 + COPY_NS) / TURN_NS;
        for now_ns in (0..turns).map(|turn| original.local_ns(self.now_ns) + turn * TURN_NS) {
            for core in 0..copy.cores() {
                for effect in copy.turn(core, now_ns) {
                    if let Effect::Disk(operation) = effect {
                        copy.finish_disk(core, operation);
                    }
                }
            }
        }
        match *self.hosts.store().inner.objects() == before {
            true => Ok(()),
            false => Err(format!("a copy of node {} has written to the archive", machine + 1)),
        }
    }

    fn delete_bases(&mut self) -> Result<(), String> {
        self.hosts.store().inner.objects().retain(|name, _| !name.starts_with("base/"));
        for _ in 0..POLLS_MAX {
            self.run_for(POLL_NS)?;
            let store = &self.hosts.store().inner;
            if let Some(catalogue) = Catalogue::fetch(store)?.filter(Catalogue::is_whole)
                && find_missing(store, &catalogue, catalogue.bases.len() - 1)?.is_none()
            {
                return self.await_archive();
            }
        }
        Err("the deleted base is not replaced".into())
    }
}

#[cfg(test)]
mod tests {
    use faults::{Fault, plant};
    use server_core::mesh::members::MembershipChange;

    use super::super::bounds::MS;
    use super::super::plan::Plan;
    use super::super::scripted::check_scene;
    use super::*;
    use crate::sim::node::QueuedInput;

    /// Three nodes without faults, whose archive is up to date.
    fn archived(seed: u64) -> Result<World, String> {
        let plan = Plan { nodes: 3, kinds: 0, operations: 50, ..super::super::tests::plan(seed) };
        let mut world =
            World::new(Plan { archives: true, archive_mistakes: true, cores: 2, ..plan })?;
        world.hosts.store().end_faults();
        world.run_until(20_000 * MS, "the operations", |world| world.left == 0)?;
        world.calm_down()?;
        world.await_archive().map(|()| world)
    }

    /// Clients go on writing, and the nodes get their signals at once or one by one. After the
    /// longest pause, the last node still has its clients when the second has drained its own.
    fn stop_all(seed: u64) -> Result<(), String> {
        let mut world = archived(seed)?;
        world.left = 1_000_000;
        world.wake_clients();
        let began_ns = world.now_ns + 50 * MS;
        let pause_ns = [0, 150, 1_200][seed as usize % 3] * MS;
        let (mut told, mut down) = (0, [false; 3]);
        while down.contains(&false) {
            if told < 3 && world.now_ns >= began_ns + told * pause_ns {
                world.add_to_all(((seed / 3 + told) % 3) as usize, || QueuedInput::Shutdown);
                told += 1;
            }
            world.step()?;
            for (machine, is_down) in world.machines.iter_mut().zip(&mut down) {
                // Cancels the machine's next boot.
                machine.start += u32::from(!machine.is_up() && !std::mem::replace(is_down, true));
            }
            if world.now_ns > began_ns + 7_000 * MS {
                return Err("the stop waits in vain".into());
            }
        }
        world.is_archived()?.then_some(()).ok_or("the stop has left writes out".into())
    }

    /// A plan without faults, whose nodes keep their logs for an archive that is written rarely.
    fn slowly_archived(seed: u64) -> Plan {
        let plan = |seed| Plan { nodes: 3, kinds: 0, ..super::super::tests::plan(seed) };
        let is_slow = |plan: &Plan| {
            let settings = super::super::archives::settings(plan);
            settings.log_bytes > 0 && settings.every_ms == 400
        };
        let plan = (seed * 100..).map(plan).find(is_slow).expect("the range is endless");
        Plan { archives: true, shards: 3, cores: 3, operations: 1_000_000, ..plan }
    }

    fn check_no_gap(mut world: World) -> Result<(), String> {
        world.left = 0;
        world.calm_down()?;
        world.run_for(5_000 * MS)?;
        world.audit_archive()?;
        let store = &world.hosts.store().inner;
        match Catalogue::fetch(store)?.filter(|_| world.outcome.gaps > 0) {
            Some(it) => Err(format!("the archive has a gap: {:?}, {:?}", it.ranges, it.bases)),
            None => Ok(()),
        }
    }

    /// Each start has a random number of cores.
    fn cut_power_under_writes(seed: u64) -> Result<(), String> {
        let mut world = World::new(slowly_archived(seed))?;
        world.hosts.store().end_faults();
        for _ in 0..2 {
            world.await_archive_base()?;
            let left = world.left;
            world.run_until(20_000 * MS, "writes", |world| world.left < left - 100)?;
            world.start_all_again()?;
        }
        check_no_gap(world)
    }

    /// The power fails again when only some cores have logged a record. Their number stays.
    fn cut_power_during_start(seed: u64) -> Result<(), String> {
        let mut world = World::new(Plan { cores: 1, ..slowly_archived(seed) })?;
        (0..world.machines.len()).for_each(|machine| world.stop(machine, false, 0));
        world.machines.iter_mut().for_each(|it| it.config.cores = 3);
        world.hosts.store().end_faults();
        world.await_archive_base()?;
        let left = world.left;
        world.run_until(20_000 * MS, "writes", |world| world.left < left - 100)?;
        for tenths in 1..8 {
            (0..world.machines.len()).for_each(|machine| world.stop(machine, false, 0));
            world.pass_time(tenths * MS / 10)?;
        }
        check_no_gap(world)
    }

    fn lose_founder_after_growth(seed: u64) -> Result<(), String> {
        let plan = Plan { grows: true, operations: 300, ..slowly_archived(seed) };
        let mut world = World::new(plan)?;
        world.hosts.store().end_faults();
        world.machines[0].config.archive.every_ms = 30_000;
        world.stop(0, false, 0);
        world.run_until(60_000 * MS, "three voters", |world| {
            (1..3).all(|machine| {
                let node = world.machines.get(machine).and_then(|it| it.node());
                let members = node.and_then(|node| node.core(0).see().members(0));
                members.is_some_and(|members| members.voters.len() == 3)
            })
        })?;
        world.stop(0, false, 3_000 * MS);
        check_no_gap(world)
    }

    /// Clients write throughout. No checkpoint replaces the first ones of the new shards.
    fn split_under_writes(seed: u64) -> Result<(), String> {
        let mut world = split_with_restart(seed, |_| {})?;
        let left = world.left;
        world.run_until(20_000 * MS, "writes", |world| world.left < left - 100)?;
        check_no_gap(world)
    }

    /// Each entry fills an object. Returns whether one was stored before the first cut.
    fn cut_power_after_split(seed: u64) -> Result<bool, String> {
        let mut world = split_with_restart(seed, |archive| archive.policy.object_bytes = 1)?;
        let newest = |world: &World| Catalogue::fetch(&world.hosts.store().inner).ok().flatten();
        world.run_until(20_000 * MS, "entries of the new shards", |world| {
            newest(world).is_some_and(|it| {
                it.shards.len() == 5 && it.shards.iter().any(|shard| shard.index > 1)
            })
        })?;
        let lacks_cut = newest(&world).is_some_and(|it| it.is_after_split());
        world.start_all_again()?;
        check_no_gap(world).map(|()| lacks_cut)
    }

    /// `configure` changes the settings for the restart.
    fn split_with_restart(
        seed: u64,
        configure: fn(&mut base::config::archive::Archive),
    ) -> Result<World, String> {
        let mut world = World::new(slowly_archived(seed))?;
        world.hosts.store().end_faults();
        world.machines.iter_mut().for_each(|it| it.config.checkpoint_log_bytes = 1 << 40);
        world.await_archive_base()?;
        // The split would be given up if the archive were many seconds behind.
        let operations = std::mem::take(&mut world.left);
        world.await_archive()?;
        world.left = operations;
        world.wake_clients();
        world.order(MembershipChange::Raise(None));
        world.run_for(500 * MS)?;
        world.machines.iter_mut().for_each(|it| configure(&mut it.config.archive));
        world.order(MembershipChange::Split(5));
        world.run_until(20_000 * MS, "a stop", |world| world.outcome.stops > 0)?;
        world.is_archived()?.then_some(()).ok_or("the split has left writes out")?;
        world.run_until(20_000 * MS, "the split", |world| {
            world.members().iter().all(|it| world.machines[*it].shards() == 5)
        })?;
        Ok(world)
    }

    impl World {
        fn await_archive_base(&mut self) -> Result<(), String> {
            self.run_until(20_000 * MS, "a base", |world| {
                let newest = Catalogue::fetch(&world.hosts.store().inner);
                newest.is_ok_and(|it| it.is_some_and(|it| it.is_whole()))
            })
        }
    }

    fn check(run: fn(u64) -> Result<(), String>, seeds: u64, faults: &[(Fault, &str)]) {
        let all =
            || (0..seeds).try_for_each(|seed| run(seed).map_err(|it| format!("{seed}: {it}")));
        all().unwrap();
        for (fault, finding) in faults {
            plant(Some(*fault));
            let found = all();
            plant(None);
            assert!(found.as_ref().is_err_and(|it| it.contains(finding)), "{fault:?}: {found:?}");
        }
    }

    #[test]
    fn copies_write_nothing_and_a_deleted_base_is_replaced() {
        let faults =
            [(Fault::CopyContinuesArchive, "a copy"), (Fault::ArchiveUninspected, "not replaced")];
        check(|seed| archived(seed)?.make_archive_mistakes(), 6, &faults);
    }

    /// The wall clocks of all nodes are an hour off for a moment, in which clients write.
    fn step_wall_clocks(seed: u64) -> Result<(), String> {
        let mut world = World::new(Plan { shards: 1, cores: 1, ..slowly_archived(seed) })?;
        world.hosts.store().end_faults();
        world.await_archive_base()?;
        for ahead_ms in [0, -3_600_000, 0, 3_600_000, 0] {
            world.machines.iter_mut().for_each(|machine| machine.set_wall_clock(ahead_ms));
            world.left = 20;
            world.wake_clients();
            world.run_for(300 * MS)?;
        }
        check_no_gap(world)
    }

    #[test]
    fn steps_of_the_wall_clock_hide_no_cut() {
        check_scene(2, step_wall_clocks, Fault::LeapClaimsTimes, "the time of Cut");
    }

    #[test]
    fn change_of_cores_leaves_no_gap() {
        check(cut_power_under_writes, 8, &[(Fault::EarlierLogsUnread, "a gap")]);
    }

    #[test]
    fn start_that_logs_nothing_leaves_no_gap() {
        check_scene(24, cut_power_during_start, Fault::SilentStartDropsEntries, "a gap");
    }

    #[test]
    fn failover_after_growth_leaves_no_gap() {
        check(lose_founder_after_growth, 8, &[(Fault::VotesUnarchived, "a gap")]);
    }

    #[test]
    fn split_leaves_no_gap() {
        check(split_under_writes, 4, &[(Fault::SplitUnarchived, "left writes out")]);
    }

    #[test]
    fn crash_before_the_first_cut_after_a_split_leaves_no_gap() {
        assert!((0..12).any(|seed| cut_power_after_split(seed).unwrap()), "no seed gets there");
    }

    #[test]
    fn stop_of_all_nodes_archives_every_write() {
        check(stop_all, 9, &[(Fault::StopUnpaused, "the stop")]);
    }
}
