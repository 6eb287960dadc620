//! Runs large commands on a worker thread (`docs/adr/0053`). Each is a long job, which holds its
//! shards exclusively across event loop passes. Followers apply large entries the same way. Inside
//! a transaction or script, the command is one step of that job, which pauses meanwhile.
//!
//! Invariant: a command that reports itself as large has changed nothing yet.

use base::limits::SCRIPT_SLICE_NS_MAX;
use base::machine::io::ConnId;
use base::machine::large::{LargeCommand, LargeEntry, LargeUndo, LargeWork};
use base::placement::ShardSet;
use engine::args::{Args, OwnedArgs};
use engine::command::keys::key_positions;
use engine::command::property::Property;
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::{TOUCHES, WRITE};
use engine::command::table::find_command;
use engine::error::CommandError;
use engine::keyspace::notices::Client;
use engine::keyspace::{Shards, Space};
use engine::limits::{UNCHECKED_BYTES_MAX, UNDO_WHOLE_BYTES_MAX};
use engine::rng::Rng;
use engine::settings::VisibleKeys;
use engine::settings::{NO_MEMORY, Settings};
use faults::Fault;
use replication::ids::ShardId;

use crate::admin::permissions::visible_keys;
use crate::clients::waiting_room::QueuedWork;
use crate::connection::listener::client_at;
use crate::connection::replies::take_long_body;
use crate::connection::waiting::Waiting;
use crate::connection::{Connection, CostClass, Transaction};
use crate::context::Context;
use crate::context::counting::LoggedClient;
use crate::core::Core;
use crate::dispatch::admission::checks::{Operation, check};
use crate::dispatch::caller::Caller;
use crate::dispatch::completion::HeldReply;
use crate::long_jobs::job::{COMMANDS_PER_MEASUREMENT, JobKind, LongJob, ShardHold};
use crate::mesh::routing::fan_out::{CoreResponse, Requester};
use crate::mesh::routing::forward::ForwardedHead;
use crate::store::custody::{Holder, Loan};

/// A large command with its caller.
pub(crate) struct Invocation {
    spec: &'static CommandSpec,
    args: OwnedArgs,
    caller: Caller,
    /// The client, and whether CLIENT TRACKING applies to its reads.
    client: (Client, bool),
    visible_keys: VisibleKeys,
}

impl Invocation {
    pub(crate) fn of(
        context: &Context,
        connection: &Connection,
        spec: &'static CommandSpec,
        args: OwnedArgs,
    ) -> Invocation {
        let client = (client_at(context.id, connection.id), connection.listening.tracks_reads);
        let visible_keys = visible_keys(connection, spec, connection.db);
        Invocation { spec, args, caller: Caller::of(connection), client, visible_keys }
    }
}

/// Whether a transaction may hit a large command, the entry size limit or the end of memory. As a
/// job, it can pause for the first and roll back for the others.
pub(crate) fn needs_job(core: &mut Core, db: u16, transaction: &Transaction) -> bool {
    let is_unknown = transaction.cost_class == CostClass::Unknown || transaction.db.is_some();
    if is_unknown && transaction.can_run_as_job() {
        return true;
    }
    let Core { context, store, .. } = core;
    let space = Space::new(&mut store.shards, &context.settings, db, context.now.unix_ms);
    let element_count = |command: &OwnedArgs| {
        let args = command.as_args();
        let spec =
            find_command(args).ok().filter(|it| CostClass::of(it, args) > CostClass::Small)?;
        let values = key_positions(spec, args)?
            .into_iter()
            .filter_map(|position| space.value_of(args.at(position as usize)));
        Some(args.len() + values.map(|value| value.elements()).sum::<usize>())
    };
    let elements: usize = transaction.commands().iter().filter_map(element_count).sum();
    let bytes = transaction.padding_bytes.saturating_add(transaction.bytes);
    (1..=elements).contains(&context.config.large.command_elements)
        || transaction.padding_bytes >= UNCHECKED_BYTES_MAX
        || bytes.saturating_mul(transaction.copying_commands) >= UNCHECKED_BYTES_MAX
}

