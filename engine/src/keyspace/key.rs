//! Mutators for keys of any type: deletion, expiry, renaming, whole databases.

use super::access::AccessClock;
use super::entry::{Entry, Value, ValueRef};
use super::shard::Shard;
use super::space::Space;
use super::undo_log::PriorState;
use crate::effect::{EFFECT_BYTES, Kind};
use crate::error::{CommandError, CommandResult};
use crate::image;
use crate::limits::EMBEDDED_STRING_BYTES_MAX;

impl Space<'_> {
    /// Deletes a key. Returns whether it was there.
    pub fn delete(&mut self, key: &[u8]) -> bool {
        let db = self.db();
        let (shard, hash) = self.shard_of(key);
        let existed = shard.delete(db, hash, key);
        if !existed {
            self.note_missed_deletion(key);
        }
        existed
    }

    /// Sets a key's expiry time. A past time deletes the key. False if the key is missing.
    pub fn expire(&mut self, key: &[u8], at_ms: i64) -> bool {
        let db = self.db();
        let now_ms = self.now_ms();
        let clock = self.access_clock();
        let (shard, hash) = self.shard_of(key);
        if at_ms <= now_ms {
            return shard.delete(db, hash, key);
        }
        if !set_expiry(shard, db, hash, key, Some(at_ms), clock) {
            return false;
        }
        if !shard.effects.muted() {
            shard.effects.begin(Kind::Expire, db, key).i64(at_ms);
        }
        shard.key_changed(db, hash, key);
        true
    }

    /// Removes a key's TTL. False if the key is missing or had none.
    pub fn persist(&mut self, key: &[u8]) -> bool {
        let (db, clock) = (self.db(), self.access_clock());
        let (shard, hash) = self.shard_of(key);
        let volatile = shard.table(db).get(hash, key).and_then(Entry::expires_at_ms).is_some();
        if !volatile {
            return false;
        }
        set_expiry(shard, db, hash, key, None, clock);
        if !shard.effects.muted() {
            shard.effects.begin(Kind::Persist, db, key);
        }
        shard.key_changed(db, hash, key);
        true
    }

    /// Fails if the shard's log entry has no room for `bytes` of data that does not come from the
    /// command's arguments. Call before changing anything. See `limits.rs`.
    pub fn check_room(&mut self, key: &[u8], bytes: usize) -> CommandResult {
        let (shard, _) = self.shards.of_key(key);
        if self.settings.is_in_job {
            self.settings.check_growth(0, bytes)?;
        }
        self.settings.entry.check_copied(shard.effects.len(), key.len() + bytes + 2 * EFFECT_BYTES)
    }

    /// Fails if the key's shard may not yet log a format of this cluster version.
    #[inline]
    pub(crate) fn require_version(&mut self, key: &[u8], version: u16) -> CommandResult {
        let is_allowed = version <= 1 || version <= self.shards.of_key(key).0.cluster_version;
        if is_allowed { Ok(()) } else { Err(crate::error::version_not_raised(version)) }
    }

    /// As [`Space::check_room`] for a whole value, with [`Space::require_version`] for its type.
    pub(crate) fn check_room_for(&mut self, key: &[u8], value: ValueRef<'_>) -> CommandResult {
        self.require_version(key, value.cluster_version())?;
        let small_bytes = self.settings.entry.copied_bytes_max / 2;
        // The quick estimate is many times too high, so a refusal needs the measured size.
        self.check_room(key, image::bytes_max(value, small_bytes))
            .or_else(|_| self.check_room(key, image::bytes_max(value, 0)))
    }

    /// As [`Space::check_room`], for copying the value of `from` to `key`.
    pub(crate) fn check_room_for_that_of(&mut self, from: &[u8], key: &[u8]) -> CommandResult {
        self.check_room_for_copy(from, key, self.settings.entry.copied_bytes_max / 2)
            .or_else(|_| self.check_room_for_copy(from, key, 0))
    }

    /// `small_bytes` is the size up to which an estimate suffices.
    fn check_room_for_copy(
        &mut self,
        from: &[u8],
        key: &[u8],
        small_bytes: usize,
    ) -> CommandResult {
        let db = self.db();
        let (shard, hash) = self.shard_of(from);
        let value = shard.table(db).get(hash, from).map(Entry::try_value).transpose()?;
        let bytes = value.map_or(0, |value| image::bytes_max(value, small_bytes));
        let version = value.map_or(1, ValueRef::cluster_version);
        self.require_version(key, version)?;
        self.check_room(key, bytes)
    }

    /// Stores a computed result under `key`, or deletes the key for `None`.
    pub fn store(&mut self, key: &[u8], value: Option<Value>) -> CommandResult {
        match value {
            None => {
                self.delete(key);
            }
            Some(value) => {
                self.check_room_for(key, value.view())?;
                self.put(key, value, None);
            }
        }
        Ok(())
    }

    /// Overwrites a key with a whole value: for RESTORE, the `…STORE` commands, and moves between
    /// shards or databases. A past expiry time deletes the key instead.
    pub fn put(&mut self, key: &[u8], value: Value, expires_at_ms: Option<i64>) {
        let db = self.db();
        let now_ms = self.now_ms();
        let clock = self.access_clock();
        let has_log = self.settings.has_log;
        let (shard, hash) = self.shard_of(key);
        if expires_at_ms.is_some_and(|at_ms| at_ms <= now_ms) {
            self.delete(key);
            return;
        }
        shard.drop_entry(db, hash, key);
        let mut entry = match value {
            Value::Raw(text) if text.len() <= EMBEDDED_STRING_BYTES_MAX => {
                Entry::text(key, &text, expires_at_ms)
            }
            value => Entry::new(key, value, expires_at_ms),
        };
        entry.set_access(clock.fresh());
        if !shard.effects.muted() {
            shard.retract_put(db, key);
            let logged = entry.resident().filter(|_| has_log).unwrap_or(ValueRef::Embedded(b""));
            shard.effects.put(db, key, expires_at_ms, logged);
        }
        shard.add_dependents(db, &entry);
        shard.insert_entry(db, hash, entry);
        shard.key_changed(db, hash, key);
        shard.waiters.signal(db, key);
    }

    /// Renames a key, overwriting the target. False if the key is missing.
    pub fn rename(&mut self, from: &[u8], to: &[u8]) -> Result<bool, CommandError> {
        let (db, clock) = (self.db(), self.access_clock());
        if self.shards.shard_of(from) != self.shards.shard_of(to) {
            self.check_room_for_that_of(from, to)?;
            return Ok(self.rename_across_shards(from, to));
        }
        let to_hash = self.shards.hash(to);
        let (shard, hash) = self.shard_of(from);
        let is_large = shard.must_save_part(db, hash, from);
        let Some(entry) = shard.without_undo(|shard| shard.remove_entry(db, hash, from)) else {
            return Ok(false);
        };
        shard.drop_entry(db, to_hash, to);
        let (at_ms, access) = (entry.expires_at_ms(), clock.used(entry.access(), &mut shard.rng));
        let mut moved = with_key(entry, to, at_ms);
        moved.set_access(access);
        shard.before_rename(db, from, to);
        shard.add_dependents(db, &moved);
        shard.insert_entry(db, to_hash, moved);
        if is_large {
            shard.undo.push(db, to_hash, to, PriorState::RenamedFrom(from.into()));
        }
        if !shard.effects.muted() {
            shard.effects.begin(Kind::Rename, db, from).bytes(to);
        }
        shard.key_changed(db, hash, from);
        shard.key_changed(db, to_hash, to);
        shard.waiters.signal(db, to);
        Ok(true)
    }

    fn rename_across_shards(&mut self, from: &[u8], to: &[u8]) -> bool {
        let db = self.db();
        let (shard, hash) = self.shard_of(from);
        let Some(entry) = shard.remove_entry(db, hash, from) else { return false };
        if !shard.effects.muted() {
            shard.effects.begin(Kind::Delete, db, from);
        }
        shard.key_changed(db, hash, from);
        let at_ms = entry.expires_at_ms();
        let value = self.detach_value(from, entry);
        self.put(to, value, at_ms);
        true
    }

    /// Moves an existing key and its TTL to a database that does not have that key.
    pub(crate) fn move_to_database(&mut self, key: &[u8], to: u16) {
        let db = self.db();
        let (shard, hash) = self.shard_of(key);
        let Some(entry) = shard.remove_entry(db, hash, key) else { return };
        if !shard.effects.muted() {
            shard.effects.begin(Kind::Delete, db, key);
        }
        shard.key_changed(db, hash, key);
        let at_ms = entry.expires_at_ms();
        let value = self.detach_value(key, entry);
        self.in_database(to).put(key, value, at_ms);
    }

    /// Extracts a value for a move, after a running checkpoint has finished writing it.
    fn detach_value(&mut self, key: &[u8], entry: Entry) -> Value {
        let (db, limits) = (self.db(), &self.settings.encoding);
        let mut value = entry.into_value();
        let (shard, _) = self.shards.of_key(key);
        shard.before_move(db, key, &mut value, limits);
        value
    }

    /// Empties the database in the shards of the scope.
    pub(crate) fn flush_database(&mut self) {
        let db = self.db();
        for shard in self.scoped_shards() {
            shard.count_flushed_events(db);
            flush(shard, db);
        }
    }

    /// Empties all databases in the shards of the scope.
    pub(crate) fn flush_all_databases(&mut self) {
        for shard in self.scoped_shards() {
            for db in shard.database_numbers() {
                shard.count_flushed_events(db);
                flush(shard, db);
            }
        }
    }

    /// Exchanges two databases in the shards held here.
    pub(crate) fn swap_databases(&mut self, a: u16, b: u16) {
        let now_ms = self.now_ms();
        for shard in self.shards.held_mut() {
            expire_watched(shard, (a, b), now_ms);
            swap(shard, a, b);
        }
    }
}

