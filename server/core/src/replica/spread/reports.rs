//! Per-shard leaders broadcast the status of their shards on each change and once a second. Reports
//! pass through the coordinator core of both nodes.

use std::collections::{BTreeMap, BTreeSet};

use base::limits::GOSSIP_NS;
use engine::keyspace::Shard;
use engine::limits::DATABASE_COUNT;
use replication::group::NodeId;
use replication::ids::ShardId;

use super::Spread;
use super::limits::LINK_PUBLISHED_BYTES_MAX;
use crate::context::{COORDINATOR, Context};
use crate::links::Links;
use crate::mesh::cuts::CutMessage;
use crate::mesh::fitness::Unfit;
use crate::mesh::kinds::{CUT, GOAL, PUBLISHED, READY, SEARCH_REQUEST, SEARCH_RESULT};
use crate::mesh::search::{REFUSAL, error_message};
use crate::mesh::spread::{Claim, Goal, Report, SpreadNews, Status};
use crate::replica::Replication;
use crate::replica::lead::Handover;
use crate::replica::lead::primary::propose_marker;
use crate::replica::leadership::Mode;
use crate::replica::shard::Replica;
use crate::store::Store;

impl Replication {
    /// Makes the report of a shard that is served, if one is due. Returns whether an entry was
    /// proposed for it.
    pub(super) fn keep_report(&mut self, context: &Context, store: &mut Store, shard: u16) -> bool {
        let (place, now_ns) = (usize::from(shard), context.now.mono_ns);
        let is_known = |replica| {
            self.spread.tenures[place].report.as_ref().is_some_and(|it| is_of(it, replica))
        };
        if !self.replicas.get(shard).is_some_and(is_known) {
            self.with_replica(shard, |this, replica| {
                this.spread.keep_members(shard, context, replica)
            });
        }
        let (tenure, held) = (&mut self.spread.tenures[place], store.shards.get(place));
        let (Some(replica), Some(report)) = (self.replicas.get(shard), &mut tenure.report) else {
            return false;
        };
        if replica.group.last().0 == tenure.since {
            let is_quiet = held.is_some_and(|held| held.effects.is_empty()) && !replica.refused;
            let mut is_proposed = false;
            if is_quiet && replica.group.accepts() {
                self.with_replica(shard, |_, replica| {
                    is_proposed = propose_marker(store, ShardId(shard), replica);
                });
            }
            return is_proposed;
        }
        if now_ns >= tenure.due_ns && replica.applied.0 > tenure.since {
            (report.index, tenure.due_ns) = (replica.applied.0, now_ns + GOSSIP_NS);
            if let Some(held) = held {
                measure(held, report, &mut tenure.counted, now_ns);
            }
            self.spread.reports.push(report.clone());
        }
        false
    }

    /// Handles a local core's reports. Changes of statistics alone wait for the next gossip.
    pub(crate) fn on_own_reports(&mut self, context: &mut Context, reports: Vec<Report>) {
        let is_news = |new: &&Report| {
            !self.spread.report_of(new.shard).is_some_and(|known| {
                (known.claim, known.revision, &known.voters, &known.learners)
                    == (new.claim, new.revision, &new.voters, &new.learners)
            })
        };
        let news: Vec<&Report> = reports.iter().filter(is_news).collect();
        if !news.is_empty() {
            self.membership.send_to_all(
                &mut self.links,
                &self.handover.own_status(context).encode(news.into_iter()),
            );
        }
        self.spread.take_reports(context, reports);
    }

    /// The node's status with all its reports: to one that was just linked, or else to all.
    pub(crate) fn say_status(&mut self, context: &Context, to: Option<NodeId>) {
        if self.leadership.mode() == Mode::PerShard {
            let is_own = |report: &&Report| report.claim.node.0 == context.node.node;
            let reports = self.spread.known.iter().flatten().filter(is_own);
            let message = self.handover.own_status(context).encode(reports);
            match to {
                Some(node) => _ = self.links.send(node, ShardId(0), &message),
                None => self.membership.send_to_all(&mut self.links, &message),
            }
        }
    }

