//! Schedules one thread's operations in an open loop, independently of replies.

use super::Window;

pub struct Schedule {
    first_ns: u64,
    period_ns: f64,
    issued: u64,
    count: u64,
}

impl Schedule {
    /// The threads take turns.
    pub fn new(window: &Window, rate: f64, thread_index: usize, threads: usize) -> Schedule {
        let first_ns = window.begin_ns + (1e9 / rate * thread_index as f64) as u64;
        let period_ns = 1e9 / rate * threads as f64;
        let mut schedule = Schedule { first_ns, period_ns, issued: 0, count: 0 };
        schedule.end_at(window.until_ns);
        schedule
    }

    pub fn end_at(&mut self, until_ns: u64) {
        self.count = self.count_before(until_ns);
    }

    pub fn next_ns(&self) -> Option<u64> {
        (self.issued < self.count).then(|| self.time_ns(self.issued))
    }

    pub fn take_due(&mut self, now_ns: u64) -> Option<u64> {
        self.next_ns().filter(|at_ns| *at_ns <= now_ns).inspect(|_| self.issued += 1)
    }

    /// Drains the schedule. Returns the operations from `from_ns` on as (time, count) groups, about
    /// ten thousand at most.
    pub fn take_rest(&mut self, from_ns: u64) -> Vec<(u64, u64)> {
        let first = std::mem::replace(&mut self.issued, self.count).max(self.count_before(from_ns));
        let size = (self.count.saturating_sub(first) / 10_000).max(1);
        let group = |begin: u64| (self.time_ns(begin), size.min(self.count - begin));
        (first..self.count).step_by(size as usize).map(group).collect()
    }

    fn time_ns(&self, number: u64) -> u64 {
        self.first_ns + (number as f64 * self.period_ns) as u64
    }

    fn count_before(&self, time_ns: u64) -> u64 {
        (time_ns.saturating_sub(self.first_ns) as f64 / self.period_ns).ceil() as u64
    }
}
