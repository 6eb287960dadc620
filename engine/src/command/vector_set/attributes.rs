//! Finds a top-level field in the attributes of an element.
//!
//! Attributes need not be valid JSON. As in Redis, the text is read only as far as the field, and
//! skipped values are barely checked. A JSON library would select other elements than Redis does.

use std::borrow::Cow;

use super::filter::{NUMBER_BYTES_MAX, Value, parse_number};
use crate::limits::ATTRIBUTE_DEPTH_MAX;

/// The rest of a text.
pub(super) struct Json<'a>(pub &'a [u8]);

/// The spaces of C's `isspace`.
pub(super) fn is_space(byte: u8) -> bool {
    matches!(byte, b' ' | b'\t'..=b'\r')
}

impl<'a> Json<'a> {
    /// `None` if the field is missing or malformed, or holds an object.
    pub(super) fn field(mut self, name: &[u8]) -> Option<Value<'a>> {
        self.expect(b'{').filter(|()| !name.is_empty())?;
        loop {
            self.peek().filter(|byte| *byte == b'"')?;
            let key = self.quoted(b'"')?;
            self.expect(b':')?;
            if key == name {
                return self.value(0);
            }
            self.skip_value()?;
            self.expect(b',')?;
        }
    }

    /// Visits the items of the array that the text begins with.
    pub(super) fn items(&mut self, depth: usize, visit: &mut dyn FnMut(&Value<'a>)) -> Option<()> {
        self.expect(b'[').filter(|()| depth < ATTRIBUTE_DEPTH_MAX)?;
        let mut has_more = self.peek()? != b']';
        while has_more {
            visit(&self.value(depth + 1)?);
            has_more = self.expect(b',').is_some();
        }
        self.expect(b']')
    }

    /// The text between the quote that comes next and its partner, with its escapes.
    pub(super) fn quoted(&mut self, quote: u8) -> Option<&'a [u8]> {
        let (text, mut at) = (std::mem::take(&mut self.0), 1);
        while *text.get(at)? != quote {
            at += if text[at] == b'\\' { 2 } else { 1 };
        }
        self.0 = &text[at + 1..];
        Some(&text[1..at])
    }

    fn value(&mut self, depth: usize) -> Option<Value<'a>> {
        match self.peek()? {
            b'"' => self.quoted(b'"').map(|text| Value::Text(unescape(text))),
            b'[' => {
                let start = self.0;
                self.items(depth, &mut |_| {}).map(|()| Value::Array(start))
            }
            b'0'..=b'9' | b'-' | b'+' => {
                parse_number(self.number(NUMBER_BYTES_MAX)).map(Value::Number)
            }
            _ => self.word().filter(|_| {
                self.0.first().is_none_or(|next| is_space(*next) || b",]}".contains(next))
            }),
        }
    }

    fn skip_value(&mut self) -> Option<()> {
        let brackets = match self.peek()? {
            b'"' => return self.quoted(b'"').map(drop),
            b't' | b'f' | b'n' => return self.word().map(drop),
            b'[' => *b"[]",
            b'{' => *b"{}",
            _ => return (!self.number(usize::MAX).is_empty()).then_some(()),
        };
        let mut depth = 0_usize;
        loop {
            match self.peek()? {
                b'"' => _ = self.quoted(b'"')?,
                byte => {
                    self.0 = &self.0[1..];
                    depth =
                        depth + usize::from(byte == brackets[0]) - usize::from(byte == brackets[1]);
                }
            }
            if depth == 0 {
                return Some(());
            }
        }
    }

    fn word(&mut self) -> Option<Value<'a>> {
        let words =
            [("true", Value::Number(1.0)), ("false", Value::Number(0.0)), ("null", Value::Null)];
        let (word, value) = words.into_iter().find(|it| self.0.starts_with(it.0.as_bytes()))?;
        self.0 = &self.0[word.len()..];
        Some(value)
    }

    fn number(&mut self, len_max: usize) -> &'a [u8] {
        let is_part = |byte: &&u8| matches!(byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E');
        let len = self.0.iter().take(len_max).take_while(is_part).count();
        self.0.split_off(..len).unwrap_or_default()
    }

    /// Skips spaces, and returns the next byte.
    fn peek(&mut self) -> Option<u8> {
        self.0 = &self.0[self.0.iter().position(|byte| !is_space(*byte))?..];
        Some(self.0[0])
    }

    fn expect(&mut self, byte: u8) -> Option<()> {
        (self.peek()? == byte).then(|| self.0 = &self.0[1..])
    }
}

/// Only `\n`, `\r` and `\t` have a meaning. Any other byte after a backslash stands for itself.
fn unescape(text: &[u8]) -> Cow<'_, [u8]> {
    if !text.contains(&b'\\') {
        return text.into();
    }
    let mut bytes = text.iter().copied();
    let next = || match bytes.next()? {
        b'\\' => bytes.next().map(|escaped| match escaped {
            b'n' => b'\n',
            b'r' => b'\r',
            b't' => b'\t',
            other => other,
        }),
        other => Some(other),
    };
    std::iter::from_fn(next).collect()
}
