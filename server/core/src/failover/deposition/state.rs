//! The state of a deposed leader's core, and of its frozen clients.

use base::machine::io::ConnId;
use engine::args::OwnedArgs;
use engine::command::spec::CommandSpec;

use crate::connection::replies::kept::Trace;
use crate::context::authors::Authors;
use crate::mesh::lead::LeaderEpoch;
use crate::mesh::routing::deposition::Author;
use crate::store::gate::Gate;

/// A core's state from the end of a leader epoch until its frozen clients resume.
pub(crate) struct Deposition {
    pub(super) epoch: LeaderEpoch,
    pub(super) began_ns: u64,
    /// The replies that waited for entries. `None` once this core has reported its shards.
    pub(super) gate: Option<Gate>,
    pub(super) authors: Authors,
    pub(super) clients: Vec<FrozenClient>,
    /// By shard: the last entry that has survived.
    pub(super) survivors: Vec<u64>,
    /// The operations of this core's clients whose changes have survived.
    pub(super) effective: Vec<Author>,
    pub(super) forgotten_ns: u64,
    /// Each core sends two.
    pub(super) report_count: usize,
}

pub(super) struct FrozenClient {
    pub(super) conn: ConnId,
    /// No unanswered command has run before this time.
    pub(super) began_ns: u64,
    /// They have left the connection's query buffer.
    pub(super) commands: Vec<KeptCommand>,
    /// The number of the last command whose reply has left.
    pub(super) answered: u64,
    /// Before the first of `commands`.
    pub(super) was_watching: bool,
}

pub(super) struct KeptCommand {
    pub(super) number: u64,
    pub(super) args: OwnedArgs,
    /// `None` for an unknown command.
    pub(super) spec: Option<&'static CommandSpec>,
    pub(super) traces: Vec<Trace>,
}
