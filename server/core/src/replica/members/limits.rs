//! The bounds of changes of a cluster's members and shards.

/// The leader of a cluster waits so long for all nodes to agree to a split, while it serves. Then
/// it waits for them to have all entries, while commands wait: less long than a command does.
pub const SPLIT_ASKED_NS_MAX: u64 = 10_000_000_000;
pub const SPLIT_HELD_NS_MAX: u64 = 2_000_000_000;

/// So many nodes get the roster with each gossip: all of them while leaders are together.
pub const ROSTERS_PER_GOSSIP_MAX: usize = 8;

/// For how long a node's word that it is unfit holds: three rounds of gossip.
pub const FITNESS_NS_MAX: u64 = 3 * base::limits::GOSSIP_NS;

/// A disk is slow if its latency is at least this, and so many times that of a majority, for so
/// many seconds with writes in a row. A checkpoint or a loaded machine stays below that.
pub const SLOW_LATENCY_US_MIN: u32 = 50_000;
pub const SLOW_FACTOR: u32 = 10;
pub const SLOW_PERIODS_MIN: u32 = 5;

/// The part of a turn that counts as a wait for the disk.
pub const SLOW_TURN_NS_MAX: u64 = 1_000_000;

/// For how long a disk still counts as slow: 30 s at first, and 32 minutes at most.
pub const SLOW_HOLD_NS_MIN: u64 = 30_000_000_000;
pub const SLOW_HOLD_DOUBLINGS_MAX: u32 = 6;

/// A hand-over waits for three writes of a slow disk. One of more than 3 s ends the lead anyway.
pub const SLOW_DRAIN_NS_MAX: u64 = 9_000_000_000;
