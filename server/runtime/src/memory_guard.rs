//! Keeps the process within the memory of its machine or control group (ADR 123). All cores share
//! one guard. It measures what the kernel counts, so it also sees buffers and fragmentation.
//!
//! The guard never evicts a key, and never persists its bounds.

use std::collections::BTreeMap;
use std::sync::{Mutex, PoisonError};

use base::machine::host::MemoryPressure;

use super::process;
use super::timer::monotonic_ns;

/// Data may grow until the process uses this share of its limit. The rest is reserved for
/// checkpoints, followers that catch up, and clients' buffers.
const DATA_PERCENT: u64 = 75;
/// Writes are refused beyond this share, even if they could reuse the memory of deleted data.
const WRITES_PERCENT: u64 = 90;
/// If the data is below this share, a shortage is blamed on buffers or other processes.
const OUTGROWN_PERCENT: u64 = 60;
/// Beyond this share, the largest clients are disconnected until all fit into `CLIENTS_PERCENT`.
const CRITICAL_PERCENT: u64 = 93;
const CLIENTS_PERCENT: u64 = 3;
/// A server may grow by this share after startup, so that it accepts writes even if it starts full.
const START_GROWTH_PERCENT: u64 = 5;

/// A measurement stays valid until growth at one byte per nanosecond would reach the next bound.
const VALID_NS_MIN: u64 = 2_000_000;
const VALID_NS_MAX: u64 = 100_000_000;
/// An operator may change the limit of a running control group.
const GROUP_LIMIT_VALID_NS: u64 = 1_000_000_000;

static GUARD: Mutex<Guard> = Mutex::new(Guard::new());

/// See [`base::machine::host::Host::memory_pressure`].
pub(crate) fn judge(core: u16, data_bytes: u64, maxmemory_bytes: u64) -> MemoryPressure {
    let mut guard = GUARD.lock().unwrap_or_else(PoisonError::into_inner);
    guard.data_bytes_by_core.insert(core, data_bytes);
    let now_ns = monotonic_ns();
    if now_ns < guard.valid_until_ns && maxmemory_bytes == guard.maxmemory_bytes {
        return MemoryPressure { valid_ns: guard.valid_until_ns - now_ns, ..guard.pressure };
    }
    if now_ns >= guard.group_limit_valid_until_ns {
        guard.system_bytes = process::system_bytes();
        guard.group_limit_valid_until_ns = now_ns + GROUP_LIMIT_VALID_NS;
    }
    let process_bytes = process::anonymous_bytes();
    // Other processes of the machine take memory too.
    let machine_bytes = process::available_bytes().map_or(u64::MAX, |it| process_bytes + it);
    let limit_bytes = guard.system_bytes.min(machine_bytes);
    let was_refusing = guard.pressure.refuses_writes;
    guard.maxmemory_bytes = maxmemory_bytes;
    guard.pressure = guard.judge(process_bytes, limit_bytes);
    guard.valid_until_ns = now_ns + guard.pressure.valid_ns;
    if guard.pressure.refuses_writes && !was_refusing && now_ns >= guard.next_warning_ns {
        guard.next_warning_ns = now_ns + 60_000_000_000;
        tracing::warn!(
            "refusing writes: this process uses {} MiB of the {} MiB that its machine or control \
             group allows. Delete keys, add memory, or set maxmemory",
            process_bytes >> 20,
            limit_bytes >> 20
        );
    }
    guard.pressure
}

struct Guard {
    data_bytes_by_core: BTreeMap<u16, u64>,
    maxmemory_bytes: u64,
    /// The memory of the machine, or the limit of the control group.
    system_bytes: u64,
    group_limit_valid_until_ns: u64,
    /// The memory of the process at the first measurement, which is taken after the data is loaded.
    start_bytes: Option<u64>,
    /// The size of the data when the process reached its bound. The process keeps the memory of
    /// deleted data for a while, and new data may use that memory.
    data_bytes_max: Option<u64>,
    pressure: MemoryPressure,
    valid_until_ns: u64,
    next_warning_ns: u64,
}

impl Guard {
    const fn new() -> Guard {
        Guard {
            data_bytes_by_core: BTreeMap::new(),
            maxmemory_bytes: 0,
            system_bytes: 0,
            group_limit_valid_until_ns: 0,
            start_bytes: None,
            data_bytes_max: None,
            pressure: MemoryPressure::NONE,
            valid_until_ns: 0,
            next_warning_ns: 0,
        }
    }

