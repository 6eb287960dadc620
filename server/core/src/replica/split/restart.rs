//! The nodes of a cluster agree to split its shards (`docs/adr/0059`). Each node then stops, and
//! rewrites its data directory at the next start.
//!
//! ```text
//! NODES SPLIT → asked ─ all nodes stored the plan → the leader stops serving, settles transactions
//!                     ─ all nodes have every entry → decided → all stop
//!               asked ─ a node refuses, or times out → abandoned
//! ```
//!
//! With an archive, the leader first pauses writes and uploads the last ones (`docs/adr/0094`).
//!
//! Invariant: once a split is decided, every node's logs hold the same data, and get no more.
//!
//! The request and the decision are stored in the roster, the replicated member list.

use base::limits::{GROUP_HEARTBEAT_TICKS, SHARDS_MAX};
use base::machine::split::{SplitPlan, check_memory};
use base::refusal::RefusalKind;
use faults::Fault;
use replication::group::roster::{Duty, Layout, Leaders, Split};
use replication::group::{Members, NodeId};

use super::state::is_online;
use super::{SplitCut, SplitState};
use crate::context::Context;
use crate::links::Links;
use crate::mesh::kinds::SPLIT_VOTE;
use crate::mesh::lead::CoordinatorMessage;
use crate::mesh::split::SplitMessage;
use crate::replica::Replication;
use crate::replica::members::Membership;
use crate::replica::members::plan::{FIRST_SHARD, members_for_change};
use crate::replica::replicas::Replicas;
use crate::store::Store;

/// Split timeouts: for all nodes to agree, while the leader still serves; then for all to catch up,
/// while commands are paused. The second is shorter than a command's own timeout.
pub(super) const SPLIT_ASKED_NS_MAX: u64 = 10_000_000_000;
const SPLIT_HELD_NS_MAX: u64 = 2_000_000_000;

impl Replication {
    /// Advances a split, on each tick of every core. A peer that connects with more shards has
    /// already split, which proves that the split was decided.
    pub(crate) fn drive_split(&mut self, context: &mut Context) {
        if let Some(count) = self.links.heard_shards.take() {
            if context.host.acquaintances().split_history().promised.is_some() {
                context
                    .outbox
                    .send(crate::context::COORDINATOR, SplitMessage::Decided(count).into());
            }
            match context.is_coordinator() {
                true => self.membership.on_split_decided(context, count),
                false => context.notify_other_cores(&CoordinatorMessage::HeardShards(count)),
            }
        }
        if !context.is_coordinator() || self.membership.is_excluded() {
            return;
        }
        if let Some(at_ns) = self.membership.split.shutdown_at_ns {
            if context.now.mono_ns >= at_ns && !context.lifecycle.is_draining() {
                context.notify_other_cores(&CoordinatorMessage::StopForSplit);
                self.shut_down_for_split(context);
            }
            return;
        }
        let Some(layout) =
            self.replicas.first_shard_members().map(|first_shard| first_shard.roster.layout)
        else {
            return;
        };
        if self.membership.split.revision != layout.revision {
            let failure = self.membership.split.failure.take();
            let failure = failure.filter(|_| layout.split == Split::None);
            self.membership.split =
                SplitState { revision: layout.revision, failure, ..SplitState::default() };
            drop_stale_plan(context, layout.revision);
        }
        match layout.split {
            Split::None => {}
            _ if self.online_layout(context) == layout => self.split.wake(),
            Split::Asked(count) => {
                self.membership.vote_on_split(&mut self.links, &self.replicas, context, count)
            }
            Split::Decided(count) => self.membership.on_split_decided(context, count),
        }
    }

    /// Whether a split is requested and every node has all entries of this core's shards on its
    /// disk.
    pub(crate) fn is_replicated_for_split(&self) -> bool {
        matches!(self.roster().layout.split, Split::Asked(_))
            && self.replicas.iter().all(|(_, replica)| {
                let mut progress = replica.group.progress();
                progress.all(|(_, matched)| matched == replica.group.last())
            })
    }

