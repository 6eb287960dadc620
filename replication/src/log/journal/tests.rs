//! Tests of the journal's format and of the reuse of its file.

use super::*;

const FILE_BYTES: usize = 64 * BLOCK_BYTES;

struct Fixture {
    writer: JournalWriter,
    file: Vec<u8>,
    last: u64,
}

impl Fixture {
    fn new() -> Fixture {
        let header = JournalHeader::new(7, 1, FILE_BYTES as u64, 99);
        let mut file = header.encode();
        file.resize(FILE_BYTES, 0);
        Fixture { writer: JournalWriter::new(header, 2), file, last: 0 }
    }

    /// Offers a record whose offset is its LSN.
    fn offer(&mut self, core: u16) -> bool {
        let lsn = Lsn(self.last + 1);
        let piece = Piece { core, segment: 3, offset: lsn.0, bytes: b"record" };
        let is_taken = self.writer.offer(piece, RecordRange { core, first: lsn, last: lsn });
        self.last += u64::from(is_taken);
        is_taken
    }

    fn write(&mut self) -> Vec<RecordRange> {
        let ((number, offset, buffer), mut durable) = (self.writer.take_write(), Vec::new());
        self.file[offset as usize..][..buffer.len()].copy_from_slice(buffer.bytes());
        self.writer.on_write_done(number, buffer, &mut durable);
        durable
    }

    fn offsets(&self) -> BTreeSet<u64> {
        read_journal(&self.file).unwrap().pieces.iter().map(|piece| piece.offset).collect()
    }
}

#[test]
fn one_write_has_the_pieces_of_several_cores() {
    let mut journal = Fixture::new();
    assert!([0, 0, 1].into_iter().all(|core| journal.offer(core)));
    let ranges: Vec<_> =
        journal.write().iter().map(|it| (it.core, it.first.0, it.last.0)).collect();
    assert_eq!(ranges, [(0, 1, 2), (1, 3, 3)]);
    let contents = read_journal(&journal.file).unwrap();
    assert_eq!(contents.pieces[2], Piece { core: 1, segment: 3, offset: 3, bytes: b"record" });
    assert_eq!((contents.pieces.len(), contents.is_damaged), (3, false));
}

#[test]
fn space_is_reused_only_after_the_logs_have_its_pieces() {
    let mut journal = Fixture::new();
    for _ in 0..5 {
        let first = journal.last + 1;
        while journal.offer(0) {
            journal.write();
        }
        assert!(journal.last >= first + 16, "half of the file is usable");
        assert!((first..=journal.last).all(|lsn| journal.offsets().contains(&lsn)));
        assert!(!read_journal(&journal.file).unwrap().is_damaged);
        journal.writer.on_log_written(0, Lsn(journal.last));
    }
}

#[test]
fn early_reuse_of_space_is_reported_as_corruption() {
    let mut journal = Fixture::new();
    faults::plant(Some(Fault::JournalOverwritten));
    for _ in 0..FILE_BYTES / BLOCK_BYTES {
        assert!(journal.offer(0));
        journal.write();
    }
    assert!(read_journal(&journal.file).unwrap().is_damaged);
}

#[test]
fn corruption_is_told_from_a_torn_last_write() {
    let mut journal = Fixture::new();
    for _ in 0..3 {
        journal.offer(0);
        journal.write();
    }
    let is_damaged = |file: &[u8], at: usize| {
        let mut file = file.to_vec();
        file[at] ^= 1;
        read_journal(&file).map(|contents| contents.is_damaged)
    };
    let verdicts = [0, 1, 2, 3].map(|block| is_damaged(&journal.file, block * BLOCK_BYTES + 40));
    assert_eq!(verdicts, [None, Some(true), Some(true), Some(false)]);
    // Once the log has the first record, the first write no longer matters.
    journal.writer.on_log_written(0, Lsn(1));
    journal.offer(0);
    journal.write();
    assert_eq!(is_damaged(&journal.file, BLOCK_BYTES + 40), Some(false));
}

#[test]
fn readers_of_segments_refuse_the_header() {
    let error = crate::log::segment::SegmentHeader::decode(&Fixture::new().file);
    assert_eq!(error, Err(crate::log::segment::HeaderError::UnknownVersion(FORMAT_VERSION)));
}
