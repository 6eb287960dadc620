//! The keys of one database in a shard. Before a split, the keys move gradually into *parts*, one
//! for each new shard, while commands keep running (ADR 95).
//!
//! Invariant: a key is either in the main table or in the part for its slot. A part's counts,
//! deadlines and timers cover all its keys, except the key that `get_mut` returned last.

use std::ops::Range;

use super::entry::Entry;
use super::series::index::terms_of;
use super::shard::Database;
use crate::defrag::relocate_fields;
use crate::hash::Hasher64;
use crate::slot::{shard_of_slot, slot_of};
use crate::table::{CURSOR_BITS, STOP_STEP, SegmentView, Table, scan_together};

pub(crate) struct KeyTable {
    /// Holds all keys unless there are parts. Checkpoints read and load only this table.
    pub main: Table<Entry>,
    parts: Option<Box<Parts>>,
}

/// The shards that one shard is split into.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Children {
    pub ids: Range<usize>,
    /// The total number of shards after the split.
    pub shard_count: usize,
}

/// Identifies a segment by its table's number (0 for the main table) and any hash in the segment.
pub(crate) type SegmentId = (usize, u64);

struct Parts {
    children: Children,
    databases: Vec<Database>,
    /// Whether the split was abandoned, so that keys are moving back to the main table.
    is_merging: bool,
    /// The part, hash and key of the entry that `get_mut` returned last, and that may have changed.
    borrowed: Option<(usize, u64)>,
    borrowed_key: Vec<u8>,
    /// Sums over the parts' tables.
    len: usize,
    table_bytes: usize,
    moved_segments: u64,
}

impl Children {
    /// The position in `ids` of the child that will own this key.
    pub(crate) fn position_of(&self, key: &[u8]) -> usize {
        let id = shard_of_slot(slot_of(key), self.shard_count);
        id.clamp(self.ids.start, self.ids.end - 1) - self.ids.start
    }
}

impl KeyTable {
    pub(crate) fn new(hasher: Hasher64) -> KeyTable {
        KeyTable { main: Table::new(hasher), parts: None }
    }

    pub(crate) fn hasher(&self) -> &Hasher64 {
        self.main.hasher()
    }

    #[inline]
    pub(crate) fn hash(&self, key: &[u8]) -> u64 {
        self.main.hash(key)
    }

    #[inline]
    pub(crate) fn len(&self) -> usize {
        self.main.len() + self.parts.as_ref().map_or(0, |parts| parts.len)
    }

    #[inline]
    pub(crate) fn memory_bytes(&self) -> usize {
        self.main.memory_bytes() + self.parts.as_ref().map_or(0, |parts| parts.table_bytes)
    }

    #[inline(always)]
    pub(crate) fn get(&self, hash: u64, key: &[u8]) -> Option<&Entry> {
        self.main.get(hash, key).or_else(|| self.parts.as_ref()?.get(hash, key))
    }

    #[inline(always)]
    pub(crate) fn get_mut(&mut self, hash: u64, key: &[u8]) -> Option<&mut Entry> {
        self.main.get_mut(hash, key).or_else(|| self.parts.as_mut()?.get_mut(hash, key))
    }

    #[inline]
    pub(crate) fn insert(&mut self, hash: u64, entry: Entry) {
        match &mut self.parts {
            Some(parts) if !parts.is_merging => parts.insert(hash, entry),
            _ => self.main.insert(hash, entry),
        }
    }

    #[inline]
    pub(crate) fn remove(&mut self, hash: u64, key: &[u8]) -> Option<Entry> {
        self.main.remove(hash, key).or_else(|| self.parts.as_mut()?.remove(hash, key))
    }

    pub(crate) fn iter(&self) -> impl Iterator<Item = &Entry> {
        self.tables().flat_map(Table::iter)
    }

    /// As [`Table::scan`]. A cursor stays valid while keys move between the tables.
    pub(crate) fn scan(&self, cursor: u64, at_least: usize, visit: impl FnMut(&Entry)) -> u64 {
        self.scan_in_steps(cursor, (at_least, STOP_STEP), visit)
    }

    /// As [`Table::scan_in_steps`].
    pub(crate) fn scan_in_steps(
        &self,
        cursor: u64,
        pace: (usize, u64),
        visit: impl FnMut(&Entry),
    ) -> u64 {
        match self.parts {
            None => self.main.scan_in_steps(cursor, pace, visit),
            Some(_) => scan_together(self.tables(), cursor, pace, visit),
        }
    }

    pub(crate) fn random(&self, random: u64) -> Option<&Entry> {
        self.weighted_table(random).random(random)
    }

    pub(crate) fn sample(&self, random: u64, max: usize, visit: impl FnMut(&Entry) -> bool) {
        self.weighted_table(random).sample(random, max, visit)
    }

