//! Buffers the effects (data changes) that make up a shard's next log entry.

use std::borrow::Cow;
use std::ops::Range;

use super::decode::{Change, Decoder, Effect};
use super::{FORMAT_VERSION, Kind, SAME_KEY, outcome};
use crate::codec::{put_bytes, put_varint};
use crate::image;
use crate::keyspace::ValueRef;
use crate::shared::{SharedBytes, Spliced};
use crate::value::stream::{Edit, Element};

/// A buffer in the format of `FORMAT.md`.
#[derive(Debug, Default)]
pub struct EffectLog {
    bytes: Spliced,
    /// While a shard is rebuilt from its log, mutators run with the log muted.
    muted: bool,
    last_put: Option<LastPut>,
}

#[derive(Debug)]
struct LastPut {
    /// The payload's length before the effect.
    len_before: usize,
    db: u16,
    /// The positions of its key and its end in the buffer.
    key: Range<usize>,
    end: usize,
}

impl EffectLog {
    pub fn is_empty(&self) -> bool {
        self.bytes.buffer.is_empty()
    }

    /// The payload size. It can shrink: overwriting a value stored earlier in this entry may remove
    /// that effect.
    pub fn len(&self) -> usize {
        self.bytes.len()
    }

    /// Keeps all effects so far from being removed, and returns their size. [`EffectLog::len`] then
    /// exceeds that size as soon as anything changes.
    pub fn pin(&mut self) -> usize {
        self.last_put = None;
        self.len()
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

    /// Copies the shared strings into the buffer. Spare room lets a header and a reply be added
    /// without another copy.
    pub fn join(&mut self) {
        if self.bytes.has_inserts() {
            let mut buffer = Vec::with_capacity(self.len() + crate::limits::JOINED_SPARE_BYTES);
            self.take().parts().for_each(|part| buffer.extend_from_slice(part));
            self.bytes = buffer.into();
        }
    }

    /// A position for [`EffectLog::since`].
    pub(crate) fn mark(&self) -> usize {
        self.bytes.buffer.len()
    }

    /// The effects after a mark. They must have no shared strings.
    pub(crate) fn since(&self, mark: usize) -> impl Iterator<Item = Effect<'_>> {
        let tail = self.bytes.buffer.get(mark.max(1)..).unwrap_or_default();
        Decoder::of_tail(tail).flatten()
    }

    pub fn take(&mut self) -> Spliced {
        self.last_put = None;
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
        self.last_put = None;
    }

    pub(crate) fn truncate(&mut self, len: usize) {
        self.last_put = None;
        if len == 0 { self.clear() } else { self.bytes.truncate(len) }
    }

    pub(crate) fn set_muted(&mut self, muted: bool) {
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

    /// Appends encoded effects.
    pub fn append(&mut self, effects: &[u8]) {
        if self.bytes.buffer.is_empty() {
            self.bytes.buffer.push(FORMAT_VERSION);
        }
        self.bytes.buffer.extend_from_slice(effects);
    }

    /// As [`EffectLog::append`], without a copy.
    pub(crate) fn append_shared(&mut self, effects: crate::shared::SharedBytes) {
        self.append(&[]);
        self.last_put = None;
        self.bytes.insert(self.bytes.buffer.len(), effects);
    }

    /// Makes room for exactly this many further bytes, so that a large payload never moves.
    pub fn reserve_exact(&mut self, bytes: usize) {
        self.bytes.buffer.reserve_exact(bytes);
    }

    /// Appends an outcome whose contents are the concatenated parts.
    #[inline(always)]
    pub(crate) fn append_outcome(&mut self, parts: &[&[u8]]) {
        let (buffer, len) = (&mut self.bytes.buffer, parts.iter().map(|it| it.len() as u64).sum());
        match buffer.first_mut() {
            Some(version) => *version = outcome::PAYLOAD_VERSION,
            None => buffer.push(outcome::PAYLOAD_VERSION),
        }
        buffer.push(outcome::CODE);
        put_varint(buffer, len);
        for part in parts {
            buffer.extend_from_slice(part);
        }
        // Retracting that effect would remove the outcome too.
        self.last_put = None;
    }

    /// Appends a `Put`.
    pub(crate) fn put(&mut self, db: u16, key: &[u8], at_ms: Option<i64>, value: ValueRef<'_>) {
        let len_before = self.len();
        let effect = self.begin(Kind::Put, db, key);
        let key = effect.0.buffer.len() - key.len()..effect.0.buffer.len();
        effect.i64(at_ms.unwrap_or(-1)).image(value);
        self.last_put = Some(LastPut { len_before, db, key, end: self.bytes.buffer.len() });
    }

    /// Removes the last `Put`, if it is of this key and only patches and expiry times of the key
    /// follow it. The first `kept_len` bytes always stay. Returns whether it was removed.
    pub(crate) fn retract_put(&mut self, db: u16, key: &[u8], kept_len: usize) -> bool {
        let Some(put) = self.last_put.take() else { return false };
        let buffer = &self.bytes.buffer;
        let is_edit = |it: Effect<'_>| {
            (it.db, it.key) == (db, key)
                && matches!(it.change, Change::Patch { .. } | Change::Expire { .. })
        };
        let is_obsolete = put.len_before >= kept_len
            && (put.db, &buffer[put.key]) == (db, key)
            && Decoder::of_tail(&buffer[put.end..]).all(|effect| effect.is_ok_and(is_edit));
        if is_obsolete {
            self.bytes.truncate(put.len_before);
        }
        is_obsolete
    }
}

