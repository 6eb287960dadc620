//! Expiry of parts of values (hash fields, stream idempotency ids). Each database lists their keys.
//!
//! Invariant: such a key is listed with a time that is not after its earliest deadline.

use super::entry::{ValueMut, ValueRef};
use super::shard::{Database, Shard};
use super::update::Collection;
use crate::effect::{EffectLog, Kind};
use crate::limits::{ENTRY_CLOSED_BYTES, TIMERS_PACKED_MAX};
use crate::types::value::{collections, strings};
use crate::value::limits::EncodingLimits;
use crate::value::stream::Edit;
use crate::value::{ExpiringHash, Stream, ZSet};

impl ValueRef<'_> {
    /// The earliest deadline of its parts.
    pub(crate) fn part_deadline_ms(self) -> Option<i64> {
        match self {
            ValueRef::Stream(stream) => stream.part_deadline_ms(),
            ValueRef::ExpiringHash(hash) => hash.part_deadline_ms(),
            strings!() | collections!() | ValueRef::Extension(_) => None,
        }
    }
}

impl Database {
    pub(super) fn start_timer(&mut self, key: &[u8], at_ms: i64) {
        let limits =
            EncodingLimits { zset_max_listpack_entries: TIMERS_PACKED_MAX, ..Default::default() };
        let timers = self.timers.get_or_insert_with(ZSet::new);
        if timers.score(key).is_none_or(|listed_ms| listed_ms > at_ms as f64) {
            timers.set(key, at_ms as f64, &limits, self.table.hasher());
        }
    }

    pub(super) fn stop_timer(&mut self, key: &[u8]) {
        self.timers.take_if(|timers| timers.remove(key).is_some() && timers.is_empty());
    }
}

impl Shard {
    /// Schedules the key for `at_ms`, unless it is already scheduled earlier.
    pub(crate) fn start_timer(&mut self, db: u16, key: &[u8], at_ms: Option<i64>) {
        let Some(at_ms) = at_ms else { return };
        self.update_database(db, |database| database.start_timer(key, at_ms));
    }

    pub(super) fn stop_timer(&mut self, db: u16, key: &[u8]) {
        self.update_database(db, |database| database.stop_timer(key));
    }

    /// Removes up to `max` expired parts. Returns the number of parts and keys examined.
    pub(crate) fn expire_parts(&mut self, db: u16, now_ms: i64, max: usize) -> usize {
        let mut work = 0;
        while work < max && self.effects.len() < ENTRY_CLOSED_BYTES {
            let first = self.database(db).timers.as_ref().and_then(|timers| timers.iter().next());
            let Some((key, _)) = first.filter(|(_, at_ms)| *at_ms < now_ms as f64) else { break };
            let key = key.to_vec();
            self.stop_timer(db, &key);
            work += 1 + self.expire_parts_of(db, &key, now_ms, max - work);
        }
        work.min(max)
    }

    fn expire_parts_of(&mut self, db: u16, key: &[u8], now_ms: i64, max: usize) -> usize {
        let hash = self.table(db).hash(key);
        self.before_change(db, hash, key);
        let Shard { databases, effects, .. } = self;
        // A hash may have moved to disk since its last deadline was removed.
        let entry = databases[usize::from(db)].table.get_mut(hash, key).filter(|it| !it.is_cold());
        let Some(entry) = entry else { return 0 };
        let before = entry.memory_bytes() as isize;
        let slice = Slice { effects, db, key, now_ms, max };
        let (count, is_watched, is_empty) = match entry.value_mut() {
            ValueMut::Stream(stream) => (slice.expire_idempotency_ids(stream), false, false),
            ValueMut::ExpiringHash(hash) => (slice.expire_fields(hash), true, hash.is_empty()),
            ValueMut::Integer(_) | ValueMut::Embedded(_) | ValueMut::Raw(_) => return 0,
            ValueMut::List(_) | ValueMut::Set(_) | ValueMut::ZSet(_) => return 0,
            ValueMut::Hash(_) | ValueMut::EmbeddedHash | ValueMut::Extension(_) => return 0,
        };
        let (after, next_ms) = (entry.memory_bytes() as isize, entry.part_deadline_ms());
        self.adjust_entry_bytes(db, after - before);
        self.start_timer(db, key, next_ms);
        if is_empty && let Some(entry) = self.remove_entry(db, hash, key) {
            self.discard_entry(db, entry);
        }
        match count {
            0 => {}
            _ if is_watched => {
                self.last_expired_ms = self.last_expired_ms.max(Some(now_ms - 1));
                self.key_changed(db, hash, key);
                self.record_field_expiry(db, key, is_empty, now_ms);
            }
            _ => self.key_changed_unwatched(db, hash, key),
        }
        count
    }
}

/// The expiry of up to `max` parts of one value.
struct Slice<'a> {
    effects: &'a mut EffectLog,
    db: u16,
    key: &'a [u8],
    now_ms: i64,
    max: usize,
}

impl Slice<'_> {
    fn expire_idempotency_ids(self, stream: &mut Stream) -> usize {
        let deadlines = stream.idempotence().into_iter().flat_map(|marks| marks.deadlines_ms());
        let count = deadlines.take(self.max).take_while(|at_ms| *at_ms < self.now_ms).count();
        let edit = Edit::Forget { count: count as u64 };
        if count > 0 && stream.apply(edit, &EncodingLimits::default()).is_some() {
            self.effects.begin(Kind::Stream, self.db, self.key).edit(edit);
        }
        count
    }

    fn expire_fields(self, hash: &mut ExpiringHash) -> usize {
        let mut count = 0;
        while count < self.max
            && self.effects.len() < ENTRY_CLOSED_BYTES
            && let Some((field, _)) = hash.earliest().filter(|(_, at_ms)| *at_ms < self.now_ms)
        {
            let field = field.to_vec();
            hash.delete(&field);
            let arguments = match count {
                0 => self.effects.begin(Kind::HashDelete, self.db, self.key),
                _ => self.effects.begin_same_key(Kind::HashDelete),
            };
            arguments.bytes(&field);
            count += 1;
        }
        count
    }
}
