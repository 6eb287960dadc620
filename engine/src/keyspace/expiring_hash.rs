//! Mutators of hashes whose fields may expire. They have the names of a plain hash's mutators.

use super::entry::{Entry, Value, ValueMut, ValueRef};
use super::shard::Shard;
use super::space::Space;
use super::undo_log::{Part, PriorState};
use super::update::{Collection, Missing, Update};
use crate::effect::Kind;
use crate::error::CommandError;
use crate::value::{ExpiringHash, Hash};

impl Collection for ExpiringHash {
    const NOTES_ACCESS: bool = false;

    fn empty() -> Value {
        Value::ExpiringHash(Box::new(ExpiringHash::new(Hash::new())))
    }

    fn of(value: ValueMut<'_>) -> Option<&mut ExpiringHash> {
        match value {
            ValueMut::ExpiringHash(hash) => Some(hash),
            _ => None,
        }
    }

    fn len(&self) -> usize {
        self.fields().len()
    }

    fn memory_bytes(&self) -> usize {
        ExpiringHash::memory_bytes(self)
    }

    fn part_deadline_ms(&self) -> Option<i64> {
        self.earliest().map(|(_, at_ms)| at_ms)
    }
}

impl Space<'_> {
    /// Deletes the expired fields among `fields`, and returns whether the key still exists. This is
    /// a separate update, because deleting the last field deletes the key.
    #[cold]
    pub(crate) fn delete_due_fields<'f>(
        &mut self,
        key: &[u8],
        fields: impl IntoIterator<Item = &'f [u8]>,
    ) -> Result<bool, CommandError> {
        let db = self.db();
        let now_ms = self.now_ms();
        let mut has_deleted = false;
        let is_left = self.update_expiring(key, |hash| {
            for field in fields {
                if hash.deadline_ms(field).is_some_and(|at_ms| at_ms < now_ms) {
                    has_deleted |= hash.delete(field);
                }
            }
            !hash.fields().is_empty()
        })?;
        if has_deleted {
            self.shards.of_key(key).0.record_field_expiry(db, key, is_left != Some(true), now_ms);
        }
        Ok(is_left == Some(true))
    }

    /// Updates a hash with field TTLs. Counts no access, since the caller has looked the key up.
    #[cold]
    pub(crate) fn update_expiring<R>(
        &mut self,
        key: &[u8],
        change: impl FnOnce(&mut Update<'_, ExpiringHash>) -> R,
    ) -> Result<Option<R>, CommandError> {
        self.update(key, Missing::Skip, change)
    }

    /// Sets the deadline of fields in a hash of either type. Returns whether all of them exist. The
    /// caller has checked the cluster version.
    pub(crate) fn expire_fields(&mut self, key: &[u8], fields: &[&[u8]], at_ms: i64) -> bool {
        self.convert_hash(key);
        let set =
            self.update_expiring(key, |hash| fields.iter().all(|field| hash.expire(field, at_ms)));
        set == Ok(Some(true))
    }

    fn convert_hash(&mut self, key: &[u8]) {
        let db = self.db();
        let (shard, hash) = self.shard_of(key);
        if let Some(ValueRef::Hash(_)) = shard.table(db).get(hash, key).and_then(Entry::resident) {
            if shard.must_save_part(db, hash, key) {
                shard.undo.push(db, hash, key, PriorState::PlainHash);
            }
            shard.change_hash_type(db, hash, key);
        }
    }
}

impl Shard {
    /// Converts a hash without deadlines between its two types. No field is copied.
    pub(super) fn change_hash_type(&mut self, db: u16, hash: u64, key: &[u8]) {
        self.before_change(db, hash, key);
        let Some(entry) = self.table(db).get_mut(hash, key) else { return };
        let before = entry.memory_bytes() as isize;
        let converted = match entry.replace_value(Value::Integer(0)) {
            Value::Hash(fields) => Value::ExpiringHash(Box::new(ExpiringHash::new(fields))),
            Value::ExpiringHash(expiring) => Value::Hash(expiring.into_fields()),
            _ => unreachable!("the value is a hash"),
        };
        entry.replace_value(converted);
        let grown = entry.memory_bytes() as isize - before;
        self.adjust_entry_bytes(db, grown);
    }
}

impl Update<'_, ExpiringHash> {
    pub fn get(&self, field: &[u8]) -> Option<&[u8]> {
        self.fields().get(field)
    }

    pub fn expect(&mut self, count: usize) {
        self.value.fields_mut().expect(count, self.limits, self.hasher);
    }

    /// Sets a field and removes its deadline. Returns whether it is new.
    pub fn set(&mut self, field: &[u8], value: &[u8]) -> bool {
        self.persist(field);
        self.set_keeping_deadline(field, value)
    }

    pub(crate) fn set_keeping_deadline(&mut self, field: &[u8], value: &[u8]) -> bool {
        self.save(|hash| Part::Field(field.into(), hash.fields().get(field).map(Box::from)));
        let created = self.value.fields_mut().set(field, value, self.limits, self.hasher);
        self.emit(Kind::HashSet, |a| a.bytes(field).bytes(value));
        created
    }

    /// Deletes a field. Returns whether it existed.
    pub fn delete(&mut self, field: &[u8]) -> bool {
        self.save(|hash| Part::Deadline(field.into(), hash.deadline_ms(field)));
        self.save(|hash| Part::Field(field.into(), hash.fields().get(field).map(Box::from)));
        let deleted = self.value.delete(field);
        if deleted {
            self.emit(Kind::HashDelete, |a| a.bytes(field));
        }
        deleted
    }

    /// Removes a field's deadline. Returns whether it had one.
    pub fn persist(&mut self, field: &[u8]) -> bool {
        self.save(|hash| Part::Deadline(field.into(), hash.deadline_ms(field)));
        let had_one = self.value.persist(field);
        if had_one {
            self.emit(Kind::HashPersist, |a| a.bytes(field));
        }
        had_one
    }

    pub(super) fn expire(&mut self, field: &[u8], at_ms: i64) -> bool {
        self.save(|hash| Part::Deadline(field.into(), hash.deadline_ms(field)));
        let fits = self.value.set_deadline(field, at_ms, self.limits, self.hasher);
        if fits {
            self.emit(Kind::HashExpire, |a| a.i64(at_ms).bytes(field));
        }
        fits
    }
}
