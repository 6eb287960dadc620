//! Planned leadership transfer, for FAILOVER and a leader's shutdown. New commands are paused,
//! executed ones are committed and answered, and the target is asked to campaign. This node then
//! acts as a follower. No write is lost, and every executed write gets its reply.
//!
//! ```text
//! Approaching ─ target nearly caught up → Draining ─ replies sent, target caught up → Transferring
//! Transferring ─ another node leads → done; at shutdown: Lingering → the node stops
//!              └ timeout → TakingBack: this node is re-elected, and resumes
//! ```
//!
//! The coordinator core decides, and sends each [`Step`] to the other cores. All Raft groups move
//! to one node together, once no core has work in flight. Until then the leases stay valid and
//! aborting is free; once the target is asked to campaign, this term has no lease
//! (`Group::hand_over`). A core that has reported itself drained starts no work until the
//! coordinator allows it.

use base::limits::{
    HANDOVER_CLOSE_ENTRIES, HANDOVER_DRAIN_NS_MAX, HANDOVER_LINGER_NS_MAX, HANDOVER_QUIET_NS,
    HANDOVER_SYNC_NS_MAX,
};
use replication::buggify::{Point, is_taken};
use replication::fault::{Fault, is_planted};
use replication::group::{NodeId, Role};
use replication::ids::ShardId;

use super::Handover;
use super::Stage;
use crate::context::{COORDINATOR, Context};
use crate::mesh::kinds::HAND_OVER;
use crate::mesh::lead::{CoordinatorMessage, Drained, FailoverOrder, Step};
use crate::mesh::message::Message;
use crate::mesh::question::Question;
use crate::replica::Replication;
use crate::replica::leadership::Leadership;
use crate::replica::leadership::Mode;
use crate::replica::replicas::Replicas;
use crate::replica::shard::Replica;
use crate::store::Store;

impl Replication {
    /// Handles SIGTERM or SHUTDOWN. A leader first transfers leadership if a candidate is
    /// available, unless `at_once` is set or this is a repeated request.
    pub(crate) fn begin_stop(&mut self, context: &mut Context, at_once: bool) {
        context.host.note_stop_asked();
        let again = std::mem::replace(&mut self.handover.stops, true);
        if at_once || again || !self.replicas.is_grouped() {
            self.handover.drain(context);
        } else if self.leadership.mode() == Mode::PerShard {
            self.begin_spread_stop(context);
        } else if !context.is_coordinator() {
            // The coordinator got the same request, and decides when to stop.
            self.handover.stop_if_let(context);
        } else if !self.leadership.is_open() || self.candidates(context).next().is_none() {
            self.step_all(context, &Step::Stop);
        } else if self.handover.is_idle() {
            self.handover.begin(None, context.now.mono_ns + HANDOVER_SYNC_NS_MAX);
        }
    }

    /// Pauses commands, and ends the leader epoch once all cores have drained.
    pub(crate) fn drain_for_spread(&mut self, context: &mut Context) {
        self.handover.for_spread = true;
        self.handover.drained.clear();
        self.step_all(context, &Step::Hold { hold: self.handover.hold + 1 });
    }

    /// Executes a FAILOVER command.
    pub fn obey_failover(&mut self, context: &mut Context, order: FailoverOrder) {
        if !context.is_coordinator() || self.leadership.mode() == Mode::PerShard {
            return;
        }
        match order {
            FailoverOrder::Begin { to, sync_ns_max } if self.handover.is_idle() => {
                let most_ns = sync_ns_max.unwrap_or(HANDOVER_SYNC_NS_MAX);
                self.handover.begin(to, context.now.mono_ns.saturating_add(most_ns));
            }
            FailoverOrder::Begin { .. } => {}
            FailoverOrder::Abort if matches!(self.handover.stage, Stage::Approaching { .. }) => {
                self.end_handover(context, "aborted");
            }
            FailoverOrder::Abort => {}
        }
    }

