//! Validates peers' messages. The `raft` crate panics on a message that contradicts its state, and
//! no peer may be able to crash this node.
//!
//! Each heartbeat carries the follower's acknowledged index, in a field that the crate leaves
//! unused. A follower with a shorter log has lost durable state: it must neither vote nor count
//! towards a quorum (`docs/adr/0024`).

use faults::Fault;
use raft::eraftpb::{Message, MessageType};

use super::{Group, GroupError, NodeId, Role};
use crate::ids::Index;

/// A replica has lost entries that it had acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LogLoss {
    /// This one had confirmed an index to `leader`, and `has` a lower one now.
    Own { confirmed: Index, has: Index, leader: NodeId },
    /// Such a replica has elected `leader`, which lacks the entry that is `committed` here.
    Leaders { committed: Index, leader: NodeId },
}

impl Group {
    /// The detected loss, if any. The replica then ignores all messages.
    pub fn loss(&self) -> Option<LogLoss> {
        self.loss
    }

    /// Stamps an outgoing heartbeat with its receiver's acknowledged index.
    pub(super) fn stamp_heartbeat(&self, message: &mut Message) {
        let raft = &self.raft.raft;
        let is_current_leader = self.role() == Role::Leader && message.term == raft.term;
        if message.get_msg_type() == MessageType::MsgHeartbeat && is_current_leader {
            message.index = raft.prs().get(message.to).map_or(0, |progress| progress.matched);
            if self.announces_commit {
                message.log_term = raft.raft_log.committed;
            }
        }
    }

    /// Whether to pass a message to the crate. `false` drops it silently; an error gives a reason.
    pub(super) fn admit(&mut self, message: &Message) -> Result<bool, GroupError> {
        let raft = &self.raft.raft;
        if self.loss.is_some() {
            return Ok(false);
        }
        if message.term == 0 || message.from == raft.id || message.to != raft.id {
            return Err(GroupError("invalid sender or recipient".into()));
        }
        // A message from an older term is at most answered with this node's term.
        if message.term < raft.term {
            return Ok(true);
        }
        self.record_leader_commit(message);
        let error = match message.get_msg_type() {
            MessageType::MsgHeartbeat => return Ok(self.admit_heartbeat(message)),
            MessageType::MsgAppend
                if self.contradicts_committed(message) && append_error(message).is_none() =>
            {
                let committed = Index(self.raft.raft.raft_log.committed);
                self.loss = Some(LogLoss::Leaders { committed, leader: NodeId(message.from) });
                return Ok(false);
            }
            MessageType::MsgAppend => append_error(message),
            MessageType::MsgAppendResponse if self.rejects_acked_entries(message) => {
                return Ok(false);
            }
            MessageType::MsgAppendResponse => self.append_response_error(message),
            MessageType::MsgSnapshot => snapshot_members_error(message),
            MessageType::MsgRequestVote
            | MessageType::MsgRequestVoteResponse
            | MessageType::MsgRequestPreVote
            | MessageType::MsgRequestPreVoteResponse
            | MessageType::MsgHeartbeatResponse
            | MessageType::MsgTimeoutNow => None,
            other => Some(format!("unexpected message type {other:?}")),
        };
        match error {
            None => Ok(true),
            // Report once per term and sender, not at every heartbeat.
            Some(_) if self.last_reported_conflict == (message.term, message.from) => Ok(false),
            Some(error) => {
                self.last_reported_conflict = (message.term, message.from);
                Err(GroupError(error))
            }
        }
    }

    /// Makes heartbeats carry the commit index in the unused `log_term`. The crate caps their
    /// `commit` at what the follower has, which hides its lag.
    pub fn announce_commit_index(&mut self) {
        self.announces_commit = true;
    }

    /// The highest commit index that a leader has sent since startup.
    pub fn leader_commit_index(&self) -> Option<Index> {
        self.leader_commit
    }

    fn record_leader_commit(&mut self, message: &Message) {
        let index = match message.get_msg_type() {
            MessageType::MsgHeartbeat => message.commit.max(message.log_term),
            MessageType::MsgAppend => message.commit,
            _ => 0,
        };
        if index > 0 {
            self.leader_commit = self.leader_commit.max(Some(Index(index)));
        }
    }

    fn admit_heartbeat(&mut self, message: &Message) -> bool {
        let raft = &self.raft.raft;
        let last = raft.raft_log.last_index();
        let acked = message.index.max(message.commit);
        // A follower persists a term before it acknowledges entries in that term.
        let forgot_term = message.index > 0 && message.term > raft.term;
        if acked <= last && !forgot_term || Fault::LossUnnoticed.is_injected() {
            return true;
        }
        let (acked, last_index) = (Index(acked), Index(last));
        self.loss =
            Some(LogLoss::Own { confirmed: acked, has: last_index, leader: NodeId(message.from) });
        false
    }

    /// Whether a follower requests entries that it has acknowledged. Its response is late, or it
    /// has lost them. The crate would resend them, and the next heartbeat would find nothing
    /// missing.
    fn rejects_acked_entries(&self, message: &Message) -> bool {
        let raft = &self.raft.raft;
        let acked = raft.prs().get(message.from).map_or(0, |progress| progress.matched);
        let is_current_leader = self.role() == Role::Leader && message.term == raft.term;
        is_current_leader && message.reject && message.reject_hint < acked && message.index >= acked
    }

    /// Whether a leader's log lacks an entry that is committed here. Terms never decrease along a
    /// log, so one lookup is enough.
    fn contradicts_committed(&self, message: &Message) -> bool {
        let log = &self.raft.raft.raft_log;
        let Some(offset) = log.committed.checked_sub(message.index) else { return false };
        let Ok(local_term @ 1..) = log.term(log.committed) else { return false };
        let known = message.entries.iter().take(offset as usize).next_back();
        let (index, term) =
            known.map_or((message.index, message.log_term), |it| (it.index, it.term));
        term > local_term || term < local_term && index == log.committed
    }

    fn append_response_error(&self, message: &Message) -> Option<String> {
        let last = self.raft.raft.raft_log.last_index();
        (self.role() == Role::Leader && !message.reject && message.index > last).then(|| {
            format!(
                "node {} has entry {}, and this leader's log ends at {last}: one of the two has \
                 a stale data directory",
                message.from, message.index
            )
        })
    }
}

fn append_error(message: &Message) -> Option<String> {
    let is_consecutive = |(offset, entry): (usize, &raft::eraftpb::Entry)| {
        message.index.checked_add(offset as u64 + 1) == Some(entry.index)
    };
    (!message.entries.iter().enumerate().all(is_consecutive))
        .then(|| format!("its entries do not follow entry {}", message.index))
}

/// The crate panics on an invalid membership.
fn snapshot_members_error(message: &Message) -> Option<String> {
    let state = message.get_snapshot().get_metadata().get_conf_state();
    let voters = || state.voters.iter().chain(&state.voters_outgoing);
    let has_overlap = state.learners.iter().any(|learner| voters().any(|voter| voter == learner));
    (state.voters.is_empty() || has_overlap)
        .then(|| format!("invalid membership in a checkpoint: {state:?}"))
}
