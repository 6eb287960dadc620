//! Brings cold values back into memory: after a core's read, or by blocking on another thread.

use super::read::{Read, read_sorted};
use super::reference::{Flag, Slot};
use super::state::Tier;
use super::{Blocking, COLD, RecordId, Residency, UNREADABLE};
use crate::checkpoint::record::Head;
use crate::effect::decode::Effect;
use crate::error::{CommandError, CommandResult};
use crate::hash::Hasher64;
use crate::keyspace::digest::{Digest, DigestCache, digest_of_value};
use crate::keyspace::{Entry, Shard, Shards, Space, ValueRef};
use crate::limits::{TIER_BATCH_BYTES, TIER_BATCH_VALUES};
use crate::settings::Settings;
use crate::value::limits::EncodingLimits;

/// Values that a thread has read for the commands of a job. No sweep can reach them while the job
/// holds the shard, so the thread drops them itself.
#[derive(Default)]
pub(super) struct ThreadLoads {
    values: Vec<(Box<[u8]>, RecordId)>,
    bytes: usize,
}

impl Shard {
    /// The reads that replay, an export, an index or a blocked client has asked for.
    pub fn take_wanted_reads(&mut self) -> Vec<Read> {
        let Some(mut reads) = self.tier.as_mut().map(|tier| std::mem::take(&mut tier.wanted))
        else {
            return Vec::new();
        };
        if let Some(walker) = &mut self.walker {
            reads.append(&mut walker.stored.wanted);
        }
        if self.indexes.is_some() {
            reads.extend(
                self.awaited_documents()
                    .filter(|it| it.residency() == Residency::Cold)
                    .filter_map(Entry::begin_load),
            );
        }
        reads
    }

    pub(crate) fn want(&mut self, reads: Vec<Read>) {
        if let Some(tier) = &mut self.tier {
            tier.wanted.extend(reads);
        }
    }

    /// Takes the result of a read. It is dropped if the key has changed since.
    pub fn finish_read(&mut self, read: Read) {
        self.with_tier(|shard, tier| shard.install(tier, read, false));
    }

    /// With `is_forced`, the value stays in memory even if nobody has asked for it.
    pub(super) fn install(&mut self, tier: &mut Tier, read: Read, is_forced: bool) {
        if let Some(walker) = &mut self.walker {
            walker.on_read(&read);
        }
        let Read { key, reference, result, is_used } = read;
        let Some((db, entry, slot)) =
            self.find_slot(&key, |slot| slot.id() == Some(reference.id()))
        else {
            return;
        };
        let is_wanted = slot.set(Flag::Loading, false) || slot.has(Flag::Unreadable) || is_forced;
        match result {
            Ok(loaded) if entry.is_cold() && is_wanted => {
                let was_unreadable = slot.has(Flag::Unreadable);
                let slot = Slot::new(reference, false);
                slot.set(Flag::Fresh, !is_used);
                self.make_resident(tier, db, loaded, Some(slot));
                if was_unreadable {
                    self.reindex(db, &key);
                }
            }
            Ok(_) => {}
            Err(_) if entry.is_cold() => {
                slot.set(Flag::Unreadable, true);
                tier.unreadable.insert(key);
            }
            Err(_) => {
                self.relocate_value(db, &key, Entry::clear_slot);
                tier.require_checkpoints();
            }
        }
    }

    pub(super) fn make_resident(
        &mut self,
        tier: &mut Tier,
        db: u16,
        loaded: Entry,
        slot: Option<Slot>,
    ) {
        let key = smallvec::SmallVec::<u8, 64>::from(loaded.key());
        self.relocate_value(db, &key, |entry| entry.make_resident(loaded, slot));
        tier.offload.loads += 1;
        self.waiters.signal(db, &key);
    }

    /// The live records in the shard's value files. After a split, its siblings share those files.
    pub fn live_value_bytes(&self) -> u64 {
        self.tier.as_ref().map_or(0, |tier| tier.usage().live_bytes)
    }

    /// The values that commands on a thread have read since the last call.
    pub fn take_thread_misses(&mut self) -> u64 {
        self.tier.as_mut().map_or(0, |tier| std::mem::take(&mut tier.offload.thread_misses))
    }

