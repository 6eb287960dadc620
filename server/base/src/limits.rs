//! The server's limits, each with its reason and what happens when it is reached. Limits visible to
//! clients match Redis. A turn is one iteration of a core's event loop. Per-core limits are tested
//! in `tests/sim/src/sim/bounds.rs` and `log_bounds.rs`, and limits between nodes in
//! `tests/sim/src/cluster_sim/bounds.rs`.

use engine::settings::EntryLimits;

/// Arguments per command, as in Redis (a signed 32-bit count); more are a protocol error.
pub(crate) const WORDS_MAX: i64 = i32::MAX as i64;

/// Passwords and selectors of a user, and key patterns, channel patterns and command rules of a
/// selector. Each new one is compared with the others: half a million comparisons for a full list.
pub(crate) const ACL_LIST_MAX: usize = 1024;
/// The rules of one user: a full list with patterns of 128 bytes.
pub(crate) const ACL_USER_BYTES_MAX: usize = 128 * ACL_LIST_MAX;
/// Tombstones of deleted users, which keep another node's file from recreating them.
pub const ACL_DELETIONS_KEPT: usize = 1024;
/// Bytes that ACL LOG keeps of a key, a name or a client's line.
pub const ACL_LOGGED_BYTES_MAX: usize = 4096;

/// Failed logins per address before delays begin; allows for typos.
pub(crate) const LOGIN_FAILURES_FREE: u32 = 10;
/// Failed logins are forgotten after this long without another.
pub(crate) const LOGIN_FAILURES_KEPT_NS: u64 = 60_000_000_000;
/// Addresses whose failures a core remembers, some 130 bytes each.
pub(crate) const LOGIN_ADDRESSES_MAX: usize = 8192;

/// Maximum token size: the argument limit for unauthenticated clients.
pub const TOKEN_BYTES_MAX: usize = UNAUTHENTICATED_BULK_BYTES_MAX as usize;
/// New tokens verified per turn, plus as many queued ones. The slowest signature, RSA with 8,192
/// bits or P-384, takes about half a millisecond.
pub const TOKEN_CHECKS_PER_TURN_MAX: usize = 4;
/// Granularity of login expiry, so a core scans its connections at most ten times a second.
pub const LOGIN_EXPIRY_STEP_NS: u64 = 100_000_000;
/// JWT issuers (one thread each), and keys per issuer (providers publish fewer than ten).
pub(crate) const ISSUERS_MAX: usize = 64;
pub(crate) const ISSUER_KEYS_MAX: usize = 256;
/// Size of the issuers file, a key set, a discovery document or a bearer token: 4 KiB per key.
pub const ISSUER_DOCUMENT_BYTES_MAX: usize = 1024 * 1024;
/// Minimum interval between key fetches triggered by unknown key ids.
pub(crate) const KEYS_REFETCH_NS: u64 = 10_000_000_000;
/// How long a login waits for that fetch (below usual client timeouts), and its poll interval.
pub const KEYS_WAIT_NS: u64 = 3_000_000_000;
pub const KEYS_POLL_NS: u64 = 20_000_000;

/// Audit log queue size: about 25,000 lines. The writer may hold as many again.
pub(crate) const AUDIT_QUEUE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// Size of one audit log field, before escaping.
pub(crate) const AUDIT_FIELD_BYTES_MAX: usize = 2048;

/// Argument count and size before authentication; more is a protocol error.
pub(crate) const UNAUTHENTICATED_WORDS_MAX: i64 = 10;
pub const UNAUTHENTICATED_BULK_BYTES_MAX: i64 = 16_384;

/// Unread replies above which an unauthenticated client is disconnected: 16 + 1 KiB, as in Redis.
pub const UNAUTHENTICATED_UNREAD_BYTES_MAX: u64 = 17 * 1024;

/// Default of `client-query-buffer-limit`. A client with more pending input is disconnected.
pub(crate) const QUERY_BUFFER_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// Hard cap on `client-query-buffer-limit`: argument offsets are 32 bits.
pub(crate) const QUERY_BUFFER_BYTES_POSSIBLE: usize = u32::MAX as usize;

/// Buffer space reserved for an argument, as a multiple of the bytes received. A false length thus
/// costs little memory, and growing copies only a 64th of the argument.
pub const QUERY_GROWTH: usize = 64;

/// Extra space after a long argument, for its command's options and the next command's header.
pub const QUERY_SLACK_BYTES: usize = 256;

/// The log copies entries incrementally from this multiple of `shared_bytes_min`: 2 MiB, or 1 ms.
pub const LONG_ENTRY_FACTOR: usize = 64;

/// Minimum per-core share of `maxmemory-clients`, so an operator can always connect and raise it.
pub(crate) const CLIENT_MEMORY_BYTES_MIN: usize = 128 * 1024;

/// Default of `maxclients`, for the whole node. Excess clients get an error and are closed.
pub(crate) const CLIENTS_MAX: usize = 10_000;

/// Capacity a connection's buffers keep while idle: a usual pipeline's worth. More is freed.
pub const IDLE_BUFFER_BYTES_MAX: usize = 16 * 1024;

/// Unsent replies at which a client's commands pause until it reads. Well above a socket buffer,
/// yet affordable for a thousand such clients.
pub const UNSENT_REPLY_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Bytes of a client's queued commands at which the core stops reading from it. Enough for one
/// turn, and small even with ten thousand clients.
pub const WAITING_QUERY_BYTES_MAX: usize = 64 * 1024;

/// Bytes waiting for the log at which clients' next commands wait: some ten full writes.
pub const LOG_QUEUED_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Maximum configurable log writes in flight. They share the completion queue with clients.
pub const LOG_WRITES_IN_FLIGHT_MAX: usize = 16;

