//! The server's limits, each with its reason and what happens when it is reached. Limits visible to
//! clients match Redis. A turn is one iteration of a core's event loop. Per-core limits are tested
//! in `tests/sim/src/sim/bounds.rs` and `log_bounds.rs`, and limits between nodes in
//! `tests/sim/src/cluster_sim/bounds.rs`.

use engine::settings::EntryLimits;

/// Most words of one command, as in Redis (a signed 32-bit count); more are a protocol error.
pub const WORDS_MAX: i64 = i32::MAX as i64;

/// Passwords and selectors of a user, and key patterns, channel patterns and command rules of a
/// selector. Each new one is compared with the others: half a million comparisons for a full list.
pub const ACL_LIST_MAX: usize = 1024;
/// The rules of one user: a full list with patterns of 128 bytes.
pub const ACL_USER_BYTES_MAX: usize = 128 * ACL_LIST_MAX;
/// Deleted users that stay known, so that another node's file does not create them anew.
pub const ACL_DELETIONS_KEPT: usize = 1024;
/// Bytes that ACL LOG keeps of a key, a name or a client's line.
pub const ACL_LOGGED_BYTES_MAX: usize = 4096;

/// Failed logins of an address before its logins are delayed: a person's typing errors.
pub const LOGIN_FAILURES_FREE: u32 = 10;
/// Failed logins are forgotten after this long without another.
pub const LOGIN_FAILURES_KEPT_NS: u64 = 60_000_000_000;
/// Addresses whose failures a core remembers, some 130 bytes each.
pub const LOGIN_ADDRESSES_MAX: usize = 8192;

/// Maximum token size: the argument limit for unauthenticated clients.
pub const TOKEN_BYTES_MAX: usize = UNAUTHENTICATED_BULK_BYTES_MAX as usize;
/// New tokens verified per turn, plus as many queued ones. The slowest signature, RSA with 8,192
/// bits or P-384, takes about half a millisecond.
pub const TOKEN_CHECKS_PER_TURN_MAX: usize = 4;
/// Logins end at multiples of this, so a core walks its connections at most ten times a second.
pub const LOGIN_EXPIRY_STEP_NS: u64 = 100_000_000;
/// Issuers of JWTs: each has a thread. Keys of one: providers publish fewer than ten.
pub const ISSUERS_MAX: usize = 64;
pub const ISSUER_KEYS_MAX: usize = 256;
/// The issuers' file, a key set, a document of discovery, a bearer token: 4 KiB for each key.
pub const ISSUER_DOCUMENT_BYTES_MAX: usize = 1024 * 1024;
/// Between two fetches that tokens with unknown keys cause.
pub const KEYS_REFETCH_NS: u64 = 10_000_000_000;
/// How long a login waits for that fetch (below usual client timeouts), and its poll interval.
pub const KEYS_WAIT_NS: u64 = 3_000_000_000;
pub const KEYS_POLL_NS: u64 = 20_000_000;

/// Lines that wait for the audit log's disk: some 25,000. As many may be in the writer's hands.
pub const AUDIT_QUEUE_BYTES_MAX: usize = 4 * 1024 * 1024;
/// One field of a line, before escapes.
pub const AUDIT_FIELD_BYTES_MAX: usize = 2048;

/// Words and bytes of a command before the client has authenticated; more are a protocol error.
pub const UNAUTHENTICATED_WORDS_MAX: i64 = 10;
pub const UNAUTHENTICATED_BULK_BYTES_MAX: i64 = 16_384;

/// Replies that such a client may leave unread; with more it is closed. As in Redis: a buffer of
/// 16 KiB, and 1 KiB beyond it.
pub const UNAUTHENTICATED_UNREAD_BYTES_MAX: u64 = 17 * 1024;

/// Default of `client-query-buffer-limit`: a client's bytes not yet run. With more it is closed.
pub const QUERY_BUFFER_BYTES_MAX: usize = 1024 * 1024 * 1024;

/// Hard cap on `client-query-buffer-limit`: argument offsets are 32 bits.
pub const QUERY_BUFFER_BYTES_POSSIBLE: usize = u32::MAX as usize;

