//! A core's requests (orders) for file I/O and background jobs, and their results. Plain data.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;
use std::sync::Mutex;

use archive::archiver::{Archiver, Need, check_access};
use archive::node::OpenCheckpoint;
use archive::node::{NodeFiles, Owner, StepInput};
use archive::seal::SEAL;
use archive::standby::follower::{self, Follower};
use archive::store::ObjectStore;
use archive::values::{ResolvingReader, Stream};
use engine::hash::Hasher64;
use engine::keyspace::Shard;
use engine::settings::Settings;
use engine::tier::ValueStore;
use replication::checkpoint::catalogue::{check_identity, file_name, temporary_name};
use replication::checkpoint::encrypted::PlainFile;
use replication::checkpoint::file::STAMP_AT;
use replication::checkpoint::{CheckpointReader, CheckpointSource, FileError, FileOperation};
use replication::cipher::Keyring;
use replication::group::NodeId;
use replication::ids::{Index, ShardId};
use replication::log::LogOperation;
use replication::version::Versions;

use super::identity::Identity;
use crate::config::archive::Archive;
use crate::config::encryption::Encryption;
use crate::machine::exchange::Exchange;
use crate::machine::founding::Preparation;
use crate::machine::large::LargeWork;

#[derive(Debug)]
pub enum StorageOperation {
    Log(LogOperation),
    /// Finish the log's next segment without waiting for further writes. It has no result.
    HurrySegment,
    /// Make the log's folder again, which is missing. It has no result.
    RenewFolder,
    /// In the node's directory of checkpoints; one at a time.
    Checkpoint(FileOperation),
    /// Reload a shard from disk; one at a time per shard.
    Rebuild(Box<RebuildOrder>),
    /// Read a piece of a checkpoint's file.
    ReadPiece(Box<PieceOrder>),
    /// Read all of a checkpoint.
    VerifyCheckpoint(Box<VerifyOrder>),
    /// Read a piece of the log; one at a time.
    ReadLog(Box<LogPieceOrder>),
    /// Resolve host names; one request at a time.
    LookUp(Box<LookUpOrder>),
    /// Talk to the target of a MIGRATE.
    Exchange(Box<Exchange>),
    /// Run one step of the archiver; one at a time.
    Archive(Box<ArchiveStep>),
    /// Run one step of a standby's archive reader; one at a time.
    Standby(Box<StandbyStep>),
    /// Compare the archive with checkpoints that reach these indexes.
    Rehearse(Vec<u64>, Box<Archive>),
    /// The blocking part of NODES GROW.
    PrepareGrowth(Box<Preparation>),
    Keys(Box<KeysOrder>),
    /// ENCRYPTION STATUS, with the core and the ticket of the client's request.
    InspectKeys(Box<Encryption>, (u16, u64)),
    /// Run a large command or entry on a thread; one at a time for each shard.
    RunLarge(LargeWork),
    Values(Box<super::values::ValueWork>),
}

/// A request to reload a shard up to an index. Entries up to there are durable and committed; later
/// ones are ignored.
#[derive(Clone)]
pub struct RebuildOrder {
    pub shard: ShardId,
    pub through: Index,
    /// The node's data directory.
    pub directory: PathBuf,
    pub identity: Identity,
    pub settings: Settings,
    pub hasher: Hasher64,
    /// The cluster versions that this binary supports.
    pub applied: Versions,
}

impl std::fmt::Debug for RebuildOrder {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "shard {} through entry {}", self.shard.0, self.through.0)
    }
}

/// A shard as of [`RebuildOrder::through`].
pub struct Rebuilt {
    pub shard: Box<Shard>,
    /// The first index from which entries do not count as parts of cross-shard transactions: they
    /// were aborted, or come from leaders that have not served yet.
    pub ended: Option<Index>,
}

/// A piece of a checkpoint's file, to be read in the background.
#[derive(Clone, Debug)]
pub struct PieceOrder {
    pub shard: ShardId,
    pub index: Index,
    pub to: NodeId,
    pub offset: u64,
    pub name: String,
    pub directory: std::path::PathBuf,
    pub keyring: Keyring,
    pub values: Option<Arc<ValueStore>>,
    /// The transfer's position in a checkpoint that refers to value files.
    pub stream: Arc<Mutex<Option<Stream>>>,
}

impl PieceOrder {
    /// As [`PieceOrder::read`], for a checkpoint that may refer to value files.
    pub fn read_resolved(
        &self,
        open: impl Fn() -> Result<OpenCheckpoint, String>,
        bytes_max: usize,
    ) -> Result<Piece, String> {
        let mut stream = self.stream.lock().map_err(|_| "an earlier read has panicked")?;
        // The receiver starts again. Other earlier offsets come from outdated requests.
        stream.take_if(|it| self.offset == 0 && it.offset() > 0);
        if stream.is_none() && self.values.is_some() {
            let reader =
                CheckpointReader::open(open()?, &self.keyring).map_err(|it| it.to_string())?;
            if reader.summary().has_references() {
                *stream = Some(Stream::new(ResolvingReader::new(reader, self.values.as_ref())?));
            }
        }
        let Some(stream) = stream.as_mut() else {
            return self.read(open()?, bytes_max).map_err(|it| it.to_string());
        };
        let (size, bytes) = stream.read(self.offset, bytes_max)?;
        Ok(Piece { size, stamp: stream.stamp(), bytes })
    }