/// Whether a transaction that writes may be refused the memory for a reply, and must be able to
/// roll back.
pub(crate) fn may_lack_reply_memory(
    core: &mut Core,
    connection: &Connection,
    transaction: &Transaction,
) -> bool {
    /// The assumed maximum ratio of a reply's size to that of the stored data.
    const EXPANSION_MAX: usize = 8;
    if !transaction.specs.iter().any(|spec| spec.has(WRITE)) || Fault::ExecNotUndone.is_injected() {
        return false;
    }
    if transaction.db.is_some() && transaction.can_run_as_job() {
        return true;
    }
    let Core { context, store, .. } = core;
    let space =
        Space::new(&mut store.shards, &context.settings, connection.db, context.now.unix_ms);
    let reply_bytes_max = |command: &OwnedArgs| {
        let args = command.as_args();
        let spec = find_command(args).ok().filter(|it| !it.answers_briefly(args))?;
        if spec.is(Property::LargeReply) {
            return Some(UNCHECKED_BYTES_MAX);
        }
        let values = key_positions(spec, args)?
            .into_iter()
            .map(|position| space.value_of(args.at(position as usize)));
        let stored_bytes = values.map(|value| value.map_or(0, |it| it.memory_bytes())).max()?;
        // Each argument may name the same data, which the transaction itself may have written.
        let bytes = stored_bytes + transaction.bytes + transaction.padding_bytes;
        Some(bytes.saturating_mul(args.len().max(EXPANSION_MAX)))
    };
    let bounds = transaction.commands().iter().filter_map(reply_bytes_max);
    bounds.fold(connection.replies.unsent_bytes(), usize::saturating_add) >= UNCHECKED_BYTES_MAX
}

/// CLIENT PAUSE. Its reply waits for the large writes in progress.
pub(crate) fn pause_clients(
    core: &mut Core,
    requester: Requester,
    until_ns: u64,
    pauses_all: bool,
) -> CoreResponse {
    core.context.pause.extend(until_ns, pauses_all);
    if !core.jobs.has_large_write() {
        return CoreResponse::Done;
    }
    core.jobs.pause_requesters.push(requester);
    CoreResponse::Later
}

pub(super) fn reply_to_pause_requests(core: &mut Core) {
    let Core { context, jobs, store, trips, .. } = core;
    if jobs.pause_requesters.is_empty() {
        return;
    }
    jobs.is_active = true;
    let is_released = store.touched.is_empty() && store.gate.is_idle() && trips.is_idle();
    if is_released && !jobs.has_large_write() || !context.pause.is_on() {
        for requester in std::mem::take(&mut jobs.pause_requesters) {
            core.send_response(requester, CoreResponse::Done);
        }
    }
}

/// Queues a local client's large command as a long job, which first borrows its shards.
#[cold]
pub(crate) fn offload(
    core: &mut Core,
    connection: &mut Connection,
    spec: &'static CommandSpec,
    args: Args<'_>,
    needed: &[u16],
) {
    let mut long_job = new_job(core, connection.id, spec, args, JobKind::Command);
    long_job.hand = ShardHold::Wants(needed.into());
    long_job.job.accepts_copies =
        spec.names_keys() && crate::dispatch::admission::spread::is_replica_read(connection, spec);
    core.jobs.jobs.push_back(long_job);
    core.waiting.enter(connection, Waiting::Script);
}

/// The large-command threshold for a woken client. Offloading loses its queue position, which is
/// acceptable only if running inline could cost the leadership.
#[inline(never)]
pub(crate) fn woken_large_threshold(core: &Core) -> usize {
    if core.replication.replicas.is_grouped() {
        core.context.config.large.huge_elements()
    } else {
        0
    }
}

/// The command of a woken client is admitted anew, with the rest of its timeout.
#[cold]
pub(crate) fn readmit_woken(core: &mut Core, connection: &mut Connection) {
    if let Some(command) = core.cancel_wait(connection) {
        core.waiting.enter(connection, Waiting::Release { command });
    }
}

