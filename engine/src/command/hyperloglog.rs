//! HyperLogLog: strings that estimate the number of distinct elements, in Redis's bytes.
//!
//! ```text
//! "HYLL"  form:u8 (0 dense, 1 sparse)  3 unused bytes  count:u64 (highest bit: stale)  registers
//! ```
//! PFCOUNT uses a count that is not stale and never stores one: a read changes nothing.

mod dense;
mod estimate;
mod sparse;

use std::borrow::Cow;

use estimate::{Histogram, estimate, observe};

use super::call::Call;
use super::overlay::Overlay;
use crate::error::{CommandError, CommandResult, c_text};
use crate::keyspace::Space;
use crate::keyspace::space::StringRef;

const INDEX_BITS: usize = 14;
const REGISTER_COUNT: usize = 1 << INDEX_BITS;

const HEADER_BYTES: usize = 16;
const FORM_AT: usize = 4;
const DENSE: u8 = 0;
const SPARSE: u8 = 1;
const COUNT_AT: usize = 8;
const STALE_AT: usize = 15;
const STALE: u8 = 0x80;

/// The sparse form with a stale count and one run of zeros.
const EMPTY: &[u8] = b"HYLL\x01\0\0\0\0\0\0\0\0\0\0\x80\x7f\xff";

const INVALID: CommandError =
    CommandError::new("WRONGTYPE Key is not a valid HyperLogLog string value.");
const CORRUPT: CommandError = CommandError::new("INVALIDOBJ Corrupted HLL object detected");

/// All registers, a byte each.
type Registers = [u8; REGISTER_COUNT];

pub fn pfadd(call: &mut Call<'_, '_>) -> CommandResult {
    let (key, observed) = (call.args.at(1), call.args.iter_from(2).map(observe));
    let sparse_bytes_max = call.space.settings.encoding.hll_sparse_max_bytes;
    let changed = match sketch(&mut call.space, key)? {
        // The usual call needs no overlay.
        Some(old) if old[FORM_AT] == DENSE && observed.len() == 1 && old[STALE_AT] & STALE != 0 => {
            let (index, rank) = observe(call.args.at(2));
            let patch = dense::raised(|at| old[at], index, rank);
            patch.map(|(at, bytes)| call.space.patch_string(key, at, &bytes)).transpose()?.is_some()
        }
        Some(old) if old[FORM_AT] == DENSE => {
            let mut text = Overlay::new(old);
            let raised = observed.filter(|(index, rank)| dense::raise(&mut text, *index, *rank));
            let changed = raised.count() > 0;
            if changed {
                text.set(STALE_AT, old[STALE_AT] | STALE);
                let patches = text.into_patches();
                call.space.patch_string_parts(key, &patches)?;
            }
            changed
        }
        old => {
            let text = old.map_or_else(|| EMPTY.to_vec().into(), Cow::Borrowed);
            match raise_sparse(text, observed, sparse_bytes_max)? {
                Cow::Borrowed(_) => false,
                Cow::Owned(new) => {
                    match old.and_then(|old| start_of_growth(old, &new)) {
                        Some(at) => {
                            call.space.check_room(key, new.len())?;
                            call.space.patch_string(key, at, &new[at..])?;
                        }
                        None => store(&mut call.space, key, new)?,
                    }
                    true
                }
            }
        }
    };
    call.reply.flag(changed);
    Ok(())
}

pub fn pfcount(call: &mut Call<'_, '_>) -> CommandResult {
    let count = match call.args.len() {
        2 => cached_count(&mut call.space, call.args.at(1))?,
        _ => {
            let mut registers = [0; REGISTER_COUNT];
            merge_keys(call, &mut registers)?;
            estimate(&Histogram::of(&registers))
        }
    };
    call.reply.integer(count);
    Ok(())
}

pub fn pfmerge(call: &mut Call<'_, '_>) -> CommandResult {
    let key = call.args.at(1);
    let sparse_bytes_max = call.space.settings.encoding.hll_sparse_max_bytes;
    let mut registers = [0; REGISTER_COUNT];
    let any_dense = merge_keys(call, &mut registers)?;
    let old = sketch(&mut call.space, key)?.unwrap_or(EMPTY);
    let new = if any_dense {
        dense::pack(old, &registers)
    } else {
        let ranks = registers.iter().copied().enumerate().filter(|(_, rank)| *rank > 0);
        raise_sparse(old.into(), ranks, sparse_bytes_max)?.into_owned()
    };
    store(&mut call.space, key, new)?;
    call.reply.ok();
    Ok(())
}

