//! SLOWLOG: the last commands that took long, with Redis's shape of entries and its rules for long
//! ones. Each core keeps those of its own clients; a reply is put together from all.

use engine::args::Args;
use engine::command::table::unknown_or_arity;
use engine::number::parse_i64;
use engine::reply::Reply;

use crate::connection::Connection;
use crate::context::Context;
use crate::crossing::inquiries::{Inquiries, Purpose};
use crate::mesh::question::{Answer, Question};
use crate::metrics::slowlog::SlowEntry;

/// Entries that SLOWLOG GET shows by itself.
const SHOWN_BY_DEFAULT: usize = 10;

pub(crate) fn slowlog_command(
    context: &Context,
    inquiries: &mut Inquiries,
    connection: &mut Connection,
    sub: &str,
    args: Args<'_>,
) {
    match sub {
        "get" => {
            let count = match args.len() {
                2 => Some(SHOWN_BY_DEFAULT as i64),
                3 => parse_i64(args.at(2)).filter(|count| *count >= -1),
                _ => {
                    let error = unknown_or_arity(args);
                    return connection.reply(|reply| reply.error(&error.0));
                }
            };
            let Some(count) = count else {
                return connection.reply(|reply| {
                    reply.error("ERR count should be greater than or equal to -1");
                });
            };
            let most = context.config.slowlog_entries_max;
            let count = usize::try_from(count).map_or(most, |count| count.min(most));
            let purpose = Purpose::Slowlog { count };
            inquiries.ask(Question::Slowlog { count }, purpose);
        }
        "len" => {
            let purpose = Purpose::CountUpTo(context.config.slowlog_entries_max as u64);
            inquiries.ask(Question::SlowlogLen, purpose);
        }
        _ => inquiries.ask(Question::ResetSlowlog, Purpose::Ok),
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
        reply.integer(entry.duration_us as i64);
        let command = entry.command.as_args();
        reply.array(command.len());
        command.iter_from(0).for_each(|word| reply.bulk(word));
        reply.bulk(entry.address.as_bytes());
        reply.bulk(&entry.name);
    }
}
