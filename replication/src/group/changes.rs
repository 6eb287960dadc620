//! Proposes and applies membership changes. The `context` of each Raft configuration change carries
//! the new roster: the members' addresses and other metadata. "The crate" is `raft` (raft-rs).

use protobuf::Message as _;
use raft::ProgressState;
use raft::eraftpb::{
    ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfChangeV2, EntryType, Message,
    MessageType,
};

use super::roster::Roster;
use super::{Group, Members, NodeId, Refusal, Role};
use crate::ids::Index;

impl Group {
    /// Proposes this membership: directly if one node changes, otherwise by joint consensus.
    pub fn change_members(
        &mut self,
        voters: &[NodeId],
        learners: &[NodeId],
    ) -> Result<Index, Refusal> {
        self.propose_change(diff_members(&self.members, voters, learners), Vec::new())
    }

    /// Proposes one step towards this membership: adding, removing or promoting a node. Also sets
    /// the roster, even if no step is left. Only one change may be pending ([`Group::can_change`]).
    pub fn step_to(
        &mut self,
        voters: &[NodeId],
        learners: &[NodeId],
        roster: &Roster,
    ) -> Result<Index, Refusal> {
        let mut steps = diff_members(&self.members, voters, learners);
        // Adding an existing voter is a no-op that can carry the roster.
        let first_voter = self.members.voters.first().ok_or(Refusal::Busy)?;
        steps.push(single_change(ConfChangeType::AddNode, first_voter));
        steps.truncate(1);
        let mut encoded_roster = Vec::new();
        roster.encode(&mut encoded_roster);
        self.propose_change(steps, encoded_roster)
    }

    /// Whether a change would be accepted. While one is pending, the crate turns another into an
    /// empty entry.
    pub fn can_change(&self) -> bool {
        self.accepts()
            && self.raft.raft.commit_to_current_term()
            && !self.raft.raft.has_pending_conf()
            && self.members.voters_outgoing.is_empty()
    }

    fn propose_change(
        &mut self,
        steps: Vec<ConfChangeSingle>,
        encoded_roster: Vec<u8>,
    ) -> Result<Index, Refusal> {
        let mut change = ConfChangeV2::default();
        change.set_transition(ConfChangeTransition::Auto);
        change.set_changes(steps.into());
        change.context = encoded_roster.into();
        let mut entry = raft::eraftpb::Entry::default();
        entry.set_entry_type(EntryType::EntryConfChangeV2);
        entry.data = change.write_to_bytes().map_err(|_| Refusal::Busy)?.into();
        self.append(entry)
    }

    /// Applies a committed change.
    pub(super) fn apply_change(&mut self, index: Index, mut change: ConfChangeV2) {
        let first = self.first();
        self.replaced_members.retain(|(replaced_at, _)| *replaced_at >= first);
        self.replaced_members.push((index, self.members.clone()));
        let original_count = change.changes.len();
        change.mut_changes().retain(|step| !self.excluded_nodes.contains(&NodeId(step.node_id)));
        // The crate would read an emptied change as leaving joint consensus.
        let should_apply = original_count == 0 || !change.changes.is_empty();
        // A version is never lowered, whatever was proposed.
        let version = self.version();
        let roster = Roster::decode(&change.context)
            .map(|roster| Roster { version: roster.version.max(version), ..roster });
        if should_apply && let Ok(state) = self.raft.apply_conf_change(&change) {
            let roster = std::mem::take(&mut self.members.roster);
            self.members = Members { roster, ..state.into() };
        }
        if let Some(roster) = roster {
            let members = std::mem::take(&mut self.members);
            self.members = Members { roster, ..members }.without(&self.excluded_nodes);
        }
        self.step_down_if_removed();
    }

    /// Steps down a leader that is no longer a voter. The crate would keep it leading, and fail.
    fn step_down_if_removed(&mut self) {
        let local_node = NodeId(self.raft.raft.id);
        let is_voter = self.members.voters.contains(&local_node)
            || self.members.voters_outgoing.contains(&local_node);
        if !is_voter && self.role() == Role::Leader {
            let term = self.raft.raft.term;
            self.raft.raft.become_follower(term, 0);
        }
    }

    /// All that a removed node still does: it rejects requests for its vote, with its commit index.
    /// A voter that crashed before it logged the removal as committed learns of it that way.
    pub fn receive_as_removed(&mut self, bytes: &[u8]) {
        let Ok(request) = Message::parse_from_bytes(bytes) else { return };
        // A pre-vote names the term after its sender's.
        let (msg_type, term) = match request.get_msg_type() {
            MessageType::MsgRequestPreVote => {
                (MessageType::MsgRequestPreVoteResponse, request.term.saturating_sub(1))
            }
            MessageType::MsgRequestVote => (MessageType::MsgRequestVoteResponse, request.term),
            _ => return,
        };
        let (from, to) = (self.raft.raft.id, request.from);
        let mut response = Message { msg_type, from, to, term, reject: true, ..Message::default() };
        (response.commit, response.commit_term) = self.raft.raft.raft_log.commit_info();
        self.outbox.extend((response.commit > request.commit).then_some(response));
    }

    /// Steps down. Any voter may be elected next, including this node.
    pub fn resign(&mut self) {
        if self.role() == Role::Leader {
            let term = self.raft.raft.term;
            self.raft.raft.become_follower(term, 0);
            self.sync_after_step();
        }
    }

