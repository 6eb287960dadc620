//! A primary and its standby, each a cluster with faults of its own, on one clock.
//!
//! An operator switches between them, and sometimes cancels or abandons a switch. The clients move
//! along, so one history must be linearizable across the switches. A forced promotion ends the run.
//! Some standbys have a delay or begin with too little memory, and some primaries restart after
//! they are replaced.

use std::mem::{swap, take};
use std::sync::atomic::Ordering::Relaxed;

use archive::catalogue::Catalogue;
use archive::plan::{Plan as Restore, Target};
use archive::seal::Seal;
use archive::standby::progress::Stage;
use archive::standby::promotion::{self, Force, Status, Step};
use archive::standby::role::Mode;
use base::config::Config;
use base::machine::known_peers::KnownPeers;
use engine::keyspace::digest::Digest;
use engine::rng::Rng;
use replication::buggify;

use super::outcome::Outcome;
use super::plan::{Plan, Trouble};
use super::world::{Event, World};
use crate::features::Feature;
use crate::sim::hosts::Hosts;
use crate::sim::node::QueuedInput;

const TICK_NS: u64 = 10_000_000;
/// A promotion gets this long under faults. Then the faults cease, and it must finish.
const FAULTY_TICKS: u64 = 600;
const FAULT_FREE_TICKS: u64 = 9_000;
const SWITCHES: usize = 2;
/// Turns the seed of one cluster into that of the other.
const STANDBY_SEED: u64 = 0x57A4_DB00;

type NextStep<'a> = &'a dyn Fn(&Status, &Status) -> Result<Step, String>;

struct Pair {
    primary: World,
    standby: World,
    now_ns: u64,
    rng: Rng,
    /// The standby's shards when its promotion was requested.
    promoted: Vec<(Stage, Option<Digest>)>,
    is_primary_down: bool,
    /// The standby of the present switch has been told to take over.
    is_promotion_ordered: bool,
}

/// Gives some standbys a delay, and some a limit under which they would evict every key.
pub(super) fn configure(config: &mut Config, plan: &Plan, is_standby: bool) {
    if is_standby && plan.delays_standby {
        // The delay stays below the shortest window of an archive.
        config.archive.standby.delay_ms = Some(200 << (plan.seed % 3));
    }
    if is_standby && plan.seed % 4 == 3 && !plan.features.has(Feature::Eviction) {
        config.maxmemory_bytes = 1;
        config.set("maxmemory-policy", "allkeys-random").expect("the policy exists");
    }
}

/// Runs one seed, without the workloads whose checks know only one cluster.
pub fn run(plan: Plan) -> Result<Outcome, String> {
    let plan = Plan { archives: true, kinds: plan.kinds.min(Trouble::IN_ONE_ROW), ..plan };
    let plan = Plan { waits: false, tells: false, caches: false, rights: false, ..plan };
    let plan = Plan { probes: false, searches: false, upgrades: false, grows: false, ..plan };
    let splits = plan.splits;
    let plan = Plan { splits: false, loses_node: false, operations: 0, ..plan };
    buggify::end();
    if plan.buggify {
        buggify::begin(plan.seed);
    }
    let mut pair = Pair::new(plan)?;
    if splits {
        pair.split()?;
    }
    for _ in 0..SWITCHES {
        pair.switch()?;
    }
    pair.force_promotion()?;
    let Pair { mut primary, standby, .. } = pair;
    [&primary, &standby].into_iter().for_each(World::mark_active_features);
    [&primary, &standby].into_iter().try_for_each(World::check_shared_prefixes)?;
    primary.outcome.add(&standby.outcome);
    primary.check_history().map(|()| primary.outcome)
}

impl Pair {
    fn new(plan: Plan) -> Result<Pair, String> {
        let [first, second] = Hosts::for_two_regions();
        Ok(Pair {
            primary: World::with_hosts(plan, first)?,
            standby: World::with_hosts(Plan { seed: plan.seed ^ STANDBY_SEED, ..plan }, second)?,
            now_ns: 0,
            promoted: Vec::new(),
            rng: Rng::new(!plan.seed),
            is_primary_down: false,
            is_promotion_ordered: false,
        })
    }

