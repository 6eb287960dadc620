//! Bitmaps: strings read as bits. Bit 0 is the highest bit of the first byte.

use std::ops::Range;

use super::call::Call;
use super::parse::integer;
use super::vector::vectorized;
use crate::args::Args;
use crate::error::{CommandError, CommandResult, SYNTAX};
use crate::keyspace::Value;
use crate::keyspace::space::StringRef;
use crate::number::parse_i64;
use crate::table::alloc_size;

/// BITOP combines its sources block by block, so that the result stays in the L1 cache.
const BLOCK_BYTES: usize = 8192;

/// BITPOS skips blocks of this size by comparing them whole.
const SKIPPED_BYTES: usize = 256;

pub fn getbit(call: &mut Call<'_, '_>) -> CommandResult {
    let offset = parse_offset(call, call.args.at(2), 1)?;
    let byte = byte_at(call, offset / 8)?.unwrap_or(0);
    call.reply.flag(byte & mask_of(offset) != 0);
    Ok(())
}

pub fn setbit(call: &mut Call<'_, '_>) -> CommandResult {
    let offset = parse_offset(call, call.args.at(2), 1)?;
    let mask = mask_of(offset);
    let bit = match call.args.at(3) {
        b"0" => 0,
        b"1" => mask,
        _ => return Err(CommandError::new("ERR bit is not an integer or out of range")),
    };
    super::string::admit_patch(call, offset / 8 + 1)?;
    let old = byte_at(call, offset / 8)?;
    let new = old.unwrap_or(0) & !mask | bit;
    if old != Some(new) {
        call.space.patch_string(call.args.at(1), offset / 8, &[new])?;
    }
    call.reply.flag(old.unwrap_or(0) & mask != 0);
    Ok(())
}

/// Parses an offset in units of `unit_bits` into bits, bounded by the maximum string length.
pub(super) fn parse_offset(
    call: &Call<'_, '_>,
    text: &[u8],
    unit_bits: usize,
) -> Result<usize, CommandError> {
    parse_i64(text)
        .and_then(|units| usize::try_from(units).ok()?.checked_mul(unit_bits))
        .filter(|offset| offset / 8 < call.space.settings.string_bytes_max)
        .ok_or(CommandError::new("ERR bit offset is not an integer or out of range"))
}

fn byte_at(call: &mut Call<'_, '_>, at: usize) -> Result<Option<u8>, CommandError> {
    Ok(call.space.string(call.args.at(1))?.and_then(|text| text.bytes().get(at).copied()))
}

fn mask_of(offset: usize) -> u8 {
    0x80 >> (offset % 8)
}

/// `[start [end [BYTE | BIT]]]`, both ends included; negative ones count from the string's end.
struct Span {
    start: i64,
    end: i64,
    unit_bits: usize,
}

impl Span {
    fn parse(args: Args<'_>) -> Result<Span, CommandError> {
        if args.len() > 3 {
            return Err(SYNTAX);
        }
        let start = args.get(0).map_or(Ok(0), integer)?;
        let unit_bits = match args.len() {
            3 if args.is(2, "bit") => 1,
            3 if !args.is(2, "byte") => return Err(SYNTAX),
            _ => 8,
        };
        Ok(Span { start, end: args.get(1).map_or(Ok(-1), integer)?, unit_bits })
    }

    /// The bit range within a string of `len_bytes`. `None` if empty.
    fn bits(&self, len_bytes: usize) -> Option<Range<usize>> {
        let len = (len_bytes * 8 / self.unit_bits) as i64;
        let absolute = |at: i64| if at < 0 { (len + at).max(0) } else { at };
        let (start, end) = (absolute(self.start), absolute(self.end).min(len - 1));
        (start <= end).then(|| start as usize * self.unit_bits..(end as usize + 1) * self.unit_bits)
    }
}

/// Splits a bit range into leading bits, whole bytes and trailing bits.
fn split_at_bytes(bits: Range<usize>) -> [Range<usize>; 3] {
    let first = bits.start.next_multiple_of(8).min(bits.end);
    let last = (bits.end / 8 * 8).max(first);
    [bits.start..first, first / 8..last / 8, last..bits.end]
}

pub fn bitcount(call: &mut Call<'_, '_>) -> CommandResult {
    let span = Span::parse(call.args.tail(2))?;
    let text = call.space.string(call.args.at(1))?.unwrap_or(StringRef::Bytes(b"")).bytes();
    let reversed = span.end < span.start && span.start < 0;
    let bits = span.bits(text.len()).filter(|_| !reversed).unwrap_or_default();
    let [head, full_bytes, tail] = split_at_bytes(bits);
    let at_edges = head.chain(tail).filter(|at| text[at / 8] & mask_of(*at) != 0).count();
    call.reply.count(at_edges + count_ones(&text[full_bytes]));
    Ok(())
}

vectorized! {
    fn count_ones(bytes: &[u8]) -> usize {
        let (words, rest) = bytes.as_chunks::<8>();
        let mut count = rest.iter().map(|byte| byte.count_ones() as usize).sum();
        for word in words {
            count += u64::from_ne_bytes(*word).count_ones() as usize;
        }
        count
    }
}

