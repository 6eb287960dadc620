//! The archive's bounds, each with its reason.
//!
//! A cut is a restore point, a mark is a named cut, and a base is a full backup. A step is one
//! bounded run of the archiver or the standby.

/// Target object size: one request that is cheap to retry. A larger entry is not split.
pub const OBJECT_BYTES: usize = 16 << 20;

/// The size of an object, or of a standby's step, on a node with tiering. The writer holds up to
/// five at once, and so does a standby. Both must fit in what the manual plans beyond `maxmemory`:
/// a fifth of it and 150 MB, beside the loads of cold values.
pub fn tiered_object_bytes(maxmemory_bytes: u64) -> usize {
    (4 << 20) + maxmemory_bytes as usize / 128
}

/// Bytes per compressed frame. LZ4 looks back only 64 KiB.
pub(crate) const FRAME_BYTES_MAX: usize = 1 << 20;

/// Initial read size for a header: 35 bases and 256 shards fit.
pub const HEAD_BYTES: u64 = 32 << 10;

/// Cuts of one object, after an outage of the store.
pub(crate) const OBJECT_CUTS_MAX: usize = 600;

/// Cuts that wait in memory where leaders are spread: an hour, 15 MB with 256 shards.
pub(crate) const WAITING_CUTS_MAX: usize = 3600;

/// Log read size, small enough not to delay log writes.
pub(crate) const LOG_PIECE_BYTES: usize = 128 << 10;

/// Memory in which an incremental base sorts entries by shard, unless two objects are smaller.
pub(crate) const INCREMENTS_BYTES_MAX: usize = 64 << 20;

/// An incremental base reads at most this much log for each byte that it may reuse. Beside a longer
/// log, a full base adds less than a quarter to the archive.
pub(crate) const LOG_BYTES_PER_IMAGE_BYTE: u64 = 4;

/// Requests of an incremental base between two log objects: about half a second at S3.
pub(crate) const REQUESTS_PER_STEP_MAX: usize = 12;

/// The listings of an inspection's round for each of its two bases.
pub(crate) const LISTINGS_PER_ROUND: usize = 2;

/// The parts of the newest base whose end a round reads. It reads one part of the older base. Each
/// takes two requests in an encrypted archive.
pub(crate) const PROBES_PER_ROUND: usize = 2;

/// The objects that a round reads whole, for each of its two bases, and their bytes on average.
/// By default that is 11,520 objects or 6 GB a day for each.
pub(crate) const REREADS_PER_ROUND: usize = 8;
pub(crate) const REREAD_BYTES_PER_ROUND: u64 = 4 << 20;

/// The names of one listing: a page at S3.
pub(crate) const LISTING_NAMES_MAX: usize = 1000;

/// Deletions, or reads of manifests, between two log objects of a writer with a light load.
pub(crate) const SWEEP_REQUESTS_MIN: usize = 8;

/// A follower looks for the newest log object among this many after the one that it knows.
pub(crate) const NEARBY_OBJECTS: u64 = 256;

/// Parts that a shard may have beside those of its checkpoint.
pub(crate) const INCREMENTS_MAX: usize = 30;

/// A shard may have a further part for each this many bytes of its checkpoint.
pub(crate) const IMAGE_BYTES_PER_PART: u64 = OBJECT_BYTES as u64 / 8;

/// How long a leader waits for a node that does not answer a backfill request: three polls of a
/// follower, and at least the time for a restart.
pub(crate) const BACKFILL_WAIT_PERIODS: u64 = 36;
pub(crate) const BACKFILL_WAIT_MS_MIN: u64 = 45_000;

/// More entries than a log holds. The index of a restored shard jumps further (ADR 79).
pub(crate) const BACKFILL_ENTRIES_MAX: u64 = 1 << 30;

/// Cap on the age added between two cuts, so that a clock jump expires nothing.
pub(crate) const AGE_STEP_MS_MAX: i64 = 300_000;

