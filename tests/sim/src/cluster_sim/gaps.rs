//! Accepts a gap in the archive only if the simulator has itself seen a documented cause.
//!
//! Each gap is judged in the step that records it. A cause counts only at a node that had entries
//! after the last restorable cut at the time.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;

use archive::catalogue::{Catalogue, End, Head};

use super::machine::Machine;
use super::world::World;

#[derive(Default)]
pub(super) struct Gaps {
    /// The last log object that was checked.
    checked: Option<Catalogue>,
    /// By shard: the last entry that some node was allowed to discard before its upload.
    expendable: BTreeMap<u16, u64>,
    /// The machines that were allowed to discard entries after their last turns.
    pressed: BTreeSet<usize>,
}

impl World {
    /// Call after each turn of the core.
    pub(super) fn note_gap_causes(&mut self, machine: usize, core: u16) {
        let host = &self.machines[machine];
        let Some(node) = host.node().filter(|_| self.plan.archives) else { return };
        let config = &host.config;
        let segments = (0..node.cores()).filter_map(|core| node.core(core).see().log_segment());
        // The last two segments stay in any case.
        let older_bytes = segments.max().unwrap_or(0).saturating_sub(2) * config.log_segment_bytes;
        if older_bytes <= config.archive.log_bytes && !is_disk_low(host) {
            self.gaps.pressed.remove(&machine);
            return;
        }
        // From then on, a turn changes only the replicas of its own core.
        let is_new = self.gaps.pressed.insert(machine);
        for shard in 0..host.shards() {
            let replica = match node.core(core).see().replica(shard) {
                None if is_new || host.config.cluster.is_none() => {
                    node.core(host.home_of(shard)).see().replica(shard)
                }
                None => continue,
                own => own,
            };
            let last = self.gaps.expendable.entry(shard).or_default();
            *last = replica.map_or(u64::MAX, |it| it.last.0).max(*last);
        }
    }

    /// Call after each step of an archiver.
    pub(super) fn check_gaps(&mut self) -> Result<(), String> {
        let store = &self.hosts.store().inner;
        let Some(newest) = Catalogue::newest_number(store)? else { return Ok(()) };
        if self.gaps.checked.as_ref().is_some_and(|it| it.object == newest) {
            return Ok(());
        }
        let new = Head::fetch(store, newest)?.catalogue;
        let Some(old) = self.gaps.checked.replace(new.clone()) else { return Ok(()) };
        // Missing cuts of spread leaders begin the next range at once, since no entry is lost.
        let end = |catalogue: &Catalogue| catalogue.ranges.last().map(|range| range.end);
        let has_lost_entries = (end(&old), end(&new)) == (Some(End::Open), Some(End::Gap));
        let is_offline_split = old.shards.len() != new.shards.len() && new.splits.is_empty();
        let Some(cut) = old.last_cut.filter(|_| has_lost_entries && !is_offline_split) else {
            return Ok(());
        };
        let members = self.members();
        let is_gone = |it: &&Machine| it.is_rotten || it.is_lost || !members.contains(&it.number);
        let is_explained = (0..).zip(&cut.indexes).any(|(shard, index)| {
            let had_more = |it: &Machine| {
                it.compared.get(usize::from(shard)).is_some_and(|(_, applied)| applied > index)
            };
            self.gaps.expendable.get(&shard) > Some(index)
                || self.machines.iter().filter(is_gone).any(had_more)
        });
        match is_explained {
            true => Ok(()),
            false => Err(format!(
                "the archive has a gap without a full log, a low disk or a lost node: {cut:?}{}",
                self.sight()
            )),
        }
    }
}

/// Whether less is free than a quarter of the disk, plus two segments for each core.
fn is_disk_low(host: &Machine) -> bool {
    let log_bytes = 2 * u64::from(host.cores()) * host.config.log_segment_bytes;
    let needed_bytes = log_bytes + host.capacity_bytes.unwrap_or(0) / 4;
    host.node().is_some_and(|node| node.disk.available.load(Ordering::Relaxed) < needed_bytes)
}

#[cfg(test)]
mod tests {
    use archive::plan::{Plan as Restore, Target};

