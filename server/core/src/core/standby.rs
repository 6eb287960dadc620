//! Applies a standby's batches to the shards that this core leads (ADR 84).
//!
//! Invariant: a batch applies only to the position that it was made for, and only while the role
//! allows it. Otherwise it is dropped, and the next step starts from the reported positions.

use std::collections::VecDeque;

use archive::limits::{BATCH_BYTES, HURRIED_STEPS_MAX};
use archive::standby::Batch;
use archive::standby::follower::ShardState;
use archive::standby::progress::Progress;
use base::machine::large::{LargeBatch, LargeWork};
use base::placement::add_shard;
use engine::keyspace::{Shard, Shards};
use replication::buggify::{self, Point};

use super::{Core, role};
use crate::context::COORDINATOR;
use crate::mesh::message::Message;
use crate::mesh::standby::{Report, StandbyNews};
use crate::standby::pause_ns;

/// How often a round looks at shards that wait for a commit, a lease or their return.
const RETRY_NS: u64 = 2_000_000;

#[cold]
pub(super) fn drive(core: &mut Core) {
    core.standby.due_ns = u64::MAX;
    if core.context.lifecycle.is_draining() {
        return;
    }
    let is_read_only = core.context.pause.is_read_only();
    if !std::mem::replace(&mut core.standby.was_read_only, is_read_only) && is_read_only {
        core.unblock_all();
    }
    if core.context.is_coordinator() {
        coordinate(core);
    }
    if core.standby.report.is_none() {
        return;
    }
    let mut queues = std::mem::take(&mut core.standby.queues);
    let mut budget = buggify::limit(Point::TurnShort, BATCH_BYTES, 1);
    queues.retain_mut(|(shard, batches)| !advance(core, *shard, batches, &mut budget));
    if !queues.is_empty() {
        let due_ns = if budget == 0 { 0 } else { core.context.now.mono_ns + RETRY_NS };
        (core.standby.queues, core.standby.due_ns) = (queues, due_ns);
    } else if let Some(report) = core.standby.report.take() {
        tell(core, COORDINATOR, StandbyNews::Report(report));
    }
}

fn coordinate(core: &mut Core) {
    let now_ns = core.context.now.mono_ns;
    if role::maintain(core) {
        core.standby.due_ns = now_ns + pause_ns(&core.context) / 10;
    }
    let Core { context, standby, checkpoints, .. } = core;
    match context.system.role.standby() {
        _ if standby.is_busy() => {}
        None => standby.end(),
        Some(_) if now_ns < standby.next_round_ns => {
            standby.due_ns = standby.due_ns.min(standby.next_round_ns);
        }
        Some(_) => {
            if standby.is_handing_over() && standby.hurried_steps < HURRIED_STEPS_MAX {
                standby.hurried_steps += 1;
                checkpoints.archiving.force_cut();
                checkpoints.archiving.hurry();
                checkpoints.archiving.due_ns = 0;
            }
            for (to, batches) in (0..).zip(standby.begin_round(context)) {
                tell(core, to, StandbyNews::Batches(batches));
            }
        }
    }
}

#[cold]
pub(super) fn on_news(core: &mut Core, news: StandbyNews) {
    let Core { context, standby, .. } = core;
    match news {
        StandbyNews::Batches(batches) => {
            standby.queues = context.own_shards().map(|shard| (shard, VecDeque::new())).collect();
            for batch in batches {
                let at = standby.queues.partition_point(|(shard, _)| *shard < batch.shard);
                standby.queues[at].1.push_back(batch);
            }
            (standby.report, standby.due_ns) = (Some(Report::default()), 0);
        }
        StandbyNews::Report(report) => standby.on_report(context, report),
        StandbyNews::Sealed(is_sealed) => {
            (standby.is_sealed, standby.due_ns) = (is_sealed, 0);
            role::refresh(core);
        }
    }
}

