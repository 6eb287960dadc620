//! The options of the runtime. Plain values, read by `threads` and by each core.

use std::net::SocketAddr;
use std::path::PathBuf;

pub use base::config::io_backend::Io;

use super::limits;
use super::process::page_bytes;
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
    /// Whether a core may poll for an event that it expects. `poll_us` applies in any case.
    pub may_poll: bool,
    /// Whether the machines get samples of their load.
    pub reports_load: bool,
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

/// The sizes of a core's queues and buffers.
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
            may_poll: true,
            reports_load: false,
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

impl Sizes {
    /// Sizes with which the rings of all cores fit the limit of locked memory, to which some
    /// kernels charge them. A short queue is only submitted more often.
    pub fn for_cores(cores: usize) -> Sizes {
        let limit = rustix::process::getrlimit(rustix::process::Resource::Memlock).current;
        // The kernel frees the rings of the trial at startup only later.
        Sizes::within(limit.unwrap_or(u64::MAX) / (2 * cores.max(1) as u64), page_bytes())
    }

    /// If nothing fits, the defaults still suit a kernel that does not charge rings.
    fn within(ring_bytes_max: u64, page_bytes: u64) -> Sizes {
        let mut halved = (0..=4).map(|times| Sizes {
            submission_entries: limits::SUBMISSION_ENTRIES >> times,
            completion_entries: limits::COMPLETION_ENTRIES >> times,
            ..Sizes::default()
        });
        halved.find(|sizes| sizes.ring_bytes(page_bytes) <= ring_bytes_max).unwrap_or_default()
    }

    /// Submissions; completions with a header and the submissions' indexes; the buffer ring.
    fn ring_bytes(&self, page_bytes: u64) -> u64 {
        let queues = 16 * self.completion_entries + 512 + 4 * self.submission_entries;
        let regions = [64 * self.submission_entries, queues, 16 * u32::from(self.receive_buffers)];
        regions.iter().map(|bytes| u64::from(*bytes).next_multiple_of(page_bytes)).sum()
    }
}

impl LogConfig {
    pub fn core_directory(&self, core: CoreId) -> PathBuf {
        self.directory.join(format!("core-{}", core.0))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rings_shrink_to_fit_locked_memory() {
        assert_eq!(Sizes::default().ring_bytes(4096), 208 << 10);
        let entries = |kib: u64| Sizes::within(kib << 10, 4096).submission_entries;
        assert_eq!([256, 64, 32, 1].map(entries), [1024, 256, 64, 1024]);
        assert_eq!(Sizes::within(256 << 10, 64 << 10).submission_entries, 512);
    }
}
