//! An archive continues after an offline split of its database's shards (ADR 94).
//!
//! Every new shard begins with a checkpoint at [`FIRST_INDEX`]. The archive's range ends at the
//! split, and is reopened if those checkpoints become the next base. So nodes keep them until then.
//!
//! Invariant: a base, the log objects that it needs and its cuts have the same shards.

use crate::Result;
use crate::catalogue::{Base, Catalogue, Cut, End, Position};
use crate::node::{Owner, StepInput};

/// The log index of a new shard's checkpoint.
pub const FIRST_INDEX: u64 = 1;

/// Begins a reader's error at a split.
pub const WERE_SPLIT: &str = "the shards were split";

// Released tools find the source's number of shards after these, so they never change.
const SPLIT_INTO: &str = " into ";
const SOURCE_HAS: &str = "the source has ";

const ORIGIN: &str = "a split of the ";
const ARCHIVED_AT: &str = " archived at ";

pub(crate) fn were_split(old_count: usize, new_count: usize) -> String {
    format!("{WERE_SPLIT} from {old_count}{SPLIT_INTO}{new_count}")
}

pub(crate) fn counts_differ(source: usize, standby: usize) -> String {
    format!("{SOURCE_HAS}{source} shards, and the standby {standby}. Split the one with fewer")
}

/// The source's number of shards, if a standby has stopped because its own differs.
pub fn source_count_in(standby_error: &str) -> Option<u16> {
    let (_, rest) = match standby_error.split_once(WERE_SPLIT) {
        Some((_, counts)) => counts.split_once(SPLIT_INTO)?,
        None => standby_error.split_once(SOURCE_HAS)?,
    };
    rest.split(|it: char| !it.is_ascii_digit()).next()?.parse().ok()
}

/// The `parent` of a directory after a split. `entries` is the sum of the old shards' indexes.
/// `archive` is known to have all their writes.
pub fn parent(cluster: u128, old_count: usize, entries: u64, archive: Option<&str>) -> String {
    let note = archive.map(|location| format!("{ARCHIVED_AT}{}", location.trim()));
    format!("{}{entries} entries{}", origin(cluster, old_count), note.unwrap_or_default())
}

/// The part of `parent` that holds for the archive at `location`.
pub fn parent_for<'p>(parent: &'p str, location: &str) -> &'p str {
    let other = parent.split_once(ARCHIVED_AT).filter(|(_, named)| *named != location.trim());
    other.map_or(parent, |(start, _)| start)
}

/// Whether a directory with this `parent` began with a split.
pub fn is_split(parent: &str) -> bool {
    parent.starts_with(ORIGIN)
}

fn origin(cluster: u128, old_count: usize) -> String {
    format!("{ORIGIN}{old_count} shards of {cluster:032x}, ")
}

impl Catalogue {
    /// Whether the shards were split after the last cut.
    pub fn is_after_split(&self) -> bool {
        self.last_cut.as_ref().is_some_and(|cut| cut.indexes.len() != self.shards.len())
    }

    /// The last cut, if its indexes refer to the current shards.
    pub fn current_cut(&self) -> Option<&Cut> {
        self.last_cut.as_ref().filter(|_| !self.is_after_split())
    }

    /// This catalogue as the node continues it. Fails if the archive is another database's.
    pub(crate) fn continued_by(mut self, input: &StepInput) -> Result<Catalogue> {
        self.begin_new_shards();
        let (shard_count, split) = (self.shards.len(), input.split.as_ref().map(|it| &it.point));
        if split.is_some_and(|it| [it.parents.len(), it.shards].contains(&shard_count)) {
            return self.check_owner(&Owner { shard_count, ..input.owner() }).map(|()| self);
        }
        if self.ends_at_split(input) == Some(true) || self.lacks_cut_since_split(input) {
            self.shards = vec![Position { index: FIRST_INDEX, last: (0, 0) }; input.shard_count];
            self.request = None;
            self.flushes.pending.clear();
            self.end_range(End::Gap);
        }
        self.check_owner(&input.owner()).map(|()| self)
    }

    /// Whether the node's shards were split from just the data that this archive has.
    fn ends_at_split(&self, input: &StepInput) -> Option<bool> {
        let note = input.policy.parent.strip_prefix(&origin(input.cluster, self.shards.len()))?;
        let entries: u128 = note.split_once(' ')?.0.parse().ok()?;
        let archived: u128 = self.shards.iter().map(|it| u128::from(it.index)).sum();
        // A cluster logs its decision after the final cut.
        Some(archived == entries || archived < entries && note.contains(ARCHIVED_AT))
    }

    /// Whether a writer has stored entries of the new shards, and stopped before their first cut.
    /// Its base is not listed, so the next writer begins at the split again.
    fn lacks_cut_since_split(&self, input: &StepInput) -> bool {
        let is_of_parent =
            |cut: &Cut| input.policy.parent.starts_with(&origin(input.cluster, cut.indexes.len()));
        input.share.is_none()
            && self.shards.len() == input.shard_count
            && self.is_after_split()
            && self.last_cut.as_ref().is_some_and(is_of_parent)
    }

    /// The base with which the history goes on, if the shards were split right after this cut.
    pub fn base_after_split(&self, cut: u64) -> Option<&Base> {
        let has_gap = self.ranges.iter().any(|it| it.last.number == cut && it.end == End::Gap);
        let has_expired = self.ranges.first().is_none_or(|it| it.first.number > cut);
        self.bases.iter().find(|base| base.from.number == cut + 1 && !has_gap && !has_expired)
    }

    /// Whether no entry is archived since a split.
    pub(crate) fn is_at_split(&self) -> bool {
        self.is_after_split() && self.shards.iter().all(|it| it.index == FIRST_INDEX)
    }

    /// Joins the range that the first cut after a split has begun to the one before it.
    pub(crate) fn join_across_split(&mut self) {
        // Cuts were being lost before the split, so that time stays a gap.
        let was_in_gap =
            matches!(&self.ranges[..], [.., before, old, _] if before.last == old.last);
        if let [.., old, new] = &mut self.ranges[..]
            && !was_in_gap
            && old.last.number + 1 == new.first.number
        {
            if new.first.time_ms < old.last.time_ms {
                return old.end = End::Clock;
            }
            old.last = new.last;
            old.end = new.end;
            self.ranges.pop();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::catalogue::{Point, Range};

    #[test]
    fn source_count_is_found_in_current_and_released_errors() {
        for error in [
            &were_split(2, 12),
            &counts_differ(12, 2),
            "at the source the shards were split from 2 into 12. Split",
            "the source has 12 shards, and the standby 2",
        ] {
            assert_eq!(source_count_in(error), Some(12), "{error}");
        }
        assert_eq!(source_count_in("the object has 12 bytes"), None);
    }

    #[test]
    fn split_hides_no_gap_that_was_in_progress() {
        let range = |number, time_ms| {
            let point = Point { number, time_ms, ..Point::default() };
            Range { first: point, last: point, end: End::Open }
        };
        for has_gap in [false, true] {
            let mut catalogue = Catalogue { ranges: vec![range(1, 10)], ..Catalogue::default() };
            if has_gap {
                catalogue.begin_gap();
            }
            catalogue.end_range(End::Gap);
            catalogue.ranges.push(range(2, 30));
            catalogue.join_across_split();
            assert_eq!(catalogue.ranges.iter().any(|it| it.has_time(20)), !has_gap);
        }
    }
}
