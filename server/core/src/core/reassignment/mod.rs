//! Changes the number of active cores while the node serves (ADR 125).
//!
//! All cores run and have a log, but only the active ones own shards. The coordinator leads all
//! cores through the stages of a change (`director`), whenever the load asks for one (`demand`).
//! This file has each core's part, and `switch` moves the shards.
//!
//! Invariant: when shards move, no operation is in progress and no message about a shard is in the
//! mesh. The exceptions concern clients that have left, and those messages follow their shards.

mod demand;
mod director;
pub(super) mod state;
mod switch;

use base::limits::{
    CORE_LARGE_VALUE_NS, CORE_LOAD_PERCENT_MIN, CORE_SATURATED_PERCENT, CORE_SATURATED_TURN_NS,
};
use base::machine::io::{Input, Load, Machine};
use base::placement::ActiveCores;
use demand::Demand;
use replication::link::frame::Received;

use super::Core;
use crate::completion::LogDone;
use crate::context::COORDINATOR;
use crate::mesh::message::Message;
use crate::mesh::reassignment::{ReassignmentMessage, Stage};
use crate::metrics::counters::Counter;
use crate::replica::lead::barrier::Reason;
use crate::routes::client_move;
use crate::routes::trip::state::Purpose;

impl Core {
    /// At core 0: tries to change the number of active cores, whatever the load. For simulations.
    pub fn order_active_cores(&mut self, count: usize) {
        request(self, count);
    }
}

/// Passes a sample of this core's load to the coordinator.
#[cold]
pub(super) fn on_load(core: &mut Core, load: Load) {
    let Core { context, reassignment: state, .. } = core;
    let (percent, turns) = (load.working_percent, context.counters.get(Counter::Turns));
    let (since_ns, turns_before) =
        std::mem::replace(&mut state.sampled, (context.now.mono_ns, turns));
    let work_ns = context.now.mono_ns.saturating_sub(since_ns) / 100 * u64::from(percent);
    let is_at_limit = percent >= CORE_SATURATED_PERCENT
        && work_ns >= turns.saturating_sub(turns_before) * CORE_SATURATED_TURN_NS;
    let is_saturated = std::mem::replace(&mut state.was_saturated, is_at_limit) && is_at_limit;
    let is_of_interest = context.is_coordinator() || percent >= CORE_LOAD_PERCENT_MIN;
    let has_large_value = std::mem::take(&mut state.has_large_value);
    if !context.config.follows_load() {
        return;
    }
    if context.is_active_core() && is_of_interest {
        let load = ReassignmentMessage::Load { from: context.id, load, is_saturated };
        core.deliver(COORDINATOR, load.into());
    }
    if has_large_value {
        core.deliver(COORDINATOR, ReassignmentMessage::LargeValue.into());
    }
}

/// Whether the node has work that more cores would speed up, although it saturates none: queries
/// run on all owners at once, each core has its own reads of cold values in flight, and a large
/// value holds up only the log of its own core.
fn needs_all_cores(Core { context, cold, reassignment: state, .. }: &Core) -> bool {
    context.settings.catalog.schemas().len() > 0
        || cold.wake_ns.is_some()
        || context.now.mono_ns < state.large_values_until_ns
}

/// At the coordinator: begins a change, unless one is under way.
fn request(core: &mut Core, count: usize) {
    // The messages that end the previous change must be handled first.
    if !core.replication.reassignment.is_directing && core.replication.split.wake_ns.is_none() {
        core.reassignment.director.begin(&mut core.context, count);
        core.replication.reassignment.is_directing = core.reassignment.director.is_active();
    }
}

