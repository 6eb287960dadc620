//! Replies as Lua values, and Lua values as replies.
//! Source: redis.io, "Redis Lua API reference", data type conversion.

use std::ffi::CStr;

use engine::limits::UNCHECKED_BYTES_MAX;
use engine::number::{parse_f64, parse_i64};
use engine::reply::{Protocol, Reply};

use crate::host::Pace;
use crate::limits::{BYTES_PER_TICK, DEPTH_MAX, ELEMENTS_PER_POLL};
use crate::stack::{At, Stack, Value};
use crate::state::{Exit, Frame};

/// Pushes the reply at the start of `rest`, which the server has written. After a pause it is
/// called with the same reply, and finds its table at the top of the frame.
pub(crate) fn push_reply(
    frame: &mut Frame<'_>,
    rest: &mut &[u8],
    can_pause: bool,
) -> Result<At, Exit> {
    let end = rest.iter().position(|byte| *byte == b'\r').ok_or("the command has no reply")?;
    let (kind, line) = (rest[0], &rest[1..end]);
    *rest = &rest[end + 2..];
    let count = || parse_i64(line).unwrap_or(0);
    let stack = &mut frame.stack;
    Ok(match kind {
        b':' => stack.push(Value::Number(count() as f64)),
        b'+' => push_wrapped(stack, c"ok", Value::Bytes(line)),
        b'-' => push_wrapped(stack, c"err", Value::Bytes(line)),
        b'$' | b'*' if line == b"-1" => stack.push(Value::Boolean(false)),
        b'$' | b'=' => {
            let (bytes, after) = rest.split_at(count() as usize);
            *rest = &after[2..];
            frame.check_room(bytes.len())?;
            match kind {
                b'$' => frame.stack.push(Value::Bytes(bytes)),
                _ => push_verbatim(&mut frame.stack, bytes),
            }
        }
        b'*' | b'>' | b'%' | b'~' => {
            push_aggregate(frame, rest, kind, count() as usize, can_pause)?
        }
        b'|' => {
            let attributes = push_aggregate(frame, rest, b'%', count() as usize, false)?;
            frame.stack.drop_from(attributes);
            push_reply(frame, rest, false)?
        }
        b'#' => stack.push(Value::Boolean(line == b"t")),
        b',' => push_wrapped(stack, c"double", Value::Number(parse_f64(line).unwrap_or(f64::NAN))),
        b'(' => push_wrapped(stack, c"big_number", Value::Bytes(line)),
        _ => stack.push(Value::Nil),
    })
}

fn push_aggregate(
    frame: &mut Frame<'_>,
    rest: &mut &[u8],
    kind: u8,
    count: usize,
    can_pause: bool,
) -> Result<At, Exit> {
    let is_array = matches!(kind, b'*' | b'>');
    let (table, done) = match frame.session.paused_reply.take() {
        Some((done, left_bytes)) => {
            *rest = &rest[rest.len() - left_bytes..];
            (frame.stack.top(), done)
        }
        None if is_array => (frame.stack.push_table(count, 0), 0),
        None => (frame.stack.push(Value::Table), 0),
    };
    for nth in done + 1..=count {
        frame.check_room(0)?;
        push_reply(frame, rest, false)?;
        if is_array {
            frame.stack.set_element(table, nth);
        } else {
            match kind {
                b'~' => frame.stack.push(Value::Boolean(true)),
                _ => push_reply(frame, rest, false)?,
            };
            frame.stack.set_pair(table)?;
        }
        if can_pause && is_pause_due(frame, nth) {
            frame.session.paused_reply = Some((nth, rest.len()));
            return Err(Exit::Pause);
        }
    }
    if !is_array {
        frame.stack.wrap_top(if kind == b'%' { c"map" } else { c"set" });
    }
    Ok(table)
}

