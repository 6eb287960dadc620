//! Keeps a shard's indexes in step with its database 0.
//!
//! Every change queues its key, whatever its cause: a command, expiry, a replicated entry or an
//! undo. Queued keys are indexed in slices. A flush or a swap starts the indexes again.
//!
//! Invariant: a query reads an index only while no key is queued or partly indexed, its backfill is
//! done, and it has no expired hash field.
//!
//! Invariant: only *busy* indexes have work left, or memory that is not yet counted. So a write
//! costs nothing in the indexes that do not cover its key.

use std::collections::VecDeque;
use std::sync::Arc;

use search::Budget;
use search::index::{Cause, Index};
use search::limits::RETAINED_BYTES_MIN;
use search::request::{Command, Request};
use search::rows::Partial;
use search::scan::{Cutoff, Scan, View};
use search::schema::Schema;
use smallvec::SmallVec;

use super::Catalog;
use super::catalog::{Prefixes, definitions_not_in};
use super::documents::Keys;
use crate::keyspace::key_table::Children;
use crate::keyspace::shard::Database;
use crate::keyspace::{Entry, Shard};
use crate::system::Table;

/// With a longer queue, as at a follower that catches up, a backfill (reindexing all keys) is
/// cheaper.
const QUEUED_KEYS_MAX: usize = 1 << 20;

/// The error of a query that would wait for memory.
pub const BACKFILL_OOM: &str =
    "OOM the backfill of the index is paused: raise maxmemory, or delete keys";
const SNAPSHOT_TOO_LARGE: &str =
    "OOM too many documents changed while the query ran: retry it, or raise maxmemory";

type Key = SmallVec<u8, 32>;

#[derive(Default)]
pub(crate) struct Indexes {
    /// The definitions that `active` follows.
    table: Table,
    prefixes: Arc<Prefixes>,
    /// By name, as in the catalog.
    active: Vec<ActiveIndex>,
    /// Positions in `active`.
    busy: Vec<usize>,
    queue: VecDeque<Key>,
    /// The database was replaced, so all indexes are outdated.
    is_reset: bool,
    /// These are freed in slices.
    retired: Vec<Index>,
    /// Maintenance has found nothing to do since the last change.
    is_idle: bool,
    /// The Unix time that a write gets as its time of use.
    now_ms: i64,
    /// The Unix time that an indexing failure gets.
    now_us: i64,
    /// The memory counted in the shard's `data_bytes`, and the memory waiting to be freed.
    bytes: usize,
    pub(crate) garbage_bytes: usize,
    /// Before a split: the indexes of the new shards, built beside these. `bytes` omits them.
    children: Option<(Children, Vec<Indexes>)>,
}

struct ActiveIndex {
    index: Box<Index>,
    backfill: Option<Box<Backfill>>,
    is_busy: bool,
    /// The Unix time of its last query, write or rebuild.
    used_ms: i64,
    /// Its share of the two sums in [`Indexes`].
    bytes: usize,
    garbage_bytes: usize,
}

#[derive(Default)]
struct Backfill {
    /// `None` before the first step.
    cursor: Option<u64>,
    batch: Vec<Key>,
    keys_read: usize,
    /// The keys of `batch` whose values were cold.
    cold: Vec<Key>,
}

/// The progress of a request on one shard.
#[derive(Default)]
pub struct ShardQuery {
    scan: Option<Box<Scan>>,
    scans_done: usize,
    result: Partial,
    labels: crate::command::series::query::Progress,
}

impl Indexes {
    #[inline(never)]
    fn queue_change(&mut self, db: u16, key: &[u8]) {
        if let Some((children, indexes)) = &mut self.children {
            indexes[children.position_of(key)].queue_change(db, key);
        }
        let is_queued = self.is_reset || self.queue.back().is_some_and(|last| **last == *key);
        if db == 0 && !is_queued && self.prefixes.covers(key) {
            self.queue.push_back(key.into());
            self.is_reset = self.queue.len() >= QUEUED_KEYS_MAX;
            self.is_idle = false;
        }
    }

    /// Frees part of a discarded shard's indexes. Returns true once the rest is small.
    pub(crate) fn drain(&mut self, budget: &mut Budget) -> bool {
        self.retire_children();
        self.retired.extend(self.active.drain(..).map(|it| *it.index));
        (self.table, self.busy, self.prefixes) = Default::default();
        self.retired.pop_if(|index| index.drain(budget));
        self.retired.is_empty()
    }

