//! Hash field expiry: HEXPIRE and its family, HGETEX, HSETEX and HGETDEL.
//!
//! A command first reads the fields and writes its reply. Then it changes the selected fields.

use std::collections::BTreeSet;

use super::call::{Call, check_reply_length};
use super::hash::update_hash;
use super::parse::{TimeForm, integer};
use crate::args::Args;
use crate::error::{CommandError, CommandResult, c_text, invalid_expire};
use crate::keyspace::{Missing, Space};
use crate::number::parse_i64;
use crate::reply::Reply;

/// The latest expiry time that Redis accepts.
const GIVEN_DEADLINE_MS_MAX: i64 = (1 << 46) - 1;

/// Per-field reply codes.
const NO_FIELD: i64 = -2;
const NO_DEADLINE: i64 = -1;
const CONDITION_NOT_MET: i64 = 0;
const CHANGED: i64 = 1;
const DELETED: i64 = 2;

const COUNT_NOT_POSITIVE: &str = "ERR Number of fields must be a positive integer";

/// The change that a command makes to the fields it chooses.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Keep,
    Persist,
    Expire(i64),
    Delete,
}

/// A value and its expiry time.
type Field<'a> = (&'a [u8], Option<i64>);

pub fn hexpire(call: &mut Call<'_, '_>) -> CommandResult {
    expire(call, TimeForm::EX)
}

pub fn hpexpire(call: &mut Call<'_, '_>) -> CommandResult {
    expire(call, TimeForm::PX)
}

pub fn hexpireat(call: &mut Call<'_, '_>) -> CommandResult {
    expire(call, TimeForm::EXAT)
}

pub fn hpexpireat(call: &mut Call<'_, '_>) -> CommandResult {
    expire(call, TimeForm::PXAT)
}

fn expire(call: &mut Call<'_, '_>, form: TimeForm) -> CommandResult {
    let (args, now_ms) = (call.args, call.space.now_ms());
    let at_ms = prefer_type_error(call, parse_time(args, 2, form, now_ms))?;
    let condition = ["nx", "xx", "gt", "lt"].into_iter().find(|name| args.is(3, name));
    let at = 3 + usize::from(condition.is_some());
    let fields = parse_fields(call, at, "ERR Parameter `numFields` should be greater than 0")?;
    let action = Action::for_deadline(at_ms, now_ms);
    for_fields(call, fields, action, |reply, field| {
        let is_met = field.is_some_and(|(_, old_ms)| match condition {
            Some("nx") => old_ms.is_none(),
            Some("xx") => old_ms.is_some(),
            Some("gt") => old_ms.is_some_and(|old_ms| at_ms > old_ms),
            Some(_) => old_ms.is_none_or(|old_ms| at_ms < old_ms),
            None => true,
        });
        reply.integer(match field {
            None => NO_FIELD,
            _ if !is_met => CONDITION_NOT_MET,
            _ if action == Action::Delete => DELETED,
            _ => CHANGED,
        });
        is_met
    })
}

pub fn httl(call: &mut Call<'_, '_>) -> CommandResult {
    reply_ttls(call, TimeForm::EX)
}

pub fn hpttl(call: &mut Call<'_, '_>) -> CommandResult {
    reply_ttls(call, TimeForm::PX)
}

pub fn hexpiretime(call: &mut Call<'_, '_>) -> CommandResult {
    reply_ttls(call, TimeForm::EXAT)
}

pub fn hpexpiretime(call: &mut Call<'_, '_>) -> CommandResult {
    reply_ttls(call, TimeForm::PXAT)
}

fn reply_ttls(call: &mut Call<'_, '_>, form: TimeForm) -> CommandResult {
    let fields = parse_fields(call, 2, COUNT_NOT_POSITIVE)?;
    let base_ms = if form.absolute { 0 } else { call.space.now_ms() };
    for_fields(call, fields, Action::Keep, |reply, field| {
        reply.integer(match field {
            None => NO_FIELD,
            Some((_, None)) => NO_DEADLINE,
            Some((_, Some(at_ms))) if form.seconds => (at_ms - base_ms + 999) / 1000,
            Some((_, Some(at_ms))) => at_ms - base_ms,
        });
        false
    })
}

pub fn hpersist(call: &mut Call<'_, '_>) -> CommandResult {
    let fields = parse_fields(call, 2, COUNT_NOT_POSITIVE)?;
    for_fields(call, fields, Action::Persist, |reply, field| {
        reply.integer(field.map_or(NO_FIELD, |(_, at_ms)| at_ms.map_or(NO_DEADLINE, |_| CHANGED)));
        true
    })
}

