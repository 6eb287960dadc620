//! `cmsgpack`. Source: the MessagePack specification. As in Redis, `bin` and `ext` are refused.

use super::arguments::{Functions, Results};
use crate::limits::{DEPTH_MAX, RESULTS_MAX};
use crate::replies::{dense_array_len, pair_count};
use crate::stack::{At, Value};
use crate::state::{Exit, Frame};

pub(crate) static FUNCTIONS: Functions = &[
    (c"pack", pack),
    (c"unpack", |frame| unpack(frame, 0, 0)),
    (c"unpack_one", |frame| unpack(frame, 1, frame.integer_or(2, 0)?)),
    (c"unpack_limit", |frame| unpack(frame, frame.number(2)? as i64, frame.integer_or(3, 0)?)),
];

/// A deeper table is packed as nil.
const PACKED_DEPTH_MAX: usize = 16;

fn pack(frame: &mut Frame<'_>) -> Results {
    if frame.stack.arguments() == 0 {
        return Err(frame.bad_argument(0, "MessagePack pack needs input."));
    }
    let mut out = Vec::with_capacity(128);
    for at in 1..=frame.stack.arguments() {
        write(frame, at, 0, &mut out)?;
    }
    frame.return_value(Value::Bytes(&out))
}

fn write(frame: &mut Frame<'_>, at: At, depth: usize, out: &mut Vec<u8>) -> Result<(), Exit> {
    frame.tick()?;
    match frame.stack.get(at) {
        Value::Boolean(flag) => out.push(0xc2 + u8::from(flag)),
        Value::Number(number) => write_number(number, out),
        Value::Bytes(bytes) => {
            match bytes.len() {
                len @ ..32 => out.push(0xa0 | len as u8),
                len => write_sized(0xd9, 0, len as u64, out),
            }
            frame.append(out, bytes)?;
        }
        Value::Table if depth < PACKED_DEPTH_MAX => write_table(frame, at, depth + 1, out)?,
        _ => out.push(0xc0),
    }
    frame.check_room(out.len())
}

fn write_table(
    frame: &mut Frame<'_>,
    table: At,
    depth: usize,
    out: &mut Vec<u8>,
) -> Result<(), Exit> {
    let array_len = dense_array_len(frame, table);
    let is_array = array_len.is_some();
    let count = array_len.unwrap_or_else(|| pair_count(frame, table));
    let (short, long) = if is_array { (0x90, 0xdc) } else { (0x80, 0xde) };
    match count {
        ..16 => out.push(short | count as u8),
        _ => write_sized(long, 1, count as u64, out),
    }
    let mut cursor = 0;
    for nth in 1..=count {
        let first = match is_array {
            true => frame.stack.push_element(table, nth),
            false => frame.stack.push_next(table, &mut cursor).ok_or("the table has changed")?,
        };
        for at in first..=frame.stack.top() {
            write(frame, at, depth, out)?;
        }
        frame.stack.drop_from(first);
    }
    Ok(())
}

/// The markers from `first` on stand for `1 << class_min` bytes, twice as many, and so on.
fn write_sized(first: u8, class_min: u8, value: u64, out: &mut Vec<u8>) {
    let class = (class_min..3).find(|class| value >> (8 << class) == 0).unwrap_or(3);
    write_marked(first + class - class_min, class, value, out);
}

fn write_marked(marker: u8, class: u8, bits: u64, out: &mut Vec<u8>) {
    out.push(marker);
    out.extend_from_slice(&bits.to_be_bytes()[8 - (1 << class)..]);
}

fn write_number(number: f64, out: &mut Vec<u8>) {
    match number as i64 {
        integer if integer as f64 != number || integer == i64::MAX => match number as f32 {
            short if f64::from(short) == number => {
                write_marked(0xca, 2, short.to_bits().into(), out)
            }
            _ => write_marked(0xcb, 3, number.to_bits(), out),
        },
        integer @ -32..128 => out.push(integer as u8),
        integer @ 128.. => write_sized(0xcc, 0, integer as u64, out),
        integer => {
            let class = (0..3).find(|class| integer >> ((8 << class) - 1) == -1).unwrap_or(3);
            write_marked(0xd0 + class, class, integer as u64, out);
        }
    }
}

