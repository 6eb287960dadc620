//! A map keyed by channel name. It is a tree, which avoids the rehashing pause of a hash table,
//! ordered by the names' hashes, so that a lookup compares integers.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::hash::{DefaultHasher, Hasher};

use smallvec::SmallVec;

use crate::connection::subscriptions::Name;

#[derive(Default)]
pub(super) struct Channels<T> {
    by_hash: BTreeMap<u64, SmallVec<(Name, T), 1>>,
    len: usize,
}

/// Unseeded, to be deterministic. Hash flooding is costly: each collision takes billions of tries.
fn hash(name: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(name);
    hasher.finish()
}

impl<T: Default> Channels<T> {
    pub(super) fn len(&self) -> usize {
        self.len
    }

    pub(super) fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub(crate) fn get_key_value(&self, name: &[u8]) -> Option<(&Name, &T)> {
        let mut bucket = self.by_hash.get(&hash(name))?.iter();
        bucket.find(|(key, _)| **key == *name).map(|(key, value)| (key, value))
    }

    pub(super) fn get_or_insert(&mut self, name: Name) -> &mut T {
        let bucket = self.by_hash.entry(hash(&name)).or_default();
        let index = bucket.iter().position(|(key, _)| *key == name).unwrap_or_else(|| {
            self.len += 1;
            bucket.push((name, T::default()));
            bucket.len() - 1
        });
        &mut bucket[index].1
    }

    /// Changes a channel. It is removed if `change` returns false.
    pub(crate) fn retain_one(&mut self, name: &[u8], mut change: impl FnMut(&mut T) -> bool) {
        let Entry::Occupied(mut bucket) = self.by_hash.entry(hash(name)) else { return };
        let len_before = bucket.get().len();
        bucket.get_mut().retain_mut(|(key, value)| **key != *name || change(value));
        self.len -= len_before - bucket.get().len();
        if bucket.get().is_empty() {
            bucket.remove();
        }
    }

    pub(super) fn names(&self) -> impl Iterator<Item = &Name> {
        self.by_hash.values().flatten().map(|(name, _)| name)
    }
}
