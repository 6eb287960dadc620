//! Decides how far background work yields to the log (ADR 86). Its rate is halved after each period
//! in which log writes took twice as long as they do without it. Pure arithmetic.

use super::limits::{
    BACKGROUND_BATCH_NS_MAX, BACKGROUND_BYTES_PER_SECOND, BACKGROUND_SHARES_MAX,
    BACKGROUND_WAIT_NS_MAX, CALM_PERIODS, CONGESTED_WRITE_NS_MIN, CONGESTION_PERIOD_NS,
    HALVINGS_MAX,
};

#[derive(Default)]
pub(super) struct Congestion {
    /// The smoothed latency of periods without background work; 0 before the first.
    usual_ns: u64,
    period_end_ns: u64,
    total_ns: u64,
    samples: u64,
    has_background: bool,
    calm_periods: u32,
    halvings: u32,
    /// When all batches so far are paid for.
    paid_ns: Option<u64>,
}

impl Congestion {
    /// Records a batch of background I/O, and returns the earliest start of its owner's next one.
    pub(super) fn charge(&mut self, now_ns: u64, bytes: u64) -> u64 {
        let cost_ns = match self.halvings {
            0 => 0,
            halvings => {
                bytes.saturating_mul(1_000_000_000) / (BACKGROUND_BYTES_PER_SECOND >> halvings)
            }
        };
        let paid_ns = self.paid_ns.unwrap_or(0).max(now_ns) + cost_ns;
        // Urgent work is charged too, but does not wait. So the debt needs a bound.
        let paid_ns = *self.paid_ns.insert(paid_ns.min(now_ns + BACKGROUND_WAIT_NS_MAX));
        paid_ns.min(now_ns + BACKGROUND_SHARES_MAX * cost_ns)
    }

    /// Records a log write that has just ended. Returns the number of halvings when a period ends.
    pub(crate) fn on_latency(
        &mut self,
        now_ns: u64,
        latency_ns: u64,
        is_saving: bool,
    ) -> Option<u32> {
        self.total_ns += latency_ns;
        self.samples += 1;
        self.has_background |=
            is_saving || self.paid_ns.is_some_and(|at_ns| now_ns < at_ns + BACKGROUND_BATCH_NS_MAX);
        if now_ns < self.period_end_ns {
            return None;
        }
        let mean_ns = std::mem::take(&mut self.total_ns) / std::mem::take(&mut self.samples);
        self.period_end_ns = now_ns + CONGESTION_PERIOD_NS;
        if !std::mem::take(&mut self.has_background) {
            // It rises slowly, since a first batch is charged only after it has delayed the log.
            self.usual_ns = match self.usual_ns {
                0 => mean_ns,
                usual_ns => (7 * usual_ns + mean_ns.min(2 * usual_ns)) / 8,
            };
        } else if mean_ns > CONGESTED_WRITE_NS_MIN.max(2 * self.usual_ns) {
            self.halvings = HALVINGS_MAX.min(self.halvings + 1);
            self.calm_periods = 0;
        } else {
            self.calm_periods = (self.calm_periods + 1) % CALM_PERIODS;
            self.halvings = self.halvings.saturating_sub(u32::from(self.calm_periods == 0));
        }
        Some(self.halvings)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_share_a_budget_once_they_slow_the_log() {
        const MS: u64 = 1_000_000;
        let (mut congestion, batch) = (Congestion::default(), BACKGROUND_BYTES_PER_SECOND / 8);
        congestion.on_latency(0, MS, false);
        assert_eq!(congestion.charge(90 * MS, batch), 90 * MS, "no limit on a calm device");
        assert_eq!(congestion.on_latency(100 * MS, 3 * MS, false), Some(1));
        assert_eq!(congestion.charge(100 * MS, batch), 350 * MS);
        assert_eq!(congestion.charge(100 * MS, batch), 600 * MS, "behind the first");
        assert_eq!(congestion.charge(100 * MS, batch / 8), 225 * MS, "a small one is not starved");
        assert_eq!(congestion.charge(100 * MS, 50 * batch), 100 * MS + BACKGROUND_WAIT_NS_MAX);
        assert_eq!(congestion.on_latency(9_000 * MS, 3 * MS, false), Some(1), "another cause");
    }

    #[test]
    fn long_batches_do_not_pass_for_the_usual_latency() {
        let (mut congestion, mut now_ns) = (Congestion::default(), 0);
        congestion.on_latency(now_ns, 1_000_000, false);
        for _batch in 0..2 {
            for _period in 0..10 {
                now_ns += CONGESTION_PERIOD_NS;
                congestion.on_latency(now_ns, 12_000_000, false);
            }
            congestion.charge(now_ns, 16 << 20);
        }
        assert_eq!(congestion.halvings, HALVINGS_MAX);
    }

    #[test]
    fn checkpoints_slow_down_at_once_and_speed_up_gradually() {
        let (mut congestion, mut now_ns) = (Congestion::default(), 0);
        let mut run = |periods, latency_us: u64, is_saving| {
            let period = |_| {
                now_ns += CONGESTION_PERIOD_NS;
                congestion.on_latency(now_ns, latency_us * 1000, is_saving).unwrap()
            };
            (0..periods).map(period).last().unwrap()
        };
        assert_eq!(run(3, 1000, false), 0, "a slow device is not congested");
        assert_eq!(run(3, 1900, true), 0);
        assert_eq!(run(2, 2100, true), 2);
        assert_eq!(run(CALM_PERIODS, 1000, true), 1);
        assert_eq!(run(20, 9000, true), HALVINGS_MAX);
    }
}
