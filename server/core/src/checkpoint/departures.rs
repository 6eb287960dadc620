//! The nodes that are stopping, as the archive sees them. `core/final_cut.rs` has the flow.

use std::collections::BTreeMap;

use replication::group::NodeId;

use crate::mesh::cuts::Departure;

#[derive(Default)]
pub struct Departures {
    /// This core was told to stop, and waits for the archive until then at most.
    pub waits_until_ns: Option<u64>,
    /// The node's stop waits no longer.
    pub may_stop: bool,
    /// The rest is of the coordinator. Stopping nodes, this one too, and when each last said so.
    pub nodes: BTreeMap<NodeId, (Departure, u64)>,
    pub final_cut: Option<FinalCut>,
    pub next_tick_ns: Option<u64>,
}

/// Writes are paused, since the stopping nodes take a majority with them.
#[derive(Clone, Copy)]
pub struct FinalCut {
    pub until_ns: u64,
    /// The archive's count of errors at which the attempt is given up.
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
