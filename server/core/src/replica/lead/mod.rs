//! Gaining, holding and transferring leadership of the Raft groups.
//!
//! - [`single_leader`]: one node leads all shards. Core 0, the [`coordinator`], synchronizes its
//!   cores.
//! - [`transitions`]: a replica's state machine. [`aside`]: avoids a reload after losing
//!   leadership.
//! - [`serving`]: what clients may do. [`handover`]: planned failover. [`stopping`]: shutdown.
//! - `barrier`: pauses clients. `subscribers`: a new leader waits for its predecessor's.
//! - `settling`: a node that cannot get all shards gives way. `contact`: a silent leader.
//! - [`growth`]: a standalone server becomes a one-node cluster.

pub mod aside;
pub(crate) mod barrier;
mod contact;
pub(crate) mod coordinator;
pub mod growth;
pub mod handover;
pub mod serving;
mod settling;
mod shard_handover;
pub(crate) mod single_leader;
pub mod stopping;
mod subscribers;
pub(crate) mod survival;
pub(crate) mod transitions;

use std::collections::BTreeMap;

use base::machine::founding::Founding;
use replication::group::NodeId;
use replication::ids::{Index, Term};

use self::barrier::{Barrier, Reason};
use crate::mesh::growth::IdleReport;
use crate::mesh::lead::{CoreStatus, Drained, LeaderEpoch, SilentLeader};
use crate::mesh::routing::fan_out::Requester;

/// What this node may do for clients at the moment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Serving {
    /// This node is standalone, or is the leader and has a valid lease.
    #[default]
    Everything,
    /// This node leads but may not act as leader now. Commands and replies wait.
    Waits,
    /// This node is a follower. Contains the leader, if known.
    AsReplica(Option<NodeId>),
}

/// The coordinator's view of all cores, including itself.
#[derive(Default)]
pub struct Coordinator {
    /// The last status of each core; `None` while a new report is awaited.
    statuses: Vec<Option<CoreStatus>>,
    /// The epoch that all cores were ordered to enter, until all have.
    opening_epoch: Option<LeaderEpoch>,
    announced_lease_ns: u64,
}

impl Coordinator {
    pub fn new(cores: usize) -> Coordinator {
        Coordinator { statuses: (0..cores).map(|_| None).collect(), ..Coordinator::default() }
    }

    fn all_cores(&self, predicate: impl Fn(&CoreStatus) -> bool) -> bool {
        self.statuses.iter().all(|status| status.as_ref().is_some_and(&predicate))
    }

    /// The cores that have reported that they do not lead all their shards.
    fn cores_without_their_shards(&self) -> Vec<u16> {
        let statuses = self.statuses.iter().flatten();
        statuses.filter(|status| status.ready.is_none()).map(|status| status.from).collect()
    }

    /// The earliest lease expiry of the other cores in this epoch.
    pub(crate) fn others_leased_until_ns(&self, epoch: LeaderEpoch) -> u64 {
        let lease_of = |status: &Option<CoreStatus>| match status {
            Some(status) if status.epoch == epoch => status.leased_until_ns,
            _ => 0,
        };
        self.statuses.iter().skip(1).map(lease_of).min().unwrap_or(u64::MAX)
    }
}

/// The coordinator's contact with the leader of shard 0, if that is another node.
#[derive(Default)]
pub(super) struct LeaderContact {
    leader: Option<NodeId>,
    last_heard_ns: u64,
    /// What the cores were last told.
    announced: Option<SilentLeader>,
}

/// How long this core has waited for one node to lead all shards.
#[derive(Default)]
pub(super) struct Settling {
    /// This node has led shard 0 for so many ticks without serving.
    elected_ticks: u64,
    /// That has taken too long, so clients are treated as if there were no leader.
    is_overdue: bool,
    leaderless_ticks: u64,
    /// Another core has seemed to hang for so many ticks.
    hung_ticks: u64,
    /// How often this node has recently given way, and when it last did.
    failure_count: u32,
    gave_way_ns: u64,
}

/// A core's last status report to the coordinator.
#[derive(Default)]
pub struct LastReport {
    epoch: LeaderEpoch,
    ready: Option<(u64, Vec<LogFingerprint>)>,
    leased_until_ns: u64,
    last_number: u64,
    /// False forces a new report.
    is_sent: bool,
}

