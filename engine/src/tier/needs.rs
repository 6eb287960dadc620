//! The values that must be in memory before an effect is applied.

use super::read::Read;
use super::reference::Flag;
use crate::effect::decode::{Change, Decoder, Effect};
use crate::keyspace::{Entry, Shard};

/// The state of some values. That of several is the greatest of theirs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Residency {
    /// The key is missing, or its value is not needed.
    Unneeded,
    InMemory,
    Cold,
    /// Cold, with a read in progress.
    Loading,
    Unreadable,
}

pub(crate) fn edits_value(change: &Change<'_>) -> bool {
    use Change::*;
    !matches!(
        change,
        SetString(_)
            | SetStringExpiring { .. }
            | SetStringKeep(_)
            | Put { .. }
            | Delete
            | Expire { .. }
            | Persist
            | FlushDatabase
            | SwapDatabases { .. }
            | System(_)
            | Cut { .. }
    )
}

impl Entry {
    pub fn residency(&self) -> Residency {
        match self.slot().filter(|_| self.is_cold()) {
            None => Residency::InMemory,
            Some(slot) if slot.has(Flag::Unreadable) => Residency::Unreadable,
            Some(slot) if slot.has(Flag::Loading) => Residency::Loading,
            Some(_) => Residency::Cold,
        }
    }

    /// The read that brings a cold value back. The caller must pass it to [`Shard::finish_read`].
    pub fn begin_load(&self) -> Option<Read> {
        self.begin_read()
            .inspect(|_| self.slot().into_iter().for_each(|slot| _ = slot.set(Flag::Loading, true)))
    }

    /// The read of a cold value that is to stay cold.
    pub fn begin_read(&self) -> Option<Read> {
        Some(Read::new(self.key(), self.slot().filter(|_| self.is_cold())?.reference()?))
    }

    /// About the memory that a cold value would take.
    pub fn cold_bytes(&self) -> Option<usize> {
        Some(self.slot().filter(|_| self.is_cold())?.reference()?.value_bytes())
    }

    /// Ends the protection of a value that has just been loaded. Returns whether it was one.
    #[inline]
    pub fn mark_used(&self) -> bool {
        self.slot().is_some_and(|slot| slot.set(Flag::Fresh, false))
    }
}

impl Shard {
    /// The state of the values that a log entry edits. After a SWAPDB in it, any may be cold.
    pub fn residency_for(&self, payload: &[u8]) -> Residency {
        let mut residency = Residency::Unneeded;
        for effect in Decoder::new(payload).map_while(Result::ok) {
            match self.edited_entry(&effect).map(Entry::residency) {
                Some(Residency::Loading) => return Residency::Loading,
                Some(found) => residency = residency.max(found),
                None if matches!(effect.change, Change::SwapDatabases { .. }) => {
                    return Residency::Cold;
                }
                None => {}
            }
        }
        residency
    }

    /// Asks for the cold values that a log entry edits, and keeps the others in memory for a while.
    /// Returns the size of the former.
    pub fn want_values_for(&mut self, payload: &[u8]) -> usize {
        let entries = Decoder::new(payload)
            .map_while(Result::ok)
            .filter_map(|effect| self.edited_entry(&effect));
        let entries = entries
            .inspect(|it| it.slot().into_iter().for_each(|slot| _ = slot.set(Flag::Fresh, true)));
        let reads = Vec::from_iter(
            entries.filter(|it| it.residency() == Residency::Cold).filter_map(Entry::begin_load),
        );
        let bytes = reads.iter().map(|read| read.reference.value_bytes()).sum();
        self.want(reads);
        bytes
    }

    pub(super) fn edited_entry(&self, effect: &Effect<'_>) -> Option<&Entry> {
        let is_edit = edits_value(&effect.change);
        // A stale key may have been deleted, and then has no expiry to keep.
        let keeps_expiry = matches!(effect.change, Change::SetStringKeep(_));
        let table = &(is_edit || keeps_expiry).then(|| self.database(effect.db))?.table;
        let entry = table.get(table.hash(effect.key), effect.key)?;
        (is_edit || entry.slot().is_some_and(|slot| slot.has(Flag::Stale))).then_some(entry)
    }
}