    /// Splits the primary online, and waits until the standby has followed by itself.
    fn split(&mut self) -> Result<(), String> {
        (0..self.rng.below(300)).try_for_each(|_| self.tick())?;
        self.make_room()?;
        let count = 2 * self.primary.plan.shards;
        self.primary.splits_into = Some(count);
        self.primary.after(0, Event::Split);
        // This only excludes the faults that no split bears, since the standby gets no command.
        self.standby.splits_into = Some(count);
        let mut is_ordered = false;
        for tick in 0..FAULT_FREE_TICKS {
            // An archive that began after the split has none to follow. The standby asks for it.
            let catalogue = || Catalogue::fetch(&self.primary.hosts.store().inner).ok().flatten();
            if !is_ordered
                && tick % 100 == 0
                && catalogue()
                    .is_some_and(|it| it.splits.is_empty() && it.shards.len() == usize::from(count))
            {
                is_ordered = true;
                self.standby.after(0, Event::Split);
            }
            let has_split = |at: &usize| self.standby.machines[*at].shards() == count;
            if self.standby.newest_leader().is_some()
                && self.standby.members().iter().all(has_split)
            {
                self.standby.splits_into = None;
                return Ok(());
            }
            if tick == 3 * FAULTY_TICKS {
                self.end_faults()?;
            }
            self.tick()?;
        }
        Err(format!("the standby has not split: {:?}", [&self.standby, &self.primary].map(status)))
    }

    fn switch(&mut self) -> Result<(), String> {
        (0..self.rng.below(300)).try_for_each(|_| self.tick())?;
        self.make_room()?;
        let (ticks, cancels) = (self.rng.below(60), self.rng.below(2) == 0);
        let cancel = |standby_status: &Status, primary: &Status| {
            Ok(promotion::cancel(standby_status, primary))
        };
        if self.drive(&promotion::planned, ticks)?.is_some() && cancels {
            self.drive(&cancel, ticks)?;
        }
        // As with `quoring-ctl`, a switch that stalls is cancelled and repeated.
        if self.drive(&promotion::planned, FAULTY_TICKS)?.is_some() {
            self.drive_to_completion(&cancel)?;
            self.drive_to_completion(&promotion::planned)?;
        }
        let Pair { primary, standby, .. } = self;
        primary.left = 0;
        (0..primary.clients.len()).for_each(|client| primary.drop_client(client));
        primary.left = 0;
        swap(&mut primary.history, &mut standby.history);
        swap(&mut primary.transactions, &mut standby.transactions);
        standby.last_value = primary.last_value;
        standby.last_connection = primary.last_connection;
        standby.inherited_events_len_max = crate::sim::events::len_max(primary.plan.seed);
        swap(primary, standby);
        self.is_promotion_ordered = false;
        [Feature::Standby, Feature::Archive].into_iter().for_each(Feature::mark_active);
        Ok(())
    }

    /// While a switch would be refused, the operator lifts the standby's limit and restarts it.
    fn make_room(&mut self) -> Result<(), String> {
        if self.standby.machines.iter().all(|machine| machine.config.maxmemory_bytes == 0) {
            return Ok(());
        }
        let memory = |world: &World| Some(world.inspect(status(world)?.0, 0)?.memory_use());
        for tick in 0..FAULT_FREE_TICKS {
            if tick > FAULTY_TICKS {
                self.end_faults()?;
            }
            match memory(&self.standby).zip(memory(&self.primary)) {
                Some((standby, primary)) if standby.shortage(primary).is_none() => return Ok(()),
                // The nodes' files are edited only once the cluster has stored their old value.
                Some(_) if tick > FAULTY_TICKS => {
                    for machine in 0..self.standby.machines.len() {
                        if take(&mut self.standby.machines[machine].config.maxmemory_bytes) > 0 {
                            self.standby.stop(machine, false, 0);
                        }
                    }
                }
                _ => {}
            }
            self.tick()?;
        }
        Err("the standby keeps its memory limit".into())
    }

    fn lose_primary(&mut self) -> Result<(), String> {
        self.end_faults()?;
        self.drive_to_completion(&|_, _| Ok(Step::Done))?;
        for machine in 0..self.primary.machines.len() {
            self.primary.stop(machine, false, 0);
            // Cancels the machine's next boot.
            self.primary.machines[machine].start += 1;
        }
        self.is_primary_down = true;
        Ok(())
    }

