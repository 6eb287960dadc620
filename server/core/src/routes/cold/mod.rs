//! An operation that needs a cold value waits for its read, and holds no shard meanwhile (ADR 96).
//!
//! Gain: hot keys are served while the disk works. Whatever this route cannot foresee, such as a
//! script's undeclared keys, runs as a large command, whose thread reads.
//!
//! - `reads`: the queue of reads. `snapshot`: forwarded commands, which cannot wait.
//! - `drive`: offloading and upkeep. `peers`: hot keys and repairs.

pub(crate) mod drive;
pub(crate) mod messages;
pub(crate) mod peers;
pub(crate) mod reads;
pub(crate) mod snapshot;
pub(crate) mod state;

use engine::args::{Args, OwnedArgs};
use engine::command::keys::needs_all_shards;
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::{BLOCKING, INDEX, PROTECTED};
use engine::command::table::find_command;
use engine::keyspace::{Entry, Shards};
use engine::reply::Reply;
use engine::tier::{COLD, Read, Residency, UNREADABLE};

use self::state::Waiter;
use crate::connection::Connection;
use crate::connection::Transaction;
use crate::connection::waiting::Waiting;
use crate::core::Core;
use crate::dispatch::caller::{Caller, Outcome};
use crate::routes::delegation::messages::Delegation;

/// Under memory pressure some of a command's values may leave while the others load. After this
/// many waits it runs on a thread, where none can.
const ATTEMPTS_MAX: u8 = 3;
/// Reading ahead in a pipeline stops at this much pending data.
const READ_AHEAD_BYTES_MAX: usize = 8 << 20;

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
    let reads = match connection.load_attempts {
        // A command cannot block on a thread, and returns here instead.
        ATTEMPTS_MAX if spec.has(BLOCKING) => {
            connection.load_attempts = 0;
            return false;
        }
        ATTEMPTS_MAX => return false,
        _ => begin_loads(core, connection.db, (spec, args), connection.transaction.as_ref()),
    };
    if reads.is_empty() {
        return false;
    }
    connection.load_attempts += 1;
    core.cold.enqueue_for(Waiter::Client(connection.id), reads);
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
    let reads = begin_loads(core, head.db, (head.spec, command.as_args()), transaction.as_ref());
    if reads.is_empty() {
        return Some(delegation);
    }
    core.cold.enqueue_for(Waiter::Delegation(delegation), reads);
    None
}

/// Starts the reads for the next commands of a client that waits for one.
#[cold]
pub(crate) fn read_ahead<'a>(core: &mut Core, db: u16, commands: impl Iterator<Item = Args<'a>>) {
    for args in commands {
        let Some(spec) = find_command(args).ok().filter(|it| it.arity_fits(args.len())) else {
            return;
        };
        if core.cold.pending_bytes > READ_AHEAD_BYTES_MAX {
            return;
        }
        begin_loads(core, db, (spec, args), None)
            .into_iter()
            .for_each(|read| core.cold.enqueue(read, None));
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

/// The reads for a command's declared keys, or those of its transaction, in the shards held here.
fn begin_loads(
    core: &Core,
    db: u16,
    command: (&'static CommandSpec, Args<'_>),
    transaction: Option<&Transaction>,
) -> Vec<Read> {
    let mut reads = Vec::new();
    for (spec, args) in transaction.into_iter().flat_map(queued_commands).chain([command]) {
        core.store.shards.needed_entries(db, spec, args, |entry| {
            if entry.residency() != Residency::Unreadable
                && is_alive(entry, core.context.now.unix_ms)
            {
                reads.extend(entry.begin_load());
            }
        });
    }
    reads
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
