//! An operation that needs a cold value waits for its read, and holds no shard meanwhile (ADR 96).
//!
//! Gain: hot keys are served while the disk works. Whatever this route cannot foresee, such as a
//! script's undeclared keys, runs as a large command, whose thread reads.
//!
//! - `reads`: the queue of reads. `snapshot`: forwarded commands, which cannot wait.
//! - `reservations`: memory for large loads.
//! - `drive`: offloading and upkeep. `peers`: hot keys and repairs.

pub(crate) mod drive;
pub(crate) mod peers;
pub(crate) mod reads;
mod reservations;
pub(crate) mod snapshot;
pub(crate) mod state;

use std::collections::HashSet;

use engine::args::{Args, OwnedArgs};
use engine::command::keys::needs_all_shards;
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::{BLOCKING, INDEX, PROTECTED};
use engine::command::table::find_command;
use engine::keyspace::{Entry, Shards};
use engine::limits::UNCHECKED_BYTES_MAX;
use engine::reply::Reply;
use engine::tier::{COLD, Read, Residency, UNREADABLE};
use faults::Fault;

use self::state::Waiter;
use crate::connection::Connection;
use crate::connection::Transaction;
use crate::connection::waiting::Waiting;
use crate::core::Core;
use crate::dispatch::caller::{Caller, Outcome};
use crate::mesh::routing::delegation::Delegation;

/// Under memory pressure some of a command's values may leave while the others load. After this
/// many waits it runs on a thread, where none can.
const ATTEMPTS_MAX: u8 = 3;
/// An operation that needs more cold data reserves memory for it, and pins its values.
const UNRESERVED_BYTES_MAX: usize = 256 << 10;
/// Reading ahead in a pipeline stops at this much data.
const READ_AHEAD_BYTES_MAX: usize = 8 << 20;
/// Reading the process's free memory takes several system calls.
const PROBE_PERIOD_NS: u64 = 2_000_000;

/// Call at the start, and after the settings have changed.
pub(crate) fn on_settings(Core { context, store, memory, cold, .. }: &mut Core) {
    let tiering = &context.settings.tiering;
    let is_recorded = crate::core::settings::has_tiering_record(context);
    memory.account.set_tiering(tiering.mode != engine::tier::Mode::No);
    if is_recorded || tiering.writable_store().is_some() || tiering.usage().files > 0 {
        cold.wake_ns = Some(0);
        store.shards.for_each_in_use(|shard| shard.retry_offloading());
    }
}

/// Checks the declared keys of a command that is about to run. `None` if it may.
#[inline(never)]
pub(crate) fn check_keys(
    core: &mut Core,
    (spec, args): (&'static CommandSpec, Args<'_>),
    caller: Caller,
    reply: &mut Reply<'_>,
) -> Option<Outcome> {
    let (Core { context, store, cold, .. }, mut residency) = (&mut *core, Residency::Unneeded);
    store.shards.needed_entries(caller.db, spec, args, |entry| {
        if entry.is_cold() && is_alive(entry, context.now.unix_ms) {
            residency = residency.max(entry.residency());
        } else if entry.mark_used() {
            cold.stats.misses += 1;
        } else {
            cold.stats.hits += 1;
            cold.sample_hot_key(caller.db, entry, context.settings.tiering.value_bytes_min);
        }
    });
    let error = match residency {
        Residency::Unneeded => return None,
        Residency::Unreadable => UNREADABLE,
        _ if may_retry(&context.settings, caller) => {
            return Some(Outcome::Large);
        }
        _ => COLD,
    };
    core.context.count_failed(spec, error.as_bytes());
    reply.error(error);
    Some(Outcome::Answered)
}

/// Whether a job must not load more values. Its own growth does not show a load for which another
/// value has left memory, although the process may not get that memory back.
pub(crate) fn is_process_full(Core { context, cold, .. }: &mut Core) -> bool {
    let now_ns = context.now.mono_ns;
    if now_ns < cold.next_probe_ns {
        return false;
    }
    let is_full = !(context.settings.can_spare)(UNCHECKED_BYTES_MAX);
    cold.next_probe_ns = if is_full { now_ns } else { now_ns + PROBE_PERIOD_NS };
    is_full
}

/// Whether the caller can handle [`Outcome::Large`]. A transaction that is no job cannot.
pub(crate) fn may_retry(settings: &engine::settings::Settings, caller: Caller) -> bool {
    caller.is_alone || caller.is_admitted || settings.is_in_job
}

