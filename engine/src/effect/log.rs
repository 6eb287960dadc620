//! Buffers the effects (data changes) that make up a shard's next log entry.

use std::borrow::Cow;

use super::{FORMAT_VERSION, Kind, SAME_KEY};
use crate::shared::{SharedBytes, Spliced};
use crate::value::stream::{Edit, Element};

/// An append-only buffer in the format of `FORMAT.md`.
#[derive(Debug, Default)]
pub struct EffectLog {
    bytes: Spliced,
    /// While a shard is rebuilt from its log, mutators run with the log muted.
    muted: bool,
}

impl EffectLog {
    pub fn is_empty(&self) -> bool {
        self.bytes.buffer.is_empty()
    }

    /// The payload size. Comparing it before and after a command shows whether anything changed.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    pub fn memory_bytes(&self) -> usize {
        crate::table::alloc_size(self.bytes.buffer.capacity())
    }

    /// The payload in one piece: a copy, if it has shared strings.
    pub fn payload(&self) -> Cow<'_, [u8]> {
        match self.bytes.has_inserts() {
            true => self.bytes.to_vec().into(),
            false => self.bytes.buffer[..].into(),
        }
    }

    pub fn spliced(&self) -> &Spliced {
        &self.bytes
    }

    pub fn take(&mut self) -> Spliced {
        std::mem::take(&mut self.bytes)
    }

    /// Undoes [`EffectLog::take`].
    pub fn put_back(&mut self, payload: Vec<u8>) {
        self.bytes = payload.into();
    }

    /// Starts the next entry. An oversized buffer is freed rather than shrunk, since the allocator
    /// shrinks in place and could keep up to twice the requested size.
    pub fn clear(&mut self) {
        if self.bytes.buffer.capacity() > crate::limits::EFFECT_BUFFER_KEPT_BYTES_MAX {
            self.bytes = Spliced::default();
        }
        self.bytes.truncate(0);
    }

    pub(crate) fn truncate(&mut self, len: usize) {
        if len == 0 { self.clear() } else { self.bytes.truncate(len) }
    }

    pub fn set_muted(&mut self, muted: bool) {
        self.muted = muted;
    }

    pub(crate) fn muted(&self) -> bool {
        self.muted
    }

    /// Begins an effect; its arguments follow through the returned writer.
    pub(crate) fn begin(&mut self, kind: Kind, db: u16, key: &[u8]) -> Arguments<'_> {
        if self.bytes.buffer.is_empty() {
            self.bytes.buffer.push(FORMAT_VERSION);
        }
        self.bytes.buffer.push(kind as u8);
        put_varint(&mut self.bytes.buffer, u64::from(db));
        put_bytes(&mut self.bytes.buffer, key);
        Arguments(&mut self.bytes)
    }

    /// Begins an effect on the database and key of the previous effect.
    pub(crate) fn begin_same_key(&mut self, kind: Kind) -> Arguments<'_> {
        debug_assert!(!self.bytes.buffer.is_empty());
        self.bytes.buffer.push(kind as u8 | SAME_KEY);
        Arguments(&mut self.bytes)
    }
}

/// Writes the arguments of one effect.
pub(crate) struct Arguments<'a>(&'a mut Spliced);

impl Arguments<'_> {
    pub fn bytes(self, bytes: &[u8]) -> Self {
        put_bytes(&mut self.0.buffer, bytes);
        self
    }

    /// As [`Arguments::bytes`], without a copy.
    pub fn shared(self, bytes: &SharedBytes) -> Self {
        put_varint(&mut self.0.buffer, bytes.len() as u64);
        self.0.insert(self.0.buffer.len(), bytes.clone());
        self
    }

    pub fn varint(self, value: u64) -> Self {
        put_varint(&mut self.0.buffer, value);
        self
    }

    pub fn edit(self, edit: Edit<'_>) -> Self {
        edit.put(&mut self.0.buffer);
        self
    }

    pub fn f64(self, value: f64) -> Self {
        self.0.buffer.extend_from_slice(&value.to_bits().to_le_bytes());
        self
    }

    pub fn i64(self, value: i64) -> Self {
        self.0.buffer.extend_from_slice(&value.to_le_bytes());
        self
    }
}

pub(crate) fn put_varint(out: &mut Vec<u8>, mut value: u64) {
    while value >= 0x80 {
        out.push(value as u8 | 0x80);
        value >>= 7;
    }
    out.push(value as u8);
}

pub(crate) fn put_bytes(out: &mut Vec<u8>, bytes: &[u8]) {
    put_varint(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::EFFECT_BUFFER_KEPT_BYTES_MAX;

    #[test]
    fn a_usual_turns_buffer_is_kept_and_a_large_one_given_back() {
        let mut log = EffectLog::default();
        for (len, kept) in [(1_000, true), (EFFECT_BUFFER_KEPT_BYTES_MAX, false)] {
            log.begin(Kind::SetString, 0, b"key").bytes(&vec![b'x'; len]);
            assert!(log.memory_bytes() >= len);
            log.clear();
            assert_eq!((log.memory_bytes() > 0, log.is_empty()), (kept, true), "{len} bytes");
        }
    }
}
