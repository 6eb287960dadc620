//! The search queries in progress on a core, and its open cursors.

pub(crate) mod cursors;

use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};

use base::machine::io::ConnId;
use engine::command::spec::CommandSpec;
use engine::reply::Protocol;
use engine::search::{IdleTimers, ShardQuery};
use replication::group::NodeId;
use search::rows::Partial;
use search::scan::Cutoff;

use crate::context::Context;
use crate::mesh::lead::LeaderEpoch;
use crate::mesh::message::Message;
use crate::mesh::routing::search::{Query, SearchMessage};
use crate::replica::shard::ReplicaState;

/// The estimated time that a turn (event loop iteration) gives to indexing changed keys, and again
/// to queries.
pub(crate) const SLICE_NS: usize = 1_000_000;

/// The period of timeouts and retries.
pub(crate) const TICK_NS: u64 = 10_000_000;

/// The queries of a core's clients that run at once. Each has a task in every shard.
pub(crate) const QUERIES_MAX: usize = 1024;

/// A backfill pauses once usage exceeds `maxmemory` by one part in this many. Writes may overshoot
/// as far, and a full server must be able to rebuild its indexes after a restart.
pub(crate) const OVERSHOOT_DIVISOR: u64 = 64;

#[derive(Default)]
pub(crate) struct Searches {
    /// There has been an index or a query. Until then, turns skip all of this.
    pub is_active: bool,
    /// Writes come faster than they are indexed.
    pub is_indexing_behind: bool,
    /// The last turn's budget was not enough.
    pub has_more: bool,
    /// A backfill (the indexing of existing keys) waits for memory.
    pub backfill_needs_memory: bool,
    pub pending: BTreeMap<u64, PendingQuery>,
    pub tasks: VecDeque<Task>,
    pub cursors: cursors::Cursors,
    pub idle: IdleIndexes,
    /// Messages from this core to itself.
    pub local_messages: VecDeque<SearchMessage>,
    pub next_tick_ns: u64,
    /// The shard that gets the budget first.
    pub first_shard: usize,
    /// The growth of all tasks since free memory was last checked.
    pub unchecked_bytes: usize,
}

/// A command of this core's client.
pub(crate) struct PendingQuery {
    pub conn: ConnId,
    pub spec: &'static CommandSpec,
    pub protocol: Protocol,
    pub began_ns: u64,
    /// `None` for FT.CURSOR.
    pub query: Option<Arc<Query>>,
    /// The shards that have not answered, and the results of the others.
    pub pending_shards: usize,
    pub partial: Partial,
}

/// A query's part on one of this core's shards.
pub(crate) struct Task {
    pub requester: Requester,
    pub id: u64,
    pub shard: u16,
    pub query: Arc<Query>,
    /// Set once another node was asked.
    pub remote_call: Option<Call>,
    /// The replica's state for which `scan` and `held_result` are valid.
    pub replica_state: Option<ReplicaState>,
    pub scan: ShardQuery,
    /// Shared by the query's tasks on this core.
    pub cutoff: Arc<Mutex<Cutoff>>,
    /// A result, and the index of the log entry that must be final before it is sent.
    pub held_result: Option<(Partial, u64)>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Requester {
    Core(u16),
    Node(NodeId),
}

/// A request to a shard's leader.
pub(crate) struct Call {
    /// Random, so that an answer to an earlier process is ignored.
    pub id: u64,
    pub node: NodeId,
    pub sent_ns: u64,
    pub backoff_ns: u64,
    /// The request was sent, and not refused since.
    pub is_outstanding: bool,
}

/// The timers of TEMPORARY indexes.
#[derive(Default)]
pub(crate) struct IdleIndexes {
    pub due_ns: u64,
    pub timers: IdleTimers,
    /// The leadership in which the timers began. `None` while this node may not drop indexes.
    pub epoch: Option<LeaderEpoch>,
}

impl Searches {
    #[inline]
    pub(crate) fn wake_ns(&self) -> u64 {
        match () {
            () if !self.is_active => u64::MAX,
            () if self.has_more || !self.local_messages.is_empty() => 0,
            () if self.backfill_needs_memory
                || !self.pending.is_empty()
                || !self.tasks.is_empty() =>
            {
                self.next_tick_ns
            }
            () => self.cursors.next_expiry_ns().unwrap_or(u64::MAX).min(self.idle.due_ns),
        }
    }

    pub(crate) fn send(&mut self, context: &mut Context, to: u16, message: SearchMessage) {
        self.is_active = true;
        match to == context.id {
            true => self.local_messages.push_back(message),
            false => context.outbox.send(to, Message::Search(Box::new(message))),
        }
    }
}

pub(crate) fn too_many_queries_error() -> String {
    format!("ERR too many search queries are running: the limit is {QUERIES_MAX} for each core")
}
