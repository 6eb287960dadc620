//! The bounds of a cluster whose leaders are spread.

use base::limits::GOSSIP_NS;

/// Every node links with all others, and votes in the first shard.
pub const SPREAD_NODES_MAX: usize = 128;

/// Programs of version 6 need the roster to fit the head of a checkpoint file.
pub const NARROW_NODES_MAX: usize = 32;

/// A command waits so long for a leader of its shard, or three election timeouts if that is
/// longer. Then it gets CLUSTERDOWN. Most clients give up after two seconds.
pub const LEADER_WAIT_NS_MAX: u64 = 1_500_000_000;

/// Once this node has heard of a shard's new leader, the others have within so long.
pub const CLAIM_SPREADS_NS: u64 = 20_000_000;

/// A tick looks at so many shards for such waits.
pub const TIMED_PER_TICK_MAX: usize = 256;

/// A line of the log names so many shards.
pub const LOGGED_SHARDS_MAX: usize = 16;

/// Commands wait so long for the first try of a shard's hand-over. Each further try gets twice as
/// long, up to `HANDOVER_DRAIN_NS_MAX`.
pub const HOLD_NS_MIN: u64 = 30_000_000;

/// A follower's word that it has a shard in memory counts for some ticks.
pub const READY_NS_MAX: u64 = 500_000_000;

/// A follower with more to apply is not ready to lead: one turn applies so much.
pub const READY_PENDING_BYTES_MAX: usize = base::limits::APPLIED_BYTES_PER_TURN_MAX;

/// A leader forgets a goal that the balancer has not repeated for so long.
pub const GOAL_NS_MAX: u64 = 3 * GOSSIP_NS;

/// The time between two rounds of the balancer.
pub const BALANCE_PERIOD_NS: u64 = 200_000_000;

/// A move without a copy is given up after so long.
pub const LEAD_MOVE_NS_MAX: u64 = 10_000_000_000;

/// Moves under way in the cluster. Each costs a pass over all shards to plan.
pub const MOVES_MAX: usize = 32;

/// Copies under way to one node, and from one. A core receives one checkpoint at a time.
pub const COPIES_PER_NODE_MAX: usize = 2;

/// A cut holds replies so long at most: two hops between zones, and a busy turn at each end. A cut
/// that was late doubles it for the next, up to so many times.
pub const CUT_HOLD_MS_MIN: u8 = 10;
pub const CUT_DOUBLINGS_MAX: u32 = 3;

/// A cut whose answers have not all come by then is given up.
pub const CUT_NS_MAX: u64 = 900_000_000;

/// A learner waits so many periods of the archive for that to reach its log: an hour by default,
/// and a minute where the shard lacks a replica.
pub const MOVE_WAITS_MAX: u64 = 720;
pub const REPAIR_WAITS_MAX: u64 = 12;

/// After so many turns of cuts without one, the archive says that it cannot restore that time.
pub const CUTS_MISSED_MAX: u64 = 10;

/// Publishers wait while a link has so much to send: an eighth of what it takes.
pub const LINK_PUBLISHED_BYTES_MAX: usize = replication::link::LINK_BYTES_MAX / 8;
