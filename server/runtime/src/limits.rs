//! The runtime's limits, each with its arithmetic. A turn is one iteration of a core's event loop.
//! The runtime's tests shrink and fill the queues and pools that the kernel or other cores feed.

pub use base::machine::limits::*;

/// Submission queue entries per core. A turn of `TURN_COMPLETIONS_MAX` receives yields at most as
/// many sends, log writes and wakes; any excess is submitted early, never lost.
pub(crate) const SUBMISSION_ENTRIES: u32 = 1024;

/// Completion queue entries per core: eight times the submissions, because a multishot operation
/// yields many completions for one submission. On overflow the kernel keeps the rest. 8192 × 16
/// bytes = 128 KiB.
pub(crate) const COMPLETION_ENTRIES: u32 = 8 * SUBMISSION_ENTRIES;

/// Completions handled per turn. At about 1 µs per small command, the last waits at most 2 ms.
pub const TURN_COMPLETIONS_MAX: usize = 2048;

/// Receive buffers per core. They are recycled within a turn, so the pool must cover one: at most
/// about 40 receives per `enter` (twice the kernel's `IO_LOCAL_TW_DEFAULT_MAX` of 20), plus
/// re-armed multishots. 512 leaves room for large values; running out costs one more submission per
/// connection. 512 × 16 KiB = 8 MiB per core, resident only once they are used.
pub(crate) const RECEIVE_BUFFERS: u16 = 512;

/// A core with few connections uses fewer of them: a burst of 32 on one socket and as many again,
/// and a pipeline of 64 KiB for each connection.
pub(crate) const RECEIVE_BUFFERS_MIN: usize = 64;
pub(crate) const RECEIVE_BUFFERS_PER_CONNECTION: usize = 4;

/// Bytes of one receive buffer: Redis's own read size (`PROTO_IOBUF_LEN`).
pub const RECEIVE_BUFFER_BYTES: usize = 16 * 1024;

/// Distance kept between receive buffers so that their first cache lines do not all fall into one
/// set of L1 and L2: one cache line.
pub(crate) const RECEIVE_BUFFER_STAGGER_BYTES: usize = 64;

/// Bytes submitted per send. Each completed part shows the core that the remote side is reading.
/// Copying a part takes about 30 µs, its completion 1 µs.
pub(crate) const SEND_PART_BYTES: usize = 256 * 1024;

/// Bytes per send for replies with large strings: 1 MiB fits in one send of about 0.5 ms.
pub(crate) const SCATTERED_PART_BYTES: usize = (1 << 20) + 4096;

/// Iovecs per `sendmsg`: two per large string with its framing; 32 strings of 32 KiB fill a send.
pub(crate) const SEND_AREAS_MAX: usize = 65;

/// Minimum receive size that triggers the check for a long argument. Typical pipelines are shorter
/// and skip it.
pub(crate) const LONG_RECEIVE_BYTES_MIN: usize = 4096;

/// Bytes per direct receive into a query buffer: about 0.3 ms with page faults.
pub const FILL_BYTES_MAX: usize = 512 * 1024;

/// Single-buffer receives after a long argument. A multishot would consume all of the next argument
/// before its header is parsed.
pub(crate) const SINGLE_RECEIVES: u8 = 16;

/// Events per `epoll_wait`: one per receive buffer. 512 × 12 bytes.
pub const EVENTS_MAX: usize = RECEIVE_BUFFERS as usize;

/// Receives and accepts per turn under epoll, unless more sockets are ready. Matches io_uring's
/// burst on one socket. Copying 32 × 16 KiB takes about 50 µs.
pub(crate) const TAKES_ENTER: usize = 32;

/// Stack size of a file I/O thread: a few frames, plus the allocator's needs.
pub(crate) const FILE_STACK_BYTES: usize = 128 << 10;

/// Backlog of a listener: Redis's `tcp-backlog`. Beyond it the kernel lets connects wait.
pub(crate) const LISTEN_BACKLOG: i32 = 511;

