//! Iterates over a snapshot of a shard, in bounded slices, while the shard keeps changing.
//!
//! Every key is taken (visited) once: when the walk reaches it, or before the first change to the
//! key or to its table segment's layout (`table/walk.rs`). A small value is written at once. A
//! large value is only announced by a begin record; it then copies on write (`value/walk.rs`,
//! `text.rs`) and is written in pieces. A database's *origin* is its number when the walk began.
//! A large extension value is written from a snapshot instead, and never appears in `walks`.
//!
//! Invariant: a key is in `walks` exactly while its large value is announced, not fully written,
//! and stored under that key in the database of that origin.

use std::collections::BTreeMap;

use super::contents::Contents;
use super::output::Output;
use super::record::{self, Head};
use super::text::TextWalk;
use crate::image;
use crate::keyspace::databases::Databases;
use crate::keyspace::entry::{Entry, Value, ValueMut, ValueRef};
use crate::keyspace::shard::Database;
use crate::limits::{CHECKPOINT_BLOCK_BYTES, CHECKPOINT_WHOLE_BYTES_MAX};
use crate::system::Records;
use crate::types::Extension;
use crate::types::image::Pieces;
use crate::value::limits::EncodingLimits;
use crate::value::walk::Piece;

mod stored;

/// Fixed budget cost per key and per table segment: for small keys, lookups dominate.
const KEY_WORK_BYTES: usize = 64;
const SEGMENT_WORK_BYTES: usize = 64;

/// How a slice ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Progress {
    /// The budget is used up.
    More,
    /// The output buffer is full, or cold values are being read. Take blocks first.
    Full,
    /// Everything is written, but blocks may remain buffered.
    Done,
}

/// A large value that is being written.
#[derive(Debug)]
struct ValueWalk {
    id: u64,
    /// Elements not yet written.
    left: u64,
    /// Set for a string.
    text: Option<TextWalk>,
}

pub(crate) struct Walker {
    index: u64,
    contents: Contents,
    /// Keys taken so far.
    taken: Contents,
    output: Output,
    /// The system records, and the position of the next, until all are written.
    system: Option<(Records, usize)>,
    /// The origins that are not done. The last is the current one, and has the table cursor.
    origins: Vec<u16>,
    cursor: u64,
    /// Large values still in the keyspace, by database origin and current key.
    walks: BTreeMap<u16, BTreeMap<Box<[u8]>, ValueWalk>>,
    /// Large values that were deleted or replaced meanwhile.
    orphans: Vec<(ValueWalk, Value)>,
    /// Memory used by `orphans`.
    orphan_bytes: usize,
    /// Large extension values, with their ids.
    snapshots: Vec<(u64, Pieces)>,
    /// Databases that were flushed meanwhile, by origin.
    flushed: BTreeMap<u16, Database>,
    last_id: u64,
    /// Work done in the current slice or, between slices, forced by writes.
    work: usize,
    scratch: Vec<u8>,
    /// A value did not yield the announced elements, so the output is invalid.
    broken: bool,
    pub(crate) stored: stored::Stored,
}

/// Data that the walk no longer needs, to be freed incrementally.
pub(crate) enum Left {
    Value(Value),
    Database(Database),
    Snapshot(Extension),
}

impl Walker {
    /// Begins a walk over the databases as of log index `index`.
    pub(crate) fn begin(index: u64, databases: &mut Databases, system: &Records) -> Walker {
        let (mut contents, mut origins) = (Contents::default(), Vec::new());
        for (db, database) in databases.iter_mut() {
            contents.add(db, database.len() as u64);
            origins.push(db);
            database.checkpoint_db = Some(db);
            assert!(database.table.parts().is_empty(), "a divided shard has no checkpoints");
            database.table.main.begin_walk();
        }
        origins.reverse();
        Walker {
            index,
            contents,
            taken: Contents::default(),
            output: Output::default(),
            system: (system.revision() > 0).then(|| (system.clone(), 0)),
            origins,
            cursor: 0,
            walks: BTreeMap::new(),
            orphans: Vec::new(),
            orphan_bytes: 0,
            snapshots: Vec::new(),
            flushed: BTreeMap::new(),
            last_id: 0,
            work: 0,
            scratch: Vec::new(),
            broken: false,
            stored: Default::default(),
        }
    }

