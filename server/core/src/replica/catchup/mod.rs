//! Catch-up of a follower that needs entries which the leader no longer has in memory.
//!
//! - [`log`]: from the log. [`transfer`], [`receiving`]: by a checkpoint (a Raft snapshot).
//! - [`pace`]: its rate. [`backoff`]: the delay after a failure. `conversion`: with tiering.
//! - `queue`: the order of transfers. `pin`: the entries that follow one.

pub mod backoff;
mod conversion;
pub mod log;
pub mod pace;
pub(crate) mod pin;
mod queue;
pub(crate) mod receiving;
mod restore;
pub mod transfer;

use std::collections::{BTreeMap, VecDeque};

use base::directory::orders::PieceOrder;
use pace::RateLimiter;
use replication::checkpoint::encrypted::FileEncryptor;
use replication::group::NodeId;
use replication::ids::{Index, ShardId};
use replication::log::LogReader;

use crate::metrics::counters::{Counter, Counters};
use crate::metrics::groups::{CatchUpStats, IncomingStats};

/// A remote replica: shard and node.
type RemoteReplica = (u16, NodeId);

type StreamSlot = std::sync::Mutex<Option<archive::values::Stream>>;

struct LogCursor {
    reader: LogReader,
    /// The Raft group is waiting for the next entries.
    is_awaited: bool,
}

/// One core's catch-up state.
#[derive(Default)]
pub struct CatchUp {
    rate_limiter: RateLimiter,
    /// A checkpoint that another node is sending.
    receiving: Option<IncomingTransfer>,
    /// The size on disk of the values in the next one, whose length its sender does not know.
    announced_values: Option<(ShardId, u64)>,
    /// The delay after a checkpoint that could not be received.
    backoff: backoff::Backoff,
    log_cursors: BTreeMap<RemoteReplica, LogCursor>,
    /// Segment and offset of the log read in flight.
    read_in_flight: Option<(u64, u64)>,
    /// Checkpoint reads waiting for the rate limit.
    chunk_reads: VecDeque<Box<PieceOrder>>,
    /// The outgoing transfers to each follower, known by their streams.
    queues: BTreeMap<NodeId, queue::TransferQueue<StreamSlot>>,
    /// Statistics per node, since startup.
    stats: BTreeMap<NodeId, CatchUpStats>,
    /// The `sync_` fields of INFO.
    pub(crate) counters: Counters,
}

impl CatchUp {
    /// Queues a checkpoint read, replacing any queued for the same shard and node.
    pub(crate) fn queue_chunk_read(&mut self, request: Box<PieceOrder>) {
        let is_same_transfer = |queued: &&mut Box<PieceOrder>| {
            (queued.shard, queued.to) == (request.shard, request.to)
        };
        match self.chunk_reads.iter_mut().find(is_same_transfer) {
            Some(queued) => *queued = request,
            None => self.chunk_reads.push_back(request),
        }
    }

    /// The catch-up statistics of each follower.
    pub(crate) fn caught(&self) -> impl Iterator<Item = (NodeId, CatchUpStats)> {
        self.stats.iter().map(|(node, stats)| (*node, *stats))
    }

    pub(crate) fn record_checkpoint_bytes(&mut self, to: NodeId, bytes: u64) {
        self.stats.entry(to).or_default().checkpoint_bytes += bytes;
    }

    pub(crate) fn record_checkpoint_sent(&mut self, to: NodeId) {
        self.stats.entry(to).or_default().checkpoints += 1;
        self.counters.add(Counter::FullSyncs, 1);
        // A checkpoint is sent only where the log cannot serve the follower.
        self.counters.add(Counter::FailedPartialSyncs, 1);
    }

    /// The earliest log position that a reader is waiting for.
    fn next_read_position(&self) -> Option<(u64, u64)> {
        let awaited = self.log_cursors.values().filter(|cursor| cursor.is_awaited);
        awaited.map(|cursor| cursor.reader.wants()).min()
    }

    #[inline]
    fn is_idle(&self) -> bool {
        self.chunk_reads.is_empty()
            && (self.log_cursors.is_empty()
                || self.read_in_flight.is_some()
                || self.log_cursors.values().all(|cursor| !cursor.is_awaited))
    }

    /// When the rate limit allows the next read, if one is pending.
    #[inline]
    pub(crate) fn next_wake_ns(&self) -> Option<u64> {
        (!self.is_idle()).then(|| self.rate_limiter.free_ns())
    }

    pub(crate) fn forget_readers(&mut self) {
        self.log_cursors.clear();
        self.chunk_reads.clear();
    }

    /// Whether this core sends entries or a checkpoint from its files, or receives a checkpoint.
    pub(crate) fn is_active(&self) -> bool {
        self.is_receiving()
            || !self.log_cursors.is_empty()
            || !self.chunk_reads.is_empty()
            || self.read_in_flight.is_some()
    }

    pub(crate) fn is_receiving(&self) -> bool {
        self.receiving.is_some()
    }

    pub(crate) fn incoming_stats(&self) -> Option<IncomingStats> {
        self.receiving.as_ref().map(|transfer| IncomingStats {
            read_bytes: transfer.offset,
            total_bytes: Some(transfer.size).filter(|size| *size != archive::values::UNKNOWN_SIZE),
            last_received_ns: transfer.last_received_ns,
        })
    }
}

/// An outgoing checkpoint transfer.
pub struct OutgoingTransfer {
    to: NodeId,
    index: Index,
    /// The Raft snapshot message, sent once the file has arrived.
    snapshot_message: Vec<u8>,
    offset: u64,
    /// `None` while the transfer waits in its queue.
    last_attempt_ns: Option<u64>,
    last_progress_ns: u64,
    stream: std::sync::Arc<StreamSlot>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Create,
    Convert,
    Write,
    /// Waits for the next chunk.
    AwaitChunk,
    Sync,
    Verify,
    Rename,
    SyncDirectory,
    Remove,
}

/// An incoming checkpoint transfer. A core runs one at a time, and none while it writes its own.
pub struct IncomingTransfer {
    shard: ShardId,
    from: NodeId,
    index: Index,
    size: u64,
    /// Distinguishes files that have the same shard, index and size.
    stamp: u64,
    offset: u64,
    /// The bytes before `offset` that have yet to be written.
    chunk: Vec<u8>,
    conversion: Option<conversion::Conversion>,
    /// `size` and `offset` refer to the unencrypted file.
    encryptor: FileEncryptor,
    step: Step,
    last_received_ns: u64,
}
