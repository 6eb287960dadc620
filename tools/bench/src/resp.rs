//! Encodes RESP2 commands and parses replies.

use std::io::{BufRead, Read};

use anyhow::{Context, Result, bail, ensure};

/// A longer reply line indicates another protocol.
const LINE_BYTES_MAX: usize = 1 << 20;

const INVALID_RESP: &str = "the reply is not valid RESP";

pub(crate) fn write_head(out: &mut Vec<u8>, type_byte: u8, count: usize) {
    out.push(type_byte);
    out.extend_from_slice(itoa::Buffer::new().format(count).as_bytes());
    out.extend_from_slice(b"\r\n");
}

pub(crate) fn write_word(out: &mut Vec<u8>, word: &[u8]) {
    write_head(out, b'$', word.len());
    out.extend_from_slice(word);
    out.extend_from_slice(b"\r\n");
}

pub fn command(words: &[&str]) -> Vec<u8> {
    let mut out = Vec::new();
    write_head(&mut out, b'*', words.len());
    words.iter().for_each(|word| write_word(&mut out, word.as_bytes()));
    out
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Kind {
    #[default]
    Something,
    /// Nil, or an empty array.
    Nothing,
    Error,
}

/// Finds reply boundaries in arbitrarily chunked input, with minimal buffering.
#[derive(Default)]
pub struct Scanner {
    /// The text of the last error, or the last string if `keeps_strings`.
    pub text: Vec<u8>,
    pub keeps_strings: bool,
    /// An error within an array, as from EXEC, makes the whole reply an error.
    pub reports_nested_errors: bool,
    /// An incomplete line.
    line: Vec<u8>,
    /// Remaining bytes of the current string, including CRLF.
    bulk_bytes_left: usize,
    /// Elements of the current reply that have not begun.
    elements_left: u64,
    kind: Kind,
}

impl Scanner {
    /// Consumes input up to the end of a reply. `None`: more input is needed.
    pub fn next(&mut self, input: &mut &[u8]) -> Result<Option<Kind>, &'static str> {
        while !input.is_empty() {
            if self.bulk_bytes_left > 0 {
                let (taken, rest) = input.split_at(self.bulk_bytes_left.min(input.len()));
                if self.keeps_strings {
                    self.text.extend(taken.iter().take(self.bulk_bytes_left.saturating_sub(2)));
                }
                self.bulk_bytes_left -= taken.len();
                *input = rest;
            } else if let Some(end) = memchr::memchr(b'\n', input) {
                if self.line.is_empty() {
                    self.on_line(&input[..end])?;
                } else {
                    let line = [&std::mem::take(&mut self.line), &input[..end]].concat();
                    self.on_line(&line)?;
                }
                *input = &input[end + 1..];
            } else {
                self.line.extend_from_slice(std::mem::take(input));
                return if self.line.len() > LINE_BYTES_MAX { Err(INVALID_RESP) } else { Ok(None) };
            }
            if self.bulk_bytes_left == 0 && self.elements_left == 0 {
                return Ok(Some(std::mem::take(&mut self.kind)));
            }
        }
        Ok(None)
    }

    fn on_line(&mut self, line: &[u8]) -> Result<(), &'static str> {
        let [type_byte, text @ .., b'\r'] = line else { return Err(INVALID_RESP) };
        let is_first = self.elements_left == 0;
        self.elements_left = self.elements_left.saturating_sub(1);
        if is_first {
            self.text.clear();
        }
        match (type_byte, text) {
            (b'-', _) if is_first || self.reports_nested_errors && self.kind != Kind::Error => {
                self.kind = Kind::Error;
                self.text.extend_from_slice(text);
            }
            (b'+' | b':' | b'-', _) => {}
            (b'$' | b'*', b"-1") | (b'*', b"0") if is_first => self.kind = Kind::Nothing,
            (b'$' | b'*', b"-1") => {}
            (b'$', _) => self.bulk_bytes_left = count(text)? as usize + 2,
            (b'*', _) => self.elements_left = self.elements_left.saturating_add(count(text)?),
            _ => return Err(INVALID_RESP),
        }
        Ok(())
    }
}

fn count(digits: &[u8]) -> Result<u64, &'static str> {
    if !(1..=12).contains(&digits.len()) || !digits.iter().all(u8::is_ascii_digit) {
        return Err(INVALID_RESP);
    }
    Ok(digits.iter().fold(0, |count, digit| count * 10 + u64::from(digit - b'0')))
}

/// A whole reply, for the few commands that are not measured.
pub enum Value {
    /// Also a number. Nil is empty.
    Text(String),
    Error(String),
    Array(Vec<Value>),
}

impl Value {
    /// Reads arrays within arrays up to this depth.
    pub fn read(input: &mut impl BufRead, depth: u8) -> Result<Value> {
        let mut line = Vec::new();
        input.by_ref().take(LINE_BYTES_MAX as u64).read_until(b'\n', &mut line)?;
        ensure!(!line.is_empty(), "the server has closed the connection");
        let [type_byte, text @ .., b'\r', b'\n'] = &line[..] else { bail!(INVALID_RESP) };
        let lossy = |bytes: &[u8]| String::from_utf8_lossy(bytes).into_owned();
        let count = || count(text).ok().context(INVALID_RESP);
        Ok(match type_byte {
            b'+' | b':' => Value::Text(lossy(text)),
            b'-' => Value::Error(lossy(text)),
            b'$' | b'*' if text == b"-1" => Value::Text(String::new()),
            b'$' => {
                let mut bytes = Vec::new();
                input.by_ref().take(count()? + 2).read_to_end(&mut bytes)?;
                Value::Text(lossy(bytes.strip_suffix(b"\r\n").context(INVALID_RESP)?))
            }
            b'*' if depth > 0 => {
                let elements = (0..count()?).map(|_| Value::read(input, depth - 1));
                Value::Array(elements.collect::<Result<_>>()?)
            }
            _ => bail!(INVALID_RESP),
        })
    }

    pub fn text(&self) -> &str {
        if let Value::Text(text) = self { text } else { "" }
    }

    pub(crate) fn elements(&self) -> &[Value] {
        if let Value::Array(elements) = self { elements } else { &[] }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replies_are_found_in_pieces_of_any_size() {
        let bytes =
            b"+OK\r\n$4\r\na\r\nb\r\n$-1\r\n*3\r\n*0\r\n*1\r\n-E\r\n$0\r\n\r\n-NO x\r\n*0\r\n";
        let (some, none) = (Kind::Something, Kind::Nothing);
        let expected = [
            (some, ""),
            (some, "a\r\nb"),
            (none, ""),
            (some, ""),
            (Kind::Error, "NO x"),
            (none, ""),
        ];
        for size in 1..=bytes.len() {
            let (mut scanner, mut found) = (Scanner::default(), Vec::new());
            scanner.keeps_strings = true;
            for mut piece in bytes.chunks(size) {
                while let Some(kind) = scanner.next(&mut piece).unwrap() {
                    found.push((kind, scanner.text.clone()));
                }
            }
            assert_eq!(found, expected.map(|(kind, text)| (kind, text.into())), "{size}");
        }
        for mut foreign in [&b"HTTP/1.1 400\r\n"[..], b"$x\r\n", b"\n", b"*-2\r\n"] {
            assert!(Scanner::default().next(&mut foreign).is_err());
        }
    }
}
