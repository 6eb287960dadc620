//! Messages between cores and between nodes in spread mode, where each shard has its own leader.
//!
//! Integers are little-endian, and u64 unless noted. A node list is a length (u8) and the node ids.
//!
//! | message | bytes |
//! | --- | --- |
//! | reports | stopping u8, the zone's length u8, the zone; then any number of reports |
//! | a report | shard u16, over u8; term, index, revision, keys, bytes, load; voters, learners |
//! | a goal | revision u64, leader u64 (0: any), voters |
//!
//! A goal is a shard's target placement. The coordinator is core 0; a shard's owner is the core
//! that runs its Raft group.

use base::machine::io::ConnId;
use replication::group::NodeId;
use replication::group::roster::take;

use super::cuts::CutMessage;
use super::kinds::{SHARD_REPORTS, TARGET_PLACEMENT};

/// This node's leadership state for a shard, as announced by the owning core.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum LocalLeadState {
    #[default]
    No,
    /// It leads, and commands wait: for a lease, for its log, or for a hand-over.
    Holds,
    Serves,
}

/// A node has served a shard in a term.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LeaderClaim {
    pub node: NodeId,
    pub term: u64,
    /// The node has stopped serving in that term.
    pub is_over: bool,
}

/// A leader's status report for its shard.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardReport {
    pub shard: u16,
    pub claim: LeaderClaim,
    /// A log index. The entries at `index` and `index - 1` are committed, were written in the term
    /// of `claim`, and have the reported membership.
    pub index: u64,
    /// The revision of the group's roster (its replicated member list).
    pub revision: u64,
    pub keys: u64,
    pub bytes: u64,
    /// Reads and changes of keys in a second.
    pub load: u64,
    pub voters: Vec<NodeId>,
    pub learners: Vec<NodeId>,
}

/// A node's own status, sent with its reports.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct NodeStatus {
    pub is_stopping: bool,
    pub zone: String,
}

/// A shard's target placement.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Goal {
    pub shard: u16,
    /// The roster revision on which the goal is based.
    pub revision: u64,
    pub voters: Vec<NodeId>,
    /// `None`: any of them.
    pub leader: Option<NodeId>,
}

pub enum SpreadMessage {
    /// From a shard's owner to all cores: this node's leadership state for the shard.
    Here(u16, LocalLeadState),
    /// Likewise: whether this node's follower copy may be read.
    ReplicaReadable(u16, bool),
    /// From a shard's owner to the coordinator.
    Reports(Vec<ShardReport>),
    /// From the coordinator to all.
    Claims(Vec<(u16, LeaderClaim)>),
    /// From the coordinator of a node with replica ports: shards whose voters have changed.
    Voters(Vec<(u16, Vec<NodeId>)>),
    /// From the coordinator to the owner of shards of which this node is not a member.
    Outside(Vec<ShardReport>),
    Goal(Goal),
    /// A step of an archive cut (a consistent point across all shards), with its sender.
    Cut(NodeId, CutMessage),
    /// A forwarded command was not run: its client is to ask that node.
    Moved {
        conn: ConnId,
        ticket: u64,
        slot: u16,
        to: NodeId,
    },
    /// From the coordinator to all: the size to which each shard may grow by using spare memory.
    Allowances(Vec<u64>),
    /// Some pub/sub messages from a peer were lost.
    MessagesLost,
    /// The writes of an operation that borrowed a shard may never commit.
    InDoubt {
        trip: u64,
    },
}

impl ShardReport {
    pub fn members(&self) -> impl Iterator<Item = NodeId> {
        self.voters.iter().chain(&self.learners).copied()
    }

    pub fn has(&self, node: NodeId) -> bool {
        self.members().any(|member| member == node)
    }

    /// Sort key: later reports compare greater.
    pub fn order(&self) -> (u64, u64, bool) {
        (self.claim.term, self.index, self.claim.is_over)
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.extend(self.shard.to_le_bytes());
        out.push(self.claim.is_over.into());
        let numbers =
            [self.claim.term, self.index, self.revision, self.keys, self.bytes, self.load];
        out.extend(numbers.into_iter().flat_map(u64::to_le_bytes));
        write_nodes(&self.voters, out);
        write_nodes(&self.learners, out);
    }

