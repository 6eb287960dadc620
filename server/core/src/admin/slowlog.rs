//! SLOWLOG, with Redis's entry format and truncation rules. Each core keeps the entries of its own
//! clients, and a reply merges them. SLOWLOG STAGES shows slow write batches in the same way.
//! COMMANDLOG, of Valkey, adds logs of large requests and replies.

use base::acl::user::User;
use engine::args::Args;
use engine::command::call::Run;
use engine::command::keys::keys_with_flags;
use engine::command::table::{find_command, unknown_or_arity};
use engine::number::parse_i64;
use engine::reply::Reply;

use crate::connection::Connection;
use crate::context::Context;
use crate::fan_outs::{FanOuts, ReplyKind};
use crate::mesh::routing::fan_out::{CoreRequest, CoreResponse};
use crate::metrics::slowlog::{ARGS_MAX, SlowEntry};
use crate::metrics::stage_times::{STAGE_COUNT, STAGES};
use crate::metrics::stages::{Outcome, SlowBatch};

/// The default count of SLOWLOG GET.
const DEFAULT_COUNT: usize = 10;

const REDACTED: &[u8] = b"(redacted)";

const INVALID_COUNT: &str = "ERR count should be greater than or equal to -1";

/// SLOWLOG and COMMANDLOG.
pub(crate) fn log_command(
    context: &Context,
    fan_outs: &mut FanOuts,
    connection: &mut Connection,
    subcommand: &str,
    args: Args<'_>,
) {
    let run = if args.is(0, "slowlog") { slowlog_command } else { commandlog_command };
    run(context, fan_outs, connection, subcommand, args);
}

fn slowlog_command(
    context: &Context,
    fan_outs: &mut FanOuts,
    connection: &mut Connection,
    subcommand: &str,
    args: Args<'_>,
) {
    match subcommand {
        "get" | "stages" => {
            let count = match args.len() {
                2 => Some(DEFAULT_COUNT as i64),
                3 => parse_i64(args.at(2)).filter(|count| *count >= -1),
                _ => {
                    let error = unknown_or_arity(args);
                    return connection.reply(|reply| reply.error(&error.0));
                }
            };
            let Some(count) = count else {
                return connection.reply(|reply| reply.error(INVALID_COUNT));
            };
            let max_entries = context.config.slowlog_entries_max;
            let count = usize::try_from(count).map_or(max_entries, |count| count.min(max_entries));
            let reader = connection.login.user().clone();
            match subcommand {
                "get" => fan_outs
                    .ask(CoreRequest::Slowlog { count }, ReplyKind::Slowlog { reader, count }),
                _ => fan_outs.ask(
                    CoreRequest::SlowStages { count },
                    ReplyKind::SlowStages { reader, count },
                ),
            }
        }
        "len" => {
            let reply_kind = ReplyKind::CountUpTo(context.config.slowlog_entries_max as u64);
            fan_outs.ask(CoreRequest::SlowlogLen, reply_kind);
        }
        _ => fan_outs.ask(CoreRequest::ResetSlowlog, ReplyKind::Ok),
    }
}

fn commandlog_command(
    context: &Context,
    fan_outs: &mut FanOuts,
    connection: &mut Connection,
    subcommand: &str,
    args: Args<'_>,
) {
    const INVALID_TYPE: &str =
        "ERR type should be one of the following: slow, large-request, large-reply";
    let Some(count @ -1..) = (if subcommand == "get" { parse_i64(args.at(2)) } else { Some(0) })
    else {
        return connection.reply(|reply| reply.error(INVALID_COUNT));
    };
    let last = args.len() - 1;
    if args.is(last, "slow") {
        return slowlog_command(context, fan_outs, connection, subcommand, args.head(last));
    }
    let Some(log) = ["large-request", "large-reply"].iter().position(|name| args.is(last, name))
    else {
        return connection.reply(|reply| reply.error(INVALID_TYPE));
    };
    let max_entries = context.config.size_logs.entries_max[log];
    let count = usize::try_from(count).map_or(max_entries, |count| count.min(max_entries));
    let reader = connection.login.user().clone();
    match subcommand {
        "get" => {
            fan_outs.ask(CoreRequest::SizeLog { log, count }, ReplyKind::Slowlog { reader, count })
        }
        "len" => {
            fan_outs.ask(CoreRequest::SizeLogLen(log), ReplyKind::CountUpTo(max_entries as u64))
        }
        _ => fan_outs.ask(CoreRequest::ResetSizeLog(log), ReplyKind::Ok),
    }
}

