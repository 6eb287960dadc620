//! `cjson`: its settings and its encoder. Source: the manual of Lua CJSON 2.1.
//!
//! Strings are bytes and the errors are cjson's, so no general JSON library fits.

use std::ops::RangeInclusive;

use super::arguments::{Functions, Results};
use super::json_reader::{ARRAY_MARK, decode};
use crate::host::JsonSettings;
use crate::limits::DEPTH_MAX;
use crate::replies::array_shape;
use crate::stack::{At, Value};
use crate::state::{Exit, Frame};
use crate::wording::with_number;

const INT_MAX: i64 = i32::MAX as i64;

/// By byte: whether a string has an escape sequence for it.
static IS_ESCAPED: [bool; 256] = {
    let (mut table, mut byte) = ([false; 256], 0);
    while byte < 0x80 {
        table[byte] = matches!(byte as u8, ..b' ' | b'"' | b'\\' | b'/' | 0x7f);
        byte += 1;
    }
    table
};

pub(crate) static FUNCTIONS: Functions = &[
    (c"encode", encode),
    (c"decode", decode),
    (c"encode_max_depth", |frame| {
        integer_setting(frame, 1, 1..=INT_MAX, |json| &mut json.encode_depth_max)
    }),
    (c"decode_max_depth", |frame| {
        integer_setting(frame, 1, 1..=INT_MAX, |json| &mut json.decode_depth_max)
    }),
    (c"encode_number_precision", |frame| {
        integer_setting(frame, 1, 1..=14, |json| &mut json.precision)
    }),
    (c"encode_keep_buffer", |frame| boolean_setting(frame, |json| &mut json.keeps_buffer)),
    (c"encode_invalid_numbers", |frame| boolean_setting(frame, |json| &mut json.encodes_invalid)),
    (c"decode_invalid_numbers", |frame| boolean_setting(frame, |json| &mut json.decodes_invalid)),
    (c"decode_array_with_array_mt", |frame| boolean_setting(frame, |json| &mut json.marks_arrays)),
    (c"encode_sparse_array", |frame| {
        boolean_setting(frame, |json| &mut json.converts_sparse)?;
        integer_setting(frame, 2, 0..=INT_MAX, |json| &mut json.sparse_ratio)?;
        integer_setting(frame, 3, 0..=INT_MAX, |json| &mut json.sparse_safe)?;
        Ok(3)
    }),
];

type Setting = fn(&mut JsonSettings) -> &mut usize;

fn integer_setting(
    frame: &mut Frame<'_>,
    at: At,
    range: RangeInclusive<i64>,
    setting: Setting,
) -> Results {
    let current = *setting(&mut frame.session.json);
    let wanted = frame.integer_or(at, current as i64)?;
    if !range.contains(&wanted) {
        let why = format!("expected integer between {} and {}", range.start(), range.end());
        return Err(frame.bad_argument(1, &why));
    }
    *setting(&mut frame.session.json) = wanted as usize;
    frame.return_value(Value::Number(wanted as f64))
}

fn boolean_setting(frame: &mut Frame<'_>, setting: Setting) -> Results {
    let wanted = match frame.stack.argument(1) {
        Value::Nil => *setting(&mut frame.session.json),
        Value::Boolean(false) | Value::Bytes(b"off") => 0,
        Value::Boolean(true) | Value::Bytes(b"on") => 1,
        Value::Bytes(b"null") => 2,
        _ => return Err(frame.bad_argument(1, "invalid option")),
    };
    *setting(&mut frame.session.json) = wanted;
    frame.return_value(if wanted == 2 {
        Value::Bytes(b"null")
    } else {
        Value::Boolean(wanted == 1)
    })
}

fn encode(frame: &mut Frame<'_>) -> Results {
    if frame.stack.arguments() != 1 {
        return Err(frame.bad_argument(1, "expected 1 argument"));
    }
    let mut out = Vec::with_capacity(128);
    write(frame, 1, 1, &mut out)?;
    frame.return_value(Value::Bytes(&out))
}

fn encode_error(frame: &Frame<'_>, at: At, why: &str) -> Exit {
    format!("Cannot serialise {}: {why}", frame.stack.type_name(at)).into()
}

