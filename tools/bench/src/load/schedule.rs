//! Schedules one thread's operations in an open loop, independently of replies.

use super::Window;
use crate::keys::Random;

pub(super) struct Schedule {
    first_ns: u64,
    period_ns: f64,
    until_ns: u64,
    /// The source of Poisson arrivals.
    random: Option<Random>,
    /// The lag of those arrivals behind evenly spaced ones. It may be negative.
    drift_ns: f64,
    issued: u64,
    count: u64,
}

impl Schedule {
    /// The threads take turns, unless `random` makes the arrivals independent.
    pub(super) fn new(
        window: &Window,
        rate: f64,
        thread_index: usize,
        threads: usize,
        random: Option<Random>,
    ) -> Schedule {
        let first_ns = window.begin_ns + (1e9 / rate * thread_index as f64) as u64;
        let period_ns = 1e9 / rate * threads as f64;
        let mut schedule = Schedule {
            first_ns,
            period_ns,
            until_ns: 0,
            random,
            drift_ns: 0.0,
            issued: 0,
            count: 0,
        };
        schedule.end_at(window.until_ns);
        schedule
    }

    pub(crate) fn end_at(&mut self, until_ns: u64) {
        self.until_ns = until_ns;
        self.count = self.count_before(until_ns);
    }

    pub(crate) fn next_ns(&self) -> Option<u64> {
        (self.issued < self.count).then(|| self.time_ns(self.issued))
    }

    pub(crate) fn take_due(&mut self, now_ns: u64) -> Option<u64> {
        let due_ns = self.next_ns().filter(|at_ns| *at_ns <= now_ns)?;
        self.issued += 1;
        if let Some(random) = &mut self.random {
            let periods = -(1.0 - random.share()).ln();
            self.drift_ns += (periods - 1.0) * self.period_ns;
            self.end_at(self.until_ns);
        }
        Some(due_ns)
    }

    /// Drains the schedule. Returns the operations from `from_ns` on as (time, count) groups, about
    /// ten thousand at most.
    pub(crate) fn take_rest(&mut self, from_ns: u64) -> Vec<(u64, u64)> {
        let first = std::mem::replace(&mut self.issued, self.count).max(self.count_before(from_ns));
        let size = (self.count.saturating_sub(first) / 10_000).max(1);
        let group = |begin: u64| (self.time_ns(begin), size.min(self.count - begin));
        (first..self.count).step_by(size as usize).map(group).collect()
    }

    fn time_ns(&self, number: u64) -> u64 {
        self.first_ns + (number as f64 * self.period_ns + self.drift_ns) as u64
    }

    fn count_before(&self, time_ns: u64) -> u64 {
        let span_ns = time_ns.saturating_sub(self.first_ns) as f64 - self.drift_ns;
        (span_ns / self.period_ns).ceil() as u64
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Of exponential gaps, the share 1/e is longer than the mean.
    #[test]
    fn poisson_arrivals_keep_the_rate_and_have_exponential_gaps() {
        let window = Window { until_ns: 1_000_000_000, ..Window::default() };
        let mut schedule = Schedule::new(&window, 100_000.0, 0, 1, Some(Random(1)));
        let times_ns = Vec::from_iter(std::iter::from_fn(|| schedule.take_due(u64::MAX)));
        assert!(times_ns.is_sorted() && times_ns.last() < Some(&window.until_ns));
        assert!(times_ns.len().abs_diff(100_000) < 1_000, "{}", times_ns.len());
        let long_gaps = times_ns.windows(2).filter(|it| it[1] - it[0] > 10_000).count();
        assert!(long_gaps.abs_diff(36_788) < 1_000, "{long_gaps}");
    }
}
