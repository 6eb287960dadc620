//! Recovery only probes the parts of a log in which no record can be.

use super::*;

const SEGMENT_BYTES: u64 = 16 << 20;

struct Counted {
    disk: Disk,
    last_start: u64,
    read_bytes: u64,
}

impl SegmentSource for Counted {
    type Error = String;

    fn segments(&mut self) -> Result<Vec<(u64, u64)>, String> {
        self.disk.segments()
    }

    fn read(&mut self, segment: u64, offset: u64, out: &mut [u8]) -> Result<(), String> {
        self.read_bytes += out.len() as u64;
        self.disk.read(segment, offset, out)
    }

    fn last_start(&self) -> Option<Incarnation> {
        Some(Incarnation(self.last_start))
    }
}

fn read_mib(disk: &Disk, last_start: u64) -> Result<u64, RecoveryError> {
    let mut source = Counted { disk: disk.clone(), last_start, read_bytes: 0 };
    recover(&mut source, IDENTITY, &Keyring::default(), &mut |_| Ok(()))?;
    Ok(source.read_bytes >> 20)
}

fn write_mib(run: &mut Run, count: usize) {
    for _ in 0..8 * count {
        run.append(0, vec![7; 128 << 10]);
        run.settle();
    }
}

#[test]
fn unused_segment_is_probed_and_damage_before_it_is_still_found() {
    let (mut run, _) = Run::start_with(Disk::default(), SEGMENT_BYTES);
    write_mib(&mut run, 9);
    assert_eq!(run.disk.segments.len(), 2);
    assert!(read_mib(&run.disk, 1).unwrap() < 25);

    write_mib(&mut run, 12);
    // The end of the first segment is lost, or the start of the second one.
    for (segment, lost) in [(1, 8 << 20..16 << 20), (2, BLOCK_BYTES..3 << 20)] {
        let mut disk = run.disk.clone();
        disk.segments.get_mut(&segment).unwrap()[lost].fill(0);
        assert!(matches!(read_mib(&disk, 1), Err(RecoveryError::Corrupt { .. })), "{segment}");
    }
}

#[test]
fn only_the_seal_of_the_last_start_ends_the_search() {
    let (mut run, _) = Run::start_with(Disk::default(), SEGMENT_BYTES);
    write_mib(&mut run, 1);
    while !run.writer.seal() {
        run.settle();
    }
    assert!(read_mib(&run.disk, 1).unwrap() < 7);

    let sealed_end = read_all(&mut run.disk).unwrap().1.offset as usize;
    let (mut run, _) = Run::start_with(run.disk, SEGMENT_BYTES);
    write_mib(&mut run, 5);
    run.disk.segments.get_mut(&1).unwrap()[sealed_end..][..4 << 20].fill(0);
    assert!(matches!(read_mib(&run.disk, 2), Err(RecoveryError::Corrupt { .. })));
}
