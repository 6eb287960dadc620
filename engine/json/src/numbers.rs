//! Arrays of unboxed numbers: a format byte, then elements of one width.
//!
//! Invariant: a number is stored in a format only if it decodes to exactly the same number.

use crate::error::{Error, Result};
use crate::packed::{self, LONG_HEAD_BYTES, NUMBERS, chunk};
use crate::value::Number;

// The formats 1 to 8 are integers of that many bytes.
const F16: u8 = 9;
const BF16: u8 = 10;
/// Stands for the shortest decimal that identifies the f32, as most languages print it.
const F32_SHORT: u8 = 11;
/// Stands for the f32's exact value, as Python and JavaScript print it.
const F32_EXACT: u8 = 12;
const F64: u8 = 13;
/// A flag: whole floats stand for integers. JavaScript and Go print `0.0` as `0`.
const WHOLE: u8 = 16;
/// Shorter arrays gain too little.
const UNBOXED_LEN_MIN: usize = 8;
const SCALES: [f64; 13] = [1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9, 1e10, 1e11, 1e12];
/// Adding and subtracting this rounds to an integer.
const ROUNDER: f64 = (3_u64 << 51) as f64;

/// The precision to which arrays of floats are rounded on request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Precision {
    F16,
    Bf16,
    F32,
    F64,
}

impl Precision {
    fn format(self) -> u8 {
        match self {
            Precision::F16 => F16,
            Precision::Bf16 => BF16,
            Precision::F32 => F32_SHORT,
            Precision::F64 => F64,
        }
    }

    /// Reads one little-endian float.
    pub(crate) fn decode(self, bytes: &[u8]) -> Number {
        decode(self.format(), packed::signed(bytes) as u64)
    }
}

/// The body of an unboxed array.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Numbers<'a>(pub &'a [u8]);

impl<'a> Numbers<'a> {
    pub(crate) fn is_valid(body: &[u8]) -> bool {
        let Some((&format, data)) = body.split_first() else { return false };
        let is_finite = |bytes| widen(format, bits_of(bytes)).is_finite();
        (matches!(format, 1..F16) || matches!(format & !WHOLE, F16..=F64))
            && data.len() % width(format) == 0
            && (format < F16 || data.chunks_exact(width(format)).all(is_finite))
    }

    pub(crate) fn width(self) -> usize {
        width(self.0[0])
    }

    pub(crate) fn len(self) -> usize {
        (self.0.len() - 1) / self.width()
    }

    pub(crate) fn get(self, index: usize) -> Option<Number> {
        let bytes = self.0[1..].get(index.checked_mul(self.width())?..)?.get(..self.width())?;
        Some(self.decode(bytes))
    }

    pub(crate) fn elements(self) -> impl Iterator<Item = &'a [u8]> {
        self.0[1..].chunks_exact(self.width())
    }

    #[inline]
    pub(crate) fn decode(self, element: &[u8]) -> Number {
        decode(self.0[0], bits_of(element))
    }

    /// Whether each element stands for the shortest decimal of its f32.
    pub(crate) fn are_shortest(self) -> bool {
        self.0[0] & !WHOLE == F32_SHORT
    }

    /// The nearest f32 to each element.
    pub(crate) fn floats(self) -> impl Iterator<Item = f32> + 'a {
        self.elements().map(move |bytes| match self.are_shortest() {
            true => f32::from_le_bytes(chunk(bytes)),
            false => self.decode(bytes).as_f64() as f32,
        })
    }
}

/// Appends elements in `format`. Returns false, after a partial write, if one does not fit.
pub(crate) fn put_all(
    out: &mut Vec<u8>,
    format: u8,
    mut numbers: impl Iterator<Item = Option<Number>>,
) -> bool {
    numbers.all(|number| {
        let bits = number.and_then(|number| encode(format, number));
        bits.map(|bits| packed::put_bits(out, bits, width(format))).is_some()
    })
}

/// Closes the open array at `at`, and unboxes it if that loses nothing.
pub(crate) fn close_array(out: &mut Vec<u8>, at: usize) {
    if let Some(unboxed) = unbox(&out[at + LONG_HEAD_BYTES..]) {
        out.truncate(at);
        packed::open(out, NUMBERS);
        out.extend_from_slice(&unboxed);
    }
    packed::close(out, at);
}

/// Closes the open array at `at`. Rounds it if it has only numbers, and a float among them.
pub(crate) fn close_rounded(out: &mut Vec<u8>, at: usize, precision: Precision) -> Result {
    let numbers = || packed::items(&out[at + LONG_HEAD_BYTES..]).map(packed::number);
    let has_float = numbers().any(|number| matches!(number, Some(Number::Float(_))));
    if !has_float || numbers().any(|number| number.is_none()) {
        close_array(out, at);
        return Ok(());
    }
    let format = precision.format();
    let mut rounded = vec![format];
    for bits in numbers().flatten().map(|number| narrow(format, number.as_f64())) {
        if !widen(format, bits).is_finite() {
            return Err(Error::OutOfRange);
        }
        packed::put_bits(&mut rounded, bits, width(format));
    }
    out.truncate(at);
    packed::put_head(out, NUMBERS, rounded.len());
    out.extend_from_slice(&rounded);
    Ok(())
}

