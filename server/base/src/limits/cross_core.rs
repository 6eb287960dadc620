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

/// A pipeline that is expected to run in a scatter is parsed one command at a time for this many
/// commands. With two cores, 15 of 16 pipelines have needed the other core by then.
pub const SCATTER_LEADING_COMMANDS_MAX: usize = 4;

/// One owner's replies to scattered reads. Beyond it a trip is cheaper, which copies them once.
pub const SCATTER_REPLY_BYTES_MAX: usize = 1024 * 1024;

/// A core reuses the buffers of this many answered scatters, with at most so many argument bytes.
/// Together with their parts and steps, they take under 2 MiB.
pub const SPARE_SCATTERS_MAX: usize = 4;
pub const SPARE_SCATTER_BYTES_MAX: usize = 64 * 1024;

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

/// How long a trip for clients keeps some shards while it waits for the others: two long turns.
/// The time doubles with each trip in a row that gives up, so a slow machine still makes progress.
pub const TRIP_PATIENCE_NS: u64 = 10_000_000;

/// With this many waiting clients in the node, scatters are faster than trips: scatters overlap in
/// time, and trips run one by one.
pub const CONCURRENT_CLIENTS_MIN: usize = 16;

/// How long a core delegates its trips, to be batched with those of other cores, once it has
/// estimated `CONCURRENT_CLIENTS_MIN` waiting clients. Its own clients show that load only now and
/// then.
pub const POOLING_NS: u64 = 50_000_000;

/// A message with at most this many small commands or parts, and bytes, is light: its sender may
/// run the turn of a sleeping receiver (ADR 107). That takes about as long as a wake-up.
pub const LIGHT_COMMANDS_MAX: usize = 32;
pub const LIGHT_BYTES_MAX: usize = 16 * 1024;

/// The same for delegated scripts and transactions, which take six times as long as a command.
pub const LIGHT_DELEGATIONS_MAX: usize = 4;

/// A read looks through at most this much queued work to pass a suspended shard's queue.
pub const PASSED_WORK_MAX: usize = 4096;

/// How long a core polls for the next request after a reply. It covers a client's round trip within
/// a data center.
pub const REQUEST_POLL_NS: u64 = 200_000;
