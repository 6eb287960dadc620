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
use engine::command::call::Run;
use engine::command::keys::key_positions;
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::{TOUCHES, WRITE};
use engine::command::table::find_command;
use engine::keyspace::notices::Client;
use engine::keyspace::{Shards, Space};
use engine::limits::{UNCHECKED_BYTES_MAX, UNDO_WHOLE_BYTES_MAX};
use engine::rng::Rng;
use engine::settings::Settings;
use replication::fault::{Fault, is_planted};
use replication::ids::ShardId;

use super::caller::Caller;
use crate::admin::pause::is_paused;
use crate::clients::waiting_room::Parked;
use crate::connection::listener::client_at;
use crate::connection::replies::take_long_body;
use crate::connection::waiting::Waiting;
use crate::connection::{Connection, Extent, Transaction};
use crate::context::Context;
use crate::core::Core;
use crate::jobs::job::{Hand, LongJob, Work};
use crate::mesh::message::{ForwardedHead, Message};
use crate::mesh::question::{Answer, Asker};

/// A large command with its caller.
pub(super) struct Invocation {
    pub spec: &'static CommandSpec,
    words: OwnedArgs,
    who: Caller,
    /// With whether its reads are tracked.
    client: (Client, bool),
}

impl Invocation {
    pub fn of(
        context: &Context,
        connection: &Connection,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Invocation {
        let client = (client_at(context.id, connection.id), connection.listening.tracks_reads);
        Invocation { spec, words: OwnedArgs::copy_of(args), who: Caller::of(connection), client }
    }
}

/// Whether a transaction may hit a large command, the entry size limit or the end of memory. As a
/// job, it can pause for the first and roll back for the others.
pub(super) fn needs_job(core: &mut Core, db: u16, transaction: &Transaction) -> bool {
    let is_unknown = transaction.extent == Extent::Unknown || transaction.db.is_some();
    if is_unknown && transaction.keeps_order() {
        return true;
    }
    let Core { context, store, .. } = core;
    let space = Space::new(&mut store.shards, &context.settings, db, context.now.unix_ms);
    let weigh = |command: &OwnedArgs| {
        let args = command.as_args();
        let spec = find_command(args).ok().filter(|it| Extent::of(it, args) > Extent::Small)?;
        let values = key_positions(spec, args)?
            .into_iter()
            .filter_map(|at| space.value_of(args.at(at as usize)));
        Some(args.len() + values.map(|value| value.elements()).sum::<usize>())
    };
    let elements: usize = transaction.commands().iter().filter_map(weigh).sum();
    let bytes = transaction.padding_bytes.saturating_add(transaction.bytes);
    (1..=elements).contains(&context.config.large.command_elements)
        || transaction.padding_bytes >= UNCHECKED_BYTES_MAX
        || bytes.saturating_mul(transaction.copies) >= UNCHECKED_BYTES_MAX
}

/// Whether a transaction that writes may be refused the memory for a reply, and must be able to
/// roll back.
pub(super) fn may_lack_reply_memory(
    core: &mut Core,
    connection: &Connection,
    transaction: &Transaction,
) -> bool {
    /// The size of a reply over that of the packed data.
    const EXPANSION_MAX: usize = 8;
    if !transaction.specs.iter().any(|spec| spec.has(WRITE)) || is_planted(Fault::ExecNotUndone) {
        return false;
    }
    if transaction.db.is_some() && transaction.keeps_order() {
        return true;
    }
    let Core { context, store, .. } = core;
    let space =
        Space::new(&mut store.shards, &context.settings, connection.db, context.now.unix_ms);
    let bound = |command: &OwnedArgs| {
        let args = command.as_args();
        let spec = find_command(args).ok().filter(|it| !it.answers_briefly(args))?;
        if matches!(spec.full_name, "function|list" | "function|dump") {
            return Some(UNCHECKED_BYTES_MAX);
        }
        let values =
            key_positions(spec, args)?.into_iter().map(|at| space.value_of(args.at(at as usize)));
        let stored_bytes = values.map(|value| value.map_or(0, |it| it.memory_bytes())).max()?;
        // Each argument may name the same data, which the transaction itself may have written.
        let bytes = stored_bytes + transaction.bytes + transaction.padding_bytes;
        Some(bytes.saturating_mul(args.len().max(EXPANSION_MAX)))
    };
    let bounds = transaction.commands().iter().filter_map(bound);
    bounds.fold(connection.replies.unsent_bytes(), usize::saturating_add) >= UNCHECKED_BYTES_MAX
}

/// CLIENT PAUSE. Its reply waits for the large writes in progress.
pub(super) fn pause(core: &mut Core, asker: Asker, until_ns: u64, all: bool) -> Answer {
    core.context.pause.extend(until_ns, all);
    if !core.jobs.has_large_write() {
        return Answer::Done;
    }
    core.jobs.pausers.push(asker);
    Answer::Later
}

pub(super) fn answer_pausers(core: &mut Core) {
    let Core { context, jobs, store, gatherings, .. } = core;
    if jobs.pausers.is_empty() {
        return;
    }
    jobs.is_active = true;
    let is_released = store.touched.is_empty() && store.gate.is_idle() && gatherings.is_idle();
    if is_released && !jobs.has_large_write() || !context.pause.is_on() {
        for asker in std::mem::take(&mut jobs.pausers) {
            core.tell_asker(asker, Answer::Done);
        }
    }
}

/// A command of this core's client gets its shards by a trip of its own.
#[cold]
pub(super) fn defer(
    core: &mut Core,
    connection: &mut Connection,
    spec: &'static CommandSpec,
    args: Args<'_>,
    needed: &[u16],
) {
    let mut long = new_job(core, connection.id, spec, args, Work::Command);
    long.hand = Hand::Wants(needed.into());
    long.job.accepts_copies = spec.names_keys() && super::spread::is_replica_read(connection, spec);
    core.jobs.jobs.push_back(long);
    core.waiting.enter(connection, Waiting::Script);
}

/// The large-command threshold for a woken client. Offloading loses its queue position, which is
/// acceptable only if running inline could cost the leadership.
#[inline(never)]
pub(super) fn woken_bound(core: &Core) -> usize {
    if core.replication.replicas.is_grouped() {
        core.context.config.large.huge_elements()
    } else {
        0
    }
}

/// The command of a woken client is admitted anew, with the rest of its timeout.
#[cold]
pub(super) fn defer_woken(
    core: &mut Core,
    connection: &mut Connection,
    spec: &'static CommandSpec,
) {
    core.context.uncount(spec);
    if let Some(command) = core.stop_waiting(connection) {
        core.waiting.enter(connection, Waiting::Release { command });
    }
}

/// Offloads a forwarded command. Takes the shard at once, since later commands may be in flight.
#[cold]
pub(super) fn defer_forwarded(core: &mut Core, from: u16, head: &ForwardedHead, args: Args<'_>) {
    if core.store.is_reserved(head.shard) {
        core.context.uncount(head.spec);
        core.waiting.line(head.shard).push_front(Parked::forwarded(from, *head, args));
        return core.suspend(head.shard);
    }
    let mut long = new_job(core, head.conn, head.spec, args, Work::Forwarded { from, head: *head });
    long.job.accepts_copies = head.is_replica_read();
    core.close_entry(head.shard);
    long.shards.extend(core.send_away(head.shard));
    core.gatherings.last_id += 1;
    long.hand = Hand::Holds {
        trip: core.gatherings.last_id,
        held: ShardSet::from_slice(&[head.shard]),
        since_ns: core.context.now.mono_ns,
        is_announced: false,
    };
    core.jobs.jobs.push_back(long);
}

fn new_job(
    core: &mut Core,
    conn: ConnId,
    spec: &'static CommandSpec,
    args: Args<'_>,
    work: Work,
) -> LongJob {
    core.jobs.is_active = true;
    let job = core.scripts.new_job(0, false);
    LongJob { work, ..core.new_long_job(conn, spec, args, job) }
}

/// Sends a job that has its shards to a worker thread.
pub(super) fn start(core: &mut Core, mut long: LongJob) {
    let (spec, args) = (long.spec, long.command.as_args());
    // The disk may have filled up meanwhile. MIGRATE finds that out when it deletes.
    let is_refused = (matches!(spec.run, Run::Engine(_)) || core.context.pause.is_read_only())
        && core.refuse_logging(spec).is_some()
        || long.shards.iter().any(|held| core.context.system.is_loading(held));
    let Core { context, scripts, clients, .. } = core;
    let command = match long.work {
        Work::Forwarded { from, head } => {
            let client = (client_at(from, head.conn), head.is_tracked);
            Some(Invocation {
                spec,
                words: long.command.clone(),
                who: Caller::of_head(&head),
                client,
            })
        }
        _ => (clients.connections.get_mut(long.conn))
            .filter(|it| !context.pause.is_on() || !is_paused(context, scripts, it, spec, args))
            .map(|it| Invocation::of(context, it, spec, args)),
    };
    let Some(command) = command.filter(|_| !is_refused) else { return repeat(core, long) };
    (long.job.touched, long.job.unix_ms) = (long.held(), core.context.now.unix_ms);
    for shard in &mut long.shards {
        shard.begin_observing();
        shard.begin_undo_log(UNDO_WHOLE_BYTES_MAX);
    }
    run_beside(core, &mut long, command);
    core.jobs.jobs.push_back(long);
}

/// Sends a command of a job to a thread, with the shards that the job has touched.
pub(super) fn run_beside(core: &mut Core, long: &mut LongJob, command: Invocation) {
    let Hand::Holds { trip, .. } = long.hand else { unreachable!("it begins with a trip") };
    let Invocation { spec, words, who, client: (client, is_tracked) } = command;
    let Caller { db, protocol, no_touch, scope, .. } = who;
    let mut shards = Shards::new(core.store.shards.count(), core.store.shards.hasher());
    for mut shard in long.shards.extract_if(.., |it| long.job.touched.contains(&it.id())) {
        shard.notices.is_on |= core.pubsub.observes_keys;
        shards.put(shard);
    }
    let command = LargeCommand {
        trip,
        spec,
        words,
        shards,
        settings: Settings {
            is_in_script: long.job.run.is_some(),
            is_in_job: true,
            ..core.context.settings.clone()
        },
        db,
        scope: scope.filter(|_| spec.is_per_endpoint()).map(|(first, end)| first..end),
        protocol,
        now_ms: long.job.unix_ms,
        keeps_expired: core.keeps_expired(who) && !spec.has(WRITE),
        no_touch: no_touch && !spec.has(TOUCHES),
        elements_max: core.context.config.large.command_elements.wrapping_sub(1),
        observer: (core.pubsub.observes_keys)
            .then(|| (client, is_tracked, core.pubsub.wanted_classes())),
        rng: Rng::new(core.context.rng.next_u64()),
        reply: Vec::new(),
        packed: None,
    };
    core.context.run_beside(LargeWork::Command(Box::new(command)));
    long.is_on_thread = true;
}

/// Handles a large command's result from the worker thread.
pub(super) fn on_run(core: &mut Core, mut command: LargeCommand) {
    let mut long = take_from_thread(core, command.trip, &mut command.shards);
    if let Some(packed) = command.packed.filter(|_| !core.is_stale(&long)) {
        core.jobs.large_commands += 1;
        return super::migration::resume(core, long, packed);
    }
    // No reply means that the command must block: other clients took the elements first.
    if !long.has_slices() && (core.is_stale(&long) || command.reply.is_empty()) {
        return repeat(core, long);
    }
    core.jobs.large_commands += 1;
    if let Some(text) = command.reply.strip_prefix(b"-") {
        core.context.count_error(text.trim_ascii_end());
        core.context.measures.calls.fail(command.spec);
    }
    if long.has_slices() {
        // Its script counts as long, and takes its shards at once the next time.
        long.ran_ns += SCRIPT_SLICE_NS_MAX;
        long.job.large_reply = Some(command.reply);
        return core.jobs.jobs.push_back(long);
    }
    long.job.replies = command.reply;
    if is_planted(Fault::LargeUnfenced) {
        long.shards.iter_mut().for_each(|shard| shard.begin_observing());
    }
    match long.work {
        Work::Forwarded { from, head } => answer(core, long, from, &head),
        _ => match core.clients.connections.take(long.conn) {
            Some(connection) => core.end_long_job(connection, long),
            None => core.undo_long_job(&mut long),
        },
    }
}

fn answer(core: &mut Core, mut long: LongJob, from: u16, head: &ForwardedHead) {
    if let Some(slow) = long.note_time(&mut core.context) {
        core.context.outbox.send(from, Message::Slow { conn: head.conn, slow: Box::new(slow) });
    }
    long.shards.iter_mut().for_each(|shard| shard.drop_undo_log());
    let (trip, held) = core.begin_end_of(&mut long);
    let body = take_long_body(&mut long.job.replies, core.context.settings.shared_bytes_min);
    core.hold_answer(from, head, (&long.job.replies, body.as_ref()), &held);
    core.end_operation(&held);
    core.serve_keys();
    core.send_home(trip, &held);
}

/// Abandons a job, and requeues its command for a new admission.
pub(super) fn repeat(core: &mut Core, mut long: LongJob) {
    core.context.uncount(long.spec);
    let args = long.command.as_args();
    if let Work::Forwarded { from, head } = long.work {
        let command = OwnedArgs::copy_of(args);
        core.waiting.line(head.shard).push_front(Parked::Forwarded { from, head, command });
    } else if let Some(connection) = core.clients.connections.get_mut(long.conn) {
        core.waiting.leave(connection);
        core.waiting.enter(connection, Waiting::for_release(args));
    }
    core.undo_long_job(&mut long);
}

/// Moves an expensive rollback to a worker thread. The job is left without shards.
pub(super) fn undo_beside(core: &mut Core, long: &mut LongJob) {
    let Hand::Holds { trip, since_ns, .. } = long.hand else { return };
    let (held, least) = (long.held(), core.context.config.large.huge_elements());
    let in_hand = held.iter().filter_map(|shard| core.store.shards.get((*shard).into()));
    let elements: usize = in_hand.map(|shard| shard.undo_elements(least)).sum();
    if !(1..=elements).contains(&least) || core.context.lifecycle.is_draining() {
        return;
    }
    let mut shards = Shards::new(core.store.shards.count(), core.store.shards.hasher());
    for shard in held.iter().filter_map(|shard| core.store.shards.take((*shard).into())) {
        shards.put(shard);
    }
    // Announce the shards again, so that no client gets BUSY for a script that has ended.
    core.vacate(long);
    let mut undo = new_job(core, long.conn, long.spec, long.command.as_args(), Work::Undo);
    undo.hand = Hand::Holds { trip, held, since_ns, is_announced: false };
    undo.is_on_thread = true;
    core.jobs.jobs.push_back(undo);
    let settings = core.context.settings.clone();
    core.context.run_beside(LargeWork::Undo(Box::new(LargeUndo { trip, shards, settings })));
}

pub(super) fn on_undone(core: &mut Core, mut undo: LargeUndo) {
    let mut long = take_from_thread(core, undo.trip, &mut undo.shards);
    core.jobs.large_commands += 1;
    core.vacate(&mut long);
}

/// The job whose thread has ended, with its shards.
fn take_from_thread(core: &mut Core, trip: u64, shards: &mut Shards) -> LongJob {
    let Some(mut long) = core.jobs.take_holder(trip) else {
        unreachable!("a job stays while it is on its thread");
    };
    let held = long.held();
    long.shards.extend(held.iter().filter_map(|shard| shards.take((*shard).into())));
    (long.is_on_thread, core.jobs.is_active) = (false, true);
    long
}

/// Lends the shards whose next entry is large to worker threads.
#[cold]
pub(super) fn apply_entries(core: &mut Core) {
    for shard in core.replication.replicas.take_large_next() {
        let Some((index, effects)) = core.replication.replicas.next_released(&core.store, shard)
        else {
            continue;
        };
        let Some(taken) = core.send_away(shard) else { continue };
        let mut shards = Shards::new(core.store.shards.count(), core.store.shards.hasher());
        shards.put(taken);
        let settings = core.context.settings.clone();
        let entry = LargeEntry { shard, index, effects, shards, settings, result: Ok(()) };
        core.context.run_beside(LargeWork::Entry(Box::new(entry)));
        core.replication.replicas.begin_large_entry();
    }
}

/// Takes back a shard after a worker thread has applied a large entry.
pub(super) fn on_applied(core: &mut Core, mut entry: LargeEntry) {
    let Core { context, store, replication, .. } = core;
    replication.replicas.end_large_entry();
    let mut shard = entry.shards.take(entry.shard.into()).expect("the thread keeps its shard");
    if let Err(error) = entry.result {
        let message = format!("entry {}: {error}", entry.index.0);
        return context.fail_replica(ShardId(entry.shard), &message);
    }
    replication.replicas.note_applied(store, &mut shard, entry.index);
    core.jobs.large_commands += 1;
    core.return_unused(shard);
}
