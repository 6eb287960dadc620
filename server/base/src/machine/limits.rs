//! Limits that both the runtime and the settings of a core depend on.

/// Cores of one process: a mesh message names its sender in 16 bits, and rings grow with the
/// square.
pub const CORES_MAX: usize = 256;

/// Descriptors for links and connects a core, where there is a port for other nodes: links to some
/// eight nodes with eight times as many cores, or more nodes of the same size.
pub const DESCRIPTORS_LINKS_CORE: u64 = 64;

/// File operations under way a core (writes, syncs, segments in preparation, one removal, one side
/// operation). The log keeps two to four writes in flight, 16 at most: `crate::limits` shows that
/// there are always free slots, and `tests/sim/src/sim/log_bounds.rs` that no more are asked for.
/// So a lack of them is a leak, and ends the process.
pub const FILE_OPERATIONS_MAX: usize = 64;

/// Longest silence after which TCP may be told to probe: Linux's `MAX_TCP_KEEPIDLE`.
pub const KEEPALIVE_S_MAX: u32 = 32_767;

/// Connections of a core to the targets of MIGRATE. Each takes a descriptor, and a thread while it
/// is in use. Further commands wait in line.
pub const MIGRATE_SOCKETS_MAX: usize = 4;
