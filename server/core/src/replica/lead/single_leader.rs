//! Single-leader mode: the leader of shard 0 leads all shards and serves all clients. Any replica
//! can win a group's election, so leaderships are transferred to that node. It serves only after it
//! has them all and has resolved its predecessor's open cross-shard transactions. Losing one shard
//! ends the leader epoch for all, since commands may span shards.
//!
//! Each core handles its own groups, directed by [`super::coordinator`]. A core that loses a group
//! notifies all other cores. A marker is a log entry that only records up to which index
//! transactions are decided.
//!
//! A committed entry is decided once the outcome of its cross-shard transaction, if any, is known.
//! A leader epoch is one period in which this node leads all shards.

use base::limits::GROUP_EARLY_REPORTS_MAX;
use faults::Fault;
use replication::buggify::{Point, takes_rare_path};
use replication::group::payload::{encode_marker, encode_void};
use replication::group::{NodeId, Role};
use replication::ids::{Index, ShardId};

use super::LogFingerprint;
use super::transitions::{can_be_led, sync_next_index};
use crate::checkpoint::Checkpoints;
use crate::context::{COORDINATOR, Context};
use crate::mesh::lead::{CoordinatorMessage, CoreStatus, LeaderEpoch, ReadyReport};
use crate::mesh::message::Message;
use crate::replica::Replication;
use crate::replica::leadership::Leadership;
use crate::replica::leadership::Mode;
use crate::replica::replicas::Replicas;
use crate::replica::shard::{Replica, ReplicaState};
use crate::store::Store;

impl Replication {
    /// Handles a message from the coordinator, or a broadcast from another core.
    pub(crate) fn on_coordinator_message(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        message: CoordinatorMessage,
    ) {
        match message {
            CoordinatorMessage::Settle { number, cuts: abort_from } => {
                self.resolve_open_transactions(context, store, number, &abort_from)
            }
            CoordinatorMessage::Begin { epoch, number } => {
                self.begin_epoch(context, store, epoch, number)
            }
            CoordinatorMessage::Open { epoch } => self.leadership.on_epoch_opened(context, epoch),
            CoordinatorMessage::Ended { epoch } => {
                self.leadership.last_ended_epoch = self.leadership.last_ended_epoch.max(epoch)
            }
            CoordinatorMessage::Leased { epoch, until_ns } if epoch == self.leadership.epoch => {
                self.leadership.others_leased_until_ns = until_ns;
            }
            CoordinatorMessage::Leased { .. } => {}
            CoordinatorMessage::Lead(leader_view) => self.leadership.leader_view = leader_view,
            CoordinatorMessage::Around(view) => self.on_cluster_view(context, *view),
            CoordinatorMessage::Plan(plan) => self.membership.on_plan(*plan),
            CoordinatorMessage::Linked(node) => self.links.on_reached_by_coordinator(node),
            CoordinatorMessage::Loading(node) => self.replicas.prolong_surveys(node),
            CoordinatorMessage::Removed => self.membership.on_removed(context),
            CoordinatorMessage::Out(reason) => {
                self.membership.on_exclusion(&mut self.links, reason)
            }
            CoordinatorMessage::HandOver(step) => self.on_handover_step(context, step),
            CoordinatorMessage::AllQuiet => self.handover.on_all_quiet(),
            CoordinatorMessage::HeardShards(count) => {
                self.membership.on_split_decided(context, count)
            }
            CoordinatorMessage::StopForSplit => self.shut_down_for_split(context),
        }
    }

    /// Sends this core's status to the coordinator if it changed. Returns whether leases were
    /// requested, in which case there are messages to send.
    pub(crate) fn report_core_status(&mut self, context: &mut Context, store: &Store) -> bool {
        let (fingerprints, requested_leases) = self.poll_readiness(context, store);
        let leased_until_ns = self.replicas.leased_until_ns();
        let reported = &mut self.leadership.last_report;
        let same_logs = match (&reported.ready, &fingerprints) {
            (None, None) => true,
            (Some((_, reported)), Some(fingerprints)) => reported == fingerprints,
            _ => false,
        };
        let is_unchanged = reported.is_sent && reported.epoch == self.leadership.epoch && same_logs;
        let leads = fingerprints.is_some() || self.leadership.epoch.is_primary();
        let report_threshold_ns =
            reported.leased_until_ns.saturating_add(context.config.group_tick_ns());
        if is_unchanged && !(leads && leased_until_ns > report_threshold_ns) {
            return requested_leases;
        }
        if !same_logs {
            reported.last_number += 1;
            reported.ready = fingerprints.map(|fingerprints| (reported.last_number, fingerprints));
        }
        reported.epoch = self.leadership.epoch;
        reported.leased_until_ns = leased_until_ns;
        reported.is_sent = true;
        let number = reported.ready.as_ref().map(|(number, _)| *number);
        let ready = number.map(|number| ReadyReport {
            number,
            is_caught_up: self.replicas.is_caught_up(),
            is_everywhere: self.is_replicated_for_split(),
            logs: self.replicas.takeover_logs(store),
        });
        let status =
            CoreStatus { from: context.id, epoch: self.leadership.epoch, ready, leased_until_ns };
        match context.is_coordinator() {
            true => self.leadership.on_core_status(status),
            false => context.outbox.send(COORDINATOR, Message::CoreStatus(Box::new(status))),
        }
        requested_leases
    }

