//! The durable state of a Raft group: log entries, vote, membership and snapshot metadata, with
//! conversions to and from the types of the `raft` crate.

use bytes::Bytes;
use raft::eraftpb::{self, ConfState, EntryType, Snapshot};

use super::NodeId;
use super::roster::{Duty, Roster};
use crate::ids::{Index, Term};

/// One entry of a group's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Entry {
    pub index: Index,
    pub term: Term,
    pub kind: EntryKind,
    /// Empty in the first entry of a leader's term.
    pub payload: Bytes,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryKind {
    /// Application data.
    Data,
    /// A change of the members.
    Members,
}

/// A node's term and vote. Must be durable before any message that depends on it is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Vote {
    pub term: Term,
    pub voted_for: Option<NodeId>,
}

impl Vote {
    /// Whether this vote is at least as recent as `other`, and so may replace it.
    pub fn covers(&self, other: &Vote) -> bool {
        self.term > other.term || self.term == other.term && self.voted_for >= other.voted_for
    }
}

impl Default for Vote {
    fn default() -> Vote {
        Vote { term: Term(0), voted_for: None }
    }
}

/// A group's voters and learners. Joint consensus needs a majority of both voter sets.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Members {
    pub voters: Vec<NodeId>,
    pub learners: Vec<NodeId>,
    /// The old voters during joint consensus; otherwise empty.
    pub voters_outgoing: Vec<NodeId>,
    /// Outgoing voters that will be learners.
    pub learners_next: Vec<NodeId>,
    pub auto_leave: bool,
    /// This replica is no member and has dropped its data (`super::vacancy`). Never sent.
    pub is_vacant: bool,
    /// The nodes' addresses. Empty if never recorded, as in clusters created by older binaries.
    pub roster: Roster,
}

impl Members {
    pub fn of_voters(voters: impl IntoIterator<Item = NodeId>) -> Members {
        Members { voters: voters.into_iter().collect(), ..Members::default() }
    }

    /// Each list with the number of its nodes (u8) before it, flags (u8; 1: auto-leave, 2: vacant),
    /// and the roster if it has nodes.
    pub fn encode(&self, out: &mut Vec<u8>) {
        for list in [&self.voters, &self.learners, &self.voters_outgoing, &self.learners_next] {
            out.push(u8::try_from(list.len()).expect("a group has few members"));
            list.iter().for_each(|node| out.extend_from_slice(&node.0.to_le_bytes()));
        }
        out.push(u8::from(self.auto_leave) | u8::from(self.is_vacant) << 1);
        if self.roster != Roster::default() {
            self.roster.encode(out);
        }
    }

    /// Reads what [`Members::encode`] wrote, all of it.
    pub fn decode(bytes: &[u8]) -> Option<Members> {
        let mut rest = bytes;
        let mut list = || {
            let (count, tail) = rest.split_first()?;
            let (list, tail) = tail.split_at_checked(usize::from(*count) * 8)?;
            rest = tail;
            let (ids, _) = list.as_chunks::<8>();
            Some(ids.iter().map(|id| NodeId(u64::from_le_bytes(*id))).collect())
        };
        let (voters, learners) = (list()?, list()?);
        let (voters_outgoing, learners_next) = (list()?, list()?);
        let (&flags @ 0..=2, rest) = rest.split_first()? else { return None };
        let (auto_leave, is_vacant) = (flags == 1, flags == 2);
        let roster = match rest {
            [] => Roster::default(),
            rest => Roster::decode(rest)?,
        };
        Some(Members {
            voters,
            learners,
            voters_outgoing,
            learners_next,
            auto_leave,
            is_vacant,
            roster,
        })
    }

    /// Removes the nodes excluded by a forced quorum. If no voter remains, the survivor joined
    /// after this membership, and becomes the voter: it has the lowest ID not in `excluded`.
    pub fn without(mut self, excluded: &[NodeId]) -> Members {
        let sets = [&mut self.voters, &mut self.learners, &mut self.voters_outgoing];
        for set in sets.into_iter().chain([&mut self.learners_next]) {
            set.retain(|node| !excluded.contains(node));
        }
        self.roster.nodes.retain(|member| !excluded.contains(&member.node));
        if self.voters.is_empty() && !excluded.is_empty() {
            let survivor = (1..).map(NodeId).find(|node| !excluded.contains(node));
            self.learners.retain(|node| Some(*node) != survivor);
            self.voters.extend(survivor);
            self.voters_outgoing = Vec::new();
            self.learners_next = Vec::new();
            self.auto_leave = false;
        }
        // The survivor may have been a read replica.
        for member in self.roster.nodes.iter_mut().filter(|it| it.duty == Duty::ReadReplica) {
            if self.voters.contains(&member.node) {
                member.duty = Duty::Full;
            }
        }
        self
    }

    /// The learners that are to become voters, or to be removed.
    pub fn joining(&self) -> impl Iterator<Item = NodeId> {
        self.learners.iter().copied().filter(|node| !self.roster.is_read_replica(*node))
    }

    /// Whether voters, learners and roster equal `target`'s, outside joint consensus.
    pub fn is_as(&self, target: &Members) -> bool {
        let is_same_set = |left: &[NodeId], right: &[NodeId]| {
            left.len() == right.len() && left.iter().all(|node| right.contains(node))
        };
        self.voters_outgoing.is_empty()
            && is_same_set(&self.voters, &target.voters)
            && is_same_set(&self.learners, &target.learners)
            && self.roster == target.roster
    }

    pub fn contains(&self, node: NodeId) -> bool {
        [&self.voters, &self.learners, &self.voters_outgoing].iter().any(|set| set.contains(&node))
    }
}

