//! Enforces `maxmemory`: tracks every core's usage, evicts keys when the total is too high, and
//! refuses writes when nothing can be evicted. See `docs/adr/0007`.
//!
//! A core evicts only from its own shards that are not lent out: before a command that may need
//! memory, and between event loop passes. It yields to a core that has clearly better candidates.
//! Evictions are logged as deletions.

pub mod account;
mod defrag;

use account::MemoryAccount;
use base::limits::{
    EVICTED_PER_COMMAND, EVICTED_PER_TURN_MAX, EVICTION_DEBT_BYTES_MIN, FREED_PER_COMMAND_MAX,
};
use engine::keyspace::Shard;
use engine::keyspace::eviction::Evictor;
use engine::tier::Mode;

use crate::context::Context;
use crate::mesh::message::Message;
use crate::store::Store;
use faults::Fault;

/// Cores compare candidates once less than this part of the limit is free, and at this interval.
const RANKING_FREE_DIVISOR: u64 = 8;
const RANKING_PERIOD_NS: u64 = 250_000_000;
/// How long clients wait for a core that should evict but does not, as during a long script.
const YIELD_NS_MAX: u64 = 1_000_000_000;
const KEY_BYTES_ESTIMATE: usize = 64;
/// Evictions a turn while indexes are behind, and so have not yet shrunk with earlier evictions.
const EVICTED_UNINDEXED_MAX: usize = 8;

pub struct Memory {
    pub account: MemoryAccount,
    pub(crate) defrag: defrag::Defragmenter,
    evictor: Evictor,
    ranking_due_ns: u64,
    /// While clients wait for other cores to evict: the least excess, and when it was reached.
    yielding: Option<(u64, u64)>,
    /// The size of the borrowed shards on arrival; 0 while none is borrowed.
    borrowed_bytes: u64,
    /// Keys that may still be evicted in this turn.
    eviction_budget: usize,
    /// Commands are paused, for one of the two reasons below.
    pub pressed: bool,
    awaits_eviction: bool,
    awaits_offload: bool,
    /// As of the last report.
    is_over_limit: bool,
    /// The process is near the memory of its machine or control group, so writes are refused.
    pub(crate) is_exhausted: bool,
    pub(crate) next_pressure_check_ns: u64,
}

pub const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";

impl Memory {
    pub(crate) fn split(&mut self, shard_count: usize) {
        self.account.set_shard_count(shard_count);
        self.evictor.reset();
        self.defrag.end_pass();
    }

    /// Call for a shard that has passed to another core.
    pub(crate) fn remove_shard(&mut self, shard: &Shard) {
        let before = self.account.used_bytes();
        self.account.note_shard(shard.id().into(), 0, 0);
        self.account.note_movable(shard.id().into(), 0);
        self.account.move_peak(before);
        self.defrag.give_up(shard.memory_bytes() as u64);
    }

    pub(crate) fn add_shard(&mut self, context: &Context, store: &Store, shard: u16) {
        let before = self.account.used_bytes();
        self.update_shard_usage(context, store, shard);
        self.account.move_peak(before);
    }

    /// Tells the other cores what this one has now, before any of them admits a write.
    pub(crate) fn on_cores_changed(
        &mut self,
        context: &mut Context,
        store: &Store,
        client_bytes: usize,
    ) {
        self.evictor.reset();
        self.defrag.end_pass();
        self.update_all_usage(context, store, client_bytes);
        self.account.note_can_evict(evictable_shards(context, store).next().is_some());
        self.account.record_rank(self.evictor.rank(), |_| true);
        self.report_memory(context);
    }

    pub fn new(account: MemoryAccount) -> Memory {
        Memory {
            account,
            evictor: Evictor::default(),
            defrag: defrag::Defragmenter::default(),
            ranking_due_ns: 0,
            yielding: None,
            borrowed_bytes: 0,
            eviction_budget: 0,
            pressed: false,
            awaits_eviction: false,
            awaits_offload: false,
            is_over_limit: false,
            is_exhausted: false,
            next_pressure_check_ns: 0,
        }
    }

    fn set_awaits_eviction(&mut self, awaits: bool) {
        self.awaits_eviction = awaits;
        self.pressed = awaits || self.awaits_offload;
    }

