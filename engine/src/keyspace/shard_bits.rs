//! A bit set of shard numbers. A node may have thousands of shards, but a turn touches few.

const WORD_BITS: usize = u64::BITS as usize;

#[derive(Clone, Debug, Default)]
pub struct ShardBits(Vec<u64>);

impl ShardBits {
    /// An empty set for `count` shards.
    pub fn new(count: usize) -> ShardBits {
        ShardBits(vec![0; count.div_ceil(WORD_BITS)])
    }

    pub fn full(count: usize) -> ShardBits {
        let mut all = ShardBits::new(count);
        (0..count as u16).for_each(|shard| all.set(shard, true));
        all
    }

    #[inline]
    pub fn set(&mut self, shard: u16, is_in: bool) {
        let (word, bit) = (usize::from(shard) / WORD_BITS, usize::from(shard) % WORD_BITS);
        self.0[word] = self.0[word] & !(1 << bit) | u64::from(is_in) << bit;
    }

    #[inline]
    pub fn has(&self, shard: u16) -> bool {
        self.0[usize::from(shard) / WORD_BITS] >> (usize::from(shard) % WORD_BITS) & 1 == 1
    }

    /// Returns the lowest shard from `*cursor` on, and advances the cursor past it. Unlike
    /// [`ShardBits::iter`], this allows changing the set while iterating.
    #[inline]
    pub fn next(&self, cursor: &mut usize) -> Option<u16> {
        let mut word = *cursor / WORD_BITS;
        let mut bits = self.0.get(word)? & u64::MAX << (*cursor % WORD_BITS);
        while bits == 0 {
            word += 1;
            bits = *self.0.get(word)?;
        }
        let shard = word * WORD_BITS + bits.trailing_zeros() as usize;
        *cursor = shard + 1;
        Some(shard as u16)
    }

    /// In ascending order.
    #[inline]
    pub fn iter(&self) -> impl Iterator<Item = u16> {
        let mut cursor = 0;
        std::iter::from_fn(move || self.next(&mut cursor))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;
    use crate::rng::Rng;

    #[test]
    fn matches_reference_set() {
        let mut rng = Rng::new(1);
        for count in [1, 63, 64, 65, 4096] {
            assert!(ShardBits::full(count).iter().eq(0..count as u16));
            let (mut bits, mut model) = (ShardBits::new(count), BTreeSet::new());
            for _ in 0..200 {
                let (shard, is_in) = (rng.below(count as u64) as u16, rng.below(2) == 0);
                bits.set(shard, is_in);
                _ = if is_in { model.insert(shard) } else { model.remove(&shard) };
                assert!(bits.iter().eq(model.iter().copied()) && bits.has(shard) == is_in);
            }
        }
    }
}
