//! A shard's blocked clients (BLPOP, XREAD …), in one FIFO queue per key.
//!
//! Waiters with the same condition are all ready or all not, so a search checks only the first
//! waiter of each condition. No operation scans a whole queue.

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::sync::Arc;

use super::entry::ValueRef;
use super::shard::Shard;
use crate::table::alloc_size;
use crate::types::series::Series;
use crate::value::stream::Id;

/// The value type that unblocks a waiter. Other types leave it blocked.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Awaited {
    List,
    ZSet,
    Stream,
}

impl Awaited {
    /// Whether the waiter's command can now reply. A reader of a group gets an error once the
    /// stream or the group is gone.
    pub fn is_served(
        self,
        reading: Option<&Reading>,
        value: Option<ValueRef<'_>>,
        now_ms: i64,
    ) -> bool {
        match (reading, value) {
            (None, Some(ValueRef::List(_))) => self == Awaited::List,
            (None, Some(ValueRef::ZSet(_))) => self == Awaited::ZSet,
            (Some(Reading::Elements(count)), Some(ValueRef::List(list))) => list.len() >= *count,
            (Some(Reading::After(id)), Some(ValueRef::Stream(stream))) => stream.top_id() > *id,
            (Some(Reading::Group(name, claim_ms)), Some(ValueRef::Stream(stream))) => {
                stream.group(name).is_none_or(|group| stream.has_news(group, *claim_ms, now_ms))
            }
            (Some(Reading::Group(..)), _) => true,
            (Some(Reading::Samples { from, count }), Some(value)) => Series::in_value(value)
                .is_none_or(|series| *count == 0 || series.has_samples(*from, *count)),
            (Some(Reading::Samples { count, .. }), None) => *count > 0,
            _ => false,
        }
    }
}

/// The entries that a blocked reader of a stream or list waits for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Reading {
    After(Id),
    /// Entries that the group has not read and, with CLAIM, entries idle for this many ms.
    Group(Arc<[u8]>, Option<i64>),
    /// At least `count` samples of a time series, or its deletion. With 0: its creation.
    Samples {
        from: i64,
        count: u64,
    },
    /// At least this many elements of a list.
    Elements(usize),
}

/// Identifies a blocked client.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Waiter {
    pub core: u16,
    /// Never reused on that core.
    pub ticket: u64,
    pub awaited: Awaited,
}

/// A waiter's arrival sequence number within the shard, from 1.
pub type Place = u64;

type DatabaseKey = (u16, Box<[u8]>);
type Condition = (Awaited, Option<Reading>);
/// The sequence number of the waiter that created the queue.
type QueueId = Place;

/// How a key came to change: by a command, or by the BLMOVEs that it woke one after another.
#[derive(Clone, Copy, Debug)]
pub struct Cause {
    /// Identifies the command, by a shard and a number within it.
    root: (u16, u64),
    /// The length of the chain of BLMOVEs between that command and this change.
    moves: u32,
}

impl Cause {
    /// Whether a single thread would have served all waiters of this change before `other` was
    /// made. It serves keys breadth first.
    pub fn precedes(self, other: Cause) -> bool {
        self.root == other.root && self.moves + 2 <= other.moves
    }

    /// Whether another cause may precede this one.
    pub fn may_be_preceded(self) -> bool {
        self.moves >= 2
    }
}

/// The waiters of one key.
#[derive(Debug)]
struct WaitQueue {
    id: QueueId,
    count: usize,
    group_reader_count: usize,
    /// Conditions whose first waiter precedes this are unmet. Valid until the next signal.
    unmet_before: Place,
    /// The key's position in `ready`. It is kept while serving is interrupted.
    ready_seq: u64,
    /// The key has changed, and may serve more waiters.
    is_pending: bool,
    /// Set if an unblocked BLMOVE made the last change.
    cause: Option<Cause>,
}

#[derive(Debug, Default)]
pub struct Waiters {
    queues: HashMap<DatabaseKey, WaitQueue>,
    /// Two indexes of all waiters.
    by_condition: BTreeMap<(QueueId, Condition, Place), Waiter>,
    by_waiter: BTreeMap<(QueueId, Waiter, Place), Condition>,
    /// The first waiter of each condition.
    heads: BTreeMap<(QueueId, Place), Condition>,
    last_seq: Place,
    /// Keys with waiters that received a value since they were last looked at.
    ready: BTreeMap<u64, DatabaseKey>,
    last_ready_seq: u64,
    /// Memory used by the keys and waiters.
    bytes: usize,
    /// Keys that a reader of a group waits for.
    group_key_count: usize,
    /// Keys that have had a CLAIM reader, which can become ready through time alone.
    claim_keys: BTreeSet<DatabaseKey>,
}

/// The size of a `queues` slot, including the control byte.
const QUEUE_BYTES: usize = size_of::<(DatabaseKey, WaitQueue)>() + 1;

/// The size of a waiter in both trees, whose nodes are half full after ordered insertion.
const WAITER_BYTES: usize = 4 * size_of::<(QueueId, Condition, Place, Waiter)>();

