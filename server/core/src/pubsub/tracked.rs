//! The tracking table of one shard: the clients that may have cached each key. It stays on the core
//! that owns the shard. As in Redis, a name stands for the keys of all databases.

use std::collections::BTreeMap;

use engine::hash::Hasher64;
use engine::keyspace::notices::Client;
use engine::table::{Entry, Table, alloc_size};
use smallvec::SmallVec;

use crate::connection::subscriptions::Name;

/// The tables of a core's own shards.
#[derive(Default)]
pub struct TrackingTables {
    pub(super) by_shard: BTreeMap<u16, TrackingTable>,
    /// Dropped tables, to be freed incrementally.
    pub(super) discarded: Vec<TrackingTable>,
    /// By BCAST prefix: the keys that this turn changed, each with its writer if it had only one.
    pub(super) bcast_changes: BTreeMap<Name, BTreeMap<Name, Option<Client>>>,
    /// Reads since the tables were last trimmed.
    pub(super) reads_since_trim: usize,
}

impl TrackingTables {
    /// Keys, and pairs of a key and a reader.
    pub fn counts(&self) -> (usize, usize) {
        let tables = self.by_shard.values();
        tables.fold((0, 0), |(keys, items), table| (keys + table.key_count(), items + table.items))
    }

    /// Takes the table of a shard that passes to another core.
    pub(crate) fn take(&mut self, shard: u16) -> Option<TrackingTable> {
        self.by_shard.remove(&shard)
    }

    pub(crate) fn put(&mut self, shard: u16, table: TrackingTable) {
        self.by_shard.insert(shard, table);
    }

    pub(super) fn discard_all(&mut self) {
        self.discarded.extend(std::mem::take(&mut self.by_shard).into_values());
    }
}

pub(crate) struct TrackingTable {
    table: Table<TrackedKey>,
    /// Pairs of a key and a reader.
    pub items: usize,
    /// Memory of the entries, excluding their reader lists.
    key_bytes: usize,
}

pub(super) struct Readers {
    pub key: Name,
    /// Sorted.
    pub clients: SmallVec<Client, 1>,
}

struct TrackedKey(Box<Readers>);

impl Entry for TrackedKey {
    fn key(&self) -> &[u8] {
        &self.0.key
    }
}

impl TrackingTable {
    pub(super) fn new(hasher: Hasher64) -> TrackingTable {
        TrackingTable { table: Table::new(hasher), items: 0, key_bytes: 0 }
    }

    pub(super) fn key_count(&self) -> usize {
        self.table.len()
    }

    /// Estimated memory. A reader list may be only half full.
    pub(super) fn bytes(&self) -> usize {
        self.key_bytes + self.items * 2 * size_of::<Client>()
    }

    /// Readers for which `tracks` is false are dropped before a key's list grows.
    pub(super) fn add(&mut self, key: &[u8], reader: Client, tracks: impl Fn(Client) -> bool) {
        let hash = self.table.hash(key);
        let Some(TrackedKey(readers)) = self.table.get_mut(hash, key) else {
            self.items += 1;
            self.key_bytes += entry_bytes(key);
            let readers = Readers { key: key.into(), clients: [reader].into() };
            return self.table.insert(hash, TrackedKey(Box::new(readers)));
        };
        let clients = &mut readers.clients;
        if clients.binary_search(&reader).is_ok() {
            return;
        }
        self.items -= clients.len();
        if clients.len() == clients.capacity() {
            clients.retain(|client| tracks(*client));
        }
        clients.insert(clients.partition_point(|client| *client < reader), reader);
        self.items += clients.len();
    }

    pub(super) fn remove(&mut self, key: &[u8]) -> Option<Readers> {
        let TrackedKey(readers) = self.table.remove(self.table.hash(key), key)?;
        self.items -= readers.clients.len();
        self.key_bytes -= entry_bytes(key);
        Some(*readers)
    }

    pub(super) fn remove_random(&mut self, random: u64) -> Option<Readers> {
        let key = Name::clone(&self.table.random(random)?.0.key);
        self.remove(&key)
    }

    /// Frees up to `max` keys of a discarded table. Returns true once it is empty.
    pub(crate) fn free_slice(&mut self, max: usize) -> bool {
        self.table.drain_slice(max, drop)
    }
}

fn entry_bytes(key: &[u8]) -> usize {
    alloc_size(size_of::<Readers>()) + alloc_size(key.len() + 2 * size_of::<usize>())
}
