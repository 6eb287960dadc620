//! Gorilla compression (Pelkonen et al., VLDB 2015), with the bit layout of Redis's dumps.

use super::bits::{self, Reader};
use super::stats::Sample;

/// The first sample is stored whole.
pub(super) const HEADER_BYTES: usize = 16;
/// A sample takes at most 70 bits for its time and 77 for its value.
pub(crate) const SAMPLE_BYTES_MAX: usize = 19;

/// The widths of a change of the interval, by the number of ones before it.
const WIDTHS: [u32; 7] = [0, 5, 8, 11, 15, 32, 64];

#[derive(Clone, Default)]
pub(crate) struct Encoder {
    pub bytes: Vec<u8>,
    pub bit_count: u32,
    pub count: u16,
    /// The zeros around the bits that last differed.
    pub leading: u8,
    pub trailing: u8,
    pub previous: Sample,
    pub interval: i64,
}

impl Encoder {
    pub(crate) fn of(samples: &[Sample]) -> Encoder {
        let mut encoder = Encoder::default();
        samples.iter().for_each(|sample| encoder.push(*sample));
        encoder
    }

    pub(crate) fn push(&mut self, sample: Sample) {
        if self.count == 0 {
            self.put(sample.time as u128, 64);
            self.put(sample.value.to_bits().into(), 64);
            self.leading = 32;
            self.trailing = 32;
        } else {
            self.put_interval(sample.time - self.previous.time);
            self.put_difference(sample.value.to_bits() ^ self.previous.value.to_bits());
        }
        self.previous = sample;
        self.count += 1;
    }

    pub(crate) fn first_time(&self) -> Option<i64> {
        self.bytes.first_chunk().copied().map(i64::from_le_bytes)
    }

    pub(crate) fn decode(&self, out: &mut Vec<Sample>) {
        decode(&self.bytes, self.count.into(), out).expect("an encoder's bits are valid");
    }

    fn put_interval(&mut self, interval: i64) {
        let change = interval - std::mem::replace(&mut self.interval, interval);
        if change == 0 {
            return self.put(0, 1);
        }
        let needed = 65 - (change ^ change >> 63).leading_zeros();
        let ones = WIDTHS.iter().take_while(|width| **width < needed).count();
        let prefix = (ones as u32 + 1).min(6);
        self.put((change as u128) << prefix | ((1 << ones) - 1), prefix + WIDTHS[ones]);
    }

    fn put_difference(&mut self, bits: u64) {
        if bits == 0 {
            return self.put(0, 1);
        }
        let (leading, trailing) = (bits.leading_zeros().min(31) as u8, bits.trailing_zeros() as u8);
        let (width, window) = (64 - leading - trailing, 64 - self.leading - self.trailing);
        if leading >= self.leading && trailing >= self.trailing && window < width + 11 {
            return self.put(u128::from(bits >> self.trailing) << 2 | 1, 2 + u32::from(window));
        }
        self.leading = leading;
        self.trailing = trailing;
        let header = u128::from(width - 1) << 7 | u128::from(leading) << 2 | 3;
        self.put(u128::from(bits >> trailing) << 13 | header, 13 + u32::from(width));
    }

    #[inline]
    fn put(&mut self, value: u128, width: u32) {
        bits::put(&mut self.bytes, &mut self.bit_count, value, width);
    }
}

/// Appends `count` samples, whose order is not checked. `None` if the bits are invalid.
pub(super) fn decode(bytes: &[u8], count: usize, out: &mut Vec<Sample>) -> Option<()> {
    if count == 0 || count > 4 * bytes.len() {
        return (count == 0).then_some(());
    }
    let mut reader = Reader::new(bytes);
    let (mut time, mut bits) = (reader.take(64) as i64, reader.take(64));
    let mut interval = 0i64;
    let mut width = 0;
    let mut trailing = 0;
    out.reserve(count + 1);
    out.push(Sample { time, value: f64::from_bits(bits) });
    for _ in 1..count {
        if let width @ 1.. = WIDTHS[reader.ones(6) as usize] {
            let change = (reader.take(width) as i64) << (64 - width) >> (64 - width);
            interval = interval.wrapping_add(change);
        }
        time = time.wrapping_add(interval);
        let ones = reader.ones(2);
        if ones == 2 {
            let header = reader.take(11) as u32;
            width = (header >> 5) + 1;
            trailing = (64 - width).checked_sub(header & 31)?;
        }
        if ones > 0 {
            bits ^= reader.take(width) << trailing;
        }
        out.push(Sample { time, value: f64::from_bits(bits) });
    }
    (!reader.has_overrun()).then_some(())
}