/// Buffer space reserved for an argument, as a multiple of the bytes received. A false length thus
/// costs little memory, and growing copies only a 64th of the argument.
pub const QUERY_GROWTH: usize = 64;

/// Extra space after a long argument, for its command's options and the next command's header.
pub const QUERY_SLACK_BYTES: usize = 256;

/// An entry is long from so many times the least shared string on: 2 MiB, copied in about 1 ms.
pub const LONG_ENTRY_FACTOR: usize = 64;

/// Least share of a core in `maxmemory-clients`: an operator can always connect and raise it.
pub const CLIENT_MEMORY_BYTES_MIN: usize = 128 * 1024;

/// Default of `maxclients`, divided evenly among cores. Excess clients get an error and are closed.
pub const CLIENTS_MAX: usize = 10_000;

/// Capacity a connection's buffers keep while idle: a usual pipeline's worth. More is freed.
pub const IDLE_BUFFER_BYTES_MAX: usize = 16 * 1024;

/// Unsent replies at which a client's next commands wait: it must read first. Well above what a
/// socket takes at once, well below what a thousand such clients would cost.
pub const UNSENT_REPLY_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Bytes of a client's queued commands at which the core stops reading from it. Enough for one
/// turn, and small even with ten thousand clients.
pub const WAITING_QUERY_BYTES_MAX: usize = 64 * 1024;

/// Bytes waiting for the log at which clients' next commands wait: some ten full writes.
pub const LOG_QUEUED_BYTES_MAX: usize = 16 * 1024 * 1024;

/// Most log writes under way at once that can be asked for: their completions share a queue with
/// those of clients.
pub const LOG_WRITES_IN_FLIGHT_MAX: usize = 16;

/// A core's other file operations in flight: one segment preparation, one segment removal and one
/// checkpoint step. Further operations queue in the core, so the runtime never runs out of slots.
pub const OTHER_FILE_OPERATIONS_MAX: usize = 3;
const _: () = assert!(LOG_WRITES_IN_FLIGHT_MAX + OTHER_FILE_OPERATIONS_MAX <= FILE_OPERATIONS_MAX);

/// Default of `checkpoint-log-bytes`: bytes of entries since a shard's last checkpoint at which the
/// next one is due, unless the last
/// one was larger: a start reads so much in a tenth of a second.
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

/// Unused checkpoint bandwidth accumulates for at most this fraction of a second.
pub const CHECKPOINT_SLICES_PER_SECOND_MIN: u64 = 20;

/// Interval between checks whether a shard is ready for a checkpoint.
pub const CHECKPOINT_LOOK_NS: u64 = 10_000_000;

/// How long after a failed checkpoint the next one is tried.
pub const CHECKPOINT_RETRY_NS: u64 = 10_000_000_000;

/// Default of `checkpoint-bytes-per-second`, for each core. Well below what an NVMe drive takes
/// beside the log, and little beside other work (`benches/peers/saving.py`). What clients' changes
/// force out counts: it may be more for a time, and the walk does so much less.
pub const CHECKPOINT_BYTES_PER_SECOND: u64 = 64 * 1024 * 1024;

/// Speed-up of a running checkpoint once the next one is due.
pub const CHECKPOINT_HURRY: u64 = 4;

/// Messages of publishers under way to this core's subscribers and to other cores, at which further
/// publishers of this core wait: some thousand small ones, or four large ones.
pub const PUBLISHED_BYTES_MAX: usize = 4 * 1024 * 1024;

/// Subscribers of one core that are given something in a turn: each is a send of some 2 µs. What
/// they are given together, and the least that each message counts for: sixteen to each of them.
pub const DELIVERED_CLIENTS_PER_TURN_MAX: usize = 1024;
pub const DELIVERED_BYTES_PER_TURN_MAX: usize = 4 * 1024 * 1024;
pub const DELIVERY_BYTES_MIN: usize = 256;

/// Messages that go through the connections together, and connections that get all of them before
/// the next ones get any. A turn gives such a window 64 small messages, in one send each.
pub const DELIVERY_ROUND_MESSAGES_MAX: usize = 256;
pub const DELIVERY_WINDOW_CLIENTS: u32 = 256;

