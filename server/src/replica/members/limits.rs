//! The bounds of changes of a cluster's members and shards.

/// The leader of a cluster waits so long for all nodes to agree to a split, while it serves. Then
/// it waits for them to have all entries, while commands wait: less long than a command does.
pub const SPLIT_ASKED_NS_MAX: u64 = 10_000_000_000;
pub const SPLIT_HELD_NS_MAX: u64 = 2_000_000_000;

/// So many nodes get the roster with each gossip: all of them while leaders are together.
pub const ROSTERS_PER_GOSSIP_MAX: usize = 8;
