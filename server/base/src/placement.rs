//! Sets of shards, the core that owns each shard, and the ports of cores.

use std::ops::Range;

use smallvec::SmallVec;

/// Shards in ascending order, each once.
pub type ShardSet = SmallVec<u16, 4>;

/// Adds a shard to a set, keeping it sorted and without repetition.
pub fn add_shard(set: &mut ShardSet, shard: u16) {
    if let Err(index) = set.binary_search(&shard) {
        set.insert(index, shard);
    }
}

/// The core that owns a shard. Ascending shards map to ascending cores, the order in which
/// cross-core commands collect them.
pub fn home_of(shard: usize, shard_count: usize, cores: usize) -> u16 {
    (shard * cores / shard_count.max(cores).max(1)).min(cores - 1) as u16
}

/// The cores that take the clients of the node's port. From 32 cores on, core 0 takes none: it
/// coordinates all rounds, and would be the first to saturate.
pub fn client_cores(cores: usize) -> Range<usize> {
    usize::from(cores >= 32)..cores
}

/// The shards that this core owns. With more cores than shards the last cores have none.
pub fn shards_of(core: u16, shard_count: usize, cores: usize) -> Range<u16> {
    let first = |core: usize| (core * shard_count.max(cores)).div_ceil(cores).min(shard_count);
    first(core.into()) as u16..first(usize::from(core) + 1) as u16
}

/// `cluster-endpoint core`: each core has a port of its own for each client port of its node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CorePorts {
    /// At least 1.
    pub cores: u16,
    pub step: u16,
}

impl CorePorts {
    /// Startup has checked that no port overflows.
    pub fn port_of(self, core: u16, node_port: u16) -> u16 {
        node_port.saturating_add(self.step.saturating_mul(core.saturating_add(1)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn shards_of_is_inverse_of_home_of() {
        for (count, cores) in (1..20).flat_map(|count| (1..20).map(move |cores| (count, cores))) {
            for core in 0..cores as u16 {
                let own =
                    (0..count as u16).filter(|at| home_of((*at).into(), count, cores) == core);
                assert!(own.eq(shards_of(core, count, cores)), "{core} of {cores}, {count} shards");
            }
        }
    }
}
