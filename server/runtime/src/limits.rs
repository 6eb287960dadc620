//! The runtime's limits, each with its arithmetic. A turn is one iteration of a core's event loop.
//! The runtime's tests shrink and fill the queues and pools that the kernel or other cores feed.

pub use base::machine::limits::*;

/// Submission queue entries a core. A turn of `TURN_COMPLETIONS_MAX` receives leaves at most as
/// many
/// sends, log writes and wakes; what does not fit is submitted early, never lost.
pub const SUBMISSION_ENTRIES: u32 = 1024;

/// Completion queue entries a core: eight times the submissions, because a multishot operation
/// yields many completions for one submission. Where it is full the kernel keeps the rest.
/// 8192 × 16 bytes = 128 KiB.
pub const COMPLETION_ENTRIES: u32 = 8 * SUBMISSION_ENTRIES;

/// Completions taken into one turn; the rest is for the next. A turn's delay to the last of them is
/// this times about 1 µs a small command: some 2 ms at the very worst.
pub const TURN_COMPLETIONS_MAX: usize = 2048;

/// Receive buffers a core. They are given back within the turn that reads them, so the pool has to
/// cover one turn: the kernel hands out at most some 40 receives an `enter` (twice its
/// `IO_LOCAL_TW_DEFAULT_MAX` of 20), plus those of multishots re-armed in it. 512 leaves room for
/// large values that need many buffers each; running dry costs one more submission a connection.
/// 512 × 16 KiB = 8 MiB a core, of which only touched pages are resident.
pub const RECEIVE_BUFFERS: u16 = 512;

/// Bytes of one receive buffer: Redis's own read size (`PROTO_IOBUF_LEN`).
pub const RECEIVE_BUFFER_BYTES: usize = 16 * 1024;

/// Distance kept between receive buffers so that their first cache lines do not all fall into one
/// set of L1 and L2: one cache line.
pub const RECEIVE_BUFFER_STAGGER_BYTES: usize = 64;

/// Bytes of a send that the kernel is given at once: after each the machine hears that the other
/// side reads. Copying them takes some 30 µs, the completion one.
pub const SEND_PART_BYTES: usize = 256 * 1024;

/// The same for replies with large strings: one of 1 MiB leaves at once, in some 0.5 ms.
pub const SCATTERED_PART_BYTES: usize = (1 << 20) + 4096;

/// Parts of one `sendmsg`: a large string and its frame are two, and 32 of 32 KiB fill a send.
pub const SEND_AREAS_MAX: usize = 65;

/// Bytes of a receive from which the machine is asked whether a long word is arriving. Usual
/// pipelines are shorter, and do not pay for the question.
pub const LONG_RECEIVE_BYTES_MIN: usize = 4096;

/// Bytes of one receive into a machine's buffer. With fresh pages they take some 0.3 ms.
pub const FILL_BYTES_MAX: usize = 512 * 1024;

/// Receives after a long argument that take one buffer each. A multishot would take all of the next
/// argument before the machine has seen its head.
pub const SINGLE_RECEIVES: u8 = 16;

/// Events taken from epoll at once, where there is no io_uring: as many as there are buffers for.
/// 512 × 12 bytes.
pub const EVENTS_MAX: usize = RECEIVE_BUFFERS as usize;

/// Receives and accepts a turn without io_uring, where fewer sockets are ready: as many as the
/// kernel's ring makes of one socket in a row. 32 × 16 KiB are copied in some 50 µs.
pub const TAKES_ENTER: usize = 32;

/// Stack of a thread that makes calls on files: a few frames, and what the allocator needs.
pub const FILE_STACK_BYTES: usize = 128 << 10;

/// Backlog of a listener: Redis's `tcp-backlog`. Beyond it the kernel lets connects wait.
pub const LISTEN_BACKLOG: i32 = 511;

/// How long a connect to another node may take. Within a data centre it takes under a millisecond;
/// one lost SYN is sent again after 1 s, the next after 3 s.
pub const CONNECT_NS_MAX: u64 = 2_500_000_000;

/// A link to another node is broken off when what was sent is not acknowledged, or when the other
/// side reads nothing, for so long (`TCP_USER_TIMEOUT`): several election timeouts, so that a group
/// has long ceased to count on that node, and short enough to be free of a machine that is gone.
pub const PEER_SILENCE_MS_MAX: u32 = 5_000;

/// Silence on a link after which TCP asks whether the other machine is there, and how often from
/// then on: three questions fit into `PEER_SILENCE_MS_MAX`.
pub const PEER_KEEPALIVE_S: u32 = 2;
pub const PEER_KEEPALIVE_INTERVAL_S: u32 = 1;

/// Tries to bind a port that is in use, and the pause between two: a killed process's ring, which
/// holds its listener, is torn down after the process is gone. 10 × 20 ms, then it is refused.
pub const BIND_TRIES: u32 = 10;
pub const BIND_PAUSE_MS: u64 = 20;

/// Wait after `accept` ran out of descriptors or memory: long enough not to spin, short enough that
/// a client's connect, which the kernel has completed already, does not time out.
pub const ACCEPT_BACKOFF_NS: u64 = 100_000_000;

