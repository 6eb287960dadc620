//! Tracks the entries in each segment. A segment is obsolete once checkpoints cover all of them.

use super::segment::field;
use crate::ids::{Index, ShardId};

/// A segment and the last index of each shard in it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SegmentUse {
    pub number: u64,
    pub size_bytes: u64,
    pub lasts: Vec<(ShardId, Index)>,
}

impl SegmentUse {
    pub fn new(number: u64, size_bytes: u64) -> SegmentUse {
        SegmentUse { number, size_bytes, lasts: Vec::new() }
    }

    /// Whether `covered` gives, for every shard in it, an index at or past its last.
    pub fn is_covered(&self, covered: &dyn Fn(ShardId) -> Index) -> bool {
        self.lasts.iter().all(|(shard, last)| covered(*shard) >= *last)
    }
}

/// Raises a shard's maximum to `index`, or adds the shard.
pub fn note(max_indexes: &mut Vec<(ShardId, Index)>, shard: ShardId, index: Index) {
    match max_indexes.iter_mut().find(|(id, _)| *id == shard) {
        Some((_, last)) => *last = index.max(*last),
        None => max_indexes.push((shard, index)),
    }
}

/// The payload of a release: the first segment that is still needed, and the last index of each
/// shard in earlier segments.
pub fn encode_release(first: u64, released: &[(ShardId, Index)]) -> Vec<u8> {
    let mut payload = first.to_le_bytes().to_vec();
    for (shard, last) in released {
        payload.extend_from_slice(&shard.0.to_le_bytes());
        payload.extend_from_slice(&last.0.to_le_bytes());
    }
    payload
}

/// Reads what [`encode_release`] wrote.
pub fn decode_release(payload: &[u8]) -> Option<(u64, Vec<(ShardId, Index)>)> {
    let (first, released) = payload.split_at_checked(8)?;
    let decode_pair = |bytes: &[u8; 10]| {
        let shard = ShardId(u16::from_le_bytes(field(bytes, 0)));
        (shard, Index(u64::from_le_bytes(field(bytes, 2))))
    };
    let (pairs, rest) = released.as_chunks();
    rest.is_empty()
        .then(|| (u64::from_le_bytes(field(first, 0)), pairs.iter().map(decode_pair).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The layout of `FORMAT.md`, byte by byte.
    #[test]
    fn releases_are_read_back() {
        let released = vec![(ShardId(1), Index(0x0203)), (ShardId(4), Index(5))];
        let payload = encode_release(7, &released);
        let expected = b"\x07\0\0\0\0\0\0\0\x01\0\x03\x02\0\0\0\0\0\0\x04\0\x05\0\0\0\0\0\0\0";
        assert_eq!(payload, expected);
        assert_eq!(decode_release(&payload), Some((7, released)));
        assert_eq!(decode_release(&payload[..20]), None);
        assert_eq!(decode_release(&payload[..8]), Some((7, Vec::new())));
    }
}
