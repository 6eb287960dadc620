//! Commands for keys of any type: DEL, RENAME, COPY, TYPE, OBJECT, whole databases.

use super::call::Call;
use super::parse;
use super::scan::type_of;
use crate::error::{CommandError, CommandResult, NO_SUCH_KEY, SYNTAX};
use crate::keyspace::ValueRef;
use crate::number;
pub(crate) use crate::types::value::encoding_of;

pub fn del(call: &mut Call<'_, '_>) -> CommandResult {
    call.bound.admit(call.space.elements_to_save(call.args.iter_from(1)))?;
    let deleted = call.args.iter_from(1).filter(|key| call.space.delete(key)).count();
    call.reply.count(deleted);
    Ok(())
}

const IDLE_TIME_NOT_TRACKED: CommandError = CommandError::new(
    "ERR An LFU maxmemory policy is selected, idle time not tracked. Please note that when \
     switching between policies at runtime LRU and LFU data will take some time to adjust.",
);

const FREQUENCY_NOT_TRACKED: CommandError = CommandError::new(
    "ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please note that \
     when switching between policies at runtime LRU and LFU data will take some time to adjust.",
);

/// Same as DEL: both free large values incrementally.
pub fn unlink(call: &mut Call<'_, '_>) -> CommandResult {
    del(call)
}

/// Unlike TOUCH, does not count as an access.
pub fn exists(call: &mut Call<'_, '_>) -> CommandResult {
    call.space.notes_access = false;
    touch(call)
}

pub fn touch(call: &mut Call<'_, '_>) -> CommandResult {
    let found = call.args.iter_from(1).filter(|key| call.space.read(key).is_some()).count();
    call.reply.count(found);
    Ok(())
}

pub(crate) fn type_(call: &mut Call<'_, '_>) -> CommandResult {
    let name = type_of(call.space.peek(call.args.at(1)));
    call.reply.simple(name);
    Ok(())
}

pub fn rename(call: &mut Call<'_, '_>) -> CommandResult {
    let (from, to) = (call.args.at(1), call.args.at(2));
    admit_rename(call, from, to)?;
    if from == to {
        if !call.space.contains(from) {
            return Err(NO_SUCH_KEY);
        }
    } else if !crate::command::series::compaction::rename(&mut call.space, from, to)? {
        return Err(NO_SUCH_KEY);
    }
    call.reply.ok();
    Ok(())
}

/// Fails if the rename exceeds the work bound, so that it is rerun off the event loop.
fn admit_rename(call: &mut Call<'_, '_>, from: &[u8], to: &[u8]) -> CommandResult {
    if call.space.shards.shard_of(from) != call.space.shards.shard_of(to) {
        // The whole value is written to the target shard's log.
        call.bound.admit(
            call.space.peek(from).and_then(|entry| entry.resident()).map_or(0, ValueRef::elements),
        )?;
    }
    call.bound.admit(call.space.elements_to_save([to].into_iter()))
}

pub fn renamenx(call: &mut Call<'_, '_>) -> CommandResult {
    let (from, to) = (call.args.at(1), call.args.at(2));
    if !call.space.contains(from) {
        return Err(NO_SUCH_KEY);
    }
    let may_write = from != to && !call.space.contains(to);
    if may_write {
        admit_rename(call, from, to)?;
        crate::command::series::compaction::rename(&mut call.space, from, to)?;
    }
    call.reply.flag(may_write);
    Ok(())
}

pub fn copy(call: &mut Call<'_, '_>) -> CommandResult {
    let args = call.args;
    let from = call.args.at(1);
    let to = call.args.at(2);
    let (mut db, mut replace) = (call.space.db(), false);
    let mut at = 3;
    while at < args.len() {
        if args.is(at, "replace") {
            replace = true;
        } else if args.is(at, "db") && at + 1 < args.len() {
            at += 1;
            db = parse::database(args.at(at), call.space.settings.databases)?;
        } else {
            return Err(SYNTAX);
        }
        at += 1;
    }
    if db == call.space.db() && from == to {
        return Err(CommandError::new("ERR source and destination objects are the same"));
    }
    let Some(entry) = call.space.read(from) else {
        call.reply.flag(false);
        return Ok(());
    };
    call.bound.admit(entry.try_value()?.elements())?;
    let (value, at_ms) = (entry.try_value()?.to_value(), entry.expires_at_ms());
    let mut target = call.space.in_database(db);
    let may_write = replace || !target.contains(to);
    if may_write {
        target.check_room_for(to, value.view())?;
        target.put(to, value, at_ms);
    }
    call.reply.flag(may_write);
    Ok(())
}

