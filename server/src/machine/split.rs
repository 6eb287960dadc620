//! What a node of a cluster keeps of a split of the shards (`docs/adr/0059`).

use replication::group::Members;
use replication::group::roster::take;

/// It is all that a start needs, beside the logs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SplitPlan {
    pub shards: u16,
    /// Of every new shard. All nodes have the same.
    pub members: Members,
    /// The next start splits. Until then the cluster may give it up.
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
