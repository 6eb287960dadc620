//! ACL checks for direct commands, EXEC and script calls.

use std::sync::Arc;

use base::acl::check::{Reason, Request};
use base::acl::log::Refusal;
use base::acl::user::User;
use base::limits::ACL_LOGGED_BYTES_MAX;
use engine::args::Args;
use engine::command::call::{Run, ServerCommand};
use engine::command::property::Property;
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::{INDEX, LINKED_KEYS, NO_MULTI, UNQUEUED};
use engine::error::{CommandError, CommandResult};
use engine::keyspace::Shards;
use engine::settings::VisibleKeys;

use super::bars;
use super::client::client_line;
use crate::connection::Connection;
use crate::connection::session::SessionChange;
use crate::context::{COORDINATOR, Context};
use crate::mesh::message::Message;
use crate::mesh::routing::fan_out::CoreRequest;

/// When a command is checked.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum CheckSite {
    /// The command has arrived, or resumes after a wait.
    Direct,
    /// EXEC is about to run it.
    Exec,
    /// A script calls it in this database.
    Script(u16),
}

const ACL_CHANGED: &str = "NOPERM ACLs rules changed between the moment the transaction was \
    accumulated and the EXEC call. This command is no longer allowed for the following reason: no \
    permission";

pub(super) const FORBIDDEN_DESTINATION: &str =
    "TSDB: no write permission for the destination of a rule";

/// Checks a command, and logs a refusal.
#[inline]
pub(crate) fn check_permissions(
    context: &mut Context,
    connection: &Connection,
    spec: &'static CommandSpec,
    args: Args<'_>,
    call_site: CheckSite,
) -> CommandResult {
    match connection.login.is_limited() {
        true => check_restricted_user(context, connection, spec, args, call_site),
        false => Ok(()),
    }
}

#[inline(never)]
fn check_restricted_user(
    context: &mut Context,
    connection: &Connection,
    spec: &'static CommandSpec,
    args: Args<'_>,
    call_site: CheckSite,
) -> CommandResult {
    if call_site == CheckSite::Direct && is_checked_by_follower(connection, spec) {
        return Ok(());
    }
    let is_queued = call_site == CheckSite::Direct && connection.transaction.is_some();
    let (db, acl_context) = match call_site {
        CheckSite::Direct if is_queued => (connection.queued_db(), "multi"),
        CheckSite::Direct => (connection.db, "toplevel"),
        CheckSite::Exec => (connection.db, "multi"),
        CheckSite::Script(db) => (db, "lua"),
    };
    let (request, user) = (Request { spec, args, db }, connection.login.user());
    if let Some(error) = bars::error_of(connection, request) {
        return Err(error);
    } else if !user.is_limited()
        || call_site == CheckSite::Direct && is_part_of_sync(connection, spec, args)
    {
        return Ok(());
    }
    let Err(denial) = request.check(user) else {
        // The search route checks the keys that a label query has found.
        let is_deferred = is_queued || call_site == CheckSite::Direct && spec.group == "timeseries";
        let result =
            if is_deferred { Ok(()) } else { check_indirect_keys(context, &request, user) };
        // The object is the index, or the key whose elements fill the patterns.
        let object = args.get(1).filter(|_| spec.group != "timeseries").unwrap_or(b"*");
        let denial = (Reason::Key, acl_context);
        return result.inspect_err(|_| log_denial(context, connection, spec, denial, object));
    };
    // Clients send it unprompted. While it is disabled, it fails as an unknown subcommand.
    if spec.name == "maint_notifications" && !context.config.discovery.has_move_notices {
        return Ok(());
    }
    log_denial(context, connection, spec, (denial.reason, acl_context), request.object(denial));
    let (prefix, explanation) = match (call_site, denial.reason) {
        (CheckSite::Direct, _) => ("NOPERM ", request.explain(user, denial)),
        (CheckSite::Script(_), _) => ("ERR ACL failure in script: ", request.explain(user, denial)),
        (CheckSite::Exec, Reason::Command) => {
            (ACL_CHANGED, " to execute the command or subcommand".into())
        }
        (CheckSite::Exec, Reason::Key) => (ACL_CHANGED, " to touch the specified keys".into()),
        (CheckSite::Exec, Reason::Channel) => {
            (ACL_CHANGED, " to access one of the channels used as arguments".into())
        }
        (CheckSite::Exec, _) => (ACL_CHANGED, Vec::new()),
    };
    Err(CommandError::from_text([prefix.as_bytes(), &explanation].concat()))
}

