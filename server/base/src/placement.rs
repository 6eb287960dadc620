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

/// The core that owns a shard while all cores are active. Ascending shards map to ascending cores,
/// the order in which cross-core commands collect them.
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

/// The cores that own shards now. The cores form `count` groups of neighbors, and the first core of
/// each group does the work of all in it. So a shard stays on its NUMA node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ActiveCores {
    count: usize,
    total: usize,
}

impl ActiveCores {
    pub fn new(count: usize, total: usize) -> ActiveCores {
        assert!((1..=total).contains(&count), "{count} of {total} cores cannot be active");
        ActiveCores { count, total }
    }

    pub fn count(self) -> usize {
        self.count
    }

    /// The active core of a group. For `count` itself, the result is the number of cores.
    pub fn core_of_group(self, group: usize) -> u16 {
        (group * self.total).div_ceil(self.count) as u16
    }

    pub fn group_of(self, core: u16) -> usize {
        usize::from(core) * self.count / self.total
    }

    pub fn contains(self, core: u16) -> bool {
        self.core_of_group(self.group_of(core)) == core
    }

    pub fn owner_of(self, shard: usize, shard_count: usize) -> u16 {
        self.core_of_group(self.group_of(home_of(shard, shard_count, self.total)))
    }

    /// The shards that a core owns. An inactive core has none.
    pub fn shards_of(self, core: u16, shard_count: usize) -> Range<u16> {
        let end =
            if self.contains(core) { self.core_of_group(self.group_of(core) + 1) } else { core };
        let first = |core| shards_of(core, shard_count, self.total).start;
        first(core)..first(end)
    }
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
    fn each_shard_has_one_owner_among_the_active_cores() {
        for (shards, total) in (1..20).flat_map(|shards| (1..20).map(move |total| (shards, total)))
        {
            for active in (1..=total).map(|count| ActiveCores::new(count, total)) {
                let cores = 0..total as u16;
                assert_eq!(cores.clone().filter(|it| active.contains(*it)).count(), active.count());
                for core in cores {
                    let own = (0..shards).filter(|it| active.owner_of(*it, shards) == core);
                    assert!(own.eq(active.shards_of(core, shards).map(usize::from)), "{active:?}");
                }
                assert_eq!(active.owner_of(0, shards), 0);
            }
        }
    }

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
