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
    use crate::sim::planted::plan_to_find;
    use crate::sim::world::{Plan, run};

    #[test]
    fn planted_faults_of_the_journal_are_found() {
        use Fault::{JournalIgnored, JournalUnchecked, JournaledOutOfOrder};
        let lost = "money came or went|transfers lost or doubled|possible were|had been seen before\
                    |a value that is no more|in no log|had been acknowledged\
                    |gave the same value|popped twice|is corrupt at";
        for (fault, first) in
            [(JournalIgnored, 0), (JournalUnchecked, 27), (JournaledOutOfOrder, 0)]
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