    pub(crate) fn take_children(&mut self) -> Vec<Indexes> {
        self.children.take().map(|(_, indexes)| indexes).unwrap_or_default()
    }

    fn retire_children(&mut self) {
        for Indexes { active, retired, .. } in self.take_children() {
            self.retired.extend(active.into_iter().map(|it| *it.index).chain(retired));
            self.is_idle = false;
        }
    }

    /// Calls `update` unless the indexes are idle, and counts their memory.
    fn update(
        &mut self,
        catalog: &Catalog,
        database: &Database,
        update: impl FnOnce(&mut Indexes, &Keys<'_>),
    ) {
        // Hide no expired hash fields: they stay indexed until a query, or until their deletion.
        let keys = Keys { table: &database.table, now_ms: i64::MIN };
        if self.is_reset || !Arc::ptr_eq(&self.table, &catalog.table) {
            self.sync_with_catalog(catalog, &keys);
        }
        if !self.is_idle {
            update(self, &keys);
            self.update_accounts();
        }
    }

    fn maintain(&mut self, keys: &Keys<'_>, budget: &mut Budget, spare_bytes: &mut usize) {
        while self.retired.pop_if(|index| index.drain(budget)).is_some() {}
        self.for_each_busy(|it| it.run_backfill(keys, budget, spare_bytes));
        self.for_each_busy(|active| {
            let may_grow = *spare_bytes > 0;
            active.charge_growth(spare_bytes, |it| it.maintain(keys, may_grow, budget));
        });
        self.is_idle = !budget.is_spent() && *spare_bytes > 0 && self.queue.is_empty();
    }

    fn position(&self, schema: &Schema) -> Option<usize> {
        self.search(&schema.name).ok().filter(|at| self.active[*at].index.schema.id == schema.id)
    }

    fn search(&self, name: &[u8]) -> Result<usize, usize> {
        self.active.binary_search_by(|it| it.index.schema.name[..].cmp(name))
    }

    fn sync_with_catalog(&mut self, catalog: &Catalog, keys: &Keys<'_>) {
        if std::mem::take(&mut self.is_reset) {
            std::mem::take(&mut self.active).into_iter().for_each(|it| self.retire(it));
            self.table = Table::default();
        }
        let old_table = std::mem::replace(&mut self.table, catalog.table.clone());
        for (name, _) in definitions_not_in(&old_table, &catalog.table) {
            if let Ok(at) = self.search(name) {
                let outdated = self.active.remove(at);
                self.retire(outdated);
            }
        }
        if self.active.is_empty() {
            self.queue = VecDeque::new();
        }
        for (name, _) in definitions_not_in(&catalog.table, &old_table) {
            if let (Some(schema), Err(at)) = (catalog.named(name), self.search(name)) {
                self.active.insert(at, ActiveIndex::new(schema, keys, self.now_ms));
            }
        }
        self.busy = (0..self.active.len()).filter(|at| self.active[*at].is_busy).collect();
        self.prefixes = catalog.prefixes.clone();
        self.is_idle = false;
    }

    fn retire(&mut self, ActiveIndex { index, bytes, garbage_bytes, .. }: ActiveIndex) {
        self.bytes -= bytes;
        self.garbage_bytes -= garbage_bytes;
        self.retired.push(*index);
    }

    fn for_each_busy(&mut self, mut visit: impl FnMut(&mut ActiveIndex)) {
        self.busy.iter().for_each(|at| visit(&mut self.active[*at]));
    }

    /// Counts the memory of the busy indexes, which are no longer busy if nothing is left to do.
    fn update_accounts(&mut self) {
        for at in &self.busy {
            let active = &mut self.active[*at];
            active.index.date_failure(self.now_us.max(self.now_ms.saturating_mul(1000)));
            let garbage_bytes = active.index.garbage_bytes();
            let bytes = active.index.memory_bytes() - garbage_bytes;
            self.bytes = self.bytes + bytes - active.bytes;
            self.garbage_bytes = self.garbage_bytes + garbage_bytes - active.garbage_bytes;
            active.bytes = bytes;
            active.garbage_bytes = garbage_bytes;
            // Compaction may wait for a query to release a segment.
            active.is_busy = !self.is_idle || active.index.has_waste();
        }
        self.busy.retain(|at| self.active[*at].is_busy);
    }

    /// Indexes documents again without their expired fields. False if the budget ends first.
    fn remove_expired_fields(&mut self, at: usize, keys: &Keys<'_>, budget: &mut Budget) -> bool {
        let ActiveIndex { index, is_busy, .. } = &mut self.active[at];
        while let Some(key) = index.key_with_expired_field(keys.now_ms).map(Key::from) {
            if budget.is_spent() || !index.is_finished() {
                return false;
            }
            self.is_idle = false;
            self.busy.extend((!std::mem::replace(is_busy, true)).then_some(at));
            index.update(keys, &key, Cause::Write, budget);
        }
        true
    }

    fn index_queued(&mut self, keys: &Keys<'_>, budget: &mut Budget) {
        self.for_each_busy(|it| it.index.finish(keys, budget));
        while !budget.is_spent()
            && let Some(key) = self.queue.pop_front()
        {
            budget.spend(100);
            for at in self.prefixes.covering(&key) {
                let ActiveIndex { index, is_busy, used_ms, .. } = &mut self.active[at];
                *used_ms = self.now_ms;
                self.busy.extend((!std::mem::replace(is_busy, true)).then_some(at));
                index.update(keys, &key, Cause::Write, budget);
            }
        }
        if self.queue.is_empty() {
            self.queue.shrink_to(1024);
        }
    }
}

impl ActiveIndex {
    fn new(schema: &Arc<Schema>, keys: &Keys<'_>, now_ms: i64) -> ActiveIndex {
        let index = Box::new(Index::new(schema.clone(), keys.table.hash(&schema.record)));
        ActiveIndex {
            index,
            backfill: Some(Box::default()),
            is_busy: true,
            used_ms: now_ms,
            bytes: 0,
            garbage_bytes: 0,
        }
    }

