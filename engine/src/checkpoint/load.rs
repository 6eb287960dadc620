//! Loads a shard from checkpoint blocks. Must never panic on corrupt input, since the blocks come
//! from disk or from another node.

use std::collections::{BTreeMap, BTreeSet};

use smallvec::SmallVec;

use super::contents::Contents;
use super::parts::{Parts, PartsError};
use super::record::{self, Head, Record};
use crate::codec::{DecodeError, Reader};
use crate::hash::Hasher64;
use crate::image::{self, STRING};
use crate::keyspace::entry::{Entry, Value};
use crate::keyspace::shard::Shard;
use crate::limits::{EMBEDDED_STRING_BYTES_MAX, PREFETCHED_KEYS_MAX};
use crate::settings::Settings;
use crate::slot::{shard_of_slot, slot_of};
use crate::table::{Probe, Table};
use crate::tier::Tier;
use crate::value::limits::EncodingLimits;

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoadError {
    /// A record cannot be decoded. `block_offset` counts from the start of the first block.
    Decode { block_offset: u64, error: DecodeError },
    /// A record is inconsistent with earlier records.
    Wrong { offset: u64, what: &'static str },
    /// The blocks ended too early.
    Incomplete { what: &'static str },
    /// A reference to a value file cannot be followed.
    Reference(String),
}

impl std::fmt::Display for LoadError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            LoadError::Decode { block_offset, error } => {
                write!(f, "in the block at byte {block_offset} of the contents: {error}")
            }
            LoadError::Wrong { offset, what } => {
                write!(f, "at byte {offset} of the contents: {what}")
            }
            LoadError::Incomplete { what } => write!(f, "the contents end too early: {what}"),
            LoadError::Reference(cause) => f.write_str(cause),
        }
    }
}

impl std::error::Error for LoadError {}

/// A large value whose end record has not been read yet.
pub(super) struct Unfinished {
    pub db: u16,
    pub key: Box<[u8]>,
    pub expires_at_ms: Option<i64>,
    pub parts: Parts,
}

/// A decoded record waiting for batched insertion.
struct PendingKey<'a> {
    offset: usize,
    hash: u64,
    head: Head<'a>,
    kind: u8,
    content: &'a [u8],
}

/// Builds a shard from blocks, which must be given in order.
pub struct Loader {
    shard: Box<Shard>,
    /// Used to check that each key belongs to this shard.
    shard_count: usize,
    hasher: Hasher64,
    limits: EncodingLimits,
    contents: Contents,
    unfinished: BTreeMap<u64, Unfinished>,
    /// The keys that were left out, and the ids of their unfinished values.
    skipped: Contents,
    skipped_ids: BTreeSet<u64>,
    /// Elements that may still be preallocated. Bounded by the checkpoint's size, so that corrupt
    /// counts cannot exhaust memory.
    prealloc_budget: usize,
    /// Total size of the blocks loaded so far.
    offset: u64,
    settings: Settings,
    /// The current block has values that tiering could move to disk.
    has_new_values: bool,
}

/// A key with an empty value takes four bytes.
const RECORD_BYTES_MIN: u64 = 4;

impl Loader {
    /// A loader of shard `id` of `shard_count`, whose blocks have `bytes` bytes together.
    pub fn new(
        id: u16,
        shard_count: usize,
        hasher: Hasher64,
        limits: EncodingLimits,
        mut contents: Contents,
        bytes: u64,
    ) -> Loader {
        let capacity_max = usize::try_from(bytes / RECORD_BYTES_MIN).unwrap_or(usize::MAX);
        let mut shard = Box::new(Shard::new(id, hasher.clone()));
        for (db, keys) in (0..).zip(contents.own_counts()).filter(|(_, keys)| **keys > 0) {
            let capacity = usize::try_from(*keys).unwrap_or(usize::MAX).min(capacity_max);
            let database = shard.databases.open(db, &mut shard.data_bytes);
            database.table.main = Table::with_room(hasher.clone(), capacity);
        }
        Loader {
            shard,
            shard_count,
            hasher,
            limits,
            contents,
            unfinished: BTreeMap::new(),
            skipped: Contents::default(),
            skipped_ids: BTreeSet::new(),
            prealloc_budget: capacity_max,
            offset: 0,
            settings: Settings::default(),
            has_new_values: false,
        }
    }