fn unbox(body: &[u8]) -> Option<Vec<u8>> {
    let numbers = packed::items(body).map(packed::number);
    let mut len = 0;
    let mut integer_bytes = 0;
    let mut has_float = false;
    for number in numbers.clone() {
        match number? {
            Number::Signed(value) => integer_bytes = packed::signed_len(value).max(integer_bytes),
            Number::Unsigned(_) => return None,
            Number::Float(_) => has_float = true,
        }
        len += 1;
    }
    if len < UNBOXED_LEN_MIN {
        return None;
    }
    let flag = if integer_bytes > 0 { WHOLE } else { 0 };
    let floats = [F16, BF16, F32_EXACT, F32_SHORT, F64].map(|format| format | flag);
    let formats = if has_float { &floats[..] } else { &[integer_bytes as u8] };
    let mut out = Vec::with_capacity(body.len() + 16);
    // Access by index is worth a quarter more memory.
    let mut compact = formats.iter().filter(|format| width(**format) * len * 4 <= body.len() * 5);
    let fits = compact.any(|format| {
        out.clear();
        out.push(*format);
        put_all(&mut out, *format, numbers.clone())
    });
    fits.then_some(out)
}

fn width(format: u8) -> usize {
    match format & !WHOLE {
        F16 | BF16 => 2,
        F32_SHORT | F32_EXACT => 4,
        F64 => 8,
        bytes => bytes as usize,
    }
}

#[inline]
fn bits_of(bytes: &[u8]) -> u64 {
    match bytes.len() {
        4 => i32::from_le_bytes(chunk(bytes)) as u64,
        8 => u64::from_le_bytes(chunk(bytes)),
        _ => packed::signed(bytes) as u64,
    }
}

#[inline]
fn encode(format: u8, number: Number) -> Option<u64> {
    if format < F16 {
        let Number::Signed(value) = number else { return None };
        return (packed::signed_len(value) <= width(format)).then_some(value as u64);
    }
    let bits = narrow(format, number.as_f64());
    (decode(format, bits) == number).then_some(bits)
}

#[inline]
fn decode(format: u8, bits: u64) -> Number {
    let value = match format & !WHOLE {
        ..F16 => return Number::Signed(bits as i64),
        F16 | BF16 => shortest_half(format, bits),
        F32_SHORT => shortest(widen(format, bits) as f32),
        _ => widen(format, bits),
    };
    match format & WHOLE != 0 && (value as i64 as f64).to_bits() == value.to_bits() {
        true => Number::Signed(value as i64),
        false => Number::Float(value),
    }
}

/// The bits of the nearest float, with ties to even. An overflow gives infinity.
#[inline]
fn narrow(format: u8, value: f64) -> u64 {
    let half = |fraction_bits: i64, exponent_min: i64, infinity: i64| {
        let exponent = ((value.abs().to_bits() >> 52) as i64 - 1023).clamp(exponent_min, 128);
        let units = (value.abs() * power_of_two(fraction_bits - exponent)).round_ties_even();
        let bits = ((exponent - exponent_min) << fraction_bits).saturating_add(units as i64);
        bits.min(infinity) as u64 | (value.to_bits() >> 63) << 15
    };
    match format & !WHOLE {
        F16 => half(10, -14, 0x7c00),
        BF16 => half(7, -126, 0x7f80),
        F64 => value.to_bits(),
        _ => (value as f32).to_bits().into(),
    }
}

#[inline]
fn widen(format: u8, bits: u64) -> f64 {
    match format & !WHOLE {
        F16 if bits & 0x7c00 == 0x7c00 => f64::INFINITY,
        F16 => {
            let unscaled = f32::from_bits(((bits & 0x8000) << 16 | (bits & 0x7fff) << 13) as u32);
            f64::from(unscaled) * power_of_two(127 - 15)
        }
        BF16 => f32::from_bits((bits as u32) << 16).into(),
        F32_SHORT | F32_EXACT => f32::from_bits(bits as u32).into(),
        F64 => f64::from_bits(bits),
        _ => bits as i64 as f64,
    }
}

pub(crate) fn f16_to_f64(bits: u64) -> f64 {
    widen(F16, bits)
}

fn power_of_two(exponent: i64) -> f64 {
    f64::from_bits(((exponent + 1023) as u64) << 52)
}

/// The shortest decimal that identifies `value`.
fn shortest(value: f32) -> f64 {
    if value == 0.0 || !value.is_finite() {
        return value.into();
    }
    // Tries six digits or fewer, then more. The products are exact, and 77 / 256 is log10(2).
    let exponent = (value.abs().to_bits() >> 23) as i32 - 127;
    let first = 4 - ((exponent * 77) >> 8);
    for scale in SCALES.get(first as usize..).unwrap_or_default() {
        let decimal = (f64::from(value) * scale + ROUNDER - ROUNDER) / scale;
        if decimal as f32 == value {
            return decimal;
        }
    }
    ryu::Buffer::new().format_finite(value).parse().expect("ryu prints a float")
}

/// A 16-bit float, rounded to the fewest digits that identify it.
fn shortest_half(format: u8, bits: u64) -> f64 {
    let value = widen(format, bits);
    let identifies = |decimal: &f64| narrow(format, *decimal) as u16 == bits as u16;
    let round = |scaled: f64| scaled + ROUNDER - ROUNDER;
    if value == 0.0 || !value.is_finite() {
        return value;
    }
    let decimal = if (1e-8..1e12).contains(&value.abs()) {
        let tens = SCALES[1..].iter().rev().filter(|unit| **unit <= value.abs());
        let tenths = SCALES.iter().filter(|scale| *scale * value.abs() >= 1.0);
        let coarse = tens.map(|unit| round(value / unit) * unit);
        coarse.chain(tenths.map(|scale| round(value * scale) / scale)).find(identifies)
    } else {
        (0..5).filter_map(|digits| format!("{value:.digits$e}").parse().ok()).find(identifies)
    };
    decimal.expect("five digits identify a 16-bit float")
}