    /// Proposes the decision to split, or to abandon the split after a timeout. This node must lead
    /// all shards, with commands paused and no open transaction. Returns whether it proposed
    /// either.
    pub(crate) fn conclude_split(&mut self, context: &Context, is_fully_replicated: bool) -> bool {
        let Some(Members { voters, learners, mut roster, .. }) =
            self.replicas.first_shard_members().cloned()
        else {
            return false;
        };
        let (Split::Asked(count), now_ns) = (roster.layout.split, context.now.mono_ns) else {
            return false;
        };
        let paused_since_ns = *self.membership.split.paused_since_ns.get_or_insert(now_ns);
        let is_archived = !context.config.archive.is_on()
            || self.membership.split_cut().is_some_and(|cut| cut.result == Some(Ok(())));
        let is_agreed = self.membership.split_objector(&self.replicas).is_none()
            && is_archived
            && (is_fully_replicated || Fault::SplitUnawaited.is_injected());
        match is_agreed {
            true => roster.layout.split = Split::Decided(count),
            false if is_archived && now_ns < paused_since_ns + SPLIT_HELD_NS_MAX => return false,
            false => {
                roster.layout.split = Split::None;
                roster.layout.revision += 1;
            }
        }
        let mut is_proposed = false;
        self.with_replica(FIRST_SHARD.0, |_, first_shard| {
            is_proposed = first_shard.group.can_change()
                && first_shard.group.step_to(&voters, &learners, &roster).is_ok();
        });
        if is_proposed && !is_archived {
            self.membership.record_split_failure("the leader changed".into());
        } else if is_proposed && !is_agreed {
            let is_lagging = |node: &&NodeId| {
                let mut groups = self.replicas.iter().map(|(_, replica)| &replica.group);
                groups.any(|group| group.lag_of(**node) != Some(0))
            };
            let lagging = voters.iter().chain(&learners).find(is_lagging);
            let lagging = lagging.map(|node| format!("node {}", node.0));
            let lagging = lagging.unwrap_or("a node".into());
            self.membership
                .record_split_failure(format!("{lagging} did not get all entries in time"));
        }
        is_proposed
    }

    /// Resigns first: a leader that is not serving withholds replies, which would block shutdown.
    pub(crate) fn shut_down_for_split(&mut self, context: &mut Context) {
        self.for_each_replica(|_, _, replica| replica.group.resign());
        self.handover.begin_shutdown_drain(context);
    }
}

impl Membership {
    /// Persists the split plan, and periodically sends this node's vote to the leader.
    fn vote_on_split(
        &mut self,
        links: &mut Links,
        replicas: &Replicas,
        context: &Context,
        count: u16,
    ) {
        let (local_node, now_ns) = (NodeId(context.node.node), context.now.mono_ns);
        let Some(first_shard) = replicas.get(FIRST_SHARD.0) else { return };
        let split = &mut self.split;
        let Some(restart_check) = context.host.probe_start(split.revision) else { return };
        let vote = split.votes.entry(local_node).or_insert_with(|| {
            let mut members = first_shard.group.members().clone();
            members.roster.layout.split = Split::None;
            members.voters.sort_unstable();
            members.learners.sort_unstable();
            let plan = SplitPlan { shards: count, members, is_decided: false };
            accept_split_plan(context, plan, restart_check).err().unwrap_or_default()
        });
        let leader = first_shard.group.leader().filter(|leader| *leader != local_node);
        if let Some(leader) = leader.filter(|_| now_ns >= split.next_vote_ns) {
            split.next_vote_ns = now_ns + heartbeat_ns(context);
            let message = [&split.revision.to_le_bytes(), vote.as_bytes(), &[SPLIT_VOTE]].concat();
            links.send(leader, FIRST_SHARD, &message);
        }
    }

    pub(crate) fn on_split_vote(&mut self, from: NodeId, body: &[u8]) {
        let split = &mut self.split;
        if let Some(reason) = body.strip_prefix(&split.revision.to_le_bytes()) {
            split.votes.insert(from, String::from_utf8_lossy(reason).into_owned());
        }
    }

    /// A node that has not agreed, preferably one that gave a reason.
    fn split_objector(&self, replicas: &Replicas) -> Option<(NodeId, Option<&str>)> {
        let (first_shard, split) = (replicas.first_shard_members()?, &self.split);
        let is_current = split.revision == first_shard.roster.layout.revision;
        let vote = |node| split.votes.get(node).filter(|_| is_current).map(String::as_str);
        let nodes = first_shard.voters.iter().chain(&first_shard.learners);
        let votes = nodes.map(|node| (*node, vote(node)));
        votes.filter(|(_, vote)| *vote != Some("")).max_by_key(|(_, vote)| vote.is_some())
    }

    /// On the leader: whether all nodes have agreed to the requested split. Abandons the split on a
    /// refusal or timeout.
    pub(crate) fn poll_split_votes(
        &mut self,
        links: &Links,
        replicas: &mut Replicas,
        context: &Context,
        store: &mut Store,
    ) -> bool {
        let now_ns = context.now.mono_ns;
        let has_timed_out =
            now_ns > *self.split.vote_started_ns.get_or_insert(now_ns) + SPLIT_ASKED_NS_MAX;
        let reason = match self.split_objector(replicas) {
            Some((node, Some(reason))) => format!("node {}: {reason}", node.0),
            Some((node, None)) if has_timed_out => format!("node {} has not answered", node.0),
            None if has_timed_out => match self.split_cut() {
                Some(SplitCut { result: None, .. }) => "timeout waiting for the archive".into(),
                _ => "timeout waiting for pending writes".into(),
            },
            None if context.config.archive.is_on() => {
                match &self.split.final_cut.get_or_insert_default().result {
                    Some(Err(cause)) => format!("the archive cannot take the last writes: {cause}"),
                    result => return result.is_some(),
                }
            }
            objector => return objector.is_none(),
        };
        if let Some(mut target) = members_for_change(links, replicas, context) {
            target.roster.layout.split = Split::None;
            if replicas.change_first_shard(store, &target) {
                self.record_split_failure(reason);
            }
        }
        false
    }

