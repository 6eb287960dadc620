//! Splits a client's bytes into commands. Resumable: a command may arrive a byte at a time, and no
//! byte is looked at twice except the current line's.

use engine::args::ArgRange;
use engine::table::alloc_size;
use memchr::memchr;

use super::inline;
use super::skipper::Skipper;
use crate::limits::{
    IDLE_BUFFER_BYTES_MAX, IDLE_RANGES_MAX, INLINE_BYTES_MAX, UNAUTHENTICATED_BULK_BYTES_MAX,
    UNAUTHENTICATED_WORDS_MAX, WORDS_MAX,
};

/// Sent to the client after `ERR Protocol error: `, before disconnecting it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProtocolError(pub String);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Parsed {
    /// A full command: its args are in `Parser::ranges`, relative to the buffer given, or for an
    /// inline one to `Parser::inline_words`.
    Command { consumed: usize, inline: bool },
    /// An empty line or array: nothing to run.
    Empty { consumed: usize },
    /// More bytes are needed.
    Incomplete,
}

/// The bounds that depend on the client and on settings.
#[derive(Clone, Copy, Debug)]
pub struct ParseLimits {
    pub authenticated: bool,
    pub bulk_bytes_max: i64,
}

/// Parse state of the current command. After `Incomplete`, pass the same bytes plus new ones.
#[derive(Debug, Default)]
pub struct Parser {
    pub ranges: Vec<ArgRange>,
    pub inline_words: Vec<u8>,
    /// Arguments remaining; `None` before the array header.
    args_left: Option<i64>,
    /// The current argument's length, once its header is parsed.
    bulk_len: Option<usize>,
    position: usize,
}

impl Parser {
    /// Bytes that the current command needs at least, counted from its start; for reservations.
    pub fn bytes_wanted(&self) -> usize {
        self.position + self.bulk_len.map_or(0, |len| len + 2)
    }

    /// Gives up an incomplete command. The result skips that command from its first byte on.
    pub fn abandon(&mut self) -> Skipper {
        let args_left = self.args_left.unwrap_or(0) as usize - usize::from(self.bulk_len.is_some());
        let skipper = Skipper { bytes_left: self.bytes_wanted(), args_left };
        self.reset();
        skipper
    }

    /// Memory used by argument ranges and inline arguments.
    pub fn memory_bytes(&self) -> usize {
        alloc_size(self.ranges.capacity() * size_of::<ArgRange>())
            + alloc_size(self.inline_words.capacity())
    }

    /// Prepares for the next command. Frees large buffers, so idle clients hold little memory.
    pub fn reset(&mut self) {
        self.ranges.clear();
        if self.ranges.capacity() > IDLE_RANGES_MAX {
            self.ranges = Vec::new();
        }
        if self.inline_words.capacity() > IDLE_BUFFER_BYTES_MAX {
            self.inline_words = Vec::new();
        }
        self.args_left = None;
        self.bulk_len = None;
        self.position = 0;
    }

    /// Fast path for a complete command with short lengths. Appends its arguments to `ranges`, and
    /// returns its length. On `None`, continue with [`Parser::parse`].
    #[inline(always)]
    pub fn parse_usual(
        &mut self,
        buffer: &[u8],
        limits: ParseLimits,
        ranges: &mut Vec<ArgRange>,
    ) -> Option<usize> {
        if self.args_left.is_some() || !limits.authenticated {
            return None;
        }
        let (first, (mut remaining, mut rest)) = (ranges.len(), short_length(buffer, b'*')?);
        while let Some((len, arg)) = short_length(rest, b'$')
            && len as i64 <= limits.bulk_bytes_max
            && let Some(after) = arg.get(len + 2..)
        {
            ranges.push(ArgRange { start: (buffer.len() - arg.len()) as u32, len: len as u32 });
            remaining -= 1;
            rest = after;
            if remaining == 0 {
                return Some(buffer.len() - rest.len());
            }
        }
        self.ranges.extend(ranges.drain(first..));
        self.args_left = Some(remaining as i64);
        self.position = buffer.len() - rest.len();
        None
    }

    /// Reads the command at the start of `buffer`.
    pub fn parse(&mut self, buffer: &[u8], limits: ParseLimits) -> Result<Parsed, ProtocolError> {
        if self.args_left.is_none() {
            match buffer.first() {
                None => return Ok(Parsed::Incomplete),
                Some(b'*') => {}
                Some(_) => return self.parse_inline(buffer),
            }
            let Some(line) = self.line_end(buffer, "too big mbulk count string")? else {
                return Ok(Parsed::Incomplete);
            };
            let count = engine::number::parse_i64(&buffer[1..line])
                .filter(|count| *count <= WORDS_MAX)
                .ok_or_else(|| error("invalid multibulk length"))?;
            if count > UNAUTHENTICATED_WORDS_MAX && !limits.authenticated {
                return Err(error("unauthenticated multibulk length"));
            }
            self.position = line + 2;
            if count <= 0 {
                let consumed = self.position;
                self.reset();
                return Ok(Parsed::Empty { consumed });
            }
            self.args_left = Some(count);
        }
        while let Some(remaining) = self.args_left.filter(|remaining| *remaining > 0) {
            if !self.parse_argument(buffer, limits)? {
                return Ok(Parsed::Incomplete);
            }
            self.args_left = Some(remaining - 1);
        }
        Ok(Parsed::Command { consumed: self.position, inline: false })
    }

