//! Cross-core messages about the fitness of nodes to lead.

use std::collections::BTreeMap;

use replication::group::NodeId;

/// A reason why a node should not lead, from the mildest to the gravest. Nodes send the numbers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Unfit {
    SlowDisk = 1,
    Setting = 2,
    Isolated = 3,
    DiskFull = 4,
}

impl Unfit {
    pub fn from_code(code: u8) -> Option<Unfit> {
        [Unfit::SlowDisk, Unfit::Setting, Unfit::Isolated, Unfit::DiskFull]
            .into_iter()
            .find(|it| *it as u8 == code)
    }

    /// The name shown in INFO.
    pub fn name(self) -> &'static str {
        match self {
            Unfit::SlowDisk => "slow_disk",
            Unfit::Setting => "setting",
            Unfit::Isolated => "isolated",
            Unfit::DiskFull => "disk_full",
        }
    }
}

impl std::fmt::Display for Unfit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Unfit::SlowDisk => "its disk is far slower than those of the other nodes",
            Unfit::Setting => "it cannot honour a setting of the cluster",
            Unfit::Isolated => "it does not reach the leader of shard 0",
            Unfit::DiskFull => "its log cannot grow",
        })
    }
}

/// The state of one core's log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct DiskReport {
    pub is_full: bool,
    /// Of the last second. `None`: nothing was written.
    pub latency_us: Option<u32>,
}

/// The coordinator's view of all nodes, its own included.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Ranking {
    pub unfit: BTreeMap<NodeId, Unfit>,
    /// The reason of the fittest node that can lead, if even that one is unfit.
    pub best: Option<Unfit>,
    /// No majority has space, so writes that may grow are refused.
    pub lacks_space: bool,
}
