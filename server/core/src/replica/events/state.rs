//! A snapshot of the cluster's leaders, members and archive. Comparing two snapshots yields the
//! events for the history. No I/O.

use std::collections::BTreeMap;

use archive::catalogue::End;
use serde::{Deserialize, Serialize};

use crate::mesh::events::EventKind;
use crate::metrics::archive::ArchiveStats;

/// Values of [`Member::duty`]. Each completes the message "node 1 is".
pub(super) const FULL_DUTY: &str = "undrained";
pub(super) const READ_REPLICA_DUTY: &str = "a read replica";

#[derive(Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct ClusterState {
    /// The cluster's ID. It differs after a restore, whose data has another cluster's history.
    pub id: String,
    /// The leader of shard 0, and its term.
    pub leader: (u64, u64),
    pub is_spread: bool,
    /// The known leaders of the other shards, if leaders are spread.
    pub shard_leaders: BTreeMap<u16, u64>,
    pub shard_count: usize,
    pub version: u16,
    pub nodes: BTreeMap<u64, Member>,
    pub archive: ArchiveState,
}

#[derive(Serialize, Deserialize)]
pub(super) struct Member {
    pub address: String,
    pub is_voter: bool,
    pub duty: String,
    /// `None`: it has been silent too briefly to tell.
    pub is_up: Option<bool>,
}

#[derive(Default, Serialize, Deserialize)]
pub(super) struct ArchiveState {
    /// `None` until the leader has tried the store.
    is_failing: Option<bool>,
    last_base_ms: Option<i64>,
    last_gap_ms: Option<i64>,
}

impl ClusterState {
    /// Replaces the state, except for what `new` does not know, and describes the changes.
    pub(super) fn advance(&mut self, new: ClusterState) -> Vec<(EventKind, String)> {
        let mut old = std::mem::replace(self, new);
        let members = if old.id == self.id {
            self.member_changes(&old)
        } else {
            old = ClusterState::default();
            vec![format!(
                "the history of this cluster begins, with nodes {}",
                comma_separated(self.nodes.keys())
            )]
        };
        let changes = [
            (EventKind::Member, members),
            (EventKind::Leader, self.leader_changes(&old)),
            (EventKind::Archive, self.archive.changes(&old.archive)),
        ];
        changes
            .into_iter()
            .flat_map(|(kind, messages)| messages.into_iter().map(move |it| (kind, it)))
            .collect()
    }

    fn member_changes(&mut self, old: &ClusterState) -> Vec<String> {
        let mut changes = Vec::new();
        for (node, member) in &mut self.nodes {
            let mut add = |event: &str| changes.push(format!("node {node} {event}"));
            let before = old.nodes.get(node);
            if before.is_none_or(|it| it.address != member.address) {
                add(&format!("{} {}", before.map_or("joined at", |_| "moved to"), member.address));
            }
            match (before.map_or(FULL_DUTY, |it| &it.duty), &member.duty[..]) {
                (old, new) if old == new => {}
                (READ_REPLICA_DUTY, FULL_DUTY) => add("is being promoted"),
                (_, new) => add(&format!("is {new}")),
            }
            if before.is_some_and(|it| it.is_voter) != member.is_voter {
                add(if member.is_voter { "became a voter" } else { "became a learner" });
            }
            let was_up = before.and_then(|it| it.is_up).unwrap_or(true);
            if *member.is_up.get_or_insert(was_up) != was_up {
                add(if was_up { "is unreachable" } else { "is reachable again" });
            }
        }
        let removed = old.nodes.keys().filter(|node| !self.nodes.contains_key(node));
        changes.extend(removed.map(|node| format!("node {node} was removed")));
        if old.version != self.version {
            changes.push(format!("the cluster version was raised to {}", self.version));
        }
        if old.shard_count != self.shard_count {
            changes
                .push(format!("{} shards were split into {}", old.shard_count, self.shard_count));
        }
        changes
    }

    fn leader_changes(&mut self, old: &ClusterState) -> Vec<String> {
        let mut changes = Vec::new();
        if old.is_spread != self.is_spread {
            changes.push(format!(
                "leaders are {}",
                if self.is_spread { "spread" } else { "together" }
            ));
        }
        let (node, term) = self.leader;
        if old.leader != self.leader {
            let scope = if self.is_spread { " of shard 0" } else { "" };
            let former = Some(old.leader.0).filter(|former| ![0, node].contains(former));
            let former =
                former.map_or(String::new(), |former| format!(", replacing node {former}"));
            changes.push(format!("node {node} became leader{scope} in term {term}{former}"));
        }
        let mut moved: BTreeMap<_, Vec<u16>> = BTreeMap::new();
        for shard in (1..self.shard_count as u16).filter(|_| self.is_spread) {
            let from = old.shard_leaders.get(&shard).copied().unwrap_or(old.leader.0);
            let to = *self.shard_leaders.entry(shard).or_insert(from);
            if from != to {
                moved.entry((from, to)).or_default().push(shard);
            }
        }
        changes.extend(moved.iter().map(|((from, to), shards)| {
            let noun = if shards.len() == 1 { "shard" } else { "shards" };
            let verb =
                if *from == 0 { "became".into() } else { format!("replaced node {from} as") };
            format!("node {to} {verb} leader of {noun} {}", comma_separated(shards.iter()))
        }));
        changes
    }
}

impl ArchiveState {
    pub(crate) fn from_stats(ArchiveStats { catalogue, error, .. }: &ArchiveStats) -> ArchiveState {
        let gap = catalogue.ranges.iter().rfind(|range| range.end == End::Gap);
        ArchiveState {
            is_failing: (error.is_some() || catalogue.is_whole()).then_some(error.is_some()),
            last_base_ms: catalogue.bases.last().map(|base| base.from.time_ms),
            last_gap_ms: gap.map(|range| range.last.time_ms),
        }
    }

    /// Describes the changes since `old`. The times never go back, since a new leader may have an
    /// older catalogue of the archive. The store's error is omitted: it may quote a URL.
    fn changes(&mut self, old: &ArchiveState) -> Vec<String> {
        let was_failing = old.is_failing == Some(true);
        let is_failing = *self.is_failing.get_or_insert(was_failing);
        self.last_base_ms = self.last_base_ms.max(old.last_base_ms);
        self.last_gap_ms = self.last_gap_ms.max(old.last_gap_ms);
        let changes = [
            (is_failing && !was_failing, "the archive is failing"),
            (was_failing && !is_failing, "the archive works again"),
            (self.last_gap_ms != old.last_gap_ms, "the archive has a new gap"),
            (self.last_base_ms != old.last_base_ms, "a base backup was completed"),
        ];
        changes.iter().filter(|(applies, _)| *applies).map(|(_, it)| it.to_string()).collect()
    }
}

fn comma_separated(numbers: impl Iterator<Item = impl ToString>) -> String {
    numbers.map(|number| number.to_string()).collect::<Vec<_>>().join(", ")
}
