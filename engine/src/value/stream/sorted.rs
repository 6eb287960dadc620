//! A sorted sequence in chunks that clones share. A change copies a shared chunk first, so a clone
//! is a snapshot that costs one pointer for each chunk. Changes at both ends take constant time.
//!
//! Invariant: no chunk is empty, and keys ascend strictly through all chunks.

use std::collections::VecDeque;
use std::sync::Arc;

use super::id::Id;
use crate::defrag::{Defrag, Relocate};
use crate::limits::STREAM_CHUNK_LEN;
use crate::table::alloc_size;

pub(crate) trait Item: Clone {
    type Key: Ord + ?Sized;

    fn key(&self) -> &Self::Key;

    /// A monotonic summary of a key, used to skip chunks in a search.
    fn rank(_: &Self::Key) -> Id {
        Id::ZERO
    }

    /// Size of the allocations that the item owns.
    fn owned_bytes(&self) -> usize {
        0
    }
}

#[derive(Clone)]
pub(crate) struct Sorted<T> {
    chunks: VecDeque<Chunk<T>>,
    len: usize,
    /// Memory used by the chunks and their items.
    bytes: usize,
}

#[derive(Clone)]
struct Chunk<T> {
    /// The rank of the last item. To read the item itself would cost two cache misses.
    last_rank: Id,
    items: Arc<VecDeque<T>>,
}

impl<T> std::ops::Deref for Chunk<T> {
    type Target = VecDeque<T>;

    fn deref(&self) -> &VecDeque<T> {
        &self.items
    }
}

impl<T> Default for Sorted<T> {
    fn default() -> Self {
        Sorted { chunks: VecDeque::new(), len: 0, bytes: 0 }
    }
}

/// A chunk, and an index in it.
type Position = (usize, usize);

impl<T: Item> Sorted<T> {
    pub(crate) fn len(&self) -> usize {
        self.len
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes + alloc_size(self.chunks.capacity() * size_of::<Chunk<T>>())
    }

    pub(crate) fn first(&self) -> Option<&T> {
        self.chunks.front()?.front()
    }

    pub(crate) fn last(&self) -> Option<&T> {
        self.chunks.back()?.back()
    }

    pub(crate) fn get(&self, key: &T::Key) -> Option<&T> {
        self.find(key).map(|(chunk, index)| &self.chunks[chunk][index])
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &T> {
        self.chunks.iter().flat_map(|chunk| chunk.iter())
    }

    /// The items from a key on, ascending.
    pub(crate) fn iter_from<'a>(
        &'a self,
        key: &T::Key,
    ) -> impl Iterator<Item = &'a T> + use<'a, T> {
        let (chunk, mut index) = self.seek(key).unwrap_or((self.chunks.len(), 0));
        self.chunks.range(chunk..).flat_map(move |items| items.range(std::mem::take(&mut index)..))
    }

