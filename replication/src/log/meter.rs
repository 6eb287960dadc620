//! Judges a device by the times of its log writes (ADR 85): whether it is slow, and whether it
//! rations writes. Pure arithmetic.
//!
//! A rationed volume is fast until its budget is spent, and then stalls until the next period.
//! Three cycles of similar length and number of writes give the rate to which writes are spaced.
//! A CPU quota causes the same pattern, so a stall counts only if a core was running during it.

use super::limits::{
    LATENCY_WINDOW_NS, RATION_CYCLE_NS_MAX, RATION_INTERVAL_NS_MAX, SPACED_WRITES_MAX,
    SPACED_WRITES_MIN, STALL_NS_MIN, USUAL_LATENCY_STEPS,
};

#[derive(Default)]
pub(super) struct Meter {
    /// The shortest latency of this window and of the one before; 0 without a sample.
    fastest_ns: [u64; 2],
    window_end_ns: u64,
    /// The lower quartile of the latencies of short writes; 0 without a sample.
    usual_ns: u64,
    /// When a running core last found its write overdue.
    overdue_ns: u64,
    /// The end of the last stall, and the writes since.
    stall_end_ns: Option<u64>,
    cycle_writes: u64,
    /// The writes and length of the last cycle, and how many before it were like their successor.
    previous_cycle: [u64; 2],
    similar_cycles: u32,
    interval_ns: u64,
    /// The writes that are still to be spaced, and their number when the spacing began.
    spaced_writes_left: u64,
    spaced_writes: u64,
    /// When the last spacing ended.
    spaced_until_ns: u64,
}

impl Meter {
    /// The latency of the idle device. The minimum excludes the time that busy cores add.
    pub(crate) fn idle_latency_ns(&self) -> u64 {
        self.fastest_ns.into_iter().filter(|ns| *ns > 0).min().unwrap_or(0)
    }

    /// The latency by which the device is judged. A single lucky write does not change it.
    pub(crate) fn usual_latency_ns(&self) -> u64 {
        if self.usual_ns > 0 { self.usual_ns } else { self.idle_latency_ns() }
    }

    /// Records a short write. A step down is three times as long as a step up, so the estimate
    /// settles where a quarter of the samples lie below it.
    pub(crate) fn on_short_write(&mut self, latency_ns: u64) {
        let step_ns = self.usual_ns / USUAL_LATENCY_STEPS + 1;
        self.usual_ns = match self.usual_ns {
            0 => latency_ns.max(1),
            usual_ns if latency_ns < usual_ns => usual_ns.saturating_sub(3 * step_ns).max(1),
            usual_ns => usual_ns + step_ns,
        };
    }

    /// The least time between two writes; 0 unless the volume is rationed.
    pub(super) fn interval_ns(&self) -> u64 {
        if self.spaced_writes_left > 0 { self.interval_ns } else { 0 }
    }

    /// Whether all writes must be counted, since the volume is or may be rationed.
    pub(crate) fn counts_writes(&self, now_ns: u64) -> bool {
        self.spaced_writes_left > 0
            || self.stall_end_ns.is_some_and(|end_ns| now_ns < end_ns + RATION_CYCLE_NS_MAX)
    }

    pub(super) fn on_write(&mut self, now_ns: u64) {
        self.cycle_writes += 1;
        if self.spaced_writes_left > 0 {
            self.spaced_writes_left -= 1;
            self.spaced_until_ns = now_ns;
        }
    }

    pub(super) fn on_overdue(&mut self, now_ns: u64) {
        self.overdue_ns = now_ns;
    }

    /// Records a write that has just ended.
    pub(crate) fn on_latency(&mut self, now_ns: u64, latency_ns: u64) {
        if now_ns >= self.window_end_ns {
            self.fastest_ns = [0, self.fastest_ns[0]];
            self.window_end_ns = now_ns + LATENCY_WINDOW_NS;
        }
        let fastest_ns = &mut self.fastest_ns[0];
        if *fastest_ns == 0 || latency_ns < *fastest_ns {
            *fastest_ns = latency_ns.max(1);
        }
        // One stall ends the writes of several cores.
        let is_new = self.stall_end_ns.is_none_or(|end_ns| now_ns >= end_ns + latency_ns);
        if is_new && latency_ns >= STALL_NS_MIN.max(10 * self.idle_latency_ns()) {
            self.on_stall(now_ns, latency_ns);
        }
    }

