//! Rate limiter for catch-up reads, in bytes per second. No I/O.

use crate::context::Context;
use crate::store::Store;

/// Burst window: unused budget expires after this time.
const BURST_NS: u64 = 50_000_000;

/// A follower catches up only if reads outrun the log. So this multiple of its growth never yields.
const EXEMPT_FACTOR: u64 = 2;
const EXEMPT_BYTES_MAX: u64 = 64 << 20;

/// When the next bytes may be read.
#[derive(Clone, Copy, Debug, Default)]
pub struct RateLimiter {
    next_read_ns: u64,
    /// The log's total size at the last read.
    logged_bytes: Option<u64>,
    /// So many bytes may be read without yielding to the log.
    exempt_bytes: u64,
}

impl RateLimiter {
    /// The earliest time at which the next read may start.
    pub fn free_ns(&self) -> u64 {
        self.next_read_ns
    }

    /// Accounts for a read of `bytes`. `rate` is in bytes per second; 0 means unlimited.
    pub(crate) fn spend(&mut self, now_ns: u64, rate: u64, bytes: u64) {
        if rate > 0 {
            let cost_ns = u128::from(bytes) * 1_000_000_000 / u128::from(rate);
            let start_ns = self.next_read_ns.max(now_ns.saturating_sub(BURST_NS));
            self.next_read_ns = start_ns.saturating_add(cost_ns as u64);
        }
    }

    /// Accounts for a read at the configured rate, and in the disk's budget for background work.
    pub(super) fn on_read(&mut self, context: &Context, store: &Store, bytes: u64) {
        let rate = context.for_group(context.config.catch_up_bytes_per_second);
        let now_ns = context.now.mono_ns;
        self.spend(now_ns, rate, bytes);
        let logged_bytes = store.log.as_ref().map_or(0, |log| log.written_bytes());
        let yielding_bytes = self.yielding_part(bytes, logged_bytes);
        let free_ns = context.charge_background_io(yielding_bytes);
        if free_ns > now_ns && rate > 0 {
            self.next_read_ns = self.next_read_ns.max(free_ns);
        }
    }

    fn yielding_part(&mut self, bytes: u64, logged_bytes: u64) -> u64 {
        let before = self.logged_bytes.replace(logged_bytes).unwrap_or(logged_bytes);
        let earned_bytes = EXEMPT_FACTOR * logged_bytes.saturating_sub(before);
        let exempt_bytes = (self.exempt_bytes + earned_bytes).min(EXEMPT_BYTES_MAX);
        self.exempt_bytes = exempt_bytes.saturating_sub(bytes);
        bytes.saturating_sub(exempt_bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Bytes read in the interval by a caller that polls every millisecond.
    fn read(pace: &mut RateLimiter, from_ms: u64, until_ms: u64, rate: u64) -> u64 {
        let mut bytes = 0;
        for ms in from_ms..until_ms {
            while pace.free_ns() <= ms * 1_000_000 && bytes < 10 * rate {
                pace.spend(ms * 1_000_000, rate, 1000);
                bytes += 1000;
            }
        }
        bytes
    }

    #[test]
    fn rate_and_burst_are_limited() {
        let mut pace = RateLimiter::default();
        let first = read(&mut pace, 1_000, 2_000, 1_000_000);
        assert!((1_000_000..=1_052_000).contains(&first), "{first}");
        let second = read(&mut pace, 2_000, 3_000, 1_000_000);
        assert!((999_000..=1_001_000).contains(&second), "{second}");
        // A long idle time allows no larger burst than a short one.
        let rested = read(&mut pace, 100_000, 100_001, 1_000_000);
        assert!((50_000..=52_000).contains(&rested), "{rested}");
        // One piece that is more than a second's worth.
        pace.spend(200_000_000_000, 1_000, 2_000);
        assert_eq!(pace.free_ns(), 200_000_000_000 - BURST_NS + 2_000_000_000);
    }

    #[test]
    fn without_a_rate_there_is_no_limit() {
        let mut pace = RateLimiter::default();
        pace.spend(5, 0, u64::MAX);
        assert_eq!(pace.free_ns(), 0);
    }

    #[test]
    fn reads_of_twice_the_logs_growth_do_not_yield() {
        let mut limiter = RateLimiter::default();
        assert_eq!(limiter.yielding_part(100, 5_000), 100);
        assert_eq!([(); 4].map(|()| limiter.yielding_part(100, 5_125)), [0, 0, 50, 100]);
    }
}
