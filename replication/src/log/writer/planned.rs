//! Long entries are cut into records at once, and copied into write buffers as the disk takes them.
//! So no turn copies more than a few buffers. Later appends queue after them.

use bytes::Bytes;

use super::LogWriter;
use crate::fault::{Fault, is_planted};
use crate::ids::Lsn;
use crate::log::entries::{EntryRef, GroupEntryRef, Subject};
use crate::log::limits::READY_BUFFERS;
use crate::log::record::Fragment;

/// A record that has its LSN, and is not in a buffer yet.
pub(super) struct Planned {
    subject: Subject,
    fragment: Fragment,
    lsn: Lsn,
    payload: [Bytes; 2],
    /// It counts in `LogWriter::excused_bytes`.
    is_excused: bool,
}

impl LogWriter {
    /// As [`LogWriter::append`] for an entry whose payload goes on with `rest`.
    pub fn append_shared(&mut self, entry: EntryRef<'_>, rest: Vec<Bytes>) -> Lsn {
        let mut front = Vec::new();
        let rest_bytes = rest.iter().map(Bytes::len).sum();
        let subject = self.begin_entry(&entry, rest_bytes, &mut front);
        front.extend_from_slice(entry.payload);
        self.plan_record(subject, [front.into()].into_iter().chain(rest))
    }

    /// As [`LogWriter::append_group_entry`] for a payload that lies in `whole`.
    pub fn append_shared_group_entry(&mut self, entry: GroupEntryRef<'_>, whole: &Bytes) -> Lsn {
        self.payload_bytes += entry.payload.len() as u64;
        self.plan_record(entry.subject(), [whole.slice_ref(entry.payload)].into_iter())
    }

    /// Returns the LSN of the last fragment.
    #[cold]
    pub(super) fn plan_record(
        &mut self,
        subject: Subject,
        parts: impl Iterator<Item = Bytes>,
    ) -> Lsn {
        let (frame_bytes, is_excused) = (self.frame_bytes(), self.planned.is_empty());
        let room = self.buffer_bytes() - frame_bytes;
        let mut parts = parts.filter(|part| !part.is_empty()).peekable();
        let (mut first, before) = (true, self.appended);
        loop {
            let mut left = room;
            let payload = [(); 2].map(|()| {
                let Some(part) = parts.peek_mut() else { return Bytes::new() };
                let taken = part.split_to(part.len().min(left));
                left -= taken.len();
                parts.next_if(Bytes::is_empty);
                taken
            });
            let fragment = Fragment { first, last: parts.peek().is_none() };
            self.appended.0 += 1;
            let (lsn, bytes) = (self.appended, frame_bytes + room - left);
            self.waiting_bytes += bytes;
            self.excused_bytes += if is_excused { bytes } else { 0 };
            self.planned.push_back(Planned { subject, fragment, lsn, payload, is_excused });
            if fragment.last {
                return if is_planted(Fault::LongEntryDurableEarly) { before } else { lsn };
            }
            first = false;
        }
    }

    /// Fills buffers until enough of them wait for the disk.
    #[cold]
    pub(super) fn write_planned(&mut self) {
        while self.waiting.len() < READY_BUFFERS
            && let Some(record) = self.planned.pop_front()
        {
            let Planned { subject, fragment, lsn, payload: [front, rest], is_excused } = record;
            let bytes = self.frame_bytes() + front.len() + rest.len();
            if self.waiting.back().is_none_or(|batch| batch.buffer.room() < bytes) {
                self.spare.retain(|buffer| buffer.capacity() >= bytes);
                self.open_batch(lsn);
            }
            self.write_record(subject, fragment, lsn, [&front, &rest]);
            self.excused_bytes -= if is_excused { bytes } else { 0 };
        }
    }
}