#[cold]
pub(super) fn on_message(core: &mut Core, message: ReassignmentMessage) {
    let Core { context, reassignment: state, .. } = core;
    match message {
        ReassignmentMessage::Load { from, load, is_saturated } => {
            state.director.demand.record(from, load);
            let (count, total) = (context.active_cores().count(), context.config.cores);
            match state.director.demand.may_grow(context.now.mono_ns) {
                true if needs_all_cores(core) => request(core, total),
                true if is_saturated => request(core, Demand::grown(count, total)),
                _ => {}
            }
        }
        ReassignmentMessage::LargeValue => {
            state.large_values_until_ns = context.now.mono_ns + CORE_LARGE_VALUE_NS;
            if state.director.demand.may_grow(context.now.mono_ns) {
                let total = context.config.cores;
                request(core, total);
            }
        }
        ReassignmentMessage::Wanted(count) => request(core, count),
        ReassignmentMessage::Poll { number, stage, target } => {
            (state.poll, state.due_ns) = (Some(number), Some(0));
            if core.replication.reassignment.order.replace((stage, target)) != Some((stage, target))
            {
                enter(core, stage, target);
            }
        }
        ReassignmentMessage::Reached { number, was_busy } => {
            state.director.on_reached(context, number, was_busy)
        }
        ReassignmentMessage::Refused { number, reason } => {
            state.director.on_refused(context, number, reason)
        }
        ReassignmentMessage::Shards(transfers) => {
            state.awaited_shards -= transfers.len();
            switch::on_shards(core, transfers);
            complete_switch(core);
        }
        ReassignmentMessage::Resume => resume(core),
    }
}

fn enter(core: &mut Core, stage: Stage, target: ActiveCores) {
    let Core { context, replication, reassignment: state, .. } = core;
    state.was_busy = true;
    match stage {
        Stage::Prepared => {
            state.earlier_count = context.active_cores().count();
            state.earlier_jobs = core.jobs.jobs.iter().filter_map(|job| job.trip()).collect();
        }
        Stage::Drained => replication.handover.barrier.hold(Reason::Reassignment),
        // The core freezes at the end of a turn in which it is idle.
        Stage::Frozen => {}
        Stage::Switched => {
            core.reassignment.awaited_shards = switch::begin(core, target);
            complete_switch(core);
        }
    }
}

fn complete_switch(core: &mut Core) {
    if !core.reassignment.awaits_shards() {
        switch::complete(core);
        while let Some(message) = core.reassignment.held_messages.pop_front() {
            core.on_message(message);
        }
    }
}

fn resume(core: &mut Core) {
    let Core { context, store, checkpoints, replication, reassignment: state, .. } = core;
    let moving = std::mem::take(&mut replication.reassignment);
    state.poll = None;
    let may_shrink = context.is_coordinator()
        && context.config.follows_load()
        && context.active_cores().count() > context.config.cores_at_start();
    state.due_ns = may_shrink.then(|| state.director.demand.period_end_ns());
    for (from, shard, payload) in moving.held_messages.iter() {
        let message = Received { shard, payload, block: None };
        replication.route_group_message(context, store, checkpoints, from, message);
    }
    if context.is_coordinator() {
        (checkpoints.archiving.due_ns, core.standby.due_ns) = (0, 0);
        core.read_points.exchange.ask_again_at_once();
    }
    if matches!(moving.order, Some((Stage::Switched, _))) {
        let has_grown = context.active_cores().count() > state.earlier_count;
        checkpoints.check_space(context, store);
        core.memory.next_pressure_check_ns = 0;
        crate::routes::cold::reads::install_finished(core);
        crate::routes::cold::on_settings(core);
        core.renew_node_waits();
        core.release_barrier(Reason::Reassignment);
        client_move::on_cores_changed(core, has_grown);
    } else {
        core.release_barrier(Reason::Reassignment);
    }
    core.context.local_shards().for_each(|it| core.waiting.wake_keys(&core.store.shards, &[it]));
    for input in std::mem::take(&mut core.reassignment.held_inputs) {
        core.on_input(input);
    }
}

/// Keeps the inputs that a frozen core must not act on yet. Returns any other.
#[cold]
pub(super) fn filter_input<'a>(
    core: &mut Core,
    input: Input<'a, Message, LogDone>,
) -> Option<Input<'a, Message, LogDone>> {
    match input {
        Input::Mesh { message, .. } => on_message_while_frozen(core, message),
        Input::Log(LogDone::Written { .. } | LogDone::SegmentReady { .. }) => return Some(input),
        Input::Log(done) => core.reassignment.held_inputs.push(Input::Log(done)),
        Input::Shutdown => core.reassignment.held_inputs.push(Input::Shutdown),
        _ => return Some(input),
    }
    core.run_ready();
    None
}

fn on_message_while_frozen(core: &mut Core, message: Message) {
    let state = &mut core.reassignment;
    match message {
        Message::Parcel(all) => all.into_iter().for_each(|it| on_message_while_frozen(core, it)),
        Message::Reassignment(message) => on_message(core, *message),
        message if state.awaits_shards() => state.held_messages.push_back(message),
        message => {
            state.was_busy = true;
            core.on_message(message);
        }
    }
}