    pub(crate) fn sample_segment(
        &self,
        id: SegmentId,
        random: u64,
        visit: impl FnMut(&Entry) -> bool,
    ) {
        self.table(id.0).sample_segment(id.1, random, visit)
    }

    /// Updates only the main table, since a part reads the deadline from the entry itself.
    #[inline]
    pub(crate) fn lower_deadline(&mut self, hash: u64, at_ms: i64) {
        self.main.lower_deadline(hash, at_ms);
    }

    #[inline]
    pub(crate) fn deadline_ms(&self, hash: u64) -> i64 {
        if self.parts.is_none() { self.main.deadline_ms(hash) } else { i64::MIN }
    }

    pub(crate) fn set_deadline(&mut self, (number, hash): SegmentId, at_ms: i64) {
        match self.parts.as_mut().zip(number.checked_sub(1)) {
            Some((parts, part)) => parts.databases[part].table.main.set_deadline(hash, at_ms),
            None => self.main.set_deadline(hash, at_ms),
        }
    }

    /// As [`Table::find_due`], table by table. The cursor's top bits hold the table's number.
    pub(crate) fn find_due(
        &self,
        now_ms: i64,
        mut cursor: u64,
        segments_max: usize,
    ) -> (Option<(SegmentId, SegmentView<'_, Entry>)>, u64) {
        let table_count = 1 + self.parts().len();
        for _ in 0..segments_max {
            let number = ((cursor >> CURSOR_BITS) as usize).min(table_count - 1);
            let (found, next) = self.table(number).find_due(now_ms, cursor, 1);
            let next_number = if next == 0 { (number + 1) % table_count } else { number };
            cursor = (next_number as u64) << CURSOR_BITS | next;
            if found.is_some() || cursor == 0 {
                return (found.map(|view| ((number, view.hash()), view)), cursor);
            }
        }
        (None, cursor)
    }

    /// As [`Table::drain_slice`].
    pub(crate) fn drain_slice(&mut self, max: usize, free: impl FnMut(Entry)) -> bool {
        let Some(parts) = &mut self.parts else { return self.main.drain_slice(max, free) };
        match parts.take_segment() {
            Some(entries) => entries.into_iter().for_each(free),
            None => self.parts = None,
        }
        false
    }

    pub(crate) fn parts(&self) -> &[Database] {
        self.parts.as_ref().map_or(&[], |parts| &parts.databases)
    }

    /// The number of keys that are not yet in their part.
    pub(crate) fn undivided_len(&self, children: &Children) -> usize {
        match &self.parts {
            Some(parts) if parts.children == *children => self.main.len(),
            _ => self.len(),
        }
    }

    /// Moves one segment's keys to their parts or, without `children`, back to the main table.
    /// Returns the number of keys moved, or `None` if all keys are in place.
    pub(crate) fn move_segment(&mut self, children: Option<&Children>) -> Option<usize> {
        let KeyTable { main, parts: slot } = self;
        let parts = match slot {
            Some(parts) => parts,
            None => slot.insert(Parts::new(children.filter(|_| !main.is_empty())?, main.hasher())),
        };
        parts.count_borrowed();
        parts.is_merging = Some(&parts.children) != children;
        if !parts.is_merging {
            let entries = main.take_segment(&mut parts.moved_segments)?;
            let count = entries.len();
            for entry in entries {
                parts.insert(main.hash(entry.key()), entry);
            }
            return Some(count);
        }
        let entries = parts.take_segment().unwrap_or_default();
        let count = entries.len();
        for entry in entries {
            let (hash, at_ms) = (main.hash(entry.key()), entry.expires_at_ms());
            main.insert(hash, entry);
            if let Some(at_ms) = at_ms {
                main.lower_deadline(hash, at_ms);
            }
        }
        slot.take_if(|parts| parts.len == 0);
        Some(count)
    }

    /// Removes and returns the parts. Call this after [`KeyTable::move_segment`] has returned
    /// `None`. An empty table may have no parts.
    pub(crate) fn take_parts(&mut self) -> Vec<Database> {
        assert!(self.main.is_empty(), "all keys are in their parts");
        self.parts.take().map(|parts| parts.databases).unwrap_or_default()
    }

    fn tables(&self) -> impl Iterator<Item = &Table<Entry>> + Clone {
        (0..1 + self.parts().len()).map(|number| self.table(number))
    }

    fn table(&self, number: usize) -> &Table<Entry> {
        number.checked_sub(1).map_or(&self.main, |part| &self.parts()[part].table.main)
    }

    fn weighted_table(&self, random: u64) -> &Table<Entry> {
        let mut position = random as usize % self.len().max(1);
        let has_position = |table: &&Table<Entry>| {
            position.checked_sub(table.len()).inspect(|rest| position = *rest).is_none()
        };
        self.tables().find(has_position).unwrap_or(&self.main)
    }
}

impl Parts {
    fn new(children: &Children, hasher: &Hasher64) -> Box<Parts> {
        let databases = Vec::from_iter(children.ids.clone().map(|_| Database::new(hasher.clone())));
        Box::new(Parts {
            children: children.clone(),
            table_bytes: databases.iter().map(|it| it.table.memory_bytes()).sum(),
            databases,
            is_merging: false,
            borrowed: None,
            borrowed_key: Vec::new(),
            len: 0,
            moved_segments: 0,
        })
    }

