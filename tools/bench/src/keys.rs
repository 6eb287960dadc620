//! Random numbers, and the distributions of keys. A key is a number below the count of keys.

use clap::ValueEnum;
use serde::Deserialize;

/// Terms of the zeta function that are added up; an integral approximates the rest.
const TERMS_MAX: u64 = 100_000;

/// A prime above any key count, so multiplying ranks by it permutes the keys.
const SCATTER: u128 = (1 << 61) - 1;

/// SplitMix64.
pub struct Random(pub u64);

impl Random {
    #[allow(clippy::should_implement_trait)] // The sequence has no end.
    pub fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9E37_79B9_7F4A_7C15);
        let mixed = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
        let mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
        mixed ^ (mixed >> 31)
    }

    pub fn below(&mut self, end: u64) -> u64 {
        ((u128::from(self.next()) * u128::from(end)) >> 64) as u64
    }

    pub(crate) fn within(&mut self, (min, max): (u64, u64)) -> u64 {
        min + self.below(max - min + 1)
    }

    /// Uniform in `0.0..1.0`.
    pub fn share(&mut self) -> f64 {
        (self.next() >> 11) as f64 / (1_u64 << 53) as f64
    }
}

#[derive(Clone, Copy, Debug, Deserialize, ValueEnum)]
#[serde(rename_all = "lowercase")]
pub enum Distribution {
    Uniform,
    Zipfian,
    Hot,
    Latest,
}

pub enum Keys {
    Uniform,
    /// Popular keys are scattered over the key space.
    Zipfian(Zipf),
    /// The first `count` keys get this share.
    Hot {
        count: u64,
        share: f64,
    },
    /// The newest key is the most popular.
    Latest(Zipf),
}

impl Keys {
    /// `count` is at least what the distribution was made for: inserts add keys.
    pub fn draw(&self, random: &mut Random, count: u64) -> u64 {
        match self {
            Keys::Uniform => random.below(count),
            Keys::Zipfian(zipf) => {
                (u128::from(zipf.rank(random) + 1) * SCATTER % u128::from(zipf.count)) as u64
            }
            Keys::Hot { count: hot, share } if *hot >= count || random.share() < *share => {
                random.below(*hot)
            }
            Keys::Hot { count: hot, .. } => hot + random.below(count - hot),
            Keys::Latest(zipf) => count - 1 - zipf.rank(random),
        }
    }
}

/// The method of Gray and others, "Quickly Generating Billion-Record Synthetic Databases", which
/// YCSB uses too.
pub struct Zipf {
    count: u64,
    /// The weights of the first two ranks, and of all.
    zeta_2: f64,
    zeta_n: f64,
    alpha: f64,
    eta: f64,
}

impl Zipf {
    /// The exponent lies between 0 and 1.
    pub fn new(count: u64, exponent: f64) -> Zipf {
        let terms = count.min(TERMS_MAX);
        let integral = |end: u64| (end as f64 + 0.5).powf(1.0 - exponent) / (1.0 - exponent);
        let added: f64 = (1..=terms).map(|rank| (rank as f64).powf(-exponent)).sum();
        let zeta_n = added + (integral(count) - integral(terms));
        let zeta_2 = 1.0 + 0.5_f64.powf(exponent);
        let eta = (1.0 - (2.0 / count as f64).powf(1.0 - exponent)) / (1.0 - zeta_2 / zeta_n);
        Zipf { count, zeta_2, zeta_n, alpha: 1.0 / (1.0 - exponent), eta }
    }

    fn rank(&self, random: &mut Random) -> u64 {
        let share = random.share();
        let rank = match share * self.zeta_n {
            weight if weight < 1.0 => 0.0,
            weight if weight < self.zeta_2 => 1.0,
            _ => self.count as f64 * (self.eta * (share - 1.0) + 1.0).powf(self.alpha),
        };
        (rank as u64).min(self.count - 1)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn shares(keys: &Keys, count: u64) -> Vec<f64> {
        let (mut random, mut shares) = (Random(1), vec![0.0; count as usize]);
        (0..200_000).for_each(|_| shares[keys.draw(&mut random, count) as usize] += 5e-6);
        shares
    }

    #[test]
    fn zipfian_keys_follow_the_law() {
        for count in [1, 2, 3, 1_000, 1_000_000] {
            let mut shares = shares(&Keys::Zipfian(Zipf::new(count, 0.99)), count);
            shares.sort_by(|a, b| b.total_cmp(a));
            let weight = |ranks: u64| (1..=ranks).map(|k| (k as f64).powf(-0.99)).sum::<f64>();
            for ranks in [1, 2, 100].into_iter().filter(|ranks| *ranks <= count) {
                let seen: f64 = shares[..ranks as usize].iter().sum();
                assert!((seen - weight(ranks) / weight(count)).abs() < 0.02, "{ranks} of {count}");
            }
        }
    }

    #[test]
    fn hot_and_latest_keys_get_their_share() {
        let hot: f64 = shares(&Keys::Hot { count: 10, share: 0.9 }, 1_000)[..10].iter().sum();
        assert!((hot - 0.9).abs() < 0.01, "{hot}");
        // One over the sum of 1,000 weights, 7.73.
        let newest = shares(&Keys::Latest(Zipf::new(1_000, 0.99)), 1_200)[1_199];
        assert!((newest - 0.129).abs() < 0.01, "{newest}");
    }
}
