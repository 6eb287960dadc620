//! An ordered map whose copies share their nodes: a copy-on-write B-tree.
//!
//! A copy takes constant time, and the next change copies one path. Nodes split, but are removed
//! only when empty.

use std::borrow::Borrow;
use std::sync::Arc;

use crate::defrag::{Defrag, Relocate};
use crate::table::alloc_size;

const FANOUT: usize = if cfg!(test) { 4 } else { 64 };

/// The reference counts in front of an `Arc`'s contents.
pub(super) const ARC_HEADER_BYTES: usize = 2 * size_of::<usize>();

#[derive(Clone)]
pub(super) struct Tree<K, V> {
    root: Node<K, V>,
    memory_bytes: usize,
}

/// Invariant: only the root may be empty, and no vector has spare capacity.
#[derive(Clone)]
enum Node<K, V> {
    Leaf(Vec<(K, V)>),
    /// Each child with its first key.
    Branch(Vec<(K, Arc<Node<K, V>>)>),
}

impl<K: Ord + Clone, V: Clone> Tree<K, V> {
    /// The memory of the nodes, without what keys and values own.
    pub(super) fn memory_bytes(&self) -> usize {
        self.memory_bytes
    }

    pub(super) fn get<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&V>
    where
        K: Borrow<Q>,
    {
        self.floor(key).filter(|(found, _)| found.borrow() == key).map(|(_, value)| value)
    }

    /// The last entry whose key is not greater than `key`.
    pub(super) fn floor<Q: Ord + ?Sized>(&self, key: &Q) -> Option<&(K, V)>
    where
        K: Borrow<Q>,
    {
        let mut node = &self.root;
        loop {
            match node {
                Node::Leaf(entries) => return Some(&entries[floor_of(entries, key)?]),
                Node::Branch(children) => node = &children[floor_of(children, key)?].1,
            }
        }
    }

    /// As [`Tree::floor`], for a change of the value. The third part is the next entry's key.
    pub(super) fn floor_mut(&mut self, key: &K) -> Option<(K, &mut V, Option<K>)> {
        let (mut node, mut next) = (&mut self.root, None);
        loop {
            match node {
                Node::Leaf(entries) => {
                    let at = floor_of(entries, key)?;
                    let next = entries.get(at + 1).map(|it| it.0.clone()).or(next);
                    return Some((entries[at].0.clone(), &mut entries[at].1, next));
                }
                Node::Branch(children) => {
                    let at = floor_of(children, key)?;
                    next = children.get(at + 1).map(|it| it.0.clone()).or(next);
                    node = Arc::make_mut(&mut children[at].1);
                }
            }
        }
    }

    pub(super) fn last(&self) -> Option<&(K, V)> {
        let mut node = &self.root;
        loop {
            match node {
                Node::Leaf(entries) => return entries.last(),
                Node::Branch(children) => node = &children.last()?.1,
            }
        }
    }

    /// Visits entries while `visit` returns true. It begins at the floor of `from`. If there is
    /// none, an ascending visit begins at the first entry.
    pub(super) fn scan<'t, Q: Ord + ?Sized>(
        &'t self,
        from: &Q,
        is_descending: bool,
        mut visit: impl FnMut(&'t K, &'t V) -> bool,
    ) where
        K: Borrow<Q>,
    {
        self.root.scan(from, is_descending, &mut visit);
    }

    /// Inserts, replaces or removes a value. Returns the previous one.
    pub(super) fn set(&mut self, key: K, value: Option<V>) -> Option<V> {
        let (root, bytes) = (&mut self.root, &mut self.memory_bytes);
        let old = root.set(key, value, bytes);
        if let Some(right) = root.split(bytes) {
            *root = Node::Branch(vec![std::mem::take(root).into_child(bytes), right]);
            *bytes += root.vector_bytes();
        }
        while let Node::Branch(children) = root
            && children.len() == 1
        {
            *bytes -= alloc_size(size_of_val(&children[..])) + Node::<K, V>::SHARED_BYTES;
            *root = Arc::unwrap_or_clone(children.remove(0).1);
        }
        old
    }

    /// Frees about `budget` entries of a discarded tree, and deducts them. True once all are gone.
    pub(super) fn drain(&mut self, budget: &mut usize) -> bool {
        self.root.drain(budget)
    }
}

