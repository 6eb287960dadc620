//! The coordinator (core 0) makes all cores of a node take up leadership together. It collects
//! their status, has them resolve the previous leader's open transactions, starts a new period
//! (leader epoch), and lets them serve once all have entered it. With one core, all steps are
//! local.

use replication::buggify::{Point, is_taken};
use replication::fault::{Fault, is_planted};
use replication::group::roster::{Leaders, Split};
use replication::ids::Index;
use replication::release::takeover::{Log, find_cuts};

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
        let worked = match self.leadership.coordinator.opening {
            Some(period) => self.leadership.open_if_begun(context, period),
            None => self.settle_or_begin(context, store),
        };
        self.leadership.tell_lease(&self.replicas, context);
        self.leadership.tell_lead(&self.replicas, &self.handover, context);
        worked
    }

    fn settle_or_begin(&mut self, context: &mut Context, store: &mut Store) -> bool {
        if is_taken(Point::CoordinatorLate) {
            return false;
        }
        let now_ns = context.lease_now_ns();
        let period = self.leadership.period;
        let coordinator = &self.leadership.coordinator;
        let ready = !period.is_primary()
            && coordinator.all(|stand| {
                !stand.period.is_primary()
                    && stand.ready.is_some()
                    && now_ns < stand.leased_until_ns
            });
        if !ready {
            return false;
        }
        let readies =
            coordinator.statuses.iter().flatten().filter_map(|stand| stand.ready.as_ref());
        let logs = readies.clone().flat_map(|ready| &ready.logs);
        let layout = self.replicas.get(0).map(|first| first.group.members().roster.layout);
        let spreads = layout.is_some_and(|layout| layout.leaders != Leaders::Together);
        if spreads && is_planted(Fault::SpreadUnsettled) {
            return self.propose_spread();
        }
        if logs.clone().any(|(_, log)| !log.open.is_empty()) {
            let mut by_shard = vec![Log::default(); store.shards.count()];
            logs.for_each(|(shard, log)| by_shard[usize::from(*shard)].clone_from(log));
            self.settle_all(context, store, &find_cuts(&by_shard));
            return true;
        }
        if readies.clone().any(|ready| !ready.is_caught_up) {
            return false;
        }
        if layout.is_some_and(|layout| layout.split != Split::None) {
            let is_everywhere = readies.clone().all(|ready| ready.is_everywhere);
            return self.conclude_split(context, is_everywhere);
        }
        if spreads {
            return self.propose_spread();
        }
        self.begin_all(context, store);
        true
    }

    /// Orders each core with open transactions to resolve them and then report its status again.
    fn settle_all(&mut self, context: &mut Context, store: &mut Store, cuts: &[Option<Index>]) {
        for core in 0..context.config.cores as u16 {
            let stand = &mut self.leadership.coordinator.statuses[usize::from(core)];
            let Some(ready) = stand.as_ref().and_then(|stand| stand.ready.as_ref()) else {
                continue;
            };
            if ready.logs.iter().all(|(_, log)| log.open.is_empty()) {
                continue;
            }
            let number = ready.number;
            *stand = None;
            self.tell_core(
                context,
                store,
                core,
                CoordinatorMessage::Settle { number, cuts: cuts.to_vec() },
            );
        }
    }

    fn begin_all(&mut self, context: &mut Context, store: &mut Store) {
        let periods =
            self.leadership.coordinator.statuses.iter().flatten().map(|stand| stand.period);
        let period = periods.max().unwrap_or_default().next();
        self.leadership.coordinator.opening = Some(period);
        self.leadership.coordinator.told_until_ns = 0;
        for core in 0..context.config.cores as u16 {
            let stand = self.leadership.coordinator.statuses[usize::from(core)].take();
            let Some(ready) = stand.and_then(|stand| stand.ready) else { continue };
            self.tell_core(
                context,
                store,
                core,
                CoordinatorMessage::Begin { period, number: ready.number },
            );
        }
    }

    fn tell_core(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        core: u16,
        word: CoordinatorMessage,
    ) {
        match core == context.id {
            true => self.on_coordinator_message(context, store, word),
            false => context.outbox.send(core, Message::Word(Box::new(word))),
        }
    }
}

impl Leadership {
    pub(crate) fn on_core_status(&mut self, stand: CoreStatus) {
        let place = usize::from(stand.from);
        self.coordinator.statuses[place] = Some(stand);
    }

    fn open_if_begun(&mut self, context: &mut Context, period: LeaderEpoch) -> bool {
        if self.period != period {
            // A core failed to enter the epoch, or has since lost leadership.
            self.coordinator.opening = None;
            return true;
        }
        let begun = self.coordinator.all(|stand| stand.period == period);
        if begun {
            self.coordinator.opening = None;
            context.tell_others(&CoordinatorMessage::Open { period });
            self.on_open(context, period);
        }
        begun
    }

    /// Broadcasts the earliest lease expiry of all cores. No core replies to clients after it.
    fn tell_lease(&mut self, replicas: &Replicas, context: &mut Context) {
        let period = self.period;
        if !period.is_primary() || context.config.cores == 1 || is_taken(Point::LeaseToldLate) {
            return;
        }
        let others = self.coordinator.others_leased_until_ns(period);
        let until_ns = replicas.leased_until_ns().min(others);
        let coordinator = &mut self.coordinator;
        // An extension of less than a tick is not worth a message.
        if until_ns > coordinator.told_until_ns.saturating_add(context.config.group_tick_ns()) {
            coordinator.told_until_ns = until_ns;
            context.tell_others(&CoordinatorMessage::Leased { period, until_ns });
        }
    }

    fn tell_lead(&mut self, replicas: &Replicas, handover: &Handover, context: &mut Context) {
        let lead = Lead {
            is_apart: self.coordinator.all(|stand| !stand.period.is_primary()),
            is_handing_over: handover.is_under_way(),
            ..replicas.first_lead()
        };
        if lead != self.lead {
            self.lead = lead;
            context.tell_others(&CoordinatorMessage::Lead(lead));
        }
    }
}
