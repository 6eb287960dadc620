//! The Raft group of a shard on one node: its log, commit index and leader. Only this module uses
//! the `raft` crate; all other code sees the types of [`entry`].
//!
//! Sans-IO: the host (the calling core) supplies ticks, times and messages, and performs the work
//! from [`Group::poll`]: log entries and votes, send messages, apply committed entries. Polling may
//! continue during writes; a message that depends on a write is held here.
//!
//! A leader writes and replicates in parallel, so followers may commit an entry before it is on the
//! leader's disk.
//!
//! - [`entry`]: entries, votes, members.
//! - [`lease`]: the leader lease for local reads. `promise`: the followers' side of it.
//! - [`payload`]: entry encoding, and conversion to log records.
//! - [`restart`]: recovery from the logs. `standalone`: groups that continue a standalone server.
//! - `ticks`: timers. `handover`: leadership transfer.
//! - `rng`: random timeouts. `changes`: membership changes. [`roster`]: node metadata.
//! - `admission`: message validation. `vacancy`: a removed replica drops its data.
//! - `storage`: the crate's view of the log. [`fetch`]: reading entries from disk; [`terms`]: their
//!   terms. `outgoing`: filtering of messages; `codec`: their encoding.
//! - `commit_propagation`: propagation of the commit index. `split`: groups of new shards.
//! - [`work`]: a group's inputs and outputs; `ready` makes the latter. `view`: read-only state.
//! - `round_trip`: the distance to a majority. `survey`: the first vote after a start.

mod admission;
mod changes;
mod codec;
mod commit_propagation;
pub mod entry;
pub mod fetch;
mod handover;
pub mod lease;
mod outgoing;
pub mod payload;
mod promise;
mod ready;
pub mod restart;
mod rng;
pub mod roster;
mod round_trip;
mod split;
mod standalone;
mod storage;
mod survey;
pub mod terms;
#[cfg(test)]
mod tests;
mod ticks;
mod vacancy;
mod view;
pub mod work;

use std::collections::VecDeque;

pub use admission::LogLoss;
use bytes::Bytes;
pub(crate) use entry::EntryKind;
pub use entry::{Entry, Members, SnapshotMeta, Vote};
use faults::Fault;
use lease::Lease;
use promise::Promise;
use protobuf::Message as _;
use raft::eraftpb::{HardState, Message, MessageType};
use raft::{RawNode, SnapshotStatus};
use rng::SplitMix64;
use round_trip::RoundTrip;
use storage::EntryStore;
pub use work::{Envelope, GroupConfig, GroupError, GroupStart, Refusal, Role, Work};

use crate::buggify::{self, Point, takes_rare_path};
use crate::ids::{Index, Term};
use crate::version::Version;

/// A node of the cluster. A wiped one comes back under a new id.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct NodeId(pub u64);

/// First byte of a ReadIndex context: full lease, [`Group::read`], or short lease.
const LEASE_ROUND: u8 = 1;
const HOST_READ: u8 = 2;
const SHORT_LEASE_ROUND: u8 = 3;

/// Extra election timeouts before a reluctant node campaigns. It must do so eventually, since it
/// may be the only node with all committed entries.
const RELUCTANT_TIMEOUTS: usize = 6;

