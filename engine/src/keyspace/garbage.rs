//! Lazy freeing. Large values, flushed databases and undo data are freed in slices between turns of
//! the event loop. They count as used memory until then.

use super::entry::{Entry, Value, ValueRef};
use super::seam::Indexes;
use super::series::index::LabelIndex;
use super::shard::Database;
use super::undo_log::Part;
use crate::limits::{EXTENSION_ELEMENT_BYTES, FREED_AT_ONCE_MAX, FREED_WITH_TABLE_MAX};
use crate::table::alloc_size;
use crate::types::Extension;
use crate::types::value::{collections, expiring, strings};

#[derive(Default)]
pub struct Garbage {
    queue: Vec<Discarded>,
    bytes: usize,
}

enum Discarded {
    Value(Value),
    Database(Box<Database>),
    /// Search indexes. Not counted in `Garbage::bytes`.
    Indexes(Box<Indexes>),
    /// Not counted either.
    Labels(Box<LabelIndex>),
    /// Only the `Vec` itself is counted.
    Parts(Vec<Part>),
    /// With the bytes that are counted until it is gone.
    Extension(Extension, usize),
}

impl Garbage {
    /// Memory waiting to be freed, including the queue.
    pub fn bytes(&self) -> usize {
        self.bytes + alloc_size(self.queue.capacity() * size_of::<Discarded>())
    }

    pub fn len(&self) -> usize {
        self.queue.len()
    }

    pub fn is_empty(&self) -> bool {
        self.queue.is_empty()
    }

    /// Frees an entry now if that is quick, else its value in slices later.
    pub(crate) fn add_entry(&mut self, entry: Entry) {
        if entry.resident().map_or(0, elements) > FREED_AT_ONCE_MAX {
            self.enqueue(entry.into_value());
        }
    }

    /// As `add_entry`, for an undo log. A saved stream is a snapshot, which owns little.
    pub(super) fn add_saved_entry(&mut self, entry: Entry) {
        let Some(value) = entry.resident() else { return };
        match value {
            ValueRef::Stream(_) => {}
            ValueRef::Extension(_) => {
                if let Value::Extension(snapshot) = entry.into_value() {
                    self.add_snapshot(snapshot);
                }
            }
            strings!() | collections!() | expiring!() => self.add_entry(entry),
        }
    }

    /// Frees the parts that only this value owns. They are not counted: their size is unknown.
    pub(super) fn add_snapshot(&mut self, mut snapshot: Extension) {
        if !snapshot.drain_slice(FREED_AT_ONCE_MAX) {
            self.queue.push(Discarded::Extension(snapshot, 0));
        }
    }

    /// As [`Garbage::add_entry`] for a value without a key.
    pub(super) fn add_value(&mut self, value: Value) {
        if elements(value.view()) > FREED_AT_ONCE_MAX {
            self.enqueue(value);
        }
    }

    pub(super) fn add_labels_of(&mut self, database: &mut Database) {
        self.queue.extend(database.labels.take().map(Discarded::Labels));
    }

    pub(super) fn add_database(&mut self, mut database: Database) {
        self.add_labels_of(&mut database);
        self.bytes += database.memory_bytes();
        self.queue.push(Discarded::Database(Box::new(database)));
    }

    /// As [`Garbage::add_value`] for collection parts from an undo log.
    pub(super) fn add_parts(&mut self, parts: Vec<Part>) {
        if parts.len() > FREED_AT_ONCE_MAX {
            self.bytes += list_bytes(parts.capacity());
            self.queue.push(Discarded::Parts(parts));
        }
    }

    pub(super) fn add_indexes(&mut self, indexes: Box<Indexes>) {
        self.queue.push(Discarded::Indexes(indexes));
    }

    fn enqueue(&mut self, value: Value) {
        let bytes = value.memory_bytes();
        self.bytes += bytes;
        self.queue.push(match value {
            Value::Extension(value) => Discarded::Extension(value, bytes),
            value => Discarded::Value(value),
        });
    }