/// Notifications, invalidations and lines of MONITOR that one core has made and that are not
/// delivered. Above this all clients wait. Publishers alone stay below it.
pub const ANNOUNCED_BYTES_MAX: usize = 4 * PUBLISHED_BYTES_MAX;

/// The tracking tables of a node: a million keys of 100 bytes with a dozen readers each.
pub const TRACKED_BYTES_MAX: usize = 512 * 1024 * 1024;

/// Keys that leave the tracking tables in a turn, beside one for each that came: about 0.5 ms.
pub const UNTRACKED_PER_TURN_MAX: usize = 1024;

/// BCAST prefixes of one client, and their bytes together. Each is compared with all others once.
pub const TRACKING_PREFIXES_MAX: usize = 1024;
pub const TRACKING_PREFIX_BYTES_MAX: usize = 64 * 1024;

/// Bytes of one command that MONITOR shows. Escaping them takes about 0.3 ms.
pub const MONITORED_BYTES_MAX: usize = 64 * 1024;

/// The target maximum duration of a turn.
pub const TURN_LONG_NS: u64 = 5_000_000;

/// How exactly a long turn's share of the processor is known: a reading of the thread's CPU time
/// takes 0.3 µs, 0.03 % of this.
pub const TURN_CPU_PERIOD_NS: u64 = 1_000_000;

/// The duration at which a turn is logged, and the minimum interval between such warnings.
pub const TURN_WARNED_NS: u64 = 50_000_000;
pub const TURN_WARNING_PERIOD_NS: u64 = 10_000_000_000;

/// Entries of SLOWLOG (`slowlog-max-len`); a new one takes the place of the oldest.
pub const SLOWLOG_ENTRIES_MAX: usize = 128;

/// Longest DEBUG SLEEP; a longer one is refused. Tests sleep for seconds; a core that does nothing
/// for longer looks dead to whoever watches it.
pub const DEBUG_SLEEP_NS_MAX: u64 = 60_000_000_000;

/// Commands of one client run before the others get their turn; the rest of its pipeline goes on
/// behind them. At 0.5 µs each about half a millisecond, within the promise that no turn lasts
/// 5 ms.
pub const COMMANDS_PER_CLIENT_AND_TURN_MAX: usize = 1024;

/// Commands of all clients together run in one turn: some 2 ms. The clients that this leaves out
/// come first in the next turn. With pipelines of 16 it is no bound to 250 clients.
pub const COMMANDS_PER_TURN_MAX: usize = 4096;

/// Time budget for commands in a turn: half of `TURN_LONG_NS`, leaving half to end the turn. It
/// bounds commands that evict, grow a table, or copy neighbouring keys for a checkpoint.
pub const TURN_COMMANDS_NS: u64 = 2_500_000;

/// The clock is read after so many commands: 1 ns each.
pub const COMMANDS_PER_CLOCK_READING: usize = 32;

/// The cost of a typical command. A slower, timed command (`admin::measure`) counts as a multiple
/// of it.
pub const COMMAND_NS: u64 = 500;

/// Commands of a pipeline read before the first of them runs: as many keys as the processor keeps
/// cache misses in flight for, some two times over.
pub const COMMANDS_AHEAD_MAX: usize = 32;

/// Elements of discarded collections freed a turn, and the rest of a table's segment: some 200 µs.
/// What is left is for the next turns.
pub const FREED_PER_TURN_MAX: usize = 4096;

/// Expired keys deleted per turn: about 300 µs. The rest wait, and read as missing.
pub const EXPIRED_PER_TURN_MAX: usize = 1024;

/// Keys evicted between two turns: some 1 ms. The rest is for the next turns, and from
/// `EVICTION_DEBT_BYTES_MIN` on clients wait for them.
pub const EVICTED_PER_TURN_MAX: usize = 512;

/// Extra evictions per command that may allocate: more keys than it adds, so the excess shrinks.
pub const EVICTED_PER_COMMAND: usize = 2;

/// Elements of garbage freed before such a command while memory is short, some 3 µs, or what a
/// table's segment holds.
pub const FREED_PER_COMMAND_MAX: usize = 64;

/// Bytes over `maxmemory` that eviction has yet to free, at which clients' commands wait: large
/// enough for a turn's commands, and a 64th of the limit if that is more.
pub const EVICTION_DEBT_BYTES_MIN: u64 = 1 << 20;