/// The newest entries of all cores.
pub(crate) fn write_entries(
    reply: &mut Reply<'_>,
    responses: &[CoreResponse],
    count: usize,
    reader: &User,
) {
    let mut entries: Vec<&SlowEntry> =
        responses
            .iter()
            .flat_map(|response| {
                if let CoreResponse::Slowlog(entries) = response { &entries[..] } else { &[] }
            })
            .collect();
    entries.sort_by_key(|entry| std::cmp::Reverse(entry.id));
    entries.truncate(count);
    reply.array(entries.len());
    for entry in entries {
        reply.array(6);
        reply.integer(entry.id as i64);
        reply.integer(entry.unix_s);
        reply.integer(entry.amount as i64);
        let command = entry.command.as_args();
        let shown = readable_words(command, reader);
        reply.array(command.len().min(shown + 1));
        command.iter_from(0).take(shown).for_each(|arg| reply.bulk(arg));
        if shown < command.len() {
            reply.bulk(REDACTED);
        }
        reply.bulk(entry.address.as_bytes());
        reply.bulk(&entry.client_name);
    }
}

/// How many words of a logged command the reader sees: all if it may read every key that they can
/// concern, and otherwise only the command's name.
fn readable_words(command: Args<'_>, reader: &User) -> usize {
    if reader.may_read_anywhere(None) {
        return command.len();
    }
    let Ok(spec) = find_command(command) else { return 1 };
    // A truncated command may have lost keys, and a script's arguments may be for any key.
    let is_whole = command.len() < ARGS_MAX && spec.arity_fits(command.len());
    let is_plain = is_whole && matches!(spec.run, Run::Engine(_));
    let keys = if is_plain { keys_with_flags(spec, command) } else { Default::default() };
    let may_read = keys.iter().all(|(at, _)| reader.may_read_anywhere(Some(command.at(*at))));
    if may_read && !keys.is_empty() { command.len() } else { 1 + usize::from(spec.is_subcommand()) }
}

/// The newest entries of SLOWLOG STAGES of all cores.
pub(crate) fn write_passages(
    reply: &mut Reply<'_>,
    responses: &[CoreResponse],
    count: usize,
    reader: &User,
) {
    let mut entries: Vec<&SlowBatch> =
        responses
            .iter()
            .flat_map(|response| {
                if let CoreResponse::SlowStages(entries) = response { &entries[..] } else { &[] }
            })
            .collect();
    entries.sort_by_key(|entry| std::cmp::Reverse((entry.ended_ns, entry.core)));
    entries.truncate(count);
    reply.array(entries.len());
    for SlowBatch { sample, passage: timing, core, unix_s, .. } in entries {
        let outcome = match timing.outcome {
            Outcome::Released => "released",
            Outcome::Dropped => "lead-lost",
            Outcome::NoChange => "no-change",
        };
        let stages_us = timing.stages_ns.map(|ns| (ns / 1_000) as i64);
        reply.map(7 + STAGE_COUNT);
        let (name, key) = (sample.name.as_bytes(), sample.key());
        let key = if reader.may_read_anywhere(Some(&key)) { &key[..] } else { REDACTED };
        for (field, text) in [("command", name), ("key", key), ("outcome", outcome.as_bytes())] {
            reply.bulk(field.as_bytes());
            reply.bulk(text);
        }
        for (field, number) in [
            ("time", *unix_s),
            ("core", i64::from(*core)),
            ("writes", sample.writes as i64),
            ("total_usec", stages_us.iter().sum()),
        ] {
            reply.bulk(field.as_bytes());
            reply.integer(number);
        }
        for ((stage, _), us) in STAGES.iter().zip(stages_us) {
            reply.bulk(format!("{stage}_usec").as_bytes());
            reply.integer(us);
        }
    }
}
