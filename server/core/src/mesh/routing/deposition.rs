//! Messages between the cores of a deposed leader about its own clients' commands (ADR 113).

use base::machine::io::ConnId;

/// An operation of a client of some core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Author {
    /// A connection's command with this number.
    Command { conn: ConnId, number: u64 },
    /// Such a command that is a PUBLISH, whose message the coordinator has logged.
    Message { conn: ConnId, number: u64 },
    /// All commands of the scatter with this id.
    Scatter(u64),
}

/// The two steps by which the cores learn which commands have taken effect.
#[derive(Clone)]
pub enum DepositionReport {
    /// Each of the sender's shards, with its last entry that has survived. The sender has released
    /// the replies that depend only on such entries. `None` if a shard has skipped entries.
    Entries(Option<Vec<(u16, u64)>>),
    /// The receiver's operations that the sender has run, and whose changes have survived. The
    /// list is complete for those that ran after `forgotten_ns`.
    Authors { authors: Vec<Author>, forgotten_ns: u64 },
}