/// A core's other file operations in flight: one segment preparation, one segment removal and one
/// checkpoint step. Further operations queue in the core, so the runtime never runs out of slots.
pub const OTHER_FILE_OPERATIONS_MAX: usize = 3;
const _: () = assert!(LOG_WRITES_IN_FLIGHT_MAX + OTHER_FILE_OPERATIONS_MAX <= FILE_OPERATIONS_MAX);

/// Default of `checkpoint-log-bytes`: a shard is checkpointed after logging this much, or its last
/// checkpoint's size if larger. Recovery reads this much in 0.1 s.
pub const CHECKPOINT_LOG_BYTES: u64 = 64 * 1024 * 1024;

/// When a core's log, padding included, reaches this multiple of its shards' checkpoint thresholds,
/// the shards that pin it are checkpointed. A densely packed log never does: each shard reaches its
/// own threshold first. Two checkpoints are kept, so the log is at most about twice that size.
/// `LOG_LOOKS` is the number of checks while it grows.
pub const LOG_PER_CHECKPOINT: u64 = 2;
pub const LOG_LOOKS: u64 = 8;

/// By default a segment is this fraction of a core's share of the volume, as a power of two within
/// the bounds below. A core has three or four: an eighth of the volume, at most 512 MiB. The
/// smallest segment holds several full writes.
pub const SEGMENTS_PER_VOLUME: u64 = 32;
pub const SEGMENTS_LEAST: u64 = 3;
pub const SEGMENT_BYTES_LEAST: u64 = 1 << 20;
pub const SEGMENT_BYTES_MOST: u64 = 128 << 20;

/// Checkpoints are due after this fraction of the volume, less three full checkpoints, is logged:
/// the log gets four times as long, and grows while they are written.
pub const LOG_PARTS: u64 = 8;

/// How long clients wait for a checkpoint to free disk space before writes are refused: enough for
/// a checkpoint on a small volume, and short enough for readers.
pub const SPACE_WAIT_NS_MAX: u64 = 1_000_000_000;

/// Log bytes since a shard's last checkpoint above which a clean shutdown writes one. Less is
/// replayed faster than a checkpoint is written.
pub const CHECKPOINT_AT_STOP_BYTES_MIN: u64 = 4 * 1024 * 1024;

/// A checkpoint's work in one turn: some 200 µs.
pub const CHECKPOINT_SLICE_BYTES: usize = 128 * 1024;

/// The same while it yields to the log: less than a write to a fast device takes.
pub const CHECKPOINT_YIELDING_SLICE_BYTES: usize = 16 * 1024;

/// Unused checkpoint bandwidth accumulates for at most this fraction of a second.
pub const CHECKPOINT_SLICES_PER_SECOND_MIN: u64 = 20;

/// Interval between checks whether a shard is ready for a checkpoint.
pub const CHECKPOINT_LOOK_NS: u64 = 10_000_000;

/// How long after a failed checkpoint the next one is tried.
pub const CHECKPOINT_RETRY_NS: u64 = 10_000_000_000;

/// Default of `checkpoint-bytes-per-second`, per core. Well below an NVMe drive's spare bandwidth,
/// with little effect on other work (`benches/peers/saving.py`). Keys saved early because clients
/// modify them count too: they may exceed the rate briefly, and the scan slows to match.
pub(crate) const CHECKPOINT_BYTES_PER_SECOND: u64 = 64 * 1024 * 1024;

/// How long a checkpoint waits for those of other cores. Its log's growth may end the wait sooner.
pub const CHECKPOINT_WAIT_NS_MAX: u64 = 30_000_000_000;

/// Speed-up of a running checkpoint once the next one is due.
pub const CHECKPOINT_HURRY: u64 = 4;

/// Published bytes in flight to subscribers and other cores at which this core's publishers wait:
/// thousands of small messages, or four large ones.
pub const PUBLISHED_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Pub/Sub delivery per turn: subscribers (a send of about 2 µs each), total bytes, and the minimum
/// charge per message, which allows sixteen messages per subscriber.
pub const DELIVERED_CLIENTS_PER_TURN_MAX: usize = 1024;
pub const DELIVERED_BYTES_PER_TURN_MAX: usize = 4 * 1024 * 1024;
pub const DELIVERY_BYTES_MIN: usize = 256;

/// Messages per delivery round, and connections per window. A window receives the whole round
/// before the next begins. A turn delivers 64 small messages to each, in one send.
pub const DELIVERY_ROUND_MESSAGES_MAX: usize = 256;
pub const DELIVERY_WINDOW_CLIENTS: u32 = 256;

/// A core's undelivered notifications, invalidations and MONITOR lines, above which all clients
/// wait. Publishers alone stay below this.
pub const ANNOUNCED_BYTES_MAX: usize = 4 * PUBLISHED_BYTES_MAX;

/// The tracking tables of a node: a million keys of 100 bytes with a dozen readers each.
pub const TRACKED_BYTES_MAX: usize = 512 * 1024 * 1024;

/// Keys evicted from the tracking tables per turn, plus one per key added: about 0.5 ms.
pub const UNTRACKED_PER_TURN_MAX: usize = 1024;

/// BCAST prefixes of one client, and their bytes together. Each is compared with all others once.
pub const TRACKING_PREFIXES_MAX: usize = 1024;
pub const TRACKING_PREFIX_BYTES_MAX: usize = 64 * 1024;

/// Bytes of one command that MONITOR shows. Escaping them takes about 0.3 ms.
pub const MONITORED_BYTES_MAX: usize = 64 * 1024;

/// The target maximum duration of a turn.
pub const TURN_LONG_NS: u64 = 5_000_000;

