//! The packed forms of a hash: fields and values one after the other in one allocation.
//!
//! ```text
//! [u16 pairs] item ...        item = length (1 byte, or 255 and 4 bytes) · data
//! ```
//! It is read from the front only, so an item needs no second length. An empty one has no bytes.

use std::ops::Range;

use crate::value::packed::are_equal;
use crate::value::thin::ThinBytes;

const COUNT_BYTES: usize = 2;
/// Marks a four-byte item length.
const LONG: u8 = 255;

/// Reads a packed hash.
#[derive(Clone, Copy)]
pub(super) struct Pairs<'a>(pub &'a [u8]);

impl<'a> Pairs<'a> {
    pub(super) fn len(self) -> usize {
        match self.0.first_chunk().map_or(0, |count| u16::from_le_bytes(*count)) {
            // The stored count saturates.
            u16::MAX => self.iter().count(),
            count => count.into(),
        }
    }

    pub(super) fn iter(self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let mut at = COUNT_BYTES;
        std::iter::from_fn(move || {
            let field = (at < self.0.len()).then(|| self.data(at))?;
            let value = self.data(field.end);
            at = value.end;
            Some((&self.0[field], &self.0[value]))
        })
    }

    pub(super) fn get(self, field: &[u8]) -> Option<&'a [u8]> {
        self.find(field).map(|(_, value_at)| &self.0[self.data(value_at)])
    }

    /// The offsets of the field and of its value.
    #[inline]
    fn find(self, wanted: &[u8]) -> Option<(usize, usize)> {
        let mut at = COUNT_BYTES;
        while at < self.0.len() {
            let field = self.data(at);
            if are_equal(&self.0[field.clone()], wanted) {
                return Some((at, field.end));
            }
            at = self.data(field.end).end;
        }
        None
    }

    /// The data of the item at a position.
    #[inline]
    fn data(self, at: usize) -> Range<usize> {
        match self.0[at..] {
            [LONG, a, b, c, d, ..] => at + 5..at + 5 + u32::from_le_bytes([a, b, c, d]) as usize,
            _ => at + 1..at + 1 + usize::from(self.0[at]),
        }
    }
}

/// True if the field was not there.
pub(super) fn set(bytes: &mut ThinBytes, field: &[u8], value: &[u8]) -> bool {
    let (mut field_head, mut value_head) = ([0; 5], [0; 5]);
    let (pairs, value_head) = (Pairs(bytes), encode_length(value, &mut value_head));
    let Some((_, at)) = pairs.find(field) else {
        let (count, end) = (pairs.len() + 1, bytes.len());
        let count_placeholder = &[0; COUNT_BYTES][end.min(COUNT_BYTES)..];
        bytes.splice(
            end..end,
            &[count_placeholder, encode_length(field, &mut field_head), field, value_head, value],
        );
        set_count(bytes, count);
        return true;
    };
    let old = pairs.data(at);
    if old.len() == value.len() {
        bytes[old].copy_from_slice(value);
    } else {
        bytes.splice(at..old.end, &[value_head, value]);
        bytes.shrink_if_sparse();
    }
    false
}

/// True if the field was there.
pub(super) fn delete(bytes: &mut ThinBytes, field: &[u8]) -> bool {
    let pairs = Pairs(bytes);
    let Some((at, value_at)) = pairs.find(field) else { return false };
    match (pairs.len() - 1, pairs.data(value_at).end) {
        (0, _) => *bytes = ThinBytes::new(),
        (count, end) => {
            bytes.remove(at..end);
            set_count(bytes, count);
            bytes.shrink_if_sparse();
        }
    }
    true
}

fn set_count(bytes: &mut ThinBytes, count: usize) {
    bytes[..COUNT_BYTES].copy_from_slice(&u16::try_from(count).unwrap_or(u16::MAX).to_le_bytes());
}

/// Encodes an item's length prefix.
pub(super) fn encode_length<'h>(data: &[u8], head: &'h mut [u8; 5]) -> &'h [u8] {
    if data.len() < usize::from(LONG) {
        head[0] = data.len() as u8;
        return &head[..1];
    }
    let [a, b, c, d] = u32::try_from(data.len()).expect("an item stays below 4 GiB").to_le_bytes();
    *head = [LONG, a, b, c, d];
    head
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn five_short_pairs_take_80_bytes() {
        let mut bytes = ThinBytes::new();
        for field in ["name", "mail", "city", "plan", "seen"] {
            assert!(set(&mut bytes, field.as_bytes(), b"8 bytes!"));
        }
        assert_eq!((Pairs(&bytes).len(), bytes.memory_bytes()), (5, 80));
    }

    #[test]
    fn handles_long_items_and_saturated_count() {
        let pairs = (0..70_000_u32).flat_map(|n| [&[4][..], &n.to_le_bytes(), &[0]].concat());
        let mut bytes =
            ThinBytes::from(&[255, 255].into_iter().chain(pairs).collect::<Vec<_>>()[..]);
        for len in [254, 255, 70_000] {
            let item = vec![LONG; len];
            assert!(set(&mut bytes, &item, b"") && !set(&mut bytes, &item, &item));
            assert_eq!((Pairs(&bytes).get(&item), Pairs(&bytes).len()), (Some(&item[..]), 70_001));
            assert!(delete(&mut bytes, &item) && !delete(&mut bytes, &item));
        }
        assert_eq!(Pairs(&bytes).len(), 70_000);
    }
}