/// A core tells the others what it uses when that has changed by a thousandth of `maxmemory` over
/// the number of cores, so that the sum that each knows is right to within a thousandth; and by
/// no less than a few commands' worth.
pub const MEMORY_STEPS: u64 = 1024;
pub const MEMORY_STEP_BYTES_MIN: u64 = 1024;

/// Operations that one gathering's trip serves before the shards go home: at some 5 µs each under
/// a millisecond. More wait for the next trip.
pub const GATHERED_OPERATIONS_MAX: usize = 128;

pub use engine::limits::INLINE_BYTES_MAX;

pub use crate::machine::limits::*;

/// An unused socket of MIGRATE is closed after this time, as in Redis.
pub const MIGRATE_IDLE_NS_MAX: u64 = 10_000_000_000;

/// How often clients' idle times and expiries are looked at: ten times a second, as Redis does.
pub const HOUSEKEEPING_PERIOD_NS: u64 = 100_000_000;

/// Retry interval for creating a segment after running out of disk space or descriptors.
pub const SEGMENT_RETRY_NS: u64 = 1_000_000_000;

/// Housekeeping periods that a log write may stall before this node gives up leadership: a few
/// seconds, longer than a merely busy disk takes.
pub const DISK_LOOKS_MAX: u32 = 30;

/// Messages in one parcel to another core. The bounds of rings count parcels, so a parcel is small.
pub const PARCEL_MESSAGES_MAX: usize = 16;

/// Messages to one core that wait because its ring is full, at which clients wait too.
pub const MESH_WAITING_MAX: u32 = 1024;

/// A client's commands in flight on other cores with unknown reply sizes. This bounds the replies
/// that pile up for a client that never reads. Further commands wait.
pub const EXPECTED_ANSWERS_MAX: usize = 64;

/// Each such reply allows this many more commands in flight: 1,024 commands take three round trips.
pub const PIPELINE_GROWTH: usize = 4;

/// No pipeline goes beyond `EXPECTED_ANSWERS_MAX` while a core's clients await so many answers. So
/// deep pipelines add at most twice this to a core's memory, and to the commands before others'.
pub const DEEP_ANSWERS_MAX: usize = 1024;

/// The same of all commands of one client, those with it whose answer is a status or a number.
/// They wait for the log's flushes: with so many, a pipeline fills a core's turn even where a flush
/// takes milliseconds. Each takes 64 bytes at most, so a client 64 KiB.
pub const EXPECTED_BRIEF_ANSWERS_MAX: usize = 1024;

/// What the answer to a forwarded command is taken for until a client has got one: together with
/// what is unread, answers that are on their way must not be more than `UNSENT_REPLY_BYTES_MAX`.
/// Four such commands go at once, and after some ten short answers `EXPECTED_ANSWERS_MAX` or more.
pub const FIRST_ANSWER_BYTES: usize = UNSENT_REPLY_BYTES_MAX / 4;

/// Bytes of answers that a core makes for others in one turn: some 2 ms. The commands that this
/// leaves out come first in the next turn.
pub const ANSWERED_BYTES_PER_TURN_MAX: usize = 4 * 1024 * 1024;

/// Bytes of commands, or of answers, collected for another core in a turn that are sent on at once.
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
pub const OUTSIDER_LINES_MAX: usize = 10;
pub const OUTSIDER_LINES_PERIOD_NS: u64 = 60_000_000_000;

/// Argument ranges that the parser keeps allocated between commands.
pub const IDLE_RANGES_MAX: usize = IDLE_BUFFER_BYTES_MAX / size_of::<engine::args::ArgRange>();

/// A longer word is not hashed before its command runs: it need not be a key (ECHO).
pub const HASHED_AHEAD_BYTES_MAX: usize = 4096;

/// `election-timeout-ms`: without a leader for so long to twice as long a node stands for election;
/// one that is gone is replaced within 0.3 to 0.7 s. At the least a tick is 4 ms: a turn
/// may take 5, and a heartbeat and a write to a disk must fit into some of them. With more than the
/// most a cluster that has lost its leader would stand still for half a minute.
pub const ELECTION_TIMEOUT_MS: u64 = 300;
pub const ELECTION_TIMEOUT_MS_MIN: u64 = 60;
pub const ELECTION_TIMEOUT_MS_MAX: u64 = 10_000;

