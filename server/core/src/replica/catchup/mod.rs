//! The catch-up of a follower that lacks more than the leader has in memory, and its state.
//!
//! - [`log`]: from the log. [`transfer`], [`receiving`]: by a checkpoint.
//! - [`pace`]: its rate. [`backoff`]: the delay after a failure.

pub mod backoff;
pub mod log;
pub mod pace;
pub mod receiving;
mod restore;
pub mod transfer;

use std::collections::{BTreeMap, VecDeque};

use base::directory::orders::PieceOrder;
use pace::Pace;
use replication::checkpoint::encrypted::FileEncryptor;
use replication::group::NodeId;
use replication::ids::{Index, ShardId};
use replication::log::LogReader;

use crate::metrics::groups::Caught;

/// A remote replica: shard and node.
type Target = (u16, NodeId);

struct Reading {
    reader: LogReader,
    /// The Raft group is waiting for the next entries.
    wanted: bool,
}

/// One core's catch-up state.
#[derive(Default)]
pub struct CatchUp {
    pace: Pace,
    /// A checkpoint that another node is sending.
    receiving: Option<Receiving>,
    /// The delay after a checkpoint that could not be received.
    backoff: backoff::Backoff,
    readings: BTreeMap<Target, Reading>,
    /// Segment and offset of the log read in flight.
    under_way: Option<(u64, u64)>,
    /// Checkpoint reads waiting for the rate limit.
    pieces: VecDeque<Box<PieceOrder>>,
    /// Statistics per node, since startup.
    caught: BTreeMap<NodeId, Caught>,
}

impl CatchUp {
    /// Queues a checkpoint read, replacing any queued for the same shard and node.
    pub(crate) fn add_piece(&mut self, order: Box<PieceOrder>) {
        let same =
            |waiting: &&mut Box<PieceOrder>| (waiting.shard, waiting.to) == (order.shard, order.to);
        match self.pieces.iter_mut().find(same) {
            Some(waiting) => *waiting = order,
            None => self.pieces.push_back(order),
        }
    }

    pub fn caught(&self) -> impl Iterator<Item = (NodeId, Caught)> {
        self.caught.iter().map(|(node, caught)| (*node, *caught))
    }

    pub(crate) fn note_checkpoint_bytes(&mut self, to: NodeId, bytes: u64) {
        self.caught.entry(to).or_default().checkpoint_bytes += bytes;
    }

    pub(crate) fn note_checkpoint_sent(&mut self, to: NodeId) {
        self.caught.entry(to).or_default().checkpoints += 1;
    }

    /// The earliest log position that a reader is waiting for.
    fn next_place(&self) -> Option<(u64, u64)> {
        let wanted = self.readings.values().filter(|reading| reading.wanted);
        wanted.map(|reading| reading.reader.wants()).min()
    }

    fn is_idle(&self) -> bool {
        self.pieces.is_empty()
            && (self.under_way.is_some() || self.readings.values().all(|reading| !reading.wanted))
    }

    /// When the rate limit allows the next read, if one is pending.
    pub fn next_wake_ns(&self) -> Option<u64> {
        (!self.is_idle()).then(|| self.pace.free_ns())
    }

    pub(crate) fn is_receiving(&self) -> bool {
        self.receiving.is_some()
    }
}

/// An outgoing checkpoint transfer.
pub struct Sending {
    to: NodeId,
    index: Index,
    /// The Raft snapshot message, sent once the file has arrived.
    envelope: Vec<u8>,
    offset: u64,
    asked_ns: u64,
    progressed_ns: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Create,
    Write,
    /// Waits for the next piece.
    Between,
    Sync,
    Verify,
    Rename,
    SyncDirectory,
    Remove,
}

/// An incoming checkpoint transfer. A core runs one at a time, and none while it writes its own.
pub struct Receiving {
    shard: ShardId,
    from: NodeId,
    index: Index,
    size: u64,
    stamp: u64,
    offset: u64,
    piece: Vec<u8>,
    /// `size` and `offset` refer to the unencrypted file.
    encryptor: FileEncryptor,
    step: Step,
    heard_ns: u64,
}

#[doc(hidden)] // Names of version 0.2.
pub use self::backoff as patience;
