//! A shard: the keys of a slot range in all databases. One core at a time owns its `Box`, so it
//! needs no lock. Changes are logged as *effects* in the shard's *open* log entry. An entry is
//! *released* once no crash or failover can undo it; replies wait for that.

use std::cell::Cell;

use super::counts::Counts;
pub use super::database::Database;
use super::databases::Databases;
use super::entry::{Entry, Value, ValueRef};
use super::event_stream::{EventCounts, EventStream};
use super::garbage::Garbage;
use super::key_table::KeyTable;
use super::notices::{Notice, Notices};
use super::seam::{Export, Indexes, Left, System, Tier, Walker};
use super::series::links::ShardLinks;
use super::touched::Touched;
use super::undo_log::{PriorState, UndoLog};
use super::waiters::Waiters;
use super::watched::Watched;
use crate::defrag::relocate_fields;
use crate::effect::{EffectLog, Kind as EffectKind};
use crate::hash::Hasher64;
use crate::rng::Rng;

use crate::types::Extension;
use crate::value::limits::EncodingLimits;

/// Counters for INFO.
#[derive(Clone, Copy, Debug, Default)]
pub struct ShardStats {
    pub hits: u64,
    pub misses: u64,
    pub expired: u64,
    pub evicted: u64,
    /// Changes since startup, and how many of them the newest checkpoint covers.
    pub changes: u64,
    pub changes_saved: u64,
}

impl ShardStats {
    /// Keeps the counts of changes, on which the archive and checkpoints depend.
    pub fn reset(&mut self) {
        let ShardStats { changes, changes_saved, .. } = *self;
        *self = ShardStats { changes, changes_saved, ..ShardStats::default() };
    }
}

pub struct Shard {
    id: u16,
    pub(crate) databases: Databases,
    pub effects: EffectLog,
    pub system: System,
    /// At a standby: the position in the archive that it follows.
    pub upstream: Option<Box<[u8]>>,
    pub notices: Notices,
    /// Some outcomes of the open entry are Pub/Sub messages, which the server must collect.
    pub has_messages: bool,
    pub waiters: Waiters,
    pub watched: Watched,
    pub stats: ShardStats,
    /// The number of the last [`super::Shards::reset_stats`] that reached this shard.
    pub(super) stats_epoch: u64,
    /// The cluster's version. Records that need a higher one are not written.
    pub cluster_version: u16,
    /// Randomness for LFU counters.
    pub(super) rng: Rng,
    /// The last log entry that changed each bucket of keys.
    touched: Touched,
    /// The first and the last time at which this replica could not see key accesses, as a follower
    /// or at startup. For LRU.
    pub(super) unobserved_ms: Option<(i64, i64)>,
    /// The latest deadline of a key that has expired.
    pub(super) last_expired_ms: Option<i64>,
    /// The end of the period for [tombstones](super::tombstones), if a flush has run here.
    pub(crate) tombstones_until_ms: i64,
    /// Cached results of PFCOUNT.
    pub(crate) counts: Counts,
    /// The index of the open log entry.
    open_index: u64,
    /// The open index at which nothing had a TTL. Cached, since every turn checks.
    no_ttl_at_index: Cell<Option<u64>>,
    /// The highest index whose replies may be sent.
    released: u64,
    /// Highest unreleased index whose data was read since [`Shard::begin_observing`].
    observed: u64,
    /// Size of the effects at [`Shard::begin_observing`].
    pub(super) effects_before: usize,
    /// The checkpoint in progress.
    pub(crate) walker: Option<Box<Walker>>,
    pub(crate) export: Option<Box<Export>>,
    pub(crate) indexes: Option<Box<Indexes>>,
    /// Memory used by the entries, tables and indexes of all databases.
    pub(crate) data_bytes: usize,
    /// Databases that have timers.
    timed_databases: usize,
    pub(crate) garbage: Garbage,
    /// Memory of the databases that were flushed since [`Shard::take_flushed_bytes`].
    flushed_bytes: usize,
    pub(crate) tier: Option<Box<Tier>>,
    pub(crate) undo: UndoLog,
    pub(crate) links: ShardLinks,
    pub(super) event_stream: Option<Box<EventStream>>,
    pub(crate) event_counts: EventCounts,
}