    /// Frees up to about `max` elements. Returns how many were freed or looked at: less than
    /// `max` once nothing is left.
    pub(super) fn free_slice(&mut self, max: usize) -> usize {
        let mut work = 0;
        while work < max {
            let Some(mut last) = self.queue.pop() else { break };
            let budget = max - work;
            let done = match &mut last {
                Discarded::Value(value) => {
                    let (bytes, before) = (value.memory_bytes(), undrained(value));
                    let done = drain(value, budget);
                    work += before.saturating_sub(undrained(value)) + 1;
                    self.bytes -= bytes - if done { 0 } else { value.memory_bytes() };
                    done
                }
                Discarded::Labels(index) => {
                    let freed = index.drain_slice(budget);
                    work += freed + 1;
                    freed < budget
                }
                Discarded::Database(database) => {
                    let (bytes, len) = (database.memory_bytes(), database.len());
                    let mut large = Vec::new();
                    let done = database.drain_slice(budget, |entry| {
                        if entry.resident().map_or(0, elements) > FREED_WITH_TABLE_MAX {
                            large.push(entry.into_value());
                        }
                    });
                    work += len - database.len() + 1;
                    self.bytes -= bytes - if done { 0 } else { database.memory_bytes() };
                    for value in large {
                        self.enqueue(value);
                    }
                    done
                }
                Discarded::Extension(value, bytes) => {
                    let done = value.drain_slice(budget);
                    work += if done {
                        budget.min(1 + *bytes / EXTENSION_ELEMENT_BYTES)
                    } else {
                        budget
                    };
                    self.bytes -= if done { *bytes } else { 0 };
                    done
                }
                Discarded::Indexes(indexes) => {
                    work += budget.min(1000);
                    indexes.drain(&mut search::Budget(100_000))
                }
                Discarded::Parts(parts) => {
                    let kept = parts.len().saturating_sub(budget);
                    work += parts.len() - kept;
                    parts.truncate(kept);
                    self.bytes -= if kept == 0 { list_bytes(parts.capacity()) } else { 0 };
                    kept == 0
                }
            };
            if !done {
                self.queue.push(last);
            }
        }
        if self.queue.is_empty() {
            self.queue = Vec::new();
        }
        work
    }
}

fn list_bytes(parts: usize) -> usize {
    alloc_size(parts * size_of::<Part>())
}

/// The approximate number of allocations to free.
fn elements(value: ValueRef<'_>) -> usize {
    match value {
        ValueRef::Integer(_) | ValueRef::Embedded(_) | ValueRef::Raw(_) => 0,
        ValueRef::List(list) => list.len() / 64,
        ValueRef::Set(set) => set.len(),
        ValueRef::Hash(hash) => hash.len(),
        ValueRef::ZSet(zset) => zset.len(),
        ValueRef::Stream(stream) => stream.undrained(),
        ValueRef::ExpiringHash(hash) => hash.element_count(),
        ValueRef::ExpiringSet(set) => set.element_count(),
        ValueRef::Extension(value) => value.elements(),
    }
}

/// The elements left in a partly freed value.
fn undrained(value: &Value) -> usize {
    match value {
        Value::ZSet(zset) => zset.undrained(),
        Value::ExpiringHash(hash) => hash.undrained(),
        Value::ExpiringSet(set) => set.undrained(),
        Value::Integer(_) | Value::Raw(_) | Value::Extension(_) => 0,
        Value::List(_) | Value::Set(_) | Value::Hash(_) | Value::Stream(_) => {
            elements(value.view())
        }
    }
}

fn drain(value: &mut Value, max: usize) -> bool {
    match value {
        Value::Set(set) => set.drain_slice(max),
        Value::Hash(hash) => hash.drain_slice(max),
        Value::ZSet(zset) => zset.drain_slice(max),
        Value::Stream(stream) => stream.drain_slice(max),
        Value::ExpiringHash(hash) => hash.drain_slice(max),
        Value::ExpiringSet(set) => set.drain_slice(max),
        Value::Extension(value) => value.drain_slice(max),
        // A list's elements share blocks.
        Value::List(list) => list.drain_slice(max.saturating_mul(64)),
        Value::Integer(_) | Value::Raw(_) => true,
    }
}