    pub(crate) fn set_awaits_offload(&mut self, awaits: bool) {
        self.awaits_offload = awaits;
        self.pressed = awaits || self.awaits_eviction;
    }

    /// Updates the sizes of the shards that a command used.
    #[inline]
    pub(crate) fn update_usage(&mut self, context: &Context, store: &Store, shards: &[u16]) {
        if self.account.limit_bytes() == 0 {
            return;
        }
        for &shard in shards {
            self.update_shard_usage(context, store, shard);
        }
        if self.borrowed_bytes != 0 {
            self.account.borrowed_growth_bytes =
                borrowed_bytes(context, store).saturating_sub(self.borrowed_bytes);
        }
    }

    /// Call when borrowed shards have arrived, and when they have left.
    pub(crate) fn record_borrowed_size(&mut self, context: &Context, store: &Store) {
        // With eviction, the owners make room afterwards.
        // With tiering, growth counts only once the owners have found that it cannot move.
        let tracks_growth = self.account.limit_bytes() != 0
            && context.settings.tiering.mode == Mode::No
            && !self.account.any_can_evict();
        self.borrowed_bytes = if tracks_growth { borrowed_bytes(context, store) } else { 0 };
        self.account.borrowed_growth_bytes = 0;
    }

    /// Whether writes of about this size may run without a check before each.
    pub(crate) fn has_capacity_for(&self, argument_bytes: usize, keys: usize) -> bool {
        (2 * argument_bytes + KEY_BYTES_ESTIMATE * keys) as u64 <= self.account.free_bytes()
            || self.account.can_offload()
            || self.account.any_can_evict() && !self.account.forbids_eviction()
    }

    fn update_shard_usage(&mut self, context: &Context, store: &Store, shard: u16) {
        let index = usize::from(shard);
        // A shard that is lent to another core keeps its last recorded size.
        // A followed one does not count, even after a READONLY client has read it.
        if context.owns_shard(index)
            && (!store.shards.is_hidden(index) || Fault::FollowedShardCounted.is_injected())
            && let Some(shard_data) = store.shards.get(index)
        {
            let movable_bytes = shard_data.movable_bytes(&context.settings);
            self.account.note_movable(index, movable_bytes);
            self.account.note_shard(
                index,
                shard_data.memory_bytes() - movable_bytes,
                shard_data.garbage_bytes(),
            );
        }
    }

    /// Updates the sizes of all own shards and of the clients.
    pub(crate) fn update_all_usage(
        &mut self,
        context: &Context,
        store: &Store,
        client_bytes: usize,
    ) {
        let (mut led_shards, mut followed_bytes) = (0, 0);
        for index in (0..store.shards.count()).filter(|index| context.owns_shard(*index)) {
            if store.shards.is_hidden(index) {
                let shard_data =
                    store.shards.get(index).filter(|it| !store.shards.is_unused(it.id()));
                followed_bytes += shard_data.map_or(0, |shard_data| shard_data.memory_bytes());
                self.account.note_shard(index, 0, 0);
                self.account.note_movable(index, 0);
            } else {
                led_shards += 1;
                self.update_shard_usage(context, store, index as u16);
            }
        }
        self.account.note_rest(led_shards, followed_bytes, client_bytes);
    }

    /// Evicts before a command that may allocate while over the limit. False means out of memory.
    pub(crate) fn evict_for_command(&mut self, context: &mut Context, store: &mut Store) -> bool {
        if self.account.is_full() || self.account.forbids_eviction() {
            return self.account.can_offload();
        }
        self.eviction_budget += EVICTED_PER_COMMAND;
        self.free_garbage(store);
        self.evict(context, store, self.account.excess_bytes());
        !self.is_out_of_memory(context, store)
    }

    /// Whether usage is over the limit and nothing is evictable. False while the disk is full:
    /// eviction is then suspended, and writes fail with the disk error.
    fn is_out_of_memory(&self, context: &Context, store: &Store) -> bool {
        let can_evict =
            evictable_shards(context, store).next().is_some() || self.account.others_can_evict();
        self.account.excess_bytes() > 0 && !can_evict && may_evict(context, store)
    }

