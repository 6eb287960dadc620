//! Lists: one packed array while small, then a deque of packed nodes.
//!
//! No operation on a long list costs more than a walk over its nodes' lengths (24 bytes each, side
//! by side) and work within two nodes; those that must read items (`remove`, `positions`) read
//! them once.
//!
//! # Layout
//! this file: the value and its encodings · `nodes` the deque · `body` a node's items ·
//! `item` an item's form in memory · `search` by value

mod body;
mod item;
mod nodes;
mod search;
#[cfg(test)]
mod tests;

use std::borrow::Cow;
use std::fmt;
use std::ops::Range;

pub use item::Item;
use item::Stored;
use nodes::Nodes;

use super::compact::{Compact, Form, Never};
use super::limits::{EncodingLimits, NodeLimit};
use super::packed::{Packed, packed_bytes};
use super::thin::ThinBox;
use super::walk::Piece;
use crate::defrag::relocate_fields;

type Repr = Compact<Packed, ThinBox<Nodes>, Never>;

/// A listpack's header and terminator, which Redis includes in size comparisons.
const LISTPACK_FRAME_BYTES: usize = 7;

pub struct List {
    repr: Repr,
}

/// An end of a list.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// Index 0, Redis's left.
    Head,
    /// Index -1, Redis's right.
    Tail,
}

impl NodeLimit {
    /// Whether `len` entries of `entry_bytes` in total fit in one listpack.
    fn admits(self, entry_bytes: usize, len: usize) -> bool {
        entry_bytes + LISTPACK_FRAME_BYTES <= self.bytes_max && len <= self.len_max
    }
}

impl List {
    pub fn new() -> Self {
        Self { repr: Repr::new(Form::A(Packed::new())) }
    }

    pub fn len(&self) -> usize {
        match self.repr.get() {
            Form::A(packed) => packed.len(),
            Form::B(nodes) => nodes.len(),
            Form::C(never) => match never {},
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The name that OBJECT ENCODING reports.
    pub fn encoding(&self) -> &'static str {
        match self.repr.get() {
            Form::A(_) => "listpack",
            Form::B(_) => "quicklist",
            Form::C(never) => match never {},
        }
    }

    /// Converts to nodes if one more item would exceed the limit, as Redis does before a push.
    #[inline(always)]
    fn expect(&mut self, stored_len: usize, limits: &EncodingLimits) {
        let Form::A(packed) = self.repr.get() else { return };
        let bytes = packed.entry_bytes() + packed_bytes(stored_len);
        if !limits.list_listpack().admits(bytes, packed.len() + 1) {
            self.convert_to_nodes();
        }
    }

    #[inline(always)]
    pub fn push(&mut self, end: End, item: &[u8], limits: &EncodingLimits) {
        let item = &*Stored::of(item);
        self.expect(item.len(), limits);
        match (self.repr.get_mut(), end) {
            (Form::A(mut packed), End::Head) => packed.push_front(item),
            (Form::A(mut packed), End::Tail) => packed.push_back(item),
            (Form::B(mut nodes), _) => nodes.push(end, item, limits.list_node()),
            (Form::C(_), _) => unreachable!("a list has two forms"),
        }
        self.compress(if end == End::Head { 0 } else { usize::MAX }, limits);
    }

    pub fn pop(&mut self, end: End, limits: &EncodingLimits) -> Option<Vec<u8>> {
        let last = self.len().checked_sub(1)?;
        let index = if end == End::Head { 0 } else { last };
        let item = self.at(index)?.into_owned();
        self.delete(index..index + 1, limits);
        Some(item)
    }

    /// Resolves an index. Negative indexes count from the end.
    pub fn index_of(&self, index: i64) -> Option<usize> {
        let len = self.len();
        let index = match usize::try_from(index) {
            Ok(index) => index,
            Err(_) => len.checked_sub(usize::try_from(index.unsigned_abs()).ok()?)?,
        };
        (index < len).then_some(index)
    }

    /// Negative indexes count from the end.
    pub fn get(&self, index: i64) -> Option<Item<'_>> {
        self.at(self.index_of(index)?)
    }

    /// Replaces an item. False if `index`, which may be negative, is out of range.
    pub fn set(&mut self, index: i64, item: &[u8], limits: &EncodingLimits) -> bool {
        let Some(index) = self.index_of(index) else { return false };
        let item = &*Stored::of(item);
        self.expect(item.len(), limits);
        match self.repr.get_mut() {
            Form::A(mut packed) => {
                let position = packed.view().seek(index).expect("the index is within");
                packed.replace_at(position, item);
            }
            Form::B(mut nodes) => nodes.set(index, item, limits.list_node()),
            Form::C(_) => unreachable!("a list has two forms"),
        }
        self.compress(index, limits);
        self.convert_back(limits);
        true
    }

    /// Inserts an item before `index`, or at the end.
    pub fn insert(&mut self, index: usize, item: &[u8], limits: &EncodingLimits) {
        let item = &*Stored::of(item);
        self.expect(item.len(), limits);
        match self.repr.get_mut() {
            Form::A(mut packed) => packed.insert(index, item),
            Form::B(mut nodes) => nodes.insert(index, item, limits.list_node()),
            Form::C(_) => unreachable!("a list has two forms"),
        }
        self.compress(index, limits);
    }

    /// Deletes a range, clamped to the length. Returns the number deleted.
    pub fn delete(&mut self, range: Range<usize>, limits: &EncodingLimits) -> usize {
        let range = range.start..range.end.min(self.len());
        if range.is_empty() {
            return 0;
        }
        match self.repr.get_mut() {
            Form::A(mut packed) => {
                packed.delete(range.start, range.len());
            }
            Form::B(mut nodes) => nodes.delete(range.clone(), limits.list_node()),
            Form::C(_) => unreachable!("a list has two forms"),
        }
        self.compress(range.start, limits);
        self.convert_back(limits);
        range.len()
    }

