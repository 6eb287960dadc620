//! Turns the `raft` crate's `Ready` into [`Work`], and holds messages that wait for a write.

use faults::Fault;
use protobuf::Message as _;
use raft::eraftpb::{ConfChangeV2, EntryType, Message, MessageType};

use super::lease::{LeaseLength, LeaseRound};
use super::outgoing::{drop_superseded, to_envelope};
use super::{
    Entry, Group, LEASE_ROUND, NodeId, SHORT_LEASE_ROUND, SnapshotMeta, Vote, Work, payload,
};
use crate::ids::{Index, Term};
use crate::version::Version;

/// How many heartbeats (some seconds' worth) a follower answers while no log write completes.
/// Beyond that its disk counts as hung, and a leader without a working majority should step down.
const EARLY_HEARTBEAT_ACKS_MAX: usize = 48;

/// A group keeps a buffer of at most so many messages for reuse.
const SPARE_MESSAGES_MAX: usize = 8;

impl Group {
    /// The host's next work, if any.
    pub fn poll(&mut self) -> Option<Work> {
        let mut work = Work::default();
        self.poll_into(&mut work).then_some(work)
    }

    /// As [`Group::poll`], but reuses the buffers of `work`, which must be [cleared](Work::clear).
    #[inline]
    pub fn poll_into(&mut self, work: &mut Work) -> bool {
        if self.deferred_timeout_now.is_some() {
            self.replay_timeout_now();
        }
        let has_ready = self.raft.has_ready();
        if has_ready {
            self.handle_ready(work);
        }
        let has_messages = !self.outbox.is_empty();
        if has_messages {
            self.flush_outbox(work);
        }
        has_ready || has_messages
    }

    #[inline(never)]
    fn flush_outbox(&mut self, work: &mut Work) {
        let mut messages = std::mem::take(&mut self.outbox);
        drop_superseded(&mut messages);
        for message in &mut messages {
            crate::invariant!(
                !self.grants_unsynced_vote(message),
                "the vote of term {} is sent before it is durable",
                message.term
            );
            self.stamp_heartbeat(message);
            self.stamp_readers(message);
            self.round_trip.stamp(message);
            work.messages.extend(to_envelope(message));
        }
        // The crate gives its buffer away with each `Ready`.
        if self.raft.raft.msgs.capacity() == 0 && messages.capacity() <= SPARE_MESSAGES_MAX {
            messages.clear();
            self.raft.raft.msgs = messages;
        }
    }

    fn grants_unsynced_vote(&self, message: &Message) -> bool {
        message.get_msg_type() == MessageType::MsgRequestVoteResponse
            && !message.reject
            && message.term == self.vote.term.0
            && self.unsynced_writes.contains(&self.last_vote_write)
    }

    fn enqueue(&mut self, mut messages: Vec<Message>) {
        match self.outbox.is_empty() {
            true => self.outbox = messages,
            false => self.outbox.append(&mut messages),
        }
    }

    #[inline(never)]
    fn handle_ready(&mut self, work: &mut Work) {
        let mut ready = self.raft.ready();
        work.number = ready.number();
        if let Some(state) = ready.hs() {
            let voted_for = (state.vote != 0).then_some(NodeId(state.vote));
            let vote = Vote { term: Term(state.term), voted_for };
            work.vote = (vote != self.vote).then_some(vote);
            self.vote = vote;
        }
        if !ready.snapshot().is_empty() {
            let base = SnapshotMeta::from_snapshot(ready.snapshot()).without(&self.excluded_nodes);
            self.members = base.members.clone();
            self.replaced_members.clear();
            self.declared_version = self.declared_version.max(self.members.roster.version);
            self.raft.mut_store().reset(base.clone());
            self.installing = Some((work.number, base.index));
            work.install = Some(base);
        }
        if !ready.entries().is_empty() {
            work.entries.extend(ready.entries().iter().map(Entry::from));
            let versions = work.entries.iter().map(payload::said_version);
            self.declared_version = versions.fold(self.declared_version, Version::max);
            self.raft.mut_store().append(ready.entries());
        }
        for read in ready.take_read_states() {
            self.on_read_state(&read.request_ctx, read.index, work);
        }
        let committed = ready.take_committed_entries();
        self.enqueue(ready.take_messages());
        let mut after_sync = ready.take_persisted_messages();
        if work.vote.is_some() {
            self.last_vote_write = work.number;
        }
        self.release_heartbeat_acks(&mut after_sync, work.number);
        self.raft.advance_append_async(ready);
        self.handle_committed(&committed, work);
        if Fault::GroupAnswersBeforeSync.is_injected() {
            self.outbox.extend(after_sync);
        } else {
            self.messages_awaiting_sync.push_back((work.number, after_sync));
        }
        if work.must_write() {
            self.unsynced_writes.push_back(work.number);
        } else if self.unsynced_writes.is_empty() {
            self.on_durable(work.number);
        }
        self.sync_after_step();
    }

