//! A log's side of the node's journal. The first batch stays open while its records are copied to
//! the journal, and goes to the log later, in one write.
//!
//! Invariant: a batch with a piece in the journal is written at the place that the piece names.

use faults::Fault;

use super::LogWriter;
use crate::ids::Lsn;
use crate::log::journal::{Piece, RecordRange};
use crate::log::limits::{BLOCK_BYTES, PIECE_BYTES_MAX};

impl LogWriter {
    /// The log's own files have everything up to here. Readers of the live log see no more.
    pub fn written(&self) -> Lsn {
        self.written
    }

    /// Bytes that were given to the journal, and not yet to a write of this log.
    #[inline]
    pub fn journaled_bytes(&self) -> usize {
        self.waiting.front().map_or(0, |batch| batch.journaled_bytes)
    }

    /// Bytes that neither the journal nor a write of this log has.
    #[inline]
    pub fn unsent_bytes(&self) -> usize {
        self.waiting_bytes - self.journaled_bytes()
    }

    pub fn has_write_in_flight(&self) -> bool {
        !self.in_flight.is_empty()
    }

    /// Offers the unsent records to the journal, if they are few and their place is known. Returns
    /// whether `take` has accepted them.
    pub fn offer_unsent(&mut self, take: impl FnOnce(Piece<'_>, RecordRange) -> bool) -> bool {
        let is_plain = self.waiting.len() == 1
            && self.planned.is_empty()
            && self.lack().is_none()
            && self.failed.is_none();
        let Some(batch) = self.waiting.front_mut().filter(|_| is_plain) else { return false };
        let room = self.current_segment_bytes.saturating_sub(self.offset) as usize;
        let bytes = &batch.buffer.bytes()[batch.journaled_bytes..];
        if self.offset < BLOCK_BYTES as u64
            || batch.buffer.len() > room
            || bytes.len() > PIECE_BYTES_MAX
        {
            return false;
        }
        let (core, offset) = (self.identity.core, self.offset + batch.journaled_bytes as u64);
        let range = RecordRange { core, first: batch.first_unsent, last: batch.last_lsn };
        let is_taken = take(Piece { core, segment: self.segment, offset, bytes }, range);
        if is_taken {
            batch.journaled_bytes = batch.buffer.len();
            batch.first_unsent = Lsn(range.last.0 + 1);
            if !Fault::JournaledBatchMoves.is_injected() {
                batch.bytes_max = batch.bytes_max.min(room);
            }
        }
        is_taken
    }

    /// Records that the journal has these records, and returns the durable LSN. They count once
    /// all earlier records are durable.
    pub fn on_journaled(&mut self, range: RecordRange) -> Lsn {
        let position = self.journaled.partition_point(|it| it.first < range.first);
        self.journaled.insert(position, range);
        self.advance_durable();
        self.durable
    }

    #[inline]
    pub(super) fn advance_durable(&mut self) {
        self.durable = self.durable.max(self.written);
        while let Some(range) = self.journaled.front()
            && (range.first.0 <= self.durable.0 + 1 || Fault::JournaledOutOfOrder.is_injected())
            && self.failed.is_none()
        {
            self.durable = self.durable.max(range.last);
            self.journaled.pop_front();
        }
    }
}
