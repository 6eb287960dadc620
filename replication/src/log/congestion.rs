//! Decides how far checkpoints yield to the log (ADR 86). Their rate is halved after each period in
//! which log writes took twice as long as they do without a checkpoint. Pure arithmetic.

use super::limits::{CALM_PERIODS, CONGESTED_WRITE_NS_MIN, CONGESTION_PERIOD_NS, HALVINGS_MAX};

#[derive(Default)]
pub(super) struct Congestion {
    /// The smoothed latency of periods without a checkpoint; 0 before the first.
    usual_ns: u64,
    period_end_ns: u64,
    total_ns: u64,
    samples: u64,
    has_checkpoint: bool,
    calm_periods: u32,
    halvings: u32,
}

impl Congestion {
    /// Records a log write that has just ended. Returns the number of halvings when a period ends.
    pub fn on_latency(&mut self, now_ns: u64, latency_ns: u64, is_saving: bool) -> Option<u32> {
        (self.total_ns, self.samples) = (self.total_ns + latency_ns, self.samples + 1);
        self.has_checkpoint |= is_saving;
        if now_ns < self.period_end_ns {
            return None;
        }
        let mean_ns = std::mem::take(&mut self.total_ns) / std::mem::take(&mut self.samples);
        self.period_end_ns = now_ns + CONGESTION_PERIOD_NS;
        if !std::mem::take(&mut self.has_checkpoint) {
            self.usual_ns =
                if self.usual_ns == 0 { mean_ns } else { (7 * self.usual_ns + mean_ns) / 8 };
        } else if mean_ns > CONGESTED_WRITE_NS_MIN.max(2 * self.usual_ns) {
            (self.halvings, self.calm_periods) = (HALVINGS_MAX.min(self.halvings + 1), 0);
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
