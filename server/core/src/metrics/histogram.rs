//! LATENCY HISTOGRAM and INFO latencystats: the durations of each command, since the start or
//! CONFIG RESETSTAT. Filled only with `latency-tracking yes`.

use std::collections::{BTreeMap, HashMap};

use engine::command::spec::CommandSpec;

/// The first bucket ends at 1 µs, and each further bound doubles. The last bucket is unbounded.
pub(crate) const BUCKETS: usize = 32;

/// Durations are rounded up to this many significant bits, which adds at most 1/32.
const SIGNIFICANT_BITS: u32 = 6;

#[derive(Clone, Debug, Default)]
pub struct Histogram {
    pub(crate) calls: u64,
    pub(crate) buckets: [u64; BUCKETS],
    /// Calls by their rounded duration.
    by_ns: BTreeMap<u64, u64>,
}

impl Histogram {
    fn add(&mut self, ns: u64) {
        let bucket = (0..BUCKETS - 1).find(|bucket| ns <= bucket_end_ns(*bucket));
        self.buckets[bucket.unwrap_or(BUCKETS - 1)] += 1;
        self.calls += 1;
        let rounding = u64::MAX.unbounded_shr(ns.leading_zeros() + SIGNIFICANT_BITS);
        *self.by_ns.entry(ns | rounding).or_default() += 1;
    }

    fn percentile_ns(&self, percent: f64) -> u64 {
        let rank = (self.calls as f64 * percent / 100.0).round() as u64;
        let mut cumulative = 0;
        let reached = self.by_ns.iter().find(|(_, calls)| {
            cumulative += **calls;
            cumulative >= rank
        });
        reached.map_or(0, |(ns, _)| *ns)
    }

    pub(crate) fn merge(&mut self, other: &Histogram) {
        self.calls += other.calls;
        self.buckets.iter_mut().zip(&other.buckets).for_each(|(sum, count)| *sum += count);
        for (ns, calls) in &other.by_ns {
            *self.by_ns.entry(*ns).or_default() += calls;
        }
    }
}

/// Bucket bounds as in Redis's histogram, which has two significant digits: 1,031 ns, 2,063 ns …
pub(crate) fn bucket_end_ns(bucket: usize) -> u64 {
    let power = 1024 << bucket;
    power + (power >> 7) - 1
}

/// Keyed by the address of the `CommandSpec`, so that counting a call needs no name.
#[derive(Default)]
pub struct Histograms(HashMap<usize, (String, Histogram)>);

impl Histograms {
    pub fn add(&mut self, spec: &'static CommandSpec, ns: u64) {
        let key = std::ptr::from_ref(spec) as usize;
        let entry =
            self.0.entry(key).or_insert_with(|| (spec.full_name.into(), Default::default()));
        entry.1.add(ns);
    }

    pub fn all(&self) -> Vec<(String, Histogram)> {
        self.0.values().cloned().collect()
    }

    pub fn reset(&mut self) {
        self.0.clear();
    }
}

pub(crate) fn info_latencystats(
    histograms: &BTreeMap<String, Histogram>,
    percents: &[f64],
) -> String {
    let mut text = String::from("# Latencystats\r\n");
    for (name, histogram) in histograms.iter().filter(|_| !percents.is_empty()) {
        let field = |percent: &f64| {
            format!("p{percent}={:.3}", histogram.percentile_ns(*percent) as f64 / 1_000.0)
        };
        let fields: Vec<String> = percents.iter().map(field).collect();
        text += &format!("latency_percentiles_usec_{name}:{}\r\n", fields.join(","));
    }
    text
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn merged_percentiles_are_within_rounding_error() {
        let (mut odd, mut even) = (Histogram::default(), Histogram::default());
        (1..=1_000).for_each(|us| if us % 2 == 1 { &mut odd } else { &mut even }.add(us * 1_000));
        odd.merge(&even);
        for (percent, ns) in [(0.0, 1_000), (50.0, 500_000), (99.9, 999_000), (100.0, 1_000_000)] {
            assert!((ns..=ns + ns / 32).contains(&odd.percentile_ns(percent)), "{percent}");
        }
    }

    #[test]
    fn bucket_bounds_match_redis() {
        // From a reply of Redis 7.0.15, and from the page of LATENCY HISTOGRAM.
        let ends: Vec<u64> = (0..17).map(|bucket| bucket_end_ns(bucket) / 1_000).collect();
        assert_eq!(ends[..8], [1, 2, 4, 8, 16, 33, 66, 132]);
        assert_eq!(ends[16], 67_633);
        let mut histogram = Histogram::default();
        for ns in [900, 1_031, 1_032, 50_000_000] {
            histogram.add(ns);
        }
        assert_eq!((histogram.buckets[0], histogram.buckets[1], histogram.calls), (2, 1, 4));
        assert_eq!(histogram.buckets[16], 1);
    }
}
