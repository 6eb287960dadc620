//! Drops TEMPORARY search indexes that are idle, with their documents (ADR 87).
//!
//! Core 0 of a single leader has the timers. When one is due it borrows all shards, and logs its
//! deletions as one transaction. The timers start again with each leadership.

use engine::keyspace::Space;
use engine::search::IdleTimers;

use crate::core::Core;
use crate::mesh::routing::trip::Gather;
use crate::routes::trip::state::Purpose;
use crate::store::custody::Loan;

/// The period of checks while a temporary index exists, and of steps while one is due.
const POLL_NS: u64 = 100_000_000;
const STEP_NS: u64 = 10_000_000;

#[cold]
pub(crate) fn drive(core: &mut Core) {
    if !core.context.is_coordinator() {
        core.searches.idle.due_ns = u64::MAX;
        return;
    }
    update_timers(core);
    let (now, idle) = (core.context.now, &mut core.searches.idle);
    let due_ms = idle.timers.due_ms();
    let is_due = idle.epoch.is_some() && due_ms.is_some_and(|at_ms| at_ms <= now.unix_ms);
    idle.due_ns = due_ms.map_or(u64::MAX, |_| now.mono_ns + if is_due { STEP_NS } else { POLL_NS });
    let is_borrowing = core.trips.has_request(|it| matches!(it, Purpose::IdleIndexes));
    if is_due && !is_borrowing && core.may_expire() && !core.jobs.has_occupations() {
        core.borrow(Purpose::IdleIndexes, &core.store.all_shards(), Loan::default());
    }
}

#[cold]
pub(crate) fn on_shards(core: &mut Core, loan: Loan, gather: &Gather) {
    update_timers(core);
    // The timers know only committed definitions.
    let revision = loan.iter().next().map(|first| first.system.records().revision());
    let may_drop = !gather.is_turned_back
        && core.may_expire()
        && core.searches.idle.epoch.is_some()
        && revision == Some(core.context.system.released.revision());
    if !may_drop {
        return core.return_loan(loan);
    }
    core.run_trip(loan, |core, held| {
        core.begin_operation(held);
        let Core { context, store, searches, .. } = core;
        let mut space = Space::new(&mut store.shards, &context.settings, 0, context.now.unix_ms);
        if let Some(name) = searches.idle.timers.expire(&mut space) {
            tracing::debug!(index = %name.escape_ascii(), "dropped an idle temporary index");
        }
        store.link_entries(held);
        store.touch_changed(context, held);
        core.end_operation(held);
    });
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