/// When a frozen core needs its next turn.
#[cold]
pub(super) fn frozen_wake_ns(core: &Core) -> Option<u64> {
    let log_ns = core.store.scheduler.wake_ns(core.context.now.mono_ns);
    log_ns.into_iter().chain(core.reassignment.wake_ns()).filter(|at_ns| *at_ns < u64::MAX).min()
}

/// Runs in every turn of a change, and at the coordinator when a period of observation ends.
#[cold]
pub(super) fn drive(core: &mut Core) {
    core.reassignment.director.give_up_if_overdue(&mut core.context);
    match core.replication.reassignment.order {
        Some((stage, target)) => {
            core.replication.reassignment.is_frozen |= stage == Stage::Frozen && is_idle(core);
            if core.replication.reassignment.is_frozen {
                core.store.scheduler.request_flush();
                core.store.push_log_operations(&mut core.context);
            }
            answer_poll(core, stage, target);
        }
        None => review(core),
    }
    core.context.flush_outbox();
}

/// Reduces the active cores if the last period has not needed them.
fn review(core: &mut Core) {
    let Core { context, reassignment: state, .. } = core;
    let demand = &mut state.director.demand;
    let needed = demand.end_period(context.now.mono_ns, context.config.cores_at_start());
    state.due_ns = Some(demand.period_end_ns());
    if let Some(needed) = needed.filter(|needed| *needed < context.active_cores().count())
        && !needs_all_cores(core)
    {
        request(core, needed);
    }
}

fn answer_poll(core: &mut Core, stage: Stage, target: ActiveCores) {
    let obstacle = if stage < Stage::Switched { find_obstacle(core, target) } else { None };
    if obstacle.is_none() && !has_reached(core, stage, target) {
        return core.reassignment.was_busy = true;
    }
    let Some(number) = core.reassignment.poll.take() else { return };
    let was_busy = std::mem::take(&mut core.reassignment.was_busy);
    let answer = match obstacle {
        Some(reason) => ReassignmentMessage::Refused { number, reason },
        None => ReassignmentMessage::Reached { number, was_busy },
    };
    core.context.outbox.send(COORDINATOR, answer.into());
}

/// Names lasting work that shards cannot move during.
fn find_obstacle(core: &Core, target: ActiveCores) -> Option<&'static str> {
    let Core { context, store, checkpoints, replication, .. } = core;
    Some(match () {
        () if context.lifecycle.is_draining() => "the shutdown",
        () if store.log.as_ref().is_some_and(|log| log.lack().is_some()) => "a full disk",
        () if core.deposition.is_some() => "a change of leader",
        // A frozen core would never finish that work.
        () if replication.reassignment.is_frozen && !is_idle(core) => "late work",
        () => {
            let of_files = checkpoints.reassignment_obstacle(context, target);
            return of_files.or_else(|| replication.reassignment_obstacle(context, target));
        }
    })
}

fn has_reached(core: &mut Core, stage: Stage, target: ActiveCores) -> bool {
    let Core { context, store, checkpoints, reassignment: state, .. } = core;
    match stage {
        Stage::Prepared => {
            let mut trips = core.jobs.jobs.iter().filter_map(|job| job.trip());
            let is_archiving = checkpoints.archiving.poll.is_some()
                || checkpoints.archiving.cutting.attempt.is_some()
                || core.trips.has_request(|purpose| matches!(purpose, Purpose::Cut));
            checkpoints.release_leaving_shards(context, target)
                && !trips.any(|trip| state.earlier_jobs.contains(&trip))
                && !is_archiving
                && !core.standby.has_cycle()
                && core.fan_outs.pending.is_empty()
        }
        Stage::Drained => is_idle(core),
        Stage::Frozen => {
            core.replication.reassignment.is_frozen
                && store.log.as_ref().is_none_or(|log| log.written() == log.appended())
        }
        Stage::Switched => !state.awaits_shards(),
    }
}

fn is_idle(core: &Core) -> bool {
    let Core { context, store, replication, read_points, .. } = core;
    core.has_no_shard_work()
        && context.local_shards().all(|shard| store.shards.holds(shard.into()))
        && core.fan_outs.pending.is_empty()
        && read_points.queued_count == 0
        && !context.has_local_updates()
        && !replication.spread.has_searches()
}
