//! A counted B+tree of members ordered by score, then bytes: ranks, ranges and neighbours in
//! O(log n).
//!
//! A *separator* (`Child::low`) is no greater than any item of its child and greater than every
//! item before it; its member may have been removed since. The first child of a node has none.
//!
//! Invariant: `Child::count` is the number of items below; no node is empty but an empty root.
//! Removal joins a node that is less than a quarter full with a neighbour where both fit well
//! within one, and leaves it alone otherwise: any two neighbours hold more than a quarter.

use std::cmp::Ordering;

use super::super::alloc_size;
use super::item::Item;
use super::member::Member;
use crate::defrag::Defrag;
use crate::table::prefetch_slice;

/// Items of a leaf: 85 of 12 bytes fill a block of 1 KiB.
const LEAF_MAX: usize = 85;
/// A leaf grows by this many items, rounded up to the allocator's size class.
const LEAF_STEP: usize = 8;
/// Children per inner node. A node briefly holds 64 before it splits.
const INNER_MAX: usize = 63;

const INNER_BYTES: usize = alloc_size((INNER_MAX + 1) * size_of::<Child>());

enum Node {
    Leaf(Vec<Item>),
    Inner(Vec<Child>),
}

struct Child {
    low: Option<Item>,
    count: usize,
    node: Node,
}

pub(super) struct Tree {
    root: Node,
    pub(super) len: usize,
    usage: MemoryUsage,
}

/// Memory accounting.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct MemoryUsage {
    /// The blocks of all leaves.
    leaf_bytes: usize,
    inner_nodes: usize,
}

/// Items of a range of ranks, from both ends.
pub(super) struct Range<'a> {
    tree: &'a Tree,
    start: usize,
    end: usize,
    /// The remaining items of the leaf at each end.
    front: &'a [Item],
    back: &'a [Item],
}

impl Tree {
    pub(super) fn new() -> Self {
        Self { root: Node::Leaf(Vec::new()), len: 0, usage: MemoryUsage::default() }
    }

    /// A tree of items in order; all its nodes but the last ones are full.
    pub(super) fn from_sorted(items: Vec<Item>) -> Self {
        let len = items.len();
        let mut usage = MemoryUsage::default();
        let mut level = grouped(items, LEAF_MAX, LEAF_MAX, |leaf| {
            usage.leaf_bytes += block_bytes(leaf.capacity());
            Child { low: Some(leaf[0].copy()), count: leaf.len(), node: Node::Leaf(leaf) }
        });
        while level.len() > 1 {
            level = grouped(level, INNER_MAX, INNER_MAX + 1, |mut children| {
                usage.inner_nodes += 1;
                let low = children[0].low.take();
                let count = children.iter().map(|child| child.count).sum();
                Child { low, count, node: Node::Inner(children) }
            });
        }
        match level.pop() {
            Some(only) => Self { root: only.node, len, usage },
            None => Self::new(),
        }
    }

    pub(super) fn memory_bytes(&self) -> usize {
        self.usage.leaf_bytes + self.usage.inner_nodes * INNER_BYTES
    }

    /// The partition point: `is_before` must be true for a prefix of the items and false for the
    /// rest. Reading an item's bytes or exact score costs a cache miss.
    pub(super) fn partition(&self, mut is_before: impl FnMut(&Item) -> bool) -> usize {
        let mut rank = 0;
        let mut node = &self.root;
        loop {
            match node {
                Node::Leaf(items) => {
                    prefetch_slice(items);
                    return rank + items.partition_point(is_before);
                }
                Node::Inner(children) => {
                    let index = child_for(children, &mut is_before);
                    rank += children[..index].iter().map(|child| child.count).sum::<usize>();
                    node = &children[index].node;
                }
            }
        }
    }

    /// The rank of an item, or the one it would get.
    pub(super) fn rank(&self, score: f64, bytes: &[u8]) -> usize {
        self.partition(|item| item.compare(score, bytes) == Ordering::Less)
    }