    /// Accepts references to the value files of these settings. With tiering, `load` also writes
    /// values there, and blocks.
    pub fn with_value_files(mut self, settings: &Settings) -> Loader {
        self.settings = settings.clone();
        self
    }

    pub fn load(&mut self, block: &[u8]) -> Result<(), LoadError> {
        self.load_only(block, |_| true)
    }

    /// As [`Loader::load`]. The values of other keys than the wanted ones are not decoded.
    pub fn load_only(
        &mut self,
        block: &[u8],
        is_wanted: impl Fn(&Head<'_>) -> bool,
    ) -> Result<(), LoadError> {
        let mut reader = Reader::new(block);
        let mut batch: SmallVec<PendingKey<'_>, PREFETCHED_KEYS_MAX> = SmallVec::new();
        while !reader.is_empty() {
            let offset = reader.offset();
            let record = record::read(&mut reader)
                .map_err(|error| LoadError::Decode { block_offset: self.offset, error })?;
            match record {
                Record::Whole { head, .. } if !is_wanted(&head) => self.skipped.add(head.db, 1),
                Record::Begin { head, id, .. } if !is_wanted(&head) => {
                    self.skipped.add(head.db, 1);
                    self.skipped_ids.insert(id);
                }
                Record::Piece { id, .. } if self.skipped_ids.contains(&id) => {}
                Record::End { id } if self.skipped_ids.remove(&id) => {}
                Record::Whole { head, kind, content } => {
                    self.validate_head(&head, offset)?;
                    let hash = self.hasher.hash(head.key);
                    self.shard.databases[head.db].table.main.prefetch_segment(hash);
                    batch.push(PendingKey { offset, hash, head, kind, content });
                    if batch.len() == PREFETCHED_KEYS_MAX {
                        self.insert_batch(&mut batch)?;
                    }
                }
                Record::Begin { head, id, kind, total } => {
                    self.validate_head(&head, offset)?;
                    self.begin_large_value(head, id, kind, total, offset)?;
                }
                Record::Piece { id, ordinal, elements, content } => {
                    let (limits, hasher) = (&self.limits, &self.hasher);
                    let added = match self.unfinished.get_mut(&id) {
                        Some(value) => value.parts.add(ordinal, elements, content, limits, hasher),
                        None => Err(PartsError::Wrong(NO_BEGIN)),
                    };
                    added.map_err(|error| self.invalid_parts(offset, error))?;
                }
                Record::End { id } => self.finish_large_value(id, offset)?,
                Record::Upstream(position) => self.shard.upstream = Some(position.into()),
                Record::System { .. } | Record::Revision(_) => {
                    let loaded = self.shard.system.records.load(record);
                    loaded.ok_or(self.invalid_record(offset, "a system record is out of place"))?;
                }
            }
        }
        self.insert_batch(&mut batch)?;
        self.offset += block.len() as u64;
        if std::mem::take(&mut self.has_new_values) {
            self.shard.recount_data_bytes();
            self.shard.offload_while_loading(&self.settings, self.shard_count);
        }
        Ok(())
    }

    /// Returns the shard as of log index `index`. Call after the last block.
    pub fn finish(mut self, index: u64) -> Result<Box<Shard>, LoadError> {
        if !self.unfinished.is_empty() || !self.skipped_ids.is_empty() {
            return Err(LoadError::Incomplete { what: "incomplete value" });
        }
        let mut loaded = self.skipped;
        self.shard.databases().for_each(|(db, database)| loaded.add(db, database.len() as u64));
        if loaded != self.contents {
            return Err(LoadError::Incomplete { what: "key count mismatch" });
        }
        if self.shard.system.records.revision() < self.shard.system.records.count() as u64 {
            return Err(LoadError::Incomplete { what: "the system records lack their revision" });
        }
        self.shard.recount_data_bytes();
        self.shard.resume_after(index);
        Ok(self.shard)
    }

    fn invalid_record(&self, offset: usize, what: &'static str) -> LoadError {
        LoadError::Wrong { offset: self.offset + offset as u64, what }
    }

    fn invalid_parts(&self, offset: usize, error: PartsError) -> LoadError {
        match error {
            PartsError::Wrong(what) => self.invalid_record(offset, what),
            PartsError::Malformed(_) => self.invalid_record(offset, "the elements cannot be read"),
        }
    }

    fn validate_head(&self, head: &Head<'_>, offset: usize) -> Result<(), LoadError> {
        let count = self.shard_count;
        if count > 1 && shard_of_slot(slot_of(head.key), count) != usize::from(self.shard.id()) {
            return Err(self.invalid_record(offset, "the key belongs to another shard"));
        }
        Ok(())
    }

    /// Inserts the batch with prefetching, so that cache misses overlap.
    fn insert_batch(
        &mut self,
        batch: &mut SmallVec<PendingKey<'_>, PREFETCHED_KEYS_MAX>,
    ) -> Result<(), LoadError> {
        for PendingKey { hash, head, .. } in batch.iter() {
            self.shard.databases[head.db].table.main.prefetch_chunk(*hash);
        }
        for PendingKey { offset, hash, head, kind, content } in batch.drain(..) {
            let Head { key, expires_at_ms, .. } = head;
            let entry = if kind == STRING {
                Entry::string(key, content, expires_at_ms)
            } else if kind == record::REFERENCE {
                let store = self
                    .settings
                    .tiering
                    .store
                    .as_ref()
                    .ok_or(self.invalid_record(offset, "a value is in a value file"))?;
                let slot =
                    self.shard.tier.get_or_insert_with(|| Tier::new(store)).cold_slot(content);
                Entry::cold(key, slot.map_err(LoadError::Reference)?, expires_at_ms)
            } else {
                let reader = Reader::new(content);
                let value = image::read_content(kind, reader, &self.limits, &self.hasher);
                let value =
                    value.map_err(|_| self.invalid_record(offset, "the value cannot be read"))?;
                Entry::new(key, value, expires_at_ms)
            };
            self.insert_entry(head.db, hash, entry, offset)?;
        }
        Ok(())
    }

    fn insert_entry(
        &mut self,
        db: u16,
        hash: u64,
        entry: Entry,
        offset: usize,
    ) -> Result<(), LoadError> {
        self.has_new_values |= self.settings.loading_bytes_max().is_some()
            && entry.resident().is_some_and(|it| self.settings.tiering.admits(entry.key(), it));
        self.shard.add_dependents(db, &entry);
        let database = self.shard.databases.open(db, &mut self.shard.data_bytes);
        let (bytes, expires_at_ms) = (entry.memory_bytes(), entry.expires_at_ms());
        match database.table.main.probe(hash, entry.key()) {
            Probe::Vacant(vacant) => vacant.insert(entry),
            Probe::Occupied(_) => return Err(self.invalid_record(offset, "duplicate key")),
        };
        database.entry_bytes += bytes;
        if let Some(at_ms) = expires_at_ms {
            database.volatile += 1;
            database.table.main.lower_deadline(hash, at_ms);
        }
        Ok(())
    }

    fn begin_large_value(
        &mut self,
        head: Head<'_>,
        id: u64,
        kind: u8,
        total: u64,
        offset: usize,
    ) -> Result<(), LoadError> {
        // A string counts bytes. It is allocated once, since growing would copy it.
        let unit = if kind == STRING { RECORD_BYTES_MIN as usize } else { 1 };
        let capacity = usize::try_from(total).unwrap_or(usize::MAX);
        let capacity = capacity.min(self.prealloc_budget.saturating_mul(unit));
        self.prealloc_budget -= capacity.div_ceil(unit);
        let parts = Parts::begin(kind, total, capacity, &self.limits, &self.hasher);
        let parts = parts.map_err(|error| self.invalid_parts(offset, error))?;
        let Head { db, key, expires_at_ms } = head;
        let value = Unfinished { db, key: key.into(), expires_at_ms, parts };
        match self.unfinished.insert(id, value) {
            None => Ok(()),
            Some(_) => Err(self.invalid_record(offset, "an id is used twice")),
        }
    }

    fn finish_large_value(&mut self, id: u64, offset: usize) -> Result<(), LoadError> {
        let value = self.unfinished.remove(&id).ok_or(self.invalid_record(offset, NO_BEGIN))?;
        let Unfinished { db, key, expires_at_ms, parts } = value;
        let value = parts.finish(&self.limits, &self.hasher);
        let entry = match value.map_err(|error| self.invalid_parts(offset, error))? {
            Value::Raw(text) if text.len() <= EMBEDDED_STRING_BYTES_MAX => {
                Entry::string(&key, &text, expires_at_ms)
            }
            value => Entry::new(&key, value, expires_at_ms),
        };
        self.insert_entry(db, self.hasher.hash(&key), entry, offset)
    }
}

const NO_BEGIN: &str = "value fragment without a start";
