//! A histogram of high dynamic range, laid out as Gil Tene's HdrHistogram is: each power of two has
//! the same number of buckets.

#[derive(Clone)]
pub struct Histogram {
    /// Each power of two has two to the power of this many buckets.
    bits: u32,
    /// Up to the last that is used.
    buckets: Vec<u64>,
    count: u64,
    sum: u128,
    most: u64,
}

impl Histogram {
    /// It tells values apart that differ in so many decimal digits.
    pub fn new(digits: u32) -> Histogram {
        let bits = 10_u64.pow(digits).next_power_of_two().ilog2();
        Histogram { bits, buckets: Vec::new(), count: 0, sum: 0, most: 0 }
    }

    #[inline]
    pub fn record(&mut self, value: u64, count: u64) {
        let shift = (value | 1).ilog2().saturating_sub(self.bits);
        let bucket = ((shift as usize) << self.bits) + (value >> shift) as usize;
        if bucket >= self.buckets.len() {
            self.buckets.resize(bucket + 1, 0);
        }
        self.buckets[bucket] += count;
        self.count += count;
        self.sum += u128::from(value) * u128::from(count);
        self.most = self.most.max(value);
    }

    pub fn add(&mut self, other: &Histogram) {
        assert_eq!(self.bits, other.bits, "histograms of one precision are added");
        self.buckets.resize(self.buckets.len().max(other.buckets.len()), 0);
        self.buckets.iter_mut().zip(&other.buckets).for_each(|(sum, more)| *sum += more);
        self.count += other.count;
        self.sum += other.sum;
        self.most = self.most.max(other.most);
    }

    pub fn count(&self) -> u64 {
        self.count
    }

    pub fn mean(&self) -> u64 {
        (self.sum / u128::from(self.count.max(1))) as u64
    }

    /// The value that this share of all does not exceed: the end of its bucket. 0 if there is none.
    pub fn quantile(&self, share: f64) -> u64 {
        // A product that is meant to be whole may come out a little above that.
        let (wanted, mut seen) = (((self.count as f64 * share - 1e-6).ceil() as u64).max(1), 0);
        let reaches = |count: &u64| {
            seen += count;
            seen >= wanted
        };
        let Some(bucket) = self.buckets.iter().position(reaches) else { return self.most };
        let shift = (bucket >> self.bits).saturating_sub(1);
        let first = ((bucket - (shift << self.bits)) as u64) << shift;
        (first + ((1 << shift) - 1)).min(self.most)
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
