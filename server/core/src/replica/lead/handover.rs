//! Planned leadership transfer, for FAILOVER and a leader's shutdown. New commands are paused,
//! executed ones are committed and answered, and the target is asked to campaign. This node then
//! acts as a follower. No write is lost, and every executed write gets its reply.
//!
//! ```text
//! CatchingUp ─ target nearly caught up → Draining ─ replies sent, target caught up → Transferring
//! Transferring ─ another node leads → done; at shutdown: Lingering → the node stops
//!              └ timeout → Reclaiming: this node is re-elected, and resumes
//! ```
//!
//! The coordinator (core 0) decides, and sends each [`HandoverStep`] to the other cores. All Raft
//! groups move to one node together, once no core has work in flight. Until then the leases stay
//! valid and aborting is free; once the target is asked to campaign, this term has no lease
//! (`Group::hand_over`). A core that has reported itself drained starts no work until the
//! coordinator allows it.

use base::limits::{
    HANDOVER_CLOSE_ENTRIES, HANDOVER_DRAIN_NS_MAX, HANDOVER_LINGER_NS_MAX, HANDOVER_QUIET_NS,
    HANDOVER_SYNC_NS_MAX,
};
use faults::Fault;
use replication::buggify::{Point, takes_rare_path};
use replication::group::{NodeId, Role};
use replication::ids::ShardId;

use super::Handover;
use super::Stage;
use crate::context::{COORDINATOR, Context};
use crate::mesh::kinds::HAND_OVER;
use crate::mesh::lead::{CoordinatorMessage, Drained, FailoverRequest, HandoverStep};
use crate::mesh::message::Message;
use crate::mesh::routing::fan_out::CoreRequest;
use crate::metrics::counters::Counter;
use crate::replica::Replication;
use crate::replica::leadership::Leadership;
use crate::replica::leadership::Mode;
use crate::replica::replicas::Replicas;
use crate::replica::shard::Replica;
use crate::store::Store;

/// How far long turns may postpone a hand-over's deadlines: the longest turn that peers tolerate.
const HANDOVER_DELAY_NS_MAX: u64 = 5_000_000_000;

impl Replication {
    /// Handles SIGTERM or SHUTDOWN. A leader first transfers leadership if a candidate is
    /// available, unless `at_once` is set or this is a repeated request.
    pub(crate) fn begin_shutdown(&mut self, context: &mut Context, at_once: bool) {
        context.host.note_stop_asked();
        let is_repeated = std::mem::replace(&mut self.handover.is_shutdown, true);
        if at_once || is_repeated || !self.replicas.is_grouped() {
            self.handover.begin_shutdown_drain(context);
        } else if self.leadership.mode() == Mode::PerShard {
            self.begin_per_shard_shutdown(context);
        } else if !context.is_coordinator() {
            // The coordinator got the same request, and decides when to stop.
            self.handover.shut_down_if_allowed(context);
        } else if !self.leadership.is_epoch_open()
            || self.leader_candidates(context).next().is_none()
        {
            self.broadcast_handover_step(context, &HandoverStep::Stop);
        } else if self.handover.is_idle() {
            self.handover.begin(None, context.now.mono_ns + HANDOVER_SYNC_NS_MAX);
        }
    }

    /// Pauses commands, and ends the leader epoch once all cores have drained.
    pub(crate) fn drain_for_layout_change(&mut self, context: &mut Context) {
        self.handover.is_layout_change = true;
        self.handover.drained.clear();
        self.broadcast_handover_step(
            context,
            &HandoverStep::Hold { hold: self.handover.pause_id + 1 },
        );
    }

