//! ACL checks for direct commands, EXEC and script calls.

use std::sync::Arc;

use base::acl::check::{Reason, Request};
use base::acl::log::Refusal;
use base::acl::table::Users;
use base::limits::ACL_LOGGED_BYTES_MAX;
use engine::args::Args;
use engine::command::call::{Run, ServerCommand};
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::{INDEX, NO_MULTI, UNQUEUED};
use engine::error::{CommandError, CommandResult};

use super::client::client_line;
use crate::connection::Connection;
use crate::connection::subscriptions::Kind;
use crate::context::{COORDINATOR, Context};
use crate::mesh::message::Message;
use crate::mesh::question::Question;

/// When a command is checked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Way {
    /// The command has arrived, or resumes after a wait.
    Direct,
    /// EXEC is about to run it.
    Exec,
    /// A script calls it in this database.
    Script(u16),
}

const CHANGED: &str = "NOPERM ACLs rules changed between the moment the transaction was \
    accumulated and the EXEC call. This command is no longer allowed for the following reason: no \
    permission";

/// Checks a command, and logs a refusal.
#[inline]
pub(crate) fn check_rights(
    context: &mut Context,
    connection: &Connection,
    spec: &'static CommandSpec,
    args: Args<'_>,
    way: Way,
) -> CommandResult {
    match connection.login.is_limited() {
        true => check_limited(context, connection, spec, args, way),
        false => Ok(()),
    }
}

#[inline(never)]
fn check_limited(
    context: &mut Context,
    connection: &Connection,
    spec: &'static CommandSpec,
    args: Args<'_>,
    way: Way,
) -> CommandResult {
    if way == Way::Direct
        && (is_checked_by_follower(connection, spec) || is_part_of_sync(connection, spec, args))
    {
        return Ok(());
    }
    let is_queued = way == Way::Direct && connection.transaction.is_some();
    let (db, place) = match way {
        Way::Direct if is_queued => (connection.queued_db(), "multi"),
        Way::Direct => (connection.db, "toplevel"),
        Way::Exec => (connection.db, "multi"),
        Way::Script(db) => (db, "lua"),
    };
    let (request, user) = (Request { spec, args, db }, connection.login.user());
    let Err(denial) = request.check(user) else {
        return match () {
            () if is_queued => Ok(()),
            () if spec.has(INDEX) => request.check_index(user, &context.settings.catalog),
            () => request.check_patterns(user),
        };
    };
    // Clients send it unprompted. While it is disabled, it fails as an unknown subcommand.
    if spec.name == "maint_notifications" && !context.config.discovery.has_move_notices {
        return Ok(());
    }
    context.audit_client("denied", connection, |line| {
        let line = line.text("command", spec.full_name);
        let line = line.text("reason", Reason::NAMES[denial.reason as usize].0);
        line.text("object", request.object(denial)).text("context", place)
    });
    report(context, connection, (denial.reason, place), request.object(denial), &user.name);
    let (before, why) = match (way, denial.reason) {
        (Way::Direct, _) => ("NOPERM ", request.explain(user, denial)),
        (Way::Script(_), _) => ("ERR ACL failure in script: ", request.explain(user, denial)),
        (Way::Exec, Reason::Command) => (CHANGED, " to execute the command or subcommand".into()),
        (Way::Exec, Reason::Key) => (CHANGED, " to touch the specified keys".into()),
        (Way::Exec, Reason::Channel) => {
            (CHANGED, " to access one of the channels used as arguments".into())
        }
        (Way::Exec, _) => (CHANGED, Vec::new()),
    };
    Err(CommandError::from_text([before.as_bytes(), &why].concat()))
}

/// A proxying follower injects some commands itself, and relies on their effect. Commands that it
/// has queued are checked again by EXEC.
fn is_checked_by_follower(connection: &Connection, spec: &CommandSpec) -> bool {
    use ServerCommand::{Multi, Ping, Unwatch};
    let is_queued =
        connection.transaction.is_some() && !spec.has(UNQUEUED | NO_MULTI) && !spec.is_subscribe();
    (connection.is_tunnelled() || connection.replays_own())
        && (is_queued || matches!(spec.run, Run::Server(Multi | Ping | Unwatch)))
}

/// As in Redis, SYNC needs no other permission. A follower has checked its client's own exports.
fn is_part_of_sync(connection: &Connection, spec: &CommandSpec, args: Args<'_>) -> bool {
    let may_sync = |sync| may_run(connection, sync, args.head(1), connection.db);
    (connection.sync.is_running || connection.is_tunnelled())
        && matches!(spec.full_name, "exportbegin" | "exportread")
        && engine::command::table::find(b"sync").is_some_and(may_sync)
}

/// Whether the client may run a command in a database. Nothing is logged.
pub(crate) fn may_run(
    connection: &Connection,
    spec: &'static CommandSpec,
    args: Args<'_>,
    db: u16,
) -> bool {
    !connection.login.is_limited()
        || Request { spec, args, db }.check(connection.login.user()).is_ok()
}

/// Refreshes a connection's rights. False if its user is gone or a subscription is now forbidden.
pub(crate) fn renew_login(users: &Users, connection: &mut Connection) -> bool {
    let before = connection.login.user();
    let Some(user) = users.get_again(&before.name, before.generation) else { return false };
    if Arc::ptr_eq(before, user) {
        return true;
    }
    connection.login.set_user(user);
    let Some(own) = connection.subscriptions.as_ref().filter(|_| !connection.is_sentinel) else {
        return true;
    };
    let may_hear = |kind, name: &[u8]| {
        user.all_selectors().any(|selector| selector.has_channel(name, kind == Kind::Pattern))
    };
    Kind::ALL.into_iter().all(|kind| own.names(kind).iter().all(|name| may_hear(kind, name)))
}

/// Counts a denial and reports it to the coordinator core; a wrong password, to all cores.
#[cold]
pub(crate) fn report(
    context: &mut Context,
    connection: &Connection,
    (reason, place): (Reason, &'static str),
    object: &[u8],
    user: &[u8],
) {
    let cut = |text: &[u8]| text[..text.len().min(ACL_LOGGED_BYTES_MAX)].to_vec();
    let refusal = Refusal {
        reason,
        context: place,
        object: cut(object),
        user: cut(user),
        client: cut(client_line(context, connection, true).as_bytes()),
        address: connection.peer.ip(),
    };
    context.stats.denied[reason as usize] += 1;
    note_refusal(context, &refusal);
    let (from, ticket, refusal) = (context.id, context.next_ticket(), Arc::new(refusal));
    for core in context.other_cores().filter(|it| *it == COORDINATOR || reason == Reason::Password)
    {
        let question = Question::Refused(Arc::clone(&refusal));
        context.outbox.send(core, Message::Ask { from, ticket, question });
    }
}

pub(crate) fn note_refusal(context: &mut Context, refusal: &Refusal) {
    if refusal.reason == Reason::Password {
        context.auth.failed_logins.note(refusal.address, context.now.mono_ns);
    }
    if context.is_coordinator() {
        let entries_max = context.config.access.log_entries_max;
        context.auth.acl_log.add(refusal.clone(), context.now.unix_us / 1000, entries_max);
    }
}
