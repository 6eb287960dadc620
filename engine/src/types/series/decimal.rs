//! Compresses samples whose values are decimal fractions, as scaled integers with packed deltas.
//!
//! Invariant: decoding gives the same bits. A value that does not scale exactly is kept whole.

use super::bits::{self, Reader};
use super::stats::{Buckets, Sample, Stats};

const SCALES: [f64; 10] = [1e0, 1e1, 1e2, 1e3, 1e4, 1e5, 1e6, 1e7, 1e8, 1e9];
/// Deltas that share one width.
const BLOCK_LEN: usize = 32;
const WIDTH_BITS: u32 = 7;

struct Writer(Vec<u8>, u32);

/// `None` if more than a quarter of the values have no short decimal form.
pub(super) fn encode(samples: &[Sample]) -> Option<Vec<u8>> {
    let (mut digits, mut misses_left) = (0, samples.len() / 4);
    for sample in samples {
        match (digits..SCALES.len()).find(|digits| scaled(sample.value, *digits).is_some()) {
            Some(needed) => digits = needed,
            None => misses_left = misses_left.checked_sub(1)?,
        }
    }
    let (mut exceptions, mut previous) = (Vec::new(), 0);
    let integers = Vec::from_iter(samples.iter().zip(0..).map(|(sample, index)| {
        match scaled(sample.value, digits) {
            Some(integer) => previous = integer,
            None => exceptions.push((index, sample.value.to_bits())),
        }
        previous
    }));
    let mut writer = Writer(Vec::with_capacity(4 * samples.len()), 0);
    writer.number(digits as u64);
    writer.column(&Vec::from_iter(samples.iter().map(|sample| sample.time)));
    writer.column(&integers);
    writer.number(exceptions.len() as u64);
    for (index, bits) in exceptions {
        writer.number(index);
        writer.put(bits, 64);
    }
    Some(writer.0)
}

/// Appends `count` samples, at least one, whose order is not checked.
pub(super) fn decode(bytes: &[u8], count: usize, out: &mut Vec<Sample>) -> Option<()> {
    let (reader, start) = (&mut Reader::new(bytes), out.len());
    let scale = *SCALES.get(number(reader)? as usize)?;
    out.resize(start + count, Sample::default());
    let samples = &mut out[start..];
    column(reader, samples, |sample, time| sample.time = time)?;
    column(reader, samples, |sample, integer| sample.value = integer as f64 / scale)?;
    for _ in 0..number(reader).filter(|exceptions| *exceptions <= count as u64)? {
        let sample = samples.get_mut(number(reader)? as usize)?;
        sample.value = f64::from_bits(reader.take(64));
    }
    (!reader.has_overrun()).then_some(())
}

/// The summaries of a valid chunk's parts in each bucket, from its integers. That is faster than
/// decoding it. `None` if it has exceptions. `only_sums` is faster still: it leaves the extremes
/// wrong, and requires that no sum can overflow.
pub(super) fn summarize(
    bytes: &[u8],
    count: usize,
    buckets: Buckets,
    only_sums: bool,
) -> Option<Vec<Stats>> {
    let reader = &mut Reader::new(bytes);
    let scale = *SCALES.get(number(reader)? as usize)?;
    let runs = runs_by_bucket(reader, count, buckets)?;
    let (first, usual) = (unzigzag(number(reader)?), unzigzag(number(reader)?));
    // The first integer counts as a block of its own, with the usual delta.
    let mut integer = first.wrapping_sub(usual);
    let mut block_width = 0;
    let mut block_left = 1;
    let mut parts = Vec::with_capacity(runs.len());
    for (time, len) in runs {
        let mut sum = 0_i64;
        let mut min = i64::MAX;
        let mut max = i64::MIN;
        let mut left = len;
        while left > 0 {
            if block_left == 0 {
                block_width = width(reader)?;
                block_left = BLOCK_LEN;
            }
            let taken = left.min(block_left);
            left -= taken;
            block_left -= taken;
            if only_sums
                && taken == BLOCK_LEN
                && let Some(block) = reader.take_narrow(block_width)
            {
                sum = sum.wrapping_add(sum_block(&block, &mut integer, usual));
                continue;
            }
            reader.take_each(taken, block_width, |deviation| {
                integer = integer.wrapping_add(usual.wrapping_add(unzigzag(deviation)));
                sum = sum.wrapping_add(integer);
                min = min.min(integer);
                max = max.max(integer);
            });
        }
        if !only_sums {
            // Otherwise the sum may have wrapped.
            min.checked_mul(len as i64).and(max.checked_mul(len as i64))?;
        }
        let [sum, min, max] = [sum, min, max].map(|it| it as f64 / scale);
        let first = Sample { time, value: f64::NAN };
        parts.push(Stats {
            count: len as u64,
            min,
            max,
            first,
            last: first,
            ..Stats::with_sum(sum)
        });
    }
    (number(reader)? == 0).then_some(parts)
}

