//! The long form of a list: packed nodes in a deque.
//!
//! Invariant: no node is empty, and `Node::len` equals its array's length. Invariant: a node has
//! more than one item only within the limit it was filled under.
//!
//! A walk (snapshot iteration) numbers the nodes when it begins. Before a numbered node is changed,
//! a copy is kept for the walk; one that is dropped is kept itself. Node numbers ascend, ignoring
//! unnumbered nodes.

use std::borrow::Cow;
use std::collections::VecDeque;
use std::ops::Range;

use super::super::alloc_size;
use super::super::limits::NodeLimit;
use super::super::packed::{Packed, PackedRef, packed_bytes};
use super::super::walk::{NodeWalk, Piece};
use super::End;
use super::body::Body;
use super::item::decode;
use crate::codec::put_bytes;
use crate::defrag::relocate_fields;

/// The per-node allocation overhead.
const NODE_FRAME_BYTES: usize = 12;

/// A head push shifts the first node's bytes, so at this size its items move to the next node.
const HEAD_BYTES_MAX: usize = 1024;

struct Node {
    body: Body,
    /// Cached, so that index lookups need not dereference every node.
    len: u32,
    /// The node's number in the current walk. 0 if already visited or copied, or new.
    walk_ordinal: u32,
}

#[derive(Default)]
pub(super) struct Nodes {
    deque: VecDeque<Node>,
    len: usize,
    /// Memory used by the nodes' bodies.
    packed_bytes: usize,
    /// Bytes saved by compression.
    saved_bytes: usize,
    /// The node changed last, counted from both ends. It stays uncompressed until the next change.
    last_changed: (usize, usize),
    walk: Option<Box<NodeWalk<Body>>>,
}

impl Node {
    fn new(packed: Packed) -> Self {
        let len = packed.len() as u32;
        Self { body: Body::new(packed), len, walk_ordinal: 0 }
    }

    fn len(&self) -> usize {
        self.len as usize
    }

    /// Whether it may take one more item: the node's whole block stays within the limit.
    fn has_capacity(&self, item_len: usize, limit: NodeLimit) -> bool {
        let bytes = self.body.entry_bytes() + packed_bytes(item_len);
        bytes + NODE_FRAME_BYTES <= limit.bytes_max && self.len() < limit.len_max
    }
}

impl Nodes {
    pub(super) fn from_packed(packed: Packed) -> Self {
        let mut nodes = Self::default();
        if !packed.is_empty() {
            nodes.put_node(0, packed);
        }
        nodes
    }

    pub(super) fn len(&self) -> usize {
        self.len
    }

