//! The expiry of hash fields and set members: HEXPIRE and SEXPIRE with their families, HGETEX,
//! HGETDEL, HSETEX and SADDEX. A *part* is a field or a member.
//!
//! A command first reads the parts and writes its reply. Then it changes the selected parts.

mod grammar;

use std::collections::BTreeSet;

use self::grammar::{ExpireOptions, GetOptions, SetOptions, parse_names};
use super::call::{Call, check_reply_length};
use super::parse::TimeForm;
use crate::args::Args;
use crate::error::{CommandError, CommandResult};
use crate::keyspace::expiring::{Expirable, update_either};
use crate::keyspace::{Missing, Space};
use crate::reply::Reply;
use crate::types::MEMBER_DEADLINES_VERSION;
use crate::value::{Hash, LiveFields, LiveMembers, Set};

/// The reply codes for a part.
const NO_PART: i64 = -2;
const NO_DEADLINE: i64 = -1;
const CONDITION_NOT_MET: i64 = 0;
const CHANGED: i64 = 1;
const DELETED: i64 = 2;

/// The type that a command is for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Parts {
    Fields,
    Members,
}

/// The change that a command makes to the parts it chooses.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Action {
    Keep,
    Persist,
    Expire(i64),
    Delete,
}

/// A value, which is empty for a member, and its expiry time.
type Part<'a> = (&'a [u8], Option<i64>);

