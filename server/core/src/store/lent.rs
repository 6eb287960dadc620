//! State of shards lent to another core: cached INFO statistics, and work due on their return.

use base::placement::ShardSet;
use engine::keyspace::Shard;
use engine::keyspace::shard::ShardStats;
use smallvec::SmallVec;

/// A shard's statistics for INFO.
#[derive(Clone, Debug, Default)]
pub(crate) struct ShardSummary {
    pub stats: ShardStats,
    pub effect_bytes: u64,
    pub unfreed: usize,
    pub index_bytes: usize,
    pub is_backfilling: bool,
    pub blocking_keys: [usize; 2],
    /// Per database in use: its number, keys, keys with an expiry, and table bytes.
    pub databases: SmallVec<(u16, usize, usize, u64), 2>,
}

impl ShardSummary {
    pub(crate) fn of(shard: &Shard) -> ShardSummary {
        let used = shard.databases().filter(|(_, database)| !database.is_empty());
        let counts = used.map(|(db, it)| (db, it.len(), it.volatile(), it.table_bytes() as u64));
        ShardSummary {
            stats: shard.stats,
            effect_bytes: shard.effects.memory_bytes() as u64,
            unfreed: shard.unfreed(),
            index_bytes: shard.index_bytes(),
            is_backfilling: shard.is_backfilling(),
            blocking_keys: shard.waiters.key_counts(),
            databases: counts.collect(),
        }
    }
}

#[derive(Default)]
pub struct LentShards {
    /// Per shard, as of when it was last lent out.
    pub(crate) summaries: Vec<ShardSummary>,
    /// Shards that missed an expiry pass.
    pub(crate) missed_expiry: Vec<u16>,
    /// Shards whose membership change is tried again as soon as they are between entries.
    pub(crate) deferred_changes: ShardSet,
}
