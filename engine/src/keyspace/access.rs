//! A key's 24-bit access field for eviction, as in Redis. Under LFU it holds a logarithmic counter
//! that decays by the minute (OBJECT FREQ), otherwise the last access time (OBJECT IDLETIME).
//! Under LRM only writes count as accesses.
//!
//! ```text
//! LRU: seconds:u24        LFU: minutes of the last decay:u16 counter:u8
//! ```
//! After a switch between LRU and LFU, the field is unreliable until the key is accessed.

use crate::rng::Rng;
use crate::settings::{Eviction, Policy};

const SECONDS_MASK: u32 = 0x00ff_ffff;
const MINUTES_MASK: u32 = 0xffff;

/// The initial LFU counter, so that new keys are not evicted first.
const COUNTER_NEW: u32 = 5;
const COUNTER_MAX: u32 = 255;

/// The field of a key that was loaded or replicated, and has not been used since.
pub(crate) const UNKNOWN: u32 = 0;

/// RESTORE's IDLETIME or FREQ.
#[derive(Clone, Copy, Debug)]
pub enum Usage {
    IdleSeconds(u64),
    Frequency(u8),
}

/// The current time, in the format of the access field.
#[derive(Clone, Copy, Debug)]
pub struct AccessClock {
    seconds: u32,
    mode: Mode,
}

#[derive(Clone, Copy, Debug)]
enum Mode {
    Lru,
    Lrm,
    Lfu(Lfu),
}

#[derive(Clone, Copy, Debug)]
struct Lfu {
    minutes: u32,
    log_factor: u32,
    decay_minutes: u32,
}

impl AccessClock {
    /// Marks keys as [`UNKNOWN`]: the log has neither times nor reads.
    pub(super) const REPLAY: AccessClock = AccessClock { seconds: UNKNOWN, mode: Mode::Lru };

    /// Treats a key without history as created at `since_ms`.
    pub(super) fn or_since(self, access: u32, since_ms: i64) -> u32 {
        match self.lfu() {
            _ if access != UNKNOWN => access,
            None => (since_ms / 1000) as u32 & SECONDS_MASK,
            Some(_) => ((since_ms / 60_000) as u32 & MINUTES_MASK) << 8 | COUNTER_NEW,
        }
    }

    #[inline]
    pub fn new(now_ms: i64, eviction: &Eviction) -> AccessClock {
        let seconds = now_ms / 1000;
        let mode = match eviction.policy {
            Policy::AllkeysLrm | Policy::VolatileLrm => Mode::Lrm,
            Policy::AllkeysLfu | Policy::VolatileLfu => Mode::Lfu(Lfu {
                minutes: (seconds / 60) as u32 & MINUTES_MASK,
                log_factor: eviction.lfu_log_factor,
                decay_minutes: eviction.lfu_decay_minutes,
            }),
            _ => Mode::Lru,
        };
        AccessClock { seconds: seconds as u32 & SECONDS_MASK, mode }
    }

    #[inline]
    fn lfu(self) -> Option<Lfu> {
        if let Mode::Lfu(lfu) = self.mode { Some(lfu) } else { None }
    }

    /// Whether a read leaves the access field as it is.
    #[inline]
    pub(super) fn ignores_reads(self) -> bool {
        matches!(self.mode, Mode::Lrm)
    }

    /// The access field of a new key.
    #[inline]
    pub fn fresh(self) -> u32 {
        match self.lfu() {
            None => self.seconds,
            Some(lfu) => lfu.minutes << 8 | COUNTER_NEW,
        }
    }

    /// The access field of a restored key. Ignores a `usage` that does not match the policy.
    pub fn restored(self, usage: Usage) -> u32 {
        match (self.lfu(), usage) {
            (None, Usage::IdleSeconds(idle_s)) => {
                // Half the range, so that the oldest key does not wrap around to new in a second.
                let idle_s = idle_s.min(u64::from(SECONDS_MASK / 2)) as u32;
                self.seconds.wrapping_sub(idle_s) & SECONDS_MASK
            }
            (Some(lfu), Usage::Frequency(counter)) => lfu.minutes << 8 | u32::from(counter),
            _ => self.fresh(),
        }
    }

    /// The access field after an access. Only LFU draws from `rng`.
    #[inline]
    pub fn used(self, access: u32, rng: &mut Rng) -> u32 {
        match self.lfu() {
            None => self.seconds,
            Some(lfu) => lfu.used(access, rng),
        }
    }

