//! A core's orders to its files and to jobs beside it, and their results. Plain data.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::Arc;

use archive::archiver::{Archiver, Need};
use archive::node::{NodeFiles, Situation};
use archive::store::ObjectStore;
use engine::hash::Hasher64;
use engine::keyspace::Shard;
use engine::settings::Settings;
use replication::checkpoint::catalogue::{check_identity, file_name, temporary_name};
use replication::checkpoint::{CheckpointReader, CheckpointSource, FileError, FileOperation};
use replication::group::NodeId;
use replication::ids::{Index, ShardId};
use replication::log::{BlockBuffer, LogOperation};
use replication::version::Versions;

use super::identity::Identity;
use crate::config::archive::Archive;
use crate::machine::exchange::Exchange;
use crate::machine::founding::{Preparation, Prepared};
use crate::machine::io::OsError;
use crate::metrics::probe::Probe;

#[derive(Debug)]
pub enum StorageOperation {
    Log(LogOperation),
    /// In the node's directory of checkpoints; one at a time.
    Checkpoint(FileOperation),
    /// Read a shard's memory again; one at a time for each shard.
    Rebuild(Box<RebuildOrder>),
    /// Read a piece of a checkpoint's file.
    ReadPiece(Box<PieceOrder>),
    /// Read all of a checkpoint.
    VerifyCheckpoint(Box<VerifyOrder>),
    /// Read a piece of the log; one at a time.
    ReadLog(Box<LogPieceOrder>),
    /// Look up names; one at a time.
    LookUp(Box<LookUpOrder>),
    /// Talk to the target of a MIGRATE.
    Exchange(Box<Exchange>),
    /// One at a time.
    Archive(Box<ArchiveStep>),
    /// Compare the archive with checkpoints that reach these indexes.
    Rehearse(Vec<u64>),
    PrepareGrowth(Box<Preparation>),
}

/// How a log operation ended.
pub enum LogDone {
    Written {
        id: u64,
        buffer: BlockBuffer,
        result: Result<(), OsError>,
    },
    SegmentReady {
        number: u64,
        result: Result<(), OsError>,
    },
    SegmentRemoved {
        number: u64,
        result: Result<(), OsError>,
    },
    /// A shard's memory was read again.
    Rebuilt {
        shard: u16,
        through: Index,
        result: Result<Rebuilt, String>,
    },
    /// A piece of a checkpoint's file was read.
    Piece {
        order: Box<PieceOrder>,
        piece: Result<Piece, String>,
    },
    /// A checkpoint was read, all of it.
    Verified {
        order: Box<VerifyOrder>,
        result: Result<(), String>,
    },
    /// A piece of the log was read, all of it.
    LogPiece {
        order: Box<LogPieceOrder>,
        bytes: Result<Vec<u8>, String>,
    },
    /// No result of an order: the thread of the metrics port asks.
    Probed(Box<Probe>),
    Exchanged(Box<Exchange>),
    Archived(Box<ArchiveStep>),
    Rehearsed(Result<(), String>),
    GrowthPrepared(Box<Result<Prepared, String>>),
    /// Names were looked up: where they lead, and those that have no address.
    LookedUp {
        found: Vec<SocketAddr>,
        unknown: Vec<String>,
    },
    /// The operation on a checkpoint's file.
    Checkpoint {
        result: Result<(), OsError>,
    },
}

/// Which shard, and up to where. All of that is on stable storage and decided; what is in the logs
/// behind it does not count.
#[derive(Clone)]
pub struct RebuildOrder {
    pub shard: ShardId,
    pub through: Index,
    /// The node's data directory.
    pub directory: PathBuf,
    pub identity: Identity,
    pub settings: Settings,
    pub hasher: Hasher64,
    /// What this program can take.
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
    /// See [`replication::release::Release::note_ended`].
    pub ended: Option<Index>,
}

/// A piece of a checkpoint's file, to be read beside the core.
#[derive(Clone, Debug)]
pub struct PieceOrder {
    pub shard: ShardId,
    pub index: Index,
    pub to: NodeId,
    pub offset: u64,
    pub name: String,
    pub directory: std::path::PathBuf,
}

/// What was read: a piece, and of which file. Two of one index are not the same.
#[derive(Debug)]
pub struct Piece {
    pub size: u64,
    pub stamp: u64,
    pub bytes: Vec<u8>,
}

/// A checkpoint to be read beside the core, all of it.
#[derive(Clone, Debug)]
pub struct VerifyOrder {
    pub(crate) shard: ShardId,
    pub(crate) index: Index,
    /// It came from another node and has yet to get its name.
    pub(crate) is_received: bool,
    pub(crate) cluster: u128,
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

    /// Whether it is the one that it should be, and as it was written.
    pub fn verify(&self, file: impl CheckpointSource) -> Result<(), FileError> {
        let mut reader = CheckpointReader::open(file)?;
        let found = &reader.summary().identity;
        check_identity(&file_name(self.shard, self.index), found, self.cluster, found.node)?;
        while reader.next_payload()?.is_some() {}
        Ok(())
    }
}

/// A piece of a core's log, to be read beside the core.
#[derive(Clone, Debug)]
pub struct LogPieceOrder {
    pub core: u16,
    pub segment: u64,
    pub offset: u64,
    pub len: usize,
    /// Until where the segment's records go on, at least.
    pub end: u64,
    /// The node's data directory.
    pub directory: std::path::PathBuf,
}

/// Names to look up, as HOST:PORT.
#[derive(Debug, PartialEq, Eq)]
pub struct LookUpOrder {
    pub names: Vec<String>,
    /// Where this node listens for others: it does not look for itself.
    pub own: Vec<SocketAddr>,
}

/// The archiver on its way to a step, and back.
pub struct ArchiveStep {
    pub archiver: Archiver,
    /// Opened by the first step.
    pub store: Option<Arc<dyn ObjectStore>>,
    pub settings: Archive,
    pub directory: PathBuf,
    pub situation: Situation,
    pub result: archive::Result<(Need, bool)>,
}

impl ArchiveStep {
    pub fn run(&mut self, store: &dyn ObjectStore, files: &mut dyn NodeFiles) {
        self.result = self.archiver.step(store, files, &self.situation);
    }
}

impl std::fmt::Debug for ArchiveStep {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.situation.fmt(f)
    }
}
