//! Raft groups that continue the log of a standalone ("lone") server, whose entries all have term
//! 1.
//!
//! Invariant: those entries' changes reach other nodes in checkpoints only. A standalone server's
//! entry may be larger than a node accepts, and its empty entries and voids (abort records) mean
//! something else in a group.

use super::{GroupStart, Members, SnapshotMeta, Vote};
use crate::ids::{Index, Term};

const STANDALONE_TERM: Term = Term(1);

impl GroupStart {
    /// A group that starts after a standalone server's last entry, which is decided.
    pub fn behind_lone(last: Index, members: Members) -> GroupStart {
        // Before the first entry every node has term 0.
        let term = if last == Index(0) { 0 } else { STANDALONE_TERM.0 };
        GroupStart {
            base: SnapshotMeta { index: last.0, term, members, ended: None },
            applied: last,
            committed: last,
            vote: Vote { term: STANDALONE_TERM, voted_for: None },
            ..GroupStart::default()
        }
    }

    /// Drops the recovered, applied entries that predate the group.
    pub fn forget_lone(&mut self) {
        let count =
            self.entries.partition_point(|e| e.term == STANDALONE_TERM && e.index <= self.applied);
        if let Some(last) = self.entries.drain(..count).next_back() {
            self.base.index = last.index.0;
            self.base.term = STANDALONE_TERM.0;
        }
        // Keep the last standalone entry's term, for log matching. That entry itself is never sent.
        match self.terms.first_above(STANDALONE_TERM) {
            Some(first) => self.terms.cut_before(Index(first.0 - 1)),
            None => self.terms.clear(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::{Entry, EntryKind};
    use super::*;

    /// Entries 1 to 4 are the lone server's, 5 to 8 the group's.
    #[test]
    fn applied_lone_entries_are_forgotten_in_memory_and_on_disk() {
        let term = |index| Term(if index <= 4 { 1 } else { 2 });
        for (on_disk, applied, base, first_on_disk) in
            [(0, 3, 3, None), (2, 8, 4, None), (4, 8, 4, None), (6, 8, 6, Some(Index(4)))]
        {
            let mut start = GroupStart { applied: Index(applied), ..GroupStart::default() };
            start.base.index = on_disk;
            (1..=on_disk).for_each(|index| start.terms.note(Index(index), term(index)));
            start.entries.extend((on_disk + 1..=8).map(|index| Entry {
                index: Index(index),
                term: term(index),
                kind: EntryKind::Data,
                payload: bytes::Bytes::new(),
            }));
            start.forget_lone();
            assert_eq!((start.base.index, start.terms.first()), (base, first_on_disk));
            assert_eq!(start.entries[0].index, Index(base + 1));
        }
    }
}
