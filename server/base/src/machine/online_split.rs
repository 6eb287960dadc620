//! What a node stores about online splits (`docs/adr/0095`).
//!
//! Old shards (parents) and new ones (children) share their numbers, logs and checkpoint folder.
//! Their indexes tell them apart: every child begins above all indexes of the parents.

use std::ops::Range;

use archive::online_split::{LoggedSplit, SplitPoint};
use replication::group::roster::Roster;
use replication::group::{Members, NodeId, SnapshotMeta};
use serde::{Deserialize, Serialize};

use crate::placement::ActiveCores;

/// A proposed split. It is the same on all nodes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct OnlineSplit {
    /// The revision of the roster. Each attempt has its own.
    pub revision: u64,
    pub point: SplitPoint,
    /// The first term of every child.
    pub term: u64,
    /// By parent: the leader and the voters, which its children inherit. Empty without a cluster.
    pub groups: Vec<(u64, Vec<u64>)>,
    /// The children's roster, encoded.
    pub roster: Vec<u8>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SplitHistory {
    /// The node takes no write until it knows whether the cluster has decided on this split.
    pub promised: Option<OnlineSplit>,
    /// The split that made the current shards.
    pub last: Option<OnlineSplit>,
    /// The index at which the parents of `last` began.
    pub previous_index: u64,
    /// Some child may have no checkpoint yet, so the parents' checkpoints and logs must stay.
    pub needs_parents: bool,
}

impl OnlineSplit {
    /// The number of shards before and after.
    pub fn counts(&self) -> (usize, usize) {
        (self.point.parents.len(), self.point.shards)
    }

    pub fn parent_of(&self, child: u16) -> usize {
        usize::from(child) * self.point.parents.len() / self.point.shards
    }

    /// Whether a node has no replica of this parent, and so none of its children.
    pub fn is_vacant_at(&self, parent: usize, node: u64) -> bool {
        self.groups.get(parent).is_some_and(|(_, voters)| !voters.contains(&node))
            && !self.decoded_roster().is_read_replica(NodeId(node))
    }

    fn decoded_roster(&self) -> Roster {
        Roster::decode(&self.roster).unwrap_or_default()
    }

    /// The position and members with which a child begins at this node.
    pub fn base_of(&self, child: u16, node: u64) -> SnapshotMeta {
        let (parent, roster) = (self.parent_of(child), self.decoded_roster());
        let members = self.groups.get(parent).map(|(_, voters)| Members {
            learners: roster.read_replicas().collect(),
            roster,
            is_vacant: self.is_vacant_at(parent, node),
            ..Members::of_voters(voters.iter().copied().map(NodeId))
        });
        let members = members.unwrap_or_default();
        SnapshotMeta { index: self.point.index, term: self.term, members, ended: None }
    }
}

impl SplitHistory {
    /// The history once `split` is decided.
    pub fn after(&self, split: OnlineSplit) -> SplitHistory {
        let previous_index = self.first_index();
        SplitHistory { promised: None, last: Some(split), previous_index, needs_parents: true }
    }

    /// The index at which the current shards began.
    pub fn first_index(&self) -> u64 {
        self.last.as_ref().map_or(0, |split| split.point.index)
    }

    /// The indexes of the current shards or, with their count, of the parents.
    pub fn indexes_of(&self, shard_count: usize) -> Range<u64> {
        match &self.last {
            Some(split) if shard_count < split.point.shards => {
                self.previous_index..split.point.index
            }
            _ => self.first_index()..u64::MAX,
        }
    }

    /// The split from whose parents a shard without a checkpoint is recovered.
    pub fn unsettled(&self) -> Option<&OnlineSplit> {
        self.last.as_ref().filter(|_| self.needs_parents)
    }

    pub fn for_archiver(&self, cores: ActiveCores) -> Option<LoggedSplit> {
        let (mut logged, point) = (LoggedSplit::default(), self.last.as_ref()?.point.clone());
        let count = point.parents.len();
        logged.owners = (0..count).map(|parent| cores.owner_of(parent, count)).collect();
        logged.point = point;
        logged.previous_index = self.previous_index;
        Some(logged)
    }
}
