//! Commands that change users, and the check of a blocked command when it is woken.

use base::acl::record::Record;
use base::machine::io::ConnId;
use engine::args::Args;
use engine::command::table::find_command;
use engine::error::CommandError;
use engine::system::{SYSTEM_SHARD, Section};

use crate::admin::acl_command::changes_of;
use crate::admin::audit::audit_users;
use crate::admin::permissions::{CheckSite, check_permissions};
use crate::connection::Connection;
use crate::connection::waiting::Waiting;
use crate::core::{Core, system};

const VERSION_TOO_OLD: CommandError = CommandError::new(
    "ERR The rule login= needs version 5 of the cluster. Upgrade all nodes, then run quoring-ctl \
     raise-version",
);

/// ACL SETUSER, DELUSER and LOAD.
pub(super) fn change_users(
    core: &mut Core,
    connection: &mut Connection,
    subcommand: &str,
    args: Args<'_>,
) {
    let result = changes_of(&core.context, subcommand, args).and_then(|edits| {
        let count = edits.iter().filter(|(_, record)| record.is_some()).count();
        let system_shard = core.store.shards.get(SYSTEM_SHARD.into());
        if system_shard.is_some_and(|system_shard| system_shard.system.awaits_login_rules)
            && edits.iter().any(Record::has_login_rule)
        {
            return Err(VERSION_TOO_OLD);
        }
        system::edit(core, Section::Users, edits.clone())?;
        audit_users(&core.context, connection, subcommand, args, &edits);
        Ok(count)
    });
    connection.reply(|reply| match result {
        Ok(count) if subcommand == "deluser" => reply.count(count),
        Ok(_) => reply.ok(),
        Err(CommandError(text)) => reply.error(text),
    });
}

/// Fails a woken client's command if the client has lost permission for it. Returns whether it did.
#[cold]
pub(super) fn reject_if_revoked(core: &mut Core, conn: ConnId) -> bool {
    let Core { context, store, clients, waiting, .. } = core;
    let Some(connection) = clients.connections.get_mut(conn) else { return false };
    let Waiting::Key(blocked) = &connection.waiting else { return false };
    let args = blocked.command.as_args();
    let Some(spec) = find_command(args).ok().filter(|_| !blocked.retrying) else { return false };
    let Err(CommandError(text)) =
        check_permissions(context, connection, spec, args, CheckSite::Direct)
    else {
        return false;
    };
    context.count_rejected(spec, &text);
    if let Waiting::Key(blocked) = waiting.leave(connection) {
        waiting.unregister_blocked(context, store, connection.db, &blocked);
    }
    connection.reply(|reply| reply.error(text));
    if let Some(connection) = clients.connections.take(conn) {
        core.reschedule_connection(connection);
    }
    true
}
