//! Decides what clients may do on this node. A leader with a valid lease serves everything, a
//! follower serves reads after READONLY, and commands wait during transitions.
//!
//! A leader epoch is one period in which this node leads all shards. The coordinator is core 0.

use crate::replica::upgrade::NOT_RAISED;
use base::limits::UNCOMMITTED_BYTES_MAX;
use base::refusal::RefusalKind;
use engine::command::call::{Run, ServerCommand};
use engine::command::spec::CommandSpec;
use engine::command::spec::flag::{READONLY, WRITE};
use faults::Fault;
use replication::buggify::{Point, takes_rare_path};
use replication::group::{NodeId, Role};

use super::Serving;
use crate::connection::Connection;
use crate::context::Context;
use crate::context::lifecycle::{DrainStage, Stop};
use crate::mesh::lead::Lead;
use crate::mesh::members::ExclusionReason;
use crate::mesh::routing::forward::ForwardedHead;
use crate::mesh::spread::LocalLeadState;
use crate::replica::Replication;
use crate::replica::leadership::Leadership;
use crate::replica::leadership::Mode;
use crate::replica::members::Membership;
use crate::replica::replicas::Replicas;
use crate::replica::shard::ReplicaState;
use crate::replica::spread::admission::RoutingDecision;

pub(crate) const READ_ONLY: &str = "READONLY You can't write against a read only replica.";

impl Replication {
    pub(crate) fn serving_at(&self, context: &Context, now_ns: u64) -> Serving {
        if self.leadership.epoch.is_primary() {
            let summary = self.replicas.summary();
            let has_lease = self.leadership.is_epoch_open
                && !self.leadership.handed_over
                && now_ns < self.leadership.others_leased_until_ns(context)
                && now_ns < summary.leased_until_ns
                && summary.all_serving;
            return if has_lease { Serving::Everything } else { Serving::Waits };
        }
        let leader_view = match context.is_coordinator() {
            true => self.replicas.first_shard_leader(),
            false => self.leadership.leader_view,
        };
        let first_shard_state = self.shard_state(0);
        match leader_view.leader {
            _ if first_shard_state == Some(LocalLeadState::Serves) => Serving::Everything,
            _ if first_shard_state == Some(LocalLeadState::Holds) => Serving::Waits,
            _ if leader_view.is_own && self.leadership.settling.is_overdue => {
                Serving::AsReplica(None)
            }
            _ if leader_view.is_own => Serving::Waits,
            None if self.handover.awaits_leader() => Serving::Waits,
            _ if self.awaits_raise() => Serving::AsReplica(None),
            leader => Serving::AsReplica(leader),
        }
    }

    /// Whether commands wait for the groups, or for a hand-over.
    #[inline]
    pub(crate) fn are_commands_paused(&self) -> bool {
        self.replicas.is_grouped() && self.leadership.must_wait_for_raft(&self.replicas)
            || self.handover.holds_commands()
    }

    /// Whether replies must be held back: they are known to be current only if the lease is still
    /// valid when they are sent.
    pub(crate) fn withholds_replies(&self, context: &Context) -> bool {
        self.leadership.mode() == Mode::Single
            && !Fault::RepliesUnleased.is_injected()
            && matches!(self.leadership.serving(), Serving::Everything | Serving::Waits)
            && {
                let elapsed_ns = context.host.monotonic_ns().saturating_sub(context.now.mono_ns);
                self.serving_at(context, context.lease_now_ns() + elapsed_ns) == Serving::Waits
            }
            // A stopping node that is merely elected has a follower's replies, and may never serve.
            && (self.leadership.is_single_leader() || !context.lifecycle.is_draining())
    }

