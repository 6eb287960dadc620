//! A node's part in an online split, on its coordinator: it votes, pauses its cores, promises, and
//! carries out the decision.
//!
//! The node is idle once no core has worked between two polls. The mesh has one order, so a core
//! gets whatever was sent before another's answer ahead of the next poll.

use std::sync::Arc;

use base::config::Durability;
use base::limits::SHARDS_MAX;
use base::machine::online_split::{OnlineSplit, SplitHistory};
use base::machine::split::check_memory;
use base::refusal::RefusalKind;
use faults::Fault;
use replication::group::NodeId;
use replication::group::roster::{Layout, Split};
use replication::ids::ShardId;

use super::state::{Pause, is_online};
use crate::checkpoint::archiving::Archiving;
use crate::context::Context;
use crate::mesh::kinds::ONLINE_SPLIT;
use crate::mesh::lead::CoordinatorMessage;
use crate::mesh::split::{CoreStatus, Goal, Order, Parent, PeerStep, SplitMessage, Vote};
use crate::metrics::counters::Counter;
use crate::replica::Replication;
use crate::store::Store;

const VOTE_PERIOD_NS: u64 = 100_000_000;

/// How long commands wait for the decision after a promise, and then for the switch.
const DECISION_NS_MAX: u64 = 2_000_000_000;

const SETTLE_RETRY_NS: u64 = 5_000_000_000;

impl Replication {
    /// NODES SPLIT at a standalone server.
    pub(crate) fn split_standalone(&mut self, context: &Context, count: u16) -> Result<(), String> {
        let (current, layout) = (context.shard_count(), &mut self.split.node.standalone);
        Err(match usize::from(count) {
            wanted if wanted <= current || i64::from(count) > SHARDS_MAX => {
                format!("the server has {current} shards. A split makes more, {SHARDS_MAX} at most")
            }
            wanted if !wanted.is_multiple_of(current) => format!(
                "a running server splits into a multiple of its {current} shards. For {count}, \
                 restart it with --shards {count}"
            ),
            _ if [Split::Asked(count), Split::Decided(count)].contains(&layout.split) => {
                return Ok(());
            }
            _ if layout.split != Split::None || self.growth.requester.is_some() => {
                RefusalKind::Busy.because("another change is under way")
            }
            _ => {
                layout.split = Split::Asked(count);
                self.membership.split.failure = None;
                self.growth.is_splitting = true;
                self.split.wake();
                return Ok(());
            }
        })
    }

    /// Shard 0's layout, without a split that would restart the nodes.
    pub(crate) fn online_layout(&self, context: &Context) -> Layout {
        match self.replicas.first_shard_members().map(|members| &members.roster) {
            None => self.split.node.standalone,
            Some(roster) if is_online(roster, context.shard_count()) => roster.layout,
            Some(roster) => Layout { split: Split::None, ..roster.layout },
        }
    }

    /// Returns whether a split is under way.
    pub(crate) fn drive_online_split(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        archiving: &Archiving,
    ) -> bool {
        if self.split.node.history.first_index() != context.splits.first_index() {
            self.split.node.inbox.clear();
            // A lone server cannot lose a shard, and may have no copy on disk. So it waits.
            let is_late = |it: &mut Pause| {
                self.replicas.is_grouped() && context.now.mono_ns >= it.deadline_ns
            };
            if self.split.node.pause.take_if(is_late).is_some() {
                self.restart_for_split(context);
            }
            return true;
        }
        let layout = self.online_layout(context);
        if let Split::Decided(count) = layout.split {
            self.split.node.inbox.clear();
            self.on_online_split_decided(context, count);
            return true;
        }
        self.growth.is_splitting &= layout.split != Split::None;
        self.end_outdated_pause(context, layout.revision);
        self.settle_split(context);
        let is_willing = !context.lifecycle.is_draining() && !self.membership.is_excluded();
        let count =
            if let Split::Asked(count) = layout.split { is_willing.then_some(count) } else { None };
        self.prepare_split(context, archiving, layout.revision, count);
        for (from, revision, step) in std::mem::take(&mut self.split.node.inbox) {
            self.on_split_step(context, from, revision, step, count.map(|_| layout.revision));
        }
        self.lead_split(context, store, layout);
        let history = &self.split.node.history;
        count.is_some() || history.promised.is_some() || history.needs_parents
    }

