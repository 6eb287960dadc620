//! Messages about cold values, for the core that owns their shard.

use engine::tier::Read;
use replication::group::NodeId;

use crate::mesh::lead::{LeaderEpoch, SubscriberStep};

pub struct ColdMessage(pub(crate) Step);

impl ColdMessage {
    /// Commands must not resume before the subscriptions that other cores have sent are known.
    pub(crate) fn stays_behind_commands(&self) -> bool {
        matches!(self.0, Step::Subscribers(_, SubscriberStep::Resume))
    }
}

pub(crate) enum Step {
    /// For the archive, whose own message type is closed.
    Backfill(crate::mesh::archive::BackfillMessage),
    /// For a hand-over, likewise.
    Subscribers(LeaderEpoch, SubscriberStep),
    /// Another core has read a value for its client.
    Loaded(Read),
    /// A message from another node; see `super::peers`.
    Peer { from: NodeId, body: Vec<u8> },
}