/// Writes the arguments of one effect.
pub(crate) struct Arguments<'a>(&'a mut Spliced);

impl Arguments<'_> {
    pub(crate) fn bytes(self, bytes: &[u8]) -> Self {
        put_bytes(&mut self.0.buffer, bytes);
        self
    }

    /// As [`Arguments::bytes`], for the concatenated parts.
    pub(crate) fn joined(self, parts: &[&[u8]]) -> Self {
        put_varint(&mut self.0.buffer, parts.iter().map(|part| part.len() as u64).sum());
        parts.iter().for_each(|part| self.0.buffer.extend_from_slice(part));
        self
    }

    pub(crate) fn byte(self, byte: u8) -> Self {
        self.0.buffer.push(byte);
        self
    }

    /// As [`Arguments::bytes`], without a copy.
    pub(crate) fn shared(self, bytes: &SharedBytes) -> Self {
        put_varint(&mut self.0.buffer, bytes.len() as u64);
        self.0.insert(self.0.buffer.len(), bytes.clone());
        self
    }

    pub(crate) fn image(self, value: ValueRef<'_>) {
        let out = &mut self.0.buffer;
        if let ValueRef::Raw(text) = value {
            put_varint(out, 1 + text.len() as u64);
            out.push(image::STRING);
            return match text.shared() {
                Some(shared) => self.0.insert(self.0.buffer.len(), shared.clone()),
                None => out.extend_from_slice(text),
            };
        }
        // The length is known only afterwards, so it is moved in front of the image.
        let start = out.len();
        image::write(value, out);
        let len = out.len() - start;
        put_varint(out, len as u64);
        out[start..].rotate_left(len);
    }

    pub(crate) fn varint(self, value: u64) -> Self {
        put_varint(&mut self.0.buffer, value);
        self
    }

    pub(crate) fn edit(self, edit: Edit<'_>) -> Self {
        edit.put(&mut self.0.buffer);
        self
    }

    pub(crate) fn f64(self, value: f64) -> Self {
        self.0.buffer.extend_from_slice(&value.to_bits().to_le_bytes());
        self
    }

    pub(crate) fn i64(self, value: i64) -> Self {
        self.0.buffer.extend_from_slice(&value.to_le_bytes());
        self
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::limits::EFFECT_BUFFER_KEPT_BYTES_MAX;

    #[test]
    fn clear_frees_only_an_oversized_buffer() {
        let mut log = EffectLog::default();
        for (len, kept) in [(1_000, true), (EFFECT_BUFFER_KEPT_BYTES_MAX, false)] {
            log.begin(Kind::SetString, 0, b"key").bytes(&vec![b'x'; len]);
            assert!(log.memory_bytes() >= len);
            log.clear();
            assert_eq!((log.memory_bytes() > 0, log.is_empty()), (kept, true), "{len} bytes");
        }
    }
}