    /// Only the start can read the seal; the archiver sees it long after the first election.
    fn restart_replaced_primary(&mut self) -> Result<(), String> {
        self.primary.hosts.store().is_seal_unreadable.store(true, Relaxed);
        self.primary.written_ns = None;
        self.primary.calm_since_ns = self.primary.now_ns;
        for machine in 0..self.primary.machines.len() {
            let start = self.primary.machines[machine].start;
            self.primary.after(0, Event::Boot { machine, start });
        }
        (0..FAULTY_TICKS).try_for_each(|_| self.tick())?;
        self.primary.hosts.store().is_seal_unreadable.store(false, Relaxed);
        self.is_primary_down = false;
        self.primary.written_ns.map_or(Ok(()), |_| Err("a replaced primary takes a write".into()))
    }

    /// The promotion may remain unfinished, since the standby can pass that time meanwhile.
    fn promote_to_present_time(&mut self) -> Result<(), String> {
        let catalogue = Catalogue::fetch(&self.primary.hosts.store().inner)?.unwrap_or_default();
        let Some(time_ms) = catalogue.last_cut.map(|cut| cut.point.time_ms) else { return Ok(()) };
        let force = Force { until_ms: Some(time_ms), is_offline: false };
        self.drive(&|standby_status, _| promotion::forced(standby_status, force), FAULTY_TICKS)?;
        match Seal::fetch(&self.primary.hosts.store().inner)? {
            Some(seal) if seal.time_ms > time_ms => Err(format!("{seal:?} is after {time_ms}")),
            _ => Ok(()),
        }
    }

    fn force_promotion(&mut self) -> Result<(), String> {
        let handed_over = self.promoted.clone();
        (0..self.rng.below(300)).try_for_each(|_| self.tick())?;
        if self.primary.plan.seed % 3 == 1 {
            self.lose_primary()?;
        }
        let until_ms = self.standby.plan.delays_standby.then_some(i64::MAX);
        let force = Force { until_ms, is_offline: false };
        if until_ms.is_some() {
            self.promote_to_present_time()?;
        }
        // The store slows down when the promotion has begun, and leaders are at different cuts.
        let until_apart =
            |standby_status: &Status, _: &Status| match promotion::forced(standby_status, force)? {
                Step::AtStandby(role)
                    if role.standby().is_some_and(|it| it.until_cut.is_some()) =>
                {
                    let is_apart = standby_status
                        .shards
                        .iter()
                        .any(|it| it.1.reach != standby_status.shards[0].1.reach);
                    Ok(if is_apart { Step::Done } else { Step::Wait(String::new()) })
                }
                step => Ok(step),
            };
        if self.primary.plan.spreads && self.drive(&until_apart, FAULTY_TICKS)?.is_none() {
            self.primary.hosts.store().is_congested.store(true, Relaxed);
            self.drive(&|standby_status, _| promotion::forced(standby_status, force), 200)?;
            self.primary.hosts.store().is_congested.store(false, Relaxed);
        }
        self.drive_to_completion(&|standby_status, _| promotion::forced(standby_status, force))?;
        let store = &self.primary.hosts.store().inner;
        let seal = Seal::fetch(store)?.ok_or("the archive is not sealed")?;
        let catalogue = Catalogue::fetch(store)?.unwrap_or_default();
        // A short window may have dropped the cut.
        let restore = Restore::find(store, &catalogue, &Target::Cut(seal.cut))?;
        // Just after a switch, the last cut may be one that the primary made as a standby. It need
        // not be a state that existed, so every shard must have kept what it has handed over.
        let is_before_switch = self.promoted.iter().any(|(stage, _)| *stage == Stage::Seek);
        let expected: Vec<_> = match restore {
            _ if is_before_switch => handed_over.iter().map(|(_, digest)| *digest).collect(),
            Some(plan) => {
                let shards = self.primary.restore_cut(&plan)?;
                shards.held().map(|shard| Some(super::archives::digest_of(shard))).collect()
            }
            None => Vec::new(),
        };
        if let Some(shard) = (0..expected.len()).find(|it| expected[*it] != self.promoted[*it].1) {
            return Err(format!("promoted shard {shard} differs from cut {}", seal.cut));
        }
        self.end_faults()?;
        if self.is_primary_down {
            self.restart_replaced_primary()?;
        }
        self.drive_to_completion(&|_, primary| match primary.role.mode {
            Mode::Sealed if primary.role.is_confirmed => Ok(Step::Done),
            _ => Ok(Step::Wait("the seal".into())),
        })?;
        (0..100).try_for_each(|_| self.tick())?;
        self.primary.written_ns = None;
        self.primary.calm_since_ns = self.primary.now_ns;
        (0..50).try_for_each(|_| self.tick())?;
        self.primary.written_ns.map_or(Ok(()), |_| Err("a sealed primary takes a write".into()))
    }

