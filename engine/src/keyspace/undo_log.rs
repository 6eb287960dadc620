//! The undo log of a shard: the previous state of everything that a script has changed.
//!
//! A small value is saved whole before its first change. For a large value only the changed parts
//! are saved. [`super::undo`] performs the rollback.

use std::collections::HashMap;
use std::ops::Range;

use super::entry::{Entry, ValueRef};
use super::event_stream::EventCounts;
use super::seam::System;
use super::shard::{Database, Shard, ShardStats};
use super::space::{Space, string_of};
use crate::limits::{SNAPSHOT_BYTES_USUAL, UNDO_STEPS_SEARCHED_MAX};
use crate::types::value::{collections, expiring, strings};

#[derive(Default)]
pub(crate) struct UndoLog {
    pub is_on: bool,
    /// A larger value is saved in parts.
    pub(super) whole_bytes_max: usize,
    pub(super) steps: Vec<UndoStep>,
    pub(super) keys: Vec<u8>,
    /// Steps that restore a whole key, by its hash. The first few steps are not indexed, but
    /// searched linearly.
    pub(super) whole_key_steps: HashMap<u64, usize>,
    /// Steps before this index predate a key move, so they cannot make a later save redundant.
    pub(super) first_valid: usize,
    pub(super) effects_len: usize,
    pub(super) notices_len: usize,
    pub(super) stats: ShardStats,
    pub(super) event_counts: EventCounts,
    /// The size of the shard's data at the start.
    pub(super) data_bytes: usize,
    /// The number of steps that have been measured, and their size.
    pub(super) measured: (usize, usize),
}

pub(super) struct UndoStep {
    pub db: u16,
    pub key: Range<usize>,
    pub prior: PriorState,
}

/// The state before a step.
pub(super) enum PriorState {
    Whole(Option<Entry>),
    Expiry(Option<i64>),
    Text {
        len: usize,
        offset: usize,
        bytes: Box<[u8]>,
    },
    Parts(Vec<Part>),
    /// A large hash or set had no deadlines, and was of the plain type.
    Plain,
    RenamedFrom(Box<[u8]>),
    Database(Box<Database>),
    SwappedWith(u16),
    System(Box<System>),
}

/// A part of a collection before its change.
pub(crate) enum Part {
    Field(Box<[u8]>, Option<Box<[u8]>>),
    Deadline(Box<[u8]>, Option<i64>),
    Member(Box<[u8]>, bool),
    Score(Box<[u8]>, Option<f64>),
    /// A list element was inserted at this position.
    Inserted(usize),
    /// This many list elements were removed at a position. Each follows its length.
    Removed {
        at: usize,
        count: usize,
        elements: Vec<u8>,
    },
}

impl UndoStep {
    pub(super) fn memory_bytes(&self) -> usize {
        let part_bytes = |part: &Part| {
            size_of::<Part>()
                + match part {
                    Part::Field(name, value) => {
                        name.len() + value.as_ref().map_or(0, |it| it.len())
                    }
                    Part::Deadline(name, _) | Part::Member(name, _) | Part::Score(name, _) => {
                        name.len()
                    }
                    Part::Inserted(_) => 0,
                    Part::Removed { elements, .. } => elements.len(),
                }
        };
        let saved = match &self.prior {
            PriorState::Whole(Some(entry))
                if matches!(entry.resident(), Some(ValueRef::Extension(_))) =>
            {
                entry.memory_bytes().min(SNAPSHOT_BYTES_USUAL)
            }
            PriorState::Whole(Some(entry)) => entry.memory_bytes(),
            PriorState::Text { bytes, .. } | PriorState::RenamedFrom(bytes) => bytes.len(),
            PriorState::Parts(parts) => parts.iter().map(part_bytes).sum(),
            PriorState::Database(database) => size_of::<Database>() + database.memory_bytes(),
            PriorState::Whole(None)
            | PriorState::Expiry(_)
            | PriorState::Plain
            | PriorState::SwappedWith(_)
            | PriorState::System(_) => 0,
        };
        size_of::<UndoStep>() + self.key.len() + saved
    }
}

impl UndoLog {
    pub(super) fn push(&mut self, db: u16, hash: u64, key: &[u8], prior: PriorState) {
        let (at, start) = (self.steps.len(), self.keys.len());
        match prior {
            PriorState::Whole(_) if at >= UNDO_STEPS_SEARCHED_MAX => {
                self.whole_key_steps.insert(hash, at);
            }
            PriorState::RenamedFrom(_) | PriorState::Database(_) | PriorState::SwappedWith(_) => {
                self.first_valid = at
            }
            _ => {}
        }
        self.keys.extend_from_slice(key);
        self.steps.push(UndoStep { db, key: start..self.keys.len(), prior });
    }

    /// Starts a step that collects the parts of one update.
    #[cold]
    pub(super) fn begin_parts(&mut self, db: u16, key: &[u8]) -> Option<&mut Vec<Part>> {
        self.push(db, 0, key, PriorState::Parts(Vec::new()));
        if let PriorState::Parts(parts) = &mut self.steps.last_mut()?.prior {
            Some(parts)
        } else {
            None
        }
    }

    fn has_whole(&self, db: u16, hash: u64, key: &[u8]) -> bool {
        let first = 0..self.steps.len().min(UNDO_STEPS_SEARCHED_MAX);
        first.chain(self.whole_key_steps.get(&hash).copied()).any(|at| {
            let step = &self.steps[at];
            at >= self.first_valid
                && matches!(step.prior, PriorState::Whole(_))
                && step.db == db
                && self.keys[step.key.clone()] == *key
        })
    }

