//! Single-leader mode: the leader of shard 0 (the primary) leads all shards and serves all clients.
//! Any replica can win a group's election, so leaderships are transferred to the primary. It serves
//! only after it has them all and has resolved its predecessor's open cross-shard transactions.
//! Losing one shard ends the period (leader epoch) for all, since commands may span shards.
//!
//! Each core handles its own groups, directed by [`super::coordinator`]. A core that loses a group
//! notifies all other cores.

use base::limits::GROUP_EARLY_REPORTS_MAX;
use replication::buggify::{Point, is_taken};
use replication::fault::{Fault, is_planted};
use replication::group::payload::{encode_marker, encode_void};
use replication::group::{NodeId, Role};
use replication::ids::{Index, ShardId};

use super::LogSeen;
use super::standing::follow_index;
use crate::checkpoint::Checkpoints;
use crate::context::{COORDINATOR, Context};
use crate::mesh::lead::{CoordinatorMessage, CoreStatus, LeaderEpoch, Ready};
use crate::mesh::message::Message;
use crate::replica::Replication;
use crate::replica::leadership::Leadership;
use crate::replica::leadership::Mode;
use crate::replica::replicas::Replicas;
use crate::replica::shard::{Replica, Standing};
use crate::store::Store;

impl Replication {
    /// Handles a message from the coordinator, or a broadcast from another core.
    pub(crate) fn on_coordinator_message(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        word: CoordinatorMessage,
    ) {
        match word {
            CoordinatorMessage::Settle { number, cuts } => {
                self.settle_open(context, store, number, &cuts)
            }
            CoordinatorMessage::Begin { period, number } => {
                self.begin_period(context, store, period, number)
            }
            CoordinatorMessage::Open { period } => self.leadership.on_open(context, period),
            CoordinatorMessage::Ended { period } => {
                self.leadership.ended = self.leadership.ended.max(period)
            }
            CoordinatorMessage::Leased { period, until_ns } if period == self.leadership.period => {
                self.leadership.others_leased_until_ns = until_ns;
            }
            CoordinatorMessage::Leased { .. } => {}
            CoordinatorMessage::Lead(lead) => self.leadership.lead = lead,
            CoordinatorMessage::Around(around) => self.on_cluster_view(context, *around),
            CoordinatorMessage::Plan(plan) => self.membership.on_plan(*plan),
            CoordinatorMessage::Linked(node) => self.links.hurry(node),
            CoordinatorMessage::Removed => self.membership.on_removed(context),
            CoordinatorMessage::Out(why) => self.membership.on_out(&mut self.links, why),
            CoordinatorMessage::HandOver(step) => self.on_handover_step(context, step),
            CoordinatorMessage::AllQuiet => self.handover.on_all_quiet(),
            CoordinatorMessage::HeardShards(count) => {
                self.membership.on_split_decided(context, count)
            }
            CoordinatorMessage::StopForSplit => self.stop_for_split(context),
        }
    }

    /// Sends this core's status to the coordinator if it changed. Returns whether leases were
    /// requested, in which case there are messages to send.
    pub(crate) fn report_core_status(&mut self, context: &mut Context, store: &Store) -> bool {
        let (seen, sought) = self.see_ready(context, store);
        let leased_until_ns = self.replicas.leased_until_ns();
        let told = &mut self.leadership.told;
        let same_logs = match (&told.ready, &seen) {
            (None, None) => true,
            (Some((_, told)), Some(seen)) => told == seen,
            _ => false,
        };
        let same = told.once && told.period == self.leadership.period && same_logs;
        let leads = seen.is_some() || self.leadership.period.is_primary();
        let news_ns = told.leased_until_ns.saturating_add(context.config.group_tick_ns());
        if same && !(leads && leased_until_ns > news_ns) {
            return sought;
        }
        if !same_logs {
            told.last_number += 1;
            told.ready = seen.map(|seen| (told.last_number, seen));
        }
        (told.period, told.leased_until_ns, told.once) =
            (self.leadership.period, leased_until_ns, true);
        let number = told.ready.as_ref().map(|(number, _)| *number);
        let ready = number.map(|number| Ready {
            number,
            is_caught_up: self.replicas.is_caught_up(),
            is_everywhere: self.is_everywhere_for_split(),
            logs: self.replicas.own_logs(store),
        });
        let stand =
            CoreStatus { from: context.id, period: self.leadership.period, ready, leased_until_ns };
        match context.is_coordinator() {
            true => self.leadership.on_core_status(stand),
            false => context.outbox.send(COORDINATOR, Message::Stand(Box::new(stand))),
        }
        sought
    }

