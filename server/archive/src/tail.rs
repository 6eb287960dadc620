//! The records of a core's log, read from its oldest segment on while it is written.

use replication::cipher::Keyring;
use replication::ids::Lsn;
use replication::log::envelope::Decryptor;
use replication::log::limits::BLOCK_BYTES;
use replication::log::record::{HEADER_BYTES, NoRecord, RecordHeader, RecordKind};

use crate::Result;
use crate::limits::LOG_PIECE_BYTES;
use crate::node::{CoreView, NodeFiles};

const BLOCK: u64 = BLOCK_BYTES as u64;

pub(crate) struct Tail {
    decryptor: Decryptor,
    /// The last record, its checksum, and the segment and offset of its end.
    last: Option<(RecordHeader, u32)>,
    end: (u64, u64),
    segments: Vec<(u64, u64)>,
    window: Vec<u8>,
    window_start: (u64, u64),
    /// The incarnation of the last record that followed missing ones, even if it is still unread.
    pub hole_incarnation: u64,
}

/// Where a [`Tail`] stands.
#[derive(Clone, Copy)]
pub(crate) struct TailPosition(Option<(RecordHeader, u32)>, (u64, u64));

pub(crate) struct Found<'a> {
    pub header: RecordHeader,
    pub payload: &'a [u8],
    /// Preceding records are missing or corrupt.
    pub follows_hole: bool,
}

impl Found<'_> {
    /// The shard of an entry, a vote or a base.
    pub(crate) fn shard(&self) -> Option<usize> {
        let RecordHeader { kind, shard, .. } = self.header;
        (kind.has_index() || kind == RecordKind::Vote).then_some(shard.0.into())
    }
}

impl Tail {
    pub(crate) fn new(view: &CoreView, keyring: &Keyring) -> Tail {
        let (last, end, segments, window, window_start) = Default::default();
        Tail {
            decryptor: Decryptor::new(view.log, keyring),
            last,
            end,
            segments,
            window,
            window_start,
            hole_incarnation: 0,
        }
    }

    /// Picks up log growth since the last step.
    pub(crate) fn refresh(&mut self, files: &mut dyn NodeFiles, view: &CoreView) -> Result<()> {
        self.window.clear();
        self.segments = files.segments(view.log.core)?;
        self.segments.retain(|(number, _)| (self.end.0..=view.segment).contains(number));
        Ok(())
    }

    pub(crate) fn position(&self) -> TailPosition {
        TailPosition(self.last, self.end)
    }

    pub(crate) fn seek(&mut self, position: TailPosition) {
        TailPosition(self.last, self.end) = position;
    }

    pub(crate) fn lsn(&self) -> Lsn {
        self.last.map_or(Lsn(0), |(header, _)| header.lsn)
    }

