//! The containers that RDB keeps inside strings: listpack, ziplist, zipmap and intset.

use smallvec::SmallVec;

use super::input::Input;
use super::{Format, RdbError, Result, require};
use crate::number::parse_i64;
use crate::types::value::{StringBytes, StringRef};
use crate::value::stream::Word;

const END: u8 = 0xff;
/// Marks a four-byte length in ziplists and zipmaps.
const LONG: u8 = 0xfe;

/// A listpack's integers of whole bytes: their first bytes and their lengths.
const INTEGERS: [(u8, u64); 4] = [(0xf1, 2), (0xf2, 3), (0xf3, 4), (0xf4, 8)];
const LISTPACK_HEADER_BYTES: usize = 6;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Container {
    Listpack,
    Ziplist,
    Zipmap,
    Intset,
}

const PART: &str = "packed collection";

/// A reader of a container's elements.
pub(super) struct Packed<'a> {
    container: Container,
    input: Input<'a>,
    /// The number of elements, where the header has room for it.
    announced: Option<u64>,
    taken: u64,
    /// The width of an intset's integers.
    width: u64,
}

impl<'a> Packed<'a> {
    pub(super) fn open(container: Container, bytes: &'a [u8]) -> Result<Packed<'a>> {
        let body =
            if container == Container::Intset { Some(bytes) } else { bytes.strip_suffix(&[END]) };
        let (mut input, mut width) = (Input::inside(body.unwrap_or_default(), PART), 0);
        let announced = match container {
            Container::Intset => {
                width = input.unsigned(4)?;
                require(matches!(width, 2 | 4 | 8), PART)?;
                Some(input.unsigned(4)?)
            }
            Container::Zipmap => {
                Some(input.byte()?).filter(|pairs| *pairs < LONG).map(|pairs| 2 * u64::from(pairs))
            }
            Container::Listpack | Container::Ziplist => {
                require(input.unsigned(4)? == bytes.len() as u64, PART)?;
                if container == Container::Ziplist {
                    require(input.unsigned(4)? < bytes.len() as u64, PART)?;
                }
                Some(input.unsigned(2)?).filter(|count| *count < u64::from(u16::MAX))
            }
        };
        Ok(Packed { container, input, announced, taken: 0, width })
    }

    /// Whether an element follows. At the end it checks their number.
    pub(super) fn has_more(&self) -> Result<bool> {
        let more = !self.input.rest().is_empty();
        require(more || self.announced.is_none_or(|count| count == self.taken), PART).map(|()| more)
    }

    pub(super) fn text(&mut self) -> Result<StringBytes<'a>> {
        self.element().map(StringRef::bytes)
    }

    pub(super) fn word(&mut self) -> Result<Word<'a>> {
        Ok(match self.element()? {
            StringRef::Integer(integer) => Word::Integer(integer),
            StringRef::Bytes(bytes) => Word::new(bytes),
        })
    }

    pub(super) fn integer(&mut self) -> Result<i64> {
        match self.element()? {
            StringRef::Integer(integer) => Ok(integer),
            StringRef::Bytes(bytes) => parse_i64(bytes).ok_or(RdbError::Malformed("integer")),
        }
    }

    fn element(&mut self) -> Result<StringRef<'a>> {
        self.taken += 1;
        let input = &mut self.input;
        match self.container {
            Container::Listpack => listpack_element(input),
            Container::Ziplist => ziplist_element(input),
            Container::Intset => input.signed(self.width).map(StringRef::Integer),
            Container::Zipmap => {
                let len = zip_length(input)?;
                let unused = if self.taken.is_multiple_of(2) { input.unsigned(1)? } else { 0 };
                Ok(StringRef::Bytes(&input.take(len + unused)?[..len as usize]))
            }
        }
    }
}

fn zip_length(input: &mut Input<'_>) -> Result<u64> {
    require(!input.skip(END), PART)?;
    if input.skip(LONG) { input.unsigned(4) } else { input.unsigned(1) }
}

