//! Mutators of lists. Positions count from the front, from 0.

use super::entry::{Value, ValueMut};
use super::undo_log::Part;
use super::update::{Collection, Update};
use crate::effect::Kind;
use crate::effect::log::put_bytes;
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
    pub fn drop_front(&mut self, count: usize) -> bool {
        if count == 0 || count > self.value.len() {
            return false;
        }
        self.save_range(0..count);
        self.value.delete(0..count, self.limits);
        self.emit(Kind::ListPopFront, |a| a.varint(count as u64));
        true
    }

    /// Removes `count` elements from the back. False if `count` is 0 or too large.
    pub fn drop_back(&mut self, count: usize) -> bool {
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
    pub fn remove_range(&mut self, index: usize, count: usize) -> bool {
        let fits = index.checked_add(count).is_some_and(|end| end <= self.value.len());
        if fits && count > 0 {
            self.save_range(index..index + count);
            self.value.delete(index..index + count, self.limits);
            self.emit(Kind::ListRemove, |a| a.varint(index as u64).varint(count as u64));
        }
        fits
    }

    fn save_range(&mut self, range: std::ops::Range<usize>) {
        self.save(|list| {
            let (at, count, mut elements) = (range.start, range.len(), Vec::new());
            list.range(range).for_each(|element| put_bytes(&mut elements, &element));
            Part::Removed { at, count, elements }
        });
    }
}