pub fn pfdebug(call: &mut Call<'_, '_>) -> CommandResult {
    let (args, key) = (call.args, call.args.at(2));
    let missing = CommandError::new("ERR The specified key does not exist");
    let text = sketch(&mut call.space, key)?.ok_or(missing)?;
    let is_sparse = text[FORM_AT] == SPARSE;
    if args.is(1, "encoding") {
        call.reply.simple(if is_sparse { "sparse" } else { "dense" });
    } else if args.is(1, "decode") {
        if !is_sparse {
            return Err(CommandError::new("ERR HLL encoding is not sparse"));
        }
        call.reply.bulk(sparse::describe(text).as_bytes());
    } else if args.is(1, "todense") || args.is(1, "getreg") {
        let registers = registers_of(text)?;
        if is_sparse {
            let new = dense::pack(text, &registers);
            call.space.rewrite_string(key, &new)?;
        }
        if args.is(1, "todense") {
            call.reply.flag(is_sparse);
        } else {
            call.reply.array(REGISTER_COUNT);
            registers.iter().for_each(|rank| call.reply.integer(i64::from(*rank)));
        }
    } else {
        let parts = [b"ERR Unknown PFDEBUG subcommand '", c_text(args.at(1)), b"'"];
        return Err(CommandError::from_text(parts.concat()));
    }
    Ok(())
}

/// Checks on this processor that both forms keep their registers and estimate within 5 %.
pub(crate) fn pfselftest(call: &mut Call<'_, '_>) -> CommandResult {
    for (count, sparse_bytes_max) in [(10, 100), (500, 3000), (500, 0), (100_000_i64, 0)] {
        let observed = (0..count).map(|element| observe(&element.to_le_bytes()));
        let mut expected = [0; REGISTER_COUNT];
        observed.clone().for_each(|(index, rank)| expected[index] = rank.max(expected[index]));
        let text = raise_sparse(EMPTY.into(), observed, sparse_bytes_max)?;
        if registers_of(&text)? != expected || (count_of(&text)? - count).abs() > count / 20 {
            return Err(CommandError::from_text(format!("TESTFAILED with {count} elements")));
        }
    }
    call.reply.ok();
    Ok(())
}

/// The string under a key, with its header checked.
fn sketch<'s>(space: &'s mut Space<'_>, key: &[u8]) -> Result<Option<&'s [u8]>, CommandError> {
    let Some(value) = space.string(key)? else { return Ok(None) };
    let StringRef::Bytes(text) = value else { return Err(INVALID) };
    match (text.strip_prefix(b"HYLL"), text.len()) {
        (Some([DENSE, ..]), dense::BYTES) | (Some([SPARSE, ..]), HEADER_BYTES..) => Ok(Some(text)),
        _ => Err(INVALID),
    }
}

/// The offset from which a sparse string changed, if it grew and its header needs no update.
fn start_of_growth(old: &[u8], new: &[u8]) -> Option<usize> {
    let words = old.as_chunks::<8>().0.iter().zip(new.as_chunks::<8>().0);
    (new.len() > old.len() && old[STALE_AT] & STALE != 0)
        .then(|| 8 * words.take_while(|(old, new)| old == new).count())
}

fn store(space: &mut Space<'_>, key: &[u8], mut text: Vec<u8>) -> CommandResult {
    text[STALE_AT] |= STALE;
    space.rewrite_string(key, &text)
}

/// Raises registers of a sparse string, which turns dense where it must. It is copied only if it
/// changes.
fn raise_sparse(
    mut text: Cow<'_, [u8]>,
    mut ranks: impl Iterator<Item = (usize, u8)>,
    bytes_max: usize,
) -> Result<Cow<'_, [u8]>, CommandError> {
    let mut cursor = sparse::Cursor::START;
    while let Some((index, rank)) = ranks.next() {
        if !sparse::raise(&mut text, &mut cursor, index, rank, bytes_max)? {
            let mut registers = registers_of(&text)?;
            for (index, rank) in ranks.chain([(index, rank)]) {
                registers[index] = rank.max(registers[index]);
            }
            return Ok(dense::pack(&text, &registers).into());
        }
    }
    Ok(text)
}

fn cached_count(space: &mut Space<'_>, key: &[u8]) -> Result<i64, CommandError> {
    let db = space.db();
    let (shard, hash) = space.shard_of(key);
    match (shard.counts.get(db, hash), sketch(space, key)?) {
        (_, None) => Ok(0),
        (Some(count), _) => Ok(count),
        (None, Some(text)) => {
            count_of(text).inspect(|count| space.shard_of(key).0.counts.insert(db, hash, *count))
        }
    }
}

fn count_of(text: &[u8]) -> Result<i64, CommandError> {
    match text[COUNT_AT..].first_chunk().map(|bytes| i64::from_le_bytes(*bytes)) {
        Some(stored @ 0..) => Ok(stored),
        _ if text[FORM_AT] == DENSE => {
            let mut registers = [0; REGISTER_COUNT];
            dense::merge(text, &mut registers);
            Ok(estimate(&Histogram::of(&registers)))
        }
        _ => {
            let mut histogram = Histogram([0; 64]);
            sparse::visit(text, |run, rank| histogram.0[usize::from(rank)] += run.len() as u32)?;
            Ok(estimate(&histogram))
        }
    }
}

