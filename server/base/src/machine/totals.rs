//! Statistics and records that the cores of a node keep in shared memory, outside the path of
//! requests.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Mutex, MutexGuard, PoisonError};

use engine::keyspace::event_stream::EventCounts;

use crate::acl::password::Hash;

/// Concurrent changes of users and deletions of libraries that clients may repeat at other nodes.
const USER_CHANGES_MAX: usize = 256;

#[derive(Debug, Default)]
pub struct NodeTotals {
    cores: Mutex<Vec<CoreTotals>>,
    excess: Mutex<Excess>,
    /// The next id of each log of COMMANDLOG.
    log_ids: [AtomicU64; 3],
    user_changes: Mutex<VecDeque<Hash>>,
}

/// The time for which memory has exceeded `maxmemory`.
#[derive(Debug, Default)]
struct Excess {
    since_ns: Option<u64>,
    earlier_ns: u64,
}

#[derive(Clone, Copy, Debug, Default)]
struct CoreTotals {
    data_bytes: u64,
    events: EventCounts,
}

impl NodeTotals {
    /// Records the memory of a core's shards, and its counts since the last call.
    pub fn record(&self, core: u16, data_bytes: u64, events: EventCounts) {
        self.update(core, |it| (it.data_bytes, it.events) = (data_bytes, it.events + events));
    }

    /// Call when memory begins or ceases to exceed the limit.
    pub fn record_excess(&self, is_over_limit: bool, now_ns: u64) {
        let mut excess = self.lock_excess();
        excess.earlier_ns += excess.since_ns.map_or(0, |since_ns| now_ns.saturating_sub(since_ns));
        excess.since_ns = is_over_limit.then_some(now_ns);
    }

    /// The length of the present excess, and of all since the statistics were reset.
    pub fn time_over_limit_ns(&self, now_ns: u64) -> [u64; 2] {
        let excess = self.lock_excess();
        let current_ns = excess.since_ns.map_or(0, |since_ns| now_ns.saturating_sub(since_ns));
        [current_ns, excess.earlier_ns + current_ns]
    }

    pub fn reset_excess(&self) {
        self.lock_excess().earlier_ns = 0;
    }

    pub fn next_log_id(&self, log: usize) -> u64 {
        self.log_ids[log].fetch_add(1, Ordering::Relaxed)
    }

    /// Remembers the digest of a change of a user and of its result, or of a library's deletion.
    pub fn record_user_change(&self, digest: Hash) {
        let mut changes = self.user_changes.lock().unwrap_or_else(PoisonError::into_inner);
        changes.truncate(USER_CHANGES_MAX - 1);
        changes.push_front(digest);
    }

    pub fn has_user_change(&self, digest: Hash) -> bool {
        self.user_changes.lock().unwrap_or_else(PoisonError::into_inner).contains(&digest)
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

    fn update(&self, core: u16, change: impl FnOnce(&mut CoreTotals)) {
        let (mut cores, core) = (self.lock(), usize::from(core));
        if cores.len() <= core {
            cores.resize(core + 1, CoreTotals::default());
        }
        change(&mut cores[core]);
    }

    fn lock_excess(&self) -> MutexGuard<'_, Excess> {
        self.excess.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn lock(&self) -> MutexGuard<'_, Vec<CoreTotals>> {
        self.cores.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The least disk space on which a node works: a checkpoint of the data in memory, and value files
/// of which a third is garbage.
pub fn disk_bytes_min(hot_bytes: u64, cold_bytes: u64) -> u64 {
    hot_bytes + cold_bytes + cold_bytes / 2
}
