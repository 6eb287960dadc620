//! The requests to an object store. Names are relative to the archive's prefix.

use std::collections::BTreeMap;
use std::sync::{Mutex, MutexGuard, PoisonError};

use crate::{Error, Result};

/// An object's name and size.
pub type Listed = (String, Option<u64>);

/// After an error a request may or may not have taken effect.
pub trait ObjectStore: Send + Sync {
    /// Stores an object atomically and durably. False, and no change, if the name is taken.
    fn create(&self, name: &str, bytes: &[u8]) -> Result<bool>;

    /// Reads an object, or at least its first `first_bytes`.
    fn get(&self, name: &str, first_bytes: Option<u64>) -> Result<Option<Vec<u8>>>;

    /// The first `limit` names greater than `after`, ascending. The prefix ends in `/`.
    fn list(&self, prefix: &str, after: &str, limit: usize) -> Result<Vec<String>>;

    /// As [`ObjectStore::list`], with the bytes that each object takes, if the store tells them.
    fn list_sizes(&self, prefix: &str, after: &str, limit: usize) -> Result<Vec<Listed>> {
        Ok(self.list(prefix, after, limit)?.into_iter().map(|name| (name, None)).collect())
    }

    /// The size that a listing shows for an object of `len` bytes.
    fn listed_size(&self, len: u64) -> u64 {
        len
    }

    /// An absent object is no error.
    fn delete(&self, name: &str) -> Result<()>;

    /// Reads up to `len` bytes at `offset`.
    fn get_range(&self, name: &str, offset: u64, len: u64) -> Result<Option<Vec<u8>>> {
        let first = self.get(name, Some(offset.saturating_add(len)))?;
        Ok(first.map(|bytes| bytes.into_iter().skip(offset as usize).take(len as usize).collect()))
    }

    /// Reads at least the last `len` bytes of an object. Returns their offset too.
    fn get_end(&self, name: &str, _len: u64) -> Result<Option<(u64, Vec<u8>)>> {
        Ok(self.get(name, None)?.map(|bytes| (0, bytes)))
    }

    /// Lets a wrapping store add its own objects. Call only after verifying ownership of the
    /// archive. With `is_thorough`, missing ones are also rewritten.
    fn maintain(&self, _is_thorough: bool) -> Result<()> {
        Ok(())
    }

    /// The object size that keeps parallel uploads busy, or 0.
    fn preferred_object_bytes(&self) -> usize {
        0
    }

    /// Whether an object that was read is a replicated copy. Writes then miss the original.
    fn is_replica(&self) -> bool {
        false
    }

    fn require(&self, name: &str) -> Result<Vec<u8>> {
        self.get(name, None)?.ok_or_else(|| Error::missing(name))
    }
}

/// For simulators and fuzzers.
#[derive(Default)]
pub struct MemoryStore(Mutex<BTreeMap<String, Vec<u8>>>);

impl MemoryStore {
    pub fn objects(&self) -> MutexGuard<'_, BTreeMap<String, Vec<u8>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl ObjectStore for MemoryStore {
    fn create(&self, name: &str, bytes: &[u8]) -> Result<bool> {
        let mut objects = self.objects();
        Ok(!objects.contains_key(name) && objects.insert(name.into(), bytes.into()).is_none())
    }

    fn get(&self, name: &str, first_bytes: Option<u64>) -> Result<Option<Vec<u8>>> {
        let limit = first_bytes.map_or(usize::MAX, |bytes| bytes as usize);
        Ok(self.objects().get(name).map(|bytes| bytes[..limit.min(bytes.len())].to_vec()))
    }

    fn list(&self, prefix: &str, after: &str, limit: usize) -> Result<Vec<String>> {
        let fits = |name: &&String| name.starts_with(prefix) && name.as_str() > after;
        Ok(self.objects().keys().filter(fits).take(limit).cloned().collect())
    }

    fn list_sizes(&self, prefix: &str, after: &str, limit: usize) -> Result<Vec<Listed>> {
        let size = |name: &str| self.objects().get(name).map(|bytes| bytes.len() as u64);
        Ok(self.list(prefix, after, limit)?.iter().map(|name| (name.clone(), size(name))).collect())
    }

    fn delete(&self, name: &str) -> Result<()> {
        self.objects().remove(name);
        Ok(())
    }
}