    /// Seconds since the last use, under a policy that is not LFU.
    pub fn idle_s(self, access: u32) -> u32 {
        elapsed(access, self.seconds, SECONDS_MASK)
    }

    /// The counter as it has decayed by now; `None` under a policy that is not LFU.
    pub fn frequency(self, access: u32) -> Option<u32> {
        self.lfu().map(|lfu| lfu.decayed(access))
    }
}

/// Elapsed ticks of a wrapping clock. A cross-core operation may run with a time slightly before
/// the last access; that yields 0 rather than a full wraparound.
fn elapsed(from: u32, to: u32, mask: u32) -> u32 {
    const AHEAD_MAX: u32 = 60;
    ((to + AHEAD_MAX).wrapping_sub(from) & mask).saturating_sub(AHEAD_MAX)
}

impl Lfu {
    fn decayed(self, access: u32) -> u32 {
        let counter = access & COUNTER_MAX;
        let elapsed = elapsed(access >> 8, self.minutes, MINUTES_MASK);
        counter.saturating_sub(elapsed.checked_div(self.decay_minutes).unwrap_or(0))
    }

    fn used(self, access: u32, rng: &mut Rng) -> u32 {
        let counter = if access == UNKNOWN { COUNTER_NEW } else { self.decayed(access) };
        let above_new = u64::from(counter.saturating_sub(COUNTER_NEW));
        // The counter grows with probability `1 / one_in`.
        let one_in = above_new * u64::from(self.log_factor) + 1;
        let grows = counter < COUNTER_MAX && (one_in == 1 || rng.below(one_in) == 0);
        self.minutes << 8 | (counter + u32::from(grows))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lfu_at(minute: i64, log_factor: u32, decay_minutes: u32) -> AccessClock {
        let policy = Policy::AllkeysLfu;
        let eviction = Eviction {
            policy,
            samples: 5,
            lfu_log_factor: log_factor,
            lfu_decay_minutes: decay_minutes,
        };
        AccessClock::new(minute * 60_000, &eviction)
    }

    #[test]
    fn idle_time_survives_clock_wraparound() {
        let at = |s: i64| AccessClock::new(s * 1000, &Eviction::default());
        assert_eq!(at(1_700_000_100).idle_s(at(1_700_000_000).fresh()), 100);
        let before_the_end = at((1 << 24) - 3).fresh();
        assert_eq!(at((1 << 24) + 4).idle_s(before_the_end), 7);
        assert_eq!(at(0).frequency(5), None);
    }

    #[test]
    fn lfu_counters_match_redis() {
        let rng = &mut Rng::new(1);
        // With a factor of 0 every use counts.
        let sure = lfu_at(10, 0, 1);
        let mut access = sure.fresh();
        assert_eq!(sure.frequency(access), Some(5));
        (0..300).for_each(|_| access = sure.used(access, rng));
        assert_eq!(sure.frequency(access), Some(255));
        // Decrements once per decay period, down to 0. A period of 0 disables decay.
        assert_eq!(lfu_at(13, 0, 1).frequency(access), Some(252));
        assert_eq!(lfu_at(19, 0, 3).frequency(access), Some(252));
        assert_eq!(lfu_at(1000, 0, 1).frequency(access), Some(0));
        assert_eq!(lfu_at(1000, 0, 0).frequency(access), Some(255));
        // The 16-bit minute counter wraps around.
        let late = lfu_at(65_535, 10, 1).fresh();
        assert_eq!(lfu_at(65_537, 10, 1).frequency(late), Some(3));
    }

    /// The table in Redis's redis.conf: hits needed for a counter, by factor.
    #[test]
    fn lfu_growth_rate_matches_redis() {
        for (factor, hits, low, high) in
            [(0, 250, 255, 255), (1, 100_000, 250, 255), (10, 100_000, 132, 152), (10, 100, 8, 12)]
        {
            let clock = lfu_at(10, factor, 1);
            let rng = &mut Rng::new(7);
            let mut sum = 0;
            for _ in 0..20 {
                let mut access = clock.fresh();
                (0..hits).for_each(|_| access = clock.used(access, rng));
                sum += clock.frequency(access).unwrap_or(0);
            }
            assert!((low..=high).contains(&(sum / 20)), "{factor} {hits}: {}", sum / 20);
        }
    }
}
