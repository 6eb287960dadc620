//! Messages about cold values, for the core that owns their shard.

use engine::tier::Read;
use replication::group::NodeId;

pub struct ColdMessage(pub(crate) Step);

pub(crate) enum Step {
    /// For the archive, whose own message type is closed.
    Backfill(crate::mesh::archive::BackfillMessage),
    /// Another core has read a value for its client.
    Loaded(Read),
    /// A message from another node; see `super::peers`.
    Peer { from: NodeId, body: Vec<u8> },
}