    /// Ends a pause after its time, and a pause or promise whose attempt is over.
    fn end_outdated_pause(&mut self, context: &mut Context, revision: u64) {
        let node = &mut self.split.node;
        let is_logged = node.lead.iter().flat_map(|it| &it.attempt).any(|it| it.is_logged);
        let is_over = |it: &mut Pause| {
            it.revision < revision || context.now.mono_ns >= it.deadline_ns && !is_logged
        };
        let was_paused = node.pause.take_if(is_over).is_some();
        let was_bound = node.history.promised.take_if(|it| it.revision < revision).is_some();
        if was_bound && let Err(error) = store_history(context, &node.history) {
            tracing::error!("{error}. Check the disk");
        }
        if was_paused || was_bound {
            let is_bound = node.history.promised.is_some();
            order(context, &Order::Resume { is_bound });
        }
    }

    /// Gives up the parents' files once every new shard has a checkpoint.
    fn settle_split(&mut self, context: &mut Context) {
        let node = &mut self.split.node;
        let is_done = |it: &&CoreStatus| {
            it.counts.0 == context.shard_count()
                && (it.has_checkpoints || Fault::SplitSettledEarly.is_injected())
        };
        let is_due = node.history.needs_parents && context.now.mono_ns >= node.next_settle_ns;
        if !is_due || node.statuses.values().filter(is_done).count() < context.config.cores {
            return;
        }
        node.history.needs_parents = false;
        if let Err(error) = store_history(context, &node.history) {
            node.history.needs_parents = true;
            node.next_settle_ns = context.now.mono_ns + SETTLE_RETRY_NS;
            return tracing::error!("{error}. Check the disk");
        }
        tracing::info!(shards = context.shard_count(), "shard split complete");
        order(context, &Order::Settle);
    }

    /// Has the cores divide their keys, and tells the leader how far they are.
    fn prepare_split(
        &mut self,
        context: &mut Context,
        archiving: &Archiving,
        revision: u64,
        count: Option<u16>,
    ) {
        let is_first_leader = self.serves(0);
        let node = &mut self.split.node;
        if node.capacity.as_ref().map(|it| it.0) != count {
            node.capacity = count.map(|it| (it, check_capacity(context, it)));
            node.vote = None;
        }
        let archive = &archiving.figures;
        // The archive can follow only one split at a time.
        let settings = &context.config.archive;
        let was_split =
            node.history.last.is_some() || archive::split::is_split(&settings.policy.parent);
        let awaits_archive = was_split
            && settings.is_on()
            && (is_first_leader || archive.is_leader)
            && !archive.catalogue.has_cut_of(context.shard_count());
        let objection = match &node.capacity {
            Some((_, Err(reason))) => Some(reason.as_str()),
            _ if awaits_archive && archive.error.is_some() => {
                Some("the archive is failing, and still lacks the last split")
            }
            _ if archive.rehearses => Some("a restore rehearsal is running"),
            _ => None,
        };
        let target =
            count.filter(|_| objection.is_none() && !awaits_archive && !node.history.needs_parents);
        if node.pause.is_none() && std::mem::replace(&mut node.target, target) != target {
            order(context, &Order::Divide(target));
        }
        let counts = (context.shard_count(), count);
        let statuses = (0..context.config.cores as u16)
            .map(|core| node.statuses.get(&core).filter(|it| it.counts == counts));
        let vote: Vote = match objection.or_else(|| statuses.clone().find_map(|it| it?.objection)) {
            Some(reason) => Err(reason.into()),
            None => Ok(statuses.map(|it| it.map_or(0, |it| it.percent)).min().unwrap_or(0)),
        };
        let (now_ns, current) = (context.now.mono_ns, (revision, vote.clone()));
        let leader =
            self.replicas.get(0).map_or(Some(NodeId(context.node.node)), |it| it.group.leader());
        let is_due =
            node.vote.as_ref().is_none_or(|(last, due_ns)| *last != current || now_ns >= *due_ns);
        if let Some(leader) = leader.filter(|_| is_due && count.is_some()) {
            node.vote = Some((current, now_ns + VOTE_PERIOD_NS));
            self.send_split_step(context, leader, revision, PeerStep::Vote(vote));
        }
    }

