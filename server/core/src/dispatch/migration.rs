//! One run of MIGRATE as an operation. `admin::migrate` has its steps.

use engine::args::Args;
use engine::command::spec::CommandSpec;
use engine::command::table::find_command;
use engine::error::CommandError;

use super::caller::{Caller, Recipient};
use crate::admin::migrate::{Step, step};
use crate::connection::{Connection, ReplyMode};
use crate::core::Core;

pub(super) fn migrate(
    core: &mut Core,
    connection: &mut Connection,
    spec: &'static CommandSpec,
    args: Args<'_>,
) {
    let needed = core.store.shards_needed(spec, args);
    core.begin_operation(&needed);
    let Core { context, store, replication, clients, waiting, .. } = core;
    let (migrations, period) = (&mut clients.migrations, replication.leadership.period());
    let stepped = step(context, store, waiting, migrations, period, connection, args);
    let (_, start) = connection.replies.begin();
    match stepped.unwrap_or_else(|error| Step::Finish(None, Err(error))) {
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

fn delete(core: &mut Core, connection: &mut Connection, del: Args<'_>) -> Result<(), CommandError> {
    let spec = find_command(del)?;
    let who = Caller::of(connection);
    let (start, _) = core.execute(&mut Recipient::Client(connection), spec, del, who);
    match connection.replies.take_from(start).strip_prefix(b"-") {
        Some(refusal) => Err(CommandError::from_text(refusal.trim_ascii_end().to_vec())),
        None => Ok(()),
    }
}