    /// Executes a FAILOVER command.
    pub(crate) fn obey_failover(&mut self, context: &mut Context, request: FailoverRequest) {
        if !context.is_coordinator() || self.leadership.mode() == Mode::PerShard {
            return;
        }
        match request {
            FailoverRequest::Begin { to, sync_ns_max } if self.handover.is_idle() => {
                let timeout_ns = sync_ns_max.unwrap_or(HANDOVER_SYNC_NS_MAX);
                self.handover.begin(to, context.now.mono_ns.saturating_add(timeout_ns));
            }
            FailoverRequest::Begin { .. } => {}
            FailoverRequest::Abort if matches!(self.handover.stage, Stage::CatchingUp { .. }) => {
                self.abort_handover(context, "aborted");
            }
            FailoverRequest::Abort => {}
        }
    }

    /// CLUSTER FAILOVER and SENTINEL FAILOVER, at any core of any node. The request may get lost.
    pub(crate) fn request_handover(
        &mut self,
        context: &mut Context,
        leader: NodeId,
        to_self: bool,
    ) {
        if leader.0 != context.node.node {
            self.links.send(leader, ShardId(0), &[u8::from(to_self), HAND_OVER]);
            return;
        }
        let request = FailoverRequest::Begin { to: None, sync_ns_max: None };
        context.broadcast_to_cores(&CoreRequest::Failover(request));
        self.obey_failover(context, request);
    }

    pub(crate) fn on_handover_request(&mut self, context: &mut Context, to: Option<NodeId>) {
        let is_acceptable =
            |node| to.is_none_or(|to| to == node) && self.should_lead(context, node);
        if self.leadership.is_epoch_open() && self.leader_candidates(context).any(is_acceptable) {
            self.obey_failover(context, FailoverRequest::Begin { to, sync_ns_max: None });
        }
    }

    /// Executes a hand-over step ordered by the coordinator core.
    pub(crate) fn on_handover_step(&mut self, context: &mut Context, step: HandoverStep) {
        match step {
            HandoverStep::Hold { hold: pause_id } => {
                self.handover.pause_id = pause_id;
                self.handover.reported_caught_up = None;
                self.handover.paused_since_ns = context.now.mono_ns;
                let deadline_ns = context.now.mono_ns
                    + self.membership.drain_ns_max(context, HANDOVER_DRAIN_NS_MAX);
                self.handover.enter(Stage::Draining { deadline_ns });
            }
            HandoverStep::Resume { why } => self.abort_handover(context, why),
            HandoverStep::Transfer { to } => {
                self.handover.transfer(&mut self.replicas, &mut self.leadership, context, to)
            }
            HandoverStep::Stop => {
                self.handover.is_shutdown_allowed = true;
                self.handover.shut_down_if_allowed(context);
            }
        }
    }

    fn broadcast_handover_step(&mut self, context: &mut Context, step: &HandoverStep) {
        context.notify_other_cores(&CoordinatorMessage::HandOver(step.clone()));
        self.on_handover_step(context, step.clone());
    }

    /// Connected peers that may lead. Learners are excluded.
    pub(crate) fn leader_candidates(&self, context: &Context) -> impl Iterator<Item = NodeId> {
        let is_voter = |node: &NodeId| {
            let mut groups = self.replicas.iter().map(|(_, replica)| &replica.group);
            groups.all(|group| group.members().voters.contains(node))
        };
        let peers = self.membership.other_nodes().map(|(node, _)| node);
        let reachable =
            peers.filter(|node| self.links.is_linked(*node) && self.may_lead(context, *node));
        reachable.filter(is_voter)
    }

    fn is_acceptable_target(&self, context: &Context, node: NodeId) -> bool {
        self.handover.target.is_none_or(|target| target == node) && self.should_lead(context, node)
    }

    /// The lag, in entries, of the most up-to-date candidate.
    fn min_candidate_lag(&self, context: &Context) -> Option<u64> {
        let targets = self
            .leader_candidates(context)
            .filter(|node| self.is_acceptable_target(context, *node));
        targets.filter_map(|node| self.replicas.max_lag_of(node)).min()
    }

