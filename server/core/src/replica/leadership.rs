//! This node's role: how the cluster is led, and what that allows a core to do for clients.
//!
//! Other parts ask these questions instead of testing the mode. `lead/serving.rs` has those that
//! also depend on leases.

use replication::fault::{Fault, is_planted};
use replication::group::NodeId;

use super::lead::{Coordinator, Serving, Told};
use crate::context::Context;
use crate::mesh::lead::{Lead, LeaderEpoch};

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
    pub(super) lead: Lead,

    // The leader epoch, which the cores of a single leader enter and leave together (ADR 16).
    pub(super) period: LeaderEpoch,
    /// All cores have entered the period.
    pub(super) is_open: bool,
    /// Leadership was transferred in this period, so its leases are void.
    pub(super) handed_over: bool,
    /// The period must end, because the mode or the number of shards changes.
    pub(super) resigns: bool,
    /// The latest period that any core has ended.
    pub(super) ended: LeaderEpoch,
    /// All cores hold their leases until then, according to the coordinator.
    pub(super) others_leased_until_ns: u64,
    /// This core's last report to the coordinator.
    pub(super) told: Told,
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
            Serving::Waits => self.lead.leader,
        }
    }

    /// A core's work on another core's shard is valid only if both are in the same period.
    #[inline]
    pub(crate) fn period(&self) -> LeaderEpoch {
        match self.mode {
            Mode::PerShard => LeaderEpoch::SPREAD,
            Mode::Standalone | Mode::Single => self.period,
        }
    }

    /// Whether this core is part of a node that leads all shards of a cluster.
    pub(crate) fn is_single_leader(&self) -> bool {
        self.period.is_primary()
    }

    /// Whether all cores have entered the leader epoch.
    pub(crate) fn is_open(&self) -> bool {
        self.is_open
    }

    pub(crate) fn is_in(&self, period: LeaderEpoch) -> bool {
        self.period == period
    }

    pub(crate) fn is_handing_over(&self) -> bool {
        self.lead.is_handing_over
    }

    /// Whether the whole node must stop executing, because it has lost or transferred leadership.
    pub(crate) fn has_left_lead(&self) -> bool {
        self.mode == Mode::Single && (!self.period.is_primary() || self.handed_over)
    }

    /// Whether a read of several shards could see part of a transaction, and needs an alignment.
    #[inline]
    pub(crate) fn applies_shards_apart(&self) -> bool {
        self.mode == Mode::Single && !self.period.is_primary() && !is_planted(Fault::ReadsUnaligned)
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
            true => self.coordinator.others_leased_until_ns(self.period),
            false => self.others_leased_until_ns,
        }
    }
}