    pub(super) fn range(&self, ranks: std::ops::Range<usize>) -> Range<'_> {
        let end = ranks.end.min(self.len);
        Range { tree: self, start: ranks.start.min(end), end, front: &[], back: &[] }
    }

    /// The member must not be in the tree.
    pub(super) fn insert(&mut self, member: Member) {
        self.len += 1;
        let Some((low, right)) = self.root.insert(Item::new(member), &mut self.usage) else {
            return;
        };
        self.usage.inner_nodes += 1;
        let left = std::mem::replace(&mut self.root, Node::new_inner());
        let Node::Inner(children) = &mut self.root else { unreachable!("it was just made") };
        children.push(Child { low: None, count: left.count(), node: left });
        children.push(Child { low: Some(low), count: right.count(), node: right });
    }

    pub(super) fn remove_at(&mut self, rank: usize) -> Option<Item> {
        if rank >= self.len {
            return None;
        }
        self.len -= 1;
        let item = self.root.remove_at(rank, &mut self.usage);
        while let Node::Inner(children) = &mut self.root {
            if children.len() > 1 {
                break;
            }
            self.root = children.pop().map_or(Node::Leaf(Vec::new()), |only| only.node);
            self.usage.inner_nodes -= 1;
        }
        Some(item)
    }

    /// The item must be in the tree.
    pub(super) fn remove(&mut self, score: f64, bytes: &[u8]) -> Item {
        let item = self.remove_at(self.rank(score, bytes)).expect("a table member is in the tree");
        assert!(item.compare(score, bytes) == Ordering::Equal, "a table member is in the tree");
        item
    }

    /// Frees about `max` items, in whole leaves from the end. Returns true once empty. After the
    /// first call no other method may be used.
    pub(super) fn drain_slice(&mut self, max: usize) -> bool {
        let mut freed = 0;
        while freed < max.max(1) && !self.root.is_empty() {
            freed += self.root.drop_last_leaf(&mut self.usage);
        }
        if self.root.is_empty() {
            *self = Self::new();
            return true;
        }
        self.len = self.len.saturating_sub(freed);
        false
    }

    /// The leaf and index for `rank`, which must exist.
    fn leaf_at(&self, rank: usize) -> (&[Item], usize) {
        let mut remaining = rank;
        let mut node = &self.root;
        loop {
            match node {
                Node::Leaf(items) => return (items, remaining),
                Node::Inner(children) => {
                    node = &children[child_of_rank(children, &mut remaining)].node
                }
            }
        }
    }

    /// Passes each moved member to `on_moved`. Returns false if the budget ran out.
    pub(super) fn relocate(
        &mut self,
        defrag: &mut Defrag,
        on_moved: &mut impl FnMut(&Member),
    ) -> bool {
        self.root.relocate(defrag, on_moved)
    }
}

/// Builds one child from every `size` items, passed in a vector of `capacity`.
fn grouped<T>(
    items: Vec<T>,
    size: usize,
    capacity: usize,
    mut make: impl FnMut(Vec<T>) -> Child,
) -> Vec<Child> {
    let mut children = Vec::with_capacity(items.len().div_ceil(size));
    let mut items = items.into_iter();
    while items.len() > 0 {
        let mut group = Vec::with_capacity(capacity);
        group.extend(items.by_ref().take(size));
        children.push(make(group));
    }
    children
}

/// The child that contains the partition point of `before`.
fn child_for(children: &[Child], before: &mut impl FnMut(&Item) -> bool) -> usize {
    children[1..].partition_point(|child| child.low.as_ref().is_some_and(&mut *before))
}

/// Finds the child that contains `rank`, and makes `rank` relative to it.
fn child_of_rank(children: &[Child], rank: &mut usize) -> usize {
    for (index, child) in children.iter().enumerate() {
        if *rank < child.count {
            return index;
        }
        *rank -= child.count;
    }
    unreachable!("the counts make up the rank's node")
}

/// The allocation size of a leaf with this capacity.
fn block_bytes(capacity: usize) -> usize {
    alloc_size(capacity * size_of::<Item>())
}

impl MemoryUsage {
    /// Moves the items into the smallest block with room for `len`. The allocator would shrink a
    /// block in place, and keep all of it.
    fn resize_leaf(&mut self, items: &mut Vec<Item>, len: usize) {
        let bytes = block_bytes(len.next_multiple_of(LEAF_STEP).min(LEAF_MAX));
        let mut moved = Vec::with_capacity(bytes / size_of::<Item>());
        self.leaf_bytes = self.leaf_bytes + bytes - block_bytes(items.capacity());
        moved.append(items);
        *items = moved;
    }

    fn reserve(&mut self, items: &mut Vec<Item>, more: usize) {
        if items.len() + more > items.capacity() {
            self.resize_leaf(items, items.len() + more);
        }
    }

    fn subtract(&mut self, node: &Node) {
        match node {
            Node::Leaf(items) => self.leaf_bytes -= block_bytes(items.capacity()),
            Node::Inner(_) => self.inner_nodes -= 1,
        }
    }
}

