//! The positions of the keys in a command, from the command table's key specifications.
//! Source: Redis's key specifications (redis.io, "Command key specifications").

use smallvec::SmallVec;

use super::geo::search::target_position;
use super::migrate::{Migrate, SINGLE_KEY};
use super::property::Property;
use super::scan::{self, Scanned};
use super::spec::flag::{ALL_SHARDS, PATTERN_KEYS, SHARD_CURSOR};
use super::spec::{Begin, CommandSpec, Find, KeyFlags, KeySpec};
use super::stream::read::streams_position;
use super::{glob, sort};
use crate::args::Args;
use crate::number::parse_i64;
use crate::slot::{has_tag, slot_of};

/// Positions of key arguments, nearly always few.
pub type KeyPositions = SmallVec<u32, 8>;

/// The positions of all keys, in the order of the specifications. `None` where the arguments do not
/// form a valid list of keys; the command itself reports the error. Channels are not keys.
pub fn key_positions(spec: &CommandSpec, args: Args<'_>) -> Option<KeyPositions> {
    let mut positions = KeyPositions::new();
    if !spec.names_keys() {
        return Some(positions);
    }
    for key_spec in spec.keys {
        add_positions(key_spec, args, &mut positions)?;
    }
    Some(positions)
}

/// The position of each key with its flags. A list of keys that is not valid is left out.
pub fn keys_with_flags(spec: &CommandSpec, args: Args<'_>) -> SmallVec<(usize, KeyFlags), 4> {
    let mut keys = SmallVec::new();
    for key_spec in spec.keys.iter().filter(|_| spec.names_keys()) {
        let mut positions = KeyPositions::new();
        add_positions(key_spec, args, &mut positions);
        if matches!(key_spec.begin, Begin::Keyword("KEYS", _)) && !positions.is_empty() {
            // KEYS replaces MIGRATE's single key.
            keys.clear();
        }
        let flags = key_spec.flags_for(args);
        keys.extend(positions.into_iter().map(|at| (at as usize, flags)));
    }
    keys
}

/// Whether a command needs all shards, either always or because of SORT's key patterns.
pub fn needs_all_shards(spec: &CommandSpec, args: Args<'_>) -> bool {
    spec.has(ALL_SHARDS) || spec.has(PATTERN_KEYS) && sort::reads_other_keys(args)
}

/// For KEYS, SCAN and SORT whose patterns stay within one slot: a key of that slot. The patterns of
/// SORT must share the slot of its key.
pub fn key_of_patterns<'a>(spec: &CommandSpec, args: Args<'a>) -> Option<&'a [u8]> {
    if spec.has(PATTERN_KEYS) {
        let key = args.get(1)?;
        let shares_slot = |prefix: &&[u8]| has_tag(prefix) && slot_of(prefix) == slot_of(key);
        return sort::pattern_prefixes(args).iter().all(shares_slot).then_some(key);
    }
    let pattern = match spec.is(Property::MatchesKeys) {
        true if spec.has(SHARD_CURSOR) => scan::parse_options(args, 2, Scanned::Keys).ok()?.pattern,
        true => args.get(1),
        false => None,
    };
    glob::tagged_prefix(pattern?)
}

fn add_positions(spec: &KeySpec, args: Args<'_>, positions: &mut KeyPositions) -> Option<()> {
    if spec.find == Find::SortTarget {
        positions.extend(sort::store_position(args).map(|at| at as u32));
        return Some(());
    }
    let begin = match spec.begin {
        Begin::Index(index) => index,
        Begin::Keyword("STREAMS", _) => streams_position(args)? + 1,
        Begin::Keyword("KEYS", _) => {
            let keys = Migrate::parse_options(args).ok()?.keys;
            if keys != SINGLE_KEY {
                // KEYS replaces MIGRATE's single key.
                *positions = keys.map(|at| at as u32).collect();
            }
            return Some(());
        }
        Begin::Keyword(word, from) if spec.is_geo_target => {
            positions.extend(target_position(args, word, from as usize).map(|at| at as u32));
            return Some(());
        }
        Begin::Keyword(word, from) => match find_keyword(args, word, from) {
            Some(at) => at + 1,
            None => return Some(()),
        },
        Begin::Unknown => return Some(()),
    };
    if begin >= args.len() {
        // A list after other keys may be empty, as the sources of PFMERGE are.
        return (!positions.is_empty()).then_some(());
    }
    match spec.find {
        Find::Range { last, step, limit } => {
            let end = args.len() - 1;
            let last = if last >= 0 {
                begin + last as usize
            } else if limit <= 1 {
                (end + 1).checked_sub(last.unsigned_abs() as usize)?
            } else {
                begin + (end - begin + 1) / limit - 1
            };
            if last > end || last < begin {
                return None;
            }
            positions.extend((begin..=last).step_by(step.max(1)).map(|at| at as u32));
        }
        Find::KeyCount { count_index, first, step } => {
            let count = parse_i64(args.get(begin + count_index)?)?;
            let count = usize::try_from(count).ok().filter(|c| *c > 0)?;
            let first = begin + first;
            let last = count.checked_sub(1)?.checked_mul(step.max(1))?.checked_add(first)?;
            if last >= args.len() {
                return None;
            }
            positions.extend((first..=last).step_by(step.max(1)).map(|at| at as u32));
        }
        Find::SortTarget | Find::Unknown => {}
    }
    Some(())
}

fn find_keyword(args: Args<'_>, word: &str, from: i32) -> Option<usize> {
    if from >= 0 {
        (from as usize..args.len()).find(|&at| args.is(at, word))
    } else {
        let start = args.len().checked_sub(from.unsigned_abs() as usize)?;
        (1..=start).rev().find(|&at| args.is(at, word))
    }
}