/// Merges all keys of the command. Returns whether one of them is dense.
fn merge_keys(call: &mut Call<'_, '_>, registers: &mut Registers) -> Result<bool, CommandError> {
    let (mut any_dense, mut bytes) = (false, 0);
    for key in call.args.iter_from(1) {
        if let Some(text) = sketch(&mut call.space, key)? {
            bytes += text.len();
            call.bound.admit(bytes / crate::limits::STRING_ELEMENT_BYTES)?;
            any_dense |= text[FORM_AT] == DENSE;
            merge(text, registers)?;
        }
    }
    Ok(any_dense)
}

fn registers_of(text: &[u8]) -> Result<Registers, CommandError> {
    let mut registers = [0; REGISTER_COUNT];
    merge(text, &mut registers).map(|()| registers)
}

fn merge(text: &[u8], registers: &mut Registers) -> CommandResult {
    if text[FORM_AT] == DENSE {
        dense::merge(text, registers);
        return Ok(());
    }
    sparse::visit(text, |run, rank| {
        if rank > 0 {
            registers[run].iter_mut().for_each(|register| *register = rank.max(*register));
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::testing::Fixture;
    use crate::replay::apply::apply;
    use crate::rng::Rng;

    #[test]
    fn one_element_has_the_bytes_that_redis_gives_it() {
        let mut fixture = Fixture::new(1);
        fixture.check(&[("PFADD k a", ":1\r\n"), ("PFADD k a", ":0\r\n"), ("PFCOUNT k", ":1\r\n")]);
        let expected = b"$21\r\nHYLL\x01\0\0\0\0\0\0\0\0\0\0\x80q\xa6\x84NW\r\n";
        assert_eq!(fixture.run_words(&[b"GET", b"k"]), expected);
        fixture.check(&[("PFSELFTEST", "+OK\r\n")]);
    }

    #[test]
    fn a_dense_string_logs_only_its_changed_registers() {
        let mut fixture = Fixture::new(1);
        fixture.check(&[("PFADD k", ":1\r\n"), ("PFADD other x", ":1\r\n")]);
        fixture.check(&[("PFDEBUG TODENSE k", ":1\r\n")]);
        assert!((1..24).contains(&fixture.logged_bytes("PFADD k a b")));
        assert!((1..32).contains(&fixture.logged_bytes("PFMERGE k other")));
        assert_eq!(fixture.logged_bytes("PFCOUNT k"), 0);
        fixture.check(&[("PFCOUNT k", ":3\r\n")]);
    }

    /// PFCOUNT of several keys uses no cache.
    #[test]
    fn cached_counts_follow_writes_replay_and_rollback() {
        let check = |fixture: &mut Fixture, line| {
            for db in [0, 1, 0] {
                fixture.db = db;
                assert_eq!(fixture.run("PFCOUNT k"), fixture.run("PFCOUNT k k"), "{line}");
            }
        };
        let lines = "PFADD k x,PFMERGE k o,COPY o k REPLACE,RENAME o k,SETRANGE k 99 x,\
                     BITOP OR k o,SWAPDB 0 1,FLUSHALL,DEL k";
        for line in lines.split(',') {
            let [mut leader, mut follower] = [(); 2].map(|()| {
                let mut fixture = Fixture::new(1);
                for line in ["PFADD k a", "PFDEBUG TODENSE k", "PFADD o b c", "COPY o k DB 1"] {
                    fixture.run(line);
                }
                check(&mut fixture, line);
                fixture
            });
            let script = [line, "PFCOUNT k"].map(|it| it.split(' ').map(str::as_bytes).collect());
            leader.try_undone(&script, 0).unwrap();
            check(&mut leader, line);
            let (_, payload) = leader.entries_of(line).remove(0);
            check(&mut leader, line);
            apply(follower.shards_mut(), 0, &leader.settings, &payload).unwrap();
            let mut space = Space::new(follower.shards_mut(), &leader.settings, 0, 0);
            let count = cached_count(&mut space, b"k").unwrap();
            assert_eq!(leader.run_flat("PFCOUNT k k"), format!(":{count}"), "{line}");
        }
    }

    #[test]
    fn damaged_strings_are_counted_or_refused() {
        let (mut fixture, mut rng) = (Fixture::new(1), Rng::new(5));
        for round in 0..200 {
            let mut text = EMPTY[..HEADER_BYTES].to_vec();
            text.extend((0..rng.below(12)).map(|_| rng.next_u64() as u8));
            if round % 50 == 0 {
                text[FORM_AT] = DENSE;
                text.resize(dense::BYTES, 0xff);
            }
            fixture.run_words(&[b"SET", b"k", &text]);
            for line in ["PFCOUNT k", "PFADD k a b", "PFMERGE k", "PFCOUNT k k"] {
                let reply = fixture.run(line);
                assert!(reply.starts_with([':', '+']) || reply.starts_with("-INVALIDOBJ"));
            }
        }
    }
}
