//! With a leader per shard, leaders broadcast a report of each shard on every change and once a
//! second: its claim (leader and term), members and statistics. Reports pass through the
//! coordinator (core 0) of both nodes.
//!
//! Also dispatches this mode's other peer messages.

use std::collections::{BTreeMap, BTreeSet};

use base::limits::GOSSIP_NS;
use engine::keyspace::Shard;
use replication::group::NodeId;
use replication::ids::ShardId;

use super::Spread;
use crate::context::{COORDINATOR, Context};
use crate::mesh::cuts::CutMessage;
use crate::mesh::fitness::UnfitReason;
use crate::mesh::kinds::{
    CUT, FOLLOWER_READY, PUBLISHED, SEARCH_REQUEST, SEARCH_RESULT, TARGET_PLACEMENT,
};
use crate::mesh::spread::{Goal, LeaderClaim, NodeStatus, ShardReport, SpreadMessage};
use crate::metrics::counters::Counter;
use crate::replica::Replication;
use crate::replica::lead::Handover;
use crate::replica::lead::single_leader::propose_marker;
use crate::replica::leadership::Mode;
use crate::replica::shard::Replica;
use crate::store::Store;

impl Replication {
    /// Queues a served shard's report, if one is due. A report needs a log entry after the last
    /// membership change, so an idle shard gets a marker (an entry without data). Returns whether
    /// one was proposed.
    pub(super) fn update_shard_report(
        &mut self,
        context: &Context,
        store: &mut Store,
        shard: u16,
    ) -> bool {
        let (index, now_ns) = (usize::from(shard), context.now.mono_ns);
        let is_current = |replica| {
            self.spread.local_shards[index]
                .report
                .as_ref()
                .is_some_and(|it| has_same_members(it, replica))
        };
        if !self.replicas.get(shard).is_some_and(is_current) {
            self.with_replica(shard, |this, replica| {
                this.spread.update_report_members(shard, context, replica)
            });
        }
        let (state, data) = (&mut self.spread.local_shards[index], store.shards.get(index));
        let (Some(replica), Some(report)) = (self.replicas.get(shard), &mut state.report) else {
            return false;
        };
        if replica.group.last().0 == state.members_since_index {
            let is_between_entries = store.is_between_entries(shard) && !replica.append_failed;
            let mut is_proposed = false;
            if is_between_entries && replica.group.accepts() {
                self.with_replica(shard, |_, replica| {
                    is_proposed = propose_marker(store, ShardId(shard), replica);
                });
            }
            return is_proposed;
        }
        if now_ns >= state.report_due_ns && replica.applied.0 > state.members_since_index {
            report.index = replica.applied.0;
            state.report_due_ns = now_ns + GOSSIP_NS;
            if let Some(data) = data {
                sample_shard_stats(data, report, &mut state.last_load_sample, now_ns);
                // Placement counts only the memory that tiering cannot free.
                report.bytes -= data.movable_bytes(&context.settings) as u64;
            }
            self.spread.unsent_reports.push(report.clone());
        }
        false
    }

    /// Handles a local core's reports. Changes of statistics alone wait for the next gossip.
    pub(crate) fn on_local_reports(&mut self, context: &mut Context, reports: Vec<ShardReport>) {
        let has_changed = |new: &&ShardReport| {
            !self.spread.report_of(new.shard).is_some_and(|stored| {
                (stored.claim, stored.revision, &stored.voters, &stored.learners)
                    == (new.claim, new.revision, &new.voters, &new.learners)
            })
        };
        let changed: Vec<&ShardReport> = reports.iter().filter(has_changed).collect();
        if !changed.is_empty() {
            self.membership.send_to_all(
                &mut self.links,
                &self.handover.local_status(context).encode(changed.into_iter()),
            );
        }
        self.spread.merge_reports(context, reports);
    }

    /// The node's status with all its reports: to one that was just linked, or else to all.
    pub(crate) fn send_node_status(&mut self, context: &Context, to: Option<NodeId>) {
        if self.leadership.mode() == Mode::PerShard {
            let is_local = |report: &&ShardReport| report.claim.node.0 == context.node.node;
            let reports = self.spread.latest_reports.iter().flatten().filter(is_local);
            let message = self.handover.local_status(context).encode(reports);
            match to {
                Some(node) => _ = self.links.send(node, ShardId(0), &message),
                None => self.membership.send_to_all(&mut self.links, &message),
            }
        }
    }

