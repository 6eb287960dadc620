//! Measures the write latency of a core's log, and decides whether the disk is slow. No I/O.

use base::limits::GOSSIP_NS;
use replication::ids::Lsn;

use super::limits::{
    SLOW_FACTOR, SLOW_LATENCY_US_MIN, SLOW_PENALTY_DOUBLINGS_MAX, SLOW_PENALTY_NS_MIN,
    SLOW_PERIODS_MIN, SLOW_TURN_NS_MAX,
};

pub(crate) fn is_far_slower(local_us: u32, peer_us: u32) -> bool {
    local_us >= SLOW_LATENCY_US_MIN && local_us / SLOW_FACTOR >= peer_us
}

/// Times one log record at a time, from the turn (event loop iteration) that appends it until it is
/// durable.
#[derive(Default)]
pub(crate) struct LatencyMeter {
    awaited_lsn: Option<Lsn>,
    waited_ns: u64,
    turn_ended_ns: u64,
    /// The sum of the waits in this measuring period, and of their squares.
    sum_us: u64,
    sum_of_squares: u64,
    period_ends_ns: u64,
    latency_us: Option<u32>,
}

impl LatencyMeter {
    /// Adds a turn to the wait being timed. The turn's own duration is capped: a busy core notices
    /// a completed write late, which is not the disk's fault.
    #[inline]
    pub(crate) fn on_turn(
        &mut self,
        (began_ns, ended_ns): (u64, u64),
        durable: Lsn,
        appended: Lsn,
    ) {
        if let Some(awaited) = self.awaited_lsn {
            self.waited_ns += began_ns.saturating_sub(self.turn_ended_ns)
                + ended_ns.saturating_sub(began_ns).min(SLOW_TURN_NS_MAX);
            if durable >= awaited {
                self.add_wait();
                self.awaited_lsn = None;
                self.waited_ns = 0;
            }
        }
        self.awaited_lsn = self.awaited_lsn.or((appended > durable).then_some(appended));
        self.turn_ended_ns = ended_ns;
    }

    /// The mean of the last period, weighted by time: quick writes between stalls do not hide them.
    pub(crate) fn latency_us(&mut self, now_ns: u64) -> Option<u32> {
        if now_ns >= self.period_ends_ns {
            self.add_wait();
            let mean_us = self.sum_of_squares.checked_div(self.sum_us);
            self.latency_us = mean_us.map(|us| us.try_into().unwrap_or(u32::MAX));
            self.sum_us = 0;
            self.sum_of_squares = 0;
            self.period_ends_ns = now_ns + GOSSIP_NS;
        }
        self.latency_us
    }

    fn add_wait(&mut self) {
        let us = self.waited_ns / 1000;
        self.sum_us += us;
        self.sum_of_squares = self.sum_of_squares.saturating_add(us.saturating_mul(us));
    }
}

/// Each detection marks the disk as slow for twice as long as the one before, in case leading is
/// what slows it.
#[derive(Default)]
pub(super) struct SlowDiskDetector {
    slow_periods: u32,
    detections: u32,
    slow_until_ns: u64,
}

impl SlowDiskDetector {
    /// Once for each period with writes.
    pub(crate) fn record_period(&mut self, now_ns: u64, is_slower: bool) {
        self.slow_periods = if is_slower { self.slow_periods + 1 } else { 0 };
        if self.slow_periods >= SLOW_PERIODS_MIN {
            self.detections += u32::from(!self.is_slow(now_ns));
            let doublings = (self.detections - 1).min(SLOW_PENALTY_DOUBLINGS_MAX);
            self.slow_until_ns = now_ns + (SLOW_PENALTY_NS_MIN << doublings);
        }
    }

    pub(super) fn is_slow(&self, now_ns: u64) -> bool {
        now_ns < self.slow_until_ns
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each record is durable two turns later.
    fn is_slow(turn_ms: u64, sleep_ms: u64) -> bool {
        let mut meter = LatencyMeter::default();
        for turn in 0..10 {
            let began_ns = turn * (turn_ms + sleep_ms) * 1_000_000;
            meter.on_turn((began_ns, began_ns + turn_ms * 1_000_000), Lsn(turn), Lsn(turn + 2));
        }
        is_far_slower(meter.latency_us(0).unwrap(), 500)
    }

    #[test]
    fn busy_core_is_not_taken_for_a_slow_disk() {
        assert!(is_slow(0, 100) && !is_slow(100, 0));
    }
}
