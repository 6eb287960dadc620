//! The results of a core's disk operations and background tasks.

use std::net::SocketAddr;

use base::directory::orders::{
    ArchiveStep, LogPieceOrder, Piece, PieceOrder, Rebuilt, StandbyStep, VerifyOrder,
};
use base::machine::exchange::Exchange;
use base::machine::founding::Prepared;
use base::machine::io::OsError;
use base::machine::large::LargeWork;
use replication::ids::Index;
use replication::log::BlockBuffer;

use crate::metrics::probe::Probe;

/// The result of a [`StorageOperation`](base::directory::orders::StorageOperation).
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
    /// A shard was reloaded from disk.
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
    /// A checkpoint was read in full and checked.
    Verified {
        order: Box<VerifyOrder>,
        result: Result<(), String>,
    },
    /// A range of the log was read in full.
    LogPiece {
        order: Box<LogPieceOrder>,
        bytes: Result<Vec<u8>, String>,
    },
    /// A request from the metrics thread, rather than the result of an operation.
    Probed(Box<Probe>),
    /// MIGRATE has finished its exchange with the target.
    Exchanged(Box<Exchange>),
    /// A worker thread has finished a large command or similar work.
    RanLarge(LargeWork),
    Values(Box<base::directory::values::ValueWork>),
    Archived(Box<ArchiveStep>),
    StandbyStepDone(Box<StandbyStep>),
    /// A test restore from the archive has finished.
    Rehearsed(Result<(), String>),
    /// The preparation to turn a standalone server into a cluster node has finished.
    GrowthPrepared(Box<Result<Prepared, String>>),
    KeysInspected {
        asker: (u16, u64),
        result: Result<String, String>,
    },
    /// A change of the encryption keys has finished.
    Keys {
        asker: (u16, u64),
        result: Result<(), String>,
    },
    /// DNS results: the addresses found, and the names that did not resolve.
    LookedUp {
        found: Vec<SocketAddr>,
        unknown: Vec<String>,
    },
    /// A checkpoint file operation completed.
    Checkpoint {
        result: Result<(), OsError>,
    },
}
