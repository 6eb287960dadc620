//! Derives the number of cores that a node needs from the load of its active cores.

use base::limits::{
    CORE_CALM_NS, CORE_CALM_PERCENTS, CORE_GROWTH_FACTOR, CORE_MISTAKE_NS, CORE_PAUSE_NS_MAX,
    CORE_PAUSE_NS_MIN, CORE_RETRY_NS_MAX, CORE_TRIAL_NS, CORE_TRIAL_RETRY_NS_MAX,
    CORE_TRIAL_RETRY_NS_MIN,
};
use base::machine::io::Load;

/// After a pause in vain, clients are served for this many times as long before the next one.
const SERVICE_PER_PAUSE: u64 = 10;

#[derive(Default)]
pub(super) struct Demand {
    /// By core: its load in this period.
    loads: Vec<CoreLoad>,
    period_end_ns: u64,
    /// In the short period after more cores have joined: their earlier number.
    trial_of: Option<usize>,
    /// The trials in a row whose cores have found no processors.
    failed_trials: u32,
    /// The reductions that had to be undone within a period, and the time of the last reduction.
    early_reductions: usize,
    reduced_ns: Option<u64>,
    /// The pauses that were too short, for a growth and for a reduction.
    growth_timeouts: u32,
    reduction_timeouts: u32,
    next_growth_ns: u64,
}

/// In percent of one processor.
#[derive(Clone, Copy, Default)]
struct CoreLoad {
    peak: usize,
    samples: usize,
    working_sum: usize,
    waiting_sum: usize,
}

