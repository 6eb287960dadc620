//! Tracks, per hash bucket, the last log entry that changed a key, so that reads can wait until it
//! is durable. A collision only delays a read slightly.

use crate::limits::TOUCHED_BUCKETS;

#[derive(Debug)]
pub struct Touched {
    last_index: Box<[u64]>,
    /// An entry that touched everything: FLUSHALL, SWAPDB.
    all: u64,
}

impl Default for Touched {
    fn default() -> Touched {
        Touched { last_index: vec![0; TOUCHED_BUCKETS].into_boxed_slice(), all: 0 }
    }
}

impl Touched {
    pub(crate) const MEMORY_BYTES: usize = TOUCHED_BUCKETS * size_of::<u64>();

    pub fn mark(&mut self, hash: u64, index: u64) {
        self.last_index[hash as usize % TOUCHED_BUCKETS] = index;
    }

    pub(crate) fn mark_all(&mut self, index: u64) {
        self.all = index;
    }

    /// Caps all recorded indexes at `index`.
    pub(crate) fn limit_to(&mut self, index: u64) {
        self.last_index.iter_mut().chain([&mut self.all]).for_each(|last| *last = index.min(*last));
    }

    /// Index of the last entry that may have changed a key of this hash.
    pub fn last(&self, hash: u64) -> u64 {
        self.last_index[hash as usize % TOUCHED_BUCKETS].max(self.all)
    }
}
