//! Delays a write to a slow device until the clients of the previous one are back (ADR 86). Without
//! that, waiting clients split into groups that take turns, and each group pays for a write.

use super::backoff::Backoff;

#[derive(Default)]
pub(super) struct Gathering {
    /// The next write starts once it has this size, or at this time.
    expected_bytes: usize,
    until_ns: u64,
    /// Its size when it was first delayed.
    delayed_bytes: Option<usize>,
    backoff: Backoff,
}

impl Gathering {
    /// The device has become idle. `bytes` counts the ended write and the records that wait. Most
    /// of them are expected again.
    pub fn begin(&mut self, until_ns: u64, bytes: usize) {
        self.expected_bytes = bytes * 3 / 4;
        self.until_ns = if self.backoff.takes_turn() { until_ns } else { 0 };
    }

    /// The time until which a write of this size waits for more records, if it does.
    pub fn delay(&mut self, now_ns: u64, bytes: usize) -> Option<u64> {
        let waits = now_ns < self.until_ns && bytes < self.expected_bytes;
        if waits {
            self.delayed_bytes.get_or_insert(bytes);
        }
        waits.then_some(self.until_ns)
    }

    /// A write starts. Its delay has paid if it grew by a quarter.
    pub fn end(&mut self, bytes: usize) {
        self.until_ns = 0;
        if let Some(before) = self.delayed_bytes.take() {
            self.backoff.record(bytes > before + before / 4);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_waits_until_most_records_are_back_or_its_time_is_up() {
        let mut gathering = Gathering::default();
        gathering.begin(500, 4_000);
        assert_eq!(gathering.delay(100, 2_999), Some(500));
        assert_eq!([gathering.delay(100, 3_000), gathering.delay(500, 1)], [None; 2]);
    }

    /// The number of delayed writes of a thousand that grow to `later_bytes` if they wait.
    fn delayed_writes(later_bytes: usize) -> usize {
        let mut gathering = Gathering::default();
        let is_delayed = |_: &u32| {
            gathering.begin(500, 4_000);
            let is_delayed = gathering.delay(0, 100).is_some();
            gathering.end(if is_delayed { later_bytes } else { 100 });
            is_delayed
        };
        (0..1_000).filter(is_delayed).count()
    }

    #[test]
    fn delays_become_rare_unless_records_arrive_during_them() {
        assert_eq!(delayed_writes(1_000), 1_000);
        assert!((1..15).contains(&delayed_writes(100)));
    }
}
