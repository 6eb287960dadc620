//! Applies a standby's batches to the shards that this core leads (ADR 84).
//!
//! Invariant: a batch applies only to the position that it was made for, and only while the role
//! allows it. Otherwise it is dropped, and the next step starts from the reported positions.
//!
//! A standby is a read-only database that replays another one's archive. In each cycle, core 0
//! sends batches of archived changes to all cores, which apply them and report their shards'
//! positions.

use std::collections::VecDeque;

use archive::limits::{BATCH_BYTES, HURRIED_STEPS_MAX};
use archive::standby::Batch;
use archive::standby::follower::ShardState;
use archive::standby::progress::Progress;
use base::machine::large::{LargeBatch, LargeWork};
use engine::keyspace::Shard;
use replication::buggify::{self, Point};

use super::role;
use crate::context::COORDINATOR;
use crate::core::Core;
use crate::mesh::message::Message;
use crate::mesh::standby::{Report, StandbyMessage};
use crate::standby::step_interval_ns;
use crate::store::custody::Loan;

/// Retry interval for shards that await a commit or a lease, or are lent to another core.
const RETRY_NS: u64 = 2_000_000;

#[cold]
pub(crate) fn drive(core: &mut Core) {
    core.standby.due_ns = u64::MAX;
    if core.context.lifecycle.is_draining() {
        return;
    }
    let is_read_only = core.context.pause.is_read_only();
    if !std::mem::replace(&mut core.standby.was_read_only, is_read_only) && is_read_only {
        core.unblock_all();
    }
    if core.context.is_coordinator() {
        schedule_cycle(core);
    }
    if core.standby.report.is_none() {
        return;
    }
    let mut queues = std::mem::take(&mut core.standby.queues);
    let mut budget = buggify::limit(Point::TurnShort, BATCH_BYTES, 1);
    queues.retain_mut(|(shard, batches)| !advance_shard(core, *shard, batches, &mut budget));
    if !queues.is_empty() {
        let due_ns = if budget == 0 { 0 } else { core.context.now.mono_ns + RETRY_NS };
        core.standby.queues = queues;
        core.standby.due_ns = due_ns;
    } else if let Some(report) = core.standby.report.take() {
        send_to_core(core, COORDINATOR, StandbyMessage::Report(report));
    }
}

#[cold]
pub(crate) fn on_step_done(core: &mut Core, mut step: Box<base::directory::orders::StandbyStep>) {
    let is_current = step.input.shard_count == core.context.shard_count();
    if let Some(count) =
        step.follower.wanted_shards.filter(|_| is_current && step.output.batches.is_empty())
    {
        let explain = |why| {
            format!(
                "the source has split into {count} shards, and the standby cannot: {why}. If one \
                 of its nodes is lost, run quoring-ctl remove-node"
            )
        };
        step.output.error = split_like_source(core, count).err().map(explain);
    }
    core.standby.on_step_done(&core.context, step);
}

/// Asks for a split, unless one is under way. Also fails with the reason why the last one did.
fn split_like_source(core: &mut Core, count: u16) -> Result<(), String> {
    let replication = &core.replication;
    if !replication.serves(0) || replication.split.wake_ns.is_some() {
        return Ok(());
    }
    let failure = replication.membership.split_failure().map(String::from);
    core.order_members(crate::mesh::members::MembershipChange::Split(count))?;
    failure.map_or(Ok(()), Err)
}

fn schedule_cycle(core: &mut Core) {
    let now_ns = core.context.now.mono_ns;
    if role::update_role_record(core) {
        let do_writes_wait = core.context.system.role.awaits_nodes();
        core.standby.due_ns =
            now_ns + if do_writes_wait { RETRY_NS } else { step_interval_ns(&core.context) / 10 };
    }
    let Core { context, standby, checkpoints, replication, .. } = core;
    match context.system.role.standby() {
        _ if standby.is_busy() || replication.reassignment.is_directing => {}
        None => standby.stop_following(),
        Some(_) if now_ns < standby.next_cycle_ns => {
            standby.due_ns = standby.due_ns.min(standby.next_cycle_ns);
        }
        Some(_) => {
            if standby.is_handing_over() && standby.forced_cuts < HURRIED_STEPS_MAX {
                standby.forced_cuts += 1;
                checkpoints.archiving.force_cut();
                checkpoints.archiving.expedite();
                checkpoints.archiving.due_ns = 0;
            }
            for (to, batches) in (0..).zip(standby.begin_cycle(context)) {
                send_to_core(core, to, StandbyMessage::Batches(batches));
            }
        }
    }
}

#[cold]
pub(crate) fn on_message(core: &mut Core, message: StandbyMessage) {
    let Core { context, standby, .. } = core;
    match message {
        StandbyMessage::Batches(batches) => {
            standby.queues = context.local_shards().map(|shard| (shard, VecDeque::new())).collect();
            for batch in batches {
                let position = standby.queues.partition_point(|(shard, _)| *shard < batch.shard);
                standby.queues[position].1.push_back(batch);
            }
            standby.report = Some(Report::default());
            standby.due_ns = 0;
        }
        StandbyMessage::Report(report) => standby.on_report(context, report),
        StandbyMessage::Sealed(is_sealed) => {
            standby.is_sealed = is_sealed;
            standby.due_ns = 0;
            role::refresh(core);
        }
    }
}

