//! Messages between cores that are private to this crate. They travel in `Message::Cold`: see
//! `Message::internal`.

use engine::tier::Read;
use replication::group::NodeId;
use replication::ids::{Index, ShardId};

use crate::mesh::lead::{LeaderEpoch, SilentLeader, SubscriberStep};
use crate::mesh::routing::delegation::LinkRequest;
use crate::mesh::routing::deposition::DepositionReport;
use crate::mesh::routing::fan_out::Requester;

/// A value whose type only the sending and the receiving code know.
pub(crate) type Opaque = Box<dyn std::any::Any + Send + Sync>;

pub struct ColdMessage(pub(crate) InternalMessage);

impl ColdMessage {
    /// Commands must not resume before the subscriptions that other cores have sent are known. A
    /// survey must see what its client's earlier commands have done.
    pub(crate) fn stays_behind_commands(&self) -> bool {
        matches!(
            self.0,
            InternalMessage::Subscribers(_, SubscriberStep::Resume) | InternalMessage::Question(..)
        )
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
    /// From the coordinator: the leader that has fallen silent, or `None` once it is heard again.
    LeaderSilent(Option<SilentLeader>),
    Outcomes(crate::mesh::routing::outcomes::OutcomeMessage),
    /// To all cores, after the end of this epoch.
    Deposition(LeaderEpoch, DepositionReport),
    /// To a stand-in: the turn that it has run has left records in the journal for it to write.
    JournalDue,
    /// To the coordinator: an operation that must follow its client's writes to other shards.
    ForLink(LinkRequest),
    /// To the owner, right after the round that has linked its shard's entry with this index.
    Linked(LinkRequest, Index),
    /// The question of a survey, and a core's answer with its ticket.
    Question(Requester, Opaque),
    Answer(u64, Opaque),
    /// Another core has read a value for its client.
    Loaded(Read),
    /// A message about cold values from another node.
    Peer {
        from: NodeId,
        body: Vec<u8>,
    },
}