/// With a limit or an offset, the first result is the next offset, or -1 at the end.
fn unpack(frame: &mut Frame<'_>, limit: i64, offset: i64) -> Results {
    let bytes = frame.bytes(1)?;
    let len = bytes.len();
    if offset < 0 || limit < 0 {
        return Err(format!(
            "Invalid request to unpack with offset of {offset} and limit of {len}."
        )
        .into());
    }
    let too_far = || format!("Start offset {offset} greater than input length {len}.");
    let mut rest = bytes.get(offset as usize..).ok_or_else(too_far)?;
    let next_offset = (limit != 0 || offset != 0).then(|| frame.stack.push(Value::Nil));
    let mut count = 0;
    while !rest.is_empty() && (next_offset.is_none() || count < limit as usize) {
        if count == RESULTS_MAX {
            let why = "too many return values at once; use unpack_one or unpack_limit instead.";
            return Err(format!("stack overflow ({why})").into());
        }
        read(frame, &mut rest, 0)?;
        count += 1;
    }
    if let Some(slot) = next_offset {
        frame.stack.push(Value::Number(if rest.is_empty() {
            -1.0
        } else {
            (len - rest.len()) as f64
        }));
        frame.stack.replace(slot);
    }
    Ok(frame.stack.top() - frame.stack.arguments())
}

fn take<'a>(rest: &mut &'a [u8], len: u64) -> Result<&'a [u8], Exit> {
    rest.split_off(..len as usize).ok_or_else(|| "Missing bytes in input.".into())
}

/// A number of `1 << class` bytes.
fn take_bits(rest: &mut &[u8], class: u8) -> Result<u64, Exit> {
    Ok(take(rest, 1 << class)?.iter().fold(0, |bits, byte| bits << 8 | u64::from(*byte)))
}

fn read(frame: &mut Frame<'_>, rest: &mut &[u8], depth: usize) -> Results {
    frame.tick()?;
    let marker = take(rest, 1)?[0];
    let (is_map, count) = match marker {
        0x80..=0x9f => (marker < 0x90, u64::from(marker & 15)),
        0xdc..=0xdf => (marker >= 0xde, take_bits(rest, 1 + (marker & 1))?),
        _ => return frame.return_value(read_scalar(marker, rest)?),
    };
    if depth >= DEPTH_MAX {
        return Err("stack overflow (too many nested tables)".into());
    }
    let table = frame.stack.push(Value::Table);
    for nth in 1..=count as usize {
        read(frame, rest, depth + 1)?;
        if is_map {
            read(frame, rest, depth + 1)?;
            frame.stack.set_pair(table)?;
        } else {
            frame.stack.set_element(table, nth);
        }
    }
    Ok(1)
}

fn read_scalar<'a>(marker: u8, rest: &mut &'a [u8]) -> Result<Value<'a>, Exit> {
    Ok(match marker {
        ..=0x7f | 0xe0.. => Value::Number(f64::from(marker as i8)),
        0xc0 => Value::Nil,
        0xc2 | 0xc3 => Value::Boolean(marker == 0xc3),
        0xca => Value::Number(f32::from_bits(take_bits(rest, 2)? as u32).into()),
        0xcb => Value::Number(f64::from_bits(take_bits(rest, 3)?)),
        0xcc..=0xcf => Value::Number(take_bits(rest, marker & 3)? as i64 as f64),
        0xd0..=0xd3 => {
            let unused = 64 - (8 << (marker & 3));
            Value::Number(((take_bits(rest, marker & 3)? as i64) << unused >> unused) as f64)
        }
        0xa0..=0xbf => Value::Bytes(take(rest, u64::from(marker & 31))?),
        0xd9..=0xdb => {
            let len = take_bits(rest, marker - 0xd9)?;
            Value::Bytes(take(rest, len)?)
        }
        _ => return Err("Bad data format in input.".into()),
    })
}
