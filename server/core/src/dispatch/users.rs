//! Commands that change users.

use base::acl::lines::UserLines;
use base::acl::password::Hash;
use base::acl::record::Record;
use engine::args::Args;
use engine::error::{CommandError, CommandResult};
use engine::system::Section;
use replication::version::Version;

use crate::admin::acl_command::changes_of;
use crate::admin::audit::audit_users;
use crate::connection::Connection;
use crate::core::{Core, system};

const LIMITS_NEED_VERSION: &str = "ERR The rules maxclients and maxrate need cluster version 12. \
    Upgrade all nodes, and run quoring-ctl raise-version";

/// Identifies an ACL SETUSER together with the record that it has left.
fn digest(args: Args<'_>, record: &[u8]) -> Hash {
    let words = args.iter_from(2).chain([record]);
    Hash::of(words.map(|word| Hash::of(word).to_string()).collect::<String>().as_bytes())
}

/// ACL SETUSER, DELUSER and LOAD.
///
/// Cluster clients send ACL SETUSER to every master. A repetition succeeds as long as the user is
/// unchanged, although the password that it removes is already gone.
pub(super) fn change_users(
    core: &mut Core,
    connection: &mut Connection,
    subcommand: &str,
    args: Args<'_>,
) {
    let may_repeat = subcommand == "setuser"
        && (connection.scope.is_some() || core.replication.leadership.routes_by_slot());
    let changes = changes_of(&core.context, subcommand, args);
    if changes.is_err() && may_repeat {
        let record = core.context.system.records().get(Section::Users, args.at(2));
        if record.is_some_and(|it| core.context.shared.totals.has_user_change(digest(args, it))) {
            return connection.reply(|reply| reply.ok());
        }
    }
    let result = changes.and_then(|(edits, loaded)| {
        if core.context.lacks_version(Version::USER_LIMITS) && edits.iter().any(Record::has_limits)
        {
            return Err(CommandError::new(LIMITS_NEED_VERSION));
        }
        let count = edits.iter().filter(|(_, record)| record.is_some()).count();
        system::edit(core, Section::Users, edits.clone())?;
        remember_lines(core, loaded)?;
        audit_users(&core.context, connection, subcommand, args, &edits);
        for record in edits.iter().filter_map(|(_, record)| record.as_ref()).filter(|_| may_repeat)
        {
            core.context.shared.totals.record_user_change(digest(args, record));
        }
        Ok(count)
    });
    connection.reply(|reply| match result {
        Ok(count) if subcommand == "deluser" => reply.count(count),
        Ok(_) => reply.ok(),
        Err(CommandError(text)) => reply.error(text),
    });
}

/// Logs the lines that ACL LOAD has read, or that the node has none, together with the change. The
/// next start can then tell an edit from an unchanged file.
fn remember_lines(core: &mut Core, loaded: Option<UserLines>) -> CommandResult {
    let records = core.context.system.records();
    let unrecorded = core.context.auth.unrecorded_lines.as_ref();
    let empty = unrecorded.filter(|lines| lines.is_empty() && lines.are_first(records));
    match loaded.as_ref().or(empty) {
        Some(lines) => system::edit(core, Section::Settings, lines.digest_edits(records)),
        None => Ok(()),
    }
}
