//! Keeps the entries after a checkpoint for the follower that is sent it. Without them it would
//! need another checkpoint, and under steady writes never catch up.

use base::limits::TRANSFER_YIELD_NS;
use faults::Fault;
use replication::group::fetch::CatchUpSource;
use replication::group::{Group, NodeId};
use replication::ids::Index;

/// One follower's claim on a leader's entries.
pub(crate) struct LogPin {
    pub node: NodeId,
    checkpoint: Index,
    /// Once the file has arrived: the last entry at that time, and the deadline for reaching it.
    target: Option<(Index, u64)>,
}

impl LogPin {
    pub(crate) fn new(node: NodeId, checkpoint: Index) -> LogPin {
        LogPin { node, checkpoint, target: None }
    }

    /// The file has arrived, and the log ends with `last`.
    pub(crate) fn until(mut self, last: Index, now_ns: u64) -> LogPin {
        if !Fault::PinEndsWithTransfer.is_injected() {
            self.target = Some((last, now_ns + TRANSFER_YIELD_NS));
        }
        self
    }

    /// The index after which the follower needs the entries that were logged during the transfer.
    /// Raft does not know it until the follower has answered.
    pub(crate) fn needed_after(&self, group: &Group) -> Option<Index> {
        let (target, _) = self.target?;
        let (_, matched) = group.progress().find(|(node, _)| *node == self.node)?;
        (matched < target).then(|| matched.max(self.checkpoint))
    }

    /// Returns whether the pin stays. The deadline bounds the memory of entries that the log lacks.
    pub(crate) fn on_tick(&mut self, group: &Group, now_ns: u64) -> bool {
        self.target.take_if(|(_, deadline_ns)| now_ns > *deadline_ns);
        self.needed_after(group).is_some() || group.catch_up_way(self.node) >= CatchUpSource::Log
    }
}
