//! Mutators of hashes.

use super::entry::{Value, ValueMut};
use super::undo_log::Part;
use super::update::{Collection, Update};
use crate::effect::Kind;
use crate::value::Hash;

impl Collection for Hash {
    const MAY_BE_EMBEDDED: bool = true;

    fn empty() -> Value {
        Value::Hash(Hash::new())
    }

    fn of(value: ValueMut<'_>) -> Option<&mut Hash> {
        match value {
            ValueMut::Hash(hash) => Some(hash),
            _ => None,
        }
    }

    fn len(&self) -> usize {
        Hash::len(self)
    }

    fn memory_bytes(&self) -> usize {
        Hash::memory_bytes(self)
    }
}

impl Update<'_, Hash> {
    /// Converts to the encoding that Redis would choose before setting `count` fields. The contents
    /// do not change, so nothing is logged.
    pub fn expect(&mut self, count: usize) {
        self.value.expect(count, self.limits, self.hasher);
    }

    /// Sets a field. Returns whether it is new.
    pub fn set(&mut self, field: &[u8], value: &[u8]) -> bool {
        self.save(|hash| Part::Field(field.into(), hash.get(field).map(Box::from)));
        let created = self.value.set(field, value, self.limits, self.hasher);
        self.emit(Kind::HashSet, |a| a.bytes(field).bytes(value));
        created
    }

    /// Same as `set`: a plain hash has no field TTLs.
    pub(crate) fn set_keeping_deadline(&mut self, field: &[u8], value: &[u8]) -> bool {
        self.set(field, value)
    }

    /// Deletes a field. Returns whether it was there.
    pub fn delete(&mut self, field: &[u8]) -> bool {
        self.save(|hash| Part::Field(field.into(), hash.get(field).map(Box::from)));
        let deleted = self.value.delete(field);
        if deleted {
            self.emit(Kind::HashDelete, |a| a.bytes(field));
        }
        deleted
    }
}
