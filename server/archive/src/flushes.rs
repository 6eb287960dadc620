//! The catalogue's record of FLUSHALL and FLUSHDB, so that they can be found and undone.
//!
//! A cut is a restore point. With spread leaders (a leader per shard), one flush may span several
//! cuts.

use std::collections::BTreeSet;

use engine::effect::decode::{Change, Decoder};
use serde::{Deserialize, Serialize};

use crate::limits::{FLUSH_RANGES_MAX, FLUSH_SPAN_MS_MAX, FLUSHES_MAX, PENDING_FLUSHES_MAX};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flushes {
    /// Oldest first.
    pub listed: Vec<Flush>,
    /// Entries with a flush that no cut covers yet: shard, index and databases.
    pub(crate) pending: Vec<(u16, u64, DatabaseSet)>,
    /// Shards covered by the last listed flush. Flushing one again starts a new flush.
    last_shards: Vec<u16>,
}

/// The flushes between two cuts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flush {
    /// The number of the preceding cut, which identifies the flush.
    pub before: u64,
    /// Number and time of the first cut after it.
    pub after: u64,
    pub time_ms: i64,
    /// The databases that lost keys.
    pub databases: DatabaseSet,
}

/// Ascending ranges of databases, each with its first and its last number. To bound the size of the
/// catalogue, the last of [`FLUSH_RANGES_MAX`] ranges may include databases that were not added.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredSet", into = "StoredSet")]
pub struct DatabaseSet(Vec<(u16, u16)>);

/// Release 0.6.0 reads only masks, so they are written wherever they suffice.
#[derive(Serialize, Deserialize)]
#[serde(untagged)]
enum StoredSet {
    Mask(u16),
    Ranges(Vec<(u16, u16)>),
}

impl DatabaseSet {
    pub fn contains(&self, db: u16) -> bool {
        self.0.iter().any(|(first, last)| (*first..=*last).contains(&db))
    }

    pub fn iter(&self) -> impl Iterator<Item = u16> {
        self.0.iter().flat_map(|(first, last)| *first..=*last)
    }
}

impl FromIterator<u16> for DatabaseSet {
    fn from_iter<I: IntoIterator<Item = u16>>(databases: I) -> DatabaseSet {
        let mut ranges: Vec<(u16, u16)> = Vec::new();
        for db in BTreeSet::from_iter(databases) {
            let is_full = ranges.len() == FLUSH_RANGES_MAX;
            match ranges.last_mut() {
                Some((_, last)) if is_full || *last + 1 == db => *last = db,
                _ => ranges.push((db, db)),
            }
        }
        DatabaseSet(ranges)
    }
}

impl From<StoredSet> for DatabaseSet {
    fn from(stored: StoredSet) -> DatabaseSet {
        match stored {
            StoredSet::Mask(mask) => (0..16).filter(|db| mask >> db & 1 == 1).collect(),
            StoredSet::Ranges(ranges) => DatabaseSet(ranges),
        }
    }
}

impl From<DatabaseSet> for StoredSet {
    fn from(set: DatabaseSet) -> StoredSet {
        let mask = set.iter().try_fold(0, |mask, db| Some(mask | 1_u16.checked_shl(db.into())?));
        mask.map_or(StoredSet::Ranges(set.0), StoredSet::Mask)
    }
}

impl Flushes {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Flushes::default()
    }

    pub(crate) fn on_entry(&mut self, shard: u16, index: u64, payload: &[u8]) {
        let effects = Decoder::new(payload).map_while(Result::ok);
        let flushes = effects.filter(|effect| matches!(effect.change, Change::FlushDatabase));
        self.add((shard, index, flushes.map(|effect| effect.db).collect()));
    }

    pub(crate) fn add(&mut self, entry: (u16, u64, DatabaseSet)) {
        if !entry.2.0.is_empty() && self.pending.len() < PENDING_FLUSHES_MAX {
            self.pending.push(entry);
        }
    }

    /// `can_undo`: the cut before this one is restorable, and no entry is missing since.
    pub(crate) fn on_cut(
        &mut self,
        (number, time_ms): (u64, i64),
        (indexes, keys): (&[u64], &[u64]),
        is_spread: bool,
        can_undo: bool,
    ) {
        let (mut shards, mut databases) = (Vec::new(), BTreeSet::new());
        self.pending.retain(|&(shard, index, ref flushed)| {
            let is_later = indexes.get(usize::from(shard)).is_some_and(|cut| index > *cut);
            if !is_later {
                shards.push(shard);
                databases.extend(flushed.iter());
            }
            is_later
        });
        if shards.is_empty() || !can_undo {
            return;
        }
        let may_continue = is_spread && !shards.iter().any(|it| self.last_shards.contains(it));
        let continued = self.listed.pop_if(|last| {
            may_continue
                && last.databases.iter().any(|db| databases.contains(&db))
                && time_ms.saturating_sub(last.time_ms) <= FLUSH_SPAN_MS_MAX
        });
        let mut before = number - 1;
        if let Some(first) = continued {
            before = first.before;
            databases.extend(first.databases.iter());
            shards.append(&mut self.last_shards);
        }
        // Flushing an empty shard logs nothing, so empty shards count as covered. With a single
        // leader, one flush covers all shards.
        let covered = (0..=u16::MAX).zip(keys).filter(|(_, keys)| **keys == 0 || !is_spread);
        shards.extend(covered.map(|(shard, _)| shard));
        shards.sort_unstable();
        shards.dedup();
        self.last_shards = shards;
        let databases = databases.into_iter().collect();
        self.listed.push(Flush { before, after: number, time_ms, databases });
        self.listed.drain(..self.listed.len().saturating_sub(FLUSHES_MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_set_is_stored_as_a_mask_unless_it_has_a_database_above_15() {
        let high = [0, 15, 16, 17, u16::MAX];
        for (members, text) in [(&high[..2], "32769"), (&high, "[[0,0],[15,17],[65535,65535]]")] {
            let set = DatabaseSet::from_iter(members.iter().copied());
            assert_eq!(serde_json::to_string(&set).unwrap(), text);
            let read: DatabaseSet = serde_json::from_str(text).unwrap();
            assert_eq!(Vec::from_iter(read.iter()), members);
        }
        let scattered = DatabaseSet::from_iter((0..1000).step_by(2));
        assert_eq!(scattered.0.len(), FLUSH_RANGES_MAX);
        assert!((0..1000).step_by(2).all(|db| scattered.contains(db)) && !scattered.contains(1));
    }

    #[test]
    fn flushes_of_spread_leaders_merge_until_a_shard_repeats() {
        for (is_spread, keys, expected) in [
            (true, [9, 9], &[(1, 3), (3, 4)][..]),
            (true, [9, 0], &[(1, 2), (2, 4)]),
            (false, [9, 9], &[(1, 2), (2, 3), (3, 4)]),
        ] {
            let mut flushes = Flushes::default();
            for (shard, index) in [(0, 2), (1, 3), (0, 4)] {
                flushes.add((shard, index, DatabaseSet::from_iter([700])));
            }
            (1..6).for_each(|cut| flushes.on_cut((cut, 0), (&[cut, cut], &keys), is_spread, true));
            let found: Vec<_> = flushes.listed.iter().map(|it| (it.before, it.after)).collect();
            assert_eq!(found, expected);
        }
    }
}
