//! CLUSTERSCAN, of Valkey 9.1: one iteration over all slots, which clients route by its cursor.
//!
//! A cursor is `shards-{tag}-position`. The tag hashes to the lowest remaining slot. The position
//! is a table cursor in that slot's shard, valid on all nodes with that number of shards.

use super::call::Call;
use super::scan::{Scanned, parse_options};
use super::slots::check_enabled;
use crate::error::{CommandError, CommandResult};
use crate::number::parse_u64;
use crate::slot::{first_slot_of, shard_of_slot, slot_of};

const INVALID: CommandError = CommandError::new("ERR Invalid cursor");

pub(crate) fn clusterscan(call: &mut Call<'_, '_>) -> CommandResult {
    check_enabled(call)?;
    let (cursor, count) = (call.args.at(1), call.space.shards.count());
    let options = parse_options(call.args, 2, Scanned::Cluster)?;
    options.check_strict(call.space.settings)?;
    if cursor == b"0" {
        return write_reply(call, &first_cursor(options.slot.unwrap_or(0)), &[]);
    }
    let (shards, tag, position) = parse_cursor(cursor).ok_or(INVALID)?;
    let first_slot = slot_of(cursor);
    if options.slot.is_some_and(|slot| slot != first_slot) {
        return Err(CommandError::new("ERR Cursor slot mismatch with SLOT argument"));
    }
    let (db, shard) = (call.space.db(), shard_of_slot(first_slot, count));
    let covers_shard = options.slot.is_none() && first_slot == first_slot_of(shard, count);
    let is_in_slot_range = |key: &[u8]| {
        covers_shard || (first_slot..=options.slot.unwrap_or(u16::MAX)).contains(&slot_of(key))
    };
    let (shard_data, _) = call.space.shards.of_key(cursor);
    shard_data.observe_all();
    let position = if parse_u64(shards) == Some(count as u64) { position } else { 0 };
    let mut keys: Vec<Box<[u8]>> = Vec::new();
    let position = shard_data.table(db).scan(position, options.count, |entry| {
        if options.matches_entry(entry, call.space.settings) && is_in_slot_range(entry.key()) {
            keys.push(entry.key().into());
        }
    });
    keys.retain(|key| call.space.peek(key).is_some());
    let next = match position {
        0 if options.slot.is_some() || shard + 1 == count => b"0".to_vec(),
        0 => first_cursor(first_slot_of(shard + 1, count)),
        _ => [format!("{count}-").as_bytes(), tag, format!("-{position}").as_bytes()].concat(),
    };
    write_reply(call, &next, &keys)
}

/// The number of shards, the tag with its braces, and the position.
fn parse_cursor(cursor: &[u8]) -> Option<(&[u8], &[u8], u64)> {
    let (open, close) = (memchr::memchr(b'{', cursor)?, memchr::memchr(b'}', cursor)?);
    let position = parse_u64(cursor[close + 1..].strip_prefix(b"-")?)?;
    let shards = cursor[..open].strip_suffix(b"-")?;
    (open + 1 < close).then(|| (shards, &cursor[open..=close], position))
}

fn first_cursor(slot: u16) -> Vec<u8> {
    format!("0-{{{}}}-0", crate::slot::tag_of_slot(slot)).into_bytes()
}

fn write_reply(call: &mut Call<'_, '_>, cursor: &[u8], keys: &[Box<[u8]>]) -> CommandResult {
    call.reply.array(2);
    call.reply.bulk(cursor);
    call.reply.array(keys.len());
    keys.iter().for_each(|key| call.reply.bulk(key));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_slot_has_a_small_number() {
        let slots = (0..110_000).map(|number: u32| slot_of(number.to_string().as_bytes()));
        assert_eq!(slots.collect::<std::collections::BTreeSet<u16>>().len(), 16_384);
    }
}
