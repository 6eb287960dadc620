//! Limits of commands that span cores.
//!
//! A command whose keys are on several cores runs as a scatter (split by key and sent to the owning
//! cores, which run scatters in rounds) or as a trip (one core borrows the shards).

/// Keys and argument bytes of one scatter. An owner with all of them needs under a millisecond.
pub const SCATTER_PARTS_MAX: usize = 4096;
pub const SCATTER_BYTES_MAX: usize = 512 * 1024;

/// The same for a round, which an owner runs in one turn.
pub const ROUND_PARTS_MAX: usize = 4 * SCATTER_PARTS_MAX;
pub const ROUND_BYTES_MAX: usize = 8 * SCATTER_BYTES_MAX;

/// Commands of one client's pipeline in a scatter.
pub const SCATTER_COMMANDS_MAX: usize = 256;

/// One owner's replies to scattered reads. Beyond it a trip is cheaper, which copies them once.
pub const SCATTER_REPLY_BYTES_MAX: usize = 1024 * 1024;

/// How long a client takes trips after its scatter was rejected.
pub const SCATTER_BACKOFF_NS: u64 = 10_000_000;

/// A core's scatters that wait for a round, unless they are full. Every owner looks at each.
pub const SCATTERS_QUEUED_MAX: usize = 2;

/// With this many read-only scatters unanswered, a core collects further reads for a while. Each
/// scatter costs a message to every owner, so the time grows with the cores: 1 ms for 64.
pub const READ_SCATTERS_SENT_MAX: usize = 2;
pub const READ_COLLECTION_NS_PER_CORE: u64 = 16_000;

/// A core's unanswered scatters. Further operations take trips, of which there is one at a time.
pub const SCATTERS_SENT_MAX: usize = 256;

/// With this many more cross-core operations in a client's pipeline, one trip for all is faster
/// than a scatter for each.
pub const TRIP_SHARERS_MIN: usize = 2;

/// With this many waiting clients in the node, scatters are faster than trips: scatters overlap in
/// time, and trips run one by one.
pub const CONCURRENT_CLIENTS_MIN: usize = 16;

/// How long a core delegates its trips, to be batched with those of other cores, once it has
/// estimated `CONCURRENT_CLIENTS_MIN` waiting clients. Its own clients show that load only now and
/// then.
pub const POOLING_NS: u64 = 50_000_000;
