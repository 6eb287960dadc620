//! The archive's bounds, each with its reason.

/// An object is closed at this size: one request, soon repeated. A larger entry goes whole.
pub const OBJECT_BYTES: usize = 16 << 20;

/// Compressed at once. LZ4 looks back only 64 KiB.
pub const FRAME_BYTES_MAX: usize = 1 << 20;

/// Fetched first where only the head is wanted: 35 bases and 256 shards fit.
pub const HEAD_BYTES: u64 = 32 << 10;

/// Cuts of one object, after an outage of the store.
pub const OBJECT_CUTS_MAX: usize = 600;

/// Cuts that wait in memory where leaders are spread: an hour, 15 MB with 256 shards.
pub const WAITING_CUTS_MAX: usize = 3600;

/// Read from a log at once: short enough not to hold up its writes.
pub const LOG_PIECE_BYTES: usize = 128 << 10;

/// Entries since the last base that are kept in memory, to make the next one of them.
pub const INCREMENTS_BYTES_MAX: usize = 64 << 20;

/// Parts that a shard may have beside those of its checkpoint.
pub const INCREMENTS_MAX: usize = 30;

/// The most that the time between two cuts counts. So a clock that leaps expires nothing.
pub const AGE_STEP_MS_MAX: i64 = 300_000;

/// Marks in the catalogue, which every object repeats. The oldest goes first.
pub const MARKS_MAX: usize = 256;

/// Of counters and times in a head: the sum or difference of two never overflows.
pub const NUMBER_MAX: u64 = 1 << 61;

/// Deletions between two log objects: about two seconds at S3.
pub const DELETIONS_PER_STEP_MAX: usize = 64;

/// A restore that has died keeps its base so long.
pub const HOLD_MS: i64 = 3_600_000;

/// Flushes in the catalogue, which every object repeats. The oldest goes first.
pub const FLUSHES_MAX: usize = 64;

/// Flushed shards that await their cut: four flushes of 256 shards.
pub const PENDING_FLUSHES_MAX: usize = 1024;

/// Spread leaders are flushed one by one. Within this time that counts as one flush.
pub const FLUSH_SPAN_MS_MAX: i64 = 60_000;

/// After so many failed steps in a row, a node counts as unable to use the archive: ten seconds.
pub const FAILED_STEPS_MAX: u64 = 3;

/// Between two checks that the archive's objects are there. Each lists up to a day of them.
pub const INSPECTION_MS_MAX: u64 = 60_000;

/// The newest restorable moment is too old from here on, unless `archive-every` explains it. Idle
/// data gets a cut a minute, and a follower looks once a minute.
pub const LAG_MS_MAX: u64 = 180_000;

/// A stop waits so long for the archive. Docker kills a container after ten seconds.
pub const FINAL_CUT_NS_MAX: u64 = 8_000_000_000;

/// Meanwhile the node repeats its announcement, and cuts and steps follow, at this interval.
pub const FINAL_CUT_TICK_NS: u64 = 50_000_000;

/// That announcement, and the pause of writes, end so long after their last renewal.
pub const FINAL_CUT_LEASE_NS: u64 = 1_000_000_000;

/// A leader whose log contradicts the archive says so with each cut. After so many periods without
/// that, the other nodes take the archive for their cluster's.
pub const OBJECTION_CUTS: u64 = 10;