    #[cold]
    #[inline(never)]
    fn get(&self, hash: u64, key: &[u8]) -> Option<&Entry> {
        self.databases[self.children.position_of(key)].table.main.get(hash, key)
    }

    #[cold]
    #[inline(never)]
    fn get_mut(&mut self, hash: u64, key: &[u8]) -> Option<&mut Entry> {
        self.count_borrowed();
        let part = self.children.position_of(key);
        let database = &mut self.databases[part];
        Share::of(database.table.main.get(hash, key)?).subtract_from(database, key);
        self.borrowed = Some((part, hash));
        key.clone_into(&mut self.borrowed_key);
        database.table.main.get_mut(hash, key)
    }

    #[cold]
    #[inline(never)]
    fn insert(&mut self, hash: u64, entry: Entry) {
        self.resize(self.children.position_of(entry.key()), |database| {
            let share = Share::of(&entry);
            share.add_to(database, entry.key());
            database.table.main.insert(hash, entry);
            share.lower_deadline(database, hash);
        });
    }

    #[cold]
    #[inline(never)]
    fn remove(&mut self, hash: u64, key: &[u8]) -> Option<Entry> {
        self.resize(self.children.position_of(key), |database| {
            let entry = database.table.main.remove(hash, key)?;
            Share::of(&entry).subtract_from(database, key);
            Some(entry)
        })
    }

    fn take_segment(&mut self) -> Option<Vec<Entry>> {
        let part = self.databases.iter().position(|database| !database.is_empty())?;
        let mut moved_segments = self.moved_segments;
        let entries = self.resize(part, |database| {
            let entries = database.table.main.take_segment(&mut moved_segments)?;
            entries.iter().for_each(|entry| Share::of(entry).subtract_from(database, entry.key()));
            Some(entries)
        });
        self.moved_segments = moved_segments;
        entries
    }

    /// Calls `change`, which adds or removes keys of one part, and updates the sums over all parts.
    fn resize<T>(&mut self, part: usize, change: impl FnOnce(&mut Database) -> T) -> T {
        self.count_borrowed();
        let database = &mut self.databases[part];
        self.len -= database.len();
        self.table_bytes -= database.table.memory_bytes();
        let result = change(database);
        self.len += database.len();
        self.table_bytes += database.table.memory_bytes();
        result
    }

    fn count_borrowed(&mut self) {
        let Some((part, hash)) = self.borrowed.take() else { return };
        let (database, key) = (&mut self.databases[part], &self.borrowed_key);
        let share = Share::of(database.table.main.get(hash, key).expect("it keeps its key"));
        share.add_to(database, key);
        share.lower_deadline(database, hash);
    }
}

/// What one entry contributes to its part's counts, deadlines, timers and labels.
struct Share {
    bytes: usize,
    expires_at_ms: Option<i64>,
    timer_ms: Option<i64>,
    label_terms: Box<[u64]>,
}

impl Share {
    fn of(entry: &Entry) -> Share {
        let (expires_at_ms, timer_ms) = (entry.expires_at_ms(), entry.part_deadline_ms());
        Share { bytes: entry.memory_bytes(), expires_at_ms, timer_ms, label_terms: terms_of(entry) }
    }

    fn add_to(&self, database: &mut Database, key: &[u8]) {
        database.entry_bytes += self.bytes;
        database.set_terms(key, &self.label_terms);
        database.volatile += usize::from(self.expires_at_ms.is_some());
        if let Some(at_ms) = self.timer_ms {
            database.start_timer(key, at_ms);
        }
    }

    fn lower_deadline(&self, database: &mut Database, hash: u64) {
        if let Some(ms) = self.expires_at_ms {
            database.table.lower_deadline(hash, ms);
        }
    }

    fn subtract_from(&self, database: &mut Database, key: &[u8]) {
        database.entry_bytes -= self.bytes;
        database.set_terms(key, &[]);
        database.volatile -= usize::from(self.expires_at_ms.is_some());
        if self.timer_ms.is_some() {
            database.stop_timer(key);
        }
    }
}

relocate_fields!(KeyTable: main);
