//! Detects nodes that are unfit to lead (`docs/adr/0063`). Each node assesses itself on its
//! coordinator core and gossips the result. A node is passed over while a fitter one can lead.
//!
//! Invariant: leadership moves only to a strictly fitter node, so it never flaps between equals.

use std::collections::BTreeMap;

use base::limits::{DRAIN_RETRY_NS, FULL_NS_MIN, GOSSIP_NS};
use engine::error::CommandError;
use faults::Fault;
use replication::group::NodeId;
use replication::ids::ShardId;
use replication::log::Shortage;

use super::Lack;
use super::limits::{SLOW_DRAIN_NS_MAX, UNFIT_REPORT_TTL_NS};
use super::slow_disk::is_far_slower;
use crate::context::{COORDINATOR, Context};
use crate::links::Links;
use crate::mesh::fitness::{DiskReport, FitnessRanking, UnfitReason};
use crate::mesh::kinds::FITNESS;
use crate::mesh::message::Message;
use crate::replica::Replication;
use crate::replica::lead::Serving;
use crate::replica::members::Membership;
use crate::replica::replicas::Replicas;
use crate::store::Store;

impl Replication {
    /// On the coordinator: whether this node cannot honour a setting of the cluster.
    pub(crate) fn set_unfit_for_setting(&mut self, context: &Context, is_unfit: bool) {
        let since_ns = &mut self.membership.fitness.unmet_setting_since_ns;
        *since_ns = is_unfit.then(|| since_ns.unwrap_or(context.now.mono_ns));
    }

    /// On the coordinator: whether this node is cut off from the leader of the first shard.
    pub(crate) fn set_isolated(&mut self, is_isolated: bool) {
        self.membership.fitness.is_isolated = is_isolated;
    }

    /// Whether a node may lead and is neither shutting down nor out of disk space.
    pub(crate) fn is_eligible(&self, context: &Context, node: NodeId) -> bool {
        self.may_lead(context, node) && !self.membership.view.discovery.ineligible.contains(&node)
    }

    /// Whether a node should keep and accept leadership.
    pub(crate) fn should_lead(&self, context: &Context, node: NodeId) -> bool {
        self.is_eligible(context, node) && self.membership.demotion_reason(node).is_none()
    }

    /// Runs in every turn of a cluster node. The last room in a log lasts only for a few writes, so
    /// the news of its end must not wait for a timer, here or at the leader.
    #[inline]
    pub(crate) fn watch_log_room(&mut self, context: &mut Context, store: &mut Store) {
        let is_spent = store.log.as_ref().is_some_and(|log| log.spent_for().is_some());
        if is_spent != self.membership.fitness.reported.is_spent {
            self.report_disk(context, store);
        }
        if std::mem::take(&mut self.membership.fitness.has_news) {
            self.drive_fitness(context);
        }
        store.is_quorum_spent = self.membership.view.ranking.is_quorum_spent
            && !Fault::SpentQuorumIgnored.is_injected();
    }

    /// Reports changes in the state of this core's log to the coordinator.
    pub(crate) fn report_disk(&mut self, context: &mut Context, store: &Store) {
        let Some(log) = store.log.as_ref().filter(|_| self.replicas.is_grouped()) else { return };
        let (now_ns, fitness) = (context.now.mono_ns, &mut self.membership.fitness);
        // A follower reports a full disk at once, while the other nodes still have space for the
        // entries in flight.
        let delay_ns =
            if self.leadership.serving() == Serving::Everything { FULL_NS_MIN } else { 0 };
        let cannot_grow = log.is_gone() || log.lack().is_some();
        fitness.full_since_ns = cannot_grow.then(|| fitness.full_since_ns.unwrap_or(now_ns));
        let is_full = fitness.full_since_ns.is_some_and(|since_ns| now_ns >= since_ns + delay_ns);
        let (is_spent, latency_us) = (log.spent_for().is_some(), fitness.meter.latency_us(now_ns));
        let report = DiskReport { is_full, is_spent, latency_us };
        if report != std::mem::replace(&mut fitness.reported, report) {
            match context.is_coordinator() {
                true => self.membership.on_disk_report(COORDINATOR, report),
                false => {
                    context.outbox.send(COORDINATOR, Message::Disk { from: context.id, report })
                }
            }
        }
    }

