//! Messages between cores that are private to this crate. `Message` is released and cannot grow,
//! so they travel in its variant `Cold`: see `Message::internal`.

use engine::tier::Read;
use replication::group::NodeId;
use replication::ids::{Index, ShardId};

use crate::mesh::lead::{LeaderEpoch, SubscriberStep};

pub struct ColdMessage(pub(crate) InternalMessage);

impl ColdMessage {
    /// Commands must not resume before the subscriptions that other cores have sent are known.
    pub(crate) fn stays_behind_commands(&self) -> bool {
        matches!(self.0, InternalMessage::Subscribers(_, SubscriberStep::Resume))
    }
}

pub(crate) enum InternalMessage {
    Backfill(crate::mesh::archive::BackfillMessage),
    Subscribers(LeaderEpoch, SubscriberStep),
    /// The sender's log has entries of the receiver's shard after `covered`, from an earlier start.
    LogPinned {
        from: u16,
        shard: ShardId,
        covered: Index,
    },
    /// The answer: the shard's checkpoints cover its entries up to this index.
    LogCovered(ShardId, Index),
    /// A follower needs a further index of the shard for a checkpoint.
    EntryRequested(u16),
    /// Another core has read a value for its client.
    Loaded(Read),
    /// A message about cold values from another node.
    Peer {
        from: NodeId,
        body: Vec<u8>,
    },
}
