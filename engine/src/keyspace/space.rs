//! A command's view of the data: one database over the shards held here, at one moment. Reads are
//! here; the mutators are in the sibling modules.

use std::ops::Range;

use smallvec::SmallVec;

use super::access::AccessClock;
use super::entry::{Entry, ValueRef};
use super::shard::Shard;
use super::shards::{KeyPlace, Shards};
use crate::error::{CommandError, WRONG_TYPE};
use crate::limits::PREFETCHED_KEYS_MAX;
use crate::settings::Settings;
pub(crate) use crate::types::value::{StringBytes, StringRef};
use crate::value::{List, LiveFields, LiveMembers, Stream, ZSet};

/// A view of the keyspace for the length of one command.
pub struct Space<'a> {
    pub(crate) shards: &'a mut Shards,
    pub settings: &'a Settings,
    db: u16,
    now_ms: i64,
    access_clock: AccessClock,
    /// Whether reads update LRU/LFU data. Off with CLIENT NO-TOUCH.
    pub notes_access: bool,
    /// Set while writes are paused: expired keys are hidden but not deleted.
    pub keeps_expired: bool,
    /// The shards of the client's endpoint, if it serves a subset. Restricts keyspace-wide
    /// commands, but not explicitly named keys.
    pub scope: Option<Range<u16>>,
}

