//! The coordinator (core 0) makes all cores of a node take up leadership together. It collects
//! their status, has them resolve the previous leader's open cross-shard transactions, starts a new
//! leader epoch, and lets them serve once all have entered it. With one core, all steps are local.

use faults::Fault;
use replication::buggify::{Point, takes_rare_path};
use replication::group::roster::{Leaders, Split};
use replication::ids::Index;
use replication::release::takeover::{TakeoverLog, find_cuts};

use super::Handover;
use crate::context::Context;
use crate::mesh::lead::{CoordinatorMessage, CoreStatus, Lead, LeaderEpoch};
use crate::mesh::message::Message;
use crate::replica::Replication;
use crate::replica::leadership::Leadership;
use crate::replica::replicas::Replicas;
use crate::store::Store;

impl Replication {
    /// Takes the next coordination step, if one is due. Returns whether it did.
    pub(crate) fn coordinate(&mut self, context: &mut Context, store: &mut Store) -> bool {
        let made_progress = match self.leadership.coordinator.opening_epoch {
            Some(epoch) => self.leadership.open_epoch_if_entered(context, epoch),
            None => self.resolve_or_begin_epoch(context, store),
        };
        self.drive_subscriber_wait(context);
        self.leadership.broadcast_lease(&self.replicas, context);
        self.leadership.broadcast_leader(&self.replicas, &self.handover, context);
        made_progress
    }

    fn resolve_or_begin_epoch(&mut self, context: &mut Context, store: &mut Store) -> bool {
        if takes_rare_path(Point::CoordinatorLate) {
            return false;
        }
        let now_ns = context.lease_now_ns();
        let epoch = self.leadership.epoch;
        let coordinator = &self.leadership.coordinator;
        let ready = !epoch.is_primary()
            && coordinator.all_cores(|status| {
                !status.epoch.is_primary()
                    && status.ready.is_some()
                    && now_ns < status.leased_until_ns
            });
        if !ready {
            return false;
        }
        let reports =
            coordinator.statuses.iter().flatten().filter_map(|status| status.ready.as_ref());
        let logs = reports.clone().flat_map(|ready| &ready.logs);
        let layout =
            self.replicas.get(0).map(|first_replica| first_replica.group.members().roster.layout);
        let wants_per_shard = layout.is_some_and(|layout| layout.leaders != Leaders::Together);
        if wants_per_shard && Fault::SpreadUnsettled.is_injected() {
            return self.propose_spread();
        }
        if logs.clone().any(|(_, log)| !log.open.is_empty()) {
            let mut by_shard = vec![TakeoverLog::default(); store.shards.count()];
            logs.for_each(|(shard, log)| by_shard[usize::from(*shard)].clone_from(log));
            self.resolve_on_all_cores(context, store, &find_cuts(&by_shard));
            return true;
        }
        if reports.clone().any(|ready| !ready.is_caught_up) {
            return false;
        }
        let is_preparing = matches!(self.online_layout(context).split, Split::Asked(_));
        if layout.is_some_and(|layout| layout.split != Split::None) && !is_preparing {
            let is_fully_replicated = reports.clone().all(|ready| ready.is_everywhere);
            return self.conclude_split(context, is_fully_replicated);
        }
        if wants_per_shard {
            return self.propose_spread();
        }
        self.begin_epoch_on_all_cores(context, store);
        true
    }

    /// Orders each core with open transactions to resolve them and then report its status again.
    fn resolve_on_all_cores(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        abort_from: &[Option<Index>],
    ) {
        for core in 0..context.config.cores as u16 {
            let status = &mut self.leadership.coordinator.statuses[usize::from(core)];
            let Some(ready) = status.as_ref().and_then(|status| status.ready.as_ref()) else {
                continue;
            };
            if ready.logs.iter().all(|(_, log)| log.open.is_empty()) {
                continue;
            }
            let number = ready.number;
            *status = None;
            self.send_to_core(
                context,
                store,
                core,
                CoordinatorMessage::Settle { number, cuts: abort_from.to_vec() },
            );
        }
    }