    /// CLUSTER FAILOVER and SENTINEL FAILOVER, at any core of any node. The request may get lost.
    pub(crate) fn ask_hand_over(&mut self, context: &mut Context, leader: NodeId, to_self: bool) {
        if leader.0 != context.node.node {
            self.links.send(leader, ShardId(0), &[u8::from(to_self), HAND_OVER]);
            return;
        }
        let order = FailoverOrder::Begin { to: None, sync_ns_max: None };
        context.tell_others_of(&Question::Failover(order));
        self.obey_failover(context, order);
    }

    pub(crate) fn on_hand_over_asked(&mut self, context: &mut Context, to: Option<NodeId>) {
        let is_wanted = |node| to.is_none_or(|to| to == node) && self.is_willing(context, node);
        if self.leadership.is_open() && self.candidates(context).any(is_wanted) {
            self.obey_failover(context, FailoverOrder::Begin { to, sync_ns_max: None });
        }
    }

    /// Executes a hand-over step ordered by the coordinator core.
    pub(crate) fn on_handover_step(&mut self, context: &mut Context, step: Step) {
        match step {
            Step::Hold { hold } => {
                self.handover.hold = hold;
                self.handover.said = None;
                self.handover.held_since_ns = context.now.mono_ns;
                let until_ns = context.now.mono_ns
                    + self.membership.drain_ns_max(context, HANDOVER_DRAIN_NS_MAX);
                self.handover.enter(Stage::Draining { until_ns });
            }
            Step::Resume { why } => self.end_handover(context, why),
            Step::Transfer { to } => {
                self.handover.transfer(&mut self.replicas, &mut self.leadership, context, to)
            }
            Step::Stop => {
                self.handover.lets_stop = true;
                self.handover.stop_if_let(context);
            }
        }
    }

    fn step_all(&mut self, context: &mut Context, step: &Step) {
        context.tell_others(&CoordinatorMessage::HandOver(step.clone()));
        self.on_handover_step(context, step.clone());
    }

    /// Connected peers that may lead. Learners are excluded.
    pub(crate) fn candidates(&self, context: &Context) -> impl Iterator<Item = NodeId> {
        let votes = |node: &NodeId| {
            let mut groups = self.replicas.iter().map(|(_, replica)| &replica.group);
            groups.all(|group| group.members().voters.contains(node))
        };
        let others = self.membership.other_nodes().map(|(node, _)| node);
        let there =
            others.filter(|node| self.links.is_linked(*node) && self.may_lead(context, *node));
        there.filter(votes)
    }

    fn is_wanted(&self, context: &Context, node: NodeId) -> bool {
        self.handover.target.is_none_or(|target| target == node) && self.is_willing(context, node)
    }

    /// The lag, in entries, of the most up-to-date candidate.
    fn closest_follower(&self, context: &Context) -> Option<u64> {
        let wanted = self.candidates(context).filter(|node| self.is_wanted(context, *node));
        wanted.filter_map(|node| self.replicas.lag_of(node)).min()
    }

