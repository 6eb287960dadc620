//! Updates a collection: looks it up once, runs its mutators, and deletes the key if it ends up
//! empty. Each type's mutators are in the file named after it.

use super::entry::{Entry, Value, ValueMut};
use super::shard::Shard;
use super::space::Space;
use super::undo_log::Part;
use crate::effect::log::Arguments;
use crate::effect::{EFFECT_BYTES, EffectLog, Kind, removal};
use crate::error::{CommandError, CommandResult, WRONG_TYPE};
use crate::hash::Hasher64;
use crate::settings::EntryLimits;
use crate::value::limits::EncodingLimits;

/// What to do where the key is absent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Missing {
    Create,
    Skip,
}

/// A collection type that lives in an entry.
pub trait Collection: Sized {
    /// Whether WATCH sees every change, or only those that call [`Update::touch`].
    const WATCHED_WHOLE: bool = true;
    /// Whether an update counts as an access for eviction, although a read has preceded it.
    const NOTES_ACCESS: bool = true;
    /// Whether a small value is embedded in its key's allocation.
    const MAY_BE_EMBEDDED: bool = false;

    fn empty() -> Value;
    fn of(value: ValueMut<'_>) -> Option<&mut Self>;
    fn len(&self) -> usize;
    /// Memory used outside the entry. O(1).
    fn memory_bytes(&self) -> usize;
    fn is_empty(&self) -> bool {
        self.len() == 0
    }
    /// The earliest deadline of its parts.
    fn part_deadline_ms(&self) -> Option<i64> {
        None
    }
}

/// A collection being changed. Dereferences to the collection for reading; changes go through the
/// mutators, each of which changes memory and appends the effect.
pub struct Update<'a, V> {
    pub(crate) value: &'a mut V,
    pub(super) limits: &'a EncodingLimits,
    pub(super) hasher: &'a Hasher64,
    effects: &'a mut EffectLog,
    /// The parts as they were, if an undo log needs them.
    pub(super) saved: Option<&'a mut Vec<Part>>,
    entry_limits: EntryLimits,
    db: u16,
    key: &'a [u8],
    changes: u64,
    /// Triggers WATCH even if nothing changed.
    touched: bool,
    /// The change may serve clients that wait for the key.
    may_unblock: bool,
}

impl<V> std::ops::Deref for Update<'_, V> {
    type Target = V;

    fn deref(&self) -> &V {
        self.value
    }
}

impl<V> Update<'_, V> {
    /// Triggers WATCH even without a change, as some Redis commands do.
    pub fn touch(&mut self) {
        self.touched = true;
    }

    /// Declares that this change cannot unblock a client, so waiters are not checked.
    pub(crate) fn serve_nobody(&mut self) {
        self.may_unblock = false;
    }

    /// Fails if the log entry has no room for `bytes` of data that does not come from the command's
    /// arguments. Call before changing anything. See `limits.rs`.
    pub fn check_room(&self, bytes: usize) -> CommandResult {
        self.entry_limits
            .check_copied(self.effects.len(), self.key.len() + bytes + 2 * EFFECT_BYTES)
    }

    /// Whether one more effect with `bytes` of data fits in the log entry.
    pub fn has_room(&self, bytes: usize) -> bool {
        self.check_room(bytes).is_ok()
    }

    /// Whether a removal lists each element in the log, which takes `bytes`. Otherwise it is logged
    /// as one effect.
    pub(crate) fn lists_removal(&self, bytes: usize) -> bool {
        bytes <= removal::LISTED_BYTES_MAX && self.has_room(bytes)
    }

    /// Saves a part for undo. Call before changing it.
    #[inline]
    pub(super) fn save(&mut self, part: impl FnOnce(&V) -> Part) {
        #[cold]
        fn push<V>(saved: &mut Vec<Part>, value: &V, part: impl FnOnce(&V) -> Part) {
            saved.push(part(value));
        }
        if let Some(saved) = &mut self.saved {
            push(saved, self.value, part);
        }
    }

    /// Appends an effect (the log record of a change) for this key. Call once per change.
    pub(crate) fn emit(
        &mut self,
        kind: Kind,
        arguments: impl FnOnce(Arguments<'_>) -> Arguments<'_>,
    ) {
        self.changes += 1;
        if self.effects.muted() {
            return;
        }
        arguments(if self.changes == 1 {
            self.effects.begin(kind, self.db, self.key)
        } else {
            self.effects.begin_same_key(kind)
        });
    }
}