pub(crate) fn move_(call: &mut Call<'_, '_>) -> CommandResult {
    let (key, from) = (call.args.at(1), call.space.db());
    let db = parse::database(call.args.at(2), call.space.settings.databases)?;
    if db == from {
        return Err(CommandError::new("ERR source and destination objects are the same"));
    }
    let moved = call.space.contains(key) && !call.space.in_database(db).contains(key);
    if moved {
        call.bound.admit(call.space.value_of(key).map_or(0, |value| value.elements()))?;
        call.space.check_room_for_that_of(key, key)?;
        call.space.move_to_database(key, db);
    }
    call.reply.flag(moved);
    Ok(())
}

pub(crate) fn object_encoding(call: &mut Call<'_, '_>) -> CommandResult {
    let Some(entry) = call.space.peek(call.args.at(2)) else {
        call.reply.null();
        return Ok(());
    };
    let name = encoding_of(entry.try_value()?);
    call.reply.bulk(name.as_bytes());
    Ok(())
}

pub(crate) fn object_refcount(call: &mut Call<'_, '_>) -> CommandResult {
    if call.space.peek(call.args.at(2)).is_some() {
        call.reply.integer(1);
    } else {
        call.reply.null();
    }
    Ok(())
}

fn access_of(call: &mut Call<'_, '_>) -> Option<u32> {
    call.space.peek(call.args.at(2))?;
    call.space.access_of(call.args.at(2))
}

pub(crate) fn object_idletime(call: &mut Call<'_, '_>) -> CommandResult {
    let clock = call.space.access_clock();
    match access_of(call) {
        Some(access) if clock.frequency(access).is_some() => return Err(IDLE_TIME_NOT_TRACKED),
        Some(access) => call.reply.integer(i64::from(clock.idle_s(access))),
        None => call.reply.null(),
    }
    Ok(())
}

pub(crate) fn object_freq(call: &mut Call<'_, '_>) -> CommandResult {
    let clock = call.space.access_clock();
    match access_of(call) {
        Some(access) => match clock.frequency(access) {
            Some(frequency) => call.reply.integer(i64::from(frequency)),
            None => return Err(FREQUENCY_NOT_TRACKED),
        },
        None => call.reply.null(),
    }
    Ok(())
}

/// HELP of any container that the engine runs.
pub fn help(call: &mut Call<'_, '_>) -> CommandResult {
    super::table::write_help(&mut call.reply, call.args.at(0));
    Ok(())
}

pub fn dbsize(call: &mut Call<'_, '_>) -> CommandResult {
    let db = call.space.db();
    let mut count = 0;
    for shard in call.space.scoped_shards() {
        shard.observe_all();
        count += shard.database(db).len();
    }
    call.reply.count(count);
    Ok(())
}

/// SYNC and ASYNC are equivalent: a flushed table is freed incrementally.
fn check_flush_option(call: &Call<'_, '_>) -> CommandResult {
    let args = call.args;
    match args.len() {
        1 => Ok(()),
        2 if args.is(1, "sync") || args.is(1, "async") => Ok(()),
        _ => Err(SYNTAX),
    }
}

pub fn flushdb(call: &mut Call<'_, '_>) -> CommandResult {
    check_flush_option(call)?;
    if call.space.db() == 0 {
        super::search::drop_all(&mut call.space)?;
    }
    call.space.flush_database();
    call.space.begin_tombstones();
    call.space.shards.record_flush();
    call.reply.ok();
    Ok(())
}

pub fn flushall(call: &mut Call<'_, '_>) -> CommandResult {
    check_flush_option(call)?;
    super::search::drop_all(&mut call.space)?;
    call.space.flush_all_databases();
    call.space.begin_tombstones();
    call.space.shards.record_flush();
    call.reply.ok();
    Ok(())
}

pub fn swapdb(call: &mut Call<'_, '_>) -> CommandResult {
    if call.space.scope.is_some() || call.space.shards.are_spread() {
        return Err(CommandError::new("ERR SWAPDB is not allowed in cluster mode"));
    }
    let parse = |text: &[u8], error: &'static str| {
        let index = number::parse_i64(text).and_then(|index| i32::try_from(index).ok());
        index.ok_or(CommandError::new(error))
    };
    let a = parse(call.args.at(1), "ERR invalid first DB index")?;
    let b = parse(call.args.at(2), "ERR invalid second DB index")?;
    let databases = call.space.settings.databases;
    call.space.swap_databases(databases.check(a)?, databases.check(b)?);
    call.space.shards.record_flush();
    call.reply.ok();
    Ok(())
}

#[cfg(test)]
mod tests;
