//! The shards that a core currently holds: its own, or those borrowed for a cross-core command.

use super::ShardBits;
use super::entry::ValueRef;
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
    places: Vec<Option<Box<Shard>>>,
    /// The held shards, except empty ones that belong to other nodes.
    in_use: ShardBits,
    hasher: Hasher64,
    known: Known,
    /// All held shards must record notices.
    wants_notices: bool,
    /// Some held shard may have notices, or may be recording them.
    pub has_notices: bool,
    /// The current command's receive buffer, if a value may share it.
    pub received: Option<SharedBytes>,
    /// By shard: another node leads it, so commands on the whole keyspace leave it out. Empty
    /// while one node leads all.
    pub hidden: Vec<bool>,
}

/// A cached [`KeyPlace`], identified by the key's address and length.
#[derive(Clone, Copy)]
struct Known {
    address: usize,
    len: usize,
    place: KeyPlace,
}

impl Known {
    const NOTHING: Known = Known { address: 0, len: 0, place: KeyPlace { shard: 0, hash: 0 } };

    #[inline]
    fn is(&self, key: &[u8]) -> bool {
        self.address == key.as_ptr().addr() && self.len == key.len()
    }
}

impl Shards {
    pub fn new(shard_count: usize, hasher: Hasher64) -> Shards {
        assert!(shard_count > 0);
        let places = (0..shard_count).map(|_| None).collect();
        let (known, received) = (Known::NOTHING, None);
        let (hidden, in_use) = (Vec::new(), ShardBits::new(shard_count));
        Shards {
            places,
            in_use,
            hasher,
            known,
            wants_notices: false,
            has_notices: false,
            received,
            hidden,
        }
    }

    /// Number of shards of the node, held here or not.
    pub fn count(&self) -> usize {
        self.places.len()
    }

    #[inline]
    pub fn shard_of(&self, key: &[u8]) -> usize {
        match self.places.len() {
            1 => 0,
            _ if self.known.is(key) => usize::from(self.known.place.shard),
            count => shard_of_slot(slot_of(key), count),
        }
    }

    #[inline]
    pub fn hash(&self, key: &[u8]) -> u64 {
        if self.known.is(key) { self.known.place.hash } else { self.hasher.hash(key) }
    }

    #[inline(always)]
    pub fn locate(&self, key: &[u8]) -> KeyPlace {
        if self.known.is(key) { self.known.place } else { self.locate_anew(key) }
    }

    /// Locates a key, bypassing the cache of [`Shards::know`].
    pub fn locate_anew(&self, key: &[u8]) -> KeyPlace {
        let shard = match self.places.len() {
            1 => 0,
            count => shard_of_slot(slot_of(key), count) as u16,
        };
        KeyPlace { shard, hash: self.hasher.hash(key) }
    }

    /// Caches the location of a key of the next command. The key's bytes must not move or change
    /// until `forget_known`.
    #[inline]
    pub fn know(&mut self, key: &[u8], place: KeyPlace) {
        debug_assert_eq!(self.hasher.hash(key), place.hash);
        self.known = Known { address: key.as_ptr().addr(), len: key.len(), place };
    }

    #[inline]
    pub fn forget_known(&mut self) {
        self.known = Known::NOTHING;
    }

    pub fn hasher(&self) -> Hasher64 {
        self.hasher.clone()
    }

    pub fn holds(&self, shard: usize) -> bool {
        self.places[shard].is_some()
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
    pub fn shown_mut(&mut self) -> impl Iterator<Item = &mut Shard> {
        let held = self.places.iter_mut().flatten().map(Box::as_mut);
        held.filter(|shard| self.hidden.get(usize::from(shard.id())) != Some(&true))
    }

    /// Enables notices in held and arriving shards. `false` does not disable them in any shard.
    pub fn want_notices(&mut self, wanted: bool) {
        self.wants_notices = wanted;
        self.held_mut().for_each(|shard| shard.notices.is_on |= wanted);
    }

    pub(crate) fn note_flush(&mut self) {
        self.has_notices = true;
        self.shown_mut().for_each(|shard| shard.notices.flush());
    }

    pub fn put(&mut self, mut shard: Box<Shard>) {
        shard.notices.is_on |= self.wants_notices;
        self.has_notices |= shard.notices.is_on || !shard.notices.is_empty();
        self.in_use.set(shard.id(), true);
        let place = &mut self.places[usize::from(shard.id())];
        assert!(place.is_none(), "a shard exists once");
        *place = Some(shard);
    }

    pub fn take(&mut self, shard: usize) -> Option<Box<Shard>> {
        self.in_use.set(shard as u16, false);
        self.places[shard].take()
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

    pub fn for_each_in_use(&mut self, mut act: impl FnMut(&mut Shard)) {
        for shard in self.in_use.iter() {
            self.places[usize::from(shard)].iter_mut().for_each(|held| act(held));
        }
    }

    pub fn get(&self, shard: usize) -> Option<&Shard> {
        self.places[shard].as_deref()
    }

    pub fn get_mut(&mut self, shard: usize) -> Option<&mut Shard> {
        self.places[shard].as_deref_mut()
    }

    /// The shards held here, in ascending order.
    pub fn held(&self) -> impl Iterator<Item = &Shard> {
        self.places.iter().flatten().map(|shard| &**shard)
    }

    pub fn held_mut(&mut self) -> impl Iterator<Item = &mut Shard> {
        self.places.iter_mut().flatten().map(|shard| &mut **shard)
    }

    /// Prefetches for key lookups, so that their cache misses overlap. Skips shards that are not
    /// held, and keys beyond `PREFETCHED_KEYS_MAX`.
    pub fn prefetch(&self, db: u16, keys: impl Iterator<Item = KeyPlace>) {
        self.prefetch_each(keys.map(|place| (db, place)));
    }

    /// As [`Shards::prefetch`], for keys of several databases.
    pub fn prefetch_each(&self, keys: impl Iterator<Item = (u16, KeyPlace)>) {
        prefetch_lookups(keys.take(PREFETCHED_KEYS_MAX).filter_map(|(db, place)| {
            let table = &self.get(usize::from(place.shard))?.database(db).table;
            // Estimate the total from this shard. A small keyspace is in the CPU cache anyway.
            (table.len() * self.count() >= PREFETCHED_TABLE_LEN_MIN).then_some((table, place.hash))
        }));
    }

    /// For commands that follow each other on one key: see [`ValueRef::prefetch_members`].
    pub fn prefetch_members<'w>(
        &self,
        (db, key, place): (u16, &[u8], KeyPlace),
        commands: impl Iterator<Item = Args<'w>>,
    ) {
        let shard = self.get(usize::from(place.shard));
        if let Some(entry) = shard.and_then(|shard| shard.database(db).table.get(place.hash, key)) {
            ValueRef::prefetch_members(entry.value(), commands);
        }
    }

    /// The shard of a key. Dispatch runs a command only where its shards are held.
    #[inline]
    pub(crate) fn of_key(&mut self, key: &[u8]) -> (&mut Shard, u64) {
        self.at(self.locate(key))
    }

    #[inline]
    pub(super) fn at(&mut self, KeyPlace { shard, hash }: KeyPlace) -> (&mut Shard, u64) {
        let held = self.places[usize::from(shard)].as_deref_mut();
        (held.expect("a command runs where its shards are held"), hash)
    }
}
