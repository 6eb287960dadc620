//! A node's stored plan for a shard split (`docs/adr/0059`), and the split's memory check.

use replication::group::Members;
use replication::group::roster::take;

/// All that startup needs for a split, besides the logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SplitPlan {
    pub shards: u16,
    /// The Raft membership of every new shard; identical on all nodes.
    pub members: Members,
    /// If set, the next startup splits. Until then the cluster may abort the split.
    pub is_decided: bool,
}

impl SplitPlan {
    /// `decided:u8 shards:u16`, then the members.
    pub fn encode(&self) -> Vec<u8> {
        let mut bytes = vec![self.is_decided.into()];
        bytes.extend(self.shards.to_le_bytes());
        self.members.encode(&mut bytes);
        bytes
    }

    pub fn decode(mut bytes: &[u8]) -> Option<SplitPlan> {
        let [decided @ (0 | 1), low, high] = take(&mut bytes)? else { return None };
        let (shards, members) = (u16::from_le_bytes([low, high]), Members::decode(bytes)?);
        Some(SplitPlan { shards, members, is_decided: decided == 1 })
    }
}

/// The memory of a shard without keys, at most.
const SHARD_BYTES: u64 = 25_000;

/// Shards count against `maxmemory`, so too many would evict keys. They get a tenth of it.
pub fn check_memory(shard_count: usize, maxmemory_bytes: u64) -> Result<(), String> {
    let shards_max = maxmemory_bytes / 10 / SHARD_BYTES;
    match maxmemory_bytes == 0 || shard_count as u64 <= shards_max {
        true => Ok(()),
        false => Err(format!(
            "A shard takes 25 KB, and maxmemory has room for {shards_max}. Raise it, or ask for \
             fewer"
        )),
    }
}