    /// The answer to a heartbeat confirms no entry, so it waits only until the term is durable.
    /// Otherwise a large write would end the lease, and hold up all clients of the leader.
    fn release_heartbeat_acks(&mut self, after_sync: &mut Vec<Message>, number: u64) {
        let is_ack = |it: &Message| it.get_msg_type() == MessageType::MsgHeartbeatResponse;
        if after_sync.iter().any(is_ack)
            && self.last_vote_write < self.unsynced_writes.front().copied().unwrap_or(number)
            && self.early_heartbeat_acks < EARLY_HEARTBEAT_ACKS_MAX
            && !Fault::HeartbeatAwaitsDisk.is_injected()
        {
            self.early_heartbeat_acks += 1;
            self.outbox.extend(after_sync.extract_if(.., |it| is_ack(it)));
        }
    }

    fn handle_committed(&mut self, committed: &[raft::eraftpb::Entry], work: &mut Work) {
        for entry in committed {
            if entry.get_entry_type() == EntryType::EntryConfChangeV2
                && let Ok(change) = ConfChangeV2::parse_from_bytes(&entry.data)
            {
                self.apply_change(Index(entry.index), change);
                let members = self.members.clone();
                work.members.push((Term(entry.term), Index(entry.index), members));
            }
            work.committed.push(entry.into());
        }
        if let Some(last) = committed.last() {
            self.committed_term = Term(last.term);
            self.raft.advance_apply_to(last.index);
        }
    }

    fn on_read_state(&mut self, context: &[u8], index: u64, work: &mut Work) {
        let Some((kind, number)) = context.split_first() else { return };
        let Ok(number) = number.try_into().map(u64::from_le_bytes) else { return };
        let length = match *kind {
            LEASE_ROUND => LeaseLength::Full,
            SHORT_LEASE_ROUND => LeaseLength::Short,
            _ => return work.reads.push((number, Index(index))),
        };
        let round = LeaseRound { number, length };
        if let Some(began_ns) = self.lease.start_of(round) {
            self.round_trip.on_round_confirmed(began_ns);
        }
        self.lease.on_confirmed(round, self.lease_timeout_ns(length));
    }

    /// Reports that the log is written further. A disk that is busy with a long entry is not hung.
    pub fn on_log_progress(&mut self) {
        self.early_heartbeat_acks = 0;
    }

    /// Reports that the writes of all [`Work`] up to `number` are durable.
    pub fn on_durable(&mut self, number: u64) {
        self.early_heartbeat_acks = 0;
        while self.unsynced_writes.front().is_some_and(|write| *write <= number) {
            self.unsynced_writes.pop_front();
        }
        // Later work without writes becomes durable too.
        let until = self.unsynced_writes.front().map_or(u64::MAX, |next| next - 1);
        let mut durable = number;
        while let Some((write, _)) = self.messages_awaiting_sync.front()
            && *write <= until
        {
            durable = durable.max(*write);
            let (_, messages) = self.messages_awaiting_sync.pop_front().unwrap_or_default();
            self.enqueue(messages);
        }
        self.raft.on_persist_ready(durable);
        if let Some((write, index)) = self.installing
            && write <= durable
        {
            self.installing = None;
            self.raft.advance_apply_to(index);
        }
        self.sync_after_step();
    }
}