    fn drive_to_completion(&mut self, next: NextStep<'_>) -> Result<(), String> {
        if self.drive(next, FAULTY_TICKS)?.is_none() {
            return Ok(());
        }
        self.end_faults()?;
        let Some(awaited) = self.drive(next, FAULT_FREE_TICKS)? else { return Ok(()) };
        let statuses = [&self.standby, &self.primary].map(status);
        Err(format!("waited in vain for {awaited}: {statuses:?}"))
    }

    fn end_faults(&mut self) -> Result<(), String> {
        for world in [&mut self.primary, &mut self.standby].into_iter().filter(|it| !it.calm) {
            world.calm_down()?;
            world.hosts.store().end_faults();
        }
        Ok(())
    }

    /// Acts as `quoring-ctl promote`. Returns what it still awaits.
    fn drive(&mut self, next: NextStep<'_>, ticks: u64) -> Result<Option<String>, String> {
        let (mut awaited, mut sent_revision) = ("a leader".to_owned(), None);
        for _ in 0..ticks {
            let primary = status(&self.primary).or(self.is_primary_down.then(Default::default));
            let statuses = status(&self.standby).zip(primary);
            let digests =
                Vec::from_iter(self.standby.shards().map(|it| newest_digest(&self.standby, it)));
            // The state changes while a command is in flight.
            self.tick()?;
            let Some(((at_standby, standby_status), (at_primary, primary))) = statuses else {
                continue;
            };
            let (world, machine, role) = match next(&standby_status, &primary) {
                Ok(Step::Done) => return Ok(None),
                Ok(Step::AtStandby(role)) => {
                    self.is_promotion_ordered |= role.mode == Mode::Primary;
                    // A repeated command may follow the promotion, after which keys expire.
                    if role.mode == Mode::Primary
                        && sent_revision.replace(role.revision) != sent_revision
                    {
                        self.promoted = standby_status
                            .shards
                            .iter()
                            .map(|it| it.1.stage)
                            .zip(digests)
                            .collect();
                    }
                    (&mut self.standby, at_standby, role)
                }
                Ok(Step::AtPrimary(role)) => (&mut self.primary, at_primary, role),
                Ok(Step::Wait(reason)) | Err(reason) => {
                    awaited = reason;
                    continue;
                }
            };
            world.history.note(world.now_ns, || format!("order: {role:?}"));
            world.add_to_all(machine, || QueuedInput::Role(role.clone()));
        }
        Ok(Some(awaited))
    }

    fn tick(&mut self) -> Result<(), String> {
        self.now_ns += TICK_NS;
        if self.primary.left == 0 && self.rng.below(8) == 0 {
            self.primary.left = 6;
            self.primary.wake_clients();
        }
        // A switch needs as much memory at the standby as at the primary.
        self.standby.memory_limit_bytes = self.primary.memory_limit_bytes;
        [&mut self.primary, &mut self.standby].into_iter().for_each(World::review_limit);
        self.primary.run_to(self.now_ns).map_err(|error| format!("primary: {error}"))?;
        self.standby.run_to(self.now_ns).map_err(|error| format!("standby: {error}"))?;
        self.check_demoted_data()?;
        self.check_standby_data()
    }

