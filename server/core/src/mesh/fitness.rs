//! Cross-core messages about whether nodes are healthy enough to lead. Each core reports the state
//! of its disk to the coordinator (core 0), which ranks all nodes.

use std::collections::BTreeMap;

use replication::group::NodeId;

/// A reason why a node should not lead, from the mildest to the gravest. Nodes send the numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum UnfitReason {
    SlowDisk = 1,
    Setting = 2,
    Isolated = 3,
    DiskFull = 4,
}

impl UnfitReason {
    pub(crate) fn from_code(code: u8) -> Option<UnfitReason> {
        [UnfitReason::SlowDisk, UnfitReason::Setting, UnfitReason::Isolated, UnfitReason::DiskFull]
            .into_iter()
            .find(|it| *it as u8 == code)
    }

    /// The name shown in INFO.
    pub(crate) fn name(self) -> &'static str {
        match self {
            UnfitReason::SlowDisk => "slow_disk",
            UnfitReason::Setting => "setting",
            UnfitReason::Isolated => "isolated",
            UnfitReason::DiskFull => "disk_full",
        }
    }
}

impl std::fmt::Display for UnfitReason {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            UnfitReason::SlowDisk => "its disk is far slower than those of the other nodes",
            UnfitReason::Setting => "it cannot honour a setting of the cluster",
            UnfitReason::Isolated => "it does not reach the leader of shard 0",
            UnfitReason::DiskFull => "its log cannot grow",
        })
    }
}

/// The state of one core's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskReport {
    pub is_full: bool,
    /// The log has hardly any room left, even for deletions.
    pub is_spent: bool,
    /// Of the last second. `None`: nothing was written.
    pub latency_us: Option<u32>,
}

/// The coordinator's view of all nodes, its own included.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct FitnessRanking {
    pub unfit: BTreeMap<NodeId, UnfitReason>,
    /// The reason of the fittest node that can lead, if even that one is unfit.
    pub mildest_reason: Option<UnfitReason>,
    /// Neither this node nor any that it hears may lead, for example because all are drained.
    pub lacks_candidate: bool,
    /// No majority has space, so writes that may grow are refused.
    pub is_quorum_disk_full: bool,
    /// No majority has room even for deletions. A leader whose entries cannot be committed would
    /// stop serving reads too.
    pub is_quorum_spent: bool,
    /// The data fills the memory of a peer. A follower cannot refuse entries, so its leaders refuse
    /// the writes that need memory (ADR 123).
    pub has_outgrown_peer: bool,
}