/// Shard, term, last, decided and applied index, pending entry count, and whether all nodes have
/// the log. Compared to detect changes.
type LogFingerprint = (u16, u64, Index, Index, Index, usize, bool);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Stage {
    #[default]
    Idle,
    /// Clients are still served while a follower catches up.
    CatchingUp { deadline_ns: u64 },
    /// Commands are paused. The coordinator enforces the deadline.
    Draining { deadline_ns: u64 },
    /// Commands are paused while a standalone server becomes a cluster.
    Growing,
    /// The target was asked to campaign.
    Transferring { to: NodeId, deadline_ns: u64 },
    /// The transfer timed out, and this node campaigns again.
    Reclaiming { deadline_ns: u64 },
    /// Another node leads. Shutdown is delayed so that active clients learn of the change.
    Lingering { deadline_ns: u64, quiet_ns: u64, bytes_in: u64 },
}

/// The hand-over of one shard. It passes through `Draining` and `Transferring`.
#[derive(Default)]
struct ShardHandover {
    stage: Stage,
    /// `None`: the cluster returns to a single leader.
    target: Option<NodeId>,
    /// Consecutive attempts that timed out, and the earliest time for the next one.
    failures: u32,
    not_before_ns: u64,
}

/// The hand-overs of one core.
#[derive(Default)]
pub struct Handover {
    stage: Stage,
    /// The requested new leader; `None` for any up-to-date follower.
    target: Option<NodeId>,
    /// No transfer: the epoch ends in order to switch to per-shard leaders or to split shards.
    is_layout_change: bool,
    pub(crate) barrier: Barrier,
    subscribers: Subscribers,
    /// The node shuts down afterwards, whatever the outcome.
    is_shutdown: bool,
    /// When commands were paused.
    paused_since_ns: u64,
    /// Sequence number of the current pause.
    pause_id: u32,
    /// The caught-up followers that this core has reported during this pause.
    reported_caught_up: Option<Vec<NodeId>>,
    /// On the coordinator: the reports of the drained cores.
    drained: Vec<Drained>,
    /// The outcome of the last hand-over.
    last_outcome: Option<&'static str>,
    /// Completed hand-overs of all shards, plus transfers begun for single shards.
    done_count: u64,
    /// The coordinator has allowed shutdown to proceed.
    is_shutdown_allowed: bool,
    /// The stage changed, so the event loop must run again.
    wants_turn: bool,
    shutdown: ShutdownProgress,
    /// With a leader per shard: the shards that are handed over one by one.
    shards: BTreeMap<u16, ShardHandover>,
    /// A stopping node's deadline for handing over `shards`.
    shutdown_deadline_ns: Option<u64>,
}

impl Handover {
    /// Whether commands are paused for draining, as opposed to a missing lease.
    #[inline]
    pub(crate) fn holds_commands(&self) -> bool {
        self.barrier.stops_input()
    }

    /// Whether writes are paused so that the archive's final cut has all of them.
    pub(crate) fn holds_writes_for_final_cut(&self) -> bool {
        self.barrier.holds(Reason::FinalCut) && !faults::Fault::StandbyIgnoresFinalCut.is_injected()
    }

    /// Whether commands are paused for an online split.
    #[inline]
    pub(crate) fn is_splitting(&self) -> bool {
        self.barrier.holds(Reason::Split)
    }

    /// Whether commands are paused so that shards can be divided, or can pass to other cores.
    pub(crate) fn is_rearranging(&self) -> bool {
        self.is_splitting() || self.barrier.holds(Reason::Reassignment)
    }

    /// Whether neither the node's lead nor that of a single shard is being handed over.
    pub(crate) fn is_at_rest(&self) -> bool {
        self.is_idle()
            && self.shards.values().all(|shard| shard.stage == Stage::Idle)
            && !self.barrier.holds(Reason::Subscribers)
    }

    /// Whether a hand-over or the conversion into a cluster has paused commands.
    #[inline]
    pub(crate) fn is_draining(&self) -> bool {
        matches!(self.stage, Stage::Draining { .. } | Stage::Growing)
    }

    #[inline]
    pub fn is_growing(&self) -> bool {
        matches!(self.stage, Stage::Growing)
    }

    /// Whether every command executed on this core has a known outcome.
    pub(crate) fn has_drained(&self) -> bool {
        self.awaits_leader() || self.is_draining() && self.reported_caught_up.is_some()
    }