    /// Evicts until `bytes` are freed or queued for freeing, the turn's budget is spent, or no key
    /// is found. Returns the number of evicted keys.
    fn evict(&mut self, context: &mut Context, store: &mut Store, bytes: u64) -> usize {
        if !context.settings.eviction.policy.evicts() || !may_evict(context, store) {
            return 0;
        }
        let before = self.account.own_bytes() - self.account.own_garbage_bytes();
        let target = before.saturating_sub(bytes);
        let mut evicted = 0;
        if !Fault::EvictsLocally.is_injected() {
            self.evictor
                .set_peer_ranks(context.settings.eviction.policy, self.account.other_core_ranks());
        }
        while self.eviction_budget > 0
            && self.account.own_bytes() - self.account.own_garbage_bytes() > target
        {
            self.eviction_budget -= 1;
            let evicted_from = self.evictor.evict_one(
                &mut store.shards,
                may_evict_from(context.local_shards(), &store.frozen),
                &context.settings.eviction,
                context.now.unix_ms,
                &mut context.rng,
            );
            let Some(shard) = evicted_from else { break };
            evicted += 1;
            self.update_shard_usage(context, store, shard);
            store.mark_touched(shard);

            if store.is_large_entry(context, shard) {
                break;
            }
        }
        let after = self.account.own_bytes() - self.account.own_garbage_bytes();
        self.account.on_evicted(before.saturating_sub(after));
        evicted
    }

    /// Frees extra garbage while memory is short.
    fn free_garbage(&self, store: &mut Store) {
        if self.account.own_garbage_bytes() == 0 {
            return;
        }
        let mut budget = FREED_PER_COMMAND_MAX;
        for shard in store.shards.held_mut() {
            budget -= shard.free_slice(budget).min(budget);
        }
    }

    /// Evicts at the end of a turn. Returns whether another turn is needed immediately.
    pub(crate) fn evict_slice(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        measure_clients: impl FnOnce() -> usize,
        is_indexing_behind: bool,
    ) -> bool {
        let has_limit = self.account.limit_bytes() != 0;
        if has_limit {
            self.update_all_usage(context, store, measure_clients());
        }
        if !has_limit || self.account.forbids_eviction() {
            self.eviction_budget = 0;
            return self.stop_evicting();
        }
        self.eviction_budget = self.eviction_budget.max(if is_indexing_behind {
            EVICTED_UNINDEXED_MAX
        } else {
            EVICTED_PER_TURN_MAX
        });
        let excess = self.account.own_excess_bytes();
        let evicted =
            if excess > 0 { self.evict(context, store, non_index_share(store, excess)) } else { 0 };
        self.eviction_budget = 0;
        let can_evict = evictable_shards(context, store).next().is_some();
        self.account.note_can_evict(can_evict);
        if can_evict && context.active_cores().count() > 1 {
            self.publish_rank(context, store);
        }
        let debt_max = (self.account.limit_bytes() / 64).max(EVICTION_DEBT_BYTES_MIN);
        let remaining_excess = self.account.own_excess_bytes();
        let was_paused = self.awaits_eviction;
        let mut yields = remaining_excess > 0
            && can_evict
            && self.evictor.has_yielded()
            && may_evict(context, store);
        let awaits_others = yields && self.account.excess_bytes() > debt_max;
        if self.is_yield_overdue(awaits_others, context.now.mono_ns) {
            self.account.clear_other_core_ranks();
            yields = false;
        }
        let must_pause = !self.account.is_catching_up()
            && (evicted > 0 && remaining_excess > debt_max || awaits_others);
        self.set_awaits_eviction(must_pause);
        // A returning shard, the end of a pause or free disk space restarts eviction by itself.
        // Paused clients need another turn to resume.
        let has_more = remaining_excess > 0
            && !yields
            && may_evict(context, store)
            && evictable_shards(context, store).any(|s| store.shards.holds(s.into()));
        has_more || was_paused && !(must_pause && awaits_others)
    }

    /// Call in a turn without eviction. Returns whether paused clients need another to resume.
    #[inline]
    pub(crate) fn stop_evicting(&mut self) -> bool {
        let was_paused = self.awaits_eviction;
        if was_paused {
            self.set_awaits_eviction(false);
        }
        was_paused
    }

