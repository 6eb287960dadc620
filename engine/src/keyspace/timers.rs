//! Expiry of parts of values: hash fields, set members and idempotent ids of streams. Each
//! database lists their keys.
//!
//! Invariant: such a key is listed with a time that is not after its earliest deadline.

use super::entry::{ValueMut, ValueRef};
use super::expiring::Expirable;
use super::shard::{Database, Shard};
use super::update::Collection;
use crate::classes::Classes;
use crate::effect::{EffectLog, Kind};
use crate::limits::{ENTRY_CLOSED_BYTES, TIMERS_PACKED_MAX};
use crate::types::value::{collections, strings};
use crate::value::expiring::Expiring;
use crate::value::limits::EncodingLimits;
use crate::value::stream::Edit;
use crate::value::{Stream, ZSet};

impl ValueRef<'_> {
    /// The earliest deadline of its parts.
    pub(crate) fn part_deadline_ms(self) -> Option<i64> {
        match self {
            ValueRef::Stream(stream) => stream.part_deadline_ms(),
            ValueRef::ExpiringHash(hash) => hash.part_deadline_ms(),
            ValueRef::ExpiringSet(set) => set.part_deadline_ms(),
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
        // A value may have moved to disk since its last deadline was removed.
        let entry = databases[db].table.get_mut(hash, key).filter(|it| !it.is_cold());
        let Some(entry) = entry else { return 0 };
        let before = entry.memory_bytes() as isize;
        let slice = Slice { effects, db, key, now_ms, max };
        let Expired { count, names, event, is_empty } = match entry.value_mut() {
            ValueMut::Stream(stream) => {
                Expired { count: slice.expire_idempotency_ids(stream), ..Expired::default() }
            }
            ValueMut::ExpiringHash(hash) => slice.expire_parts(hash),
            ValueMut::ExpiringSet(set) => slice.expire_parts(set),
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
        match event {
            _ if count == 0 => {}
            Some(event) => {
                self.last_expired_ms = self.last_expired_ms.max(Some(now_ms - 1));
                self.key_changed(db, hash, key);
                let names = Vec::from_iter(names.iter().map(Vec::as_slice));
                self.record_part_expiry(event, (db, key), &names, is_empty, now_ms);
            }
            None => self.key_changed_unwatched(db, hash, key),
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

#[derive(Default)]
struct Expired {
    count: usize,
    /// The event and the names of the parts, if clients can notice the change.
    event: Option<(Classes, &'static str)>,
    names: Vec<Vec<u8>>,
    is_empty: bool,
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

    fn expire_parts<C: Expirable>(self, value: &mut Expiring<C>) -> Expired {
        let mut names = Vec::new();
        while names.len() < self.max
            && self.effects.len() < ENTRY_CLOSED_BYTES
            && let Some((name, _)) = value.earliest().filter(|(_, at_ms)| *at_ms < self.now_ms)
        {
            let name = name.to_vec();
            value.delete(&name);
            let arguments = match names.len() {
                0 => self.effects.begin(C::DELETE, self.db, self.key),
                _ => self.effects.begin_same_key(C::DELETE),
            };
            arguments.bytes(&name);
            names.push(name);
        }
        Expired { count: names.len(), event: Some(C::EXPIRED), names, is_empty: value.is_empty() }
    }
}
