//! Value files, and values that are only on disk (ADR 96). `FORMAT.md` has the bytes.
//!
//! A value is *dirty* (only in memory), *clean* (also in a file) or *cold* (only in a file). Any
//! change makes it dirty. Keys always stay in memory.
//!
//! Invariant: a reference exists only to a record that is on stable storage. Invariant: a function
//! that is documented to block never runs on a core.
//!
//! - `store`: a node's files. `reference`: a record's address. `record`: its bytes.
//! - `appender`: writes. `read`: reads. `task`: batches of both, for a thread.
//! - `state`: a shard's part. `needs`: the values that a command or an effect requires.
//! - `load`: cold values return. `offload`: values leave. `upkeep`: cleaning and scrubbing.
//! - `fixed`: memory that cannot move. `reservation`: memory for large loads.
//! - `repair`: unreadable values.

mod appender;
mod fixed;
mod load;
#[cfg(any(test, feature = "testing"))]
pub mod memory;
pub(crate) mod needs;
mod offload;
mod read;
mod record;
pub(crate) mod reference;
mod repair;
mod reservation;
mod state;
mod store;
mod task;
#[cfg(test)]
mod tests;
mod upkeep;

use std::sync::Arc;

pub use appender::Appender;
pub use needs::Residency;
pub use offload::can_store;
pub use read::{Read, read_sorted};
pub(crate) use reference::{Flag, Slot};
pub use reference::{RecordId, Reference};
pub use reservation::Reservation;
pub(crate) use state::Tier;
pub use store::{Ciphers, PAGE_BYTES, RawFile, RecordCipher, Usage, ValueFile, ValueStore, Volume};
pub use task::Task;

/// The error of a command that meets a cold value where it cannot wait. The server normally runs
/// the command again instead.
pub const COLD: &str = "ERR the value is on disk, and cannot be loaded now";
pub const UNREADABLE: &str =
    "IOERR the value cannot be read from disk. The server's log has the cause";

/// Enough for the files of a shard's first 64 GiB.
const SPARE_DESCRIPTORS_PER_SHARD: usize = 256;

/// The setting `tiering`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Mode {
    #[default]
    No,
    /// Values leave memory near `maxmemory`.
    Yes,
    /// Values leave memory after each use.
    Always,
}

impl Mode {
    pub const ALL: [(&str, Mode); 3] =
        [("no", Mode::No), ("yes", Mode::Yes), ("always", Mode::Always)];

    pub fn name(self) -> &'static str {
        Mode::ALL[self as usize].0
    }
}

/// What the thread that holds a shard may do with value files.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Blocking {
    /// It is a core.
    Never,
    /// It works for a core.
    ToRead,
    /// It loads or replays a shard, which must stay within its share of `maxmemory`.
    #[default]
    ToReadAndWrite,
}

#[derive(Clone, Debug)]
pub struct Tiering {
    /// `None` without a data directory.
    pub store: Option<Arc<ValueStore>>,
    pub mode: Mode,
    pub has_incremental_checkpoints: bool,
    /// A value that takes less memory is never written to a value file.
    pub value_bytes_min: usize,
    /// The time in which all records are verified once; 0 for never.
    pub scrub_period_s: u64,
    /// A shard's first files grow to this size. Tests lower it.
    pub file_bytes_min: u64,
    /// Replay gives up an unreadable value that the log edits, instead of failing.
    pub accepts_loss: bool,
    /// Replay skips edits of an unreadable value, which is *stale* until the leader logs it again.
    pub skips_unreadable: bool,
    pub blocking: Blocking,
}

impl Default for Tiering {
    fn default() -> Tiering {
        Tiering {
            store: None,
            mode: Mode::No,
            has_incremental_checkpoints: false,
            value_bytes_min: 256,
            scrub_period_s: 24 * 3600,
            file_bytes_min: 16 << 20,
            accepts_loss: false,
            skips_unreadable: false,
            blocking: Blocking::default(),
        }
    }
}

impl Tiering {
    pub fn usage(&self) -> Usage {
        self.store.as_ref().map(|store| store.usage()).unwrap_or_default()
    }

    /// Whether any shard of the node may have a cold value.
    pub fn may_have_cold_values(&self) -> bool {
        self.store.as_ref().is_some_and(|store| store.may_have_cold_values())
    }

    /// How many of `total` file descriptors are kept for present and future value files.
    fn reserved_descriptors(&self, total: usize, shard_count: usize) -> usize {
        let future = self.writable_store().map_or(0, |_| shard_count * SPARE_DESCRIPTORS_PER_SHARD);
        self.store.as_ref().map_or(0, |store| store.file_count()) + future.min(total / 4)
    }

    /// The number of clients that this leaves room for.
    pub fn clients_max(&self, shard_count: usize) -> usize {
        let total = self.store.as_ref().and_then(|store| store.shared_descriptors());
        total.map_or(usize::MAX, |it| {
            it.saturating_sub(self.reserved_descriptors(it, shard_count)).max(1)
        })
    }

    /// The store, if values are to be written to it.
    pub fn writable_store(&self) -> Option<&Arc<ValueStore>> {
        self.store.as_ref().filter(|_| self.mode != Mode::No || self.has_incremental_checkpoints)
    }
}