pub fn bitpos(call: &mut Call<'_, '_>) -> CommandResult {
    let wanted = match integer(call.args.at(2))? {
        bit @ (0 | 1) => bit == 1,
        _ => return Err(CommandError::new("ERR The bit argument must be 1 or 0.")),
    };
    let span = Span::parse(call.args.tail(3))?;
    // Without an explicit end, the string counts as zero-padded.
    let padded = !wanted && call.args.len() < 5;
    let found = match call.space.string(call.args.at(1))?.map(StringRef::bytes) {
        None => (!wanted).then_some(0),
        Some(text) => span
            .bits(text.len())
            .and_then(|bits| find_bit(&text, bits.clone(), wanted).or(padded.then_some(bits.end))),
    };
    call.reply.integer(found.map_or(-1, |at| at as i64));
    Ok(())
}

fn find_bit(text: &[u8], bits: Range<usize>, wanted: bool) -> Option<usize> {
    let is_wanted = |at: &usize| (text[at / 8] & mask_of(*at) != 0) == wanted;
    let [mut head, full_bytes, _] = split_at_bytes(bits.clone());
    head.find(is_wanted).or_else(|| {
        let other = [if wanted { 0 } else { 0xff }; SKIPPED_BYTES];
        let bytes = &text[full_bytes];
        let blocks = bytes.as_chunks().0.iter().take_while(|block| **block == other);
        let mut skipped = blocks.count() * SKIPPED_BYTES;
        skipped += bytes[skipped..].iter().take_while(|byte| **byte == other[0]).count();
        (head.end + skipped * 8..bits.end).find(is_wanted)
    })
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    And,
    Or,
    Xor,
    Not,
    /// In the first source and in no other.
    Diff,
    /// In another source and not in the first.
    Diff1,
    /// In the first source and in another.
    AndOr,
    /// In exactly one source.
    One,
}

impl Operation {
    fn parse(word: &[u8], source_count: usize) -> Result<Operation, CommandError> {
        let name = String::from_utf8_lossy(word).to_ascii_uppercase();
        let needs =
            |what| CommandError::from_text(format!("ERR BITOP {name} must be called with {what}."));
        match name.as_str() {
            "NOT" if source_count > 1 => Err(needs("a single source key")),
            "DIFF" | "DIFF1" | "ANDOR" if source_count < 2 => {
                Err(needs("at least two source keys"))
            }
            "AND" => Ok(Operation::And),
            "OR" => Ok(Operation::Or),
            "XOR" => Ok(Operation::Xor),
            "NOT" => Ok(Operation::Not),
            "DIFF" => Ok(Operation::Diff),
            "DIFF1" => Ok(Operation::Diff1),
            "ANDOR" => Ok(Operation::AndOr),
            "ONE" => Ok(Operation::One),
            _ => Err(SYNTAX),
        }
    }
}

pub fn bitop(call: &mut Call<'_, '_>) -> CommandResult {
    let (target, keys) = (call.args.at(2), call.args.iter_from(3));
    let operation = Operation::parse(call.args.at(1), keys.len())?;
    let sources = call.space.strings(keys)?;
    let len = sources.iter().map(|source| source.len()).max().unwrap_or(0);
    call.bound.admit(len * sources.len() / crate::limits::STRING_ELEMENT_BYTES)?;
    let (mut result, mut parts) = (Vec::with_capacity(alloc_size(len)), Vec::new());
    for start in (0..len).step_by(BLOCK_BYTES) {
        let end = len.min(start + BLOCK_BYTES);
        parts.clear();
        parts.extend(sources.iter().map(|it| it.get(start..end.min(it.len())).unwrap_or_default()));
        combine(operation, &parts, &mut result, end);
    }
    call.space.store(target, (len > 0).then(|| Value::Raw(result.into())))?;
    call.reply.count(len);
    Ok(())
}

vectorized! {
    /// Extends `out` up to `end` with the combination of one block of each source.
    fn combine(operation: Operation, sources: &[&[u8]], out: &mut Vec<u8>, end: usize) {
        let (start, (first, others)) = (out.len(), sources.split_at(1));
        match operation {
            Operation::And => reduce(out, end, sources, |all, byte| all & byte),
            Operation::Or => reduce(out, end, sources, |any, byte| any | byte),
            Operation::Xor => reduce(out, end, sources, |odd, byte| odd ^ byte),
            Operation::Not => out.extend(first[0].iter().map(|byte| !byte)),
            Operation::Diff | Operation::Diff1 | Operation::AndOr => {
                reduce(out, end, others, |any, byte| any | byte);
                let block = &mut out[start..];
                match operation {
                    Operation::Diff => fold(block, first, |any, byte| !any & byte),
                    Operation::Diff1 => fold(block, first, |any, byte| any & !byte),
                    _ => fold(block, first, |any, byte| any & byte),
                }
            }
            Operation::One => {
                out.resize(end, 0);
                let (block, mut seen) = (&mut out[start..], [0; BLOCK_BYTES]);
                for source in sources {
                    for ((once, seen), byte) in block.iter_mut().zip(&mut seen).zip(*source) {
                        *once = *once & !byte | byte & !*seen;
                        *seen |= byte;
                    }
                }
            }
        }
    }
}

