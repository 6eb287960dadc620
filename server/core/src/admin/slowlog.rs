//! SLOWLOG, with Redis's entry format and truncation rules. Each core keeps the entries of its own
//! clients, and a reply merges them. SLOWLOG STAGES shows slow write batches in the same way.
//! COMMANDLOG, of Valkey, adds logs of large requests and replies.

use engine::args::Args;
use engine::command::table::unknown_or_arity;
use engine::number::parse_i64;
use engine::reply::Reply;

use crate::connection::Connection;
use crate::context::Context;
use crate::crossing::inquiries::{Inquiries, Purpose};
use crate::mesh::question::{Answer, Question};
use crate::metrics::slowlog::SlowEntry;
use crate::metrics::stage_times::{STAGE_COUNT, STAGES};
use crate::metrics::stages::{Outcome, SlowPassage};

/// The default count of SLOWLOG GET.
const SHOWN_BY_DEFAULT: usize = 10;

const INVALID_COUNT: &str = "ERR count should be greater than or equal to -1";

/// SLOWLOG and COMMANDLOG.
pub(crate) fn log_command(
    context: &Context,
    inquiries: &mut Inquiries,
    connection: &mut Connection,
    sub: &str,
    args: Args<'_>,
) {
    let run = if args.is(0, "slowlog") { slowlog_command } else { commandlog_command };
    run(context, inquiries, connection, sub, args);
}

fn slowlog_command(
    context: &Context,
    inquiries: &mut Inquiries,
    connection: &mut Connection,
    sub: &str,
    args: Args<'_>,
) {
    match sub {
        "get" | "stages" => {
            let count = match args.len() {
                2 => Some(SHOWN_BY_DEFAULT as i64),
                3 => parse_i64(args.at(2)).filter(|count| *count >= -1),
                _ => {
                    let error = unknown_or_arity(args);
                    return connection.reply(|reply| reply.error(&error.0));
                }
            };
            let Some(count) = count else {
                return connection.reply(|reply| reply.error(INVALID_COUNT));
            };
            let most = context.config.slowlog_entries_max;
            let count = usize::try_from(count).map_or(most, |count| count.min(most));
            match sub {
                "get" => inquiries.ask(Question::Slowlog { count }, Purpose::Slowlog { count }),
                _ => inquiries.ask(Question::SlowStages { count }, Purpose::SlowStages { count }),
            }
        }
        "len" => {
            let purpose = Purpose::CountUpTo(context.config.slowlog_entries_max as u64);
            inquiries.ask(Question::SlowlogLen, purpose);
        }
        _ => inquiries.ask(Question::ResetSlowlog, Purpose::Ok),
    }
}

fn commandlog_command(
    context: &Context,
    inquiries: &mut Inquiries,
    connection: &mut Connection,
    sub: &str,
    args: Args<'_>,
) {
    const INVALID_TYPE: &str =
        "ERR type should be one of the following: slow, large-request, large-reply";
    let Some(count @ -1..) = (if sub == "get" { parse_i64(args.at(2)) } else { Some(0) }) else {
        return connection.reply(|reply| reply.error(INVALID_COUNT));
    };
    let last = args.len() - 1;
    if args.is(last, "slow") {
        return slowlog_command(context, inquiries, connection, sub, args.head(last));
    }
    let Some(log) = ["large-request", "large-reply"].iter().position(|name| args.is(last, name))
    else {
        return connection.reply(|reply| reply.error(INVALID_TYPE));
    };
    let most = context.config.size_logs.entries_max[log];
    let count = usize::try_from(count).map_or(most, |count| count.min(most));
    match sub {
        "get" => inquiries.ask(Question::SizeLog { log, count }, Purpose::Slowlog { count }),
        "len" => inquiries.ask(Question::SizeLogLen(log), Purpose::CountUpTo(most as u64)),
        _ => inquiries.ask(Question::ResetSizeLog(log), Purpose::Ok),
    }
}

/// The newest entries of all cores.
pub fn write_entries(reply: &mut Reply<'_>, answers: &[Answer], count: usize) {
    let mut entries: Vec<&SlowEntry> = answers
        .iter()
        .flat_map(|answer| if let Answer::Slowlog(entries) = answer { &entries[..] } else { &[] })
        .collect();
    entries.sort_by_key(|entry| std::cmp::Reverse((entry.ended_ns, entry.id)));
    entries.truncate(count);
    reply.array(entries.len());
    for entry in entries {
        reply.array(6);
        reply.integer(entry.id as i64);
        reply.integer(entry.unix_s);
        reply.integer(entry.amount as i64);
        let command = entry.command.as_args();
        reply.array(command.len());
        command.iter_from(0).for_each(|word| reply.bulk(word));
        reply.bulk(entry.address.as_bytes());
        reply.bulk(&entry.name);
    }
}

/// The newest entries of SLOWLOG STAGES of all cores.
pub fn write_passages(reply: &mut Reply<'_>, answers: &[Answer], count: usize) {
    let mut entries: Vec<&SlowPassage> = answers
        .iter()
        .flat_map(
            |answer| if let Answer::SlowStages(entries) = answer { &entries[..] } else { &[] },
        )
        .collect();
    entries.sort_by_key(|entry| std::cmp::Reverse((entry.ended_ns, entry.core)));
    entries.truncate(count);
    reply.array(entries.len());
    for SlowPassage { sample, passage, core, unix_s, .. } in entries {
        let outcome = match passage.outcome {
            Outcome::Released => "released",
            Outcome::Dropped => "lead-lost",
            Outcome::NoChange => "no-change",
        };
        let stages_us = passage.stages_ns.map(|ns| (ns / 1_000) as i64);
        reply.map(7 + STAGE_COUNT);
        let (name, key) = (sample.name.as_bytes(), sample.key());
        for (field, text) in [("command", name), ("key", &key[..]), ("outcome", outcome.as_bytes())]
        {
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
