//! A per-core rate limit on log lines that remote connections can cause.

use crate::limits::{OUTSIDER_LINES_MAX, OUTSIDER_LINES_PERIOD_NS};

/// Decides which events are logged. Events with equal `K` are duplicates.
#[derive(Clone, Debug)]
pub struct LineRate<K> {
    /// Events logged in this period.
    logged: Vec<K>,
    period_began_ns: u64,
    suppressed: u64,
}

impl<K> Default for LineRate<K> {
    fn default() -> LineRate<K> {
        LineRate { logged: Vec::new(), period_began_ns: 0, suppressed: 0 }
    }
}

impl<K: PartialEq> LineRate<K> {
    /// Whether to log this event: once per kind and period, up to the limit.
    pub fn admits(&mut self, event: K, now_ns: u64) -> bool {
        if now_ns >= self.period_began_ns + OUTSIDER_LINES_PERIOD_NS {
            self.logged.clear();
        }
        if self.logged.is_empty() {
            self.period_began_ns = now_ns;
        }
        let admits = self.logged.len() < OUTSIDER_LINES_MAX && !self.logged.contains(&event);
        match admits {
            true => self.logged.push(event),
            false => self.suppressed += 1,
        }
        admits
    }

    /// The number of events suppressed since the last call, if any.
    pub fn take_left_out(&mut self) -> Option<u64> {
        Some(std::mem::take(&mut self.suppressed)).filter(|suppressed| *suppressed > 0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn limits_lines_and_counts_suppressed_events() {
        let mut rate = LineRate::default();
        let mut lines = 0;
        for n in 0..1000 {
            // Two alternating events, then distinct ones.
            let event = if n < 500 { n % 2 } else { n };
            lines += usize::from(rate.admits(event, 7 + n));
            assert!(n >= 500 || lines <= 2);
        }
        assert_eq!((lines, rate.take_left_out()), (OUTSIDER_LINES_MAX, Some(990)));
        assert!(!rate.admits(0, 6 + OUTSIDER_LINES_PERIOD_NS));
        assert!(rate.admits(0, 7 + OUTSIDER_LINES_PERIOD_NS));
        assert_eq!((rate.take_left_out(), rate.take_left_out()), (Some(1), None));
    }
}
