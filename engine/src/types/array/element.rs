//! The value at one index of an array. Clients see text, and numbers are kept in binary.

use crate::number::{parse_f64, parse_i64, with_double_text};

/// Redis keeps a double only if it can use these bits as a tag.
const DOUBLE_TAG_BITS: u64 = 3;

/// No double prints as a longer text.
const DOUBLE_TEXT_BYTES_MAX: usize = 32;

/// Invariant: each text has one form, so elements are equal exactly if their texts are.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Element<'a> {
    Integer(i64),
    /// The bits of a number that Redis also keeps as a double. That decides how AROP rounds it.
    Double(u64),
    Text(&'a [u8]),
}

impl<'a> Element<'a> {
    #[inline]
    pub(crate) fn new(text: &'a [u8]) -> Element<'a> {
        if !matches!(text.first(), Some(b'-' | b'0'..=b'9')) {
            return Element::Text(text);
        }
        let number = parse_i64(text).map(Element::Integer).or_else(|| double_of(text));
        number.unwrap_or(Element::Text(text))
    }

    /// A double from a dump, which need not be the form of its own text.
    pub(super) fn of_dumped_double(bits: u64) -> Element<'static> {
        Element::Double(bits & !DOUBLE_TAG_BITS)
    }

    #[inline]
    pub(crate) fn with_text<T>(self, take: impl FnOnce(&[u8]) -> T) -> T {
        match self {
            Element::Integer(integer) => take(itoa::Buffer::new().format(integer).as_bytes()),
            Element::Double(bits) => with_double_text(f64::from_bits(bits), |text| {
                match text.bytes().all(|byte| matches!(byte, b'-' | b'0'..=b'9')) {
                    true => take(&[text.as_bytes(), b".0"].concat()),
                    false => take(text.as_bytes()),
                }
            }),
            Element::Text(text) => take(text),
        }
    }

    /// The length of a text, as a measure of work. A number counts as 0.
    pub(crate) fn text_len(self) -> usize {
        if let Element::Text(text) = self { text.len() } else { 0 }
    }
}

fn double_of(text: &[u8]) -> Option<Element<'static>> {
    let is_decimal = text.len() <= DOUBLE_TEXT_BYTES_MAX
        && text.iter().all(|byte| matches!(byte, b'-' | b'.' | b'0'..=b'9'));
    let bits = is_decimal.then(|| parse_f64(text))??.to_bits();
    let element = Element::Double(bits);
    (bits & DOUBLE_TAG_BITS == 0 && element.with_text(|it| it == text)).then_some(element)
}
