//! Shortcuts of recovery: resuming from a summary, and sizing a long payload's buffer in advance.

use super::{RecoveryError, Scan, SegmentSource};
use crate::ids::Lsn;
use crate::log::assembler::Assembler;
use crate::log::limits::{BLOCK_BYTES, RECORD_BYTES_MAX};
use crate::log::record::{HEADER_BYTES, RecordHeader};
use crate::log::runs::LogPosition;
use crate::log::summary::LogSummary;
use crate::log::uses::SegmentUse;
use crate::log::window::Window;

impl<S: SegmentSource> Scan<'_, S> {
    /// Restores the state at the summary's position, and returns that position's offset. Returns
    /// `None`, and changes nothing, if the log has no matching record there.
    pub(super) fn resume(&mut self, summary: LogSummary) -> Result<Option<u64>, RecoveryError> {
        let LogSummary { position, crc, uses, mut runs, released, votes, kept } = summary;
        let LogPosition { segment, offset, lsn } = position;
        let Some(index) = self.segments.iter().position(|(number, _)| *number == segment) else {
            return Ok(None);
        };
        let mut window = Window::new(segment, self.segments[index].1, &self.identity);
        let record = window.record(self.source, offset)?;
        let Some((header, _)) = record.filter(|it| (it.0.lsn, it.1) == (lsn, crc)) else {
            return Ok(None);
        };
        // Segments that the summary lacks were released, and wait to be removed or recycled.
        let usage = |&(number, size): &(u64, u64)| {
            let found = uses.binary_search_by_key(&number, |usage| usage.number);
            found.map_or_else(|_| SegmentUse::new(number, size), |at| uses[at].clone())
        };
        runs.release_before(self.segments[0].0);
        let tail = &mut self.tail;
        tail.uses = self.segments[..=index].iter().map(usage).collect();
        tail.runs = runs;
        tail.released = released;
        tail.votes = votes;
        tail.kept = kept;
        tail.last_lsn = Lsn(lsn.0 - 1);
        tail.last_crc = header.previous_crc;
        self.first_needed = uses.first().map_or(segment, |first| first.number);
        self.chain_ends = self.segments[..index].iter().map(|(_, size)| *size).collect();
        self.assembler = Assembler::late();
        Ok(Some(offset))
    }

    /// The total size of the payload that begins with the fragment `first`, or 0 for any other
    /// record. That record ends at `offset` in the segment with this `index`. The result is only a
    /// hint, since the headers of the later fragments are not verified.
    pub(super) fn assembled_bytes(
        &mut self,
        first: &RecordHeader,
        mut index: usize,
        mut offset: u64,
    ) -> usize {
        if !first.fragment.first || first.fragment.last {
            return 0;
        }
        let (mut total_bytes, block) = (u64::from(first.payload_len), BLOCK_BYTES as u64);
        for lsn in (first.lsn.0 + 1..).map(Lsn) {
            let places =
                [(index, offset), (index, offset.next_multiple_of(block)), (index + 1, block)];
            let next = places.into_iter().find_map(|at| Some((at, self.fragment_at(at, lsn)?)));
            let Some((at, (len, is_last))) = next else { break };
            index = at.0;
            offset = at.1 + HEADER_BYTES as u64 + len;
            total_bytes += len;
            if is_last {
                break;
            }
        }
        total_bytes as usize
    }

    fn fragment_at(&mut self, (index, offset): (usize, u64), lsn: Lsn) -> Option<(u64, bool)> {
        let (segment, size) = *self.segments.get(index)?;
        let mut header = [0; HEADER_BYTES];
        (offset + HEADER_BYTES as u64 <= size).then_some(())?;
        self.source.read(segment, offset, &mut header).ok()?;
        let (len, is_last) = RecordHeader::claimed_fragment(&header);
        (RecordHeader::claimed_lsn(&header) == Some(lsn) && len <= RECORD_BYTES_MAX as u64)
            .then_some((len, is_last))
    }
}
