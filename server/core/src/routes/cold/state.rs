//! A core's reads of cold values, those who wait for them, and its schedule of background work.

use std::collections::hash_map::Entry as MapEntry;
use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};

use archive::values::Collector;
use base::machine::io::ConnId;
use engine::args::OwnedArgs;
use engine::keyspace::{Entry, Shards};
use engine::shared::SharedBytes;
use engine::tier::{Read, RecordId, Reservation, Task};
use replication::group::NodeId;
use smallvec::SmallVec;

use crate::mesh::routing::delegation::Delegation;
use crate::mesh::routing::forward::ForwardedHead;
use crate::metrics::tiering::TieringStats;

#[derive(Default)]
pub(crate) struct ColdValues {
    /// `None` while the node has no value files, and is to write none.
    pub wake_ns: Option<u64>,
    /// By record, queued or in flight: the tickets of its waiters.
    pub pending: HashMap<RecordId, SmallVec<u64, 2>>,
    pub pending_bytes: usize,
    pub queue: VecDeque<Read>,
    /// The number and size of the reads in flight.
    pub in_flight: (usize, usize),
    /// By ticket, with the number of reads that each still awaits.
    pub waiters: HashMap<u64, (usize, Waiter)>,
    last_ticket: u64,
    pub reservations: BTreeMap<ConnId, ClientReservation>,
    /// Since when clients' buffers have kept reservations from being granted.
    pub short_since_ns: Option<u64>,
    /// When a job may next ask for the free memory of the process.
    pub next_probe_ns: u64,
    /// By ticket: forwarded reads whose reply must also wait for a log entry.
    pub fences: BTreeMap<u64, Fence>,
    /// Holds one key at a time, for a command that reads an earlier state.
    pub scratch: Option<Shards>,
    /// Results for shards that are lent out.
    pub finished_reads: Vec<Read>,
    pub finished_tasks: Vec<Task>,
    pub shards: BTreeMap<u16, ShardSchedule>,
    /// Offloading goes on until some more memory is free than made it begin.
    pub is_offloading: bool,
    /// After a failed write: the time of the next attempt.
    pub write_retry_ns: Option<u64>,
    pub next_log_ns: u64,
    /// At core 0; `None` while it runs.
    pub collector: Option<Collector>,
    pub next_collection_ns: u64,
    pub is_searching_archive: bool,
    /// Keys that followers have asked this leader to log again.
    pub rewrites: BTreeSet<(u16, Box<[u8]>)>,
    /// Samples for the followers, and how many bytes of them may still be taken in this period.
    pub hot_keys: Vec<(u16, Box<[u8]>)>,
    pub sample_budget_bytes: usize,
    pub next_tick_ns: u64,
    pub stats: TieringStats,
}

pub(crate) struct ClientReservation {
    pub memory: Reservation,
    pub is_granted: bool,
}

pub(crate) enum Waiter {
    Client(ConnId),
    Delegation(Box<Delegation>),
    Forwarded {
        from: u16,
        head: ForwardedHead,
        command: OwnedArgs,
    },
    /// Another node needs the value for a repair.
    Peer(NodeId),
}

pub(crate) struct Fence {
    pub from: u16,
    pub head: ForwardedHead,
    pub index: u64,
    /// `None` until the value has been read.
    pub reply: Option<(Vec<u8>, Option<Box<SharedBytes>>)>,
}

#[derive(Default)]
pub(crate) struct ShardSchedule {
    pub last_seen_ns: u64,
    pub next_review_ns: u64,
    /// Cleaning and scrubbing yield to the log until then.
    pub next_upkeep_ns: u64,
    pub can_offload: bool,
    /// The checkpoints still to be scheduled so that old ones go.
    pub owed_checkpoints: u8,
    pub unreadable_count: usize,
    /// The last request for stale values, and when it was sent.
    pub last_rewrite_request: (Vec<u8>, u64),
    /// Repairs go round the unreadable keys.
    pub last_repair_key: Option<Box<[u8]>>,
    pub next_repair_ns: u64,
    /// Keys and images that have arrived for repairs. The shard may be lent out at that time.
    pub copies: archive::values::Copies,
    /// When to search the archive, and the delay before that.
    pub archive_search: Option<(u64, u64)>,
}

impl ColdValues {
    pub(crate) fn new() -> ColdValues {
        ColdValues { collector: Some(Collector::default()), ..ColdValues::default() }
    }

    /// Whether no operation waits.
    pub(crate) fn is_idle(&self) -> bool {
        self.waiters.is_empty() && self.fences.is_empty()
    }

    /// Takes a task that its shard's former owner has begun.
    pub(crate) fn on_task_returned(&mut self, task: Task) {
        self.finished_tasks.push(task);
        self.wake_ns = Some(0);
    }

    /// Returns the waiter's ticket.
    pub(crate) fn enqueue_for(&mut self, waiter: Waiter, reads: Vec<Read>) -> u64 {
        self.last_ticket += 1;
        self.waiters.insert(self.last_ticket, (reads.len(), waiter));
        for read in reads {
            self.enqueue(read, Some(self.last_ticket));
        }
        self.last_ticket
    }

    /// All who want one record share a read.
    pub(crate) fn enqueue(&mut self, read: Read, ticket: Option<u64>) {
        let tickets = self.pending.entry(read.reference.id());
        if let MapEntry::Vacant(_) = tickets {
            self.pending_bytes += read.reference.value_bytes();
            self.queue.push_back(read);
        }
        tickets.or_default().extend(ticket);
        self.wake_ns = Some(0);
    }

    #[inline]
    pub(crate) fn sample_hot_key(&mut self, db: u16, entry: &Entry, value_bytes_min: usize) {
        if self.sample_budget_bytes > entry.key().len() && entry.memory_bytes() >= value_bytes_min {
            self.sample_budget_bytes =
                self.sample_budget_bytes.saturating_sub(entry.key().len() + size_of::<u64>());
            self.hot_keys.push((db, entry.key().into()));
        }
    }

    pub(crate) fn current_stats(&self) -> TieringStats {
        let unreadable = self.shards.values().map(|it| it.unreadable_count as u64).sum();
        TieringStats { pending_reads: self.pending.len() as u64, unreadable, ..self.stats }
    }
}