    /// Resigns, and leaves the next election to the other nodes for as long as a reluctant node.
    pub fn stand_aside(&mut self) {
        self.resign();
        let is_reluctant = std::mem::replace(&mut self.is_reluctant, true);
        self.randomize_election_timeout();
        self.is_reluctant = is_reluctant;
        self.sync_after_step();
    }

    /// A reluctant node campaigns only if no other node does. It still votes, and still accepts a
    /// leadership transfer.
    pub fn set_reluctant(&mut self, reluctant: bool) {
        if std::mem::replace(&mut self.is_reluctant, reluctant) != reluctant {
            self.randomize_election_timeout();
            self.sync_after_step();
        }
    }

    /// Sets the extra election delay. `ticks` must not exceed the initial value.
    pub fn set_patience(&mut self, ticks: usize) {
        if std::mem::replace(&mut self.config.patience_ticks, ticks) != ticks {
            self.randomize_election_timeout();
            self.sync_after_step();
        }
    }

    /// How many entries a member lacks. `None` unless this node leads and the member is active.
    pub(crate) fn lag_of_member(&self, node: NodeId) -> Option<u64> {
        if self.role() != Role::Leader {
            return None;
        }
        let last = self.raft.raft.raft_log.last_index();
        if node.0 == self.raft.raft.id {
            return Some(0);
        }
        let progress = self.raft.raft.prs().get(node.0)?;
        self.is_active(node).then(|| last.saturating_sub(progress.matched))
    }

    /// The index after which entries must be kept for a majority. After a membership change, the
    /// new majority may lack committed entries, and cannot get them by a checkpoint, which itself
    /// must be committed. While a change is pending, this also covers every member that can catch
    /// up from memory, active or not, and members whose progress is unknown.
    pub(super) fn needed_by_majority(&self) -> u64 {
        if self.role() != Role::Leader {
            return u64::MAX;
        }
        let progress = self.raft.raft.prs();
        let matched_of = |node: &NodeId| progress.get(node.0).map_or(0, |it| it.matched);
        let mut voters: Vec<u64> = self.members.voters.iter().map(matched_of).collect();
        voters.sort_unstable_by(|a, b| b.cmp(a));
        let majority = voters.get(voters.len() / 2).copied().unwrap_or(u64::MAX);
        if !self.raft.raft.has_pending_conf() {
            return majority;
        }
        let last_evicted = self.memory_behind().0;
        let matched = progress.iter().map(|(_, peer)| peer.matched);
        matched.filter(|matched| *matched == 0 || *matched >= last_evicted).fold(majority, u64::min)
    }

    /// Whether a member is replicating, and lags by at most `entries_max`.
    pub fn is_close(&self, node: NodeId, entries_max: u64) -> bool {
        self.can_catch_up_from_memory(node)
            && self.lag_of_member(node).is_some_and(|lag| lag <= entries_max)
    }

    /// Whether a member answers and is replicating, and all entries that it lacks are in memory
    /// (those on disk may be released). The progress state alone does not tell: a dead member stays
    /// in replicate state, and an up-to-date member is sent nothing and may stay in probe state.
    fn can_catch_up_from_memory(&self, node: NodeId) -> bool {
        let (last_evicted, last) = (self.memory_behind().0, self.last().0);
        let progress = self.raft.raft.prs().get(node.0);
        progress.is_some_and(|progress| {
            let is_replicating =
                progress.state == ProgressState::Replicate || progress.matched == last;
            is_replicating && progress.matched >= last_evicted && self.is_active(node)
        })
    }

    /// Planted bug: counts a learner's acknowledgement for a voter too.
    pub(super) fn count_learner_as_voter(&mut self, message: &Message) {
        let is_ack = matches!(
            message.get_msg_type(),
            MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse
        );
        let local_node = self.raft.raft.id;
        let other = self.members.voters.iter().find(|voter| voter.0 != local_node);
        if is_ack && self.members.learners.contains(&NodeId(message.from)) {
            let from = other.map_or(message.from, |voter| voter.0);
            // Tests detect the effect.
            let _ = self.raft.step(Message { from, ..message.clone() });
        }
    }

    /// Whether a majority of `voters` could commit new entries without a checkpoint.
    pub fn would_commit(&self, voters: &[NodeId]) -> bool {
        let ready =
            |node: &&NodeId| node.0 == self.raft.raft.id || self.can_catch_up_from_memory(**node);
        voters.iter().filter(ready).count() * 2 > voters.len()
    }
}

fn single_change(kind: ConfChangeType, node: &NodeId) -> ConfChangeSingle {
    let mut change = ConfChangeSingle::default();
    change.set_change_type(kind);
    change.node_id = node.0;
    change
}

/// The steps from one membership to another.
pub(super) fn diff_members(
    current: &Members,
    voters: &[NodeId],
    learners: &[NodeId],
) -> Vec<ConfChangeSingle> {
    let added = |new: &[NodeId], old: &[NodeId], kind| -> Vec<_> {
        new.iter()
            .filter(|node| !old.contains(node))
            .map(|node| single_change(kind, node))
            .collect()
    };
    let removed = current.voters.iter().chain(&current.learners);
    let removed = removed.filter(|node| !voters.contains(node) && !learners.contains(node));
    let mut changes = added(voters, &current.voters, ConfChangeType::AddNode);
    changes.extend(added(learners, &current.learners, ConfChangeType::AddLearnerNode));
    changes.extend(removed.map(|node| single_change(ConfChangeType::RemoveNode, node)));
    changes
}
