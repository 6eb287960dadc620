//! Reads the CBOR that Redis 8.8 saves: RFC 8949 with definite lengths, and the little-endian typed
//! arrays of RFC 8746.

use crate::build::{Builder, Packed};
use crate::error::{Error, Result};
use crate::numbers::{Precision, f16_to_f64};
use crate::packed::{require, signed};
use crate::value::{Number, Text, Value};

const UNSIGNED: u8 = 0;
const NEGATIVE: u8 = 1;
const BYTES: u8 = 2;
const TEXT: u8 = 3;
const ARRAY: u8 = 4;
const MAP: u8 = 5;
const TAG: u8 = 6;
const SIMPLE: u8 = 7;
/// RedisJSON's private tag.
const BFLOAT16: u64 = 0x10000;

pub fn parse_cbor(mut input: &[u8]) -> Result<Packed> {
    let mut builder = Builder::default();
    read_item(&mut input, &mut builder)?;
    require(input.is_empty())?;
    Ok(builder.finish())
}

fn read_item(input: &mut &[u8], builder: &mut Builder) -> Result {
    let (major, info, argument) = read_head(input)?;
    let value = match (major, info) {
        (UNSIGNED, _) => Value::Number(argument.into()),
        (NEGATIVE, _) if argument as i64 >= 0 => Value::Number(Number::Signed(!argument as i64)),
        (TEXT, _) => {
            let text = str::from_utf8(read_bytes(input, argument)?).or(Err(Error::Damaged))?;
            Value::String(Text::new(text))
        }
        (ARRAY | MAP, _) => {
            let open = if major == MAP { builder.open_object() } else { builder.open_array() }?;
            for _ in 0..argument {
                if major == MAP {
                    require(input.first().is_some_and(|head| head >> 5 == TEXT))?;
                    read_item(input, builder)?;
                }
                read_item(input, builder)?;
            }
            return builder.close(open);
        }
        (TAG, _) => return read_typed_array(argument, input, builder),
        (SIMPLE, 20 | 21) => Value::Bool(info == 21),
        (SIMPLE, 22) => Value::Null,
        (SIMPLE, 25) => float(f16_to_f64(argument)),
        (SIMPLE, 26) => float(f32::from_bits(argument as u32).into()),
        (SIMPLE, 27) => float(f64::from_bits(argument)),
        _ => return Err(Error::Damaged),
    };
    builder.push(value)
}

fn read_typed_array(tag: u64, input: &mut &[u8], builder: &mut Builder) -> Result {
    let (width, precision) = match tag {
        64 | 69..=72 | 77..=79 => (1 << (tag % 4), None),
        84 => (2, Some(Precision::F16)),
        85 => (4, Some(Precision::F32)),
        86 => (8, Some(Precision::F64)),
        BFLOAT16 => (2, Some(Precision::Bf16)),
        _ => return Err(Error::Damaged),
    };
    let (major, _, len) = read_head(input)?;
    require(major == BYTES && len % width == 0)?;
    let open = builder.open_array()?;
    for bytes in read_bytes(input, len)?.chunks_exact(width as usize) {
        builder.push(match precision {
            Some(precision) => float(precision.decode(bytes).as_f64()),
            None if tag >= 72 => Value::Number(Number::Signed(signed(bytes))),
            None => Value::Number(big_endian(bytes.iter().rev()).into()),
        })?;
    }
    builder.close(open)
}

/// The major type, the additional information and the argument.
fn read_head(input: &mut &[u8]) -> Result<(u8, u8, u64)> {
    let head = read_bytes(input, 1)?[0];
    let argument = match head % 32 {
        info @ ..24 => info.into(),
        info @ 24..28 => big_endian(read_bytes(input, 1 << (info - 24))?.iter()),
        _ => return Err(Error::Damaged),
    };
    Ok((head >> 5, head % 32, argument))
}

fn read_bytes<'a>(input: &mut &'a [u8], len: u64) -> Result<&'a [u8]> {
    input.split_off(..len as usize).ok_or(Error::Damaged)
}

fn big_endian<'a>(bytes: impl Iterator<Item = &'a u8>) -> u64 {
    bytes.fold(0, |high, byte| high << 8 | u64::from(*byte))
}

/// As in Redis, infinities and NaN become null.
fn float(value: f64) -> Value<'static> {
    Number::from_f64(value).map_or(Value::Null, Value::Number)
}