impl<'a> Space<'a> {
    pub fn new(shards: &'a mut Shards, settings: &'a Settings, db: u16, now_ms: i64) -> Space<'a> {
        let access_clock = AccessClock::new(now_ms, &settings.eviction);
        Space {
            shards,
            settings,
            db,
            now_ms,
            access_clock,
            notes_access: true,
            keeps_expired: false,
            scope: None,
        }
    }

    /// A space for replaying or undoing changes. Nothing expires in it.
    pub(crate) fn for_replay(shards: &'a mut Shards, settings: &'a Settings, db: u16) -> Space<'a> {
        Space { access_clock: AccessClock::REPLAY, ..Space::new(shards, settings, db, i64::MIN) }
    }

    pub fn db(&self) -> u16 {
        self.db
    }

    pub fn now_ms(&self) -> i64 {
        self.now_ms
    }

    pub(crate) fn access_clock(&self) -> AccessClock {
        self.access_clock
    }

    /// The same shards at the same moment, another database.
    pub(crate) fn in_database(&mut self, db: u16) -> Space<'_> {
        Space {
            shards: self.shards,
            settings: self.settings,
            db,
            now_ms: self.now_ms,
            access_clock: self.access_clock,
            notes_access: self.notes_access,
            keeps_expired: self.keeps_expired,
            scope: self.scope.clone(),
        }
    }

    /// The shards held here that are in the scope, in ascending order.
    pub(crate) fn scoped_shards(&mut self) -> impl Iterator<Item = &mut Shard> {
        let scope = self.scope.clone().unwrap_or(0..u16::MAX);
        self.shards.shown_mut().filter(move |shard| scope.contains(&shard.id()))
    }

    /// Returns a key's shard and hash, after lazily expiring the key unless `keeps_expired`.
    #[inline(always)]
    pub(crate) fn shard_of(&mut self, key: &[u8]) -> (&mut Shard, u64) {
        self.shard_at(key, self.shards.locate(key))
    }

    #[inline(always)]
    fn shard_at(&mut self, key: &[u8], location: KeyPlace) -> (&mut Shard, u64) {
        let db = self.db;
        let now_ms = self.now_ms;
        let keeps_expired = self.keeps_expired;
        let (shard, hash) = self.shards.at(location);
        if !keeps_expired {
            shard.expire_if_due(db, hash, key, now_ms);
        }
        (shard, hash)
    }

    /// While writes are paused, keys that expired before this time are hidden.
    fn hidden_before_ms(&self) -> Option<i64> {
        self.keeps_expired.then_some(self.now_ms)
    }

    /// Looks up a key without recording an access, hit or miss, as for OBJECT, TTL and TYPE.
    pub fn peek(&mut self, key: &[u8]) -> Option<&Entry> {
        let (db, hidden_before_ms) = (self.db, self.hidden_before_ms());
        let (shard, hash) = self.shard_of(key);
        shard.observe(hash);
        shard.table(db).get(hash, key).filter(|entry| !is_hidden(entry, hidden_before_ms))
    }

    /// Borrows the value of a key already read. Several values can be borrowed at once.
    pub fn value_of(&self, key: &[u8]) -> Option<ValueRef<'_>> {
        let location = self.shards.locate(key);
        let entry = self
            .shards
            .get(location.shard.into())?
            .database(self.db)
            .table
            .get(location.hash, key)?;
        (!is_hidden(entry, self.hidden_before_ms())).then(|| entry.resident())?
    }

    /// For DEBUG OBJECT, which shows what is still in memory.
    pub fn peek_even_expired(&mut self, key: &[u8]) -> Option<&Entry> {
        let (shard, hash) = self.shards.of_key(key);
        shard.observe(hash);
        shard.table(self.db).get(hash, key)
    }

    /// Prefetches for key lookups, so that their cache misses overlap.
    pub fn prefetch<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) {
        self.shards.prefetch(self.db, keys.map(|key| self.shards.locate(key)));
    }

    pub fn contains(&mut self, key: &[u8]) -> bool {
        self.peek(key).is_some()
    }

    /// The entry of a key for a command that reads its value.
    pub fn read(&mut self, key: &[u8]) -> Option<&Entry> {
        self.read_at(key, self.shards.locate(key))
    }

    /// [`Space::read`] for each of some keys, in their order. Their cache misses overlap.
    pub(crate) fn read_each<'k>(
        &mut self,
        mut keys: impl Iterator<Item = &'k [u8]>,
        mut visit: impl FnMut(Option<&Entry>),
    ) {
        let mut group: SmallVec<(&[u8], KeyPlace), PREFETCHED_KEYS_MAX> = SmallVec::new();
        loop {
            let next = keys.by_ref().take(PREFETCHED_KEYS_MAX);
            group.extend(next.map(|key| (key, self.shards.locate(key))));
            self.shards.prefetch(self.db, group.iter().map(|(_, location)| *location));
            group.iter().for_each(|(key, location)| visit(self.read_at(key, *location)));
            if group.len() < PREFETCHED_KEYS_MAX {
                return;
            }
            group.clear();
        }
    }

    #[inline(always)]
    fn read_at(&mut self, key: &[u8], location: KeyPlace) -> Option<&Entry> {
        let db = self.db;
        let clock = self.access_clock;
        let notes_access = self.notes_access;
        let hidden_before_ms = self.hidden_before_ms();
        let (shard, hash) = self.shard_at(key, location);
        shard.observe(hash);
        let Shard { databases, stats, rng, .. } = shard;
        let entry = databases[db].table.get_mut(hash, key);
        match entry.filter(|entry| !is_hidden(entry, hidden_before_ms)) {
            Some(entry) => {
                stats.hits += 1;
                if notes_access {
                    entry.note_read(clock, rng);
                }
                Some(entry)
            }
            None => {
                stats.misses += 1;
                None
            }
        }
    }

    /// Hits and misses of each shard so far, for [`Space::set_lookups`].
    pub fn lookups(&self) -> Vec<(u64, u64)> {
        self.shards.held().map(|shard| (shard.stats.hits, shard.stats.misses)).collect()
    }

    /// Restores the hit and miss counters.
    pub fn set_lookups(&mut self, counted: &[(u64, u64)]) {
        for (shard, counted) in self.shards.held_mut().zip(counted) {
            (shard.stats.hits, shard.stats.misses) = *counted;
        }
    }

    /// Subtracts the hits and misses between two results of [`Space::lookups`].
    pub fn uncount_lookups(&mut self, from: &[(u64, u64)], to: &[(u64, u64)]) {
        for (shard, (from, to)) in self.shards.held_mut().zip(from.iter().zip(to)) {
            shard.stats.hits = shard.stats.hits.saturating_sub(to.0 - from.0);
            shard.stats.misses = shard.stats.misses.saturating_sub(to.1 - from.1);
        }
    }

    #[inline(always)]
    pub fn string(&mut self, key: &[u8]) -> Result<Option<StringRef<'_>>, CommandError> {
        self.read(key).map(|entry| string_of(entry.try_value()?)).transpose()
    }

    pub fn list(&mut self, key: &[u8]) -> Result<Option<&List>, CommandError> {
        match self.read(key).map(Entry::try_value).transpose()? {
            None => Ok(None),
            Some(ValueRef::List(list)) => Ok(Some(list)),
            Some(_) => Err(WRONG_TYPE),
        }
    }

    #[inline]
    pub fn set(&mut self, key: &[u8]) -> Result<Option<LiveMembers<'_>>, CommandError> {
        let now_ms = self.now_ms;
        self.read(key).map(|entry| entry.try_value()?.members(now_ms).ok_or(WRONG_TYPE)).transpose()
    }

    pub fn hash(&mut self, key: &[u8]) -> Result<Option<LiveFields<'_>>, CommandError> {
        let now_ms = self.now_ms;
        match self.read(key).map(Entry::try_value).transpose()? {
            None => Ok(None),
            Some(ValueRef::Hash(hash)) => Ok(Some(hash.into())),
            Some(ValueRef::ExpiringHash(hash)) => Ok(Some(hash.live(now_ms))),
            Some(_) => Err(WRONG_TYPE),
        }
    }

    pub fn stream(&mut self, key: &[u8]) -> Result<Option<&Stream>, CommandError> {
        match self.read(key).map(Entry::try_value).transpose()? {
            None => Ok(None),
            Some(ValueRef::Stream(stream)) => Ok(Some(stream)),
            Some(_) => Err(WRONG_TYPE),
        }
    }

    pub fn zset(&mut self, key: &[u8]) -> Result<Option<&ZSet>, CommandError> {
        match self.read(key).map(Entry::try_value).transpose()? {
            None => Ok(None),
            Some(ValueRef::ZSet(zset)) => Ok(Some(zset)),
            Some(_) => Err(WRONG_TYPE),
        }
    }
}

fn is_hidden(entry: &Entry, hidden_before_ms: Option<i64>) -> bool {
    hidden_before_ms.is_some_and(|now_ms| entry.expires_at_ms().is_some_and(|at_ms| now_ms > at_ms))
}

/// The value as a string, or WRONGTYPE.
pub(crate) fn string_of(value: ValueRef<'_>) -> Result<StringRef<'_>, CommandError> {
    match value {
        ValueRef::Integer(integer) => Ok(StringRef::Integer(integer)),
        ValueRef::Embedded(bytes) => Ok(StringRef::Bytes(bytes)),
        ValueRef::Raw(bytes) => Ok(StringRef::Bytes(bytes)),
        _ => Err(WRONG_TYPE),
    }
}
