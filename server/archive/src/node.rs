//! The archiver's view of its node: the files, and the log positions of the cores.

use replication::checkpoint::CheckpointSource;
use replication::checkpoint::catalogue::parse_name;
use replication::cipher::Keyring;
use replication::ids::{Index, Lsn, ShardId};
use replication::log::LogIdentity;

use crate::Result;

/// A checkpoint's file. It stays readable after its removal.
pub type OpenCheckpoint = Box<dyn CheckpointSource + Send + Sync>;

/// The files of a running node. Any may be written or removed meanwhile.
pub trait NodeFiles {
    /// Numbers and sizes, ascending.
    fn segments(&mut self, core: u16) -> Result<Vec<(u64, u64)>>;

    /// Reads whole blocks.
    fn read_log(&mut self, core: u16, segment: u64, offset: u64, into: &mut [u8]) -> Result<()>;

    /// The shard's newest checkpoint, if it reaches this index.
    fn open_checkpoint(
        &mut self,
        shard: ShardId,
        least: Index,
    ) -> Result<Option<(Index, OpenCheckpoint)>>;

    /// The shard's checkpoint with just this index, even if there are newer ones.
    fn open_checkpoint_at(&mut self, _shard: ShardId, _index: Index) -> Option<OpenCheckpoint> {
        None
    }
}

/// A snapshot of a core's log positions, taken while its node was a leader.
#[derive(Clone, Debug)]
pub struct CoreView {
    pub log: LogIdentity,
    /// The segment being written.
    pub segment: u64,
    pub durable: Lsn,
    pub appended: Lsn,
    /// For each shard that the core leads, its last decided (irrevocable) index as of `appended`.
    pub points: Vec<(u16, u64)>,
}

#[derive(Clone, Debug)]
pub struct Policy {
    pub window_ms: u64,
    pub base_every_ms: u64,
    pub object_bytes: usize,
    pub parent: String,
    /// Set in a copy of a data directory, which continues only archives that it began.
    pub copy_id: String,
}

/// A node's part in the archive where leaders are spread.
#[derive(Clone, Copy, Debug)]
pub struct Share {
    /// This node leads shard 0, so it manages bases and retention.
    pub is_first: bool,
    /// This node's next log object is due.
    pub is_due: bool,
}

/// Identifies the data set that an archive belongs to.
#[derive(Clone, Debug)]
pub struct Owner {
    pub cluster: u128,
    pub shard_count: usize,
    pub copy_id: String,
}

/// The input of one step.
#[derive(Clone, Debug)]
pub struct StepInput {
    pub cluster: u128,
    pub shard_count: usize,
    /// The node belongs to a cluster.
    pub is_grouped: bool,
    /// A leader has had time to compare its log with the archive, and has not objected.
    pub is_confirmed: bool,
    /// By core, each taken after the end of the step before. Empty at a follower.
    pub cores: Vec<CoreView>,
    /// `None` unless leaders are spread.
    pub share: Option<Share>,
    /// Decrypts the node's files.
    pub keyring: Keyring,
    /// The files that the node's checkpoints refer to.
    pub values: Option<std::sync::Arc<engine::tier::ValueStore>>,
    pub policy: Policy,
    pub unix_ms: i64,
    pub nonce: u64,
    pub split: Option<crate::online_split::LoggedSplit>,
}

impl StepInput {
    pub fn owner(&self) -> Owner {
        let copy_id = self.policy.copy_id.clone();
        Owner { cluster: self.cluster, shard_count: self.shard_count, copy_id }
    }

    pub(crate) fn decided_indexes(&self) -> impl Iterator<Item = (usize, u64)> {
        self.cores.iter().flat_map(|core| &core.points).map(|&(shard, index)| (shard.into(), index))
    }
}

/// Index and name of a shard's newest checkpoint among these files, if it reaches `min_index`.
pub fn newest_checkpoint(
    files: Vec<(String, u64)>,
    shard: ShardId,
    min_index: Index,
) -> Option<(Index, String)> {
    let parse_for_shard = |(name, _): (String, u64)| {
        Some((parse_name(&name).filter(|(id, _)| *id == shard)?.1, name))
    };
    files.into_iter().filter_map(parse_for_shard).max().filter(|(index, _)| *index >= min_index)
}
