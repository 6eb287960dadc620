//! The messages between the coordinator and the others about the archive.

use archive::node::CoreView;

#[derive(Clone, Debug)]
pub enum ArchiveNews {
    Poll,
    /// `None` from a core that does not lead.
    Polled(Option<Polled>),
    /// The log before these indexes is not needed for the archive.
    Archived(Vec<u64>),
    CheckpointWanted(u16),
    AllCheckpointsWanted,
    /// Writes wait for the final cut, until then.
    PauseWrites(u64),
    MayStop,
}

#[derive(Clone, Debug)]
pub struct Polled {
    pub view: CoreView,
    /// The change count of the core's shards, unless one is lent out.
    pub changes: Option<u64>,
    pub takes_entries: bool,
}

/// ARCHIVE and its subcommands.
#[derive(Clone, Debug)]
pub enum ArchiveOrder {
    Mark(String),
    Base,
    Rehearse,
}