fn write(frame: &mut Frame<'_>, at: At, depth: usize, out: &mut Vec<u8>) -> Result<(), Exit> {
    frame.tick()?;
    let JsonSettings { encodes_invalid, precision, encode_depth_max, .. } = frame.session.json;
    match frame.stack.get(at) {
        Value::Nil | Value::Null => frame.append(out, b"null"),
        Value::Boolean(flag) => frame.append(out, if flag { b"true" } else { b"false" }),
        Value::Number(number) => match encodes_invalid {
            0 if !number.is_finite() => Err(encode_error(frame, at, "must not be NaN or Inf")),
            1 if number.is_nan() => frame.append(out, b"nan"),
            2 if !number.is_finite() => frame.append(out, b"null"),
            _ => with_number(number, precision, |text| frame.append(out, text.as_bytes())),
        },
        Value::Bytes(bytes) => write_string(frame, bytes, out),
        Value::Table if depth > encode_depth_max.min(DEPTH_MAX) => {
            Err(format!("Cannot serialise, excessive nesting ({depth})").into())
        }
        Value::Table => match array_len(frame, at)? {
            Some(len) => write_array(frame, at, len, depth + 1, out),
            None => write_object(frame, at, depth + 1, out),
        },
        Value::Other => Err(encode_error(frame, at, "type not supported")),
    }
}

fn write_string(frame: &Frame<'_>, mut rest: &[u8], out: &mut Vec<u8>) -> Result<(), Exit> {
    out.push(b'"');
    while let Some(at) = rest.iter().position(|byte| IS_ESCAPED[usize::from(*byte)]) {
        frame.append(out, &rest[..at])?;
        frame.spend(1);
        let digit = |nibble: u8| b"0123456789abcdef"[usize::from(nibble)];
        match b"\"\\/\x08\x0c\n\r\t".iter().position(|byte| *byte == rest[at]) {
            Some(nth) => out.extend([b'\\', b"\"\\/bfnrt"[nth]]),
            None => {
                out.extend([b'\\', b'u', b'0', b'0', digit(rest[at] >> 4), digit(rest[at] & 15)])
            }
        }
        rest = &rest[at + 1..];
    }
    frame.append(out, rest)?;
    out.push(b'"');
    Ok(())
}

/// `None` for a table that becomes an object.
fn array_len(frame: &mut Frame<'_>, table: At) -> Result<Option<usize>, Exit> {
    let Some((count, last_index)) = array_shape(frame, table) else { return Ok(None) };
    let JsonSettings { sparse_ratio, sparse_safe, converts_sparse, .. } = frame.session.json;
    match last_index {
        0 => Ok(frame.stack.push_metatable(table).and_then(|metatable| {
            let mark = frame.stack.push_field(metatable, ARRAY_MARK);
            let is_marked = frame.stack.get(mark) == Value::Boolean(true);
            frame.stack.drop_from(metatable);
            is_marked.then_some(0)
        })),
        // Redis's index overflows here, which makes tables by time or by id objects.
        last if last > i32::MAX as usize => Ok(None),
        last if sparse_ratio > 0 && last > sparse_safe.max(count * sparse_ratio) => {
            match converts_sparse {
                0 => Err(encode_error(frame, table, "excessively sparse array")),
                _ => Ok(None),
            }
        }
        last => Ok(Some(last)),
    }
}

fn write_array(
    frame: &mut Frame<'_>,
    table: At,
    len: usize,
    depth: usize,
    out: &mut Vec<u8>,
) -> Result<(), Exit> {
    out.push(b'[');
    for nth in 1..=len {
        out.extend((nth > 1).then_some(b','));
        let element = frame.stack.push_element(table, nth);
        write(frame, element, depth, out)?;
        frame.stack.drop_from(element);
    }
    frame.append(out, b"]")
}

fn write_object(
    frame: &mut Frame<'_>,
    table: At,
    depth: usize,
    out: &mut Vec<u8>,
) -> Result<(), Exit> {
    out.push(b'{');
    let (mut cursor, start) = (0, out.len());
    while let Some(key) = frame.stack.push_next(table, &mut cursor) {
        out.extend((out.len() > start).then_some(b','));
        match frame.stack.get(key) {
            Value::Bytes(name) => write_string(frame, name, out)?,
            Value::Number(_) => {
                out.push(b'"');
                write(frame, key, depth, out)?;
                out.push(b'"');
            }
            _ => return Err(encode_error(frame, key, "table key must be a number or string")),
        }
        out.push(b':');
        write(frame, key + 1, depth, out)?;
        frame.stack.drop_from(key);
    }
    frame.append(out, b"}")
}