/// Sampling interval of thread CPU time, for diagnosing long turns. A sample takes 0.3 µs: 0.03 %.
pub const TURN_CPU_PERIOD_NS: u64 = 1_000_000;

/// The duration at which a turn is logged, and the minimum interval between such warnings.
pub const TURN_WARNED_NS: u64 = 50_000_000;
pub const TURN_WARNING_PERIOD_NS: u64 = 10_000_000_000;

/// Entries of SLOWLOG (`slowlog-max-len`); a new one takes the place of the oldest.
pub const SLOWLOG_ENTRIES_MAX: usize = 128;

/// Longest DEBUG SLEEP allowed. Tests sleep for seconds; a longer stall looks like a dead core.
pub const DEBUG_SLEEP_NS_MAX: u64 = 60_000_000_000;

/// Commands run for one client before the rest of its pipeline yields to other clients. At 0.5 µs
/// each this is about 0.5 ms, within the 5 ms target for a turn.
pub const COMMANDS_PER_CLIENT_AND_TURN_MAX: usize = 1024;

/// Commands per turn across all clients: about 2 ms, or 250 clients with pipelines of 16. Skipped
/// clients go first in the next turn.
pub const COMMANDS_PER_TURN_MAX: usize = 4096;

/// Time budget for commands in a turn: half of `TURN_LONG_NS`, leaving half to end the turn. It
/// bounds commands that evict, grow a table, or copy neighbouring keys for a checkpoint.
pub const TURN_COMMANDS_NS: u64 = 2_500_000;

/// Amortizes a clock read to 1 ns per command.
pub const COMMANDS_PER_CLOCK_READING: usize = 32;

/// The cost of a typical command. A slower, timed command (`admin::measure`) counts as a multiple
/// of it.
pub const COMMAND_NS: u64 = 500;

/// Pipelined commands parsed ahead for prefetching: about twice the cache misses that a CPU keeps
/// in flight.
pub const COMMANDS_AHEAD_MAX: usize = 32;

/// Elements of deleted collections freed per turn, rounded up to a table segment: about 200 µs.
pub const FREED_PER_TURN_MAX: usize = 4096;

/// Expired keys deleted per turn: about 300 µs. The rest wait, and read as missing.
pub const EXPIRED_PER_TURN_MAX: usize = 1024;

/// Keys evicted per turn: about 1 ms. Clients wait once the backlog reaches
/// `EVICTION_DEBT_BYTES_MIN`.
pub const EVICTED_PER_TURN_MAX: usize = 512;

/// Extra evictions per command that may allocate: more keys than it adds, so the excess shrinks.
pub const EVICTED_PER_COMMAND: usize = 2;

/// Elements freed before an allocating command while memory is short (about 3 µs), or one table
/// segment.
pub const FREED_PER_COMMAND_MAX: usize = 64;

/// Bytes over `maxmemory` that eviction has yet to free, at which clients' commands wait: large
/// enough for a turn's commands, and a 64th of the limit if that is more.
pub const EVICTION_DEBT_BYTES_MIN: u64 = 1 << 20;

/// A core reports its memory use to the others after a change of `maxmemory` / 1024 / cores, so
/// each knows the total within 0.1 %. The minimum step is a few commands' worth.
pub const MEMORY_STEPS: u64 = 1024;
pub const MEMORY_STEP_BYTES_MIN: u64 = 1024;

/// Cross-core operations run on borrowed shards before these return to their cores: under 1 ms at 5
/// µs each. Further operations wait for the next round.
pub const GATHERED_OPERATIONS_MAX: usize = 128;

pub use engine::limits::INLINE_BYTES_MAX;

pub use crate::machine::limits::*;

/// An unused socket of MIGRATE is closed after this time, as in Redis.
pub const MIGRATE_IDLE_NS_MAX: u64 = 10_000_000_000;

/// Interval of idle-client and expiry checks: 10 Hz, as in Redis.
pub const HOUSEKEEPING_PERIOD_NS: u64 = 100_000_000;

/// Retry interval for creating a segment after running out of disk space or descriptors.
pub const SEGMENT_RETRY_NS: u64 = 1_000_000_000;

/// Interval at which a core checks that the files for its restart are there, and unchanged.
pub const FILE_CHECK_NS: u64 = 3_000_000_000;

/// How long damaged log segments stay for the archive and for followers: six uploads by default.
/// A stop does not wait for them.
pub const DAMAGED_LOG_RETENTION_NS: u64 = 30_000_000_000;

/// How long a stop waits for a step of the replacement of damaged files, other than a checkpoint.
pub const REWRITE_AT_STOP_NS_MAX: u64 = 5_000_000_000;

/// How long a stop begins to read further log segments. Container runtimes allow a stop 10 s.
pub const REREAD_AT_STOP_NS_MAX: u64 = 2_000_000_000;

/// Housekeeping periods that a log write may stall before this node gives up leadership: a few
/// seconds, longer than a merely busy disk takes.
pub const DISK_LOOKS_MAX: u32 = 30;

/// Messages per inter-core batch. Queue limits count batches, so batches must be small.
pub const PARCEL_MESSAGES_MAX: usize = 16;

/// Backlog for one full inter-core queue at which clients wait too.
pub const MESH_WAITING_MAX: u32 = 1024;

/// A client's commands in flight on other cores with unknown reply sizes. This bounds the replies
/// that pile up for a client that never reads. Further commands wait.
pub const EXPECTED_ANSWERS_MAX: usize = 64;

/// Each reply from another core lets its client have this many more commands in flight: 1,024
/// commands take three round trips.
pub const PIPELINE_GROWTH: usize = 4;

