//! Commands that change users, and the check of a blocked command when it is woken.

use base::acl::record::Record;
use base::machine::io::ConnId;
use engine::args::Args;
use engine::command::table::find_command;
use engine::error::CommandError;
use engine::system::{SYSTEM_SHARD, Section};

use crate::admin::acl_command::changes_of;
use crate::admin::audit::audit_users;
use crate::admin::rights::{Way, check_rights};
use crate::connection::Connection;
use crate::connection::waiting::Waiting;
use crate::core::{Core, system};

const AWAITS_VERSION: CommandError = CommandError::new(
    "ERR The rule login= needs version 5 of the cluster. Upgrade all nodes, then run quoring-ctl \
     raise-version",
);

/// ACL SETUSER, DELUSER and LOAD.
pub(super) fn change(core: &mut Core, connection: &mut Connection, sub: &str, args: Args<'_>) {
    let written = changes_of(&core.context, sub, args).and_then(|edits| {
        let count = edits.iter().filter(|(_, record)| record.is_some()).count();
        let held = core.store.shards.get(SYSTEM_SHARD.into());
        if held.is_some_and(|held| held.system.awaits_login_rules)
            && edits.iter().any(Record::has_login_rule)
        {
            return Err(AWAITS_VERSION);
        }
        system::edit(core, Section::Users, edits.clone())?;
        audit_users(&core.context, connection, sub, args, &edits);
        Ok(count)
    });
    connection.reply(|reply| match written {
        Ok(count) if sub == "deluser" => reply.count(count),
        Ok(_) => reply.ok(),
        Err(CommandError(text)) => reply.error(text),
    });
}

/// Ends the wait of a woken client that has lost the right to its command. Returns whether it had.
#[cold]
pub(super) fn refuse_woken(core: &mut Core, conn: ConnId) -> bool {
    let Core { context, store, clients, waiting, .. } = core;
    let Some(connection) = clients.connections.get_mut(conn) else { return false };
    let Waiting::Key(blocked) = &connection.waiting else { return false };
    let args = blocked.command.as_args();
    let Some(spec) = find_command(args).ok().filter(|_| !blocked.retrying) else { return false };
    let Err(CommandError(text)) = check_rights(context, connection, spec, args, Way::Direct) else {
        return false;
    };
    context.count_rejected(spec, &text);
    if let Waiting::Key(blocked) = waiting.leave(connection) {
        waiting.forget(context, store, connection.db, &blocked);
    }
    connection.reply(|reply| reply.error(text));
    if let Some(connection) = clients.connections.take(conn) {
        core.settle(connection);
    }
    true
}