/// A running server's cuts are at most this far apart: an idle minute, and time for a failover.
pub const CUT_DISTANCE_MS_MAX: i64 = 90_000;

/// Marks in the catalogue, which every object repeats. The oldest goes first.
pub(crate) const MARKS_MAX: usize = 256;

/// A mark is followed by this many cuts, which span at least one interval. They show a reader
/// whether the clients had stopped writing.
pub const CUTS_AFTER_MARK: u64 = 2;

/// With spread leaders, after this many missed cuts the interval is listed as not restorable.
pub const CUTS_MISSED_MAX: u64 = 10;

/// Bound on header counters and times, so that adding or subtracting two cannot overflow.
pub(crate) const NUMBER_MAX: u64 = 1 << 61;

/// Deletions in one step, however many objects were written before it: about two seconds at S3.
pub(crate) const DELETIONS_PER_STEP_MAX: usize = 64;

/// How long a crashed restore keeps its base pinned.
pub const HOLD_MS: i64 = 3_600_000;

/// Flushes in the catalogue, which every object repeats. The oldest goes first.
pub(crate) const FLUSHES_MAX: usize = 64;

/// The ranges of databases in the record of one flush. Every object repeats the catalogue, and a
/// range takes up to 14 bytes there.
pub(crate) const FLUSH_RANGES_MAX: usize = 32;

/// Flushed shards that await their cut: four flushes of 256 shards.
pub(crate) const PENDING_FLUSHES_MAX: usize = 1024;

/// Spread leaders are flushed one by one. Within this time that counts as one flush.
pub(crate) const FLUSH_SPAN_MS_MAX: i64 = 60_000;

/// After this many failed steps in a row, a node counts as unable to use the archive: ten seconds.
pub const FAILED_STEPS_MAX: u64 = 3;

/// Interval between checks for missing objects. Each is one round of the inspection.
pub const INSPECTION_MS_MAX: u64 = 60_000;

/// Age at which the newest cut counts as lagging, unless `archive-every` explains it. An idle
/// server makes one cut per minute, and a follower polls once per minute.
pub const LAG_MS_MAX: u64 = 180_000;

/// How long shutdown waits for the archive. Docker kills a container after ten seconds.
pub const FINAL_CUT_NS_MAX: u64 = 8_000_000_000;

/// Interval of shutdown announcements, cuts and archiver steps during that wait.
pub const FINAL_CUT_TICK_NS: u64 = 50_000_000;

/// The shutdown announcement and the write pause expire this long after their last renewal.
pub const FINAL_CUT_LEASE_NS: u64 = 1_000_000_000;

/// A leader whose log contradicts the archive objects at each cut. After this many periods with no
/// objection, the other nodes accept the archive as their cluster's.
pub const OBJECTION_CUTS: u64 = 10;

/// Entries that a reader keeps while it waits for their cut: a second of the fastest writer.
pub const READ_AHEAD_BYTES_MAX: usize = 256 << 20;

/// A listing costs as much as twelve reads at S3, so a waiting reader makes few.
pub(crate) const IDLE_READS_PER_LISTING: u64 = 16;

/// Effects that a standby applies in one turn: about a millisecond. A larger entry is not split.
pub const BATCH_BYTES: usize = 32 << 10;

/// Cuts of one standby step, so that its position advances while it reads many small objects.
pub(crate) const STEP_CUTS_MAX: u64 = 60;

/// A waiting standby makes this many steps per cut interval, each one read of the store.
pub const STEPS_PER_CUT: u64 = 5;

/// Standby steps between two checks for a seal, which a forced promotion leaves in the source.
pub(crate) const STEPS_PER_SEAL_CHECK: u64 = 8;

/// Steps in which a demoted primary archives at once, whatever `archive-every` is.
pub const HURRIED_STEPS_MAX: u64 = 30;

/// Log objects searched for the role of a new source: an hour of an idle database.
pub(crate) const ROLE_OBJECTS_MAX: usize = 64;