    /// The state of this core's logs, if it leads every group with a valid lease and all entries,
    /// including the first of its term, are committed. A leader that was deposed unawares may lack
    /// parts of transactions and must not void the rest. Also returns whether leases were
    /// requested.
    fn see_ready(&mut self, context: &Context, store: &Store) -> (Option<Vec<LogSeen>>, bool) {
        if self.leadership.period.is_primary()
            || self.leadership.mode() == Mode::PerShard
            || !self.replicas.leads_all(store)
        {
            return (None, false);
        }
        if is_planted(Fault::ServesAtOnce) {
            return (Some(Vec::new()), false);
        }
        if !self.replicas.holds_all_leases(context) {
            return (None, self.seek_leases(context));
        }
        let is_everywhere = self.is_everywhere_for_split();
        let seen = |(shard, replica): (u16, &Replica)| {
            let point = store.release.point(ShardId(shard));
            let (term, last) = (replica.group.term().0, replica.group.last());
            (shard, term, last, point, replica.applied, replica.pending.len(), is_everywhere)
        };
        (Some(self.replicas.iter().map(seen).collect()), false)
    }

    fn seek_leases(&mut self, context: &Context) -> bool {
        let mut asked = false;
        self.for_each_replica(|_, _, replica| {
            let held = replica.group.holds_lease(context.lease_now_ns());
            asked |= !held && replica.group.seek_lease(context.lease_now_ns());
        });
        asked
    }

    /// Whether the logs still match the status report with this number.
    fn is_as_told(&mut self, context: &Context, store: &Store, number: u64) -> bool {
        let (seen, _) = self.see_ready(context, store);
        let told = self.leadership.told.ready.as_ref();
        told.is_some_and(|(told, logs)| *told == number && seen.as_ref() == Some(logs))
    }

    /// Resolves open transactions. Complete ones take effect; each log is voided from its first
    /// incomplete one (`cuts`).
    fn settle_open(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        number: u64,
        cuts: &[Option<Index>],
    ) {
        if !self.is_as_told(context, store, number) {
            // The coordinator is waiting for a new report.
            self.leadership.told.once = false;
            return;
        }
        self.for_each_replica(|_, shard, replica| {
            let cut = cuts[usize::from(shard.0)];
            let before = cut.map(|cut| cut.0 - 1);
            store.release.decide_through(shard, Index(before.unwrap_or(u64::MAX)));
            let Some(cut) = cut else { return };
            tracing::warn!(
                core = context.id,
                shard = shard.0,
                from = cut.0,
                through = replica.group.last().0,
                "discarding unacknowledged entries of incomplete transactions"
            );
            // A failed proposal means lost leadership, which the next report shows.
            let _ = replica.group.propose(encode_void(cut));
        });
        self.release_decided(context, store);
        self.leadership.told.once = false;
    }

    /// Enters a leader epoch. Each shard starts with a marker entry. Later takeovers examine only
    /// entries after a marker, so nothing may execute unless it was appended.
    fn begin_period(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        period: LeaderEpoch,
        number: u64,
    ) {
        let can = period > self.leadership.ended
            && (self.is_as_told(context, store, number) || is_planted(Fault::ServesAtOnce))
            && self.replicas.is_caught_up();
        if !can {
            self.leadership.period = period.next();
            context.tell_others(&CoordinatorMessage::Ended { period });
            self.report_core_status(context, store);
            return;
        }
        self.leadership.period = period;
        self.leadership.is_open = false;
        self.leadership.handed_over = false;
        self.leadership.others_leased_until_ns = 0;
        store.release.begin_deciding();
        self.for_each_replica(|this, shard, replica| {
            this.begin_serving(context, store, shard, replica);
            if store.shards.count() > 1 {
                replica.refused = !propose_marker(store, shard, replica);
            }
            store.release.note_served(shard);
        });
        self.report_core_status(context, store);
    }

    /// Ends the leader epoch. Returns whether the core had drained, leaving no write in doubt.
    pub(crate) fn leave_period(
        &mut self,
        context: &mut Context,
        store: &Store,
        tell: bool,
    ) -> bool {
        let period = self.leadership.period;
        self.leadership.period = period.next();
        (self.leadership.is_open, self.leadership.resigns) = (false, false);
        if tell {
            context.tell_others(&CoordinatorMessage::Ended { period });
        }
        self.handover.has_drained()
            && !self.replicas.iter().any(|(shard, _)| store.is_ahead(ShardId(shard)))
    }

    /// Drops what was executed and may never be committed. All replicas follow from here on.
    pub(crate) fn follow_again(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        checkpoints: &mut Checkpoints,
    ) {
        store.gate.forget_all();
        store.transactions.forget_open();
        store.touched.clear();
        store.release.limit_early(GROUP_EARLY_REPORTS_MAX);
        self.for_each_replica(|this, shard, replica| {
            this.stop_serving(context, store, checkpoints, shard, replica)
        });
        self.for_each_replica(|this, shard, replica| {
            let undecided = replica.group.committed_behind(replica.applied);
            this.take_committed(context, store, shard, replica, undecided);
        });
    }