    /// Makes the unchanged values of earlier commands cold again, once they exceed the shard's
    /// share of the limit on loads.
    pub(crate) fn drop_thread_loads(
        &mut self,
        bytes_max: usize,
        is_needed: impl Fn(RecordId) -> bool,
    ) {
        self.with_tier(|shard, tier| {
            if tier.offload.thread_loads.bytes <= bytes_max {
                return;
            }
            for (key, id) in std::mem::take(&mut tier.offload.thread_loads).values {
                if let Some((db, entry, _)) = shard.find_slot(&key, |slot| slot.id() == Some(id))
                    && !entry.is_cold()
                    && !is_needed(id)
                    && !shard.must_stay(&tier.offload.pins, db, entry)
                {
                    shard.offload_value(tier, db, &key, true);
                }
            }
            shard.free_slice(usize::MAX);
        });
    }

    /// Blocks.
    pub(crate) fn load_for_use(
        &mut self,
        reads: Vec<Read>,
        limits: &EncodingLimits,
    ) -> CommandResult {
        if let Some(offload) = self.tier.as_mut().map(|tier| &mut tier.offload) {
            offload.thread_misses += reads.len() as u64;
            for Read { key, reference, .. } in &reads {
                offload.thread_loads.values.push((key.clone(), reference.id()));
                offload.thread_loads.bytes += reference.value_bytes();
            }
        }
        self.load_now(reads, limits).map_err(|_| CommandError::new(UNREADABLE))
    }

    /// Blocks. Returns the first error.
    pub(crate) fn load_now(
        &mut self,
        mut reads: Vec<Read>,
        limits: &EncodingLimits,
    ) -> Result<(), String> {
        reads.sort_unstable_by_key(|read| read.reference.id());
        reads.dedup_by_key(|read| read.reference.id());
        let (hasher, mut error) = (self.databases[0].table.hasher().clone(), None);
        let largest_bytes =
            reads.iter().map(|read| read.reference.value_bytes()).fold(1, usize::max);
        for batch in
            reads.chunks((4 * TIER_BATCH_BYTES / largest_bytes).clamp(1, TIER_BATCH_VALUES))
        {
            self.with_tier(|shard, tier| {
                let references = Vec::from_iter(batch.iter().map(|read| &read.reference));
                read_sorted(&tier.store.clone(), &references, |at, content| {
                    let mut read = Read::new(&batch[at].key, references[at].clone());
                    read.result = content
                        .and_then(|it| read.reference.entry_of(&read.key, &it, limits, &hasher));
                    error = error.take().or(read.result.as_ref().err().cloned());
                    read.is_used = true;
                    shard.install(tier, read, true);
                });
            });
        }
        error.map_or(Ok(()), Err)
    }

    /// Visits all keys of a database, each with the digest of its value. Blocks to read the cold
    /// values in file order; they stay cold.
    pub(crate) fn for_each_digest(
        &self,
        db: u16,
        mut cache: Option<&mut DigestCache>,
        mut visit: impl FnMut(Head<'_>, Digest),
    ) -> Result<(), String> {
        let (table, mut cold) = (&self.database(db).table, Vec::new());
        let mut visit = |entry: &Entry, digest| {
            visit(Head { db, expires_at_ms: entry.expires_at_ms(), key: entry.key() }, digest)
        };
        for entry in table.iter() {
            match entry.resident() {
                Some(value) => visit(entry, digest_of_value(value)),
                None => cold.push(entry),
            }
        }
        cold.sort_unstable_by_key(|entry| std::cmp::Reverse(entry.slot().and_then(Slot::id)));
        while let Some(tier) = self.tier.as_ref().filter(|_| !cold.is_empty()) {
            let mut batch = Vec::new();
            let mut bytes = 0;
            let mut result = Ok(());
            while bytes < TIER_BATCH_BYTES
                && batch.len() < TIER_BATCH_VALUES
                && let Some(entry) = cold.pop()
            {
                batch.extend(
                    entry
                        .slot()
                        .and_then(Slot::reference)
                        .inspect(|it| bytes += it.value_bytes())
                        .map(|it| (entry, it)),
                );
            }
            read_sorted(
                &tier.store,
                &Vec::from_iter(batch.iter().map(|it| &it.1)),
                |at, content| {
                    let (entry, reference) = &batch[at];
                    let decode = |content: &[u8]| {
                        let limits = &EncodingLimits::default();
                        let loaded = reference.entry_of(b"", content, limits, table.hasher())?;
                        Ok(loaded.resident().map(digest_of_value).unwrap_or_default())
                    };
                    match content.and_then(|it| match &mut cache {
                        Some(cache) => cache.get_or_compute(reference.summary.digest, &it, decode),
                        None => decode(&it),
                    }) {
                        Ok(digest) => visit(entry, digest),
                        Err(error) => {
                            reference.file().report_damage();
                            result = Err(error)
                        }
                    }
                },
            );
            result?;
        }
        Ok(())
    }

    /// Loads all cold values. Blocks.
    pub fn load_all_values(&mut self, limits: &EncodingLimits) -> Result<(), String> {
        let entries = self.entries().take_while(|_| self.may_have_cold_values());
        self.load_now(entries.filter_map(|(_, entry)| entry.begin_read()).collect(), limits)
    }

    /// If the first effect edits a cold value, loads that and those of some further ones. Blocks.
    pub(crate) fn load_for_effects<'a>(
        &mut self,
        effects: impl Iterator<Item = &'a Effect<'a>>,
        settings: &Settings,
        shard_count: usize,
    ) -> Result<(), String> {
        // Otherwise offloading would drop the further ones before their use.
        let limits = &settings.encoding;
        let room_bytes =
            self.loading_bytes_max(settings, shard_count).saturating_sub(self.data_bytes);
        let mut reads = effects.map(|effect| self.edited_entry(effect)?.begin_read());
        let Some(Some(first)) = reads.next() else { return Ok(()) };
        let mut bytes = 0;
        let ahead = Vec::from_iter(reads.flatten().take_while(|read| {
            bytes += read.reference.value_bytes();
            bytes < TIER_BATCH_BYTES.min(room_bytes / 2)
        }));
        // An earlier effect may replace such a value, so an error counts only once it is needed.
        _ = self.load_now(ahead, limits);
        self.load_now(vec![first], limits)
    }

