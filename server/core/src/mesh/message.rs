//! Messages between the cores of one node. Only pointers and small values move.
//!
//! `routes` describes trips, scatters and rounds. An entry is released once it is committed and its
//! transaction is decided, so that clients may see it. A ticket matches a reply to its request.

use std::sync::Arc;

use base::machine::io::ConnId;
use base::placement::ShardSet;
use engine::args::OwnedArgs;
use engine::keyspace::Shard;
use engine::keyspace::waiters::Waiter;
use engine::tier::Read;
use replication::group::NodeId;
use replication::ids::{Index, ShardId};
use replication::release::{CommitReport, Transaction};

use super::archive::{ArchiveMessage, BackfillMessage};
use super::growth::GrowthStep;
use super::lead::{
    CoordinatorMessage, CoreStatus, Drained, LeaderEpoch, SilentLeader, SubscriberStep,
};
use super::members::{CoreMembers, PlanProgress};
use super::message_log::MessageLogStep;
use super::notifications::TrackingMessage;
use super::reassignment::ReassignmentMessage;
use super::scripts::ScriptMessage;
use super::split::SplitMessage;
use super::spread::SpreadMessage;
use super::system::SystemMessage;
use crate::connection::publication::Publication;
use crate::mesh::routing::client_move::MoveMessage;
use crate::mesh::routing::delegation::{Delegation, LinkRequest};
use crate::mesh::routing::deposition::DepositionReport;
use crate::mesh::routing::fan_out::{CoreRequest, CoreResponse, Requester};
use crate::mesh::routing::follower_read::ReadPointMessage;
use crate::mesh::routing::forward;
use crate::mesh::routing::job::JobUpdate;
use crate::mesh::routing::outcomes::OutcomeMessage;
use crate::mesh::routing::scatter::{PartReplies, Round, Scatter};
use crate::mesh::routing::trip::{self, Claim, Grant, Wakeup};
use crate::metrics::slowlog::SlowCommand;

