//! The tiering state of one shard, which travels with it. A shard without value files has none.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::Tiering;
use super::appender::Appender;
use super::offload::Offload;
use super::read::Read;
use super::reference::{Reference, Slot};
use super::store::{Usage, ValueFile, ValueStore};
use super::task::{Task, Work};
use super::upkeep::Upkeep;
use crate::keyspace::{Entry, Shard};
use crate::limits::VALUE_FILE_BYTES_MAX;

/// A new file may take this part of a shard's files, which keeps their number small.
const FILE_SHARE_DIVISOR: u64 = 32;

pub(crate) struct Tier {
    pub(super) id: u64,
    pub(super) store: Arc<ValueStore>,
    /// All files that the shard's keys may refer to. After a split, other shards share some.
    pub(super) files: BTreeMap<u64, Arc<ValueFile>>,
    /// Invariant: it is held while any value is cold.
    pub(super) cold_token: Option<Arc<()>>,
    /// Reads that the shard's core is to start.
    pub(crate) wanted: Vec<Read>,
    /// Keys whose cold values could not be read, in any database.
    pub(super) unreadable: BTreeSet<Box<[u8]>>,
    /// Those of them that are stale, or were so at the last look.
    pub(super) stale: BTreeSet<Box<[u8]>>,
    /// Disk space that two further checkpoints would free.
    pub(super) reclaimable_bytes: u64,
    pub(super) offload: Offload,
    pub(super) upkeep: Upkeep,
}

/// A position in a sweep over all keys of a shard.
#[derive(Clone, Copy, Default)]
pub(super) struct Cursor {
    db: u16,
    position: u64,
}

/// Keys in one allocation.
#[derive(Default)]
pub(super) struct KeyArena(Vec<u8>);

#[derive(Clone, Copy)]
pub(super) struct KeySpan(u32, u32);

impl Tier {
    pub(crate) fn new(store: &Arc<ValueStore>) -> Box<Tier> {
        let (files, cold_token, wanted, unreadable, reclaimable_bytes, offload, upkeep) =
            Default::default();
        let (id, store) = (store.next_id(), Arc::clone(store));
        Box::new(Tier {
            id,
            store,
            files,
            cold_token,
            wanted,
            unreadable,
            stale: BTreeSet::new(),
            reclaimable_bytes,
            offload,
            upkeep,
        })
    }

    /// The state of a shard that a split has made. The first one starts the wanted reads.
    pub(crate) fn child(&mut self) -> Box<Tier> {
        Box::new(Tier {
            files: self.files.clone(),
            cold_token: self.cold_token.clone(),
            wanted: std::mem::take(&mut self.wanted),
            unreadable: self.unreadable.clone(),
            stale: self.stale.clone(),
            offload: self.offload.successor(),
            ..*Tier::new(&self.store)
        })
    }

    /// Decodes a reference of a checkpoint.
    pub(crate) fn cold_slot(&mut self, encoded: &[u8]) -> Result<Slot, String> {
        let reference = Reference::decode(encoded, |id| {
            self.files.get(&id).cloned().or_else(|| self.store.file(id))
        })?;
        if u64::from(reference.offset) + u64::from(reference.len)
            > reference.file.size_bytes.load(Relaxed)
        {
            reference.file.report_damage();
        }
        Ok(self.slot(reference, true))
    }

    /// Every reference enters the shard here.
    pub(super) fn slot(&mut self, reference: Reference, is_cold: bool) -> Slot {
        self.files.entry(reference.file.id).or_insert_with(|| Arc::clone(&reference.file));
        if is_cold {
            self.cold_token.get_or_insert_with(|| Arc::clone(&self.store.cold_token));
            self.upkeep.has_seen_cold = true;
        }
        Slot::new(reference, is_cold)
    }

    /// A sweep in progress may miss keys that have changed tables.
    pub(crate) fn on_keys_moved(&mut self) {
        self.upkeep.has_seen_cold = true;
    }

    pub(super) fn usage(&self) -> Usage {
        Usage::of(self.files.values())
    }

