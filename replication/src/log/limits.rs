//! Bounds of the log, with their arithmetic.

/// Unit of writes: the alignment for O_DIRECT, and a drive's atomic write size.
pub const BLOCK_BYTES: usize = 4096;

/// One write buffer: large enough that group commit under load needs one write a turn (50 clients
/// with pipelines of 16 SETs of 64 bytes make some 90 KiB), small enough to be on disk in a
/// fraction of a millisecond.
pub const WRITE_BUFFER_BYTES: usize = 256 * 1024;

/// Longest record, fixed by the format. A longer length field is invalid, which bounds a reader's
/// memory even on corrupt input. Leaves room for larger write buffers.
pub const RECORD_BYTES_MAX: usize = 512 * 1024;

const _: () = assert!(WRITE_BUFFER_BYTES <= RECORD_BYTES_MAX);

/// Concurrent writes, so that new entries need not wait for the current write. More than two only
/// shrink the batches on a virtio disk with a 250 µs flush. A write-through drive may benefit from
/// more: measure there.
pub const WRITES_IN_FLIGHT_DEFAULT: usize = 2;

/// A concurrent write starts only once it has 1/N of the bytes of the write in flight. Otherwise
/// the first request after a flush is written alone, and the rest wait for two flushes. With 50
/// clients of one SET each (same disk, mean of three runs): 37 k/s with one write at a time, 40
/// with two and no threshold, 44 with N = 1, 48 with N = 2, at 15, 16, 13 and 13 µs of CPU each.
/// Valkey: 36 k/s.
pub(crate) const NEXT_WRITE_PART: usize = 2;

/// Room below which a payload's next fragment begins a new buffer instead.
pub(crate) const FRAGMENT_BYTES_MIN: usize = 4096;

/// Smallest segment: a header block and one small write buffer.
pub const SEGMENT_BYTES_MIN: u64 = 64 * 1024;

/// Buffers that are filled from a long entry ahead of the disk: a full one and the open one.
pub(crate) const READY_BUFFERS: usize = 2;

/// Buffers kept for reuse: enough for the writes in flight, the open batch and a spare. The caller
/// bounds the buffers queued for a slow disk, with the server's `LOG_QUEUED_BYTES_MAX`.
pub(crate) const SPARE_BUFFERS_MAX: usize = WRITES_IN_FLIGHT_DEFAULT + 2;

/// A transaction's participant list: ten bytes for each of up to 65,535 shards.
pub const TRANSACTION_BYTES_MAX: usize = 1 << 20;

/// Longest payload that recovery reassembles, and so the longest that may be appended: the engine's
/// two entry limits of 2 GiB each, plus the participant list. The caller must enforce it; a longer
/// payload panics before it is acknowledged.
pub(crate) const PAYLOAD_BYTES_MAX: usize = (4 << 30) + TRANSACTION_BYTES_MAX;

/// Recovery's read size: two maximal records, so that probing every block reads each byte about
/// twice at most.
pub const READ_BYTES: usize = 2 * RECORD_BYTES_MAX;

/// From this size on, a write costs a device bandwidth rather than operations, and is never held.
pub(crate) const SMALL_WRITE_BYTES: usize = 64 * 1024;

/// From this usual latency on, cores share their small writes. A drive with power-loss protection
/// takes 12 to 50 µs, which is less than the hop to another core. A flush or a network takes more.
pub const SLOW_WRITE_NS: u64 = 80_000;

/// A slow device counts as fast again below this percentage of [`SLOW_WRITE_NS`].
pub(crate) const FAST_AGAIN_PERCENT: u64 = 75;

/// Only writes up to this size count towards the usual latency. A longer one takes longer, and
/// comes from a busy core, which notices its end late.
pub const SHORT_WRITE_BYTES_MAX: usize = 2 * BLOCK_BYTES;

/// A sample raises the usual latency by this fraction of it.
pub(crate) const USUAL_LATENCY_STEPS: u64 = 128;

/// The idle latency is the minimum of one to two such windows.
pub(crate) const LATENCY_WINDOW_NS: u64 = 10_000_000_000;

/// A write that takes this long, and ten times the idle latency, has stalled.
pub const STALL_NS_MIN: u64 = 10_000_000;

/// The longest period in which a volume renews its budget. Linux's control groups use 100 ms.
pub(crate) const RATION_CYCLE_NS_MAX: u64 = 300_000_000;

/// Stalls after fewer writes than one in this time are taken for pauses of the host, not for a
/// budget. This also bounds the delay that a wrong guess adds.
pub(crate) const RATION_INTERVAL_NS_MAX: u64 = 2_000_000;

/// Writes that are spaced before the volume is tried at full speed again: at 3,000 IOPS, from
/// three seconds to four minutes.
pub(crate) const SPACED_WRITES_MIN: u64 = 10_000;
pub(crate) const SPACED_WRITES_MAX: u64 = 640_000;

/// The journal's size. Half of it takes 8,000 one-block writes a second until the logs are flushed.
pub const JOURNAL_BYTES: u64 = 16 << 20;

/// A write to the journal is at most this part of the file. The writes in flight, the open one and
/// the skipped end of the file then fit into the half that is kept free.
pub const JOURNAL_WRITE_PARTS: u64 = 32;

/// The journal has two writes in flight from this multiple of [`SLOW_WRITE_NS`] on. On a quicker
/// device the second write costs more processor time than it saves in waiting.
pub(crate) const OVERLAPPING_WRITES_FACTOR: u64 = 6;

/// More records go straight to the own log, since writing them twice would cost more.
pub const PIECE_BYTES_MAX: usize = SMALL_WRITE_BYTES / 2;

/// On a fast device one of this many cores checkpoints at a time: 512 MiB/s with 64 cores.
pub(crate) const CORES_PER_CHECKPOINT: usize = 8;

/// An optimization that keeps failing is still tried once in so many opportunities.
pub(crate) const SKIPPED_TRIES_MAX: u32 = 255;

/// How often the log's latency adjusts the rate of checkpoints, and the calm periods after which
/// that rate doubles again.
pub(crate) const CONGESTION_PERIOD_NS: u64 = 100_000_000;
pub(crate) const CALM_PERIODS: u32 = 10;

/// Quicker log writes are never a reason to slow a checkpoint.
pub(crate) const CONGESTED_WRITE_NS_MIN: u64 = 500_000;

/// A checkpoint yields down to this rate: an eighth of a small cloud volume's bandwidth.
pub(crate) const YIELDING_BYTES_PER_SECOND_MIN: u64 = 16 << 20;
pub(crate) const HALVINGS_MAX: u32 = 4;

/// The budget of a node's other background work, before its first halving.
pub(super) const BACKGROUND_BYTES_PER_SECOND: u64 = YIELDING_BYTES_PER_SECOND_MIN << HALVINGS_MAX;
/// A batch may be charged only at its end. So after one is paid for, the next counts as running
/// for this long.
pub(super) const BACKGROUND_BATCH_NS_MAX: u64 = 2_000_000_000;
/// Each user gets at least this part of the budget, however large the batches of others are.
pub(super) const BACKGROUND_SHARES_MAX: u64 = 4;
/// The cost of the largest batch, an object of the archive, at the lowest rate.
pub(super) const BACKGROUND_WAIT_NS_MAX: u64 = 1_000_000_000;

/// A write waits for more records for as long as a write takes, and never longer than this.
pub(crate) const GATHERING_NS_MAX: u64 = 1_000_000;
