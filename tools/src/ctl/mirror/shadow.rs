//! The mirror's copy of the data.
//!
//! Invariant: once the queued commands have run, the target equals this copy, except for the dirty
//! keys and for whatever has expired by the target's clock.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Result, ensure};
use archive::catalogue::Cut;
use archive::reader;
use archive::standby::role;
use engine::effect::decode::{Change, Decoder, Effect};
use engine::hash::Hasher64;
use engine::keyspace::{Entry, Shard, Shards, Space, ValueRef};
use engine::replay::apply::apply_effects;
use engine::settings::Settings;
use engine::system::library::Library;
use engine::system::{Records, Section};

use super::edits::Editor;
use super::target::{MARKER, Target};

/// Above this count, dirty keys are written without waiting for the next cut (restore point).
const DIRTY_KEYS_MAX: usize = 100_000;

/// Each removal inside a list scans it at the target. Beyond this many, a rewrite is cheaper.
const LIST_REMOVALS_PER_ENTRY_MAX: usize = 64;

pub(super) struct Shadow {
    shards: Shards,
    settings: Settings,
    /// By database: the keys that must be rewritten or deleted.
    dirty: BTreeMap<u16, BTreeSet<Vec<u8>>>,
    are_libraries_dirty: bool,
    pub has_unchecked_indexes: bool,
    /// A random list element, which clients cannot have stored.
    placeholder: String,
}

pub(crate) fn value_of(entry: &Entry) -> ValueRef<'_> {
    entry.resident().expect("a mirror has no value files")
}

impl Shadow {
    pub(super) fn new(restored: Vec<Box<Shard>>, hasher: Hasher64) -> Shadow {
        let mut shards = Shards::new(restored.len(), hasher);
        for shard in restored {
            shards.put(shard);
        }
        let placeholder = format!("{MARKER}:{:x}{:x}", shards.hash(b"0"), shards.hash(b"1"));
        let (settings, dirty) = Default::default();
        Shadow {
            shards,
            settings,
            dirty,
            are_libraries_dirty: false,
            has_unchecked_indexes: true,
            placeholder,
        }
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = (u16, &Entry)> {
        self.shards.held().flat_map(Shard::entries)
    }

    pub(super) fn records(&self) -> Option<&Records> {
        self.shards.get(0).map(|shard| shard.system.records())
    }

    pub(super) fn database(&mut self, db: u16) -> Space<'_> {
        Space::new(&mut self.shards, &self.settings, db, 0)
    }

    /// Applies an entry, and queues its commands or marks its keys as dirty.
    pub(super) fn apply(&mut self, entry: &reader::Entry, target: &mut Target) -> Result<()> {
        let (shard, mut removals) = (usize::from(entry.shard), 0);
        for effect in Decoder::new(&entry.effects) {
            let effect @ Effect { db, key, change } = effect?;
            match change {
                Change::System(_) if db == Section::Indexes as u16 => {
                    self.has_unchecked_indexes = true;
                }
                Change::System(_) if db == Section::Libraries as u16 => {
                    self.are_libraries_dirty = true;
                }
                Change::System(_) if db == Section::Settings as u16 && key == role::RECORD => {}
                Change::System(_) | Change::Cut { .. } => continue,
                Change::FlushDatabase => self.mark_databases(shard, &[db]),
                Change::SwapDatabases { other } => {
                    self.mark_databases(shard, &[db, other.try_into()?])
                }
                Change::ListRemove { .. } if removals >= LIST_REMOVALS_PER_ENTRY_MAX => {
                    self.dirty.entry(db).or_default().insert(key.into());
                }
                _ => self.forward(effect, target),
            }
            removals += usize::from(matches!(change, Change::ListRemove { .. }));
            apply_effects(&mut self.shards, shard, &self.settings, &[effect])?;
        }
        if let Some(shard) = self.shards.get_mut(shard) {
            while shard.unfreed() > 0 && shard.free_slice(DIRTY_KEYS_MAX) > 0 {}
        }
        if self.dirty.values().map(BTreeSet::len).sum::<usize>() > DIRTY_KEYS_MAX {
            self.write_dirty(target)?;
        }
        Ok(())
    }

    pub(crate) fn check_counts(&self, cut: &Cut) -> Result<()> {
        for shard in self.shards.held() {
            let id = shard.id();
            let actual = shard.key_count();
            let expected = cut.keys[shard.id() as usize];
            ensure!(
                actual == expected,
                "shard {id} has {actual} keys, and the leader had {expected}"
            );
        }
        Ok(())
    }

    pub(crate) fn write_dirty(&mut self, target: &mut Target) -> Result<()> {
        for (db, keys) in std::mem::take(&mut self.dirty) {
            for key in keys {
                target.write(db, &key, self.database(db).peek_even_expired(&key))?;
            }
        }
        if self.are_libraries_dirty {
            self.write_libraries(target);
        }
        Ok(())
    }

    pub(crate) fn write_libraries(&mut self, target: &mut Target) {
        self.are_libraries_dirty = false;
        target.queue(0, &[b"FUNCTION", b"FLUSH", b"SYNC"]);
        let records =
            self.records().into_iter().flat_map(|it| it.table(Section::Libraries).values());
        for library in records.filter_map(|record| Library::decode(record)) {
            target.queue(0, &[b"FUNCTION", b"LOAD", library.source]);
        }
    }

    /// A flush or swap concerns one shard, so the target's own commands would do too much.
    fn mark_databases(&mut self, shard: usize, databases: &[u16]) {
        let Some(shard) = self.shards.get(shard) else { return };
        for db in databases {
            let entries = databases.iter().flat_map(|db| shard.database(*db).entries());
            self.dirty.entry(*db).or_default().extend(entries.map(|entry| entry.key().to_vec()));
        }
    }

    fn forward(&mut self, Effect { db, key, change }: Effect<'_>, target: &mut Target) {
        let dirty = self.dirty.entry(db).or_default();
        let mut space = Space::new(&mut self.shards, &self.settings, db, 0);
        let (before, placeholder) = (space.peek_even_expired(key), self.placeholder.as_bytes());
        if dirty.contains(key)
            || (Editor { target, db, key, before, placeholder }).send(change).is_none()
        {
            dirty.insert(key.into());
            if let Change::Rename { to } = change {
                dirty.insert(to.into());
            }
        }
    }
}
