//! Statistics that the cores of a node add up in shared memory, outside the path of requests.

use std::sync::{Mutex, MutexGuard, PoisonError};

use engine::keyspace::event_stream::EventCounts;

#[derive(Debug, Default)]
pub struct NodeTotals(Mutex<Vec<CoreTotals>>);

#[derive(Clone, Copy, Debug, Default)]
struct CoreTotals {
    data_bytes: u64,
    events: EventCounts,
}

impl NodeTotals {
    /// Records the memory of a core's shards, and its counts since the last call.
    pub fn record(&self, core: u16, data_bytes: u64, events: EventCounts) {
        let (mut cores, core) = (self.lock(), usize::from(core));
        if cores.len() <= core {
            cores.resize(core + 1, CoreTotals::default());
        }
        cores[core] = CoreTotals { data_bytes, events: cores[core].events + events };
    }

    pub fn data_bytes(&self) -> u64 {
        self.lock().iter().map(|core| core.data_bytes).sum()
    }

    pub fn events(&self) -> EventCounts {
        self.lock().iter().fold(EventCounts::default(), |sum, core| sum + core.events)
    }

    pub fn reset_events(&self) {
        self.lock().iter_mut().for_each(|core| core.events = EventCounts::default());
    }

    fn lock(&self) -> MutexGuard<'_, Vec<CoreTotals>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The least disk space on which a node works: a checkpoint of the data in memory, and value files
/// of which a third is garbage.
pub fn disk_bytes_min(hot_bytes: u64, cold_bytes: u64) -> u64 {
    hot_bytes + cold_bytes + cold_bytes / 2
}
