//! Messages between the cores of one node. Only pointers and small values move.
//!
//! A gathering borrows shards from their owning cores to run one operation. A scatter instead
//! splits operations by key and runs them at the owners; a round runs several scatters as one
//! transaction. An entry is released once it is committed and its transaction is decided, so that
//! clients may see it. A ticket matches a reply to its request.

use std::sync::Arc;

use base::machine::io::ConnId;
use engine::args::{ArgsBatch, OwnedArgs};
use engine::command::spec::CommandSpec;
use engine::keyspace::waiters::Waiter;
use engine::keyspace::{KeyPlace, Shard};
use engine::reply::Protocol;
use engine::shared::SharedBytes;
use replication::group::NodeId;
use replication::ids::ShardId;
use replication::release::{CommitReport, Transaction};

use super::alignment::{Alignment, AlignmentState};
use super::archive::ArchiveMessage;
use super::claims::{Claim, Grant};
use super::core_request::{CoreRequest, CoreResponse, Requester};
use super::delegation::Delegation;
use super::growth::GrowthStep;
use super::lead::{CoordinatorMessage, CoreStatus, Drained, LeaderEpoch};
use super::members::{CoreMembers, PlanProgress};
use super::notifications::TrackingMessage;
use super::scatter::{PartReplies, Round, Scatter};
use super::scripts::{JobUpdate, ScriptMessage};
use super::spread::SpreadMessage;
use super::system::SystemMessage;
use crate::connection::publication::Publication;
use crate::metrics::slowlog::SlowCommand;
use base::placement::ShardSet;

