//! Tracks nodes that are shutting down, so that their last writes reach the archive (the continuous
//! backup) in a final cut, a consistent point across all shards. See `backup/final_cut.rs`.

use std::collections::BTreeMap;

use replication::group::NodeId;

use crate::mesh::cuts::ShutdownStage;

#[derive(Default)]
pub struct ShutdownTracker {
    /// During shutdown, the deadline for waiting for the archive.
    pub wait_deadline_ns: Option<u64>,
    /// Shutdown no longer waits for the archive.
    pub is_shutdown_allowed: bool,
    /// Coordinator core only, from here on. Stopping nodes (also this one) and their last report.
    pub stopping_nodes: BTreeMap<NodeId, (ShutdownStage, u64)>,
    pub final_cut: Option<FinalCut>,
    pub next_tick_ns: Option<u64>,
}

/// A last cut with writes paused, because no majority remains once the nodes have stopped.
#[derive(Clone, Copy)]
pub struct FinalCut {
    pub deadline_ns: u64,
    /// The archive's error count at which the attempt is abandoned.
    pub errors_max: u64,
}

impl ShutdownTracker {
    pub fn wake_ns(&self) -> u64 {
        self.next_tick_ns.or(self.wait_deadline_ns).unwrap_or(u64::MAX)
    }

    pub(crate) fn stage_of(&self, node: NodeId) -> Option<ShutdownStage> {
        self.stopping_nodes.get(&node).map(|(stage, _)| *stage)
    }

    pub(crate) fn nodes_in_stage(&self, stage: ShutdownStage) -> impl Iterator<Item = NodeId> {
        self.stopping_nodes.iter().filter(move |(_, it)| it.0 == stage).map(|(node, _)| *node)
    }
}
