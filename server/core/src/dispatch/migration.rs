//! Runs MIGRATE on the core that holds its shards. The command runs again after each wait;
//! `admin::migrate` chooses the next step.

use base::machine::exchange::RestoreBatch;
use engine::args::Args;
use engine::command::spec::CommandSpec;
use engine::command::table::find_command;
use engine::error::CommandError;

use super::caller::{Caller, Recipient};
use super::completion::HeldReply;
use crate::admin::migrate::{MigrateStep, next_step};
use crate::admin::transaction::unwatch_keys;
use crate::connection::{Connection, ReplyMode};
use crate::core::Core;
use crate::long_jobs::job::LongJob;
use crate::replica::lead::serving::READ_ONLY;

pub(crate) fn migrate(
    core: &mut Core,
    connection: &mut Connection,
    spec: &'static CommandSpec,
    args: Args<'_>,
    packed: Option<Result<RestoreBatch, CommandError>>,
) {
    if core.context.pause.is_read_only() {
        let watched = core.clients.migrations.forget(connection.id);
        unwatch_keys(&mut core.context, &mut core.store, &mut core.waiting, watched);
        return connection.reply(|reply| reply.error(READ_ONLY));
    }
    let needed = core.store.shards_needed(spec, args);
    core.begin_operation(&needed);
    let Core { context, store, replication, clients, waiting, .. } = core;
    let (migrations, epoch) = (&mut clients.migrations, replication.leadership.epoch());
    let next_step =
        next_step(context, store, waiting, migrations, epoch, connection, (args, packed));
    let (_, start) = connection.replies.begin();
    match next_step.unwrap_or_else(|error| MigrateStep::Finish(None, Err(error))) {
        MigrateStep::Large => {
            crate::routes::job::large::offload(core, connection, spec, args, &needed);
            core.end_operation(&needed);
        }
        MigrateStep::Wait(reason) => {
            // Values must not leave before the log entries that wrote them are final. With replies
            // off, those entries are recorded in the connection, which can wait for them.
            let mode = std::mem::replace(&mut connection.reply_mode, ReplyMode::Off);
            core.complete_operation(HeldReply::Client { connection, start, body: None }, &needed);
            connection.reply_mode = mode;
            core.waiting.enter(connection, reason);
        }
        MigrateStep::Finish(command, result) => {
            let deleted =
                command.map_or(Ok(()), |it| delete_migrated_keys(core, connection, it.as_args()));
            connection.reply(|reply| match deleted.and(result) {
                Ok(status) => reply.simple(status),
                Err(CommandError(text)) => reply.error(text),
            });
            core.complete_operation(HeldReply::Client { connection, start, body: None }, &needed);
        }
    }
}

/// Continues a large MIGRATE with its job's shards, after a worker thread has serialized the
/// values.
pub(crate) fn on_values_serialized(
    core: &mut Core,
    mut long_job: LongJob,
    packed: Result<RestoreBatch, CommandError>,
) {
    let Some(mut connection) = core.clients.connections.take(long_job.conn) else {
        return core.undo_long_job(&mut long_job);
    };
    let loan = core.take_job_loan(&mut long_job);
    let (spec, args) = (long_job.spec, long_job.command.as_args());
    core.run_trip(loan, |core, held| {
        core.drop_undo_logs(held);
        core.waiting.leave(&mut connection);
        core.trips.hold_next_reply(&mut core.context, &mut connection);
        core.execute_server_command(&mut connection, (spec, args), true, |core, connection| {
            migrate(core, connection, spec, args, Some(packed))
        });
        core.reschedule_connection(connection);
    });
}

fn delete_migrated_keys(
    core: &mut Core,
    connection: &mut Connection,
    del_args: Args<'_>,
) -> Result<(), CommandError> {
    let spec = find_command(del_args)?;
    let caller = Caller::of(connection);
    let (start, _) = core.execute(&mut Recipient::Client(connection), spec, del_args, caller);
    match connection.replies.take_from(start).strip_prefix(b"-") {
        Some(error) => Err(CommandError::from_text(error.trim_ascii_end().to_vec())),
        None => Ok(()),
    }
}