    /// Advances the hand-over. `is_drained`: this core has nothing in flight.
    pub(crate) fn drive_handover(&mut self, context: &mut Context, is_drained: bool) {
        let now_ns = context.now.mono_ns;

        match self.handover.stage {
            Stage::Idle | Stage::Growing => {}
            Stage::Approaching { until_ns } => match self.closest_follower(context) {
                Some(lag) if lag <= HANDOVER_CLOSE_ENTRIES => {
                    self.handover.drained.clear();
                    self.step_all(context, &Step::Hold { hold: self.handover.hold + 1 });
                }
                _ if now_ns >= until_ns => {
                    self.end_handover(context, "timeout waiting for a follower to catch up")
                }
                _ => {}
            },
            Stage::Draining { until_ns } => {
                self.say_if_drained(context, is_drained);
                let until_ns = match is_taken(Point::HandoverGivenUp) {
                    true => now_ns,
                    false => until_ns,
                };
                if context.is_coordinator()
                    && !self.transfer_if_drained(context)
                    && now_ns >= until_ns
                {
                    let why = "timeout waiting for pending commands";
                    self.step_all(context, &Step::Resume { why });
                }
            }
            Stage::Transferring { to, until_ns } => {
                if follows_other(&self.replicas, &self.leadership, context) {
                    self.handover.on_handed_over(context);
                } else if now_ns >= until_ns || is_taken(Point::HandoverTakenBack) {
                    tracing::warn!(
                        core = context.id,
                        node = to.0,
                        "the target did not become leader"
                    );
                    self.take_back(context);
                }
            }
            Stage::TakingBack { until_ns } => {
                if follows_other(&self.replicas, &self.leadership, context) {
                    self.handover.on_handed_over(context);
                } else if self.leadership.is_open() && self.replicas.holds_all_leases(context)
                    || now_ns >= until_ns
                {
                    self.end_handover(context, "timeout waiting for the target to become leader");
                }
            }
            Stage::Lingering { until_ns, quiet_ns, bytes_in } => {
                let said = context.stats.bytes_in;
                if said != bytes_in {
                    let quiet_ns = now_ns + HANDOVER_QUIET_NS;
                    self.handover.stage = Stage::Lingering { until_ns, quiet_ns, bytes_in: said };
                } else if now_ns >= quiet_ns.min(until_ns) {
                    self.handover.stage = Stage::Idle;
                    self.handover.drain(context);
                }
            }
        }
    }

    /// Reports to the coordinator that this core has drained, and which followers are caught up.
    fn say_if_drained(&mut self, context: &mut Context, is_drained: bool) {
        if !is_drained && !is_planted(Fault::HandoverUndrained) {
            return;
        }
        let ready: Vec<NodeId> = self
            .candidates(context)
            .filter(|node| self.replicas.lag_of(*node) == Some(0))
            .collect();
        if self.handover.said.as_ref() == Some(&ready) {
            return;
        }
        self.handover.said = Some(ready.clone());
        let drained = Drained { from: context.id, hold: self.handover.hold, ready };
        match context.is_coordinator() {
            true => self.handover.note_drained(drained),
            false => context.outbox.send(COORDINATOR, Message::Drained(Box::new(drained))),
        }
    }

    /// Starts the transfer once all cores have drained and the target is caught up.
    fn transfer_if_drained(&mut self, context: &mut Context) -> bool {
        let drained = &self.handover.drained;
        if self.handover.for_spread {
            self.leadership.resigns = drained.len() == context.config.cores;
            self.handover.wants_turn |= self.leadership.resigns;
            return self.leadership.resigns;
        }
        let is_ready = |node: &NodeId| drained.iter().all(|core| core.ready.contains(node));
        let to = match drained.len() == context.config.cores {
            true => {
                drained[0].ready.iter().find(|it| self.is_wanted(context, **it) && is_ready(it))
            }
            false => None,
        };
        let Some(&to) = to else { return false };
        self.step_all(context, &Step::Transfer { to });
        true
    }

    /// Handles a loss of leadership during a hand-over.
    pub(crate) fn leave_handover(&mut self, context: &mut Context) {
        match self.handover.stage {
            // A core that has reported itself drained waits for the coordinator's decision.
            Stage::Draining { .. } if self.handover.said.is_some() && !context.is_coordinator() => {
            }
            Stage::Approaching { .. } | Stage::Draining { .. } => {
                let why =
                    if self.handover.for_spread { SPREADS } else { "leadership was already lost" };
                match context.is_coordinator() {
                    true => self.step_all(context, &Step::Resume { why }),
                    false => self.end_handover(context, why),
                }
            }
            _ => {}
        }
    }

