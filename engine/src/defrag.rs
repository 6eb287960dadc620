//! Moves allocations out of sparsely used pages, in bounded steps (ADR 71). A move changes neither
//! contents, order nor capacity, so commands, checkpoints and the accounting cannot notice it.
//!
//! JUSTIFICATION for `unsafe` here: the allocator is asked about raw blocks, and thin pointers are
//! moved as bytes.
#![allow(unsafe_code)]

use std::alloc::{Layout, alloc, dealloc};
use std::collections::VecDeque;
use std::ptr::NonNull;
use std::sync::Arc;

/// Whether a live allocation should move. It gets the address, and the size from there to the end.
pub type ShouldMove = unsafe fn(*const u8, usize) -> bool;

/// Copying this many bytes costs about as much as examining an allocation.
const BYTES_PER_UNIT: usize = 256;
/// Larger allocations have their own pages, and never move.
const MOVED_BYTES_MAX: usize = 64 * 1024;

/// A resumable traversal. If the data changes between two steps, some of it may be skipped or
/// visited twice.
pub struct Defrag {
    should_move: ShouldMove,
    budget: usize,
    /// The positions at which the last step stopped, innermost first.
    path: Vec<usize>,
    pub counts: DefragCounts,
}

#[derive(Clone, Copy, Debug, Default)]
pub struct DefragCounts {
    /// Allocations moved, and left in place.
    pub hits: u64,
    pub misses: u64,
    /// Keys with a moved allocation, and without.
    pub key_hits: u64,
    pub key_misses: u64,
    pub moved_bytes: u64,
}

/// An owner of allocations.
pub trait Relocate {
    /// Returns false if the step's budget ran out first.
    fn relocate(&mut self, defrag: &mut Defrag) -> bool;
}

impl Defrag {
    pub fn new(should_move: ShouldMove) -> Defrag {
        Defrag { should_move, budget: 0, path: Vec::new(), counts: DefragCounts::default() }
    }

    /// Examines about `budget` more allocations of `root`. Returns true at its end.
    pub fn step(&mut self, root: &mut impl Relocate, budget: usize) -> bool {
        self.budget = budget;
        root.relocate(self)
    }

    /// Visits the positions below `len`, from where the last step stopped.
    pub(crate) fn each(
        &mut self,
        len: usize,
        mut visit: impl FnMut(&mut Defrag, usize) -> bool,
    ) -> bool {
        for at in self.path.pop().unwrap_or(0)..len {
            if !visit(self, at) {
                self.path.push(at);
                return false;
            }
            self.path.clear();
            if self.budget == 0 && at + 1 < len {
                self.path.push(at + 1);
                return false;
            }
        }
        self.path.clear();
        true
    }

    pub(crate) fn all(&mut self, parts: &mut [&mut dyn Relocate]) -> bool {
        self.each(parts.len(), |defrag, at| parts[at].relocate(defrag))
    }

    /// Whether the caller should move an allocation now.
    ///
    /// # Safety
    /// Unless `bytes` is 0, a live allocation of the global allocator ends `bytes` after `block`.
    pub(crate) unsafe fn selects(&mut self, block: *const u8, bytes: usize) -> bool {
        if bytes == 0 {
            return false;
        }
        // SAFETY: the caller's promise.
        let moves = unsafe { (self.should_move)(block, bytes) } && bytes <= MOVED_BYTES_MAX;
        // Examining a large allocation may take a system call.
        let work = if moves || bytes > MOVED_BYTES_MAX { bytes.min(MOVED_BYTES_MAX) } else { 0 };
        self.budget = self.budget.saturating_sub(1 + work / BYTES_PER_UNIT);
        self.counts.hits += u64::from(moves);
        self.counts.misses += u64::from(!moves);
        self.counts.moved_bytes += if moves { bytes as u64 } else { 0 };
        moves
    }