    pub(crate) fn index(&self) -> u64 {
        self.index
    }

    pub(crate) fn contents(&self) -> &Contents {
        &self.contents
    }

    pub(crate) fn keys_taken(&self) -> u64 {
        self.taken.keys.iter().sum()
    }

    pub(crate) fn output(&mut self) -> &mut Output {
        &mut self.output
    }

    /// Memory of deleted data that the walk still needs.
    pub(crate) fn kept_bytes(&self) -> usize {
        self.orphan_bytes + self.flushed.values().map(Database::memory_bytes).sum::<usize>()
    }

    /// Whether the whole snapshot was written.
    pub(crate) fn is_sound(&self) -> bool {
        !self.broken
            && !self.stored.is_waiting()
            && self.taken == self.contents
            && self.origins.is_empty()
            && self.orphans.is_empty()
            && self.snapshots.is_empty()
            && self.walks.values().all(BTreeMap::is_empty)
    }

    /// Bytes of work forced by writes since the last slice or call.
    pub(crate) fn take_forced_bytes(&mut self) -> usize {
        std::mem::take(&mut self.work)
    }

    /// Does about `budget_bytes` of work. Appends data that can be freed to `left`.
    pub(crate) fn slice(
        &mut self,
        databases: &mut Databases,
        limits: &EncodingLimits,
        budget_bytes: usize,
        left: &mut Vec<Left>,
    ) -> Progress {
        let forced = std::mem::take(&mut self.work);
        let progress = loop {
            if self.work >= budget_bytes {
                break Progress::More;
            }
            if self.output.is_full() || self.stored.is_full() {
                break Progress::Full;
            }
            let stepped = self.step_system()
                || self.step_orphan(limits, left)
                || self.step_snapshot(left)
                || self.step_value(databases, limits)
                || self.step_table(databases, budget_bytes, left);
            if !stepped && self.stored.is_waiting() {
                break Progress::Full;
            }
            if !stepped {
                self.output.seal();
                break Progress::Done;
            }
        };
        self.work = forced;
        progress
    }

    fn step_system(&mut self) -> bool {
        let Some((records, first)) = self.system.take() else { return false };
        let mut next = None;
        self.work +=
            self.output.put(|out| next = records.write_from(first, CHECKPOINT_BLOCK_BYTES, out));
        self.system = next.map(|next| (records, next));
        true
    }

    fn step_orphan(&mut self, limits: &EncodingLimits, left: &mut Vec<Left>) -> bool {
        let Some((mut walk, mut value)) = self.orphans.pop() else { return false };
        self.orphan_bytes -= value.memory_bytes();
        if self.write_piece(&mut walk, value.as_mut(), limits) {
            self.orphan_bytes += value.memory_bytes();
            self.orphans.push((walk, value));
        } else {
            left.push(Left::Value(value));
        }
        true
    }

    fn step_snapshot(&mut self, left: &mut Vec<Left>) -> bool {
        let Some((id, mut pieces)) = self.snapshots.pop() else { return false };
        let piece = pieces.next_piece();
        self.work += self.output.put(|out| record::put_piece(out, id, &piece));
        if piece.elements == 0 {
            self.snapshots.push((id, pieces));
        } else {
            self.work += self.output.put(|out| record::put_end(out, id));
            left.push(Left::Snapshot(pieces.into_snapshot()));
        }
        true
    }