/// Peer connect timeout. Connecting takes under 1 ms within a data centre; a lost SYN is
/// retransmitted after 1 s, then after 3 s.
pub(crate) const CONNECT_NS_MAX: u64 = 2_500_000_000;

/// `TCP_USER_TIMEOUT` of peer connections, for unacknowledged data or a peer that does not read.
/// Several election timeouts, so Raft no longer relies on the peer, yet short enough to drop a dead
/// host promptly.
pub(crate) const PEER_SILENCE_MS_MAX: u32 = 5_000;

/// TCP keepalive idle time and interval for peers: three probes fit in `PEER_SILENCE_MS_MAX`.
pub(crate) const PEER_KEEPALIVE_S: u32 = 2;
pub(crate) const PEER_KEEPALIVE_INTERVAL_S: u32 = 1;

/// Attempts to bind a busy port: 10 × 20 ms. A killed process's io_uring holds its listener briefly
/// after the process exits.
pub(crate) const BIND_TRIES: u32 = 10;
pub(crate) const BIND_PAUSE_MS: u64 = 20;

/// Wait after `accept` ran out of descriptors or memory: long enough not to spin, short enough that
/// a client's connect, which the kernel has completed already, does not time out.
pub(crate) const ACCEPT_BACKOFF_NS: u64 = 100_000_000;

/// Messages of each other core at which an inbox is full. Senders then apply backpressure to their
/// clients. 1024 messages of about 128 bytes are 128 KiB.
pub(crate) const MESH_RING_MESSAGES: usize = 1024;

/// Log block size: the O_DIRECT alignment, in memory and in the file.
pub const BLOCK_BYTES: usize = 4096;

/// Size of one zero-filling write to a new segment, which may delay a log write. A cloud disk of
/// 400 MB/s takes 0.6 ms for 256 KiB, an NVMe drive a fifth of that.
pub(crate) const ZERO_SLICE_BYTES: usize = 256 << 10;

/// Open segments per core: the current, the next, the journal, and a few from recovery. Beyond this
/// the oldest idle one is closed, and reopened on demand.
pub(crate) const OPEN_SEGMENTS_MAX: usize = 8;

/// Reserved descriptors. Each core has a ring (or epoll and the eventfd of its threads), an
/// eventfd, a listener, two directories, a segment in preparation, a side file, its scheduler
/// statistics (9), open segments and the sockets of MIGRATE. The process reserves 32, as in Redis.
pub(crate) const DESCRIPTORS_PROCESS: u64 = 32;
pub(crate) const DESCRIPTORS_CORE: u64 = 9 + (OPEN_SEGMENTS_MAX + MIGRATE_SOCKETS_MAX) as u64;

/// Shutdown timeout for I/O in flight. After it the disk is presumed hung, and buffers that the
/// kernel may still use are leaked.
pub(crate) const DRAIN_NS_MAX: u64 = 5_000_000_000;

/// Maximum CPUs: Linux's largest `NR_CPUS` as of 2026. The mask takes 1 KiB.
pub(crate) const PROCESSORS_MAX: usize = 8192;

/// Retry interval for a full inter-core queue. The receiver drains it every turn (10-200 µs).
pub(crate) const OUTBOX_RETRY_NS: u64 = 50_000;

/// Retry interval for spawning a thread. Other threads end within seconds, and a failed attempt
/// costs microseconds.
pub(crate) const THREAD_RETRY_NS: u64 = 100_000_000;

/// Stack size of a core thread, as for a main thread (`ulimit -s`). Only touched pages count.
pub(crate) const CORE_STACK_BYTES: usize = 8 << 20;

/// A proxy sends its header as soon as it has connected. This allows for several lost packets.
pub(crate) const PROXY_HEADER_TIMEOUT_NS: u64 = 10_000_000_000;