    /// Reads decrypted bytes, since the peer has different keys.
    pub fn read(&self, file: impl CheckpointSource, bytes_max: usize) -> Result<Piece, FileError> {
        let mut file = PlainFile::open(file, &self.keyring)?;
        let (size, offset) = (file.size_bytes(), self.offset);
        let truncated = FileError::Damaged { offset, what: "the file is shorter than it was" };
        let remaining = size.checked_sub(offset).ok_or(truncated)?;
        let (mut bytes, mut stamp) = (vec![0; remaining.min(bytes_max as u64) as usize], [0; 8]);
        file.read(offset, &mut bytes)?;
        file.read(STAMP_AT, &mut stamp)?;
        Ok(Piece { size, stamp: u64::from_le_bytes(stamp), bytes })
    }
}

/// A checkpoint chunk. `size` and `stamp` distinguish files with the same index.
#[derive(Debug)]
pub struct Piece {
    pub size: u64,
    pub stamp: u64,
    pub bytes: Vec<u8>,
}

/// A request to verify a whole checkpoint in the background.
#[derive(Clone, Debug)]
pub struct VerifyOrder {
    pub shard: ShardId,
    pub index: Index,
    /// The file came from a peer and still has its temporary name.
    pub is_received: bool,
    pub cluster: u128,
    pub keyring: Keyring,
    /// The node's data directory.
    pub directory: PathBuf,
}

impl VerifyOrder {
    pub fn file_name(&self) -> String {
        match self.is_received {
            true => temporary_name(self.shard, self.index),
            false => file_name(self.shard, self.index),
        }
    }

    /// Checks the checkpoint's identity and integrity.
    pub fn verify(&self, file: impl CheckpointSource) -> Result<(), FileError> {
        let mut reader = CheckpointReader::open(file, &self.keyring)?;
        let identity = &reader.summary().identity;
        check_identity(&file_name(self.shard, self.index), identity, self.cluster, identity.node)?;
        while reader.next_payload()?.is_some() {}
        Ok(())
    }
}

/// A piece of a core's log, to be read in the background.
#[derive(Clone, Debug)]
pub struct LogPieceOrder {
    pub core: u16,
    pub segment: u64,
    pub offset: u64,
    pub len: usize,
    /// The segment's records reach at least this offset.
    pub end: u64,
    /// The node's data directory.
    pub directory: std::path::PathBuf,
}

/// Names to look up, as HOST:PORT.
#[derive(Debug, PartialEq, Eq)]
pub struct LookUpOrder {
    pub names: Vec<String>,
    /// This node's peer addresses, excluded from the results.
    pub own: Vec<SocketAddr>,
}

/// ENCRYPTION ROTATE or REWRAP.
#[derive(Debug)]
pub struct KeysOrder {
    pub rotates: bool,
    pub directory: PathBuf,
    pub encryption: Encryption,
    pub archive: Archive,
    /// An error if the archive is known to have another history.
    pub owner: archive::Result<Owner>,
    /// The core and the ticket of the client's request.
    pub asker: (u16, u64),
}

/// The archiver's state, moved to a background thread for one step.
pub struct ArchiveStep {
    pub archiver: Archiver,
    /// Opened by the first step.
    pub store: Option<Arc<dyn ObjectStore>>,
    pub settings: Archive,
    pub encryption: Encryption,
    pub directory: PathBuf,
    pub situation: StepInput,
    pub result: archive::Result<(Need, bool)>,
    /// Whether this node can access the store. Tested identically on leaders and followers.
    /// Otherwise an error that only writes hit, such as a full store, would cause endless
    /// leadership transfers.
    pub has_access: bool,
}

impl ArchiveStep {
    pub fn run(&mut self, store: &dyn ObjectStore, files: &mut dyn NodeFiles) {
        self.result = self.archiver.step(store, files, &self.situation);
        self.has_access = self.result.is_ok() || check_access(store, &self.situation).is_ok();
        if self.has_access && !self.archiver.is_sealed {
            match store.get(SEAL, None) {
                Ok(seal) => self.archiver.is_sealed = seal.is_some(),
                Err(error) if self.result.is_ok() => self.result = Err(error),
                Err(_) => {}
            }
        }
    }
}

impl std::fmt::Debug for ArchiveStep {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.situation.fmt(f)
    }
}

/// A standby's reader, moved to a background thread for one step.
pub struct StandbyStep {
    pub follower: Follower,
    /// The source, opened by the first step.
    pub store: Option<Arc<dyn ObjectStore>>,
    pub settings: Archive,
    pub encryption: Encryption,
    pub input: follower::Input,
    pub output: follower::Output,
}

impl std::fmt::Debug for StandbyStep {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.input.shards.fmt(f)
    }
}
