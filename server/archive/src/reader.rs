//! Reads the log objects cut by cut, for the standby, the change feed and the mirror.
//!
//! Invariant: an entry is returned only once a cut that covers it is in the store. Each shard's
//! entries are returned once, in order, and none is skipped without an error that is a gap
//! ([`Error::is_gap`]).
//!
//! A cut is a consistent restore point: one log index per shard. A base is a full backup.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;
use faults::Fault;
use serde::{Deserialize, Serialize};

use crate::catalogue::{Base, Catalogue, Cut, End, Head, log_name};
use crate::limits::{HEAD_BYTES, IDLE_READS_PER_LISTING, OBJECT_BYTES, READ_AHEAD_BYTES_MAX};
use crate::object::{self, Kind, Record};
use crate::split::were_split;
use crate::store::ObjectStore;
use crate::{Error, ErrorKind, Result};

/// A position between two cuts. With an index for each shard, a reader can resume from it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Cursor {
    /// The number of the last cut that was read.
    pub cut: u64,
    /// The first log objects that may have the next cut, and later entries.
    pub cut_object: u64,
    pub entry_object: u64,
}

pub struct Entry {
    pub shard: u16,
    pub index: u64,
    /// Shares the memory of its log object.
    pub effects: Bytes,
}

/// The unread entries of a log object, by shard.
type Unread = Vec<VecDeque<Entry>>;

pub struct Reader {
    cluster: String,
    cursor: Cursor,
    indexes: Vec<u64>,
    cuts: VecDeque<Cut>,
    /// Entries are missing after the last of `cuts`.
    has_gap: bool,
    next_head: u64,
    next_body: u64,
    /// The first object with entries after the current cut, among those visited for it.
    first_unread: Option<u64>,
    cache: BTreeMap<u64, (usize, Unread)>,
    /// Lowers [`READ_AHEAD_BYTES_MAX`].
    pub(crate) read_ahead_bytes: usize,
    idle_reads: u64,
}

impl Cursor {
    /// The position after `cut`. Use it with the cut's indexes.
    pub fn after(store: &dyn ObjectStore, catalogue: &Catalogue, cut: &Cut) -> Result<Cursor> {
        let base = catalogue.bases.iter().rfind(|base| base.from.number <= cut.point.number);
        let mut objects = base.map_or(0, |base| base.first_object)..cut.point.object;
        while !objects.is_empty() {
            let middle = objects.start.midpoint(objects.end);
            let shards = Head::fetch(store, middle)?.catalogue.shards;
            match shards.iter().zip(&cut.indexes).any(|(shard, index)| shard.index > *index) {
                true => objects.end = middle,
                false => objects.start = middle + 1,
            }
        }
        let (cut, cut_object) = (cut.point.number, cut.point.object);
        Ok(Cursor { cut, cut_object, entry_object: objects.end })
    }

    /// For use with the base's image indexes. The next cut is the first that the base serves.
    pub fn from_base(base: &Base) -> Cursor {
        let cut = base.from.number.saturating_sub(1);
        Cursor { cut, cut_object: base.from.object, entry_object: base.first_object }
    }
}

impl Reader {
    /// Reads the entries after `indexes`. With `u64::MAX` a shard is left out.
    pub fn new(cluster: &str, cursor: Cursor, indexes: Vec<u64>) -> Reader {
        Reader {
            cluster: cluster.into(),
            cursor,
            indexes,
            cuts: VecDeque::new(),
            has_gap: false,
            next_head: cursor.cut_object,
            next_body: cursor.entry_object,
            first_unread: None,
            cache: BTreeMap::new(),
            read_ahead_bytes: usize::MAX,
            idle_reads: 0,
        }
    }

    pub fn cursor(&self) -> Cursor {
        self.cursor
    }

    /// By shard: the last entry returned.
    pub fn indexes(&self) -> &[u64] {
        &self.indexes
    }

    /// The cut after the cursor, until its entries are read. `None` if it is not stored yet.
    pub fn next_cut(&mut self, store: &dyn ObjectStore) -> Result<Option<&Cut>> {
        while self.cuts.is_empty() {
            if self.has_gap {
                let cut = self.cursor.cut;
                let text = format!("the archive has a gap after cut {cut}");
                return Err(Error::new(ErrorKind::Gap, text));
            }
            let Some(Head { mut cuts, catalogue }) = self.read_next_head(store)? else { break };
            let ended = catalogue.ranges.last().filter(|range| range.end == End::Gap);
            if let Some(range) = ended.filter(|_| !Fault::ReaderSkipsGap.is_injected()) {
                cuts.retain(|cut| cut.point.number <= range.last.number);
                self.has_gap = true;
            }
            self.cuts.extend(cuts.into_iter().filter(|cut| cut.point.number > self.cursor.cut));
            self.next_head += 1;
        }
        Ok(self.cuts.front())
    }

    /// The time of the cut that `next_cut` returned, until its entries are read.
    pub(crate) fn next_cut_ms(&self) -> Option<i64> {
        self.cuts.front().map(|cut| cut.point.time_ms)
    }

