//! The keyed 64-bit hash of keys, fields and members.
//!
//! Keyed because clients choose the bytes: without the key they cannot force collisions. The hash
//! never leaves the process and never reaches a file, so it may differ from run to run.

use std::hash::{BuildHasher, Hasher};

use ahash::RandomState;

/// A hash function with its key. Cloning copies 32 bytes.
#[derive(Clone)]
pub struct Hasher64 {
    state: RandomState,
}

impl Hasher64 {
    /// The same seeds give the same function.
    pub fn new(seeds: [u64; 4]) -> Self {
        let [a, b, c, d] = seeds;
        Self { state: RandomState::with_seeds(a, b, c, d) }
    }

    /// All 64 bits are usable: the table takes its directory index from the top ones and its tags
    /// from the lowest.
    #[inline]
    pub fn hash(&self, bytes: &[u8]) -> u64 {
        let mut hasher = self.state.build_hasher();
        hasher.write(bytes);
        hasher.finish()
    }

    /// For a temporary `HashMap` of bytes that clients have chosen.
    pub(crate) fn for_map(&self) -> RandomState {
        self.state.clone()
    }
}

/// MurmurHash64A. Unlike [`Hasher64`], it is part of stored data: HyperLogLogs and Bloom filters.
#[inline]
pub(crate) fn murmur64a(bytes: &[u8], seed: u64) -> u64 {
    const MULTIPLIER: u64 = 0xc6a4_a793_5bd1_e995;
    let spread = |word: u64| word.wrapping_mul(MULTIPLIER);
    let fold = |word: u64| word ^ word >> 47;
    let (words, rest) = bytes.as_chunks();
    let mut hash = seed ^ spread(bytes.len() as u64);
    for word in words {
        hash = spread(hash ^ spread(fold(spread(u64::from_le_bytes(*word)))));
    }
    if !rest.is_empty() {
        hash = spread(hash ^ rest.iter().rfold(0, |word, byte| word << 8 | u64::from(*byte)));
    }
    fold(spread(fold(hash)))
}

/// The 32-bit MurmurHash2, which is part of count-min and top-k sketches.
pub(crate) fn murmur2(bytes: &[u8], seed: u32) -> u32 {
    let spread = |word: u32| word.wrapping_mul(0x5bd1_e995);
    let fold = |word: u32, bits: u32| word ^ word >> bits;
    let (words, rest) = bytes.as_chunks();
    let mut hash = seed ^ bytes.len() as u32;
    for word in words {
        hash = spread(hash) ^ spread(fold(spread(u32::from_le_bytes(*word)), 24));
    }
    if !rest.is_empty() {
        hash = spread(hash ^ rest.iter().rfold(0, |word, byte| word << 8 | u32::from(*byte)));
    }
    fold(spread(fold(hash, 13)), 15)
}

#[cfg(test)]
mod tests {
    use super::Hasher64;

    #[test]
    fn the_seeds_decide() {
        let one = Hasher64::new([1, 2, 3, 4]);
        assert_eq!(one.hash(b"key"), Hasher64::new([1, 2, 3, 4]).hash(b"key"));
        assert_eq!(one.hash(b"key"), one.clone().hash(b"key"));
        assert_ne!(one.hash(b"key"), Hasher64::new([1, 2, 3, 5]).hash(b"key"));
        assert_ne!(one.hash(b"key"), one.hash(b"kez"));
        assert_ne!(one.hash(b""), one.hash(b"\0"));
    }

    #[test]
    fn top_and_low_bits_spread() {
        let hasher = Hasher64::new([1, 2, 3, 4]);
        let mut top = [0_u32; 256];
        let mut low = [0_u32; 256];
        for n in 0..256_000_u32 {
            let hash = hasher.hash(format!("key:{n}").as_bytes());
            top[(hash >> 56) as usize] += 1;
            low[(hash & 255) as usize] += 1;
        }
        // 1000 expected in each; six standard deviations are 190.
        assert!(top.iter().chain(&low).all(|count| (810..1190).contains(count)));
    }
}
