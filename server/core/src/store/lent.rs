//! State of shards lent to another core: cached INFO statistics, and work due on their return.

use base::placement::ShardSet;
use engine::keyspace::Shard;
use engine::keyspace::shard::ShardStats;
use engine::limits::DATABASE_COUNT;

/// A shard's statistics for INFO.
#[derive(Clone, Debug, Default)]
pub(crate) struct ShardSummary {
    pub stats: ShardStats,
    pub effect_bytes: u64,
    pub unfreed: usize,
    pub index_bytes: usize,
    pub is_backfilling: bool,
    pub blocking_keys: [usize; 2],
    /// Per database: keys, keys with an expiry, and table bytes.
    pub databases: [(usize, usize, u64); DATABASE_COUNT],
}

impl ShardSummary {
    pub(crate) fn of(shard: &Shard) -> ShardSummary {
        let database = |db| {
            let database = shard.database(db as u16);
            (database.len(), database.volatile(), database.table_bytes() as u64)
        };
        ShardSummary {
            stats: shard.stats,
            effect_bytes: shard.effects.memory_bytes() as u64,
            unfreed: shard.unfreed(),
            index_bytes: shard.index_bytes(),
            is_backfilling: shard.is_backfilling(),
            blocking_keys: shard.waiters.key_counts(),
            databases: std::array::from_fn(database),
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