pub struct Group {
    raft: RawNode<EntryStore>,
    config: GroupConfig,
    members: Members,
    /// For each applied change that is still in the log: its index, and the members before it.
    replaced_members: Vec<(Index, Members)>,
    vote: Vote,
    lease: Lease,
    round_trip: RoundTrip,
    /// Messages that wait for a write, by its number.
    messages_awaiting_sync: VecDeque<(u64, Vec<Message>)>,
    outbox: Vec<Message>,
    /// Writes that are not durable yet.
    unsynced_writes: VecDeque<u64>,
    /// The last write with a term or a vote.
    last_vote_write: u64,
    /// Heartbeats that were answered since a write ended.
    early_heartbeat_acks: usize,
    /// Write number and index of a checkpoint being installed. The crate's applied state has a gap
    /// meanwhile, so the replica ignores messages and ticks.
    installing: Option<(u64, u64)>,
    /// This node's promise not to vote for a while, on which the leader's lease rests.
    promise: Promise,
    survey: Option<Box<survey::Survey>>,
    rng: SplitMix64,
    election_timeout: usize,
    /// Ticks since this leader asked all others to confirm that it leads.
    heartbeat_elapsed: usize,
    /// Ticks for which an election is hurried, since the leader was lost.
    fast_election_ticks: usize,
    /// Ticks of silence excused since the leader's last message.
    grace_ticks_used: usize,
    /// The term of this leader's last quorum check, and the members that it found active.
    last_quorum_check: (Term, Vec<u64>),
    /// The initial `patience_ticks`.
    max_campaign_delay_ticks: usize,
    /// A `MsgTimeoutNow` that arrived before a membership change was applied.
    deferred_timeout_now: Option<Box<Message>>,
    /// This node campaigns only if no other does.
    is_reluctant: bool,
    /// The term of the last committed entry that was handed out. It spares a lookup in the log.
    committed_term: Term,
    /// The commit index last broadcast.
    last_sent_commit: u64,
    /// Whether this replica needs commit notices, and the followers that do not.
    has_readers: bool,
    followers_without_readers: Vec<u64>,
    notifies_all: bool,
    /// Nodes excluded by a forced quorum.
    excluded_nodes: Vec<NodeId>,
    /// The highest cluster version in this replica's state, committed or not.
    declared_version: Version,
    loss: Option<LogLoss>,
    /// Term and sender of the last contradictory message reported.
    last_reported_conflict: (u64, u64),
    /// Whether heartbeats carry the commit index, and the highest one received from a leader.
    announces_commit: bool,
    leader_commit: Option<Index>,
    last_term_and_role: (Term, Role),
}

impl Group {
    /// A replica of a group as `start` has it. `seed` decides its election timeouts.
    pub fn new(
        node: NodeId,
        config: GroupConfig,
        start: GroupStart,
        seed: u64,
    ) -> Result<Group, GroupError> {
        let mut hard_state = HardState {
            term: start.vote.term.0,
            vote: start.vote.voted_for.map_or(0, |node| node.0),
            commit: min_commit_index(&start),
            ..HardState::default()
        };
        let settings = raft_config(node, &config, start.applied);
        let base = start.base.without(&start.lost);
        let members = base.members.clone();
        let versions = start.entries.iter().map(payload::said_version);
        let declared_version = versions.fold(members.roster.version, Version::max);
        let is_sole_voter = members.voters == [node] && members.voters_outgoing.is_empty();
        if is_sole_voter && base.term > hard_state.term {
            // A restored checkpoint is durable before its term is.
            hard_state.term = base.term;
            hard_state.vote = 0;
        }
        let entries = start.entries.iter().map(Into::into).collect();
        let store = EntryStore::new(base, start.terms, entries, hard_state, start.checkpoint);
        let logger = slog::Logger::root(slog::Discard, slog::o!());
        let raft = RawNode::new(&settings, store, &logger)?;
        let mut group = Group {
            raft,
            config,
            members,
            replaced_members: Vec::new(),
            vote: start.vote,
            lease: Lease::default(),
            round_trip: RoundTrip::default(),
            messages_awaiting_sync: VecDeque::new(),
            outbox: Vec::new(),
            unsynced_writes: VecDeque::new(),
            last_vote_write: 0,
            early_heartbeat_acks: 0,
            installing: None,
            promise: Promise::at_startup(config.election_ticks, is_sole_voter),
            survey: None,
            rng: SplitMix64(seed),
            election_timeout: 0,
            heartbeat_elapsed: 0,
            fast_election_ticks: 0,
            grace_ticks_used: 0,
            last_quorum_check: (Term(0), Vec::new()),
            max_campaign_delay_ticks: config.patience_ticks,
            deferred_timeout_now: None,
            is_reluctant: false,
            committed_term: Term(0),
            last_sent_commit: 0,
            has_readers: true,
            followers_without_readers: Vec::new(),
            notifies_all: false,
            excluded_nodes: start.lost,
            declared_version,
            loss: None,
            last_reported_conflict: (0, 0),
            announces_commit: false,
            leader_commit: None,
            last_term_and_role: (Term(0), Role::Follower),
        };
        group.await_checkpoint_if_vacant();
        group.randomize_election_timeout();
        group.sync_after_step();
        Ok(group)
    }

