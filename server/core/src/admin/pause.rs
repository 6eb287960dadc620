//! CLIENT PAUSE: suspends all commands, or only writes, for a given time. During a pause, expired
//! keys are hidden but not deleted, so nothing is written.

use engine::args::Args;
use engine::command::call::{Run, ServerCommand};
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::{MAY_REPLICATE, WRITE};
use engine::command::table::{find_command, unknown_or_arity};
use engine::number::parse_i64;

use crate::connection::Connection;
use crate::context::Context;
use crate::fan_outs::{FanOuts, ReplyKind};
use crate::mesh::routing::fan_out::CoreRequest;
use crate::script::Scripts;

pub(crate) fn client_pause(
    context: &Context,
    fan_outs: &mut FanOuts,
    connection: &mut Connection,
    args: Args<'_>,
) {
    let pauses_all = match args.len() {
        3 => true,
        4 if args.is(3, "all") => true,
        4 if args.is(3, "write") => false,
        4 => {
            return connection.reply(|reply| {
                reply.error("ERR CLIENT PAUSE mode must be WRITE or ALL");
            });
        }
        _ => {
            let error = unknown_or_arity(args);
            return connection.reply(|reply| reply.error(&error.0));
        }
    };
    let error = match parse_i64(args.at(2)) {
        None => "ERR timeout is not an integer or out of range",
        Some(..0) => "ERR timeout is negative",
        Some(ms @ 0..) => {
            let until_ns = (ms as u64).checked_mul(1_000_000);
            match until_ns.and_then(|ns| context.now.mono_ns.checked_add(ns)) {
                None => "ERR timeout is out of range",
                Some(until_ns) => {
                    let request = CoreRequest::Pause { until_ns, all: pauses_all };
                    return fan_outs.ask(request, ReplyKind::Ok);
                }
            }
        }
    };
    connection.reply(|reply| reply.error(error));
}

/// Whether a command has to wait until the pause is over.
#[cold]
pub(crate) fn is_paused(
    context: &Context,
    scripts: &Scripts,
    connection: &Connection,
    spec: &CommandSpec,
    args: Args<'_>,
) -> bool {
    if context.pause.holds_reads() {
        return true;
    }
    let is_write = |spec: &CommandSpec, args| {
        spec.has(WRITE | MAY_REPLICATE) && !scripts.only_reads(spec, args)
    };
    let queued = connection.transaction.iter().flat_map(|t| t.commands());
    is_write(spec, args)
        || matches!(spec.run, Run::Server(ServerCommand::Exec))
            && queued
                .into_iter()
                .any(|c| find_command(c.as_args()).is_ok_and(|spec| is_write(spec, c.as_args())))
}