impl Node {
    fn new_inner() -> Self {
        Node::Inner(Vec::with_capacity(INNER_MAX + 1))
    }

    /// Items of a leaf, children of an inner node.
    fn size(&self) -> usize {
        match self {
            Node::Leaf(items) => items.len(),
            Node::Inner(children) => children.len(),
        }
    }

    fn is_empty(&self) -> bool {
        self.size() == 0
    }

    fn count(&self) -> usize {
        match self {
            Node::Leaf(items) => items.len(),
            Node::Inner(children) => children.iter().map(|child| child.count).sum(),
        }
    }

    /// Inserts an item. After a split, returns the separator and the new right node.
    fn insert(&mut self, item: Item, usage: &mut MemoryUsage) -> Option<(Item, Node)> {
        match self {
            Node::Leaf(items) => insert_into_leaf(items, item, usage),
            Node::Inner(children) => {
                let index = child_for(children, &mut |low| low.compare_to(&item).is_le());
                let child = &mut children[index];
                child.count += 1;
                let (low, node) = child.node.insert(item, usage)?;
                let count = node.count();
                child.count -= count;
                children.insert(index + 1, Child { low: Some(low), count, node });
                split_inner(children, index + 1, usage)
            }
        }
    }

    fn remove_at(&mut self, rank: usize, usage: &mut MemoryUsage) -> Item {
        match self {
            Node::Leaf(items) => items.remove(rank),
            Node::Inner(children) => {
                let mut rank = rank;
                let index = child_of_rank(children, &mut rank);
                children[index].count -= 1;
                let item = children[index].node.remove_at(rank, usage);
                merge_if_underfull(children, index, usage);
                item
            }
        }
    }

    fn drop_last_leaf(&mut self, usage: &mut MemoryUsage) -> usize {
        match self {
            Node::Leaf(items) => {
                let freed = items.len();
                items.clear();
                freed
            }
            Node::Inner(children) => {
                let Some(last) = children.last_mut() else { return 0 };
                let freed = last.node.drop_last_leaf(usage);
                if last.node.is_empty() {
                    usage.subtract(&last.node);
                    children.pop();
                }
                freed
            }
        }
    }

    fn relocate(&mut self, defrag: &mut Defrag, on_moved: &mut impl FnMut(&Member)) -> bool {
        match self {
            Node::Leaf(items) => {
                defrag.buffer(items);
                defrag.each(items.len(), |defrag, at| {
                    items[at].relocate(defrag).into_iter().for_each(&mut *on_moved);
                    true
                })
            }
            Node::Inner(children) => {
                defrag.buffer(children);
                defrag.each(children.len(), |defrag, at| {
                    // A separator gets its own copy, or it would keep the old page alive.
                    if let Some(low) = &mut children[at].low {
                        low.relocate(defrag);
                    }
                    children[at].node.relocate(defrag, on_moved)
                })
            }
        }
    }
}

/// Inserting at either end of a full leaf gives the item a new leaf, so that ascending and
/// descending inserts produce full leaves. Otherwise a full leaf splits in half.
fn insert_into_leaf(
    items: &mut Vec<Item>,
    item: Item,
    usage: &mut MemoryUsage,
) -> Option<(Item, Node)> {
    prefetch_slice(items);
    let at = items.partition_point(|other| other.compare_to(&item).is_lt());
    if items.len() < LEAF_MAX {
        usage.reserve(items, 1);
        items.insert(at, item);
        return None;
    }
    let mut right = Vec::new();
    if at == 0 {
        std::mem::swap(items, &mut right);
    } else if at < LEAF_MAX {
        usage.reserve(&mut right, LEAF_MAX / 2 + 1);
        right.extend(items.drain(LEAF_MAX / 2..));
        usage.resize_leaf(items, LEAF_MAX / 2 + 1);
    }
    let (leaf, at) = match at.checked_sub(items.len()) {
        Some(right_index) if right_index > 0 || right.is_empty() => (&mut right, right_index),
        _ => (items, at),
    };
    usage.reserve(leaf, 1);
    leaf.insert(at, item);
    Some((right[0].copy(), Node::Leaf(right)))
}

