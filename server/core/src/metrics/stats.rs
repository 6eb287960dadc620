//! The counters of a core, for INFO. Summed over the cores.

use base::acl::check::Reason;
use replication::log::Shortage;

use super::errors::ErrorCounts;

#[derive(Clone, Debug, Default)]
pub struct CoreStats {
    /// Event loop iterations.
    pub turns: u64,
    pub commands: u64,
    pub errors: ErrorCounts,
    pub connections_received: u64,
    pub connections_refused: u64,
    pub clients_evicted: u64,
    pub clients_moved: u64,
    /// Clients disconnected at the limit of their query buffer, and of their output buffer.
    pub query_limits_hit: u64,
    pub output_limits_hit: u64,
    /// Refusals by ACL, for each reason.
    pub denied: [u64; Reason::NAMES.len()],
    pub logins_delayed: u64,
    pub bytes_in: u64,
    pub bytes_out: u64,
    /// Bytes received from and sent to other nodes.
    pub link_bytes_in: u64,
    pub link_bytes_out: u64,
    /// Receives from clients, and sends to them.
    pub reads: u64,
    pub writes: u64,
    /// Commands run on another core's shard, and operations over shards of several cores.
    pub forwarded: u64,
    pub gathered: u64,
    /// Those of `gathered` that ran at their owners: split by key, or whole.
    pub scattered: u64,
    pub delegated: u64,
    /// Hits and misses of split reads that had to be retried. INFO subtracts them.
    pub repeated_hits: u64,
    pub repeated_misses: u64,
    /// Batches of messages sent between cores.
    pub mesh_messages: u64,
    /// Messages of other nodes for shards that have no group here.
    pub group_messages_unknown: u64,
    /// Client commands proxied to the leader.
    pub tunnelled_commands: u64,
    /// Reads that a follower answered without the read point that they needed.
    pub unordered_reads: u64,
    /// Deleted elements that were freed lazily.
    pub freed: u64,
}

impl CoreStats {
    pub fn add(&mut self, other: &CoreStats) {
        self.turns += other.turns;
        self.commands += other.commands;
        self.errors.add(&other.errors);
        self.connections_received += other.connections_received;
        self.connections_refused += other.connections_refused;
        self.clients_evicted += other.clients_evicted;
        self.denied.iter_mut().zip(other.denied).for_each(|(sum, count)| *sum += count);
        self.logins_delayed += other.logins_delayed;
        self.query_limits_hit += other.query_limits_hit;
        self.output_limits_hit += other.output_limits_hit;
        self.bytes_in += other.bytes_in;
        self.bytes_out += other.bytes_out;
        self.link_bytes_in += other.link_bytes_in;
        self.link_bytes_out += other.link_bytes_out;
        self.reads += other.reads;
        self.writes += other.writes;
        self.clients_moved += other.clients_moved;
        self.forwarded += other.forwarded;
        self.gathered += other.gathered;
        self.scattered += other.scattered;
        self.delegated += other.delegated;
        self.repeated_hits += other.repeated_hits;
        self.repeated_misses += other.repeated_misses;
        self.mesh_messages += other.mesh_messages;
        self.group_messages_unknown += other.group_messages_unknown;
        self.tunnelled_commands += other.tunnelled_commands;
        self.unordered_reads += other.unordered_reads;
        self.freed += other.freed;
    }
}

/// For INFO and LASTSAVE.
#[derive(Clone, Copy, Debug, Default)]
pub struct CheckpointStats {
    pub in_progress: u64,
    /// Progress of the running checkpoints: keys written or announced, out of `keys_total`.
    pub keys_taken: u64,
    pub keys_total: u64,
    /// Unix time of the last completed checkpoint.
    pub last_unix_s: i64,
    pub done: u64,
    /// Checkpoints received from other nodes.
    pub received: u64,
    pub failed: u64,
    pub last_failed: bool,
    pub bytes: u64,
    /// Bytes of the log's segments.
    pub log_bytes: u64,
    /// The missing resource for which writes are refused.
    pub refused_for: Option<Shortage>,
    /// The disk has been unresponsive for a long time.
    pub disk_hangs: bool,
}

impl CheckpointStats {
    pub fn add(&mut self, other: &CheckpointStats) {
        self.in_progress += other.in_progress;
        self.keys_taken += other.keys_taken;
        self.keys_total += other.keys_total;
        self.last_unix_s = self.last_unix_s.max(other.last_unix_s);
        self.done += other.done;
        self.received += other.received;
        self.failed += other.failed;
        self.last_failed |= other.last_failed;
        self.bytes += other.bytes;
        self.log_bytes += other.log_bytes;
        self.refused_for = self.refused_for.or(other.refused_for);
        self.disk_hangs |= other.disk_hangs;
    }
}
