//! Copies records into write buffers. A payload that does not fit is fragmented.

use bytes::Bytes;

use super::{Batch, LogWriter};
use crate::buggify::{Point, is_taken};
use crate::ids::Lsn;
use crate::log::buffer::BlockBuffer;
use crate::log::entries::Subject;
use crate::log::limits::{BLOCK_BYTES, FRAGMENT_BYTES_MIN, WRITE_BUFFER_BYTES};
use crate::log::record::{Fragment, HEADER_BYTES, RecordHeader, RecordKind};
use crate::log::runs::note_least;
use crate::log::uses;

impl LogWriter {
    /// The payload is given in two parts, which need not be copied together.
    pub(super) fn append_record(&mut self, subject: Subject, payload: [&[u8]; 2]) -> Lsn {
        if !self.planned.is_empty() {
            return self.plan_record(subject, payload.into_iter().map(Bytes::copy_from_slice));
        }
        let [mut front, mut rest] = payload;
        let mut first = true;
        let frame_bytes = self.frame_bytes();
        loop {
            let needed = frame_bytes + front.len() + rest.len();
            let mut room = self.open_room(needed) - frame_bytes;
            // Other kinds are never long enough to be fragmented.
            if subject.kind == RecordKind::Entry && is_taken(Point::LogFragments) {
                room = room.min(1);
            }
            let (front_part, front_left) = front.split_at(front.len().min(room));
            let (part, left) = rest.split_at(rest.len().min(room - front_part.len()));
            let fragment = Fragment { first, last: front_left.is_empty() && left.is_empty() };
            self.appended.0 += 1;
            self.write_record(subject, fragment, self.appended, [front_part, part]);
            self.waiting_bytes += frame_bytes + front_part.len() + part.len();
            (front, rest, first) = (front_left, left, false);
            if fragment.last {
                return self.appended;
            }
        }
    }

    /// The open batch must have room for the record.
    #[inline]
    pub(super) fn write_record(
        &mut self,
        subject: Subject,
        fragment: Fragment,
        lsn: Lsn,
        payload: [&[u8]; 2],
    ) {
        let header = RecordHeader {
            kind: subject.kind,
            fragment,
            lsn,
            incarnation: self.incarnation,
            durable: self.durable,
            term: subject.term,
            index: subject.index,
            shard: subject.shard,
            participants: subject.participants,
            decided: subject.decided,
            is_encrypted: false,
            payload_len: (payload[0].len() + payload[1].len()) as u32,
            previous_crc: self.previous_crc,
        };
        let batch = self.waiting.back_mut().expect("a batch is open");
        self.previous_crc = self.encryptor.write(&header, payload, &mut batch.buffer);
        batch.last_lsn = lsn;
        if subject.kind.has_index() {
            uses::note(&mut batch.lasts, subject.shard, subject.index);
        }
        if fragment.first && subject.kind.is_entry() {
            note_least(&mut batch.leasts, subject.shard, subject.index);
        }
    }

    /// A record's overhead.
    pub(super) fn frame_bytes(&self) -> usize {
        HEADER_BYTES + self.encryptor.envelope_bytes()
    }

    /// The capacity of a new buffer. It never shrinks.
    pub(super) fn buffer_bytes(&self) -> usize {
        WRITE_BUFFER_BYTES.min(self.segment_bytes as usize - BLOCK_BYTES)
    }

    /// Room in the open batch for a record or a fragment of it; opens another batch where the open
    /// one is too full.
    fn open_room(&mut self, needed: usize) -> usize {
        if let Some(batch) = self.waiting.back() {
            let room = batch.buffer.room();
            let fits = room >= needed || room >= HEADER_BYTES + FRAGMENT_BYTES_MIN;
            if fits && !is_taken(Point::LogBatchShort) {
                return room;
            }
        }
        self.open_batch(Lsn(self.appended.0 + 1))
    }

    /// Returns the new batch's free bytes.
    pub(super) fn open_batch(&mut self, first_lsn: Lsn) -> usize {
        let buffer =
            self.spare.pop().unwrap_or_else(|| BlockBuffer::with_capacity(self.buffer_bytes()));
        let room = buffer.room();
        let (mut lasts, mut leasts) = self.spare_lasts.pop().unwrap_or_default();
        lasts.clear();
        leasts.clear();
        let last_lsn = Lsn(first_lsn.0 - 1);
        self.waiting.push_back(Batch { buffer, first_lsn, last_lsn, lasts, leasts });
        room
    }
}
