//! HELLO: authentication, client name and protocol version.

use engine::args::Args;
use engine::command::call::{Run, ServerCommand};
use engine::command::table::find_command;
use engine::number::parse_i64;
use engine::reply::{Protocol, Reply};

use super::client::{check_name, set_name};
use super::login::{credentials_of, log_in};
use super::modules::write_modules;
use crate::connection::Connection;
use crate::connection::session::SessionChange;
use crate::context::Context;
use crate::replica::Replication;

pub const HELLO_UNAUTHENTICATED: &str = "NOAUTH HELLO must be called with the client already \
     authenticated, otherwise the HELLO <proto> AUTH <user> <pass> option can be used to \
     authenticate the client and select the RESP protocol version at the same time";

/// The parsed arguments of HELLO.
pub struct Hello<'a> {
    pub protocol: Option<Protocol>,
    /// User and password.
    pub login: Option<(&'a [u8], &'a [u8])>,
    pub name: Option<&'a [u8]>,
}

impl Hello<'_> {
    /// `args` includes the command name.
    pub fn parse<'a>(args: &[&'a [u8]]) -> Result<Hello<'a>, String> {
        let protocol = match args.get(1).map(|arg| parse_i64(arg)) {
            None => None,
            Some(Some(2)) => Some(Protocol::Resp2),
            Some(Some(3)) => Some(Protocol::Resp3),
            Some(Some(_)) => return Err("NOPROTO unsupported protocol version".into()),
            Some(None) => {
                return Err("ERR Protocol version is not an integer or out of range".into());
            }
        };
        let mut hello = Hello { protocol, login: None, name: None };
        let mut rest = args.get(2..).unwrap_or_default();
        while let Some(option) = rest.first() {
            rest = match rest {
                [_, user, password, rest @ ..] if option.eq_ignore_ascii_case(b"auth") => {
                    hello.login = Some((user, password));
                    rest
                }
                [_, name, rest @ ..] if option.eq_ignore_ascii_case(b"setname") => {
                    hello.name = Some(name);
                    rest
                }
                _ => {
                    let option = String::from_utf8_lossy(option);
                    return Err(format!("ERR Syntax error in HELLO option '{option}'"));
                }
            };
        }
        Ok(hello)
    }
}

pub(crate) fn hello(
    context: &mut Context,
    replication: &Replication,
    connection: &mut Connection,
    args: Args<'_>,
    in_exec: bool,
) {
    if let Err(text) = try_hello(context, connection, args, in_exec) {
        return connection.reply(|reply| reply.error(&text));
    }
    let version = context.config.discovery.version_text();
    let id = connection.client_id as i64;
    let role = if replication.replicas.is_grouped()
        && !replication.leadership.leads()
        && !context.config.discovery.follower_acts_as_master()
        || replication.appears_as_replica(context, connection)
    {
        "replica"
    } else {
        "master"
    };
    let mode_fields: &[_] = match connection.is_sentinel {
        true => &[("mode", "sentinel")],
        false => &[("mode", context.config.discovery.mode()), ("role", role)],
    };
    connection.reply(|reply| {
        reply.map(5 + mode_fields.len());
        for (name, value) in [("server", "redis"), ("version", &version)] {
            reply.bulk(name.as_bytes());
            reply.bulk(value.as_bytes());
        }
        reply.bulk(b"proto");
        reply.integer(if reply.is_resp3() { 3 } else { 2 });
        reply.bulk(b"id");
        reply.integer(id);
        for (name, value) in mode_fields {
            reply.bulk(name.as_bytes());
            reply.bulk(value.as_bytes());
        }
        reply.bulk(b"modules");
        write_modules(reply);
    });
}

fn try_hello(
    context: &mut Context,
    connection: &mut Connection,
    args: Args<'_>,
    in_exec: bool,
) -> Result<(), String> {
    let arg_list: Vec<&[u8]> = args.iter_from(0).collect();
    let Hello { protocol, login, name } = Hello::parse(&arg_list)?;
    name.map_or(Ok(()), check_name)?;
    if let Some(login) = login {
        log_in(context, connection, args.at(0), login, in_exec)?;
    }
    if context.auth.is_unauthenticated(connection) {
        return Err(HELLO_UNAUTHENTICATED.into());
    }
    if let Some(name) = name {
        set_name(connection, name)?;
    }
    if let Some(protocol) = protocol {
        connection.change_session(SessionChange::Protocol(protocol));
    }
    Ok(())
}

/// Repeats the effect of an AUTH or HELLO that has succeeded in a transaction, without its checks.
/// False if the user has been deleted since.
pub(crate) fn apply_login(context: &Context, connection: &mut Connection, args: Args<'_>) -> bool {
    let Ok(spec) = find_command(args) else { return false };
    if let Some((name, _)) = credentials_of(spec, args) {
        let Some(user) = context.auth.users.get(name) else { return false };
        connection.change_session(SessionChange::Login(context.login_as(user)));
    }
    if matches!(spec.run, Run::Server(ServerCommand::Hello))
        && let Ok(Hello { protocol, name, .. }) = Hello::parse(&Vec::from_iter(args.iter_from(0)))
    {
        let name = name.map(|name| SessionChange::Name(name.into()));
        for change in protocol.map(SessionChange::Protocol).into_iter().chain(name) {
            connection.change_session(change);
        }
    }
    true
}

/// The HELLO reply of a server that is not ready yet, in the given protocol.
pub fn hello_early(protocol: Protocol, role: &str, mode: &str, version: &str) -> String {
    let (begins, proto) = match protocol {
        Protocol::Resp2 => ("*14", 2),
        Protocol::Resp3 => ("%7", 3),
    };
    let bulk = |text: &str| format!("${}\r\n{text}\r\n", text.len());
    let fields = ["server", "redis", "version", version].map(bulk).concat();
    let rest = ["mode", mode, "role", role, "modules"].map(bulk).concat();
    let mut modules = Vec::new();
    write_modules(&mut Reply::new(&mut modules, protocol));
    let rest = rest + String::from_utf8_lossy(&modules).trim_end();
    format!("{begins}\r\n{fields}$5\r\nproto\r\n:{proto}\r\n$2\r\nid\r\n:0\r\n{rest}")
}
