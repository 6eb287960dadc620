//! Limits that both the runtime and the settings of a core depend on.

/// Cores per process. Sender ids are 16 bits, and inter-core queues grow quadratically.
pub const CORES_MAX: usize = 256;

/// Descriptors per core for peer connections: enough for about eight peers with eight times as many
/// cores, or more peers of equal size.
pub const DESCRIPTORS_LINKS_CORE: u64 = 64;

/// File operations in flight per core (writes, syncs, segments in preparation, one removal, one
/// side operation). The log keeps two to four writes in flight, 16 at most: `crate::limits` shows
/// that there are always free slots, and `tests/sim/src/sim/log_bounds.rs` that no more are asked
/// for. Running out thus means a leak, and is fatal.
pub const FILE_OPERATIONS_MAX: usize = 64;

/// The reads of cold values that a core has in flight beside those. At 0.2 ms each, they are more
/// than it can process. With epoll each takes a thread.
pub const VALUE_READS_MAX: usize = 64;

/// Maximum TCP keepalive idle time: Linux's `MAX_TCP_KEEPIDLE`.
pub(crate) const KEEPALIVE_S_MAX: u32 = 32_767;

/// Connections of a core to the targets of MIGRATE. Each takes a descriptor, and a thread while it
/// is in use. Further commands queue.
pub const MIGRATE_SOCKETS_MAX: usize = 4;
