//! Finds reply boundaries in the leader's RESP stream, incrementally and without decoding values.

use base::machine::messages::Position;
use memchr::memchr;

use super::words::{
    CHANGE_LETTER, LOGGED_LETTER, MOVED_LETTER, PROGRESS_LETTER, PUSH_LETTER, RESOLVED_LETTER,
};

/// The kind of a scanned part of the stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ScanResult {
    /// An incomplete reply.
    Part,
    /// The end of a reply. `array`: the reply is an array, not a null or an error.
    Reply { array: bool },
    /// An out-of-band message, or a part of one: no command's reply.
    Push,
    /// An internal message of the leader, with its type letter once complete.
    Inner(Option<u8>),
    /// A protocol error.
    Broken,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    /// At the first byte of a value.
    #[default]
    TypeByte,
    /// In the length that follows the type byte.
    Length {
        kind: u8,
        value: u64,
        is_null: bool,
    },
    /// In a line without a length.
    Line,
    /// In a bulk string, with `remaining` bytes to go, including the CRLF.
    BulkBody {
        remaining: u64,
    },
    /// After the NUL that starts an internal message.
    ControlType,
    /// In the position of an internal message, of which `filled` bytes have been read.
    ControlPosition {
        letter: u8,
        filled: usize,
    },
    ControlEnd {
        letter: u8,
    },
}

#[derive(Debug, Default)]
pub struct Scanner {
    state: State,
    /// Unfinished values of this reply; 0 between replies.
    remaining: u64,
    /// How this reply began.
    is_push: bool,
    is_array: bool,
    /// The next value is an out-of-band message, whatever it looks like.
    next_is_push: bool,
    /// The value being read is the reply itself, not a part of it.
    is_top_level: bool,
    position: [u8; Position::BYTES],
}

impl Scanner {
    /// The position in the last internal message that had one.
    pub(crate) fn position(&self) -> Position {
        Position::decode(self.position)
    }

    /// Whether the input so far ends at the boundary of a reply or message.
    pub(crate) fn is_between(&self) -> bool {
        self.state == State::TypeByte && self.remaining == 0
    }

    /// Scans non-empty input. Returns the length and kind of its first unit.
    pub fn scan(&mut self, bytes: &[u8]) -> (usize, ScanResult) {
        let mut offset = 0;
        while offset < bytes.len() {
            match self.state {
                State::TypeByte => {
                    if !self.begin_value(bytes[offset]) {
                        return (bytes.len(), ScanResult::Broken);
                    }
                    offset += 1;
                }
                State::Length { kind, value, is_null } => {
                    let byte = bytes[offset];
                    offset += 1;
                    match byte {
                        b'0'..=b'9' => {
                            let value =
                                value.saturating_mul(10).saturating_add(u64::from(byte - b'0'));
                            self.state = State::Length { kind, value, is_null };
                        }
                        b'-' => self.state = State::Length { kind, value, is_null: true },
                        b'\n' => self.end_length(kind, value, is_null),
                        _ => {}
                    }
                }
                State::Line => match memchr(b'\n', &bytes[offset..]) {
                    Some(end) => {
                        offset += end + 1;
                        self.end_value();
                    }
                    None => offset = bytes.len(),
                },
                State::BulkBody { remaining } => {
                    let consumed = remaining.min((bytes.len() - offset) as u64);
                    offset += consumed as usize;
                    self.state = State::BulkBody { remaining: remaining - consumed };
                    if remaining == consumed {
                        self.end_value();
                    }
                }
                State::ControlType => {
                    self.state = match bytes[offset] {
                        letter @ (CHANGE_LETTER | LOGGED_LETTER | PROGRESS_LETTER) => {
                            State::ControlPosition { letter, filled: 0 }
                        }
                        letter => State::ControlEnd { letter },
                    };
                    offset += 1;
                }
                State::ControlPosition { letter, filled } => {
                    let count = (Position::BYTES - filled).min(bytes.len() - offset);
                    self.position[filled..][..count].copy_from_slice(&bytes[offset..][..count]);
                    offset += count;
                    self.state = match filled + count {
                        Position::BYTES => State::ControlEnd { letter },
                        filled => State::ControlPosition { letter, filled },
                    };
                }
                State::ControlEnd { letter } => {
                    self.state = State::TypeByte;
                    self.next_is_push = matches!(
                        letter,
                        PUSH_LETTER | LOGGED_LETTER | RESOLVED_LETTER | MOVED_LETTER
                    );
                    return (offset + 1, ScanResult::Inner(Some(letter)));
                }
            }
            if self.is_between() {
                let result = match self.is_push {
                    true => ScanResult::Push,
                    false => ScanResult::Reply { array: self.is_array },
                };
                return (offset, result);
            }
        }
        let result = match self.state {
            State::ControlType | State::ControlPosition { .. } | State::ControlEnd { .. } => {
                ScanResult::Inner(None)
            }
            _ if self.is_push => ScanResult::Push,
            _ => ScanResult::Part,
        };
        (offset, result)
    }

