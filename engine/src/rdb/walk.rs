//! Decodes an RDB value of any encoding, and passes its items to a visitor.

use super::input::Input;
use super::packed::Container::{self, Intset, Listpack, Ziplist, Zipmap};
use super::packed::Packed;
use super::{
    Encoding, REDIS_8_10, RdbError, Result, VALKEY_9, bitmap, kind, module, require, stream,
    template,
};
use crate::number::parse_f64;
use crate::types::Extension;
use crate::value::expiring::DEADLINE_MS_MAX;
use crate::value::stream::Edit;

/// The kinds of a list's nodes.
const PLAIN_NODE: u64 = 1;
const PACKED_NODE: u64 = 2;

/// An empty intset. An empty listpack is shorter.
const EMPTY_BYTES_MAX: u64 = 8;

/// A part of a value. All items of one value are of the same variant.
#[derive(Clone, Copy, Debug)]
pub enum Item<'a> {
    String(&'a [u8]),
    ListElement(&'a [u8]),
    /// A member and its deadline.
    SetMember(&'a [u8], Option<i64>),
    /// The score is not NaN.
    Scored(&'a [u8], f64),
    Field {
        name: &'a [u8],
        value: &'a [u8],
        deadline_ms: Option<i64>,
    },
    Stream(Edit<'a>),
    /// A whole value.
    Extension(&'a Extension),
}

impl<'a> Item<'a> {
    /// The name and the deadline of a field or member that has one.
    pub fn deadline(self) -> Option<(&'a [u8], i64)> {
        match self {
            Item::Field { name, deadline_ms, .. } | Item::SetMember(name, deadline_ms) => {
                Some((name, deadline_ms?))
            }
            _ => None,
        }
    }
}

pub type Visit<'v> = &'v mut dyn FnMut(Item<'_>) -> Result<()>;

/// Reads one value. It checks the layout; duplicates and the order of ids are left to the visitor.
pub fn walk(input: &mut Input<'_>, encoding: Encoding, visit: Visit<'_>) -> Result<()> {
    match encoding.kind {
        // Valkey numbers its later types independently of Redis.
        kind @ kind::HASH_TRIPLES_1.. if encoding.version > VALKEY_9 => {
            Err(RdbError::UnknownType(kind))
        }
        kind::STRING => visit(Item::String(&input.string()?)),
        kind::MODULE => visit(Item::Extension(&module::read(input)?)),
        kind::ARRAY => visit(Item::Extension(&module::read_array(input)?)),
        kind::LIST => read_counted(input, |input| visit(Item::ListElement(&input.string()?))),
        kind::LIST_ZIPLIST => read_packed(input, Ziplist, list_element, visit),
        kind::LIST_ZIPLISTS => {
            read_counted(input, |input| read_packed(input, Ziplist, list_element, visit))
        }
        kind::LIST_NODES => read_counted(input, |input| match input.length()? {
            PLAIN_NODE => visit(Item::ListElement(&input.string()?)),
            PACKED_NODE => read_packed(input, Listpack, list_element, visit),
            _ => Err(RdbError::Malformed("node of a list")),
        }),
        kind::SET => read_counted(input, |input| visit(Item::SetMember(&input.string()?, None))),
        kind::SET_INTSET => read_packed(input, Intset, set_member, visit),
        kind::SET_LISTPACK => read_packed(input, Listpack, set_member, visit),
        kind::SET_PAIRS => {
            input.take(8).and_then(|_| read_packed(input, Listpack, timed_member, visit))
        }
        kind::SET_DELAYS => timed_set_table(input, visit),
        kind::ZSET | kind::ZSET_TEXT => read_counted(input, |input| {
            visit(Item::Scored(&input.string()?, score(input, encoding)?))
        }),
        kind::ZSET_ZIPLIST => read_packed(input, Ziplist, scored_member, visit),
        kind::ZSET_LISTPACK => read_packed(input, Listpack, scored_member, visit),
        kind::HASH | kind::HASH_DEADLINES | kind::HASH_DELAYS => hash_table(input, encoding, visit),
        kind::HASH_ZIPMAP => read_packed(input, Zipmap, pair, visit),
        kind::HASH_ZIPLIST => read_packed(input, Ziplist, pair, visit),
        kind::HASH_LISTPACK => read_packed(input, Listpack, pair, visit),
        kind::HASH_TRIPLES_1 => read_packed(input, Listpack, triple, visit),
        kind::HASH_TRIPLES_2 => {
            input.take(8).and_then(|_| read_packed(input, Listpack, triple, visit))
        }
        kind::TEMPLATE_PACKED | kind::TEMPLATE_PLAIN if encoding.is_since(REDIS_8_10) => {
            template::walk(input, encoding.kind, visit)
        }
        _ if encoding.is_bitmap() => visit(Item::String(&bitmap::read(input)?)),
        kind if encoding.is_stream() => stream::walk(input, kind, visit),
        kind => Err(RdbError::UnknownType(kind)),
    }
}

/// Skips a valid value without decoding it, if it is stored as one string and cannot be empty.
/// Otherwise it returns false and reads nothing.
pub fn skip_packed(input: &mut Input<'_>, encoding: Encoding) -> bool {
    use kind::{HASH_LISTPACK, SET_INTSET, SET_LISTPACK, STRING, ZSET_LISTPACK};
    let mut lookahead = input.clone();
    let is_skipped =
        matches!(encoding.kind, STRING | SET_INTSET | SET_LISTPACK | ZSET_LISTPACK | HASH_LISTPACK)
            && lookahead
                .skip_string()
                .is_ok_and(|len| len > EMPTY_BYTES_MAX || encoding.is_string());
    if is_skipped {
        *input = lookahead;
    }
    is_skipped
}

/// Reads a count and that many parts. Each part consumes input, which bounds the loop.
pub(super) fn read_counted(
    input: &mut Input<'_>,
    mut part: impl FnMut(&mut Input<'_>) -> Result<()>,
) -> Result<()> {
    (0..input.length()?).try_for_each(|_| part(input))
}

fn read_packed(
    input: &mut Input<'_>,
    container: Container,
    item: fn(&mut Packed<'_>, Visit<'_>) -> Result<()>,
    visit: Visit<'_>,
) -> Result<()> {
    let bytes = input.string()?;
    let mut packed = Packed::open(container, &bytes)?;
    while packed.has_more()? {
        item(&mut packed, visit)?;
    }
    Ok(())
}

fn list_element(packed: &mut Packed<'_>, visit: Visit<'_>) -> Result<()> {
    visit(Item::ListElement(&packed.text()?))
}

fn set_member(packed: &mut Packed<'_>, visit: Visit<'_>) -> Result<()> {
    visit(Item::SetMember(&packed.text()?, None))
}

fn timed_member(packed: &mut Packed<'_>, visit: Visit<'_>) -> Result<()> {
    let member = packed.text()?;
    visit(Item::SetMember(&member, deadline(packed.integer()?, 0)?))
}

fn timed_set_table(input: &mut Input<'_>, visit: Visit<'_>) -> Result<()> {
    let earliest_ms = input.signed(8)?;
    read_counted(input, |input| {
        let at_ms = after_delay(earliest_ms, input.length()?);
        visit(Item::SetMember(&input.string()?, deadline(at_ms, -1)?))
    })
}

/// The time that a stored delay stands for, or -1 for none.
fn after_delay(earliest_ms: i64, delay: u64) -> i64 {
    delay.checked_sub(1).map_or(-1, |ms| earliest_ms.saturating_add_unsigned(ms))
}

fn scored_member(packed: &mut Packed<'_>, visit: Visit<'_>) -> Result<()> {
    visit(Item::Scored(&packed.text()?, valid_score(parse_f64(&packed.text()?))?))
}

fn pair(packed: &mut Packed<'_>, visit: Visit<'_>) -> Result<()> {
    visit(Item::Field { name: &packed.text()?, value: &packed.text()?, deadline_ms: None })
}

fn triple(packed: &mut Packed<'_>, visit: Visit<'_>) -> Result<()> {
    let (name, value) = (&packed.text()?, &packed.text()?);
    visit(Item::Field { name, value, deadline_ms: deadline(packed.integer()?, 0)? })
}

fn hash_table(input: &mut Input<'_>, encoding: Encoding, visit: Visit<'_>) -> Result<()> {
    let expires = encoding.kind != kind::HASH;
    let time_follows = expires && encoding.version >= VALKEY_9;
    let earliest_ms = if encoding.kind == kind::HASH_DELAYS { input.signed(8)? } else { 1 };
    read_counted(input, |input| {
        let delay = if expires && !time_follows { input.length()? } else { 0 };
        let (name, value) = (&input.string()?, &input.string()?);
        let at_ms = if time_follows { input.signed(8)? } else { after_delay(earliest_ms, delay) };
        visit(Item::Field { name, value, deadline_ms: deadline(at_ms, -1)? })
    })
}

/// Valkey allows expiry times after the year 10889. They are clamped.
fn deadline(at_ms: i64, sentinel: i64) -> Result<Option<i64>> {
    require(at_ms >= sentinel, "deadline of a field or member")?;
    Ok((at_ms != sentinel).then_some(at_ms.min(DEADLINE_MS_MAX)))
}

fn score(input: &mut Input<'_>, encoding: Encoding) -> Result<f64> {
    if encoding.kind == kind::ZSET {
        return valid_score(Some(f64::from_bits(input.unsigned(8)?)));
    }
    valid_score(match input.unsigned(1)? {
        255 => Some(f64::NEG_INFINITY),
        254 => Some(f64::INFINITY),
        253 => None,
        len => parse_f64(input.take(len)?),
    })
}

fn valid_score(score: Option<f64>) -> Result<f64> {
    score.filter(|score| !score.is_nan()).ok_or(RdbError::Malformed("score"))
}
