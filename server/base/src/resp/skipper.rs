//! Discards the rest of a refused command as it arrives, so that it takes no memory.

use memchr::memchr;

use super::parser::ProtocolError;

/// A header is `$`, a length and a line end.
const HEADER_BYTES_MAX: usize = 24;

#[derive(Debug)]
pub struct Skipper {
    /// The rest of the current argument, with its line end.
    pub(super) bytes_left: usize,
    /// The arguments after it.
    pub(super) args_left: usize,
}

impl Skipper {
    pub fn is_done(&self) -> bool {
        self.bytes_left == 0 && self.args_left == 0
    }

    /// Returns how many bytes at the start of `input` belong to the command. It leaves an
    /// incomplete header for the next call.
    pub fn skip(&mut self, input: &[u8]) -> Result<usize, ProtocolError> {
        let mut rest = input;
        loop {
            let skipped = self.bytes_left.min(rest.len());
            self.bytes_left -= skipped;
            rest = &rest[skipped..];
            let end = memchr(b'\n', &rest[..rest.len().min(HEADER_BYTES_MAX)]);
            if self.is_done() || end.is_none() && rest.len() < HEADER_BYTES_MAX {
                return Ok(input.len() - rest.len());
            }
            let (header, after) = rest.split_at(end.map_or(0, |end| end + 1));
            let digits = header.strip_prefix(b"$").and_then(|it| it.strip_suffix(b"\r\n"));
            let len = digits.and_then(engine::number::parse_i64).filter(|len| *len >= 0);
            let len = len.ok_or_else(|| ProtocolError("invalid bulk length".into()))?;
            self.bytes_left = len as usize + 2;
            self.args_left -= 1;
            rest = after;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::parser::{ParseLimits, Parsed, Parser};

    #[test]
    fn command_ends_at_the_same_byte_however_it_is_split() {
        let command =
            b"*5\r\n$4\r\nMSET\r\n$1\r\na\r\n$6\r\n$1\r\n\r\n\r\n$0\r\n\r\n$10\r\n0123456789\r\n";
        let input = [&command[..], b"*1\r\n$4\r\nPING\r\n"].concat();
        for step in 1..input.len() {
            let (mut parser, mut arrived) = (Parser::default(), 26);
            let limits = ParseLimits { authenticated: true, bulk_bytes_max: 100 };
            assert_eq!(parser.parse(&input[..arrived], limits), Ok(Parsed::Incomplete));
            let (mut skipper, mut used) = (parser.abandon(), 0);
            while !skipper.is_done() {
                used += skipper.skip(&input[used..arrived]).unwrap();
                assert!(arrived < input.len() || skipper.is_done());
                arrived = input.len().min(arrived + step);
            }
            assert_eq!(used, command.len());
        }
    }
}
