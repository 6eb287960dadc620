//! A fixed-size histogram of the durations of this core's turns (event loop passes), for INFO.
//! Recording takes one clock read per turn, and never allocates.
//!
//! A turn can be long because the core did much work, or because the thread was descheduled. Thread
//! CPU time distinguishes the two, but reading it is a system call. So it is read at the start of a
//! turn only if the last reading is a millisecond old, and at the end only of a long turn. A long
//! turn's CPU time is thus accurate to a millisecond, and never underestimated.

use base::limits::TURN_LONG_NS;

/// Four buckets per power of two, so a bucket's bound overstates by at most 25 %.
const SUB_BUCKET_BITS: u32 = 2;
pub(super) const SUB_BUCKETS: usize = 1 << SUB_BUCKET_BITS;

/// The smallest power of two, 1,024 ns. Shorter times are rounded up to it.
const FIRST_BITS: u32 = 10;

/// Powers of two: the last bucket begins at two minutes.
const POWERS: usize = 28;
pub(super) const BUCKET_COUNT: usize = POWERS * SUB_BUCKETS;

/// Turn counts; element `n` has the turns whose smallest upper bound is 2^n µs.
type Powers = [u64; POWERS];

#[derive(Clone, Debug)]
pub struct TurnTimes {
    buckets: [u64; POWERS * SUB_BUCKETS],
    /// Coarser histograms for display, by elapsed time and by CPU time. A turn of up to a
    /// millisecond counts its elapsed time as CPU time.
    powers: Powers,
    powers_cpu: Powers,
    pub sum_ns: u64,
    pub longest_ns: u64,
    /// Turns longer than `TURN_LONG_NS`.
    pub long: u64,
    /// As `longest_ns` and `long`, in thread CPU time.
    pub longest_cpu_ns: u64,
    pub long_cpu: u64,
}

impl Default for TurnTimes {
    fn default() -> Self {
        let buckets = [0; POWERS * SUB_BUCKETS];
        let (powers, powers_cpu) = ([0; POWERS], [0; POWERS]);
        let longest_ns = 0;
        let long = 0;
        let longest_cpu_ns = 0;
        let long_cpu = 0;
        TurnTimes {
            buckets,
            powers,
            powers_cpu,
            sum_ns: 0,
            longest_ns,
            long,
            longest_cpu_ns,
            long_cpu,
        }
    }
}

impl TurnTimes {
    #[inline]
    pub(crate) fn add(&mut self, ns: u64) {
        self.buckets[bucket_of(ns)] += 1;
        self.powers[power_of(ns)] += 1;
        self.powers_cpu[power_of(ns)] += 1;
        self.sum_ns = self.sum_ns.wrapping_add(ns);
        self.longest_ns = self.longest_ns.max(ns);
    }

    /// Records the CPU time of a turn of `ns` that `add` has already counted.
    pub(crate) fn add_cpu(&mut self, ns: u64, cpu_ns: u64) {
        self.powers_cpu[power_of(ns)] -= 1;
        self.powers_cpu[power_of(cpu_ns)] += 1;
        self.long += u64::from(ns > TURN_LONG_NS);
        self.long_cpu += u64::from(cpu_ns > TURN_LONG_NS);
        self.longest_cpu_ns = self.longest_cpu_ns.max(cpu_ns);
    }

    pub fn merge(&mut self, other: &TurnTimes) {
        let add = |(sum, addend): (&mut u64, &u64)| *sum += addend;
        self.buckets.iter_mut().zip(&other.buckets).for_each(add);
        self.powers.iter_mut().zip(&other.powers).for_each(add);
        self.powers_cpu.iter_mut().zip(&other.powers_cpu).for_each(add);
        self.longest_ns = self.longest_ns.max(other.longest_ns);
        self.sum_ns = self.sum_ns.wrapping_add(other.sum_ns);
        self.long += other.long;
        self.longest_cpu_ns = self.longest_cpu_ns.max(other.longest_cpu_ns);
        self.long_cpu += other.long_cpu;
    }

    /// The ends of all buckets except the last, and the turns in each.
    pub(crate) fn by_powers(&self) -> (Vec<u64>, &[u64]) {
        ((0..POWERS - 1).map(|power| 1_000 << power).collect(), &self.powers)
    }

    fn count(&self) -> u64 {
        self.buckets.iter().sum()
    }

    /// A percentile, as a bucket's upper bound, capped at the longest turn.
    fn percentile_ns(&self, per_million: u64) -> u64 {
        percentile_ns(&self.buckets, per_million).min(self.longest_ns)
    }

    /// INFO's section.
    pub fn info(&self) -> String {
        let mut text = format!("# Turns\r\nturn_count:{}\r\n", self.count());
        for (name, per_million) in
            [("p50", 500_000), ("p99", 990_000), ("p99.9", 999_000), ("p99.99", 999_900)]
        {
            text += &format!("turn_usec_{name}:{}\r\n", self.percentile_ns(per_million) / 1_000);
        }
        text + &format!(
            "turn_usec_longest:{}\r\nturn_usec_longest_cpu:{}\r\nturns_over_5ms:{}\r\n\
             turns_over_5ms_cpu:{}\r\nturn_usec_histogram:{}\r\nturn_usec_histogram_cpu:{}\r\n",
            self.longest_ns / 1_000,
            self.longest_cpu_ns / 1_000,
            self.long,
            self.long_cpu,
            format_histogram(&self.powers),
            format_histogram(&self.powers_cpu)
        )
    }
}