    /// Calls `update`, and takes the growth of the index from `spare_bytes`.
    fn charge_growth(&mut self, spare_bytes: &mut usize, update: impl FnOnce(&mut Index)) {
        let before = self.index.memory_bytes();
        update(&mut self.index);
        *spare_bytes = spare_bytes.saturating_sub(self.index.memory_bytes().saturating_sub(before));
    }

    fn run_backfill(&mut self, keys: &Keys<'_>, budget: &mut Budget, spare_bytes: &mut usize) {
        self.index.finish(keys, budget);
        while let Some(Backfill { cursor, batch, keys_read, cold }) =
            self.backfill.as_deref_mut().filter(|_| !budget.is_spent())
        {
            cold.retain(|key| keys.cold_document(key).is_some());
            if !cold.is_empty() && *spare_bytes > 0 {
                // The caller returns in the next turn.
                return budget.spend(budget.0);
            }
            match batch.pop_if(|_| *spare_bytes > 0) {
                Some(key) => self.charge_growth(spare_bytes, |it| {
                    it.update(keys, &key, Cause::Backfill, budget)
                }),
                None if !batch.is_empty() => return,
                None if *cursor == Some(0) => self.backfill = None,
                None => {
                    *cursor = Some(keys.table.scan(cursor.unwrap_or(0), 32, |entry| {
                        budget.spend(60);
                        *keys_read += 1;
                        if self.index.schema.covers(entry.key()) {
                            batch.push(entry.key().into());
                            cold.extend(entry.is_cold().then(|| entry.key().into()));
                        }
                    }));
                    for chunk in batch.chunks(16) {
                        self.index.prefetch(keys, &Vec::from_iter(chunk.iter().map(Key::as_slice)));
                    }
                }
            }
        }
    }
}

impl Shard {
    /// Indexes the changed keys. Returns whether some remain.
    pub fn index_changes(&mut self, catalog: &Catalog, budget: &mut Budget) -> bool {
        self.with_indexes(catalog, |indexes, keys| indexes.index_queued(keys, budget));
        self.indexes.as_ref().is_some_and(|it| !it.queue.is_empty())
    }

    /// Sets the time at which the changes that are indexed next count as uses of their indexes.
    pub fn set_index_time(&mut self, now_ms: i64) {
        self.indexes.iter_mut().for_each(|it| it.now_ms = now_ms);
    }

    /// Sets a finer time for the next indexing failures, which orders those of different shards.
    pub fn set_index_failure_time(&mut self, now_us: i64) {
        self.indexes.iter_mut().for_each(|it| it.now_us = now_us);
    }

