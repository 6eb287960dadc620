//! Buffers a shard's log entries until they are decided (final).
//!
//! Invariant: if records may be missing, all undecided entries are dropped. That can cause a gap,
//! but never a wrong entry.
//!
//! A committed entry can still be cancelled by a later void record, if its cross-shard transaction
//! aborts. A decided entry cannot.

use std::collections::VecDeque;

use replication::fault::{Fault, is_injected};
use replication::log::record::{RecordHeader, RecordKind};
use replication::release::resolve::Content;

use crate::Result;

#[derive(Default)]
pub struct Entries {
    /// Index and effects. An index that is skipped is not in this log.
    pub decided: VecDeque<(u64, Vec<u8>)>,
    undecided: VecDeque<UndecidedEntry>,
    fragments: Option<Vec<u8>>,
    incarnation: u64,
}

struct UndecidedEntry {
    index: u64,
    effects: Vec<u8>,
    voids_from: Option<u64>,
}

impl Entries {
    /// Drops the undecided entries, and any partly read one.
    pub fn drop_undecided(&mut self) {
        self.undecided.clear();
        self.fragments = None;
    }

    /// Adds the shard's next log record. Records of the starts up to `incomplete_through` may be
    /// missing.
    pub fn add_record(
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
            self.drop_undecided();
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
        self.undecided.push_back(UndecidedEntry { index: index.0, effects, voids_from });
        self.decide(if is_injected(Fault::ArchivesUndecided) { index.0 } else { header.decided.0 });
        Ok(())
    }

    pub fn is_undecided(&self, index: u64) -> bool {
        self.undecided.iter().any(|entry| entry.index == index)
    }

    /// A void record cancels earlier entries only once it is decided itself.
    pub fn decide(&mut self, through: u64) {
        if self.undecided.back().is_none_or(|last| last.index < through) {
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
