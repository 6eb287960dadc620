//! Clients that wait for a key (BLPOP, XREAD …), first come first served. Lives in a shard.

use std::collections::{BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use super::entry::ValueRef;
use super::shard::Shard;
use crate::table::alloc_size;
use crate::value::stream::Id;

/// The type of value that serves a waiter: a key that is given another one leaves it waiting.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub enum Awaited {
    List,
    ZSet,
    Stream,
}

impl Awaited {
    /// Whether the waiter's command gets a reply from what its key holds. A reader of a group gets
    /// an error once the stream or the group is gone.
    pub fn is_served(
        self,
        reading: Option<&Reading>,
        value: Option<ValueRef<'_>>,
        now_ms: i64,
    ) -> bool {
        match (reading, value) {
            (None, Some(ValueRef::List(_))) => self == Awaited::List,
            (None, Some(ValueRef::ZSet(_))) => self == Awaited::ZSet,
            (Some(Reading::After(id)), Some(ValueRef::Stream(stream))) => stream.top_id() > *id,
            (Some(Reading::Group(name, claim_ms)), Some(ValueRef::Stream(stream))) => {
                stream.group(name).is_none_or(|group| stream.has_news(group, *claim_ms, now_ms))
            }
            (Some(Reading::Group(..)), _) => true,
            _ => false,
        }
    }
}

/// The entries that a blocked reader of a stream waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Reading {
    After(Id),
    /// Those that this group has not read, and with CLAIM those idle for so many milliseconds.
    Group(Arc<[u8]>, Option<i64>),
}

/// A blocked client as its own core knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct Waiter {
    pub core: u16,
    /// Unique on that core, for all of its life.
    pub ticket: u64,
    pub awaited: Awaited,
}

type DatabaseKey = (u16, Box<[u8]>);
type Queued = (Waiter, Option<Reading>);

#[derive(Debug, Default)]
pub struct Waiters {
    queues: HashMap<DatabaseKey, VecDeque<Queued>>,
    /// Keys with waiters that received a value since they were last looked at.
    ready: Vec<DatabaseKey>,
    /// What the keys of the queues take.
    key_bytes: usize,
    /// Keys that a reader of a group waits for.
    group_key_count: usize,
    /// Keys whose queues have had a reader with CLAIM, whom time alone may serve.
    claimed: BTreeSet<DatabaseKey>,
}

/// A place of a `HashMap` of queues, with its control byte.
const PLACE_BYTES: usize = size_of::<(DatabaseKey, VecDeque<Queued>)>() + 1;

/// What a queue of few waiters takes: the least that a `VecDeque` allocates.
const QUEUE_BYTES: usize = 4 * size_of::<Queued>();

impl Waiters {
    /// What they take; queues of many waiters count as small ones.
    pub fn memory_bytes(&self) -> usize {
        self.queues.capacity() * PLACE_BYTES + self.queues.len() * QUEUE_BYTES + self.key_bytes
    }

    /// Puts a waiter at the end of the key's queue, unless it stands there already.
    pub fn register(&mut self, db: u16, key: &[u8], waiter: Waiter, reading: Option<Reading>) {
        let queue = self.queues.entry((db, key.into())).or_default();
        if queue.is_empty() {
            self.key_bytes += alloc_size(key.len());
        }
        if matches!(reading, Some(Reading::Group(..))) && !has_group_reader(queue) {
            self.group_key_count += 1;
        }
        if let Some(Reading::Group(_, Some(_))) = reading {
            self.claimed.insert((db, key.into()));
        }
        // A reader may name a key twice, with different ids.
        if reading.is_some() || queue.iter().all(|(other, _)| *other != waiter) {
            queue.push_back((waiter, reading));
        }
    }

    pub fn unregister(&mut self, db: u16, key: &[u8], waiter: Waiter) {
        let id = (db, Box::from(key));
        if let Some(queue) = self.queues.get_mut(&id) {
            let was_counted = self.group_key_count > 0 && has_group_reader(queue);
            queue.retain(|(other, _)| *other != waiter);
            self.group_key_count -= usize::from(was_counted && !has_group_reader(queue));
            if queue.is_empty() {
                self.queues.remove(&id);
                self.claimed.remove(&id);
                self.key_bytes -= alloc_size(key.len());
            }
        }
    }

    /// Keys with waiters, and those of them whose deletion ends a wait.
    pub fn key_counts(&self) -> [usize; 2] {
        [self.queues.len(), self.group_key_count]
    }

    pub fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    /// Notes that the key may serve its waiters now.
    pub fn signal(&mut self, db: u16, key: &[u8]) {
        if self.queues.is_empty() {
            return;
        }
        let id = (db, Box::from(key));
        if self.queues.contains_key(&id) && !self.ready.contains(&id) {
            self.ready.push(id);
        }
    }

    /// Every key of the database may have changed: SWAPDB.
    pub fn signal_database(&mut self, db: u16) {
        let mut keys: Vec<_> = self.queues.keys().filter(|(d, _)| *d == db).cloned().collect();
        keys.sort_unstable();
        for (db, key) in keys {
            self.signal(db, &key);
        }
    }

    pub fn has_claims(&self) -> bool {
        !self.claimed.is_empty()
    }

    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// The key that has been ready for longest.
    pub fn next_ready(&mut self) -> Option<(u16, Box<[u8]>)> {
        (!self.ready.is_empty()).then(|| self.ready.remove(0))
    }

    /// The waiters of a key that this value serves, longest first.
    pub fn served<'a>(
        &'a self,
        db: u16,
        key: &[u8],
        value: Option<ValueRef<'a>>,
        now_ms: i64,
    ) -> impl Iterator<Item = Waiter> + use<'a> {
        let queue = self.queues.get(&(db, Box::from(key))).into_iter().flatten();
        queue
            .filter(move |(waiter, reading)| {
                waiter.awaited.is_served(reading.as_ref(), value, now_ms)
            })
            .map(|(waiter, _)| *waiter)
    }
}

impl Shard {
    /// Signals the streams whose pending entries have become idle enough for a blocked reader.
    pub fn signal_claims(&mut self, now_ms: i64) {
        let is_due = |(db, key): &&DatabaseKey| {
            let value = self.live_value(*db, self.database(*db).table.hash(key), key, now_ms);
            self.waiters.served(*db, key, value, now_ms).next().is_some()
        };
        let due: Vec<_> = self.waiters.claimed.iter().filter(is_due).cloned().collect();
        due.iter().for_each(|(db, key)| self.waiters.signal(*db, key));
    }
}

fn has_group_reader(queue: &VecDeque<Queued>) -> bool {
    queue.iter().any(|(_, reading)| matches!(reading, Some(Reading::Group(..))))
}