/// Records a denied command in the audit log, ACL LOG and the counters.
pub(crate) fn log_denial(
    context: &mut Context,
    connection: &Connection,
    spec: &CommandSpec,
    (reason, acl_context): (Reason, &'static str),
    object: &[u8],
) {
    context.audit_client("denied", connection, |line| {
        let line = line.text("command", spec.full_name);
        let line = line.text("reason", Reason::NAMES[reason as usize]);
        line.text("object", object).text("context", acl_context)
    });
    report_denial(context, connection, reason, acl_context, object, &connection.login.user().name);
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

/// Whether this is an export command run on behalf of SYNC, whose permission suffices as in Redis.
/// If a proxied client sent the export command itself, its follower has checked it.
fn is_part_of_sync(connection: &Connection, spec: &CommandSpec, args: Args<'_>) -> bool {
    let may_sync = |sync| is_permitted(connection, sync, args.head(1), connection.db);
    (connection.sync.is_running || connection.is_tunnelled())
        && matches!(spec.full_name, "exportbegin" | "exportread")
        && engine::command::table::find(b"sync").is_some_and(may_sync)
}

/// Whether the client may run a command in a database. Nothing is logged.
pub(crate) fn is_permitted(
    connection: &Connection,
    spec: &'static CommandSpec,
    args: Args<'_>,
    db: u16,
) -> bool {
    let request = Request { spec, args, db };
    !connection.login.is_limited()
        || bars::error_of(connection, request).is_none()
            && request.check(connection.login.user()).is_ok()
}

/// As [`check_permissions`] for a command that runs now, without a connection. Nothing is logged.
pub(crate) fn is_granted(
    context: &Context,
    user: &User,
    spec: &'static CommandSpec,
    args: Args<'_>,
    db: u16,
) -> bool {
    let request = Request { spec, args, db };
    request.check(user).is_ok()
        && check_indirect_keys(context, &request, user).is_ok()
        && (!deletes_in_destinations(spec) || request.may_write(user, None))
        && (!spec.is(Property::ShowsKeyNames) || user.visible_keys(db).0.is_none())
}

/// Whether a command needs [`check_destinations`] or [`visible_keys`]. It must then run at its
/// client's core.
#[inline(always)]
pub(crate) fn needs_user(connection: &Connection, spec: &CommandSpec) -> bool {
    connection.login.is_limited()
        && (deletes_in_destinations(spec) || spec.is(Property::ShowsKeyNames))
}

/// The keys that a command of this client may list.
pub(crate) fn visible_keys(connection: &Connection, spec: &CommandSpec, db: u16) -> VisibleKeys {
    match connection.login.is_limited() && spec.is(Property::ShowsKeyNames) {
        true => connection.login.user().visible_keys(db),
        false => VisibleKeys::default(),
    }
}

#[inline(always)]
fn deletes_in_destinations(spec: &CommandSpec) -> bool {
    spec.has(LINKED_KEYS) && spec.name == "ts.del"
}

/// Checks the destinations of a series whose shard is held here, and logs a refusal.
#[cold]
pub(crate) fn check_destinations(
    (context, shards): (&mut Context, &Shards),
    connection: &Connection,
    request: Request<'_>,
    acl_context: &'static str,
) -> CommandResult {
    let Some(key) = forbidden_destination(shards, request, connection.login.user()) else {
        return Ok(());
    };
    log_denial(context, connection, request.spec, (Reason::Key, acl_context), key);
    Err(CommandError::from_text(format!("NOPERM {FORBIDDEN_DESTINATION}")))
}

/// A destination in which the command would delete, although the user may not write it.
pub(super) fn forbidden_destination<'a>(
    shards: &'a Shards,
    request: Request<'a>,
    user: &User,
) -> Option<&'a [u8]> {
    let source = request.args.get(1).filter(|_| deletes_in_destinations(request.spec))?;
    engine::command::series::compaction::destinations(shards, request.db, source)
        .find(|key| !request.may_write(user, Some(key)))
}

/// Checks the keys that a command reaches through an index or a pattern.
pub(super) fn check_indirect_keys(
    context: &Context,
    request: &Request<'_>,
    user: &User,
) -> CommandResult {
    match request.spec.has(INDEX) {
        true => request.check_index(user, &context.settings.catalog),
        false => request.check_patterns(user),
    }
}

/// Refreshes a connection's permissions. False if its user is gone, or may no longer see what the
/// connection listens to.
pub(crate) fn refresh_login(context: &Context, connection: &mut Connection) -> bool {
    connection.login.set_bars(context.bars.as_ref());
    let (users, old_user) = (&context.auth.users, connection.login.user());
    let Some(user) = users.get_again(&old_user.name, old_user.generation) else { return false };
    if Arc::ptr_eq(old_user, user) {
        return true;
    }
    connection.change_session(SessionChange::Rights(Arc::clone(user)));
    connection.may_keep_listening()
}

/// Counts a denial and sends it to core 0, which keeps the ACL LOG. A wrong password goes to all
/// cores, since each delays further logins from that address.
#[cold]
pub(crate) fn report_denial(
    context: &mut Context,
    connection: &Connection,
    reason: Reason,
    acl_context: &'static str,
    object: &[u8],
    user: &[u8],
) {
    let truncate = |text: &[u8]| text[..text.len().min(ACL_LOGGED_BYTES_MAX)].to_vec();
    let refusal = Refusal {
        reason,
        context: acl_context,
        object: truncate(object),
        user: truncate(user),
        client: truncate(client_line(context, connection, true).as_bytes()),
        address: connection.peer.ip(),
    };
    context.counters.add(reason.into(), 1);
    record_denial(context, &refusal);
    let from = context.id;
    let ticket = context.next_ticket();
    let refusal = Arc::new(refusal);
    for core in context.other_cores().filter(|it| *it == COORDINATOR || reason == Reason::Password)
    {
        let request = CoreRequest::Refused(Arc::clone(&refusal));
        context.outbox.send(core, Message::Request { from, ticket, request });
    }
}

pub(crate) fn record_denial(context: &mut Context, refusal: &Refusal) {
    if refusal.reason == Reason::Password {
        context.auth.failed_logins.note(refusal.address, context.now.mono_ns);
    }
    if context.is_coordinator() {
        let entries_max = context.config.access.log_entries_max;
        context.auth.acl_log.add(refusal.clone(), context.now.unix_us / 1000, entries_max);
    }
}