    fn is_large(&self, value: ValueRef<'_>) -> bool {
        value.plain_bytes() > self.whole_bytes_max
            && match value {
                // Listpacks and intsets have an order, which restoring parts would not preserve.
                ValueRef::Hash(hash) => hash.encoding() == "hashtable",
                ValueRef::ExpiringHash(hash) => hash.encoding() == "hashtable",
                ValueRef::Set(set) => set.encoding() == "hashtable",
                ValueRef::ExpiringSet(set) => set.encoding() == "hashtable",
                // Saving these whole is cheap: the copy shares its chunks with the original.
                ValueRef::Stream(_) | ValueRef::Extension(_) => false,
                strings!() | ValueRef::List(_) | ValueRef::ZSet(_) => true,
            }
    }
}

impl Shard {
    /// Call before creating, replacing or removing a key.
    #[inline]
    pub(super) fn save_whole(&mut self, db: u16, hash: u64, key: &[u8]) {
        if self.undo.is_on {
            self.save(db, hash, key, true);
        }
    }

    /// Call before a partial change. True if the value is large, so the caller must save the part.
    #[inline]
    pub(super) fn must_save_part(&mut self, db: u16, hash: u64, key: &[u8]) -> bool {
        self.undo.is_on && !self.save(db, hash, key, false)
    }

    /// Call before a part of a string is overwritten, or the string grows.
    #[inline]
    pub(super) fn save_text(&mut self, db: u16, hash: u64, key: &[u8], part: Range<usize>) {
        if self.must_save_part(db, hash, key)
            && let Some(ValueRef::Raw(text)) =
                self.table(db).get(hash, key).and_then(Entry::resident)
        {
            let (len, offset) = (text.len(), part.start.min(text.len()));
            let bytes = text[offset..part.end.min(len)].into();
            self.undo.push(db, hash, key, PriorState::Text { len, offset, bytes });
        }
    }

    /// Removes a key without logging. Returns whether it existed.
    #[inline]
    pub(super) fn drop_entry(&mut self, db: u16, hash: u64, key: &[u8]) -> bool {
        self.undo.is_on && self.save_by_removal(db, hash, key)
            || self.remove_entry(db, hash, key).map(|old| self.discard_entry(db, old)).is_some()
    }

    /// Call before a string replaces a key and its TTL. Avoids copying a large collection.
    #[inline]
    pub(super) fn save_replaced(&mut self, db: u16, hash: u64, key: &[u8]) {
        let is_collection =
            |entry: &Entry| entry.resident().is_some_and(|it| string_of(it).is_err());
        if self.undo.is_on && self.table(db).get(hash, key).is_some_and(is_collection) {
            self.save_by_removal(db, hash, key);
        }
    }

    /// Moves a large value that is deleted into the undo log. False if it has to be copied instead,
    /// because a checkpoint may still need it.
    #[cold]
    fn save_by_removal(&mut self, db: u16, hash: u64, key: &[u8]) -> bool {
        if self.walker.is_some() || !self.must_save_part(db, hash, key) {
            return false;
        }
        let entry = self.without_undo(|shard| shard.remove_entry(db, hash, key));
        self.undo.push(db, hash, key, PriorState::Whole(entry));
        true
    }

    pub(crate) fn save_system(&mut self) {
        if self.undo.is_on {
            self.undo.push(0, 0, b"", PriorState::System(Box::new(self.system.clone())));
        }
    }

    /// Runs `change` without recording undo steps.
    pub(crate) fn without_undo<R>(&mut self, change: impl FnOnce(&mut Shard) -> R) -> R {
        let was_on = std::mem::take(&mut self.undo.is_on);
        let result = change(self);
        self.undo.is_on = was_on;
        result
    }

    /// Returns whether the undo log has the whole key.
    #[inline(never)]
    fn save(&mut self, db: u16, hash: u64, key: &[u8], even_large: bool) -> bool {
        if self.undo.has_whole(db, hash, key) {
            return true;
        }
        let entry = self.databases[db].table.get(hash, key);
        if !even_large
            && entry.and_then(Entry::resident).is_some_and(|value| self.undo.is_large(value))
        {
            return false;
        }
        self.undo.push(db, hash, key, PriorState::Whole(entry.map(Entry::copy)));
        true
    }
}

impl Space<'_> {
    /// Whether the changes of this key are saved for a rollback.
    pub(crate) fn has_undo_log(&self, key: &[u8]) -> bool {
        self.shards.get(self.shards.shard_of(key)).is_some_and(|shard| shard.undo.is_on)
    }

    /// The elements that undo logs have to copy if these keys are removed during a checkpoint.
    pub(crate) fn elements_to_save<'k>(&self, keys: impl Iterator<Item = &'k [u8]>) -> usize {
        let copies = |key: &&[u8]| {
            let shard = self.shards.get(self.shards.shard_of(key));
            shard.is_some_and(|it| it.undo.is_on && it.walker.is_some())
        };
        let copied = |value: ValueRef<'_>| match value {
            ValueRef::Extension(_) => 0,
            strings!() | collections!() | expiring!() | ValueRef::Stream(_) => value.elements(),
        };
        keys.filter(copies).filter_map(|key| self.value_of(key)).map(copied).sum()
    }
}
