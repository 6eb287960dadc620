//! A scatter is a batch of multi-key operations, split by key into parts that run on the cores that
//! own the keys (ADR 69). A round runs the scatters of several cores as one transaction. An
//! operation that cannot run this way takes a trip: it borrows its shards instead.

use std::sync::Arc;

use base::placement::ShardSet;
use engine::args::ArgsBatch;
use engine::command::spec::CommandSpec;
use engine::keyspace::KeyPlace;
use engine::keyspace::notices::Client;
use engine::reply::Protocol;
use replication::release::Transaction;

use crate::mesh::lead::LeaderEpoch;

/// Operations of one core's clients. They take effect together, or not at all.
#[derive(Default)]
pub struct Scatter {
    pub origin: u16,
    pub id: u64,
    pub epoch: LeaderEpoch,
    pub unix_ms: i64,
    /// The revision of the users with which its first operation was admitted.
    pub acl_revision: u64,
    pub has_writes: bool,
    /// One of the clients has forwarded commands that may not have run yet.
    pub follows_commands: bool,
    pub shards: ShardSet,
    pub args: ArgsBatch,
    /// Grouped by owner, and otherwise in the clients' order.
    pub parts: Vec<Part>,
    /// By core: the index in `parts` of its first part. One more element marks the end.
    pub part_offsets: Vec<u32>,
    /// The commands of clients with CLIENT TRACKING, by ascending position in `args`. The flag says
    /// whether the client's reads are tracked.
    pub trackers: Vec<(u32, (Client, bool))>,
}

impl Scatter {
    pub(crate) fn tracker_of(&self, part: &Part) -> Option<(Client, bool)> {
        let at = self.trackers.binary_search_by_key(&part.args_ref.0, |it| it.0).ok()?;
        Some(self.trackers[at].1)
    }

    pub(crate) fn parts_of(&self, core: u16) -> &[Part] {
        let core = usize::from(core);
        &self.parts[self.part_offsets[core] as usize..self.part_offsets[core + 1] as usize]
    }

    pub(crate) fn owners(&self) -> impl Iterator<Item = u16> {
        (0..self.part_offsets.len() as u16 - 1).filter(|core| !self.parts_of(*core).is_empty())
    }
}

/// A command on one key: a whole one, or one key's share of MGET, MSET and the like.
#[derive(Clone, Copy)]
pub struct Part {
    pub spec: &'static CommandSpec,
    /// The client's command in [`Scatter::args`].
    pub args_ref: (u32, u32),
    pub key_index: u16,
    /// The arguments from the key on that make up the share. 0: the whole command.
    pub share_arg_count: u8,
    pub key_location: KeyPlace,
    /// The number of its operation within the scatter.
    pub operation: u16,
    pub db: u16,
    pub protocol: Protocol,
    pub no_touch: bool,
}

/// Scatters whose shards are reserved. Every owner runs its parts on receipt, in this order.
pub struct Round {
    pub epoch: LeaderEpoch,
    pub unix_ms: i64,
    pub scatters: Vec<Arc<Scatter>>,
    pub transaction: Option<Arc<Transaction>>,
}

/// One owner's replies to its parts of a scatter.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct PartReplies {
    pub id: u64,
    pub from: u16,
    /// Each reply follows its length, a `u32`.
    pub bytes: Vec<u8>,
    pub refusal: Option<Refusal>,
    /// The durations of commands that are always timed, by their number in [`Scatter::args`].
    pub timed_ns: Vec<(u32, u64)>,
    /// The total duration of all other parts.
    pub elapsed_ns: u64,
    /// Keyspace hits and misses, which do not count if the reads are repeated.
    pub lookups: [u32; 2],
}

/// Why a scatter must be repeated another way. It has changed nothing.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Refusal {
    /// A shard is in use, so the reads join a round.
    Busy,
    /// The reads are too much work for one event loop iteration, or a key has expired since
    /// [`Scatter::unix_ms`].
    NeedsTrip,
}