    /// Reads one argument; false if it has not fully arrived.
    fn parse_argument(
        &mut self,
        buffer: &[u8],
        limits: ParseLimits,
    ) -> Result<bool, ProtocolError> {
        let len = match self.bulk_len {
            Some(len) => len,
            None => {
                let head = self.position;
                let Some(line) = self.line_end(buffer, "too big bulk count string")? else {
                    return Ok(false);
                };
                if buffer[head] != b'$' {
                    let got = buffer[head] as char;
                    return Err(ProtocolError(format!("expected '$', got '{got}'")));
                }
                let len = engine::number::parse_i64(&buffer[head + 1..line])
                    .filter(|len| (0..=limits.bulk_bytes_max).contains(len))
                    .ok_or_else(|| error("invalid bulk length"))?;
                if len > UNAUTHENTICATED_BULK_BYTES_MAX && !limits.authenticated {
                    return Err(error("unauthenticated bulk length"));
                }
                self.position = line + 2;
                self.bulk_len = Some(len as usize);
                len as usize
            }
        };
        let end = self.position + len;
        if buffer.len() < end + 2 {
            return Ok(false);
        }
        self.ranges.push(ArgRange { start: self.position as u32, len: len as u32 });
        self.position = end + 2;
        self.bulk_len = None;
        Ok(true)
    }

    /// End of the line at the current position, without its CR LF.
    fn line_end(&self, buffer: &[u8], too_big: &str) -> Result<Option<usize>, ProtocolError> {
        let rest = &buffer[self.position.min(buffer.len())..];
        // The limit must not depend on how the bytes were split across reads.
        match memchr(b'\r', rest) {
            Some(at) if at > INLINE_BYTES_MAX => Err(error(too_big)),
            Some(at) if at + 1 < rest.len() => Ok(Some(self.position + at)),
            Some(_) => Ok(None),
            None if rest.len() > INLINE_BYTES_MAX => Err(error(too_big)),
            None => Ok(None),
        }
    }

    fn parse_inline(&mut self, buffer: &[u8]) -> Result<Parsed, ProtocolError> {
        let Some(newline) = memchr(b'\n', buffer) else {
            if buffer.len() > INLINE_BYTES_MAX {
                return Err(error("too big inline request"));
            }
            return Ok(Parsed::Incomplete);
        };
        if newline > INLINE_BYTES_MAX {
            return Err(error("too big inline request"));
        }
        let line = &buffer[..newline];
        let line = line.strip_suffix(b"\r").unwrap_or(line);
        // A binary PROXY header has the line QUIT, whose OK would acknowledge the next command.
        if line == b"\0" || line.starts_with(b"PROXY TCP") || line.starts_with(b"PROXY UNKNOWN") {
            return Err(error(crate::proxy::UNEXPECTED_HEADER));
        }
        let consumed = newline + 1;
        self.inline_words.clear();
        if !inline::split_words(line, &mut self.inline_words, &mut self.ranges) {
            return Err(error("unbalanced quotes in request"));
        }
        if self.ranges.is_empty() {
            return Ok(Parsed::Empty { consumed });
        }
        Ok(Parsed::Command { consumed, inline: true })
    }
}

fn error(text: &str) -> ProtocolError {
    ProtocolError(text.to_owned())
}

/// A line of this kind with a length from 1 to 999, and the bytes after it.
#[inline]
fn short_length(bytes: &[u8], kind: u8) -> Option<(usize, &[u8])> {
    let digit = |byte: &u8| usize::from(byte - b'0');
    match bytes.strip_prefix(&[kind])? {
        [a @ b'1'..=b'9', b'\r', _, rest @ ..] => Some((digit(a), rest)),
        [a @ b'1'..=b'9', b @ b'0'..=b'9', b'\r', _, rest @ ..] => {
            Some((digit(a) * 10 + digit(b), rest))
        }
        [a @ b'1'..=b'9', b @ b'0'..=b'9', c @ b'0'..=b'9', b'\r', _, rest @ ..] => {
            Some((digit(a) * 100 + digit(b) * 10 + digit(c), rest))
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests;