/// The upper bound of the bucket that contains a percentile.
pub(super) fn percentile_ns(buckets: &[u64; BUCKET_COUNT], per_million: u64) -> u64 {
    let count: u64 = buckets.iter().sum();
    let rank = (u128::from(count) * u128::from(per_million)).div_ceil(1_000_000);
    let mut cumulative = 0;
    let reached = buckets.iter().position(|times| {
        cumulative += u128::from(*times);
        cumulative >= rank
    });
    reached.map_or(u64::MAX, bucket_bound_ns)
}

/// `2=7,4=1`: seven turns took one microsecond, one took two or three. From the shortest turn to
/// the longest.
fn format_histogram(powers: &Powers) -> String {
    let first = powers.iter().position(|turns| *turns > 0).unwrap_or(POWERS);
    let end = powers.iter().rposition(|turns| *turns > 0).map_or(first, |last| last + 1);
    let format_bucket = |power: usize| format!("{}={}", 1_u64 << power, powers[power]);
    (first..end).map(format_bucket).collect::<Vec<_>>().join(",")
}

/// The smallest `n` for which a time is below 2^n µs. The last bucket is unbounded.
#[inline]
fn power_of(ns: u64) -> usize {
    let us = ns / 1_000;
    ((u64::BITS - us.leading_zeros()) as usize).min(POWERS - 1)
}

#[inline]
pub(super) fn bucket_of(ns: u64) -> usize {
    let ns = ns.max(1 << FIRST_BITS);
    let power = ns.ilog2();
    let sub_bucket = (ns >> (power - SUB_BUCKET_BITS)) as usize % SUB_BUCKETS;
    ((power - FIRST_BITS) as usize * SUB_BUCKETS + sub_bucket).min(POWERS * SUB_BUCKETS - 1)
}

/// A bucket's inclusive upper bound. The last bucket is unbounded.
pub(super) fn bucket_bound_ns(bucket: usize) -> u64 {
    if bucket + 1 == POWERS * SUB_BUCKETS {
        return u64::MAX;
    }
    let power = (bucket / SUB_BUCKETS) as u32 + FIRST_BITS;
    let sub_bucket = (bucket % SUB_BUCKETS) as u64;
    ((SUB_BUCKETS as u64 + sub_bucket + 1) << (power - SUB_BUCKET_BITS)) - 1
}

#[derive(Default)]
pub struct TurnMeter {
    pub times: TurnTimes,
    /// The thread's CPU time as last read, and when that was (monotonic).
    pub(crate) cpu_ns: u64,
    pub(crate) cpu_read_ns: u64,
    /// Rate limit for the stall warning.
    pub(crate) no_warning_before_ns: u64,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn buckets_follow_each_other_without_a_gap() {
        for bucket in 0..POWERS * SUB_BUCKETS - 1 {
            let end = bucket_bound_ns(bucket);
            assert_eq!((bucket_of(end), bucket_of(end + 1)), (bucket, bucket + 1));
            let begin = if bucket == 0 { 1_024 } else { bucket_bound_ns(bucket - 1) + 1 };
            assert!(end - begin < begin / 4, "{begin} to {end}");
        }
        assert_eq!((bucket_of(0), bucket_of(u64::MAX)), (0, POWERS * SUB_BUCKETS - 1));
    }

    #[test]
    fn percentiles_are_of_all_turns_of_all_cores() {
        let mut one = TurnTimes::default();
        (0..990).for_each(|_| one.add(10_000));
        let mut other = TurnTimes::default();
        (0..9).for_each(|_| other.add(1_000_000));
        other.add(7_000_000);
        other.add_cpu(7_000_000, 2_000_000);
        one.merge(&other);
        // 10 us lies between 8,192 + 2,048 and 8,192 ns; 1 ms below 2^20 ns.
        assert_eq!(one.percentile_ns(500_000), 10_239);
        assert_eq!(one.percentile_ns(990_000), 10_239);
        assert_eq!(one.percentile_ns(999_000), (1 << 20) - 1);
        assert_eq!(one.percentile_ns(999_900), 7_000_000);
        let text = one.info();
        for line in [
            "turn_count:1000",
            "turn_usec_p99.9:1048",
            "turn_usec_longest:7000",
            "turn_usec_longest_cpu:2000",
            "turns_over_5ms:1",
            "turns_over_5ms_cpu:0",
            "turn_usec_histogram:16=990,32=0,64=0,128=0,256=0,512=0,1024=9,2048=0,4096=0,8192=1",
            "turn_usec_histogram_cpu:16=990,32=0,64=0,128=0,256=0,512=0,1024=9,2048=1",
        ] {
            assert!(text.lines().any(|l| l == line), "{line} is not in {text}");
        }
    }

    #[test]
    fn display_buckets_use_whole_microseconds() {
        for (ns, below) in [(0, 1), (999, 1), (1_000, 2), (1_999, 2), (2_000, 4), (1_024_000, 2048)]
        {
            assert_eq!(1 << power_of(ns), below, "{ns}");
        }
        assert_eq!(power_of(u64::MAX), POWERS - 1);
        assert_eq!(format_histogram(&[0; POWERS]), "");
    }
}
