//! Estimates from a merged copy of a t-digest, by linear interpolation between its centroids.

use super::{Centroid, WEIGHT, blend, extremes, flushed};
use crate::types::sketch::Sketch;

pub(crate) struct Distribution {
    pub min: f64,
    pub max: f64,
    pub total: f64,
    points: Vec<Point>,
}

/// A centroid, and the weight of those before it.
#[derive(Clone, Copy)]
struct Point {
    mean: f64,
    weight: f64,
    before: f64,
}

impl Point {
    /// The first and last rank that have the value `mean`. Only a single value is known exactly.
    fn ranks(self) -> [f64; 2] {
        match self.weight == 1.0 {
            true => [self.before, self.before + 1.0],
            false => [self.before + self.weight / 2.0; 2],
        }
    }
}

impl Distribution {
    pub(crate) fn of(digest: &Sketch) -> Distribution {
        let (fields, centroids) = flushed(digest);
        let points = centroids.into_iter().scan(0.0, |sum, Centroid { mean, weight }| {
            Some(Point { mean, weight, before: std::mem::replace(sum, *sum + weight) })
        });
        let [min, max] = extremes(&fields);
        Distribution { min, max, total: fields[WEIGHT] as f64, points: points.collect() }
    }

    /// The value with the weight `rank` below it. NaN if the digest is empty.
    pub(crate) fn value_at(&self, rank: f64) -> f64 {
        let [left, right] = self.around(self.points.partition_point(|it| it.ranks()[1] <= rank));
        let (past, ahead) = (rank - left.ranks()[1], right.ranks()[0] - rank);
        // This order of operations gives the digits that Redis has.
        let value = (left.mean * ahead + right.mean * past) / (past + ahead);
        match () {
            () if self.total == 0.0 => f64::NAN,
            () if rank < 1.0 => self.min,
            () if rank > self.total - 1.0 || rank == self.total => self.max,
            () if ahead <= 0.0 => right.mean,
            () if value.is_finite() => value.min(right.mean).max(left.mean),
            () => blend(left.mean, right.mean, past / (past + ahead)),
        }
    }

    /// The weight below a value, plus half of the weight at it.
    pub(crate) fn rank_of(&self, value: f64) -> f64 {
        let [left, right] = self.around(self.points.partition_point(|it| it.mean < value));
        let [last, _] = self.around(self.points.partition_point(|it| it.mean <= value));
        let (start, span) = (left.ranks()[1], right.ranks()[0] - left.ranks()[1]);
        // Scaling by a power of two keeps the digits, and prevents overflow.
        let scale = if right.mean - left.mean > 1e280 { 0.5_f64.powi(70) } else { 1.0 };
        let [past, gap] = [value, right.mean].map(|it| it * scale - left.mean * scale);
        match () {
            () if value < self.min => 0.0,
            () if value > self.max => self.total,
            () if value == last.mean => (right.before + last.before + last.weight) / 2.0,
            () => start + span * past / gap,
        }
    }

    /// The mean of the values between two quantiles. NaN if the digest is empty.
    pub(crate) fn trimmed_mean(&self, low: f64, high: f64) -> f64 {
        let (start, end) = ((low * self.total).floor(), (high * self.total).ceil());
        let inside = |it: &Point| (end.min(it.before + it.weight) - start.max(it.before)).max(0.0);
        let sum =
            |unit: f64| self.points.iter().fold(0.0, |sum, it| sum + it.mean * (inside(it) / unit));
        let mean = sum(1.0) / (end - start);
        if mean.is_finite() || self.total == 0.0 { mean } else { sum(end - start) }
    }

    /// The points before and at `index`. The extremes stand in for missing ones.
    fn around(&self, index: usize) -> [Point; 2] {
        let point = |at: usize, mean, before| {
            self.points.get(at).copied().unwrap_or(Point { mean, weight: 1.0, before })
        };
        [point(index.wrapping_sub(1), self.min, 0.0), point(index, self.max, self.total - 1.0)]
    }
}
