//! The commands of an append-only file or a replication stream, and the manifest of such files.

use crate::args::ArgRange;
use crate::rdb::{RdbError, Result, require};

/// Enough for any `u32`.
const DIGITS_MAX: usize = 10;
const ANNOTATION_BYTES_MAX: usize = 1024;
const SHORT: RdbError = RdbError::Truncated { missing_bytes: 1 };

/// Reads the first command into `words` and returns its length. An annotation has no arguments.
pub fn command(bytes: &[u8], words: &mut Vec<ArgRange>) -> Result<usize> {
    words.clear();
    if bytes.first() == Some(&b'#') {
        let end = bytes.iter().take(ANNOTATION_BYTES_MAX).position(|byte| *byte == b'\n');
        require(end.is_some() || bytes.len() < ANNOTATION_BYTES_MAX, "annotation")?;
        return end.map(|end| end + 1).ok_or(SHORT);
    }
    let mut at = 0;
    let count = number(bytes, &mut at, b"*")?;
    require(count > 0, "command: it has no words")?;
    for _ in 0..count {
        let len = number(bytes, &mut at, b"$")?;
        let end = u32::try_from(at + len).map_err(|_| RdbError::TooLarge)?;
        words.push(ArgRange { start: at as u32, len: len as u32 });
        at = end as usize;
        expect(bytes, &mut at, b"\r\n")?;
    }
    Ok(at)
}

/// Whether an incomplete command contains complete commands. That suggests a corrupt length rather
/// than a truncated file.
pub fn hides_commands(tail: &[u8]) -> bool {
    memchr::memmem::find_iter(tail, b"\r\n*")
        .any(|at| command(&tail[at + 2..], &mut Vec::new()).is_ok())
}

fn number(bytes: &[u8], at: &mut usize, mark: &[u8]) -> Result<usize> {
    expect(bytes, at, mark)?;
    let (start, mut number) = (*at, 0);
    while *at - start < DIGITS_MAX
        && let Some(digit @ b'0'..=b'9') = bytes.get(*at)
    {
        number = number * 10 + usize::from(digit - b'0');
        *at += 1;
    }
    let has_digits = *at > start;
    expect(bytes, at, b"\r\n")?;
    require(has_digits, "length").map(|()| number)
}

fn expect(bytes: &[u8], at: &mut usize, text: &[u8]) -> Result<()> {
    for byte in text {
        require(bytes.get(*at).ok_or(SHORT)? == byte, "command")?;
        *at += 1;
    }
    Ok(())
}

/// The names of a manifest's files, in the order of loading. An error names its line.
pub fn manifest(text: &[u8]) -> std::result::Result<Vec<Vec<u8>>, String> {
    let text = text.strip_prefix("\u{feff}".as_bytes()).unwrap_or(text);
    let mut base = None;
    let mut increments = Vec::new();
    let mut last_sequence = None;
    for (line, number) in text.split(|byte| *byte == b'\n').map(<[u8]>::trim_ascii).zip(1..) {
        if line.is_empty() || line.starts_with(b"#") {
            continue;
        }
        let refuse = |why| format!("line {number}: {why}");
        let (name, sequence, kind) =
            manifest_line(line).ok_or_else(|| refuse("this is not `file NAME seq N type T`"))?;
        if name.is_empty() || name.contains(&b'/') {
            return Err(refuse("the name is not that of a file in this directory"));
        }
        match &kind[..] {
            b"h" => {}
            _ if base.iter().chain(&increments).any(|known| *known == name) => {
                return Err(refuse("the file is named twice"));
            }
            b"b" if base.is_none() => base = Some(name),
            b"b" => return Err(refuse("a second base")),
            b"i" if last_sequence.replace(sequence) < Some(sequence) => increments.push(name),
            b"i" => return Err(refuse("seq does not rise")),
            _ => return Err(refuse("the type is not b, i or h")),
        }
    }
    let names: Vec<_> = base.into_iter().chain(increments).collect();
    if names.is_empty() { Err("it names no file".into()) } else { Ok(names) }
}

/// The name, the sequence number and the type. Newer servers add other pairs.
fn manifest_line(mut line: &[u8]) -> Option<(Vec<u8>, u64, Vec<u8>)> {
    let mut name = None;
    let mut sequence = None;
    let mut kind = None;
    while !line.is_empty() {
        let (key, value) = (manifest_word(&mut line)?, manifest_word(&mut line)?);
        let field = match &key.to_ascii_lowercase()[..] {
            b"file" => &mut name,
            b"seq" => &mut sequence,
            b"type" => &mut kind,
            _ => continue,
        };
        field.replace(value).is_none().then_some(())?;
    }
    Some((name?, std::str::from_utf8(&sequence?).ok()?.parse().ok()?, kind?))
}

fn manifest_word(line: &mut &[u8]) -> Option<Vec<u8>> {
    let mut word = Vec::new();
    if *line.first()? == b'"' {
        line.split_off_first();
        loop {
            word.push(match *line.split_off_first()? {
                b'"' => break,
                b'\\' => unescape(line)?,
                byte => byte,
            });
        }
    } else {
        word.extend(line.iter().take_while(|byte| !byte.is_ascii_whitespace()));
        *line = &line[word.len()..];
    }
    *line = line.trim_ascii_start();
    Some(word)
}

fn unescape(line: &mut &[u8]) -> Option<u8> {
    Some(match *line.split_off_first()? {
        b'x' => u8::from_str_radix(std::str::from_utf8(line.split_off(..2)?).ok()?, 16).ok()?,
        b'a' => 7,
        b'b' => 8,
        b't' => b'\t',
        b'n' => b'\n',
        b'r' => b'\r',
        byte => byte,
    })
}
