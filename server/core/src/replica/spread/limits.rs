//! Limits and timeouts for spread mode, in which each shard has its own leader.

use base::limits::GOSSIP_NS;

/// The node limit. Every node connects to all others, and votes in shard 0.
pub(crate) const SPREAD_NODES_MAX: usize = 128;

/// A command waits so long for a leader of its shard, or three election timeouts if that is
/// longer. Then it gets CLUSTERDOWN. Most clients give up after two seconds.
pub(crate) const LEADER_WAIT_NS_MAX: u64 = 1_500_000_000;

/// Time allowed for all other nodes to learn of a shard's new leader.
pub(crate) const CLAIM_SPREADS_NS: u64 = 20_000_000;

/// Shards checked per tick against `LEADER_WAIT_NS_MAX`.
pub(crate) const TIMED_PER_TICK_MAX: usize = 256;

/// Shards listed in one log line.
pub(crate) const LOGGED_SHARDS_MAX: usize = 16;

/// How long the first attempt to transfer a shard's leadership may pause its commands. Doubles with
/// each retry, up to `HANDOVER_DRAIN_NS_MAX`.
pub(crate) const HOLD_NS_MIN: u64 = 30_000_000;

/// Lifetime of a follower's report that it has a shard loaded.
pub(crate) const READY_NS_MAX: u64 = 500_000_000;

/// A follower whose apply backlog exceeds one event loop iteration's budget is not ready to lead.
pub(crate) const READY_PENDING_BYTES_MAX: usize = base::limits::APPLIED_BYTES_PER_TURN_MAX;

/// A leader drops a target placement that the balancer has not repeated for this long.
pub(crate) const GOAL_NS_MAX: u64 = 3 * GOSSIP_NS;

/// The time between two runs of the balancer.
pub(crate) const BALANCE_PERIOD_NS: u64 = 200_000_000;

/// Timeout for a move that only transfers leadership.
pub(crate) const LEAD_MOVE_NS_MAX: u64 = 10_000_000_000;

/// Moves in progress in the cluster. Each costs a pass over all shards to plan.
pub const MOVES_MAX: usize = 32;

/// Copies in progress to one node, and from one. A core receives one checkpoint at a time.
pub(crate) const COPIES_PER_NODE_MAX: usize = 2;

/// How long a cut (a consistent point for the archive) may hold replies: two cross-zone hops and a
/// busy turn at each end. Each late cut doubles it, up to `CUT_DOUBLINGS_MAX` times and 255 ms.
pub(crate) const CUT_HOLD_MS_MIN: u8 = 10;
pub(crate) const CUT_DOUBLINGS_MAX: u32 = 5;

/// A cut whose answers have not all come by then is given up.
pub(crate) const CUT_NS_MAX: u64 = 900_000_000;

/// Archive periods that a learner waits for the archive to reach the start of its log: an hour by
/// default, or a minute if the shard is under-replicated.
pub(crate) const MOVE_WAITS_MAX: u64 = 720;
pub(crate) const REPAIR_WAITS_MAX: u64 = 12;

/// Backpressure threshold for publishers: an eighth of a link's send queue.
pub(crate) const LINK_PUBLISHED_BYTES_MAX: usize = replication::link::LINK_BYTES_MAX / 8;
