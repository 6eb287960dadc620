//! Logins by password and by certificate, and their delay after failures.

use engine::args::{Args, OwnedArgs};
use engine::command::call::{Run, ServerCommand};
use engine::command::spec::CommandSpec;

use super::rights::report;
use crate::acl::check::Reason;
use crate::acl::password::Passwords;
use crate::acl::table::WRONG_PASSWORD;
use crate::acl::user::DEFAULT;
use crate::connection::Connection;
use crate::connection::login::Login;
use crate::connection::tunnel::Until;
use crate::connection::waiting::Waiting;
use crate::context::Context;

const NO_PASSWORD_SET: &str = "ERR AUTH <password> called without any password configured for the \
    default user. Are you sure your configuration is correct?";
const CANNOT_WAIT: &str = "ERR Too many logins from this address have failed. Log in outside MULTI";

pub(crate) fn auth(context: &mut Context, connection: &mut Connection, args: Args<'_>) {
    let result = match args.len() {
        2 if context.users.default_user().passwords == Passwords::Any => Err(NO_PASSWORD_SET),
        2 => log_in(context, connection, args.at(0), (DEFAULT, args.at(1))),
        3 => log_in(context, connection, args.at(0), (args.at(1), args.at(2))),
        _ => Err("ERR syntax error"),
    };
    connection.reply_result(result.map_err(str::to_owned));
}

/// A failure leaves the connection's user as it was.
pub(crate) fn log_in(
    context: &mut Context,
    connection: &mut Connection,
    command: &[u8],
    (name, password): (&[u8], &[u8]),
) -> Result<(), &'static str> {
    if !std::mem::take(&mut connection.login.has_waited) && delay_ms(context, connection) > 0 {
        return Err(CANNOT_WAIT);
    }
    let Some(user) = context.users.authenticate(name, password) else {
        report(context, connection, (Reason::Password, "toplevel"), command, name);
        return Err(WRONG_PASSWORD);
    };
    connection.login = Login::new(user, true);
    Ok(())
}

/// Logs a new connection in as the first of a verified certificate's names that is an enabled
/// user. A user with `nopass` does not count: the certificate would only seem to protect it.
pub fn log_in_by_certificate(
    context: &mut Context,
    connection: &mut Connection,
    names: &[impl AsRef<[u8]>],
) {
    let named = names.iter().filter_map(|name| context.users.get(name.as_ref()));
    if let Some(user) = { named }.find(|user| user.is_enabled && !user.is_open()) {
        return connection.login = Login::new(user, true);
    }
    let name = names.first().map_or(&[][..], AsRef::as_ref);
    report(context, connection, (Reason::Certificate, "toplevel"), b"", name);
}

/// The wait before a command, if it is a login that has to wait. A right password waits as long as
/// a wrong one. Otherwise a guesser would take the lack of a quick reply for the answer.
pub(crate) fn wait_before(
    context: &mut Context,
    connection: &Connection,
    spec: &CommandSpec,
    args: Args<'_>,
) -> Option<Waiting> {
    let is_login = match spec.run {
        Run::Server(ServerCommand::Auth) => true,
        Run::Server(ServerCommand::Hello) => (2..args.len()).any(|at| args.is(at, "auth")),
        _ => false,
    };
    if !is_login || connection.login.has_waited || connection.transaction.is_some() {
        return None;
    }
    let until_ns = context.deadline_after(delay_ms(context, connection))?;
    if connection.is_tunnel_busy() {
        return Some(Waiting::for_tunnel(args, Until::Empty));
    }
    context.stats.logins_delayed += 1;
    Some(Waiting::Login { command: OwnedArgs::copy_of(args), until_ns })
}

fn delay_ms(context: &Context, connection: &Connection) -> u64 {
    let delay_ms = context.failed_logins.delay_ms(connection.peer.ip(), context.now.mono_ns);
    delay_ms.min(context.config.access.delay_ms_max)
}
