//! A core's background work on value files, in slices at the end of its turns. Leaders and
//! followers do the same, each for its own memory.

use base::directory::values::{Collection, ValueWork};
use engine::tier::{Mode, Task};

use super::{peers, reads, reservations, snapshot};
use crate::core::Core;
use crate::mesh::message::Message;
use crate::metrics::counters::Counter;

const TICK_NS: u64 = 100_000_000;
const COLLECTION_PERIOD_NS: u64 = 1_000_000_000;
const WRITE_RETRY_NS: u64 = 1_000_000_000;
/// Clients do not wait for a shard that has been away for this long, as during a long script.
const ABSENCE_NS_MAX: u64 = 1_000_000_000;

#[inline(never)]
pub(crate) fn run(core: &mut Core) {
    let now_ns = core.context.now.mono_ns;
    if now_ns >= core.cold.next_tick_ns && !tick(core) {
        return;
    }
    snapshot::release(core);
    reads::install_finished(core);
    finish_tasks(core);
    let awaits_memory = reservations::drive(core);
    let (mut wanted_bytes, mut has_more) = (bytes_to_offload(core), false);
    let shards = core.context.local_shards();
    // Each turn begins with another shard, so that all give up values.
    for shard in shards
        .clone()
        .cycle()
        .skip(core.context.counters.get(Counter::Turns) as usize % shards.len().max(1))
        .take(shards.len())
    {
        if core.store.is_available(shard) {
            has_more |= advance_shard(core, shard, &mut wanted_bytes);
        }
    }
    reads::start(core);
    has_more |= update_pressure(core) || core.waiting.has_woken();
    core.store.shards.may_have_cold_values = core.context.settings.tiering.may_have_cold_values();
    core.cold.wake_ns = Some(match () {
        () if has_more => now_ns,
        () if awaits_memory => now_ns + reservations::POLL_NS,
        () => core.cold.next_tick_ns,
    });
}

pub(crate) fn on_work_done(core: &mut Core, work: ValueWork) {
    core.cold.wake_ns = Some(0);
    match work {
        ValueWork::Read(read) => reads::on_done(core, read),
        ValueWork::Task(task) if task.is_external() => {
            core.replication.on_chunk_converted(&mut core.context, &mut core.checkpoints)
        }
        ValueWork::Task(task) => on_task_done(core, task),
        ValueWork::Search(search) => peers::on_archive_searched(core, *search),
        ValueWork::Collect(Collection { collector, result, .. }) => {
            core.cold.collector = Some(collector);
            result.unwrap_or_else(|error| reads::log_error(core, &error));
        }
    }
}

/// Returns false if there is nothing to do until a setting changes.
fn tick(core: &mut Core) -> bool {
    let Core { context, store, cold, replication, .. } = core;
    let (now_ns, tiering) = (context.now.mono_ns, &context.settings.tiering);
    let has_work = !cold.pending.is_empty()
        || !cold.is_idle()
        || !cold.reservations.is_empty()
        || replication.replicas.awaits_offload
        || crate::core::settings::has_tiering_record(context);
    let Some(files) = tiering
        .store
        .clone()
        .filter(|it| has_work || tiering.writable_store().is_some() || it.usage().files > 0)
    else {
        cold.wake_ns = None;
        store.shards.may_have_cold_values = false;
        cold.shards.clear();
        return false;
    };
    cold.next_tick_ns = now_ns + TICK_NS;
    let usage = files.usage();
    cold.shards.retain(|shard, _| context.owns_shard((*shard).into()));
    if context.is_coordinator()
        && now_ns >= cold.next_collection_ns
        && let Some(collector) = cold.collector.take_if(|_| usage.files > 0)
    {
        cold.next_collection_ns = now_ns + COLLECTION_PERIOD_NS;
        context.start_value_work(ValueWork::Collect(Collection::new(
            collector,
            files,
            &context.config,
        )));
    }
    peers::send_hot_keys(core);
    core.memory.account.on_tiering_tick();
    crate::core::settings::update_tiering_record(core);
    true
}

/// This core's share of the memory that the node is to free.
fn bytes_to_offload(Core { context, store, memory, cold, .. }: &mut Core) -> usize {
    match context.settings.tiering.mode {
        Mode::No => 0,
        Mode::Always => usize::MAX,
        _ => {
            let wanted_bytes = memory.account.offload_share_bytes(cold.is_offloading) as usize;
            cold.is_offloading = wanted_bytes > 0;
            wanted_bytes.saturating_sub(
                store
                    .shards
                    .in_use()
                    .take_while(|_| wanted_bytes > 0)
                    .map(|it| it.offloading_bytes())
                    .sum(),
            )
        }
    }
}

/// Returns whether another turn would make progress.
fn advance_shard(core: &mut Core, id: u16, wanted_bytes: &mut usize) -> bool {
    let now = core.context.now;
    if now.mono_ns >= core.cold.shards.entry(id).or_default().next_review_ns {
        review_shard(core, id);
    }
    let Core { context, store, cold, .. } = core;
    let (Some(shard), settings) = (store.shards.get_mut(id.into()), &context.settings) else {
        return false;
    };
    shard.enable_value_files(&settings.tiering);
    cold.stats.misses += shard.take_thread_misses();
    shard.release_loaded_values();
    for read in shard.take_wanted_reads() {
        cold.enqueue(read, None);
    }
    if context.lifecycle.is_draining() {
        return false;
    }
    let may_write = cold.write_retry_ns.is_none_or(|at_ns| now.mono_ns >= at_ns);
    let has_more = (*wanted_bytes > 0
        && shard.offload_slice(settings, now.unix_ms, wanted_bytes, may_write))
        | shard.flush_slice(&settings.tiering);
    let schedule = cold.shards.entry(id).or_default();
    let yields = now.mono_ns < schedule.next_upkeep_ns && !shard.is_upkeep_urgent();
    let (upkeep, has_upkeep) = if yields { (None, false) } else { shard.upkeep_slice() };
    let write = shard.take_write_task(&settings.tiering, has_more);
    schedule.last_seen_ns = now.mono_ns;
    schedule.can_offload = shard.can_offload(settings.tiering.mode);
    write
        .into_iter()
        .chain(upkeep)
        .for_each(|task| context.start_value_work(ValueWork::Task(task)));
    has_more || has_upkeep
}

