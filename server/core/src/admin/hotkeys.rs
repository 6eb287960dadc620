//! HOTKEYS, of Redis 8.6. Each core counts the commands that it runs, and a reply merges them.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use base::acl::user::User;
use engine::args::Args;
use engine::number::parse_i64;
use engine::reply::Reply;

use crate::connection::Connection;
use crate::context::Context;
use crate::fan_outs::{FanOuts, ReplyKind};
use crate::mesh::routing::fan_out::{CoreRequest, CoreResponse};
use crate::metrics::hotkeys::{HotkeysRequest, Session, Tracker};

const LAST_SLOT: u16 = 16_383;

/// Converts the counts of each metric to the unit of the reply.
const DIVISORS: [u64; 2] = [1_000, 1];

pub(crate) fn hotkeys_command(
    context: &Context,
    fan_outs: &mut FanOuts,
    connection: &mut Connection,
    subcommand: &str,
    args: Args<'_>,
) {
    let is_active =
        context.measures.hotkeys.as_ref().is_some_and(|it| context.now.mono_ns < it.deadline_ns);
    let request = match (subcommand, is_active) {
        ("get", _) => {
            let reader = Arc::clone(connection.login.user());
            return fan_outs.ask(CoreRequest::Hotkeys, ReplyKind::Hotkeys { reader });
        }
        ("start", true) => Err("hotkey tracking session already in progress"),
        ("start", false) => {
            parse_session(context, args).map(|it| HotkeysRequest::Start(Arc::new(it)))
        }
        ("stop", true) => Ok(HotkeysRequest::Stop),
        ("stop", false) => return connection.reply(|reply| reply.null()),
        (_, true) => Err("hotkey tracking session in progress, stop tracking first"),
        (_, false) => Ok(HotkeysRequest::Reset),
    };
    match request {
        Ok(request) => fan_outs.ask(CoreRequest::TrackHotkeys(request), ReplyKind::Ok),
        Err(text) => connection.reply(|reply| reply.error(format!("ERR {text}"))),
    }
}

fn parse_session(context: &Context, args: Args<'_>) -> Result<Session, &'static str> {
    let (began, cpu_seconds) = (context.now, context.host.cpu_seconds());
    let mut session =
        Session { count: 10, sample_ratio: 1, began, cpu_seconds, ..Session::default() };
    require(args.len() >= 4 && args.is(2, "metrics"), "METRICS parameter is required")?;
    let mut remaining_args = args.iter_from(4);
    for _ in 0..parse_positive(args.at(3), 2).ok_or("METRICS count must be > 0 and <= 2")? {
        let arg = remaining_args
            .next()
            .ok_or("METRICS count does not match number of metric types provided")?;
        let (metric, duplicate_error) = match &arg.to_ascii_lowercase()[..] {
            b"cpu" => (0, "METRICS CPU defined more than once!"),
            b"net" => (1, "METRICS NET defined more than once!"),
            _ => continue,
        };
        require(!std::mem::replace(&mut session.metrics[metric], true), duplicate_error)?;
    }
    require(
        session.metrics.contains(&true),
        "METRICS no valid metrics passed. Supported: CPU|NET",
    )?;
    while let Some(option) = remaining_args.next() {
        let value = remaining_args.next().ok_or("syntax error")?;
        let number = |max, error: &'static str| parse_positive(value, max).ok_or(error);
        match &option.to_ascii_lowercase()[..] {
            b"count" => session.count = number(64, "COUNT must be between 1 and 64")? as usize,
            b"duration" => {
                session.duration_s =
                    Some(number(1_000_000, "DURATION must be between 1 and 1000000")?)
            }
            b"sample" => session.sample_ratio = number(i32::MAX, "SAMPLE ratio must be positive")?,
            b"slots" => {
                require(
                    context.settings.cluster_enabled,
                    "SLOTS parameter cannot be used in non-cluster mode",
                )?;
                require(session.slots.is_empty(), "SLOTS parameter already specified")?;
                let count = number(16_384, "SLOTS count must be between 1 and 16384")? as usize;
                require(count <= remaining_args.len(), "not enough slot numbers provided")?;
                session.slots = parse_slots(remaining_args.by_ref().take(count))?;
            }
            _ => return Err("syntax error"),
        }
    }
    Ok(session)
}

fn parse_slots<'a>(
    remaining_args: impl Iterator<Item = &'a [u8]>,
) -> Result<Vec<u16>, &'static str> {
    let slots =
        remaining_args.map(|arg| u16::try_from(parse_i64(arg)?).ok().filter(|it| *it <= LAST_SLOT));
    let mut slots = slots.collect::<Option<Vec<_>>>().ok_or("Invalid or out of range slot")?;
    slots.sort_unstable();
    require(slots.is_sorted_by(|one, next| one < next), "duplicate slot number")?;
    Ok(slots)
}

