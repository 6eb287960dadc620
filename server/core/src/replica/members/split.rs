//! The nodes of a cluster agree to split its shards (`docs/adr/0059`). Each node then stops, and
//! rewrites its data directory at the next start.
//!
//! ```text
//! NODES SPLIT → asked ─ all nodes stored the plan → the leader stops serving, settles transactions
//!                     ─ all nodes have every entry → decided → all stop
//!               asked ─ a node refuses, or times out → abandoned
//! ```
//!
//! Invariant: once a split is decided, every node's logs hold the same data, and get no more.

use base::limits::{GROUP_HEARTBEAT_TICKS, SHARDS_MAX};
use base::machine::split::{SplitPlan, check_memory};
use replication::fault::{Fault, is_planted};
use replication::group::roster::{Duty, Layout, Leaders, Split};
use replication::group::{Members, NodeId};
use replication::version::Version;

use super::Membership;
use super::Splitting;
use super::limits::{SPLIT_ASKED_NS_MAX, SPLIT_HELD_NS_MAX};
use super::plan::FIRST;
use crate::context::Context;
use crate::links::Links;
use crate::mesh::kinds::SPLIT;
use crate::mesh::lead::CoordinatorMessage;
use crate::replica::Replication;
use crate::replica::members::plan::members_of_first;
use crate::replica::replicas::Replicas;
use crate::store::Store;

const HAS_ARCHIVE: &str = "a split begins a new archive. Restart the nodes one by one without \
                           --archive, and after the split with a new prefix";

impl Replication {
    /// With each tick, on every core. A node with more shards is the proof of a decision.
    pub(super) fn drive_split(&mut self, context: &mut Context) {
        if let Some(count) = self.links.heard_shards.take() {
            match context.is_coordinator() {
                true => self.membership.on_split_decided(context, count),
                false => context.tell_others(&CoordinatorMessage::HeardShards(count)),
            }
        }
        if !context.is_coordinator() || self.membership.takes_no_part() {
            return;
        }
        if let Some(at_ns) = self.membership.split.stops_ns {
            if context.now.mono_ns >= at_ns && !context.lifecycle.is_draining() {
                context.tell_others(&CoordinatorMessage::StopForSplit);
                self.stop_for_split(context);
            }
            return;
        }
        let Some(layout) = self.replicas.first_members().map(|first| first.roster.layout) else {
            return;
        };
        if self.membership.split.revision != layout.revision {
            let failure = self.membership.split.failure.take();
            let failure = failure.filter(|_| layout.split == Split::None);
            self.membership.split =
                Splitting { revision: layout.revision, failure, ..Splitting::default() };
            forget_older_plan(context, layout.revision);
        }
        match layout.split {
            Split::None => {}
            Split::Asked(count) => {
                self.membership.answer_split(&mut self.links, &self.replicas, context, count)
            }
            Split::Decided(count) => self.membership.on_split_decided(context, count),
        }
    }

    /// Whether a split is requested and every node has all entries of this core's shards on its
    /// disk.
    pub(crate) fn is_everywhere_for_split(&self) -> bool {
        matches!(self.roster().layout.split, Split::Asked(_))
            && self.replicas.iter().all(|(_, replica)| {
                let mut progress = replica.group.progress();
                progress.all(|(_, has)| has == replica.group.last())
            })
    }