    /// Call after keys have changed tables. Blocked clients may now wait for cold values.
    pub(crate) fn on_keys_moved(&mut self) {
        self.with_tier(|shard, tier| {
            tier.on_keys_moved();
            shard.waiters.for_each(|db, key, _, _| {
                let table = &shard.database(db).table;
                let entry =
                    table.get(table.hash(key), key).filter(|it| it.residency() == Residency::Cold);
                tier.wanted.extend(entry.and_then(Entry::begin_load));
            });
        });
    }
}

impl Shards {
    /// Adds a key to database 0 of a scratch keyspace, without an effect.
    pub fn insert_scratch(&mut self, entry: Entry) {
        let (shard, hash) = self.of_key(entry.key());
        shard.counts.clear();
        shard.insert_entry(0, hash, entry);
    }

    /// Takes back the key of [`Shards::insert_scratch`].
    pub fn remove_scratch(&mut self, key: &[u8]) -> Option<Entry> {
        let (shard, hash) = self.of_key(key);
        shard.remove_entry(0, hash, key)
    }
}

impl Space<'_> {
    /// Call before using the value of a key that the command's row does not declare, and before
    /// any change. On a core it fails for a cold value, and the command runs again on a thread.
    /// Any other value may become cold, so the command must be done with those.
    pub(crate) fn load(&mut self, key: &[u8]) -> CommandResult {
        let entry = self.shards.may_have_cold_values.then(|| self.shards.entry(self.db(), key));
        let Some(read) = entry.flatten().and_then(Entry::begin_read) else { return Ok(()) };
        self.require_thread()?;
        let share_bytes = self.settings.load_bytes_max() / self.shards.count();
        let (shard, _) = self.shards.of_key(key);
        shard.drop_thread_loads(share_bytes, |_| false);
        shard.load_for_use(vec![read], &self.settings.encoding)
    }

    /// As [`Space::load`], for a command that may read any value.
    pub(crate) fn require_thread(&self) -> CommandResult {
        let must_move = self.settings.tiering.blocking == Blocking::Never
            && self.shards.held().any(Shard::may_have_cold_values);
        if must_move { Err(CommandError::new(COLD)) } else { Ok(()) }
    }
}

impl Entry {
    /// Calls `visit` with the value. Blocks to read a cold one, which stays cold.
    pub fn with_value<T>(&self, visit: impl FnOnce(ValueRef<'_>) -> T) -> Result<T, String> {
        let cold = self.slot().filter(|_| self.is_cold()).and_then(Slot::reference);
        let loaded = cold
            .map(|it| {
                it.read_entry(b"", &EncodingLimits::default(), &Hasher64::new([it.id().0; 4]))
            })
            .transpose()?;
        Ok(visit(loaded.as_ref().unwrap_or(self).resident().expect("it has been loaded")))
    }
}
