//! Commands that change users.

use base::acl::record::Record;
use engine::args::Args;
use engine::error::CommandError;
use engine::system::{SYSTEM_SHARD, Section};

use crate::admin::acl_command::changes_of;
use crate::admin::audit::audit_users;
use crate::connection::Connection;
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