pub fn hgetdel(call: &mut Call<'_, '_>) -> CommandResult {
    let fields = parse_fields(call, 2, COUNT_NOT_POSITIVE)?;
    for_fields(call, fields, Action::Delete, write_value)
}

pub fn hgetex(call: &mut Call<'_, '_>) -> CommandResult {
    let (args, now_ms) = (call.args, call.space.now_ms());
    let (action, at) = match TimeForm::from_option(args.at(2)) {
        Some(form) => (
            Action::for_deadline(
                prefer_type_error(call, parse_time(args, 3, form, now_ms))?,
                now_ms,
            ),
            4,
        ),
        None if args.is(2, "persist") => (Action::Persist, 3),
        None => (Action::Keep, 2),
    };
    let fields = parse_fields(call, at, COUNT_NOT_POSITIVE)?;
    for_fields(call, fields, action, write_value)
}

fn write_value(reply: &mut Reply<'_>, field: Option<Field<'_>>) -> bool {
    reply.bulk_or_null(field.map(|(value, _)| value));
    true
}

/// Replies with an element for each field. `answer` writes it and says whether the action applies.
fn for_fields(
    call: &mut Call<'_, '_>,
    names: Args<'_>,
    action: Action,
    answer: impl Fn(&mut Reply<'_>, Option<Field<'_>>) -> bool,
) -> CommandResult {
    let (key, settings) = (call.args.at(1), call.space.settings);
    let (hash, mut chosen) = (call.space.hash(key)?, BTreeSet::new());
    call.reply.array(names.len());
    for name in names.iter_from(0) {
        let stored = hash.and_then(|hash| Some((hash.get(name)?, hash.deadline_ms(name))));
        let changed = stored.and_then(|field| action.result(field));
        // A repeated field sees the result of its first occurrence.
        let field = if chosen.contains(name) { changed } else { stored };
        let start = call.reply.position();
        // As with EXPIRE, an equal deadline counts as a change.
        let is_change = stored.is_some() && matches!(action, Action::Expire(_))
            || changed.map(|it| it.1) != stored.map(|it| it.1);
        if answer(&mut call.reply, field) && is_change {
            chosen.insert(name);
        }
        check_reply_length(&call.reply)?;
        settings.check_growth(start, call.reply.position())?;
    }
    action.apply(&mut call.space, key, &Vec::from_iter(chosen))
}

impl Action {
    fn for_deadline(at_ms: i64, now_ms: i64) -> Action {
        if at_ms <= now_ms { Action::Delete } else { Action::Expire(at_ms) }
    }

    fn result(self, (value, at_ms): Field<'_>) -> Option<Field<'_>> {
        match self {
            Action::Keep => Some((value, at_ms)),
            Action::Persist => Some((value, None)),
            Action::Expire(at_ms) => Some((value, Some(at_ms))),
            Action::Delete => None,
        }
    }

    /// The fields must exist and not be expired.
    fn apply(self, space: &mut Space<'_>, key: &[u8], fields: &[&[u8]]) -> CommandResult {
        match self {
            _ if fields.is_empty() => {}
            Action::Keep => {}
            Action::Persist => {
                space.update_expiring(key, |hash| fields.iter().all(|it| hash.persist(it)))?;
            }
            Action::Expire(at_ms) => {
                assert!(space.expire_fields(key, fields, at_ms), "the fields were just seen");
            }
            Action::Delete => {
                update_hash!(space, key, Missing::Skip, [], |hash| {
                    fields.iter().filter(|field| hash.delete(field)).count()
                })?;
            }
        }
        Ok(())
    }
}

pub fn hsetex(call: &mut Call<'_, '_>) -> CommandResult {
    let (key, space) = (call.args.at(1), &mut call.space);
    let SetOptions { key_exists, fields_exist, action, pairs } =
        SetOptions::parse(call.args, space.now_ms())?;
    let fields: Vec<_> = pairs.iter_from(0).step_by(2).collect();
    let hash = space.hash(key)?;
    let exists = |field: &[u8]| hash.is_some_and(|hash| hash.get(field).is_some());
    let is_met = key_exists.is_none_or(|wanted| wanted == hash.is_some_and(|it| !it.is_empty()))
        && fields_exist.is_none_or(|wanted| fields.iter().all(|field| exists(field) == wanted));
    call.reply.flag(is_met);
    if !is_met {
        return Ok(());
    }
    // A field may be logged in three effects, but the argument size limit allows for two.
    space.check_room(key, pairs.span_bytes() + key.len())?;
    update_hash!(space, key, Missing::Create, fields.iter().copied(), |hash| {
        hash.expect(fields.len());
        for (field, value) in fields.iter().zip(pairs.iter_from(1).step_by(2)) {
            match action {
                None => hash.set(field, value),
                Some(_) => hash.set_keeping_deadline(field, value),
            };
        }
    })?;
    action.map_or(Ok(()), |action| action.apply(space, key, &fields))
}

struct SetOptions<'a> {
    /// Valkey's XX and NX.
    key_exists: Option<bool>,
    /// FXX and FNX.
    fields_exist: Option<bool>,
    action: Option<Action>,
    pairs: Args<'a>,
}