/// Splits an inner node that has one child too many, `added` being the new one.
fn split_inner(
    children: &mut Vec<Child>,
    added: usize,
    usage: &mut MemoryUsage,
) -> Option<(Item, Node)> {
    if children.len() <= INNER_MAX {
        return None;
    }
    usage.inner_nodes += 1;
    let at = if added + 1 == children.len() { added } else { children.len() / 2 };
    let mut right = Vec::with_capacity(INNER_MAX + 1);
    right.extend(children.drain(at..));
    let low = right[0].low.take().expect("every child but the first has a separator");
    Some((low, Node::Inner(right)))
}

/// After a removal below `children[index]`: drops it if empty, joins it if small.
fn merge_if_underfull(children: &mut Vec<Child>, index: usize, usage: &mut MemoryUsage) {
    let (size, max) = match &children[index].node {
        Node::Leaf(items) => (items.len(), LEAF_MAX),
        Node::Inner(below) => (below.len(), INNER_MAX),
    };
    if size == 0 {
        usage.subtract(&children.remove(index).node);
        if let Some(first) = children.first_mut() {
            first.low = None;
        }
        return;
    }
    if size >= max / 4 {
        return;
    }
    for left in [Some(index), index.checked_sub(1)].into_iter().flatten() {
        let Some(right) = children.get(left + 1) else { continue };
        if children[left].node.size() + right.node.size() <= max / 4 * 3 {
            let right = children.remove(left + 1);
            join(&mut children[left], right, usage);
            return;
        }
    }
}

fn join(left: &mut Child, right: Child, usage: &mut MemoryUsage) {
    left.count += right.count;
    usage.subtract(&right.node);
    match (&mut left.node, right.node) {
        (Node::Leaf(items), Node::Leaf(more)) => {
            usage.reserve(items, more.len());
            items.extend(more);
        }
        (Node::Inner(children), Node::Inner(mut more)) => {
            if let Some(first) = more.first_mut() {
                first.low = right.low;
            }
            children.extend(more);
        }
        _ => unreachable!("all leaves are at one depth"),
    }
}

impl<'a> Iterator for Range<'a> {
    type Item = &'a Item;

    #[inline]
    fn next(&mut self) -> Option<&'a Item> {
        if self.start >= self.end {
            return None;
        }
        if self.front.is_empty() {
            let (leaf, index) = self.tree.leaf_at(self.start);
            self.front = &leaf[index..];
        }
        let (item, rest) = self.front.split_first()?;
        self.front = rest;
        self.start += 1;
        Some(item)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.end - self.start, Some(self.end - self.start))
    }
}

impl DoubleEndedIterator for Range<'_> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.start >= self.end {
            return None;
        }
        if self.back.is_empty() {
            let (leaf, index) = self.tree.leaf_at(self.end - 1);
            self.back = &leaf[..=index];
        }
        let (item, rest) = self.back.split_last()?;
        self.back = rest;
        self.end -= 1;
        Some(item)
    }
}

#[cfg(test)]
impl Tree {
    /// Checks the invariants.
    pub(super) fn check(&self) {
        let mut usage = MemoryUsage::default();
        let mut depths = Vec::new();
        let mut last: Option<(f64, Vec<u8>)> = None;
        check_node(&self.root, 0, &mut usage, &mut depths, &mut last);
        assert_eq!(usage, self.usage);
        assert_eq!(self.root.count(), self.len);
        assert!(depths.iter().all(|depth| *depth == depths[0]));
    }
}

#[cfg(test)]
fn check_node(
    node: &Node,
    depth: usize,
    usage: &mut MemoryUsage,
    depths: &mut Vec<usize>,
    last: &mut Option<(f64, Vec<u8>)>,
) {
    let after = |item: &Item, last: &Option<(f64, Vec<u8>)>| {
        last.as_ref().is_none_or(|(score, bytes)| item.compare(*score, bytes).is_gt())
    };
    match node {
        Node::Leaf(items) => {
            assert!(items.capacity() <= LEAF_MAX);
            usage.leaf_bytes += block_bytes(items.capacity());
            depths.push(depth);
            for item in items {
                assert!(after(item, last));
                assert!(item.compare(item.score(), item.bytes()).is_eq());
                *last = Some((item.score(), item.bytes().to_vec()));
            }
        }
        Node::Inner(children) => {
            assert!(children.capacity() == INNER_MAX + 1 && !children.is_empty());
            usage.inner_nodes += 1;
            for (index, child) in children.iter().enumerate() {
                assert_eq!(child.low.is_none(), index == 0);
                assert!(child.low.as_ref().is_none_or(|low| after(low, last)));
                assert!(child.count == child.node.count() && child.count > 0);
                check_node(&child.node, depth + 1, usage, depths, last);
            }
        }
    }
}
