//! The space of a simulated disk: what is used, what is free, and what an operation needs.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use base::config::Config;
use engine::rng::Rng;
use replication::checkpoint::FileOperation;

use super::{Disk, InFlight};
use crate::features::{Feature, Selection};

/// Free bytes, as reported to the node.
#[derive(Clone, Debug)]
pub struct Available(pub(crate) Arc<AtomicU64>);

impl Default for Available {
    fn default() -> Available {
        Available(Arc::new(AtomicU64::new(u64::MAX)))
    }
}

impl std::ops::Deref for Available {
    type Target = AtomicU64;

    fn deref(&self) -> &AtomicU64 {
        &self.0
    }
}

/// The size of a disk with [`Feature::SmallDisk`]: a few segments for each core, and little data.
pub(crate) fn small_capacity_bytes(
    config: &Config,
    cores_max: u64,
    seed: u64,
    features: Selection,
) -> Option<u64> {
    let mut rng = Rng::new(seed ^ 0x5_A11D_15C5);
    let log_bytes = cores_max * config.log_segment_bytes * (2 + rng.below(6));
    features.has(Feature::SmallDisk).then(|| log_bytes + (50_000 << rng.below(5)))
}

impl Disk {
    pub(crate) fn set_full(&self, full: bool) {
        self.available.store(if full { 0 } else { u64::MAX }, Ordering::Relaxed);
    }

    /// Reports the free space of a disk of this size. Only finished operations change the usage.
    pub(crate) fn set_capacity(&mut self, capacity_bytes: u64) {
        let used_bytes = match self.known_used_bytes {
            Some(bytes) => bytes,
            None => {
                let value_bytes: usize = self.values.state().files.values().map(Vec::len).sum();
                *self.known_used_bytes.insert(self.used_bytes() + value_bytes as u64)
            }
        };
        let free_bytes = capacity_bytes.saturating_sub(used_bytes);
        Feature::SmallDisk.mark_active_if(free_bytes < capacity_bytes / 4);
        self.available.store(free_bytes, Ordering::Relaxed);
    }

    /// Whether an operation fails on a disk of this size.
    pub(crate) fn lacks_space(&mut self, core: u16, operation: u64, capacity_bytes: u64) -> bool {
        self.set_capacity(capacity_bytes);
        let needed_bytes = match self.in_flight.get(&(core, operation)) {
            Some(InFlight::Values(_)) => 1,
            _ => self.needed_bytes(core, operation, false),
        };
        needed_bytes > self.available.load(Ordering::Relaxed)
    }

    pub fn used_bytes(&self) -> u64 {
        let segments = self.logs.iter().flat_map(BTreeMap::values);
        let files = self.files.list();
        segments.map(|bytes| bytes.len() as u64).sum::<u64>()
            + files.iter().map(|(_, bytes)| bytes).sum::<u64>()
    }

    /// Additional space that an operation needs. With `is_copy_on_write` (copy-on-write), a log
    /// write briefly needs its own size.
    pub(crate) fn needed_bytes(&self, core: u16, operation: u64, is_copy_on_write: bool) -> u64 {
        match self.in_flight.get(&(core, operation)) {
            Some(InFlight::Prepare { size_bytes, recycle: None, .. }) => *size_bytes,
            Some(InFlight::Write { buffer, .. }) if is_copy_on_write => buffer.len() as u64,
            Some(InFlight::Checkpoint(FileOperation::Write { buffer, .. })) => buffer.len() as u64,
            _ => 0,
        }
    }

    /// Whether the operation may find the disk full.
    pub(crate) fn takes_space(&self, core: u16, operation: u64) -> bool {
        self.is_preparation(core, operation)
            || matches!(self.in_flight.get(&(core, operation)), Some(InFlight::Values(_)))
            || matches!(
                self.in_flight.get(&(core, operation)),
                Some(InFlight::Checkpoint(operation))
                    if !matches!(operation, FileOperation::Remove { .. })
            )
    }
}