    /// Until the promotion, the switch can be cancelled, so the old primary must keep its data.
    fn check_demoted_data(&self) -> Result<(), String> {
        let Some((_, primary)) = status(&self.primary).filter(|_| !self.is_promotion_ordered)
        else {
            return Ok(());
        };
        let since = primary.role.standby().map_or(u64::MAX, |it| it.since);
        match primary.shards.iter().find(|(_, it)| it.epoch >= since && it.is_loading()) {
            Some(shard) => Err(format!("a demoted primary has given up its data: {shard:?}")),
            None => Ok(()),
        }
    }

    /// A shard of the standby has what the primary had at its position.
    fn check_standby_data(&mut self) -> Result<(), String> {
        let machine = self.rng.below(self.standby.machines.len() as u64) as usize;
        let Some(stats) = self.standby.inspect(machine, 0).map(|it| it.standby_stats()) else {
            return Ok(());
        };
        if stats.mismatches > 0 {
            return Err("the standby reports that it differs from its source".into());
        }
        // The other shards of a follower may be ahead of its role.
        let Some(role) = stats.status.role.standby().filter(|it| !it.is_promoting()) else {
            return Ok(());
        };
        let Some(core) = self.standby.inspect(machine, 0) else { return Ok(()) };
        let follows = core
            .standby_progress(0)
            .filter(|it| it.stage == Stage::Follow && it.epoch >= role.since);
        // A parent that awaits its split has its last data, and the position of its children.
        let split = self.primary.machines.iter().find_map(|it| it.metadata.split_history().last);
        // A standby that has split without its primary has other keys in shard 0.
        let primary_shards =
            split.as_ref().map_or(0, |it| it.point.shards).max(self.primary.plan.shards.into());
        let source_index = |index| match split.filter(|it| core.shard_count() < it.point.shards) {
            Some(split) if index == split.point.index => split.point.parents[0].0,
            _ => index,
        };
        let digests = match core.shard_count() < self.primary.plan.shards.into() {
            true => &self.primary.digests_before_split,
            false => &self.primary.digests,
        };
        if let Some((progress, (_, data))) = follows.zip(core.memory(0))
            && core.shard_count() <= primary_shards
            && let Some(expected) = digests.get(&(0, source_index(progress.index)))
            && *expected != super::archives::digest_of(data)
        {
            return Err(format!("the standby differs from the primary at {progress:?}"));
        }
        Ok(())
    }
}

impl World {
    /// Call after each turn of core 0. With spread leaders, any node may be given a shard that has
    /// just taken a client's write, so no node may still follow the source by then.
    pub(super) fn check_role(&mut self, machine: usize) -> Result<(), String> {
        let Some(core) = self.inspect(machine, 0) else { return Ok(()) };
        let (writing, following) = (core.writing_role(), core.following_role());
        self.newest_writing_role = self.newest_writing_role.max(writing.unwrap_or(0));
        match following.is_some_and(|revision| revision < self.newest_writing_role) {
            true => Err(format!("node {} of a new primary still follows its source", machine + 1)),
            false => Ok(()),
        }
    }

    /// Whether some node has the role of a standby, as a primary gets it during a switch.
    pub(super) fn is_standby(&self) -> bool {
        let mut nodes = (0..self.machines.len()).filter_map(|machine| self.inspect(machine, 0));
        nodes.any(|it| it.standby_stats().status.role.standby().is_some())
    }
}

/// The first shard's leader, and the merged status of all leaders. Any of them may be deposed.
fn status(world: &World) -> Option<(usize, Status)> {
    let leader =
        |shard| world.leaders.range((shard, 0)..(shard + 1, 0)).next_back().map(|it| *it.1);
    let status_of = |shard| Some(world.inspect(leader(shard)?, 0)?.standby_stats().status);
    let first = status_of(0).filter(|_| {
        leader(0).and_then(|at| world.inspect(at, 0)).is_some_and(|it| it.may_edit_system())
    })?;
    Some((leader(0)?, world.shards().skip(1).filter_map(status_of).fold(first, Status::merge)))
}

fn newest_digest(world: &World, shard: u16) -> Option<Digest> {
    world.digests.range((shard, 0)..(shard + 1, 0)).next_back().map(|(_, digest)| *digest)
}

#[cfg(test)]
mod tests;