    /// This node leads all shards, executes nothing, and has settled all transactions. It decides,
    /// gives up, or waits. Returns whether it has proposed an entry.
    pub(crate) fn conclude_split(&mut self, context: &Context, is_everywhere: bool) -> bool {
        let Some(Members { voters, learners, mut roster, .. }) =
            self.replicas.first_members().cloned()
        else {
            return false;
        };
        let (Split::Asked(count), now_ns) = (roster.layout.split, context.now.mono_ns) else {
            return false;
        };
        let held_ns = *self.membership.split.held_ns.get_or_insert(now_ns);
        let is_agreed = self.membership.split_objector(&self.replicas).is_none()
            && (is_everywhere || is_planted(Fault::SplitUnawaited));
        match is_agreed {
            true => roster.layout.split = Split::Decided(count),
            false if now_ns < held_ns + SPLIT_HELD_NS_MAX => return false,
            false => {
                roster.layout.split = Split::None;
                roster.layout.revision += 1;
            }
        }
        let mut is_proposed = false;
        self.with_replica(FIRST.0, |_, first| {
            is_proposed = first.group.can_change()
                && first.group.step_to(&voters, &learners, &roster).is_ok();
        });
        if is_proposed && !is_agreed {
            let is_late = |node: &&NodeId| {
                let mut groups = self.replicas.iter().map(|(_, replica)| &replica.group);
                groups.any(|group| group.lag_of(**node) != Some(0))
            };
            let late = voters.iter().find(is_late).map(|node| format!("node {}", node.0));
            let late = late.unwrap_or("a node".into());
            self.membership.note_split_failure(format!("{late} did not get all entries in time"));
        }
        is_proposed
    }

    /// Resigns first: a leader that is not serving withholds replies, which would block shutdown.
    pub(crate) fn stop_for_split(&mut self, context: &mut Context) {
        self.for_each_replica(|_, _, replica| replica.group.resign());
        self.handover.drain(context);
    }
}

impl Membership {
    /// Persists the split plan, and periodically sends this node's vote to the leader.
    fn answer_split(
        &mut self,
        links: &mut Links,
        replicas: &Replicas,
        context: &Context,
        count: u16,
    ) {
        let (own, now_ns) = (NodeId(context.node.node), context.now.mono_ns);
        let Some(first) = replicas.get(FIRST.0) else { return };
        let split = &mut self.split;
        let Some(probed) = context.host.probe_start(split.revision) else { return };
        let answer = split.answers.entry(own).or_insert_with(|| {
            let mut members = first.group.members().clone();
            members.roster.layout.split = Split::None;
            members.voters.sort_unstable();
            let plan = SplitPlan { shards: count, members, is_decided: false };
            agree(context, plan, probed).err().unwrap_or_default()
        });
        let leader = first.group.leader().filter(|leader| *leader != own);
        if let Some(leader) = leader.filter(|_| now_ns >= split.next_answer_ns) {
            split.next_answer_ns = now_ns + heartbeat_ns(context);
            let message = [&split.revision.to_le_bytes(), answer.as_bytes(), &[SPLIT]].concat();
            links.send(leader, FIRST, &message);
        }
    }

    pub(crate) fn on_split_answer(&mut self, from: NodeId, body: &[u8]) {
        let split = &mut self.split;
        if let Some(why) = body.strip_prefix(&split.revision.to_le_bytes()) {
            split.answers.insert(from, String::from_utf8_lossy(why).into_owned());
        }
    }

    /// A node that has not agreed, preferably one that gave a reason.
    fn split_objector(&self, replicas: &Replicas) -> Option<(NodeId, Option<&str>)> {
        let (first, split) = (replicas.first_members()?, &self.split);
        let is_current = split.revision == first.roster.layout.revision;
        let answer = |node| split.answers.get(node).filter(|_| is_current).map(String::as_str);
        let all = first.voters.iter().map(|node| (*node, answer(node)));
        all.filter(|(_, answer)| *answer != Some("")).max_by_key(|(_, answer)| answer.is_some())
    }

    /// The leader serves, and a split is asked for. Returns whether all nodes have agreed.
    pub(super) fn has_split_votes(
        &mut self,
        links: &Links,
        replicas: &mut Replicas,
        context: &Context,
        store: &mut Store,
    ) -> bool {
        let now_ns = context.now.mono_ns;
        let is_late = now_ns > *self.split.asked_ns.get_or_insert(now_ns) + SPLIT_ASKED_NS_MAX;
        let why = match self.split_objector(replicas) {
            Some((node, Some(why))) => format!("node {}: {why}", node.0),
            Some((node, None)) if is_late => format!("node {} has not answered", node.0),
            None if is_late => "timeout waiting for pending writes".into(),
            objector => return objector.is_none(),
        };
        if let Some(mut goal) = members_of_first(links, replicas, context) {
            goal.roster.layout.split = Split::None;
            if replicas.change_first(store, &goal) {
                self.note_split_failure(why);
            }
        }
        false
    }