impl Shard {
    pub fn new(id: u16, hasher: Hasher64) -> Shard {
        let databases = Databases::new(&hasher);
        Shard {
            id,
            no_ttl_at_index: Cell::new(None),
            data_bytes: databases.values().map(Database::memory_bytes).sum(),
            databases,
            effects: EffectLog::default(),
            system: System::default(),
            upstream: None,
            notices: Notices::default(),
            has_messages: false,
            waiters: Waiters::default(),
            watched: Watched::default(),
            stats: ShardStats::default(),
            stats_epoch: 0,
            cluster_version: u16::MAX,
            rng: Rng::new(hasher.hash(&id.to_le_bytes())),
            touched: Touched::default(),
            last_expired_ms: None,
            unobserved_ms: None,
            tombstones_until_ms: i64::MIN,
            counts: Counts::default(),
            open_index: 1,
            released: 0,
            observed: 0,
            effects_before: 0,
            walker: None,
            export: None,
            indexes: None,
            timed_databases: 0,
            garbage: Garbage::default(),
            flushed_bytes: 0,
            tier: None,
            undo: UndoLog::default(),
            links: ShardLinks::default(),
            event_stream: None,
            event_counts: EventCounts::default(),
        }
    }

    pub fn id(&self) -> u16 {
        self.id
    }

    #[inline]
    pub fn database(&self, db: u16) -> &Database {
        &self.databases[db]
    }

    /// Total memory, including unfreed garbage and bookkeeping. Effects count towards the log.
    pub fn memory_bytes(&self) -> usize {
        let overhead =
            self.waiters.memory_bytes() + self.watched.memory_bytes() + self.counts.memory_bytes();
        let fixed = size_of::<Shard>() + self.databases.overhead_bytes();
        self.data_bytes + self.garbage_bytes() + overhead + fixed + Touched::MEMORY_BYTES
    }

    /// Memory used by entries and tables.
    pub fn data_bytes(&self) -> usize {
        self.data_bytes
    }

    /// Deleted values and databases that wait to be freed.
    pub fn unfreed(&self) -> usize {
        self.garbage.len()
    }

    /// Memory waiting to be freed, plus deleted data that the current checkpoint still needs.
    pub fn garbage_bytes(&self) -> usize {
        self.garbage.bytes()
            + self.indexes.as_ref().map_or(0, |indexes| indexes.garbage_bytes)
            + self.walker.as_ref().map_or(0, |walker| walker.kept_bytes())
    }

    // Methods for the commit gate, which holds replies until their entries are released.

    /// Continues after a log that ends with this index; everything in it is released.
    pub fn resume_after(&mut self, index: u64) {
        self.open_index = index + 1;
        self.released = index;
    }

    /// Sets the open entry's index, after others were added to the log. The entry must be empty.
    pub fn continue_at(&mut self, open_index: u64) {
        assert!(self.effects.is_empty() && open_index > self.released, "an index is used once");
        self.open_index = open_index;
    }

    pub fn open_index(&self) -> u64 {
        self.open_index
    }

    pub fn released(&self) -> u64 {
        self.released
    }

    /// Closes the open entry once its payload was handed to the log. Returns its index.
    pub fn close_entry(&mut self) -> u64 {
        let index = self.open_index;
        self.effects.clear();
        self.open_index += 1;
        index
    }

    /// Truncates the open entry's effects to `len` bytes.
    pub(super) fn truncate_effects(&mut self, len: usize) {
        self.effects.truncate(len);
        if len == 0 {
            // Otherwise reads would wait for an entry that is never written.
            self.touched.limit_to(self.open_index - 1);
        }
    }

    pub fn release_up_to(&mut self, index: u64) {
        assert!(index < self.open_index, "released an entry that was never closed");
        self.released = self.released.max(index);
    }

    /// Resets read and write tracking at the start of a command.
    pub fn begin_observing(&mut self) {
        self.observed = 0;
        self.effects_before = self.effects.len();
    }

    /// Whether anything was changed since [`Shard::begin_observing`].
    pub fn wrote(&self) -> bool {
        self.effects.len() > self.effects_before
    }

