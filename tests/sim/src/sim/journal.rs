//! The journal of a simulated disk. Its pieces are replayed at the power cut, as the next start
//! would do before anything else.

use std::sync::Arc;

use replication::fault::{Fault, is_injected};
use replication::log::device::Device;
use replication::log::journal::{JournalHeader, read_journal};
use replication::log::limits::{BLOCK_BYTES, JOURNAL_WRITE_PARTS};

use super::disk::Segments;

/// Runs with smaller seeds have a device that is never the limit.
pub const FIRST_SHARING_SEED: u64 = 1 << 20;

/// Small, so that a run reuses the file often.
const FILE_BYTES: u64 = JOURNAL_WRITE_PARTS * BLOCK_BYTES as u64;

#[derive(Clone, Default)]
pub(crate) struct Journal {
    /// The idle latency from which cores share writes. `None`: they never do.
    slow_write_ns: Option<u64>,
    pub file: Arc<Vec<u8>>,
}

impl Journal {
    pub fn for_seed(seed: u64) -> Journal {
        let thresholds = [None, Some(0), Some(0), Some(10_000), Some(200_000)];
        let slow_write_ns = thresholds[(seed % 5) as usize].filter(|_| seed >= FIRST_SHARING_SEED);
        Journal { slow_write_ns, file: Arc::default() }
    }

    /// Such a node has no journal, and always asks for commit notices.
    pub fn is_of_earlier_release(&self) -> bool {
        self.slow_write_ns.is_none()
    }

    /// Creates an empty file for a start.
    pub fn begin(&mut self, cores: usize) -> Option<Arc<Device>> {
        let (slow_write_ns, header) =
            (self.slow_write_ns?, JournalHeader::new(1, 1, FILE_BYTES, 1));
        let mut file = header.encode();
        file.resize(FILE_BYTES as usize, 0);
        self.file = Arc::new(file);
        let device = Device::new(cores, (cores > 1).then_some(header));
        Some(Arc::new(device.with_slow_write_ns(slow_write_ns)))
    }

    pub fn piece_count(&self) -> usize {
        read_journal(&self.file).map_or(0, |contents| contents.pieces.len())
    }

    /// Copies the pieces into the logs, and removes the file.
    pub fn replay(&mut self, logs: &mut [Segments]) {
        let file = std::mem::take(&mut self.file);
        let Some(contents) = read_journal(&file) else { return };
        assert!(!contents.is_damaged, "the journal lacks a write that had been acknowledged");
        for piece in contents.pieces.iter().filter(|_| !is_injected(Fault::JournalIgnored)) {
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
    use crate::planted::try_plan_expecting;
    use crate::sim::disk::Damage;
    use crate::sim::planted::plan_to_find;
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

    #[test]
    fn planted_faults_of_the_journal_are_found() {
        use Fault::{JournalIgnored, JournalUnchecked, JournaledOutOfOrder};
        let lost = "money came or went|transfers lost or doubled|possible were|had been seen before\
                    |a value that is no more|in no log|had been acknowledged\
                    |gave the same value|popped twice|is corrupt at";
        for (fault, first) in
            [(JournalIgnored, 0), (JournalUnchecked, 121), (JournaledOutOfOrder, 0)]
        {
            let plan =
                |seed| Plan { clients: 24, crashes: 6, operations: 1_500, ..plan_to_find(seed) };
            let mut seeds = FIRST_SHARING_SEED + first..FIRST_SHARING_SEED + first + 600;
            let found =
                seeds.find_map(|seed| try_plan_expecting((fault, lost), seed, plan(seed), run));
            println!("{fault:?}: {found:?}");
            assert!(found.is_some(), "{fault:?} is not found");
        }
    }
}