    /// Why clients are not served at this node now, if they are not.
    pub(crate) fn why_not_ready(&self, context: &Context) -> Option<&'static str> {
        if context.lifecycle.is_draining() || context.client_drain.stop != Stop::NotAsked {
            return Some("this node stops");
        }
        if let Some(reason) = self.membership.exclusion {
            return Some(reason.refusal().trim_start_matches("READONLY "));
        }
        if self.membership.is_removed {
            return Some(RefusalKind::Removed.text());
        }
        if context.client_drain.stage() != DrainStage::None {
            return Some("this node's clients are drained, until quoring-ctl undrain");
        }
        if context.system.is_sealed {
            return Some("this database is sealed, because another has replaced it");
        }
        if context.system.role.standby().is_some() && context.system.role.is_loading {
            return Some("this standby is loading its data; see INFO standby");
        }
        let incomplete = context.is_incomplete().then_some(RefusalKind::Incomplete.text());
        match self.leadership.serving() {
            Serving::AsReplica(_) if self.awaits_raise() => Some(NOT_RAISED),
            // With per-shard leaders, other shards are served even while shard 0 has no leader.
            _ if self.has_any_shard_leader() => incomplete,
            Serving::AsReplica(None) => Some("no node leads"),
            _ if self
                .replicas
                .iter()
                .next()
                .is_some_and(|it| it.1.group.is_leader_too_distant()) =>
            {
                Some("the round trip between the nodes is too long for election-timeout-ms")
            }
            Serving::Waits => Some("this node cannot tell whether it still leads"),
            Serving::Everything | Serving::AsReplica(Some(_)) => incomplete,
        }
    }

    /// Whether this node decides what expires and what is evicted. With per-shard leaders it does
    /// so in the shards that are not frozen.
    pub(crate) fn may_expire_and_evict(&self, context: &Context) -> bool {
        let serves = self.leadership.serving() == Serving::Everything
            || self.leadership.mode() == Mode::PerShard;
        // Entries that a stopping core starts now might never be committed.
        let is_shutting_down =
            context.lifecycle.is_draining() && !Fault::ExpiresStopping.is_injected();
        serves && !self.handover.holds_commands() && !is_shutting_down
    }

    /// Whether to refuse a forwarded command, because this core does not lead the shard or the
    /// command was sent in another leader epoch.
    #[inline]
    pub(crate) fn must_refuse(&self, context: &Context, head: &ForwardedHead) -> bool {
        match self.leadership.mode() {
            Mode::Standalone => false,
            Mode::PerShard => {
                self.routing_decision(head.shard, true) != RoutingDecision::Run
                    && !(head.is_replica_read() && self.has_readable_copy(context, head.shard))
            }
            Mode::Single => {
                let is_same_epoch =
                    head.epoch == self.leadership.epoch && self.leadership.epoch.is_primary();
                let is_replica_read =
                    head.reads_replica && head.spec.has(READONLY) && !head.spec.has(WRITE);
                !is_same_epoch && !is_replica_read && !Fault::FollowerAnswers.is_injected()
            }
        }
    }

    /// The error, if any, for a command at a node that is out of the cluster.
    pub(crate) fn exclusion_error_for(&self, spec: &CommandSpec) -> Option<&'static str> {
        let needs_cluster = matches!(spec.run, Run::Engine(_) | Run::Server(ServerCommand::Nodes))
            || spec.needs_primary();
        let is_follower = matches!(self.leadership.serving(), Serving::AsReplica(_));
        (self.membership.is_excluded() && is_follower && needs_cluster)
            .then(|| self.membership.exclusion_error())
    }

    /// Whether a client has reached this node at a replica port, with per-shard leaders.
    pub(crate) fn appears_as_replica(&self, context: &Context, connection: &Connection) -> bool {
        connection.is_at_replica_port(&context.config) && self.leadership.routes_by_slot()
    }

    /// Whether the single leader must end its epoch now.
    pub(crate) fn must_step_down(&self) -> bool {
        self.leadership.is_single_leader()
            && (self.replicas.summary().any_deposed || self.leadership.must_resign)
    }

    /// Whether each shard has its own leader, or is about to.
    pub(crate) fn has_shard_leaders(&self) -> bool {
        self.leadership.mode() == Mode::PerShard || self.spread.is_configured
    }

    /// `None` unless the shard has its own leader.
    pub(crate) fn shard_state(&self, shard: u16) -> Option<LocalLeadState> {
        (self.leadership.mode() == Mode::PerShard).then(|| self.spread.here(shard))
    }

    /// Whether this node executes the commands of a shard.
    pub(crate) fn serves(&self, shard: u16) -> bool {
        self.shard_state(shard)
            .map_or(!self.leadership.has_lost_leadership(), |it| it == LocalLeadState::Serves)
    }

    /// Whether no other node can have led a local shard since the last input arrived.
    pub(crate) fn holds_lease(&self, context: &Context, shard: u16) -> bool {
        match self.leadership.mode() {
            Mode::PerShard => self.is_leased(shard),
            Mode::Standalone | Mode::Single => !self.withholds_replies(context),
        }
    }

    /// The shards of this core that the node leads. `None` while one of them lacks its lease.
    pub(crate) fn led_shards(&self, context: &Context) -> Option<Vec<u16>> {
        let local_shards = context.local_shards();
        match self.leadership.mode() {
            Mode::PerShard => local_shards
                .filter(|it| self.replicas.is_executing(*it))
                .map(|it| self.is_leased(it).then_some(it))
                .collect(),
            Mode::Standalone | Mode::Single => Some(local_shards.collect()),
        }
    }

    /// The voters of a shard, as the coordinator knows them; empty if it does not.
    pub(crate) fn voters_of(&self, context: &Context, shard: u16) -> Vec<NodeId> {
        match self.leadership.mode() {
            Mode::Standalone => Some(vec![NodeId(context.node.node)]),
            Mode::Single => {
                self.replicas.first_shard_members().map(|members| members.voters.clone())
            }
            Mode::PerShard => self.spread.report_of(shard).map(|report| report.voters.clone()),
        }
        .unwrap_or_default()
    }

    #[inline]
    pub(crate) fn begin_turn(&mut self, now_ns: u64) {
        self.replicas.count_ticks(now_ns);
        self.links.begin_turn(now_ns);
        self.spread.lease_check_ns = now_ns;
    }

    /// Reads the clock again for lease checks. A lease must be valid when an input arrives, and the
    /// thread may have been paused since the event loop iteration began.
    #[inline]
    pub(crate) fn on_input(&mut self, context: &Context) {
        if self.leadership.mode() == Mode::PerShard {
            self.spread.lease_check_ns = context.now.mono_ns.max(context.host.monotonic_ns());
        }
    }
}

