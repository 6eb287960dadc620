//! Detects nodes that are unfit to lead (`docs/adr/0063`). Each node assesses itself on its
//! coordinator core and gossips the result. A node is passed over while a fitter one can lead.
//!
//! Invariant: leadership moves only to a strictly fitter node, so it never flaps between equals.

use std::collections::BTreeMap;

use base::limits::{DRAIN_RETRY_NS, FULL_NS_MIN, GOSSIP_NS};
use engine::error::CommandError;
use replication::fault::{Fault, is_planted};
use replication::group::NodeId;
use replication::ids::ShardId;
use replication::log::Lack;

use super::Membership;
use super::limits::{FITNESS_NS_MAX, SLOW_DRAIN_NS_MAX};
use super::slow_disk::is_far_slower;
use crate::context::{COORDINATOR, Context};
use crate::links::Links;
use crate::mesh::fitness::{DiskReport, Ranking, Unfit};
use crate::mesh::kinds::{FITNESS, FULL};
use crate::mesh::message::Message;
use crate::replica::Replication;
use crate::replica::lead::Serving;
use crate::replica::replicas::Replicas;
use crate::store::Store;

impl Replication {
    /// On the coordinator: whether this node cannot honour a setting of the cluster.
    pub fn set_unfit_for_setting(&mut self, context: &Context, is_unfit: bool) {
        let since_ns = &mut self.membership.fitness.setting_since_ns;
        *since_ns = is_unfit.then(|| since_ns.unwrap_or(context.now.mono_ns));
    }

    /// On the coordinator: whether this node is cut off from the leader of the first shard.
    pub fn set_isolated(&mut self, is_isolated: bool) {
        self.membership.fitness.is_isolated = is_isolated;
    }

    /// Whether a node may lead and is not shunned (stopping or out of disk space).
    pub(crate) fn is_eligible(&self, context: &Context, node: NodeId) -> bool {
        self.may_lead(context, node) && !self.membership.around.outlook.shunned.contains(&node)
    }

    /// Whether a node should keep and accept leadership.
    pub(crate) fn is_willing(&self, context: &Context, node: NodeId) -> bool {
        self.is_eligible(context, node) && self.membership.why_passed_over(node).is_none()
    }

    /// Reports changes in the state of this core's log to the coordinator, during housekeeping.
    pub(crate) fn report_disk(&mut self, context: &mut Context, store: &Store) {
        let Some(log) = store.log.as_ref().filter(|_| self.replicas.is_grouped()) else { return };
        let (now_ns, fitness) = (context.now.mono_ns, &mut self.membership.fitness);
        // A follower reports at once, while the others still have room for entries in flight.
        let least_ns =
            if self.leadership.serving() == Serving::Everything { FULL_NS_MIN } else { 0 };
        let lacks_space = log.is_gone() || log.lack() == Some(Lack::Space);
        fitness.full_since_ns = lacks_space.then(|| fitness.full_since_ns.unwrap_or(now_ns));
        let is_full = fitness.full_since_ns.is_some_and(|since_ns| now_ns >= since_ns + least_ns);
        let report = DiskReport { is_full, latency_us: fitness.meter.latency_us(now_ns) };
        if report != std::mem::replace(&mut fitness.reported, report) {
            match context.is_coordinator() {
                true => self.membership.on_disk_report(COORDINATOR, report),
                false => {
                    context.outbox.send(COORDINATOR, Message::Disk { from: context.id, report })
                }
            }
        }
    }

    /// Once a tick on the coordinator.
    pub(crate) fn drive_fitness(&mut self, context: &mut Context) {
        let (now_ns, own) = (context.now.mono_ns, NodeId(context.node.node));
        let is_due = now_ns >= self.membership.fitness.next_gossip_ns;
        if is_due {
            self.membership.fitness.next_gossip_ns = now_ns + GOSSIP_NS;
            self.membership.compare_disks(&self.links, &self.replicas, now_ns);
        }
        let reason = self.membership.own_unfitness(now_ns, 0);
        let is_news = reason != std::mem::replace(&mut self.membership.fitness.announced, reason);
        match reason {
            _ if !is_news => {}
            Some(why) => {
                tracing::warn!("this node is unfit to lead, and leads only as a last resort: {why}")
            }
            None => tracing::info!("this node is fit to lead again"),
        }
        if is_due || is_news {
            self.membership.announce_fitness(&mut self.links, reason);
        }
        self.membership.fitness.others.retain(|_, (_, until_ns)| now_ns < *until_ns);
        self.membership.fitness.ranking = self.rank(context);
        if self.membership.fitness.ranking != self.membership.around.ranking {
            self.broadcast_cluster_view(context);
        }
        // Single leader only. Per-shard leaders are moved one by one, based on `is_willing`.
        if let Some(why) = self.membership.why_passed_over(own)
            && self.leadership.is_open
            && self.handover.is_idle()
            && now_ns >= self.membership.fitness.next_try_ns
        {
            self.membership.fitness.next_try_ns = now_ns + DRAIN_RETRY_NS;
            tracing::warn!("transferring leadership to a healthier node: {why}");
            self.handover.hand_over_all(context);
        }
    }

