//! Derives the number of cores that a node needs from the load of its active cores.

use base::limits::{
    CORE_CALM_NS, CORE_CALM_PERCENT, CORE_GROWTH_FACTOR, CORE_PAUSE_NS_MAX, CORE_PAUSE_NS_MIN,
    CORE_RETRY_NS_MAX, CORE_TRIAL_NS, CORE_TRIAL_RETRY_NS_MAX,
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
                Some(least * peaks.div_ceil(least * CORE_CALM_PERCENT).next_power_of_two())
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
        let pause_ns = doubled(CORE_CALM_NS, self.failed_trials).min(CORE_TRIAL_RETRY_NS_MAX);
        (self.next_growth_ns, self.failed_trials) = (now_ns + pause_ns, self.failed_trials + 1);
        Some(earlier)
    }

    fn begin_period(&mut self, now_ns: u64) {
        self.loads.clear();
        self.trial_of = None;
        let period_ns = doubled(CORE_CALM_NS, self.reduction_timeouts);
        self.period_end_ns = now_ns + period_ns.min(CORE_RETRY_NS_MAX);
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
            (self.trial_of, self.period_end_ns) = (Some(earlier), now_ns + CORE_TRIAL_NS);
        } else {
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
    fn the_remaining_cores_are_at_most_half_busy() {
        let needed = |peaks: &[u8], least| {
            let mut demand = Demand::default();
            record(&mut demand, peaks, 0);
            record(&mut demand, &[0; 4], 0);
            demand.end_period(0, least).unwrap()
        };
        assert_eq!(needed(&[], 1), 1);
        assert_eq!(needed(&[25, 25], 1), 1);
        assert_eq!(needed(&[25, 26], 1), 2);
        assert_eq!(needed(&[30; 4], 1), 4);
        assert_eq!(needed(&[], 3), 3);
        assert_eq!(needed(&[40; 4], 3), 6);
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
        assert_eq!(trial(&[30; 4], 50), (Some(1), CORE_CALM_NS));
        assert_eq!(trial(&[30; 4], 50), (Some(1), 2 * CORE_CALM_NS));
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