/// Replies pending on a core at which pipelines stop growing past `EXPECTED_ANSWERS_MAX`. Deep
/// pipelines thus add at most twice this to memory, and to the queue ahead of other clients.
pub const DEEP_ANSWERS_MAX: usize = 1024;

/// All of a client's commands in flight, including those with status or integer replies. Enough for
/// a pipeline to fill a turn even if log flushes take milliseconds. At 64 bytes each, at most 64
/// KiB per client.
pub const EXPECTED_BRIEF_ANSWERS_MAX: usize = 1024;

/// Assumed reply size of a client's first forwarded commands. Expected plus unread replies must fit
/// `UNSENT_REPLY_BYTES_MAX`. So four commands go at once, and `EXPECTED_ANSWERS_MAX` or more after
/// about ten short replies.
pub const FIRST_ANSWER_BYTES: usize = UNSENT_REPLY_BYTES_MAX / 4;

/// Reply bytes produced for other cores per turn: about 2 ms. Skipped commands go first next turn.
pub const ANSWERED_BYTES_PER_TURN_MAX: usize = 4 * 1024 * 1024;

/// Size at which a batch of commands or replies for another core is flushed early.
pub const FORWARDED_BYTES_MAX: usize = 1024 * 1024;

/// Unidentified peer connections per core. One more evicts the longest idle. Peers identify
/// themselves at once, and a few hundred of their cores may connect together.
pub const LINK_HELLOS_MAX: usize = 256;

/// Timeout for a peer to identify itself: a connect plus a few long turns.
pub const LINK_HELLO_NS_MAX: u64 = 3_000_000_000;

/// How long a link must be idle before a new connection of its peer may replace it. A live peer
/// sends every [`GOSSIP_NS`].
pub const LINK_SILENCE_NS_MAX: u64 = 5 * GOSSIP_NS / 2;

/// A message of this length takes 8 ms at 1 Gbit/s. Shorter ones do not hold up a heartbeat.
pub const LINK_LONG_BYTES_MIN: usize = 1 << 20;

/// Rate limit on log lines caused by remote connections, per kind and core. The next line reports
/// how many were suppressed.
pub(crate) const OUTSIDER_LINES_MAX: usize = 10;
pub(crate) const OUTSIDER_LINES_PERIOD_NS: u64 = 60_000_000_000;

/// Argument ranges that the parser keeps allocated between commands.
pub const IDLE_RANGES_MAX: usize = IDLE_BUFFER_BYTES_MAX / size_of::<engine::args::ArgRange>();

/// A longer argument is not hashed before its command runs: it need not be a key (ECHO).
pub const HASHED_AHEAD_BYTES_MAX: usize = 4096;

/// `election-timeout-ms`: a node campaigns after one to two timeouts without a leader, so failover
/// takes 0.3 to 0.7 s. The minimum gives 4 ms ticks: a turn may take 5 ms, and a heartbeat and a
/// disk write must fit in a few ticks. Above the maximum, failover would take half a minute.
pub const ELECTION_TIMEOUT_MS: u64 = 300;
pub(crate) const ELECTION_TIMEOUT_MS_MIN: u64 = 60;
pub(crate) const ELECTION_TIMEOUT_MS_MAX: u64 = 10_000;

/// Raft ticks (20 ms by default) per election timeout and per heartbeat. A lease lasts 14 ticks
/// less a tenth, a short lease 10. Each heartbeat requests a lease, with a retry after two ticks
/// without a majority. Only leaders not yet eligible for a lease send plain heartbeats.
pub const GROUP_ELECTION_TICKS: usize = 15;
pub const GROUP_HEARTBEAT_TICKS: usize = 4;

/// How long a leader waits to piggyback the commit index on new entries before sending it alone. A
/// busy client writes again sooner. Follower reads lag by this much more.
pub const COMMITTED_UNTOLD_NS_MAX: u64 = 1_000_000;

/// Followers without readers get a shard's commit notices at this interval, after a burst of this
/// many. That is about the cost of its heartbeats.
pub const SPARE_NOTICE_NS: u64 = 100_000_000;
pub const SPARE_NOTICE_BURST: u64 = 64;

/// Reports of other shards' transaction parts that a core buffers for entries not yet received.
/// More are dropped: such a lagging shard learns the outcome from its leader's entries.
pub const GROUP_EARLY_REPORTS_MAX: usize = 100_000;

/// Maximum follower lag for starting a leadership transfer. Clients wait while the follower catches
/// up, which takes milliseconds.
pub const HANDOVER_CLOSE_ENTRIES: u64 = 1000;

/// How long the leader keeps serving while a follower gets that close; FAILOVER may override it.
pub const HANDOVER_SYNC_NS_MAX: u64 = 5_000_000_000;

/// How long a leadership transfer pauses clients for executed commands to commit and reply. The
/// transfer itself then takes a few round trips and disk writes, at most an election timeout.
pub const HANDOVER_DRAIN_NS_MAX: u64 = 1_000_000_000;

/// After a hand-over, the new leader waits for the old one's subscribers until none has arrived for
/// this time or an election timeout, and for at most four such periods. One takes five round trips.
pub const RESUBSCRIBE_QUIET_NS_MIN: u64 = 500_000_000;
pub const RESUBSCRIBE_PERIODS_MAX: u64 = 4;

/// The recent messages that each node keeps for subscribers whose leader fails: a fifth of a second
/// of the fastest publishers. With `maxmemory` it is at most a 64th of that, and at least the
/// minimum.
pub const MESSAGE_BACKLOG_BYTES_MAX: usize = 32 << 20;
pub const MESSAGE_BACKLOG_BYTES_MIN: usize = 1 << 20;

/// How long a leader's notice of progress is given to reach all subscribers.
pub const MESSAGE_PROGRESS_NS: u64 = 1_000_000_000;