    /// A core that evicts nothing must still report how good its candidates are.
    fn publish_rank(&mut self, context: &mut Context, store: &mut Store) {
        let (eviction, now) = (&context.settings.eviction, context.now);
        let is_due = now.mono_ns >= self.ranking_due_ns
            && self.account.free_bytes() <= self.account.room_bytes() / RANKING_FREE_DIVISOR;
        if is_due {
            self.ranking_due_ns = now.mono_ns + RANKING_PERIOD_NS;
            self.evictor.set_peer_ranks(eviction.policy, self.account.other_core_ranks());
            let is_evictable = may_evict_from(context.local_shards(), &store.frozen);
            self.evictor.find_candidate(
                &mut store.shards,
                is_evictable,
                eviction,
                now.unix_ms,
                &mut context.rng,
            );
        }
        let (rank, has_yielded) = (self.evictor.rank(), self.evictor.has_yielded());
        self.account.record_rank(rank, |last| {
            is_due && *last != rank || rank.needs_report(last, has_yielded)
        });
    }

    fn is_yield_overdue(&mut self, awaits_others: bool, now_ns: u64) -> bool {
        let current = (self.account.excess_bytes(), now_ns);
        self.yielding = awaits_others.then(|| self.yielding.map_or(current, |it| it.min(current)));
        self.yielding.is_some_and(|(_, since_ns)| now_ns.saturating_sub(since_ns) >= YIELD_NS_MAX)
    }

    /// Reports this core's usage to the other cores, if it has changed enough.
    #[inline]
    pub(crate) fn report_memory(&mut self, context: &mut Context) {
        if self.account.limit_bytes() != 0 || self.is_over_limit {
            self.report_changed_memory(context);
        }
    }

    #[inline(never)]
    fn report_changed_memory(&mut self, context: &mut Context) {
        let has_limit = self.account.limit_bytes() != 0;
        if self.is_over_limit != (has_limit && self.account.excess_bytes() > 0) {
            self.is_over_limit ^= true;
            if context.is_coordinator() {
                context.shared.totals.record_excess(self.is_over_limit, context.now.mono_ns);
            }
        }
        let Some(report) = self.account.next_report() else { return };
        let local_core = context.id;
        for core in (0..context.config.cores as u16).filter(|core| *core != local_core) {
            context.outbox.send(core, Message::Memory { from: local_core, report });
        }
    }
}

/// The part of `bytes` that evicted keys free at once. Their indexes free the rest afterwards.
fn non_index_share(store: &Store, bytes: u64) -> u64 {
    let (total, indexes) = (store.shards.in_use())
        .fold((1, 0), |(total, indexes), it| (total + it.data_bytes(), indexes + it.index_bytes()));
    bytes - (u128::from(bytes) * indexes as u128 / total as u128) as u64
}

/// Eviction is suspended while writes are paused or the log has no room for deletions.
fn may_evict(context: &Context, store: &Store) -> bool {
    !context.pause.is_data_frozen() && store.log_full_error().is_none()
}

/// Own shards with keys that the policy may evict. A lent-out shard is assumed to have some.
fn evictable_shards(context: &Context, store: &Store) -> impl Iterator<Item = u16> {
    let policy = context.settings.eviction.policy;
    (0..store.shards.count() as u16).filter(move |shard| {
        let shard_data = store.shards.get(usize::from(*shard));
        policy.evicts()
            && context.owns_shard(usize::from(*shard))
            && !store.is_frozen(*shard)
            && shard_data.is_none_or(|shard_data| shard_data.evictable(policy) > 0)
    })
}

fn may_evict_from(local_shards: std::ops::Range<u16>, frozen: &[bool]) -> impl Fn(u16) -> bool {
    move |shard| local_shards.contains(&shard) && frozen.get(usize::from(shard)) != Some(&true)
}

fn borrowed_bytes(context: &Context, store: &Store) -> u64 {
    let borrowed = store.shards.in_use().filter(|shard| !context.owns_shard(shard.id().into()));
    borrowed.map(|shard| shard.data_bytes() as u64).sum()
}
