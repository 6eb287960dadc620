//! Key eviction. Runs on the core that owns the shards, and logs each eviction as a deletion.
//!
//! As in Redis, each eviction samples a few keys into a small pool and takes the best candidate.
//! Unlike Redis, it skips candidates accessed since they were sampled, and finds keys with a TTL
//! through the table's per-segment deadlines, however rare they are.

mod rank;

pub use rank::Rank;

use super::access::AccessClock;
use super::entry::Entry;
use super::key_table::SegmentId;
use super::shard::{Database, Shard};
use super::shards::Shards;
use crate::classes::Classes;
use crate::limits::{EVICTION_POOL_LEN, EVICTION_TRIES, SAMPLED_KEYS_MAX, SAMPLED_SEGMENTS_MAX};
use crate::rng::Rng;
use crate::settings::{Eviction, Policy};
use crate::table::NO_DEADLINE;

/// Evictions between refreshes of the key counts.
const RECOUNT_INTERVAL: usize = 64;

/// Keys with a TTL are sampled directly if at least one key in this many has a TTL.
const DENSE_ONE_IN: usize = 8;

/// Candidates whose idle times or TTLs differ by less than one part in this many are equally good.
const TOLERANCE_DIVISOR: u64 = 8;

/// An eviction candidate. The highest score is evicted first.
struct Candidate {
    score: u64,
    shard: u16,
    db: u16,
    hash: u64,
    key: Vec<u8>,
}

/// A database of one shard that has evictable keys.
struct EvictableDb {
    shard: u16,
    db: u16,
    /// Cumulative count of evictable keys, including this database.
    cumulative_keys: usize,
}

/// Per-core eviction state, kept between evictions.
#[derive(Default)]
pub struct Evictor {
    /// Ascending by score, at most `EVICTION_POOL_LEN`.
    pool: Vec<Candidate>,
    databases: Vec<EvictableDb>,
    /// Evictions left until `databases` is refreshed.
    until_recount: usize,
    /// This core's best candidate, in the form that cores compare to decide which one evicts next.
    rank: Rank,
    /// The highest rank among the other cores.
    best_peer: Rank,
    has_yielded: bool,
}

/// The settings and clock for one eviction.
#[derive(Clone, Copy)]
struct Scorer<'a> {
    eviction: &'a Eviction,
    clock: AccessClock,
    now_ms: i64,
}

impl Evictor {
    /// Clears cached state after the shards, their keys or the policy have changed.
    pub fn reset(&mut self) {
        self.pool.clear();
        self.until_recount = 0;
    }

    pub fn rank(&self) -> Rank {
        self.rank
    }

    /// Whether the last [`Evictor::evict_one`] left the eviction to another core.
    pub fn has_yielded(&self) -> bool {
        self.has_yielded
    }

    pub fn set_peer_ranks(&mut self, policy: Policy, ranks: impl Iterator<Item = Rank>) {
        let comparable = ranks.filter(|rank| rank.policy == Some(policy));
        self.best_peer = comparable.max_by_key(Rank::sort_key).unwrap_or_default();
    }

    /// Evicts one key from a held shard that satisfies `owns`, and returns that shard. `None` if a
    /// peer has a better key or none was found; under a volatile policy a retry may still succeed.
    pub fn evict_one(
        &mut self,
        shards: &mut Shards,
        owns: impl Fn(u16) -> bool,
        eviction: &Eviction,
        now_ms: i64,
        rng: &mut Rng,
    ) -> Option<u16> {
        self.has_yielded = false;
        let tolerance = self.find_candidate(shards, owns, eviction, now_ms, rng)?;
        self.has_yielded = self.rank.yields_to(&self.best_peer, tolerance);
        let best = self.pool.pop_if(|_| !self.has_yielded)?;
        shards.get_mut(best.shard.into())?.evict(best.db, best.hash, &best.key, now_ms);
        self.rank.on_evicted(self.key_count());
        Some(best.shard)
    }