    /// The state of this core's logs, if it leads every group with a valid lease and all entries,
    /// including the first of its term, are committed. A leader that was deposed unawares may lack
    /// parts of transactions and must not abort the rest. Also returns whether leases were
    /// requested.
    fn poll_readiness(
        &mut self,
        context: &Context,
        store: &Store,
    ) -> (Option<Vec<LogFingerprint>>, bool) {
        if self.leadership.epoch.is_primary()
            || self.leadership.mode() == Mode::PerShard
            || !self.replicas.leads_all(store)
        {
            return (None, false);
        }
        if Fault::ServesAtOnce.is_injected() {
            return (Some(Vec::new()), false);
        }
        if !self.replicas.holds_all_leases(context) {
            return (None, self.request_leases(context));
        }
        let is_fully_replicated = self.is_replicated_for_split();
        let fingerprint_of = |(shard, replica): (u16, &Replica)| {
            let decided = store.release.point(ShardId(shard));
            let (term, last) = (replica.group.term().0, replica.group.last());
            (
                shard,
                term,
                last,
                decided,
                replica.applied,
                replica.pending.len(),
                is_fully_replicated,
            )
        };
        (Some(self.replicas.iter().map(fingerprint_of).collect()), false)
    }

    fn request_leases(&mut self, context: &Context) -> bool {
        let mut requested = false;
        self.for_each_replica(|_, _, replica| {
            let has_lease = replica.group.holds_lease(context.lease_now_ns());
            requested |= !has_lease && replica.group.seek_lease(context.lease_now_ns());
        });
        requested
    }

    /// Whether the logs still match the status report with this number.
    fn matches_report(&mut self, context: &Context, store: &Store, number: u64) -> bool {
        let (fingerprints, _) = self.poll_readiness(context, store);
        let reported = self.leadership.last_report.ready.as_ref();
        reported.is_some_and(|(reported, logs)| {
            *reported == number && fingerprints.as_ref() == Some(logs)
        })
    }

    /// Resolves open transactions. Complete ones take effect; each log's entries are aborted from
    /// its first incomplete one on (`abort_from`).
    fn resolve_open_transactions(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        number: u64,
        abort_from: &[Option<Index>],
    ) {
        if !self.matches_report(context, store, number) {
            // The coordinator is waiting for a new report.
            self.leadership.last_report.is_sent = false;
            return;
        }
        self.for_each_replica(|_, shard, replica| {
            let first_aborted = abort_from[usize::from(shard.0)];
            let last_kept = first_aborted.map(|first_aborted| first_aborted.0 - 1);
            store.release.decide_through(shard, Index(last_kept.unwrap_or(u64::MAX)));
            let Some(first_aborted) = first_aborted else { return };
            tracing::warn!(
                core = context.id,
                shard = shard.0,
                from = first_aborted.0,
                through = replica.group.last().0,
                "discarding unacknowledged entries of incomplete transactions"
            );
            // A failed proposal means lost leadership, which the next report shows.
            let _ = replica.group.propose(encode_void(first_aborted));
        });
        self.release_decided(context, store);
        self.leadership.last_report.is_sent = false;
    }

    /// Enters a leader epoch. Each shard starts with a marker entry. A later leader looks for open
    /// transactions only after a marker, so no command may execute unless the marker was appended.
    fn begin_epoch(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        epoch: LeaderEpoch,
        number: u64,
    ) {
        let can_begin = epoch > self.leadership.last_ended_epoch
            && (self.matches_report(context, store, number) || Fault::ServesAtOnce.is_injected())
            && self.replicas.is_caught_up()
            // The coordinator begins another epoch once the raises are committed.
            && !self.raise_groups(context);
        if !can_begin {
            self.leadership.epoch = epoch.next();
            context.notify_other_cores(&CoordinatorMessage::Ended { epoch });
            self.report_core_status(context, store);
            return;
        }
        self.leadership.epoch = epoch;
        self.leadership.is_epoch_open = false;
        self.leadership.handed_over = false;
        self.leadership.others_leased_until_ns = 0;
        store.release.begin_deciding();
        self.for_each_replica(|this, shard, replica| {
            this.begin_serving(context, store, shard, replica);
            if store.shards.count() > 1 {
                replica.append_failed = !propose_marker(store, shard, replica);
            }
            store.release.note_served(shard);
        });
        self.report_core_status(context, store);
    }

    /// Ends the leader epoch. Returns whether the core had drained, leaving no write in doubt.
    pub(crate) fn leave_epoch(
        &mut self,
        context: &mut Context,
        store: &Store,
        notify_cores: bool,
    ) -> bool {
        let epoch = self.leadership.epoch;
        self.leadership.epoch = epoch.next();
        self.leadership.is_epoch_open = false;
        self.leadership.must_resign = false;
        if notify_cores {
            context.notify_other_cores(&CoordinatorMessage::Ended { epoch });
        }
        self.handover.has_drained()
            && !self.replicas.iter().any(|(shard, _)| store.has_unreleased_changes(ShardId(shard)))
    }

