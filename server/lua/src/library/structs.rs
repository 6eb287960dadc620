//! `struct`: values in the layout of a C structure. Source: redis.io, "Redis Lua API reference".

use super::arguments::{Functions, Results};
use crate::limits::RESULTS_MAX;
use crate::stack::Value;
use crate::state::{Exit, Frame};

pub(crate) static FUNCTIONS: Functions = &[(c"pack", pack), (c"unpack", unpack), (c"size", size)];

const INTEGER_BYTES_MAX: usize = 32;

struct Format<'a> {
    rest: &'a [u8],
    is_big_endian: bool,
    alignment: usize,
}

struct Field {
    letter: u8,
    /// 0 for a string of any length.
    size: usize,
    padding: usize,
}

impl<'a> Format<'a> {
    fn of(frame: &mut Frame<'a>) -> Result<Format<'a>, Exit> {
        Ok(Format { rest: frame.bytes(1)?, is_big_endian: false, alignment: 1 })
    }

    /// The next field, after `offset` bytes.
    fn next(&mut self, frame: &mut Frame<'_>, offset: usize) -> Result<Option<Field>, Exit> {
        while let Some(&letter) = self.rest.split_off_first().filter(|letter| **letter != 0) {
            frame.tick()?;
            let size = match letter {
                b'b' | b'B' | b'x' => 1,
                b'h' | b'H' => 2,
                b'f' => 4,
                b'l' | b'L' | b'T' | b'd' => 8,
                b's' => 0,
                b'c' => self.count_or(1)?,
                b'i' | b'I' => match self.count_or(4)? {
                    size @ ..=INTEGER_BYTES_MAX => size,
                    size => {
                        return Err(
                            format!("integral size {size} is larger than limit of 32").into()
                        );
                    }
                },
                _ => {
                    self.apply_option(frame, letter)?;
                    continue;
                }
            };
            let unit = if letter == b'c' { 1 } else { size.clamp(1, self.alignment) };
            return Ok(Some(Field {
                letter,
                size,
                padding: offset.next_multiple_of(unit) - offset,
            }));
        }
        Ok(None)
    }

    fn apply_option(&mut self, frame: &Frame<'_>, letter: u8) -> Result<(), Exit> {
        match letter {
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = letter == b'>',
            b'!' => self.alignment = self.count_or(8)?,
            _ => {
                return Err(frame
                    .bad_argument(1, &format!("invalid format option '{}'", char::from(letter))));
            }
        }
        match self.alignment.is_power_of_two() {
            true => Ok(()),
            false => Err(format!("alignment {} is not a power of 2", self.alignment).into()),
        }
    }

    fn count_or(&mut self, default: usize) -> Result<usize, Exit> {
        let len = self.rest.iter().take_while(|byte| byte.is_ascii_digit()).count();
        let digits = String::from_utf8_lossy(self.rest.split_off(..len).unwrap_or_default());
        match digits.parse::<i32>() {
            Ok(count) => Ok(count as usize),
            Err(_) if len == 0 => Ok(default),
            Err(_) => Err("integral size overflow".into()),
        }
    }
}

fn pack(frame: &mut Frame<'_>) -> Results {
    let mut format = Format::of(frame)?;
    let mut out = Vec::new();
    let mut at = 2;
    while let Some(Field { letter, size, padding }) = format.next(frame, out.len())? {
        out.resize(out.len() + padding + usize::from(letter == b'x'), 0);
        match letter {
            b'x' => continue,
            b'c' | b's' => {
                let string = frame.bytes(at)?;
                let part = if size == 0 { Some(string) } else { string.get(..size) };
                frame.append(
                    &mut out,
                    part.ok_or_else(|| frame.bad_argument(at + 1, "string too short"))?,
                )?;
                out.extend((letter == b's').then_some(0));
            }
            _ => {
                let bits = match (letter, frame.number(at)?) {
                    (b'f', number) => (number as f32).to_bits().into(),
                    (b'd', number) => number.to_bits(),
                    (_, number) => number as i128 as u64,
                };
                let start = out.len();
                out.extend(bits.to_le_bytes());
                out.resize(start + size, 0);
                if format.is_big_endian {
                    out[start..].reverse();
                }
            }
        }
        at += 1;
    }
    frame.return_value(Value::Bytes(&out))
}

fn unpack(frame: &mut Frame<'_>) -> Results {
    let (mut format, data) = (Format::of(frame)?, frame.bytes(2)?);
    let mut offset = match frame.integer_or(3, 1)? {
        position @ 1.. => position as usize - 1,
        _ => return Err(frame.bad_argument(3, "offset must be 1 or greater")),
    };
    while let Some(Field { letter, size, padding }) = format.next(frame, offset)? {
        if frame.stack.top() as usize > RESULTS_MAX {
            return Err("stack overflow (too many results)".into());
        }
        let rest = data.get(offset + padding..);
        let size = match (letter, rest) {
            (b'c', _) if size == 0 => take_size(frame)?,
            (b's', Some(rest)) => memchr::memchr(0, rest).ok_or("unfinished string in data")? + 1,
            _ => size,
        };
        let bytes = rest.and_then(|rest| rest.get(..size));
        let bytes = bytes.ok_or_else(|| frame.bad_argument(2, "data string too short"))?;
        offset += padding + size;
        frame.return_value(match letter {
            b'x' => continue,
            b'c' => Value::Bytes(bytes),
            b's' => Value::Bytes(&bytes[..size - 1]),
            _ => Value::Number(decode_number(letter, bytes, format.is_big_endian)),
        })?;
    }
    Ok(frame.stack.push(Value::Number(offset as f64 + 1.0)) - frame.stack.arguments())
}

/// Pops the previous result, which is the length for `c0`.
fn take_size(frame: &mut Frame<'_>) -> Result<usize, Exit> {
    let top = frame.stack.top();
    match frame.stack.get(top) {
        Value::Number(size) if top > frame.stack.arguments() => {
            frame.stack.drop_from(top);
            Ok(size as i64 as usize)
        }
        _ => Err("format 'c0' needs a previous size".into()),
    }
}

fn decode_number(letter: u8, bytes: &[u8], is_big_endian: bool) -> f64 {
    let shift_in = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
    let bits = if is_big_endian {
        bytes.iter().fold(0, shift_in)
    } else {
        bytes.iter().rfold(0, shift_in)
    };
    let unused = 64 - 8 * bytes.len().clamp(1, 8);
    match letter {
        b'f' => f32::from_bits(bits as u32).into(),
        b'd' => f64::from_bits(bits),
        b'A'..=b'Z' => bits as f64,
        _ => ((bits as i64) << unused >> unused) as f64,
    }
}

fn size(frame: &mut Frame<'_>) -> Results {
    let (mut format, mut total) = (Format::of(frame)?, 0);
    while let Some(Field { letter, size, padding }) = format.next(frame, total)? {
        match (letter, size) {
            (b's', _) => return Err(frame.bad_argument(1, "option 's' has no fixed size")),
            (b'c', 0) => return Err(frame.bad_argument(1, "option 'c0' has no fixed size")),
            _ => total += padding + size,
        }
    }
    frame.return_value(Value::Number(total as f64))
}