impl Shard {
    /// Call before logging that a key is deleted or replaced. If the open log entry has just stored
    /// a whole value under the key, drops that record and returns true. Entries apply atomically,
    /// so no one could see that value.
    pub(super) fn retract_put(&mut self, db: u16, key: &[u8]) -> bool {
        let kept_len = if self.undo.is_on { self.undo.effects_len } else { 0 };
        let is_retracted = self.effects.retract_put(db, key, kept_len);
        if is_retracted {
            self.effects_before = self.effects_before.min(self.effects.len());
        }
        is_retracted
    }
}

pub(crate) fn flush(shard: &mut Shard, db: u16) {
    if shard.database(db).is_empty() {
        return;
    }
    let old = shard.take_database(db);
    let hasher = old.table.hasher();
    shard.watched.changed_where(db, |key| old.table.get(hasher.hash(key), key).is_some());
    match shard.undo.is_on {
        true => shard.undo.push(db, 0, b"", PriorState::Database(Box::new(old))),
        false => shard.discard_database(old),
    }
    shard.waiters.signal_database(db);
    if !shard.effects.muted() {
        shard.effects.begin(Kind::FlushDatabase, db, b"");
    }
    shard.everything_changed();
}

/// Deletes expired keys that the swap would bring under watched names, so that they do not trigger
/// WATCH.
fn expire_watched(shard: &mut Shard, (a, b): (u16, u16), now_ms: i64) {
    if shard.watched.is_empty() || a == b {
        return;
    }
    let hasher = shard.database(a).table.hasher().clone();
    for (watched, source_db) in [(a, b), (b, a)] {
        let keys: Vec<Box<[u8]>> = shard.watched.keys_of(watched).map(Box::from).collect();
        for key in keys {
            shard.expire_if_due(source_db, hasher.hash(&key), &key, now_ms);
        }
    }
}