pub enum Message {
    /// Several messages of one turn, in order. None of them is a parcel.
    Parcel(Vec<Message>),
    /// Run commands on the receiver's shards and answer each under its ticket.
    Run(Box<ForwardedCommands>),
    /// Replies to forwarded commands, released and ready to send.
    Answers(Box<Answers>),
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
    /// A follower's gathering, on its way to the owner of a lagging shard or back.
    Gather(Box<Gather>),
    /// Returns borrowed shards. If `gathering` is set, its origin gets `Released` later.
    Home {
        shards: Vec<Box<Shard>>,
        origin: u16,
        gathering: Option<u64>,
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
    Stand(Box<CoreStatus>),
    /// The coordinator's next leadership step, or a broadcast from any core.
    Word(Box<CoordinatorMessage>),
    /// A standalone server becomes a node.
    Growth(Box<GrowthStep>),
    /// The members of the sender's Raft groups.
    GroupsHave(Box<CoreMembers>),
    /// The sender's progress on the membership plan.
    Followed(Box<PlanProgress>),
    /// The sender has nothing in progress that would keep this node from handing over the
    /// leadership.
    Drained(Box<Drained>),
    /// The journal has made these records of the receiver's log durable.
    Journaled(replication::log::journal::RecordRange),
    /// A client has sent READONLY to this node.
    HasReaders,
    #[deprecated(note = "the cores share their latencies through `Host::log_device`")]
    LogLatency {
        ns: u64,
    },
    /// The state of the sender's log.
    Disk {
        from: u16,
        report: super::fitness::DiskReport,
    },
    #[deprecated = "use `Disk`"]
    Full {
        from: u16,
        full: bool,
    },
    /// The sender, and what it uses of the volume that all cores share.
    DiskUsage(Box<(u16, super::disk_usage::DiskUsage)>),
    /// A follower has timed out: disconnect its proxied clients.
    Silent {
        node: NodeId,
    },
    /// During shutdown: whether the sender has answered all its clients.
    Quiet {
        from: u16,
        quiet: bool,
    },
    /// The sender's parts of transactions are committed.
    Reports(Vec<CommitReport>),
    /// The gathering's writes to the sender's shards are released.
    Released {
        gathering: u64,
    },
    /// Lends a shard in which a key is ready for one of the receiver's blocked clients.
    Lend(Box<Loan>),
    /// A blocked client waits no more for these keys of the receiver's shards.
    Forget {
        db: u16,
        keys: OwnedArgs,
        waiter: Waiter,
    },
    /// Ends watches on keys of the receiver's shards.
    Unwatch(Vec<UnwatchedKey>),
    /// A command that the sender ran for the receiver's client was slow.
    Slow {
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
    /// A request broadcast to all cores, answered by `Told`.
    Ask {
        from: u16,
        ticket: u64,
        question: CoreRequest,
    },
    /// The response to an `Ask`.
    Told {
        ticket: u64,
        answer: CoreResponse,
    },
    /// Pub/sub messages for the receiver's subscribers. `Delivered` acknowledges them.
    Published {
        from: u16,
        publications: Vec<Arc<Publication>>,
    },
    Delivered {
        bytes: usize,
    },
    /// Client tracking and MONITOR events.
    News {
        from: u16,
        news: Box<TrackingMessage>,
    },
    /// Cancels the watch of a WAIT or WAITAOF.
    WaitEnded(Requester),
    Scripts(Box<ScriptMessage>),
    Jobs(Box<JobUpdate>),
    Search(Box<super::search::SearchMessage>),
    System(Box<SystemMessage>),
    /// For the coordinator.
    Event(Box<super::events::ClusterEvent>),
    Archive(Box<ArchiveMessage>),
    Standby(Box<super::standby::StandbyMessage>),
    Spread(Box<SpreadMessage>),
}

impl Message {
    /// The shards that it carries, for simulators.
    pub fn shards(&self) -> Vec<u16> {
        match self {
            Message::Parcel(messages) => messages.iter().flat_map(Message::shards).collect(),
            Message::Grant { grant: Grant::Lent { shard, .. }, .. } => vec![shard.id()],
            Message::Gather(gather) => gather.collected.iter().map(|shard| shard.id()).collect(),
            Message::Home { shards, .. } => shards.iter().map(|shard| shard.id()).collect(),
            Message::Lend(loan) => vec![loan.shard.id()],
            _ => Vec::new(),
        }
    }

    /// Whether it may not overtake commands that the sender forwarded before it.
    pub fn stays_behind_commands(&self) -> bool {
        use Message::{Ask, Claim, Delegations, Forget, Run, Unwatch, WaitEnded};
        matches!(
            self,
            Run(_)
                | Claim { .. }
                | Delegations(_)
                | Forget { .. }
                | Unwatch(_)
                | Ask { .. }
                | WaitEnded(_)
        )
    }
}

pub type UnwatchedKey = crate::connection::watched::WatchedKey;

/// The commands of one turn for shards of one other core, in the order in which they came.
#[derive(Default)]
pub struct ForwardedCommands {
    pub from: u16,
    /// The beginning of the turn that forwarded them.
    pub sent_ns: u64,
    pub heads: Vec<ForwardedHead>,
    /// The arguments of all commands.
    pub words: ArgsBatch,
}

/// One forwarded command, without its arguments.
#[derive(Clone, Copy)]
pub struct ForwardedHead {
    pub spec: &'static CommandSpec,
    pub conn: ConnId,
    pub ticket: u64,
    pub shard: u16,
    /// Location of `args[1]`, which is the key in nearly all commands.
    pub key_place: Option<KeyPlace>,
    pub db: u16,
    pub protocol: Protocol,
    /// CLIENT NO-TOUCH.
    pub no_touch: bool,
    /// CLIENT TRACKING holds for its keys.
    pub is_tracked: bool,
    /// READONLY.
    pub reads_replica: bool,
    /// The sender's leader epoch.
    pub period: LeaderEpoch,
    /// Locates its arguments in the batch: the command's number, and the argument count.
    pub words: (u32, u32),
}

/// Answers to forwarded commands, for connections of one core.
#[derive(Debug, Default, PartialEq, Eq)]
pub struct Answers {
    heads: Vec<AnswerHead>,
    bytes: Vec<u8>,
    /// Large strings to splice into the replies, by connection and ticket.
    pub shared: Vec<(ConnId, u64, SharedBytes)>,
}

/// A reply, and the large string to splice into it.
pub type AnswerRef<'a> = (&'a [u8], Option<&'a SharedBytes>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct AnswerHead {
    conn: ConnId,
    ticket: u64,
    len: usize,
}

impl Answers {
    pub fn push(&mut self, conn: ConnId, ticket: u64, (answer, shared): AnswerRef<'_>) {
        if let Some(bytes) = shared {
            self.shared.push((conn, ticket, bytes.clone()));
        }
        self.heads.push(AnswerHead { conn, ticket, len: answer.len() });
        self.bytes.extend_from_slice(answer);
    }

