//! Key iteration (SCAN, KEYS, RANDOMKEY), and helpers for HSCAN, SSCAN and ZSCAN.

use super::call::Call;
use super::parse::integer;
use super::slots::as_slot;
use super::{glob, spread_scan};
use crate::args::Args;
use crate::error::{CommandError, CommandResult, INVALID_CURSOR, SYNTAX};
use crate::keyspace::{Entry, Shard, Shards};
use crate::number::{parse_i64, parse_u64};
use crate::reply::Reply;
use crate::settings::Settings;
use crate::slot::{first_slot_of, shard_of_slot};
use crate::tier::Residency;
pub use crate::types::value::type_name;

/// The error of a STRICT scan.
pub const HIDES_KEYS: &str = "NOPERM The key patterns of this user may hide keys that match";

/// MATCH, COUNT, TYPE, NOVALUES and NOSCORES of a scan.
pub struct ScanOptions<'a> {
    pub pattern: Option<&'a [u8]>,
    pub count: usize,
    pub type_name: Option<&'a [u8]>,
    /// NOVALUES or NOSCORES: the reply has only the fields or members.
    pub alone: bool,
    pub slot: Option<u16>,
    /// STRICT: the scan fails rather than hide keys from its user.
    is_strict: bool,
}

/// The kind of scan, which determines the extra options accepted.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Scanned {
    /// TYPE and STRICT.
    Keys,
    /// TYPE, STRICT and SLOT.
    Cluster,
    Set,
    /// NOVALUES, of Redis 7.4.
    Hash,
    /// NOSCORES, of Valkey 8.1.
    ZSet,
}

impl Scanned {
    fn names_only_option(self) -> Option<&'static [u8]> {
        match self {
            Scanned::Hash => Some(b"novalues"),
            Scanned::ZSet => Some(b"noscores"),
            Scanned::Keys | Scanned::Cluster | Scanned::Set => None,
        }
    }
}

impl ScanOptions<'_> {
    pub fn matches(&self, text: &[u8]) -> bool {
        self.pattern.is_none_or(|pattern| glob::matches(pattern, text))
    }

    pub(super) fn check_strict(&self, settings: &Settings) -> CommandResult {
        match self.is_strict && !settings.visible_keys.cover(self.pattern.unwrap_or(b"*")) {
            true => Err(CommandError::new(HIDES_KEYS)),
            false => Ok(()),
        }
    }

    /// Checked before expiry, so keys of other types are not lazily expired.
    pub(super) fn matches_entry(&self, entry: &Entry, settings: &Settings) -> bool {
        let of_type = |name: &[u8]| {
            type_of(Some(entry)).as_bytes().eq_ignore_ascii_case(name)
                || name.eq_ignore_ascii_case(b"unreadable")
                    && entry.residency() == Residency::Unreadable
        };
        self.matches(entry.key())
            && self.type_name.is_none_or(of_type)
            && settings.visible_keys.include(entry.key())
    }
}

pub fn parse_cursor(text: &[u8]) -> Result<u64, CommandError> {
    parse_u64(text).ok_or(INVALID_CURSOR)
}

/// Options from argument `from` on.
pub fn parse_options<'a>(
    args: Args<'a>,
    from: usize,
    scanned: Scanned,
) -> Result<ScanOptions<'a>, CommandError> {
    let mut options = ScanOptions {
        pattern: None,
        count: 10,
        type_name: None,
        alone: false,
        slot: None,
        is_strict: false,
    };
    let mut at = from;
    while at < args.len() {
        let value = args.get(at + 1);
        match (value, args.at(at).to_ascii_lowercase().as_slice()) {
            (Some(value), b"count") => {
                let count = integer(value)?;
                if count < 1 {
                    return Err(SYNTAX);
                }
                options.count = count as usize;
            }
            (Some(value), b"match") => options.pattern = (value != b"*").then_some(value),
            (Some(value), b"type") if matches!(scanned, Scanned::Keys | Scanned::Cluster) => {
                options.type_name = Some(value)
            }
            (Some(_), b"slot") if options.slot.is_some() => {
                return Err(CommandError::new("ERR SLOT option can only be specified once"));
            }
            (Some(value), b"slot") if scanned == Scanned::Cluster => {
                let slot = parse_i64(value).and_then(as_slot);
                options.slot =
                    Some(slot.ok_or(CommandError::new("ERR Invalid or out of range slot"))?);
            }
            (_, word) if scanned.names_only_option() == Some(word) => {
                options.alone = true;
                at += 1;
                continue;
            }
            (_, b"strict") if matches!(scanned, Scanned::Keys | Scanned::Cluster) => {
                options.is_strict = true;
                at += 1;
                continue;
            }
            _ => return Err(SYNTAX),
        }
        at += 2;
    }
    Ok(options)
}