/// The channels in one command that restores a subscriber, which then takes under a millisecond.
pub const RESUBSCRIBED_NAMES_MAX: usize = 1000;

/// After handing over leadership for a shutdown, a node keeps answering as a follower until clients
/// have been idle for the first duration, at most for the second.
pub const HANDOVER_QUIET_NS: u64 = 20_000_000;
pub const HANDOVER_LINGER_NS_MAX: u64 = 500_000_000;

/// A client drain waits for a load balancer only if `/readyz` has passed within this time, which is
/// twice the longest default interval of common balancers.
pub const BALANCER_PROBE_NS_MAX: u64 = 60_000_000_000;

/// A client drain closes a connection after this time without traffic, which exceeds the pauses
/// within one pipeline. Inside a transaction, the application may be computing its next command.
pub const DRAIN_QUIET_NS: u64 = 100_000_000;
pub const DRAIN_TRANSACTION_QUIET_NS: u64 = 1_000_000_000;

/// From the first time on, a client drain closes a busy connection behind its last reply. From the
/// second on, it closes between any commands: the usual waits of job queues, 1 or 2 s, have ended.
/// With the default `drain-wait-ms`, the deadline fits into the 10 s that `docker stop` allows.
pub const DRAIN_AFTER_REPLY_NS: u64 = 500_000_000;
pub const DRAIN_AT_BOUNDARY_NS: u64 = 3_000_000_000;
pub const DRAIN_CLOSING_NS_MAX: u64 = 5_000_000_000;

/// Interval at which a client drain looks at the remaining connections.
pub const DRAIN_SWEEP_NS: u64 = 10_000_000;

/// Interval of membership gossip, and how long a node goes without a leader before asking its peers
/// whether it was removed.
pub const GOSSIP_NS: u64 = 1_000_000_000;
pub const LEADERLESS_NS_MAX: u64 = 3_000_000_000;
/// Interval between DNS lookups of peers while one is unreachable.
pub const LOOK_UP_NS: u64 = 2_000_000_000;
/// How long a deposed leader keeps a shard with uncommitted entries in memory: an election or two.
/// READONLY clients wait meanwhile.
pub const ASIDE_NS_MAX: u64 = LEADERLESS_NS_MAX;

/// How long a log must lack space before its node counts as full: a checkpoint may make room.
pub const FULL_NS_MIN: u64 = 1_000_000_000;

/// Interval between a drained node's attempts to transfer leadership.
pub const DRAIN_RETRY_NS: u64 = 2_000_000_000;

/// At shutdown, a client that reads no replies for this long is disconnected. Equals the timeouts
/// for the disk and the leader.
pub const UNREAD_DRAIN_NS_MAX: u64 = 5_000_000_000;

/// Entry bytes per Raft message, and messages in flight per follower. A full window pauses only
/// that follower's replication (tested in `replication/src/group/tests.rs`). A whole window may be
/// sent in one turn when a follower returns: with 1 MiB messages such turns took up to 0.39 s and
/// cost the leadership (`benches/peers/catchup.py`). A larger entry gets its own message, bounded
/// per link by [`replication::link::LINK_BYTES_MAX`].
pub const GROUP_MESSAGE_BYTES_MAX: u64 = 64 << 10;
pub const GROUP_MESSAGES_IN_FLIGHT_MAX: usize = 64;

/// A leader's uncommitted entry bytes above which clients wait. One turn's entries may exceed it,
/// and one longer entry of each shard does not count.
pub const UNCOMMITTED_BYTES_MAX: usize = 64 << 20;

/// Entry bytes that a follower core applies per turn. Each shard advances by at least one entry.
pub const APPLIED_BYTES_PER_TURN_MAX: usize = 1 << 20;

/// Default of `catch-up-memory-bytes`: a Raft group's entries cached for lagging followers, a few
/// seconds of writes. Older ones are read from the log. A follower may hold as much again committed
/// but unapplied before it stalls its leader. The minimum holds sixteen messages. Tested in
/// `tests/sim/src/cluster_sim/bounds.rs`; other simulations use far less.
pub const CATCH_UP_MEMORY_BYTES: usize = replication::group::restart::KEPT_BYTES;
pub(crate) const CATCH_UP_MEMORY_BYTES_MIN: u64 = 1 << 20;

/// The default for all shards together: a sixth of the 20 % that the manual plans beyond
/// `maxmemory` with tiering, and a ninth of its 150 MB.
pub(crate) fn node_catch_up_bytes(maxmemory_bytes: u64) -> usize {
    (16 << 20) + maxmemory_bytes as usize / 32
}

/// Default of `catch-up-log-bytes`: extra log retained per core for lagging followers; beyond it
/// they receive a checkpoint. About 90 s of writes at 10 MB/s. Recovery reads it too.
pub const CATCH_UP_LOG_BYTES: u64 = 1 << 30;

/// Default of `catch-up-bytes-per-second`: a core's read rate of logs and checkpoints for peers.
/// Half of 1 Gbit/s; the effect on clients is not measured yet (use `benches/peers/catchup.py`).
/// The minimum lets a checkpoint chunk be sent within its retry timeout.
pub const CATCH_UP_BYTES_PER_SECOND: u64 = 64 << 20;
pub(crate) const CATCH_UP_BYTES_PER_SECOND_MIN: u64 = 1 << 20;

/// Log bytes per catch-up read: the size of a checkpoint chunk, so that decoding keeps turns short.
pub const CATCH_UP_PIECE_BYTES: usize = 256 << 10;