    fn judge(&mut self, process_bytes: u64, limit_bytes: u64) -> MemoryPressure {
        let share = |percent: u64| limit_bytes / 100 * percent;
        let start_bytes = *self.start_bytes.get_or_insert(process_bytes);
        let bound_bytes = share(DATA_PERCENT)
            .max(start_bytes + share(START_GROWTH_PERCENT))
            .min(share(WRITES_PERCENT));
        let data_bytes: u64 = self.data_bytes_by_core.values().sum();
        if process_bytes < bound_bytes {
            self.data_bytes_max = None;
        } else if self.data_bytes_max.is_none() {
            self.data_bytes_max = Some(data_bytes - data_bytes / 100);
        }
        let is_full = self.data_bytes_max.is_some_and(|bytes_max| data_bytes >= bytes_max)
            || process_bytes >= share(WRITES_PERCENT);
        // `maxmemory` replaces this bound, unless it exceeds the memory of the system.
        let has_own_bound = (1..=self.system_bytes).contains(&self.maxmemory_bytes);
        let next_bound_bytes = if has_own_bound { share(CRITICAL_PERCENT) } else { bound_bytes };
        let refuses_writes = is_full && !has_own_bound;
        MemoryPressure {
            refuses_writes,
            is_outgrown: refuses_writes && data_bytes >= self.system_bytes / 100 * OUTGROWN_PERCENT,
            client_bytes_max: (process_bytes >= share(CRITICAL_PERCENT))
                .then(|| share(CLIENTS_PERCENT)),
            valid_ns: next_bound_bytes
                .saturating_sub(process_bytes)
                .clamp(VALID_NS_MIN, VALID_NS_MAX),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LIMIT_BYTES: u64 = 10_000;

    fn started_with(process_bytes: u64) -> Guard {
        let mut guard = Guard { system_bytes: LIMIT_BYTES, ..Guard::new() };
        guard.judge(process_bytes, LIMIT_BYTES);
        guard
    }

    fn refuses(guard: &mut Guard, data_bytes: u64, process_bytes: u64) -> bool {
        guard.data_bytes_by_core.insert(0, data_bytes);
        guard.judge(process_bytes, LIMIT_BYTES).refuses_writes
    }

    #[test]
    fn writes_stop_at_three_quarters_and_resume_after_deletions() {
        let guard = &mut started_with(100);
        assert!(!refuses(guard, 6_900, 7_499));
        assert!(refuses(guard, 7_000, 7_500));
        assert!(!refuses(guard, 5_000, 7_500), "new data reuses the memory of deleted data");
        assert!(refuses(guard, 5_000, 9_000), "unless it does not fit into the holes");
        assert!(refuses(guard, 7_000, 7_600));
        assert!(!refuses(guard, 7_000, 7_400));
    }

    #[test]
    fn only_its_own_data_makes_a_node_stop_the_writes_of_its_cluster() {
        let guard = &mut started_with(100);
        assert!(refuses(guard, 5_000, 9_000));
        assert!(!guard.judge(9_000, LIMIT_BYTES).is_outgrown, "buffers");
        assert!(!guard.judge(5_500, 5_600).is_outgrown, "another process");
        assert!(refuses(guard, 7_000, 7_500));
        assert!(guard.judge(7_500, LIMIT_BYTES).is_outgrown);
    }

    #[test]
    fn a_full_server_has_room_after_its_start_if_the_limit_allows() {
        let guard = &mut started_with(8_000);
        assert!(!refuses(guard, 7_900, 8_499));
        assert!(refuses(guard, 8_000, 8_500));
        assert!(refuses(&mut started_with(9_000), 8_500, 9_000));
    }

    #[test]
    fn maxmemory_replaces_the_bound_on_writes_but_not_that_on_clients() {
        let guard = &mut Guard { maxmemory_bytes: 8_000, ..started_with(100) };
        assert!(!refuses(guard, 8_000, 9_500));
        assert_eq!(guard.judge(9_299, LIMIT_BYTES).client_bytes_max, None);
        assert_eq!(guard.judge(9_300, LIMIT_BYTES).client_bytes_max, Some(300));
        guard.maxmemory_bytes = LIMIT_BYTES + 1;
        assert!(refuses(guard, 8_000, 9_500));
    }
}
