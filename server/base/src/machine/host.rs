//! Synchronous calls from a core to its host, for the few things that cannot wait for the end of
//! the turn (one event loop iteration). The runtime and the simulators implement them.

use std::io;
use std::path::Path;
use std::sync::Arc;

pub use engine::defrag::ShouldMove;
use replication::ids::Lsn;
use replication::link::channel::Credential;
use replication::log::device::Device;

use super::audit::AuditQueue;
use super::file_watch::{FileStamp, FileWatch};
use super::keyring::Keyring;
use super::known_peers::KnownPeers;
use super::logging::Logging;
use super::node::Node;
use super::tls::{TlsSettings, TlsStats};

/// The allocator, as defragmentation needs it.
pub trait Heap: Sync {
    fn note_used(&self, core: u16, bytes: u64);

    /// The sum of what the cores have noted, and the resident memory of the process.
    fn used_and_resident(&self) -> (u64, u64);

    fn should_move(&self) -> ShouldMove;

    /// Returns some free pages of the calling thread to the system. False if there were none.
    fn trim(&self) -> bool;

    /// Gives up some pages of the calling thread, so that other threads can take them over and
    /// reuse what is freed in them. Returns their size, or 0 if the thread has none left.
    fn give_up_pages(&self) -> u64;
}

/// Why a running server could not start again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RestartObstacle {
    EncryptionKey,
    Configuration,
    DamagedFiles,
}

impl RestartObstacle {
    pub const ALL: [Self; 3] = [Self::EncryptionKey, Self::Configuration, Self::DamagedFiles];

    /// The name in INFO.
    pub fn name(self) -> &'static str {
        match self {
            Self::EncryptionKey => "encryption_key",
            Self::Configuration => "configuration",
            Self::DamagedFiles => "damaged_files",
        }
    }

    pub fn advice(self) -> &'static str {
        match self {
            Self::EncryptionKey => {
                "do not restart: the encryption key no longer opens the data. Put the old key \
                 back, or run quoring-ctl rotate-key now to use the new one"
            }
            Self::Configuration => {
                "do not restart: the configuration, or a file that it names, is invalid. The \
                 server's log has the cause"
            }
            Self::DamagedFiles => {
                "do not restart: files of the data directory are missing or damaged, and have not \
                 been rewritten from memory yet. The server's log names them"
            }
        }
    }
}

/// What the memory of the machine or control group allows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct MemoryPressure {
    pub refuses_writes: bool,
    /// The data itself is the cause, rather than buffers or other processes.
    pub is_outgrown: bool,
    /// Set if the process is about to be killed: the memory that all clients together may keep.
    pub client_bytes_max: Option<u64>,
    /// The process cannot come near its limit within this time.
    pub valid_ns: u64,
}

impl MemoryPressure {
    pub const NONE: MemoryPressure = MemoryPressure {
        refuses_writes: false,
        is_outgrown: false,
        client_bytes_max: None,
        valid_ns: u64::MAX,
    };
}

pub trait Host: Send {
    /// The current monotonic time; `Now` has the turn's start. About 25 ns: too slow per command.
    fn monotonic_ns(&self) -> u64;

    /// The thread's user and system CPU time. A sub-microsecond system call: too slow per turn.
    fn thread_cpu_ns(&self) -> u64;

    /// The resident memory of the process, and the memory of its machine or container.
    fn memory_bytes(&self) -> (u64, u64);

    /// Judges the memory of the process. `data_bytes` is the data of the calling core. Reads
    /// several files, so a core keeps the result while it is valid.
    fn memory_pressure(&self, core: u16, data_bytes: u64, maxmemory_bytes: u64) -> MemoryPressure;

    /// The user and system time of the process.
    fn cpu_seconds(&self) -> (f64, f64);

    fn allocator_report(&self) -> String;

    /// Returns the calling thread's free memory to the system.
    fn purge_memory(&self);

    /// `None` if the allocator does not support defragmentation.
    fn heap(&self) -> Option<&'static dyn Heap>;

    /// Blocks this core (DEBUG SLEEP).
    fn sleep_ns(&self, ns: u64);

    /// Blocks this core while it uses its processor (DEBUG SPIN).
    fn spin_ns(&self, ns: u64);

    /// The peers known to this node.
    fn acquaintances(&self) -> Arc<dyn KnownPeers>;

    /// Free space on a directory's volume. A system call without disk I/O: too slow for every turn.
    fn available_bytes(&self, directory: &Path) -> io::Result<u64>;

    /// `None` if the file is missing. A system call: too slow for every turn.
    fn file_stamp(&self, path: &Path) -> io::Result<Option<FileStamp>>;

    /// Reports that a core's log is durable up to `record`, so that recovery detects its loss.
    fn note_reach(&self, core: u16, record: Lsn);

    /// `None` if nothing but the cores can touch the data directory, or if there is none.
    fn file_watch(&self) -> Option<Arc<FileWatch>>;

    /// Reads a core's log again, newest segments first, and reports its damage to the watch. Only
    /// a stop may call this, since it blocks for up to [`crate::limits::REREAD_AT_STOP_NS_MAX`].
    fn reread_log(&self, core: u16);

    /// The device that all cores' logs share. With `None`, each core writes at will.
    fn log_device(&self) -> Option<Arc<Device>>;

    /// The state that all cores of the node share.
    fn node(&self) -> Arc<Node>;

    /// Whether the core's driver delivers a [`super::io::MovedClient`].
    fn can_move_clients(&self) -> bool;

    /// Records SIGTERM or SHUTDOWN. The server restarts itself to split its shards; this cancels
    /// that restart.
    fn note_stop_asked(&self);

    /// Stops the server and sets its directory aside, so that the next start joins as a new node.
    fn stop_to_rejoin(&self);

    /// Records a CONFIG SET, so that it survives the restart for a split.
    fn note_setting(&self, name: &str, value: &[u8]);

    /// Applies CONFIG SET to the log. With `sets_level`, the level also replaces `QUORING_LOG`.
    fn change_logging(&self, settings: Logging, sets_level: bool);

    /// Records the role that the lines of the log show.
    fn note_role(&self, is_replica: bool);

    /// Whether a restart would find its settings, files and keys. `None`: ask again with the same
    /// number.
    fn probe_start(&self, number: u64) -> Option<Result<(), String>>;

    /// The result of the last check in the background.
    fn restart_obstacle(&self) -> Option<RestartObstacle>;

    /// Changes the settings of TLS for all cores, and reads their files again. `false`: the result
    /// is unusable, nothing has changed, and the log says why.
    fn change_tls(&self, edit: &dyn Fn(&mut TlsSettings)) -> bool;

    /// `None` without a certificate.
    fn tls_figures(&self) -> Option<TlsStats>;

    /// `None` without a `token-issuers-file`.
    fn keyring(&self) -> Option<&Keyring>;

    /// `None` without an `audit-log`.
    fn audit_queue(&self) -> Option<&AuditQueue>;

    /// This node's TLS credential for peers; `None` if it cannot encrypt. The first call may block
    /// to write a key file, so a standalone server should not call this.
    fn link_credential(&self) -> Result<Option<Credential>, String>;

    /// Cryptographically secure random bytes, unlike those of a core's generator.
    fn fill_secret(&self, bytes: &mut [u8]) -> io::Result<()>;

    fn read_text(&self, path: &Path) -> io::Result<String>;

    /// Replaces a file's contents atomically and durably.
    fn replace_text(&self, path: &Path, text: &str) -> io::Result<()>;
}
