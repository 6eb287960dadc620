//! Hints: hash bits cached in an entry's pointer tag. A growing segment places most entries from
//! their hints, since rehashing a key costs a cache miss and a page table walk.
//!
//! The table uses extendible hashing: the entries of a segment share the top `depth` bits of their
//! hashes, which are its prefix.
//!
//! ```text
//! hint = window:u2 bits:u14    the bits of the hash from bit 5 × window on, counted from the top
//! ```
//!
//! Invariant: a hint is 0 (unknown) or matches the entry's hash, whichever segment it is in.

const BITS: u32 = 14;
/// A new hint has ten or more bits after the prefix, up to a depth of 19: 250 million entries.
const WINDOW_STEP: u32 = 5;
const WINDOW_MAX: u32 = 3;

/// The hint for an entry of a segment with this depth.
#[inline]
pub(super) fn of(hash: u64, depth: u8) -> u16 {
    let window = (u32::from(depth) / WINDOW_STEP).min(WINDOW_MAX);
    (window << BITS) as u16 | (hash << (window * WINDOW_STEP) >> (64 - BITS)) as u16
}

/// The known top bits of the hash, with the rest zero. `None` unless the hint extends the prefix.
#[inline]
pub(super) fn top_bits(hint: u16, prefix: u64, depth: u8) -> Option<u64> {
    let start = start(hint);
    let continues = hint != 0 && (start..start + BITS).contains(&u32::from(depth));
    continues.then(|| prefix | u64::from(hint) << (64 - BITS) >> start)
}

/// A mask of the hash bits below the hint.
#[inline]
pub(super) fn unknown_bits(hint: u16) -> u64 {
    u64::MAX >> (start(hint) + BITS)
}

#[inline]
fn start(hint: u16) -> u32 {
    (u32::from(hint) >> BITS) * WINDOW_STEP
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    #[test]
    fn hint_stays_correct_at_any_depth() {
        let mut rng = Rng::new(1);
        for (made, read) in (0..=28).flat_map(|made| (0..=28).map(move |read| (made, read))) {
            for hash in (0..50).map(|_| rng.next_u64()) {
                let (hint, prefix) = (of(hash, made), hash & !(u64::MAX >> read));
                match top_bits(hint, prefix, read) {
                    Some(top) => {
                        assert_eq!(top, hash & !unknown_bits(hint));
                        assert!(unknown_bits(hint).leading_zeros() > read.into());
                    }
                    None => assert!(made != read || hint == 0),
                }
            }
        }
    }
}
