//! The keys of hash slots: CLUSTER COUNTKEYSINSLOT, GETKEYSINSLOT and SLOT-STATS.
//!
//! There is no index by slot, which every write would pay for. These commands walk over the shards
//! that hold their slots.

use std::cmp::Reverse;
use std::ops::RangeInclusive;

use super::call::Call;
use super::parse::integer;
use super::table::unknown_or_arity;
use crate::args::Args;
use crate::error::{CommandError, CommandResult, SYNTAX};
use crate::keyspace::Space;
use crate::number::parse_i64;
use crate::slot::{SLOT_COUNT, shard_of_slot, slot_of};

pub const NO_CLUSTER: CommandError =
    CommandError::new("ERR This instance has cluster support disabled");

pub const LAST_SLOT: u16 = SLOT_COUNT as u16 - 1;

pub fn count_keys(call: &mut Call<'_, '_>) -> CommandResult {
    check_enabled(call)?;
    let slot = as_slot(integer(call.args.at(2))?).ok_or(CommandError::new("ERR Invalid slot"))?;
    check_work_bound(call)?;
    call.reply.count(keys_in(&mut call.space, slot..=slot).count());
    Ok(())
}

pub(crate) fn get_keys(call: &mut Call<'_, '_>) -> CommandResult {
    check_enabled(call)?;
    let (slot, count_max) = (integer(call.args.at(2))?, integer(call.args.at(3))?);
    let (Some(slot), Ok(count_max)) = (as_slot(slot), usize::try_from(count_max)) else {
        return Err(CommandError::new("ERR Invalid slot or number of keys"));
    };
    check_work_bound(call)?;
    let visible = &call.space.settings.visible_keys;
    let keys = keys_in(&mut call.space, slot..=slot).filter(|(_, key)| visible.include(key));
    let keys: Vec<_> = keys.take(count_max).collect();
    call.reply.array(keys.len());
    keys.iter().for_each(|(_, key)| call.reply.bulk(key));
    Ok(())
}

pub(crate) fn slot_stats(call: &mut Call<'_, '_>) -> CommandResult {
    check_enabled(call)?;
    let args = call.args;
    let (slots, order) = if args.is(2, "slotsrange") && args.len() == 5 {
        (parse_range(args)?, None)
    } else if args.is(2, "orderby") {
        (0..=LAST_SLOT, Some(parse_order(args)?))
    } else {
        return Err(unknown_or_arity(args));
    };
    check_work_bound(call)?;
    let mut counts: Vec<(u16, usize)> = slots.clone().map(|slot| (slot, 0)).collect();
    for (slot, _) in keys_in(&mut call.space, slots.clone()) {
        counts[usize::from(slot - slots.start())].1 += 1;
    }
    if let Some(Order { limit, ascends }) = order {
        match ascends {
            true => counts.sort_by_key(|(_, keys)| *keys),
            false => counts.sort_by_key(|(_, keys)| Reverse(*keys)),
        }
        counts.truncate(limit);
    }
    call.reply.array(counts.len());
    for (slot, keys) in counts {
        call.reply.array(2);
        call.reply.integer(slot.into());
        call.reply.map(1);
        call.reply.bulk(b"key-count");
        call.reply.count(keys);
    }
    Ok(())
}

fn check_work_bound(call: &mut Call<'_, '_>) -> CommandResult {
    let db = call.space.db();
    call.bound.admit(call.space.shards.shown_mut().map(|shard| shard.database(db).len()).sum())
}

pub(super) fn check_enabled(call: &Call<'_, '_>) -> CommandResult {
    call.space.settings.cluster_enabled.then_some(()).ok_or(NO_CLUSTER)
}

pub(super) fn as_slot(number: i64) -> Option<u16> {
    u16::try_from(number).ok().filter(|slot| *slot <= LAST_SLOT)
}

/// The unexpired keys of the client's database in these slots, each with its slot.
fn keys_in<'s>(
    space: &'s mut Space<'_>,
    slots: RangeInclusive<u16>,
) -> impl Iterator<Item = (u16, &'s [u8])> {
    let db = space.db();
    let now_ms = space.now_ms();
    let count = space.shards.count();
    let shards = shard_of_slot(*slots.start(), count)..=shard_of_slot(*slots.end(), count);
    let held = space.shards.shown_mut().filter(move |shard| shards.contains(&shard.id().into()));
    let entries = held.flat_map(move |shard| {
        shard.observe_all();
        shard.table(db).iter()
    });
    entries
        .filter(move |entry| entry.expires_at_ms().is_none_or(|at_ms| now_ms <= at_ms))
        .map(|entry| (slot_of(entry.key()), entry.key()))
        .filter(move |(slot, _)| slots.contains(slot))
}

fn parse_range(args: Args<'_>) -> Result<RangeInclusive<u16>, CommandError> {
    match [3, 4].map(|at| parse_i64(args.at(at)).and_then(as_slot)) {
        [Some(first), Some(last)] if first <= last => Ok(first..=last),
        [Some(first), Some(last)] => Err(CommandError::from_text(format!(
            "ERR Start slot number {first} is greater than end slot number {last}"
        ))),
        _ => Err(CommandError::new("ERR Invalid or out of range slot")),
    }
}

struct Order {
    limit: usize,
    ascends: bool,
}

fn parse_order(args: Args<'_>) -> Result<Order, CommandError> {
    const BAD_LIMIT: CommandError =
        CommandError::new("ERR Limit has to lie in between 1 and 16384 (maximum number of slots).");
    if !args.is(3, "key-count") {
        return Err(CommandError::new("ERR Unrecognized sort metric for ORDERBY."));
    }
    let mut limit = None;
    let mut ascends = None;
    let mut at = 4;
    while at < args.len() {
        let is_repeated = if args.is(at, "limit") && at + 1 < args.len() {
            at += 1;
            let requested = parse_i64(args.at(at)).filter(|n| (1..=SLOT_COUNT.into()).contains(n));
            limit.replace(requested.ok_or(BAD_LIMIT)? as usize).is_some()
        } else if args.is(at, "asc") || args.is(at, "desc") {
            ascends.replace(args.is(at, "asc")).is_some()
        } else {
            return Err(SYNTAX);
        };
        if is_repeated {
            return Err(CommandError::new("ERR Multiple filters of the same type are disallowed."));
        }
        at += 1;
    }
    Ok(Order { limit: limit.unwrap_or(usize::MAX), ascends: ascends.unwrap_or(false) })
}
