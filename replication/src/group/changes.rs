//! Proposes and applies membership changes. The `context` of each Raft configuration change carries
//! the new roster.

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
        self.propose_change(changes(&self.members, voters, learners), Vec::new())
    }

    /// Proposes one step towards this membership: adding, removing or promoting a node. Also sets
    /// the roster, even if no step is left. Only one change may be pending ([`Group::can_change`]).
    pub fn step_to(
        &mut self,
        voters: &[NodeId],
        learners: &[NodeId],
        roster: &Roster,
    ) -> Result<Index, Refusal> {
        let mut steps = changes(&self.members, voters, learners);
        // Adding an existing voter is a no-op that can carry the roster.
        let own = self.members.voters.first().ok_or(Refusal::Busy)?;
        steps.push(single(ConfChangeType::AddNode, own));
        steps.truncate(1);
        let mut said = Vec::new();
        roster.encode(&mut said);
        self.propose_change(steps, said)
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
        said: Vec<u8>,
    ) -> Result<Index, Refusal> {
        let mut change = ConfChangeV2::default();
        change.set_transition(ConfChangeTransition::Auto);
        change.set_changes(steps.into());
        change.context = said.into();
        let mut entry = raft::eraftpb::Entry::default();
        entry.set_entry_type(EntryType::EntryConfChangeV2);
        entry.data = change.write_to_bytes().map_err(|_| Refusal::Busy)?.into();
        self.append(entry)
    }

    /// Applies a committed change.
    pub(super) fn apply_change(&mut self, mut change: ConfChangeV2) {
        let all = change.changes.len();
        change.mut_changes().retain(|step| !self.lost.contains(&NodeId(step.node_id)));
        // The crate would read an emptied change as leaving joint consensus.
        let any = all == 0 || !change.changes.is_empty();
        // A version is never lowered, whatever was proposed.
        let version = self.version();
        let roster = Roster::decode(&change.context)
            .map(|roster| Roster { version: roster.version.max(version), ..roster });
        if any && let Ok(state) = self.raft.apply_conf_change(&change) {
            let roster = std::mem::take(&mut self.members.roster);
            self.members = Members { roster, ..state.into() };
        }
        if let Some(roster) = roster {
            let members = std::mem::take(&mut self.members);
            self.members = Members { roster, ..members }.without(&self.lost);
        }
        self.step_down_if_removed();
    }

    /// Steps down a leader that is no longer a voter. The crate would keep it leading, and fail.
    fn step_down_if_removed(&mut self) {
        let own = NodeId(self.raft.raft.id);
        let votes =
            self.members.voters.contains(&own) || self.members.voters_outgoing.contains(&own);
        if !votes && self.role() == Role::Leader {
            let term = self.raft.raft.term;
            self.raft.raft.become_follower(term, 0);
        }
    }

    /// Steps down. Any voter may be elected next, including this node.
    pub fn resign(&mut self) {
        if self.role() == Role::Leader {
            let term = self.raft.raft.term;
            self.raft.raft.become_follower(term, 0);
            self.settle();
        }
    }

    /// A reluctant node campaigns only if no other node does. It still votes, and still accepts a
    /// leadership transfer.
    pub fn set_reluctant(&mut self, reluctant: bool) {
        if std::mem::replace(&mut self.reluctant, reluctant) != reluctant {
            self.draw_election_timeout();
            self.settle();
        }
    }

    /// Sets the extra election delay. `ticks` must not exceed the initial value.
    pub fn set_patience(&mut self, ticks: usize) {
        if std::mem::replace(&mut self.config.patience_ticks, ticks) != ticks {
            self.draw_election_timeout();
            self.settle();
        }
    }

    /// How many entries a member lacks. `None` unless this node leads and the member is active.
    pub fn lag_of_member(&self, node: NodeId) -> Option<u64> {
        if self.role() != Role::Leader {
            return None;
        }
        let last = self.raft.raft.raft_log.last_index();
        if node.0 == self.raft.raft.id {
            return Some(0);
        }
        let progress = self.raft.raft.prs().get(node.0)?;
        progress.recent_active.then(|| last.saturating_sub(progress.matched))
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
        let has = |node: &NodeId| progress.get(node.0).map_or(0, |of_node| of_node.matched);
        let mut voters: Vec<u64> = self.members.voters.iter().map(has).collect();
        voters.sort_unstable_by(|a, b| b.cmp(a));
        let majority = voters.get(voters.len() / 2).copied().unwrap_or(u64::MAX);
        if !self.raft.raft.has_pending_conf() {
            return majority;
        }
        let behind = self.memory_behind().0;
        let matched = progress.iter().map(|(_, one)| one.matched);
        matched.filter(|matched| *matched == 0 || *matched >= behind).fold(majority, u64::min)
    }

    /// Whether a member is replicating, and lags by at most `entries_max`.
    pub fn is_close(&self, node: NodeId, entries_max: u64) -> bool {
        self.has_what_lacks(node) && self.lag_of_member(node).is_some_and(|lag| lag <= entries_max)
    }

    /// Whether a member is replicating, and all entries that it lacks are in memory (those on disk
    /// may be released). An up-to-date member is sent nothing and may stay in probe state, so
    /// recent activity suffices for it.
    fn has_what_lacks(&self, node: NodeId) -> bool {
        let (behind, last) = (self.memory_behind().0, self.last().0);
        let progress = self.raft.raft.prs().get(node.0);
        progress.is_some_and(|progress| {
            let follows = progress.state == ProgressState::Replicate
                || progress.recent_active && progress.matched == last;
            follows && progress.matched >= behind
        })
    }

    /// Planted bug: counts a learner's acknowledgement for a voter too.
    pub(super) fn count_for_voter(&mut self, message: &Message) {
        let confirms = matches!(
            message.get_msg_type(),
            MessageType::MsgAppendResponse | MessageType::MsgHeartbeatResponse
        );
        let own = self.raft.raft.id;
        let other = self.members.voters.iter().find(|voter| voter.0 != own);
        if confirms && self.members.learners.contains(&NodeId(message.from)) {
            let from = other.map_or(message.from, |voter| voter.0);
            // Tests detect the effect.
            let _ = self.raft.step(Message { from, ..message.clone() });
        }
    }

    /// Whether a majority of `voters` could commit new entries without a checkpoint.
    pub fn would_commit(&self, voters: &[NodeId]) -> bool {
        let ready = |node: &&NodeId| node.0 == self.raft.raft.id || self.has_what_lacks(**node);
        voters.iter().filter(ready).count() * 2 > voters.len()
    }
}

fn single(kind: ConfChangeType, node: &NodeId) -> ConfChangeSingle {
    let mut change = ConfChangeSingle::default();
    change.set_change_type(kind);
    change.node_id = node.0;
    change
}

/// The steps from one membership to another.
pub(super) fn changes(
    now: &Members,
    voters: &[NodeId],
    learners: &[NodeId],
) -> Vec<ConfChangeSingle> {
    let added = |new: &[NodeId], old: &[NodeId], kind| -> Vec<_> {
        new.iter().filter(|node| !old.contains(node)).map(|node| single(kind, node)).collect()
    };
    let gone = now.voters.iter().chain(&now.learners);
    let gone = gone.filter(|node| !voters.contains(node) && !learners.contains(node));
    let mut changes = added(voters, &now.voters, ConfChangeType::AddNode);
    changes.extend(added(learners, &now.learners, ConfChangeType::AddLearnerNode));
    changes.extend(gone.map(|node| single(ConfChangeType::RemoveNode, node)));
    changes
}
