//! Delays a write to a slow device until the clients of the previous one are back (ADR 86). Without
//! that, waiting clients split into groups that take turns, and each group pays for a write.

use super::backoff::Backoff;

/// The gain by which a delay is judged.
#[derive(Clone, Copy, Default)]
pub(super) enum Purpose {
    /// Fewer writes, in a cluster whose replies wait for the network anyway (ADR 105).
    #[default]
    FewerWrites,
    /// Earlier replies, on a device whose writes take this long.
    Latency { write_ns: u64 },
}

#[derive(Default)]
pub(super) struct Gathering {
    purpose: Purpose,
    /// The next write starts once it has this size, or at this time.
    expected_bytes: usize,
    until_ns: u64,
    /// The time at which it was first delayed, and its size then.
    delayed: Option<(u64, usize)>,
    /// The time of the last call of `delay`, which precedes the start of each write.
    now_ns: u64,
    backoff: Backoff,
}

impl Gathering {
    /// The device has become idle. `bytes` counts the ended write and the records that wait. Most
    /// of them are expected again.
    pub(super) fn begin(&mut self, purpose: Purpose, until_ns: u64, bytes: usize) {
        self.purpose = purpose;
        self.expected_bytes = bytes * 3 / 4;
        self.until_ns = if self.backoff.takes_turn() { until_ns } else { 0 };
    }

    /// The time until which a write of this size waits for more records, if it does.
    pub(super) fn delay(&mut self, now_ns: u64, bytes: usize) -> Option<u64> {
        self.now_ns = now_ns;
        let waits = now_ns < self.until_ns && bytes < self.expected_bytes;
        if waits {
            self.delayed.get_or_insert((now_ns, bytes));
        }
        waits.then_some(self.until_ns)
    }

    /// A write of this size starts. Delays become rare unless they pay.
    pub(super) fn end(&mut self, bytes: usize) {
        self.until_ns = 0;
        let Some((since_ns, early_bytes)) = self.delayed.take() else { return };
        let late_bytes = bytes.saturating_sub(early_bytes);
        let delay_ns = self.now_ns.saturating_sub(since_ns);
        self.backoff.record(match self.purpose {
            Purpose::FewerWrites => late_bytes > early_bytes / 4,
            // The early records have lost the delay. The late ones would have waited for a write.
            Purpose::Latency { write_ns } => {
                (late_bytes as u64).saturating_mul(write_ns.saturating_sub(delay_ns))
                    > (early_bytes as u64).saturating_mul(delay_ns)
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LATENCY: Purpose = Purpose::Latency { write_ns: 500 };

    #[test]
    fn a_write_waits_until_most_records_are_back_or_its_time_is_up() {
        let mut gathering = Gathering::default();
        gathering.begin(LATENCY, 500, 4_000);
        assert_eq!(gathering.delay(100, 2_999), Some(500));
        assert_eq!([gathering.delay(100, 3_000), gathering.delay(500, 1)], [None; 2]);
    }

    /// The number of delayed writes of a thousand, which grow from 1,000 bytes if they wait.
    fn delayed_writes(purpose: Purpose, delay_ns: u64, later_bytes: usize) -> usize {
        let mut gathering = Gathering::default();
        let is_delayed = |_: &u32| {
            gathering.begin(purpose, 500, 4_000);
            let is_delayed = gathering.delay(0, 1_000).is_some();
            let bytes = if is_delayed { later_bytes } else { 1_000 };
            gathering.delay(if is_delayed { delay_ns } else { 0 }, bytes);
            gathering.end(bytes);
            is_delayed
        };
        (0..1_000).filter(is_delayed).count()
    }

    #[test]
    fn delays_for_fewer_writes_become_rare_unless_records_arrive_during_them() {
        assert_eq!(delayed_writes(Purpose::FewerWrites, 500, 1_300), 1_000);
        assert!((1..15).contains(&delayed_writes(Purpose::FewerWrites, 500, 1_200)));
    }

    #[test]
    fn delays_for_latency_become_rare_unless_they_save_more_time_than_they_cost() {
        // The late 2,000 bytes save 500 - d each, and the early 1,000 lose d. That is even at 333.
        assert_eq!(delayed_writes(LATENCY, 330, 3_000), 1_000);
        assert!((1..15).contains(&delayed_writes(LATENCY, 340, 3_000)));
    }
}