    fn step_value(&mut self, databases: &mut Databases, limits: &EncodingLimits) -> bool {
        let Some(mut walks) = self.walks.first_entry() else { return false };
        let origin = *walks.key();
        let Some((key, mut walk)) = walks.get_mut().pop_first() else {
            walks.remove();
            return true;
        };
        // Moved out temporarily, so that `self` can be borrowed.
        let mut flushed = std::mem::take(&mut self.flushed);
        let database = find(origin, databases, &mut flushed);
        let entry = database.and_then(|database| {
            let Database { table, entry_bytes, .. } = database;
            table.get_mut(table.hash(&key), &key).map(|entry| (entry, entry_bytes))
        });
        match entry {
            Some((entry, entry_bytes)) => {
                *entry_bytes -= entry.memory_bytes();
                if self.write_piece(&mut walk, entry.representation_mut(), limits) {
                    self.walks.entry(origin).or_default().insert(key, walk);
                }
                *entry_bytes += entry.memory_bytes();
            }
            None => self.broken = true,
        }
        self.flushed = flushed;
        true
    }

    fn step_table(
        &mut self,
        databases: &mut Databases,
        budget_bytes: usize,
        left: &mut Vec<Left>,
    ) -> bool {
        let Some(&origin) = self.origins.last() else { return false };
        let mut flushed = std::mem::take(&mut self.flushed);
        let next = match find(origin, databases, &mut flushed) {
            Some(database) => {
                self.work += SEGMENT_WORK_BYTES;
                database.table.main.walk_slice(self.cursor, |entry| {
                    self.take(origin, entry);
                    self.work < budget_bytes && !self.output.is_full() && !self.stored.is_full()
                })
            }
            None => {
                self.broken = true;
                None
            }
        };
        self.flushed = flushed;
        match next {
            Some(cursor) => self.cursor = cursor,
            // Finish this database's large values first.
            None if self.walks.contains_key(&origin) => {}
            None => {
                self.origins.pop();
                self.cursor = 0;
                if let Some(database) = self.flushed.remove(&origin) {
                    left.push(Left::Database(database));
                } else if let Some(database) = find(origin, databases, &mut self.flushed) {
                    database.table.main.end_walk();
                }
            }
        }
        true
    }

    /// Call before changing a key.
    #[cold]
    pub(crate) fn before_change(&mut self, database: &mut Database, hash: u64, key: &[u8]) {
        let Some(origin) = database.checkpoint_db else { return };
        database.table.main.visit_before(hash, key, |entry| self.take(origin, entry));
    }

    /// Writes a key as it is now, or announces it if it is large.
    fn take(&mut self, origin: u16, entry: &mut Entry) {
        self.taken.add(origin, 1);
        self.work += KEY_WORK_BYTES;
        if !self.take_stored(origin, entry)
            && let Some(walk) = self.write_or_announce(origin, entry.expires_at_ms(), entry)
        {
            self.walks.entry(origin).or_default().insert(entry.key().into(), walk);
        }
    }

    /// Returns the walk of a large value, which must stay available.
    #[inline]
    fn write_or_announce(
        &mut self,
        origin: u16,
        expires_at_ms: Option<i64>,
        entry: &mut Entry,
    ) -> Option<ValueWalk> {
        let announced = self.announce(entry);
        let value = entry.resident().expect("a cold value is taken by its reference");
        let head = Head { db: origin, expires_at_ms, key: entry.key() };
        let kind = image::kind_of(value);
        if let Some((walk, total)) = announced {
            self.work += self.output.put(|out| record::put_begin(out, head, walk.id, kind, total));
            let ValueRef::Extension(value) = value else { return Some(walk) };
            self.snapshots.push((walk.id, Pieces::new(value)));
            return None;
        }
        let mut scratch = std::mem::take(&mut self.scratch);
        let content = match value {
            ValueRef::Embedded(text) => text,
            ValueRef::Raw(text) => text,
            value => {
                scratch.clear();
                image::write_content(value, &mut scratch);
                &scratch
            }
        };
        self.work += self.output.put(|out| record::put_whole(out, kind, head, content));
        self.scratch = scratch;
        None
    }

