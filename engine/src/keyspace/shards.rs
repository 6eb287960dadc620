//! The shards that a core currently holds: its own, or those borrowed for a cross-core command.

use std::sync::Arc;

use super::ShardBits;
use super::entry::{Entry, ValueRef};
use super::event_stream::EventStreams;
use super::series::links::LinkTable;
use super::shard::Shard;
use crate::args::Args;
use crate::hash::Hasher64;
use crate::limits::{PREFETCHED_KEYS_MAX, PREFETCHED_TABLE_LEN_MIN};
use crate::shared::SharedBytes;
use crate::slot::{shard_of_slot, slot_of};
use crate::table::prefetch_lookups;

/// A key's shard and hash, which are the same on every core.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyPlace {
    pub shard: u16,
    pub hash: u64,
}

/// One slot per shard of the node, empty if another core holds the shard.
pub struct Shards {
    by_id: Vec<Option<Box<Shard>>>,
    /// The held shards, except empty ones that belong to other nodes.
    in_use: ShardBits,
    hasher: Hasher64,
    cached: CachedLocation,
    /// All held shards must record notices: the changes and reads that feed keyspace notifications
    /// and client tracking.
    wants_notices: bool,
    /// Some held shard may have notices, or may be recording them.
    pub has_notices: bool,
    /// The current command's receive buffer, if a value may share it.
    pub received: Option<SharedBytes>,
    /// By shard: another node leads it, so commands on the whole keyspace leave it out. Empty
    /// while one node leads all.
    pub hidden: Vec<bool>,
    /// Set while leaders are spread.
    pub lead_history: Option<Arc<super::LeadHistory>>,
    /// False only if no held shard has a cold value.
    pub may_have_cold_values: bool,
    /// Counts the calls of [`Shards::reset_stats`].
    stats_epoch: u64,
    /// What a core gives every shard that it holds. `None` outside a core.
    for_arrivals: Option<(Arc<LinkTable>, EventStreams)>,
    /// The shards of the running operation, if it may use compaction rules and is no job.
    pub(crate) operation: Vec<u16>,
}

/// A cached [`KeyPlace`], identified by the key's address and length.
#[derive(Clone, Copy)]
struct CachedLocation {
    address: usize,
    len: usize,
    location: KeyPlace,
}

impl CachedLocation {
    const EMPTY: CachedLocation =
        CachedLocation { address: 0, len: 0, location: KeyPlace { shard: 0, hash: 0 } };

    #[inline]
    fn matches(&self, key: &[u8]) -> bool {
        self.address == key.as_ptr().addr() && self.len == key.len()
    }
}

impl Shards {
    pub fn new(shard_count: usize, hasher: Hasher64) -> Shards {
        assert!(shard_count > 0);
        let by_id = (0..shard_count).map(|_| None).collect();
        let (cached, received) = (CachedLocation::EMPTY, None);
        let (hidden, in_use) = (Vec::new(), ShardBits::new(shard_count));
        Shards {
            by_id,
            in_use,
            hasher,
            cached,
            wants_notices: false,
            has_notices: false,
            received,
            hidden,
            lead_history: None,
            may_have_cold_values: false,
            stats_epoch: 0,
            for_arrivals: None,
            operation: Vec::new(),
        }
    }

    /// Changes the number of shards, while none is held.
    pub fn set_count(&mut self, shard_count: usize) {
        assert!(self.held().next().is_none(), "a shard's keys depend on the count");
        self.by_id.resize_with(shard_count, || None);
        self.in_use = ShardBits::new(shard_count);
        self.cached = CachedLocation::EMPTY;
    }

    /// Number of shards of the node, held here or not.
    pub fn count(&self) -> usize {
        self.by_id.len()
    }

    #[inline]
    pub fn shard_of(&self, key: &[u8]) -> usize {
        match self.by_id.len() {
            1 => 0,
            _ if self.cached.matches(key) => usize::from(self.cached.location.shard),
            count => shard_of_slot(slot_of(key), count),
        }
    }

