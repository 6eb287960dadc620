//! Measures how busy a core's thread is. The number of active cores follows that (ADR 125).

use super::limits::LOAD_PERIOD_NS;
use super::timer::thread_cpu_ns;

pub(crate) struct LoadMeter {
    /// `u64::MAX` if no samples are wanted.
    due_ns: u64,
    sampled_ns: u64,
    /// The thread's processor time at that sample, and the time that it has polled since.
    cpu_ns: u64,
    polled_ns: u64,
}

impl LoadMeter {
    pub(crate) fn new(is_on: bool) -> LoadMeter {
        let due_ns = if is_on { LOAD_PERIOD_NS } else { u64::MAX };
        LoadMeter { due_ns, sampled_ns: 0, cpu_ns: 0, polled_ns: 0 }
    }

    pub(crate) fn on_polled(&mut self, ns: u64) {
        self.polled_ns += ns;
    }

    /// The load since the previous sample in percent, if the next one is due.
    #[inline]
    pub(crate) fn sample_if_due(&mut self, now_ns: u64) -> Option<u8> {
        (now_ns >= self.due_ns).then(|| self.sample(now_ns, thread_cpu_ns()))
    }

    /// A thread that waits for its processor is not busy. More threads would only wait longer.
    fn sample(&mut self, now_ns: u64, cpu_ns: u64) -> u8 {
        let next =
            LoadMeter { due_ns: now_ns + LOAD_PERIOD_NS, sampled_ns: now_ns, cpu_ns, polled_ns: 0 };
        let last = std::mem::replace(self, next);
        let worked_ns = (cpu_ns - last.cpu_ns).saturating_sub(last.polled_ns);
        (100 * worked_ns / (now_ns - last.sampled_ns)).min(100) as u8
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polling_is_no_load() {
        let mut meter = LoadMeter::new(true);
        assert_eq!(meter.sample(1000, 900), 90);
        meter.on_polled(700);
        assert_eq!(meter.sample(2000, 1900), 30);
        assert_eq!(meter.sample(3000, 2900), 100);
    }
}