    /// Finds the next candidate and updates the rank. Returns by how much another core's score must
    /// be higher to go first; `None` without a candidate.
    pub fn find_candidate(
        &mut self,
        shards: &mut Shards,
        owns: impl Fn(u16) -> bool,
        eviction: &Eviction,
        now_ms: i64,
        rng: &mut Rng,
    ) -> Option<u64> {
        if self.rank.policy != Some(eviction.policy) {
            self.rank = Rank::default();
            self.rank.policy = Some(eviction.policy);
            self.reset();
        }
        if self.until_recount == 0 {
            self.recount_keys(shards, &owns, eviction.policy);
        }
        self.until_recount -= 1;
        let scorer = Scorer { eviction, clock: AccessClock::new(now_ms, eviction), now_ms };
        for _ in 0..EVICTION_TRIES {
            let Some((shard, db)) = self.choose_database(rng) else { break };
            let Some(held) = shards.get_mut(usize::from(shard)) else { break };
            if eviction.policy.is_random() {
                let key = random_key(held, db, eviction.policy.is_volatile(), rng);
                let Some(key) = key else { continue };
                let hash = held.database(db).table.hash(&key);
                self.pool.clear();
                self.pool.push(Candidate { score: 0, shard, db, hash, key });
            } else {
                self.sample(held, db, scorer, rng);
            }
            while self
                .pool
                .pop_if(|best| !owns(best.shard) || !scorer.is_valid(best, shards))
                .is_some()
            {}
            if let Some(best) = self.pool.last() {
                self.rank.update(best.score, self.key_count(), &self.best_peer);
                return Some(scorer.tolerance(best.score));
            }
        }
        // The cached key counts may be stale, or a shard has left this core.
        self.until_recount = 0;
        None
    }

    fn key_count(&self) -> usize {
        self.databases.last().map_or(0, |it| it.cumulative_keys)
    }

    fn recount_keys(&mut self, shards: &Shards, owns: impl Fn(u16) -> bool, policy: Policy) {
        self.until_recount = RECOUNT_INTERVAL;
        self.databases.clear();
        let mut cumulative_keys = 0;
        for held in shards.held().filter(|shard| owns(shard.id())) {
            for (db, database) in held.databases() {
                let keys = evictable(held, database, policy);
                if keys > 0 {
                    cumulative_keys += keys;
                    self.databases.push(EvictableDb { shard: held.id(), db, cumulative_keys });
                }
            }
        }
    }

    /// Picks a random database, weighted by its evictable keys.
    fn choose_database(&self, rng: &mut Rng) -> Option<(u16, u16)> {
        let keys = self.databases.last()?.cumulative_keys;
        let wanted = rng.below(keys as u64) as usize;
        let choice = self.databases.partition_point(|choice| choice.cumulative_keys <= wanted);
        self.databases.get(choice).map(|choice| (choice.shard, choice.db))
    }

    /// Samples keys of a database into the pool.
    fn sample(&mut self, shard: &mut Shard, db: u16, scorer: Scorer<'_>, rng: &mut Rng) {
        let wanted = scorer.eviction.samples;
        let volatile = scorer.eviction.policy.is_volatile();
        let (pool, id) = (&mut self.pool, shard.id());
        let since_ms = shard.observed_since_ms(scorer.now_ms);
        let database = &mut shard.databases[db];
        let mut found = 0;
        sample_keys(database, volatile, rng, |table_hash, entry| {
            offer(pool, (id, db), scorer.score(entry, since_ms), entry, table_hash);
            found += 1;
            found >= wanted
        });
    }
}

impl Scorer<'_> {
    /// Scores of times are absolute, so that those from different moments can be compared.
    fn score(self, entry: &Entry, since_ms: i64) -> u64 {
        let access = self.clock.or_since(entry.access(), since_ms);
        match (self.eviction.policy, self.clock.frequency(access)) {
            (Policy::VolatileTtl, _) => score_of_time(entry.expires_at_ms().unwrap_or(i64::MAX)),
            (_, Some(frequency)) => u64::from(u8::MAX) - u64::from(frequency),
            (_, None) => score_of_time(self.now_ms / 1000 - i64::from(self.clock.idle_s(access))),
        }
    }

    fn tolerance(self, score: u64) -> u64 {
        let now = match self.eviction.policy {
            policy if policy.is_lfu() || policy.is_random() => return 0,
            Policy::VolatileTtl => self.now_ms,
            _ => self.now_ms / 1000,
        };
        score.abs_diff(score_of_time(now)) / TOLERANCE_DIVISOR
    }

    /// Whether a candidate is still here, and has not been used since it was sampled.
    fn is_valid(self, candidate: &Candidate, shards: &Shards) -> bool {
        let Some(held) = shards.get(usize::from(candidate.shard)) else { return false };
        held.database(candidate.db).table.get(candidate.hash, &candidate.key).is_some_and(|entry| {
            (!self.eviction.policy.is_volatile() || entry.expires_at_ms().is_some())
                && held.event_stream_keys().all(|key| key != entry.key())
                && self.score(entry, held.observed_since_ms(self.now_ms)) >= candidate.score
        })
    }
}

/// Earlier times score higher.
fn score_of_time(time: i64) -> u64 {
    i64::MAX.abs_diff(time)
}

