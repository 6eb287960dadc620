//! Logins by password, token and certificate, and their delay after failures.

use std::sync::Arc;

use base::acl::check::Reason;
use base::acl::password::Passwords;
use base::acl::table::WRONG_PASSWORD;
use base::acl::token::{Rejection, is_like_token, reject};
use base::acl::user::{DEFAULT, User};
use base::machine::accounts::Count;
use engine::args::{Args, OwnedArgs};
use engine::command::call::{Run, ServerCommand};
use engine::command::spec::CommandSpec;

use super::permissions::report_denial;
use super::tokens::{self, VerifiedToken};
use crate::connection::Connection;
use crate::connection::meter::TOO_MANY_CLIENTS;
use crate::connection::session::SessionChange;
use crate::connection::tunnel::TunnelWait;
use crate::connection::waiting::Waiting;
use crate::context::Context;
use crate::metrics::counters::Counter;

const NO_PASSWORD_SET: &str = "ERR AUTH <password> called without any password configured for the \
    default user. Are you sure your configuration is correct?";
const THROTTLED_IN_MULTI: &str =
    "ERR Too many logins from this address have failed. Log in outside MULTI";

pub(crate) fn auth(
    context: &mut Context,
    connection: &mut Connection,
    args: Args<'_>,
    in_exec: bool,
) {
    let result = match args.len() {
        2 if context.auth.users.default_user().passwords == Passwords::Any => Err(NO_PASSWORD_SET),
        2 => log_in(context, connection, args.at(0), (DEFAULT, args.at(1)), in_exec),
        3 => log_in(context, connection, args.at(0), (args.at(1), args.at(2)), in_exec),
        _ => Err("ERR syntax error"),
    };
    connection.reply_result(result.map_err(str::to_owned));
}

/// On failure, the connection keeps its user and its token's expiry.
pub(crate) fn log_in(
    context: &mut Context,
    connection: &mut Connection,
    command: &[u8],
    (name, password): (&[u8], &[u8]),
    in_exec: bool,
) -> Result<(), &'static str> {
    connection.login.awaits_keys_until_ns = None;
    if !std::mem::take(&mut connection.login.has_waited) && delay_ms(context, connection) > 0 {
        return Err(THROTTLED_IN_MULTI);
    }
    match authenticate(context, name, password, in_exec) {
        Ok((user, token)) => {
            let login = context.login_as(&user);
            // EXEC may run on another node. Its client is refused at its next command instead.
            if !in_exec && !connection.is_sentinel && !connection.meter.has_room_for(&login) {
                login.account.add(Count::RejectedConnections, 1);
                context.audit_client("login-refused", connection, |line| {
                    let detail = "the user has its maximum number of connections";
                    line.text("name", name).text("reason", "maxclients").text("detail", detail)
                });
                return Err(TOO_MANY_CLIENTS);
            }
            connection.change_session(SessionChange::Login(login));
            token.iter().for_each(|token| tokens::schedule_expiry(context, connection, token));
            context.audit_client("login", connection, |line| {
                let line = line.text("method", user.method.name());
                let Some(VerifiedToken { subject, lifetime_ms: lasts_ms }) = token else {
                    return line;
                };
                line.text("subject", subject).number("seconds", lasts_ms / 1000)
            });
            Ok(())
        }
        Err(rejection) => {
            let name = if is_like_token(name) { b"(redacted)" } else { name };
            if context.auth.users.get(name).is_some_and(|user| !user.method.takes_password()) {
                let Rejection { reason, detail } = &rejection;
                tokens::log_token_failure(context, connection, name, reason, detail);
            }
            record_failed_login(context, connection, Reason::Password, command, name, &rejection);
            // The restore may not have reached this user yet, and clients give up after WRONGPASS.
            let may_be_restored = context.is_incomplete() && name != DEFAULT;
            Err(if may_be_restored { super::bars::LOADING_ERROR } else { WRONG_PASSWORD })
        }
    }
}