fn is_pause_due(frame: &mut Frame<'_>, nth: usize) -> bool {
    nth.is_multiple_of(ELEMENTS_PER_POLL) && frame.host.pace(true) == Pace::Pause
}

/// Pushes a table of one field.
pub(crate) fn push_wrapped(stack: &mut Stack<'_>, name: &CStr, value: Value<'_>) -> At {
    let table = stack.push_table(0, 1);
    stack.push(value);
    stack.set_field(table, name);
    table
}

fn push_verbatim(stack: &mut Stack<'_>, bytes: &[u8]) -> At {
    let outer = stack.push_table(0, 1);
    let inner = push_wrapped(stack, c"format", Value::Bytes(&bytes[..3]));
    stack.push(Value::Bytes(&bytes[4..]));
    stack.set_field(inner, c"string");
    stack.set_field(outer, c"verbatim_string");
    outer
}

/// Writes a script's result. No metamethod is called.
pub(crate) fn write_value(
    frame: &mut Frame<'_>,
    at: At,
    depth: usize,
    reply: &mut Reply<'_>,
) -> Result<(), Exit> {
    let start = reply.position();
    match frame.stack.get(at) {
        Value::Bytes(bytes) => {
            frame.spend((bytes.len() / BYTES_PER_TICK) as i32);
            reply.bulk(bytes);
        }
        // Out of range, Redis returns the result of the CPU's conversion.
        Value::Number(number) if number < i64::MAX as f64 => reply.integer(number as i64),
        Value::Number(_) => reply.integer(i64::MIN),
        Value::Boolean(flag) if frame.session.protocol == Protocol::Resp3 => reply.boolean(flag),
        Value::Boolean(true) => reply.integer(1),
        Value::Table if depth >= DEPTH_MAX => reply.error("ERR reached lua stack limit"),
        Value::Table => {
            frame.tick()?;
            let first_free = frame.stack.top() + 1;
            // Looking for the seven fields that give a result another type would cost more.
            if let Some(len) = dense_array_len(frame, at) {
                write_array(frame, at, len, depth + 1, reply)?;
            } else if !write_scalar(&mut frame.stack, at, reply) {
                write_aggregate(frame, at, depth + 1, reply)?;
            }
            frame.stack.drop_from(first_free);
        }
        _ => reply.null(),
    }
    frame.check_buffer(start, reply.position())
}

/// Writes a table that stands for an error, a status or a single value of RESP3.
fn write_scalar(stack: &mut Stack<'_>, table: At, reply: &mut Reply<'_>) -> bool {
    for (name, kind) in [(c"err", b'-'), (c"ok", b'+'), (c"double", b','), (c"big_number", b'(')] {
        let field = stack.push_field(table, name);
        match (kind, stack.get(field)) {
            (b',', Value::Number(number)) => reply.double(number),
            (b'-', Value::Bytes(text)) => reply.error(trim_line_ends(text)),
            (b'(', Value::Bytes(text)) if !reply.is_resp3() => reply.bulk(&one_line(text)),
            (b'+', Value::Bytes(b"OK")) => reply.ok(),
            (b'+' | b'(', Value::Bytes(text)) => {
                reply.raw(&[&[kind][..], &one_line(text), b"\r\n"].concat())
            }
            _ => continue,
        }
        return true;
    }
    let inner = stack.push_field(table, c"verbatim_string");
    if stack.get(inner) != Value::Table {
        return false;
    }
    let (format, text) = (stack.push_field(inner, c"format"), stack.push_field(inner, c"string"));
    let (Value::Bytes(format), Value::Bytes(text)) = (stack.get(format), stack.get(text)) else {
        return false;
    };
    if reply.is_resp3() {
        let format: Vec<u8> = format.iter().chain(b"   ").take(3).copied().collect();
        let head = format!("={}\r\n", text.len() + 4);
        [head.as_bytes(), &format, b":", text, b"\r\n"].iter().for_each(|part| reply.raw(part));
    } else {
        reply.bulk(text);
    }
    true
}

