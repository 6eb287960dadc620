//! Validation of other nodes' messages to a group. The `raft` crate ends the process over a message
//! that contradicts what it has; no peer, whatever state it is of, may do that to this node.
//!
//! A leader says with each heartbeat up to where a node has confirmed its log, in a field of the
//! message that the crate leaves empty there. Who has less has lost its directory's newest state:
//! it must neither vote nor be counted any more (`docs/adr/0024`).

use raft::eraftpb::{Message, MessageType};

use super::{Group, GroupError, NodeId, Role};
use crate::fault::{Fault, is_planted};
use crate::ids::Index;

/// This replica lacks what it had confirmed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Loss {
    pub confirmed: Index,
    pub has: Index,
    /// To whom it was confirmed.
    pub leader: NodeId,
}

impl Group {
    /// What this replica has lost, if it is known to. From then on it hears nothing.
    pub fn loss(&self) -> Option<Loss> {
        self.loss
    }

    /// What goes out says what its receiver has confirmed.
    pub(super) fn note_confirmed(&self, message: &mut Message) {
        let raft = &self.raft.raft;
        let is_own = self.role() == Role::Leader && message.term == raft.term;
        if message.get_msg_type() == MessageType::MsgHeartbeat && is_own {
            message.index = raft.prs().get(message.to).map_or(0, |progress| progress.matched);
        }
    }

    /// Whether the crate is to take this: an error says why not, `false` that nothing is to be said
    /// about it.
    pub(super) fn admit(&mut self, message: &Message) -> Result<bool, GroupError> {
        let raft = &self.raft.raft;
        if self.loss.is_some() {
            return Ok(false);
        }
        if message.term == 0 || message.from == raft.id || message.to != raft.id {
            return Err(GroupError("invalid sender or recipient".into()));
        }
        // It is behind: whatever it says is only answered with this node's term.
        if message.term < raft.term {
            return Ok(true);
        }
        let why = match message.get_msg_type() {
            MessageType::MsgHeartbeat => return Ok(self.admit_heartbeat(message)),
            MessageType::MsgAppend => self.contradiction_of_entries(message),
            MessageType::MsgAppendResponse if self.denies_confirmed(message) => return Ok(false),
            MessageType::MsgAppendResponse => self.contradiction_of_answer(message),
            MessageType::MsgSnapshot => contradiction_of_members(message),
            MessageType::MsgRequestVote
            | MessageType::MsgRequestVoteResponse
            | MessageType::MsgRequestPreVote
            | MessageType::MsgRequestPreVoteResponse
            | MessageType::MsgHeartbeatResponse
            | MessageType::MsgTimeoutNow => None,
            other => Some(format!("unexpected message type {other:?}")),
        };
        match why {
            None => Ok(true),
            // Once a term is enough: it would come with each heartbeat.
            Some(_) if self.contradicted == (message.term, message.from) => Ok(false),
            Some(why) => {
                self.contradicted = (message.term, message.from);
                Err(GroupError(why))
            }
        }
    }

    fn admit_heartbeat(&mut self, message: &Message) -> bool {
        let raft = &self.raft.raft;
        let last = raft.raft_log.last_index();
        let confirmed = message.index.max(message.commit);
        // Before it confirmed anything in that term it had the term on stable storage.
        let forgot_term = message.index > 0 && message.term > raft.term;
        if confirmed <= last && !forgot_term || is_planted(Fault::LossUnnoticed) {
            return true;
        }
        let (confirmed, has) = (Index(confirmed), Index(last));
        self.loss = Some(Loss { confirmed, has, leader: NodeId(message.from) });
        false
    }

    /// Whether a node asks for entries that it has confirmed. Its answer is late, or it has lost
    /// them. The crate would send them again, and the next heartbeat would find nothing missing.
    fn denies_confirmed(&self, message: &Message) -> bool {
        let raft = &self.raft.raft;
        let confirmed = raft.prs().get(message.from).map_or(0, |progress| progress.matched);
        let is_own = self.role() == Role::Leader && message.term == raft.term;
        is_own && message.reject && message.reject_hint < confirmed && message.index >= confirmed
    }

    fn contradiction_of_entries(&self, message: &Message) -> Option<String> {
        let log = &self.raft.raft.raft_log;
        let follows = |(place, entry): (usize, &raft::eraftpb::Entry)| {
            message.index.checked_add(place as u64 + 1) == Some(entry.index)
        };
        if !message.entries.iter().enumerate().all(follows) {
            return Some(format!("its entries do not follow entry {}", message.index));
        }
        let (index, own) = (message.index, log.term(message.index).unwrap_or(0));
        (index == log.committed && own != message.log_term).then(|| {
            format!(
                "entry {index} is committed here in term {own}, and leader {} has it in term {}: \
                 one of the two has a stale data directory",
                message.from, message.log_term
            )
        })
    }

    fn contradiction_of_answer(&self, message: &Message) -> Option<String> {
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

/// The crate insists on members that can be.
fn contradiction_of_members(message: &Message) -> Option<String> {
    let state = message.get_snapshot().get_metadata().get_conf_state();
    let voters = || state.voters.iter().chain(&state.voters_outgoing);
    let twice = state.learners.iter().any(|learner| voters().any(|voter| voter == learner));
    (state.voters.is_empty() || twice)
        .then(|| format!("invalid membership in a checkpoint: {state:?}"))
}