    /// Advances the hand-over. `subscribers`: how many are to move, once nothing is in flight here.
    pub(crate) fn drive_handover(&mut self, context: &mut Context, subscribers: Option<usize>) {
        let now_ns = context.now.mono_ns;
        // A long turn at any node delays the preparation. It must not make a shutdown skip it.
        let is_overdue = |context: &Context, deadline_ns: u64| {
            let is_delayed = !context.recently_busy_nodes().is_empty()
                && !Fault::LongTurnEndsHandover.is_injected();
            let is_past_limit = now_ns >= deadline_ns.saturating_add(HANDOVER_DELAY_NS_MAX)
                && !Fault::HandoverDelayUnlimited.is_injected();
            now_ns >= deadline_ns && !is_delayed || is_past_limit
        };
        match self.handover.stage {
            Stage::Idle | Stage::Growing => {}
            // A pause would keep the previous leader's subscribers from arriving.
            Stage::CatchingUp { .. } if self.handover.subscribers.wait.is_some() => {}
            Stage::CatchingUp { deadline_ns } => match self.min_candidate_lag(context) {
                Some(lag) if lag <= HANDOVER_CLOSE_ENTRIES && !self.has_subscriber_notice() => {
                    self.handover.drained.clear();
                    self.broadcast_handover_step(
                        context,
                        &HandoverStep::Hold { hold: self.handover.pause_id + 1 },
                    );
                }
                _ if is_overdue(context, deadline_ns) => {
                    self.abort_handover(context, "timeout waiting for a follower to catch up")
                }
                _ => {}
            },
            Stage::Draining { deadline_ns } => {
                self.report_if_drained(context, subscribers);
                let deadline_ns = match takes_rare_path(Point::HandoverGivenUp) {
                    true => now_ns,
                    false => deadline_ns,
                };
                if context.is_coordinator()
                    && !self.transfer_if_drained(context)
                    && is_overdue(context, deadline_ns)
                {
                    let why = "timeout waiting for pending commands";
                    self.broadcast_handover_step(context, &HandoverStep::Resume { why });
                }
            }
            Stage::Transferring { to, deadline_ns } => {
                if follows_other_node(&self.replicas, &self.leadership, context) {
                    self.handover.on_handed_over(context);
                } else if now_ns >= deadline_ns || takes_rare_path(Point::HandoverTakenBack) {
                    tracing::warn!(
                        core = context.id,
                        node = to.0,
                        "leadership transfer failed: the target node did not become leader"
                    );
                    self.reclaim_leadership(context);
                }
            }
            Stage::Reclaiming { deadline_ns } => {
                if follows_other_node(&self.replicas, &self.leadership, context) {
                    self.handover.on_handed_over(context);
                } else if self.leadership.is_epoch_open() && self.replicas.holds_all_leases(context)
                    || now_ns >= deadline_ns
                {
                    self.abort_handover(context, "timeout waiting for the target to become leader");
                }
            }
            Stage::Lingering { deadline_ns, quiet_ns, bytes_in } => {
                let bytes_in_now = context.counters.get(Counter::BytesIn);
                if bytes_in_now != bytes_in && now_ns < deadline_ns {
                    let quiet_ns = now_ns + HANDOVER_QUIET_NS;
                    self.handover.stage =
                        Stage::Lingering { deadline_ns, quiet_ns, bytes_in: bytes_in_now };
                } else if now_ns >= quiet_ns.min(deadline_ns) {
                    self.handover.stage = Stage::Idle;
                    self.handover.begin_shutdown_drain(context);
                }
            }
        }
    }

    /// Reports to the coordinator that this core has drained, and which followers are caught up.
    fn report_if_drained(&mut self, context: &mut Context, subscribers: Option<usize>) {
        if subscribers.is_none() && !Fault::HandoverUndrained.is_injected() {
            return;
        }
        let caught_up: Vec<NodeId> = self
            .leader_candidates(context)
            .filter(|node| self.replicas.max_lag_of(*node) == Some(0))
            .collect();
        if self.handover.reported_caught_up.as_ref() == Some(&caught_up) {
            return;
        }
        self.handover.reported_caught_up = Some(caught_up.clone());
        let drained = Drained {
            from: context.id,
            pause_id: self.handover.pause_id,
            caught_up,
            subscriber_count: subscribers.unwrap_or(0) as u64,
        };
        match context.is_coordinator() {
            true => self.handover.record_drained(drained),
            false => context.outbox.send(COORDINATOR, Message::Drained(Box::new(drained))),
        }
    }