fn ziplist_element<'a>(input: &mut Input<'a>) -> Result<StringRef<'a>> {
    // The length of the previous element serves only to walk backwards.
    zip_length(input)?;
    if let Some(..=0x80) = input.rest().first() {
        let len = input.length()?;
        return input.take(len).map(StringRef::Bytes);
    }
    Ok(StringRef::Integer(match input.byte()? {
        0xfe => input.signed(1)?,
        0xc0 => input.signed(2)?,
        0xf0 => input.signed(3)?,
        0xd0 => input.signed(4)?,
        0xe0 => input.signed(8)?,
        small @ 0xf1..=0xfd => i64::from(small - 0xf1),
        _ => return Err(RdbError::Malformed(PART)),
    }))
}

fn listpack_element<'a>(input: &mut Input<'a>) -> Result<StringRef<'a>> {
    let (start, head) = (input.offset(), input.byte()?);
    let element = match head {
        ..0x80 => StringRef::Integer(i64::from(head)),
        0x80..0xc0 => StringRef::Bytes(input.take(u64::from(head & 0x3f))?),
        0xc0..0xe0 => {
            StringRef::Integer(i64::from(i16::from_be_bytes([head, input.byte()?]) << 3 >> 3))
        }
        0xe0..=0xf0 => {
            let len =
                u64::from(head & 0xf) << 8 | input.unsigned(if head == 0xf0 { 4 } else { 1 })?;
            StringRef::Bytes(input.take(len)?)
        }
        _ => {
            let found = INTEGERS.iter().find(|(first, _)| *first == head);
            StringRef::Integer(input.signed(found.ok_or(RdbError::Malformed(PART))?.1)?)
        }
    };
    let (len, mut repeated) = (input.offset() - start, 0);
    while repeated < len {
        repeated = repeated << 7 | usize::from(input.byte()? & 0x7f);
    }
    require(repeated == len, PART).map(|()| element)
}

/// A listpack with these elements.
pub(super) fn listpack(format: Format, words: &[Word<'_>]) -> Vec<u8> {
    let mut out = vec![0; LISTPACK_HEADER_BYTES];
    for word in words {
        let start = out.len();
        match *word {
            Word::Integer(small @ 0..0x80) => out.push(small as u8),
            Word::Integer(medium @ -0x1000..0x1000) => {
                out.extend((0xc000 | medium as u16 & 0x1fff).to_be_bytes())
            }
            Word::Integer(integer) => {
                let fitting = INTEGERS.into_iter().find(|(_, len)| fits(integer, *len));
                let (first, len) = fitting.expect("eight bytes hold any integer");
                out.push(first);
                out.extend(&integer.to_le_bytes()[..len as usize]);
            }
            Word::Bytes(bytes) => {
                match bytes.len() {
                    len @ ..0x40 => out.push(0x80 | len as u8),
                    len @ 0x40..0x1000 => out.extend((0xe000 | len as u16).to_be_bytes()),
                    len => out.extend([0xf0].into_iter().chain((len as u32).to_le_bytes())),
                }
                out.extend(bytes);
            }
        }
        out.extend(back_length(format, out.len() - start));
    }
    out.push(END);
    let (len, count) = (out.len() as u32, u16::try_from(words.len()).unwrap_or(u16::MAX));
    out[..4].copy_from_slice(&len.to_le_bytes());
    out[4..LISTPACK_HEADER_BYTES].copy_from_slice(&count.to_le_bytes());
    out
}

/// Whether a signed integer of `len` bytes holds the value.
pub(super) fn fits(integer: i64, len: u64) -> bool {
    matches!(integer >> (8 * len - 1), 0 | -1)
}

/// Whether servers disagree on the back-length of such a string. Its header has five bytes.
pub(crate) fn is_disputed_length(len: usize) -> bool {
    [14, 21, 28].into_iter().any(|bits| 5 + len == (1 << bits) - 1)
}

/// A listpack element's back-length, in 7-bit groups. At 2^14-1, 2^21-1 and 2^28-1, servers before
/// Redis 8.8 and Valkey 9.1 add a needless group. Each server aborts when it reads the other form.
fn back_length(format: Format, len: usize) -> SmallVec<u8, 8> {
    let excess = usize::from(!format.is_since_8_8());
    let last = if len < 0x80 { 0 } else { (len + excess).ilog2() / 7 };
    let group = |at| (len >> (7 * at)) as u8 | if at < last { 0x80 } else { 0 };
    (0..=last).rev().map(group).collect()
}
