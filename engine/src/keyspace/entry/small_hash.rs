//! Updates a hash embedded in its key's allocation, by changing a copy and storing it back.
//!
//! Invariant: between two changes a hash is embedded exactly if [`embeddable`] says so.

use super::{Entry, Kind, Value, ValueRef};
use crate::limits::EMBEDDED_HASH_BYTES_MAX;
use crate::value::Hash;

impl Entry {
    /// Copies the hash if it is embedded, with capacity to grow to the embedding limit.
    #[inline]
    pub(in crate::keyspace) fn copy_embedded_hash(&self) -> Option<Value> {
        let copy = || Hash::from_packed(self.embedded_hash(), EMBEDDED_HASH_BYTES_MAX + 1);
        (self.kind() == Kind::EmbeddedHash).then(|| Value::Hash(copy()))
    }

    /// Finishes an update of the hash or of its `copy`. Returns the change in memory use, relative
    /// to the old entry plus the copy.
    #[inline]
    pub(in crate::keyspace) fn store_hash(&mut self, copy: Option<Value>) -> isize {
        match copy {
            Some(copy) => self.store_copy(copy),
            None if self.resident().and_then(embeddable).is_some() => self.embed_hash(),
            None => 0,
        }
    }

    fn store_copy(&mut self, copy: Value) -> isize {
        let copy_bytes = copy.memory_bytes() as isize;
        if embeddable(copy.view()).is_some_and(|packed| self.try_set_embedded_hash(packed)) {
            return -copy_bytes;
        }
        let before = self.allocated_bytes() as isize + copy_bytes;
        self.move_to(Entry::new(self.key(), copy, self.expires_at_ms()));
        self.memory_bytes() as isize - before
    }

    #[cold]
    fn embed_hash(&mut self) -> isize {
        let before = self.memory_bytes() as isize;
        let hash = self.take_value();
        self.move_to(Entry::new(self.key(), hash, self.expires_at_ms()));
        self.memory_bytes() as isize - before
    }
}

/// The packed bytes of a hash that is small enough to embed.
#[inline]
pub(super) fn embeddable(value: ValueRef<'_>) -> Option<&[u8]> {
    let ValueRef::Hash(hash) = value else { return None };
    hash.small_bytes().filter(|packed| packed.len() <= EMBEDDED_HASH_BYTES_MAX)
}