/// Ticks of a group in an election timeout, and between heartbeats: by default a tick is 20 ms.
/// A lease lasts 14 ticks less a tenth, a short one 10. Every heartbeat asks for it, and once more
/// after two ticks if no majority has answered. Heartbeats that ask for nothing are for leaders
/// that cannot have a lease yet.
pub const GROUP_ELECTION_TICKS: usize = 15;
pub const GROUP_HEARTBEAT_TICKS: usize = 4;

/// How long a leader waits to piggyback the commit index on new entries before sending it alone. A
/// busy client writes again sooner. Follower reads lag by this much more.
pub const COMMITTED_UNTOLD_NS_MAX: u64 = 1_000_000;

/// Reports of other shards' parts that a core keeps for entries that have not come. More are
/// dropped: a shard that lags so far behind the others hears from its leader's entries what is
/// decided.
pub const GROUP_EARLY_REPORTS_MAX: usize = 100_000;

/// Entries that a follower may lack when its leader begins to hand over: it gets them within
/// milliseconds, in which clients wait.
pub const HANDOVER_CLOSE_ENTRIES: u64 = 1000;

/// How long a leader that is to hand over waits for a follower to come so close, unless FAILOVER
/// says otherwise. It serves its clients meanwhile.
pub const HANDOVER_SYNC_NS_MAX: u64 = 5_000_000_000;

/// How long clients wait until what was executed is committed and its replies are out. Then they
/// wait until another node leads, or this one again: some round trips and writes to disks, at most
/// an election timeout.
pub const HANDOVER_DRAIN_NS_MAX: u64 = 1_000_000_000;

/// After handing over leadership for a shutdown, a node keeps answering as a follower until clients
/// have been idle for the first duration, at most for the second.
pub const HANDOVER_QUIET_NS: u64 = 20_000_000;
pub const HANDOVER_LINGER_NS_MAX: u64 = 500_000_000;

/// Interval of membership gossip, and how long a node goes without a leader before asking its peers
/// whether it was removed.
pub const GOSSIP_NS: u64 = 1_000_000_000;
pub const LEADERLESS_NS_MAX: u64 = 3_000_000_000;
/// Interval between DNS lookups of peers while one is unreachable.
pub const LOOK_UP_NS: u64 = 2_000_000_000;
/// Memory that is ahead of what is committed is kept for so long: an election or two. Clients that
/// sent READONLY wait meanwhile.
pub const ASIDE_NS_MAX: u64 = LEADERLESS_NS_MAX;

/// For how long a log lacks space until its node counts as full: a checkpoint may make room.
pub const FULL_NS_MIN: u64 = 1_000_000_000;

/// Interval between a drained node's attempts to transfer leadership.
pub const DRAIN_RETRY_NS: u64 = 2_000_000_000;

/// A client's commands on their way to the leader, which are kept until they are answered: beyond
/// so many bytes, or commands, its next ones wait until half of that is answered.
pub const TUNNEL_BYTES_MAX: usize = 4 << 20;
pub const TUNNEL_COMMANDS_MAX: usize = 8192;

/// Bytes of commands that go to the leader in one send; the next ones go once it is out.
pub const TUNNEL_SEND_BYTES_MAX: usize = 1 << 20;

/// How long a client's commands wait for a leader before each gets an error: an election takes by
/// default 0.7 s at most, and a second one may be needed.
pub const TUNNEL_PRIMARY_NS_MAX: u64 = 3_000_000_000;

/// How long proxied commands wait for the old leader's replies once a new leader is known.
pub const TUNNEL_FAREWELL_NS_MAX: u64 = 1_000_000_000;

/// For how long the leader keeps the proxied clients of a silent follower, as long as a connection
/// with a machine that is gone stands.
pub const TUNNEL_SILENCE_NS_MAX: u64 = 5 * GOSSIP_NS;

/// Tunnels of a core that are being connected at once. Eight cores fit `LINK_HELLOS_MAX` of one
/// core of the leader. At four round trips of 1 ms each, a core connects 8,000 clients a second.
pub const TUNNEL_GREETINGS_MAX: usize = 32;

