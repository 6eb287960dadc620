//! An archive continues after a split of its database's shards (ADR 94).
//!
//! Every new shard begins with a checkpoint at [`FIRST_INDEX`]. The archive's range ends at the
//! split, and is reopened if those checkpoints become the next base.
//!
//! Invariant: a base, the log objects that it needs and its cuts have the same shards.

use crate::Result;
use crate::catalogue::{Catalogue, Cut, End, Position};
use crate::node::StepInput;

/// The log index of a new shard's checkpoint.
pub const FIRST_INDEX: u64 = 1;

/// Begins a reader's error at a split.
pub(crate) const WERE_SPLIT: &str = "the shards were split";

const PREFIX: &str = "a split of the ";
const ARCHIVED_AT: &str = " entries archived at ";

/// The `parent` of a directory after a split. `archived`: the sum of the old shards' indexes, and
/// the archive that has all their writes.
pub fn parent(cluster: u128, old_count: usize, archived: Option<(u64, &str)>) -> String {
    let note = archived.map(|(entries, location)| format!(", {entries}{ARCHIVED_AT}{location}"));
    format!("{PREFIX}{old_count} shards of {cluster:032x}{}", note.unwrap_or_default())
}

/// The part of `parent` that holds for the archive at `location`.
pub fn parent_for<'p>(parent: &'p str, location: &str) -> &'p str {
    match parent.split_once(ARCHIVED_AT) {
        Some((start, named)) if named != location.trim() => {
            start.rsplit_once(", ").map_or(start, |(origin, _)| origin)
        }
        _ => parent,
    }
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
        let origin = parent(input.cluster, self.shards.len(), None) + ", ";
        let note = input.policy.parent.strip_prefix(&origin);
        let entries = note.and_then(|it| it.split_once(ARCHIVED_AT)?.0.parse::<u128>().ok());
        // An archive with more entries was continued by another copy of the old shards.
        if entries >= Some(self.shards.iter().map(|it| u128::from(it.index)).sum()) {
            self.shards = vec![Position { index: FIRST_INDEX, last: (0, 0) }; input.shard_count];
            self.request = None;
            self.flushes.pending.clear();
            self.end_range(End::Gap);
        }
        self.check_owner(&input.owner()).map(|()| self)
    }

    /// Whether no entry is archived since a split.
    pub(crate) fn is_at_split(&self) -> bool {
        self.is_after_split() && self.shards.iter().all(|it| it.index == FIRST_INDEX)
    }

    /// Joins the range that the first cut after a split has begun to the one before it.
    pub(crate) fn join_across_split(&mut self) {
        if let [.., old, new] = &mut self.ranges[..]
            && old.last.number + 1 == new.first.number
        {
            if new.first.time_ms < old.last.time_ms {
                return old.end = End::Clock;
            }
            (old.last, old.end) = (new.last, new.end);
            self.ranges.pop();
        }
    }
}
