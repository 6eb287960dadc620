//! Latencies in an HdrHistogram that grows with its largest value.

#[derive(Clone)]
pub struct Histogram(hdrhistogram::Histogram<u64>);

impl Histogram {
    /// Values keep this many significant decimal digits.
    pub fn new(digits: u8) -> Histogram {
        Histogram(hdrhistogram::Histogram::new(digits).expect("at most five digits"))
    }

    #[inline]
    pub fn record(&mut self, value: u64, count: u64) {
        self.0.record_n(value, count).expect("the histogram grows");
    }

    pub fn add(&mut self, other: &Histogram) {
        self.0.add(&other.0).expect("the histogram grows");
    }

    pub fn count(&self) -> u64 {
        self.0.len()
    }

    pub fn mean(&self) -> u64 {
        self.0.mean() as u64
    }

    /// The value that this share of all values does not exceed; 0 without values.
    pub fn quantile(&self, share: f64) -> u64 {
        // Rounding may put a rank that is meant to be whole slightly above it.
        self.0.value_at_quantile(share * (1.0 - 1e-12))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keys::Random;

    #[test]
    fn quantiles_are_those_of_the_sorted_values_within_a_thousandth() {
        let mut random = Random(1);
        let mut values: Vec<u64> = (0..10_000).map(|_| random.next() >> random.below(64)).collect();
        let (mut sum, mut other) = (Histogram::new(3), Histogram::new(3));
        values[..10].iter().for_each(|value| sum.record(*value, 3));
        values[10..].iter().for_each(|value| other.record(*value, 3));
        sum.add(&other);
        values.sort_unstable();
        for rank in (1..10_000).step_by(101).chain([9_990, 9_999, 10_000]) {
            let (exact, found) = (values[rank - 1], sum.quantile(rank as f64 / 1e4));
            assert!(found >= exact && found - exact <= exact / 1_000, "{rank}: {found}, {exact}");
        }
        assert_eq!((Histogram::new(2).quantile(0.5), Histogram::new(2).mean()), (0, 0));
    }
}
