//! Keeps idle shards from blocking log truncation. A segment is freed once two checkpoints of every
//! shard in it cover its entries. A rarely written shard would pin all later segments, and small
//! writes take many times their size. So overall log growth also triggers checkpoints.
//!
//! Two checkpoints cannot have the same index, so the older one never covers a shard's last entry.
//! An idle shard therefore gets an empty entry, which allows a second checkpoint after its last
//! change. A follower asks the leader for it, whose own log may not be growing.
//!
//! After a change of the active cores, a log has entries of shards that other cores own.
//! Its core asks those about their checkpoints.

use std::collections::BTreeSet;

use base::limits::{LOG_LOOKS, LOG_PER_CHECKPOINT};
use replication::ids::{Index, ShardId};

use super::Checkpoints;
use crate::context::Context;
use crate::mesh::message::Message;
use crate::store::Store;

impl Checkpoints {
    /// The log volume of a shard that triggers its next checkpoint.
    pub(super) fn threshold_bytes(&self, shard: u16, min_bytes: u64) -> u64 {
        let threshold = min_bytes.max(self.files[usize::from(shard)].newest_bytes());
        self.space.cap_threshold(threshold)
    }

    /// Consumes a request for an empty entry in this shard. Returns whether there was one.
    pub(crate) fn take_empty_entry_request(&mut self, shard: u16) -> bool {
        let position = self.log_growth.empty_entry_shards.iter().position(|it| *it == shard);
        position.map(|position| self.log_growth.empty_entry_shards.swap_remove(position)).is_some()
    }
}

impl Checkpoints {
    /// Schedules checkpoints for shards that pin much more log than the checkpoints' size. Runs
    /// before the turn's entries are closed.
    pub(crate) fn limit_log_growth(
        &mut self,
        context: &mut Context,
        store: &mut Store,
        may_write: impl Fn(u16) -> bool,
    ) {
        // Drop requests left over from a turn in which leadership was lost.
        self.log_growth.empty_entry_shards.clear();
        while let Some(shard) = self.log_growth.unadvanced_shards.pop() {
            if may_write(shard) && context.owns_shard(shard.into()) {
                self.advance_idle_shard(store, shard);
            }
        }
        let Some(log) = &store.log else { return };
        let written_bytes = log.written_bytes();
        let log_bytes = self.log_growth.startup_bytes + written_bytes;
        let segment_bytes = log.segment_bytes();
        self.check_space_if_due(context, store, log_bytes);
        if log_bytes < self.log_growth.next_check_bytes {
            return;
        }
        let min_bytes = context.config.checkpoint_log_bytes;
        let local_shards: Vec<u16> = (0..store.shards.count() as u16)
            .filter(|shard| context.owns_shard(usize::from(*shard)))
            .collect();
        let threshold = local_shards.iter().map(|shard| self.threshold_bytes(*shard, min_bytes));
        // The log is freed in whole segments only.
        let total_threshold_bytes = threshold.sum::<u64>().max(segment_bytes);
        let pinning = store.log.as_ref().map(|log| log.pinned_by(&|it| self.covered_index(it)));
        // A follower asks for all idle shards at once, since each would be the next to pin the log.
        let is_idle = |shard: &ShardId| self.logged_bytes.get(usize::from(shard.0)) == Some(&0);
        let is_pinned_by_idle = pinning.unwrap_or_default().iter().any(is_idle);
        for shard in local_shards {
            let size_at_checkpoint = self.log_growth.size_at_checkpoint[usize::from(shard)];
            if log_bytes.saturating_sub(size_at_checkpoint)
                <= LOG_PER_CHECKPOINT * total_threshold_bytes
            {
                continue;
            }
            if self.logged_bytes[usize::from(shard)] > 0 {
                self.schedule(shard);
            } else if may_write(shard) {
                self.advance_idle_shard(store, shard);
            } else if is_pinned_by_idle {
                self.log_growth.idle_followed.insert(shard);
            }
        }
        if written_bytes > total_threshold_bytes {
            self.ask_new_owners(context, store);
        }
        // A shard that gets an empty entry is due for a checkpoint at the next check.
        if self.log_growth.empty_entry_shards.is_empty() {
            self.log_growth.next_check_bytes = log_bytes + total_threshold_bytes / LOG_LOOKS;
        }
    }

