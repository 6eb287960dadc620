//! Set commands. Those that combine several sets are in `set_store`.

use super::call::Call;
use super::parse::integer;
use super::random::{self, parse_count};
use super::scan::{Scanned, parse_cursor, parse_options, write_scan};
use crate::effect::EFFECT_BYTES;
use crate::error::{CommandError, CommandResult, NOT_POSITIVE, SYNTAX};
use crate::keyspace::expiring::{out_of_line, update_either};
use crate::keyspace::{Missing, Space, Update};
use crate::reply::Reply;
use crate::types::MEMBER_DEADLINES_VERSION;
use crate::value::set::Member;
use crate::value::{LiveMembers, Set};

/// SPOP re-encodes the set if the ratio of popped to remaining members is at least this.
const REPACK_RATIO: usize = 5;

pub fn sadd(call: &mut Call<'_, '_>) -> CommandResult {
    let (key, members) = (call.args.at(1), || call.args.iter_from(2));
    let added = update_either!(Set, call.space, key, Missing::Create, members(), |set| {
        set.expect(call.args.at(2), members().len());
        members().filter(|member| set.add(member)).count()
    })?;
    call.reply.count(added.unwrap_or(0));
    Ok(())
}

pub fn srem(call: &mut Call<'_, '_>) -> CommandResult {
    let (key, members) = (call.args.at(1), || call.args.iter_from(2));
    let removed = update_either!(Set, call.space, key, Missing::Skip, members(), |set| {
        members().filter(|member| set.remove(member)).count()
    })?;
    call.reply.count(removed.unwrap_or(0));
    Ok(())
}

pub fn scard(call: &mut Call<'_, '_>) -> CommandResult {
    let len = call.space.set(call.args.at(1))?.map_or(0, LiveMembers::len);
    call.reply.count(len);
    Ok(())
}

pub fn sismember(call: &mut Call<'_, '_>) -> CommandResult {
    let member = call.args.at(2);
    let found = call.space.set(call.args.at(1))?.is_some_and(|set| set.contains(member));
    call.reply.flag(found);
    Ok(())
}

pub fn smismember(call: &mut Call<'_, '_>) -> CommandResult {
    let set = call.space.set(call.args.at(1))?;
    call.reply.array(call.args.len() - 2);
    for member in call.args.iter_from(2) {
        call.reply.flag(set.is_some_and(|set| set.contains(member)));
    }
    Ok(())
}

pub fn smembers(call: &mut Call<'_, '_>) -> CommandResult {
    let set = call.space.set(call.args.at(1))?;
    let len = set.map_or(0, LiveMembers::len);
    call.bound.admit(len)?;
    call.reply.set(len);
    set.iter().flat_map(|set| set.iter()).for_each(|member| call.reply.bulk(&member));
    Ok(())
}

pub fn smove(call: &mut Call<'_, '_>) -> CommandResult {
    let from = call.args.at(1);
    let to = call.args.at(2);
    let member = call.args.at(3);
    let Some(source) = call.space.set(from)? else {
        call.reply.flag(false);
        return Ok(());
    };
    let (found, deadline_ms) = (source.contains(member), source.deadline_ms(member));
    // The target's type is checked before anything changes.
    let replaced_ms = call.space.set(to)?.and_then(|set| set.deadline_ms(member));
    if found && from != to {
        if deadline_ms.is_some() {
            call.space.require_version(to, MEMBER_DEADLINES_VERSION)?;
        }
        update_either!(Set, call.space, from, Missing::Skip, [], |set| set.remove(member))?;
        update_either!(Set, call.space, to, Missing::Create, [member], |set| set.add(member))?;
        // The member takes its deadline along, or its lack of one.
        match deadline_ms {
            Some(at_ms) => _ = call.space.expire_parts::<Set>(to, &[member], at_ms),
            None if replaced_ms.is_some() => _ = call.space.persist_parts::<Set>(to, &[member]),
            None => {}
        }
    }
    call.reply.flag(found);
    Ok(())
}

pub fn spop(call: &mut Call<'_, '_>) -> CommandResult {
    match call.args.len() {
        2 => spop_one(call),
        3 => spop_count(call),
        _ => Err(SYNTAX),
    }
}