    /// Begins the walk of a value if it is a large one.
    fn announce(&mut self, entry: &mut Entry) -> Option<(ValueWalk, u64)> {
        let max = CHECKPOINT_WHOLE_BYTES_MAX;
        let mut text = None;
        let (begun, total) = match entry.representation_mut() {
            ValueMut::Integer(_) | ValueMut::Embedded(_) | ValueMut::EmbeddedHash => (false, 0),
            ValueMut::Raw(bytes) => {
                text = (bytes.len() > max).then(|| TextWalk::new(bytes.len()));
                (text.is_some(), bytes.len())
            }
            ValueMut::List(list) => (list.plain_bytes() > max && list.begin_walk(), list.len()),
            ValueMut::Set(set) => (set.memory_bytes() > max && set.begin_walk(), set.len()),
            ValueMut::Hash(hash) => (hash.memory_bytes() > max && hash.begin_walk(), hash.len()),
            ValueMut::ZSet(zset) => (zset.memory_bytes() > max && zset.begin_walk(), zset.len()),
            ValueMut::Extension(value) => (value.memory_bytes() > max, 1),
            ValueMut::Stream(stream) => {
                (stream.memory_bytes() > max && stream.begin_walk(), stream.len() + 1)
            }
            ValueMut::ExpiringHash(hash) => {
                (hash.memory_bytes() > max && hash.begin_walk(), hash.element_count())
            }
            ValueMut::ExpiringSet(set) => {
                (set.memory_bytes() > max && set.begin_walk(), set.element_count())
            }
        };
        if !begun {
            return None;
        }
        self.last_id += 1;
        let walk = ValueWalk { id: self.last_id, left: total as u64, text };
        Some((walk, total as u64))
    }

    /// Writes the next piece of a value. Returns false when none is left.
    fn write_piece(
        &mut self,
        walk: &mut ValueWalk,
        mut value: ValueMut<'_>,
        limits: &EncodingLimits,
    ) -> bool {
        match next_piece(walk, &mut value) {
            Some(piece) => {
                walk.left = walk.left.wrapping_sub(piece.elements);
                self.work += self.output.put(|out| record::put_piece(out, walk.id, &piece));
                true
            }
            None => {
                self.broken |= walk.left != 0;
                end_walk(value, limits);
                self.work += self.output.put(|out| record::put_end(out, walk.id));
                false
            }
        }
    }

    /// Part of a string is about to be overwritten.
    pub(crate) fn before_patch(
        &mut self,
        database: &Database,
        key: &[u8],
        text: &[u8],
        range: std::ops::Range<usize>,
    ) {
        if let Some(walk) = self.walks_of(database).and_then(|walks| walks.get_mut(key))
            && let Some(walk) = &mut walk.text
        {
            walk.copy_before(text, range.start, range.end);
        }
    }

    /// Retains a deleted value that is not fully written, or else returns it.
    pub(crate) fn keep(&mut self, database: &Database, key: &[u8], value: Value) -> Option<Value> {
        match self.walks_of(database).and_then(|walks| walks.remove(key)) {
            Some(walk) => {
                self.orphan_bytes += value.memory_bytes();
                self.orphans.push((walk, value));
                None
            }
            None => Some(value),
        }
    }

    pub(crate) fn rename(&mut self, database: &Database, from: &[u8], to: &[u8]) {
        if let Some(walks) = self.walks_of(database)
            && let Some(walk) = walks.remove(from)
        {
            walks.insert(to.into(), walk);
        }
    }

    /// Writes the rest of a value that is leaving its database or shard. This is not sliced, since
    /// the move logs the whole value anyway.
    pub(crate) fn settle(
        &mut self,
        database: &Database,
        key: &[u8],
        value: &mut Value,
        limits: &EncodingLimits,
    ) {
        if let Some(mut walk) = self.walks_of(database).and_then(|walks| walks.remove(key)) {
            while self.write_piece(&mut walk, value.as_mut(), limits) {}
        }
    }

