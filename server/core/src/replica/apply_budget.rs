//! Limits the entries that a follower core applies in one turn, by size and by time.

use base::limits::TURN_LONG_NS;

/// Ordinary entries reach the limit on bytes first. This one is for short edits that are slow to
/// apply, such as those of suggestions.
const APPLY_NS_MAX: u64 = 2 * TURN_LONG_NS;

/// A turn that applies less does not read the clock.
const BYTES_PER_CLOCK_READING: usize = 4096;

/// What the current turn has applied, across all shards.
#[derive(Debug, Default)]
pub(super) struct ApplyBudget {
    bytes: usize,
    bytes_at_clock_reading: usize,
    /// Counted from the first reading, so that the turn's commands cannot use up the time.
    deadline_ns: Option<u64>,
}

impl ApplyBudget {
    pub(super) fn spend(&mut self, bytes: usize) {
        self.bytes += bytes;
    }

    pub(super) fn has_room(&mut self, bytes_max: usize, clock: impl FnOnce() -> u64) -> bool {
        if self.bytes >= self.bytes_at_clock_reading + BYTES_PER_CLOCK_READING {
            let now_ns = clock();
            if now_ns >= *self.deadline_ns.get_or_insert(now_ns + APPLY_NS_MAX) {
                return false;
            }
            self.bytes_at_clock_reading = self.bytes;
        }
        self.bytes < bytes_max
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BYTES_MAX: usize = 1 << 20;

    /// The number of 1 KiB entries that fit in a turn, if each takes `entry_ns`.
    fn entries_in_turn(entry_ns: u64) -> u64 {
        let (mut budget, mut count) = (ApplyBudget::default(), 0);
        while budget.has_room(BYTES_MAX, || count * entry_ns) {
            budget.spend(1024);
            count += 1;
        }
        assert!(!budget.has_room(BYTES_MAX, || count * entry_ns), "the next shard has room");
        count
    }

    #[test]
    fn fast_entries_are_limited_by_size_and_slow_ones_by_time() {
        assert_eq!(entries_in_turn(5_000), 1024);
        // Four entries before the first reading, then 10 ms.
        assert_eq!(entries_in_turn(250_000), 4 + 40);
    }

    #[test]
    fn a_short_turn_does_not_read_the_clock() {
        let mut budget = ApplyBudget::default();
        budget.spend(BYTES_PER_CLOCK_READING - 1);
        assert!(budget.has_room(BYTES_MAX, || unreachable!("the clock was read")));
    }
}
