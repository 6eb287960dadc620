//! Collects the outcomes of this node's forwarded commands from the entries that a core applies
//! (ADR 112). Most arrive after their replies and are never needed, so they are sent in batches.

use base::limits::OUTCOME_BATCH_BYTES;

use crate::connection::tunnel::outcome::{first_id, sender_of, tag_of};
use crate::mesh::message_log::Record;

#[derive(Default)]
pub(crate) struct AppliedOutcomes {
    /// Distinguishes this run of the node from its earlier runs.
    pub start: u64,
    /// One batch for each core that forwards commands. A `u32` length precedes each outcome.
    by_core: Vec<Vec<u8>>,
    pub has_full_batch: bool,
    /// The records of Pub/Sub messages, which go to the coordinator in the same turn (ADR 126).
    pub messages: Vec<Record>,
}

impl AppliedOutcomes {
    pub(crate) fn new(start: u64, core_count: usize) -> AppliedOutcomes {
        AppliedOutcomes {
            start,
            by_core: vec![Vec::new(); core_count],
            ..AppliedOutcomes::default()
        }
    }

    #[inline]
    pub(crate) fn collect(&mut self, node: u64, outcome: &[u8]) {
        let id = outcome.first_chunk().map(|id| u64::from_le_bytes(*id));
        let sender = sender_of(first_id(node, self.start, 0));
        if let Some(id) = id.filter(|id| sender_of(*id) == sender) {
            let core = (tag_of(id) % self.by_core.len() as u32) as usize;
            let batch = &mut self.by_core[core];
            batch.extend_from_slice(&(outcome.len() as u32).to_le_bytes());
            batch.extend_from_slice(outcome);
            self.has_full_batch |= batch.len() >= OUTCOME_BATCH_BYTES;
        } else if let Some(record) = Record::decode(outcome) {
            self.messages.push(record);
        }
    }

    /// Takes the batches that have at least this size, each with its core.
    pub(crate) fn take(&mut self, bytes_min: usize) -> Vec<(u16, Vec<u8>)> {
        self.has_full_batch = false;
        let due = (0..).zip(&mut self.by_core).filter(move |(_, batch)| batch.len() >= bytes_min);
        due.map(|(core, batch)| (core, std::mem::take(batch))).collect()
    }
}