    /// Drops what was executed and may never be committed. All replicas follow from here on.
    pub(crate) fn revert_to_follower(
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
            let mut undecided = replica.group.committed_behind(replica.applied);
            this.handle_committed(context, store, shard, replica, &mut undecided);
        });
    }

    /// On each tick, proposes a marker in idle shards, so that followers learn that the last
    /// transaction is decided.
    pub(crate) fn propose_due_markers(&mut self, store: &mut Store) {
        let is_delayed = takes_rare_path(Point::MarkerLate) || Fault::MarkerUnsaid.is_injected();
        if self.handover.has_drained() || is_delayed {
            return;
        }
        let mut cursor = 0;
        while let Some(shard) = self.replicas.awake.next(&mut cursor) {
            if store.release.lacks_marker(ShardId(shard)) && store.is_between_entries(shard) {
                self.with_replica(shard, |_, replica| {
                    if replica.is_executing() {
                        propose_marker(store, ShardId(shard), replica);
                    }
                });
            }
        }
    }

    /// Periodically transfers groups to the leader of shard 0, which campaigns in leaderless ones.
    pub(crate) fn colocate_leaders(&mut self, context: &Context, store: &Store) {
        let leader_view = self.leadership.leader_view;
        let local_node = NodeId(context.node.node);
        // A node removed from shard 0's group cannot learn its leader, so any peer will do.
        let is_removed = self.membership.is_reported_removed(context);
        let any_candidate = || self.leader_candidates(context).next().filter(|_| is_removed);
        let Some(leader) = leader_view.leader.filter(|_| !is_removed).or_else(any_candidate) else {
            return;
        };
        let is_remote = leader != local_node;
        let needs_action = |replica: &Replica| match is_remote {
            true => leader_view.is_apart && replica.group.role() == Role::Leader,
            false => replica.group.lacks_leader(),
        };
        for shard in 0..store.shards.count() as u16 {
            if !self.replicas.get(shard).is_some_and(needs_action) {
                continue;
            }
            self.with_replica(shard, |this, replica| {
                let group = &mut replica.group;
                if is_remote {
                    // Transfer only when the target is caught up (no new entries arrive meanwhile)
                    // and no local core can still reply under this lease.
                    let last = group.last();
                    if group.progress().any(|progress| progress == (leader, last)) {
                        group.hand_over(leader);
                    }
                } else if this.may_lead(context, local_node)
                    && let Err(error) = group.campaign()
                {
                    tracing::warn!(core = context.id, shard, "cannot start an election: {error}");
                }
            });
        }
    }
}

impl Leadership {
    pub(crate) fn on_epoch_opened(&mut self, context: &Context, epoch: LeaderEpoch) {
        if self.epoch == epoch {
            self.is_epoch_open = true;
            if context.is_coordinator() {
                tracing::info!(node = context.node.node, "this node is now the leader");
            }
        }
    }
}

impl Replicas {
    fn takeover_logs(
        &self,
        store: &Store,
    ) -> Vec<(u16, replication::release::takeover::TakeoverLog)> {
        if Fault::ServesAtOnce.is_injected() {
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
        Fault::ServesAtOnce.is_injected()
            || self.iter().all(|(_, replica)| {
                replica.pending.is_empty() && replica.applied == replica.group.last()
            })
    }

    fn leads_all(&self, store: &Store) -> bool {
        self.iter().all(|(shard, replica)| {
            let is_all_committed = replica.group.handed_out() == replica.group.last();
            let leads = match replica.state {
                ReplicaState::Elected { .. } => {
                    store.shards.get(shard.into()).is_some_and(can_be_led)
                }
                // Open transactions must be resolved before the shard is restored.
                ReplicaState::Aside => replica.group.role() == Role::Leader,
                _ => false,
            };
            let is_single_leader = !replica.group.members().roster.layout.is_spread();
            leads
                && (is_all_committed || Fault::ServesAtOnce.is_injected())
                && replica.group.accepts()
                && is_single_leader
        })
    }

    pub(crate) fn holds_all_leases(&self, context: &Context) -> bool {
        context.lease_now_ns() < self.summary().leased_until_ns
    }

    /// When the first of this core's leases ends.
    pub(crate) fn leased_until_ns(&self) -> u64 {
        match Fault::ServesAtOnce.is_injected() {
            true => u64::MAX,
            false => self.summary().leased_until_ns,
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
    sync_next_index(store, shard, replica);
    appended
}

impl Replica {
    /// Whether the replica is not serving, has lost its term, or failed to append an entry.
    pub(crate) fn has_lost_leadership(&self) -> bool {
        let ReplicaState::Serving { term } = self.state else { return true };
        self.group.role() != Role::Leader || self.group.term() != term || self.append_failed
    }
}
