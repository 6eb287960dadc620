//! The catalogue's record of FLUSHALL and FLUSHDB, so that they can be found and undone.
//!
//! A cut is a restore point. With spread leaders (a leader per shard), one flush may span several
//! cuts.

use engine::effect::decode::{Change, Decoder};
use serde::{Deserialize, Serialize};

use crate::limits::{FLUSH_SPAN_MS_MAX, FLUSHES_MAX, PENDING_FLUSHES_MAX};

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flushes {
    /// Oldest first.
    pub listed: Vec<Flush>,
    /// Entries with a flush that no cut covers yet: shard, index and databases.
    pub(crate) pending: Vec<(u16, u64, u16)>,
    /// Shards covered by the last listed flush. Flushing one again starts a new flush.
    last_shards: Vec<u16>,
}

/// The flushes between two cuts.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Flush {
    /// The number of the preceding cut, which identifies the flush.
    pub before: u64,
    /// Number and time of the first cut after it.
    pub after: u64,
    pub time_ms: i64,
    /// One bit for each database that lost keys.
    pub databases: u16,
}

impl Flush {
    pub fn has_database(&self, db: u16) -> bool {
        self.databases & bit(db) != 0
    }
}

impl Flushes {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Flushes::default()
    }

    pub(crate) fn on_entry(&mut self, shard: u16, index: u64, payload: &[u8]) {
        let effects = Decoder::new(payload).map_while(Result::ok);
        let flushes = effects.filter(|effect| matches!(effect.change, Change::FlushDatabase));
        self.add((shard, index, flushes.fold(0, |all, effect| all | bit(effect.db))));
    }

    pub(crate) fn add(&mut self, entry @ (_, _, databases): (u16, u64, u16)) {
        if databases != 0 && self.pending.len() < PENDING_FLUSHES_MAX {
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
        let (mut shards, mut databases) = (Vec::new(), 0);
        self.pending.retain(|&(shard, index, flushed)| {
            let is_later = indexes.get(usize::from(shard)).is_some_and(|cut| index > *cut);
            if !is_later {
                shards.push(shard);
                databases |= flushed;
            }
            is_later
        });
        if shards.is_empty() || !can_undo {
            return;
        }
        let may_continue = is_spread && !shards.iter().any(|it| self.last_shards.contains(it));
        let continued = self.listed.pop_if(|last| {
            may_continue
                && last.databases & databases != 0
                && time_ms.saturating_sub(last.time_ms) <= FLUSH_SPAN_MS_MAX
        });
        let mut flush = Flush { before: number - 1, after: number, time_ms, databases };
        if let Some(first) = continued {
            (flush.before, flush.databases) = (first.before, first.databases | databases);
            shards.append(&mut self.last_shards);
        }
        // Flushing an empty shard logs nothing, so empty shards count as covered. With a single
        // leader, one flush covers all shards.
        let covered = (0..=u16::MAX).zip(keys).filter(|(_, keys)| **keys == 0 || !is_spread);
        shards.extend(covered.map(|(shard, _)| shard));
        shards.sort_unstable();
        shards.dedup();
        self.last_shards = shards;
        self.listed.push(flush);
        self.listed.drain(..self.listed.len().saturating_sub(FLUSHES_MAX));
    }
}

fn bit(db: u16) -> u16 {
    1u16.checked_shl(db.into()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flushes_of_spread_leaders_merge_until_a_shard_repeats() {
        for (is_spread, keys, expected) in [
            (true, [9, 9], &[(1, 3), (3, 4)][..]),
            (true, [9, 0], &[(1, 2), (2, 4)]),
            (false, [9, 9], &[(1, 2), (2, 3), (3, 4)]),
        ] {
            let mut flushes = Flushes::default();
            for entry in [(0, 2, 1), (1, 3, 1), (0, 4, 1)] {
                flushes.add(entry);
            }
            (1..6).for_each(|cut| flushes.on_cut((cut, 0), (&[cut, cut], &keys), is_spread, true));
            let found: Vec<_> = flushes.listed.iter().map(|it| (it.before, it.after)).collect();
            assert_eq!(found, expected);
        }
    }
}