    /// Returns the allocation's address, which is new if it was moved.
    ///
    /// # Safety
    /// `block` was allocated with `layout`, and is the only pointer to it.
    pub(crate) unsafe fn block<T>(&mut self, block: NonNull<T>, layout: Layout) -> NonNull<T> {
        let old = block.cast::<u8>();
        // SAFETY: the caller's promise. A selected layout is not empty.
        unsafe {
            let selected = self.selects(old.as_ptr(), layout.size());
            let Some(new) = selected.then(|| alloc(layout)).and_then(NonNull::new) else {
                return block;
            };
            new.copy_from_nonoverlapping(old, layout.size());
            dealloc(old.as_ptr(), layout);
            new.cast()
        }
    }

    /// Moves a vector's buffer, but nothing that its items own.
    pub(crate) fn buffer<T>(&mut self, items: &mut Vec<T>) {
        // SAFETY: a vector's allocation is as large as its capacity.
        if unsafe { self.selects(items.as_ptr().cast(), items.capacity() * size_of::<T>()) } {
            let mut moved = Vec::with_capacity(items.capacity());
            moved.append(items);
            *items = moved;
        }
    }

    /// Whether an `Arc` should be replaced by a copy.
    pub(crate) fn selects_arc<T: ?Sized>(&mut self, arc: &Arc<T>) -> bool {
        // SAFETY: the contents are the end of the allocation, but for padding.
        unsafe { self.selects(Arc::as_ptr(arc).cast(), size_of_val::<T>(arc)) }
    }

    /// Whether a box should be replaced by a copy.
    #[expect(clippy::borrowed_box, reason = "the box proves that this is a whole allocation")]
    pub(crate) fn selects_box<T: ?Sized>(&mut self, boxed: &Box<T>) -> bool {
        // SAFETY: a box's allocation is as large as its contents.
        unsafe { self.selects(std::ptr::from_ref::<T>(boxed).cast(), size_of_val::<T>(boxed)) }
    }

    /// Moves a deque's buffer, and visits its items.
    pub(crate) fn deque<T>(
        &mut self,
        deque: &mut VecDeque<T>,
        mut visit: impl FnMut(&mut T, &mut Defrag) -> bool,
    ) -> bool {
        if self.path.is_empty() && deque.capacity() * size_of::<T>() <= MOVED_BYTES_MAX {
            let mut items = Vec::from(std::mem::take(deque));
            self.buffer(&mut items);
            *deque = items.into();
        }
        self.each(deque.len(), |defrag, at| visit(&mut deque[at], defrag))
    }

    /// Moves a vector's buffer, and visits its items.
    pub(crate) fn vector<T>(
        &mut self,
        items: &mut Vec<T>,
        mut visit: impl FnMut(&mut T, &mut Defrag) -> bool,
    ) -> bool {
        if self.path.is_empty() {
            self.buffer(items);
        }
        self.each(items.len(), |defrag, at| visit(&mut items[at], defrag))
    }

    /// Moves a slice unless it is shared, since a copy would then double it.
    pub(crate) fn unshared_slice<T: Clone>(&mut self, arc: &mut Arc<[T]>) {
        if Arc::strong_count(arc) == 1 && self.selects_arc(arc) {
            *arc = Arc::from(&**arc);
        }
    }

    /// Moves an `Arc` and returns its contents, unless it is shared.
    pub(crate) fn unshared<'a, T: Default>(&mut self, arc: &'a mut Arc<T>) -> Option<&'a mut T> {
        // SAFETY: the value is the end of the allocation, after the counts.
        if unsafe { self.selects(Arc::as_ptr(arc).cast(), size_of::<T>()) } {
            *arc = Arc::new(std::mem::take(Arc::get_mut(arc)?));
        }
        Arc::get_mut(arc)
    }
}

impl<T: Relocate> Relocate for Option<T> {
    fn relocate(&mut self, defrag: &mut Defrag) -> bool {
        self.as_mut().is_none_or(|it| it.relocate(defrag))
    }
}