impl<K: Ord + Clone, V: Clone> Node<K, V> {
    /// The allocation of a node other than the root.
    const SHARED_BYTES: usize = alloc_size(ARC_HEADER_BYTES + size_of::<Self>());

    fn first_key(&self) -> Option<&K> {
        match self {
            Node::Leaf(entries) => entries.first().map(|it| &it.0),
            Node::Branch(children) => children.first().map(|it| &it.0),
        }
    }

    fn vector_bytes(&self) -> usize {
        alloc_size(match self {
            Node::Leaf(entries) => size_of_val(&entries[..]),
            Node::Branch(children) => size_of_val(&children[..]),
        })
    }

    fn into_child(self, bytes: &mut usize) -> (K, Arc<Self>) {
        *bytes += Self::SHARED_BYTES;
        (self.first_key().expect("both halves of a split have entries").clone(), Arc::new(self))
    }

    fn scan<'t, Q: Ord + ?Sized>(
        &'t self,
        from: &Q,
        is_descending: bool,
        visit: &mut impl FnMut(&'t K, &'t V) -> bool,
    ) -> bool
    where
        K: Borrow<Q>,
    {
        match self {
            Node::Leaf(entries) => {
                scan_entries(entries, from, is_descending, |(key, value)| visit(key, value))
            }
            Node::Branch(children) => scan_entries(children, from, is_descending, |(_, child)| {
                child.scan(from, is_descending, visit)
            }),
        }
    }

    /// The node may end up empty, or with one entry too many.
    fn set(&mut self, key: K, value: Option<V>, bytes: &mut usize) -> Option<V> {
        *bytes -= self.vector_bytes();
        let old = match self {
            Node::Leaf(entries) => match (entries.binary_search_by(|it| it.0.cmp(&key)), value) {
                (Ok(at), Some(value)) => Some(std::mem::replace(&mut entries[at].1, value)),
                (Ok(at), None) => Some(remove(entries, at).1),
                (Err(at), Some(value)) => {
                    insert(entries, at, (key, value));
                    None
                }
                (Err(_), None) => None,
            },
            Node::Branch(children) => {
                let at = floor_of(children, &key).unwrap_or(0);
                let child = Arc::make_mut(&mut children[at].1);
                let old = child.set(key, value, bytes);
                let right = child.split(bytes);
                match child.first_key().cloned() {
                    Some(first) => children[at].0 = first,
                    None => {
                        remove(children, at);
                        *bytes -= Self::SHARED_BYTES;
                    }
                }
                right.into_iter().for_each(|right| insert(children, at + 1, right));
                old
            }
        };
        *bytes += self.vector_bytes();
        old
    }

    /// Moves the upper half of an overfull node to a new one.
    fn split(&mut self, bytes: &mut usize) -> Option<(K, Arc<Self>)> {
        fn upper_half<T>(entries: &mut Vec<T>) -> Option<Vec<T>> {
            let upper = (entries.len() > FANOUT).then(|| entries.split_off(entries.len() / 2))?;
            // The allocator would keep the whole block.
            *entries = Vec::from_iter(entries.drain(..));
            Some(upper)
        }
        let before = self.vector_bytes();
        let right = match self {
            Node::Leaf(entries) => Node::Leaf(upper_half(entries)?),
            Node::Branch(children) => Node::Branch(upper_half(children)?),
        };
        *bytes = *bytes - before + self.vector_bytes() + right.vector_bytes();
        Some(right.into_child(bytes))
    }

    fn drain(&mut self, budget: &mut usize) -> bool {
        match self {
            Node::Leaf(entries) => *budget = budget.saturating_sub(std::mem::take(entries).len()),
            Node::Branch(children) => {
                while let Some((_, child)) = children.last_mut() {
                    if *budget == 0 || Arc::get_mut(child).is_some_and(|it| !it.drain(budget)) {
                        return false;
                    }
                    children.pop();
                    *budget = budget.saturating_sub(1);
                }
            }
        }
        true
    }
}