    /// Whether a planned election is running, so an unknown leader is no reason to refuse clients.
    pub(crate) fn awaits_leader(&self) -> bool {
        matches!(self.stage, Stage::Transferring { .. } | Stage::Reclaiming { .. })
    }

    /// `master_failover_state` of INFO.
    pub fn state(&self) -> &'static str {
        match self.stage {
            Stage::Idle | Stage::Growing | Stage::Lingering { .. } => "no-failover",
            Stage::CatchingUp { .. } | Stage::Draining { .. } => "waiting-for-sync",
            Stage::Transferring { .. } | Stage::Reclaiming { .. } => "failover-in-progress",
        }
    }

    /// The outcome of the last hand-over.
    pub fn last(&self) -> &'static str {
        self.last_outcome.unwrap_or("none")
    }

    /// Whether the node shuts down after the hand-over.
    pub fn stops(&self) -> bool {
        self.is_shutdown
    }

    pub fn is_idle(&self) -> bool {
        self.stage == Stage::Idle
    }

    /// Whether INFO reports a failover in progress.
    pub fn is_under_way(&self) -> bool {
        self.state() != "no-failover"
    }

    fn begin(&mut self, target: Option<NodeId>, deadline_ns: u64) {
        self.target = target;
        self.is_layout_change = false;
        self.enter(Stage::CatchingUp { deadline_ns });
    }

    fn enter(&mut self, stage: Stage) {
        self.barrier.release(Reason::Handover);
        self.barrier.release(Reason::Growth);
        match stage {
            Stage::Draining { .. } => self.barrier.hold(Reason::Handover),
            Stage::Growing => self.barrier.hold(Reason::Growth),
            _ => {}
        }
        self.stage = stage;
        self.wants_turn = true;
    }

    pub(crate) fn done_count(&self) -> u64 {
        self.done_count
    }

    pub(crate) fn wants_turn(&self) -> bool {
        self.wants_turn
    }

    pub(crate) fn on_turn(&mut self) {
        self.wants_turn = false;
    }

    pub(crate) fn shutdown_since_ns(&self) -> u64 {
        self.shutdown.since_ns
    }
}

/// The subscribers that move with a hand-over.
#[derive(Default)]
struct Subscribers {
    /// At the old leader: the epoch that was handed over, and its term.
    departure: Option<(LeaderEpoch, Term)>,
    /// At the next leader's coordinator: that term, and the number of subscribers.
    notice: Option<(Term, u64)>,
    /// At the new leader: the epoch in which this core accepts the subscribers of a term.
    accepted: Option<(LeaderEpoch, Term)>,
    /// The last epoch whose commands were held.
    held_epoch: LeaderEpoch,
    wait: Option<SubscriberWait>,
}

/// The coordinator's wait for the subscribers.
struct SubscriberWait {
    epoch: LeaderEpoch,
    missing_count: u64,
    /// It ends if no subscriber arrives until the first time, and at the second in any case.
    quiet_until_ns: u64,
    deadline_ns: u64,
    /// The cores that have yet to confirm the end. `None` before they were asked.
    open_cores: Option<usize>,
}

/// Shutdown progress of the node's cores. A core is quiet when it owes no replies.
#[derive(Default)]
pub struct ShutdownProgress {
    /// On the coordinator: the quiet cores.
    quiet_cores: Vec<u16>,
    /// Whether this core last reported itself quiet.
    reported_quiet: bool,
    all_quiet: bool,
    /// When this core stopped accepting commands.
    pub(super) since_ns: u64,
}

/// One core's state while a standalone server becomes a cluster node.
#[derive(Default)]
pub struct Growth {
    /// On the coordinator: where the reply to NODES GROW goes.
    pub(super) requester: Option<Requester>,
    /// On the coordinator: the new cluster's configuration, to be written to `node.toml`.
    bootstrap: Option<Founding>,
    /// On the coordinator: an online split excludes a conversion.
    pub(crate) is_splitting: bool,
    /// Contents of this core's next idle report.
    attempt: u32,
    poll: u32,
    was_busy: bool,
    /// This core has reported itself idle, and the conversion may go ahead on that report. So it
    /// must start no work, not even for blocked clients.
    is_quiesced: bool,
    /// Reports of all cores. One may arrive before the coordinator's `Hold`.
    reports: Vec<IdleReport>,
    /// The entry count of this core's shards after the final empty entries.
    final_entry_count: Option<u64>,
}
