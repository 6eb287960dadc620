//! Writes log lines to stderr, best effort, on the thread that logs.
//!
//! Invariant: a line that cannot be written is dropped and counted, with no other effect. The log's
//! disk may be full, or its reader gone, while the database is healthy.
//!
//! Invariant: each event is one line of bounded length, since it may contain untrusted input.

use std::borrow::Cow;
use std::io::{self, Write};
use std::sync::atomic::{AtomicU64, Ordering};

static LOST_LINES: AtomicU64 = AtomicU64::new(0);

/// Maximum line length before escaping: far above any of the server's own messages.
const LINE_BYTES_MAX: usize = 8 * 1024;

/// Expects one line per write.
#[derive(Default)]
pub struct LogOutput;

impl Write for LogOutput {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        write_line(&mut io::stderr().lock(), &LOST_LINES, &sanitize(line));
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Truncates a line and escapes control characters. ESC and non-ASCII characters are escaped during
/// formatting, so any ESC left here is a terminal colour.
fn sanitize(line: &[u8]) -> Cow<'_, [u8]> {
    let text = line.strip_suffix(b"\n").unwrap_or(line);
    let is_control = |byte: &u8| byte.is_ascii_control() && *byte != 0x1b;
    if text.len() <= LINE_BYTES_MAX && !text.iter().any(is_control) {
        return Cow::Borrowed(line);
    }
    let begins_character = |at: &usize| text.get(*at).is_none_or(|byte| byte & 0xc0 != 0x80);
    let max_len = LINE_BYTES_MAX.min(text.len());
    let (shown, rest) =
        text.split_at((0..=max_len).rev().find(begins_character).unwrap_or(max_len));
    let mut escaped = Vec::with_capacity(shown.len() + 64);
    for byte in shown {
        match is_control(byte) {
            true => escaped.extend(byte.escape_ascii()),
            false => escaped.push(*byte),
        }
    }
    if !rest.is_empty() {
        escaped.extend_from_slice(format!("… and {} bytes more", rest.len()).as_bytes());
    }
    escaped.push(b'\n');
    Cow::Owned(escaped)
}

/// Writes a line, preceded by the count of lost lines, if any.
fn write_line(out: &mut impl Write, lost: &AtomicU64, line: &[u8]) {
    let lost_before = lost.load(Ordering::Relaxed);
    if lost_before > 0 {
        // The previous line may be unterminated.
        let reported = writeln!(out, "\nquoring: {lost_before} lines could not be written here");
        if reported.is_ok() {
            lost.fetch_sub(lost_before, Ordering::Relaxed);
        }
    }
    if out.write_all(line).is_err() {
        lost.fetch_add(1, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A writer with limited space.
    struct Disk {
        text: Vec<u8>,
        room: usize,
    }

    impl Write for Disk {
        fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
            match bytes.len().min(self.room) {
                0 => Err(io::ErrorKind::StorageFull.into()),
                len => {
                    self.room -= len;
                    self.text.extend_from_slice(&bytes[..len]);
                    Ok(len)
                }
            }
        }

        fn flush(&mut self) -> io::Result<()> {
            Ok(())
        }
    }

    #[test]
    fn events_become_one_bounded_line() {
        assert_eq!(&*sanitize("as it is: é\n".as_bytes()), "as it is: é\n".as_bytes());
        assert_eq!(&*sanitize(b"a\nb\r\nWARN c\0\td\n"), b"a\\nb\\r\\nWARN c\\x00\\td\n");
        // The bound falls into a character.
        let long = "é".repeat(LINE_BYTES_MAX) + "\n";
        let line = String::from_utf8(sanitize(&[b"x", long.as_bytes()].concat()).into()).unwrap();
        let kept = LINE_BYTES_MAX / 2 - 1;
        let suppressed = 2 * (LINE_BYTES_MAX - kept);
        assert_eq!(line, format!("x{}… and {suppressed} bytes more\n", "é".repeat(kept)));
    }

    #[test]
    fn lost_lines_are_reported_when_writable() {
        let (mut disk, lost) = (Disk { text: Vec::new(), room: 7 }, AtomicU64::new(0));
        for line in ["one\n", "two\n", "three\n"] {
            write_line(&mut disk, &lost, line.as_bytes());
        }
        disk.room = 1000;
        for line in ["four\n", "five\n"] {
            write_line(&mut disk, &lost, line.as_bytes());
        }
        let text = String::from_utf8(disk.text).unwrap();
        assert_eq!(text, "one\ntwo\nquoring: 2 lines could not be written here\nfour\nfive\n");
    }
}
