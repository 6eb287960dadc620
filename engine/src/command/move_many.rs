//! Moves of several elements between two keys: LMOVEM, ZMOVE and their variants.
//!
//! The keys may be in different shards. Nothing changes until both have passed all checks.

use std::collections::BTreeSet;
use std::ops::Bound;

use super::call::{Block, Call, ServedBy};
use super::list::{drop_from, peek_end, push_one};
use super::list_move::{parse_end, parse_timeout, rotate};
use super::zset::ZSetUpdate;
use super::zset_range::score_bound;
use crate::args::Args;
use crate::effect::EFFECT_BYTES;
use crate::error::{CommandError, CommandResult, SYNTAX, wrong_arity};
use crate::keyspace::waiters::Reading;
use crate::keyspace::{Missing, Update};
use crate::number::parse_i64;
use crate::value::List;
use crate::value::list::End;

pub(super) fn lmovem(call: &mut Call<'_, '_>) -> CommandResult {
    if !ListMove::parse(call.args, 5)?.run(call)? {
        call.reply.null_array();
    }
    Ok(())
}

pub(super) fn blmovem(call: &mut Call<'_, '_>) -> CommandResult {
    let request = ListMove::parse(call.args, 6)?;
    let timeout_ms = parse_timeout(call.args.at(5), call.space.now_ms())?;
    if !request.run(call)? {
        call.block = Some(Box::new(Block {
            served_by: ServedBy::Everything,
            readings: vec![Reading::Elements(request.count_min)],
            ..Block::for_any(vec![1], None, timeout_ms)
        }));
    }
    Ok(())
}

pub(super) fn zmove(call: &mut Call<'_, '_>) -> CommandResult {
    let args = call.args;
    let scores = match args.is(3, "byscore") {
        true if args.len() >= 6 => Some((score_bound(args.at(4))?, score_bound(args.at(5))?)),
        true => return Err(wrong_arity("zmove")),
        false => check_side(args).map(|()| None)?,
    };
    let count = parse_count_option(args.tail(if scores.is_some() { 6 } else { 4 }))?;
    let members = select_members(call, scores, count.unwrap_or(scores.map_or(1, |_| usize::MAX)))?;
    move_members(call, &members)
}

pub(super) fn bzmove(call: &mut Call<'_, '_>) -> CommandResult {
    let args = call.args;
    check_side(args)?;
    let timeout_ms = parse_timeout(args.at(4), call.space.now_ms())?;
    let members = select_members(call, None, parse_count_option(args.tail(5))?.unwrap_or(1))?;
    // A move onto its own source does nothing, so waiting for it would be futile.
    if !members.is_empty() || args.at(1) == args.at(2) {
        return move_members(call, &members);
    }
    let block = Block::for_any(vec![1], None, timeout_ms);
    call.block = Some(Box::new(Block { served_by: ServedBy::Everything, ..block }));
    Ok(())
}

fn check_side(args: Args<'_>) -> CommandResult {
    if args.is(3, "min") || args.is(3, "max") { Ok(()) } else { Err(SYNTAX) }
}

fn parse_count_option(options: Args<'_>) -> Result<Option<usize>, CommandError> {
    match options.len() {
        0 => Ok(None),
        2 if options.is(0, "count") => parse_count(options.at(1)).map(Some),
        _ => Err(SYNTAX),
    }
}

/// The members that ZMOVE or BZMOVE takes. Checks the types of both keys.
fn select_members(
    call: &mut Call<'_, '_>,
    scores: Option<(Bound<f64>, Bound<f64>)>,
    count: usize,
) -> Result<Vec<(Vec<u8>, f64)>, CommandError> {
    let (args, mut members) = (call.args, Vec::new());
    if let Some(zset) = call.space.zset(args.at(1))?.filter(|_| args.at(1) != args.at(2)) {
        let ranks = scores.map_or(0..zset.len(), |(min, max)| zset.ranks_by_score(min, max));
        if count > 1 {
            call.bound.admit(count.min(ranks.len()))?;
        }
        let selected = zset.range(ranks).map(|(member, score)| (member.to_vec(), score));
        match args.is(3, "max") {
            true => members.extend(selected.rev().take(count)),
            false => members.extend(selected.take(count)),
        }
        call.space.zset(args.at(2))?;
    }
    Ok(members)
}