    /// One object's entries up to the cut that `next_cut` returned. `None` once all are read: the
    /// cursor is then after that cut.
    pub fn next_entries(&mut self, store: &dyn ObjectStore) -> Result<Option<Vec<Entry>>> {
        let (Some(cut), number) = (self.cuts.front(), self.next_body) else { return Ok(None) };
        if number > cut.point.object {
            let entry_object = self.first_unread.take().unwrap_or(number);
            self.cursor =
                Cursor { cut: cut.point.number, cut_object: cut.point.object, entry_object };
            self.cache = self.cache.split_off(&entry_object);
            self.next_body = entry_object;
            self.cuts.pop_front();
            return Ok(None);
        }
        let (bytes, mut unread) = match self.cache.remove(&number) {
            Some(cached) => cached,
            None => self.decode(number, &store.require(&log_name(number))?)?.1,
        };
        let mut entries = Vec::new();
        for ((queue, last), through) in unread.iter_mut().zip(&mut self.indexes).zip(&cut.indexes) {
            for entry in queue.drain(..queue.partition_point(|it| it.index <= *through)) {
                // Spread leaders may repeat entries.
                if entry.index > *last {
                    *last = entry.index;
                    entries.push(entry);
                }
            }
        }
        if unread.iter().any(|queue| !queue.is_empty()) {
            self.first_unread.get_or_insert(number);
        }
        self.cache_object(number, (bytes, unread));
        self.next_body += 1;
        Ok(Some(entries))
    }

    /// The object's entries are read too, unless a full object's worth already waits for its cut.
    fn read_next_head(&mut self, store: &dyn ObjectStore) -> Result<Option<Head>> {
        let (number, name) = (self.next_head, log_name(self.next_head));
        let cached_bytes: usize = self.cache.values().map(|(bytes, _)| bytes).sum();
        let is_head_only = cached_bytes >= self.read_ahead_bytes.min(OBJECT_BYTES);
        let first_bytes = is_head_only.then_some(HEAD_BYTES);
        let Some(bytes) = self.poll(store, first_bytes)? else { return Ok(None) };
        if is_head_only {
            let head = object::head(&name, &bytes).or_else(|_| object::fetch_head(store, &name))?;
            return self.check_head(number, head).map(Some);
        }
        let (head, unread) = self.decode(number, &bytes)?;
        self.cache_object(number, unread);
        Ok(Some(head))
    }

    /// Fetches the next object. An occasional listing tells a future object from a lost one.
    fn poll(
        &mut self,
        store: &dyn ObjectStore,
        first_bytes: Option<u64>,
    ) -> Result<Option<Vec<u8>>> {
        let name = log_name(self.next_head);
        let bytes = store.get(&name, first_bytes)?;
        if bytes.is_none() && self.idle_reads.is_multiple_of(IDLE_READS_PER_LISTING) {
            // Only a long wait justifies a search beyond the next objects.
            let is_thorough = self.idle_reads.is_multiple_of(IDLE_READS_PER_LISTING.pow(2));
            let known =
                self.next_head.checked_sub(1).filter(|_| self.idle_reads == 0 || !is_thorough);
            let count = Catalogue::newest_number_near(store, known)?.map_or(0, |newest| newest + 1);
            if count > self.next_head {
                return Ok(Some(store.require(&name)?));
            } else if count < self.next_head {
                let why = "the archive's newest objects are gone: it was emptied or replaced, or \
                           this is an older copy of it";
                return Err(why.into());
            }
        }
        self.idle_reads += u64::from(bytes.is_none());
        Ok(bytes)
    }

    fn check_head(&self, number: u64, head: Head) -> Result<Head> {
        let (name, count) = (log_name(number), self.indexes.len());
        let head = head.checked(number)?;
        let stored_count = head.catalogue.shards.len();
        if head.catalogue.cluster == self.cluster && stored_count > count {
            return Err(Error::new(ErrorKind::Split, were_split(count, stored_count)));
        }
        let has_all_shards = |cut: &Cut| [cut.indexes.len(), cut.keys.len()] == [count; 2];
        if head.catalogue.cluster != self.cluster || !head.cuts.iter().all(has_all_shards) {
            return Err(format!("the object {name} belongs to other data").into());
        }
        Ok(head)
    }

    fn decode(&self, number: u64, bytes: &[u8]) -> Result<(Head, (usize, Unread))> {
        let (name, count) = (log_name(number), self.indexes.len());
        let (head, body) = object::open(&name, bytes)?;
        let head = self.check_head(number, head)?;
        let mut unread: Unread = (0..count).map(|_| VecDeque::new()).collect();
        let body = Bytes::from(body);
        let mut rest = &body[..];
        while !rest.is_empty() {
            let Record { shard, index, bytes, .. } = Record::take(&mut rest)
                .filter(|it| it.kind == Kind::Entry && usize::from(it.shard) < count)
                .ok_or_else(|| Error::corrupt(&name).prefixed("a record of "))?;
            if index > self.indexes[usize::from(shard)] {
                let effects = body.slice_ref(bytes);
                unread[usize::from(shard)].push_back(Entry { shard, index, effects });
            }
        }
        Ok((head, (body.len(), unread)))
    }

    /// An object that exceeds the cache is fetched again.
    fn cache_object(&mut self, number: u64, (bytes, unread): (usize, Unread)) {
        let bytes = if unread.iter().all(VecDeque::is_empty) { 0 } else { bytes };
        let earlier: usize = self.cache.range(..number).map(|(_, (bytes, _))| bytes).sum();
        if earlier < self.read_ahead_bytes.min(READ_AHEAD_BYTES_MAX) {
            self.cache.insert(number, (bytes, unread));
        }
    }
}
