//! Packed sequences of words (field names or values), ids and deliveries. Nodes, effects and images
//! hold the same bytes (`effect/FORMAT.md`).

use std::marker::PhantomData;

use super::id::Id;
use crate::codec::put_varint;
use crate::number::parse_i64;

/// A value with a packed form.
pub trait Element<'a>: Sized {
    fn put(self, out: &mut Vec<u8>);

    /// Decodes one element from the front of `bytes`. `None` if truncated or invalid.
    fn take(bytes: &mut &'a [u8]) -> Option<Self>;
}

/// Elements that follow each other, as [`Element::put`] wrote them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Sequence<'a, T> {
    bytes: &'a [u8],
    element: PhantomData<T>,
}

pub type Words<'a> = Sequence<'a, Word<'a>>;
pub type Ids<'a> = Sequence<'a, Id>;

impl<'a, T: Element<'a>> Sequence<'a, T> {
    pub fn new(bytes: &'a [u8]) -> Self {
        Sequence { bytes, element: PhantomData }
    }

    pub fn bytes(self) -> &'a [u8] {
        self.bytes
    }

    pub fn iter(self) -> impl Iterator<Item = T> {
        let mut rest = self.bytes;
        std::iter::from_fn(move || T::take(&mut rest))
    }
}

/// Length-prefixed. Decoding validates every element.
impl<'a, T: Element<'a>> Element<'a> for Sequence<'a, T> {
    fn put(self, out: &mut Vec<u8>) {
        self.bytes.put(out);
    }

    fn take(bytes: &mut &'a [u8]) -> Option<Self> {
        let whole = <&[u8]>::take(bytes)?;
        let mut rest = whole;
        while !rest.is_empty() {
            T::take(&mut rest)?;
        }
        Some(Sequence::new(whole))
    }
}

/// The bytes for [`Sequence::new`].
pub fn pack<'a, T: Element<'a>>(elements: impl IntoIterator<Item = T>) -> Vec<u8> {
    let mut bytes = Vec::new();
    for element in elements {
        element.put(&mut bytes);
    }
    bytes
}

/// A field or a value of an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Word<'a> {
    Integer(i64),
    Bytes(&'a [u8]),
}

/// Tags below this one stand for integers of one to eight bytes.
const INTEGER_TAGS: u64 = 8;

impl<'a> Word<'a> {
    pub fn new(text: &'a [u8]) -> Word<'a> {
        parse_i64(text).map_or(Word::Bytes(text), Word::Integer)
    }

    pub fn to_vec(self) -> Vec<u8> {
        match self {
            Word::Integer(integer) => integer.to_string().into_bytes(),
            Word::Bytes(bytes) => bytes.to_vec(),
        }
    }
}

impl<'a> Element<'a> for Word<'a> {
    fn put(self, out: &mut Vec<u8>) {
        match self {
            Word::Integer(integer) => {
                let sign_bits = (integer ^ (integer >> 63)).leading_zeros() as usize;
                let len = (65 - sign_bits).div_ceil(8);
                out.push(len as u8 - 1);
                out.extend_from_slice(&integer.to_le_bytes()[..len]);
            }
            Word::Bytes(bytes) => {
                put_varint(out, bytes.len() as u64 + INTEGER_TAGS);
                out.extend_from_slice(bytes);
            }
        }
    }

    #[inline]
    fn take(bytes: &mut &'a [u8]) -> Option<Self> {
        let tag = u64::take(bytes)?;
        if tag >= INTEGER_TAGS {
            return take_bytes(bytes, tag - INTEGER_TAGS).map(Word::Bytes);
        }
        let (top, lower) = take_bytes(bytes, tag + 1)?.split_last()?;
        let shift_in = |integer: i64, byte: &u8| integer << 8 | i64::from(*byte);
        Some(Word::Integer(lower.iter().rfold(i64::from(*top as i8), shift_in)))
    }
}

/// An entry that a consumer has received and not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Delivery {
    pub id: Id,
    /// Time of the last delivery.
    pub at_ms: i64,
    pub count: u64,
}

impl Element<'_> for Delivery {
    fn put(self, out: &mut Vec<u8>) {
        self.id.put(out);
        self.at_ms.put(out);
        self.count.put(out);
    }

    fn take(bytes: &mut &[u8]) -> Option<Self> {
        Some(Delivery { id: Id::take(bytes)?, at_ms: i64::take(bytes)?, count: u64::take(bytes)? })
    }
}

impl Element<'_> for Id {
    fn put(self, out: &mut Vec<u8>) {
        self.ms.put(out);
        self.seq.put(out);
    }

    #[inline]
    fn take(bytes: &mut &[u8]) -> Option<Self> {
        Some(Id { ms: u64::take(bytes)?, seq: u64::take(bytes)? })
    }
}

impl Element<'_> for u64 {
    fn put(self, out: &mut Vec<u8>) {
        put_varint(out, self);
    }

    #[inline]
    fn take(bytes: &mut &[u8]) -> Option<Self> {
        let (mut value, mut shift) = (0, 0);
        loop {
            let byte = *bytes.split_off_first()?;
            if shift == 63 && byte > 1 {
                return None;
            }
            value |= u64::from(byte & 0x7f) << shift;
            if byte < 0x80 {
                return Some(value);
            }
            shift += 7;
        }
    }
}

/// Stored plus one, so that the -1 for "unknown" takes one byte.
impl Element<'_> for i64 {
    fn put(self, out: &mut Vec<u8>) {
        put_varint(out, self.wrapping_add(1) as u64);
    }

    fn take(bytes: &mut &[u8]) -> Option<Self> {
        u64::take(bytes).map(|value| (value as i64).wrapping_sub(1))
    }
}

impl<'a> Element<'a> for &'a [u8] {
    fn put(self, out: &mut Vec<u8>) {
        crate::codec::put_bytes(out, self);
    }

    #[inline]
    fn take(bytes: &mut &'a [u8]) -> Option<Self> {
        let len = u64::take(bytes)?;
        take_bytes(bytes, len)
    }
}

#[inline]
pub(super) fn take_bytes<'a>(bytes: &mut &'a [u8], len: u64) -> Option<&'a [u8]> {
    bytes.split_off(..usize::try_from(len).ok()?)
}