pub enum Message {
    /// Several messages of one turn, in order. None of them is a parcel.
    Parcel(Vec<Message>),
    ClientMove(MoveMessage),
    /// Run commands on the receiver's shards and answer each under its ticket.
    Run(Box<forward::ForwardedCommands>),
    /// Replies to forwarded commands, released and ready to send. An empty batch travels back
    /// with them, so that a core that only forwards need not allocate any.
    Answers(Box<forward::Answers>, Option<Box<forward::ForwardedCommands>>),
    /// Is answered by `OrderConfirmed` once the commands that were forwarded before it have run.
    OrderCheck(forward::OrderCheck),
    OrderConfirmed(forward::OrderCheck),
    /// Scripts and transactions for the receiver's shards, or on their way back to its clients.
    Delegations(Vec<Box<Delegation>>),
    /// Reads that the receiver runs now or refuses.
    Scatter(Arc<Scatter>),
    /// To the coordinator, which answers with `Round` or `ScatterRejected`.
    ForRound(Arc<Scatter>),
    Round(Arc<Round>),
    ScatterRejected {
        id: u64,
    },
    PartReplies(PartReplies),
    /// Each shard is answered by a `Grant`.
    Claim {
        claim: Claim,
        shards: ShardSet,
    },
    Grant {
        id: u64,
        grant: Grant,
    },
    /// A follower's trip, on its way to the owner of a lagging shard or back.
    Gather(Box<trip::Gather>),
    /// Returns borrowed shards. If `trip` is set, its origin gets `Released` later.
    ShardsReturned {
        shards: Vec<Box<Shard>>,
        origin: u16,
        trip: Option<u64>,
        /// The transaction that the participating shards' open entries belong to.
        transaction: Option<Arc<Transaction>>,
    },
    /// The log records that the sender wrote at startup are durable.
    Started,
    /// A shard of this follower was replaced by a checkpoint of the leader.
    ShardLoaded {
        loaded_ns: u64,
    },
    /// Messages of other nodes for groups of the receiver's shards.
    GroupMessages(Box<GroupMessages>),
    /// A core's leadership status, for the coordinator (core 0).
    CoreStatus(Box<CoreStatus>),
    /// The coordinator's next leadership step, or a broadcast from any core.
    Coordinator(Box<CoordinatorMessage>),
    /// A standalone server becomes a node.
    Growth(Box<GrowthStep>),
    /// The members of the sender's Raft groups.
    CoreMembers(Box<CoreMembers>),
    /// The sender's progress on the membership plan.
    PlanProgress(Box<PlanProgress>),
    /// The sender has nothing in progress that would keep this node from handing over the
    /// leadership.
    Drained(Box<Drained>),
    /// The journal has made these records of the receiver's log durable.
    Journaled(replication::log::journal::RecordRange),
    /// A client has sent READONLY to this node.
    HasReaders,
    /// A client of this node has blocked on a key.
    HasBlockingClients,
    /// The state of the sender's log.
    Disk {
        from: u16,
        report: super::fitness::DiskReport,
    },
    /// The sender, and what it uses of the volume that all cores share.
    DiskUsage(Box<(u16, super::disk_usage::DiskUsage)>),
    /// A follower is silent, so the receiver dismisses clients that the follower proxies.
    Silent {
        node: NodeId,
        silence: Silence,
    },
    /// During shutdown: whether the sender has answered all its clients.
    Quiet {
        from: u16,
        quiet: bool,
    },
    /// The sender's parts of transactions are committed.
    Reports(Vec<CommitReport>),
    /// The trip's writes to the sender's shards are released.
    Released {
        trip: u64,
    },
    /// Lends a shard in which a key is ready for one of the receiver's blocked clients.
    Lend(Box<Wakeup>),
    /// A blocked client waits no more for these keys of the receiver's shards.
    Forget {
        db: u16,
        keys: OwnedArgs,
        waiter: Waiter,
    },
    /// Ends watches on keys of the receiver's shards.
    Unwatch(Vec<UnwatchedKey>),
    /// A command that the sender ran for the receiver's client was slow.
    SlowCommand {
        conn: ConnId,
        slow: Box<SlowCommand>,
    },
    /// What the sender uses of the memory that all cores share.
    Memory {
        from: u16,
        report: MemoryReport,
    },
    /// Wakes an idle core, which then checks for fragmentation.
    CheckHeap,
    /// A request broadcast to all cores, answered by `Response`.
    Request {
        from: u16,
        ticket: u64,
        request: CoreRequest,
    },
    /// The response to a `Request`.
    Response {
        ticket: u64,
        response: CoreResponse,
    },
    /// Pub/sub messages for the receiver's subscribers. `Delivered` acknowledges them.
    Published {
        from: u16,
        publications: Vec<Arc<Publication>>,
    },
    Delivered {
        bytes: usize,
    },
    MessageLog(Box<MessageLogStep>),
    /// Client tracking and MONITOR events.
    Tracking {
        from: u16,
        update: Box<TrackingMessage>,
    },
    /// Cancels the watch of a WAIT or WAITAOF.
    WaitEnded(Requester),
    Scripts(Box<ScriptMessage>),
    Jobs(Box<JobUpdate>),
    Search(Box<crate::mesh::routing::search::SearchMessage>),
    System(Box<SystemMessage>),
    /// For the coordinator.
    Event(Box<super::events::ClusterEvent>),
    Archive(Box<ArchiveMessage>),
    Standby(Box<super::standby::StandbyMessage>),
    Spread(Box<SpreadMessage>),
    ReadPoint(Box<ReadPointMessage>),
    Split(Box<SplitMessage>),
    Reassignment(Box<ReassignmentMessage>),
    Backfill(Box<BackfillMessage>),
    Subscribers(LeaderEpoch, Box<SubscriberStep>),
    /// The sender once owned the receiver's shard, and its log has entries after `covered`.
    LogPinned {
        from: u16,
        shard: ShardId,
        covered: Index,
    },
    /// The shard's checkpoints cover its entries up to this index.
    LogCovered(ShardId, Index),
    /// A follower needs a further index of the shard for a checkpoint.
    EntryRequested(u16),
    /// From the coordinator: the leader that has fallen silent, or `None` once it is heard again.
    LeaderSilent(Option<SilentLeader>),
    Outcomes(Box<OutcomeMessage>),
    /// To all cores, after the end of this epoch.
    Deposition(LeaderEpoch, Box<DepositionReport>),
    /// To a stand-in: the turn that it has run has left records in the journal for it to write.
    JournalDue,
    /// To the coordinator: an operation that must follow its client's writes to other shards.
    ForLink(Box<LinkRequest>),
    /// To the owner, right after the round that has linked its shard's entry with this index.
    Linked(Box<LinkRequest>, Index),
    /// Another core has read a cold value for its client.
    ValueLoaded(Box<Read>),
    /// To a shard's new owner: work on its value files that the former owner has begun.
    ValueTaskDone(Box<engine::tier::Task>),
    /// A message about cold values from another node.
    ColdValues {
        from: NodeId,
        body: Vec<u8>,
    },
}