    /// The Unix time of the last query or write of an index. `None` while one is not indexed yet.
    pub(super) fn index_used_ms(&self, schema: &Schema) -> Option<i64> {
        let indexes = self.indexes.as_ref().filter(|it| !it.is_reset)?;
        let is_written = indexes.queue.iter().any(|key| schema.covers(key));
        indexes.position(schema).filter(|_| !is_written).map(|at| indexes.active[at].used_ms)
    }

    /// The keys of an index's documents. `None` unless the index is up to date.
    pub(crate) fn indexed_keys(&self, schema: &Schema) -> Option<impl Iterator<Item = &[u8]>> {
        let indexes = self.index_used_ms(schema).and(self.indexes.as_ref())?;
        let ActiveIndex { index, backfill, .. } = &indexes.active[indexes.position(schema)?];
        (backfill.is_none() && index.is_finished()).then(|| index.keys())
    }

    /// Backfills, compacts and frees indexes. Work is left if the time or memory budget is spent.
    pub fn maintain_indexes(
        &mut self,
        catalog: &Catalog,
        budget: &mut Budget,
        spare_bytes: &mut usize,
    ) {
        self.with_indexes(catalog, |indexes, keys| indexes.maintain(keys, budget, spare_bytes));
        self.indexes
            .iter_mut()
            .filter(|it| it.active.is_empty())
            .for_each(|it| it.retire_children());
        self.indexes.take_if(|it| it.active.is_empty() && it.retired.is_empty());
    }

    /// Fault injection, for the simulator.
    #[doc(hidden)]
    pub fn drop_index_changes(&mut self) {
        self.indexes.iter_mut().for_each(|it| it.queue.clear());
    }

    #[inline]
    pub(crate) fn reindex(&mut self, db: u16, key: &[u8]) {
        if let Some(indexes) = &mut self.indexes {
            indexes.queue_change(db, key);
        }
    }

    pub(crate) fn reindex_all(&mut self, db: u16) {
        if let Some(indexes) = self.indexes.as_mut().filter(|_| db == 0) {
            indexes.is_reset = true;
            indexes.is_idle = false;
            indexes.retire_children();
        }
    }

    pub fn index_bytes(&self) -> usize {
        self.indexes.as_ref().map_or(0, |it| it.bytes)
    }