    /// Starts the transfer once all cores have drained and the target is caught up.
    fn transfer_if_drained(&mut self, context: &mut Context) -> bool {
        let drained = &self.handover.drained;
        if self.handover.is_layout_change {
            self.leadership.must_resign = drained.len() == context.config.cores;
            self.handover.wants_turn |= self.leadership.must_resign;
            return self.leadership.must_resign;
        }
        let is_ready = |node: &NodeId| drained.iter().all(|core| core.caught_up.contains(node));
        let to = match drained.len() == context.config.cores {
            true => drained[0]
                .caught_up
                .iter()
                .find(|it| self.is_acceptable_target(context, **it) && is_ready(it)),
            false => None,
        };
        let Some(&to) = to else { return false };
        self.announce_subscribers(context, to, drained.iter().map(|it| it.subscriber_count).sum());
        self.broadcast_handover_step(context, &HandoverStep::Transfer { to });
        true
    }

    /// Handles a loss of leadership during a hand-over.
    pub(crate) fn on_deposed_in_handover(&mut self, context: &mut Context) {
        match self.handover.stage {
            // A core that has reported itself drained waits for the coordinator's decision.
            Stage::Draining { .. }
                if self.handover.reported_caught_up.is_some() && !context.is_coordinator() => {}
            Stage::CatchingUp { .. } | Stage::Draining { .. } => {
                let why = if self.handover.is_layout_change {
                    LAYOUT_CHANGE_REASON
                } else {
                    "leadership was already lost"
                };
                match context.is_coordinator() {
                    true => self.broadcast_handover_step(context, &HandoverStep::Resume { why }),
                    false => self.abort_handover(context, why),
                }
            }
            _ => {}
        }
    }

    fn reclaim_leadership(&mut self, context: &mut Context) {
        if self.handover.is_shutdown {
            return self.abort_handover(context, "timeout waiting for the target to become leader");
        }
        let deadline_ns = context.now.mono_ns + context.config.election_timeout_ns();
        let shards: Vec<u16> = self.replicas.iter().map(|(shard, _)| shard).collect();
        for shard in shards {
            if let Some(replica) = self.replicas.get_mut(shard) {
                replica.group.take_back();
            }
        }
        self.handover.enter(Stage::Reclaiming { deadline_ns });
    }

    /// Ends a hand-over that failed or was aborted.
    fn abort_handover(&mut self, context: &mut Context, why: &'static str) {
        if why != LAYOUT_CHANGE_REASON {
            let stops = self.handover.is_shutdown;
            tracing::warn!(
                core = context.id,
                shutting_down = stops,
                reason = why,
                "leadership transfer failed"
            );
        }
        self.handover.last_outcome = Some(why);
        self.handover.target = None;
        self.handover.enter(Stage::Idle);
        context.backpressure.mark_stalled();
        match self.handover.is_shutdown && context.is_coordinator() {
            true => self.broadcast_handover_step(context, &HandoverStep::Stop),
            false => self.handover.shut_down_if_allowed(context),
        }
    }
}

impl Handover {
    /// Starts a hand-over of all shards to any suitable node.
    pub(crate) fn hand_over_all(&mut self, context: &Context) {
        self.begin(None, context.now.mono_ns + HANDOVER_SYNC_NS_MAX);
    }

    /// With per-shard leaders: called when this core has handed over all the shards it could.
    pub(crate) fn linger(&mut self, context: &mut Context) {
        self.enter(lingering_stage(context));
        if context.is_coordinator() {
            context.notify_other_cores(&CoordinatorMessage::HandOver(HandoverStep::Stop));
        }
    }