fn write_aggregate(
    frame: &mut Frame<'_>,
    table: At,
    depth: usize,
    reply: &mut Reply<'_>,
) -> Result<(), Exit> {
    for (name, has_values) in [(c"map", true), (c"set", false)] {
        let inner = frame.stack.push_field(table, name);
        if frame.stack.get(inner) != Value::Table {
            continue;
        }
        match (has_values, pair_count(frame, inner)) {
            (true, count) => reply.map(count),
            (false, count) => reply.set(count),
        }
        let mut cursor = 0;
        while let Some(key) = frame.stack.push_next(inner, &mut cursor) {
            for at in key..=key + At::from(has_values) {
                write_value(frame, at, depth, reply)?;
            }
            frame.stack.drop_from(key);
        }
        return Ok(());
    }
    let exists = |nth: &usize| {
        let element = frame.stack.push_element(table, *nth);
        let exists = frame.stack.get(element) != Value::Nil;
        frame.stack.drop_from(element);
        exists
    };
    let len = (1..).take_while(exists).count();
    write_array(frame, table, len, depth, reply)
}

fn write_array(
    frame: &mut Frame<'_>,
    table: At,
    len: usize,
    depth: usize,
    reply: &mut Reply<'_>,
) -> Result<(), Exit> {
    frame.spend(len as i32);
    reply.array(len);
    write_elements(frame, table, 1..=len, depth, reply)
}

/// Writes the remaining elements of an array. Only a result's outermost array can pause midway.
pub(crate) fn write_elements(
    frame: &mut Frame<'_>,
    table: At,
    mut remaining: std::ops::RangeInclusive<usize>,
    depth: usize,
    reply: &mut Reply<'_>,
) -> Result<(), Exit> {
    while let Some(nth) = remaining.next() {
        let element = frame.stack.push_element(table, nth);
        let start = reply.position();
        write_value(frame, element, depth, reply)?;
        frame.stack.drop_from(element);
        let crossed_size_step =
            start / UNCHECKED_BYTES_MAX != reply.position() / UNCHECKED_BYTES_MAX;
        if depth == 1
            && (is_pause_due(frame, nth)
                || crossed_size_step && frame.host.pace(true) == Pace::Pause)
        {
            frame.session.paused_result = Some(remaining);
            return Err(Exit::Pause);
        }
    }
    Ok(())
}

/// The number of a table's keys and the highest of them, if all are positive integers.
pub(crate) fn array_shape(frame: &mut Frame<'_>, table: At) -> Option<(usize, usize)> {
    let (mut count, mut last_index, mut cursor) = (0, 0, 0);
    while let Some(key) = frame.stack.push_next(table, &mut cursor) {
        let index = frame.stack.get(key).as_index();
        frame.stack.drop_from(key);
        frame.spend(1);
        last_index = index?.max(last_index);
        count += 1;
    }
    Some((count, last_index))
}

/// The length of a table whose keys are 1, 2 and so on.
pub(crate) fn dense_array_len(frame: &mut Frame<'_>, table: At) -> Option<usize> {
    array_shape(frame, table).and_then(|(count, last_index)| (count == last_index).then_some(count))
}

pub(crate) fn pair_count(frame: &mut Frame<'_>, table: At) -> usize {
    let (mut count, mut cursor) = (0, 0);
    while let Some(key) = frame.stack.push_next(table, &mut cursor) {
        frame.stack.drop_from(key);
        count += 1;
    }
    frame.spend(count as i32);
    count
}

pub(crate) fn trim_line_ends(mut text: &[u8]) -> &[u8] {
    while let [rest @ .., b'\r' | b'\n'] = text {
        text = rest;
    }
    text
}

fn one_line(text: &[u8]) -> Vec<u8> {
    text.iter().map(|byte| if matches!(byte, b'\r' | b'\n') { b' ' } else { *byte }).collect()
}