    pub(super) fn prepare_appender(
        &self,
        appender: Option<Appender>,
        tiering: &Tiering,
    ) -> Appender {
        let mut appender = appender.unwrap_or_else(|| Appender::new(Arc::clone(&self.store)));
        appender.scale_files(self.usage().live_bytes, tiering);
        appender
    }

    pub(super) fn task(&self, shard: &Shard, work: Work) -> Task {
        Task { shard: shard.id(), tier_id: self.id, work, report: Default::default() }
    }
}

impl Shard {
    /// Whether a value may be cold.
    #[inline]
    pub fn may_have_cold_values(&self) -> bool {
        self.tier.as_ref().is_some_and(|tier| tier.cold_token.is_some())
    }

    /// Whether the next checkpoint refers to value files.
    pub fn has_value_files(&self) -> bool {
        self.tier.as_ref().is_some_and(|tier| !tier.files.is_empty())
    }

    /// Lets the shard write value files, if the settings ask for them.
    pub fn enable_value_files(&mut self, tiering: &Tiering) {
        if self.tier.is_none() {
            self.tier = tiering.writable_store().map(Tier::new);
        }
    }

    /// Borrows the shard and its state at once.
    pub(super) fn with_tier<T>(
        &mut self,
        run: impl FnOnce(&mut Shard, &mut Tier) -> T,
    ) -> Option<T> {
        let mut tier = self.tier.take()?;
        let result = run(self, &mut tier);
        self.tier = Some(tier);
        Some(result)
    }

    /// The database in which a key has such a slot. SWAPDB may have moved it during an operation.
    pub(super) fn find_slot(
        &self,
        key: &[u8],
        matches: impl Fn(&Slot) -> bool,
    ) -> Option<(u16, &Entry, &Slot)> {
        let hash = self.databases[0].table.hash(key);
        self.databases().filter(|(_, it)| !it.is_empty()).find_map(|(db, database)| {
            let entry = database.table.get(hash, key)?;
            Some((db, entry, entry.slot().filter(|slot| matches(slot))?))
        })
    }

    /// Changes where an existing key's value is kept. Clients, logs and checkpoints see no change.
    pub(super) fn relocate_value<T>(
        &mut self,
        db: u16,
        key: &[u8],
        change: impl FnOnce(&mut Entry) -> T,
    ) -> T {
        let table = self.table(db);
        let entry = table.get_mut(table.hash(key), key).expect("the caller has found the key");
        let before = entry.memory_bytes() as isize;
        let result = change(entry);
        let growth = entry.memory_bytes() as isize - before;
        self.adjust_entry_bytes(db, growth);
        result
    }
}

impl Appender {
    /// Sets the size of files for a shard that has this much in them.
    pub(crate) fn scale_files(&mut self, live_bytes: u64, tiering: &Tiering) {
        self.file_bytes_max =
            (live_bytes / FILE_SHARE_DIVISOR).clamp(tiering.file_bytes_min, VALUE_FILE_BYTES_MAX);
    }
}

impl Cursor {
    /// Visits the keys of one table segment. Returns true at the end, and then starts again.
    pub(super) fn step<'a>(
        &mut self,
        shard: &'a Shard,
        mut visit: impl FnMut(u16, &'a Entry),
    ) -> bool {
        let (segment, next) = shard.database(self.db).table.find_due(i64::MAX, self.position, 1);
        if let Some((_, segment)) = segment {
            segment.prefetch();
            segment.iter().for_each(|entry| visit(self.db, entry));
        }
        self.position = next;
        if next == 0 {
            self.db = shard.databases.next_used(self.db).unwrap_or(0);
        }
        next == 0 && self.db == 0
    }
}

impl KeyArena {
    pub(super) fn push(&mut self, key: &[u8]) -> KeySpan {
        self.0.extend_from_slice(key);
        KeySpan((self.0.len() - key.len()) as u32, key.len() as u32)
    }

    pub(super) fn get(&self, KeySpan(start, len): KeySpan) -> &[u8] {
        &self.0[start as usize..][..len as usize]
    }

    pub(super) fn bytes(&self) -> usize {
        self.0.len()
    }
}