/// Offloads a forwarded command. Takes the shard at once, since later commands may be in flight.
#[cold]
pub(crate) fn offload_forwarded(
    core: &mut Core,
    from: u16,
    header: &ForwardedHead,
    args: Args<'_>,
) {
    if core.store.is_reserved(header.shard) {
        core.waiting.line(header.shard).push_front(QueuedWork::forwarded(from, *header, args));
        return core.suspend_reserved(header.shard);
    }
    let mut long_job =
        new_job(core, header.conn, header.spec, args, JobKind::Forwarded { from, head: *header });
    long_job.job.accepts_copies = header.is_replica_read();
    let (trip, loan) = (core.trips.next_id(), core.lend(header.shard));
    core.store.custody.deposit(Holder::Job(trip), loan);
    long_job.hand = ShardHold::Holds {
        trip,
        held: ShardSet::from([header.shard]),
        since_ns: core.context.now.mono_ns,
        is_announced: false,
    };
    core.jobs.jobs.push_back(long_job);
}

fn new_job(
    core: &mut Core,
    conn: ConnId,
    spec: &'static CommandSpec,
    args: Args<'_>,
    work: JobKind,
) -> LongJob {
    core.jobs.is_active = true;
    let job = core.scripts.new_job(0, false);
    LongJob { work, ..core.new_long_job(conn, spec, args, job) }
}

/// Sends a job that has its shards to a worker thread.
pub(crate) fn start(core: &mut Core, mut long_job: LongJob) {
    let (spec, args) = (long_job.spec, long_job.command.clone());
    let (command, connection) = match long_job.work {
        JobKind::Forwarded { from, head } => {
            let client = (client_at(from, head.conn), head.is_tracked);
            (
                Some(Invocation {
                    spec,
                    args,
                    caller: Caller::of_head(&head),
                    client,
                    visible_keys: VisibleKeys::default(),
                }),
                None,
            )
        }
        _ => {
            let connection = core.clients.connections.take(long_job.conn);
            (
                connection.as_ref().map(|it| Invocation::of(&core.context, it, spec, args)),
                connection,
            )
        }
    };
    let is_admitted = check(core, Operation::Job(&long_job, connection.as_deref())).is_ok()
        && !core.job_shards(&long_job).any(|held| core.context.system.is_loading(held));
    if let Some(it) = connection {
        core.clients.connections.put_back(it);
    }
    let Some(command) = command.filter(|_| is_admitted) else {
        return abort_and_requeue(core, long_job);
    };
    long_job.job.touched = long_job.held();
    long_job.job.unix_ms = core.context.now.unix_ms;
    run_on_worker(core, &mut long_job, command);
    core.jobs.jobs.push_back(long_job);
}

/// Sends a command of a job to a thread, with the shards that the job has touched.
pub(crate) fn run_on_worker(core: &mut Core, long_job: &mut LongJob, command: Invocation) {
    let ShardHold::Holds { trip: trip_id, .. } = long_job.hand else {
        unreachable!("a job holds its shards before it runs")
    };
    let Invocation { spec, args: owned_args, caller, client: (client, is_tracked), visible_keys } =
        command;
    let Caller { db, protocol, no_touch, scope, .. } = caller;
    let mut loan = core.store.custody.withdraw(Holder::Job(trip_id));
    let untouched = loan.split_off(|shard| !long_job.job.touched.contains(&shard.id()));
    core.store.custody.deposit(Holder::Job(trip_id), untouched);
    for shard in loan.iter_mut() {
        shard.notices.is_on |= core.pubsub.observes_keys;
        if !long_job.has_slices() {
            shard.begin_observing();
            shard.begin_undo_log(UNDO_WHOLE_BYTES_MAX);
        }
    }
    let shards = loan.into_worker(&core.store);
    let is_step = long_job.has_slices() && !Fault::BlocksInTransaction.is_injected();
    let command = LargeCommand {
        trip: trip_id,
        spec,
        words: owned_args,
        shards,
        settings: Settings {
            is_in_script: long_job.job.run.is_some(),
            is_in_job: true,
            visible_keys,
            is_in_transaction: is_step,
            ..core.context.worker_settings()
        },
        db,
        scope: scope.filter(|_| spec.is_per_endpoint()).map(|(first, end)| first..end),
        protocol,
        now_ms: long_job.job.unix_ms,
        keeps_expired: core.keeps_expired(caller) && !spec.has(WRITE),
        no_touch: no_touch && !spec.has(TOUCHES),
        elements_max: core.context.config.large.command_elements.wrapping_sub(1),
        observer: (core.pubsub.observes_keys)
            .then(|| (client, is_tracked, core.pubsub.wanted_classes())),
        joins_effects: core.replication.replicas.is_grouped() && !long_job.has_slices(),
        rng: Rng::new(core.context.rng.next_u64()),
        reply: Vec::new(),
        packed: None,
    };
    core.context.run_on_worker(LargeWork::Command(Box::new(command)));
    long_job.is_on_thread = true;
}

