//! The RDB encoding of `FORMAT.md`. Arrays are built into Redis, so their items have no tags of a
//! module.

use std::iter::once;

use super::TYPE;
use super::data::{Array, INDEX_MAX};
use super::element::Element;
use crate::rdb::input::Input;
use crate::rdb::module::{ModuleReader, ModuleWriter};
use crate::rdb::{RdbError, Result, require};
use crate::types::Extension;

const TEXT: u64 = 0;
const INTEGER: u64 = 1;
const DOUBLE: u64 = 2;
const SHORT_TEXT: u64 = 3;

const SHORT_TEXT_BYTES_MAX: usize = 7;

/// Redis writes a wider integer as text.
const INTEGERS: std::ops::Range<i64> = -(1 << 61)..1 << 61;

pub(super) fn write(value: &Extension, out: &mut ModuleWriter<'_>) {
    let (array, out) = (Array::of(value), out.untagged());
    out.length(array.count());
    out.length((array.cursor > 0).into());
    array.cursor.checked_sub(1).into_iter().for_each(|last_inserted| out.length(last_inserted));
    array.scan((0, INDEX_MAX), |index, element| {
        out.length(index);
        match element {
            Element::Integer(integer) if INTEGERS.contains(&integer) => {
                out.length(INTEGER);
                out.bytes.extend(integer.to_le_bytes());
            }
            Element::Double(bits) => {
                out.length(DOUBLE);
                out.bytes.extend(bits.to_le_bytes());
            }
            _ => element.with_text(|text| {
                out.length(if text.len() > SHORT_TEXT_BYTES_MAX { TEXT } else { SHORT_TEXT });
                out.string(text);
            }),
        }
        true
    });
}

/// As in Redis, the indexes may have any order, and the last of a repeated index counts.
pub(super) fn read(reader: &mut ModuleReader<'_, '_>, _: u16) -> Result<Extension> {
    let input = reader.untagged();
    // A reader of a file retries with more input, so truncation is detected before any work.
    skip(&mut input.clone())?;
    let (count, cursor) = read_head(input)?;
    let mut array = Array::default();
    array.cursor = cursor;
    for _ in 0..count {
        let index = input.length()?;
        require(index <= INDEX_MAX, "index of an array")?;
        let mut set = |text: &[u8]| array.set(index, once(text));
        match input.length()? {
            INTEGER => Element::Integer(input.signed(8)?).with_text(set),
            DOUBLE => Element::of_dumped_double(input.unsigned(8)?).with_text(set),
            tag => {
                let text = input.string()?;
                require(tag == TEXT || text.len() <= SHORT_TEXT_BYTES_MAX, "element of an array")?;
                set(&text);
            }
        }
    }
    Ok(Extension::object(&TYPE, array))
}

/// Returns the number of elements and the cursor.
fn read_head(input: &mut Input<'_>) -> Result<(u64, u64)> {
    let count = input.length()?;
    let cursor = match input.length()? {
        0 => Some(0),
        1 => input.length()?.checked_add(1),
        _ => None,
    };
    let cursor = cursor.filter(|_| count > 0).ok_or(RdbError::Malformed("head of an array"))?;
    Ok((count, cursor))
}

fn skip(input: &mut Input<'_>) -> Result<()> {
    (0..read_head(input)?.0).try_for_each(|_| {
        let (_index, tag) = (input.length()?, input.length()?);
        match tag {
            TEXT | SHORT_TEXT => input.skip_string().map(drop),
            INTEGER | DOUBLE => input.take(8).map(drop),
            _ => Err(RdbError::Malformed("element of an array")),
        }
    })
}
