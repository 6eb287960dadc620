//! Consecutive stream entries in one block. They share the first entry's field names if they can.
//!
//! ```text
//! node  := fields:bytes entry*
//! entry := ms:varint seq:varint (length of values << 1 | has fields):varint [fields:bytes] values
//! ```
//! `ms` counts from the node's base id, and so does `seq` within the base's millisecond. No entry
//! depends on another, so a removal only cuts out bytes.

use std::ops::Range;
use std::sync::Arc;

use super::id::Id;
use super::sequence::{Element, Word, Words, take_bytes};
use super::sorted::{Item, arc_bytes};
use crate::defrag::relocate_fields;
use crate::limits::STREAM_NODE_BYTES_MAX;
use crate::table::alloc_size;
use crate::value::limits::EncodingLimits;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamEntry<'a> {
    pub id: Id,
    pub fields: Words<'a>,
    pub values: Words<'a>,
}

impl<'a> StreamEntry<'a> {
    pub fn pairs(self) -> impl Iterator<Item = (Word<'a>, Word<'a>)> {
        self.fields.iter().zip(self.values.iter())
    }
}

#[derive(Clone)]
pub(super) struct Node {
    base: Id,
    /// Id of the last entry.
    pub last: Id,
    len: u32,
    /// Entries ever appended. As in Redis, removals make no room for more.
    appended: u32,
    bytes: Arc<Vec<u8>>,
}

impl Item for Node {
    type Key = Id;

    fn rank(id: &Id) -> Id {
        *id
    }

    fn key(&self) -> &Id {
        &self.last
    }

    fn owned_bytes(&self) -> usize {
        arc_bytes(size_of::<Vec<u8>>()) + alloc_size(self.bytes.capacity())
    }
}

/// Three numbers of ten bytes at most, and two lengths of five.
const HEAD_BYTES_MAX: usize = 40;

impl Node {
    pub(super) fn new(entry: StreamEntry<'_>) -> Node {
        let len = HEAD_BYTES_MAX + entry.fields.bytes().len() + entry.values.bytes().len();
        let mut bytes = Vec::with_capacity(alloc_size(len));
        entry.fields.put(&mut bytes);
        put_entry(&mut bytes, Id::ZERO, None, entry.values);
        Node { base: entry.id, last: entry.id, len: 1, appended: 1, bytes: Arc::new(bytes) }
    }

    pub(super) fn len(&self) -> usize {
        self.len as usize
    }

    /// Appends an entry with a higher id than all others; false if the node is full.
    pub(super) fn push(&mut self, entry: StreamEntry<'_>, limits: &EncodingLimits) -> bool {
        let entry_fields = (entry.fields != self.entries().fields).then_some(entry.fields);
        let fields_bytes = entry_fields.map_or(0, |fields| fields.bytes().len());
        let len = self.bytes.len() + HEAD_BYTES_MAX + fields_bytes + entry.values.bytes().len();
        let exceeds = |amount: usize, max: usize| max != 0 && amount > max;
        if exceeds(self.appended as usize + 1, limits.stream_node_max_entries)
            || exceeds(len, limits.stream_node_max_bytes)
            || len > STREAM_NODE_BYTES_MAX
        {
            self.shrink();
            return false;
        }
        let bytes = Arc::make_mut(&mut self.bytes);
        if len > bytes.capacity() {
            bytes.reserve_exact(len.next_power_of_two() - bytes.len());
        }
        let ms = entry.id.ms - self.base.ms;
        let seq = entry.id.seq - if ms == 0 { self.base.seq } else { 0 };
        put_entry(bytes, Id { ms, seq }, entry_fields, entry.values);
        self.last = entry.id;
        self.len += 1;
        self.appended = self.appended.saturating_add(1);
        true
    }

    pub(super) fn entries(&self) -> Entries<'_> {
        let mut rest = &self.bytes[..];
        let fields = Words::new(Element::take(&mut rest).unwrap_or_default());
        Entries { base: self.base, fields, rest }
    }

    /// Removes the entries at these indexes. At least one other entry stays.
    pub(super) fn remove(&mut self, indexes: Range<usize>) {
        assert!(indexes.end <= self.len() && indexes.len() < self.len(), "a node is never empty");
        let mut entries = self.entries();
        let before = entries.by_ref().take(indexes.start).last().map(|entry| entry.id);
        let start = self.bytes.len() - entries.rest.len();
        entries.by_ref().take(indexes.len()).for_each(drop);
        let end = self.bytes.len() - entries.rest.len();
        if let Some(before) = before.filter(|_| end == self.bytes.len()) {
            self.last = before;
        }
        Arc::make_mut(&mut self.bytes).drain(start..end);
        self.len -= indexes.len() as u32;
        if self.bytes.len() < self.bytes.capacity() / 4 {
            self.shrink();
        }
    }

    /// Copies the bytes, because the allocator would shrink in place and keep the whole block.
    fn shrink(&mut self) {
        if alloc_size(self.bytes.len()) < alloc_size(self.bytes.capacity()) {
            self.bytes = Arc::new(self.bytes.to_vec());
        }
    }
}

fn put_entry(out: &mut Vec<u8>, offset: Id, entry_fields: Option<Words<'_>>, values: Words<'_>) {
    offset.put(out);
    ((values.bytes().len() as u64) << 1 | u64::from(entry_fields.is_some())).put(out);
    if let Some(fields) = entry_fields {
        fields.put(out);
    }
    out.extend_from_slice(values.bytes());
}

pub(super) struct Entries<'a> {
    base: Id,
    fields: Words<'a>,
    rest: &'a [u8],
}

impl<'a> Iterator for Entries<'a> {
    type Item = StreamEntry<'a>;

    #[inline]
    fn next(&mut self) -> Option<StreamEntry<'a>> {
        let rest = &mut self.rest;
        let (Id { ms, seq }, head) = (Id::take(rest)?, u64::take(rest)?);
        let id = Id { ms: self.base.ms + ms, seq: seq + if ms == 0 { self.base.seq } else { 0 } };
        let fields = if head & 1 == 0 { self.fields } else { Words::new(Element::take(rest)?) };
        Some(StreamEntry { id, fields, values: Words::new(take_bytes(rest, head >> 1)?) })
    }
}

relocate_fields!(Node: bytes);
