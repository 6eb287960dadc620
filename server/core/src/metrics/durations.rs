//! Command latency histograms for the metrics port. They use only the calls that are timed anyway;
//! a sample is weighted to stand for the untimed calls.

/// Inclusive upper bounds of the buckets. One more bucket counts longer durations.
pub(crate) const ENDS_NS: [u64; 14] = [
    1_000,
    2_500,
    5_000,
    10_000,
    25_000,
    50_000,
    100_000,
    250_000,
    1_000_000,
    2_500_000,
    10_000_000,
    25_000_000,
    100_000_000,
    1_000_000_000,
];

#[derive(Clone, Debug, Default)]
pub struct Durations {
    pub buckets: [u64; ENDS_NS.len() + 1],
    pub sum_ns: u64,
}

impl Durations {
    pub fn add(&mut self, ns: u64, calls: u64) {
        // Most commands, and the stages that a write skips, belong in the first bucket.
        let bucket = if ns <= ENDS_NS[0] { 0 } else { ENDS_NS.partition_point(|end| *end < ns) };
        self.buckets[bucket] += calls;
        self.sum_ns += ns * calls;
    }

    pub fn merge(&mut self, other: &Durations) {
        self.buckets.iter_mut().zip(&other.buckets).for_each(|(sum, count)| *sum += count);
        self.sum_ns += other.sum_ns;
    }
}