    /// Dispatches a peer's message that is specific to per-shard leaders.
    pub(crate) fn on_spread_message(
        &mut self,
        context: &mut Context,
        from: NodeId,
        shard: ShardId,
        kind: u8,
        body: &[u8],
    ) {
        let decoded = match kind {
            TARGET_PLACEMENT => Goal::decode(shard.0, body).map(|goal| self.on_goal(context, goal)),
            FOLLOWER_READY => {
                body.first().map(|flag| self.on_readiness_message(context, from, shard, *flag != 0))
            }
            CUT => CutMessage::decode(body).map(|message| {
                context.send_spread_update(context.id, SpreadMessage::Cut(from, message))
            }),
            SEARCH_REQUEST | SEARCH_RESULT => context
                .local_shards()
                .contains(&shard.0)
                .then(|| self.spread.searches.push((from, shard.0, kind, body.to_vec()))),
            PUBLISHED => (self.leadership.mode() == Mode::PerShard)
                .then(|| self.spread.publications.received.push(body.to_vec())),
            _ => NodeStatus::decode(from, body).filter(|_| context.is_coordinator()).map(
                |(status, reports)| {
                    self.spread.statuses.insert(from, status);
                    self.spread.merge_reports(context, reports);
                },
            ),
        };
        context
            .counters
            .add(Counter::UnknownPeerMessages, u64::from(decoded.is_none() && kind != PUBLISHED));
    }

    /// On the coordinator: the nodes that stop, or lack space.
    pub(crate) fn ineligible_nodes(&self, context: &Context) -> BTreeSet<NodeId> {
        let is_stopping = |node| self.spread.statuses.get(&node).is_some_and(|it| it.is_stopping);
        let is_full = |node| self.membership.unfit_reason(node) == Some(UnfitReason::DiskFull);
        let peers = self.membership.other_nodes().map(|(node, _)| node);
        let peers = peers.filter(|node| is_stopping(*node) || is_full(*node));
        let includes_self = self.handover.stops() || is_full(NodeId(context.node.node));
        let nodes = peers.chain(includes_self.then_some(NodeId(context.node.node)));
        nodes.filter(|_| self.leadership.mode() == Mode::PerShard).collect()
    }

    /// Whether some peer must be told that it may have missed published messages.
    pub(crate) fn has_lost_publications(&mut self, now_ns: u64) -> bool {
        self.spread.publications.has_loss(&self.links, now_ns)
    }

    /// Sends published messages to all nodes. Returns whether publishers must wait for a link.
    pub(crate) fn broadcast_publications(&mut self, context: &Context, message: Vec<u8>) -> bool {
        let Replication { spread, links, membership, .. } = self;
        let peers = membership.other_nodes().map(|it| (it.0, membership.is_peer_responsive(it.0)));
        spread.publications.broadcast((context, links), peers, message)
    }
}

impl Handover {
    pub(super) fn local_status(&self, context: &Context) -> NodeStatus {
        NodeStatus { is_stopping: self.stops(), zone: context.config.discovery.zone.clone() }
    }
}

impl Spread {
    /// Updates the members in a served shard's report, if they changed.
    pub(super) fn update_report_members(
        &mut self,
        shard: u16,
        context: &Context,
        replica: &Replica,
    ) {
        let members = replica.group.members();
        let state = &mut self.local_shards[usize::from(shard)];
        if !state.report.as_ref().is_some_and(|report| has_same_members(report, replica)) {
            let (node, term) = (NodeId(context.node.node), replica.group.term().0);
            let [keys, bytes, load] =
                state.report.as_ref().map_or([0; 3], |it| [it.keys, it.bytes, it.load]);
            state.report = Some(ShardReport {
                shard,
                claim: LeaderClaim { node, term, is_over: false },
                index: state.report.as_ref().map_or(0, |previous| previous.index),
                revision: members.roster.layout.revision,
                keys,
                bytes,
                load,
                voters: members.voters.clone(),
                learners: members.learners.clone(),
            });
            // A removed node may have all entries so far, and drops its log only at a later index.
            state.members_since_index = replica.group.last().0;
            state.report_due_ns = 0;
        }
    }

