//! The journal of a simulated disk. Its pieces are replayed at the power cut, as the next start
//! would do before anything else.

use std::sync::Arc;

use engine::rng::Rng;
use faults::Fault;
use replication::log::device::Device;
use replication::log::journal::{JournalHeader, read_journal};
use replication::log::limits::{BLOCK_BYTES, JOURNAL_WRITE_PARTS, SLOW_WRITE_NS};

use super::disk::Segments;
use crate::features::{Feature, Selection};

/// In a run that selects no features, smaller seeds have a device that is never the limit.
const FIRST_SHARING_SEED: u64 = 1 << 20;

/// Small, so that a run reuses the file often.
const FILE_BYTES: u64 = JOURNAL_WRITE_PARTS * BLOCK_BYTES as u64;

#[derive(Clone, Default)]
pub(crate) struct Journal {
    /// The idle latency from which cores share writes. `None`: they never do.
    slow_write_ns: Option<u64>,
    /// The device only spaces writes.
    lacks_file: bool,
    pub file: Arc<Vec<u8>>,
}

impl Journal {
    pub(crate) fn for_seed(seed: u64, features: Selection) -> Journal {
        if let Some(has_file) = features.choice(Feature::Journal) {
            return Journal::new(has_file, seed);
        }
        let thresholds = [None, Some(0), Some(0), Some(10_000), Some(200_000)];
        let slow_write_ns = thresholds[(seed % 5) as usize].filter(|_| seed >= FIRST_SHARING_SEED);
        Journal { slow_write_ns, ..Journal::default() }
    }

    /// The device is slow at once, or else by the server's own measure.
    pub(crate) fn new(has_file: bool, seed: u64) -> Journal {
        let slow_write_ns = [0, SLOW_WRITE_NS][Rng::new(seed).below(2) as usize];
        Journal { slow_write_ns: Some(slow_write_ns), lacks_file: !has_file, file: Arc::default() }
    }

    /// Such a node has no journal, and always asks for commit notices.
    pub(crate) fn is_of_earlier_release(&self) -> bool {
        self.slow_write_ns.is_none()
    }

    /// Creates an empty file for a start.
    pub(crate) fn begin(&mut self, cores: usize) -> Option<Arc<Device>> {
        let slow_write_ns = self.slow_write_ns?;
        let header = JournalHeader::new(1, 1, FILE_BYTES, 1);
        let mut file = header.encode();
        file.resize(FILE_BYTES as usize, 0);
        self.file = Arc::new(file);
        let device = Device::new(cores, (cores > 1 && !self.lacks_file).then_some(header));
        Some(Arc::new(device.with_slow_write_ns(slow_write_ns)))
    }

    pub(crate) fn piece_count(&self) -> usize {
        read_journal(&self.file).map_or(0, |contents| contents.pieces.len())
    }

    /// Copies the pieces into the logs, and removes the file.
    pub(crate) fn replay(&mut self, logs: &mut [Segments]) {
        let file = std::mem::take(&mut self.file);
        let Some(contents) = read_journal(&file) else { return };
        assert!(!contents.is_damaged, "the journal lacks a write that had been acknowledged");
        for piece in contents.pieces.iter().filter(|_| !Fault::JournalIgnored.is_injected()) {
            let log = logs.get_mut(usize::from(piece.core));
            let segment = log.and_then(|log| log.get_mut(&piece.segment));
            let range = piece.offset as usize..piece.offset as usize + piece.bytes.len();
            if let Some(segment) = segment.filter(|it| it.get(range.clone()) != Some(piece.bytes)) {
                Arc::make_mut(segment)[range].copy_from_slice(piece.bytes);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::sim::disk::Damage;
    use crate::sim::world::{Plan, run};

    /// `Damage::Kept` is what kill -9 leaves.
    #[test]
    fn a_crash_at_every_disk_operation_of_shared_writes_loses_nothing() {
        let short = |seed| Plan { seed, clients: 12, operations: 150, ..Plan::default() };
        let shares = |seed: &u64| run(short(*seed)).unwrap().journal_pieces >= 20;
        let seed = (FIRST_SHARING_SEED..FIRST_SHARING_SEED + 100).find(shares).unwrap();
        for operation in 1..=run(short(seed)).unwrap().disk_operations {
            for damage in Damage::ALL {
                let plan = Plan { cut: Some((operation, damage)), ..short(seed) };
                run(plan).unwrap_or_else(|violation| panic!("{plan:?}: {violation}"));
            }
        }
    }
}
