//! The compressed bitmaps of Redis 8.12, which become strings.
//!
//! Source: the portable 64-bit format of <https://github.com/RoaringBitmap/RoaringFormatSpec>.
//!
//! Invariant: positions only rise, so the work is linear in the input and the string.

use super::input::Input;
use super::{RdbError, Result, require};
use crate::limits::STRING_BYTES_MAX;

const COOKIE: u64 = 12346;
const COOKIE_WITH_RUNS: u64 = 12347;
/// With runs, fewer containers than this have no table of offsets.
const OFFSETS_COUNT_MIN: u64 = 4;
const ARRAY_COUNT_MAX: u64 = 4096;
const CONTAINER_BYTES: usize = 8192;

const PART: &str = "compressed bitmap";

pub(super) fn read(input: &mut Input<'_>) -> Result<Vec<u8>> {
    let (len, encoded) = (input.length()?, input.string()?);
    if len > STRING_BYTES_MAX as u64 {
        return Err(RdbError::TooLarge);
    }
    input.expand(len)?;
    let (mut input, mut bits) = (Input::inside(&encoded, PART), vec![0; len as usize]);
    for index in 0..input.unsigned(8)? {
        // A string ends within the first bucket of 2^32 bits, so any other must be empty.
        let is_first = input.unsigned(4)? == 0 && index == 0;
        read_bucket(&mut input, if is_first { &mut bits } else { &mut [] })?;
    }
    require(input.rest().is_empty(), PART).map(|()| bits)
}

fn read_bucket(input: &mut Input<'_>, bits: &mut [u8]) -> Result<()> {
    let (count, run_flags) = match (input.unsigned(2)?, input.unsigned(2)?) {
        (COOKIE, 0) => (input.unsigned(4)?, &[][..]),
        (COOKIE_WITH_RUNS, last) => (last + 1, input.take(last / 8 + 1)?),
        _ => return Err(RdbError::Malformed(PART)),
    };
    let (mut headers, mut previous) = (Input::inside(input.take(4 * count)?, PART), None);
    if run_flags.is_empty() || count >= OFFSETS_COUNT_MIN {
        input.take(4 * count)?;
    }
    for index in 0..count as usize {
        let start = headers.unsigned(2)? as usize * CONTAINER_BYTES;
        require(previous.replace(start) < Some(start) && start < bits.len(), PART)?;
        let end = bits.len().min(start + CONTAINER_BYTES);
        let (bits, bit_count) = (&mut bits[start..end], headers.unsigned(2)? + 1);
        let has_runs = run_flags.get(index / 8).is_some_and(|flags| flags >> (index % 8) & 1 == 1);
        let found = if has_runs || bit_count <= ARRAY_COUNT_MAX {
            read_runs(input, (!has_runs).then_some(bit_count), bits)?
        } else {
            let (inside, beyond) = input.take(CONTAINER_BYTES as u64)?.split_at(bits.len());
            require(beyond.iter().all(|byte| *byte == 0), PART)?;
            bits.iter_mut().zip(inside).for_each(|(to, from)| *to = from.reverse_bits());
            inside.iter().map(|byte| u64::from(byte.count_ones())).sum()
        };
        require(found == bit_count, PART)?;
    }
    Ok(())
}

/// Reads runs, or an array of single positions. Returns the number of bits set.
fn read_runs(input: &mut Input<'_>, array_len: Option<u64>, bits: &mut [u8]) -> Result<u64> {
    let (mut next, mut bit_count) = (0, 0);
    for _ in 0..array_len.map_or_else(|| input.unsigned(2), Ok)? {
        let first = input.unsigned(2)? as usize;
        let last = first + if array_len.is_some() { 0 } else { input.unsigned(2)? as usize };
        require(first >= next && last / 8 < bits.len(), PART)?;
        bits[first / 8] |= 0xff >> (first % 8);
        bits[first / 8 + 1..last / 8 + 1].fill(0xff);
        bits[last / 8] &= 0xff << (7 - last % 8);
        next = last + 1;
        bit_count = bit_count + last + 1 - first;
    }
    Ok(bit_count as u64)
}
