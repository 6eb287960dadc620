//! The encoding of a small sorted set: a packed array in order, with one entry for each member.
//!
//! ```text
//! entry = length of the score (1 byte) · score · member
//! ```
//! A score of eight bytes is a double. A shorter one is a signed integer. Both are little endian.

use std::ops::Range;

use smallvec::SmallVec;

use super::super::packed::{Packed, PackedRef, are_equal};

const DOUBLE_BYTES: usize = size_of::<f64>();

/// The position and score of a member.
pub(super) fn find(packed: PackedRef<'_>, member: &[u8]) -> Option<(usize, f64)> {
    let position = packed.position(|entry| are_equal(member_of(entry), member))?;
    Some((position, score_of(packed.at(position))))
}

/// Adds a member or moves it to its new place; returns the old score.
pub(super) fn set(packed: &mut Packed, member: &[u8], score: f64) -> Option<f64> {
    let old = find(packed.view(), member);
    if let Some((position, old)) = old {
        if old == score {
            return Some(old);
        }
        packed.delete_at(position, 1);
    }
    let sorts_after = |entry: &[u8]| {
        let other = score_of(entry);
        other > score || other == score && member_of(entry) > member
    };
    let target = packed.view().position(sorts_after).unwrap_or(usize::MAX);
    packed.insert_at(target, &encode(member, score));
    old.map(|(_, old)| old)
}

/// Members and scores of a range of ranks.
pub(super) fn range(
    packed: PackedRef<'_>,
    ranks: Range<usize>,
) -> impl DoubleEndedIterator<Item = (&[u8], f64)> {
    packed.iter_range(ranks).map(|entry| (member_of(entry), score_of(entry)))
}

/// As in Redis, -0 becomes the integer 0.
fn encode(member: &[u8], score: f64) -> SmallVec<u8, 80> {
    let integer = score as i64;
    // The significant bits, and one for the sign.
    let integer_bytes = (65 - (integer ^ (integer >> 63)).leading_zeros() as usize).div_ceil(8);
    let (bytes, len) = match integer as f64 == score && integer_bytes < DOUBLE_BYTES {
        true => (integer.to_le_bytes(), integer_bytes),
        false => (score.to_le_bytes(), DOUBLE_BYTES),
    };
    let mut entry = SmallVec::new();
    entry.push(len as u8);
    entry.extend_from_slice_copy(&bytes[..len]);
    entry.extend_from_slice_copy(member);
    entry
}

#[inline]
fn member_of(entry: &[u8]) -> &[u8] {
    &entry[1 + usize::from(entry[0])..]
}

#[inline]
fn score_of(entry: &[u8]) -> f64 {
    let len = usize::from(entry[0]);
    // Reading eight bytes at once is faster, and the shift drops those of the member.
    let word = match entry[1..].first_chunk() {
        Some(bytes) => u64::from_le_bytes(*bytes),
        None => entry[1..].iter().rfold(0, |word, byte| word << 8 | u64::from(*byte)),
    };
    if len == DOUBLE_BYTES {
        return f64::from_bits(word);
    }
    let unused_bits = 8 * (DOUBLE_BYTES - len);
    ((word << unused_bits) as i64 >> unused_bits) as f64
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_score_comes_back_and_an_integer_takes_the_bytes_that_it_needs() {
        let edges = (0..64).flat_map(|bit| [-1.0, 0.0, 1.0].map(|step| 2_f64.powi(bit) + step));
        let others = [0.5, 1e300, f64::MIN_POSITIVE, f64::INFINITY];
        for score in edges.chain(others).flat_map(|score| [score, -score]) {
            for member in [&b""[..], b"\xff\xff", b"a longer member"] {
                let entry = encode(member, score);
                assert_eq!((member_of(&entry), score_of(&entry)), (member, score));
            }
        }
        let scores = [-0.0, 127.0, -128.0, 128.0, 999_999.0, 1.8e12, 0.5];
        assert_eq!(scores.map(|score| encode(b"", score)[0]), [1, 1, 1, 2, 3, 6, 8]);
    }
}
