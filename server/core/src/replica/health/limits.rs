//! Limits and timeouts of the checks of health.

/// Lifetime of a peer's report that it is unfit: three gossip periods.
pub(crate) const UNFIT_REPORT_TTL_NS: u64 = 3 * base::limits::GOSSIP_NS;

/// A disk is slow if its latency is at least this and `SLOW_FACTOR` times that of a majority, for
/// `SLOW_PERIODS_MIN` consecutive seconds with writes. A checkpoint or a loaded machine stays below
/// that.
pub(crate) const SLOW_LATENCY_US_MIN: u32 = 50_000;
pub(crate) const SLOW_FACTOR: u32 = 10;
pub(crate) const SLOW_PERIODS_MIN: u32 = 5;

/// At most this much of an event loop iteration counts as waiting for the disk.
pub(crate) const SLOW_TURN_NS_MAX: u64 = 1_000_000;

/// For how long a disk still counts as slow: 30 s at first, and 32 minutes at most.
pub(crate) const SLOW_PENALTY_NS_MIN: u64 = 30_000_000_000;
pub(crate) const SLOW_PENALTY_DOUBLINGS_MAX: u32 = 6;

/// Allows for three writes to a slow disk. A write of more than 3 s ends leadership anyway.
pub(crate) const SLOW_DRAIN_NS_MAX: u64 = 9_000_000_000;

/// Interval at which a core compares its replicas with their leaders.
pub(crate) const SYNC_SAMPLE_NS: u64 = 100_000_000;

/// A replica has caught up once it applies a commit within this time, and has fallen behind once it
/// takes `FALLEN_BEHIND_NS`. The gap keeps a health probe from flapping.
pub(super) const CAUGHT_UP_NS_MAX: u64 = 1_000_000_000;
pub(crate) const FALLEN_BEHIND_NS: u64 = 3_000_000_000;

/// A node that hears no peer for this long must assume that the others go on without it.
pub(crate) const ISOLATED_NS: u64 = 5_000_000_000;

/// How long a starting node waits for new addresses to be confirmed: four connection attempts.
pub(crate) const ADDRESS_CONFIRM_NS_MAX: u64 = 10_000_000_000;

/// How long a node must be silent before a new one with its name may replace it: twice the timeout
/// of a connection attempt.
pub(crate) const REPLACE_AFTER_SILENCE_NS: u64 = 5_000_000_000;
