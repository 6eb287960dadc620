//! The packed encoding: a tag byte, perhaps a length, and a body (`FORMAT.md`).
//!
//! Invariant: bytes from outside pass [`check`] before any other function reads them.

use smallvec::SmallVec;
use xxhash_rust::xxh3::xxh3_64;

use crate::error::{Error, Result};
use crate::limits::{FLAT_BYTES_MAX, PACKED_BYTES_MAX};
use crate::numbers::Numbers;
use crate::value::{Number, Text};

/// Smaller tags are the length of a string that needs no escapes.
pub(crate) const SMALL_INTEGER: u8 = 0x40;
pub(crate) const NULL: u8 = 0x80;
pub(crate) const FALSE: u8 = 0x81;
pub(crate) const TRUE: u8 = 0x82;
pub(crate) const UNSIGNED: u8 = 0x83;
pub(crate) const FLOAT: u8 = 0x84;
/// Plus the length of the body, less one.
pub(crate) const INTEGER: u8 = 0x88;
/// From here on, a length of one byte follows. With [`LONG`] it has four.
pub(crate) const PLAIN: u8 = 0x90;
pub(crate) const STRING: u8 = 0x92;
pub(crate) const NUMBERS: u8 = 0x94;
pub(crate) const ARRAY: u8 = 0x96;
pub(crate) const OBJECT: u8 = 0x98;
pub(crate) const LONG: u8 = 1;
pub(crate) const LONG_HEAD_BYTES: usize = 5;

/// Whether a value stays packed.
#[inline]
pub(crate) fn is_small(value: &[u8]) -> bool {
    value.len() <= if value[0] >= ARRAY { PACKED_BYTES_MAX } else { FLAT_BYTES_MAX }
}

/// The tag of a value with a length.
#[inline]
pub(crate) fn kind(value: &[u8]) -> u8 {
    value[0] & !LONG
}

/// Where the body of the first value begins and ends.
#[inline(always)]
pub(crate) fn extent(bytes: &[u8]) -> (usize, usize) {
    match bytes[0] {
        tag @ ..SMALL_INTEGER => (1, 1 + tag as usize),
        SMALL_INTEGER..UNSIGNED => (1, 1),
        UNSIGNED..INTEGER => (1, 9),
        tag @ INTEGER..PLAIN => (1, 2 + (tag - INTEGER) as usize),
        tag if tag & LONG == 0 => (2, 2 + bytes[1] as usize),
        _ => (LONG_HEAD_BYTES, LONG_HEAD_BYTES + u32::from_le_bytes(chunk(&bytes[1..])) as usize),
    }
}

#[inline(always)]
pub(crate) fn body(bytes: &[u8]) -> &[u8] {
    let (start, end) = extent(bytes);
    &bytes[start..end]
}

/// Splits off the first value.
#[inline(always)]
pub(crate) fn take<'a>(bytes: &mut &'a [u8]) -> &'a [u8] {
    let (value, rest) = bytes.split_at(extent(bytes).1);
    *bytes = rest;
    value
}

/// The values in the body of an array.
pub(crate) fn items(mut body: &[u8]) -> impl Iterator<Item = &[u8]> + Clone {
    std::iter::from_fn(move || (!body.is_empty()).then(|| take(&mut body)))
}

/// The names and values in the body of an object.
pub(crate) fn members(mut body: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> {
    std::iter::from_fn(move || (!body.is_empty()).then(|| (take(&mut body), take(&mut body))))
}

/// The offsets of a member's name and value in the body of an object.
#[inline]
pub(crate) fn find(object: &[u8], name: &[u8]) -> Option<(usize, usize)> {
    let mut at = 0;
    while at < object.len() {
        let (start, end) = extent(&object[at..]);
        let found = &object[at + start..at + end];
        if found.len() == name.len() && found.last() == name.last() && found == name {
            return Some((at, at + end));
        }
        at += end;
        at += extent(&object[at..]).1;
    }
    None
}

/// The length of the first `count` values, if there are that many.
pub(crate) fn skip(body: &[u8], count: usize) -> Option<usize> {
    (0..count).try_fold(0, |at, _| (at < body.len()).then(|| at + extent(&body[at..]).1))
}

#[inline(always)]
pub(crate) fn text(value: &[u8]) -> Text<'_> {
    Text { bytes: body(value), is_plain: value[0] < STRING }
}

#[inline]
pub(crate) fn is_string(value: &[u8]) -> bool {
    matches!(value[0], ..SMALL_INTEGER | PLAIN..NUMBERS)
}

#[inline(always)]
pub(crate) fn number(value: &[u8]) -> Option<Number> {
    Some(match value[0] {
        tag @ SMALL_INTEGER..NULL => Number::Signed((tag - SMALL_INTEGER).into()),
        UNSIGNED => Number::from(u64::from_le_bytes(chunk(&value[1..]))),
        FLOAT => Number::Float(f64::from_le_bytes(chunk(&value[1..]))),
        INTEGER..PLAIN => Number::Signed(signed(body(value))),
        _ => return None,
    })
}

/// A little-endian integer of one to eight bytes.
#[inline]
pub(crate) fn signed(bytes: &[u8]) -> i64 {
    let sign = i64::from(bytes[bytes.len() - 1] as i8 >> 7);
    bytes.iter().rfold(sign, |high, byte| high << 8 | i64::from(*byte))
}

#[inline]
pub(crate) fn chunk<const N: usize>(bytes: &[u8]) -> [u8; N] {
    *bytes.first_chunk().expect("the value was checked")
}

