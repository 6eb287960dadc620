//! Requests that one core broadcasts to all cores, and their responses. They serve commands such as
//! INFO, CLIENT LIST and CONFIG SET, whose state is partitioned by core. Some are handled only by
//! the coordinator (core 0).

use std::collections::BTreeSet;
use std::sync::Arc;

use base::acl::log::{Entry, Refusal};
use base::machine::founding::GrowthOrder;
use engine::keyspace::notices::Client;
use replication::group::NodeId;
use replication::link::proof::Key;

use crate::connection::filter::ClientFilter;
use crate::connection::subscriptions::{Kind, Name};
use crate::mesh::archive::ArchiveCommand;
use crate::mesh::lead::FailoverRequest;
use crate::mesh::members::MembershipChange;
use crate::mesh::scripts::RunningFunction;
use crate::mesh::system::SettingsChange;
use crate::metrics::events::Event;
use crate::metrics::histogram::Histogram;
use crate::metrics::hotkeys;
use crate::metrics::slowlog::SlowEntry;
use crate::metrics::snapshot::Snapshot;
use crate::metrics::stages::SlowBatch;

/// A chunk of the checkpoint that replaces a lost shard. It may be empty, to ask for the progress.
#[derive(Debug)]
pub struct CheckpointUpload {
    pub term: u64,
    pub index: u64,
    pub file_bytes: u64,
    pub offset: u64,
    pub bytes: Vec<u8>,
}

#[derive(Clone, Debug)]
pub enum CoreRequest {
    /// The core's statistics, for INFO and metrics.
    Snapshot,
    /// The same with the sizes of its keys, which are counted anew if `waits`.
    SnapshotWithSizes {
        waits: bool,
    },
    ResetStats,
    Clients(ClientFilter),
    KillClients(ClientFilter),
    /// The text of a password that is, or may become, the cluster's.
    OfferedPassword(Vec<u8>),
    /// CLIENT UNBLOCK: id, and whether the client gets an error.
    Unblock {
        client_id: u64,
        error: bool,
    },
    /// The client with this id, for CLIENT TRACKING REDIRECT.
    RedirectTarget(u64),
    Settings(Vec<(String, Vec<u8>)>),
    /// The coordinator answers.
    ClusterSettings(Arc<SettingsChange>),
    /// CONFIG REWRITE has written the file.
    ConfigRewritten,
    /// ACL SAVE has written these lines.
    UsersSaved(Arc<base::acl::lines::UserLines>),
    /// `at_once` skips the leadership transfer.
    Shutdown {
        at_once: bool,
    },
    Failover(FailoverRequest),
    /// A membership change; the coordinator answers.
    Members(MembershipChange),
    /// Where the shards are, or where the balancer would move them.
    Shards {
        is_plan: bool,
    },
    /// The shard's core answers. Without an upload, it only checks that the shard is lost.
    RestoreShard(u16, Option<std::sync::Arc<CheckpointUpload>>),
    /// How far a split of the shards is.
    Split,
    /// NODES GROW; the coordinator answers.
    Grow(Box<GrowthOrder>),
    /// CLIENT PAUSE, until this monotonic time.
    Pause {
        until_ns: u64,
        all: bool,
    },
    Unpause,
    /// CLIENT DRAIN ON or OFF.
    ClientDrain(bool),
    Slowlog {
        count: usize,
    },
    /// A client of another core was refused a command or a login.
    Refused(Arc<Refusal>),
    AclLog {
        count: usize,
    },
    ResetAclLog,
    SlowlogLen,
    SlowStages {
        count: usize,
    },
    ResetSlowlog,
    /// COMMANDLOG, for large requests (0) or large replies (1).
    SizeLog {
        log: usize,
        count: usize,
    },
    SizeLogLen(usize),
    ResetSizeLog(usize),
    TrackHotkeys(hotkeys::HotkeysRequest),
    Hotkeys,
    CancelSave,
    Events,
    /// LATENCY RESET of these events, of all if there are none.
    ResetEvents(Vec<String>),
    Histograms,
    Debug(DebugSetting),
    /// Return free memory to the operating system.
    GiveMemoryBack,
    /// The client of the export with this id has disconnected.
    AbandonExport(i64),
    KillScripts,
    RunningFunction,
    Archive(ArchiveCommand),
    /// STANDBY STATUS.
    Standby,
    /// ENCRYPTION ROTATE or REWRAP; the coordinator answers.
    Encryption {
        rotates: bool,
    },
    /// ENCRYPTION STATUS; the coordinator answers.
    KeyStatus,
    Token(Box<TokenRotationStep>),
    /// Another core's subscriptions have changed.
    Subscriptions(SubscriptionChange),
    /// For WAIT and WAITAOF: which nodes have durably stored the log entries that this core has
    /// made visible to clients so far.
    Holders(WatchMode),
    /// Checkpoint all shards. With `wait`, the answer is sent on completion.
    Checkpoint {
        wait: bool,
    },
}

#[derive(Clone, Debug)]
pub enum CoreResponse {
    Done,
    Snapshot(Box<Snapshot>),
    /// Lines of CLIENT LIST, by client id.
    Clients(Vec<(u64, String)>),
    Client(Client),
    Count(u64),
    /// The ids of the clients that CLIENT KILL has closed. A proxied client is at two nodes, and
    /// either or both may report it.
    Killed(Vec<u64>),
    Function(Box<RunningFunction>),
    AclLog(Vec<Entry>),
    Slowlog(Vec<SlowEntry>),
    Hotkeys(Option<Box<hotkeys::Tracker>>),
    SlowStages(Vec<SlowBatch>),
    Events(Vec<(&'static str, Event)>),
    Histograms(Vec<(String, Histogram)>),
    /// The success or the error of a request.
    Outcome(Result<(), String>),
    Text(String),
    /// Additional nodes that have the watched entries. `first` marks the first answer.
    Holders {
        nodes: Vec<NodeId>,
        first: bool,
    },
    /// The answer is deferred.
    Later,
}

/// A step of a token rotation.
#[derive(Clone, Copy, Debug)]
pub enum TokenRotationStep {
    /// Accept this token too, and prefer it.
    Add(Key),
    /// Accept only this token. All members up to the given one have it.
    Commit(Key, NodeId),
}

/// The return address for a deferred answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Requester {
    pub core: u16,
    pub ticket: u64,
}

/// When a [`CoreRequest::Holders`] watch answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchMode {
    /// Whenever another node catches up, until cancelled.
    Always,
    /// Once, with the current state.
    Once,
    /// Once, after the entries are durable in this core's log, if it has one.
    OnceDurable,
}

/// A DEBUG option that applies to all cores.
#[derive(Clone, Copy, Debug)]
pub enum DebugSetting {
    ActiveExpire(bool),
    ScriptsMayDebug(bool),
    ListPackedThreshold(usize),
}

/// Subscriptions of a core's clients that have come or gone.
#[derive(Clone, Debug)]
pub struct SubscriptionChange {
    pub core: u16,
    pub kind: Kind,
    /// True for a subscribe, false for an unsubscribe.
    pub comes: bool,
    pub names: Arc<[Name]>,
}

/// The sum of the cores' counts, or the number of distinct clients that they have killed.
pub(crate) fn total_count(answers: &[CoreResponse]) -> u64 {
    let (mut sum, mut killed) = (0, BTreeSet::<u64>::new());
    for answer in answers {
        match answer {
            CoreResponse::Count(count) => sum += count,
            CoreResponse::Killed(ids) => killed.extend(ids),
            _ => {}
        }
    }
    sum + killed.len() as u64
}
