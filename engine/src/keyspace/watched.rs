//! Keys that transactions WATCH: a version each, bumped by every change. Lives in a shard.

use std::collections::BTreeMap;

use super::key_table::Children;
use crate::table::alloc_size;

#[derive(Debug)]
struct WatchedKey {
    version: u64,
    /// The version before the current undo log, if `version` has changed since.
    earlier_version: u64,
    watchers: u32,
}

impl WatchedKey {
    fn bump(&mut self, version: u64, undo_from: u64) {
        if self.version <= undo_from {
            self.earlier_version = self.version;
        }
        self.version = version;
    }
}

#[derive(Debug, Default)]
pub struct Watched {
    /// By database, with no empty inner maps. Trees avoid rehashing pauses.
    keys: BTreeMap<u16, BTreeMap<Box<[u8]>, WatchedKey>>,
    /// Versions come from one counter, so that none is ever given twice.
    last_version: u64,
    /// Memory used by the keys and their tree slots.
    key_bytes: usize,
    /// `last_version` when the undo log began.
    undo_from: u64,
}

/// The size of a tree slot, assuming half-full nodes.
const TREE_SLOT_BYTES: usize = size_of::<(Box<[u8]>, WatchedKey)>() * 2;

impl Watched {
    pub fn memory_bytes(&self) -> usize {
        self.key_bytes
    }

    pub fn is_empty(&self) -> bool {
        self.keys.is_empty()
    }

    /// Begins to watch; the version is to be compared at EXEC.
    pub fn watch(&mut self, db: u16, key: &[u8]) -> u64 {
        self.last_version += 1;
        let fresh = WatchedKey { version: self.last_version, earlier_version: 0, watchers: 0 };
        let watched = self.keys.entry(db).or_default().entry(key.into()).or_insert(fresh);
        watched.watchers += 1;
        if watched.watchers == 1 {
            self.key_bytes += alloc_size(key.len()) + TREE_SLOT_BYTES;
        }
        watched.version
    }

    /// Ends one watch. Returns whether the key is as it was when `version` was given.
    pub fn unwatch(&mut self, db: u16, key: &[u8], version: u64) -> bool {
        let Some(keys) = self.keys.get_mut(&db) else { return false };
        let Some(watched) = keys.get_mut(key) else { return false };
        let same = watched.version == version;
        watched.watchers -= 1;
        if watched.watchers == 0 {
            keys.remove(key);
            self.keys.retain(|_, keys| !keys.is_empty());
            self.key_bytes -= alloc_size(key.len()) + TREE_SLOT_BYTES;
        }
        same
    }

    /// As [`Watched::unwatch`], but the watch goes on.
    pub fn is_unchanged(&self, db: u16, key: &[u8], version: u64) -> bool {
        self.keys
            .get(&db)
            .and_then(|keys| keys.get(key))
            .is_some_and(|watched| watched.version == version)
    }

    /// The watches of each new shard, with their versions.
    pub(super) fn split(self, children: &Children) -> Vec<Watched> {
        let empty = |_| Watched { last_version: self.last_version, ..Watched::default() };
        let mut parts = Vec::from_iter(children.ids.clone().map(empty));
        for (db, keys) in self.keys {
            for (key, watched) in keys {
                let part = &mut parts[children.position_of(&key)];
                part.key_bytes += alloc_size(key.len()) + TREE_SLOT_BYTES;
                part.keys.entry(db).or_default().insert(key, watched);
            }
        }
        parts
    }

    pub(super) fn begin_undo_log(&mut self) {
        self.undo_from = self.last_version;
    }

    /// Restores the versions from before the undo log. No WATCH can have started since.
    pub(super) fn undo(&mut self) {
        if self.last_version > self.undo_from {
            let all = self.keys.values_mut().flat_map(BTreeMap::values_mut);
            let changed = all.filter(|watched| watched.version > self.undo_from);
            changed.for_each(|watched| watched.version = watched.earlier_version);
        }
    }

    #[inline]
    pub fn changed(&mut self, db: u16, key: &[u8]) {
        if !self.keys.is_empty() {
            self.bump(db, key);
        }
    }

    #[inline(never)]
    fn bump(&mut self, db: u16, key: &[u8]) {
        if let Some(watched) = self.keys.get_mut(&db).and_then(|keys| keys.get_mut(key)) {
            self.last_version += 1;
            watched.bump(self.last_version, self.undo_from);
        }
    }

    /// The watched keys of a database.
    pub fn keys_of(&self, db: u16) -> impl Iterator<Item = &[u8]> {
        self.keys.get(&db).into_iter().flat_map(BTreeMap::keys).map(|key| &**key)
    }

    /// Marks the keys that match `touches` as changed, for FLUSHDB and SWAPDB.
    pub(crate) fn changed_where(&mut self, db: u16, touches: impl Fn(&[u8]) -> bool) {
        for (key, watched) in self.keys.get_mut(&db).into_iter().flatten() {
            if touches(key) {
                self.last_version += 1;
                watched.bump(self.last_version, self.undo_from);
            }
        }
    }
}
