//! A core's per-second rates for INFO, averaged over the last 1.6 seconds as in Redis.

use std::collections::VecDeque;

use super::counters::{Counter, Counters};

const WINDOW_NS: u64 = 1_600_000_000;

/// Commands, client bytes in and out, and peer bytes in and out.
type Counts = [u64; 5];

/// A second's worth of [`Counts`].
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub struct PerSecond(pub [f64; 5]);

#[derive(Default)]
pub struct Rates {
    /// Timestamps, each with the counters at that time.
    samples: VecDeque<(u64, Counts)>,
}

impl Rates {
    /// Takes a sample. Called several times a second while the core is active.
    pub fn note(&mut self, now_ns: u64, counters: &Counters) {
        // Keep one sample older than the window, for a core that is idle between queries.
        while self
            .samples
            .get(1)
            .is_some_and(|(at_ns, _)| now_ns.saturating_sub(*at_ns) > WINDOW_NS)
        {
            self.samples.pop_front();
        }
        self.samples.push_back((now_ns, counts(counters)));
    }

    pub fn per_second(&self, now_ns: u64, counters: &Counters) -> PerSecond {
        let recent =
            self.samples.iter().find(|(at_ns, _)| now_ns.saturating_sub(*at_ns) <= WINDOW_NS);
        let Some((at_ns, previous)) = recent.or(self.samples.back()) else {
            return PerSecond::default();
        };
        let seconds = now_ns.saturating_sub(*at_ns).max(1_000_000) as f64 / 1e9;
        let current = counts(counters);
        // CONFIG RESETSTAT may have reset the counters.
        PerSecond(std::array::from_fn(|index| {
            current[index].saturating_sub(previous[index]) as f64 / seconds
        }))
    }
}

fn counts(counters: &Counters) -> Counts {
    use Counter::{BytesIn, BytesOut, Commands, LinkBytesIn, LinkBytesOut};
    [Commands, BytesIn, BytesOut, LinkBytesIn, LinkBytesOut].map(|counter| counters.get(counter))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clock_that_goes_back_gives_rates_of_zero() {
        let (mut rates, counters) = (Rates::default(), Counters::default());
        [9, 8, 7].into_iter().for_each(|second| rates.note(second * 1_000_000_000, &counters));
        assert_eq!(rates.per_second(0, &counters), PerSecond::default());
    }

    #[test]
    fn rates_cover_only_the_recent_window() {
        let mut rates = Rates::default();
        let mut counters = Counters::default();
        let second = 1_000_000_000;
        assert_eq!(rates.per_second(second, &counters), PerSecond::default());
        for tenth in 0..50 {
            rates.note(tenth * second / 10, &counters);
            counters.add(Counter::Commands, if tenth < 20 { 1_000 } else { 10 });
            counters.add(Counter::BytesIn, 100);
        }
        assert!(rates.samples.len() < 20);
        let PerSecond([commands, bytes_in, bytes_out, ..]) =
            rates.per_second(5 * second, &counters);
        assert!((commands - 100.0).abs() < 1.0 && (bytes_in - 1_000.0).abs() < 1.0);
        assert_eq!(bytes_out, 0.0);
        // The core has been idle since.
        let PerSecond([commands, ..]) = rates.per_second(100 * second, &counters);
        assert!(commands < 1.0, "{commands}");
    }
}