/// Returns whether the shard has reported.
fn advance(core: &mut Core, shard: u16, batches: &mut VecDeque<Batch>, budget: &mut usize) -> bool {
    loop {
        let is_pressed = core.is_core_pressed();
        let Core { context, store, replication, standby, .. } = core;
        let report = standby.report.get_or_insert_default();
        if replication.leadership.has_left_lead()
            || replication.replicas.is_grouped() && !replication.replicas.executes(shard)
        {
            let held = store.shards.get(shard.into()).filter(|_| !store.shards.is_unused(shard));
            report.followed.extend(held.map(state_of));
            return true;
        }
        let Some(held) = store.shards.get(shard.into()) else {
            add_shard(&mut store.away.recalled, shard);
            return false;
        };
        let (state, role) = (state_of(held), context.system.role.standby());
        if !replication.decides(context)
            || !replication.serves(shard)
            || !replication.holds_lease(context, shard)
            || !replication.has_current_users(context)
        {
            return false;
        }
        let fits = |batch: &Batch| {
            let Progress { epoch, reach, .. } = batch.progress;
            batch.follows == state.progress.stamp
                && role.is_some_and(|it| {
                    epoch >= it.since && it.until_cut.is_none_or(|cut| reach <= cut)
                })
        };
        if !batches.front().is_some_and(fits) {
            batches.clear();
            let is_committed = held.effects.is_empty() && held.released() + 1 == held.open_index();
            if is_committed && shard == 0 {
                standby.system = held.system.records().clone();
            }
            report.led.extend(is_committed.then_some(state));
            return is_committed;
        }
        let lacks_log = replication.membership.lack_of_log(store).is_some();
        if *budget == 0 || is_pressed || lacks_log || store.is_reserved(shard) {
            return false;
        }
        if let Some(batch) = batches.pop_front() {
            *budget = budget.saturating_sub(batch.payload.len());
            apply(core, batch);
        }
    }
}

fn state_of(held: &Shard) -> ShardState {
    let progress = held.upstream.as_deref().and_then(Progress::decode).unwrap_or_default();
    ShardState { shard: held.id(), progress, has_keys: held.key_count() > 0 }
}

fn apply(core: &mut Core, batch: Batch) {
    let shard = batch.shard;
    let is_large = core.context.is_large_entry(&batch.payload);
    if is_large || batch.payload.len() > 2 * BATCH_BYTES {
        core.close_entry(shard);
    }
    if is_large {
        let mut shards = Shards::new(core.store.shards.count(), core.store.shards.hasher());
        core.send_away(shard).into_iter().for_each(|taken| shards.put(taken));
        let settings = core.context.settings.clone();
        let work = LargeBatch { batch, shards, settings, result: Ok(()) };
        core.standby.on_threads += 1;
        return core.context.run_beside(LargeWork::Batch(Box::new(work)));
    }
    let result = batch.apply(&mut core.store.shards, &core.context.settings);
    note_result(core, shard, result);
    core.store.touch(shard);
    core.end_operation(&[shard]);
}

pub(crate) fn on_applied(
    core: &mut Core,
    LargeBatch { batch, mut shards, result, .. }: LargeBatch,
) {
    (core.standby.on_threads, core.standby.due_ns) = (core.standby.on_threads - 1, 0);
    note_result(core, batch.shard, result);
    core.return_unused(shards.take(batch.shard.into()).expect("the thread keeps its shard"));
}

fn note_result(core: &mut Core, shard: u16, result: archive::Result<()>) {
    if let Err(cause) = result {
        tracing::error!(shard, cause, "standby shard differs from its source; loading it again");
        core.standby.report.iter_mut().for_each(|report| report.mismatches += 1);
    }
}

pub(super) fn tell(core: &mut Core, to: u16, news: StandbyNews) {
    match to == core.context.id {
        true => on_news(core, news),
        false => core.context.outbox.send(to, Message::Standby(Box::new(news))),
    }
}