    /// Asks about the shards of other cores that pin the oldest segment.
    pub(super) fn ask_new_owners(&self, context: &mut Context, store: &Store) {
        let Some(log) = &store.log else { return };
        for shard in log.pinned_by(&|shard| self.covered_index(shard)) {
            let owner = context.shard_owners()[usize::from(shard.0)];
            if owner != context.id {
                let covered = self.covered_index(shard);
                let question = Message::LogPinned { from: context.id, shard, covered };
                context.outbox.send(owner, question);
            }
        }
    }

    /// Answers, or takes a step towards the next checkpoint. The other core asks again.
    pub(crate) fn on_log_pinned(
        &mut self,
        context: &mut Context,
        from: u16,
        shard: ShardId,
        known: Index,
    ) {
        // During a split, the two cores may mean different shards.
        let is_owned = context.shard_owners().get(usize::from(shard.0)) == Some(&context.id);
        if !is_owned || context.splits.needs_parents || context.lifecycle.is_draining() {
            return;
        }
        let covered = self.covered_index(shard);
        if covered > known {
            context.outbox.send(from, Message::LogCovered(shard, covered));
        } else if self.is_scheduled(shard.0) {
            // That checkpoint may be enough.
        } else if self.logged_bytes[usize::from(shard.0)] > 0 {
            self.schedule(shard.0);
        } else {
            self.request_advance(shard.0);
            self.log_growth.idle_followed.insert(shard.0);
        }
    }

    pub(crate) fn take_idle_followed(&mut self) -> BTreeSet<u16> {
        std::mem::take(&mut self.log_growth.idle_followed)
    }

    /// Tells the other cores of a new checkpoint. An inactive core would never ask, since its log
    /// does not grow.
    pub(super) fn announce_coverage(&self, context: &mut Context, shard: ShardId) {
        if context.config.follows_load() && !context.splits.needs_parents {
            for core in context.other_cores() {
                context.outbox.send(core, Message::LogCovered(shard, self.covered_index(shard)));
            }
        }
    }

    pub(crate) fn on_log_covered(&mut self, context: &Context, shard: ShardId, index: Index) {
        // An answer from before a split is below the first index of the new shards.
        if index > self.covered_index(shard) && !context.local_shards().contains(&shard.0) {
            self.log_growth.covered_elsewhere.insert(shard, index);
            self.may_release = true;
        }
    }

    pub(crate) fn request_advance(&mut self, shard: u16) {
        self.log_growth.unadvanced_shards.push(shard);
    }

    /// Gives an idle shard an empty entry. A change in this turn would create one anyway.
    fn advance_idle_shard(&mut self, store: &mut Store, shard: u16) {
        let has_entries =
            store.shards.get(usize::from(shard)).is_some_and(|data| data.open_index() > 1);
        if has_entries && store.log_full_error().is_none() {
            self.add_empty_entry(store, shard);
        }
    }

    /// Makes the shard log an entry at the next opportunity, even if it has no changes.
    pub(crate) fn add_empty_entry(&mut self, store: &mut Store, shard: u16) {
        self.log_growth.empty_entry_shards.push(shard);
        store.mark_touched(shard);
    }
}

#[cfg(test)]
mod tests {
    use base::directory::catalogue::Files;
    use replication::ids::Incarnation;

    use super::*;

    #[test]
    fn threshold_is_the_larger_of_checkpoint_size_and_setting() {
        let files = vec![Files::found(vec![(Index(1), 5_000)]), Files::default()];
        let checkpoints = Checkpoints::new(1, Incarnation(1), files, Vec::new(), 0);
        assert_eq!(checkpoints.threshold_bytes(0, 1_000), 5_000);
        assert_eq!(checkpoints.threshold_bytes(1, 1_000), 1_000);
    }
}
