//! Bit strings, from the least significant bit of each byte.

use crate::table::alloc_size;

/// Appends the low `width` bits of `value`, at most 120, to `bytes`, which have `len` bits.
/// The capacity is the allocator's size for the length, so memory can be derived from the length.
#[inline]
pub(super) fn put(bytes: &mut Vec<u8>, len: &mut u32, value: u128, width: u32) {
    let offset = *len % 8;
    let partial = if offset == 0 { 0 } else { bytes.pop().unwrap_or(0) };
    let word = (value & ((1 << width) - 1)) << offset | u128::from(partial);
    *len += width;
    let end = len.div_ceil(8) as usize;
    if bytes.capacity() - bytes.len() >= size_of::<u128>() {
        bytes.extend_from_slice(&word.to_le_bytes());
        return bytes.truncate(end);
    }
    bytes.reserve_exact(alloc_size(end) - bytes.len());
    bytes.extend_from_slice(&word.to_le_bytes()[..end - bytes.len()]);
}

/// Reads zeros beyond the end, which [`Reader::has_overrun`] then reports.
pub(super) struct Reader<'a> {
    bytes: &'a [u8],
    position: usize,
}

impl<'a> Reader<'a> {
    pub(super) fn new(bytes: &'a [u8]) -> Reader<'a> {
        Reader { bytes, position: 0 }
    }

    /// Up to 64 bits.
    #[inline]
    pub(super) fn take(&mut self, width: u32) -> u64 {
        let value = self.peek() & ((1u128 << width) - 1) as u64;
        self.position += width as usize;
        value
    }

    /// Visits `count` values of `width` bits each. Four narrow ones share a load.
    #[inline(always)]
    pub(crate) fn take_each(&mut self, mut count: usize, width: u32, mut visit: impl FnMut(u64)) {
        while width <= 14
            && count >= 4
            && let Some(bytes) = self.bytes.get(self.position / 8..).and_then(<[u8]>::first_chunk)
        {
            let mut word = u64::from_le_bytes(*bytes) >> (self.position % 8);
            for _ in 0..4 {
                visit(word & ((1 << width) - 1));
                word >>= width;
            }
            self.position += 4 * width as usize;
            count -= 4;
        }
        (0..count).for_each(|_| visit(self.take(width)));
    }

    /// Takes `N` values, a multiple of four. `None` if they are wide, or near the end.
    #[inline(always)]
    pub(crate) fn take_narrow<const N: usize>(&mut self, width: u32) -> Option<[u16; N]> {
        let (width, mut values) = (Some(width as usize).filter(|it| *it <= 14)?, [0; N]);
        let bytes = self.bytes.get(self.position / 8..)?.get(..2 * N + 8)?;
        let (pair, singles) = ((1 << (2 * width)) - 1, ((1 << width) - 1) * (1 << 32 | 1));
        for (index, four) in values.as_chunks_mut().0.iter_mut().enumerate() {
            let start = self.position % 8 + 4 * width * index;
            let word = u64::from_le_bytes(*bytes[start / 8..].first_chunk()?) >> (start % 8);
            let halves = word & pair | (word >> (2 * width) & pair) << 32;
            let quarters = halves & singles | (halves >> width & singles) << 16;
            *four = [0, 16, 32, 48].map(|shift| (quarters >> shift) as u16);
        }
        self.position += N * width;
        Some(values)
    }

    /// Counts ones, up to a zero or to `max` of them.
    #[inline]
    pub(super) fn ones(&mut self, max: u32) -> u32 {
        let count = self.peek().trailing_ones().min(max);
        self.position += (count + 1).min(max) as usize;
        count
    }

    pub(super) fn has_overrun(&self) -> bool {
        self.position > 8 * self.bytes.len()
    }

    #[inline]
    fn peek(&self) -> u64 {
        let rest = self.bytes.get(self.position / 8..).unwrap_or_default();
        let word = match rest.first_chunk() {
            Some(bytes) => u128::from_le_bytes(*bytes),
            None => rest.iter().rfold(0, |word, byte| word << 8 | u128::from(*byte)),
        };
        (word >> (self.position % 8)) as u64
    }
}