impl<'a> SetOptions<'a> {
    fn parse(args: Args<'a>, now_ms: i64) -> Result<SetOptions<'a>, CommandError> {
        let only_one = |is_repeated: bool, names: &str| match is_repeated {
            true => Err(CommandError::from_text(format!(
                "ERR Only one of {names} arguments can be specified"
            ))),
            false => Ok(()),
        };
        let mut key_exists = None;
        let mut fields_exist = None;
        let mut action = None;
        let mut at = 2;
        while let Some(word) = args.get(at).filter(|_| !args.is(at, "fields")) {
            let form = TimeForm::from_option(word);
            if form.is_some() || args.is(at, "keepttl") {
                only_one(action.is_some(), "EX, PX, EXAT, PXAT or KEEPTTL")?;
                at += usize::from(form.is_some());
                let at_ms = form.map(|form| parse_time(args, at, form, now_ms)).transpose()?;
                action =
                    Some(at_ms.map_or(Action::Keep, |at_ms| Action::for_deadline(at_ms, now_ms)));
            } else if args.is(at, "fxx") || args.is(at, "fnx") {
                only_one(fields_exist.replace(args.is(at, "fxx")).is_some(), "FXX or FNX")?;
            } else if args.is(at, "xx") || args.is(at, "nx") {
                only_one(key_exists.replace(args.is(at, "xx")).is_some(), "XX or NX")?;
            } else {
                let text = [&b"ERR unknown argument: "[..], c_text(word)].concat();
                return Err(CommandError::from_text(text));
            }
            at += 1;
        }
        let (pairs, wrong_arity) = (args.tail(at + 2), || crate::error::wrong_arity("hsetex"));
        pairs.get(1).ok_or_else(wrong_arity)?;
        let count = parse_i64(args.at(at + 1)).filter(|count| (1..1 << 31).contains(count));
        let count = count.ok_or(CommandError::new("ERR invalid number of fields"))?;
        let options = SetOptions { key_exists, fields_exist, action, pairs };
        (pairs.len() as i64 == 2 * count).then_some(options).ok_or_else(wrong_arity)
    }
}

fn parse_time(args: Args<'_>, at: usize, form: TimeForm, now_ms: i64) -> Result<i64, CommandError> {
    let time = integer(args.get(at).ok_or(CommandError::new("ERR missing expire time"))?)?;
    if time < 0 {
        return Err(CommandError::new("ERR invalid expire time, must be >= 0"));
    }
    let at_ms = form.at_ms(time, now_ms).filter(|at_ms| *at_ms <= GIVEN_DEADLINE_MS_MAX);
    at_ms.ok_or_else(|| invalid_expire(&String::from_utf8_lossy(args.at(0)).to_lowercase()))
}

/// Parses `FIELDS count field...` at argument `at`.
fn parse_fields<'a>(
    call: &mut Call<'a, '_>,
    at: usize,
    wrong_count: &'static str,
) -> Result<Args<'a>, CommandError> {
    let fields = call.args.tail(at + 2);
    let error = match call.args.get(at + 1).and_then(parse_i64) {
        _ if !call.args.is(at, "fields") => {
            "ERR Mandatory argument FIELDS is missing or not at the right position"
        }
        None | Some(..=0) => wrong_count,
        Some(count) if count as usize == fields.len() => return Ok(fields),
        Some(_) => "ERR The `numfields` parameter must match the number of arguments",
    };
    prefer_type_error(call, Err(CommandError::new(error)))
}

/// Redis reports a wrong type before a wrong argument.
fn prefer_type_error<T>(
    call: &mut Call<'_, '_>,
    parsed: Result<T, CommandError>,
) -> Result<T, CommandError> {
    parsed.or_else(|error| call.space.hash(call.args.at(1)).and(Err(error)))
}

#[cfg(test)]
mod tests;
