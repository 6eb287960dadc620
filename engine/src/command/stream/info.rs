//! XINFO and XPENDING: the state of a stream and its groups.

use super::parse::{self, Options};
use super::{no_group, no_key_or_group, write};
use crate::args::Args;
use crate::command::call::Call;
use crate::command::parse::integer;
use crate::command::table::unknown_or_arity;
use crate::error::{CommandError, CommandResult, NO_SUCH_KEY, SYNTAX};
use crate::keyspace::event_stream;
use crate::limits::PENDING_LISTED_IN_PLACE_MAX;
use crate::reply::Reply;
use crate::value::Stream;
use crate::value::stream::{Group, Id, Pending, UNKNOWN};

/// Entries and pending entries that XINFO STREAM FULL lists by default.
const FULL_COUNT: usize = 10;

pub fn stream(call: &mut Call<'_, '_>) -> CommandResult {
    let stream = call.space.stream(call.args.at(2))?.ok_or(NO_SUCH_KEY)?;
    let (full, reply) = (parse_full(call.args)?, &mut call.reply);
    if let Some(count) = full {
        call.bound.admit(stream.group_count())?;
        // Each consumer lists its own pending entries too.
        let listed = |group: &Group| {
            let lists = 1 + group.consumer_count();
            lists + group.pending_count().min(count.saturating_mul(lists))
        };
        call.bound.admit(stream.len().min(count) + stream.groups().map(listed).sum::<usize>())?;
    }
    reply.map(9 + usize::from(full.is_none()) + stream.idempotence().map_or(0, |_| 6));
    named(reply, "length").count(stream.len());
    named(reply, "radix-tree-keys").count(stream.node_count());
    named(reply, "radix-tree-nodes").count(stream.node_count() + 1);
    write::id(named(reply, "last-generated-id"), stream.last_id());
    write::id(named(reply, "max-deleted-entry-id"), stream.max_deleted_id());
    named(reply, "entries-added").integer(stream.entries_added() as i64);
    write::id(named(reply, "recorded-first-entry-id"), stream.first_id());
    if let Some(idempotence) = stream.idempotence() {
        named(reply, "idmp-duration").integer(idempotence.duration_s as i64);
        named(reply, "idmp-maxsize").integer(idempotence.len_max as i64);
        named(reply, "pids-tracked").count(idempotence.producer_count());
        named(reply, "iids-tracked").count(idempotence.mark_count());
        named(reply, "iids-added").integer(idempotence.added as i64);
        named(reply, "iids-duplicates").integer(idempotence.duplicates as i64);
    }
    if let Some(count) = full {
        let entries = stream.entries_from(Id::ZERO).take(count);
        write::array(named(reply, "entries"), entries, write::entry);
        named(reply, "groups").array(stream.group_count());
        stream.groups().for_each(|group| write_full_group(reply, stream, group, count));
        return Ok(());
    }
    named(reply, "groups").count(stream.group_count());
    for (name, id) in [("first-entry", stream.first_id()), ("last-entry", stream.top_id())] {
        match stream.get(id) {
            Some(entry) => write::entry(named(reply, name), entry),
            None => named(reply, name).null(),
        }
    }
    Ok(())
}

/// The length of the lists, if FULL is given.
fn parse_full(args: Args<'_>) -> Result<Option<usize>, CommandError> {
    match args.len() {
        3 => Ok(None),
        4 if args.is(3, "full") => Ok(Some(FULL_COUNT)),
        6 if args.is(3, "full") && args.is(4, "count") => Ok(Some(match integer(args.at(5))? {
            ..0 => FULL_COUNT,
            0 => usize::MAX,
            count => count as usize,
        })),
        _ => Err(unknown_or_arity(args)),
    }
}

fn write_full_group(reply: &mut Reply<'_>, stream: &Stream, group: &Group, count: usize) {
    reply.map(7 + usize::from(group.released_count() > 0));
    named(reply, "name").bulk(&group.name);
    write_progress(reply, stream, group);
    named(reply, "pel-count").count(group.pending_count());
    if group.released_count() > 0 {
        named(reply, "nacked-count").count(group.released_count());
    }
    named(reply, "pending").array(group.pending_count().min(count));
    for pending in group.pending_from(Id::ZERO).take(count) {
        write_pending(reply, pending, pending.delivery.at_ms);
    }
    named(reply, "consumers").array(group.consumer_count());
    for consumer in group.consumers() {
        reply.map(5);
        named(reply, "name").bulk(&consumer.name);
        named(reply, "seen-time").integer(consumer.seen_ms);
        named(reply, "active-time").integer(consumer.active_ms);
        named(reply, "pel-count").count(consumer.pending_count());
        named(reply, "pending").array(consumer.pending_count().min(count));
        for Pending { delivery, .. } in group.pending_of(consumer, Id::ZERO).take(count) {
            reply.array(3);
            write::id(reply, delivery.id);
            reply.integer(delivery.at_ms);
            reply.integer(delivery.count as i64);
        }
    }
}

pub fn groups(call: &mut Call<'_, '_>) -> CommandResult {
    let stream = call.space.stream(call.args.at(2))?.ok_or(NO_SUCH_KEY)?;
    call.bound.admit(stream.group_count())?;
    write::array(&mut call.reply, stream.groups(), |reply, group| {
        reply.map(6);
        named(reply, "name").bulk(&group.name);
        named(reply, "consumers").count(group.consumer_count());
        named(reply, "pending").count(group.pending_count());
        write_progress(reply, stream, group);
    });
    Ok(())
}