impl Waiters {
    pub fn memory_bytes(&self) -> usize {
        self.queues.capacity() * QUEUE_BYTES + self.bytes
    }

    /// Appends a waiter to the key's queue, unless it is already queued.
    pub fn register(&mut self, db: u16, key: &[u8], waiter: Waiter, reading: Option<Reading>) {
        self.last_seq += 1;
        let seq = self.last_seq;
        let queue = self.queues.entry((db, key.into())).or_insert_with(|| {
            self.bytes += alloc_size(key.len());
            self.last_ready_seq += 1;
            WaitQueue {
                id: seq,
                count: 0,
                group_reader_count: 0,
                unmet_before: 0,
                ready_seq: self.last_ready_seq,
                is_pending: false,
                cause: None,
            }
        });
        let mut registrations =
            self.by_waiter.range((queue.id, waiter, 0)..(queue.id, waiter, seq));
        // A reader may name a key twice, with different ids.
        if reading.is_none() && registrations.next().is_some() {
            return;
        }
        if let Some(Reading::Group(_, claim_ms)) = &reading {
            self.group_key_count += usize::from(queue.group_reader_count == 0);
            queue.group_reader_count += 1;
            self.claim_keys.extend(claim_ms.map(|_| (db, key.into())));
        }
        queue.count += 1;
        let (id, condition) = (queue.id, (waiter.awaited, reading));
        if self.next_waiter(id, &condition, 0).is_none() {
            self.heads.insert((id, seq), condition.clone());
        }
        self.by_waiter.insert((id, waiter, seq), condition.clone());
        self.by_condition.insert((id, condition, seq), waiter);
        self.bytes += WAITER_BYTES;
    }

    pub fn unregister(&mut self, db: u16, key: &[u8], waiter: Waiter) {
        let name = (db, Box::from(key));
        let Some(id) = self.queues.get(&name).map(|queue| queue.id) else { return };
        let (mut count, mut group_reader_count) = (0, 0);
        while let Some(condition) = self.remove_one(id, waiter) {
            count += 1;
            group_reader_count += usize::from(matches!(condition.1, Some(Reading::Group(..))));
        }
        let Some(queue) = self.queues.get_mut(&name) else { return };
        queue.count -= count;
        queue.group_reader_count -= group_reader_count;
        self.group_key_count -=
            usize::from(group_reader_count > 0 && queue.group_reader_count == 0);
        if queue.count == 0 {
            self.queues.remove(&name);
            self.claim_keys.remove(&name);
            self.bytes -= alloc_size(key.len());
        }
    }

    /// Visits all registrations in the order of their arrival.
    pub(crate) fn for_each(&self, mut visit: impl FnMut(u16, &[u8], Waiter, Option<Reading>)) {
        let names: BTreeMap<_, _> = self.queues.iter().map(|(name, it)| (it.id, name)).collect();
        let mut registrations = Vec::from_iter(&self.by_waiter);
        registrations.sort_unstable_by_key(|((.., place), _)| *place);
        for ((id, waiter, _), (_, reading)) in registrations {
            visit(names[id].0, &names[id].1, *waiter, reading.clone());
        }
    }

    /// The number of keys with waiters, and of those whose deletion unblocks a client.
    pub fn key_counts(&self) -> [usize; 2] {
        [self.queues.len(), self.group_key_count]
    }

    pub(crate) fn has_queue(&self, db: u16, key: &[u8]) -> bool {
        !self.is_empty() && self.queues.contains_key(&(db, key.into()))
    }

    pub fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Notes that the key has changed: it may serve any of its waiters.
    #[inline]
    pub fn signal(&mut self, db: u16, key: &[u8]) {
        if !self.queues.is_empty() {
            self.make_ready(db, key, true);
        }
    }

    /// Records that a BLMOVE, unblocked by the change `source`, has just created the key.
    pub fn record_move(&mut self, db: u16, key: &[u8], source: Cause) {
        if let Some(queue) = self.queues.get_mut(&(db, key.into())) {
            queue.cause = Some(Cause { moves: source.moves + 1, ..source });
        }
    }

    /// Resumes serving the queue of an unchanged key.
    pub fn resume(&mut self, db: u16, key: &[u8]) {
        self.make_ready(db, key, false);
    }

    /// Every key of the database may have changed: SWAPDB.
    pub(crate) fn signal_database(&mut self, db: u16) {
        let mut keys: Vec<_> = self.queues.keys().filter(|(d, _)| *d == db).cloned().collect();
        keys.sort_unstable();
        for (db, key) in keys {
            self.signal(db, &key);
        }
    }

    pub fn has_claims(&self) -> bool {
        !self.claim_keys.is_empty()
    }

    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// The key that has been ready for longest.
    pub fn next_ready(&mut self) -> Option<(u16, Box<[u8]>)> {
        self.ready.pop_first().map(|(_, name)| name)
    }

