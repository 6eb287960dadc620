//! Buffers a shard's log entries until they are decided (final).
//!
//! Invariant: undecided entries are dropped if missing records may have replaced them. That can
//! cause a gap, but never a wrong entry.
//!
//! A committed entry can still be cancelled by a later void record, if its cross-shard transaction
//! aborts. A decided entry cannot.

use std::collections::VecDeque;

use faults::Fault;
use replication::ids::Term;
use replication::log::record::{RecordHeader, RecordKind};
use replication::release::resolve::Content;

use crate::Result;

#[derive(Default)]
pub(crate) struct Entries {
    /// Index and effects. An index that is skipped is not in this log.
    pub decided: VecDeque<(u64, Vec<u8>)>,
    undecided: VecDeque<UndecidedEntry>,
    fragments: Option<Vec<u8>>,
    incarnation: u64,
    /// Records may be missing after the last one that was added.
    follows_hole: bool,
    /// The term of the last vote, and whether the last entry is of that term.
    term: Option<Term>,
    has_entry_of_term: bool,
}

struct UndecidedEntry {
    index: u64,
    effects: Vec<u8>,
    voids_from: Option<u64>,
}

impl Entries {
    /// Notes that the shard's next records may be missing.
    pub(crate) fn on_hole(&mut self) {
        self.follows_hole = true;
        self.fragments = None;
    }

    /// Adds the shard's next log record. Records of the starts up to `incomplete_through` may be
    /// missing.
    pub(crate) fn add_record(
        &mut self,
        header: &RecordHeader,
        payload: &[u8],
        incomplete_through: u64,
    ) -> Result<()> {
        let RecordHeader { kind, shard, index, fragment, participants, .. } = *header;
        // The incarnation counts the node's starts. In a cluster every start logs the shard's vote,
        // so a skipped incarnation means that records are missing, or that the start ended before.
        let before = std::mem::replace(&mut self.incarnation, header.incarnation.0);
        if kind == RecordKind::Base || self.incarnation > before + 1 && before < incomplete_through
        {
            self.on_hole();
        }
        if Fault::SilentStartDropsEntries.is_injected() && self.incarnation > before + 1 {
            self.undecided.clear();
        }
        if kind == RecordKind::Vote {
            self.has_entry_of_term &= self.term.replace(header.term) == Some(header.term);
        }
        // Only the leader of a later term replaces entries, and a vote shows the node's term.
        let is_unchanged = kind == RecordKind::Vote && self.has_entry_of_term;
        if std::mem::take(&mut self.follows_hole) && !is_unchanged {
            self.undecided.clear();
        }
        if !kind.is_entry() {
            return Ok(());
        }
        if fragment.first {
            self.fragments = Some(Vec::new());
        }
        self.fragments.iter_mut().for_each(|buffer| buffer.extend_from_slice(payload));
        let Some(mut effects) = self.fragments.take_if(|_| fragment.last) else { return Ok(()) };
        let (len, voids_from) = match Content::decode(kind, participants, (shard, index), &effects)?
        {
            Content::Entry { payload, .. } => (payload.len(), None),
            Content::Void { from } => (0, Some(from.0)),
            _ => (0, None),
        };
        effects.drain(..effects.len() - len);
        while self.undecided.back().is_some_and(|last| last.index + 1 != index.0) {
            self.undecided.pop_back();
        }
        self.has_entry_of_term = self.term == Some(header.term);
        self.undecided.push_back(UndecidedEntry { index: index.0, effects, voids_from });
        self.decide(if Fault::ArchivesUndecided.is_injected() {
            index.0
        } else {
            header.decided.0
        });
        Ok(())
    }

    pub(crate) fn is_undecided(&self, index: u64) -> bool {
        !self.follows_hole && self.undecided.iter().any(|entry| entry.index == index)
    }

    /// A void record cancels earlier entries only once it is decided itself.
    pub(crate) fn decide(&mut self, through: u64) {
        if self.follows_hole || self.undecided.back().is_none_or(|last| last.index < through) {
            return;
        }
        let count = self.undecided.partition_point(|entry| entry.index <= through);
        let mut voided_from = u64::MAX;
        for entry in self.undecided.range_mut(..count).rev() {
            voided_from = voided_from.min(entry.voids_from.unwrap_or(u64::MAX));
            if entry.index >= voided_from {
                entry.effects.clear();
            }
        }
        self.decided
            .extend(self.undecided.drain(..count).map(|entry| (entry.index, entry.effects)));
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use replication::ids::{Incarnation, Index, Lsn, ShardId};
    use replication::log::record::Fragment;

    use super::RecordKind::{Entry, Vote};
    use super::*;

    pub(crate) fn record_header(
        kind: RecordKind,
        incarnation: u64,
        term: u64,
        index: u64,
    ) -> RecordHeader {
        RecordHeader {
            kind,
            fragment: Fragment { first: true, last: true },
            lsn: Lsn(1),
            incarnation: Incarnation(incarnation),
            durable: Lsn(0),
            term: Term(term),
            index: Index(index),
            shard: ShardId(0),
            participants: 0,
            decided: Index(0),
            is_encrypted: false,
            payload_len: 0,
            previous_crc: 0,
        }
    }

    /// Whether entry 1 of `term` is still decided after a start whose records are missing.
    fn survives_missing_start(vote_before: Option<u64>, term: u64, vote_after: u64) -> bool {
        let records = [
            vote_before.map(|vote| (Vote, 1, vote)),
            Some((Entry, 1, term)),
            Some((Vote, 3, vote_after)),
        ];
        let mut entries = Entries::default();
        for (kind, incarnation, term) in records.into_iter().flatten() {
            let header = record_header(kind, incarnation, term, 1);
            entries.add_record(&header, b"", u64::MAX).unwrap();
        }
        entries.decide(1);
        !entries.decided.is_empty()
    }

    #[test]
    fn an_undecided_entry_survives_missing_records_only_within_its_term() {
        assert!(survives_missing_start(Some(2), 2, 2));
        assert!(!survives_missing_start(Some(2), 2, 3));
        assert!(!survives_missing_start(Some(3), 2, 3));
        assert!(!survives_missing_start(None, 2, 2));
    }
}