/// Handles a large command's result from the worker thread.
pub(super) fn on_command_done(core: &mut Core, mut command: LargeCommand) {
    if Fault::LargeUnfenced.is_injected() {
        command.shards.held_mut().for_each(|shard| shard.begin_observing());
    }
    let loads: u64 = command.shards.held_mut().map(|shard| shard.take_thread_misses()).sum();
    core.cold.stats.misses += loads;
    let mut long_job = take_from_thread(core, command.trip, &mut command.shards);
    if let Some(packed) = command.packed.filter(|_| !core.is_job_stale(&long_job)) {
        core.jobs.large_commands += 1;
        return crate::dispatch::migration::on_values_serialized(core, long_job, packed);
    }
    // No reply means that the command must block: other clients took the elements first.
    if !long_job.has_slices() && (core.is_job_stale(&long_job) || command.reply.is_empty()) {
        return abort_and_requeue(core, long_job);
    }
    core.jobs.large_commands += 1;
    if let Some(text) = command.reply.strip_prefix(b"-") {
        core.context.count_failed(command.spec, text.trim_ascii_end());
    }
    if long_job.has_slices() {
        core.context.count_command(command.spec);
        if loads > 0 && !core.is_job_stale(&long_job) && crate::routes::cold::is_process_full(core)
        {
            return core.fail_long_job(long_job, CommandError::new(NO_MEMORY));
        }
        // Its script counts as long, and takes its shards at once the next time.
        long_job.ran_ns += SCRIPT_SLICE_NS_MAX;
        // The command may have loaded large values, so the job's memory is measured again at once.
        long_job.job.unmeasured_commands +=
            core.context.shard_count().max(COMMANDS_PER_MEASUREMENT);
        long_job.job.large_reply = Some(command.reply);
        return core.jobs.jobs.push_back(long_job);
    }
    long_job.job.replies = command.reply;
    match long_job.work {
        JobKind::Forwarded { from, head: header } => {
            reply_to_forwarded(core, long_job, from, &header)
        }
        _ => match core.clients.connections.take(long_job.conn) {
            Some(connection) => core.end_long_job(connection, long_job),
            None => core.undo_long_job(&mut long_job),
        },
    }
}

fn reply_to_forwarded(core: &mut Core, mut long_job: LongJob, from: u16, header: &ForwardedHead) {
    long_job.count(&mut core.context, LoggedClient::remote(from, header));
    let loan = core.take_job_loan(&mut long_job);
    core.run_trip(loan, |core, held| {
        core.drop_undo_logs(held);
        let reply = &mut long_job.job.replies;
        let body = take_long_body(reply, core.context.settings.shared_bytes_min);
        let answer = (&reply[..], body.as_ref());
        core.complete_operation(HeldReply::Remote { core: from, head: header, answer }, held);
    });
}