/// As [`fold`], into a new block at the end of `out`. The first two sources take a single pass.
#[inline(always)]
fn reduce(out: &mut Vec<u8>, end: usize, sources: &[&[u8]], step: impl Fn(u8, u8) -> u8) {
    let start = out.len();
    let rest = match sources {
        [a, b, rest @ ..] if a.len() == b.len() => {
            out.extend(a.iter().zip(*b).map(|(a, b)| step(*a, *b)));
            rest
        }
        _ => {
            out.extend_from_slice(sources[0]);
            &sources[1..]
        }
    };
    out.resize(end, 0);
    fold(&mut out[start..], rest, step);
}

/// Folds each source into the block. A short source is zero-padded.
#[inline(always)]
fn fold(block: &mut [u8], sources: &[&[u8]], step: impl Fn(u8, u8) -> u8) {
    for source in sources {
        let (covered, rest) = block.split_at_mut(source.len().min(block.len()));
        for (result, byte) in covered.iter_mut().zip(*source) {
            *result = step(*result, *byte);
        }
        for result in rest {
            *result = step(*result, 0);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::BLOCK_BYTES;
    use crate::command::testing::Fixture;
    use crate::rng::Rng;

    fn bit(text: &[u8], at: usize) -> bool {
        text.get(at / 8).is_some_and(|byte| byte << (at % 8) >= 0x80)
    }

    #[test]
    fn bitop_agrees_with_counting_across_blocks_and_lengths() {
        let (mut fixture, mut rng) = (Fixture::new(3), Rng::new(7));
        let sources = [(b"a", BLOCK_BYTES + 33), (b"b", 4 * BLOCK_BYTES + 5), (b"c", 700)].map(
            |(key, len)| {
                let text: Vec<u8> = (0..len).map(|_| rng.next_u64() as u8).collect();
                fixture.run_words(&[b"SET", key, &text]);
                text
            },
        );
        // The pairs of the first source's bit and the sum of the others' that give a one.
        let ones: [(&str, &[(u8, u8)]); 7] = [
            ("AND", &[(1, 2)]),
            ("OR", &[(0, 1), (0, 2), (1, 0), (1, 1), (1, 2)]),
            ("XOR", &[(0, 1), (1, 0), (1, 2)]),
            ("DIFF", &[(1, 0)]),
            ("DIFF1", &[(0, 1), (0, 2)]),
            ("ANDOR", &[(1, 1), (1, 2)]),
            ("ONE", &[(0, 1), (1, 0)]),
        ];
        let len = sources[1].len();
        for (name, ones) in ones {
            assert_eq!(fixture.run(&format!("BITOP {name} d a b c")), format!(":{len}\r\n"));
            let reply = fixture.run_words(&[b"GET", b"d"]);
            let result = &reply[reply.len() - 2 - len..];
            for at in 0..len * 8 {
                let [a, b, c] = sources.each_ref().map(|source| u8::from(bit(source, at)));
                assert_eq!(bit(result, at), ones.contains(&(a, b + c)), "{name} {at}");
            }
        }
    }

    #[test]
    fn bitcount_and_bitpos_agree_with_a_walk_over_the_bits() {
        let (mut fixture, mut rng) = (Fixture::new(1), Rng::new(3));
        for round in 0..300 {
            let len = 1 + rng.below(if round % 3 == 0 { 3 } else { 1500 });
            let mut text = vec![[0, 0xff][round % 2]; len as usize];
            text[rng.below(len) as usize] = rng.next_u64() as u8;
            fixture.run_words(&[b"SET", b"k", &text]);
            let end = rng.below(len * 8) as usize;
            let start = rng.below(end as u64 + 1) as usize;
            let count = (start..=end).filter(|at| bit(&text, *at)).count();
            fixture.check(&[(&format!("BITCOUNT k {start} {end} BIT"), &format!(":{count}\r\n"))]);
            for wanted in 0..2 {
                let found = (start..=end).find(|at| u8::from(bit(&text, *at)) == wanted);
                let reply = format!(":{}\r\n", found.map_or(-1, |at| at as i64));
                fixture.check(&[(&format!("BITPOS k {wanted} {start} {end} BIT"), &reply)]);
            }
        }
    }

    #[test]
    fn writes_of_bits_log_only_what_changes() {
        let mut fixture = Fixture::new(1);
        assert!(fixture.logged_bytes("SETBIT k 100000 1") < 16);
        assert_eq!(fixture.logged_bytes("SETBIT k 100000 1"), 0);
        assert!(fixture.logged_bytes("BITFIELD k SET u8 3 255 INCRBY i16 90000 -1") < 24);
        let key = "k".repeat(1000);
        let line = format!("BITFIELD {key} SET u8 0 1 SET u8 80 1 SET u8 160 1");
        assert!(fixture.logged_bytes(&line) < 1100, "the key is logged once");
    }
}