    /// Logs the [outcome](crate::effect::outcome) of the running operation. The outcome makes
    /// [`Shard::wrote`] true only if it `counts_as_write`.
    #[inline(always)]
    pub fn log_outcome(&mut self, parts: &[&[u8]], counts_as_write: bool) {
        let counts_as_write = counts_as_write || self.wrote();
        self.effects.append_outcome(parts);
        if !counts_as_write {
            self.effects_before = self.effects.len();
        }
    }

    /// The entry that must be released before the data read may be returned. 0 for none.
    pub fn observed(&self) -> u64 {
        self.observed
    }

    /// Makes the reply depend on all unreleased entries, as for DBSIZE and KEYS.
    pub fn observe_all(&mut self) {
        let last = if self.effects.is_empty() { self.open_index - 1 } else { self.open_index };
        if last > self.released {
            self.observed = last;
        }
    }

    /// Makes the reply wait for the last unreleased entry that may have changed the key.
    pub(crate) fn observe(&mut self, hash: u64) {
        if self.released + 1 == self.open_index && self.effects.is_empty() {
            return;
        }
        let last = self.touched.last(hash);
        if last > self.released {
            self.observed = self.observed.max(last);
        }
    }

    /// The value of a key, unless it has expired or is cold.
    pub fn live_value(&self, db: u16, hash: u64, key: &[u8], now_ms: i64) -> Option<ValueRef<'_>> {
        let entry = self.databases[db].table.get(hash, key)?;
        let alive = entry.expires_at_ms().is_none_or(|at_ms| now_ms <= at_ms);
        entry.resident().filter(|_| alive)
    }

    /// Whether any key has an expiry, or a part that has one.
    pub fn has_volatile(&self) -> bool {
        let search =
            || self.timed_databases > 0 || self.databases.values().any(|db| db.volatile > 0);
        if self.no_ttl_at_index.get() == Some(self.open_index) && self.effects.is_empty() {
            debug_assert!(!search(), "data changes only with an entry");
            return false;
        }
        let found = search();
        self.no_ttl_at_index.set((!found).then_some(self.open_index));
        found
    }

    // Methods for the mutators.

    /// Every change of a key passes here, after its effect was appended.
    #[inline]
    pub(crate) fn key_changed(&mut self, db: u16, hash: u64, key: &[u8]) {
        self.key_changed_unwatched(db, hash, key);
        self.watched.changed(db, key);
    }

    /// Records a change without triggering WATCH.
    #[inline]
    pub(crate) fn key_changed_unwatched(&mut self, db: u16, hash: u64, key: &[u8]) {
        self.stats.changes += 1;
        self.touched.mark(hash, self.open_index);
        self.counts.forget(hash);
        if self.notices.is_on || self.indexes.is_some() {
            self.notify_and_reindex(db, key);
        }
    }

    #[cold]
    #[inline(never)]
    fn notify_and_reindex(&mut self, db: u16, key: &[u8]) {
        if self.notices.is_on && !self.effects.muted() {
            self.notices.push(Notice::Changed(None), db, key);
        }
        self.reindex(db, key);
    }

    pub(crate) fn everything_changed(&mut self) {
        self.stats.changes += 1;
        self.touched.mark_all(self.open_index);
        self.counts.clear();
    }

    #[inline]
    pub(crate) fn table(&mut self, db: u16) -> &mut KeyTable {
        &mut self.databases[db].table
    }

    /// Call before changing a value or TTL in place, so that a running checkpoint sees the old
    /// state. Insertion and removal already call it.
    #[inline]
    pub(crate) fn before_change(&mut self, db: u16, hash: u64, key: &[u8]) {
        if let Some(walker) = &mut self.walker {
            walker.before_change(&mut self.databases[db], hash, key);
        }
    }

    /// Starts the timer and indexes the labels of a whole value. Call before inserting it.
    #[inline]
    pub(crate) fn add_dependents(&mut self, db: u16, entry: &Entry) {
        self.start_timer(db, entry.key(), entry.part_deadline_ms());
        self.index_new_series(db, entry);
    }

    /// Inserts a key, which must not exist.
    pub(crate) fn insert_entry(&mut self, db: u16, hash: u64, entry: Entry) {
        self.save_whole(db, hash, entry.key());
        self.before_change(db, hash, entry.key());
        let database = self.databases.open(db, &mut self.data_bytes);
        let (bytes, table_bytes) = (entry.memory_bytes(), database.table.memory_bytes());
        let at_ms = entry.expires_at_ms();
        database.table.insert(hash, entry);
        database.entry_bytes += bytes;
        self.data_bytes += bytes + database.table.memory_bytes();
        self.data_bytes -= table_bytes;
        if let Some(at_ms) = at_ms {
            database.volatile += 1;
            database.table.lower_deadline(hash, at_ms);
        }
    }

    /// Accounts for a change in an entry's memory use.
    #[inline]
    pub(crate) fn adjust_entry_bytes(&mut self, db: u16, delta_bytes: isize) {
        if delta_bytes != 0 {
            let database = &mut self.databases[db];
            database.entry_bytes = database.entry_bytes.wrapping_add_signed(delta_bytes);
            self.data_bytes = self.data_bytes.wrapping_add_signed(delta_bytes);
        }
    }

    pub(crate) fn record_deadline(&mut self, db: u16, hash: u64, at_ms: i64) {
        self.databases[db].table.lower_deadline(hash, at_ms);
    }

    pub(crate) fn remove_entry(&mut self, db: u16, hash: u64, key: &[u8]) -> Option<Entry> {
        self.save_whole(db, hash, key);
        self.before_change(db, hash, key);
        let database = &mut self.databases[db];
        let table_bytes = database.table.memory_bytes();
        let entry = database.table.remove(hash, key)?;
        let bytes = entry.memory_bytes();
        database.volatile -= usize::from(entry.expires_at_ms().is_some());
        database.entry_bytes -= bytes;
        self.data_bytes += database.table.memory_bytes();
        self.data_bytes -= table_bytes + bytes;
        if entry.resident().is_some_and(ValueRef::has_dependents) {
            self.on_removed(db, key);
        }
        Some(entry)
    }

    /// Drops a removed value's timer and labels, and wakes readers that must now get an error.
    #[cold]
    fn on_removed(&mut self, db: u16, key: &[u8]) {
        self.waiters.signal(db, key);
        self.stop_timer(db, key);
        self.reindex_series(db, key);
    }

    /// Changes the timers or labels of a database, and counts them and their memory.
    pub(crate) fn update_database(&mut self, db: u16, change: impl FnOnce(&mut Database)) {
        let database = self.databases.open(db, &mut self.data_bytes);
        let before = database.memory_bytes();
        self.timed_databases -= usize::from(database.timers.is_some());
        change(database);
        self.timed_databases += usize::from(database.timers.is_some());
        self.data_bytes = self.data_bytes + database.memory_bytes() - before;
    }

    /// Deletes a key and logs it. Returns whether it was there.
    pub(crate) fn delete(&mut self, db: u16, hash: u64, key: &[u8]) -> bool {
        if !self.drop_entry(db, hash, key) {
            return false;
        }
        if !self.effects.muted() {
            if self.retract_put(db, key) {
                // The retracted effect may have created the key. Log a placeholder, since replay
                // rejects deleting a missing key.
                self.effects.begin(EffectKind::SetString, db, key).bytes(b"");
            }
            self.effects.begin(EffectKind::Delete, db, key);
        }
        self.key_changed(db, hash, key);
        true
    }

    pub(crate) fn swap_databases(&mut self, a: u16, b: u16) {
        if self.undo.is_on {
            self.undo.push(a, 0, b"", PriorState::SwappedWith(b));
        }
        self.databases.swap(a, b, &mut self.data_bytes);
        self.reindex_all(a.min(b));
        self.on_keys_moved();
    }

    pub(crate) fn take_database(&mut self, db: u16) -> Database {
        let taken = self.databases.take(db, &mut self.data_bytes);
        self.reindex_all(db);
        self.timed_databases -= usize::from(taken.timers.is_some());
        taken
    }

    /// Frees a removed entry, lazily if it is large.
    pub(crate) fn discard_entry(&mut self, db: u16, entry: Entry) {
        if self.walker.is_none() || entry.is_cold() {
            return self.garbage.add_entry(entry);
        }
        let key: Box<[u8]> = entry.key().into();
        self.discard(db, &key, entry.into_value());
    }

    /// Frees a key's old value, lazily if it is large.
    pub(crate) fn discard(&mut self, db: u16, key: &[u8], value: Value) {
        match value {
            Value::Raw(text) if self.walker.is_none() => return drop(text),
            _ if value.view().has_dependents() => self.on_removed(db, key),
            _ => {}
        }
        let unneeded = match &mut self.walker {
            Some(walker) => walker.keep(&self.databases[db], key, value),
            None => Some(value),
        };
        if let Some(value) = unneeded {
            self.garbage.add_value(value);
        }
    }

    /// Frees a value that may share parts with others, lazily if it owns many.
    pub(crate) fn discard_snapshot(&mut self, snapshot: Extension) {
        self.garbage.add_snapshot(snapshot);
    }

    pub(crate) fn discard_database(&mut self, database: Database) {
        self.flushed_bytes += database.memory_bytes();
        let unneeded = match &mut self.walker {
            Some(walker) => walker.keep_database(database),
            None => Some(database),
        };
        if let Some(database) = unneeded {
            self.garbage.add_database(database);
        }
    }

    /// Lazily frees data that a checkpoint no longer needs, and recounts memory.
    pub(crate) fn discard_leftovers(&mut self, left: impl IntoIterator<Item = Left>) {
        for left in left {
            match left {
                Left::Value(value) => self.garbage.add_value(value),
                Left::Snapshot(snapshot) => self.garbage.add_snapshot(snapshot),
                Left::Database(database) => self.garbage.add_database(database),
            }
        }
        self.recount_data_bytes();
    }

    /// Recomputes `data_bytes`.
    pub(crate) fn recount_data_bytes(&mut self) {
        self.data_bytes =
            self.databases.values().map(Database::memory_bytes).sum::<usize>() + self.index_bytes();
    }

    /// Frees up to about `max` elements of discarded values. Returns how many were freed or looked
    /// at: less than `max` once nothing is left.
    #[inline]
    pub fn free_slice(&mut self, max: usize) -> usize {
        if self.garbage.is_empty() { 0 } else { self.garbage.free_slice(max) }
    }

    /// The memory that flushes have given up since the last call.
    pub fn take_flushed_bytes(&mut self) -> usize {
        std::mem::take(&mut self.flushed_bytes)
    }

    /// Queues all data for lazy freeing. The shard must not be used again.
    pub fn bury(&mut self, limits: &EncodingLimits) {
        self.finish_checkpoint(limits);
        self.effects.clear();
        self.data_bytes -= self.index_bytes();
        if let Some(indexes) = self.indexes.take() {
            self.garbage.add_indexes(indexes);
        }
        for db in self.database_numbers() {
            let database = self.take_database(db);
            self.garbage.add_database(database);
        }
    }

    /// Drops all blocked clients, watches and notices, and aborts any checkpoint.
    pub fn leave_clients(&mut self, limits: &EncodingLimits) {
        self.finish_checkpoint(limits);
        self.waiters = Waiters::default();
        self.watched = Watched::default();
        self.notices.clear();
    }

    /// Verifies the memory accounting, for tests.
    #[cfg(any(test, feature = "testing"))]
    pub(crate) fn check_memory(&self) {
        for database in self.databases.values() {
            let bytes: usize = database.table.iter().map(Entry::memory_bytes).sum();
            assert_eq!(bytes, database.entry_bytes);
            for entry in database.table.iter() {
                let Some(at_ms) = entry.part_deadline_ms() else { continue };
                let timer = database.timers.as_ref().and_then(|timers| timers.score(entry.key()));
                assert!(timer.is_some_and(|timer_ms| timer_ms <= at_ms as f64));
            }
        }
        let bytes: usize = self.databases.values().map(Database::memory_bytes).sum();
        assert_eq!(bytes + self.index_bytes(), self.data_bytes);
        assert!(!self.garbage.is_empty() || self.garbage.bytes() == 0);
    }
}

relocate_fields!(Shard: databases);