    fn on_stall(&mut self, now_ns: u64, stall_ns: u64) {
        let cycle_ns = self.stall_end_ns.replace(now_ns).map_or(u64::MAX, |ns| now_ns - ns);
        let writes = std::mem::take(&mut self.cycle_writes);
        let is_cycle = cycle_ns <= RATION_CYCLE_NS_MAX
            && stall_ns >= cycle_ns / 8
            && self.overdue_ns + stall_ns >= now_ns
            && writes * RATION_INTERVAL_NS_MAX >= cycle_ns;
        let cycle = if is_cycle { [writes, cycle_ns] } else { [0; 2] };
        let previous = std::mem::replace(&mut self.previous_cycle, cycle);
        let is_similar = cycle.iter().zip(previous).all(|(new, old)| new.abs_diff(old) <= new / 8);
        self.similar_cycles = if is_cycle && is_similar { self.similar_cycles + 1 } else { 0 };
        if self.similar_cycles < 2 {
            return;
        }
        // A tenth of the budget is left for other writes.
        self.interval_ns = cycle_ns / writes * 11 / 10;
        // A wrong guess ends soon, and one that is confirmed lasts longer each time.
        let is_confirmed = now_ns < self.spaced_until_ns + 5 * RATION_CYCLE_NS_MAX;
        let longer = if is_confirmed { 4 * self.spaced_writes } else { 0 };
        self.spaced_writes = longer.clamp(SPACED_WRITES_MIN, SPACED_WRITES_MAX);
        self.spaced_writes_left = self.spaced_writes;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: u64 = 1_000_000;

    /// Runs cycles of so many writes of 50 µs, each followed by a stall that ends after 100 ms.
    fn run_cycles(meter: &mut Meter, now_ns: &mut u64, cycles: &[u64]) {
        run_stalls(meter, now_ns, cycles, true);
    }

    fn run_stalls(meter: &mut Meter, now_ns: &mut u64, cycles: &[u64], is_running: bool) {
        for writes in cycles {
            let end_ns = *now_ns + 100 * MS;
            for _ in 0..*writes {
                meter.on_write(*now_ns);
                *now_ns += 50_000;
                meter.on_latency(*now_ns, 50_000);
            }
            if is_running {
                meter.on_overdue(*now_ns + 5 * MS);
            }
            (0..2).for_each(|_| meter.on_latency(end_ns, end_ns - *now_ns));
            *now_ns = end_ns;
        }
    }

    #[test]
    fn regular_stalls_give_the_rate_and_irregular_ones_do_not() {
        for (cycles, interval_us) in [([300; 4], 366), ([300, 300, 300, 900], 0), ([30; 4], 0)] {
            let mut meter = Meter::default();
            run_cycles(&mut meter, &mut 0, &cycles);
            assert_eq!(meter.interval_ns() / 1000, interval_us, "{cycles:?}");
        }
    }

    #[test]
    fn regular_pauses_of_the_process_cause_no_spacing() {
        let mut meter = Meter::default();
        run_stalls(&mut meter, &mut 0, &[300; 9], false);
        assert_eq!(meter.interval_ns(), 0);
    }

    #[test]
    fn spacing_ends_by_itself_and_lasts_longer_once_confirmed() {
        let (mut meter, mut now_ns) = (Meter::default(), 0);
        let spaced = [(); 2].map(|()| {
            run_cycles(&mut meter, &mut now_ns, &[300; 4]);
            let mut count = 0;
            while meter.interval_ns() > 0 {
                now_ns += meter.interval_ns();
                count += 1;
                meter.on_write(now_ns);
            }
            count
        });
        assert_eq!(spaced, [SPACED_WRITES_MIN, 4 * SPACED_WRITES_MIN]);
    }

    #[test]
    fn idle_latency_is_the_minimum_of_two_windows() {
        let mut meter = Meter::default();
        let latencies = [(0, 15), (0, 150), (1, 900), (2, 900)].map(|(window, us)| {
            meter.on_latency(window * LATENCY_WINDOW_NS, us * 1000);
            meter.idle_latency_ns() / 1000
        });
        assert_eq!(latencies, [15, 15, 15, 900]);
    }
}
