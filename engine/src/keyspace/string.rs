//! Mutators of strings.

use super::entry::{Entry, Replaced, Value, ValueMut, ValueRef};
use super::shard::Shard;
use super::space::{Space, StringBytes, StringRef, string_of};
use crate::effect::Kind;
use crate::error::{CommandError, CommandResult, STRING_TOO_LONG, WRONG_TYPE};
use crate::limits::{STRING_BYTES_CEILING, UNLOGGED_STRING_BYTES_MIN};
use crate::number::parse_i64;
use crate::shared::SharedBytes;

/// A rewritten string is compared with the old one, and logged, in blocks of this size.
const COMPARED_BYTES: usize = 16;

/// What becomes of a key's expiry when its value is replaced.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expiry {
    Clear,
    Keep,
    At(i64),
}

/// The work of a write to a string that ends at `end`, in elements of a collection: the zeros
/// before it, and the copy that a string needs if it is shared or must grow.
pub(crate) fn patch_elements(value: Option<ValueRef<'_>>, end: usize) -> usize {
    let shared = if let Some(ValueRef::Raw(text)) = value { text.shared() } else { None };
    let bytes = match shared {
        Some(text) if text.must_move(end.max(text.len())) => end.max(text.len()),
        Some(text) => end.saturating_sub(text.len()),
        None => end,
    };
    bytes / crate::limits::STRING_ELEMENT_BYTES
}