    /// Calls `update` unless the indexes are idle, and accounts for their memory.
    fn with_indexes(&mut self, catalog: &Catalog, update: impl FnOnce(&mut Indexes, &Keys<'_>)) {
        if self.indexes.is_none() && catalog.schemas().len() == 0 {
            return;
        }
        let indexes = self.indexes.get_or_insert_default();
        let (before, is_redefined) = (indexes.bytes, !Arc::ptr_eq(&indexes.table, &catalog.table));
        indexes.update(catalog, &self.databases[0], update);
        self.data_bytes = self.data_bytes + indexes.bytes - before;
        if is_redefined {
            // The documents of a dropped index may go to disk.
            self.retry_offloading();
        }
    }

    /// Builds the indexes of the shards that this one is divided for, and keeps them current.
    pub fn index_children(&mut self, catalog: &Catalog, budget: &mut Budget) {
        let Some(Indexes { children: Some((_, indexes)), now_ms, .. }) =
            self.indexes.as_deref_mut()
        else {
            return;
        };
        for (indexes, part) in indexes.iter_mut().zip(self.databases[0].table.parts()) {
            indexes.now_ms = *now_ms;
            indexes.update(catalog, part, |indexes, keys| {
                let mut unlimited = usize::MAX;
                indexes.index_queued(keys, budget);
                indexes.maintain(keys, budget, &mut unlimited);
            });
        }
    }

    /// The children have indexes only while all keys are in their parts.
    pub(crate) fn divide_indexes(&mut self, children: Option<&Children>) {
        let Some(indexes) = &mut self.indexes else { return };
        let children = children.filter(|it| self.databases[0].table.undivided_len(it) == 0);
        if indexes.children.as_ref().map(|(current, _)| current) != children {
            indexes.retire_children();
            indexes.children = children
                .map(|it| (it.clone(), it.ids.clone().map(|_| Indexes::default()).collect()));
        }
    }

    pub(crate) fn unindexed_child_keys(&self) -> usize {
        let Some(indexes) = self.indexes.as_ref().filter(|it| !it.active.is_empty()) else {
            return 0;
        };
        let Some((_, children)) = &indexes.children else { return self.databases[0].len() };
        let unindexed = |(child, part): (&Indexes, &Database)| {
            let backfills = child.active.iter().flat_map(|it| &it.backfill);
            let unread = backfills.map(|it| part.len().saturating_sub(it.keys_read).max(1));
            unread.sum::<usize>().checked_div(child.active.len()).unwrap_or(part.len())
        };
        children.iter().zip(self.databases[0].table.parts()).map(unindexed).sum()
    }

    /// Whether an index covers a key of database 0.
    pub(crate) fn is_indexed(&self, entry: &Entry) -> bool {
        self.indexes.as_ref().is_some_and(|it| {
            super::documents::is_document(entry) && it.prefixes.covers(entry.key())
        })
    }

    /// The cold documents that backfills wait for.
    pub(crate) fn awaited_documents(&self) -> impl Iterator<Item = &Entry> {
        let children = self.indexes.iter().flat_map(|it| &it.children).flat_map(|it| &it.1);
        let all = self.indexes.as_deref().into_iter().chain(children);
        let backfills =
            all.flat_map(|it| it.busy.iter().filter_map(|at| it.active[*at].backfill.as_ref()));
        let table = &self.databases[0].table;
        backfills
            .flat_map(|it| &it.cold)
            .filter_map(|key| table.get(table.hash(key), key))
            .filter(|it| it.is_cold())
    }

    pub fn is_backfilling(&self) -> bool {
        self.indexes.iter().flat_map(|it| &it.active).any(|it| it.backfill.is_some())
    }
}

impl ShardQuery {
    /// Runs one slice. `None` if time or the memory for a backfill ends first. The catalog must
    /// have the request's index.
    pub fn run(
        &mut self,
        (shard, shard_count): (&mut Shard, usize),
        catalog: &Catalog,
        (request, statistics, cutoff): (&Request, &[f64], &mut Cutoff),
        now_ms: i64,
        (budget, spare_bytes): (&mut Budget, &mut usize),
    ) -> search::Result<Option<Partial>> {
        if let Some(query) = request.payload() {
            return self.labels.run(query, (shard, shard_count), now_ms, budget);
        }
        shard.set_index_time(now_ms);
        shard.with_indexes(catalog, |indexes, keys| {
            indexes.index_queued(keys, budget);
            if let Some(at) = indexes.position(&request.schema) {
                indexes.active[at].run_backfill(keys, budget, spare_bytes);
            }
        });
        shard.observe_all();
        let indexes = shard.indexes.as_mut().ok_or(super::catalog::UNKNOWN)?;
        let at = indexes.position(&request.schema).ok_or(super::catalog::UNKNOWN)?;
        indexes.active[at].used_ms = now_ms;
        let table = &shard.databases[0].table;
        let is_current = indexes.remove_expired_fields(at, &Keys { table, now_ms }, budget);
        let ActiveIndex { index, backfill, .. } = &indexes.active[at];
        let is_partial = backfill.is_some() || !index.is_finished() || !is_current;
        if !indexes.queue.is_empty() || is_partial && request.command != Command::Info {
            return Ok(None);
        }
        while let Some(request) = request.scans(statistics).get(self.scans_done) {
            let view = View { request, index, source: &Keys { table, now_ms } };
            let statistics = if self.scans_done == 0 { statistics } else { &[] };
            self.scan.take_if(|scan| !scan.is_valid_for(index));
            // The scan's snapshot pins old index data. Eviction cannot free that, so the query
            // fails if it pins too much.
            let retained_max = RETAINED_BYTES_MIN.max(*spare_bytes / shard_count);
            if self.scan.as_ref().is_some_and(|scan| scan.retained_bytes(index) > retained_max) {
                return Err(SNAPSHOT_TOO_LARGE.into());
            }
            let scan = self.scan.get_or_insert_with(|| {
                let mut scan = Box::new(Scan::new(view, statistics, shard_count, now_ms));
                scan.run_first_steps(request);
                scan
            });
            let Some(result) = scan.run(view, cutoff, budget)? else { return Ok(None) };
            self.result.merge(result);
            self.scan = None;
            self.scans_done += 1;
        }
        let mut result = std::mem::take(self).result;
        if request.command == Command::Info {
            let unread =
                backfill.as_ref().map_or(0, |it| table.len().saturating_sub(it.keys_read).max(1));
            result.counts.extend([table.len() as f64, unread as f64]);
        }
        Ok(Some(result))
    }

    pub fn memory_bytes(&self) -> usize {
        self.result.bytes()
            + self.labels.bytes()
            + self.scan.as_ref().map_or(0, |scan| scan.memory_bytes())
    }
}