    /// The array of the only node, or an empty one.
    pub(super) fn single(&self) -> Option<Cow<'_, Packed>> {
        match self.deque.len() {
            0 => Some(Cow::Owned(Packed::new())),
            1 => Some(self.deque[0].body.read()),
            _ => None,
        }
    }

    pub(super) fn node_count(&self) -> usize {
        self.deque.len()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        let walk = self.walk.as_ref().map_or(0, |walk| walk.kept_bytes);
        alloc_size(self.deque.capacity() * size_of::<Node>()) + self.packed_bytes + walk
    }

    pub(super) fn saved_bytes(&self) -> usize {
        self.saved_bytes
    }

    pub(super) fn get(&self, index: usize) -> Option<Cow<'_, [u8]>> {
        let (node, index) = self.locate(index)?;
        match self.deque[node].body.read() {
            Cow::Borrowed(packed) => packed.view().get(index).map(Cow::Borrowed),
            Cow::Owned(packed) => packed.view().get(index).map(|item| item.to_vec().into()),
        }
    }

    /// Compresses nodes further than `depth` from both ends, after a change at `index`. A change
    /// affects at most two nodes on each side, and moves at most two across that boundary.
    #[cold]
    pub(super) fn compress(&mut self, index: usize, depth: usize) {
        let count = self.deque.len();
        let inner = depth..count.saturating_sub(depth);
        let changed = self.locate(index).map_or(count, |(node, _)| node);
        // The previously changed node has kept its distance to one of the ends.
        let (from_head, from_tail) =
            std::mem::replace(&mut self.last_changed, (changed, count - changed));
        let centers = [inner.start, inner.end, changed, from_head, count.saturating_sub(from_tail)];
        let neighbors = |node: usize| node.saturating_sub(2)..count.min(node.saturating_add(3));
        for at in centers.into_iter().flat_map(neighbors) {
            let body = &mut self.deque[at].body;
            self.packed_bytes -= body.memory_bytes();
            self.saved_bytes -= body.saved_bytes();
            if !inner.contains(&at) {
                body.open();
            } else if at != changed {
                body.compress();
            }
            self.packed_bytes += body.memory_bytes();
            self.saved_bytes += body.saved_bytes();
        }
    }

    pub(super) fn push(&mut self, end: End, item: &[u8], limit: NodeLimit) {
        let node = match end {
            End::Head => 0,
            End::Tail => self.deque.len().saturating_sub(1),
        };
        let has_capacity = |node: &Node| node.has_capacity(item.len(), limit);
        if (end == End::Tail || self.shorten_head(item.len(), limit))
            && self.deque.get(node).is_some_and(|node| node.len == 0 || has_capacity(node))
        {
            self.edit(node, |packed| {
                packed.make_room(item.len(), limit.bytes_max);
                match end {
                    End::Head => packed.push_front(item),
                    End::Tail => packed.push_back(item),
                }
            });
        } else {
            let at = if end == End::Head { 0 } else { self.deque.len() };
            self.put_node(at, std::iter::once(item).collect());
        }
    }

    /// Before a head push, moves the first node's items to the second node if the first is long, or
    /// if they would fill the second. The first node is then empty until the push. Returns false if
    /// it is long but cannot be emptied, so the new item needs a new node.
    fn shorten_head(&mut self, item_len: usize, limit: NodeLimit) -> bool {
        // Skip compressed lists, where each move could decompress a node.
        let (Some(head), Some(next), 0) = (self.deque.front(), self.deque.get(1), self.saved_bytes)
        else {
            return true;
        };
        let is_long = head.body.entry_bytes() >= HEAD_BYTES_MAX;
        let bytes = head.body.entry_bytes() + next.body.entry_bytes() + NODE_FRAME_BYTES;
        let len = head.len() + next.len();
        if bytes > limit.bytes_max || len > limit.len_max {
            return !is_long;
        }
        if is_long || bytes + packed_bytes(item_len) > limit.bytes_max || len == limit.len_max {
            let mut items = self.edit(0, std::mem::take);
            self.edit(1, |next| next.take_in_front(&mut items, limit.bytes_max));
            self.edit(0, |head| *head = items);
        }
        true
    }

    pub(super) fn insert(&mut self, index: usize, item: &[u8], limit: NodeLimit) {
        let Some((node, offset)) = self.locate(index) else {
            return self.push(End::Tail, item, limit);
        };
        if self.deque[node].has_capacity(item.len(), limit) {
            self.edit(node, |packed| packed.insert(offset, item));
        } else if offset == 0 {
            // Between two nodes: the end of the one before may have room.
            match node.checked_sub(1) {
                Some(before) if self.deque[before].has_capacity(item.len(), limit) => {
                    self.edit(before, |packed| packed.push_back(item));
                }
                _ => self.put_node(node, std::iter::once(item).collect()),
            }
        } else {
            let tail = self.edit(node, |packed| {
                let tail = packed.split_off(offset);
                packed.shrink_to_fit();
                tail
            });
            self.put_node(node + 1, tail);
            if self.deque[node].has_capacity(item.len(), limit) {
                self.edit(node, |packed| packed.push_back(item));
            } else if self.deque[node + 1].has_capacity(item.len(), limit) {
                self.edit(node + 1, |packed| packed.push_front(item));
            } else {
                self.put_node(node + 1, std::iter::once(item).collect());
            }
        }
    }

    pub(super) fn set(&mut self, index: usize, item: &[u8], limit: NodeLimit) {
        let (node, offset) = self.locate(index).expect("the caller has checked the index");
        let packed = self.deque[node].body.read();
        let view = packed.view();
        let position = view.seek(offset).expect("the index is within the node");
        let old_bytes = packed_bytes(view.at(position).len());
        let bytes = view.entry_bytes() - old_bytes + packed_bytes(item.len());
        if bytes + NODE_FRAME_BYTES <= limit.bytes_max || view.len() == 1 {
            self.edit(node, |packed| packed.replace_at(position, item));
        } else {
            self.delete(index..index + 1, limit);
            self.insert(index, item, limit);
        }
    }

    pub(super) fn delete(&mut self, range: Range<usize>, limit: NodeLimit) {
        let Some((first, offset)) = self.locate(range.start) else { return };
        let mut remaining = range.len();
        let mut node = first;
        let mut from = offset;
        // Whole nodes are dropped at once, by one move of the deque.
        let mut dropped_nodes = 0..0;
        while remaining > 0 && node < self.deque.len() {
            let count = remaining.min(self.deque[node].len() - from);
            if count == self.deque[node].len() {
                dropped_nodes = if dropped_nodes.is_empty() {
                    node..node + 1
                } else {
                    dropped_nodes.start..node + 1
                };
            } else {
                self.edit(node, |packed| packed.delete(from, count));
            }
            remaining -= count;
            node += 1;
            from = 0;
        }
        if let Some(walk) = &mut self.walk {
            walk.from = walk.from.saturating_sub(dropped_nodes.len());
        }
        for node in self.deque.drain(dropped_nodes) {
            self.len -= node.len();
            self.packed_bytes -= node.body.memory_bytes();
            self.saved_bytes -= node.body.saved_bytes();
            retain_for_walk(&mut self.walk, node);
        }
        self.join(first, limit);
        self.join(first.saturating_sub(1), limit);
    }

    pub(super) fn range(
        &self,
        range: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = Cow<'_, [u8]>> {
        let (first, offset) = self.locate(range.start).unwrap_or((self.deque.len(), 0));
        let (last, end) = match range.end.checked_sub(1).and_then(|last| self.locate(last)) {
            Some((node, index)) if !range.is_empty() => (node, index + 1),
            _ => (0, 0),
        };
        let nodes = if first <= last && end > 0 { first..last + 1 } else { 0..0 };
        nodes.flat_map(move |node| {
            let from = if node == first { offset } else { 0 };
            let to = if node == last { end } else { self.deque[node].len() };
            self.deque[node].body.items(from..to)
        })
    }

    pub(super) fn drain_slice(&mut self, max: usize) -> bool {
        let mut freed = 0;
        while freed < max.max(1) {
            let Some(node) = self.deque.pop_back() else { break };
            freed += node.len();
            self.len -= node.len();
            self.packed_bytes -= node.body.memory_bytes();
            self.saved_bytes -= node.body.saved_bytes();
        }
        self.deque.is_empty()
    }

    /// Begins a walk: 24 bytes are touched for each node.
    pub(super) fn begin_walk(&mut self) {
        self.walk = Some(NodeWalk::new());
        for (node, number) in self.deque.iter_mut().zip(1..) {
            node.walk_ordinal = number;
        }
    }

    pub(super) fn is_walking(&self) -> bool {
        self.walk.is_some()
    }

    /// The snapshot's next node.
    pub(super) fn next_piece(&mut self) -> Option<Piece> {
        let walk = self.walk.as_mut()?;
        if let Some((number, body)) = walk.kept.pop_front() {
            walk.kept_bytes -= body.memory_bytes();
            return Some(piece_of(number, body.read().view()));
        }
        let remaining = self.deque.range_mut(walk.from.min(self.deque.len())..);
        for (index, node) in remaining.enumerate() {
            if node.walk_ordinal != 0 {
                walk.from += index + 1;
                let number = std::mem::take(&mut node.walk_ordinal);
                return Some(piece_of(number, node.body.read().view()));
            }
        }
        walk.from = self.deque.len();
        None
    }

    pub(super) fn end_walk(&mut self) {
        self.walk = None;
        self.deque.iter_mut().for_each(|node| node.walk_ordinal = 0);
    }

    /// Checks the invariants.
    #[cfg(test)]
    pub(super) fn check(&self) {
        assert!(
            self.deque.iter().all(|node| node.len() == node.body.read().len() && node.len() > 0)
        );
        assert_eq!(self.deque.iter().map(Node::len).sum::<usize>(), self.len);
        let bytes: usize = self.deque.iter().map(|node| node.body.memory_bytes()).sum();
        assert_eq!(bytes, self.packed_bytes);
        let saved: usize = self.deque.iter().map(|node| node.body.saved_bytes()).sum();
        assert_eq!(saved, self.saved_bytes);
    }

    /// The node of an index, and the index within it, found from the nearer end.
    fn locate(&self, index: usize) -> Option<(usize, usize)> {
        if index >= self.len {
            return None;
        }
        if index < self.len / 2 {
            let mut start = 0;
            for (number, node) in self.deque.iter().enumerate() {
                if index < start + node.len() {
                    return Some((number, index - start));
                }
                start += node.len();
            }
        } else {
            let mut start = self.len;
            for (number, node) in self.deque.iter().enumerate().rev() {
                start -= node.len();
                if index >= start {
                    return Some((number, index - start));
                }
            }
        }
        unreachable!("the nodes' lengths make up the list's")
    }

    fn put_node(&mut self, at: usize, packed: Packed) {
        let node = Node::new(packed);
        self.len += node.len();
        self.packed_bytes += node.body.memory_bytes();
        self.deque.insert(at, node);
    }

    /// All node changes go through here, to keep the totals correct.
    fn edit<T>(&mut self, node: usize, change: impl FnOnce(&mut Packed) -> T) -> T {
        let node = &mut self.deque[node];
        if node.walk_ordinal != 0
            && let Some(walk) = &mut self.walk
        {
            let copy = node.body.clone();
            walk.kept_bytes += copy.memory_bytes();
            walk.kept.push_back((node.walk_ordinal, copy));
            node.walk_ordinal = 0;
        }
        self.packed_bytes -= node.body.memory_bytes();
        self.saved_bytes -= node.body.saved_bytes();
        self.len -= node.len();
        let packed = node.body.open();
        let result = change(packed);
        node.len = packed.len() as u32;
        self.packed_bytes += node.body.memory_bytes();
        self.len += node.len();
        result
    }

    /// Merges a node with the next, if together they are well within the limit.
    fn join(&mut self, node: usize, limit: NodeLimit) {
        let Some([one, two]) =
            self.deque.get(node).zip(self.deque.get(node + 1)).map(<[_; 2]>::from)
        else {
            return;
        };
        let bytes = one.body.entry_bytes() + two.body.entry_bytes();
        let fits = bytes + NODE_FRAME_BYTES <= limit.bytes_max / 4 * 3
            && one.len() + two.len() <= limit.len_max / 4 * 3;
        // Merge the head node only if that leaves a single node: head pushes would split it again.
        let is_wanted = node > 0 || self.deque.len() == 2;
        if fits
            && is_wanted
            && let Some(two) = self.deque.remove(node + 1)
        {
            self.len -= two.len();
            self.packed_bytes -= two.body.memory_bytes();
            self.saved_bytes -= two.body.saved_bytes();
            if let Some(walk) = &mut self.walk {
                walk.from = walk.from.saturating_sub(1);
            }
            self.edit(node, |packed| packed.append(&two.body.read()));
            retain_for_walk(&mut self.walk, two);
        }
    }
}

/// Retains a removed node if the current walk still needs it.
fn retain_for_walk(walk: &mut Option<Box<NodeWalk<Body>>>, node: Node) {
    if node.walk_ordinal != 0
        && let Some(walk) = walk
    {
        walk.kept_bytes += node.body.memory_bytes();
        walk.kept.push_back((node.walk_ordinal, node.body));
    }
}

fn piece_of(number: u32, packed: PackedRef<'_>) -> Piece {
    let mut bytes = Vec::with_capacity(packed.entry_bytes());
    packed.iter().for_each(|item| put_bytes(&mut bytes, &decode(item)));
    Piece { elements: packed.len() as u64, ordinal: u64::from(number), bytes }
}

impl Clone for Nodes {
    fn clone(&self) -> Self {
        let copy = |node: &Node| Node { body: node.body.clone(), len: node.len, walk_ordinal: 0 };
        let deque: VecDeque<Node> = self.deque.iter().map(copy).collect();
        let packed_bytes = deque.iter().map(|node| node.body.memory_bytes()).sum();
        Self { deque, packed_bytes, walk: None, ..*self }
    }
}

relocate_fields!(Nodes: deque);
relocate_fields!(Node: body);
