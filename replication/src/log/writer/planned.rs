//! A long entry is split into planned records at once, which are copied into write buffers as the
//! disk accepts them. So no turn (event loop iteration) copies more than a few buffers. Later
//! appends queue after them.

use bytes::Bytes;
use faults::Fault;

use super::LogWriter;
use crate::ids::Lsn;
use crate::log::entries::{EntryRef, GroupEntryRef, RecordMeta};
use crate::log::limits::READY_BUFFERS;
use crate::log::record::Fragment;

/// A record that has its LSN, and is not in a buffer yet.
pub(super) struct Planned {
    meta: RecordMeta,
    fragment: Fragment,
    lsn: Lsn,
    payload: [Bytes; 2],
    /// Exempt from backpressure: it counts in `LogWriter::exempt_bytes`.
    is_exempt: bool,
}

impl LogWriter {
    /// As [`LogWriter::append`] for an entry whose payload goes on with `rest`.
    pub fn append_shared(&mut self, entry: EntryRef<'_>, rest: Vec<Bytes>) -> Lsn {
        let mut front = Vec::new();
        let rest_bytes = rest.iter().map(Bytes::len).sum();
        let meta = self.begin_entry(&entry, rest_bytes, &mut front);
        front.extend_from_slice(entry.payload);
        self.plan_record(meta, [front.into()].into_iter().chain(rest))
    }

    /// As [`LogWriter::append_group_entry`] for a payload that lies in `backing`.
    pub fn append_shared_group_entry(&mut self, entry: GroupEntryRef<'_>, backing: &Bytes) -> Lsn {
        self.payload_bytes += entry.payload.len() as u64;
        self.plan_record(entry.meta(), [backing.slice_ref(entry.payload)].into_iter())
    }

    /// Returns the LSN of the last fragment.
    #[cold]
    pub(super) fn plan_record(
        &mut self,
        meta: RecordMeta,
        parts: impl Iterator<Item = Bytes>,
    ) -> Lsn {
        let (overhead_bytes, is_exempt) = (self.overhead_bytes(), self.planned.is_empty());
        let capacity = self.buffer_bytes() - overhead_bytes;
        let mut parts = parts.filter(|part| !part.is_empty()).peekable();
        let (mut first, before) = (true, self.appended);
        loop {
            let mut remaining = capacity;
            let payload = [(); 2].map(|()| {
                let Some(part) = parts.peek_mut() else { return Bytes::new() };
                let taken = part.split_to(part.len().min(remaining));
                remaining -= taken.len();
                parts.next_if(Bytes::is_empty);
                taken
            });
            let fragment = Fragment { first, last: parts.peek().is_none() };
            self.appended.0 += 1;
            let (lsn, bytes) = (self.appended, overhead_bytes + capacity - remaining);
            self.waiting_bytes += bytes;
            self.exempt_bytes += if is_exempt { bytes } else { 0 };
            self.planned.push_back(Planned { meta, fragment, lsn, payload, is_exempt });
            if fragment.last {
                return if Fault::LongEntryDurableEarly.is_injected() { before } else { lsn };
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
            let Planned { meta, fragment, lsn, payload: [front, rest], is_exempt } = record;
            let bytes = self.overhead_bytes() + front.len() + rest.len();
            if self.waiting.back().is_none_or(|batch| batch.room() < bytes) {
                self.spare_buffers.retain(|buffer| buffer.capacity() >= bytes);
                self.open_batch(lsn);
            }
            self.write_record(meta, fragment, lsn, [&front, &rest]);
            self.exempt_bytes -= if is_exempt { bytes } else { 0 };
        }
    }
}
