//! Deletion and acknowledgement of entries by their ids: XDEL, XACK, XDELEX and XACKDEL.

use std::collections::BTreeSet;

use super::parse::{self, Options, References};
use super::{StreamUpdate, update};
use crate::args::Args;
use crate::command::call::Call;
use crate::error::{CommandError, CommandResult, SYNTAX};
use crate::keyspace::Missing;
use crate::number::parse_i64;
use crate::value::Stream;
use crate::value::stream::{Edit, Element, Id, Ids, pack};

/// The answer of XDELEX and XACKDEL for one id.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Outcome {
    Absent = -1,
    Deleted = 1,
    StillReferenced = 2,
}

pub fn xdel(call: &mut Call<'_, '_>) -> CommandResult {
    let deleted = update(&mut call.space, call.args.at(1), Missing::Skip, |stream| {
        let (ids, len) = (parse_ids(call.args.iter_from(2))?, stream.len());
        delete(stream, &ids, References::Keep);
        Ok(len - stream.len())
    })?;
    call.reply.count(deleted.unwrap_or(0));
    Ok(())
}

pub fn xack(call: &mut Call<'_, '_>) -> CommandResult {
    let group = call.args.at(2);
    let count = |stream: &Stream| stream.group(group).map_or(0, |group| group.pending_count());
    let acknowledged = update(&mut call.space, call.args.at(1), Missing::Skip, |stream| {
        let Some(found) = stream.group(group) else { return Ok(0) };
        let (mut ids, before) = (Vec::new(), found.pending_count());
        for word in call.args.iter_from(3) {
            if let Some(pending) = found.pending(parse::id(word)?) {
                pending.delivery.id.put(&mut ids);
            }
        }
        if !ids.is_empty() {
            stream.serve_nobody();
            stream.edit(Edit::Acknowledge { group, ids: Ids::new(&ids) });
        }
        Ok(before - count(stream))
    })?;
    call.reply.count(acknowledged.unwrap_or(0));
    Ok(())
}

pub fn xdelex(call: &mut Call<'_, '_>) -> CommandResult {
    delete_listed(call, None, delete)
}

pub fn xackdel(call: &mut Call<'_, '_>) -> CommandResult {
    let group = call.args.at(2);
    delete_listed(call, Some(group), |stream, ids, references| {
        let (found, mut seen) = (stream.group(group), BTreeSet::new());
        let is_pending = |id| found.is_some_and(|group| group.pending(id).is_some());
        let indexed = ids.iter().copied().enumerate();
        let (indexes, pending): (Vec<_>, Vec<_>) =
            indexed.filter(|&(_, id)| is_pending(id) && seen.insert(id)).unzip();
        if !pending.is_empty() {
            stream.edit(Edit::Acknowledge { group, ids: Ids::new(&pack(seen)) });
        }
        let mut outcomes = vec![Outcome::Absent; ids.len()];
        for (index, outcome) in indexes.into_iter().zip(delete(stream, &pending, references)) {
            // An entry that was deleted earlier counts as deleted now.
            outcomes[index] = if outcome == Outcome::Absent { Outcome::Deleted } else { outcome };
        }
        outcomes
    })
}

/// Runs a command of the form `NAME key [group] [rule] IDS count id...`.
fn delete_listed(
    call: &mut Call<'_, '_>,
    group: Option<&[u8]>,
    run: impl FnOnce(&mut StreamUpdate<'_>, &[Id], References) -> Vec<Outcome>,
) -> CommandResult {
    let listed = parse_listed(call.args, 2 + usize::from(group.is_some()));
    let outcomes = update(&mut call.space, call.args.at(1), Missing::Skip, |stream| {
        let (words, references) = listed.clone()?;
        if group.is_some_and(|group| stream.group(group).is_none()) {
            return Ok(None);
        }
        Ok(Some(run(stream, &parse_ids(words.map(|at| call.args.at(at)))?, references)))
    })?;
    let len = listed?.0.len();
    call.reply.array(len);
    for outcome in outcomes.flatten().unwrap_or_else(|| vec![Outcome::Absent; len]) {
        call.reply.integer(outcome as i64);
    }
    Ok(())
}

/// The positions of the ids, and the rule.
fn parse_listed(
    args: Args<'_>,
    at: usize,
) -> Result<(std::ops::Range<usize>, References), CommandError> {
    let mut options = Options::new(args, at);
    let mut words = None;
    let mut references = None;
    while options.left() > 0 {
        if options.accept("ids", 1) {
            let count = parse_i64(options.word()).filter(|count| *count > 0);
            let error = CommandError::new("ERR Number of IDs must be a positive integer");
            let count = count.ok_or(error)? as usize;
            if count > options.left() {
                return Err(CommandError::new(
                    "ERR The `numids` parameter must match the number of arguments",
                ));
            }
            words = Some(options.at..options.at + count);
            options.at += count;
        } else if !options.accept_references(&mut references) {
            return Err(SYNTAX);
        }
    }
    let words = words.ok_or(CommandError::new("ERR IDS option is required"))?;
    Ok((words, references.unwrap_or_default()))
}

fn parse_ids<'a>(words: impl Iterator<Item = &'a [u8]>) -> Result<Vec<Id>, CommandError> {
    words.map(parse::id).collect()
}

fn delete(stream: &mut StreamUpdate<'_>, ids: &[Id], references: References) -> Vec<Outcome> {
    let read_by_all = (references == References::Acknowledged).then(|| stream.read_by_all());
    let mut max_deleted_id = stream.max_deleted_id();
    let delete_one = |&id: &Id| {
        if read_by_all.is_some_and(|read| id > read || stream.is_pending(id)) {
            return Outcome::StillReferenced;
        }
        let packed = pack([id]);
        if references == References::Delete && stream.is_pending(id) {
            stream.edit(Edit::AcknowledgeEverywhere { ids: Ids::new(&packed) });
        }
        if !stream.try_edit(Edit::Remove { ids: Ids::new(&packed) }) {
            return Outcome::Absent;
        }
        max_deleted_id = max_deleted_id.max(id);
        Outcome::Deleted
    };
    let outcomes = ids.iter().map(delete_one).collect();
    if max_deleted_id != stream.max_deleted_id() {
        let (last_id, entries_added) = (stream.last_id(), stream.entries_added());
        stream.edit(Edit::SetCounters { last_id, max_deleted_id, entries_added });
    }
    outcomes
}
