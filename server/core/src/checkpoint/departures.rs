//! Tracks stopping nodes, so that their last writes reach the archive. See `core/final_cut.rs`.

use std::collections::BTreeMap;

use replication::group::NodeId;

use crate::mesh::cuts::Departure;

#[derive(Default)]
pub struct Departures {
    /// During shutdown, the deadline for waiting for the archive.
    pub waits_until_ns: Option<u64>,
    /// Shutdown no longer waits for the archive.
    pub may_stop: bool,
    /// Coordinator core only, from here on. Stopping nodes (also this one) and their last report.
    pub nodes: BTreeMap<NodeId, (Departure, u64)>,
    pub final_cut: Option<FinalCut>,
    pub next_tick_ns: Option<u64>,
}

/// A last cut with writes paused, because no majority remains once the nodes have stopped.
#[derive(Clone, Copy)]
pub struct FinalCut {
    pub until_ns: u64,
    /// The archive's error count at which the attempt is abandoned.
    pub errors_max: u64,
}

impl Departures {
    pub fn wake_ns(&self) -> u64 {
        self.next_tick_ns.or(self.waits_until_ns).unwrap_or(u64::MAX)
    }

    pub fn stage_of(&self, node: NodeId) -> Option<Departure> {
        self.nodes.get(&node).map(|(stage, _)| *stage)
    }

    pub fn in_stage(&self, stage: Departure) -> impl Iterator<Item = NodeId> {
        self.nodes.iter().filter(move |(_, it)| it.0 == stage).map(|(node, _)| *node)
    }
}
