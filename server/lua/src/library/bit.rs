//! `bit`: operations on 32 bits, with signed results. Source: the manual of Lua BitOp.

use super::arguments::{Functions, Results};
use crate::stack::{At, Value};
use crate::state::{Exit, Frame};

pub(crate) static FUNCTIONS: Functions = &[
    (c"tobit", |frame| push_result(frame, bits(frame, 1)?)),
    (c"bnot", |frame| push_result(frame, !bits(frame, 1)?)),
    (c"bswap", |frame| push_result(frame, bits(frame, 1)?.swap_bytes())),
    (c"band", |frame| fold(frame, |a, b| a & b)),
    (c"bor", |frame| fold(frame, |a, b| a | b)),
    (c"bxor", |frame| fold(frame, |a, b| a ^ b)),
    (c"lshift", |frame| shift(frame, u32::wrapping_shl)),
    (c"rshift", |frame| shift(frame, u32::wrapping_shr)),
    (c"arshift", |frame| shift(frame, |bits, by| (bits as i32).wrapping_shr(by) as u32)),
    (c"rol", |frame| shift(frame, u32::rotate_left)),
    (c"ror", |frame| shift(frame, u32::rotate_right)),
    (c"tohex", tohex),
];

/// Adding 2^52 + 2^51 leaves the rounded integer in the low mantissa bits.
fn bits(frame: &Frame<'_>, at: At) -> Result<u32, Exit> {
    Ok((frame.number(at)? + (3u64 << 51) as f64).to_bits() as u32)
}

fn push_result(frame: &mut Frame<'_>, bits: u32) -> Results {
    frame.return_value(Value::Number(f64::from(bits as i32)))
}

fn fold(frame: &mut Frame<'_>, combine: fn(u32, u32) -> u32) -> Results {
    let mut result = bits(frame, 1)?;
    for at in 2..=frame.stack.arguments() {
        result = combine(result, bits(frame, at)?);
    }
    push_result(frame, result)
}

fn shift(frame: &mut Frame<'_>, by: fn(u32, u32) -> u32) -> Results {
    push_result(frame, by(bits(frame, 1)?, bits(frame, 2)?))
}

fn tohex(frame: &mut Frame<'_>) -> Results {
    let value = bits(frame, 1)?;
    let digits = if frame.stack.arguments() < 2 { 8 } else { bits(frame, 2)? as i32 };
    let text = if digits < 0 { format!("{value:08X}") } else { format!("{value:08x}") };
    frame.return_value(Value::Bytes(&text.as_bytes()[8 - digits.unsigned_abs().min(8) as usize..]))
}
