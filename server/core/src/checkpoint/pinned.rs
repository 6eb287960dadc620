//! Keeps idle shards from blocking log truncation. A segment is freed once two checkpoints of every
//! shard in it cover its entries. A rarely written shard would pin all later segments, and small
//! writes take many times their size. So overall log growth also triggers checkpoints.
//!
//! A shard's older checkpoint never has its last entry, so an idle shard gets an empty entry, which
//! allows a second checkpoint after its last change.

use base::limits::{LOG_LOOKS, LOG_PER_CHECKPOINT};

use super::Checkpoints;
use crate::context::Context;
use crate::store::Store;

impl Checkpoints {
    /// The log volume of a shard that triggers its next checkpoint.
    pub(super) fn wanted_bytes(&self, shard: u16, least_bytes: u64) -> u64 {
        let wanted = least_bytes.max(self.files[usize::from(shard)].newest_bytes());
        self.space.limit_wanted(wanted)
    }

    /// Consumes a request for an empty entry in this shard. Returns whether there was one.
    pub(crate) fn takes_advance(&mut self, shard: u16) -> bool {
        let place = self.growth.advancing.iter().position(|advancing| *advancing == shard);
        place.map(|place| self.growth.advancing.swap_remove(place)).is_some()
    }
}

impl Checkpoints {
    /// Schedules checkpoints for shards that pin much more log than the checkpoints' size. Runs
    /// before the turn's entries are closed.
    pub(crate) fn keep_log_short(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        decides: impl Fn(u16) -> bool,
    ) {
        // Drop requests left over from a turn in which leadership was lost.
        self.growth.advancing.clear();
        let Some(log) = &store.log else { return };
        let written_bytes = log.written_bytes();
        let long_bytes = self.growth.found_bytes + written_bytes;
        let segment_bytes = log.segment_bytes();
        self.look_at_space_if_due(context, store, long_bytes);
        if long_bytes < self.growth.look_at_bytes {
            return;
        }
        let least_bytes = context.config.checkpoint_log_bytes;
        let own: Vec<u16> = (0..store.shards.count() as u16)
            .filter(|shard| context.is_home(usize::from(*shard)))
            .collect();
        let wanted = own.iter().map(|shard| self.wanted_bytes(*shard, least_bytes));
        // The log is freed in whole segments only.
        let whole_bytes = wanted.sum::<u64>().max(segment_bytes);
        for shard in own {
            let begun_at = self.growth.begun_at_bytes[usize::from(shard)];
            if long_bytes.saturating_sub(begun_at) <= LOG_PER_CHECKPOINT * whole_bytes {
                continue;
            }
            if self.logged_bytes[usize::from(shard)] > 0 {
                self.make_due(shard);
            } else if decides(shard) {
                self.advance(store, shard);
            }
        }
        // A shard that gets an empty entry is due for a checkpoint at the next check.
        if self.growth.advancing.is_empty() {
            self.growth.look_at_bytes = long_bytes + whole_bytes / LOG_LOOKS;
        }
    }

    /// Gives an idle shard an empty entry. A change in this turn would create one anyway.
    fn advance(&mut self, store: &mut Store, shard: u16) {
        let rests = store.shards.get(usize::from(shard)).is_some_and(|held| held.open_index() > 1);
        if rests && store.refuse_entries().is_none() {
            self.add_empty_entry(store, shard);
        }
    }

    /// The shard gets an entry when entries are closed next, even without effects.
    pub(crate) fn add_empty_entry(&mut self, store: &mut Store, shard: u16) {
        self.growth.advancing.push(shard);
        store.touch(shard);
    }
}

#[cfg(test)]
mod tests {
    use base::directory::catalogue::Files;
    use replication::ids::{Incarnation, Index};

    use super::*;

    #[test]
    fn a_checkpoint_is_worth_its_size_or_what_the_setting_says() {
        let files = vec![Files::found(vec![(Index(1), 5_000)]), Files::default()];
        let checkpoints = Checkpoints::new(1, Incarnation(1), files, Vec::new(), 0);
        assert_eq!(checkpoints.wanted_bytes(0, 1_000), 5_000);
        assert_eq!(checkpoints.wanted_bytes(1, 1_000), 1_000);
    }
}
