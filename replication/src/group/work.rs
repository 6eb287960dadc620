//! A Raft group's inputs and outputs: its configuration and initial state, its errors, and [`Work`]
//! (like raft-rs's `Ready`) for the host, the core that drives the group.

use bytes::Bytes;

use super::terms::TermRuns;
use super::{Entry, Members, NodeId, SnapshotMeta, Vote};
use crate::ids::{Index, Term};

/// A group's timers and flow control.
#[derive(Clone, Copy, Debug)]
pub struct GroupConfig {
    pub tick_ns: u64,
    /// Ticks between heartbeats.
    pub heartbeat_ticks: usize,
    /// Ticks without a leader after which a node stands for election: this many to twice as many.
    pub election_ticks: usize,
    /// Extra ticks before this replica campaigns, so that peers go first.
    pub patience_ticks: usize,
    /// Bytes of entries in one message.
    pub message_bytes_max: u64,
    /// Append messages in flight per peer.
    pub messages_in_flight_max: usize,
    /// Bytes of entries that are not committed; more are refused. With [`u64::MAX`] the crate does
    /// not count them, and [`super::Group::uncommitted_bytes`] is of no use.
    pub uncommitted_bytes_max: u64,
}

/// A group's initial state, recovered from the checkpoint and the log.
#[derive(Clone, Debug, Default)]
pub struct GroupStart {
    /// The entry before those in `entries`, and the members as of `applied`.
    pub base: SnapshotMeta,
    /// The host's applied index, at or after the base.
    pub applied: Index,
    /// A checkpoint that may be offered to others.
    pub checkpoint: Option<SnapshotMeta>,
    pub vote: Vote,
    /// A lower bound of the commit index, from the log.
    pub committed: Index,
    /// Consecutive entries after the base.
    pub entries: Vec<Entry>,
    /// The terms of entries up to the base that can be read from the log.
    pub terms: TermRuns,
    /// Nodes excluded by a forced quorum, regardless of the log.
    pub lost: Vec<NodeId>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Role {
    Follower,
    Candidate,
    Leader,
}

/// A message to another node's replica of the same group.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Envelope {
    pub to: NodeId,
    pub bytes: Vec<u8>,
    /// The rest of the message, after `bytes`.
    pub long_entry: Option<Bytes>,
    /// Includes heartbeat replies. Leases depend on both, so they should not wait for entries.
    pub is_heartbeat: bool,
    /// The index of a checkpoint that must arrive before this message. The host reports the
    /// transfer with [`Group::on_checkpoint_sent`].
    pub checkpoint: Option<Index>,
}

/// The host's tasks, in order. Writes and sends may run in parallel.
#[derive(Debug, Default)]
pub struct Work {
    /// Give this to [`Group::on_durable`] once `vote` and `entries` are on stable storage.
    pub number: u64,
    /// Replaces the stored vote.
    pub vote: Option<Vote>,
    /// An entry with an existing index replaces that entry and all later ones.
    pub entries: Vec<Entry>,
    /// Install the checkpoint at this position; the log continues after it.
    pub install: Option<SnapshotMeta>,
    pub messages: Vec<Envelope>,
    /// To be applied, in order.
    pub committed: Vec<Entry>,
    /// The membership after each committed change. All must be logged, since recovery may stop
    /// applying at any earlier index and needs the membership there.
    pub members: Vec<(Term, Index, Members)>,
    /// Results of [`Group::read`]: the ticket, and the index that must be applied first.
    pub reads: Vec<(u64, Index)>,
}

impl Work {
    pub fn must_write(&self) -> bool {
        self.vote.is_some() || !self.entries.is_empty() || self.install.is_some()
    }

    /// Empties the work, and keeps its buffers unless they are large.
    pub fn clear(&mut self) {
        fn recycle<T>(items: &mut Vec<T>) {
            const SPARE_ITEMS_MAX: usize = 256;
            items.clear();
            items.shrink_to(SPARE_ITEMS_MAX);
        }
        self.number = 0;
        self.vote = None;
        self.install = None;
        recycle(&mut self.entries);
        recycle(&mut self.messages);
        recycle(&mut self.committed);
        self.members.clear();
        self.reads.clear();
    }
}

/// Why a proposal or membership change was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Refusal {
    /// Carries the leader, if known.
    NotLeader(Option<NodeId>),
    /// Too much is not committed yet, or leadership is being handed over.
    Busy,
}

/// An invalid initial state or message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct GroupError(pub String);

impl std::fmt::Display for GroupError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for GroupError {}

impl From<raft::Error> for GroupError {
    fn from(error: raft::Error) -> GroupError {
        GroupError(error.to_string())
    }
}