/// Cursors from here on hold a shard's first slot and 31 bits of position, so they survive a
/// split. They have 14 digits, which Lua still prints. Others are position × shards + shard.
const SLOT_CURSORS: u64 = 1 << 45;

/// The shard that a SCAN with this cursor reads first.
pub fn shard_of_cursor(cursor: u64, shard_count: usize) -> usize {
    decode_cursor(cursor, shard_count).0
}

/// The shard, and the cursor of its table. After a split, the later children of the cursor's shard
/// are read from their start, which repeats keys and misses none.
pub(super) fn decode_cursor(cursor: u64, shard_count: usize) -> (usize, u64) {
    let (slot, position) = match spread_scan::split_stamped(cursor) {
        Some((_, slot, position)) => (slot, position),
        None if cursor / SLOT_CURSORS == 1 => {
            ((cursor % SLOT_CURSORS / (1 << 31)) as u16, cursor % (1 << 31))
        }
        None => return ((cursor % shard_count as u64) as usize, cursor / shard_count as u64),
    };
    let shard = shard_of_slot(slot, shard_count);
    (shard, if slot == first_slot_of(shard, shard_count) { position * 4 + 1 } else { 0 })
}

pub(super) fn encode_cursor(shards: &Shards, (shard, position): (usize, u64)) -> u64 {
    match (shard, position) != (0, 0) && position < 1 << 33 {
        true => {
            SLOT_CURSORS | u64::from(first_slot_of(shard, shards.count())) << 31 | position >> 2
        }
        false => position * shards.count() as u64 + shard as u64,
    }
}

/// The shards after `first` that a scan may reach. Only the keys of `db` count, if it is known.
pub fn further_shards_in(
    shards: &Shards,
    db: Option<u16>,
    first: usize,
    args: Args<'_>,
) -> std::ops::Range<usize> {
    if shards.are_spread() {
        return 0..0;
    }
    let later_shards = first + 1..shards.count();
    let keys = shards
        .held()
        .map(|shard| db.map_or_else(|| shard.key_count() as usize, |db| shard.database(db).len()));
    let (held_count, keys) =
        keys.fold((0, 0), |(held_count, all), keys| (held_count + 1, all + keys));
    let count = parse_options(args, 2, Scanned::Keys).map_or(0, |options| options.count);
    if held_count > 0 && keys < count {
        return later_shards;
    }
    let is_held = |shard: &usize| shards.holds(first) && shards.holds(*shard);
    let held_count = later_shards.clone().take_while(is_held).count();
    later_shards.start..later_shards.start + held_count
}

pub fn scan(call: &mut Call<'_, '_>) -> CommandResult {
    let cursor = parse_cursor(call.args.at(1))?;
    let options = parse_options(call.args, 2, Scanned::Keys)?;
    options.check_strict(call.space.settings)?;
    let (db, count) = (call.space.db(), call.space.shards.count());
    if options.count > call.bound.elements_max.max(crate::limits::SCAN_IN_PLACE_COUNT_MAX) {
        call.bound.admit(call.space.shards.held().map(|shard| shard.database(db).len()).sum())?;
    }
    if let Some(history) = call.space.shards.lead_history.clone() {
        return spread_scan::scan(call, &history, cursor, &options);
    }
    let (mut shard, mut position) = decode_cursor(cursor, count);
    let (start, now_ms) = (call.reply.position(), call.space.now_ms());
    let mut expired: Vec<Box<[u8]>> = Vec::new();
    let mut listed = 0;
    let mut visited = 0;
    let scope = call.space.scope.clone().unwrap_or(0..count as u16);
    let (first, end) = (usize::from(scope.start), usize::from(scope.end));
    let next = loop {
        // Only the cursor's shard is sure to be held, so enter the scope on the next call.
        if !(first..end).contains(&shard) {
            break (if shard < first && first < end { first } else { 0 }, 0);
        }
        let Some(shard_data) = call.space.shards.get_mut(shard) else {
            break (shard, position);
        };
        shard_data.observe_all();
        let wanted = options.count - visited;
        position = shard_data.table(db).scan(position, wanted, |entry| {
            visited += 1;
            if !options.matches_entry(entry, call.space.settings) {
                return;
            }
            if entry.expires_at_ms().is_some_and(|at_ms| now_ms > at_ms) {
                expired.push(entry.key().into());
            } else {
                call.reply.bulk(entry.key());
                listed += 1;
            }
        });
        if position == 0 {
            shard += 1;
            if shard == end {
                break (0, 0);
            }
        }
        if visited >= options.count {
            break (shard, position);
        }
    };
    // As in Redis, a scan deletes the expired keys that it meets.
    for key in &expired {
        call.space.peek(key);
    }
    let next = encode_cursor(call.space.shards, next);
    call.reply.insert_at(start, |reply| write_scan_head(reply, next, listed));
    Ok(())
}