/// Backoff for connecting to the leader: the first delay, and the maximum number of doublings.
pub const TUNNEL_RETRY_NS_MIN: u64 = 10_000_000;
pub const TUNNEL_RETRIES_DOUBLED_MAX: u32 = 5;

/// A node that stops waits so long for the leader's answers to its clients: they come in a moment,
/// or once a majority is there again.
pub const TUNNEL_DRAIN_NS_MAX: u64 = 5_000_000_000;

/// How long a client of a server that stops may read nothing while there are replies for it: then
/// it is closed. As long as the server waits for a disk or for the leader.
pub const UNREAD_DRAIN_NS_MAX: u64 = 5_000_000_000;

/// Entries in one message of a group, and such messages under way to one node: together what a
/// follower may be behind before its leader waits for it. The rest is sent as that one confirms
/// some; the others, and clients, do not wait. Filled in `replication/src/group/tests.rs`. All of
/// it may go out in one turn, when one that was away confirms much at once: with messages of 1 MiB
/// such turns took up to 0.39 s, and a lead was lost (`benches/peers/catchup.py`). A longer entry
/// has a message of its own, and of those a link takes what [`replication::link::LINK_BYTES_MAX`]
/// lets it.
pub const GROUP_MESSAGE_BYTES_MAX: u64 = 64 << 10;
pub const GROUP_MESSAGES_IN_FLIGHT_MAX: usize = 64;

/// Bytes of entries that a leader has appended and its group has not committed. With more its
/// clients' commands wait; what is appended in the turn that finds that comes on top.
pub const UNCOMMITTED_BYTES_MAX: usize = 64 << 20;

/// Bytes of entries that a core applies in one turn, of all shards that it follows; the rest waits
/// for the next. Each of them gets on by an entry.
pub const APPLIED_BYTES_PER_TURN_MAX: usize = 1 << 20;

/// Default of `catch-up-memory-bytes`: bytes of a group's entries that are kept in memory for
/// replicas that lack them: some seconds of writes. Older ones are read from the log. As many more
/// may be committed and not yet applied by a follower, which otherwise keeps its leader waiting. At
/// the least a message's worth. Filled in `tests/sim/src/cluster_sim/bounds.rs`; other simulations
/// of a cluster run with far less.
pub const CATCH_UP_MEMORY_BYTES: usize = replication::group::restart::KEPT_BYTES;
pub const CATCH_UP_MEMORY_BYTES_MIN: u64 = 1 << 20;

/// Default of `catch-up-log-bytes`: of the log of each core that stays on disk for replicas that
/// were away, beside what a start needs. Who was away for longer gets a checkpoint. At 10 MB/s a
/// minute and a half of writes; a start reads it too.
pub const CATCH_UP_LOG_BYTES: u64 = 1 << 30;

/// Default of `catch-up-bytes-per-second`: what a core reads of logs and checkpoints for other
/// nodes. Half of a 1 Gbit/s network; what a core's clients notice of it is not measured yet
/// (`benches/peers/catchup.py` does that). At the least, so that a piece of a checkpoint does not
/// wait for longer than until it is asked for again.
pub const CATCH_UP_BYTES_PER_SECOND: u64 = 64 << 20;
pub const CATCH_UP_BYTES_PER_SECOND_MIN: u64 = 1 << 20;

/// Bytes of a log that are read at once for other nodes: as many as of a checkpoint, so that a turn
/// that makes entries of them is short.
pub const CATCH_UP_PIECE_BYTES: usize = 256 << 10;

/// What a command may leave in the log of a node of a cluster: while an entry goes to the others,
/// no heartbeat does, and 64 MB (a value of 32) take a tenth of a second at 10 Gbit/s.
pub const MEMBER_ENTRY: EntryLimits =
    EntryLimits { closed_bytes: 4 << 20, words_bytes_max: 64 << 20, copied_bytes_max: 64 << 20 };

/// Bytes of a checkpoint that go to another node at once: the next ones once these are
/// written there.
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

/// The longest slice of a script: a fifth of a long turn, and some 2,000 commands.
pub const SCRIPT_SLICE_NS_MAX: u64 = 1_000_000;