    fn take_back(&mut self, context: &mut Context) {
        if self.handover.stops {
            return self.end_handover(context, "timeout waiting for the target to become leader");
        }
        let until_ns = context.now.mono_ns + context.config.election_timeout_ns();
        let shards: Vec<u16> = self.replicas.iter().map(|(shard, _)| shard).collect();
        for shard in shards {
            if let Some(replica) = self.replicas.get_mut(shard) {
                replica.group.take_back();
            }
        }
        self.handover.enter(Stage::TakingBack { until_ns });
    }

    /// Ends a hand-over that failed or was aborted.
    fn end_handover(&mut self, context: &mut Context, why: &'static str) {
        if why != SPREADS {
            let stops = self.handover.stops;
            tracing::warn!(core = context.id, stops, why, "leadership transfer failed");
        }
        self.handover.last = Some(why);
        self.handover.target = None;
        self.handover.enter(Stage::Idle);
        context.backpressure.note_stalled();
        match self.handover.stops && context.is_coordinator() {
            true => self.step_all(context, &Step::Stop),
            false => self.handover.stop_if_let(context),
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
        self.enter(lingering(context));
        if context.is_coordinator() {
            context.tell_others(&CoordinatorMessage::HandOver(Step::Stop));
        }
    }

    fn stop_if_let(&mut self, context: &mut Context) {
        let lets = self.lets_stop && self.is_idle() && self.stop_until_ns.is_none();
        if self.stops && lets {
            self.drain(context);
        }
    }

    /// Records that a core has drained and will start no new work.
    pub(crate) fn note_drained(&mut self, drained: Drained) {
        if drained.hold == self.hold {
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
        leadership.handed_over = !is_planted(Fault::LeasesToldKept);
        let shards: Vec<u16> = replicas.iter().map(|(shard, _)| shard).collect();
        self.enter(replicas.transfer_leadership(context, &shards, to));

        let waited_ns = context.now.mono_ns.saturating_sub(self.held_since_ns);
        let waited_us = waited_ns / 1000;
        tracing::info!(core = context.id, node = to.0, waited_us, "leadership transfer started");
    }

    fn on_handed_over(&mut self, context: &mut Context) {
        let waited_ns = context.now.mono_ns.saturating_sub(self.held_since_ns);
        let waited_us = waited_ns / 1000;
        tracing::info!(core = context.id, waited_us, "another node leads");
        self.last = Some("done");
        self.done_count += 1;
        self.target = None;
        self.enter(if self.stops { lingering(context) } else { Stage::Idle });
        if self.stops && context.is_coordinator() {
            context.tell_others(&CoordinatorMessage::HandOver(Step::Stop));
        }
        // Resume the clients whose commands were paused.
        context.backpressure.note_stalled();
    }
}

/// Whether another node is known to lead each group.
fn follows_other(replicas: &Replicas, leadership: &Leadership, context: &Context) -> bool {
    let lead = match context.is_coordinator() {
        true => replicas.first_lead(),
        false => leadership.lead,
    };
    lead.leader.is_some_and(|leader| leader.0 != context.node.node)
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
            until_ns: context.now.mono_ns + context.config.election_timeout_ns(),
        }
    }

    /// A node's largest lag, in entries, over this core's groups.
    fn lag_of(&self, node: NodeId) -> Option<u64> {
        let of_groups = self.iter().map(|(_, replica)| replica.group.lag_of(node));
        Some(of_groups.collect::<Option<Vec<u64>>>()?.into_iter().max().unwrap_or(0))
    }
}

const SPREADS: &str = "the layout changes";

fn lingering(context: &Context) -> Stage {
    Stage::Lingering {
        until_ns: context.now.mono_ns + HANDOVER_LINGER_NS_MAX,
        quiet_ns: context.now.mono_ns + HANDOVER_QUIET_NS,
        bytes_in: context.stats.bytes_in,
    }
}

/// All that is in the shard's log is committed and decided.
pub(crate) fn is_settled(store: &Store, shard: u16, replica: &Replica) -> bool {
    let last = replica.group.last();
    replica.group.committed() == last && store.release.point(ShardId(shard)) == last
}