fn review_shard(core: &mut Core, id: u16) {
    let Core { context, store, checkpoints, cold, .. } = core;
    let (Some(shard), schedule) =
        (store.shards.get_mut(id.into()), cold.shards.entry(id).or_default())
    else {
        return;
    };
    schedule.next_review_ns = cold.next_tick_ns;
    if cold
        .write_retry_ns
        .is_some_and(|at_ns| (at_ns..at_ns + 2 * TICK_NS).contains(&context.now.mono_ns))
    {
        shard.retry_offloading();
    }
    if context.settings.tiering.mode == Mode::Yes
        && context.settings.maxmemory_bytes > 0
        && !cold.is_offloading
    {
        shard.count_fixed_slice(&context.settings, context.now.unix_ms);
    }
    // Other shards and the log need free space too.
    let spare_bytes = context.host.available_bytes(&context.config.dir).unwrap_or(u64::MAX) / 2;
    if shard.review_value_files(&context.settings, context.now.mono_ns / 1_000_000, spare_bytes) {
        schedule.owed_checkpoints = 2;
    }
    // Two checkpoints are kept, and they cannot have the same index.
    if schedule.owed_checkpoints > 0 && !checkpoints.is_scheduled(id) {
        let (index, newest) = (shard.open_index() - 1, checkpoints.files_of(id).newest().0);
        if schedule.owed_checkpoints == 2 || index > newest {
            checkpoints.schedule(id);
            schedule.owed_checkpoints -= 1;
        } else {
            checkpoints.request_advance(id);
        }
    }
    peers::repair(core, id);
    peers::request_rewrites(core, id);
    core.waiting.wake_keys(&core.store.shards, &[id]);
}

fn on_task_done(core: &mut Core, task: Task) {
    let (stats, report) = (&mut core.cold.stats, &task.report);
    stats.written_bytes += report.written_bytes;
    stats.scrubbed_bytes += report.scrubbed_bytes;
    if let Some(error) = &report.write_error {
        stats.write_errors += 1;
        core.cold.write_retry_ns = Some(core.context.now.mono_ns + WRITE_RETRY_NS);
        reads::log_error(core, error);
    } else if report.written_bytes > 0 {
        core.cold.write_retry_ns = None;
    }
    report.read_errors.iter().for_each(|error| reads::on_read_error(core, error));
    if task.is_upkeep()
        && let Some(schedule) = core.cold.shards.get_mut(&task.shard())
    {
        // Cleaning has read all that it wrote.
        let bytes = 2 * report.written_bytes + report.scrubbed_bytes;
        schedule.next_upkeep_ns = core.context.charge_background_io(bytes);
    }
    core.cold.finished_tasks.push(task);
}

/// No value becomes cold in a shard that is reserved for a round.
fn finish_tasks(Core { context, store, cold, waiting, .. }: &mut Core) {
    for task in std::mem::take(&mut cold.finished_tasks) {
        let (id, is_available) = (task.shard(), store.is_available(task.shard()));
        match store.shards.get_mut(id.into()).filter(|_| is_available) {
            Some(shard) => shard.finish_task(task),
            None if context.owns_shard(id.into()) => cold.finished_tasks.push(task),
            None => {
                context.outbox.send(context.owner_of(id), Message::ValueTaskDone(Box::new(task)))
            }
        }
        waiting.wake_keys(&store.shards, &[id]);
    }
}

/// Pauses clients and replay while they outrun the disk. Returns whether they are to resume.
fn update_pressure(core: &mut Core) -> bool {
    let Core { context, store, memory, replication, cold, clients, .. } = core;
    let (mode, now_ns) = (context.settings.tiering.mode, context.now.mono_ns);
    memory.update_all_usage(context, store, clients.connections.bytes());
    context.node_memory_bytes = memory.account.node_bytes();
    let can_offload =
        cold.shards.values().any(|it| it.can_offload && now_ns < it.last_seen_ns + ABSENCE_NS_MAX);
    let is_blocked = cold.write_retry_ns.is_some();
    // Enough for the loads in progress, their replies, and earlier replies.
    let transient_bytes_max = (context.settings.load_bytes_max() as u64).saturating_mul(3);
    let is_behind =
        memory.account.record_offload(can_offload && !is_blocked, is_blocked, transient_bytes_max);
    let must_pause = (is_behind || mode == Mode::Always && can_offload && !is_blocked)
        && !context.lifecycle.is_draining();
    let was_paused = std::mem::replace(&mut replication.replicas.awaits_offload, must_pause);
    memory.set_awaits_offload(must_pause);
    if was_paused && !must_pause {
        context.local_shards().for_each(|shard| replication.replicas.wake_if_pending(shard));
    }
    was_paused && !must_pause
}
