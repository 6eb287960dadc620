//! Deletes a shard's expired keys: lazily on access, and actively in bounded slices of work.

use super::entry::Entry;
use super::key_table::KeyTable;
use super::shard::{Database, Shard};
use crate::classes::Classes;
use crate::limits::ENTRY_CLOSED_BYTES;

/// Finding the due keys of a table's segment takes about 50 µs, however few they are. A slice ends
/// after this many segments with few due keys. Later slices then find more keys in each segment.
const SPARSE_SEGMENTS_MAX: usize = 40;
const SPARSE_KEYS_MAX: usize = 8;

impl Shard {
    /// Whether a key or hash field has been deleted that may have been alive at this time.
    pub fn has_expired_since(&self, unix_ms: i64) -> bool {
        self.last_expired_ms >= Some(unix_ms)
    }

    /// Whether the key, or a part of its value, is past its deadline and not deleted yet.
    pub fn has_due_deadline(&self, db: u16, key: &[u8], now_ms: i64) -> bool {
        let table = &self.database(db).table;
        table.get(table.hash(key), key).is_some_and(|entry| {
            entry.expires_at_ms().into_iter().chain(entry.part_deadline_ms()).any(|at| now_ms > at)
        })
    }

    /// Deletes the key if it has expired, and logs that. Only leaders expire keys; replay applies
    /// the logged deletion.
    #[inline]
    pub(crate) fn expire_if_due(&mut self, db: u16, hash: u64, key: &[u8], now_ms: i64) -> bool {
        let Database { table, volatile, .. } = &self.databases[db];
        let may_be_due = *volatile > 0 && now_ms > table.deadline_ms(hash);
        debug_assert!(may_be_due || !is_due(table, hash, key, now_ms));
        let due = may_be_due && is_due(table, hash, key, now_ms);
        if due {
            self.delete_expired(db, hash, key, now_ms);
        }
        due
    }

    #[cold]
    fn delete_expired(&mut self, db: u16, hash: u64, key: &[u8], now_ms: i64) {
        let at_ms = self.table(db).get(hash, key).and_then(Entry::expires_at_ms);
        self.last_expired_ms = self.last_expired_ms.max(at_ms);
        self.stats.expired += 1;
        self.event_counts.lost += self.unconsumed_events(db, key);
        self.delete(db, hash, key);
        self.record_removal((Classes::EXPIRED, "expired"), db, key, now_ms);
    }

    /// Deletes expired keys, parts of values and surplus events. Returns the work done in keys,
    /// parts and table segments, at most `max`.
    pub fn expire_slice(&mut self, db: u16, now_ms: i64, max: usize) -> usize {
        let work = self.expire_keys(db, now_ms, max);
        let work = work + self.expire_parts(db, now_ms, max - work);
        work + self.trim_events(db, max.saturating_sub(work))
    }

    fn expire_keys(&mut self, db: u16, now_ms: i64, max: usize) -> usize {
        if self.databases[db].volatile == 0 {
            return 0;
        }
        let (mut work, mut sparse_count) = (0, 0);
        // Keys may be long, so also stop when the log entry is full.
        while work < max
            && sparse_count < SPARSE_SEGMENTS_MAX
            && self.effects.len() < ENTRY_CLOSED_BYTES
        {
            let database = &mut self.databases[db];
            let (found, next) =
                database.table.find_due(now_ms - 1, database.expiry_cursor, max - work);
            database.expiry_cursor = next;
            let Some((segment, view)) = found else { break };
            let mut next_ms = i64::MAX;
            let mut due: Vec<Box<[u8]>> = Vec::new();
            let mut due_bytes = 0;
            for entry in view.iter() {
                let has_capacity = due.len() < max - work && due_bytes < ENTRY_CLOSED_BYTES;
                match entry.expires_at_ms() {
                    Some(at_ms) if now_ms > at_ms && has_capacity => {
                        due_bytes += entry.key().len();
                        due.push(entry.key().into());
                    }
                    Some(at_ms) => next_ms = next_ms.min(at_ms),
                    None => {}
                }
            }
            database.table.set_deadline(segment, next_ms);
            work += 1 + due.len();
            sparse_count += usize::from(due.len() <= SPARSE_KEYS_MAX);
            for key in due {
                let hash = self.databases[db].table.hash(&key);
                // An earlier key's event may have renewed an expired event stream.
                if self.event_stream.is_none() || is_due(self.table(db), hash, &key, now_ms) {
                    self.delete_expired(db, hash, &key, now_ms);
                }
            }
        }
        work.min(max)
    }
}

#[inline(never)]
fn is_due(table: &KeyTable, hash: u64, key: &[u8], now_ms: i64) -> bool {
    table.get(hash, key).and_then(Entry::expires_at_ms).is_some_and(|at_ms| now_ms > at_ms)
}