    fn rank(&self, context: &Context) -> Ranking {
        let (own, others) = (NodeId(context.node.node), &self.membership.fitness.others);
        let mut unfit: BTreeMap<_, _> = others.iter().map(|(node, it)| (*node, it.0)).collect();
        // Give peers time to report too, so that an archive outage on all nodes moves no leader.
        unfit.extend(
            self.membership.own_unfitness(context.now.mono_ns, FITNESS_NS_MAX).map(|it| (own, it)),
        );
        if unfit.is_empty() {
            return Ranking::default();
        }
        let can_lead = |node: &&NodeId| {
            self.is_eligible(context, **node)
                && if **node == own { !self.handover.stops() } else { self.links.is_heard(**node) }
        };
        let voters = self.replicas.voters();
        let best = voters.iter().filter(can_lead).map(|node| unfit.get(node).copied()).min();
        let full = voters.iter().filter(|node| unfit.get(node) == Some(&Unfit::DiskFull)).count();
        let lacks_space = full > 0 && 2 * full >= voters.len();
        Ranking { unfit, best: best.unwrap_or(Some(Unfit::DiskFull)), lacks_space }
    }
}

impl Membership {
    /// The gravest reason why a node is unfit to lead.
    pub(crate) fn unfitness(&self, node: NodeId) -> Option<Unfit> {
        self.around.ranking.unfit.get(&node).copied()
    }

    /// Why a node is unfit, but only if a fitter node can lead.
    pub(crate) fn why_passed_over(&self, node: NodeId) -> Option<Unfit> {
        let best = self.around.ranking.best;
        self.unfitness(node).filter(|it| Some(*it) > best && !is_planted(Fault::FullKeepsLead))
    }

    /// How long a hand-over waits for the writes in progress. They need this node's disk.
    pub(crate) fn drain_ns_max(&self, context: &Context, usual_ns: u64) -> u64 {
        match self.unfitness(NodeId(context.node.node)) {
            Some(Unfit::SlowDisk) => SLOW_DRAIN_NS_MAX,
            _ => usual_ns,
        }
    }

    pub(crate) fn on_disk_report(&mut self, core: u16, report: DiskReport) {
        self.fitness.cores.insert(core, report);
    }

    /// Records a peer's fitness report, which expires unless it is repeated.
    pub(crate) fn on_fitness(&mut self, context: &Context, node: NodeId, message: &[u8]) {
        let fitness = &mut self.fitness;
        let reason = match *message {
            [reason, a, b, c, d, .., FITNESS] => {
                fitness.latencies_us.insert(node, u32::from_le_bytes([a, b, c, d]));
                Unfit::from_code(reason)
            }
            [FULL] => Some(Unfit::DiskFull),
            _ => None,
        };
        fitness.others.extend(reason.map(|it| (node, (it, context.now.mono_ns + FITNESS_NS_MAX))));
    }

    /// A disk counts as slow only if a majority is much faster. Otherwise no new leader would help.
    fn compare_disks(&mut self, links: &Links, replicas: &Replicas, now_ns: u64) {
        let fitness = &self.fitness;
        let Some(own_us) = fitness.cores.values().filter_map(|it| it.latency_us).max() else {
            return;
        };
        let is_fast = |node: &&NodeId| {
            links.is_heard(**node)
                && fitness.latencies_us.get(node).is_some_and(|us| is_far_slower(own_us, *us))
        };
        let is_slower =
            replicas.voters().iter().filter(is_fast).count() > replicas.voters().len() / 2;
        self.fitness.latency_us = own_us;
        self.fitness.slowness.note(now_ns, is_slower);
    }

    fn own_unfitness(&self, now_ns: u64, setting_ns_min: u64) -> Option<Unfit> {
        let fitness = &self.fitness;
        if fitness.cores.values().any(|report| report.is_full) {
            Some(Unfit::DiskFull)
        } else if fitness.is_isolated {
            Some(Unfit::Isolated)
        } else if fitness.setting_since_ns.is_some_and(|since| now_ns >= since + setting_ns_min) {
            Some(Unfit::Setting)
        } else {
            fitness.slowness.holds(now_ns).then_some(Unfit::SlowDisk)
        }
    }

    fn announce_fitness(&mut self, links: &mut Links, reason: Option<Unfit>) {
        let [a, b, c, d] = self.fitness.latency_us.to_le_bytes();
        self.send_to_all(links, &[reason.map_or(0, |it| it as u8), a, b, c, d, FITNESS]);
        if reason == Some(Unfit::DiskFull) {
            // Older programs know only this message.
            self.send_to_all(links, &[FULL]);
        }
    }

    pub(crate) fn send_to_all(&mut self, links: &mut Links, message: &[u8]) {
        for node in self.peers.keys() {
            if links.is_linked(*node) {
                links.send(*node, ShardId(0), message);
            }
        }
    }

    /// The resource shortage, on this node or a majority, that blocks writes which add data.
    pub(crate) fn lack_of_log(&self, store: &Store) -> Option<Lack> {
        let others = self.around.ranking.lacks_space.then_some(Lack::Space);
        store.log.as_ref()?.full_for().or(others)
    }

    /// The error for a write refused because of [`Self::lack_of_log`].
    #[cold]
    pub(crate) fn refuse_growth(&self, store: &Store) -> CommandError {
        if let Some(lack) = store.log.as_ref().and_then(|log| log.full_for()) {
            return CommandError::new(store.say_lack(lack));
        }
        let unfit = self.around.ranking.unfit.iter();
        let full = unfit.filter(|(_, why)| **why == Unfit::DiskFull);
        let nodes: Vec<String> = full.map(|(node, _)| format!("node {}", node.0)).collect();
        CommandError::from_text(format!(
            "MISCONF The log cannot grow because the disk is full at {}. Writes are refused until \
             a majority has space again; reads and deletions go on.",
            nodes.join(" and ")
        ))
    }
}

impl Replicas {
    fn voters(&self) -> &[NodeId] {
        self.iter().next().map_or(&[], |(_, first)| &first.group.members().voters)
    }
}