    #[inline]
    pub(crate) fn split_cut(&mut self) -> Option<&mut SplitCut> {
        self.split.final_cut.as_mut()
    }

    pub(super) fn record_split_failure(&mut self, reason: String) {
        tracing::warn!("shard split aborted: {reason}. The shard count is unchanged");
        self.split.failure = Some(reason);
    }

    /// Persists the decision. Shutdown waits one heartbeat, so that followers learn of it.
    pub(crate) fn on_split_decided(&mut self, context: &mut Context, count: u16) {
        let (node_state, split) = (context.host.acquaintances(), &mut self.split);
        let is_due = context.is_coordinator() && split.shutdown_at_ns.is_none();
        let Some(plan) = node_state.split().filter(|plan| is_due && plan.shards == count) else {
            return;
        };
        match node_state.note_split(Some(SplitPlan { is_decided: true, ..plan })) {
            Ok(()) => {
                tracing::info!(shards = count, "restarting to split the shards");
                split.shutdown_at_ns = Some(context.now.mono_ns + heartbeat_ns(context));
            }
            Err(error) => {
                context.fail_replica(FIRST_SHARD, &format!("cannot update node.toml: {error}"))
            }
        }
    }
}

/// The layout that `NODES SPLIT` asks for.
pub(crate) fn check_split(
    links: &Links,
    context: &Context,
    members: &Members,
    count: u16,
) -> Result<Layout, String> {
    let (roster, current_count) = (&members.roster, context.shard_count());
    let layout = Layout { split: Split::Asked(count), ..roster.layout };
    let is_online =
        is_online(&replication::group::roster::Roster { layout, ..roster.clone() }, current_count);
    let is_down = |node: &NodeId| node.0 != context.node.node && !links.is_heard(*node);
    Err(match roster.nodes.iter().map(|member| member.node).find(is_down) {
        _ if usize::from(count) <= current_count || i64::from(count) > SHARDS_MAX => {
            format!(
                "the cluster has {current_count} shards. A split makes more, {SHARDS_MAX} at most"
            )
        }
        _ if !context.config.is_member() => "a detached directory does not split".into(),
        _ if roster.layout.leaders == Leaders::Spreading => {
            RefusalKind::Busy.because("leaders are being spread")
        }
        _ if roster.layout.is_spread() && !is_online => format!(
            "spread leaders split into a multiple of their {current_count} shards. For another \
             number, run quoring-ctl leaders together first"
        ),
        _ if members.joining().next().is_some() => RefusalKind::Busy.because("a node is joining"),
        _ if roster.nodes.iter().any(|member| member.duty == Duty::Leaving) => {
            RefusalKind::Busy.because("a node is being removed")
        }
        Some(node) => format!("node {} is down, and a split needs every node", node.0),
        None => return Ok(layout),
    })
}

/// Persists the plan, unless this node could not carry it out.
fn accept_split_plan(
    context: &Context,
    plan: SplitPlan,
    restart_check: Result<(), String>,
) -> Result<(), String> {
    // A restart may replay the roster of an earlier attempt.
    let node_state = context.host.acquaintances();
    let revision = plan.members.roster.layout.revision;
    if node_state.split().is_some_and(|stored| stored.members.roster.layout.revision > revision) {
        return Err("it has agreed to a later split".into());
    }
    restart_check.map_err(|reason| format!("it could not start again: {reason}"))?;
    check_memory(plan.shards.into(), context.config.maxmemory_bytes)?;
    node_state.note_split(Some(plan)).map_err(|error| error.to_string())
}

/// A later roster than that of the plan means that its split was given up.
fn drop_stale_plan(context: &Context, revision: u64) {
    let node_state = context.host.acquaintances();
    if node_state.split().is_some_and(|plan| plan.members.roster.layout.revision < revision)
        && let Err(error) = node_state.note_split(None)
    {
        tracing::error!("cannot update node.toml: {error}. Check the disk");
    }
}

fn heartbeat_ns(context: &Context) -> u64 {
    GROUP_HEARTBEAT_TICKS as u64 * context.config.group_tick_ns()
}
