//! Drops TEMPORARY search indexes that are idle, with their documents (ADR 87).
//!
//! Core 0 of a single leader has the timers. When one is due it borrows all shards, and logs its
//! deletions as one transaction. The timers start again with each leadership.

use engine::keyspace::Space;
use engine::search::IdleTimers;

use super::Core;
use crate::context::COORDINATOR;
use crate::mesh::lead::LeaderEpoch;
use crate::mesh::message::Gather;

/// The period of checks while a temporary index exists, and of steps while one is due.
const POLL_NS: u64 = 100_000_000;
const STEP_NS: u64 = 10_000_000;

#[derive(Default)]
pub(crate) struct IdleIndexes {
    pub due_ns: u64,
    /// The id of the gathering in progress.
    pub trip: Option<u64>,
    timers: IdleTimers,
    /// The leadership in which the timers began. `None` while this node may not drop indexes.
    epoch: Option<LeaderEpoch>,
}

#[cold]
pub(super) fn drive(core: &mut Core) {
    if !core.context.is_coordinator() {
        core.searches.idle.due_ns = u64::MAX;
        return;
    }
    update_timers(core);
    let (now, idle) = (core.context.now, &mut core.searches.idle);
    let due_ms = idle.timers.due_ms();
    let is_due = due_ms.is_some_and(|at_ms| at_ms <= now.unix_ms);
    let epoch = idle.epoch.filter(|_| is_due && idle.trip.is_none());
    let period_ns = if is_due && idle.epoch.is_some() { STEP_NS } else { POLL_NS };
    idle.due_ns = due_ms.map_or(u64::MAX, |_| now.mono_ns + period_ns);
    if let Some(epoch) = epoch.filter(|_| core.may_expire() && !core.jobs.has_occupations()) {
        core.gatherings.last_id += 1;
        let id = *core.searches.idle.trip.insert(core.gatherings.last_id);
        core.start_trip(Gather::new(COORDINATOR, id, core.store.all_shards().to_vec(), epoch));
    }
}

#[cold]
pub(crate) fn on_shards_gathered(core: &mut Core, gather: Gather) {
    update_timers(core);
    let may_drop = core.is_trip_valid(&gather)
        && core.may_expire()
        && core.searches.idle.epoch.is_some()
        // The timers know only committed definitions.
        && gather.collected[0].system.records().revision() == core.context.system.released.revision();
    if !may_drop {
        return gather.collected.into_iter().for_each(|shard| core.return_shard(shard));
    }
    let all_shards = core.store.all_shards();
    core.attach_shards(gather.collected);
    core.begin_operation(&all_shards);
    let Core { context, store, searches, .. } = core;
    let mut space = Space::new(&mut store.shards, &context.settings, 0, context.now.unix_ms);
    if let Some(name) = searches.idle.timers.expire(&mut space) {
        tracing::debug!(index = %name.escape_ascii(), "dropped an idle temporary index");
    }
    store.link_entries(&all_shards);
    store.touch_changed(context, &all_shards);
    core.end_operation(&all_shards);
    core.finish_trip(gather.id, &all_shards);
}

fn update_timers(Core { context, replication, searches, .. }: &mut Core) {
    let (leadership, idle) = (&replication.leadership, &mut searches.idle);
    let is_leader = !leadership.has_lost_leadership() && !leadership.routes_by_slot();
    let epoch = (is_leader && !context.pause.is_read_only()).then(|| leadership.epoch());
    if std::mem::replace(&mut idle.epoch, epoch) != epoch {
        idle.timers = IdleTimers::default();
    }
    idle.timers.follow(&context.settings.catalog, context.now.unix_ms);
}