/// Log entry limits in a cluster (ADR 124). They are those of a standalone server, except that
/// entries close earlier, so that followers apply them in shorter steps.
pub const MEMBER_ENTRY: EntryLimits = EntryLimits {
    closed_bytes: 4 << 20,
    words_bytes_max: engine::limits::ENTRY_WORDS_BYTES_MAX,
    copied_bytes_max: engine::limits::ENTRY_COPIED_BYTES_MAX,
    can_spare: Some(|_| true),
};

/// The longest wait for `maxrate` between two commands that have arrived together. The libraries
/// that repeat a pipeline have timeouts of 3 s or more.
pub const PIPELINE_DELAY_NS_MAX: u64 = 1_000_000_000;

/// Chunk size of a checkpoint transfer. The next chunk follows once the peer has written this one.
pub const TRANSFER_PIECE_BYTES: usize = 256 << 10;

/// Election timeouts after which a leader resigns if a failing checkpoint blocks all commits.
pub const RESIGN_AFTER_TIMEOUTS: u64 = 2;

/// Timeouts for resending an unacknowledged checkpoint piece, and for abandoning the transfer.
pub const TRANSFER_RETRY_NS: u64 = 1_000_000_000;
pub const TRANSFER_SILENCE_NS: u64 = 20_000_000_000;

/// Exponential backoff after a received checkpoint was damaged or could not be written. The maximum
/// is below the sender's timeout.
pub const RECEIVE_RETRY_NS: u64 = 1_000_000_000;
pub const RECEIVE_RETRY_NS_MAX: u64 = 8_000_000_000;

/// How long a checkpoint transfer must stall before another shard's may replace it: several retry
/// intervals.
pub const TRANSFER_YIELD_NS: u64 = 3 * TRANSFER_RETRY_NS;

/// Scripts of EVAL that a core keeps, as Redis 7.4 does. Those of SCRIPT LOAD do not count.
pub const SCRIPTS_UNPINNED_MAX: usize = 500;

/// The longest time slice that a script runs before it yields: a fifth of `TURN_LONG_NS`, and some
/// 2,000 commands.
pub const SCRIPT_SLICE_NS_MAX: u64 = 1_000_000;

/// The shortest slice: a fraction of a round trip, and several times what an empty turn costs.
pub const SCRIPT_SLICE_NS_MIN: u64 = 10_000;

/// A slice also ends by count, since a simulator's clock stands still during a turn.
pub const SCRIPT_SLICE_QUESTIONS_MAX: u32 = 4_000;

/// For this long a script gets maximum slices, and cross-core operations stay queued for it.
pub const SCRIPT_HURRIED_NS: u64 = 10_000_000;

/// Head start over the next long script for clients that waited for one: a few inter-core trips.
pub const SCRIPT_YIELD_NS: u64 = 2_000_000;

/// A younger script is spared by SCRIPT KILL, leadership transfer and shutdown.
pub const SCRIPT_GRACE_NS: u64 = 50_000_000;

/// The default of `script-stall-limit`: below the default election timeout.
pub(crate) const SCRIPT_STALL_MS: u64 = 200;

/// Default of `large-command-elements`. Reading this many takes 1 to 3 ms; a thread costs 0.1 ms.
pub(crate) const LARGE_COMMAND_ELEMENTS: usize = 10_000;

/// Maximum shard count: their numbers are 16 bits wide, and a slot belongs to one shard.
pub const SHARDS_MAX: i64 = 4096;

/// Checkpoints that a split writes concurrently. Each has a descriptor and about 1 MiB of buffers.
/// An old shard is scanned once per batch that overlaps its slots.
pub const SPLIT_SHARDS_AT_ONCE: usize = 64;

/// Connections of the metrics port: a few scrapers and probes, several times over.
pub const METRICS_CONNECTIONS_MAX: usize = 32;

/// Maximum request header size on the metrics port, as proxies allow.
pub const METRICS_REQUEST_BYTES_MAX: usize = 8 << 10;

/// Maximum lifetime of a metrics connection: the usual scrape timeout.
pub const METRICS_EXCHANGE_MS_MAX: u64 = 10_000;

/// Interval between deadline checks on the metrics port.
pub const METRICS_TICK_MS: u64 = 100;

/// A core that does not answer for this long is stuck. The longest commands take 2 s.
pub const CORE_STUCK_MS: u64 = 3_000;

/// Idle data is archived once in this many cuts (restore points): 1,440 objects a day.
pub const ARCHIVE_IDLE_CUTS: u64 = 60;

/// A follower polls the archive catalogue once in this many leader steps, to trim its log.
pub const ARCHIVE_WATCH_STEPS: u64 = 12;

/// Length of a named restore point (mark), which every log object repeats.
pub const MARK_BYTES_MAX: usize = 64;

/// A follower's lease on ACL users, in election timeouts. A dead node delays changes this long.
pub const SYSTEM_LEASE_TIMEOUTS: u64 = 2;

/// How long a follower still serves reads after that lease has ended. It covers a failover.
pub const SYSTEM_LEASE_GRACE_NS: u64 = 5_000_000_000;

/// System records in one message to a follower that lacks them.
pub const SYSTEM_PIECE_BYTES: usize = 256 << 10;

/// Buffered until a script ends: its published messages, and its notifications per shard.
pub const SCRIPT_PUBLISHED_BYTES_MAX: usize = 256 << 20;

/// `redis.log` lines per second and core.
pub const SCRIPT_LOG_LINES_PER_S_MAX: u32 = 1_000;

/// A command is large above this multiple of `large-command-elements` in arguments, which cost a
/// quarter of an element each. Up to `LARGE_WORDS_MIN` arguments the check is skipped.
pub(crate) const LARGE_WORDS_FACTOR: usize = 4;
pub const LARGE_WORDS_MIN: usize = 64;

