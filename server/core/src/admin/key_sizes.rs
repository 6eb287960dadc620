//! Counts the sizes of this core's keys for INFO keysizes, in slices between commands.
//!
//! A request that names the section waits for a new count. `INFO all`, which monitoring tools send
//! often, takes the latest count, and starts another only so often that it costs little.

use std::collections::BTreeMap;

use engine::keyspace::sizes::{KeySizes, SizeCount};

use crate::context::Context;
use crate::mesh::routing::fan_out::Requester;
use crate::store::Store;

/// The keys that one turn counts.
const SLICE_KEYS: usize = 2_000;
/// `INFO all` reuses a count for this time, multiplied by the number of its keys.
const FRESH_NS_PER_KEY: u64 = 10_000;

#[derive(Default)]
pub(crate) struct SizeCensus {
    /// The number of the newest round. A round counts each shard once.
    round: u64,
    /// By shard, the latest complete count and its round.
    counts: BTreeMap<u16, (u64, KeySizes)>,
    /// The number of shards that `counts` refers to.
    shard_count: usize,
    running: Option<(u16, u64, SizeCount)>,
    /// The requests, each with the round that it waits for.
    waiting: Vec<(Requester, u64)>,
    fresh_until_ns: u64,
    pub is_active: bool,
    /// Whether the next slice can run at once. Otherwise it waits for a shard that is lent out.
    pub wants_turn: bool,
}

impl SizeCensus {
    /// Starts a round, and answers `requester` after it.
    pub(crate) fn request(&mut self, requester: Requester) {
        self.begin_round();
        self.waiting.push((requester, self.round));
    }

    /// Starts a round if the latest counts are old, and takes its first slice.
    pub(crate) fn refresh(&mut self, context: &Context, store: &Store) {
        if !self.is_active && context.now.mono_ns >= self.fresh_until_ns {
            self.begin_round();
            self.count_slice(context, store);
        }
    }

    /// Takes a slice, and returns the requests that can be answered.
    pub(crate) fn advance(&mut self, context: &Context, store: &Store) -> Vec<Requester> {
        self.count_slice(context, store);
        let done = self.oldest(context).map_or(u64::MAX, |(round, _)| round);
        if done >= self.round {
            (self.is_active, self.wants_turn) = (false, false);
            let key_count = self.latest(context).key_count();
            self.fresh_until_ns = context.now.mono_ns + key_count * FRESH_NS_PER_KEY;
        }
        self.waiting.extract_if(.., |(_, round)| *round <= done).map(|(it, _)| it).collect()
    }

    /// The sum of the latest counts of this core's shards.
    pub(crate) fn latest(&self, context: &Context) -> KeySizes {
        let mut sum = KeySizes::default();
        if self.shard_count == context.shard_count() {
            self.counts.range(context.local_shards()).for_each(|(_, (_, sizes))| sum.add(sizes));
        }
        sum
    }

    fn begin_round(&mut self) {
        self.round += 1;
        (self.is_active, self.wants_turn) = (true, true);
    }

    fn count_slice(&mut self, context: &Context, store: &Store) {
        if std::mem::replace(&mut self.shard_count, context.shard_count()) != self.shard_count {
            (self.counts, self.running) = Default::default();
        }
        self.running.take_if(|(shard, ..)| !context.local_shards().contains(shard));
        let mut budget = SLICE_KEYS;
        while budget > 0
            && let Some((_, oldest)) = self.oldest(context).filter(|it| it.0 < self.round)
        {
            let (id, round, count) =
                self.running.get_or_insert_with(|| (oldest, self.round, SizeCount::default()));
            // Another node counts the keys of a hidden shard, and an unloaded one has none here.
            let shard = store.shards.get((*id).into());
            self.wants_turn = shard.is_some() || !store.custody.is_lent(*id);
            if !self.wants_turn {
                return;
            }
            let shard = shard.filter(|_| !store.shards.is_hidden((*id).into()));
            if shard.is_none_or(|shard| count.advance(shard, &mut budget)) {
                self.counts.insert(*id, (*round, std::mem::take(&mut count.sizes)));
                self.running = None;
            }
        }
    }

    /// The local shard with the oldest count, after the round of that count.
    fn oldest(&self, context: &Context) -> Option<(u64, u16)> {
        let round_of = |shard| self.counts.get(&shard).map_or(0, |(round, _)| *round);
        context.local_shards().map(|shard| (round_of(shard), shard)).min()
    }
}