fn parse_positive(text: &[u8], max: i32) -> Option<u64> {
    parse_i64(text).filter(|it| (1..=max.into()).contains(it)).map(|it| it as u64)
}

fn require(condition: bool, error: &'static str) -> Result<(), &'static str> {
    if condition { Ok(()) } else { Err(error) }
}

pub(crate) fn write_hotkeys(
    context: &Context,
    reply: &mut Reply<'_>,
    responses: &[CoreResponse],
    reader: &User,
) {
    let trackers: Vec<&Tracker> = responses
        .iter()
        .filter_map(
            |answer| if let CoreResponse::Hotkeys(it) = answer { it.as_deref() } else { None },
        )
        .collect();
    let Some(Tracker { session, deadline_ns: ends_ns, .. }) = trackers.first() else {
        return reply.null();
    };
    let total = |scope: usize, metric: usize| {
        trackers.iter().map(|it| it.totals[scope][metric]).sum::<u64>() / DIVISORS[metric]
    };
    let ([has_cpu, has_net], has_slots) = (session.metrics, !session.slots.is_empty());
    let has_samples = has_slots && session.sample_ratio > 1;
    let elapsed_ns = context.now.mono_ns.min(*ends_ns).saturating_sub(session.began.mono_ns);
    let (user_s, system_s) = context.host.cpu_seconds();
    let numbers = [
        (has_samples, "sampled-commands-selected-slots-us", total(2, 0)),
        (has_slots, "all-commands-selected-slots-us", total(1, 0)),
        (true, "all-commands-all-slots-us", total(0, 0)),
        (has_samples, "net-bytes-sampled-commands-selected-slots", total(2, 1)),
        (has_slots, "net-bytes-all-commands-selected-slots", total(1, 1)),
        (true, "net-bytes-all-commands-all-slots", total(0, 1)),
        (true, "collection-start-time-unix-ms", session.began.unix_us as u64 / 1_000),
        (true, "collection-duration-ms", elapsed_ns / 1_000_000),
        (has_cpu, "total-cpu-time-user-ms", ((user_s - session.cpu_seconds.0) * 1e3) as u64),
        (has_cpu, "total-cpu-time-sys-ms", ((system_s - session.cpu_seconds.1) * 1e3) as u64),
        (has_net, "total-net-bytes", total(2, 1)),
    ];
    let numbers = numbers.iter().filter(|(is_shown, ..)| *is_shown);
    reply.array(1);
    reply.map(3 + numbers.clone().count() + usize::from(has_cpu) + usize::from(has_net));
    write_pair(reply, b"tracking-active", (context.now.mono_ns < *ends_ns).into());
    write_pair(reply, b"sample-ratio", session.sample_ratio);
    write_slots(reply, &session.slots);
    numbers.for_each(|(_, name, number)| write_pair(reply, name.as_bytes(), *number));
    for metric in (0..2).filter(|metric| session.metrics[*metric]) {
        let mut sums = BTreeMap::<&[u8], u64>::new();
        for (key, sum) in trackers.iter().flat_map(|it| it.keys[metric].sums()) {
            *sums.entry(key).or_default() += sum;
        }
        let mut top = Vec::from_iter(sums);
        top.retain(|(key, _)| reader.may_read_anywhere(Some(key)));
        top.sort_by_key(|(_, sum)| Reverse(*sum));
        top.truncate(session.count);
        reply.bulk(["by-cpu-time-us", "by-net-bytes"][metric].as_bytes());
        reply.array(2 * top.len());
        top.iter().for_each(|(key, sum)| write_pair(reply, key, sum.div_ceil(DIVISORS[metric])));
    }
}

fn write_slots(reply: &mut Reply<'_>, slots: &[u16]) {
    let runs = slots.chunk_by(|one, next| one + 1 == *next).map(|run| [run[0], run[run.len() - 1]]);
    let ranges: Vec<_> = runs.chain(slots.is_empty().then_some([0, LAST_SLOT])).collect();
    reply.bulk(b"selected-slots");
    reply.array(ranges.len());
    for range in ranges {
        let ends = &range[usize::from(range[0] == range[1])..];
        reply.array(ends.len());
        ends.iter().for_each(|slot| reply.integer((*slot).into()));
    }
}

fn write_pair(reply: &mut Reply<'_>, name: &[u8], number: u64) {
    reply.bulk(name);
    reply.integer(number as i64);
}