    /// `None` at the view's end, or at a write that has not landed.
    pub(crate) fn next(
        &mut self,
        files: &mut dyn NodeFiles,
        view: &CoreView,
    ) -> Result<Option<Found<'_>>> {
        Ok(self.next_through(files, view, u64::MAX)?.ok())
    }

    /// Like `next`, but leaves a record of a later incarnation unread. The inner error is that
    /// incarnation, or `u64::MAX` without a record.
    pub(crate) fn next_through(
        &mut self,
        files: &mut dyn NodeFiles,
        view: &CoreView,
        incarnation: u64,
    ) -> Result<std::result::Result<Found<'_>, u64>> {
        if self.lsn() >= view.appended {
            return Ok(Err(u64::MAX));
        }
        let (before, (segment, offset)) = ((self.last, self.end), self.end);
        let mut found = self.try_read_at(files, view, self.end, false)?
            || self.try_read_at(files, view, (segment, offset.next_multiple_of(BLOCK)), false)?
            || self.try_later_segments(files, view, false)?;
        let follows_hole = !found && self.lsn() < view.durable;
        if follows_hole {
            found = self.try_later_segments(files, view, true)?
                || self.try_behind_damage(files, view)?;
            if !found {
                let core = view.log.core;
                return Err(format!(
                    "the log of core {core} is unreadable in segment {segment} at offset {offset}"
                )
                .into());
            }
        }
        let Some((header, _)) = self.last.filter(|_| found) else { return Ok(Err(u64::MAX)) };
        let follows_hole = follows_hole && header.lsn > Lsn(1);
        if follows_hole {
            self.hole_incarnation = header.incarnation.0;
        }
        if header.incarnation.0 > incarnation {
            (self.last, self.end) = before;
            return Ok(Err(header.incarnation.0));
        }
        let end = (self.end.1 - self.window_start.1) as usize;
        let stored = &self.window[end - header.payload_len as usize..end];
        match self.decryptor.payload(&header, stored) {
            Ok(payload) => Ok(Ok(Found { header, payload, follows_hole })),
            Err(error) => {
                // The next step must not skip this record.
                (self.last, self.end) = before;
                Err(format!("record {} of core {}: {error}", header.lsn.0, view.log.core).into())
            }
        }
    }

    fn try_later_segments(
        &mut self,
        files: &mut dyn NodeFiles,
        view: &CoreView,
        allow_gap: bool,
    ) -> Result<bool> {
        for (number, _) in self.segments.clone() {
            if number > self.end.0 && self.try_read_at(files, view, (number, BLOCK), allow_gap)? {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Searches the newest segment for the first durable record behind a damaged one. A quiet core
    /// may not begin another segment for days, and the archive must not wait for that.
    fn try_behind_damage(&mut self, files: &mut dyn NodeFiles, view: &CoreView) -> Result<bool> {
        let Some(&(segment, size)) = self.segments.last() else { return Ok(false) };
        let start = if segment == self.end.0 { self.end.1 } else { BLOCK };
        let (before, later_lsns) = (self.position(), self.lsn().0 + 1..=view.durable.0);
        for offset in start..size {
            if self.try_read_at(files, view, (segment, offset), true)? {
                if later_lsns.contains(&self.lsn().0) {
                    return Ok(true);
                }
                // A reused file still has the records of an earlier segment.
                self.seek(before);
            }
        }
        Ok(false)
    }

    /// Reads the record at this position, if there is one that continues the chain.
    fn try_read_at(
        &mut self,
        files: &mut dyn NodeFiles,
        view: &CoreView,
        (segment, offset): (u64, u64),
        allow_gap: bool,
    ) -> Result<bool> {
        let (header, checksum) = loop {
            let at =
                offset.checked_sub(self.window_start.1).filter(|_| self.window_start.0 == segment);
            let bytes = at.and_then(|at| self.window.get(at as usize..)).unwrap_or_default();
            let end = match RecordHeader::read(bytes, view.log.checksum_start()) {
                Ok((header, _, checksum)) => break (header, checksum),
                Err(NoRecord::NeedsBytes(needed)) => offset + needed as u64,
                Err(_) => return Ok(false),
            };
            let file =
                self.segments.iter().find(|(number, size)| *number == segment && end <= *size);
            let Some(&(_, size)) = file else { return Ok(false) };
            let start = offset / BLOCK * BLOCK;
            let end = end.next_multiple_of(BLOCK).max(start + LOG_PIECE_BYTES as u64).min(size);
            self.window.resize((end - start) as usize, 0);
            self.window_start = (segment, start);
            if let Err(error) = files.read_log(view.log.core, segment, start, &mut self.window) {
                // The core may have released the segment since it was listed. If its records were
                // still needed, the next ones follow a hole.
                self.refresh(files, view)?;
                let is_released = self.segments.iter().all(|(number, _)| *number != segment);
                return if is_released { Ok(false) } else { Err(error) };
            }
        };
        let continues = self.last.is_some_and(|(last, last_checksum)| {
            (header.lsn.0, header.previous_crc) == (last.lsn.0 + 1, last_checksum)
                && header.incarnation >= last.incarnation
        });
        if continues || allow_gap {
            self.last = Some((header, checksum));
            self.end = (segment, offset + HEADER_BYTES as u64 + u64::from(header.payload_len));
        }
        Ok(continues || allow_gap)
    }
}

#[cfg(test)]
mod tests {
    use replication::ids::{Incarnation, Index, ShardId, Term};
    use replication::log::record::Fragment;
    use replication::log::{BlockBuffer, LogIdentity};

    use super::*;
    use crate::node::OpenCheckpoint;

    const LOG: LogIdentity = LogIdentity { cluster: 1, node: 2, core: 0 };
    const PAYLOAD: &[u8] = b"effects";
    const RECORD_BYTES: usize = HEADER_BYTES + PAYLOAD.len();

    struct OneSegment(Vec<u8>);

    impl OneSegment {
        fn with_records(lsns: &[u64]) -> OneSegment {
            let (mut records, mut previous_crc) = (BlockBuffer::with_capacity(BLOCK_BYTES), 0);
            for &lsn in lsns {
                let header = RecordHeader {
                    kind: RecordKind::Entry,
                    fragment: Fragment::WHOLE,
                    lsn: Lsn(lsn),
                    incarnation: Incarnation(1),
                    durable: Lsn(lsn - 1),
                    term: Term(1),
                    index: Index(lsn),
                    shard: ShardId(0),
                    participants: 0,
                    decided: Index(lsn - 1),
                    is_encrypted: false,
                    payload_len: PAYLOAD.len() as u32,
                    previous_crc,
                };
                previous_crc = header.write([PAYLOAD, b""], LOG.checksum_start(), &mut records);
            }
            let mut bytes = [&[0; BLOCK_BYTES], records.bytes()].concat();
            bytes.resize(3 * BLOCK_BYTES, 0);
            OneSegment(bytes)
        }

        /// The LSN of each record up to the durable one, and whether it follows a hole.
        fn read(&mut self, durable: u64) -> Result<Vec<(u64, bool)>> {
            let (durable, points) = (Lsn(durable), Vec::new());
            let view = CoreView { log: LOG, segment: 1, durable, appended: durable, points };
            let (mut tail, mut records) = (Tail::new(&view, &Keyring::default()), Vec::new());
            tail.refresh(self, &view)?;
            while let Some(found) = tail.next(self, &view)? {
                records.push((found.header.lsn.0, found.follows_hole));
            }
            Ok(records)
        }
    }

    impl NodeFiles for OneSegment {
        fn segments(&mut self, _core: u16) -> Result<Vec<(u64, u64)>> {
            Ok(vec![(1, self.0.len() as u64)])
        }

        fn read_log(&mut self, _core: u16, _segment: u64, at: u64, into: &mut [u8]) -> Result<()> {
            into.copy_from_slice(&self.0[at as usize..][..into.len()]);
            Ok(())
        }

        fn open_checkpoint(
            &mut self,
            _shard: ShardId,
            _least: Index,
        ) -> Result<Option<(Index, OpenCheckpoint)>> {
            Ok(None)
        }
    }

    #[test]
    fn damage_in_the_newest_segment_costs_only_the_damaged_record() {
        for at in 0..3 * RECORD_BYTES {
            let mut segment = OneSegment::with_records(&[1, 2, 3, 4]);
            segment.0[BLOCK_BYTES + at] ^= 1;
            let damaged = (at / RECORD_BYTES + 1) as u64;
            let expected = (1..=4).filter(|lsn| *lsn != damaged);
            let expected = expected.map(|lsn| (lsn, lsn == damaged + 1)).collect();
            assert_eq!(segment.read(4), Ok(expected), "byte {at}");
        }
    }

    #[test]
    fn records_of_a_reused_file_are_not_taken_for_later_ones() {
        let mut segment = OneSegment::with_records(&[11, 12, 3, 4]);
        segment.0[BLOCK_BYTES + RECORD_BYTES] ^= 1;
        let error = segment.read(12).unwrap_err();
        assert!(error.to_string().contains("unreadable in segment 1"), "{error}");
    }
}