    /// The items below a key, descending.
    pub(crate) fn iter_below<'a>(
        &'a self,
        key: &T::Key,
    ) -> impl Iterator<Item = &'a T> + use<'a, T> {
        let (chunk, index) = self.seek(key).unwrap_or((self.chunks.len(), 0));
        let part = self.chunks.get(chunk).into_iter().flat_map(move |items| items.range(..index));
        self.chunks.range(..chunk).flat_map(|items| items.iter()).chain(part).rev()
    }

    /// Returns the item that had the same key.
    pub(crate) fn insert(&mut self, item: T) -> Option<T> {
        let (chunk, index) = match self.seek(item.key()) {
            Some((chunk, index)) if self.chunks[chunk][index].key() == item.key() => {
                return Some(self.change_at((chunk, index), |old| std::mem::replace(old, item)));
            }
            Some(position) => self.split_if_full(position),
            None => self.reserve_at_end(),
        };
        self.len += 1;
        self.bytes += item.owned_bytes();
        self.change_chunk(chunk, |items| items.insert(index, item));
        None
    }

    /// Changes an item, which must keep its position in the order.
    pub(crate) fn change<R>(
        &mut self,
        key: &T::Key,
        change: impl FnOnce(&mut T) -> R,
    ) -> Option<R> {
        self.find(key).map(|position| self.change_at(position, change))
    }

    pub(crate) fn change_last<R>(&mut self, change: impl FnOnce(&mut T) -> R) -> Option<R> {
        self.last_position().map(|position| self.change_at(position, change))
    }

    pub(crate) fn change_each(&mut self, mut change: impl FnMut(&mut T)) {
        for chunk in 0..self.chunks.len() {
            for index in 0..self.chunks[chunk].len() {
                self.change_at((chunk, index), &mut change);
            }
        }
    }

    pub(crate) fn remove(&mut self, key: &T::Key) -> Option<T> {
        self.remove_at(self.find(key)?)
    }

    /// One step of lazy freeing. `step` frees part of the last item, or returns false to have it
    /// removed. Returns false when the sequence is empty.
    pub(crate) fn drain_step(&mut self, step: impl FnOnce(&mut T) -> bool) -> bool {
        let Some(last) = self.last_position() else { return false };
        self.change_at(last, step) || self.remove_at(last).is_some()
    }

    fn last_position(&self) -> Option<Position> {
        self.chunks.back().map(|items| (self.chunks.len() - 1, items.len() - 1))
    }

    /// The first item whose key is not below this one.
    fn seek(&self, key: &T::Key) -> Option<Position> {
        if key <= self.first()?.key() {
            return Some((0, 0));
        }
        if key > self.last()?.key() {
            return None;
        }
        let is_below = |item: &T| item.key() < key;
        let rank = T::rank(key);
        let chunk = self.chunks.partition_point(|chunk| {
            chunk.last_rank < rank || chunk.last_rank == rank && chunk.back().is_some_and(is_below)
        });
        Some((chunk, self.chunks[chunk].partition_point(is_below)))
    }

    fn find(&self, key: &T::Key) -> Option<Position> {
        self.seek(key).filter(|&(chunk, index)| self.chunks[chunk][index].key() == key)
    }

    fn split_if_full(&mut self, (chunk, index): Position) -> Position {
        const HALF: usize = STREAM_CHUNK_LEN / 2;
        if self.chunks[chunk].len() < STREAM_CHUNK_LEN {
            return (chunk, index);
        }
        let upper = self.change_chunk(chunk, |items| items.split_off(HALF));
        self.add_chunk(chunk + 1, upper);
        if index <= HALF { (chunk, index) } else { (chunk + 1, index - HALF) }
    }

    fn reserve_at_end(&mut self) -> Position {
        match self.last_position() {
            Some((chunk, index)) if index + 1 < STREAM_CHUNK_LEN => (chunk, index + 1),
            _ => {
                self.add_chunk(self.chunks.len(), VecDeque::with_capacity(1));
                (self.chunks.len() - 1, 0)
            }
        }
    }

    fn add_chunk(&mut self, at: usize, items: VecDeque<T>) {
        self.bytes += chunk_bytes(&items);
        self.chunks.insert(at, Chunk { last_rank: last_rank_of(&items), items: Arc::new(items) });
    }

    fn remove_at(&mut self, (chunk, index): Position) -> Option<T> {
        let item = self.change_chunk(chunk, |items| remove_and_shrink(items, index))?;
        self.len -= 1;
        self.bytes -= item.owned_bytes();
        if self.chunks[chunk].is_empty() {
            self.bytes -= chunk_bytes(&self.chunks[chunk]);
            remove_and_shrink(&mut self.chunks, chunk);
        }
        Some(item)
    }

    fn change_at<R>(&mut self, (chunk, index): Position, change: impl FnOnce(&mut T) -> R) -> R {
        let (before, result, after) = self.change_chunk(chunk, |items| {
            let item = &mut items[index];
            (item.owned_bytes(), change(item), item.owned_bytes())
        });
        self.bytes = self.bytes + after - before;
        result
    }

    /// Counts the growth of the chunk itself. The caller counts what the items own.
    fn change_chunk<R>(&mut self, at: usize, change: impl FnOnce(&mut VecDeque<T>) -> R) -> R {
        let owned_bytes = |items: &VecDeque<T>| items.iter().map(T::owned_bytes).sum::<usize>();
        let Chunk { last_rank, items: chunk } = &mut self.chunks[at];
        self.bytes -= chunk_bytes(chunk);
        if Arc::strong_count(chunk) > 1 {
            // Cloned items may have different capacities.
            self.bytes -= owned_bytes(chunk);
            self.bytes += owned_bytes(Arc::make_mut(chunk));
        }
        let result = change(Arc::make_mut(chunk));
        *last_rank = last_rank_of(chunk);
        self.bytes += chunk_bytes(chunk);
        result
    }
}

/// The allocation size of an `Arc` that holds `bytes`.
pub(crate) const fn arc_bytes(bytes: usize) -> usize {
    alloc_size(2 * size_of::<usize>() + bytes)
}

fn last_rank_of<T: Item>(items: &VecDeque<T>) -> Id {
    items.back().map_or(Id::ZERO, |item| T::rank(item.key()))
}

fn chunk_bytes<T>(items: &VecDeque<T>) -> usize {
    arc_bytes(size_of::<VecDeque<T>>()) + alloc_size(items.capacity() * size_of::<T>())
}

fn remove_and_shrink<T>(items: &mut VecDeque<T>, index: usize) -> Option<T> {
    let item = items.remove(index);
    if items.capacity() > 8 && items.len() < items.capacity() / 4 {
        items.shrink_to(items.capacity() / 4);
    }
    item
}

impl<T> Sorted<T> {
    /// Skips chunks that a snapshot shares. `visit` must keep an item's key and size.
    pub(crate) fn relocate_with(
        &mut self,
        defrag: &mut Defrag,
        mut visit: impl FnMut(&mut T, &mut Defrag) -> bool,
    ) -> bool {
        defrag.deque(&mut self.chunks, |chunk, defrag| {
            defrag.unshared(&mut chunk.items).is_none_or(|items| defrag.deque(items, &mut visit))
        })
    }
}

impl<T: Relocate> Relocate for Sorted<T> {
    fn relocate(&mut self, defrag: &mut Defrag) -> bool {
        self.relocate_with(defrag, T::relocate)
    }
}
