//! The arithmetic of HyperLogLog: MurmurHash64A with Redis's seed, and Otmar Ertl's improved
//! estimator, which Redis uses too.

use super::{INDEX_BITS, REGISTER_COUNT, Registers};
use crate::hash::murmur64a;

/// Bits of a hash that decide the rank.
const TAIL_BITS: usize = 64 - INDEX_BITS;

const SEED: u64 = 0xadc8_3b19;

/// Neighbors often have the same rank, so each has its own counters, and waits for no other.
const LANES: usize = 8;

/// The number of registers with each rank.
pub(super) struct Histogram(pub [u32; 64]);

impl Histogram {
    pub(super) fn of(registers: &Registers) -> Histogram {
        let mut lanes = [[0_u32; 256]; LANES];
        for row in registers.as_chunks::<LANES>().0 {
            for (lane, rank) in lanes.iter_mut().zip(row) {
                lane[usize::from(*rank)] += 1;
            }
        }
        Histogram(std::array::from_fn(|rank| lanes.iter().map(|lane| lane[rank]).sum()))
    }
}

/// The register that an element belongs to, and its rank there.
pub(super) fn observe(element: &[u8]) -> (usize, u8) {
    let hash = murmur64a(element, SEED);
    let zeros = (hash >> INDEX_BITS).trailing_zeros().min(TAIL_BITS as u32);
    (hash as usize % REGISTER_COUNT, zeros as u8 + 1)
}

/// The estimated number of distinct elements.
pub(super) fn estimate(Histogram(counts): &Histogram) -> i64 {
    let all = REGISTER_COUNT as f64;
    let saturated = all * tau(1.0 - f64::from(counts[TAIL_BITS + 1]) / all);
    let ranked = counts[1..=TAIL_BITS].iter();
    let sum = ranked.rfold(saturated, |sum, count| (sum + f64::from(*count)) / 2.0);
    let sum = sum + all * sigma(f64::from(counts[0]) / all);
    (std::f64::consts::LOG2_E / 2.0 * all * all / sum).round() as i64
}

/// The correction for empty registers: x + Σ x^(2^k) · 2^(k-1) over k ≥ 1.
fn sigma(x: f64) -> f64 {
    if x == 1.0 {
        return f64::INFINITY;
    }
    let powers = std::iter::successors(Some(x * x), |power| Some(power * power));
    series(x, powers.zip(0..).map(|(power, k)| power * 2_f64.powi(k)))
}

/// The correction for saturated registers: (1 - x - Σ (1 - x^(2^-k))² · 2^-k over k ≥ 1) / 3.
fn tau(x: f64) -> f64 {
    if x == 0.0 {
        return 0.0;
    }
    let roots = std::iter::successors(Some(x.sqrt()), |root| Some(root.sqrt()));
    series(1.0 - x, roots.zip(1..).map(|(root, k)| -(1.0 - root).powi(2) / 2_f64.powi(k))) / 3.0
}

/// Adds terms until they no longer change the sum.
fn series(mut sum: f64, terms: impl Iterator<Item = f64>) -> f64 {
    for term in terms {
        if sum + term == sum {
            break;
        }
        sum += term;
    }
    sum
}