    /// `asked` is the revision of the request that this node knows.
    fn on_split_step(
        &mut self,
        context: &mut Context,
        from: NodeId,
        revision: u64,
        step: PeerStep,
        asked: Option<u64>,
    ) {
        let node = &mut self.split.node;
        let is_drained = |it: &Pause| matches!(it.goal, Goal::Drained) && it.pending_cores == 0;
        match step {
            PeerStep::Decided => {
                if let Some(split) =
                    node.history.promised.as_ref().filter(|it| it.revision == revision)
                {
                    let count = split.point.shards as u16;
                    self.on_online_split_decided(context, count);
                }
            }
            _ if asked != Some(revision) => {}
            PeerStep::Pause { timeout_ns } if node.pause.is_none() && node.target.is_some() => {
                self.pause_cores(context, (from, revision), timeout_ns, Goal::Drained);
            }
            PeerStep::Propose(split) if node.pause.as_ref().is_some_and(is_drained) => {
                let group_count =
                    if self.replicas.is_grouped() { context.shard_count() } else { 0 };
                if (split.counts(), split.groups.len())
                    == ((context.shard_count(), node.target.unwrap_or(0).into()), group_count)
                {
                    self.poll_cores(context, Goal::Reached(Arc::new(split)), true);
                }
            }
            PeerStep::Pause { .. } | PeerStep::Propose(_) => {}
            PeerStep::Vote(vote) => node.lead.iter_mut().for_each(|it| {
                _ = it.votes.insert(from, (revision, vote.clone(), context.now.mono_ns))
            }),
            PeerStep::Drained(ends) => {
                _ = node.lead.as_mut().and_then(|it| it.attempt.as_mut()?.ends.insert(from, ends))
            }
            PeerStep::Promised => {
                _ = node
                    .lead
                    .as_mut()
                    .and_then(|it| Some(it.attempt.as_mut()?.promises.insert(from)))
            }
        }
    }

    fn pause_cores(
        &mut self,
        context: &mut Context,
        (leader, revision): (NodeId, u64),
        timeout_ns: u64,
        goal: Goal,
    ) {
        let (deadline_ns, parents) = (context.now.mono_ns.saturating_add(timeout_ns), Vec::new());
        self.split.node.pause = Some(Pause {
            leader,
            revision,
            deadline_ns,
            goal: goal.clone(),
            pending_cores: 0,
            was_busy: true,
            parents,
        });
        self.poll_cores(context, goal, true);
    }

    fn poll_cores(&mut self, context: &mut Context, goal: Goal, is_first: bool) {
        let node = &mut self.split.node;
        let Some(pause) = &mut node.pause else { return };
        node.last_poll += 1;
        order(context, &Order::Poll(node.last_poll, goal.clone()));
        pause.goal = goal;
        pause.pending_cores = context.config.cores;
        pause.was_busy = is_first;
        pause.parents.clear();
    }

    pub(crate) fn on_core_idle(
        &mut self,
        context: &mut Context,
        poll: u64,
        was_busy: bool,
        parents: Vec<Parent>,
    ) {
        let node = &mut self.split.node;
        let Some(pause) = node.pause.as_mut().filter(|_| poll == node.last_poll) else { return };
        pause.parents.extend(parents);
        pause.was_busy |= was_busy;
        pause.pending_cores -= 1;
        let (leader, revision) = (pause.leader, pause.revision);
        let step = match pause.goal.clone() {
            _ if pause.pending_cores > 0 || context.lifecycle.is_draining() => return,
            goal if pause.was_busy => return self.poll_cores(context, goal, false),
            Goal::Drained => {
                PeerStep::Drained(pause.parents.drain(..).filter_map(|it| it.end).collect())
            }
            Goal::Reached(split) => {
                pause.deadline_ns = context.now.mono_ns + DECISION_NS_MAX;
                self.promise_split(context, &split)
            }
            Goal::Switchable(split) => {
                let mut parents = node.pause.take().map(|it| it.parents).unwrap_or_default();
                parents.sort_unstable_by_key(|parent| parent.shard);
                node.target = None;
                node.lead = None;
                node.standalone.split = Split::None;
                if self.store_decision(context) {
                    order(context, &Order::Switch(split, parents.into()));
                }
                return;
            }
        };
        self.send_split_step(context, leader, revision, step);
    }