/// The shortest one: a fraction of a round trip, and several times what an empty turn costs.
pub const SCRIPT_SLICE_NS_MIN: u64 = 10_000;

/// A slice also ends by count, since a simulator's clock stands still during a turn.
pub const SCRIPT_SLICE_QUESTIONS_MAX: u32 = 4_000;

/// For so long a script gets the longest slices, and trips keep their places in line behind it.
pub const SCRIPT_HURRIED_NS: u64 = 10_000_000;

/// Head start over the next long script for clients that waited for one: a few inter-core trips.
pub const SCRIPT_YIELD_NS: u64 = 2_000_000;

/// A younger script outlives SCRIPT KILL, and a hand-over or a stop waits for it.
pub const SCRIPT_GRACE_NS: u64 = 50_000_000;

/// The default of `script-stall-limit`: below the default election timeout.
pub const SCRIPT_STALL_MS: u64 = 200;

/// Default of `large-command-elements`. A read of so many takes 1 to 3 ms, and a thread 0.1 ms.
pub const LARGE_COMMAND_ELEMENTS: usize = 10_000;

/// Most shards: their numbers are 16 bits wide, and a slot belongs to one shard.
pub const SHARDS_MAX: i64 = 4096;

/// Checkpoints that a split writes side by side. Each has a descriptor and about 1 MiB of buffers.
/// An old shard is walked once for each such group that has slots of it.
pub const SPLIT_SHARDS_AT_ONCE: usize = 64;

/// Connections of the metrics port: a few scrapers and probes, several times over.
pub const METRICS_CONNECTIONS_MAX: usize = 32;

/// Maximum request header size on the metrics port, as proxies allow.
pub const METRICS_REQUEST_BYTES_MAX: usize = 8 << 10;

/// Maximum lifetime of a metrics connection: the usual scrape timeout.
pub const METRICS_EXCHANGE_MS_MAX: u64 = 10_000;

/// Interval between deadline checks on the metrics port.
pub const METRICS_TICK_MS: u64 = 100;

/// A core that does not answer for so long is stuck. The longest commands take 2 s.
pub const CORE_STUCK_MS: u64 = 3_000;

/// Idle data is archived once in this many cuts (restore points): 1,440 objects a day.
pub const ARCHIVE_IDLE_CUTS: u64 = 60;

/// A follower reads the catalogue at every so many steps of a leader, to let go of its log.
pub const ARCHIVE_WATCH_STEPS: u64 = 12;

/// The name of a mark, which every log object repeats.
pub const MARK_BYTES_MAX: usize = 64;

/// A follower's lease on its users, in election timeouts. A change waits so long for a dead node.
pub const SYSTEM_LEASE_TIMEOUTS: u64 = 2;

/// System records in one message to a follower that lacks them.
pub const SYSTEM_PIECE_BYTES: usize = 256 << 10;

/// Messages that one script may publish, and its notices in one shard. All wait for its end.
pub const SCRIPT_PUBLISHED_BYTES_MAX: usize = 256 << 20;

/// Lines of `redis.log` a second on each core.
pub const SCRIPT_LOG_LINES_PER_S_MAX: u32 = 1_000;

/// A command is large by its words alone from so many times `large-command-elements` on: a word
/// takes a quarter of an element's time. Up to `LARGE_WORDS_MIN` words nobody asks.
pub const LARGE_WORDS_FACTOR: usize = 4;
pub const LARGE_WORDS_MIN: usize = 64;

/// A turn watches, subscribes or forgets this part of `large-command-elements` names: 2,000 of
/// about 1 µs each.
pub const PIECES_PER_LARGE_COMMAND: usize = 5;

/// Clients whose watches, or whose subscriptions, a core forgets in pieces at one time. Those of
/// further ones end at once: else they could come faster than they go.
pub const DEFERRED_ENDS_MAX: usize = 16;

/// Commands of a long EXEC between two readings of the clock.
pub const EXEC_COMMANDS_PER_READING: usize = 64;

/// Clients that a turn sends to, of those that have got replies in it. As many more of earlier
/// turns follow. A send takes 3 to 12 µs.
pub const SENDS_PER_TURN_MAX: usize = 256;