/// Applies a shard's batches within `budget`. Returns whether its position was added to the report.
fn advance_shard(
    core: &mut Core,
    shard: u16,
    batches: &mut VecDeque<Batch>,
    budget: &mut usize,
) -> bool {
    loop {
        let has_backpressure = core.has_core_backpressure();
        let Core { context, store, replication, standby, .. } = core;
        let report = standby.report.get_or_insert_default();
        if replication.leadership.has_lost_leadership()
            || replication.replicas.is_grouped() && !replication.replicas.is_executing(shard)
        {
            let shard_data =
                store.shards.get(shard.into()).filter(|_| !store.shards.is_unused(shard));
            report.follower_shards.extend(shard_data.map(state_of));
            return true;
        }
        let Some(shard_data) = store.shards.get(shard.into()) else {
            store.custody.recall(shard);
            return false;
        };
        let (state, role) = (state_of(shard_data), context.system.role.standby());
        if !replication.may_expire_and_evict(context)
            || !replication.serves(shard)
            || !replication.holds_lease(context, shard)
            || !replication.has_current_role(context)
        {
            return false;
        }
        let is_applicable = |batch: &Batch| {
            let Progress { epoch, reach, .. } = batch.progress;
            batch.previous_stamp == state.progress.stamp
                && role.is_some_and(|it| {
                    epoch >= it.since && it.until_cut.is_none_or(|cut| reach <= cut)
                })
        };
        if !batches.front().is_some_and(is_applicable) {
            batches.clear();
            let is_committed = shard_data.effects.is_empty()
                && shard_data.released() + 1 == shard_data.open_index();
            if is_committed && shard == 0 {
                standby.system_records = shard_data.system.records().clone();
            }
            report.leader_shards.extend(is_committed.then_some(state));
            return is_committed;
        }
        let is_log_full = replication.membership.log_shortage(store).is_some();
        let is_held = store.is_reserved(shard) || replication.handover.holds_writes_for_final_cut();
        if *budget == 0 || has_backpressure || is_log_full || is_held {
            return false;
        }
        if let Some(batch) = batches.pop_front() {
            *budget = budget.saturating_sub(batch.payload.len());
            apply_batch(core, batch);
        }
    }
}

fn state_of(shard_data: &Shard) -> ShardState {
    let progress = shard_data.upstream.as_deref().and_then(Progress::decode).unwrap_or_default();
    ShardState {
        shard: shard_data.id(),
        progress,
        has_keys: shard_data.key_count() > 0,
        cluster_version: shard_data.cluster_version,
    }
}

fn apply_batch(core: &mut Core, batch: Batch) {
    let shard = batch.shard;
    let edits_cold_value = |it: &Shard| {
        it.may_have_cold_values()
            && it.residency_for(&batch.payload) >= engine::tier::Residency::Cold
    };
    let rewrites_much = |it: &Shard| {
        core.context.is_large_work(engine::replay::apply::implied_elements(it, &batch.payload))
    };
    let is_large = core.context.is_large_entry(&batch.payload)
        || core
            .store
            .shards
            .get(shard.into())
            .is_some_and(|it| edits_cold_value(it) || rewrites_much(it));
    if is_large || batch.payload.len() > 2 * BATCH_BYTES {
        core.close_entry(shard);
    }
    if is_large {
        let shards = core.lend(shard).into_worker(&core.store);
        let settings = core.context.worker_settings();
        let work = LargeBatch { batch, shards, settings, result: Ok(()) };
        core.standby.batches_on_workers += 1;
        return core.context.run_on_worker(LargeWork::Batch(Box::new(work)));
    }
    let result = batch.apply(&mut core.store.shards, &core.context.settings);
    record_result(core, shard, result);
    core.store.mark_touched(shard);
    core.end_operation(&[shard]);
}

pub(crate) fn on_large_batch_applied(
    core: &mut Core,
    LargeBatch { batch, mut shards, result, .. }: LargeBatch,
) {
    core.standby.batches_on_workers -= 1;
    core.standby.due_ns = 0;
    record_result(core, batch.shard, result);
    core.return_loan(Loan::from_worker(&mut shards));
}

fn record_result(core: &mut Core, shard: u16, result: archive::Result<()>) {
    if let Err(cause) = result.map_err(String::from) {
        tracing::error!(shard, cause, "standby shard differs from its source; loading it again");
        core.standby.report.iter_mut().for_each(|report| report.mismatches += 1);
    }
}

pub(super) fn send_to_core(core: &mut Core, to: u16, message: StandbyMessage) {
    core.deliver(to, Message::Standby(Box::new(message)));
}
