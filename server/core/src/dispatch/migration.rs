//! One run of MIGRATE as an operation. `admin::migrate` has its steps.

use base::machine::exchange::Packed;
use engine::args::Args;
use engine::command::spec::CommandSpec;
use engine::command::table::find_command;
use engine::error::CommandError;

use super::caller::{Caller, Recipient};
use crate::admin::migrate::{Step, step};
use crate::admin::transaction::unwatch_keys;
use crate::connection::{Connection, ReplyMode};
use crate::core::Core;
use crate::jobs::job::LongJob;
use crate::replica::lead::serving::READ_ONLY;

pub(super) fn migrate(
    core: &mut Core,
    connection: &mut Connection,
    spec: &'static CommandSpec,
    args: Args<'_>,
    packed: Option<Result<Packed, CommandError>>,
) {
    if core.context.pause.is_read_only() {
        let watched = core.clients.migrations.forget(connection.id);
        unwatch_keys(&mut core.context, &mut core.store, &mut core.waiting, watched);
        return connection.reply(|reply| reply.error(READ_ONLY));
    }
    let needed = core.store.shards_needed(spec, args);
    core.begin_operation(&needed);
    let Core { context, store, replication, clients, waiting, .. } = core;
    let (migrations, period) = (&mut clients.migrations, replication.leadership.period());
    let stepped = step(context, store, waiting, migrations, period, connection, (args, packed));
    let (_, start) = connection.replies.begin();
    match stepped.unwrap_or_else(|error| Step::Finish(None, Err(error))) {
        Step::Large => super::large::defer(core, connection, spec, args, &needed),
        Step::Wait(reason) => {
            core.context.uncount(spec);
            // There is no reply to hold, so the fences are noted as for a silent client.
            let mode = std::mem::replace(&mut connection.reply_mode, ReplyMode::Off);
            core.hold_reply(connection, start, &needed);
            connection.reply_mode = mode;
            core.waiting.enter(connection, reason);
        }
        Step::Finish(command, said) => {
            let deleted = command.map_or(Ok(()), |it| delete(core, connection, it.as_args()));
            connection.reply(|reply| match deleted.and(said) {
                Ok(status) => reply.simple(status),
                Err(CommandError(text)) => reply.error(text),
            });
            core.hold_reply(connection, start, &needed);
        }
    }
    core.end_operation(&needed);
}

/// A thread has packed the values. The run goes on with the shards of that job.
pub(super) fn resume(core: &mut Core, mut long: LongJob, packed: Result<Packed, CommandError>) {
    let Some(mut connection) = core.clients.connections.take(long.conn) else {
        return core.undo_long_job(&mut long);
    };
    long.shards.iter_mut().for_each(|shard| shard.drop_undo_log());
    let (trip, held) = core.begin_end_of(&mut long);
    let (spec, args) = (long.spec, long.command.as_args());
    core.waiting.leave(&mut connection);
    core.await_homes(&mut connection);
    core.context.uncount(spec);
    core.execute_on_server(&mut connection, spec, args, |core, connection| {
        migrate(core, connection, spec, args, Some(packed))
    });
    core.settle(connection);
    core.serve_keys();
    core.send_home(trip, &held);
}

fn delete(core: &mut Core, connection: &mut Connection, del: Args<'_>) -> Result<(), CommandError> {
    let spec = find_command(del)?;
    let who = Caller::of(connection);
    let (start, _) = core.execute(&mut Recipient::Client(connection), spec, del, who);
    match connection.replies.take_from(start).strip_prefix(b"-") {
        Some(refusal) => Err(CommandError::from_text(refusal.trim_ascii_end().to_vec())),
        None => Ok(()),
    }
}
