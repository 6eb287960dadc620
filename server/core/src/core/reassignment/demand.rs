//! Derives the number of cores that a node needs from the load of its active cores.

use base::limits::{
    CORE_CALM_NS, CORE_CALM_PERCENT, CORE_GROWTH_FACTOR, CORE_PAUSE_NS_MAX, CORE_PAUSE_NS_MIN,
    CORE_RETRY_NS_MAX,
};

/// After a pause in vain, clients are served for this many times as long before the next one.
const SERVICE_PER_PAUSE: u64 = 10;

#[derive(Default)]
pub(super) struct Demand {
    /// By core: its highest load in this period, in percent.
    peaks: Vec<u8>,
    period_end_ns: u64,
    /// The changes that have failed in a row, in either direction.
    failed_growths: u32,
    failed_reductions: u32,
    next_growth_ns: u64,
}

impl Demand {
    pub(super) fn record(&mut self, core: u16, percent: u8) {
        let core = usize::from(core);
        self.peaks.resize(self.peaks.len().max(core + 1), 0);
        self.peaks[core] = self.peaks[core].max(percent);
    }

    /// The number of cores for a node on which one of `count` is saturated.
    pub(super) fn grown(count: usize, total: usize) -> usize {
        (count * CORE_GROWTH_FACTOR).min(total)
    }

    pub(super) fn may_grow(&self, now_ns: u64) -> bool {
        now_ns >= self.next_growth_ns
    }

    pub(super) fn period_end_ns(&self) -> u64 {
        self.period_end_ns
    }

    /// Ends a period. Returns the least number of cores that its peaks would have left half idle.
    /// That number is `least` times a power of two, so that no core serves two NUMA nodes.
    pub(super) fn end_period(&mut self, now_ns: u64, least: usize) -> usize {
        let load: usize = self.peaks.iter().map(|percent| usize::from(*percent)).sum();
        self.begin_period(now_ns);
        least * load.div_ceil(least * CORE_CALM_PERCENT).next_power_of_two()
    }

    pub(super) fn begin_period(&mut self, now_ns: u64) {
        self.peaks.clear();
        let period_ns = doubled(CORE_CALM_NS, self.failed_reductions);
        self.period_end_ns = now_ns + period_ns.min(CORE_RETRY_NS_MAX);
    }

    /// How long clients may be paused. A saturated core has a queue to finish, so it gets more time
    /// with each attempt.
    pub(super) fn pause_ns(&self, is_growth: bool) -> u64 {
        let failures = if is_growth { self.failed_growths } else { 0 };
        doubled(CORE_PAUSE_NS_MIN, failures).min(CORE_PAUSE_NS_MAX)
    }

    pub(super) fn on_changed(&mut self, now_ns: u64) {
        *self = Demand::default();
        self.begin_period(now_ns);
    }

    /// `has_timed_out` means that clients were paused in vain.
    pub(super) fn on_failed(&mut self, now_ns: u64, is_growth: bool, has_timed_out: bool) {
        if is_growth {
            self.next_growth_ns = now_ns + SERVICE_PER_PAUSE * self.pause_ns(true);
        }
        let failures =
            if is_growth { &mut self.failed_growths } else { &mut self.failed_reductions };
        *failures += u32::from(has_timed_out);
        self.begin_period(now_ns);
    }
}

fn doubled(ns: u64, times: u32) -> u64 {
    ns << times.min(16)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn needed(peaks: &[u8], least: usize) -> usize {
        let mut demand = Demand::default();
        for (core, peak) in (0..).zip(peaks) {
            demand.record(core, *peak);
            demand.record(core, 0);
        }
        demand.end_period(0, least)
    }

    #[test]
    fn the_remaining_cores_are_at_most_half_busy() {
        assert_eq!(needed(&[], 1), 1);
        assert_eq!(needed(&[25, 25], 1), 1);
        assert_eq!(needed(&[25, 26], 1), 2);
        assert_eq!(needed(&[30; 4], 1), 4);
        assert_eq!(needed(&[], 3), 3);
        assert_eq!(needed(&[40; 4], 3), 6);
    }

    #[test]
    fn failed_changes_pause_clients_for_a_tenth_of_the_time_at_most() {
        let (mut demand, mut now_ns) = (Demand::default(), 0);
        for _ in 0..100 {
            let pause_ns = demand.pause_ns(true);
            assert!(pause_ns <= CORE_PAUSE_NS_MAX);
            demand.on_failed(now_ns, true, true);
            assert!(!demand.may_grow(now_ns + 10 * pause_ns - 1));
            now_ns += 10 * pause_ns;
            assert!(demand.may_grow(now_ns));
        }
        assert_eq!(demand.pause_ns(true), CORE_PAUSE_NS_MAX);
        assert_eq!(demand.pause_ns(false), CORE_PAUSE_NS_MIN);
        demand.on_changed(now_ns);
        assert_eq!(demand.pause_ns(true), CORE_PAUSE_NS_MIN);
    }
}