impl Space<'_> {
    /// Updates a collection. `None` if the key is missing and `missing` is `Skip`.
    pub fn update<V: Collection, R>(
        &mut self,
        key: &[u8],
        missing: Missing,
        change: impl FnOnce(&mut Update<'_, V>) -> R,
    ) -> Result<Option<R>, CommandError> {
        let (db, clock) = (self.db(), self.access_clock());
        let (limits, entry) = (&self.settings.encoding, self.settings.entry);
        let now_ms = self.now_ms();
        let hasher = self.shards.hasher();
        let (shard, hash) = self.shards.of_key(key);
        shard.expire_if_due(db, hash, key, now_ms);
        shard.observe(hash);
        // One lookup suffices, unless a checkpoint or undo log must save the key first.
        let needs_old_state = shard.walker.is_some() || shard.undo.is_on;
        let table = &mut shard.databases[db].table;
        let fast_hit = if needs_old_state { None } else { table.get_mut(hash, key) };
        let (found, existed, saves_parts) = match fast_hit {
            Some(found) => (Some(found), true, false),
            None => {
                let existed = needs_old_state && shard.table(db).get(hash, key).is_some();
                if !existed && missing == Missing::Skip {
                    return Ok(None);
                }
                let saves = prepare::<V>(shard, db, hash, key, (!existed).then(|| clock.fresh()));
                (shard.databases[db].table.get_mut(hash, key), existed, saves)
            }
        };
        let Some(found) = found else { return Ok(None) };
        if existed && (V::NOTES_ACCESS || clock.ignores_reads()) {
            found.note_use(clock, &mut shard.rng);
        }
        let mut copy = if V::MAY_BE_EMBEDDED { found.copy_embedded_hash() } else { None };
        let (value, before) = borrow_collection::<V>(found, &mut copy).ok_or(WRONG_TYPE)?;
        let saved = if saves_parts { shard.undo.begin_parts(db, key) } else { None };
        let mut update = Update {
            value,
            limits,
            hasher: &hasher,
            effects: &mut shard.effects,
            saved,
            entry_limits: entry,
            db,
            key,
            changes: 0,
            touched: false,
            may_unblock: true,
        };
        let result = change(&mut update);
        let Update { changes, touched, may_unblock, .. } = update;
        let (empty, after) = (update.value.is_empty(), update.value.memory_bytes() as isize);
        let at_ms = update.value.part_deadline_ms();
        let moved = if V::MAY_BE_EMBEDDED { found.store_hash(copy) } else { 0 };
        account(shard, db, key, after - before + moved, at_ms);
        if empty && let Some(entry) = shard.remove_entry(db, hash, key) {
            shard.discard_entry(db, entry);
        }
        if changes == 0 && touched {
            shard.watched.changed(db, key);
        } else if changes > 0 {
            match V::WATCHED_WHOLE || touched || !existed {
                true => shard.key_changed(db, hash, key),
                false => shard.key_changed_unwatched(db, hash, key),
            }
            if !empty && may_unblock {
                shard.waiters.signal(db, key);
            }
        }
        Ok(Some(result))
    }
}

/// Inserts an empty collection with the access time `fresh`, if that is given, and lets checkpoints
/// and undo logs save the key. Returns whether the parts that change must be saved.
fn prepare<V: Collection>(
    shard: &mut Shard,
    db: u16,
    hash: u64,
    key: &[u8],
    fresh: Option<u32>,
) -> bool {
    if let Some(access) = fresh {
        let mut entry = Entry::new(key, V::empty(), None);
        entry.set_access(access);
        shard.insert_entry(db, hash, entry);
    }
    shard.before_change(db, hash, key);
    shard.must_save_part(db, hash, key)
}

/// The collection to change, and its accounted memory outside the entry (0 for a copy).
#[inline(always)]
fn borrow_collection<'v, V: Collection>(
    entry: &'v mut Entry,
    copy: &'v mut Option<Value>,
) -> Option<(&'v mut V, isize)> {
    if let Some(copy) = copy {
        return Some((V::of(copy.as_mut())?, 0));
    }
    let value = V::of(entry.value_mut())?;
    let bytes = value.memory_bytes() as isize;
    Some((value, bytes))
}

/// Notes the growth of a collection, and the earliest deadline of its parts.
#[inline(always)]
fn account(shard: &mut Shard, db: u16, key: &[u8], delta_bytes: isize, at_ms: Option<i64>) {
    if at_ms.is_some() {
        shard.start_timer(db, key, at_ms);
    }
    shard.adjust_entry_bytes(db, delta_bytes);
}