/// Snapshot metadata: a log index, its term, and the membership at that index.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct SnapshotMeta {
    pub index: u64,
    pub term: u64,
    pub members: Members,
    /// The index from which the log has no valid parts of cross-shard transactions
    /// ([`crate::release::takeover`]). Sent in the checkpoint, not in Raft messages.
    pub ended: Option<Index>,
}

fn ids(nodes: &[NodeId]) -> Vec<u64> {
    nodes.iter().map(|node| node.0).collect()
}

fn nodes(ids: &[u64]) -> Vec<NodeId> {
    let mut nodes: Vec<NodeId> = ids.iter().copied().map(NodeId).collect();
    nodes.sort_unstable();
    nodes
}

impl From<&Members> for ConfState {
    fn from(members: &Members) -> ConfState {
        let mut state = ConfState::default();
        state.set_voters(ids(&members.voters));
        state.set_learners(ids(&members.learners));
        state.set_voters_outgoing(ids(&members.voters_outgoing));
        state.set_learners_next(ids(&members.learners_next));
        state.set_auto_leave(members.auto_leave);
        state
    }
}

impl From<ConfState> for Members {
    fn from(state: ConfState) -> Members {
        Members {
            voters: nodes(state.get_voters()),
            learners: nodes(state.get_learners()),
            voters_outgoing: nodes(state.get_voters_outgoing()),
            learners_next: nodes(state.get_learners_next()),
            auto_leave: state.get_auto_leave(),
            is_vacant: false,
            roster: Roster::default(),
        }
    }
}

impl SnapshotMeta {
    pub(super) fn without(self, excluded: &[NodeId]) -> SnapshotMeta {
        SnapshotMeta { members: self.members.without(excluded), ..self }
    }

    /// Decodes a snapshot message, whose data field carries the roster.
    pub(super) fn from_snapshot(snapshot: &Snapshot) -> SnapshotMeta {
        let metadata = snapshot.get_metadata();
        let mut members = Members::from(metadata.get_conf_state().clone());
        members.roster = Roster::decode(&snapshot.data).unwrap_or_default();
        SnapshotMeta { index: metadata.index, term: metadata.term, members, ended: None }
    }

    pub(super) fn to_snapshot(&self) -> Snapshot {
        let mut snapshot = Snapshot::default();
        let metadata = snapshot.mut_metadata();
        metadata.set_conf_state(ConfState::from(&self.members));
        metadata.index = self.index;
        metadata.term = self.term;
        let mut roster = Vec::new();
        self.members.roster.encode(&mut roster);
        snapshot.data = roster.into();
        snapshot
    }
}

impl From<&eraftpb::Entry> for Entry {
    fn from(entry: &eraftpb::Entry) -> Entry {
        let kind = match entry.get_entry_type() {
            EntryType::EntryNormal => EntryKind::Data,
            EntryType::EntryConfChange | EntryType::EntryConfChangeV2 => EntryKind::Members,
        };
        let (index, term) = (Index(entry.index), Term(entry.term));
        Entry { index, term, kind, payload: entry.data.clone() }
    }
}

impl From<&Entry> for eraftpb::Entry {
    fn from(entry: &Entry) -> eraftpb::Entry {
        let mut raw = eraftpb::Entry::default();
        raw.set_entry_type(match entry.kind {
            EntryKind::Data => EntryType::EntryNormal,
            // The only form that a group proposes.
            EntryKind::Members => EntryType::EntryConfChangeV2,
        });
        raw.index = entry.index.0;
        raw.term = entry.term.0;
        raw.data = entry.payload.clone();
        raw
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn members_are_read_back_whole_or_not_at_all() {
        let members = Members {
            voters: vec![NodeId(1), NodeId(0x0203)],
            learners: vec![],
            voters_outgoing: vec![NodeId(4)],
            learners_next: vec![NodeId(5)],
            auto_leave: true,
            is_vacant: false,
            roster: Roster::default(),
        };
        let mut bytes = Vec::new();
        members.encode(&mut bytes);
        let expected = b"\x02\x01\0\0\0\0\0\0\0\x03\x02\0\0\0\0\0\0\x00\
            \x01\x04\0\0\0\0\0\0\0\x01\x05\0\0\0\0\0\0\0\x01";
        assert_eq!(bytes, expected);
        assert_eq!(Members::decode(&bytes), Some(members.clone()));
        assert_eq!(Members::decode(&bytes[..bytes.len() - 1]), None);
        assert_eq!(Members::decode(&[&bytes[..], &[0]].concat()), None);
        assert_eq!(Members::decode(&[]), None);
        let mut member = members;
        member.roster.add(([127, 0, 0, 1], 7).into(), Default::default());
        let mut longer = Vec::new();
        member.encode(&mut longer);
        assert_eq!(longer[..bytes.len()], bytes);
        assert_eq!(Members::decode(&longer), Some(member));
    }

    #[test]
    fn a_survivor_is_sole_voter_of_memberships_before_it_joined() {
        let founders = Members::of_voters([1, 2, 3].map(NodeId));
        let voters = |excluded: &[u64]| {
            let excluded: Vec<NodeId> = excluded.iter().copied().map(NodeId).collect();
            founders.clone().without(&excluded).voters
        };
        assert_eq!(voters(&[]), [1, 2, 3].map(NodeId));
        assert_eq!(voters(&[1, 3, 4]), [NodeId(2)]);
        assert_eq!(voters(&[1, 2, 3, 5]), [NodeId(4)]);
        let learners = vec![NodeId(4), NodeId(6)];
        let learned = Members { learners, ..founders.clone() }.without(&[1, 2, 3, 5].map(NodeId));
        assert_eq!((learned.voters, learned.learners), (vec![NodeId(4)], vec![NodeId(6)]));
    }
}