    /// Retains a flushed database that is not fully written, or else returns it.
    pub(crate) fn keep_database(&mut self, database: Database) -> Option<Database> {
        match database.checkpoint_db.zip(self.origins.last()) {
            Some((origin, current)) if origin >= *current => self.flushed.insert(origin, database),
            _ => Some(database),
        }
    }

    fn walks_of(&mut self, database: &Database) -> Option<&mut BTreeMap<Box<[u8]>, ValueWalk>> {
        self.walks.get_mut(&database.checkpoint_db?)
    }

    /// Ends the walk, finished or not.
    pub(crate) fn end(self, databases: &mut Databases, limits: &EncodingLimits) -> Vec<Left> {
        let mut flushed = self.flushed;
        for (origin, walks) in self.walks {
            for (key, _) in walks {
                let Some(database) = find(origin, databases, &mut flushed) else { continue };
                let Database { table, entry_bytes, .. } = database;
                if let Some(entry) = table.get_mut(table.hash(&key), &key) {
                    *entry_bytes -= entry.memory_bytes();
                    end_walk(entry.representation_mut(), limits);
                    *entry_bytes += entry.memory_bytes();
                }
            }
        }
        for (_, database) in databases.iter_mut() {
            database.checkpoint_db = None;
            database.table.main.end_walk();
        }
        let values = self.orphans.into_iter().map(|(_, value)| Left::Value(value));
        let snapshots = self.snapshots.into_iter().map(|it| Left::Snapshot(it.1.into_snapshot()));
        values.chain(snapshots).chain(flushed.into_values().map(Left::Database)).collect()
    }
}

/// Finds the database that had number `origin` when the walk began.
fn find<'a>(
    origin: u16,
    databases: &'a mut Databases,
    flushed: &'a mut BTreeMap<u16, Database>,
) -> Option<&'a mut Database> {
    let has_origin = |database: &Database| database.checkpoint_db == Some(origin);
    if has_origin(&databases[origin]) {
        return Some(&mut databases[origin]);
    }
    let swapped = databases.iter_mut().map(|(_, database)| database);
    flushed.get_mut(&origin).into_iter().chain(swapped).find(|database| has_origin(database))
}

fn next_piece(walk: &mut ValueWalk, value: &mut ValueMut<'_>) -> Option<Piece> {
    match value {
        ValueMut::Integer(_) | ValueMut::Embedded(_) | ValueMut::EmbeddedHash => None,
        ValueMut::Extension(_) => None,
        ValueMut::Raw(text) => walk.text.as_mut()?.next_piece(text),
        ValueMut::List(list) => list.next_piece(),
        ValueMut::Set(set) => set.next_piece(),
        ValueMut::Hash(hash) => hash.next_piece(),
        ValueMut::ZSet(zset) => zset.next_piece(),
        ValueMut::Stream(stream) => stream.next_piece(),
        ValueMut::ExpiringHash(hash) => hash.next_piece(),
        ValueMut::ExpiringSet(set) => set.next_piece(),
    }
}

fn end_walk(value: ValueMut<'_>, limits: &EncodingLimits) {
    match value {
        ValueMut::Integer(_) | ValueMut::Embedded(_) | ValueMut::EmbeddedHash => {}
        ValueMut::Raw(_) | ValueMut::Extension(_) => {}
        ValueMut::List(list) => list.end_walk(limits),
        ValueMut::Set(set) => set.end_walk(),
        ValueMut::Hash(hash) => hash.end_walk(),
        ValueMut::ZSet(zset) => zset.end_walk(),
        ValueMut::Stream(stream) => stream.end_walk(),
        ValueMut::ExpiringHash(hash) => hash.end_walk(),
        ValueMut::ExpiringSet(set) => set.end_walk(),
    }
}