    fn begin_value(&mut self, kind: u8) -> bool {
        self.is_top_level = self.remaining == 0;
        if self.is_top_level {
            if kind == 0 {
                self.state = State::ControlType;
                return true;
            }
            self.remaining = 1;
            self.is_push = std::mem::take(&mut self.next_is_push) || kind == b'>';
            self.is_array = kind == b'*';
        }
        self.state = match kind {
            b'+' | b'-' | b':' | b'_' | b'#' | b',' | b'(' => State::Line,
            b'$' | b'=' | b'!' | b'*' | b'~' | b'>' | b'%' | b'|' => {
                State::Length { kind, value: 0, is_null: false }
            }
            _ => return false,
        };
        true
    }

    fn end_length(&mut self, kind: u8, value: u64, is_null: bool) {
        if is_null {
            self.is_array &= !self.is_top_level;
            return self.end_value();
        }
        match kind {
            b'$' | b'=' | b'!' => {
                self.state = State::BulkBody { remaining: value.saturating_add(2) }
            }
            // An attribute is followed by the value that it describes.
            b'|' => self.begin_aggregate(value.saturating_mul(2).saturating_add(1)),
            b'%' => self.begin_aggregate(value.saturating_mul(2)),
            _ => self.begin_aggregate(value),
        }
    }

    /// Starts an aggregate of `values` elements.
    fn begin_aggregate(&mut self, values: u64) {
        self.remaining = self.remaining.saturating_add(values);
        self.end_value();
    }

    fn end_value(&mut self) {
        self.remaining -= 1;
        self.state = State::TypeByte;
    }
}

/// Whether these bytes are exactly one complete reply.
pub(crate) fn is_one_reply(bytes: &[u8]) -> bool {
    let scanned = (!bytes.is_empty()).then(|| Scanner::default().scan(bytes));
    matches!(scanned, Some((len, ScanResult::Reply { .. })) if len == bytes.len())
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Scans a stream in chunks of `piece` bytes.
    fn scan(stream: &[u8], piece: usize) -> Vec<(Vec<u8>, ScanResult)> {
        let mut scanner = Scanner::default();
        let mut all = Vec::new();
        let mut open = Vec::new();
        for bytes in stream.chunks(piece) {
            let mut rest = bytes;
            while !rest.is_empty() {
                let (used, result) = scanner.scan(rest);
                assert!(used > 0);
                open.extend_from_slice(&rest[..used]);
                rest = &rest[used..];
                let goes_on = match result {
                    ScanResult::Part | ScanResult::Inner(None) => true,
                    ScanResult::Push => scanner.remaining > 0,
                    _ => false,
                };
                if !goes_on {
                    all.push((std::mem::take(&mut open), result));
                }
            }
        }
        assert!(open.is_empty(), "{open:?}");
        all
    }

    #[test]
    fn finds_reply_boundaries_however_input_is_split() {
        let plain = ScanResult::Reply { array: false };
        let array = ScanResult::Reply { array: true };
        let expected: Vec<(&[u8], ScanResult)> = vec![
            (b"+OK\r\n", plain),
            (b"-ERR no\r\n", plain),
            (b"$5\r\na\r\n\0b\r\n", plain),
            (b"$-1\r\n", plain),
            (b"$0\r\n\r\n", plain),
            (b"*-1\r\n", plain),
            (b"*0\r\n", array),
            (b"*3\r\n:1\r\n*2\r\n$1\r\n*\r\n_\r\n$-1\r\n", array),
            (b"%2\r\n+a\r\n:1\r\n+b\r\n*1\r\n*-1\r\n", plain),
            (b">2\r\n+message\r\n$2\r\n+x\r\n", ScanResult::Push),
            (b"|1\r\n+key\r\n,1.5\r\n~1\r\n#t\r\n", plain),
            (b"=7\r\ntxt:a\r\n\r\n", plain),
            (b"(123\r\n", plain),
            (b"\0B\n", ScanResult::Inner(Some(b'B'))),
            (b"_\r\n", plain),
            (b"\0P\n", ScanResult::Inner(Some(b'P'))),
            (b"*3\r\n$7\r\nmessage\r\n$1\r\na\r\n$0\r\n\r\n", ScanResult::Push),
            (b"\0W\n\0*3\r\n\0\0\n\n\0\0\0\0\0\0\n", ScanResult::Inner(Some(b'W'))),
            (b"*0\r\n", array),
            (b"\0L0123456789abcdef\n", ScanResult::Inner(Some(b'L'))),
            (b"*3\r\n$7\r\nmessage\r\n$1\r\na\r\n$0\r\n\r\n", ScanResult::Push),
            (b"\0P\n", ScanResult::Inner(Some(b'P'))),
            (b">3\r\n$7\r\nmessage\r\n$1\r\na\r\n$0\r\n\r\n", ScanResult::Push),
            (b"+OK\r\n", plain),
        ];
        let stream: Vec<u8> = expected.iter().flat_map(|(bytes, _)| bytes.to_vec()).collect();
        for piece in 1..=stream.len() {
            let found = scan(&stream, piece);
            let found: Vec<(&[u8], ScanResult)> = found.iter().map(|(b, w)| (&b[..], *w)).collect();
            assert_eq!(found, expected, "in pieces of {piece}");
        }
    }

    #[test]
    fn detects_input_that_is_not_a_reply() {
        assert_eq!(Scanner::default().scan(b"hello").1, ScanResult::Broken);
        assert_eq!(Scanner::default().scan(b"*1\r\n\0B\n").1, ScanResult::Broken);
    }
}