    /// Takes a ready key out of order. False if it is not ready.
    pub fn take_ready(&mut self, db: u16, key: &[u8]) -> bool {
        self.has_ready()
            && self
                .queues
                .get(&(db, key.into()))
                .is_some_and(|queue| self.ready.remove(&queue.ready_seq).is_some())
    }

    #[inline(never)]
    fn make_ready(&mut self, db: u16, key: &[u8], has_changed: bool) {
        let name = (db, Box::from(key));
        let Some(queue) = self.queues.get_mut(&name) else { return };
        if has_changed {
            queue.unmet_before = 0;
            queue.cause = None;
            if !std::mem::replace(&mut queue.is_pending, true) {
                self.last_ready_seq += 1;
                self.ready.remove(&std::mem::replace(&mut queue.ready_seq, self.last_ready_seq));
            }
        }
        self.ready.insert(queue.ready_seq, name);
    }

    /// Removes one of a waiter's registrations from a queue.
    fn remove_one(&mut self, id: QueueId, waiter: Waiter) -> Option<Condition> {
        let mut registrations = self.by_waiter.range((id, waiter, 0)..(id, waiter, Place::MAX));
        let (&(.., seq), _) = registrations.next()?;
        let condition = self.by_waiter.remove(&(id, waiter, seq))?;
        self.by_condition.remove(&(id, condition.clone(), seq));
        if self.heads.remove(&(id, seq)).is_some()
            && let Some((next, _)) = self.next_waiter(id, &condition, seq)
        {
            self.heads.insert((id, next), condition.clone());
        }
        self.bytes -= WAITER_BYTES;
        Some(condition)
    }

    /// The next waiter with this condition, following `after`.
    fn next_waiter(
        &self,
        id: QueueId,
        condition: &Condition,
        after: Place,
    ) -> Option<(Place, Waiter)> {
        let later = (id, condition.clone(), after + 1)..(id, condition.clone(), Place::MAX);
        self.by_condition.range(later).next().map(|((.., seq), waiter)| (*seq, *waiter))
    }

    /// The first waiter following `after` whose condition is met, and the queue's new
    /// `unmet_before`.
    fn search(
        &self,
        queue: &WaitQueue,
        after: Place,
        mut is_met: impl FnMut(&Condition) -> bool,
    ) -> (Option<(Place, Waiter)>, Place) {
        let (mut found, mut first_met) = (None, None);
        let heads = self.heads.range((queue.id, queue.unmet_before)..(queue.id, Place::MAX));
        for (&(_, head), condition) in heads {
            if found.is_some_and(|(seq, _)| seq < head) {
                break;
            }
            if is_met(condition) {
                first_met.get_or_insert(head);
                found = found.into_iter().chain(self.next_waiter(queue.id, condition, after)).min();
                if head > after {
                    break;
                }
            }
        }
        (found, first_met.unwrap_or(self.last_seq + 1))
    }
}

impl Shard {
    /// The cause of the last change of a key that has waiters.
    pub fn cause_of(&self, db: u16, key: &[u8]) -> Option<Cause> {
        let queue = self.waiters.queues.get(&(db, key.into()))?;
        Some(queue.cause.unwrap_or(Cause { root: (self.id(), queue.ready_seq), moves: 0 }))
    }

    /// The first waiter following `after` that the key can serve now. Pass 0 to start.
    pub fn next_served(
        &mut self,
        db: u16,
        key: &[u8],
        after: Place,
        now_ms: i64,
    ) -> Option<(Place, Waiter)> {
        let name = (db, Box::from(key));
        let queue = self.waiters.queues.get(&name)?;
        let (found, unmet_before) =
            self.waiters.search(queue, after, self.condition_checker(&name, now_ms));
        let queue = self.waiters.queues.get_mut(&name)?;
        queue.unmet_before = unmet_before;
        queue.is_pending = found.is_some();
        found
    }

    /// Signals the streams whose pending entries have become idle enough for a blocked reader.
    pub fn signal_claims(&mut self, now_ms: i64) {
        let Waiters { queues, heads, claim_keys, .. } = &self.waiters;
        let is_due = |name: &&DatabaseKey| {
            let Some(queue) = queues.get(*name) else { return false };
            let queue_heads = heads.range((queue.id, 0)..(queue.id, Place::MAX));
            queue_heads.map(|(_, condition)| condition).any(self.condition_checker(name, now_ms))
        };
        let due: Vec<_> = claim_keys.iter().filter(is_due).cloned().collect();
        due.iter().for_each(|(db, key)| self.waiters.signal(*db, key));
    }

    /// Returns a predicate that tests conditions against the key's value.
    fn condition_checker(
        &self,
        (db, key): &DatabaseKey,
        now_ms: i64,
    ) -> impl Fn(&Condition) -> bool {
        let value = self.live_value(*db, self.database(*db).table.hash(key), key, now_ms);
        move |(awaited, reading): &Condition| awaited.is_served(reading.as_ref(), value, now_ms)
    }
}

#[cfg(test)]
mod tests;
