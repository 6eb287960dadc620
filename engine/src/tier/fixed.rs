//! Counts a shard's *fixed* memory: keys, tables, indexes, and values that cannot go to disk. With
//! tiering, only that causes evictions (ADR 100).
//!
//! The sweeps of `offload` do the counting, so commands pay nothing. Growth is taken for movable
//! until a sweep has seen it. The less can move, the faster sweeps follow each other.

use search::schema::Schema;

use super::Mode;
use super::state::Cursor;
use crate::keyspace::Shard;
use crate::limits::TIER_SLICE_SEGMENTS;
use crate::settings::Settings;

#[derive(Default)]
pub(super) struct FixedCount {
    /// The fixed memory according to the last sweep, and to the one in progress.
    bytes: usize,
    pub partial_bytes: usize,

    /// The shard's count of changes when the last sweep began. `None` if another is due anyway.
    pub changes: Option<u64>,
}

impl FixedCount {
    pub(crate) fn end_sweep(&mut self, structure_bytes: usize) {
        self.bytes = structure_bytes + std::mem::take(&mut self.partial_bytes);
    }

    /// It is unknown whether the sweep has passed the key, so the count errs on the low side.
    pub(super) fn on_evicted(&mut self, bytes: usize) {
        self.bytes = self.bytes.saturating_sub(bytes);
        self.partial_bytes = self.partial_bytes.saturating_sub(bytes);
    }
}

impl Shard {
    /// The part of [`Shard::memory_bytes`] that is neither garbage nor known to be fixed. That
    /// includes indexes and their documents until all are built, since a build may yet fail.
    #[inline]
    pub fn movable_bytes(&self, settings: &Settings) -> usize {
        if settings.tiering.mode == Mode::No || settings.maxmemory_bytes == 0 {
            return 0;
        }
        let fixed_bytes = self.tier.as_ref().map_or(0, |tier| tier.offload.fixed.bytes);
        self.data_bytes.saturating_sub(fixed_bytes)
            + self.waiters.memory_bytes()
            + self.watched.memory_bytes()
    }

    /// The memory of tables and indexes.
    pub(super) fn structure_bytes(&self, is_backfilling: bool) -> usize {
        let tables: usize =
            self.databases.values().map(|it| it.memory_bytes() - it.entry_bytes).sum();
        tables + if is_backfilling { 0 } else { self.index_bytes() }
    }

    /// Estimates from a sample the memory of the values that a new index would keep from moving, in
    /// `shard_count` shards like this one. Keys with a hash tag say nothing about other shards.
    pub fn estimate_documents(
        &self,
        schema: &Schema,
        settings: &Settings,
        shard_count: usize,
    ) -> u64 {
        let mut cursor = Cursor::default();
        let mut sampled_keys = 0;
        let mut bytes = 0;
        for _ in 0..TIER_SLICE_SEGMENTS {
            let is_end = cursor.step(self, |db, entry| {
                sampled_keys += usize::from(db == 0);
                let key = entry.key();
                if db != 0
                    || !schema.covers(key)
                    || !crate::search::is_document(entry)
                    || self.is_indexed(entry)
                {
                    return;
                }
                let value_bytes = match entry.resident() {
                    Some(value) if settings.tiering.admits(key, value) => value.memory_bytes(),
                    Some(_) => 0,
                    None => entry.cold_bytes().unwrap_or(0),
                };
                bytes += value_bytes * if key.contains(&b'{') { 1 } else { shard_count };
            });
            if is_end {
                break;
            }
        }
        (bytes / sampled_keys.max(1) * self.database(0).len()) as u64
    }
}