    /// On each tick of the coordinator: assesses this node, gossips the result, and starts a
    /// leadership transfer if a fitter node can lead.
    pub(crate) fn drive_fitness(&mut self, context: &mut Context) {
        let (now_ns, local_node) = (context.now.mono_ns, NodeId(context.node.node));
        let is_due = now_ns >= self.membership.fitness.next_gossip_ns;
        if is_due {
            self.membership.fitness.next_gossip_ns = now_ns + GOSSIP_NS;
            self.membership.compare_disks(&self.links, &self.replicas, now_ns);
        }
        let reason = self.membership.local_unfit_reason(now_ns, 0);
        let has_changed =
            reason != std::mem::replace(&mut self.membership.fitness.announced, reason);
        match reason {
            _ if !has_changed => {}
            Some(why) => {
                tracing::warn!("this node is unfit to lead, and leads only as a last resort: {why}")
            }
            None => tracing::info!("this node is fit to lead again"),
        }
        let fitness = &mut self.membership.fitness;
        let lack = Lack {
            // A node that cannot even catch up must not stop the others at each of its attempts.
            is_outgrown: fitness.is_outgrown && self.membership.health.was_synced,
            is_spent: fitness.disks_by_core.values().any(|report| report.is_spent),
        };
        if std::mem::replace(&mut fitness.announced_lack, lack) != lack || is_due || has_changed {
            self.membership.announce_fitness(&mut self.links, reason);
        }
        self.membership.fitness.unfit_peers.retain(|_, (_, until_ns)| now_ns < *until_ns);
        self.membership.fitness.lacking_peers.retain(|_, (_, until_ns)| now_ns < *until_ns);
        self.membership.fitness.ranking = self.rank_nodes(context);
        if self.membership.fitness.ranking != self.membership.view.ranking {
            self.broadcast_cluster_view(context);
        }
        // Single leader only. Per-shard leaders are moved one by one, based on `should_lead`.
        if let Some(why) = self.membership.demotion_reason(local_node)
            && self.leadership.is_epoch_open
            && self.handover.is_idle()
            && now_ns >= self.membership.fitness.next_handover_ns
        {
            self.membership.fitness.next_handover_ns = now_ns + DRAIN_RETRY_NS;
            tracing::warn!("transferring leadership to a healthier node: {why}");
            self.handover.hand_over_all(context);
        }
    }

    fn rank_nodes(&self, context: &Context) -> FitnessRanking {
        let local_node = NodeId(context.node.node);
        let unfit_peers = &self.membership.fitness.unfit_peers;
        let mut unfit: BTreeMap<_, _> =
            unfit_peers.iter().map(|(node, it)| (*node, it.0)).collect();
        // Give peers time to report too, so that an archive outage on all nodes moves no leader.
        unfit.extend(
            self.membership
                .local_unfit_reason(context.now.mono_ns, UNFIT_REPORT_TTL_NS)
                .map(|it| (local_node, it)),
        );
        let lacking_peers = &self.membership.fitness.lacking_peers;
        let has_outgrown_peer = lacking_peers
            .iter()
            .any(|(node, (lack, _))| lack.is_outgrown && !self.roster().is_read_replica(*node));
        let can_lead = |node: &&NodeId| {
            self.is_eligible(context, **node)
                && if **node == local_node {
                    !self.handover.stops()
                } else {
                    self.links.is_heard(**node)
                }
        };
        let voters = self.replicas.voters();
        let lacks_candidate = !voters.iter().any(|node| can_lead(&node));
        if unfit.is_empty() {
            return FitnessRanking { has_outgrown_peer, lacks_candidate, ..Default::default() };
        }
        let mildest_reason =
            voters.iter().filter(can_lead).map(|node| unfit.get(node).copied()).min();
        let full_count =
            voters.iter().filter(|node| unfit.get(node) == Some(&UnfitReason::DiskFull)).count();
        let is_out_of_space = full_count > 0 && 2 * full_count >= voters.len();
        let is_spent = |node: &NodeId| lacking_peers.get(node).is_some_and(|it| it.0.is_spent);
        let has_room =
            |node: &&NodeId| **node == local_node || self.links.is_heard(**node) && !is_spent(node);
        FitnessRanking {
            is_quorum_spent: voters.iter().any(is_spent)
                && 2 * voters.iter().filter(has_room).count() <= voters.len(),
            unfit,
            mildest_reason: mildest_reason.unwrap_or(Some(UnfitReason::DiskFull)),
            is_quorum_disk_full: is_out_of_space,
            has_outgrown_peer,
            lacks_candidate,
        }
    }
}

impl Membership {
    /// The gravest reason why a node is unfit to lead.
    pub(crate) fn unfit_reason(&self, node: NodeId) -> Option<UnfitReason> {
        self.view.ranking.unfit.get(&node).copied()
    }

    /// Why a node is unfit, but only if a fitter node can lead.
    pub(crate) fn demotion_reason(&self, node: NodeId) -> Option<UnfitReason> {
        let mildest_reason = self.view.ranking.mildest_reason;
        self.unfit_reason(node)
            .filter(|it| Some(*it) > mildest_reason && !Fault::FullKeepsLead.is_injected())
    }

    /// How long a hand-over waits for the writes in progress. They need this node's disk.
    pub(crate) fn drain_ns_max(&self, context: &Context, default_ns: u64) -> u64 {
        match self.unfit_reason(NodeId(context.node.node)) {
            Some(UnfitReason::SlowDisk) => SLOW_DRAIN_NS_MAX,
            _ => default_ns,
        }
    }

    pub(crate) fn on_disk_report(&mut self, core: u16, report: DiskReport) {
        let before = self.fitness.disks_by_core.insert(core, report).unwrap_or_default();
        self.fitness.has_news |= before.is_spent != report.is_spent;
    }