/// A write is large from this multiple of `shared_bytes_min` on: 32 MiB, whose copy takes 20 ms.
pub(crate) const LARGE_VALUE_FACTOR: usize = 1024;

/// Divides `large-command-elements` to give the watches or subscriptions added or removed per turn:
/// 2,000 at about 1 µs each.
pub const PIECES_PER_LARGE_COMMAND: usize = 5;

/// Clients whose watches or subscriptions a core removes incrementally at one time. Further clients
/// are cleaned up at once, to bound the backlog.
pub const DEFERRED_ENDS_MAX: usize = 16;

/// Commands of a long EXEC between two readings of the clock.
pub const EXEC_COMMANDS_PER_READING: usize = 64;

/// Sends per turn for new replies, plus as many for the backlog. A send takes 3 to 12 µs.
pub const SENDS_PER_TURN_MAX: usize = 256;

/// Records in the journal go to their core's own log within this time. That costs 64 cores 256
/// writes a second, and is short enough for the archiver and for followers that read the log.
pub const JOURNAL_FLUSH_NS: u64 = 250_000_000;

/// On a fast device, each core reports its shortest log write this often.
pub const LATENCY_REPORT_NS: u64 = 100_000_000;

/// Keys and argument bytes of one scatter. An owner with all of them needs under a millisecond.
pub const SCATTER_PARTS_MAX: usize = 4096;
pub const SCATTER_BYTES_MAX: usize = 512 * 1024;

/// The same for a round, which an owner runs in one turn.
pub const ROUND_PARTS_MAX: usize = 4 * SCATTER_PARTS_MAX;
pub const ROUND_BYTES_MAX: usize = 8 * SCATTER_BYTES_MAX;

/// Commands of one client's pipeline in a scatter.
pub const SCATTER_COMMANDS_MAX: usize = 256;

/// A pipeline that is expected to run in a scatter is parsed one command at a time for this many
/// commands. With two cores, 15 of 16 pipelines have needed the other core by then.
pub const SCATTER_LEADING_COMMANDS_MAX: usize = 4;

/// One owner's replies to scattered reads. Beyond it a trip is cheaper, which copies them once.
pub const SCATTER_REPLY_BYTES_MAX: usize = 1024 * 1024;

/// A core reuses the buffers of this many answered scatters, with at most so many argument bytes.
/// Together with their parts and steps, they take under 2 MiB.
pub const SPARE_SCATTERS_MAX: usize = 4;
pub const SPARE_SCATTER_BYTES_MAX: usize = 64 * 1024;

/// How long a client takes trips after its scatter was rejected.
pub const SCATTER_BACKOFF_NS: u64 = 10_000_000;

/// A core's scatters that wait for a round, unless they are full. Every owner looks at each.
pub const SCATTERS_QUEUED_MAX: usize = 2;

/// With this many read-only scatters unanswered, a core collects further reads for a while. Each
/// scatter costs a message to every owner, so the time grows with the cores: 1 ms for 64.
pub const READ_SCATTERS_SENT_MAX: usize = 2;
pub const READ_COLLECTION_NS_PER_CORE: u64 = 16_000;

/// A core's unanswered scatters. Further operations take trips, of which there is one at a time.
pub const SCATTERS_SENT_MAX: usize = 256;

/// With this many more cross-core operations in a client's pipeline, one trip for all is faster
/// than a scatter for each.
pub const TRIP_SHARERS_MIN: usize = 2;

/// How long a trip for clients keeps some shards while it waits for the others: two long turns.
/// The time doubles with each trip in a row that gives up, so a slow machine still makes progress.
pub const TRIP_PATIENCE_NS: u64 = 10_000_000;

/// With this many waiting clients in the node, scatters are faster than trips: scatters overlap in
/// time, and trips run one by one.
pub const CONCURRENT_CLIENTS_MIN: usize = 16;

/// How long a core delegates its trips, to be batched with those of other cores, once it has
/// estimated `CONCURRENT_CLIENTS_MIN` waiting clients. Its own clients show that load only now and
/// then.
pub const POOLING_NS: u64 = 50_000_000;

/// A message with at most this many small commands or parts, and bytes, is light: its sender may
/// run the turn of a sleeping receiver (ADR 107). That takes about as long as a wake-up.
pub const LIGHT_COMMANDS_MAX: usize = 32;
pub const LIGHT_BYTES_MAX: usize = 16 * 1024;

/// The same for delegated scripts and transactions, which take six times as long as a command.
pub const LIGHT_DELEGATIONS_MAX: usize = 4;

/// A read looks through at most this much queued work to pass a suspended shard's queue.
pub const PASSED_WORK_MAX: usize = 4096;

/// How long a core polls for the next request after a reply. It covers a client's round trip within
/// a data center.
pub const REQUEST_POLL_NS: u64 = 200_000;

/// How long a core polls for a write, a forwarded command or a quorum. Leaving a deep sleep state
/// takes a processor up to 290 µs.
pub const AWAITED_POLL_NS: u64 = 100_000;

/// A core polls longer for a write that usually ends within this time. Beyond it, the wake-up is
/// too small a part of the write's latency to be worth the processor.
pub const WRITE_POLL_NS_MAX: u64 = 500_000;

/// A client's unanswered commands proxied to the leader, in bytes and by count. At either limit the
/// client pauses until half are answered.
pub const TUNNEL_BYTES_MAX: usize = 4 << 20;
pub const TUNNEL_COMMANDS_MAX: usize = 8192;

/// Bytes of proxied commands per send to the leader; one send is in flight at a time.
pub const TUNNEL_SEND_BYTES_MAX: usize = 1 << 20;