fn spop_one(call: &mut Call<'_, '_>) -> CommandResult {
    let random = call.rng.next_u64();
    let popped = call.space.update(call.args.at(1), Missing::Skip, |set| {
        let set: &mut Update<'_, Set> = set;
        let Some(member) = set.random(random).map(|member| member.to_vec()) else {
            return Ok(None);
        };
        set.check_room(member.len())?;
        set.remove(&member);
        Ok::<_, CommandError>(Some(member))
    });
    let popped = match popped {
        Ok(popped) => popped.transpose()?.flatten(),
        Err(_) => out_of_line(|| pop_unexpired(&mut call.space, call.args.at(1), random))?,
    };
    call.reply.bulk_or_null(popped.as_deref());
    Ok(())
}

fn pop_unexpired(
    space: &mut Space<'_>,
    key: &[u8],
    random: u64,
) -> Result<Option<Vec<u8>>, CommandError> {
    let member = space.set(key)?.and_then(|set| set.chooser()(random)).map(|it| it.to_vec());
    if let Some(member) = &member {
        space.check_room(key, member.len() + EFFECT_BYTES)?;
        space.update_expiring::<Set, _>(key, |set| set.remove(member))?;
    }
    Ok(member)
}

fn spop_count(call: &mut Call<'_, '_>) -> CommandResult {
    let key = call.args.at(1);
    let count = positive_count(call.args.at(2))?;
    let Some(set) = call.space.set(key)?.filter(|set| !set.is_empty()) else {
        call.reply.set(0);
        return Ok(());
    };
    call.bound.admit(count.min(set.len()))?;
    if count >= set.len() {
        call.reply.set(set.len());
        set.iter().for_each(|member| call.reply.bulk(&member));
        call.space.delete(key);
        return Ok(());
    }
    // If few members remain, Redis rebuilds the set.
    let repacks = (set.len() - count) * REPACK_RATIO <= count;
    let chosen = random::distinct(count as i64, set.len(), call.rng, set.iter(), set.chooser());
    let popped: Vec<Vec<u8>> = chosen.iter().map(|member| member.to_vec()).collect();
    let logged_bytes = popped.iter().map(|member| member.len() + EFFECT_BYTES).sum();
    call.space.check_room(key, logged_bytes)?;
    update_either!(Set, call.space, key, Missing::Skip, [], |set| {
        for member in &popped {
            set.remove(member);
        }
        if repacks && count > 0 {
            set.repack();
        }
    })?;
    call.reply.set(popped.len());
    for member in &popped {
        call.reply.bulk(member);
    }
    Ok(())
}

fn positive_count(text: &[u8]) -> Result<usize, CommandError> {
    let count = integer(text).map_err(|_| NOT_POSITIVE)?;
    usize::try_from(count).map_err(|_| NOT_POSITIVE)
}

pub fn srandmember(call: &mut Call<'_, '_>) -> CommandResult {
    let args = call.args;
    let Some(count) = args.get(2) else {
        let random = call.rng.next_u64();
        let member = call.space.set(args.at(1))?.and_then(|set| set.chooser()(random));
        call.reply.bulk_or_null(member.as_deref());
        return Ok(());
    };
    if args.len() > 3 {
        return Err(SYNTAX);
    }
    let count = parse_count(count)?;
    let Some(set) = call.space.set(args.at(1))?.filter(|set| !set.is_empty()) else {
        call.reply.array(0);
        return Ok(());
    };
    call.bound.admit(random::picks(count, set.len()))?;
    let rng = &mut *call.rng;
    let choose = set.chooser();
    if count < 0 {
        write_members(&mut call.reply, random::repeated(count, rng, choose)?);
    } else {
        let members = random::distinct(count, set.len(), rng, set.iter(), choose);
        write_members(&mut call.reply, members.into_iter());
    }
    Ok(())
}

fn write_members<'m>(reply: &mut Reply<'_>, members: impl ExactSizeIterator<Item = Member<'m>>) {
    reply.array(members.len());
    members.for_each(|member| reply.bulk(&member));
}

pub fn sscan(call: &mut Call<'_, '_>) -> CommandResult {
    let args = call.args;
    let cursor = parse_cursor(args.at(2))?;
    // Redis checks the key before the options.
    let Some(set) = call.space.set(args.at(1))? else {
        write_scan(call, 0, [].into_iter());
        return Ok(());
    };
    let options = parse_options(args, 3, Scanned::Set)?;
    call.bound.admit(options.count.min(set.len()))?;
    let mut members: Vec<Box<[u8]>> = Vec::new();
    let next = set.scan(cursor, options.count, |member| {
        if options.matches(member) {
            members.push(member.into());
        }
    });
    write_scan(call, next, members.iter().map(|member| &**member));
    Ok(())
}

#[cfg(test)]
mod tests;