/// Pending TLS handshakes per core. Each takes a descriptor and about 2 KiB, or 10 KiB once
/// started: 40 MiB. At 1 ms each, all finish within their timeout.
pub const HANDSHAKES_MAX: usize = 4096;

/// Bytes that a client may send for its handshake: a chain of thirty certificates.
pub(crate) const HANDSHAKE_BYTES_MAX: usize = 64 << 10;

/// Bytes of all pending handshakes of a core: 8 KiB × `HANDSHAKES_MAX`.
pub(crate) const HANDSHAKES_BYTES_MAX: usize = 32 << 20;

/// Plaintext encrypted per send (a slice): fifteen records with headers fit `SEND_PART_BYTES`. This
/// is also the extra memory held by a client that does not read.
pub const SEAL_SLICE_BYTES: usize = 15 * (16 << 10);

/// Plaintext encrypted in slices per turn: 0.5 ms at 2 GB/s.
pub(crate) const SEAL_TURN_BYTES_MAX: usize = 1 << 20;

/// Replies up to this size skip the encryption queue: sending costs more than encrypting them.
pub(crate) const SEAL_AT_ONCE_BYTES_MAX: usize = 4 << 10;

/// The largest buffer for records that an idle TLS client keeps.
pub(crate) const SEALED_SPARE_BYTES_MAX: usize = 2 * SEAL_AT_ONCE_BYTES_MAX;

/// Longest file of certificates or keys. A system's bundle of CAs has some 250 KB.
pub(crate) const PEM_FILE_BYTES_MAX: u64 = 4 << 20;

/// PBKDF2 rounds for a key's passphrase: a few seconds. OpenSSL uses 2,048; OWASP advises 600,000.
pub(crate) const PBKDF2_ROUNDS_MAX: u32 = 10_000_000;

/// Limit on scrypt's N * r * p: 256 MiB in blocks of 128 bytes. OpenSSL stops at 32 MiB.
pub(crate) const SCRYPT_BLOCKS_MAX: u64 = 1 << 21;

/// Peer handshake steps per turn. A handshake has two, of about 0.1 ms each.
pub(crate) const NODE_HANDSHAKE_STEPS_MAX: usize = 16;

/// Session tickets (about 300 bytes each) cached per peer: enough for the proxy connections that
/// eight cores open at once. The address limit is several times a cluster's size.
pub(crate) const NODE_TICKETS_MAX: usize = 256;
pub(crate) const NODE_TICKET_ADDRESSES_MAX: usize = 64;

/// Lifetime of a peer session ticket. Its certificate is verified again at each use.
pub(crate) const NODE_TICKET_S: u32 = 3600;

/// How long a session waits for its socket to reach another core: far beyond the longest turn.
pub(crate) const PARKED_NS_MAX: u64 = 10_000_000_000;

/// How long a core runs the turns of sleeping cores before it returns to its own. A light turn
/// takes 2 to 10 µs, and a round over two shards has about eight.
pub(crate) const STAND_IN_NS_MAX: u64 = 200_000;

/// A turn that sends to more sleeping cores wakes them all.
pub(crate) const STAND_IN_CORES_MAX: usize = 16;

/// After a stand-in's visit, a core confirms its sends before this many sleeps. Each costs a turn.
pub(crate) const CONFIRMED_SLEEPS_MAX: u8 = 4;

/// How often a core reads how long it has waited for its processor.
pub(crate) const CONTENTION_PERIOD_NS: u64 = 50_000_000;

/// How often a core measures its load. Three steps of two samples each take a quarter of a second.
pub(crate) const LOAD_PERIOD_NS: u64 = 30_000_000;

/// A period tells nothing unless the core wanted its processor for this long.
pub(crate) const CONTENTION_DEMAND_NS_MIN: u64 = 5_000_000;

/// A processor counts as shared for this long after the core has waited for it.
pub(crate) const CONTENTION_MEMORY_NS: u64 = 10_000_000_000;