#[derive(Clone, Copy)]
enum Live<'a> {
    Fields(LiveFields<'a>),
    Members(LiveMembers<'a>),
}

pub(super) fn expire(call: &mut Call<'_, '_>, parts: Parts, form: TimeForm) -> CommandResult {
    let now_ms = call.space.now_ms();
    let parsed = ExpireOptions::parse(call.args, parts, form, now_ms);
    let ExpireOptions { at_ms, condition, names } = prefer_type_error(call, parts, parsed)?;
    let action = Action::for_deadline(at_ms, now_ms);
    for_parts(call, parts, names, action, |reply, part| {
        let is_met = part.is_some_and(|(_, old_ms)| match condition {
            Some("nx") => old_ms.is_none(),
            Some("xx") => old_ms.is_some(),
            Some("gt") => old_ms.is_some_and(|old_ms| at_ms > old_ms),
            Some(_) => old_ms.is_none_or(|old_ms| at_ms < old_ms),
            None => true,
        });
        reply.integer(match part {
            None => NO_PART,
            _ if !is_met => CONDITION_NOT_MET,
            _ if action == Action::Delete => DELETED,
            _ => CHANGED,
        });
        is_met
    })
}

pub(super) fn ttl(call: &mut Call<'_, '_>, parts: Parts, form: TimeForm) -> CommandResult {
    let names = prefer_type_error(call, parts, parse_names(call.args, parts))?;
    let base_ms = if form.absolute { 0 } else { call.space.now_ms() };
    for_parts(call, parts, names, Action::Keep, |reply, part| {
        reply.integer(match part {
            None => NO_PART,
            Some((_, None)) => NO_DEADLINE,
            Some((_, Some(at_ms))) if form.seconds => (at_ms - base_ms + 999) / 1000,
            Some((_, Some(at_ms))) => at_ms - base_ms,
        });
        false
    })
}

pub(super) fn persist(call: &mut Call<'_, '_>, parts: Parts) -> CommandResult {
    let names = prefer_type_error(call, parts, parse_names(call.args, parts))?;
    for_parts(call, parts, names, Action::Persist, |reply, part| {
        reply.integer(part.map_or(NO_PART, |(_, at_ms)| at_ms.map_or(NO_DEADLINE, |_| CHANGED)));
        true
    })
}

pub(super) fn hgetdel(call: &mut Call<'_, '_>) -> CommandResult {
    let names = prefer_type_error(call, Parts::Fields, parse_names(call.args, Parts::Fields))?;
    for_parts(call, Parts::Fields, names, Action::Delete, write_value)
}

pub(super) fn hgetex(call: &mut Call<'_, '_>) -> CommandResult {
    let parsed = GetOptions::parse(call.args, call.space.now_ms());
    let GetOptions { action, names } = prefer_type_error(call, Parts::Fields, parsed)?;
    for_parts(call, Parts::Fields, names, action, write_value)
}

pub(super) fn hsetex(call: &mut Call<'_, '_>) -> CommandResult {
    let (key, space) = (call.args.at(1), &mut call.space);
    let options = SetOptions::parse(call.args, Parts::Fields, space.now_ms())?;
    let SetOptions { action, words: pairs, .. } = options;
    let fields: Vec<_> = pairs.iter_from(0).step_by(2).collect();
    let is_met = are_conditions_met(&options, Parts::Fields.read(space, key)?, &fields);
    call.reply.flag(is_met);
    if !is_met {
        return Ok(());
    }
    // A field may be logged in three effects, but the argument size limit allows for two.
    space.check_room(key, pairs.span_bytes() + key.len())?;
    update_either!(Hash, space, key, Missing::Create, fields.iter().copied(), |hash| {
        hash.expect(fields.len());
        for (field, value) in fields.iter().zip(pairs.iter_from(1).step_by(2)) {
            match action {
                None => hash.set(field, value),
                Some(_) => hash.set_keeping_deadline(field, value),
            };
        }
    })?;
    action.map_or(Ok(()), |action| action.apply(space, Parts::Fields, key, &fields))
}

/// Replies whether anything has changed.
pub(super) fn saddex(call: &mut Call<'_, '_>) -> CommandResult {
    let (key, space) = (call.args.at(1), &mut call.space);
    let options = SetOptions::parse(call.args, Parts::Members, space.now_ms())?;
    let mut members: Vec<_> = options.words.iter_from(0).collect();
    let set = Parts::Members.read(space, key)?;
    let is_met = are_conditions_met(&options, set, &members);
    let action = options.action.unwrap_or(Action::Persist);
    let mut seen = BTreeSet::new();
    members.retain(|member| {
        let stored = set.and_then(|set| set.get(member));
        is_met && stored != action.result(stored.unwrap_or_default()) && seen.insert(*member)
    });
    if let [first, ..] = members[..] {
        action.check_version(space, Parts::Members, key)?;
        // A member may be logged in three effects, but the argument size limit allows for two.
        space.check_room(key, options.words.span_bytes() + key.len())?;
        if action != Action::Delete {
            update_either!(Set, space, key, Missing::Create, members.iter().copied(), |set| {
                set.expect(first, members.len());
                members.iter().for_each(|member| _ = set.add(member));
            })?;
        }
        action.apply(space, Parts::Members, key, &members)?;
    }
    call.reply.flag(!members.is_empty());
    Ok(())
}

fn are_conditions_met(options: &SetOptions<'_>, live: Option<Live<'_>>, names: &[&[u8]]) -> bool {
    let exists = |name: &[u8]| live.is_some_and(|live| live.get(name).is_some());
    let is_filled = matches!(live, Some(Live::Fields(fields)) if !fields.is_empty());
    options.key_exists.is_none_or(|wanted| wanted == is_filled)
        && options.parts_exist.is_none_or(|wanted| names.iter().all(|it| exists(it) == wanted))
}

fn write_value(reply: &mut Reply<'_>, field: Option<Part<'_>>) -> bool {
    reply.bulk_or_null(field.map(|(value, _)| value));
    true
}

/// Replies with an element for each part. `answer` writes it and says whether the action applies.
fn for_parts(
    call: &mut Call<'_, '_>,
    parts: Parts,
    names: Args<'_>,
    action: Action,
    answer: impl Fn(&mut Reply<'_>, Option<Part<'_>>) -> bool,
) -> CommandResult {
    let (key, settings) = (call.args.at(1), call.space.settings);
    let live = parts.read(&mut call.space, key)?;
    let (mut seen, mut chosen) = (BTreeSet::new(), Vec::new());
    call.reply.array(names.len());
    for name in names.iter_from(0) {
        let stored = live.and_then(|live| live.get(name));
        let changed = stored.and_then(|part| action.result(part));
        // A repeated part sees the result of its first occurrence.
        let part = if seen.contains(name) { changed } else { stored };
        let start = call.reply.position();
        // As with EXPIRE, an equal deadline counts as a change.
        let is_change = part.is_some() && matches!(action, Action::Expire(_))
            || changed.map(|it| it.1) != part.map(|it| it.1);
        if answer(&mut call.reply, part) && is_change {
            seen.insert(name);
            chosen.push(name);
        }
        check_reply_length(&call.reply)?;
        settings.check_growth(start, call.reply.position())?;
    }
    if chosen.is_empty() {
        return Ok(());
    }
    action.check_version(&mut call.space, parts, key)?;
    action.apply(&mut call.space, parts, key, &chosen)
}

/// Redis reports a wrong type before a wrong argument.
fn prefer_type_error<T>(
    call: &mut Call<'_, '_>,
    parts: Parts,
    parsed: Result<T, CommandError>,
) -> Result<T, CommandError> {
    parsed.or_else(|error| parts.read(&mut call.space, call.args.at(1)).and(Err(error)))
}

impl Parts {
    fn read<'s>(
        self,
        space: &'s mut Space<'_>,
        key: &[u8],
    ) -> Result<Option<Live<'s>>, CommandError> {
        Ok(match self {
            Parts::Fields => space.hash(key)?.map(Live::Fields),
            Parts::Members => space.set(key)?.map(Live::Members),
        })
    }
}

