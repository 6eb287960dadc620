//! Sets of shards, and the core that owns each shard.

use smallvec::SmallVec;

/// Shards in ascending order, each once.
pub type ShardSet = SmallVec<[u16; 4]>;

/// Adds a shard to a set, keeping it sorted and without repetition.
pub fn add_shard(set: &mut ShardSet, shard: u16) {
    if let Err(place) = set.binary_search(&shard) {
        set.insert(place, shard);
    }
}

/// Shards are dealt out in contiguous runs, so that ascending shards lie on ascending cores: the
/// order in which gatherings travel.
pub fn home_of(shard: usize, shard_count: usize, cores: usize) -> u16 {
    (shard * cores / shard_count.max(cores).max(1)).min(cores - 1) as u16
}