#[cfg(test)]
mod tests {
    use super::super::shard::Shard;
    use super::*;
    use crate::hash::Hasher64;
    use crate::value::limits::EncodingLimits;
    use crate::value::list::End;
    use crate::value::{Hash, List, Set, ZSet};

    fn set(len: usize) -> Value {
        let (limits, hasher) = (EncodingLimits::default(), Hasher64::new([1, 2, 3, 4]));
        let mut set = Set::new();
        (0..len).for_each(|n| {
            set.add(format!("member:{n}").as_bytes(), &limits, &hasher);
        });
        Value::Set(set)
    }

    #[test]
    fn only_large_values_are_freed_lazily() {
        let mut garbage = Garbage::default();
        garbage.add_value(set(FREED_AT_ONCE_MAX));
        garbage.add_entry(Entry::new(b"key", set(FREED_AT_ONCE_MAX), None));
        assert!(garbage.is_empty(), "these are gone");
        garbage.add_value(set(FREED_AT_ONCE_MAX + 1));
        garbage.add_entry(Entry::new(b"key", set(5 * FREED_AT_ONCE_MAX), None));
        assert_eq!(garbage.len(), 2);
        let mut slices = 0;
        while !garbage.is_empty() {
            let done = garbage.free_slice(FREED_AT_ONCE_MAX);
            assert!(done <= FREED_AT_ONCE_MAX * 3 / 2, "{done} elements in a slice");
            slices += 1;
        }
        assert!((4..9).contains(&slices), "six times as much in {slices} slices");
        assert_eq!(garbage.bytes(), 0);
    }

    #[test]
    fn large_undo_log_is_freed_lazily() {
        let parts = |len| (0..len).map(|_| Part::Member(b"member"[..].into(), true)).collect();
        let mut garbage = Garbage::default();
        garbage.add_parts(parts(FREED_AT_ONCE_MAX));
        assert!(garbage.is_empty());
        garbage.add_parts(parts(2 * FREED_AT_ONCE_MAX + 1));
        let slices = [(); 4].map(|()| garbage.free_slice(FREED_AT_ONCE_MAX));
        assert_eq!((slices, garbage.bytes()), ([FREED_AT_ONCE_MAX, FREED_AT_ONCE_MAX, 1, 0], 0));
    }

    #[test]
    fn work_per_slice_is_bounded_for_every_type() {
        let (limits, hasher) = (EncodingLimits::default(), Hasher64::new([1, 2, 3, 4]));
        let mut hash = Hash::new();
        let mut list = List::new();
        let mut zset = ZSet::new();
        let (slice, slices_least) = (FREED_AT_ONCE_MAX, 20);
        let count = slice * slices_least;
        for n in 0..count {
            let member = format!("member:{n}");
            hash.set(member.as_bytes(), b"value", &limits, &hasher);
            zset.set(member.as_bytes(), n as f64, &limits, &hasher);
        }
        (0..count * 64).for_each(|_| list.push(End::Tail, b"element", &limits));
        for value in [set(count), Value::Hash(hash), Value::List(list), Value::ZSet(zset)] {
            let mut garbage = Garbage::default();
            garbage.add_value(value);
            let mut slices = 0;
            while !garbage.is_empty() {
                let done = garbage.free_slice(slice);
                assert!(done <= slice * 3 / 2, "{done} elements in a slice");
                slices += 1;
            }
            assert!(slices >= slices_least * 2 / 3, "{slices} slices");
        }
    }

    #[test]
    fn flush_frees_large_collections_separately() {
        for (len, waiting) in [(FREED_WITH_TABLE_MAX, 0), (FREED_WITH_TABLE_MAX + 1, 1)] {
            let mut shard = Shard::new(0, Hasher64::new([1, 2, 3, 4]));
            let hash = shard.table(0).hash(b"key");
            shard.insert_entry(0, hash, Entry::new(b"key", set(len), None));
            let mut garbage = Garbage::default();
            garbage.add_database(shard.take_database(0));
            // One step drains the table, which has one key.
            garbage.free_slice(1);
            let values = garbage.queue.iter().filter(|w| matches!(w, Discarded::Value(_)));
            assert_eq!(values.count(), waiting, "a set of {len}");
        }
    }
}