/// Abandons a job, and requeues its command for a new admission.
pub(super) fn abort_and_requeue(core: &mut Core, mut long_job: LongJob) {
    let args = long_job.command.as_args();
    if let JobKind::Forwarded { from, head: header } = long_job.work {
        let command = OwnedArgs::copy_of(args);
        core.waiting.line(header.shard).push_front(QueuedWork::Forwarded {
            from,
            head: header,
            command,
        });
    } else if let Some(connection) = core.clients.connections.get_mut(long_job.conn) {
        core.waiting.leave(connection);
        core.waiting.enter(connection, Waiting::for_release(args));
    }
    core.undo_long_job(&mut long_job);
}

/// Moves an expensive rollback to a worker thread. The job is left without shards.
pub(super) fn undo_on_worker(core: &mut Core, long_job: &mut LongJob) {
    let ShardHold::Holds { trip: trip_id, since_ns, .. } = long_job.hand else { return };
    let (held, min_elements) = (long_job.held(), core.context.config.large.huge_elements());
    let elements: usize = core.job_shards(long_job).map(|it| it.undo_elements(min_elements)).sum();
    if !(1..=elements).contains(&min_elements) || core.context.lifecycle.is_draining() {
        return;
    }
    // Withdraw the script's hold on the shards, so that no client gets BUSY for a script that has
    // ended. The undo job announces its own.
    let shards = core.take_job_loan(long_job).into_worker(&core.store);
    let mut undo =
        new_job(core, long_job.conn, long_job.spec, long_job.command.as_args(), JobKind::Undo);
    undo.hand = ShardHold::Holds { trip: trip_id, held, since_ns, is_announced: false };
    undo.is_on_thread = true;
    core.jobs.jobs.push_back(undo);
    let settings = core.context.worker_settings();
    core.context.run_on_worker(LargeWork::Undo(Box::new(LargeUndo {
        trip: trip_id,
        shards,
        settings,
    })));
}

pub(super) fn on_undone(core: &mut Core, mut undo: LargeUndo) {
    let mut long_job = take_from_thread(core, undo.trip, &mut undo.shards);
    core.jobs.large_commands += 1;
    let loan = core.take_job_loan(&mut long_job);
    core.return_loan(loan);
}

/// The job whose thread has ended, with its shards.
fn take_from_thread(core: &mut Core, trip_id: u64, shards: &mut Shards) -> LongJob {
    let Some(mut long_job) = core.jobs.take_holder(trip_id) else {
        unreachable!("a job stays while it is on its thread");
    };
    core.store.custody.deposit(Holder::Job(trip_id), Loan::from_worker(shards));
    long_job.is_on_thread = false;
    core.jobs.is_active = true;
    long_job
}

/// Lends the shards whose next entry is large to worker threads.
#[cold]
pub(super) fn apply_entries(core: &mut Core) {
    for shard in core.replication.replicas.take_large_entry_shards() {
        let Some((index, effects)) = core.replication.replicas.next_released(&core.store, shard)
        else {
            continue;
        };
        let loan = core.lend(shard);
        if loan.is_empty() {
            continue;
        }
        let shards = loan.into_worker(&core.store);
        let mut settings = core.context.worker_settings();
        settings.tiering.skips_unreadable = true;
        let entry = LargeEntry { shard, index, effects, shards, settings, result: Ok(()) };
        core.context.run_on_worker(LargeWork::Entry(Box::new(entry)));
        core.replication.replicas.begin_large_entry();
    }
}

/// Takes back a shard after a worker thread has applied a large entry.
pub(super) fn on_entry_applied(core: &mut Core, mut entry: LargeEntry) {
    let Core { context, store, replication, .. } = core;
    replication.replicas.end_large_entry();
    if let Err(error) = entry.result {
        let message = format!("entry {}: {error}", entry.index.0);
        return context.fail_replica(ShardId(entry.shard), &message);
    }
    let mut loan = Loan::from_worker(&mut entry.shards);
    loan.iter_mut()
        .for_each(|shard| replication.replicas.mark_applied(context, store, shard, entry.index));
    core.jobs.large_commands += 1;
    core.return_loan(loan);
}
