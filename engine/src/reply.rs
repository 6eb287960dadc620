//! Writes replies as RESP2 or RESP3 straight into the buffer that is sent.
//! Source: the RESP3 specification (antirez/RESP3) and Redis's own choice of type per command.

use crate::number;

/// The protocol a connection speaks, as HELLO chose it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Protocol {
    #[default]
    Resp2,
    Resp3,
}

/// The header position of an aggregate of unknown length; see [`Reply::array_later`].
#[must_use]
pub struct Later(usize);

/// A bulk string's `$`, its length of up to 20 digits and two line ends.
const BULK_FRAME_BYTES_MAX: usize = 1 + 20 + 2 + 2;

/// The reply of one command.
pub struct Reply<'a> {
    out: &'a mut Vec<u8>,
    protocol: Protocol,
    /// Strings that would make `out` longer are left out.
    copy_limit: usize,
    left_out_bytes: usize,
}

impl<'a> Reply<'a> {
    pub fn new(out: &'a mut Vec<u8>, protocol: Protocol) -> Reply<'a> {
        Reply { out, protocol, copy_limit: usize::MAX, left_out_bytes: 0 }
    }

    /// From now on, strings that would grow the buffer past `length` are counted, not copied.
    pub(crate) fn copy_up_to(&mut self, length: usize) {
        self.copy_limit = length;
        self.left_out_bytes = 0;
    }

    /// Bytes counted but not copied. If nonzero, the reply is incomplete and must not be sent.
    pub(crate) fn left_out_bytes(&self) -> usize {
        self.left_out_bytes
    }

    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    pub fn is_resp3(&self) -> bool {
        self.protocol == Protocol::Resp3
    }

    /// Bytes written so far. Pass to [`Reply::truncate`] to discard a partial reply.
    pub fn position(&self) -> usize {
        self.out.len()
    }

    /// The text of the error that was written last, if nothing was written since.
    #[cold]
    pub fn last_error(&self) -> &[u8] {
        let line = self.out.rsplit(|byte| *byte == b'\n').nth(1).unwrap_or_default();
        line.strip_prefix(b"-").and_then(|text| text.strip_suffix(b"\r")).unwrap_or_default()
    }

    pub fn truncate(&mut self, position: usize) {
        self.out.truncate(position);
    }

    /// Reserves exactly `bytes` more, to avoid reallocating a long reply.
    pub fn make_room(&mut self, bytes: usize) {
        self.out.reserve_exact(bytes);
    }

    pub fn raw(&mut self, bytes: &[u8]) {
        self.out.extend_from_slice(bytes);
    }

    pub fn ok(&mut self) {
        self.raw(b"+OK\r\n");
    }

    pub fn simple(&mut self, text: &str) {
        self.out.push(b'+');
        self.raw(text.as_bytes());
        self.raw(b"\r\n");
    }

    /// `text` begins with the error code. Line breaks become spaces, as in Redis.
    pub fn error(&mut self, text: impl AsRef<[u8]>) {
        let spaced = |b: &u8| if matches!(b, b'\r' | b'\n') { b' ' } else { *b };
        self.out.push(b'-');
        self.out.extend(text.as_ref().iter().map(spaced));
        self.raw(b"\r\n");
    }

    pub fn integer(&mut self, value: i64) {
        self.head(b':', value);
    }

    /// A count or length.
    pub fn count(&mut self, value: usize) {
        self.head(b':', value as i64);
    }

    /// Beyond the range of an integer, it is a big number in RESP3 and a bulk string in RESP2.
    #[inline]
    pub(crate) fn unsigned(&mut self, value: u64) {
        match i64::try_from(value) {
            Ok(value) => self.integer(value),
            Err(_) if self.is_resp3() => self.raw(format!("({value}\r\n").as_bytes()),
            Err(_) => self.bulk(value.to_string().as_bytes()),
        }
    }

    /// An integer 0 or 1 in both protocols, as most commands answer.
    pub fn flag(&mut self, value: bool) {
        self.raw(if value { b":1\r\n" } else { b":0\r\n" });
    }

    /// `#t`/`#f` in RESP3, `:1`/`:0` in RESP2.
    pub fn boolean(&mut self, value: bool) {
        match (self.protocol, value) {
            (Protocol::Resp3, true) => self.raw(b"#t\r\n"),
            (Protocol::Resp3, false) => self.raw(b"#f\r\n"),
            (Protocol::Resp2, value) => self.flag(value),
        }
    }

    pub fn bulk(&mut self, bytes: &[u8]) {
        let framed_len = bytes.len() + BULK_FRAME_BYTES_MAX;
        if self.out.len() + framed_len > self.copy_limit {
            return self.leave_out(framed_len);
        }
        // Reserve once, or the trailing CRLF could reallocate a large string.
        self.out.reserve(framed_len);
        self.head(b'$', bytes.len() as i64);
        self.raw(bytes);
        self.raw(b"\r\n");
    }

    /// A bulk string whose payload `write` appends to the buffer. It is never left out.
    #[inline]
    pub(crate) fn bulk_with<E>(
        &mut self,
        write: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
    ) -> Result<(), E> {
        // The payload moves unless its length has two digits.
        let at = self.out.len() + 1;
        self.raw(b"$00\r\n");
        write(self.out)?;
        let (end, mut buffer) = (self.out.len(), itoa::Buffer::new());
        match buffer.format(end - at - 4).as_bytes() {
            &[tens, ones] => self.out[at..at + 2].copy_from_slice(&[tens, ones]),
            digits => {
                self.raw(&[0; BULK_FRAME_BYTES_MAX]);
                self.out.copy_within(at + 2..end, at + digits.len());
                self.out[at..at + digits.len()].copy_from_slice(digits);
                self.out.truncate(end + digits.len() - 2);
            }
        }
        self.raw(b"\r\n");
        Ok(())
    }

    /// Writes only a bulk string's framing. The payload belongs before the final CRLF.
    pub(crate) fn bulk_frame(&mut self, len: usize) {
        self.head(b'$', len as i64);
        self.raw(b"\r\n");
    }

    #[cold]
    fn leave_out(&mut self, bytes: usize) {
        self.left_out_bytes += bytes;
    }

    pub fn bulk_integer(&mut self, value: i64) {
        let mut digits = itoa::Buffer::new();
        self.bulk(digits.format(value).as_bytes());
    }

    /// A double: `,1.5` in RESP3, a bulk string in RESP2.
    pub fn double(&mut self, value: f64) {
        number::with_double_text(value, |text| match self.protocol {
            Protocol::Resp2 => self.bulk(text.as_bytes()),
            Protocol::Resp3 => {
                self.out.push(b',');
                self.raw(text.as_bytes());
                self.raw(b"\r\n");
            }
        })
    }

    /// A text meant for people (`=txt:` in RESP3), a bulk string in RESP2.
    pub fn verbatim(&mut self, text: &str) {
        if self.protocol == Protocol::Resp2 {
            return self.bulk(text.as_bytes());
        }
        self.head(b'=', text.len() as i64 + 4);
        self.raw(b"txt:");
        self.raw(text.as_bytes());
        self.raw(b"\r\n");
    }

    /// A null bulk string.
    pub fn null(&mut self) {
        self.raw(match self.protocol {
            Protocol::Resp2 => b"$-1\r\n",
            Protocol::Resp3 => b"_\r\n",
        });
    }

    pub fn null_array(&mut self) {
        self.raw(match self.protocol {
            Protocol::Resp2 => b"*-1\r\n",
            Protocol::Resp3 => b"_\r\n",
        });
    }

    pub fn bulk_or_null(&mut self, bytes: Option<&[u8]>) {
        match bytes {
            Some(bytes) => self.bulk(bytes),
            None => self.null(),
        }
    }

    pub fn array(&mut self, len: usize) {
        self.head(b'*', len as i64);
    }

    /// `pairs` keys, each followed by its value.
    pub fn map(&mut self, pairs: usize) {
        match self.protocol {
            Protocol::Resp2 => self.head(b'*', pairs as i64 * 2),
            Protocol::Resp3 => self.head(b'%', pairs as i64),
        }
    }

    pub fn set(&mut self, len: usize) {
        self.head(if self.is_resp3() { b'~' } else { b'*' }, len as i64);
    }

    pub fn push(&mut self, len: usize) {
        self.head(if self.is_resp3() { b'>' } else { b'*' }, len as i64);
    }

    /// Begins an array whose length is known only once its elements are written.
    pub(crate) fn array_later(&mut self) -> Later {
        Later(self.out.len())
    }

    pub(crate) fn finish_array(&mut self, later: Later, len: usize) {
        self.finish(later, b'*', len);
    }

    pub(crate) fn finish_map(&mut self, later: Later, pairs: usize) {
        match self.protocol {
            Protocol::Resp2 => self.finish(later, b'*', pairs * 2),
            Protocol::Resp3 => self.finish(later, b'%', pairs),
        }
    }

    fn finish(&mut self, Later(at): Later, kind: u8, len: usize) {
        self.insert_at(at, |reply| reply.head(kind, len as i64));
    }

    /// Writes something short in front of all that was written since [`Reply::position`] was `at`.
    pub(crate) fn insert_at(&mut self, at: usize, write: impl FnOnce(&mut Self)) {
        let end = self.out.len();
        write(self);
        let written = self.out.len() - end;
        self.out[at..].rotate_right(written);
    }

    #[inline]
    fn head(&mut self, kind: u8, value: i64) {
        let digit = |value: i64| b'0' + value as u8;
        match value {
            0..10 => self.out.extend_from_slice(&[kind, digit(value), b'\r', b'\n']),
            10..100 => {
                let line = [kind, digit(value / 10), digit(value % 10), b'\r', b'\n'];
                self.out.extend_from_slice(&line);
            }
            _ => self.long_head(kind, value),
        }
    }

    #[inline(never)]
    fn long_head(&mut self, kind: u8, value: i64) {
        let mut digits = itoa::Buffer::new();
        self.out.push(kind);
        self.out.extend_from_slice(digits.format(value).as_bytes());
        self.out.extend_from_slice(b"\r\n");
    }
}
