//! The primitives of RDB: lengths, integers, and strings with their LZF compression.

use std::borrow::Cow;

use super::{RdbError, Result, require};
use crate::limits::STRING_BYTES_MAX;

/// The first bytes of lengths of 32 and 64 bits.
pub(super) const LENGTH_32: u8 = 0x80;
pub(super) const LENGTH_64: u8 = 0x81;
/// The first bytes of strings that are integers of 1, 2 and 4 bytes, or compressed.
pub(super) const INTEGER_8: u8 = 0xc0;
const INTEGER_32: u8 = 0xc2;
const COMPRESSED: u8 = 0xc3;

/// The highest `proto-max-bulk-len`. No single string may be longer.
const TEXT_BYTES_MAX: u64 = 2 * STRING_BYTES_MAX as u64;

#[derive(Clone)]
pub struct Input<'a> {
    rest: &'a [u8],
    len: usize,
    /// Set when reading a nested container, which more input cannot complete.
    container: Option<&'static str>,
    expanded_bytes: u64,
    budget_bytes: u64,
}

impl<'a> Input<'a> {
    /// `budget_bytes` bounds what compressed strings, the shared fields of streams and the links of
    /// vector sets expand to.
    pub fn new(bytes: &'a [u8], budget_bytes: u64) -> Input<'a> {
        Input { rest: bytes, len: bytes.len(), container: None, expanded_bytes: 0, budget_bytes }
    }

    pub(super) fn inside(bytes: &'a [u8], container: &'static str) -> Input<'a> {
        Input { container: Some(container), ..Input::new(bytes, 0) }
    }

    /// The number of bytes read.
    pub fn offset(&self) -> usize {
        self.len - self.rest.len()
    }

    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }

    /// The part of the budget that is used.
    pub fn expanded_bytes(&self) -> u64 {
        self.expanded_bytes
    }

    pub(crate) fn expand(&mut self, bytes: u64) -> Result<()> {
        self.expanded_bytes = self.expanded_bytes.saturating_add(bytes);
        if self.expanded_bytes > self.budget_bytes { Err(RdbError::TooLarge) } else { Ok(()) }
    }

    pub(crate) fn take(&mut self, len: u64) -> Result<&'a [u8]> {
        self.rest.split_off(..len as usize).ok_or_else(|| match self.container {
            Some(container) => RdbError::Malformed(container),
            None => RdbError::Truncated { missing_bytes: len - self.rest.len() as u64 },
        })
    }

    pub(crate) fn byte(&mut self) -> Result<u8> {
        Ok(self.take(1)?[0])
    }

    /// Consumes the next byte if it equals `byte`.
    pub(super) fn skip(&mut self, byte: u8) -> bool {
        self.rest.first() == Some(&byte) && self.byte().is_ok()
    }

    pub(super) fn big_endian(&mut self, len: u64) -> Result<u64> {
        Ok(self.take(len)?.iter().fold(0, |value, byte| value << 8 | u64::from(*byte)))
    }

    /// A little-endian integer of 1 to 8 bytes.
    pub(crate) fn unsigned(&mut self, len: u64) -> Result<u64> {
        Ok(self.big_endian(len)?.swap_bytes() >> (64 - 8 * len))
    }

    /// A little-endian integer of 1 to 8 bytes.
    pub(crate) fn signed(&mut self, len: u64) -> Result<i64> {
        Ok(self.big_endian(len)?.swap_bytes() as i64 >> (64 - 8 * len))
    }

    pub(crate) fn length(&mut self) -> Result<u64> {
        match self.byte()? {
            short @ ..0x40 => Ok(u64::from(short)),
            high @ 0x40..LENGTH_32 => Ok(u64::from(high & 0x3f) << 8 | self.unsigned(1)?),
            LENGTH_32 => self.big_endian(4),
            LENGTH_64 => self.big_endian(8),
            _ => Err(RdbError::Malformed("length")),
        }
    }

    /// Skips a string without expanding or checking it. Returns its length.
    pub(crate) fn skip_string(&mut self) -> Result<u64> {
        if !self.skip(COMPRESSED) {
            return Ok(self.string()?.len() as u64);
        }
        let (compressed_len, len) = (self.length()?, self.length()?);
        self.take(compressed_len)?;
        self.expand(len).map(|()| len)
    }

    pub(crate) fn string(&mut self) -> Result<Cow<'a, [u8]>> {
        if let Some(INTEGER_8..=INTEGER_32) = self.rest.first() {
            let len = 1 << (self.byte()? - INTEGER_8);
            return Ok(self.signed(len)?.to_string().into_bytes().into());
        }
        let compressed_len = self.skip(COMPRESSED).then(|| self.length()).transpose()?;
        let len = self.length()?;
        require(len <= TEXT_BYTES_MAX, "length of a string")?;
        let Some(compressed_len) = compressed_len else { return Ok(self.take(len)?.into()) };
        let compressed = self.take(compressed_len)?;
        require(lzf_pieces(compressed, |_| ())? as u64 == len, "compressed string")?;
        self.expand(len)?;
        Ok(decompress(compressed, len as usize)?.into())
    }
}

enum Piece<'a> {
    Literal(&'a [u8]),
    /// A back-reference, which may overlap its own output.
    Repeat {
        from: usize,
        len: usize,
    },
}

/// Visits the pieces of an LZF string. Returns the length of the output.
fn lzf_pieces(compressed: &[u8], mut visit: impl FnMut(Piece<'_>)) -> Result<usize> {
    let (mut input, mut total) = (Input::inside(compressed, "compressed string"), 0_usize);
    while let Ok(head) = input.byte() {
        let (high, low) = (usize::from(head >> 5), usize::from(head & 0x1f));
        if high == 0 {
            visit(Piece::Literal(input.take(low as u64 + 1)?));
            total += low + 1;
        } else {
            let len = 2 + high + if high == 7 { usize::from(input.byte()?) } else { 0 };
            let distance = 1 + (low << 8 | usize::from(input.byte()?));
            require(distance <= total, "compressed string")?;
            visit(Piece::Repeat { from: total - distance, len });
            total += len;
        }
    }
    Ok(total)
}

fn decompress(compressed: &[u8], len: usize) -> Result<Vec<u8>> {
    let mut out = Vec::with_capacity(len);
    lzf_pieces(compressed, |piece| match piece {
        Piece::Literal(bytes) => out.extend_from_slice(bytes),
        Piece::Repeat { from, len } => {
            let end = out.len() + len;
            while out.len() < end {
                out.extend_from_within(from..out.len().min(from + end - out.len()));
            }
        }
    })?;
    Ok(out)
}
