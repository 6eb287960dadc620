//! The state of a deposed leader's core, and of its frozen clients.

use std::ops::Range;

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
    /// The replies that were waiting for entries. `None` once this core has reported its shards.
    pub(super) gate: Option<Gate>,
    pub(super) authors: Authors,
    pub(super) clients: Vec<FrozenClient>,
    /// The index of the last surviving entry of each shard.
    pub(super) survivors: Vec<u64>,
    /// The operations of this core's clients whose changes have survived.
    pub(super) effective: Vec<Author>,
    pub(super) forgotten_ns: u64,
    /// The number of reports received. Each core sends one of entries, and then one of authors.
    pub(super) report_count: usize,
}

impl Deposition {
    pub(crate) fn frozen_clients(&self) -> impl Iterator<Item = ConnId> {
        self.clients.iter().map(|client| client.conn)
    }
}

pub(super) struct FrozenClient {
    pub(super) conn: ConnId,
    /// No unanswered command has run before this time.
    pub(super) began_ns: u64,
    /// The kept commands, which have been removed from the connection's query buffer.
    pub(super) commands: Vec<KeptCommand>,
    /// The number of the last command whose reply has been sent.
    pub(super) answered: u64,
    /// Whether the client was watching keys before the first of `commands`.
    pub(super) was_watching: bool,
}

pub(super) struct KeptCommand {
    pub(super) number: u64,
    /// Its place in the input after the boundary.
    pub(super) range: Range<usize>,
    pub(super) args: OwnedArgs,
    /// `None` for an unknown command.
    pub(super) spec: Option<&'static CommandSpec>,
    pub(super) traces: Vec<Trace>,
    /// The command belongs to a replay, which has suppressed its reply.
    pub(super) is_muted: bool,
    /// The command belongs to a replay, and only emits a reply that the follower had made.
    pub(super) is_said: bool,
}
