//! How far a core is in a change of the active cores.

use base::placement::ActiveCores;
use replication::group::NodeId;
use replication::ids::ShardId;

use crate::mesh::message::GroupMessages;
use crate::mesh::reassignment::Stage;

/// Beyond this size, a frozen core drops the messages of peers. Raft repeats them.
const HELD_BYTES_MAX: usize = 16 << 20;

#[derive(Default)]
pub(crate) struct ReassignmentState {
    /// The stage that this core was last ordered to reach, and the cores that are to be active.
    pub order: Option<(Stage, ActiveCores)>,
    /// The stage is `Frozen` or `Switched`.
    pub is_frozen: bool,
    /// At the coordinator: a change is under way, or is about to begin.
    pub is_directing: bool,
    /// The messages that peers have sent since the core froze.
    pub held_messages: GroupMessages,
}

impl ReassignmentState {
    #[cold]
    pub(crate) fn hold(&mut self, from: NodeId, shard: ShardId, message: &[u8]) {
        if self.held_messages.bytes() + message.len() <= HELD_BYTES_MAX {
            self.held_messages.push(from, shard, message);
        }
    }
}
