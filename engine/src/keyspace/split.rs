//! Splits a shard into several, whose number is a whole multiple (ADR 95).
//!
//! [`Shard::divide_slice`] sorts the keys by their new shard, between commands. [`Shard::split`]
//! then takes no time that depends on the data. A divided shard cannot begin a checkpoint.

use super::entry::Value;
use super::key_table::Children;
use super::shard::Shard;

/// The number of all shards before and after a split.
pub(super) type ShardCounts = (usize, usize);

impl Shard {
    /// Moves about `budget` keys towards a split or, with `None`, undoes that. Returns whether the
    /// work is done. Nothing moves during a checkpoint or an export.
    pub fn divide_slice(&mut self, counts: Option<ShardCounts>, budget: &mut usize) -> bool {
        let children = counts.map(|counts| self.children(counts));
        self.divide_indexes(children.as_ref());
        if self.walker.is_some() {
            return counts.is_none();
        }
        if let Some(tier) = &mut self.tier {
            tier.on_keys_moved();
        }
        let is_done = self.databases.iter_mut().all(|(_, database)| {
            while *budget > 0 {
                let Some(count) = database.table.move_segment(children.as_ref()) else {
                    return true;
                };
                *budget = budget.saturating_sub(count + 1);
            }
            false
        });
        self.recount_data_bytes();
        is_done
    }

    /// Whether [`Shard::divide_slice`] has begun, and is not undone.
    pub fn is_divided(&self) -> bool {
        self.databases.values().any(|database| !database.table.parts().is_empty())
    }

    /// The keys that are yet to be moved or indexed for a split.
    pub fn undivided_keys(&self, counts: ShardCounts) -> usize {
        let children = self.children(counts);
        let keys = self.databases.values().map(|database| database.table.undivided_len(&children));
        keys.sum::<usize>() + self.unindexed_child_keys()
    }

    /// Returns the new shards, whose logs begin after `index`. Blocked clients and watches go with
    /// their keys, and the statistics and system records with the first shard.
    ///
    /// # Panics
    ///
    /// During a checkpoint, or with changes that are not logged.
    pub fn split(mut self: Box<Shard>, counts: ShardCounts, index: u64) -> Vec<Box<Shard>> {
        assert!(self.walker.is_none() && self.effects.is_empty(), "a shard splits at rest");
        let (children, mut unlimited) = (self.children(counts), usize::MAX);
        self.divide_slice(Some(counts), &mut unlimited);
        let mut shards = Vec::from_iter(children.ids.clone().map(|id| self.empty_child(id as u16)));
        for (db, database) in self.databases.iter_mut() {
            for (shard, part) in shards.iter_mut().zip(database.table.take_parts()) {
                shard.update_database(db, |database| *database = part);
            }
            self.garbage.add_labels_of(database);
            if let Some(it) = database.timers.take() {
                self.garbage.add_value(Value::ZSet(it));
            }
        }
        self.waiters.for_each(|db, key, waiter, reading| {
            let waiters = &mut shards[children.position_of(key)].waiters;
            waiters.register(db, key, waiter, reading);
            waiters.signal(db, key);
        });
        let watched = std::mem::take(&mut self.watched).split(&children);
        let mut indexes = self.indexes.as_mut().map(|it| it.take_children()).into_iter().flatten();
        for (shard, watched) in shards.iter_mut().zip(watched) {
            shard.watched = watched;
            shard.indexes = indexes.next().map(Box::new);
            shard.tier = self.tier.as_mut().map(|tier| tier.child());
            shard.resume_after(index);
            shard.recount_data_bytes();
        }
        if let Some(indexes) = self.indexes.take() {
            self.garbage.add_indexes(indexes);
        }
        shards[0].event_counts = self.event_counts;
        let (Shard { system, stats, notices, garbage, .. }, first) = (*self, &mut *shards[0]);
        first.system = system;
        first.stats = stats;
        first.notices = notices;
        first.garbage = garbage;
        shards
    }

    fn children(&self, (old_count, shard_count): ShardCounts) -> Children {
        assert!(shard_count.is_multiple_of(old_count), "each new shard has one parent");
        let (id, factor) = (usize::from(self.id()), shard_count / old_count);
        Children { ids: id * factor..(id + 1) * factor, shard_count }
    }

    fn empty_child(&self, id: u16) -> Box<Shard> {
        let mut child = Box::new(Shard::new(id, self.databases[0].table.hasher().clone()));
        child.links = self.links.for_child();
        child.upstream.clone_from(&self.upstream);
        child.cluster_version = self.cluster_version;
        child.unobserved_ms = self.unobserved_ms;
        child.last_expired_ms = self.last_expired_ms;
        child.stats_epoch = self.stats_epoch;
        child.notices.is_on = self.notices.is_on;
        child
    }
}

#[cfg(test)]
mod tests;
