//! Functions of Lua 5.1 that Luau lacks, or that need the host.

use std::ffi::CString;

use super::arguments::{Functions, Results};
use crate::limits::TICKS_PER_QUESTION;
use crate::stack::{Bytecode, Value};
use crate::state::Frame;
use crate::wording;

pub(crate) static FUNCTIONS: Functions = &[
    (c"clock", clock),
    (c"collectgarbage", collectgarbage),
    // Redis loads no binary code either, so only the signature is of any use.
    (c"dump", |frame| frame.return_value(Value::Bytes(b"\x1bLua"))),
    (c"loadstring", loadstring),
    (c"random", random),
    (c"randomseed", randomseed),
    (c"rep", rep),
    (c"reword", reword),
    (c"sub", sub),
];

fn clock(frame: &mut Frame<'_>) -> Results {
    let seconds = frame.host.clock_s();
    frame.return_value(Value::Number(seconds))
}

/// All scripts of a core share the collector, so a script may not control it.
fn collectgarbage(frame: &mut Frame<'_>) -> Results {
    frame.return_value(match frame.stack.argument(1) {
        Value::Bytes(b"count") => Value::Number(frame.used_bytes() as f64 / 1024.0),
        Value::Bytes(b"step") => Value::Boolean(true),
        _ => Value::Number(0.0),
    })
}

fn loadstring(frame: &mut Frame<'_>) -> Results {
    const NAME_BYTES_MAX: usize = 40;
    let source = frame.bytes(1)?;
    let name = frame.stack.coerce_to_bytes(2).unwrap_or(source);
    let name: Vec<u8> =
        name.iter().copied().take_while(|byte| *byte >= b' ').take(NAME_BYTES_MAX).collect();
    frame.check_room(source.len())?;
    frame.spend(TICKS_PER_QUESTION);
    match Bytecode::compile(source) {
        Ok(code) => {
            frame.stack.push_function(&CString::new(name).unwrap_or_default(), &code);
            Ok(1)
        }
        Err(error) => {
            frame.stack.push(Value::Nil);
            frame.stack.push(Value::Bytes(&[b"[string \"", &name[..], b"\"]", &error].concat()));
            Ok(2)
        }
    }
}

/// POSIX `lrand48`, so that a seed gives the numbers that it gives in Redis.
fn random(frame: &mut Frame<'_>) -> Results {
    let state = frame.session.random.unwrap_or_else(|| seeded(frame.host.seed()));
    let state = state.wrapping_mul(0x5_DEEC_E66D).wrapping_add(11) & ((1 << 48) - 1);
    frame.session.random = Some(state);
    let fraction = ((state >> 17) % i32::MAX as u64) as f64 / f64::from(i32::MAX);
    let (low, high) = match frame.stack.arguments() {
        0 => return frame.return_value(Value::Number(fraction)),
        1 => (1.0, frame.number(1)?.trunc()),
        2 => (frame.number(1)?.trunc(), frame.number(2)?.trunc()),
        _ => return Err("wrong number of arguments".into()),
    };
    if low > high {
        return Err(frame.bad_argument(frame.stack.arguments(), "interval is empty"));
    }
    frame.return_value(Value::Number((fraction * (high - low + 1.0)).floor() + low))
}

fn randomseed(frame: &mut Frame<'_>) -> Results {
    frame.session.random = Some(seeded(frame.number(1)? as i64 as u32));
    Ok(0)
}

fn seeded(seed: u32) -> u64 {
    u64::from(seed) << 16 | 0x330E
}

/// Works in chunks, so that the host can stop a script that asks for a gigabyte.
fn rep(frame: &mut Frame<'_>) -> Results {
    const STEP_BYTES: usize = 1 << 20;
    let (piece, count) = (frame.bytes(1)?, frame.number(2)? as usize);
    let len = piece.len().saturating_mul(count);
    frame.check_room(len)?;
    let step = piece.repeat(count.min(STEP_BYTES / piece.len().max(1) + 1));
    let mut out = Vec::with_capacity(len);
    while let remaining @ 1.. = len - out.len() {
        frame.tick()?;
        frame.append(&mut out, &step[..remaining.min(step.len())])?;
    }
    frame.return_value(Value::Bytes(&out))
}

/// `string.sub` with 64-bit positions. Luau's have 32 bits, and scripts pass huge ones to mean the
/// end of a string.
fn sub(frame: &mut Frame<'_>) -> Results {
    let text = frame.bytes(1)?;
    let len = text.len() as i64;
    let [first, last] = [frame.number(2)? as i64, frame.integer_or(3, -1)?]
        .map(|at| if at < 0 { at + len + 1 } else { at });
    frame.return_value(Value::Bytes(
        text.get(first.max(1) as usize - 1..last.clamp(0, len) as usize).unwrap_or_default(),
    ))
}

/// Translates a Luau error message to Lua 5.1's wording.
fn reword(frame: &mut Frame<'_>) -> Results {
    let Value::Bytes(error) = frame.stack.argument(1) else { return Ok(1) };
    wording::reword(error).map_or(Ok(1), |text| frame.return_value(Value::Bytes(text.as_bytes())))
}