    /// Reports, a goal, a step of a cut, publications or a search of another node.
    pub(crate) fn on_spread_message(
        &mut self,
        context: &mut Context,
        (from, shard): (NodeId, ShardId),
        kind: u8,
        body: &[u8],
    ) {
        let is_read = match kind {
            GOAL => Goal::decode(shard.0, body).map(|goal| self.on_goal(context, goal)),
            READY => body.first().map(|says| self.on_ready(context, (from, shard), *says != 0)),
            CUT => CutMessage::decode(body)
                .map(|message| context.send_news(context.id, SpreadNews::Cut(from, message))),
            // Without an index nobody would take these.
            SEARCH_REQUEST | SEARCH_RESULT if context.settings.catalog.schemas().len() == 0 => {
                if let Some(id) = body.first_chunk().filter(|_| kind == SEARCH_REQUEST) {
                    self.links.send(from, shard, &error_message(*id, REFUSAL));
                }
                Some(())
            }
            SEARCH_REQUEST | SEARCH_RESULT => context
                .own_shards()
                .contains(&shard.0)
                .then(|| self.spread.searches.push((from, shard.0, kind, body.to_vec()))),
            PUBLISHED => (self.leadership.mode() == Mode::PerShard)
                .then(|| self.spread.published.push(body.to_vec())),
            _ => Status::decode(from, body).filter(|_| context.is_coordinator()).map(
                |(status, reports)| {
                    self.spread.statuses.insert(from, status);
                    self.spread.take_reports(context, reports);
                },
            ),
        };
        context.stats.group_messages_unknown += u64::from(is_read.is_none() && kind != PUBLISHED);
    }

    /// On the coordinator: the nodes that stop, or lack space.
    pub(crate) fn shunned(&self, context: &Context) -> BTreeSet<NodeId> {
        let stops = |node| self.spread.statuses.get(&node).is_some_and(|it| it.is_stopping);
        let is_full = |node| self.membership.unfitness(node) == Some(Unfit::DiskFull);
        let others = self.membership.other_nodes().map(|(node, _)| node);
        let others = others.filter(|node| stops(*node) || is_full(*node));
        let is_own = self.handover.stops() || is_full(NodeId(context.node.node));
        let all = others.chain(is_own.then_some(NodeId(context.node.node)));
        all.filter(|_| self.leadership.mode() == Mode::PerShard).collect()
    }

    /// Sends published messages to all nodes. Returns whether publishers must wait for a link.
    pub(crate) fn broadcast_publications(
        &mut self,
        context: &Context,
        mut message: Vec<u8>,
    ) -> bool {
        let own = context.own_shards();
        // Always the same link, so the order holds.
        let shard = ShardId(if own.is_empty() { 0 } else { own.start });
        message.push(PUBLISHED);
        let (had_missed, mut are_busy) = (std::mem::take(&mut self.spread.have_missed), false);
        for (node, _) in self.membership.other_nodes().collect::<Vec<_>>() {
            let (is_heard, links) = (self.membership.is_heard_by_first(node), &mut self.links);
            let is_busy =
                |links: &mut Links| links.queued_bytes(node, shard) > LINK_PUBLISHED_BYTES_MAX;
            // An unresponsive peer causes no backpressure. It gets only what fits in its queue.
            let is_open = links.is_linked(node) && (is_heard || !is_busy(links));
            let mut send = |message: &[u8]| is_open && links.send(node, shard, message);
            let knows = !had_missed.contains(&node) || send(&[PUBLISHED]);
            if !knows || message.len() > 1 && !send(&message) {
                self.spread.have_missed.insert(node);
            }
            are_busy |= is_heard && is_busy(&mut self.links);
        }
        are_busy
    }
}

impl Handover {
    pub(super) fn own_status(&self, context: &Context) -> Status {
        Status { is_stopping: self.stops(), zone: context.config.discovery.zone.clone() }
    }
}