    fn note_split_failure(&mut self, why: String) {
        tracing::warn!("shard split aborted: {why}");
        self.split.failure = Some(why);
    }

    /// Persists the decision. Shutdown waits one heartbeat, so that followers learn of it.
    pub(crate) fn on_split_decided(&mut self, context: &mut Context, count: u16) {
        let (kept, split) = (context.host.acquaintances(), &mut self.split);
        let is_due = context.is_coordinator() && split.stops_ns.is_none();
        let Some(plan) = kept.split().filter(|plan| is_due && plan.shards == count) else { return };
        match kept.note_split(Some(SplitPlan { is_decided: true, ..plan })) {
            Ok(()) => {
                tracing::info!(shards = count, "restarting to split the shards");
                split.stops_ns = Some(context.now.mono_ns + heartbeat_ns(context));
            }
            Err(error) => context.fail_replica(FIRST, &format!("cannot update node.toml: {error}")),
        }
    }
}

/// The layout that `NODES SPLIT` asks for.
pub(super) fn check_split(
    links: &Links,
    context: &Context,
    members: &Members,
    count: u16,
) -> Result<Layout, String> {
    let (roster, has) = (&members.roster, context.shard_count());
    let is_down = |node: &NodeId| node.0 != context.node.node && !links.is_heard(*node);
    Err(match roster.nodes.iter().map(|known| known.node).find(is_down) {
        _ if usize::from(count) <= has || i64::from(count) > SHARDS_MAX => {
            format!("the cluster has {has} shards. A split makes more, {SHARDS_MAX} at most")
        }
        _ if !context.config.is_member() => "a detached directory does not split".into(),
        _ if roster.version < Version::WIDE => "this needs version 7 of the cluster. Upgrade \
                                                    all nodes, then run quoring-ctl raise-version"
            .into(),
        _ if roster.layout.leaders != Leaders::Together => {
            "every node has to hold every shard. Run quoring-ctl leaders together first".into()
        }
        _ if context.config.archive.is_on() => HAS_ARCHIVE.into(),
        _ if !members.learners.is_empty() => "a node is joining; ask again in a moment".into(),
        _ if roster.nodes.iter().any(|known| known.duty == Duty::Leaving) => {
            "a node is being removed; ask again in a moment".into()
        }
        Some(node) => format!("node {} is down, and a split needs every node", node.0),
        None => return Ok(Layout { split: Split::Asked(count), ..roster.layout }),
    })
}

/// Persists the plan, unless this node could not carry it out.
fn agree(context: &Context, plan: SplitPlan, probed: Result<(), String>) -> Result<(), String> {
    if context.config.archive.is_on() {
        return Err(HAS_ARCHIVE.into());
    }
    // A restart may replay the roster of an earlier attempt.
    let (kept, revision) = (context.host.acquaintances(), plan.members.roster.layout.revision);
    if kept.split().is_some_and(|later| later.members.roster.layout.revision > revision) {
        return Err("it has agreed to a later split".into());
    }
    probed.map_err(|why| format!("it could not start again: {why}"))?;
    check_memory(plan.shards.into(), context.config.maxmemory_bytes)?;
    kept.note_split(Some(plan)).map_err(|error| error.to_string())
}

/// A later roster than that of the plan means that its split was given up.
fn forget_older_plan(context: &Context, revision: u64) {
    let kept = context.host.acquaintances();
    if kept.split().is_some_and(|plan| plan.members.roster.layout.revision < revision)
        && let Err(error) = kept.note_split(None)
    {
        tracing::error!("cannot update node.toml: {error}");
    }
}

fn heartbeat_ns(context: &Context) -> u64 {
    GROUP_HEARTBEAT_TICKS as u64 * context.config.group_tick_ns()
}