impl<'a> Live<'a> {
    fn get(self, name: &[u8]) -> Option<Part<'a>> {
        match self {
            Live::Fields(hash) => Some((hash.get(name)?, hash.deadline_ms(name))),
            Live::Members(set) => set.contains(name).then(|| (&[][..], set.deadline_ms(name))),
        }
    }
}

impl Action {
    fn for_deadline(at_ms: i64, now_ms: i64) -> Action {
        if at_ms <= now_ms { Action::Delete } else { Action::Expire(at_ms) }
    }

    fn result(self, (value, at_ms): Part<'_>) -> Option<Part<'_>> {
        match self {
            Action::Keep => Some((value, at_ms)),
            Action::Persist => Some((value, None)),
            Action::Expire(at_ms) => Some((value, Some(at_ms))),
            Action::Delete => None,
        }
    }

    fn check_version(self, space: &mut Space<'_>, parts: Parts, key: &[u8]) -> CommandResult {
        match (self, parts) {
            (Action::Expire(_), Parts::Members) => {
                space.require_version(key, MEMBER_DEADLINES_VERSION)
            }
            _ => Ok(()),
        }
    }

    /// The parts must exist and not be expired.
    fn apply(
        self,
        space: &mut Space<'_>,
        parts: Parts,
        key: &[u8],
        names: &[&[u8]],
    ) -> CommandResult {
        match (self, parts) {
            (Action::Delete, Parts::Fields) => {
                update_either!(Hash, space, key, Missing::Skip, [], |hash| {
                    names.iter().for_each(|field| _ = hash.delete(field));
                })?;
            }
            (Action::Delete, Parts::Members) => {
                update_either!(Set, space, key, Missing::Skip, [], |set| {
                    names.iter().for_each(|member| _ = set.remove(member));
                })?;
            }
            (_, Parts::Fields) => self.change_deadlines::<Hash>(space, key, names),
            (_, Parts::Members) => self.change_deadlines::<Set>(space, key, names),
        }
        Ok(())
    }

    fn change_deadlines<C: Expirable>(self, space: &mut Space<'_>, key: &[u8], names: &[&[u8]]) {
        match self {
            Action::Keep | Action::Delete => {}
            Action::Persist => _ = space.persist_parts::<C>(key, names),
            Action::Expire(at_ms) => {
                assert!(space.expire_parts::<C>(key, names, at_ms), "the parts were just seen");
            }
        }
    }
}

#[cfg(test)]
mod tests;