    fn begin_epoch_on_all_cores(&mut self, context: &mut Context, store: &mut Store) {
        let epochs =
            self.leadership.coordinator.statuses.iter().flatten().map(|status| status.epoch);
        let epoch = epochs.max().unwrap_or_default().next();
        self.expect_subscribers(context, epoch);
        self.leadership.coordinator.opening_epoch = Some(epoch);
        self.leadership.coordinator.announced_lease_ns = 0;
        for core in 0..context.config.cores as u16 {
            let status = self.leadership.coordinator.statuses[usize::from(core)].take();
            let Some(ready) = status.and_then(|status| status.ready) else { continue };
            self.send_to_core(
                context,
                store,
                core,
                CoordinatorMessage::Begin { epoch, number: ready.number },
            );
        }
    }

    fn send_to_core(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        core: u16,
        message: CoordinatorMessage,
    ) {
        match core == context.id {
            true => self.on_coordinator_message(context, store, message),
            false => context.outbox.send(core, Message::Coordinator(Box::new(message))),
        }
    }
}

impl Leadership {
    /// Drops the reports about logs, after a split has replaced those, or before they move.
    pub(crate) fn forget_ready_reports(&mut self) {
        self.coordinator.statuses.iter_mut().flatten().for_each(|status| status.ready = None);
        self.last_report.is_sent = false;
    }

    /// Lowers each reported lease to the earliest of the node, before shards change their cores.
    /// Until a core reports again, its lease then covers whichever shards it gets.
    pub(crate) fn limit_reported_leases(&mut self, own_until_ns: u64) {
        let until_ns = self.coordinator.others_leased_until_ns(self.epoch).min(own_until_ns);
        self.coordinator.statuses.iter_mut().flatten().for_each(|it| it.leased_until_ns = until_ns);
    }

    pub(crate) fn on_core_status(&mut self, status: CoreStatus) {
        let core = usize::from(status.from);
        self.coordinator.statuses[core] = Some(status);
    }

    fn open_epoch_if_entered(&mut self, context: &mut Context, epoch: LeaderEpoch) -> bool {
        if self.epoch != epoch {
            // A core failed to enter the epoch, or has since lost leadership.
            self.coordinator.opening_epoch = None;
            return true;
        }
        let all_entered = self.coordinator.all_cores(|status| status.epoch == epoch);
        if all_entered {
            self.coordinator.opening_epoch = None;
            context.notify_other_cores(&CoordinatorMessage::Open { epoch });
            self.on_epoch_opened(context, epoch);
        }
        all_entered
    }

    /// Broadcasts the earliest lease expiry of all cores. No core replies to clients after it.
    fn broadcast_lease(&mut self, replicas: &Replicas, context: &mut Context) {
        let epoch = self.epoch;
        if !epoch.is_primary() || context.config.cores == 1 || takes_rare_path(Point::LeaseToldLate)
        {
            return;
        }
        let others_until_ns = self.coordinator.others_leased_until_ns(epoch);
        let until_ns = replicas.leased_until_ns().min(others_until_ns);
        let coordinator = &mut self.coordinator;
        // An extension of less than a tick is not worth a message.
        if until_ns > coordinator.announced_lease_ns.saturating_add(context.config.group_tick_ns())
        {
            coordinator.announced_lease_ns = until_ns;
            context.notify_other_cores(&CoordinatorMessage::Leased { epoch, until_ns });
        }
    }

    fn broadcast_leader(
        &mut self,
        replicas: &Replicas,
        handover: &Handover,
        context: &mut Context,
    ) {
        let leader_view = Lead {
            is_apart: self.coordinator.all_cores(|status| !status.epoch.is_primary()),
            is_handing_over: handover.is_under_way(),
            ..replicas.first_shard_leader()
        };
        if leader_view != self.leader_view {
            self.leader_view = leader_view;
            context.notify_other_cores(&CoordinatorMessage::Lead(leader_view));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_core_that_may_get_shards_has_their_lease_until_it_reports_again() {
        let mut leadership = Leadership::single(3);
        let epoch = leadership.epoch;
        let status =
            |from, leased_until_ns| CoreStatus { from, epoch, ready: None, leased_until_ns };
        leadership.on_core_status(status(1, 500));
        leadership.on_core_status(status(2, u64::MAX));
        leadership.limit_reported_leases(700);
        // Core 1 has passed its shards to core 2.
        leadership.on_core_status(status(1, u64::MAX));
        assert_eq!(leadership.coordinator.others_leased_until_ns(epoch), 500);
        leadership.limit_reported_leases(300);
        assert_eq!(leadership.coordinator.others_leased_until_ns(epoch), 300);
    }
}
