//! Enforces `maxmemory`: tracks every core's usage, evicts keys when the total is too high, and
//! refuses writes when nothing can be evicted. See `docs/adr/0007`.
//!
//! A core evicts only from its own shards that are not lent out: before a command that may need
//! memory, and between event loop passes. Evictions are logged as deletions.

pub mod account;

use account::Account;
use base::limits::{
    EVICTED_PER_COMMAND, EVICTED_PER_TURN_MAX, EVICTION_DEBT_BYTES_MIN, FREED_PER_COMMAND_MAX,
};
use engine::keyspace::eviction::Evictor;

use crate::context::Context;
use crate::mesh::message::Message;
use crate::store::Store;

pub struct Memory {
    pub account: Account,
    evictor: Evictor,
    /// Keys that may still be evicted in this turn.
    left: usize,
    /// Commands are paused until eviction catches up.
    pub pressed: bool,
}

pub const OUT_OF_MEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";

impl Memory {
    pub fn new(account: Account) -> Memory {
        Memory { account, evictor: Evictor::default(), left: 0, pressed: false }
    }

    /// Updates the sizes of the shards that a command used.
    #[inline]
    pub(crate) fn note_memory(&mut self, context: &Context, store: &Store, needed: &[u16]) {
        if self.account.limit_bytes() == 0 {
            return;
        }
        for &shard in needed {
            self.note_shard(context, store, shard);
        }
    }

    fn note_shard(&mut self, context: &Context, store: &Store, shard: u16) {
        let place = usize::from(shard);
        // A shard that is lent to another core keeps its last recorded size.
        if context.is_home(place)
            && let Some(held) = store.shards.get(place)
        {
            self.account.note_shard(place, held.memory_bytes(), held.garbage_bytes());
        }
    }

    /// Updates the sizes of all own shards and of the clients.
    pub(crate) fn note_all_memory(
        &mut self,
        context: &Context,
        store: &Store,
        client_bytes: usize,
    ) {
        let (mut led, mut followed_bytes) = (0, 0);
        for place in (0..store.shards.count()).filter(|place| context.is_home(*place)) {
            if store.shards.is_hidden(place) {
                let held = store.shards.get(place).filter(|it| !store.shards.is_unused(it.id()));
                followed_bytes += held.map_or(0, |held| held.memory_bytes());
                self.account.note_shard(place, 0, 0);
            } else {
                led += 1;
                self.note_shard(context, store, place as u16);
            }
        }
        self.account.note_rest(led, followed_bytes, client_bytes);
    }

    /// Evicts before a command that may allocate while over the limit. False means out of memory.
    pub(crate) fn evict_for_command(&mut self, context: &mut Context, store: &mut Store) -> bool {
        self.left += EVICTED_PER_COMMAND;
        self.free_some(store);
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
        let target = self.account.own_bytes() - self.account.own_garbage_bytes();
        let target = target.saturating_sub(bytes);
        let mut evicted = 0;
        while self.left > 0 && self.account.own_bytes() - self.account.own_garbage_bytes() > target
        {
            self.left -= 1;
            let own = context.own_shards();
            let gone = self.evictor.evict_one(
                &mut store.shards,
                |shard| own.contains(&shard) && store.frozen.get(usize::from(shard)) != Some(&true),
                &context.settings.eviction,
                context.now.unix_ms,
                &mut context.rng,
            );
            let Some(shard) = gone else { break };
            evicted += 1;
            self.note_shard(context, store, shard);
            store.touch(shard);

            if store.is_large_entry(context, shard) {
                break;
            }
        }
        evicted
    }

    /// Frees extra garbage while memory is short.
    fn free_some(&self, store: &mut Store) {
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
        client_bytes: usize,
    ) -> bool {
        if self.account.limit_bytes() == 0 {
            (self.left, self.pressed) = (0, false);
            return false;
        }
        self.note_all_memory(context, store, client_bytes);
        self.left = self.left.max(EVICTED_PER_TURN_MAX);
        let wanted = self.account.own_excess_bytes();
        let evicted = if wanted > 0 { self.evict(context, store, wanted) } else { 0 };
        self.left = 0;
        let can_evict = evictable_shards(context, store).next().is_some();
        self.account.note_can_evict(can_evict);
        let debt_max = (self.account.limit_bytes() / 64).max(EVICTION_DEBT_BYTES_MIN);
        let left = self.account.own_excess_bytes();
        let was_pressed = self.pressed;
        self.pressed = evicted > 0 && left > debt_max;
        // A returning shard, the end of a pause or free disk space restarts eviction by itself.
        // Paused clients need another turn to resume.
        let goes_on = left > 0
            && may_evict(context, store)
            && evictable_shards(context, store).any(|s| store.shards.holds(s.into()));
        goes_on || was_pressed
    }

    /// Reports this core's usage to the other cores, if it has changed enough.
    pub(crate) fn report_memory(&mut self, context: &mut Context) {
        let Some(report) = self.account.next_report() else { return };
        let own = context.id;
        for core in (0..context.config.cores as u16).filter(|core| *core != own) {
            context.outbox.send(core, Message::Memory { from: own, report });
        }
    }
}

/// Eviction is suspended while writes are paused or the log has no room for deletions.
fn may_evict(context: &Context, store: &Store) -> bool {
    !context.pause.is_on() && store.refuse_entries().is_none()
}

/// Own shards with keys that the policy may evict. A lent-out shard is assumed to have some.
fn evictable_shards(context: &Context, store: &Store) -> impl Iterator<Item = u16> {
    let policy = context.settings.eviction.policy;
    (0..store.shards.count() as u16).filter(move |shard| {
        let held = store.shards.get(usize::from(*shard));
        policy.evicts()
            && context.is_home(usize::from(*shard))
            && !store.is_frozen(*shard)
            && held.is_none_or(|held| held.evictable(policy) > 0)
    })
}