    /// Keeps a range of indices only.
    pub fn trim(&mut self, range: Range<usize>, limits: &EncodingLimits) {
        let len = self.len();
        if range.is_empty() || range.start >= len {
            *self = Self::new();
            return;
        }
        self.delete(range.end.min(len)..len, limits);
        self.delete(0..range.start, limits);
    }

    /// Items of a range of indices, ascending; `rev` for the other way.
    pub fn range(&self, range: Range<usize>) -> impl DoubleEndedIterator<Item = Item<'_>> {
        self.stored(range).map(Item::from_stored)
    }

    fn stored(&self, range: Range<usize>) -> impl DoubleEndedIterator<Item = Cow<'_, [u8]>> {
        let range = range.start..range.end.min(self.len());
        let (packed, nodes) = match self.repr.get() {
            Form::A(packed) => (Some(packed.iter_range(range)), None),
            Form::B(nodes) => (None, Some(nodes.range(range))),
            Form::C(never) => match never {},
        };
        packed.into_iter().flatten().map(Cow::Borrowed).chain(nodes.into_iter().flatten())
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Item<'_>> {
        self.range(0..self.len())
    }

    /// Packed arrays that hold the items.
    pub fn node_count(&self) -> usize {
        match self.repr.get() {
            Form::A(_) => 1,
            Form::B(nodes) => nodes.node_count(),
            Form::C(never) => match never {},
        }
    }

    pub fn memory_bytes(&self) -> usize {
        let inner = match self.repr.get() {
            Form::A(_) => 0,
            Form::B(nodes) => nodes.memory_bytes(),
            Form::C(never) => match never {},
        };
        self.repr.block_bytes() + inner
    }

    /// Approximate memory use without compression.
    pub fn plain_bytes(&self) -> usize {
        let saved = if let Form::B(nodes) = self.repr.get() { nodes.saved_bytes() } else { 0 };
        self.memory_bytes() + saved
    }

    /// Frees about `max` items of a discarded list, in whole nodes. Returns true once empty.
    pub fn drain_slice(&mut self, max: usize) -> bool {
        if let Form::B(mut nodes) = self.repr.get_mut() {
            return nodes.drain_slice(max);
        }
        *self = Self::new();
        true
    }

    /// Begins a snapshot iteration. Returns false, and does nothing, for a compact encoding.
    pub(crate) fn begin_walk(&mut self) -> bool {
        if let Form::B(mut nodes) = self.repr.get_mut() {
            nodes.begin_walk();
            return true;
        }
        false
    }

    /// The snapshot's next piece, in no particular order.
    pub(crate) fn next_piece(&mut self) -> Option<Piece> {
        match self.repr.get_mut() {
            Form::B(mut nodes) => nodes.next_piece(),
            _ => None,
        }
    }

    /// Ends a walk. A list that has shrunk meanwhile takes its packed form now.
    pub(crate) fn end_walk(&mut self, limits: &EncodingLimits) {
        if let Form::B(mut nodes) = self.repr.get_mut() {
            nodes.end_walk();
        }
        self.convert_back(limits);
    }

    fn at(&self, index: usize) -> Option<Item<'_>> {
        let stored = match self.repr.get() {
            Form::A(packed) => packed.get(index).map(Cow::Borrowed),
            Form::B(nodes) => nodes.get(index),
            Form::C(never) => match never {},
        };
        stored.map(Item::from_stored)
    }

    #[inline]
    fn compress(&mut self, changed: usize, limits: &EncodingLimits) {
        if limits.list_compress_depth > 0
            && let Form::B(mut nodes) = self.repr.get_mut()
        {
            nodes.compress(changed, limits.list_compress_depth);
        }
    }

    fn convert_to_nodes(&mut self) {
        let old = self.repr.replace(Form::A(Packed::new()));
        let Form::A(packed) = old else { unreachable!("only a packed list is converted") };
        self.repr.replace(Form::B(ThinBox::new(Nodes::from_packed(packed))));
    }

    /// Converts back to one packed array if a single node is left and within half the limit. The
    /// margin prevents flapping.
    fn convert_back(&mut self, limits: &EncodingLimits) {
        let Form::B(nodes) = self.repr.get() else { return };
        if nodes.is_walking() {
            // The nodes hold the state of the snapshot iteration.
            return;
        }
        let limit = limits.list_listpack();
        let limit = NodeLimit { bytes_max: limit.bytes_max / 2, len_max: limit.len_max / 2 };
        if let Some(packed) = nodes.single().filter(|packed| {
            let by_len = limits.list_max_listpack_size >= 0;
            let bytes = if by_len { 0 } else { packed.view().entry_bytes() };
            limit.admits(bytes, packed.len())
        }) {
            let packed = packed.view().to_packed();
            self.repr.replace(Form::A(packed));
        }
    }
}

impl Default for List {
    fn default() -> Self {
        Self::new()
    }
}

impl Clone for List {
    fn clone(&self) -> Self {
        let form = match self.repr.get() {
            Form::A(packed) => Form::A(packed.to_packed()),
            Form::B(nodes) => Form::B(ThinBox::new(nodes.clone())),
            Form::C(never) => match never {},
        };
        Self { repr: Repr::new(form) }
    }
}

/// Equal items in equal order, whatever the encodings.
impl PartialEq for List {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len() && self.stored(0..usize::MAX).eq(other.stored(0..usize::MAX))
    }
}

impl Eq for List {}

impl fmt::Debug for List {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter().map(Item::into_owned)).finish()
    }
}

relocate_fields!(List: repr);