pub(crate) fn swap(shard: &mut Shard, a: u16, b: u16) {
    if a == b {
        return;
    }
    shard.swap_databases(a, b);
    for db in [a, b] {
        let (one, other) = (shard.database(a), shard.database(b));
        let hasher = one.table.hasher();
        let touched: Vec<Box<[u8]>> = shard
            .watched
            .keys_of(db)
            .filter(|key| {
                let hash = hasher.hash(key);
                one.table.get(hash, key).is_some() || other.table.get(hash, key).is_some()
            })
            .map(Box::from)
            .collect();
        shard.watched.changed_where(db, |key| touched.iter().any(|t| **t == *key));
        shard.waiters.signal_database(db);
    }
    if !shard.effects.muted() {
        shard.effects.begin(Kind::SwapDatabases, a, b"").varint(u64::from(b));
    }
    shard.everything_changed();
}

fn set_expiry(
    shard: &mut Shard,
    db: u16,
    hash: u64,
    key: &[u8],
    at_ms: Option<i64>,
    clock: AccessClock,
) -> bool {
    if shard.must_save_part(db, hash, key) {
        let old_expiry = shard.table(db).get(hash, key).and_then(Entry::expires_at_ms);
        shard.undo.push(db, hash, key, PriorState::Expiry(old_expiry));
    }
    shard.before_change(db, hash, key);
    let Shard { databases, rng, .. } = &mut *shard;
    let database = &mut databases[db];
    let Some(entry) = database.table.get_mut(hash, key) else { return false };
    entry.note_use(clock, rng);
    let was_volatile = entry.expires_at_ms().is_some();
    let delta_bytes = entry.set_expires_at_ms(at_ms);
    database.volatile += usize::from(at_ms.is_some());
    database.volatile -= usize::from(was_volatile);
    if let Some(at_ms) = at_ms {
        shard.record_deadline(db, hash, at_ms);
    }
    shard.adjust_entry_bytes(db, delta_bytes);
    true
}

fn with_key(entry: Entry, key: &[u8], at_ms: Option<i64>) -> Entry {
    match entry.resident() {
        Some(ValueRef::Embedded(text)) => Entry::text(key, text, at_ms),
        _ => Entry::new(key, entry.into_value(), at_ms),
    }
}