/// How long a client's commands wait while the leader is unknown, unreachable or silent. Those that
/// were not sent then get an error. The time allows for several elections with the default timeout.
pub const TUNNEL_PRIMARY_NS_MAX: u64 = 3_000_000_000;

/// How long proxied commands wait for the old leader's replies once a new leader is known.
pub const TUNNEL_FAREWELL_NS_MAX: u64 = 1_000_000_000;

/// How long the leader keeps a silent follower's proxied clients: the peer TCP timeout.
pub const TUNNEL_SILENCE_NS_MAX: u64 = 5 * GOSSIP_NS;

/// Proxy connections that a core opens at once. Eight cores fit `LINK_HELLOS_MAX` of one core of
/// the leader. At four round trips of 1 ms each, a core connects 8,000 clients a second.
pub const TUNNEL_GREETINGS_MAX: usize = 32;

/// Backoff for connecting to the leader: the first delay, and the maximum number of doublings.
pub const TUNNEL_RETRY_NS_MIN: u64 = 10_000_000;
pub const TUNNEL_RETRIES_DOUBLED_MAX: u32 = 5;

/// Shutdown timeout for replies to proxied commands. They arrive promptly unless quorum is lost.
pub const TUNNEL_DRAIN_NS_MAX: u64 = 5_000_000_000;

/// The logged reply of a forwarded command that has changed nothing.
pub const OUTCOME_READ_BYTES_MAX: usize = 1 << 20;

/// A client's replies above the first size may enter the log at the second size per second. Beyond
/// that rate its reads and writes take turns, so that the replies need not be logged.
pub const OUTCOME_LARGE_BYTES_MIN: usize = 8 << 10;
pub const OUTCOME_LARGE_BYTES_PER_S: u64 = 4 << 20;

/// A reply of up to this size is logged even in an entry that is already large.
pub const OUTCOME_BRIEF_BYTES_MAX: usize = 1 << 10;

/// The logged replies that a follower keeps for one client that has not received them, and so the
/// logged reply of a write. A follower passes a reply of up to this size to its client only as a
/// whole, so that a failover can replace it.
pub const TUNNEL_OUTCOME_BYTES_MAX: usize = 8 << 20;

/// A follower's core passes the outcomes that it has applied to another core in batches of this
/// size: hundreds of commands for one wake-up.
pub const OUTCOME_BATCH_BYTES: usize = 8 << 10;

/// The input that a leader keeps of one of its own clients, in case it is deposed. Up to half of it
/// may have been answered. With `maxmemory` it is at most a 64th of that, and at least the minimum.
pub const KEPT_INPUT_BYTES_MAX: usize = 16 << 20;
pub const KEPT_INPUT_BYTES_MIN: usize = 512 << 10;

/// A leader's core remembers the authors of at least this many writes. It remembers more while
/// their entries are unreleased, up to twice the second number.
pub const AUTHOR_RECORDS_MIN: usize = 1 << 10;
pub const AUTHOR_RECORDS_MAX: usize = 1 << 16;

/// An active core is saturated if it works for this share of two samples in a row.
pub const CORE_SATURATED_PERCENT: u8 = 85;

/// Its turns must also be this long on average. With shorter ones, a request waits for less time
/// than a message to another core takes.
pub const CORE_SATURATED_TURN_NS: u64 = 30_000;

/// Cores that have joined leave after this time if they have found no processors. The pause before
/// the next trial doubles from the first limit to the second.
pub const CORE_TRIAL_NS: u64 = 150_000_000;
pub const CORE_TRIAL_RETRY_NS_MIN: u64 = 5_000_000_000;
pub const CORE_TRIAL_RETRY_NS_MAX: u64 = 20_000_000_000;

/// A saturated core multiplies the active cores by this factor, so that three steps reach 64.
pub const CORE_GROWTH_FACTOR: usize = 4;

/// Fewer cores remain active if the peaks of such a period add up to at most this share of each.
/// The first share exceeds a whole core, since up to half of the work is owed to the number of
/// cores. If a reduction proves too early, the period doubles and the next share applies.
pub const CORE_CALM_NS: u64 = 1_000_000_000;
pub const CORE_CALM_PERCENTS: [usize; 6] = [150, 110, 80, 70, 60, 50];

/// One such mistake is forgotten for each time that the fewer cores have sufficed for so long.
pub const CORE_MISTAKE_NS: u64 = 30_000_000_000;

/// A value of this size holds up every shard of its core, so it keeps all cores active for the
/// following time. The entries of many small writes are closed before they have this size.
pub const CORE_LARGE_VALUE_BYTES: usize = 32 << 20;
pub const CORE_LARGE_VALUE_NS: u64 = 60_000_000_000;

/// A smaller load is not worth waking the coordinator for.
pub const CORE_LOAD_PERCENT_MIN: u8 = 3;

/// A change of the active cores waits this long for lasting work to end, while clients are served.
pub const CORE_PREPARATION_NS_MAX: u64 = 2_000_000_000;

/// It then pauses clients for at most this long in each of two stages. The limit doubles whenever
/// that was too short for a saturated core.
pub const CORE_PAUSE_NS_MIN: u64 = 10_000_000;
pub const CORE_PAUSE_NS_MAX: u64 = 1_280_000_000;

/// The longest time between two attempts to reduce the active cores.
pub const CORE_RETRY_NS_MAX: u64 = 300_000_000_000;

/// A client moves to an active core once it has sent this many commands. For fewer, the move would
/// cost more than forwarding them.
pub const RELOCATION_COMMANDS: u64 = 8;

/// New subscribers stay on the active cores until the node has this many subscriptions. They cannot
/// move later, and so few of them do not saturate a core before their publishers do.
pub const GATHERED_SUBSCRIPTIONS_MAX: usize = 16;