    fn shut_down_if_allowed(&mut self, context: &mut Context) {
        let is_allowed =
            self.is_shutdown_allowed && self.is_idle() && self.shutdown_deadline_ns.is_none();
        if self.is_shutdown && is_allowed {
            self.begin_shutdown_drain(context);
        }
    }

    /// Records that a core has drained and will start no new work.
    pub(crate) fn record_drained(&mut self, drained: Drained) {
        if drained.pause_id == self.pause_id {
            self.drained.retain(|other| other.from != drained.from);
            self.drained.push(drained);
        }
    }

    fn transfer(
        &mut self,
        replicas: &mut Replicas,
        leadership: &mut Leadership,
        context: &Context,
        to: NodeId,
    ) {
        leadership.handed_over = !Fault::LeasesToldKept.is_injected();
        let shards: Vec<u16> = replicas.iter().map(|(shard, _)| shard).collect();
        self.enter(replicas.transfer_leadership(context, &shards, to));

        let waited_ns = context.now.mono_ns.saturating_sub(self.paused_since_ns);
        let waited_us = waited_ns / 1000;
        tracing::info!(core = context.id, node = to.0, waited_us, "leadership transfer started");
    }

    fn on_handed_over(&mut self, context: &mut Context) {
        let waited_ns = context.now.mono_ns.saturating_sub(self.paused_since_ns);
        let waited_us = waited_ns / 1000;
        tracing::info!(core = context.id, waited_us, "leadership transfer complete");
        self.last_outcome = Some("done");
        self.done_count += 1;
        self.target = None;
        self.enter(if self.is_shutdown { lingering_stage(context) } else { Stage::Idle });
        if self.is_shutdown && context.is_coordinator() {
            context.notify_other_cores(&CoordinatorMessage::HandOver(HandoverStep::Stop));
        }
        // Resume the clients whose commands were paused.
        context.backpressure.mark_stalled();
    }
}

/// Whether another node is known to lead each group.
fn follows_other_node(replicas: &Replicas, leadership: &Leadership, context: &Context) -> bool {
    let leader_view = match context.is_coordinator() {
        true => replicas.first_shard_leader(),
        false => leadership.leader_view,
    };
    leader_view.leader.is_some_and(|leader| leader.0 != context.node.node)
        && replicas.iter().all(|(_, replica)| {
            replica.group.role() == Role::Follower && replica.group.leader().is_some()
        })
}

impl Replicas {
    /// Asks a node to stand for election in these shards. Their leases end for this term.
    pub(super) fn transfer_leadership(
        &mut self,
        context: &Context,
        shards: &[u16],
        to: NodeId,
    ) -> Stage {
        for shard in shards {
            if let Some(replica) = self.get_mut(*shard)
                && replica.group.role() == Role::Leader
            {
                replica.group.hand_over(to);
            }
        }
        Stage::Transferring {
            to,
            deadline_ns: context.now.mono_ns + context.config.election_timeout_ns(),
        }
    }

    /// A node's largest lag, in entries, over this core's groups.
    fn max_lag_of(&self, node: NodeId) -> Option<u64> {
        let lags = self.iter().map(|(_, replica)| replica.group.lag_of(node));
        Some(lags.collect::<Option<Vec<u64>>>()?.into_iter().max().unwrap_or(0))
    }
}

const LAYOUT_CHANGE_REASON: &str = "the layout changes";

fn lingering_stage(context: &Context) -> Stage {
    Stage::Lingering {
        deadline_ns: context.now.mono_ns + HANDOVER_LINGER_NS_MAX,
        quiet_ns: context.now.mono_ns + HANDOVER_QUIET_NS,
        bytes_in: context.counters.get(Counter::BytesIn),
    }
}

/// Whether every entry in the shard's log is committed, and the outcome of its cross-shard
/// transaction, if any, is known.
pub(crate) fn is_fully_decided(store: &Store, shard: u16, replica: &Replica) -> bool {
    let last = replica.group.last();
    replica.group.committed() == last && store.release.point(ShardId(shard)) == last
}