/// Messages a ring between two cores holds. One turn forwards at most the commands of one turn's
/// receives; a burst beyond that waits in the sender's outbox. 1024 messages of some 128 bytes are
/// 128 KiB a pair: 16 cores have 240 pairs, 30 MiB.
pub const MESH_RING_MESSAGES: usize = 1024;

/// How often the mesh rings are read again to find them unchanged before the turn looks at its
/// completions once more. A pass over 15 rings takes about 1 µs when they are being written.
pub const MESH_SNAPSHOT_TRIES: usize = 64;

/// Block of a log: what O_DIRECT writes are aligned to, in memory and in the file.
pub const BLOCK_BYTES: usize = 4096;

/// One zero-filling write while a segment is prepared: what a log write may have to wait for. A
/// cloud disk of 400 MB/s takes 0.6 ms for 256 KiB, an NVMe drive a fifth of that.
pub const ZERO_SLICE_BYTES: usize = 256 << 10;

/// Open segments a core: the one written, the next one, and a few that recovery touches. For one
/// more the longest open one that nothing uses is closed; it is opened again when it is needed.
pub const OPEN_SEGMENTS_MAX: usize = 8;

/// Descriptors beside the clients': each core has a ring (or epoll and the eventfd of its threads),
/// an eventfd, a listener, two directories, a segment in preparation, a side file (8), open
/// segments and the sockets of MIGRATE, the process some 32 (as Redis reserves).
pub const DESCRIPTORS_PROCESS: u64 = 32;
pub const DESCRIPTORS_CORE: u64 = 8 + (OPEN_SEGMENTS_MAX + MIGRATE_SOCKETS_MAX) as u64;

/// How long the end of a core waits for operations under way. A disk that does not answer for this
/// long will not; buffers are then leaked, never freed under the kernel.
pub const DRAIN_NS_MAX: u64 = 5_000_000_000;

/// Processors that a machine may have: Linux's most (`NR_CPUS`) is 8192, in 2026 on no architecture
/// more. A mask of them is 1 KiB.
pub const PROCESSORS_MAX: usize = 8192;

/// How soon a core whose message found a full ring tries again if nothing else happens: a core
/// empties its ring each turn, and a turn takes 10-200 µs.
pub const OUTBOX_RETRY_NS: u64 = 50_000;

/// Wait before a thread is asked for again that could not be had: others end within seconds, and a
/// refused system call costs some microseconds.
pub const THREAD_RETRY_NS: u64 = 100_000_000;

/// Stack of a core's thread: what a main thread gets (`ulimit -s`); only touched pages count.
pub const CORE_STACK_BYTES: usize = 8 << 20;

/// Unfinished TLS handshakes a core. A silent one takes some 2 KiB and a descriptor, a begun one
/// some 10 KiB: 40 MiB. At 1 ms each, a core works them off within their time limit.
pub const HANDSHAKES_MAX: usize = 4096;

/// Bytes that a client may send for its handshake: a chain of thirty certificates.
pub const HANDSHAKE_BYTES_MAX: usize = 64 << 10;

/// The same of all unfinished handshakes of a core: 8 KiB for each of `HANDSHAKES_MAX`.
pub const HANDSHAKES_BYTES_MAX: usize = 32 << 20;

/// Plaintext of one client that is sealed at once. Fifteen records with their headers fit
/// `SEND_PART_BYTES`. A client that does not read holds so much beside its replies.
pub const SEAL_SLICE_BYTES: usize = 15 * (16 << 10);

/// Plaintext that a turn seals in slices: 0.5 ms at 2 GB/s.
pub const SEAL_TURN_BYTES_MAX: usize = 1 << 20;

/// Replies of up to so many bytes do not wait behind slices: their send costs more than their seal.
pub const SEAL_AT_ONCE_BYTES_MAX: usize = 4 << 10;

/// The largest buffer for records that an idle TLS client keeps.
pub const SEALED_SPARE_BYTES_MAX: usize = 2 * SEAL_AT_ONCE_BYTES_MAX;

/// Longest file of certificates or keys. A system's bundle of CAs has some 250 KB.
pub const PEM_FILE_BYTES_MAX: u64 = 4 << 20;

/// For the passphrase of a key: some seconds. OpenSSL takes 2,048, and OWASP advises 600,000.
pub const PBKDF2_ROUNDS_MAX: u32 = 10_000_000;

/// The same for scrypt's N * r * p: 256 MiB in blocks of 128 bytes. OpenSSL stops at 32 MiB.
pub const SCRYPT_BLOCKS_MAX: u64 = 1 << 21;

/// Steps of handshakes with other nodes that a turn takes, two for each: some 0.1 ms a step.
pub const NODE_HANDSHAKE_STEPS_MAX: usize = 16;

/// Tickets that are kept of one other node, of some 300 bytes: for the tunnels that eight cores
/// begin at once. And the addresses that have some: several times the nodes of a cluster.
pub const NODE_TICKETS_MAX: usize = 256;
pub const NODE_TICKET_ADDRESSES_MAX: usize = 64;

/// Life of a ticket between nodes. The certificate in it is checked again at each use.
pub const NODE_TICKET_S: u32 = 3600;

/// How long a session waits for its socket to reach another core: far beyond the longest turn.
pub const PARKED_NS_MAX: u64 = 10_000_000_000;