    /// On each tick, proposes a marker in idle shards, so that followers learn that the last
    /// transaction is decided.
    pub(crate) fn mark_decided(&mut self, store: &mut Store) {
        let late = is_taken(Point::MarkerLate) || is_planted(Fault::MarkerUnsaid);
        if self.handover.has_drained() || late {
            return;
        }
        let mut cursor = 0;
        while let Some(shard) = self.replicas.awake.next(&mut cursor) {
            if store.release.lacks_marker(ShardId(shard)) && store.is_between_entries(shard) {
                self.with_replica(shard, |_, replica| {
                    if replica.executes() {
                        propose_marker(store, ShardId(shard), replica);
                    }
                });
            }
        }
    }

    /// Periodically transfers groups to the leader of shard 0, which campaigns in leaderless ones.
    pub(crate) fn gather_leads(&mut self, context: &Context, store: &Store) {
        let lead = self.leadership.lead;
        let own = NodeId(context.node.node);
        // A node removed from shard 0's group cannot learn its leader, so any peer will do.
        let out = self.membership.is_out(context);
        let any = || self.candidates(context).next().filter(|_| out);
        let Some(primary) = lead.leader.filter(|_| !out).or_else(any) else { return };
        let elsewhere = primary != own;
        let is_meant = |replica: &Replica| match elsewhere {
            true => lead.is_apart && replica.group.role() == Role::Leader,
            false => replica.group.lacks_leader(),
        };
        for shard in 0..store.shards.count() as u16 {
            if !self.replicas.get(shard).is_some_and(is_meant) {
                continue;
            }
            self.with_replica(shard, |this, replica| {
                let group = &mut replica.group;
                if elsewhere {
                    // Transfer only when the target is caught up (no new entries arrive meanwhile)
                    // and no local core can still reply under this lease.
                    let last = group.last();
                    if group.progress().any(|has| has == (primary, last)) {
                        group.hand_over(primary);
                    }
                } else if this.may_lead(context, own)
                    && let Err(error) = group.campaign()
                {
                    tracing::warn!(core = context.id, shard, "cannot start an election: {error}");
                }
            });
        }
    }
}

impl Leadership {
    pub(crate) fn on_open(&mut self, context: &Context, period: LeaderEpoch) {
        if self.period == period {
            self.is_open = true;
            if context.is_coordinator() {
                tracing::info!(node = context.node.node, "this node is now the leader");
            }
        }
    }
}

impl Replicas {
    fn own_logs(&self, store: &Store) -> Vec<(u16, replication::release::takeover::Log)> {
        if is_planted(Fault::ServesAtOnce) {
            return Vec::new();
        }
        let replicas = self.iter();
        replicas
            .map(|(shard, replica)| {
                (shard, store.release.log(ShardId(shard), replica.group.last()))
            })
            .collect()
    }

    fn is_caught_up(&self) -> bool {
        is_planted(Fault::ServesAtOnce)
            || self.iter().all(|(_, replica)| {
                replica.pending.is_empty() && replica.applied == replica.group.last()
            })
    }

    fn leads_all(&self, store: &Store) -> bool {
        self.iter().all(|(shard, replica)| {
            let all = replica.group.handed_out() == replica.group.last();
            let leads = match replica.standing {
                Standing::Elected { .. } => store.shards.holds(usize::from(shard)),
                // Open transactions must be resolved before the shard is restored.
                Standing::Aside => replica.group.role() == Role::Leader,
                _ => false,
            };
            let is_together = !replica.group.members().roster.layout.is_spread();
            leads
                && (all || is_planted(Fault::ServesAtOnce))
                && replica.group.accepts()
                && is_together
        })
    }

    pub(crate) fn holds_all_leases(&self, context: &Context) -> bool {
        context.lease_now_ns() < self.overall().leased_until_ns
    }

    /// When the first of this core's leases ends.
    pub(crate) fn leased_until_ns(&self) -> u64 {
        match is_planted(Fault::ServesAtOnce) {
            true => u64::MAX,
            false => self.overall().leased_until_ns,
        }
    }
}

/// Returns whether the marker was appended.
pub(crate) fn propose_marker(store: &mut Store, shard: ShardId, replica: &mut Replica) -> bool {
    let decided = store.release.point(shard);
    let appended = replica.group.propose(encode_marker(decided)).is_ok();
    if appended {
        store.release.note_marked(shard, decided);
    }
    follow_index(store, shard, replica);
    appended
}

impl Replica {
    /// Whether the replica is not serving, has lost its term, or failed to append an entry.
    pub(crate) fn has_lost(&self) -> bool {
        let Standing::Serving { term } = self.standing else { return true };
        self.group.role() != Role::Leader || self.group.term() != term || self.refused
    }
}