impl Membership {
    /// Whether this node is permanently out of the cluster, so that its data is stale.
    pub(crate) fn is_excluded(&self) -> bool {
        self.is_removed
    }

    pub(crate) fn exclusion_error(&self) -> &'static str {
        self.exclusion.map_or(base::refusal::REMOVED_REPLY, ExclusionReason::refusal)
    }
}

impl Leadership {
    /// Whether commands must wait: leadership is uncertain, or too much is uncommitted.
    pub(crate) fn must_wait_for_raft(&self, replicas: &Replicas) -> bool {
        self.serving() == Serving::Waits && self.mode() != Mode::PerShard
            || takes_rare_path(Point::UncommittedFull)
            || replicas.summary().uncommitted_bytes > UNCOMMITTED_BYTES_MAX
    }
}

impl Replicas {
    /// The leader of shard 0, which leads or will soon lead all shards. Coordinator only.
    pub(crate) fn first_shard_leader(&self) -> Lead {
        let Some((_, first_replica)) = self.iter().next() else { return Lead::default() };
        let is_elected = matches!(first_replica.state, ReplicaState::Elected { .. });
        Lead {
            leader: first_replica.group.leader(),
            is_own: is_elected || first_replica.group.role() == Role::Leader,
            ..Lead::default()
        }
    }
}
