//! Buffers a shard's log entries until they are decided (final).
//!
//! Invariant: if records may be missing, all undecided entries are dropped. That can cause a gap,
//! but never a wrong entry.

use std::collections::VecDeque;

use replication::fault::{Fault, is_planted};
use replication::log::record::{RecordHeader, RecordKind};
use replication::release::resolve::Content;

use crate::Result;

#[derive(Default)]
pub struct Entries {
    /// Index and effects. An index that is skipped is not in this log.
    pub decided: VecDeque<(u64, Vec<u8>)>,
    open: VecDeque<Open>,
    fragments: Option<Vec<u8>>,
    incarnation: u64,
}

struct Open {
    index: u64,
    effects: Vec<u8>,
    voids_from: Option<u64>,
}

impl Entries {
    pub fn forget_open(&mut self) {
        self.open.clear();
        self.fragments = None;
    }

    pub fn take(&mut self, header: &RecordHeader, payload: &[u8], is_grouped: bool) -> Result<()> {
        let RecordHeader { kind, shard, index, fragment, participants, .. } = *header;
        // In a cluster every start logs the shard's vote, so a skipped incarnation is a hole.
        let before = std::mem::replace(&mut self.incarnation, header.incarnation.0);
        if kind == RecordKind::Base || is_grouped && self.incarnation > before + 1 {
            self.forget_open();
        }
        if !kind.is_entry() {
            return Ok(());
        }
        if fragment.first {
            self.fragments = Some(Vec::new());
        }
        self.fragments.iter_mut().for_each(|whole| whole.extend_from_slice(payload));
        let Some(mut effects) = self.fragments.take_if(|_| fragment.last) else { return Ok(()) };
        let (len, voids_from) = match Content::decode(kind, participants, (shard, index), &effects)?
        {
            Content::Entry { payload, .. } => (payload.len(), None),
            Content::Void { from } => (0, Some(from.0)),
            _ => (0, None),
        };
        effects.drain(..effects.len() - len);
        while self.open.back().is_some_and(|last| last.index + 1 != index.0) {
            self.open.pop_back();
        }
        self.open.push_back(Open { index: index.0, effects, voids_from });
        self.decide(if is_planted(Fault::ArchivesUndecided) { index.0 } else { header.decided.0 });
        Ok(())
    }

    /// A void record cancels earlier entries only once it is decided itself.
    pub fn decide(&mut self, through: u64) {
        if self.open.back().is_none_or(|last| last.index < through) {
            return;
        }
        let count = self.open.partition_point(|open| open.index <= through);
        let mut voided_from = u64::MAX;
        for open in self.open.range_mut(..count).rev() {
            voided_from = voided_from.min(open.voids_from.unwrap_or(u64::MAX));
            if open.index >= voided_from {
                open.effects.clear();
            }
        }
        self.decided.extend(self.open.drain(..count).map(|open| (open.index, open.effects)));
    }
}