    use super::super::bounds::MS;
    use super::super::plan::Plan;
    use super::super::regressions::serving_machine;
    use super::super::scripted::check_scene;
    use super::*;
    use faults::Fault;

    /// Spread leaders with a cut every second. Clients write throughout.
    fn with_round_trip(seed: u64, round_trip_ms: u64) -> Result<World, String> {
        let plan =
            Plan { nodes: 3, shards: 3, cores: 1, kinds: 0, ..super::super::tests::plan(seed) };
        let plan = Plan { election_timeout_ms: 3_000, retimed: false, upgrades: false, ..plan };
        let plan = Plan { archives: true, spreads: true, redirects: true, ..plan };
        let mut world = World::new(Plan { clients: 3, operations: 1_000_000, ..plan })?;
        world.hosts.store().end_faults();
        world.keep_spread();
        for settings in world.machines.iter_mut().map(|machine| &mut machine.config.archive) {
            settings.cut_ms = 1_000;
            settings.every_ms = 500;
            settings.log_bytes = 1 << 30;
            settings.policy.window_ms = u64::MAX;
        }
        let operations = std::mem::take(&mut world.left);
        world.start_all_again()?;
        world.run_until(60_000 * MS, "shards in their places", World::is_placed)?;
        world.run_for(3_000 * MS)?;
        world.left = operations;
        world.peer_distance_ns = round_trip_ms * MS / 2;
        world.wake_clients();
        Ok(world)
    }

    fn catalogue(world: &World) -> Catalogue {
        Catalogue::fetch(&world.hosts.store().inner).unwrap().expect("the archive exists")
    }

    fn last_cut(world: &World) -> archive::catalogue::Point {
        catalogue(world).last_cut.expect("there is a cut").point
    }

    #[test]
    fn distant_nodes_make_a_cut_every_second() {
        for (seed, round_trip_ms) in [(1, 120), (2, 200)] {
            let mut world = with_round_trip(seed, round_trip_ms).unwrap();
            world.run_for(8_000 * MS).unwrap();
            let before = last_cut(&world).number;
            world.run_for(10_000 * MS).unwrap();
            assert!(last_cut(&world).number >= before + 7, "{round_trip_ms} ms");
            assert_eq!(catalogue(&world).ranges.len(), 1);
        }
    }

    #[test]
    fn cuts_and_marks_that_are_not_stored_survive_a_crash_of_all_nodes() {
        let scene = |seed| {
            let mut world = with_round_trip(seed, 2)?;
            world.run_for(3_000 * MS)?;
            let before = last_cut(&world).number;
            world.hosts.store().is_down.store(true, Ordering::Relaxed);
            // A cut is due every second, and a delayed message may prevent one.
            world.run_for(9_000 * MS)?;
            let operator = world.open_client(serving_machine(&world, 0).ok_or("no leader")?);
            world.run_ok(operator, "ARCHIVE MARK pending")?;
            world.start_all_again()?;
            world.hosts.store().is_down.store(false, Ordering::Relaxed);
            world.run_for(20_000 * MS)?;
            world.left = 0;
            world.audit_archive()?;
            match catalogue(&world).marks.first() {
                Some((_, point)) if point.number >= before + 6 => Ok(()),
                mark => Err(format!("cuts are lost: after cut {before}, the mark is {mark:?}")),
            }
        };
        check_scene(2, scene, Fault::CutsUnlogged, "cuts are lost");
    }

    #[test]
    fn period_without_cuts_stays_a_gap_after_a_restart_of_all_nodes() {
        let mut world = with_round_trip(3, 400).unwrap();
        world.run_for(20_000 * MS).unwrap();
        let uncut = Target::TimeMs(last_cut(&world).time_ms + 5_000);
        world.left = 0;
        world.peer_distance_ns = 0;
        world.start_all_again().unwrap();
        world.audit_archive().unwrap();
        let catalogue = catalogue(&world);
        assert_eq!(Vec::from_iter(catalogue.ranges.iter().map(|it| it.end)), [End::Gap, End::Open]);
        assert!(Restore::find(&world.hosts.store().inner, &catalogue, &uncut).unwrap().is_none());
    }
}