/// The sum of a block's integers, and advances `integer` to the last. Each delta counts once for
/// every integer from its own on, so the loop has no chain and compiles to vector instructions.
#[inline(never)]
fn sum_block(deviations: &[u16; BLOCK_LEN], integer: &mut i64, usual: i64) -> i64 {
    const LEN: i64 = BLOCK_LEN as i64;
    let (mut total, mut weighted) = (0_i32, 0_i32);
    for (index, deviation) in deviations.iter().enumerate() {
        let deviation = i32::from((deviation >> 1) as i16 ^ -((deviation & 1) as i16));
        total = total.wrapping_add(deviation);
        weighted = weighted.wrapping_add(deviation * i32::from((BLOCK_LEN - index) as i16));
    }
    let regular = integer.wrapping_mul(LEN).wrapping_add(usual.wrapping_mul(LEN * (LEN + 1) / 2));
    *integer = integer.wrapping_add(usual.wrapping_mul(LEN)).wrapping_add(total.into());
    regular.wrapping_add(weighted.into())
}

/// Reads the column of times. Returns the first time and the number of samples in each bucket.
fn runs_by_bucket(
    reader: &mut Reader<'_>,
    count: usize,
    buckets: Buckets,
) -> Option<Vec<(i64, usize)>> {
    let (mut time, usual) = (unzigzag(number(reader)?), unzigzag(number(reader)?));
    let mut runs = Vec::new();
    let mut run = (time, 1);
    let mut end = buckets.around(time).1;
    for start in (1..count).step_by(BLOCK_LEN) {
        let (width, len) = (width(reader)?, BLOCK_LEN.min(count - start));
        let regular_end = time.wrapping_add(usual.wrapping_mul(len as i64));
        if width == 0 && regular_end <= end {
            time = regular_end;
            run.1 += len;
            continue;
        }
        reader.take_each(len, width, |deviation| {
            time = time.wrapping_add(usual).wrapping_add(unzigzag(deviation));
            if time > end {
                runs.push(std::mem::replace(&mut run, (time, 0)));
                end = buckets.around(time).1;
            }
            run.1 += 1;
        });
    }
    runs.push(run);
    Some(runs)
}

fn scaled(value: f64, digits: usize) -> Option<i64> {
    let integer = (value * SCALES[digits] + 0.5f64.copysign(value)) as i64;
    let is_exact = (integer as f64 / SCALES[digits]).to_bits() == value.to_bits();
    (is_exact && integer.unsigned_abs() < 1 << 50).then_some(integer)
}

impl Writer {
    fn column(&mut self, integers: &[i64]) {
        let mut deltas = Vec::from_iter(integers.windows(2).map(|pair| pair[1] - pair[0]));
        let mut some = Vec::from_iter(deltas.iter().step_by(deltas.len() / 16 + 1).copied());
        some.sort_unstable();
        let usual = some.get(some.len() / 2).copied().unwrap_or(0);
        self.number(zigzag(integers[0]));
        self.number(zigzag(usual));
        deltas.iter_mut().for_each(|delta| *delta = zigzag(*delta - usual) as i64);
        for block in deltas.chunks(BLOCK_LEN) {
            let width = 64 - block.iter().fold(0, |all, delta| all | delta).leading_zeros();
            self.put(width.into(), WIDTH_BITS);
            if width > 0 {
                block.iter().for_each(|delta| self.put(*delta as u64, width));
            }
        }
    }

    fn number(&mut self, value: u64) {
        let width = 64 - value.leading_zeros();
        self.put(width.into(), WIDTH_BITS);
        self.put(value, width);
    }

    #[inline]
    fn put(&mut self, value: u64, width: u32) {
        bits::put(&mut self.0, &mut self.1, value.into(), width);
    }
}

fn column(
    reader: &mut Reader<'_>,
    samples: &mut [Sample],
    set: impl Fn(&mut Sample, i64),
) -> Option<()> {
    let (mut integer, usual) = (unzigzag(number(reader)?), unzigzag(number(reader)?));
    let (first, rest) = samples.split_first_mut()?;
    set(first, integer);
    for block in rest.chunks_mut(BLOCK_LEN) {
        let width = width(reader)?;
        for sample in block {
            let deviation = if width == 0 { 0 } else { unzigzag(reader.take(width)) };
            integer = integer.wrapping_add(usual).wrapping_add(deviation);
            set(sample, integer);
        }
    }
    Some(())
}

fn width(reader: &mut Reader<'_>) -> Option<u32> {
    Some(reader.take(WIDTH_BITS) as u32).filter(|width| *width <= 64)
}

fn number(reader: &mut Reader<'_>) -> Option<u64> {
    width(reader).map(|width| reader.take(width))
}

fn zigzag(value: i64) -> u64 {
    (value << 1 ^ value >> 63) as u64
}

fn unzigzag(value: u64) -> i64 {
    (value >> 1) as i64 ^ -((value & 1) as i64)
}