impl Space<'_> {
    /// Overwrites a key of any type with a string. A past expiry time deletes the key instead.
    pub fn set_string(&mut self, key: &[u8], value: &[u8], expiry: Expiry) {
        if value.len() >= self.settings.shared_bytes_min && parse_i64(value).is_none() {
            return self.set_shared(key, value, expiry);
        }
        self.replace_string(key, value, None, expiry, Entry::set_string, Entry::string);
    }

    /// Shares the receive buffer instead of copying, if the string fills most of it.
    #[cold]
    fn set_shared(&mut self, key: &[u8], value: &[u8], expiry: Expiry) {
        let received = self.shards.received.as_ref().and_then(|block| block.take_over(value));
        let shared = received.unwrap_or_else(|| value.to_vec().into());
        let create =
            |key: &[u8], _: &[u8], at_ms| Entry::new(key, Value::Raw(shared.clone().into()), at_ms);
        let replace = |entry: &mut Entry, value: &[u8]| {
            entry.replace_by(create(entry.key(), value, entry.expires_at_ms()))
        };
        self.replace_string(key, value, Some(&shared), expiry, replace, create);
    }

    /// The key's string, if it is shared. Does not count as an access.
    pub(crate) fn shared_string(&mut self, key: &[u8]) -> Option<&SharedBytes> {
        if let ValueRef::Raw(text) = self.peek(key)?.resident()? { text.shared() } else { None }
    }

    /// As [`Space::set_string`], but digits stay text: INCRBYFLOAT's result is never int-encoded.
    pub(crate) fn set_text(&mut self, key: &[u8], value: &[u8], expiry: Expiry) {
        self.replace_string(key, value, None, expiry, Entry::set_text, Entry::text);
    }

    #[inline(always)]
    fn replace_string(
        &mut self,
        key: &[u8],
        value: &[u8],
        shared: Option<&SharedBytes>,
        expiry: Expiry,
        replace: impl FnOnce(&mut Entry, &[u8]) -> Replaced,
        create: impl FnOnce(&[u8], &[u8], Option<i64>) -> Entry,
    ) {
        let db = self.db();
        let now_ms = self.now_ms();
        let clock = self.access_clock();
        let omits_value = value.len() >= UNLOGGED_STRING_BYTES_MIN && !self.settings.has_log;
        let (shard, hash) = self.shard_of(key);
        if let Expiry::At(at_ms) = expiry
            && at_ms <= now_ms
        {
            self.delete(key);
            return;
        }
        let at_ms = match expiry {
            Expiry::At(at_ms) => Some(at_ms),
            Expiry::Clear | Expiry::Keep => None,
        };
        if expiry != Expiry::Keep {
            shard.save_replaced(db, hash, key);
        }
        shard.save_whole(db, hash, key);
        shard.before_change(db, hash, key);
        let Shard { databases, rng, .. } = shard;
        let database = &mut databases[db];
        match database.table.get_mut(hash, key) {
            Some(entry) => {
                let was_volatile = entry.expires_at_ms().is_some();
                let mut delta_bytes = 0;
                if expiry != Expiry::Keep {
                    delta_bytes = entry.set_expires_at_ms(at_ms);
                    database.volatile += usize::from(at_ms.is_some());
                    database.volatile -= usize::from(was_volatile);
                }
                entry.note_use(clock, rng);
                let Replaced { old, grown: value_delta } = replace(entry, value);
                shard.adjust_entry_bytes(db, delta_bytes + value_delta);
                if let Some(at_ms) = at_ms {
                    shard.record_deadline(db, hash, at_ms);
                }
                if let Some(old) = old {
                    shard.discard(db, key, old);
                }
            }
            None => {
                let mut entry = create(key, value, at_ms);
                entry.set_access(clock.fresh());
                shard.insert_entry(db, hash, entry);
            }
        }
        if !shard.effects.muted() {
            let effect = match expiry {
                Expiry::Clear => shard.effects.begin(Kind::SetString, db, key),
                Expiry::Keep => shard.effects.begin(Kind::SetStringKeep, db, key),
                Expiry::At(at_ms) => {
                    shard.effects.begin(Kind::SetStringExpiring, db, key).i64(at_ms)
                }
            };
            match shared {
                _ if omits_value => effect.bytes(b""),
                Some(shared) => effect.shared(shared),
                None => effect.bytes(value),
            };
        }
        shard.key_changed(db, hash, key);
    }

    /// INCR's fast path: equivalent to [`Space::string`] plus [`Space::set_string`], with one
    /// lookup. A missing key counts as 0. Returns `None`, with no change, for other encodings, on
    /// overflow, or during a checkpoint, an undo log or a write pause.
    pub(crate) fn add_in_place(&mut self, key: &[u8], by: i64) -> Option<i64> {
        let (db, clock) = (self.db(), self.access_clock());
        let (notes_access, keeps_expired) = (self.notes_access, self.keeps_expired);
        let (shard, hash) = self.shard_of(key);
        if shard.walker.is_some() || shard.undo.is_on || keeps_expired {
            return None;
        }
        shard.observe(hash);
        let sum = match shard.databases[db].table.get_mut(hash, key) {
            Some(entry) => {
                let ValueMut::Integer(integer) = entry.value_mut() else { return None };
                let sum = integer.checked_add(by)?;
                *integer = sum;
                shard.stats.hits += 1;
                if notes_access {
                    entry.note_use(clock, &mut shard.rng);
                }
                entry.note_use(clock, &mut shard.rng);
                sum
            }
            None => {
                shard.stats.misses += 1;
                let mut entry = Entry::new(key, Value::Integer(by), None);
                entry.set_access(clock.fresh());
                shard.insert_entry(db, hash, entry);
                by
            }
        };
        if !shard.effects.muted() {
            let effect = shard.effects.begin(Kind::SetStringKeep, db, key);
            effect.bytes(itoa::Buffer::new().format(sum).as_bytes());
        }
        shard.key_changed(db, hash, key);
        Some(sum)
    }

    /// Appends to the string, creating it where absent. Returns its new length.
    pub(crate) fn append_string(&mut self, key: &[u8], tail: &[u8]) -> Result<usize, CommandError> {
        self.check_string_memory(key, |len| len + tail.len())?;
        let (db, max) = (self.db(), self.settings.string_bytes_max);
        let clock = self.access_clock();
        let (shard, hash) = self.shard_of(key);
        let max = length_limit(shard, max);
        shard.save_text(db, hash, key, 0..0);
        shard.before_change(db, hash, key);
        let Shard { databases, rng, .. } = &mut *shard;
        let Some(entry) = databases[db].table.get_mut(hash, key) else {
            self.set_string(key, tail, Expiry::Clear);
            return Ok(tail.len());
        };
        entry.note_use(clock, rng);
        let old_len = string_of(entry.try_value()?)?.bytes().len();
        check_length(old_len, tail.len(), max)?;
        let before = entry.memory_bytes() as isize;
        let string = entry.raw_string_mut().ok_or(WRONG_TYPE)?;
        string.extend_from_slice(tail);
        let (len, after) = (string.len(), entry.memory_bytes() as isize);
        shard.adjust_entry_bytes(db, after - before);
        if !shard.effects.muted() {
            shard.effects.begin(Kind::Append, db, key).bytes(tail);
        }
        shard.key_changed(db, hash, key);
        Ok(len)
    }

    /// Overwrites part of the string, padding it with zeros up to `offset`. `bytes` is not empty.
    /// Returns the string's new length.
    pub(crate) fn patch_string(
        &mut self,
        key: &[u8],
        offset: usize,
        bytes: &[u8],
    ) -> Result<usize, CommandError> {
        self.patch(key, &[(offset, bytes)])
    }

    /// As [`Space::patch_string`] for any number of parts: all of them are written, or none.
    pub(crate) fn patch_string_parts(
        &mut self,
        key: &[u8],
        parts: &[(usize, impl AsRef<[u8]>)],
    ) -> CommandResult {
        if parts.is_empty() { Ok(()) } else { self.patch(key, parts).map(drop) }
    }

    /// Makes the string `new` and keeps its expiry. Only the differences are logged, unless it
    /// becomes shorter. For WATCH the key changes even without a difference.
    pub(crate) fn rewrite_string(&mut self, key: &[u8], new: &[u8]) -> CommandResult {
        self.check_room(key, new.len())?;
        let old = self.peek(key).map(|entry| string_of(entry.try_value()?)).transpose()?;
        let old = old.unwrap_or(StringRef::Bytes(b"")).bytes();
        if new.len() < old.len() {
            self.set_text(key, new, Expiry::Keep);
            return Ok(());
        }
        let mut parts: Vec<(usize, &[u8])> = Vec::new();
        for at in (0..new.len()).step_by(COMPARED_BYTES) {
            let end = new.len().min(at + COMPARED_BYTES);
            match parts.last_mut() {
                _ if old.get(at..end) == Some(&new[at..end]) => {}
                Some((start, bytes)) if *start + bytes.len() == at => *bytes = &new[*start..end],
                _ => parts.push((at, &new[at..end])),
            }
        }
        let db = self.db();
        self.shard_of(key).0.watched.changed(db, key);
        self.patch_string_parts(key, &parts)
    }

    /// In an operation that can be undone, fails if there is no memory to grow or copy the string.
    #[inline]
    fn check_string_memory(
        &mut self,
        key: &[u8],
        end: impl FnOnce(usize) -> usize,
    ) -> CommandResult {
        if !self.settings.is_in_job {
            return Ok(());
        }
        let shared =
            if let Some(ValueRef::Raw(text)) = self.value_of(key) { text.shared() } else { None };
        let len = shared.map_or(0, |bytes| bytes.len());
        let after = end(len).max(len);
        match after <= self.settings.string_bytes_max
            && shared.is_none_or(|bytes| bytes.must_move(after))
        {
            true => self.settings.check_growth(0, after),
            false => Ok(()),
        }
    }

    /// Reads several strings at once. An absent key reads as an empty string.
    pub fn strings<'k>(
        &mut self,
        keys: impl Iterator<Item = &'k [u8]>,
    ) -> Result<Vec<StringBytes<'_>>, CommandError> {
        let live = keys.map(|key| Ok(self.string(key)?.map(|_| key)));
        let live = live.collect::<Result<Vec<_>, CommandError>>()?;
        let (shards, db) = (&*self.shards, self.db());
        let find = |key: Option<&[u8]>| {
            let table = &shards.get(shards.shard_of(key?))?.database(db).table;
            string_of(table.get(shards.hash(key?), key?)?.resident()?).ok()
        };
        Ok(live.into_iter().map(|key| find(key).unwrap_or(StringRef::Bytes(b"")).bytes()).collect())
    }

    fn patch(
        &mut self,
        key: &[u8],
        parts: &[(usize, impl AsRef<[u8]>)],
    ) -> Result<usize, CommandError> {
        let end =
            parts.iter().map(|(offset, bytes)| offset.saturating_add(bytes.as_ref().len())).max();
        self.check_string_memory(key, |_| end.unwrap_or(0))?;
        let (db, max) = (self.db(), self.settings.string_bytes_max);
        let clock = self.access_clock();
        let parts = || parts.iter().map(|(offset, bytes)| (*offset, bytes.as_ref()));
        let (shard, hash) = self.shard_of(key);
        let max = length_limit(shard, max);
        parts().try_for_each(|(offset, bytes)| check_length(offset, bytes.len(), max))?;
        let existed = shard.table(db).get(hash, key).is_some();
        if !existed {
            let mut entry = Entry::text(key, b"", None);
            entry.set_access(clock.fresh());
            shard.insert_entry(db, hash, entry);
        }
        for (offset, bytes) in parts() {
            shard.save_text(db, hash, key, offset..offset + bytes.len());
            shard.before_patch(db, hash, key, offset..offset + bytes.len());
        }
        let Shard { databases, rng, .. } = &mut *shard;
        let Some(entry) = databases[db].table.get_mut(hash, key) else {
            return Ok(0);
        };
        if existed {
            entry.note_use(clock, rng);
        }
        let before = entry.memory_bytes() as isize;
        let string = entry.raw_string_mut().ok_or(WRONG_TYPE)?;
        for (offset, bytes) in parts() {
            string.write_at(offset, bytes);
        }
        let (len, after) = (string.len(), entry.memory_bytes() as isize);
        shard.adjust_entry_bytes(db, after - before);
        if !shard.effects.muted() {
            for (number, (offset, bytes)) in parts().enumerate() {
                let effect = match number {
                    0 => shard.effects.begin(Kind::Patch, db, key),
                    _ => shard.effects.begin_same_key(Kind::Patch),
                };
                effect.varint(offset as u64).bytes(bytes);
            }
        }
        shard.key_changed(db, hash, key);
        Ok(len)
    }
}

/// Replay, during which nothing is logged, must accept what any earlier setting allowed.
fn length_limit(shard: &Shard, configured: usize) -> usize {
    if shard.effects.muted() { STRING_BYTES_CEILING } else { configured }
}

fn check_length(start: usize, more: usize, max: usize) -> Result<(), CommandError> {
    match start.checked_add(more) {
        Some(len) if len <= max => Ok(()),
        _ => Err(STRING_TOO_LONG),
    }
}
