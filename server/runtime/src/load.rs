//! Measures how busy a core's thread is. The number of active cores follows that (ADR 125).

use base::machine::io::Load;

use super::limits::LOAD_PERIOD_NS;

pub(crate) struct LoadMeter {
    /// `u64::MAX` if no samples are wanted.
    due_ns: u64,
    /// The clocks at the last sample, and the time that the thread has polled since.
    last: ThreadClocks,
    polled_ns: u64,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct ThreadClocks {
    pub now_ns: u64,
    /// The time that the thread has run, and the time that it has waited for a processor.
    pub running_ns: u64,
    pub waiting_ns: u64,
}

impl LoadMeter {
    pub(crate) fn new(is_on: bool) -> LoadMeter {
        let due_ns = if is_on { LOAD_PERIOD_NS } else { u64::MAX };
        LoadMeter { due_ns, last: ThreadClocks::default(), polled_ns: 0 }
    }

    pub(crate) fn on_polled(&mut self, ns: u64) {
        self.polled_ns += ns;
    }

    #[inline]
    pub(crate) fn is_due(&self, now_ns: u64) -> bool {
        now_ns >= self.due_ns
    }

    /// The load since the previous sample.
    #[cold]
    pub(crate) fn sample(&mut self, clocks: ThreadClocks) -> Load {
        self.due_ns = clocks.now_ns + LOAD_PERIOD_NS;
        let last = std::mem::replace(&mut self.last, clocks);
        let percent = |ns: u64| (100 * ns / (clocks.now_ns - last.now_ns)).min(100) as u8;
        let running_ns = clocks.running_ns - last.running_ns;
        Load {
            working_percent: percent(
                running_ns.saturating_sub(std::mem::take(&mut self.polled_ns)),
            ),
            waiting_percent: percent(clocks.waiting_ns.saturating_sub(last.waiting_ns)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn polling_is_no_work() {
        let mut meter = LoadMeter::new(true);
        let mut sample = |now_ns, running_ns, waiting_ns, polled_ns| {
            meter.on_polled(polled_ns);
            let load = meter.sample(ThreadClocks { now_ns, running_ns, waiting_ns });
            (load.working_percent, load.waiting_percent)
        };
        assert_eq!(sample(1000, 900, 50, 0), (90, 5));
        assert_eq!(sample(2000, 1900, 50, 700), (30, 0));
        assert_eq!(sample(3000, 2900, 50, 0), (100, 0));
    }
}