impl<T: Relocate> Relocate for Box<T> {
    fn relocate(&mut self, defrag: &mut Defrag) -> bool {
        // SAFETY: a box of a sized type has the layout of its pointer, which is the only one.
        unsafe {
            let pointer = std::ptr::from_mut(self).cast::<NonNull<T>>();
            *pointer = defrag.block(*pointer, Layout::new::<T>());
        }
        T::relocate(self, defrag)
    }
}

impl<T: Relocate> Relocate for Vec<T> {
    fn relocate(&mut self, defrag: &mut Defrag) -> bool {
        defrag.vector(self, T::relocate)
    }
}

impl<T: Relocate> Relocate for VecDeque<T> {
    fn relocate(&mut self, defrag: &mut Defrag) -> bool {
        defrag.deque(self, T::relocate)
    }
}

/// Other holders keep the old copy.
impl Relocate for Arc<[u8]> {
    fn relocate(&mut self, defrag: &mut Defrag) -> bool {
        if defrag.selects_arc(self) {
            *self = Arc::from(&**self);
        }
        true
    }
}

impl Relocate for Arc<Vec<u8>> {
    fn relocate(&mut self, defrag: &mut Defrag) -> bool {
        if let Some(bytes) = defrag.unshared(self) {
            defrag.buffer(bytes);
        }
        true
    }
}

/// Implements [`Relocate`] for a type by the fields that own allocations.
macro_rules! relocate_fields {
    ($type:ty) => {
        impl $crate::defrag::Relocate for $type {
            fn relocate(&mut self, _: &mut $crate::defrag::Defrag) -> bool {
                true
            }
        }
    };
    ($type:ty: $field:tt) => {
        impl $crate::defrag::Relocate for $type {
            fn relocate(&mut self, defrag: &mut $crate::defrag::Defrag) -> bool {
                $crate::defrag::Relocate::relocate(&mut self.$field, defrag)
            }
        }
    };
    ($type:ty: $($field:tt),+) => {
        impl $crate::defrag::Relocate for $type {
            fn relocate(&mut self, defrag: &mut $crate::defrag::Defrag) -> bool {
                defrag.all(&mut [$(&mut self.$field),+])
            }
        }
    };
}
pub(crate) use relocate_fields;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::command::testing::{Fixture, contents};

    #[test]
    fn small_steps_reach_all_memory_of_every_type_and_change_nothing() {
        let writes = [
            "SET # @",
            "HSET k # @",
            "HSET # f @",
            "HSETEX k EX 99 FIELDS 1 # @",
            "SADD k #@",
            "SADD # 1 2 3",
            "ZADD k # #@",
            "ZADD # 1 a",
            "RPUSH k @",
            "RPUSH # @",
            "XADD k #-1 f @",
            "XADD # 1-1 f @",
            "XGROUP CREATE k #@ 0 MKSTREAM",
            "XGROUP CREATE k g 0 MKSTREAM;XADD k #-1 f v;XREADGROUP GROUP g #@ STREAMS k >",
        ];
        for write in writes {
            let mut fixture = Fixture::new(1);
            for number in 0..1000 {
                let line = write.replace('#', &number.to_string()).replace('@', &"x".repeat(100));
                for line in line.split(';') {
                    fixture.call(&line.split(' ').map(str::as_bytes).collect::<Vec<_>>());
                }
            }
            let (before, mut defrag) = (contents(fixture.shards()), Defrag::new(|_, _| true));
            let shard = fixture.shards_mut().get_mut(0).unwrap();
            assert!(defrag.step(shard, usize::MAX));
            let (all, bytes) = (defrag.counts, shard.data_bytes() as u64);
            assert!(bytes > 40_000 && all.moved_bytes > bytes / 8 * 7, "{write}: {all:?}, {bytes}");
            let is_done = (0..100_000).any(|_| {
                let hits = defrag.counts.hits;
                let is_done = defrag.step(shard, 20);
                assert!(defrag.counts.hits - hits < 40, "{write}");
                is_done
            });
            assert!(is_done && defrag.counts.hits >= 2 * all.hits, "{write}");
            shard.check_memory();
            assert!(before == contents(fixture.shards()), "{write}");
        }
    }
}
