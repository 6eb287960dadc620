//! Mutators of lists. Positions count from the front, from 0.

use super::entry::{Value, ValueMut};
use super::undo_log::Part;
use super::update::{Collection, Update};
use crate::codec::put_bytes;
use crate::effect::removal::Removal;
use crate::effect::{EFFECT_BYTES, Kind};
use crate::error::CommandResult;
use crate::value::List;
use crate::value::list::End;

impl Collection for List {
    fn empty() -> Value {
        Value::List(List::new())
    }

    fn of(value: ValueMut<'_>) -> Option<&mut List> {
        match value {
            ValueMut::List(list) => Some(list),
            _ => None,
        }
    }

    fn len(&self) -> usize {
        List::len(self)
    }

    fn memory_bytes(&self) -> usize {
        List::memory_bytes(self)
    }
}

impl Update<'_, List> {
    pub fn push_front(&mut self, element: &[u8]) {
        self.save(|_| Part::Inserted(0));
        self.value.push(End::Head, element, self.limits);
        self.emit(Kind::ListPushFront, |a| a.bytes(element));
    }

    pub fn push_back(&mut self, element: &[u8]) {
        self.save(|list| Part::Inserted(list.len()));
        self.value.push(End::Tail, element, self.limits);
        self.emit(Kind::ListPushBack, |a| a.bytes(element));
    }

    /// Removes `count` elements from the front. False if `count` is 0 or too large.
    pub(crate) fn drop_front(&mut self, count: usize) -> bool {
        if count == 0 || count > self.value.len() {
            return false;
        }
        self.save_range(0..count);
        self.value.delete(0..count, self.limits);
        self.emit(Kind::ListPopFront, |a| a.varint(count as u64));
        true
    }

    /// Removes `count` elements from the back. False if `count` is 0 or too large.
    pub(crate) fn drop_back(&mut self, count: usize) -> bool {
        let len = self.value.len();
        if count == 0 || count > len {
            return false;
        }
        self.save_range(len - count..len);
        self.value.delete(len - count..len, self.limits);
        self.emit(Kind::ListPopBack, |a| a.varint(count as u64));
        true
    }

    /// Replaces an element. Returns whether there is one at `index`.
    pub fn set(&mut self, index: usize, element: &[u8]) -> bool {
        let exists = index < self.value.len();
        if exists {
            self.save_range(index..index + 1);
            self.save(|_| Part::Inserted(index));
            self.value.set(index as i64, element, self.limits);
            self.emit(Kind::ListSet, |a| a.varint(index as u64).bytes(element));
        }
        exists
    }

    /// Inserts an element at `index`. False if `index` exceeds the length.
    pub fn insert(&mut self, index: usize, element: &[u8]) -> bool {
        let fits = index <= self.value.len();
        if fits {
            self.save(|_| Part::Inserted(index));
            self.value.insert(index, element, self.limits);
            self.emit(Kind::ListInsert, |a| a.varint(index as u64).bytes(element));
        }
        fits
    }

    /// Removes `count` elements from `index` on. Returns whether all of them were there.
    pub(crate) fn remove_range(&mut self, index: usize, count: usize) -> bool {
        let fits = index.checked_add(count).is_some_and(|end| end <= self.value.len());
        if fits && count > 0 {
            self.save_range(index..index + count);
            self.value.delete(index..index + count, self.limits);
            self.emit(Kind::ListRemove, |a| a.varint(index as u64).varint(count as u64));
        }
        fits
    }

    /// Removes the elements at these ascending indexes. They are all that equal `element` from the
    /// first index to the last.
    pub(crate) fn remove_matches(&mut self, indexes: &[usize], element: &[u8]) -> CommandResult {
        if indexes.len() == 1 || self.lists_removal(indexes.len() * EFFECT_BYTES) {
            self.check_room(indexes.len() * EFFECT_BYTES)?;
            indexes.iter().rev().for_each(|at| _ = self.remove_range(*at, 1));
        } else if let Some((last, others)) = indexes.split_last() {
            self.check_room(element.len() + 2 * EFFECT_BYTES)?;
            self.remove_range(*last, 1);
            self.remove_compactly(others, element);
        }
        Ok(())
    }

    /// Replays [`Removal::Matches`]. Returns whether there were so many.
    pub(crate) fn replay_matches(&mut self, start: usize, count: usize, element: &[u8]) -> bool {
        let (len, start) = (self.value.len(), start.min(self.value.len()));
        let matches = (start..).zip(self.value.range(start..len)).filter(|(_, it)| *it == element);
        let indexes = Vec::from_iter(matches.map(|(at, _)| at).take(count));
        let fits = indexes.len() == count;
        if fits {
            self.remove_compactly(&indexes, element);
        }
        fits
    }

    fn remove_compactly(&mut self, indexes: &[usize], element: &[u8]) {
        let Some(&start) = indexes.first() else { return };
        for run in indexes.chunk_by(|a, b| a + 1 == *b).rev() {
            let range = run[0]..run[0] + run.len();
            self.save_range(range.clone());
            self.value.delete(range, self.limits);
        }
        let removal = Removal::Matches { start, count: indexes.len(), element };
        self.emit(Kind::Extension, |a| removal.write(a));
    }

    fn save_range(&mut self, range: std::ops::Range<usize>) {
        self.save(|list| {
            let at = range.start;
            let count = range.len();
            let mut elements = Vec::new();
            list.range(range).for_each(|element| put_bytes(&mut elements, &element));
            Part::Removed { at, count, elements }
        });
    }
}
