//! Commands of one connection: PING, SELECT and related commands.

use engine::args::Args;
use engine::command::parse;
use engine::command::slots::NO_CLUSTER;
use engine::command::spec::CommandSpec;
use engine::reply::{Protocol, Reply};
use replication::version::Version;

use super::audit::audit_admin_command;
use crate::connection::Connection;
use crate::connection::session::{SessionChange, SessionFlag};
use crate::context::Context;
use crate::fan_outs::{FanOuts, ReplyKind};
use crate::mesh::routing::fan_out::CoreRequest;
use crate::replica::Replication;

/// The default of `reported-version`. Below it, redis-py refuses client-side caching.
pub const REDIS_VERSION: &str = "7.4.0";

/// MODULE and its subcommands.
pub(crate) fn module_command(connection: &mut Connection, args: Args<'_>) {
    connection.reply(|reply| match args.is(1, "list") {
        true => super::modules::write_modules(reply),
        false => reply.error("ERR modules are not supported"),
    });
}

/// SHUTDOWN [NOSAVE | SAVE] [NOW] [FORCE] [ABORT]. Acknowledged writes are saved regardless of the
/// options. With NOW, a leader does not transfer leadership first. As in Redis, the connection
/// closes without a reply.
pub(crate) fn shutdown(
    context: &Context,
    fan_outs: &mut FanOuts,
    connection: &mut Connection,
    args: Args<'_>,
) {
    let options = ["nosave", "save", "now", "force", "abort"];
    let mut given = [false; 5];
    for index in 1..args.len() {
        let Some(option) = options.iter().position(|option| args.is(index, option)) else {
            return connection.reply(|reply| reply.error("ERR syntax error"));
        };
        given[option] = true;
    }
    let [nosave, save, is_immediate, _, abort] = given;
    if abort && args.len() > 2 || nosave && save {
        return connection.reply(|reply| reply.error("ERR syntax error"));
    }
    audit_admin_command(context, connection, args.iter_from(0));
    if abort {
        return connection.reply(|reply| {
            reply.error("ERR No shutdown in progress.");
        });
    }
    fan_outs.ask(CoreRequest::Shutdown { at_once: is_immediate }, ReplyKind::Nothing);
    connection.closing = true;
}

pub(crate) fn ping(connection: &mut Connection, args: Args<'_>) {
    if args.len() > 2 {
        let error = engine::error::wrong_arity("ping");
        return connection.reply(|reply| reply.error(&error.0));
    }
    let text = args.get(1);
    if connection.is_subscribed() && connection.protocol == Protocol::Resp2 {
        return connection.reply(|reply| {
            reply.array(2);
            reply.bulk(b"pong");
            reply.bulk(text.unwrap_or_default());
        });
    }
    connection.reply(|reply| match text {
        Some(text) => reply.bulk(text),
        None => reply.simple("PONG"),
    });
}

/// READONLY, READWRITE and ASKING.
pub(crate) fn set_read_mode(
    context: &mut Context,
    replication: &Replication,
    connection: &mut Connection,
    spec: &CommandSpec,
) {
    let is_asking = spec.name == "asking";
    if !context.config.discovery.cluster_enabled
        && (is_asking || !replication.replicas.is_grouped())
    {
        return connection.reply(|reply| reply.error(NO_CLUSTER.0));
    }
    if !is_asking {
        let is_on = spec.name == "readonly";
        let reads_shards = is_on && connection.is_at_replica_port(&context.config);
        connection.change_session(SessionChange::Flag(SessionFlag::ReadsReplica, is_on));
        connection
            .change_session(SessionChange::Flag(SessionFlag::ReadsFollowerShards, reads_shards));
        if is_on {
            context.announce_readers();
        }
    }
    connection.reply_ok();
}

pub(crate) fn select(context: &Context, connection: &mut Connection, args: Args<'_>) {
    let mut databases = context.settings.databases;
    // Clients select as they connect, perhaps before this node has seen the cluster adopt its
    // setting. The cluster never refuses that at this version.
    if !context.lacks_version(Version::DATABASES) {
        databases.count = databases.count.max(databases.awaited);
    }
    match parse::database(args.at(1), databases) {
        Ok(db) => {
            connection.change_session(SessionChange::Database(db));
            connection.reply_ok();
        }
        Err(error) => connection.reply(|reply| reply.error(&error.0)),
    }
}

pub(crate) fn write_time(context: &Context, reply: &mut Reply<'_>) {
    reply.array(2);
    reply.bulk_integer(context.now.unix_us / 1_000_000);
    reply.bulk_integer(context.now.unix_us % 1_000_000);
}

pub(crate) fn quit(connection: &mut Connection) {
    connection.reply_ok();
    connection.closing = true;
}