pub(super) fn zmovemember(call: &mut Call<'_, '_>) -> CommandResult {
    let args = call.args;
    let list_at = (3..args.len() - 1).find(|at| args.is(*at, "members")).ok_or(SYNTAX)?;
    let end = list_at + 2 + parse_count(args.at(list_at + 1))?;
    let options = || (3..list_at).chain(end..args.len());
    if end > args.len() || !options().all(|at| args.is(at, "nx") || args.is(at, "xx")) {
        return Err(SYNTAX);
    }
    let [only_new, only_existing] = ["nx", "xx"].map(|name| options().any(|at| args.is(at, name)));
    if only_new && only_existing {
        return Err(CommandError::new("ERR XX and NX options at the same time are not compatible"));
    }
    let (mut members, mut seen) = (Vec::new(), BTreeSet::new());
    if let Some(zset) = call.space.zset(args.at(1))?.filter(|_| args.at(1) != args.at(2)) {
        call.bound.admit(end - list_at - 2)?;
        let names = (list_at + 2..end).map(|at| args.at(at)).filter(|name| seen.insert(*name));
        members.extend(names.filter_map(|name| Some((name.to_vec(), zset.score(name)?))));
        let target = call.space.zset(args.at(2))?;
        members.retain(|(name, _)| match target.and_then(|it| it.score(name)) {
            Some(_) => !only_new,
            None => !only_existing,
        });
    }
    move_members(call, &members)
}

struct ListMove {
    from: End,
    to: End,
    count_min: usize,
    count_max: usize,
    /// BULK. Otherwise the elements are pushed in the order in which they were popped.
    keeps_order: bool,
}

impl ListMove {
    fn parse(args: Args<'_>, options_at: usize) -> Result<ListMove, CommandError> {
        let (from, to) = (parse_end(args.at(3))?, parse_end(args.at(4))?);
        let options = args.tail(options_at);
        if options.is_empty() {
            return Ok(ListMove { from, to, count_min: 1, count_max: 1, keeps_order: false });
        }
        let is_exact = options.is(0, "exactly");
        if options.len() != 3 || !(is_exact || options.is(0, "count")) {
            return Err(SYNTAX);
        }
        let (count_max, keeps_order) = (parse_count(options.at(1))?, options.is(2, "bulk"));
        if !keeps_order && !options.is(2, "obo") {
            return Err(SYNTAX);
        }
        let count_min = if is_exact { count_max } else { 1 };
        Ok(ListMove { from, to, count_min, count_max, keeps_order })
    }

    /// Replies with the elements in their new order. False if the source has too few.
    fn run(&self, call: &mut Call<'_, '_>) -> Result<bool, CommandError> {
        let (source, target) = (call.args.at(1), call.args.at(2));
        let list = call.space.list(source)?.filter(|list| list.len() >= self.count_min);
        let Some(list) = list else { return Ok(false) };
        let count = self.count_max.min(list.len());
        if count > 1 {
            call.bound.admit(count)?;
        }
        let mut elements = peek_end(list, self.from, count);
        if self.keeps_order && self.from == self.to {
            elements.reverse();
        }
        call.space.list(target)?;
        let bytes = elements.iter().map(|element| element.len() + EFFECT_BYTES).sum();
        check_room(call, target, bytes)?;
        if source != target {
            drop_from(call, source, self.from, count)?;
        }
        call.space.update(target, Missing::Create, |list: &mut Update<'_, List>| {
            match source == target {
                true => rotate(list, self.from, self.to, &elements),
                false => elements.iter().for_each(|element| push_one(list, self.to, element)),
            }
        })?;
        if self.to == End::Head {
            elements.reverse();
        }
        call.reply.array(count);
        elements.iter().for_each(|element| call.reply.bulk(element));
        Ok(true)
    }
}

/// Moves members between two different keys, whose types were checked, and replies.
fn move_members(call: &mut Call<'_, '_>, members: &[(Vec<u8>, f64)]) -> CommandResult {
    if members.is_empty() {
        call.reply.null_array();
        return Ok(());
    }
    let (source, target) = (call.args.at(1), call.args.at(2));
    // One entry takes both halves if the keys share a shard.
    let bytes = members.iter().map(|(member, _)| 2 * (member.len() + EFFECT_BYTES)).sum();
    [source, target].into_iter().try_for_each(|key| check_room(call, key, bytes))?;
    call.space.update(source, Missing::Skip, |zset: &mut ZSetUpdate<'_>| {
        members.iter().for_each(|(member, _)| _ = zset.remove(member));
    })?;
    call.space.update(target, Missing::Create, |zset: &mut ZSetUpdate<'_>| {
        members.iter().for_each(|(member, score)| zset.put(member, *score));
    })?;
    call.reply.array(members.len());
    for (member, score) in members {
        call.reply.array(2);
        call.reply.bulk(member);
        call.reply.double(*score);
    }
    Ok(())
}

/// Checks the log entry, and memory for the reply: a transaction can repeat the same elements.
fn check_room(call: &mut Call<'_, '_>, key: &[u8], bytes: usize) -> CommandResult {
    call.space.check_room(key, bytes)?;
    call.space.settings.check_growth(call.reply.position(), call.reply.position() + bytes)
}

fn parse_count(text: &[u8]) -> Result<usize, CommandError> {
    let count = parse_i64(text).filter(|count| *count > 0);
    count.map(|count| count as usize).ok_or(CommandError::new("ERR count should be greater than 0"))
}

#[cfg(test)]
mod tests;
