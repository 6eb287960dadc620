//! The part of a walk that concerns values in value files.
//!
//! A checkpoint writes their references. An export needs the values, so it has the cold ones read
//! and writes each when it arrives. Records never change, so that is still the value of the
//! snapshot.

use std::collections::BTreeMap;
use std::sync::Arc;

use super::Walker;
use crate::checkpoint::record::{self, Head};
use crate::keyspace::Entry;
use crate::keyspace::shard::Database;
use crate::limits::CHECKPOINT_WAITING_BYTES_MAX;
use crate::tier::{Read, RecordId, Slot, ValueFile};

/// Leaves most of a core's reads to its clients.
const READS_MAX: usize = 128;

#[derive(Default)]
pub(crate) struct Stored {
    pub writes_references: bool,
    /// The files that the output refers to. They must stay until the checkpoint has its name.
    pub files: BTreeMap<u64, Arc<ValueFile>>,
    /// Reads that are still to be started.
    pub wanted: Vec<Read>,
    /// The origin and expiry of each key whose value is awaited.
    awaited: BTreeMap<RecordId, (u16, Option<i64>)>,
    awaited_bytes: usize,
    pub has_read_error: bool,
}

impl Stored {
    pub(crate) fn is_waiting(&self) -> bool {
        !self.awaited.is_empty()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.awaited.len() >= READS_MAX || self.awaited_bytes >= CHECKPOINT_WAITING_BYTES_MAX
    }
}

impl Walker {
    /// Returns false if the caller must write the value from memory.
    #[inline]
    pub(super) fn take_stored(&mut self, origin: u16, entry: &Entry) -> bool {
        let stored = &mut self.stored;
        let slot = entry.slot().filter(|_| stored.writes_references || entry.is_cold());
        let Some(reference) = slot.and_then(Slot::reference) else { return false };
        let head = Head { db: origin, expires_at_ms: entry.expires_at_ms(), key: entry.key() };
        if stored.writes_references {
            stored.files.entry(reference.id().0).or_insert_with(|| Arc::clone(reference.file()));
            self.work += self
                .output
                .put(|out| record::put_whole(out, record::REFERENCE, head, &reference.encode()));
        } else {
            stored.awaited.insert(reference.id(), (origin, head.expires_at_ms));
            stored.awaited_bytes += reference.value_bytes();
            stored.wanted.push(Read::new(head.key, reference));
        }
        true
    }

    pub(crate) fn on_read(&mut self, read: &Read) {
        let Some((origin, expires_at_ms)) = self.stored.awaited.remove(&read.reference.id()) else {
            return;
        };
        self.stored.awaited_bytes -= read.reference.value_bytes();
        let Ok(mut entry) = read.result.as_ref().map(Entry::copy) else {
            self.broken = true;
            self.stored.has_read_error = true;
            return;
        };
        if let Some(walk) = self.write_or_announce(origin, expires_at_ms, &mut entry) {
            let value = entry.into_value();
            self.orphan_bytes += value.memory_bytes();
            self.orphans.push((walk, value));
        }
    }

    /// Whether the key's value is being written in pieces.
    pub(crate) fn is_writing(&self, database: &Database, key: &[u8]) -> bool {
        let walks = database.checkpoint_db.and_then(|origin| self.walks.get(&origin));
        walks.is_some_and(|walks| walks.contains_key(key))
    }
}