    #[inline]
    pub fn hash(&self, key: &[u8]) -> u64 {
        if self.cached.matches(key) { self.cached.location.hash } else { self.hasher.hash(key) }
    }

    #[inline(always)]
    pub fn locate(&self, key: &[u8]) -> KeyPlace {
        if self.cached.matches(key) { self.cached.location } else { self.locate_anew(key) }
    }

    /// Locates a key, bypassing the cache of [`Shards::know`].
    pub fn locate_anew(&self, key: &[u8]) -> KeyPlace {
        let shard = match self.by_id.len() {
            1 => 0,
            count => shard_of_slot(slot_of(key), count) as u16,
        };
        KeyPlace { shard, hash: self.hasher.hash(key) }
    }

    /// Caches the location of a key of the next command. The key's bytes must not move or change
    /// until `forget_known`.
    #[inline]
    pub fn know(&mut self, key: &[u8], location: KeyPlace) {
        debug_assert_eq!(self.hasher.hash(key), location.hash);
        self.cached = CachedLocation { address: key.as_ptr().addr(), len: key.len(), location };
    }

    #[inline]
    pub fn forget_known(&mut self) {
        self.cached = CachedLocation::EMPTY;
    }

    pub fn hasher(&self) -> Hasher64 {
        self.hasher.clone()
    }

    pub fn holds(&self, shard: usize) -> bool {
        self.by_id[shard].is_some()
    }

    /// Whether each shard has a leader of its own.
    #[inline]
    pub fn are_spread(&self) -> bool {
        !self.hidden.is_empty()
    }

    pub fn is_hidden(&self, shard: usize) -> bool {
        self.hidden.get(shard) == Some(&true)
    }

    /// The shards held here that are not hidden.
    pub(crate) fn shown_mut(&mut self) -> impl Iterator<Item = &mut Shard> {
        let held = self.by_id.iter_mut().flatten().map(Box::as_mut);
        held.filter(|shard| self.hidden.get(usize::from(shard.id())) != Some(&true))
    }

    /// Enables notices in held and arriving shards. `false` does not disable them in any shard.
    pub fn want_notices(&mut self, wanted: bool) {
        self.wants_notices = wanted;
        self.held_mut().for_each(|shard| shard.notices.is_on |= wanted);
    }

    pub(crate) fn record_flush(&mut self) {
        self.has_notices = true;
        self.shown_mut().for_each(|shard| shard.notices.record_flush());
    }

    /// A key of a held shard, even if it has expired. It counts as no access.
    #[inline]
    pub fn entry(&self, db: u16, key: &[u8]) -> Option<&Entry> {
        let place = self.locate(key);
        self.get(place.shard.into())?.database(db).table.get(place.hash, key)
    }

    /// Applies to held and arriving shards.
    pub fn configure(&mut self, links: &Arc<LinkTable>, streams: EventStreams) {
        self.for_arrivals = Some((links.clone(), streams));
        let count = self.count();
        for shard in self.held_mut() {
            shard.links.attach(links);
            shard.configure_event_stream(streams, count);
        }
    }

    /// `None` unless compaction rules can make a command need further shards.
    #[inline]
    pub fn links(&self) -> Option<&LinkTable> {
        let (links, _) = self.for_arrivals.as_ref()?;
        (!links.is_empty() && !self.are_spread()).then_some(links)
    }

    pub fn put(&mut self, mut shard: Box<Shard>) {
        if let Some((links, streams)) = &self.for_arrivals {
            shard.links.attach(links);
            shard.configure_event_stream(*streams, self.count());
        }
        if shard.stats_epoch < self.stats_epoch {
            shard.stats.reset();
            shard.stats_epoch = self.stats_epoch;
        }
        shard.notices.is_on |= self.wants_notices;
        self.has_notices |= shard.notices.is_on || !shard.notices.is_empty();
        self.may_have_cold_values |= shard.may_have_cold_values();
        self.in_use.set(shard.id(), true);
        let cell = &mut self.by_id[usize::from(shard.id())];
        assert!(cell.is_none(), "a shard exists once");
        *cell = Some(shard);
    }