/// The reply of every scan: the next cursor and the elements.
pub(crate) fn write_scan<'k>(
    call: &mut Call<'_, '_>,
    next: u64,
    elements: impl ExactSizeIterator<Item = &'k [u8]>,
) {
    write_scan_head(&mut call.reply, next, elements.len());
    elements.for_each(|element| call.reply.bulk(element));
}

fn write_scan_head(reply: &mut Reply<'_>, next: u64, element_count: usize) {
    reply.array(2);
    reply.bulk(itoa::Buffer::new().format(next).as_bytes());
    reply.array(element_count);
}

pub fn keys(call: &mut Call<'_, '_>) -> CommandResult {
    let (db, now_ms) = (call.space.db(), call.space.now_ms());
    let pattern = call.args.at(1);
    let only_shard = glob::tagged_prefix(pattern).map(|prefix| call.space.shards.shard_of(prefix));
    let may_match =
        |shard: &&mut Shard| only_shard.is_none_or(|only| only == usize::from(shard.id()));
    let lengths = call.space.scoped_shards().filter(may_match).map(|it| it.database(db).len());
    call.bound.admit(lengths.sum())?;
    let (later, visible) = (call.reply.array_later(), &call.space.settings.visible_keys);
    let mut count = 0;
    for shard in call.space.scoped_shards().filter(may_match) {
        shard.observe_all();
        for entry in shard.table(db).iter() {
            let alive = entry.expires_at_ms().is_none_or(|at_ms| now_ms <= at_ms);
            if alive && glob::matches(pattern, entry.key()) && visible.include(entry.key()) {
                call.reply.bulk(entry.key());
                count += 1;
            }
        }
    }
    call.reply.finish_array(later, count);
    Ok(())
}

/// Attempts before a database that yields only expired keys is reported as empty.
const RANDOM_TRIES_MAX: usize = 100;

pub fn randomkey(call: &mut Call<'_, '_>) -> CommandResult {
    let db = call.space.db();
    for _ in 0..RANDOM_TRIES_MAX {
        let total: usize = call.space.scoped_shards().map(|s| s.database(db).len()).sum();
        if total == 0 {
            break;
        }
        let mut at = call.rng.below(total as u64) as usize;
        let random = call.rng.next_u64();
        let mut picked = None;
        for shard in call.space.scoped_shards() {
            let len = shard.database(db).len();
            if at < len {
                picked = shard.table(db).random(random).map(|entry| Box::from(entry.key()));
                break;
            }
            at -= len;
        }
        let picked: Option<Box<[u8]>> = picked;
        if let Some(key) = picked
            && call.space.settings.visible_keys.include(&key)
            && call.space.contains(&key)
        {
            call.reply.bulk(&key);
            return Ok(());
        }
    }
    for shard in call.space.scoped_shards() {
        shard.observe_all();
    }
    match random_visible_key(call)? {
        Some(key) => call.reply.bulk(&key),
        None => call.reply.null(),
    }
    Ok(())
}

/// Searches all keys for a restricted user, whose own may be too few for random picks.
fn random_visible_key(call: &mut Call<'_, '_>) -> Result<Option<Box<[u8]>>, CommandError> {
    let (db, now_ms) = (call.space.db(), call.space.now_ms());
    let visible = &call.space.settings.visible_keys;
    if visible.0.is_none() {
        return Ok(None);
    }
    call.bound.admit(call.space.scoped_shards().map(|it| it.database(db).len()).sum())?;
    let (mut picked, mut count) = (None, 0);
    for shard in call.space.scoped_shards() {
        for entry in shard.table(db).iter().filter(|entry| visible.include(entry.key())) {
            if entry.expires_at_ms().is_none_or(|at_ms| now_ms <= at_ms) {
                count += 1;
                if call.rng.below(count) == 0 {
                    picked = Some(entry.key().into());
                }
            }
        }
    }
    Ok(picked)
}

pub(crate) fn type_of(entry: Option<&Entry>) -> &'static str {
    entry.map_or("none", Entry::type_name)
}