#[inline]
pub(crate) fn put_number(out: &mut Vec<u8>, number: Number) {
    let (tag, bits, len) = match number {
        Number::Signed(small @ 0..64) => return out.push(SMALL_INTEGER + small as u8),
        Number::Signed(value) => {
            let len = signed_len(value);
            (INTEGER + len as u8 - 1, value as u64, len)
        }
        Number::Unsigned(value) => (UNSIGNED, value, 8),
        Number::Float(value) => (FLOAT, value.to_bits(), 8),
    };
    out.push(tag);
    put_bits(out, bits, len);
}

/// Appends the low `len` bytes.
#[inline]
pub(crate) fn put_bits(out: &mut Vec<u8>, bits: u64, len: usize) {
    out.extend_from_slice(&bits.to_le_bytes());
    out.truncate(out.len() - 8 + len);
}

#[inline]
pub(crate) fn signed_len(value: i64) -> usize {
    (72 - (value ^ value >> 63).leading_zeros() as usize) / 8
}

#[inline]
pub(crate) fn put_text(out: &mut Vec<u8>, text: Text<'_>) {
    let len = text.bytes.len();
    match text.is_plain {
        true if len < SMALL_INTEGER as usize => out.push(len as u8),
        is_plain => put_head(out, if is_plain { PLAIN } else { STRING }, len),
    }
    out.extend_from_slice(text.bytes);
}

pub(crate) fn put_head(out: &mut Vec<u8>, tag: u8, len: usize) {
    match u8::try_from(len) {
        Ok(len) => out.extend_from_slice(&[tag, len]),
        Err(_) => put_bits(out, u64::from(tag | LONG) | (len as u64) << 8, LONG_HEAD_BYTES),
    }
}

/// Begins a value of unknown length. Returns its offset, for [`close`].
#[inline]
pub(crate) fn open(out: &mut Vec<u8>, tag: u8) -> usize {
    out.extend_from_slice(&[tag | LONG, 0, 0, 0, 0]);
    out.len() - LONG_HEAD_BYTES
}

#[inline]
pub(crate) fn close(out: &mut Vec<u8>, at: usize) {
    let start = at + LONG_HEAD_BYTES;
    let len = out.len() - start;
    if let Ok(short) = u8::try_from(len) {
        (out[at], out[at + 1]) = (out[at] & !LONG, short);
        out.copy_within(start.., at + 2);
        out.truncate(at + 2 + len);
    } else {
        out[at + 1..start].copy_from_slice(&(len as u32).to_le_bytes());
    }
}

/// Counts, indexes and ranks are packed integers.
pub(crate) fn put_count(out: &mut Vec<u8>, count: usize) {
    put_number(out, Number::from(count as u64));
}

/// Splits off a count, from bytes that need not be checked.
pub(crate) fn take_count(bytes: &mut &[u8]) -> Result<usize> {
    match number(take_bounded(bytes)?) {
        Some(Number::Signed(count @ 0..0x100_0000_0000_0000)) => Ok(count as usize),
        _ => Err(Error::Damaged),
    }
}

/// Splits off the first value. Checks its length, and not its contents.
#[inline]
pub(crate) fn take_bounded<'a>(bytes: &mut &'a [u8]) -> Result<&'a [u8]> {
    let head_bytes = match bytes.first() {
        Some(tag @ PLAIN..) if tag & LONG != 0 => LONG_HEAD_BYTES,
        Some(PLAIN..) => 2,
        _ => 1,
    };
    require(bytes.len() >= head_bytes)?;
    bytes.split_off(..extent(bytes).1).ok_or(Error::Damaged)
}

/// Checks the first value, which may have `depth` levels. Returns its length.
pub(crate) fn check(mut bytes: &[u8], depth: usize) -> Result<usize> {
    let value = take_bounded(&mut bytes)?;
    let mut rest = body(value);
    require(match kind(value) {
        _ if is_string(value) => {
            (rest.is_ascii() || str::from_utf8(rest).is_ok())
                && (kind(value) == STRING || Text::from_utf8(rest).is_plain)
        }
        NUMBERS => depth > 0 && Numbers::is_valid(rest),
        tag @ (ARRAY | OBJECT) if depth > 0 => {
            while !rest.is_empty() {
                if tag == OBJECT {
                    require(is_string(rest))?;
                    rest = &rest[check(rest, 0)?..];
                }
                rest = &rest[check(rest, depth - 1)?..];
            }
            tag == ARRAY || !has_duplicates(body(value))
        }
        _ => {
            matches!(value[0], NULL..=TRUE) || number(value).is_some_and(|n| n.as_f64().is_finite())
        }
    })?;
    Ok(value.len())
}

/// Whether the body of an object has a name twice.
#[inline(never)]
pub(crate) fn has_duplicates(object: &[u8]) -> bool {
    let hashed = || members(object).map(|(name, _)| (xxh3_64(body(name)), body(name)));
    // A Bloom filter clears nearly all small objects.
    let mut filter = [0_u64; 32];
    let is_suspect = hashed().any(|(hash, _)| {
        let word = &mut filter[(hash >> 59) as usize];
        let bits = 1 << (hash % 64) | 1 << ((hash >> 6) % 64) | 1 << ((hash >> 12) % 64);
        std::mem::replace(word, *word | bits) & bits == bits
    });
    is_suspect && {
        let mut names: SmallVec<_, 32> = hashed().collect();
        names.sort_unstable();
        names.windows(2).any(|pair| pair[0] == pair[1])
    }
}

#[inline]
pub(crate) fn require(condition: bool) -> Result {
    if condition { Ok(()) } else { Err(Error::Damaged) }
}