    /// Campaigns at once. The crate checks eligibility only for elections that it starts itself.
    pub fn campaign(&mut self) -> Result<(), GroupError> {
        if !self.raft.raft.promotable() {
            return Err(GroupError("this node is not a voter".into()));
        }
        if self.installing.is_some() {
            return Err(GroupError("a checkpoint is being installed".into()));
        }
        if self.promise.is_active() {
            return Err(GroupError("the leader's lease has not expired".into()));
        }
        if self.must_sync_before_campaign() {
            return Err(GroupError("the log is not durable yet".into()));
        }
        let result = self.raft.campaign();
        self.sync_after_step();
        Ok(result?)
    }

    /// Appends an entry if this node leads, and returns its index.
    pub fn propose(&mut self, payload: Bytes) -> Result<Index, Refusal> {
        if takes_rare_path(Point::ProposalRefused) {
            return Err(Refusal::Busy);
        }
        self.append(raft::eraftpb::Entry { data: payload, ..Default::default() })
    }

    fn append(&mut self, entry: raft::eraftpb::Entry) -> Result<Index, Refusal> {
        if self.role() != Role::Leader {
            return Err(Refusal::NotLeader(self.leader()));
        }
        let mut proposal = Message::default();
        proposal.set_msg_type(MessageType::MsgPropose);
        proposal.from = self.raft.raft.id;
        proposal.set_entries(vec![entry].into());
        let result = self.raft.raft.step(proposal);
        self.sync_after_step();
        match result {
            Ok(()) => {
                self.record_commit_sent();
                Ok(Index(self.raft.raft.raft_log.last_index()))
            }
            Err(_) => Err(Refusal::Busy),
        }
    }

    /// Starts a ReadIndex request; [`Work::reads`] returns the index under `ticket`. There is no
    /// result without a majority, or on a follower. Forwarded requests are not accepted: a
    /// duplicate would reuse its context, and late replies to the original would confirm the reads
    /// in between.
    pub fn read(&mut self, ticket: u64) {
        if self.role() == Role::Leader {
            self.raft.read_index(read_index_context(HOST_READ, ticket));
            self.sync_after_step();
        }
    }

    /// Handles a message from a peer. A checkpoint is installed only if `has_checkpoint` finds it
    /// for that index: a crash may have lost a file that was reported as received.
    pub fn receive(
        &mut self,
        bytes: &[u8],
        has_checkpoint: impl FnOnce(Index) -> bool,
    ) -> Result<(), GroupError> {
        let mut message = Message::default();
        codec::decode(bytes, &mut message).map_err(|error| GroupError(error.to_string()))?;
        self.step_message(message, has_checkpoint)
    }

    /// Like [`Group::receive`], without copying the entries.
    pub fn receive_shared(
        &mut self,
        bytes: &Bytes,
        has_checkpoint: impl FnOnce(Index) -> bool,
    ) -> Result<(), GroupError> {
        let parsed = Message::parse_from_carllerche_bytes(bytes);
        self.step_message(parsed.map_err(|error| GroupError(error.to_string()))?, has_checkpoint)
    }

