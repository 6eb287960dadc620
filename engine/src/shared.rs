//! Large strings that are not copied: a key, a reply and a log entry hold the same block
//! (`docs/adr/0054`).

use std::ops::{Deref, Range};
use std::sync::Arc;

use crate::defrag::relocate_fields;
use crate::limits::SHARED_WASTE_BYTES;
use crate::table::alloc_size;

/// The two counts of an `Arc` and the `Vec` in it.
const BLOCK_HEAD_BYTES: usize = 2 * size_of::<usize>() + size_of::<Vec<u8>>();

/// A copy-on-write range of a reference-counted block.
#[derive(Clone, Debug)]
pub struct SharedBytes {
    block: Arc<Vec<u8>>,
    range: Range<usize>,
}

impl SharedBytes {
    pub fn slice(&self, range: Range<usize>) -> SharedBytes {
        assert!(range.start <= range.end && range.end <= self.len(), "a range outside the bytes");
        let start = self.range.start;
        SharedBytes {
            block: Arc::clone(&self.block),
            range: start + range.start..start + range.end,
        }
    }

    /// `part` without a copy, if it lies in these bytes and fills most of their block.
    pub fn take_over(&self, part: &[u8]) -> Option<SharedBytes> {
        let start = part.as_ptr().addr().checked_sub(self.as_ptr().addr())?;
        let is_inside = start <= self.len() && part.len() <= self.len() - start;
        let fills = self.block.capacity() <= part.len() + part.len() / 4 + SHARED_WASTE_BYTES;
        (is_inside && fills).then(|| self.slice(start..start + part.len()))
    }

    /// The block and the start of these bytes in it, if nobody else holds it.
    pub fn try_into_block(self) -> Result<(Vec<u8>, usize), SharedBytes> {
        let SharedBytes { block, range } = self;
        match Arc::try_unwrap(block) {
            Ok(block) => Ok((block, range.start)),
            Err(block) => Err(SharedBytes { block, range }),
        }
    }

    /// Memory used by the whole block. Each holder counts it in full.
    pub fn memory_bytes(&self) -> usize {
        alloc_size(BLOCK_HEAD_BYTES) + alloc_size(self.block.capacity())
    }

    /// Whether a change that leaves `len` bytes would copy them all.
    pub(crate) fn must_move(&self, len: usize) -> bool {
        Arc::strong_count(&self.block) > 1 || self.range.start + len > self.block.capacity()
    }

    /// Overwrites bytes from `offset` on. Zeros fill a gap before it.
    pub(crate) fn write_at(&mut self, offset: usize, bytes: &[u8]) {
        let (old_len, len) = (self.len(), self.len().max(offset + bytes.len()));
        if self.must_move(len) {
            let capacity = if len > old_len { len + len / 4 } else { len };
            let mut block = Vec::with_capacity(alloc_size(capacity));
            block.extend_from_slice(self);
            *self = block.into();
        }
        let Range { start, end } = self.range;
        let block = Arc::get_mut(&mut self.block).expect("nobody else holds it");
        block.resize(end.max(start + offset), 0);
        block[end..].fill(0);
        let (overwritten, appended) = bytes.split_at(bytes.len().min(block.len() - start - offset));
        block[start + offset..][..overwritten.len()].copy_from_slice(overwritten);
        block.extend_from_slice(appended);
        self.range.end = start + len;
    }
}

impl From<Vec<u8>> for SharedBytes {
    fn from(block: Vec<u8>) -> SharedBytes {
        Arc::new(block).into()
    }
}

impl From<Arc<Vec<u8>>> for SharedBytes {
    fn from(block: Arc<Vec<u8>>) -> SharedBytes {
        SharedBytes { range: 0..block.len(), block }
    }
}

impl Deref for SharedBytes {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        &self.block[self.range.clone()]
    }
}

impl AsRef<[u8]> for SharedBytes {
    fn as_ref(&self) -> &[u8] {
        self
    }
}

impl PartialEq for SharedBytes {
    fn eq(&self, other: &SharedBytes) -> bool {
        **self == **other
    }
}

impl Eq for SharedBytes {}

/// A buffer with shared bytes inserted at some of its positions.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Spliced {
    pub buffer: Vec<u8>,
    /// Ascending by position.
    inserts: Vec<(usize, SharedBytes)>,
    inserted_bytes: usize,
}