impl Message {
    /// The shards that it carries, for simulators.
    pub fn shards(&self) -> Vec<u16> {
        match self {
            Message::Parcel(messages) => messages.iter().flat_map(Message::shards).collect(),
            Message::Grant { grant: Grant::Lent { shard, .. }, .. } => vec![shard.id()],
            Message::Gather(gather) => gather.collected.iter().map(|shard| shard.id()).collect(),
            Message::ShardsReturned { shards, .. } => {
                shards.iter().map(|shard| shard.id()).collect()
            }
            Message::Lend(loan) => vec![loan.shard.id()],
            Message::Reassignment(message) => match &**message {
                ReassignmentMessage::Shards(all) => all.iter().map(|it| it.shard.id()).collect(),
                _ => Vec::new(),
            },
            Message::Split(message) => match &**message {
                SplitMessage::Children { shards, .. } => shards.iter().map(|it| it.id()).collect(),
                _ => Vec::new(),
            },
            _ => Vec::new(),
        }
    }

    /// Whether it may not overtake commands that the sender forwarded before it.
    pub(crate) fn stays_behind_commands(&self) -> bool {
        use Message::{Claim, Delegations, Forget, Request, Run, Unwatch, WaitEnded};
        matches!(
            self,
            Run(_)
                | Message::OrderCheck(_)
                | Claim { .. }
                | Delegations(_)
                | Forget { .. }
                | Unwatch(_)
                | Request { .. }
                | WaitEnded(_)
                | Message::ClientMove(MoveMessage::Verdict { .. })
        ) || matches!(self, Message::ReadPoint(it) if it.moves_shards())
            // Commands must not resume before the subscriptions of other cores are known.
            || matches!(self, Message::Subscribers(_, it) if matches!(**it, SubscriberStep::Resume))
            || matches!(self, Message::MessageLog(it)
                if matches!(**it, MessageLogStep::Resuming { .. }))
    }
}

/// How long a follower has been silent, and so which of its clients the leader dismisses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Silence {
    /// For an election timeout: the clients that are blocked, and would take an element.
    Brief,
    /// For the timeout of a link: all clients.
    Lasting,
}

pub type UnwatchedKey = crate::connection::watched::WatchedKey;

/// A batch of peer messages, in order of arrival.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct GroupMessages {
    heads: Vec<(NodeId, ShardId, usize)>,
    bytes: Vec<u8>,
}

impl GroupMessages {
    pub fn push(&mut self, from: NodeId, shard: ShardId, message: &[u8]) {
        self.heads.push((from, shard, message.len()));
        self.bytes.extend_from_slice(message);
    }

    /// Each message with the node that sent it and its shard.
    pub fn iter(&self) -> impl Iterator<Item = (NodeId, ShardId, &[u8])> {
        let mut start = 0;
        self.heads.iter().map(move |(from, shard, len)| {
            let begin = start;
            start += len;
            (*from, *shard, &self.bytes[begin..start])
        })
    }

    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }
}

/// A core's memory usage, broadcast to the other cores.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MemoryReport {
    /// Memory of shards and clients, including garbage.
    pub bytes: u64,
    /// What is deleted and not yet freed.
    pub garbage_bytes: u64,
    /// The core has keys that the eviction policy allows it to evict.
    pub can_evict: bool,
    /// Shards that it leads. Others are not in `bytes`. `u16::MAX` unless leaders are spread.
    pub led: u16,
    pub rank: engine::keyspace::eviction::Rank,
    /// With tiering: the memory that is not in `bytes`, and whether the core can move no more
    /// values to disk, and whether that is only temporary.
    pub uncounted_bytes: u64,
    pub is_offload_exhausted: bool,
    pub is_offload_blocked: bool,
}