    pub fn bytes(&self) -> usize {
        self.bytes.len()
    }

    pub fn clear(&mut self) {
        self.heads.clear();
        self.bytes.clear();
        self.shared.clear();
    }

    /// Each answer with its connection and ticket, in the order in which they were pushed.
    pub fn iter(&self) -> impl Iterator<Item = (ConnId, u64, &[u8])> {
        let mut start = 0;
        self.heads.iter().map(move |head| {
            let from = start;
            start += head.len;
            (head.conn, head.ticket, &self.bytes[from..start])
        })
    }
}

/// The state of a gathering: the shards that core `origin` still needs, and those it has borrowed.
pub struct Gather {
    pub origin: u16,
    pub id: u64,
    /// Shards to be claimed, ascending.
    pub wanted: Vec<u16>,
    pub collected: Vec<Box<Shard>>,
    /// The leader epoch in which the gathering started.
    pub period: LeaderEpoch,
    /// Aborted: the collected shards are returned, and the gathering is retried.
    pub is_turned_back: bool,
    /// Leaders are spread, and a wanted shard is not served here.
    pub has_skipped: bool,
    /// Leaders are spread, and a follower copy will do for a shard that is not served here.
    pub accepts_copies: bool,
    /// The collected shards that came without a lease.
    pub copies: Vec<u16>,
    /// With per-shard leaders: the earliest lease expiry of the collected shards.
    pub leased_until_ns: u64,
    /// At a follower, for several shards.
    pub alignment: Option<Box<Alignment>>,
}

impl Gather {
    pub fn new(origin: u16, id: u64, wanted: Vec<u16>, period: LeaderEpoch) -> Box<Gather> {
        Box::new(Gather {
            origin,
            id,
            wanted,
            collected: Vec::new(),
            period,
            is_turned_back: false,
            has_skipped: false,
            accepts_copies: false,
            copies: Vec::new(),
            leased_until_ns: u64::MAX,
            alignment: None,
        })
    }

    pub(crate) fn add(&mut self, grant: Grant) {
        match grant {
            Grant::Lent { shard, leased_until_ns, alignment } => {
                match leased_until_ns {
                    0 => self.copies.push(shard.id()),
                    _ => self.leased_until_ns = self.leased_until_ns.min(leased_until_ns),
                }
                self.collected.push(shard);
                match (&mut self.alignment, alignment) {
                    (Some(merged), Some(granted)) => merged.merge(&granted),
                    (merged @ None, granted) => *merged = granted,
                    (Some(_), None) => {}
                }
            }
            Grant::Skipped => self.has_skipped = true,
            Grant::Refused => self.is_turned_back = true,
            Grant::Reserved { .. } | Grant::Kept => {}
        }
    }

    /// Whether its shards may be read together.
    pub fn is_aligned(&self) -> bool {
        self.alignment.as_ref().is_none_or(|alignment| alignment.state() == AlignmentState::Aligned)
    }
}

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
    /// Shards that it leads. Others are not in `bytes`.
    pub led: u16,
    pub rank: engine::keyspace::eviction::Rank,
}

/// A shard on its way to a client that waits for one of its keys.
pub struct Loan {
    pub(crate) shard: Box<Shard>,
    pub(crate) db: u16,
    pub(crate) key: Box<[u8]>,
    pub(crate) waiter: Waiter,
    /// The leader epoch in which the shard was lent.
    pub(crate) period: LeaderEpoch,
}

impl ForwardedHead {
    /// Whether it is a read from a replica port, with per-shard leaders.
    #[inline]
    pub(crate) fn is_replica_read(&self) -> bool {
        self.reads_replica && self.period == LeaderEpoch::SPREAD && self.spec.is_read()
    }
}