impl Demand {
    pub(super) fn record(&mut self, core: u16, load: Load) {
        let core = usize::from(core);
        self.loads.resize(self.loads.len().max(core + 1), CoreLoad::default());
        let sums = &mut self.loads[core];
        sums.peak = sums.peak.max(load.working_percent.into());
        sums.samples += 1;
        sums.working_sum += usize::from(load.working_percent);
        sums.waiting_sum += usize::from(load.waiting_percent);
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

    /// Ends a period. Returns a number of cores that would have been enough for it.
    pub(super) fn end_period(&mut self, now_ns: u64, least: usize) -> Option<usize> {
        let needed = match self.trial_of {
            Some(earlier) => self.judge_trial(now_ns, earlier),
            // A power of two for each NUMA node, so that no core serves two of them.
            None => {
                let peaks: usize = self.loads.iter().map(|load| load.peak).sum();
                let percent = CORE_CALM_PERCENTS[self.early_reductions];
                Some(least * peaks.div_ceil(least * percent).next_power_of_two())
            }
        };
        self.begin_period(now_ns);
        needed
    }

    /// More cores only add messages if they take turns on the processors that the earlier ones had.
    fn judge_trial(&mut self, now_ns: u64, earlier: usize) -> Option<usize> {
        let sum_of_means = |sum: fn(&CoreLoad) -> usize| -> usize {
            self.loads.iter().filter_map(|load| sum(load).checked_div(load.samples)).sum()
        };
        let working = sum_of_means(|load| load.working_sum);
        if sum_of_means(|load| load.waiting_sum) <= working / 4 || working >= 150 * earlier {
            self.failed_trials = 0;
            return None;
        }
        let pause_ns =
            doubled(CORE_TRIAL_RETRY_NS_MIN, self.failed_trials).min(CORE_TRIAL_RETRY_NS_MAX);
        (self.next_growth_ns, self.failed_trials) = (now_ns + pause_ns, self.failed_trials + 1);
        Some(earlier)
    }

    fn begin_period(&mut self, now_ns: u64) {
        self.loads.clear();
        self.trial_of = None;
        let period_ns = doubled(self.calm_ns(), self.reduction_timeouts);
        self.period_end_ns = now_ns + period_ns.min(CORE_RETRY_NS_MAX);
    }

    fn calm_ns(&self) -> u64 {
        CORE_CALM_NS << self.early_reductions
    }

    /// Learns from the time for which the last reduction has lasted.
    fn judge_reduction(&mut self, now_ns: u64) {
        let Some(reduced_ns) = self.reduced_ns.take() else { return };
        self.early_reductions = match now_ns.saturating_sub(reduced_ns) {
            ns if ns < self.calm_ns() => {
                (self.early_reductions + 1).min(CORE_CALM_PERCENTS.len() - 1)
            }
            ns => self.early_reductions.saturating_sub((ns / CORE_MISTAKE_NS) as usize),
        };
    }

    /// How long clients may be paused. A saturated core has a queue to finish, so it gets more time
    /// with each attempt.
    pub(super) fn pause_ns(&self, is_growth: bool) -> u64 {
        let timeouts = if is_growth { self.growth_timeouts } else { 0 };
        doubled(CORE_PAUSE_NS_MIN, timeouts).min(CORE_PAUSE_NS_MAX)
    }

    pub(super) fn on_changed(&mut self, now_ns: u64, earlier: usize, count: usize) {
        self.reduction_timeouts = 0;
        self.begin_period(now_ns);
        if count > earlier {
            self.judge_reduction(now_ns);
            (self.trial_of, self.period_end_ns) = (Some(earlier), now_ns + CORE_TRIAL_NS);
        } else {
            // Cores that have found no processors say nothing about the load.
            self.reduced_ns = self.may_grow(now_ns).then_some(now_ns);
            self.growth_timeouts = 0;
        }
    }

    /// `has_timed_out` means that clients were paused in vain.
    pub(super) fn on_failed(&mut self, now_ns: u64, is_growth: bool, has_timed_out: bool) {
        if is_growth {
            let pause_ns = if has_timed_out { self.pause_ns(true) } else { CORE_PAUSE_NS_MIN };
            self.next_growth_ns = now_ns + SERVICE_PER_PAUSE * pause_ns;
        }
        let timeouts =
            if is_growth { &mut self.growth_timeouts } else { &mut self.reduction_timeouts };
        *timeouts += u32::from(has_timed_out);
        self.begin_period(now_ns);
    }
}

fn doubled(ns: u64, times: u32) -> u64 {
    ns << times.min(16)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn record(demand: &mut Demand, working: &[u8], waiting_percent: u8) {
        for (core, &working_percent) in (0..).zip(working) {
            demand.record(core, Load { working_percent, waiting_percent });
        }
    }

    #[test]
    fn the_peaks_of_a_period_decide_how_many_cores_remain() {
        let needed = |peaks: &[u8], least| {
            let mut demand = Demand::default();
            record(&mut demand, peaks, 0);
            record(&mut demand, &[0; 4], 0);
            demand.end_period(0, least).unwrap()
        };
        assert_eq!(needed(&[], 1), 1);
        assert_eq!(needed(&[75, 75], 1), 1);
        assert_eq!(needed(&[75, 76], 1), 2);
        assert_eq!(needed(&[80; 4], 1), 4);
        assert_eq!(needed(&[], 3), 3);
        assert_eq!(needed(&[80; 6], 3), 6);
    }

    #[test]
    fn a_steady_load_meets_too_few_cores_twice_at_most() {
        let (mut demand, mut now_ns, mut reductions) = (Demand::default(), 0, 0);
        for _ in 0..1000 {
            record(&mut demand, &[45, 45], 0);
            now_ns = demand.period_end_ns();
            if demand.end_period(now_ns, 1) == Some(1) {
                reductions += 1;
                demand.on_changed(now_ns, 2, 1);
                demand.on_changed(now_ns + 100_000_000, 1, 2);
            }
        }
        assert_eq!(reductions, 2);
        demand.on_changed(now_ns, 2, 1);
        demand.on_changed(now_ns + 2 * CORE_MISTAKE_NS, 1, 2);
        assert_eq!(demand.early_reductions, 0);
    }

    #[test]
    fn cores_that_find_no_processors_leave_again() {
        let mut demand = Demand::default();
        let mut trial = |working: &[u8], waiting| {
            demand.on_changed(0, 1, 4);
            record(&mut demand, working, waiting);
            (demand.end_period(0, 1), demand.next_growth_ns)
        };
        assert_eq!(trial(&[30; 4], 0), (None, 0), "the load is small");
        assert_eq!(trial(&[50; 4], 50), (None, 0), "they have got a second processor");
        assert_eq!(trial(&[30; 4], 50), (Some(1), CORE_TRIAL_RETRY_NS_MIN));
        assert_eq!(trial(&[30; 4], 50), (Some(1), 2 * CORE_TRIAL_RETRY_NS_MIN));
        let last = (0..100).map(|_| trial(&[30; 4], 50)).last();
        assert_eq!(last, Some((Some(1), CORE_TRIAL_RETRY_NS_MAX)));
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
        demand.on_changed(now_ns, 2, 1);
        assert_eq!(demand.pause_ns(true), CORE_PAUSE_NS_MIN);
    }
}