    fn promise_split(&mut self, context: &Context, split: &OnlineSplit) -> PeerStep {
        let node = &mut self.split.node;
        node.history.promised = Some(split.clone());
        node.has_fresh_promise = true;
        match self.replicas.is_grouped().then(|| store_history(context, &node.history)) {
            Some(Err(reason)) => PeerStep::Vote(Err(reason)),
            _ => PeerStep::Promised,
        }
    }

    /// Has the cores get ready to switch, if this node has promised such a split.
    pub(crate) fn on_online_split_decided(&mut self, context: &mut Context, count: u16) {
        let node = &mut self.split.node;
        let Some(split) = node.history.promised.take_if(|it| it.point.shards == usize::from(count))
        else {
            return;
        };
        node.history = node.history.after(split.clone());
        if node.lead.is_some() {
            self.broadcast_split_step(context, split.revision, &PeerStep::Decided);
        }
        let sender = (NodeId(context.node.node), split.revision);
        let timeout_ns = if self.split.node.has_fresh_promise { DECISION_NS_MAX } else { 0 };
        self.pause_cores(context, sender, timeout_ns, Goal::Switchable(Arc::new(split)));
    }

    /// From here on, a restart recovers the new shards.
    fn store_decision(&self, context: &mut Context) -> bool {
        let stored = store_history(context, &self.split.node.history);
        stored.map_err(|error| context.lifecycle.fail(format!("{error}; shutting down"))).is_ok()
    }

    /// For a node that has crashed or lost a shard since its promise.
    fn restart_for_split(&mut self, context: &mut Context) {
        if self.store_decision(context) {
            tracing::warn!("restarting, since the shards in memory are not ready for the split");
            context.notify_other_cores(&CoordinatorMessage::StopForSplit);
            self.shut_down_for_split(context);
        }
    }

    pub(super) fn split_nodes(&self, context: &Context) -> Vec<NodeId> {
        self.replicas
            .first_shard_members()
            .map_or(vec![NodeId(context.node.node)], |it| [&it.voters[..], &it.learners].concat())
    }

    pub(super) fn broadcast_split_step(
        &mut self,
        context: &Context,
        revision: u64,
        step: &PeerStep,
    ) {
        for node in self.split_nodes(context) {
            self.send_split_step(context, node, revision, step.clone());
        }
    }

    fn send_split_step(&mut self, context: &Context, to: NodeId, revision: u64, step: PeerStep) {
        if to.0 == context.node.node {
            self.split.node.inbox.push((to, revision, step));
            return self.split.wake();
        }
        let mut message = serde_json::to_vec(&(revision, step)).expect("a step is plain data");
        message.push(ONLINE_SPLIT);
        self.links.send(to, ShardId(0), &message);
    }

    pub(crate) fn on_split_message(&mut self, context: &mut Context, from: NodeId, body: &[u8]) {
        match serde_json::from_slice(body).ok().filter(|_| context.is_coordinator()) {
            Some((revision, step)) => self.split.node.inbox.push((from, revision, step)),
            None => context.counters.add(Counter::UnknownPeerMessages, 1),
        }
        self.split.wake();
    }
}

fn order(context: &mut Context, order: &Order) {
    for core in 0..context.config.cores as u16 {
        context.outbox.send(core, SplitMessage::Order(order.clone()).into());
    }
}

fn check_capacity(context: &Context, count: u16) -> Result<(), String> {
    check_memory(count.into(), context.config.maxmemory_bytes)?;
    match context.config.durability {
        Durability::None => Ok(()),
        _ => context.host.acquaintances().check_split_space(count.into()),
    }
}

fn store_history(context: &Context, history: &SplitHistory) -> Result<(), String> {
    if context.config.durability == Durability::None {
        return Ok(());
    }
    let stored = context.host.acquaintances().store_split_history(history.clone());
    stored.map_err(|error| format!("cannot update node.toml: {error}"))
}
