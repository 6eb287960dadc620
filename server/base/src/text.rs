//! Decodes the text files that people write: UTF-8, or UTF-16 with a byte order mark.

use std::borrow::Cow;
use std::io;
use std::path::Path;

/// Replaces invalid bytes with U+FFFD.
pub fn decode_lossy(bytes: &[u8]) -> Cow<'_, str> {
    encoding_rs::UTF_8.decode(bytes).0
}

/// Accepts invalid bytes only in comments, since they would change a password or a path.
pub fn decode(bytes: &[u8]) -> io::Result<String> {
    let text = decode_lossy(bytes);
    let is_invalid = |line: &str| {
        line.contains([char::REPLACEMENT_CHARACTER, '\0'])
            && !line.trim_start().starts_with(['#', ';'])
    };
    match text.lines().position(is_invalid) {
        Some(index) => {
            let message = format!("line {} is not valid UTF-8", index + 1);
            Err(io::Error::new(io::ErrorKind::InvalidData, message))
        }
        None => Ok(text.into_owned()),
    }
}

pub fn read_text(path: &Path) -> io::Result<String> {
    decode(&std::fs::read(path)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn marked_files_are_decoded_and_other_encodings_pass_only_in_comments() {
        let units = || "\u{feff}user \u{e9}".encode_utf16();
        let little: Vec<u8> = units().flat_map(u16::to_le_bytes).collect();
        let big: Vec<u8> = units().flat_map(u16::to_be_bytes).collect();
        for bytes in ["\u{feff}user \u{e9}".as_bytes(), &little, &big] {
            assert_eq!(decode(bytes).unwrap(), "user \u{e9}");
        }
        assert!(decode(b" # caf\xe9\nuser a").is_ok());
        assert!(decode(&little[2..]).is_err());
        let error = decode(b"# a\nuser caf\xe9").unwrap_err();
        assert_eq!(error.to_string(), "line 2 is not valid UTF-8");
    }
}
