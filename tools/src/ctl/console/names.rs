//! Turns a client's bytes into text that shows them as they were written.

use std::sync::LazyLock;

use regex_automata::meta::Regex;

/// A longer name shows its start and its end, since names often differ only there.
const START_BYTES: usize = 150;
const END_BYTES: usize = 50;

/// The zero-width non-joiner and joiner, which belong to the spelling of many scripts and emoji.
const JOINERS: [char; 2] = ['\u{200c}', '\u{200d}'];

/// Letters, marks, numbers, punctuation, symbols and the space.
static VISIBLE: LazyLock<Regex> =
    LazyLock::new(|| Regex::new(r"[\pL\pM\pN\pP\pS ]").expect("the pattern is valid"));

/// Escapes only what would be invisible or is not UTF-8. Templates escape HTML.
pub(crate) fn printable(bytes: &[u8]) -> String {
    if bytes.len() <= START_BYTES + END_BYTES {
        return escape(bytes);
    }
    let is_start = |at: &usize| bytes[*at] & 0xc0 != 0x80;
    let boundary = |at: usize| (at - 3..=at).rfind(is_start).unwrap_or(at);
    let (start, end) =
        (&bytes[..boundary(START_BYTES)], &bytes[boundary(bytes.len() - END_BYTES)..]);
    format!("{}…{}", escape(start), escape(end))
}

fn escape(bytes: &[u8]) -> String {
    let mut text = String::new();
    for chunk in bytes.utf8_chunks() {
        for character in chunk.valid().chars() {
            let joins = JOINERS.contains(&character) && text.ends_with(|it: char| !it.is_ascii());
            match joins || VISIBLE.is_match(&*character.encode_utf8(&mut [0; 4])) {
                true => text.push(character),
                false => text.extend(character.escape_default()),
            }
        }
        text.extend(chunk.invalid().escape_ascii().map(char::from));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::printable;

    #[test]
    fn names_of_all_scripts_stay_as_written() {
        let words = ["उपयोगकर्ता:कुंजी", "ผู้ใช้", "தமிழ்"];
        for name in words.into_iter().chain(["cafe\u{301}", "❤️", "👩\u{200d}💻", "a  'b'"])
        {
            assert_eq!(printable(name.as_bytes()), name);
        }
    }

    #[test]
    fn invisible_and_invalid_bytes_are_escaped() {
        let name = [&b"a\n\xff"[..], "b\u{202e}c\u{200d}".as_bytes()].concat();
        assert_eq!(printable(&name), r"a\n\xffb\u{202e}c\u{200d}");
    }

    #[test]
    fn long_name_keeps_whole_characters_and_its_end() {
        for prefix in ["", "a"] {
            let shown = printable(format!("{prefix}{}:7", "ж".repeat(300)).as_bytes());
            assert!(shown.ends_with("ж:7") && shown.contains("ж…ж") && !shown.contains('\\'));
        }
    }
}
