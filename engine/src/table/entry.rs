//! The entry API: one probe finds either an entry or a vacancy for inserting it.

use super::segment::SlotPosition;
use super::{Entry, Table};

pub enum Probe<'a, E> {
    Occupied(Occupied<'a, E>),
    Vacant(Vacant<'a, E>),
}

pub struct Occupied<'a, E> {
    table: &'a mut Table<E>,
    hash: u64,
    segment_index: usize,
    position: SlotPosition,
}

pub struct Vacant<'a, E> {
    table: &'a mut Table<E>,
    hash: u64,
}

impl<E: Entry> Table<E> {
    #[inline]
    pub fn probe(&mut self, hash: u64, key: &[u8]) -> Probe<'_, E> {
        let segment_index = self.index(hash);
        match self.segments[segment_index].find(hash, key) {
            Some(position) => {
                Probe::Occupied(Occupied { table: self, hash, segment_index, position })
            }
            None => Probe::Vacant(Vacant { table: self, hash }),
        }
    }
}

impl<'a, E: Entry> Occupied<'a, E> {
    pub fn get(&self) -> &E {
        self.table.segments[self.segment_index].at(self.position)
    }

    pub fn get_mut(&mut self) -> &mut E {
        self.table.segments[self.segment_index].at_mut(self.position)
    }

    /// Replaces the entry by one with the same key, and returns the old one.
    pub fn replace(&mut self, entry: E) -> E {
        debug_assert!(entry.key() == self.get().key());
        std::mem::replace(self.get_mut(), entry)
    }

    pub fn remove(self) -> E {
        let entry = self.table.segments[self.segment_index].take(self.hash, self.position);
        self.table.on_removed(self.hash);
        entry
    }
}

impl<'a, E: Entry> Vacant<'a, E> {
    /// Adds the entry of the key that was looked for.
    pub fn insert(self, entry: E) -> &'a mut E {
        debug_assert_eq!(self.hash, self.table.hash(entry.key()));
        self.table.reserve_one(self.hash);
        self.table.len += 1;
        let segment = self.table.segment_mut(self.hash);
        let position = segment.insert(self.hash, entry);
        segment.at_mut(position)
    }
}