/// Logs a new connection in as the first of a verified certificate's names that is an enabled
/// user. A user with `nopass` does not count: the certificate would only seem to protect it.
pub(crate) fn log_in_by_certificate(
    context: &mut Context,
    connection: &mut Connection,
    names: &[impl AsRef<[u8]>],
) {
    let mut candidates = names.iter().filter_map(|name| context.auth.users.get(name.as_ref()));
    let is_eligible =
        |user: &User| user.is_enabled && !user.is_open() && user.method.takes_certificate();
    if let Some(user) = candidates.find(|user| is_eligible(user)) {
        connection.change_session(SessionChange::Login(context.login_as(user)));
        return context.audit_client("login", connection, |it| it.text("method", "certificate"));
    }
    let name = names.first().map_or(&[][..], AsRef::as_ref);
    let detail = "it names no enabled user who logs in by certificate".into();
    let rejection = Rejection { reason: "certificate", detail };
    record_failed_login(context, connection, Reason::Certificate, b"", name, &rejection);
}

/// The delay for a login command, if any. A correct password waits as long as a wrong one;
/// otherwise the lack of a quick reply would reveal that a guess was wrong.
pub(crate) fn login_delay(
    context: &mut Context,
    connection: &mut Connection,
    spec: &CommandSpec,
    args: Args<'_>,
) -> Option<Waiting> {
    let credentials = credentials_of(spec, args).filter(|_| connection.transaction.is_none())?;
    let delay_ms = if connection.login.has_waited { 0 } else { delay_ms(context, connection) };
    let until_ns = context.deadline_after(delay_ms);
    let until_ns = until_ns.or_else(|| tokens::delay_until_ns(context, connection, credentials))?;
    if connection.is_tunnel_busy() {
        return Some(Waiting::for_tunnel(args, TunnelWait::Empty));
    }
    context.counters.add(Counter::LoginsDelayed, u64::from(delay_ms > 0));
    Some(Waiting::Login { command: OwnedArgs::copy_of(args), until_ns })
}

/// The user and the password of AUTH or HELLO. Of several in a HELLO the last counts.
pub(super) fn credentials_of<'a>(
    spec: &CommandSpec,
    args: Args<'a>,
) -> Option<(&'a [u8], &'a [u8])> {
    match spec.run {
        Run::Server(ServerCommand::Auth) if args.len() == 2 => Some((DEFAULT, args.at(1))),
        Run::Server(ServerCommand::Auth) => Some((args.get(1)?, args.get(2)?)),
        Run::Server(ServerCommand::Hello) => {
            let (mut index, mut credentials) = (2, None);
            while index + 2 < args.len() {
                let is_login = args.is(index, "auth");
                credentials =
                    is_login.then(|| (args.at(index + 1), args.at(index + 2))).or(credentials);
                index += if is_login { 3 } else { 2 };
            }
            credentials
        }
        _ => None,
    }
}

fn authenticate(
    context: &Context,
    name: &[u8],
    password: &[u8],
    in_exec: bool,
) -> Result<(Arc<User>, Option<VerifiedToken>), Rejection> {
    if let Some(user) = context.auth.users.authenticate(name, password) {
        return Ok((Arc::clone(user), None));
    }
    match context.auth.users.get(name) {
        None => reject("unknown-user", "there is no such user"),
        Some(user) if !user.is_enabled => reject("user-off", "the user is off"),
        Some(user) if user.method.takes_password() => reject("wrong-password", "wrong password"),
        Some(user) if !user.method.takes_token() => {
            reject("wrong-method", "the user logs in by certificate")
        }
        // EXEC cannot wait for signing keys or for check budget, and may run on another node.
        Some(_) if in_exec => reject("in-transaction", "a token is not accepted inside MULTI"),
        Some(user) => Ok((Arc::clone(user), Some(tokens::verify_token(context, user, password)?))),
    }
}

fn record_failed_login(
    context: &mut Context,
    connection: &Connection,
    kind: Reason,
    command: &[u8],
    name: &[u8],
    Rejection { reason, detail }: &Rejection,
) {
    context.audit_client("login-refused", connection, |line| {
        line.text("name", name).text("reason", reason).text("detail", detail)
    });
    report_denial(context, connection, kind, "toplevel", command, name);
}

fn delay_ms(context: &Context, connection: &Connection) -> u64 {
    let delay_ms = context.auth.failed_logins.delay_ms(connection.peer.ip(), context.now.mono_ns);
    delay_ms.min(context.config.access.delay_ms_max)
}