impl Spliced {
    #[inline]
    pub fn len(&self) -> usize {
        self.buffer.len() + self.inserted_bytes
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    #[inline]
    pub fn has_inserts(&self) -> bool {
        !self.inserts.is_empty()
    }

    /// Inserts bytes at buffer position `at`, after all earlier inserts.
    pub fn insert(&mut self, at: usize, bytes: SharedBytes) {
        assert!(self.inserts.last().map_or(0, |last| last.0) <= at && at <= self.buffer.len());
        self.inserted_bytes += bytes.len();
        self.inserts.push((at, bytes));
    }

    /// Keeps the first `len` bytes. `len` must not fall inside an insert.
    pub fn truncate(&mut self, len: usize) {
        while let Some((_, last)) = self.inserts.pop_if(|(at, _)| *at + self.inserted_bytes > len) {
            self.inserted_bytes -= last.len();
        }
        self.buffer.truncate(len - self.inserted_bytes);
    }

    /// Its bytes in order. No part is empty.
    pub fn parts(&self) -> impl Iterator<Item = &[u8]> + Clone {
        let last = self.inserts.last().map_or(0, |(at, _)| *at);
        let pairs = self.inserts.iter().scan(0, |from, (at, bytes)| {
            Some([&self.buffer[std::mem::replace(from, *at)..*at], &**bytes])
        });
        pairs.flatten().chain([&self.buffer[last..]]).filter(|part| !part.is_empty())
    }

    /// As [`Spliced::parts`], for a range of its bytes.
    pub fn parts_in(&self, range: Range<usize>) -> impl Iterator<Item = &[u8]> {
        let clipped = self.parts().scan(0, move |at, part| {
            let start = std::mem::replace(at, *at + part.len());
            let to_offset = |position: usize| position.saturating_sub(start).min(part.len());
            (start < range.end).then(|| &part[to_offset(range.start)..to_offset(range.end)])
        });
        clipped.filter(|part| !part.is_empty())
    }

    /// As [`Spliced::parts`], owned.
    pub fn into_parts(self) -> Vec<SharedBytes> {
        let buffer = SharedBytes::from(self.buffer);
        let mut parts = Vec::new();
        let mut from = 0;
        for (at, bytes) in self.inserts {
            parts.extend([buffer.slice(std::mem::replace(&mut from, at)..at), bytes]);
        }
        parts.push(buffer.slice(from..buffer.len()));
        parts.retain(|part| !part.is_empty());
        parts
    }

    pub fn to_vec(&self) -> Vec<u8> {
        self.parts().collect::<Vec<_>>().concat()
    }
}

impl From<Vec<u8>> for Spliced {
    #[inline]
    fn from(buffer: Vec<u8>) -> Spliced {
        Spliced { buffer, inserts: Vec::new(), inserted_bytes: 0 }
    }
}

relocate_fields!(SharedBytes: block);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::rng::Rng;

    #[test]
    fn only_a_part_that_fills_its_block_is_taken_over() {
        let block = SharedBytes::from(vec![7; 100_000]);
        let taken = block.take_over(&block[30..99_990]).expect("it fills the block");
        assert_eq!((taken.as_ptr(), taken.len()), (block[30..].as_ptr(), 99_960));
        assert_eq!(block.take_over(&block[..50_000]), None);
        let elsewhere = vec![7; 100_000];
        assert_eq!(block.take_over(&elsewhere), None);
        assert_eq!(taken.take_over(&block), None);
    }

    #[test]
    fn a_change_shows_to_no_other_holder() {
        let mut rng = Rng::new(1);
        for _ in 0..300 {
            let mut model: Vec<u8> = (3..40).collect();
            let mut bytes = SharedBytes::from((0..50).collect::<Vec<u8>>()).slice(3..40);
            let mut others = Vec::new();
            for step in 0..10 {
                if rng.below(4) == 0 {
                    others.push((bytes.clone(), model.clone()));
                }
                let offset = rng.below(model.len() as u64 + 9) as usize;
                let new = vec![100 + step; rng.below(9) as usize];
                bytes.write_at(offset, &new);
                model.resize(model.len().max(offset + new.len()), 0);
                model[offset..][..new.len()].copy_from_slice(&new);
                assert_eq!(*bytes, *model);
            }
            assert!(others.iter().all(|(bytes, model)| **bytes == **model));
        }
    }

    #[test]
    fn spliced_bytes_read_as_one_buffer() {
        let mut rng = Rng::new(2);
        for _ in 0..300 {
            let mut spliced = Spliced::default();
            let mut model = Vec::new();
            let mut ends = vec![0];
            for step in 0..12 {
                let new = vec![step; 1 + rng.below(5) as usize];
                model.extend_from_slice(&new);
                ends.push(model.len());
                match rng.below(2) {
                    0 => spliced.buffer.extend_from_slice(&new),
                    _ => spliced.insert(spliced.buffer.len(), new.into()),
                }
            }
            let len = ends[rng.below(13) as usize];
            spliced.truncate(len);
            model.truncate(len);
            assert_eq!((spliced.len(), spliced.to_vec()), (len, model.clone()));
            let [a, b] = [(); 2].map(|()| rng.below(len as u64 + 1) as usize);
            let range = a.min(b)..a.max(b);
            assert_eq!(spliced.parts_in(range.clone()).collect::<Vec<_>>().concat(), model[range]);
            let parts = spliced.into_parts();
            assert_eq!(parts.iter().map(|part| &part[..]).collect::<Vec<_>>().concat(), model);
        }
    }
}
