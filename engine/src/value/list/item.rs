//! The form in which a list keeps an item in memory. An integer from 100 on takes less room than
//! its text.
//!
//! | first byte | item |
//! | --- | --- |
//! | `0xf8` to `0xfb` | a big-endian integer, which begins with the low two bits of that byte |
//! | `0xfc` | the following bytes |
//! | any other | all bytes |

use std::borrow::Cow;
use std::ops::Deref;

use smallvec::SmallVec;

use super::super::intset::parse_integer;
use super::super::set::Member;

const INTEGER: u8 = 0xf8;
const ESCAPE: u8 = 0xfc;

/// An item as it is stored. Equal items have equal forms.
pub(super) enum Stored<'a> {
    Same(&'a [u8]),
    Changed(SmallVec<u8, 16>),
}

impl<'a> Stored<'a> {
    #[inline(always)]
    pub(super) fn of(item: &'a [u8]) -> Stored<'a> {
        match item {
            [b'1'..=b'9' | INTEGER..=ESCAPE, ..] => Stored::encode(item),
            _ => Stored::Same(item),
        }
    }

    fn encode(item: &'a [u8]) -> Stored<'a> {
        match item {
            [b'1'..=b'9', _, _, ..] if let Some(number) = parse_integer(item) => {
                let len = (number.ilog2() as usize + 1 + 6).div_ceil(8);
                let mut bytes = SmallVec::from(&i128::from(number).to_be_bytes()[16 - len..]);
                bytes[0] |= INTEGER;
                Stored::Changed(bytes)
            }
            [INTEGER..=ESCAPE, ..] => Stored::Changed([&[ESCAPE], item].concat().into()),
            _ => Stored::Same(item),
        }
    }
}

impl Deref for Stored<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Stored::Same(bytes) => bytes,
            Stored::Changed(bytes) => bytes,
        }
    }
}

/// An item as clients see it.
pub enum Item<'a> {
    Borrowed(Member<'a>),
    /// From a compressed node.
    Owned(Vec<u8>),
}

impl<'a> Item<'a> {
    #[inline(always)]
    pub(super) fn from_stored(stored: Cow<'a, [u8]>) -> Item<'a> {
        match stored {
            Cow::Borrowed(stored) => Item::Borrowed(decode(stored)),
            Cow::Owned(stored) => Item::Owned(decode_owned(stored)),
        }
    }

    pub fn into_owned(self) -> Vec<u8> {
        match self {
            Item::Borrowed(bytes) => bytes.to_vec(),
            Item::Owned(bytes) => bytes,
        }
    }
}

#[cold]
fn decode_owned(stored: Vec<u8>) -> Vec<u8> {
    decode(&stored).to_vec()
}

#[inline(always)]
pub(super) fn decode(stored: &[u8]) -> Member<'_> {
    match stored {
        [first @ INTEGER..ESCAPE, rest @ ..] => {
            let high = i64::from(first - INTEGER);
            Member::integer(rest.iter().fold(high, |number, byte| number << 8 | i64::from(*byte)))
        }
        [ESCAPE, bytes @ ..] | bytes => Member::Bytes(bytes),
    }
}

impl Deref for Item<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Item::Borrowed(bytes) => bytes,
            Item::Owned(bytes) => bytes,
        }
    }
}

impl PartialEq<&[u8]> for Item<'_> {
    fn eq(&self, other: &&[u8]) -> bool {
        **self == **other
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stored_len(item: &[u8]) -> usize {
        let stored = Stored::of(item);
        assert_eq!(*decode(&stored), *item);
        stored.len()
    }

    #[test]
    fn integers_take_no_more_room_than_their_text() {
        for number in (0..63).flat_map(|bits| [(1_u64 << bits) - 1, 1 << bits, (2 << bits) - 1]) {
            let text = number.to_string();
            assert!(stored_len(text.as_bytes()) <= text.len(), "{text}");
        }
        let lens = ["1023", "1024", "262143", "1700000000000"].map(|it| stored_len(it.as_bytes()));
        assert_eq!(lens, [2, 3, 3, 6]);
    }

    #[test]
    fn other_items_keep_their_bytes() {
        for text in ["", "007", "+100", "-100", "100 ", "1e30", "9223372036854775808"] {
            assert_eq!(stored_len(text.as_bytes()), text.len());
        }
        for first in 0..=u8::MAX {
            for item in [&[first][..], &[first, first], &[first, 0, 0xff]] {
                assert!(stored_len(item) <= item.len() + 1);
            }
        }
    }
}