fn floor_of<K: Borrow<Q>, T, Q: Ord + ?Sized>(entries: &[(K, T)], key: &Q) -> Option<usize> {
    entries.partition_point(|it| it.0.borrow() <= key).checked_sub(1)
}

fn scan_entries<'t, K: Borrow<Q>, T, Q: Ord + ?Sized>(
    entries: &'t [(K, T)],
    from: &Q,
    is_descending: bool,
    visit: impl FnMut(&'t (K, T)) -> bool,
) -> bool {
    let floor = floor_of(entries, from);
    match is_descending {
        true => entries[..floor.map_or(0, |at| at + 1)].iter().rev().all(visit),
        false => entries[floor.unwrap_or(0)..].iter().all(visit),
    }
}

fn insert<T>(entries: &mut Vec<T>, at: usize, entry: T) {
    entries.reserve_exact(1);
    entries.insert(at, entry);
}

fn remove<T>(entries: &mut Vec<T>, at: usize) -> T {
    let entry = entries.remove(at);
    *entries = Vec::from_iter(entries.drain(..));
    entry
}

impl<K, V> Default for Tree<K, V> {
    fn default() -> Self {
        Tree { root: Node::default(), memory_bytes: 0 }
    }
}

impl<K, V> Default for Node<K, V> {
    fn default() -> Self {
        Node::Leaf(Vec::new())
    }
}

impl<K, V: Relocate> Relocate for Tree<K, V> {
    fn relocate(&mut self, defrag: &mut Defrag) -> bool {
        self.root.relocate(defrag)
    }
}

/// Leaves shared nodes where they are, since a copy would double them.
impl<K, V: Relocate> Relocate for Node<K, V> {
    fn relocate(&mut self, defrag: &mut Defrag) -> bool {
        match self {
            Node::Leaf(entries) => defrag.vector(entries, |it, defrag| it.1.relocate(defrag)),
            Node::Branch(children) => defrag.vector(children, |(_, child), defrag| {
                defrag.unshared(child).is_none_or(|child| child.relocate(defrag))
            }),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;
    use crate::rng::Rng;

    fn entries_from(tree: &Tree<u64, u64>, from: u64, is_descending: bool) -> Vec<(u64, u64)> {
        let mut all = Vec::new();
        tree.scan(&from, is_descending, |key, value| {
            all.push((*key, *value));
            true
        });
        all
    }

    #[test]
    fn tree_equals_a_sorted_map_and_its_copies_keep_their_entries() {
        let (mut tree, mut model, mut rng) = (Tree::default(), BTreeMap::new(), Rng::new(1));
        for step in 0..3000 {
            let (copy, before) = (tree.clone(), Vec::from_iter(model.clone()));
            let (key, inserts) = (rng.below(150), rng.below(3000) > step);
            let old = if inserts { model.insert(key, step) } else { model.remove(&key) };
            assert_eq!(tree.set(key, inserts.then_some(step)), old);
            assert_eq!(entries_from(&copy, 0, false), before);

            let key = rng.below(150);
            let below =
                Vec::from_iter(model.range(..=key).rev().map(|(key, value)| (*key, *value)));
            assert_eq!(entries_from(&tree, key, true), below);
            assert_eq!(tree.floor(&key), below.first());
            let next = model.range(key + 1..).next().map(|(key, _)| *key);
            assert_eq!(tree.floor_mut(&key).map(|it| it.2), below.first().map(|_| next));
            assert_eq!(tree.last().map(|it| &it.0), model.keys().next_back());
        }
        model.keys().for_each(|key| _ = tree.set(*key, None));
        assert_eq!(tree.memory_bytes(), 0);
    }
}
