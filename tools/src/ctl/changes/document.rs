//! Decodes logged edits of JSON documents. `engine/json/FORMAT.md` defines the bytes.

use json::Value;
use serde_json::{Value as Json, json};

use super::operation::text;

/// `None` if the bytes are invalid.
pub(super) fn edits(mut bytes: &[u8]) -> Option<Vec<Json>> {
    json::check_edits(bytes).ok()?;
    let rest = &mut bytes;
    let mut path = Vec::new();
    let mut edits = Vec::new();
    while let Some(&tag) = rest.split_off_first() {
        let mut edit = match tag {
            0xf0 => json!({"op": "set", "value": print(take_value(rest)?)}),
            0xf1 => json!({"op": "remove"}),
            0xf2 => {
                let mut count = || u64::try_from(take_value(rest)?.as_number()?.as_integer()?).ok();
                let index = count()?;
                let count = count()?;
                let value = print(take_value(rest)?);
                json!({"op": "splice", "index": index, "count": count, "value": value})
            }
            0xf3 => json!({"op": "append", "value": print(take_value(rest)?)}),
            _ => {
                path.push(take_step(tag, rest)?);
                continue;
            }
        };
        edit["path"] = std::mem::take(&mut path).into();
        edits.push(edit);
    }
    Some(edits)
}

/// A document stays text, which preserves its numbers and the order of its members.
pub(super) fn print(value: Value<'_>) -> Json {
    let mut printed = Vec::new();
    value.print(&mut printed);
    text(&printed)
}

fn take_step(tag: u8, rest: &mut &[u8]) -> Option<Json> {
    let number = match tag {
        ..0xe0 => tag.into(),
        _ => u32::from_be_bytes(*rest.split_off(..4)?.first_chunk()?) as usize,
    };
    if tag == 0xe1 { Some(number.into()) } else { rest.split_off(..number).map(text) }
}

fn take_value<'a>(rest: &mut &'a [u8]) -> Option<Value<'a>> {
    let (&tag, body) = rest.split_first()?;
    let body_bytes = match tag {
        ..0x40 => tag.into(),
        0x40..0x83 => 0,
        0x83..0x88 => 8,
        0x88..0x90 => usize::from(tag - 0x87),
        _ if tag & 1 == 0 => 1 + usize::from(*body.first()?),
        _ => 4 + u32::from_le_bytes(*body.first_chunk()?) as usize,
    };
    rest.split_off(..1 + body_bytes).map(Value::from_packed)
}
