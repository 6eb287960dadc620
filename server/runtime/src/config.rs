//! The options of the runtime. Plain values, read by `threads` and by each core.

use std::net::SocketAddr;
use std::path::PathBuf;

pub use base::config::io_backend::Io;

use super::limits;
use super::shared::CoreId;
use super::signals::Signals;
use super::socket::Listening;

#[derive(Clone, Debug)]
pub struct Config {
    /// Addresses on which every core accepts. Port 0 lets the kernel choose one for all cores.
    pub listen: Vec<SocketAddr>,
    /// Listeners already open on these addresses.
    pub listening: Listening,
    /// Addresses on which one core accepts. Their clients stay with it.
    pub core_listen: Vec<(CoreId, SocketAddr)>,
    /// Peer addresses; empty for a standalone server. These connections do not count as clients,
    /// and stay on the core that accepted them.
    pub peer_listen: Vec<SocketAddr>,
    /// The number of core threads; `None` for one per available CPU. Threads are pinned if there is
    /// exactly one per CPU.
    pub cores: Option<usize>,
    pub io: Io,
    /// Spin this long for work before a core sleeps.
    pub poll_us: u32,
    /// Seconds of silence before TCP probes a client, 0 for never.
    pub keepalive_s: u32,
    /// The number of clients to reserve descriptors for.
    pub clients_max: u32,
    /// Where the cores' logs live; `None` for a cache without a log.
    pub log: Option<LogConfig>,
    /// Shutdown signals; `None` where several runtimes share a process (tests).
    pub signals: Option<Signals>,
    pub sizes: Sizes,
}

/// Sizes that only tests and benches change.
#[derive(Clone, Copy, Debug)]
pub struct Sizes {
    pub submission_entries: u32,
    pub completion_entries: u32,
    pub receive_buffers: u16,
    pub receive_buffer_bytes: usize,
    pub mesh_ring_messages: usize,
}

#[derive(Clone, Debug)]
pub struct LogConfig {
    /// Core `n` keeps its segments in `directory/core-n`.
    pub directory: PathBuf,
    /// The directory for side files, such as checkpoints. Created if missing.
    pub side_directory: PathBuf,
    pub sync: LogSync,
    /// Use O_DIRECT if the file system supports it.
    pub direct: bool,
}

/// When a log write counts as done.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogSync {
    /// On stable storage (O_DSYNC).
    EachWrite,
    /// Taken by the operating system; `Operation::Fdatasync` makes it stable.
    OnRequest,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            listen: vec![SocketAddr::from(([127, 0, 0, 1], 0))],
            listening: Listening::default(),
            core_listen: Vec::new(),
            peer_listen: Vec::new(),
            cores: None,
            io: Io::default(),
            poll_us: 0,
            keepalive_s: 300,
            clients_max: 10_000,
            log: None,
            signals: None,
            sizes: Sizes::default(),
        }
    }
}

impl Default for Sizes {
    fn default() -> Self {
        Self {
            submission_entries: limits::SUBMISSION_ENTRIES,
            completion_entries: limits::COMPLETION_ENTRIES,
            receive_buffers: limits::RECEIVE_BUFFERS,
            receive_buffer_bytes: limits::RECEIVE_BUFFER_BYTES,
            mesh_ring_messages: limits::MESH_RING_MESSAGES,
        }
    }
}

impl LogConfig {
    pub fn core_directory(&self, core: CoreId) -> PathBuf {
        self.directory.join(format!("core-{}", core.0))
    }
}