    pub(crate) fn has_outgrown_peer(&self) -> bool {
        self.view.ranking.has_outgrown_peer
    }

    pub(crate) fn set_outgrown(&mut self, is_outgrown: bool) {
        self.fitness.is_outgrown = is_outgrown;
    }

    /// Records a peer's fitness report, which expires unless it is repeated.
    pub(crate) fn on_fitness(&mut self, context: &Context, node: NodeId, message: &[u8]) {
        let fitness = &mut self.fitness;
        let until_ns = context.now.mono_ns + UNFIT_REPORT_TTL_NS;
        if let [_, _, _, _, _, is_outgrown, ref rest @ .., FITNESS] = *message {
            let lack = Lack { is_outgrown: is_outgrown == 1, is_spent: rest.first() == Some(&1) };
            let before = fitness.lacking_peers.insert(node, (lack, until_ns));
            let (before, _) = before.unwrap_or_default();
            fitness.has_news |= before.is_spent != lack.is_spent;
            if lack.is_outgrown && !before.is_outgrown && !self.view.roster.is_read_replica(node) {
                tracing::warn!(
                    node = node.0,
                    "refusing writes: the data fills the memory of another node. Delete keys, or \
                     give that node more memory"
                );
            }
        }
        let reason = match *message {
            [reason, a, b, c, d, .., FITNESS] => {
                fitness.peer_latencies_us.insert(node, u32::from_le_bytes([a, b, c, d]));
                UnfitReason::from_code(reason)
            }
            _ => None,
        };
        fitness.unfit_peers.extend(reason.map(|it| (node, (it, until_ns))));
    }

    /// A disk counts as slow only if a majority is much faster. Otherwise no new leader would help.
    fn compare_disks(&mut self, links: &Links, replicas: &Replicas, now_ns: u64) {
        let fitness = &self.fitness;
        let Some(local_us) = fitness.disks_by_core.values().filter_map(|it| it.latency_us).max()
        else {
            return;
        };
        let is_fast = |node: &&NodeId| {
            links.is_heard(**node)
                && fitness
                    .peer_latencies_us
                    .get(node)
                    .is_some_and(|us| is_far_slower(local_us, *us))
        };
        let is_slower =
            replicas.voters().iter().filter(is_fast).count() > replicas.voters().len() / 2;
        self.fitness.latency_us = local_us;
        self.fitness.slowness.record_period(now_ns, is_slower);
    }

    fn local_unfit_reason(&self, now_ns: u64, setting_ns_min: u64) -> Option<UnfitReason> {
        let fitness = &self.fitness;
        if fitness.disks_by_core.values().any(|report| report.is_full) {
            Some(UnfitReason::DiskFull)
        } else if fitness.is_isolated {
            Some(UnfitReason::Isolated)
        } else if fitness
            .unmet_setting_since_ns
            .is_some_and(|since| now_ns >= since + setting_ns_min)
        {
            Some(UnfitReason::Setting)
        } else {
            fitness.slowness.is_slow(now_ns).then_some(UnfitReason::SlowDisk)
        }
    }

    fn announce_fitness(&mut self, links: &mut Links, reason: Option<UnfitReason>) {
        let [a, b, c, d] = self.fitness.latency_us.to_le_bytes();
        let code = reason.map_or(0, |it| it as u8);
        let Lack { is_outgrown, is_spent } = self.fitness.announced_lack;
        self.send_to_all(links, &[code, a, b, c, d, is_outgrown.into(), is_spent.into(), FITNESS]);
    }

    pub(crate) fn send_to_all(&mut self, links: &mut Links, message: &[u8]) {
        for node in self.peers.keys() {
            if links.is_linked(*node) {
                links.send(*node, ShardId(0), message);
            }
        }
    }

    /// The resource shortage, on this node or a majority, that blocks writes which add data.
    pub(crate) fn log_shortage(&self, store: &Store) -> Option<Shortage> {
        let is_quorum_full = self.view.ranking.is_quorum_disk_full || store.is_quorum_spent;
        store.log.as_ref()?.full_for().or(is_quorum_full.then_some(Shortage::Space))
    }

    /// The error for a write refused because of [`Self::log_shortage`].
    #[cold]
    pub(crate) fn log_shortage_error(&self, store: &Store) -> CommandError {
        if let Some(shortage) = store.log.as_ref().and_then(|log| log.full_for()) {
            return CommandError::new(store.shortage_error(shortage));
        }
        let unfit = self.view.ranking.unfit.iter();
        let full = unfit.filter(|(_, why)| **why == UnfitReason::DiskFull);
        let nodes: Vec<String> = full.map(|(node, _)| format!("node {}", node.0)).collect();
        CommandError::from_text(format!(
            "MISCONF The log cannot grow because the disk is full at {}. Writes are refused until \
             a majority has space again; reads and deletions go on. A lack of open files or a \
             removed data directory at those nodes has the same effect.",
            nodes.join(" and ")
        ))
    }
}

impl Replicas {
    fn voters(&self) -> &[NodeId] {
        self.iter().next().map_or(&[], |(_, first_replica)| &first_replica.group.members().voters)
    }
}
