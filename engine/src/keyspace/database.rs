//! One shard's part of a database: its keys, and what is derived from them.

use super::entry::Entry;
use super::key_table::KeyTable;
use super::series::index::LabelIndex;
use crate::defrag::relocate_fields;
use crate::hash::Hasher64;
use crate::value::ZSet;

pub struct Database {
    pub(crate) table: KeyTable,
    /// Keys with an expiry.
    pub(crate) volatile: usize,
    /// Memory used by the entries and their values.
    pub(crate) entry_bytes: usize,
    /// The table cursor for active expiry.
    pub(super) expiry_cursor: u64,
    /// The database's number when the current checkpoint began, if it existed then.
    pub(crate) checkpoint_db: Option<u16>,
    /// The table cursor for evicting keys with a TTL.
    pub(super) eviction_cursor: u64,
    /// Keys whose values have parts that expire, by time.
    pub(super) timers: Option<ZSet>,
    pub(crate) labels: Option<Box<LabelIndex>>,
}

impl Database {
    pub(super) fn new(hasher: Hasher64) -> Database {
        Database {
            table: KeyTable::new(hasher),
            volatile: 0,
            entry_bytes: 0,
            expiry_cursor: 0,
            checkpoint_db: None,
            eviction_cursor: 0,
            timers: None,
            labels: None,
        }
    }

    pub fn len(&self) -> usize {
        self.table.len()
    }

    pub fn is_empty(&self) -> bool {
        self.table.len() == 0
    }

    /// All keys, expired ones too.
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.table.iter()
    }

    pub fn volatile(&self) -> usize {
        self.volatile
    }

    /// Memory used by the table, excluding the entries. 0 if empty.
    pub fn table_bytes(&self) -> usize {
        if self.is_empty() { 0 } else { self.table.memory_bytes() }
    }

    pub fn memory_bytes(&self) -> usize {
        self.entry_bytes
            + self.table.memory_bytes()
            + self.timers.as_ref().map_or(0, ZSet::memory_bytes)
            + self.labels.as_ref().map_or(0, |index| index.bytes)
    }

    /// Passes about `max` entries of a discarded database to `free`. Returns true once it is empty.
    pub(super) fn drain_slice(&mut self, max: usize, mut free: impl FnMut(Entry)) -> bool {
        let Database { table, entry_bytes, timers, .. } = self;
        table.drain_slice(max, |entry| {
            if let Some(timers) = timers {
                timers.remove(entry.key());
            }
            *entry_bytes -= entry.memory_bytes();
            free(entry);
        })
    }

    /// Estimates the mean TTL of the keys that have one, from one table segment.
    pub fn average_ttl_ms(&self, now_ms: i64) -> Option<f64> {
        let searched = if self.volatile == 0 { 0 } else { crate::limits::SAMPLED_SEGMENTS_MAX };
        let (_, segment) = self.table.find_due(crate::table::NO_DEADLINE - 1, 0, searched).0?;
        let deadlines =
            segment.iter().filter_map(Entry::expires_at_ms).take(crate::limits::SAMPLED_KEYS_MAX);
        let (count, sum) = deadlines.fold((0.0, 0.0), |(count, sum), at_ms| {
            (count + 1.0, sum + at_ms.saturating_sub(now_ms).max(0) as f64)
        });
        (count > 0.0).then(|| sum / count)
    }
}

relocate_fields!(Database: table, timers);