    fn decode(node: NodeId, rest: &mut &[u8]) -> Option<ShardReport> {
        let (shard, [is_over]) = (u16::from_le_bytes(take(rest)?), take(rest)?);
        let claim = LeaderClaim { node, term: read_u64(rest)?, is_over: is_over != 0 };
        let [index, revision, keys, bytes, load] = [(); 5].map(|()| read_u64(rest));
        let (voters, learners) = (read_nodes(rest)?, read_nodes(rest)?);
        let is_valid = voters.contains(&node) && !learners.iter().any(|it| voters.contains(it));
        is_valid.then_some(ShardReport {
            shard,
            claim,
            index: index.filter(|index| *index > 1)?,
            revision: revision?,
            keys: keys?,
            bytes: bytes?,
            load: load?,
            voters,
            learners,
        })
    }
}

impl NodeStatus {
    pub fn encode<'r>(&self, reports: impl Iterator<Item = &'r ShardReport>) -> Vec<u8> {
        let mut out = vec![self.is_stopping.into(), self.zone.len() as u8];
        out.extend(self.zone.as_bytes());
        reports.for_each(|report| report.encode(&mut out));
        out.push(SHARD_REPORTS);
        out
    }

    /// The sender's status, and its reports.
    pub fn decode(from: NodeId, mut body: &[u8]) -> Option<(NodeStatus, Vec<ShardReport>)> {
        let [is_stopping, length] = take(&mut body)?;
        let (zone, mut rest) = body.split_at_checked(length.into())?;
        let zone = String::from_utf8(zone.to_vec()).ok()?;
        let mut reports = Vec::new();
        while !rest.is_empty() {
            reports.push(ShardReport::decode(from, &mut rest)?);
        }
        let is_printable = zone.bytes().all(|byte| byte.is_ascii_graphic());
        is_printable.then_some((NodeStatus { is_stopping: is_stopping != 0, zone }, reports))
    }
}

impl Goal {
    pub fn encode(&self) -> Vec<u8> {
        let numbers = [self.revision, self.leader.map_or(0, |node| node.0)];
        let mut out: Vec<u8> = numbers.into_iter().flat_map(u64::to_le_bytes).collect();
        write_nodes(&self.voters, &mut out);
        out.push(TARGET_PLACEMENT);
        out
    }

    pub fn decode(shard: u16, mut body: &[u8]) -> Option<Goal> {
        let rest = &mut body;
        let revision = read_u64(rest)?;
        let leader = read_u64(rest)?;
        let voters = read_nodes(rest)?;
        let leader = (leader != 0).then_some(NodeId(leader));
        (!voters.is_empty() && rest.is_empty()).then_some(Goal { shard, revision, voters, leader })
    }
}

fn read_u64(rest: &mut &[u8]) -> Option<u64> {
    take(rest).map(u64::from_le_bytes)
}

fn write_nodes(nodes: &[NodeId], out: &mut Vec<u8>) {
    out.push(u8::try_from(nodes.len()).expect("a group has few members"));
    out.extend(nodes.iter().flat_map(|node| node.0.to_le_bytes()));
}

fn read_nodes(rest: &mut &[u8]) -> Option<Vec<NodeId>> {
    let [count] = take(rest)?;
    (0..count).map(|_| read_u64(rest).filter(|number| *number > 0).map(NodeId)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn reports_and_goals_are_read_back_whole_or_not_at_all() {
        let (node, other) = (NodeId(2), NodeId(0x0103));
        let report = ShardReport {
            shard: 0x0405,
            claim: LeaderClaim { node, term: 7, is_over: true },
            index: 8,
            revision: 9,
            keys: 10,
            bytes: 11,
            load: 12,
            voters: vec![node],
            learners: vec![other],
        };
        let status = NodeStatus { is_stopping: true, zone: "a".into() };
        let message = status.encode([&report].into_iter());
        assert!(message.starts_with(b"\x01\x01a\x05\x04\x01\x07\0\0\0\0\0\0\0\x08"));
        let body = message.strip_suffix(&[SHARD_REPORTS]).unwrap();
        assert_eq!(NodeStatus::decode(node, body), Some((status, vec![report])));
        assert_eq!(NodeStatus::decode(other, body), None, "a learner leads nothing");
        assert!((4..body.len()).all(|end| NodeStatus::decode(node, &body[..end]).is_none()));

        let goal = Goal { shard: 3, revision: 1, voters: vec![node, other], leader: Some(other) };
        let message = goal.encode();
        let body = message.strip_suffix(&[TARGET_PLACEMENT]).unwrap();
        assert_eq!(Goal::decode(3, body), Some(goal));
        assert!((0..body.len()).all(|end| Goal::decode(3, &body[..end]).is_none()));
    }
}
