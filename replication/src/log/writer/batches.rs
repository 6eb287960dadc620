//! Copies records into write buffers. A payload that does not fit is fragmented.

use bytes::Bytes;

use super::{Batch, LogWriter};
use crate::buggify::{Point, takes_rare_path};
use crate::ids::Lsn;
use crate::log::buffer::BlockBuffer;
use crate::log::entries::RecordMeta;
use crate::log::limits::{BLOCK_BYTES, FRAGMENT_BYTES_MIN, WRITE_BUFFER_BYTES};
use crate::log::record::{Fragment, HEADER_BYTES, RecordHeader, RecordKind};
use crate::log::runs::note_least;
use crate::log::uses;

impl LogWriter {
    /// The payload is given in two parts, which need not be copied together.
    pub(super) fn append_record(&mut self, meta: RecordMeta, payload: [&[u8]; 2]) -> Lsn {
        if !self.planned.is_empty() {
            return self.plan_record(meta, payload.into_iter().map(Bytes::copy_from_slice));
        }
        let [mut front, mut rest] = payload;
        let mut first = true;
        let overhead_bytes = self.overhead_bytes();
        loop {
            let needed = overhead_bytes + front.len() + rest.len();
            let mut capacity = self.ensure_capacity(needed) - overhead_bytes;
            // Other kinds are never long enough to be fragmented.
            if meta.kind == RecordKind::Entry && takes_rare_path(Point::LogFragments) {
                capacity = capacity.min(1);
            }
            let (front_part, front_left) = front.split_at(front.len().min(capacity));
            let (part, rest_left) = rest.split_at(rest.len().min(capacity - front_part.len()));
            let fragment = Fragment { first, last: front_left.is_empty() && rest_left.is_empty() };
            self.appended.0 += 1;
            self.write_record(meta, fragment, self.appended, [front_part, part]);
            self.waiting_bytes += overhead_bytes + front_part.len() + part.len();
            front = front_left;
            rest = rest_left;
            first = false;
            if fragment.last {
                return self.appended;
            }
        }
    }

    /// The open batch must have room for the record.
    #[inline]
    pub(super) fn write_record(
        &mut self,
        meta: RecordMeta,
        fragment: Fragment,
        lsn: Lsn,
        payload: [&[u8]; 2],
    ) {
        let header = RecordHeader {
            kind: meta.kind,
            fragment,
            lsn,
            incarnation: self.incarnation,
            durable: self.durable,
            term: meta.term,
            index: meta.index,
            shard: meta.shard,
            participants: meta.participants,
            decided: meta.decided,
            is_encrypted: false,
            payload_len: (payload[0].len() + payload[1].len()) as u32,
            previous_crc: self.previous_crc,
        };
        let batch = self.waiting.back_mut().expect("a batch is open");
        self.previous_crc = self.encryptor.write(&header, payload, &mut batch.buffer);
        batch.last_lsn = lsn;
        if meta.kind.has_index() {
            uses::note(&mut batch.max_indexes, meta.shard, meta.index);
        }
        if fragment.first && meta.kind.is_entry() {
            note_least(&mut batch.min_indexes, meta.shard, meta.index);
        }
    }

    /// A record's overhead.
    pub(super) fn overhead_bytes(&self) -> usize {
        HEADER_BYTES + self.encryptor.envelope_bytes()
    }

    /// The capacity of a new buffer. It never shrinks.
    pub(super) fn buffer_bytes(&self) -> usize {
        WRITE_BUFFER_BYTES.min(self.segment_bytes as usize - BLOCK_BYTES)
    }

    /// The open batch's free bytes for a record or fragment. Opens another batch if it is too full.
    fn ensure_capacity(&mut self, needed: usize) -> usize {
        if let Some(batch) = self.waiting.back() {
            let capacity = batch.room();
            let fits = capacity >= needed || capacity >= HEADER_BYTES + FRAGMENT_BYTES_MIN;
            if fits && !takes_rare_path(Point::LogBatchShort) {
                return capacity;
            }
        }
        self.open_batch(Lsn(self.appended.0 + 1))
    }

    /// Returns the new batch's free bytes.
    pub(super) fn open_batch(&mut self, first_lsn: Lsn) -> usize {
        let buffer = self
            .spare_buffers
            .pop()
            .unwrap_or_else(|| BlockBuffer::with_capacity(self.buffer_bytes()));
        let capacity = buffer.room();
        let (mut max_indexes, mut min_indexes) = self.spare_indexes.pop().unwrap_or_default();
        max_indexes.clear();
        min_indexes.clear();
        let last_lsn = Lsn(first_lsn.0 - 1);
        self.waiting.push_back(Batch {
            buffer,
            first_lsn,
            last_lsn,
            max_indexes,
            min_indexes,
            journaled_bytes: 0,
            first_unsent: first_lsn,
            bytes_max: capacity,
        });
        capacity
    }
}
