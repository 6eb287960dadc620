//! A map keyed by channel name. It is a tree, which avoids the rehashing pause of a hash table,
//! ordered by the names' hashes, so that a lookup compares integers.

use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::hash::{DefaultHasher, Hasher};

use smallvec::SmallVec;

use crate::connection::subscriptions::Name;

#[derive(Default)]
pub struct Channels<T> {
    by_hash: BTreeMap<u64, SmallVec<[(Name, T); 1]>>,
    len: usize,
}

/// Deterministic across processes. Each further collision takes billions of tries to find.
fn hash(name: &[u8]) -> u64 {
    let mut hasher = DefaultHasher::new();
    hasher.write(name);
    hasher.finish()
}

impl<T: Default> Channels<T> {
    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn get_key_value(&self, name: &[u8]) -> Option<(&Name, &T)> {
        let mut found = self.by_hash.get(&hash(name))?.iter();
        found.find(|(own, _)| **own == *name).map(|(own, value)| (own, value))
    }

    pub fn get_or_insert(&mut self, name: Name) -> &mut T {
        let same = self.by_hash.entry(hash(&name)).or_default();
        let place = same.iter().position(|(own, _)| *own == name).unwrap_or_else(|| {
            self.len += 1;
            same.push((name, T::default()));
            same.len() - 1
        });
        &mut same[place].1
    }

    /// Changes a channel. It is removed if `change` returns false.
    pub fn retain_one(&mut self, name: &[u8], mut change: impl FnMut(&mut T) -> bool) {
        let Entry::Occupied(mut same) = self.by_hash.entry(hash(name)) else { return };
        let before = same.get().len();
        same.get_mut().retain(|(own, value)| **own != *name || change(value));
        self.len -= before - same.get().len();
        if same.get().is_empty() {
            same.remove();
        }
    }

    pub fn names(&self) -> impl Iterator<Item = &Name> {
        self.by_hash.values().flatten().map(|(name, _)| name)
    }
}
