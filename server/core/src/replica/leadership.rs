//! This node's role as one core sees it: standalone, under a single leader, or with a leader per
//! shard, and what that allows the core to do for clients. The coordinator (core 0) keeps the cores
//! in step.
//!
//! Other code uses these predicates instead of testing the mode. `lead/serving.rs` has those that
//! also depend on leases.

use faults::Fault;
use replication::group::NodeId;

use super::lead::{Coordinator, LastReport, LeaderContact, Serving, Settling};
use crate::context::Context;
use crate::mesh::lead::{Lead, LeaderEpoch, SilentLeader};

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Mode {
    /// A server without peers.
    #[default]
    Standalone,
    /// One node leads all shards, so an operation may span them.
    Single,
    /// Each shard has its own leader, as in Redis Cluster (ADR 56).
    PerShard,
}

/// The path that a client's command takes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Admission {
    /// It runs on this node.
    Local,
    /// It is proxied to the leader, unless it is a read after READONLY.
    Follower,
    /// Its keys must share a slot, and it is redirected unless this node leads that slot.
    BySlot,
}

#[derive(Default)]
pub struct Leadership {
    mode: Mode,
    /// What clients may do in this turn. With a leader per shard it describes shard 0.
    serving: Serving,
    /// The leader, as the coordinator has announced it.
    pub(super) leader_view: Lead,
    /// The present or a former leader that no longer sends, as the coordinator has announced it.
    pub(crate) silent_leader: Option<SilentLeader>,
    /// The time at which `serving` last changed.
    pub(crate) serving_since_ns: u64,
    pub(super) contact: LeaderContact,
    pub(super) settling: Settling,

    // The leader epoch, which the cores of a single leader enter and leave together (ADR 16).
    pub(super) epoch: LeaderEpoch,
    /// All cores have entered the epoch.
    pub(super) is_epoch_open: bool,
    /// Leadership was transferred in this epoch, so its leases are invalid.
    pub(super) handed_over: bool,
    /// The epoch must end, because the mode or the number of shards changes.
    pub(super) must_resign: bool,
    /// The latest epoch that any core has ended.
    pub(super) last_ended_epoch: LeaderEpoch,
    /// All cores hold their leases until then, according to the coordinator.
    pub(super) others_leased_until_ns: u64,
    /// This core's last report to the coordinator.
    pub(super) last_report: LastReport,
    pub(super) coordinator: Coordinator,
}

impl Leadership {
    /// The initial state of a cluster member.
    pub(super) fn single(core_count: usize) -> Leadership {
        Leadership {
            mode: Mode::Single,
            coordinator: Coordinator::new(core_count),
            ..Leadership::default()
        }
    }

    pub(crate) fn mode(&self) -> Mode {
        self.mode
    }

    pub(super) fn set_mode(&mut self, mode: Mode) {
        self.mode = mode;
    }

    #[inline]
    pub(crate) fn admission(&self) -> Admission {
        match (self.mode, self.serving) {
            (Mode::PerShard, _) => Admission::BySlot,
            (_, Serving::AsReplica(_)) => Admission::Follower,
            _ => Admission::Local,
        }
    }

    /// Whether clients see this node as one of several masters, each with its own slots.
    pub(crate) fn routes_by_slot(&self) -> bool {
        self.mode == Mode::PerShard
    }

    /// Whether clients see this node as a master.
    pub(crate) fn leads(&self) -> bool {
        self.admission() != Admission::Follower
    }

    pub(crate) fn serving(&self) -> Serving {
        self.serving
    }

    /// Returns whether that is a change.
    pub(crate) fn set_serving(&mut self, serving: Serving) -> bool {
        std::mem::replace(&mut self.serving, serving) != serving
    }

    pub(crate) fn leader(&self, context: &Context) -> Option<NodeId> {
        match self.serving {
            Serving::AsReplica(leader) => leader,
            Serving::Everything => Some(NodeId(context.node.node)),
            Serving::Waits => self.leader_view.leader,
        }
    }

    /// Whether a leader is unknown, or has fallen silent.
    #[inline]
    pub(crate) fn is_in_doubt(&self, leader: Option<NodeId>) -> bool {
        leader.is_none_or(|leader| self.silent_leader.is_some_and(|it| it.node == leader))
    }

    /// A core's work on another core's shard is valid only if both are in the same epoch.
    #[inline]
    pub(crate) fn epoch(&self) -> LeaderEpoch {
        match self.mode {
            Mode::PerShard => LeaderEpoch::SPREAD,
            Mode::Standalone | Mode::Single => self.epoch,
        }
    }

    /// Whether this core is part of a node that leads all shards of a cluster.
    pub(crate) fn is_single_leader(&self) -> bool {
        self.epoch.is_primary()
    }

    /// Whether all cores have entered the leader epoch.
    pub(crate) fn is_epoch_open(&self) -> bool {
        self.is_epoch_open
    }

    pub(crate) fn is_in_epoch(&self, epoch: LeaderEpoch) -> bool {
        self.epoch == epoch
    }

    pub(crate) fn is_handing_over(&self) -> bool {
        self.leader_view.is_handing_over
    }

    /// Whether another node is, or is about to become, the leader of all shards. Unlike
    /// [`Self::has_lost_leadership`], it is false while a transfer may still fail.
    pub(crate) fn is_follower(&self) -> bool {
        self.mode == Mode::Single && !self.epoch.is_primary()
    }

    /// Whether the whole node must stop executing, because it has lost or transferred leadership.
    pub(crate) fn has_lost_leadership(&self) -> bool {
        self.mode == Mode::Single && (!self.epoch.is_primary() || self.handed_over)
    }

    /// Whether a read of several shards must check that it sees no partial transaction. A follower
    /// applies each shard's log independently.
    #[inline]
    pub(crate) fn needs_read_alignment(&self) -> bool {
        self.mode == Mode::Single
            && !self.epoch.is_primary()
            && !Fault::ReadsUnaligned.is_injected()
    }

    /// Names the set of shards whose leadership is lost together with this one's.
    pub(crate) fn failure_domain(&self, shard: u16) -> u16 {
        match self.mode {
            Mode::PerShard => shard,
            Mode::Standalone | Mode::Single => 0,
        }
    }

    pub(super) fn others_leased_until_ns(&self, context: &Context) -> u64 {
        match context.is_coordinator() {
            true => self.coordinator.others_leased_until_ns(self.epoch),
            false => self.others_leased_until_ns,
        }
    }
}