/// Suspends a client until the cold values of its operation are loaded. False if it is to go on.
#[inline(never)]
pub(crate) fn suspend_client(
    core: &mut Core,
    connection: &mut Connection,
    spec: &'static CommandSpec,
    args: Args<'_>,
) -> bool {
    if connection.load_attempts == ATTEMPTS_MAX {
        if spec.has(BLOCKING) {
            // A command cannot block on a thread, and returns here instead.
            connection.load_attempts = 0;
        }
        return false;
    }
    let (db, command) = (connection.db, (spec, args));
    let (count, bytes) =
        cold_size(&needed_entries(core, db, command, connection.transaction.as_ref()));
    // A thread loads for one command at a time, and refuses one that needs too much.
    if count == 0 || count > 1 && bytes > core.context.settings.load_bytes_max() {
        return false;
    }
    let is_large = bytes > UNRESERVED_BYTES_MAX;
    if !is_large || reservations::acquire(core, connection, bytes) {
        let entries = needed_entries(core, db, command, connection.transaction.as_ref());
        let reads = begin_loads(&entries);
        if let Some(reservation) = core.cold.reservations.get(&connection.id).filter(|_| is_large)
            && !Fault::LoadsUnpinned.is_injected()
        {
            let keys = OwnedArgs::from_words(entries.into_iter().map(Entry::key));
            keys.as_args()
                .iter_from(0)
                .for_each(|key| reservation.memory.pin(&mut core.store.shards, key));
        }
        connection.load_attempts += 1;
        core.cold.enqueue_for(Waiter::Client(connection.id), reads);
    }
    core.waiting.enter(connection, Waiting::Load { command: OwnedArgs::copy_of(args) });
    true
}

/// Keeps a delegation until its cold values are loaded, or else returns it. Its client waits, so
/// the delay reorders nothing.
pub(crate) fn suspend_delegation(
    core: &mut Core,
    delegation: Box<Delegation>,
) -> Option<Box<Delegation>> {
    let Delegation { head, command, transaction, .. } = &*delegation;
    let entries =
        needed_entries(core, head.db, (head.spec, command.as_args()), transaction.as_ref());
    // A larger load needs a reservation. The attempt fails, and returns to the client's core.
    if !matches!(cold_size(&entries), (1.., ..=UNRESERVED_BYTES_MAX)) {
        return Some(delegation);
    }
    let reads = begin_loads(&entries);
    core.cold.enqueue_for(Waiter::Delegation(delegation), reads);
    None
}

/// Starts the reads for the next commands of a client that waits for one.
#[cold]
pub(crate) fn read_ahead<'a>(core: &mut Core, db: u16, commands: impl Iterator<Item = Args<'a>>) {
    let mut bytes = core.cold.pending_bytes;
    for args in commands {
        let Some(spec) = find_command(args).ok().filter(|it| it.arity_fits(args.len())) else {
            return;
        };
        let entries = needed_entries(core, db, (spec, args), None);
        // Values that earlier calls have loaded count too.
        bytes +=
            entries.iter().map(|it| it.cold_bytes().unwrap_or(it.memory_bytes())).sum::<usize>();
        if bytes > READ_AHEAD_BYTES_MAX {
            return;
        }
        for read in begin_loads(&entries) {
            core.cold.enqueue(read, None);
        }
    }
}

/// Whether a transaction could meet a cold value. It must then run as a job, which can wait.
pub(crate) fn may_meet_cold_value(shards: &Shards, db: u16, transaction: &Transaction) -> bool {
    transaction.db.is_some()
        || queued_commands(transaction).any(|(spec, args)| {
            needs_all_shards(spec, args)
                || spec.has(INDEX | PROTECTED)
                || shards.needed_entries(db, spec, args, |_| {}) >= Residency::Cold
        })
}

/// The readable entries of a command's declared keys, or those of its transaction, in the shards
/// held here. No cold one appears twice.
fn needed_entries<'a>(
    core: &'a Core,
    db: u16,
    command: (&'static CommandSpec, Args<'_>),
    transaction: Option<&Transaction>,
) -> Vec<&'a Entry> {
    let mut entries = Vec::new();
    for (spec, args) in transaction.into_iter().flat_map(queued_commands).chain([command]) {
        core.store.shards.needed_entries(db, spec, args, |entry| entries.push(entry));
    }
    entries.retain(|it| {
        it.residency() != Residency::Unreadable && is_alive(it, core.context.now.unix_ms)
    });
    if entries.len() > 1 && entries.iter().any(|it| it.is_cold()) {
        let mut seen = HashSet::with_capacity(entries.len());
        entries.retain(|it| seen.insert(std::ptr::from_ref(*it)));
    }
    entries
}

/// The number and size of the cold values.
fn cold_size(entries: &[&Entry]) -> (usize, usize) {
    let sizes = entries.iter().filter_map(|entry| entry.cold_bytes());
    sizes.fold((0, 0), |(count, sum), bytes| (count + 1, sum + bytes))
}

fn begin_loads(entries: &[&Entry]) -> Vec<Read> {
    entries.iter().filter_map(|entry| entry.begin_load()).collect()
}

fn queued_commands(
    transaction: &Transaction,
) -> impl Iterator<Item = (&'static CommandSpec, Args<'_>)> {
    transaction
        .commands()
        .iter()
        .filter_map(|it| Some((find_command(it.as_args()).ok()?, it.as_args())))
}

fn is_alive(entry: &Entry, now_ms: i64) -> bool {
    entry.expires_at_ms().is_none_or(|at_ms| now_ms <= at_ms)
}