    /// Sends this turn's reports to the coordinator.
    pub(crate) fn send_reports(&mut self, context: &mut Context) {
        if !self.unsent_reports.is_empty() {
            let reports = std::mem::take(&mut self.unsent_reports);
            context.send_spread_update(COORDINATOR, SpreadMessage::Reports(reports));
        }
    }

    fn merge_reports(&mut self, context: &mut Context, reports: Vec<ShardReport>) {
        let (mut claims, mut not_hosted) = (Vec::new(), BTreeMap::<u16, Vec<ShardReport>>::new());
        let (mut members_changed, mut voters) = (false, Vec::new());
        for report in reports {
            let index = usize::from(report.shard);
            let Some(stored) = self.latest_reports.get_mut(index) else { continue };
            if let Some(newer) = stored.as_ref().filter(|stored| stored.order() > report.order()) {
                // The change was a move after all. The cores get both claims in their true order.
                let overtaken = self.overtaken_claims.get(&report.shard);
                if report.claim.is_over && overtaken.is_some_and(|it| it.term == report.claim.term)
                {
                    self.overtaken_claims.remove(&report.shard);
                    claims.extend([report.claim, newer.claim].map(|claim| (report.shard, claim)));
                }
                continue;
            }
            let previous = stored.as_ref().map(|stored| stored.claim);
            if previous != Some(report.claim) {
                match previous.filter(|it| !it.is_over && it.node != report.claim.node) {
                    Some(overtaken) => self.overtaken_claims.insert(report.shard, overtaken),
                    None => self.overtaken_claims.remove(&report.shard),
                };
                claims.push((report.shard, report.claim));
            }
            if !report.has(NodeId(context.node.node)) && !report.claim.is_over && index != 0 {
                not_hosted.entry(context.shard_owners()[index]).or_default().push(report.clone());
            }
            if stored.as_ref().is_none_or(|stored| !stored.members().eq(report.members())) {
                let shards_per_node = &mut self.shards_per_node;
                report.members().for_each(|node| *shards_per_node.entry(node).or_default() += 1);
                let previous = stored.iter().flat_map(ShardReport::members);
                previous.for_each(|node| *shards_per_node.entry(node).or_default() -= 1);
                members_changed = true;
            }
            if context.config.discovery.replica_port_offset != 0
                && stored.as_ref().is_none_or(|stored| stored.voters != report.voters)
            {
                voters.push((report.shard, report.voters.clone()));
            }
            *stored = Some(report);
        }
        if members_changed {
            self.shards_per_node.retain(|_, count| *count > 0);
            self.max_shards_per_node = self.shards_per_node.values().copied().max().unwrap_or(0);
        }
        for core in (0..context.config.cores as u16).filter(|_| !claims.is_empty()) {
            context.send_spread_update(core, SpreadMessage::Claims(claims.clone()));
        }
        for core in (0..context.config.cores as u16).filter(|_| !voters.is_empty()) {
            context.send_spread_update(core, SpreadMessage::Voters(voters.clone()));
        }
        for (owner, reports) in not_hosted {
            context.send_spread_update(owner, SpreadMessage::Outside(reports));
        }
    }
}

fn has_same_members(report: &ShardReport, replica: &Replica) -> bool {
    let members = replica.group.members();
    (&report.voters, &report.learners, report.revision)
        == (&members.voters, &members.learners, members.roster.layout.revision)
}

fn sample_shard_stats(
    data: &Shard,
    report: &mut ShardReport,
    last_sample: &mut (u64, u64),
    now_ns: u64,
) {
    report.keys = data.key_count();
    report.bytes = data.memory_bytes().saturating_sub(data.garbage_bytes()) as u64;
    let count = data.stats.hits + data.stats.misses + data.stats.changes;
    let elapsed_ms = now_ns.saturating_sub(last_sample.1) / 1_000_000;
    if last_sample.1 == 0 || elapsed_ms >= GOSSIP_NS / 2_000_000 {
        let rate = count.saturating_sub(last_sample.0).saturating_mul(1000) / elapsed_ms.max(1);
        // An average over some seconds: a burst moves no shard.
        report.load = if last_sample.1 == 0 { 0 } else { (3 * report.load + rate) / 4 };
        *last_sample = (count, now_ns);
    }
}
