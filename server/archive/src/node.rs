//! The archiver's view of its node: the files, and what the cores say of them.

use replication::checkpoint::CheckpointSource;
use replication::checkpoint::catalogue::parse_name;
use replication::cipher::Keyring;
use replication::ids::{Index, Lsn, ShardId};
use replication::log::LogIdentity;

use crate::Result;

/// A checkpoint's file. It stays readable after its removal.
pub type OpenCheckpoint = Box<dyn CheckpointSource + Send + Sync>;

/// A checkpoint with its index.
type Newest = (Index, OpenCheckpoint);

/// The files of a running node. Any may be written or removed meanwhile.
pub trait NodeFiles {
    /// Numbers and sizes, ascending.
    fn segments(&mut self, core: u16) -> Result<Vec<(u64, u64)>>;

    /// Whole blocks.
    fn read_log(&mut self, core: u16, segment: u64, offset: u64, into: &mut [u8]) -> Result<()>;

    /// The shard's newest checkpoint, if it reaches this index.
    fn open_checkpoint(&mut self, shard: ShardId, least: Index) -> Result<Option<Newest>>;
}

/// One core at one moment, while its node led.
#[derive(Clone, Debug)]
pub struct CoreView {
    pub log: LogIdentity,
    /// The segment being written.
    pub segment: u64,
    pub durable: Lsn,
    pub appended: Lsn,
    /// Each own shard that it leads, and up to where the records through `appended` are decided.
    pub points: Vec<(u16, u64)>,
}

/// The operator's choices.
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
    /// It leads the first shard, and so sees to bases and to the window.
    pub is_first: bool,
    /// The period between two of its log objects has passed.
    pub is_due: bool,
}

/// The data whose archive a node may write.
#[derive(Clone, Debug)]
pub struct Owner {
    pub cluster: u128,
    pub shard_count: usize,
    pub copy_id: String,
}

/// The input of one step.
#[derive(Clone, Debug)]
pub struct Situation {
    pub cluster: u128,
    pub shard_count: usize,
    pub is_grouped: bool,
    /// A leader has had time to compare its log with the archive, and has not objected.
    pub is_confirmed: bool,
    /// By core, each taken after the end of the step before. Empty at a follower.
    pub cores: Vec<CoreView>,
    /// `None` while leaders are together.
    pub share: Option<Share>,
    /// Of the node's files.
    pub keyring: Keyring,
    pub policy: Policy,
    pub unix_ms: i64,
    pub nonce: u64,
}

impl Situation {
    pub fn owner(&self) -> Owner {
        let copy_id = self.policy.copy_id.clone();
        Owner { cluster: self.cluster, shard_count: self.shard_count, copy_id }
    }

    pub(crate) fn points(&self) -> impl Iterator<Item = (usize, u64)> {
        self.cores.iter().flat_map(|core| &core.points).map(|&(shard, point)| (shard.into(), point))
    }
}

/// Index and name of a shard's newest checkpoint among these files, if it reaches `least`.
pub fn newest_checkpoint(
    files: Vec<(String, u64)>,
    shard: ShardId,
    least: Index,
) -> Option<(Index, String)> {
    let of_shard = |(name, _): (String, u64)| {
        Some((parse_name(&name).filter(|(of, _)| *of == shard)?.1, name))
    };
    files.into_iter().filter_map(of_shard).max().filter(|(index, _)| *index >= least)
}