impl Shard {
    fn evict(&mut self, db: u16, hash: u64, key: &[u8], now_ms: i64) {
        self.event_counts.lost += self.unconsumed_events(db, key);
        let bytes_before = self.data_bytes;
        if self.delete(db, hash, key) {
            self.on_evicted(bytes_before.saturating_sub(self.data_bytes));
            self.stats.evicted += 1;
            self.record_removal((Classes::EVICTED, "evicted"), db, key, now_ms);
        }
    }

    /// The number of keys that `policy` may evict.
    pub fn evictable(&self, policy: Policy) -> usize {
        self.databases.values().map(|database| evictable(self, database, policy)).sum()
    }
}

/// Event streams are never evicted.
fn evictable(shard: &Shard, database: &Database, policy: Policy) -> usize {
    let table = &database.table;
    let streams = shard.event_stream_keys().filter_map(|key| table.get(table.hash(key), key));
    match policy {
        Policy::Noeviction => 0,
        _ if policy.is_volatile() => {
            database.volatile() - streams.filter_map(Entry::expires_at_ms).count()
        }
        _ => database.len() - streams.count(),
    }
}

/// Puts a key into the pool if it is better than the worst there, or the pool has room.
fn offer(
    pool: &mut Vec<Candidate>,
    (shard, db): (u16, u16),
    score: u64,
    entry: &Entry,
    hash: impl FnOnce() -> u64,
) {
    let full = pool.len() >= EVICTION_POOL_LEN;
    if full && pool[0].score >= score {
        return;
    }
    let same = |c: &Candidate| c.shard == shard && c.db == db && c.key == entry.key();
    if pool.iter().any(same) {
        return;
    }
    let mut key = if full { pool.remove(0).key } else { Vec::new() };
    key.clear();
    key.extend_from_slice(entry.key());
    let at = pool.partition_point(|candidate| candidate.score <= score);
    pool.insert(at, Candidate { score, shard, db, hash: hash(), key });
}

/// Visits a bounded number of keys from a random position, until `visit` returns true. `visit`
/// receives a function that computes the key's hash, and the entry.
fn sample_keys(
    database: &mut Database,
    volatile: bool,
    rng: &mut Rng,
    mut visit: impl FnMut(&dyn Fn() -> u64, &Entry) -> bool,
) {
    let hasher = database.table.hasher().clone();
    let has_found = std::cell::Cell::new(false);
    let mut check = |entry: &Entry| {
        if volatile && entry.expires_at_ms().is_none() {
            return false;
        }
        has_found.set(true);
        visit(&|| hasher.hash(entry.key()), entry)
    };
    if !volatile || database.volatile() * DENSE_ONE_IN >= database.len() {
        database.table.sample(rng.next_u64(), SAMPLED_KEYS_MAX, &mut check);
        // Keys that got their TTL during a scan lie together, so a sample may have none.
        if has_found.get() || !volatile {
            return;
        }
    }
    if let Some(segment) = database.next_volatile_segment(rng) {
        database.table.sample_segment(segment, rng.next_u64(), &mut check);
    }
}

fn random_key(shard: &mut Shard, db: u16, volatile: bool, rng: &mut Rng) -> Option<Vec<u8>> {
    let database = &mut shard.databases[db];
    let mut found = None;
    if !volatile {
        let entry = database.table.random(rng.next_u64());
        return entry.map(|entry| entry.key().to_vec());
    }
    sample_keys(database, true, rng, |_, entry| {
        found = Some(entry.key().to_vec());
        true
    });
    found
}

impl Database {
    /// Returns the next segment that has keys with a TTL. Resumes from the last search,
    /// and examines a bounded number of segments.
    fn next_volatile_segment(&mut self, rng: &mut Rng) -> Option<SegmentId> {
        if self.eviction_cursor == 0 {
            // Start at random, to avoid a bias towards the first segments.
            self.eviction_cursor = rng.next_u64() >> (64 - crate::table::CURSOR_BITS);
        }
        let (found, next) =
            self.table.find_due(NO_DEADLINE - 1, self.eviction_cursor, SAMPLED_SEGMENTS_MAX);
        let segment = found.as_ref().map(|(segment, _)| *segment);
        // Clear a stale deadline, or every search would find this segment again.
        let stale = found.is_some_and(|(_, view)| view.iter().all(|e| e.expires_at_ms().is_none()));
        self.eviction_cursor = next;
        if let Some(segment) = segment.filter(|_| stale) {
            self.table.set_deadline(segment, NO_DEADLINE);
            return None;
        }
        segment
    }
}

#[cfg(test)]
mod tests;