impl Spread {
    /// Updates the members in a served shard's report, if they changed.
    pub(super) fn keep_members(&mut self, shard: u16, context: &Context, replica: &Replica) {
        let (members, tenure) = (replica.group.members(), &mut self.tenures[usize::from(shard)]);
        if !tenure.report.as_ref().is_some_and(|report| is_of(report, replica)) {
            let (node, term) = (NodeId(context.node.node), replica.group.term().0);
            let [keys, bytes, load] =
                tenure.report.as_ref().map_or([0; 3], |it| [it.keys, it.bytes, it.load]);
            tenure.report = Some(Report {
                shard,
                claim: Claim { node, term, is_over: false },
                index: tenure.report.as_ref().map_or(0, |before| before.index),
                revision: members.roster.layout.revision,
                keys,
                bytes,
                load,
                voters: members.voters.clone(),
                learners: members.learners.clone(),
            });
            // A removed node may have all entries so far, and drops its log only at a later index.
            (tenure.since, tenure.due_ns) = (replica.group.last().0, 0);
        }
    }

    /// Sends this turn's reports to the coordinator.
    pub(crate) fn send_reports(&mut self, context: &mut Context) {
        if !self.reports.is_empty() {
            let reports = std::mem::take(&mut self.reports);
            context.send_news(COORDINATOR, SpreadNews::Reports(reports));
        }
    }

    fn take_reports(&mut self, context: &mut Context, reports: Vec<Report>) {
        let (mut claims, mut outside) = (Vec::new(), BTreeMap::<u16, Vec<Report>>::new());
        let (mut has_moved, mut voters) = (false, Vec::new());
        for report in reports {
            let place = usize::from(report.shard);
            let Some(known) = self.known.get_mut(place) else { continue };
            if known.as_ref().is_some_and(|known| known.order() > report.order()) {
                continue;
            }
            if known.as_ref().is_none_or(|known| known.claim != report.claim) {
                claims.push((report.shard, report.claim));
            }
            if !report.has(NodeId(context.node.node)) && !report.claim.is_over && place != 0 {
                outside.entry(context.homes()[place]).or_default().push(report.clone());
            }
            if known.as_ref().is_none_or(|known| !known.members().eq(report.members())) {
                let held = &mut self.held;
                report.members().for_each(|node| *held.entry(node).or_default() += 1);
                let before = known.iter().flat_map(Report::members);
                before.for_each(|node| *held.entry(node).or_default() -= 1);
                has_moved = true;
            }
            if context.config.discovery.replica_port_offset != 0
                && known.as_ref().is_none_or(|known| known.voters != report.voters)
            {
                voters.push((report.shard, report.voters.clone()));
            }
            *known = Some(report);
        }
        if has_moved {
            self.held.retain(|_, count| *count > 0);
            self.held_max = self.held.values().copied().max().unwrap_or(0);
        }
        for core in (0..context.config.cores as u16).filter(|_| !claims.is_empty()) {
            context.send_news(core, SpreadNews::Claims(claims.clone()));
        }
        for core in (0..context.config.cores as u16).filter(|_| !voters.is_empty()) {
            context.send_news(core, SpreadNews::Voters(voters.clone()));
        }
        for (home, reports) in outside {
            context.send_news(home, SpreadNews::Outside(reports));
        }
    }
}

fn is_of(report: &Report, replica: &Replica) -> bool {
    let members = replica.group.members();
    (&report.voters, &report.learners, report.revision)
        == (&members.voters, &members.learners, members.roster.layout.revision)
}

fn measure(held: &Shard, report: &mut Report, counted: &mut (u64, u64), now_ns: u64) {
    report.keys = (0..DATABASE_COUNT as u16).map(|db| held.database(db).len() as u64).sum();
    report.bytes = held.memory_bytes().saturating_sub(held.garbage_bytes()) as u64;
    let count = held.stats.hits + held.stats.misses + held.stats.changes;
    let passed_ms = now_ns.saturating_sub(counted.1) / 1_000_000;
    if counted.1 == 0 || passed_ms >= GOSSIP_NS / 2_000_000 {
        let rate = count.saturating_sub(counted.0).saturating_mul(1000) / passed_ms.max(1);
        // An average over some seconds: a burst moves no shard.
        report.load = if counted.1 == 0 { 0 } else { (3 * report.load + rate) / 4 };
        *counted = (count, now_ns);
    }
}