    /// CONFIG RESETSTAT. A shard that is absent now is reset when it is put back.
    pub fn reset_stats(&mut self) {
        self.stats_epoch += 1;
        for shard in self.by_id.iter_mut().flatten() {
            shard.stats.reset();
            shard.stats_epoch = shard.stats_epoch.max(self.stats_epoch);
        }
    }

    pub fn take(&mut self, shard: usize) -> Option<Box<Shard>> {
        self.in_use.set(shard as u16, false);
        self.by_id[shard].take()
    }

    /// An unused shard stays empty, so housekeeping skips it.
    pub fn set_unused(&mut self, shard: u16, is_unused: bool) {
        self.in_use.set(shard, !is_unused && self.holds(shard.into()));
    }

    pub fn is_unused(&self, shard: u16) -> bool {
        !self.in_use.has(shard) && self.holds(shard.into())
    }

    pub fn in_use(&self) -> impl Iterator<Item = &Shard> {
        self.in_use.iter().filter_map(|shard| self.get(shard.into()))
    }

    pub fn for_each_in_use(&mut self, mut visit: impl FnMut(&mut Shard)) {
        for shard in self.in_use.iter() {
            self.by_id[usize::from(shard)].iter_mut().for_each(|held| visit(held));
        }
    }

    pub fn get(&self, shard: usize) -> Option<&Shard> {
        self.by_id[shard].as_deref()
    }

    pub fn get_mut(&mut self, shard: usize) -> Option<&mut Shard> {
        self.by_id[shard].as_deref_mut()
    }

    /// The shards held here, in ascending order.
    pub fn held(&self) -> impl Iterator<Item = &Shard> {
        self.by_id.iter().flatten().map(|shard| &**shard)
    }

    pub fn held_mut(&mut self) -> impl Iterator<Item = &mut Shard> {
        self.by_id.iter_mut().flatten().map(|shard| &mut **shard)
    }

    /// Prefetches for key lookups, so that their cache misses overlap. Skips shards that are not
    /// held, and keys beyond `PREFETCHED_KEYS_MAX`.
    pub fn prefetch(&self, db: u16, keys: impl Iterator<Item = KeyPlace>) {
        self.prefetch_each(keys.map(|location| (db, location)));
    }

    /// As [`Shards::prefetch`], for keys of several databases.
    pub fn prefetch_each(&self, keys: impl Iterator<Item = (u16, KeyPlace)>) {
        prefetch_lookups(keys.take(PREFETCHED_KEYS_MAX).filter_map(|(db, location)| {
            let table = &self.get(usize::from(location.shard))?.database(db).table.main;
            // Estimate the total from this shard. A small keyspace is in the CPU cache anyway.
            (table.len() * self.count() >= PREFETCHED_TABLE_LEN_MIN)
                .then_some((table, location.hash))
        }));
    }

    /// Prefetches the collection members that consecutive commands on one key will look up.
    pub fn prefetch_members<'w>(
        &self,
        (db, key, location): (u16, &[u8], KeyPlace),
        commands: impl Iterator<Item = Args<'w>>,
    ) {
        if let Some(value) = self.value_at(db, key, location) {
            value.prefetch_members(commands);
        }
    }

    /// For prefetching: it ignores expiry, and counts as no access.
    #[inline]
    pub(crate) fn value_at(&self, db: u16, key: &[u8], location: KeyPlace) -> Option<ValueRef<'_>> {
        self.get(usize::from(location.shard))?
            .database(db)
            .table
            .get(location.hash, key)?
            .resident()
    }

    /// The shard of a key. Dispatch runs a command only where its shards are held.
    #[inline]
    pub(crate) fn of_key(&mut self, key: &[u8]) -> (&mut Shard, u64) {
        self.at(self.locate(key))
    }

    #[inline]
    pub(super) fn at(&mut self, KeyPlace { shard, hash }: KeyPlace) -> (&mut Shard, u64) {
        let held = self.by_id[usize::from(shard)].as_deref_mut();
        (held.expect("a command runs where its shards are held"), hash)
    }
}
