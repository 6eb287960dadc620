//! Messages between the coordinator (core 0) and the other cores about the archive, the continuous
//! backup of logs and checkpoints. A cut is a consistent point across all shards to which the
//! archive can restore.

use archive::node::CoreView;

#[derive(Clone, Debug)]
pub enum ArchiveMessage {
    /// Requests the state of the receiver's shards, which it returns in `Polled`.
    Poll,
    /// `None` from a core that does not lead.
    Polled(Option<Polled>),
    /// The log before these indexes is not needed for the archive.
    Archived(Vec<u64>),
    CheckpointWanted(u16),
    AllCheckpointsWanted,
    /// Pauses writes until this time, for the last cut before shutdown.
    PauseWrites(u64),
    /// Shutdown need not wait for the archive any longer.
    AllowShutdown,
    /// A follower has installed a checkpoint, and could not archive the entries before it.
    UploadWanted,
}

/// Collects the positions of all logs, so that this node can supply entries that a leader lacks.
#[derive(Debug)]
pub enum BackfillMessage {
    LogViewWanted,
    LogView(CoreView),
}

#[derive(Clone, Debug)]
pub struct Polled {
    pub view: CoreView,
    /// The change count of the core's shards, unless one is lent out.
    pub changes: Option<u64>,
    /// The core's log accepts new entries.
    pub takes_entries: bool,
}

/// ARCHIVE and its subcommands.
#[derive(Clone, Debug)]
pub enum ArchiveCommand {
    /// Takes a cut with this name, as a restore point.
    Mark(String),
    /// Takes a base backup: a checkpoint of every shard.
    Base,
    Rehearse,
}
