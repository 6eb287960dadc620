//! XGROUP: groups and consumers are created, moved and removed.

use super::consume::Batch;
use super::parse::{self, Options};
use super::{StreamUpdate, no_group, update};
use crate::args::Args;
use crate::command::call::{Call, WorkBound};
use crate::command::parse::integer;
use crate::command::table::unknown_or_arity;
use crate::error::{CommandError, CommandResult};
use crate::keyspace::Missing;
use crate::limits::PENDING_REMOVED_SILENTLY_MAX;
use crate::value::stream::{Edit, Id, Ids, Pending, UNKNOWN, pack};

const NO_STREAM: CommandError = CommandError::new(
    "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE you may want to use \
     the MKSTREAM option to create an empty stream automatically.",
);

pub fn create(call: &mut Call<'_, '_>) -> CommandResult {
    let (args, group) = (call.args, call.args.at(3));
    let (missing, entries_read) = parse_options(args, true)?;
    let id = match args.at(4) {
        _ if args.len() > 8 => Err(unknown_or_arity(args)),
        b"$" => Ok(None),
        id => parse::id(id).map(Some),
    };
    // Key errors take precedence, but an invalid id must not create a stream.
    if missing == Missing::Create && id.is_err() && !call.space.contains(args.at(2)) {
        return id.map(drop);
    }
    let created = update(&mut call.space, args.at(2), missing, |stream| {
        let id = id?;
        if stream.group(group).is_some() {
            return Err(CommandError::new("BUSYGROUP Consumer Group name already exists"));
        }
        set_group(stream, group, id, entries_read);
        Ok(())
    })?;
    created.map(|()| call.reply.ok()).ok_or(NO_STREAM)
}

pub fn setid(call: &mut Call<'_, '_>) -> CommandResult {
    let args = call.args;
    let (_, entries_read) = parse_options(args, false)?;
    change(call, |stream, group, _| {
        stream.group(group).ok_or_else(|| no_group(args))?;
        let id = match args.at(4) {
            _ if args.len() > 7 => return Err(unknown_or_arity(args)),
            b"$" => None,
            id => Some(parse::bound(id, 0)?),
        };
        set_group(stream, group, id, entries_read);
        Ok(())
    })?;
    call.reply.ok();
    Ok(())
}

pub fn destroy(call: &mut Call<'_, '_>) -> CommandResult {
    let removed = change(call, |stream, group, bound| {
        let Some(state) = stream.group(group) else { return Ok(false) };
        bound.admit(state.pending_count())?;
        let ids = ids_to_log(state.pending_count(), state.pending_from(Id::ZERO));
        acknowledge(stream, group, ids);
        Ok(stream.try_edit(Edit::RemoveGroup { group }))
    })?;
    call.reply.flag(removed);
    Ok(())
}

pub fn createconsumer(call: &mut Call<'_, '_>) -> CommandResult {
    let args = call.args;
    let consumer = call.args.at(4);
    let now_ms = call.space.now_ms();
    let created = change(call, |stream, group, _| {
        let is_new =
            stream.group(group).ok_or_else(|| no_group(args))?.consumer(consumer).is_none();
        if is_new {
            Batch::new(group, consumer, now_ms).finish(stream, false);
        }
        Ok(is_new)
    })?;
    call.reply.flag(created);
    Ok(())
}

pub fn delconsumer(call: &mut Call<'_, '_>) -> CommandResult {
    let (args, consumer) = (call.args, call.args.at(4));
    let pending = change(call, |stream, group, bound| {
        let state = stream.group(group).ok_or_else(|| no_group(args))?;
        let Some(found) = state.consumer(consumer) else { return Ok(0) };
        let pending = found.pending_count();
        bound.admit(pending)?;
        let ids = ids_to_log(pending, state.pending_of(found, Id::ZERO));
        acknowledge(stream, group, ids);
        stream.edit(Edit::RemoveConsumer { group, consumer });
        Ok(pending)
    })?;
    call.reply.count(pending);
    Ok(())
}

/// Followers estimate a log entry's cost from its length. So removing very many pending entries
/// first logs an acknowledgement of some, to make the entry long.
fn ids_to_log<'a>(count: usize, pending: impl Iterator<Item = &'a Pending>) -> Option<Vec<u8>> {
    let ids = pending.map(|it| it.delivery.id).take(PENDING_REMOVED_SILENTLY_MAX);
    (count > PENDING_REMOVED_SILENTLY_MAX).then(|| pack(ids))
}

fn acknowledge(stream: &mut StreamUpdate<'_>, group: &[u8], ids: Option<Vec<u8>>) {
    if let Some(ids) = ids.filter(|ids| stream.has_room(ids.len() + group.len())) {
        stream.edit(Edit::Acknowledge { group, ids: Ids::new(&ids) });
    }
}

/// Runs a subcommand on its stream, which must exist, and the name of its group.
fn change<R>(
    call: &mut Call<'_, '_>,
    run: impl FnOnce(&mut StreamUpdate<'_>, &[u8], &mut WorkBound) -> Result<R, CommandError>,
) -> Result<R, CommandError> {
    let (key, group) = (call.args.at(2), call.args.at(3));
    update(&mut call.space, key, Missing::Skip, |stream| run(stream, group, &mut call.bound))?
        .ok_or(NO_STREAM)
}

/// Without an id the group is positioned at the end of the stream.
fn set_group(stream: &mut StreamUpdate<'_>, group: &[u8], id: Option<Id>, entries_read: i64) {
    let entries_read = entries_read.min(i64::try_from(stream.entries_added()).unwrap_or(i64::MAX));
    stream.edit(Edit::SetGroup { group, last_id: id.unwrap_or(stream.last_id()), entries_read });
}

fn parse_options(args: Args<'_>, may_create: bool) -> Result<(Missing, i64), CommandError> {
    let mut options = Options::new(args, 5);
    let mut missing = Missing::Skip;
    let mut entries_read = UNKNOWN;
    while options.left() > 0 {
        if may_create && options.accept("mkstream", 0) {
            missing = Missing::Create;
        } else if options.accept("entriesread", 1) {
            entries_read = integer(options.word())?;
            if entries_read < UNKNOWN {
                return Err(CommandError::new("ERR value for ENTRIESREAD must be positive or -1"));
            }
        } else {
            return Err(unknown_or_arity(args));
        }
    }
    Ok((missing, entries_read))
}