    fn step_message(
        &mut self,
        message: Message,
        has_checkpoint: impl FnOnce(Index) -> bool,
    ) -> Result<(), GroupError> {
        if message.get_msg_type() == survey::SURVEY_MESSAGE {
            self.on_survey_message(&message);
            return Ok(());
        }
        let is_snapshot = message.get_msg_type() == MessageType::MsgSnapshot;
        if is_snapshot {
            let index = Index(message.get_snapshot().get_metadata().index);
            if !has_checkpoint(index) || self.may_be_empty_checkpoint(index) {
                return Ok(());
            }
        }
        if self.installing.is_some() || self.promise.forbids(&message) {
            return Ok(());
        }
        if !self.admit(&message)? {
            return Ok(());
        }
        let (is_from_leader, from) = (promise::is_leader_message(&message), message.from);
        let lease = promise::requested_lease(&message);
        let is_heartbeat = message.get_msg_type() == MessageType::MsgHeartbeat;
        if message.get_msg_type() == MessageType::MsgRequestPreVote {
            self.on_pre_vote_request(&message);
        }
        if self.survey.is_some() && self.survey_forbids(&message) {
            return Ok(());
        }
        self.record_readers(&message);
        self.round_trip.on_message(&message);
        if Fault::LearnerCounted.is_injected() {
            self.count_learner_as_voter(&message);
        }
        let timeout_now = (message.get_msg_type() == MessageType::MsgTimeoutNow)
            .then(|| Box::new(message.clone()));
        if timeout_now.is_some() && self.must_sync_before_campaign() {
            self.deferred_timeout_now = timeout_now;
            return Ok(());
        }
        let result = self.raft.step(message);
        if let Some(timeout_now) = timeout_now {
            self.defer_timeout_now(*timeout_now);
        }
        if is_from_leader && self.raft.raft.leader_id == from {
            self.promise.renew(lease);
            self.grace_ticks_used = 0;
            // Only a heartbeat lets this replica notice a loss.
            self.survey.take_if(|_| is_heartbeat);
        }
        self.sync_after_step();
        match result {
            // The sender is not a current member.
            Ok(()) | Err(raft::Error::StepPeerNotFound | raft::Error::ProposalDropped) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// This node leads, has committed an entry of its term, and no other can lead at this time: no
    /// client can have seen more than its committed entries.
    pub fn holds_lease(&self, now_ns: u64) -> bool {
        let is_valid = self.lease.holds(now_ns) || Fault::LeaseForEver.is_injected();
        is_valid && self.is_established_leader()
    }

    /// The lease's current expiry, or 0 without a lease.
    pub fn leased_until_ns(&self) -> u64 {
        match self.is_established_leader() {
            true if Fault::LeaseForEver.is_injected() => u64::MAX,
            true => self.lease.until_ns(),
            false => 0,
        }
    }

    /// Whether this node leads, and has committed an entry of its term.
    #[inline]
    fn is_established_leader(&self) -> bool {
        self.role() == Role::Leader
            && (self.committed_term == self.term() || self.raft.raft.commit_to_current_term())
    }

    /// Runs after each call into the crate: a new term or role resets the lease and the timeout.
    fn sync_after_step(&mut self) {
        let current = (self.term(), self.role());
        if current != self.last_term_and_role {
            self.last_term_and_role = current;
            self.lease.reset();
            self.survey.take_if(|_| current.1 == Role::Leader);
            self.randomize_election_timeout();
        }
        // Override the crate's own random timeout, for determinism.
        self.raft.raft.set_randomized_election_timeout(self.election_timeout);
    }

    fn randomize_election_timeout(&mut self) {
        let jitter = self.rng.below(self.config.election_ticks as u64) as usize;
        self.set_election_timeout(buggify::limit(Point::ElectionSoon, jitter, 0));
    }

    /// `jitter_ticks` is the jitter, below one election timeout.
    fn set_election_timeout(&mut self, jitter_ticks: usize) {
        let ticks = self.config.election_ticks;
        let reluctance = if self.is_reluctant { RELUCTANT_TIMEOUTS * ticks } else { 0 };
        self.election_timeout = self.config.patience_ticks + reluctance + ticks + jitter_ticks;
    }

    /// Evicts the oldest entries from memory, down to `bytes_max`. Keeps entries after `applied`,
    /// entries not yet durable, and entries that a majority may still need.
    pub fn forget_beyond(&mut self, bytes_max: usize, applied: Index) {
        let bytes_max = buggify::limit(Point::EntriesForgotten, bytes_max, 0);
        if self.raft.store().bytes() > bytes_max {
            let log = &self.raft.raft.raft_log;
            let evictable = log.applied.min(log.persisted).min(applied.0);
            let needed = self.needed_by_majority();
            self.raft.mut_store().evict(bytes_max, evictable.min(needed));
        }
    }

    /// Compacts applied entries up to `index`, including those on disk. Members that lack them get
    /// a checkpoint.
    pub fn forget(&mut self, index: Index) {
        let applied = self.raft.raft.raft_log.applied;
        self.raft.mut_store().compact(index.0.min(applied));
    }

    /// Offers a checkpoint for lagging or new members. Its membership must include the receiver.
    pub fn offer(&mut self, checkpoint: SnapshotMeta) {
        self.raft.mut_store().offer(checkpoint);
    }

    /// Withdraws an offered checkpoint.
    pub fn withdraw(&mut self, index: Index) {
        self.raft.mut_store().withdraw(index);
    }

    /// Whether [`Group::wanting_entries`] or [`Group::wanting_checkpoint`] has anything to do.
    #[inline]
    pub fn has_catch_up_work(&mut self) -> bool {
        self.raft.mut_store().has_catch_up_work()
    }

    /// Nodes that need a checkpoint newer than the one offered, since this was asked last.
    pub fn wanting_checkpoint(&mut self) -> impl Iterator<Item = NodeId> {
        self.raft.mut_store().take_checkpoint_requests().into_iter()
    }

    /// Reports whether the checkpoint transfer requested by an [`Envelope`] succeeded.
    pub fn on_checkpoint_sent(&mut self, to: NodeId, arrived: bool) {
        let status = if arrived { SnapshotStatus::Finish } else { SnapshotStatus::Failure };
        self.raft.report_snapshot(to.0, status);
        self.sync_after_step();
    }
}

fn raft_config(node: NodeId, config: &GroupConfig, applied: Index) -> raft::Config {
    raft::Config {
        id: node.0,
        election_tick: config.election_ticks,
        max_election_tick: config.patience_ticks + (RELUCTANT_TIMEOUTS + 2) * config.election_ticks,
        // Heartbeats come from `ticks`; the crate's must be rarer than elections.
        heartbeat_tick: config.election_ticks - 1,
        applied: applied.0,
        max_size_per_msg: config.message_bytes_max,
        max_inflight_msgs: config.messages_in_flight_max,
        max_uncommitted_size: config.uncommitted_bytes_max,
        check_quorum: true,
        pre_vote: true,
        // See `outgoing`.
        batch_append: Fault::MessagesJoined.is_injected(),
        // See `commit_propagation`.
        skip_bcast_commit: true,
        ..raft::Config::default()
    }
}

/// A lower bound of the commit index. A membership change is proposed only after the previous one
/// is applied, so all but the last in a log are committed. With a lower index, the node could
/// campaign in an old membership whose majority does not overlap the current one.
fn min_commit_index(start: &GroupStart) -> u64 {
    let unapplied = start.entries.iter().rev().filter(|entry| entry.index > start.applied);
    let mut changes = unapplied.filter(|entry| entry.kind == EntryKind::Members);
    let last_committed_change = changes.nth(1).map_or(0, |entry| entry.index.0);
    start.applied.0.max(start.committed.0).max(last_committed_change)
}

fn read_index_context(kind: u8, number: u64) -> Vec<u8> {
    let mut context = vec![kind];
    context.extend_from_slice(&number.to_le_bytes());
    context
}
