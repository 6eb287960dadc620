//! When a core needs its next turn.

use replication::log::LogWriter;

use super::Core;
use crate::replica::health::hung_disk::has_pending_writes;
use crate::routes::delegation::pool;
use crate::store::Store;
use crate::store::custody::Holder;

impl Core {
    /// The next timer deadline, or now if work is left.
    pub(crate) fn next_wake_ns(&self) -> Option<u64> {
        if self.replication.reassignment.is_frozen {
            return super::reassignment::frozen_wake_ns(self);
        }
        if self.pending_work().is_some() {
            return Some(self.context.now.mono_ns);
        }
        let mut soonest_ns = u64::MAX;
        self.for_each_timer(|at_ns| soonest_ns = soonest_ns.min(at_ns));
        (soonest_ns != u64::MAX).then_some(soonest_ns)
    }

    /// Whether a request waits for a write, a quorum or another core.
    #[inline]
    pub(super) fn awaits_log_or_core(&self) -> bool {
        let Store { gate, log, custody, .. } = &self.store;
        let is_follower_writing = || {
            self.replication.replicas.is_grouped()
                && log.as_ref().is_some_and(LogWriter::has_write_in_flight)
        };
        gate.has_waiters()
            || self.context.polling.awaits_answers
            || self.scatters.is_active
            || !custody.reserved().is_empty()
            || !self.trips.is_idle()
            || !self.searches.pending.is_empty()
            || !self.fan_outs.pending.is_empty()
            || self.cold.in_flight.0 > 0
            || is_follower_writing()
    }

    /// Names work that arrived after its stage had run. If there is any, the next turn starts at
    /// once.
    pub(super) fn pending_work(&self) -> Option<&'static str> {
        let Core {
            context,
            store,
            checkpoints,
            replication,
            clients,
            waiting,
            pubsub,
            tunnels,
            trips,
            ..
        } = self;
        Some(match () {
            () if !clients.runnable.is_empty() && !replication.are_commands_paused() => "commands",
            () if waiting.has_woken() || !context.budget.parked_left.is_empty() => "woken clients",
            () if !clients.dirty.is_empty() && !replication.withholds_replies(context) => "replies",
            () if store.custody.has_deposit(Holder::NextTurn) => "clients to serve",
            () if store.touched.iter().any(|shard| !store.is_entry_pinned(*shard)) => "changes",
            () if self.scatters.is_active
                && (!waiting.unrouted.is_empty() || pool::needs_trip(&self.delegations, trips)) =>
            {
                "operations to route"
            }
            () if !waiting.forwards.has_run_all() => "commands of other cores",
            () if context.has_local_updates() => "news of shards",
            () if pubsub.has_rest() => "messages",
            () if tunnels.has_rest() => "tunnels",
            () if !waiting.for_trip.is_empty() && trips.can_start(context.now.mono_ns) => "trips",
            () if checkpoints.space.are_clients_paused && !self.has_core_backpressure() => "space",
            () if context.housekeeping.has_backlog() || !clients.ended_watches.is_empty() => {
                "housekeeping"
            }
            () if !clients.listings.is_empty() => "CLIENT LIST",
            () if self.size_census.wants_turn => "INFO keysizes",
            () if replication.handover.wants_turn() => "hand-over",
            () => return None,
        })
    }

    /// Visits the deadline of each timer that is set.
    #[inline(always)]
    pub(super) fn for_each_timer(&self, mut visit: impl FnMut(u64)) {
        let Core { context, store, checkpoints, replication, waiting, .. } = self;
        let now_ns = context.now.mono_ns;
        visit(self.background_wake_ns().max(now_ns));
        visit(context.auth.tokens.next_expiry_ns);
        let mut visit = |at_ns: Option<u64>| at_ns.into_iter().for_each(&mut visit);
        visit(waiting.next_deadline_ns());
        visit(store.custody.next_give_up_ns());
        visit(store.scheduler.wake_ns(now_ns));
        visit(checkpoints.checkpoint_wake_ns(context, store, replication.blocks_checkpoints()));
        visit(replication.links.next_wake_ns());
        visit(replication.catch_up.next_wake_ns());
        visit(self.tunnels.next_wake_ns());
        visit(context.client_drain.wake_ns);
        if context.pause.is_on() {
            visit(self.pause_wake_ns());
        }
        if self.scripts.is_active || self.jobs.is_active {
            let collects = self.jobs.is_idle() && self.scripts.has_garbage();
            visit(if collects { Some(now_ns) } else { self.jobs.next_wake_ns(context) });
        }
        let raft_tick = replication.replicas.next_wake_ns();
        visit(raft_tick);
        // If a Raft tick comes before the housekeeping, skip the scan of all shards.
        let due_ns = context.housekeeping.due_ns();
        if raft_tick.is_none_or(|at_ns| at_ns > due_ns) && !self.can_skip_housekeeping() {
            visit(Some(due_ns));
        }
        visit(Some(checkpoints.damage.next_check_ns().max(due_ns)));
    }

    #[inline]
    fn background_wake_ns(&self) -> u64 {
        let archiving = &self.checkpoints.archiving;
        archiving
            .due_ns
            .min(archiving.cutting.wake_ns())
            .min(self.memory.defrag.wake_ns())
            .min(self.standby.due_ns)
            .min(self.cold.wake_ns.unwrap_or(u64::MAX))
            .min(self.replication.split.wake_ns.unwrap_or(u64::MAX))
            .min(self.read_points.exchange.wake_ns.unwrap_or(u64::MAX))
            .min(self.reassignment.wake_ns().unwrap_or(u64::MAX))
            .min(self.searches.wake_ns())
            .min(self.scatters.wake_ns())
    }

    #[inline]
    fn can_skip_housekeeping(&self) -> bool {
        let Core { context, store, replication, .. } = self;
        store.shards.in_use().all(|shard| !shard.has_volatile() && !shard.waiters.has_claims())
            && context.config.timeout_s == 0
            && !context.config.event_streams.are_on()
            && self.clients.connections.reserved.is_empty()
            && !self.memory.pressed
            && self.clients.migrations.socket_count() == 0
            && !self.has_soft_output_limit()
            && store.log.as_ref().is_none_or(|log| {
                log.lack().is_none() && !log.is_gone() && !has_pending_writes(log)
            })
            && !replication.handover.is_growing()
            && !context.lifecycle.is_draining()
    }
}
