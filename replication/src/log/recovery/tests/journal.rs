//! Tests logs whose records went to the journal first.

use super::*;

#[test]
fn corruption_is_noticed_by_a_later_record_of_the_same_write() {
    let (mut run, _) = Run::start(Disk::default());
    run.submit();
    for payload in [&b"first"[..], b"second", b"third"] {
        run.append(0, payload.to_vec());
        let mut offered = None;
        assert!(run.writer.offer_unsent(|_, range| offered.replace(range).is_none()));
        assert_eq!(run.writer.on_journaled(offered.unwrap()), run.writer.appended());
    }
    run.submit();
    run.complete(0);
    let segment = run.disk.segments.get_mut(&1).unwrap();
    let at = memchr::memmem::find(segment, b"second").unwrap();
    segment[at] ^= 1;
    let error = read_all(&mut run.disk).err();
    assert!(matches!(error, Some(RecoveryError::Corrupt { lsn: 2, .. })), "{error:?}");
}

#[test]
fn journaled_records_land_where_their_pieces_say_even_at_a_segment_end() {
    for fault in [None, Some(Fault::JournaledBatchMoves)] {
        faults::plant(fault);
        let (mut run, mut pieces) = (Run::start(Disk::default()).0, Vec::new());
        run.submit();
        for number in 0..200 {
            run.append(0, vec![number; 1_000]);
            let is_taken = run.writer.offer_unsent(|piece, _| {
                pieces.push((piece.segment, piece.offset as usize, piece.bytes.to_vec()));
                true
            });
            if !is_taken || number % 14 == 13 {
                run.settle();
            }
        }
        run.settle();
        let is_in_place = |(segment, offset, bytes): &(u64, usize, Vec<u8>)| {
            run.disk.segments[segment][*offset..].starts_with(bytes)
        };
        assert!(pieces.len() > 150 && run.disk.segments.len() > 2);
        assert_eq!(pieces.iter().all(is_in_place), fault.is_none());
    }
}