pub fn consumers(call: &mut Call<'_, '_>) -> CommandResult {
    let now_ms = call.space.now_ms();
    let stream = call.space.stream(call.args.at(2))?.ok_or(NO_SUCH_KEY)?;
    let group = stream.group(call.args.at(3)).ok_or_else(|| no_group(call.args))?;
    call.bound.admit(group.consumer_count())?;
    write::array(&mut call.reply, group.consumers(), |reply, consumer| {
        reply.map(4);
        named(reply, "name").bulk(&consumer.name);
        named(reply, "pending").count(consumer.pending_count());
        named(reply, "idle").integer(idle_ms(consumer.seen_ms, now_ms));
        named(reply, "inactive").integer(match consumer.active_ms {
            UNKNOWN => UNKNOWN,
            active_ms => idle_ms(active_ms, now_ms),
        });
    });
    Ok(())
}

pub fn xpending(call: &mut Call<'_, '_>) -> CommandResult {
    let (args, now_ms) = (call.args, call.space.now_ms());
    let range = (args.len() > 3).then(|| PendingRange::parse(args)).transpose()?;
    let group = call.space.stream(args.at(1))?.and_then(|stream| stream.group(args.at(2)));
    let (group, reply) = (group.ok_or_else(|| no_key_or_group(args))?, &mut call.reply);
    let Some(range) = range else {
        call.bound.admit(group.consumer_count())?;
        write_summary(reply, group);
        return Ok(());
    };
    let listed_max = range.count.min(group.pending_count());
    if listed_max > PENDING_LISTED_IN_PLACE_MAX {
        call.bound.admit(listed_max)?;
    }
    match range.consumer.map(|name| group.consumer(name)) {
        None => range.write(reply, group.pending_from(range.start), now_ms),
        Some(Some(consumer)) => range.write(reply, group.pending_of(consumer, range.start), now_ms),
        Some(None) => reply.array(0),
    }
    Ok(())
}

struct PendingRange<'a> {
    idle_ms_min: i64,
    start: Id,
    end: Id,
    count: usize,
    consumer: Option<&'a [u8]>,
}

impl<'a> PendingRange<'a> {
    fn parse(args: Args<'a>) -> Result<PendingRange<'a>, CommandError> {
        if !(6..=9).contains(&args.len()) {
            return Err(SYNTAX);
        }
        let mut options = Options::new(args, 3);
        let idle_ms_min = if options.accept("idle", 1) { integer(options.word())? } else { 0 };
        let rest = args.tail(options.at);
        let count = integer(rest.get(2).ok_or(SYNTAX)?)?.max(0) as usize;
        let (start, end) = (parse::start(rest.at(0))?, parse::end(rest.at(1))?);
        Ok(PendingRange { idle_ms_min, start, end, count, consumer: rest.get(3) })
    }

    fn write(&self, reply: &mut Reply<'_>, from: impl Iterator<Item = &'a Pending>, now_ms: i64) {
        let listed = from
            .take_while(|pending| pending.delivery.id <= self.end)
            .filter(|pending| pending.is_idle(self.idle_ms_min, now_ms))
            .take(self.count);
        write::array(reply, listed, |reply, pending| {
            let idle_ms =
                pending.consumer.as_ref().map(|_| idle_ms(pending.delivery.at_ms, now_ms));
            write_pending(reply, pending, idle_ms.unwrap_or(UNKNOWN));
        });
    }
}

fn write_summary(reply: &mut Reply<'_>, group: &Group) {
    reply.array(4);
    reply.count(group.pending_count());
    let Some((lowest, highest)) = group.pending_bounds() else {
        reply.null();
        reply.null();
        return reply.null_array();
    };
    write::id(reply, lowest);
    write::id(reply, highest);
    let owners = group.consumers().filter(|consumer| consumer.pending_count() > 0);
    write::array(reply, owners, |reply, consumer| {
        reply.array(2);
        reply.bulk(&consumer.name);
        reply.bulk_integer(consumer.pending_count() as i64);
    });
}

fn write_pending(reply: &mut Reply<'_>, pending: &Pending, time_ms: i64) {
    reply.array(4);
    write::id(reply, pending.delivery.id);
    reply.bulk(pending.consumer.as_deref().unwrap_or_default());
    reply.integer(time_ms);
    reply.integer(pending.delivery.count as i64);
}

fn write_progress(reply: &mut Reply<'_>, stream: &Stream, group: &Group) {
    write::id(named(reply, "last-delivered-id"), group.last_id);
    let entries_read = Some(group.entries_read).filter(|read| *read != UNKNOWN);
    for (name, count) in [("entries-read", entries_read), ("lag", stream.lag(group))] {
        match count {
            Some(count) => named(reply, name).integer(count),
            None => named(reply, name).null(),
        }
    }
}

/// Never negative, although an earlier leader's clock may have been ahead.
fn idle_ms(since_ms: i64, now_ms: i64) -> i64 {
    now_ms.saturating_sub(since_ms).max(0)
}

/// Writes a key of a map. Its value follows.
fn named<'a, 'r>(reply: &'a mut Reply<'r>, name: &str) -> &'a mut Reply<'r> {
    reply.bulk(name.as_bytes());
    reply
}

/// EVENTSTREAMS.
pub fn event_streams(call: &mut Call<'_, '_>) -> CommandResult {
    let count = call.space.shards.count();
    call.reply.array(count);
    (0..count).for_each(|shard| call.reply.bulk(event_stream::key_of(shard, count).as_bytes()));
    Ok(())
}
