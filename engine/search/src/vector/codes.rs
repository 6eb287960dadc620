//! Vectors as one bit per dimension, after RaBitQ (Gao and Long, SIGMOD 2024).
//!
//! A rotated vector is a centroid `c` plus a residual `r`, and its code is the signs `s` of `r`.
//! With `f = |r|² / |r|₁`, the product of `r` with any `y` is about `f (s·y)`. So the squared
//! distance to `q` is about `|q - c|² + offset + slope (s·q)`, with `offset = |r|² + 2f (s·c)` and
//! `slope = -2f`. One set of lookup tables for `s·q` serves all centroids.

use smallvec::SmallVec;

use super::kernels::{self, Group, LANES, set_bits, squared_distance_bf16};
use super::{Metric, VectorField};
use crate::index::segment::DocId;

/// A rotated vector in bfloat16.
pub(super) type Centroid = Box<[u16]>;

/// For each block, a bit for each code to scan. If it is empty, all codes are scanned.
pub(super) type Selection = SmallVec<u32, 16>;

/// A rotated vector, prepared for comparisons with codes.
#[derive(Debug)]
pub(super) struct Target {
    pub values: Vec<f32>,
    pub length: f32,
    tables: Vec<Group>,
    /// `s·q = scale * sum + shift`.
    scale: f32,
    shift: f32,
    /// Distances are `-2 q·x` instead of `|q - x|²`.
    pub is_product: bool,
}

/// An unordered set of codes.
#[derive(Default)]
pub(super) struct Codes {
    /// Blocks of [`LANES`] codes.
    groups: Vec<Group>,
    /// The offsets and slopes of each block.
    factors: Vec<[[f32; LANES]; 2]>,
    pub ids: Vec<DocId>,
}

impl VectorField {
    /// Few dimensions get more than one bit each.
    pub(super) fn coded_dimensions(&self) -> usize {
        self.dimensions.next_multiple_of(LANES).max(128)
    }

    /// For COSINE, the squared distance of two results is twice their cosine distance.
    pub(super) fn normalize(&self, values: &mut Vec<f32>) {
        values.truncate(self.dimensions);
        values.resize(self.coded_dimensions(), 0.0);
        if self.metric == Metric::Cosine {
            let scale = super::product(values, values).max(1e-76).sqrt().recip() as f32;
            values.iter_mut().for_each(|it| *it *= scale);
        }
    }
}

impl Target {
    pub(super) fn new(values: Vec<f32>, is_product: bool) -> Target {
        let groups = values.as_chunks::<4>().0;
        let spans = groups.iter().map(|[a, b, c, d]| (a.abs() + b.abs()) + (c.abs() + d.abs()));
        let (total, widest) =
            spans.fold((0.0, 1e-30_f32), |(total, widest), it| (total + it, widest.max(it)));
        let mut tables = vec![Group::default(); groups.len()];
        kernels::fill_tables(groups, 255.0 / widest, &mut tables);
        let scale = 2.0 * widest / 255.0;
        let length = kernels::dot(&values, &values).sqrt();
        Target { values, length, tables, scale, shift: -total, is_product }
    }

    /// A bound on the usual error of `s·q` from the rounding of the tables.
    pub(crate) fn rounding_error(&self) -> f32 {
        self.scale * (self.tables.len() as f32).sqrt()
    }

    pub(crate) fn distance_to(&self, centroid: &[u16]) -> f32 {
        match self.is_product {
            true => -2.0 * kernels::dot_bf16(&self.values, centroid),
            false => squared_distance_bf16(&self.values, centroid),
        }
    }
}

impl Codes {
    pub(super) fn len(&self) -> usize {
        self.ids.len()
    }

    pub(super) fn memory_bytes(&self) -> usize {
        16 * self.groups.capacity() + 8 * LANES * self.factors.capacity() + 4 * self.ids.capacity()
    }

    /// Returns the squared length of the residual.
    pub(super) fn push(&mut self, id: DocId, values: &[f32], centroid: &[u16]) -> f32 {
        let block = self.len() / LANES;
        let lane = self.len() % LANES;
        let width = values.len() / 4;
        if lane == 0 {
            self.resize(block + 1, width);
        }
        kernels::set_signs(values, centroid, &mut self.groups[block * width..], lane);
        let square = squared_distance_bf16(values, centroid);
        let (sum, product) = kernels::residual_sums(values, centroid);
        let slope = -2.0 * square / sum.max(f32::MIN_POSITIVE);
        let [offsets, slopes] = &mut self.factors[block];
        offsets[lane] = square - slope * product;
        slopes[lane] = slope;
        self.ids.push(id);
        square
    }

    /// The last code takes its place.
    pub(super) fn remove(&mut self, id: DocId) {
        let Some(at) = self.ids.iter().position(|it| *it == id) else { return };
        self.ids.swap_remove(at);
        let (last, width) = (self.len(), self.groups.len() / self.factors.len());
        for group in 0..width {
            let bits = self.groups[last / LANES * width + group][last % 16]
                >> (last % LANES / 16 * 4)
                & 15;
            set_bits(&mut self.groups[at / LANES * width + group], at % LANES, bits);
        }
        for factor in 0..2 {
            self.factors[at / LANES][factor][at % LANES] =
                self.factors[last / LANES][factor][last % LANES];
        }
        if last % LANES == 0 {
            self.resize(last / LANES, width);
        }
    }

    pub(super) fn select(&self, passes: impl Fn(DocId) -> bool) -> Selection {
        let lanes =
            |ids: &[DocId]| ids.iter().rfold(0, |all, id| all << 1 | u32::from(passes(*id)));
        self.ids.chunks(LANES).map(lanes).collect()
    }

    /// Visits the codes whose estimated distance is below a bound, which `visit` may lower. `base`
    /// is the distance to the centroid. Estimates are reduced by `margin` times their slope.
    /// `visit` gets them with and without that reduction. `next` is scanned next.
    #[inline]
    pub(super) fn scan(
        &self,
        selection: &[u32],
        (next, next_selection): (&Codes, &[u32]),
        target: &Target,
        (base, margin): (f32, f32),
        mut bound: f32,
        mut visit: impl FnMut([f32; 2], DocId) -> f32,
    ) {
        let (weight, mut estimates) = (if target.is_product { 0.0 } else { 1.0 }, [0.0; LANES]);
        let width = target.tables.len();
        let lanes = |selection: &[u32], at: usize| selection.get(at).copied().unwrap_or(u32::MAX);
        let selected = (0..self.factors.len()).filter(|at| lanes(selection, *at) != 0);
        let later = (0..next.factors.len()).filter(|at| lanes(next_selection, *at) != 0);
        let mut ahead =
            selected.clone().skip(1).map(|at| (self, at)).chain(later.map(|at| (next, at)));
        for at in selected {
            let (groups, factors) = (&self.groups[at * width..][..width], &self.factors[at]);
            let ids = &self.ids[at * LANES..self.len().min((at + 1) * LANES)];
            let ahead = ahead.next().map_or(groups, |(codes, at)| {
                kernels::prefetch(&codes.factors[at]);
                kernels::prefetch(&codes.ids[at * LANES..codes.len().min((at + 1) * LANES)]);
                &codes.groups[at * width..][..width]
            });
            let terms = [weight, target.scale, target.shift + margin, bound - base];
            let mut below =
                kernels::estimate([groups, ahead], &target.tables, factors, terms, &mut estimates);
            below &= lanes(selection, at);
            while let Some(id) = ids.get(below.trailing_zeros() as usize) {
                let lane = below.trailing_zeros() as usize;
                let lower_bound = base + estimates[lane];
                bound = visit([lower_bound, lower_bound - margin * factors[1][lane]], *id);
                below &= below - 1;
            }
        }
    }

    fn resize(&mut self, blocks: usize, width: usize) {
        fn fit<T>(list: &mut Vec<T>, capacity: usize) {
            list.truncate(capacity);
            list.shrink_to(capacity);
            list.reserve_exact(capacity - list.len());
        }
        fit(&mut self.groups, blocks * width);
        fit(&mut self.factors, blocks);
        fit(&mut self.ids, blocks * LANES);
        self.groups.resize(blocks * width, Group::default());
        self.factors.resize(blocks, Default::default());
    }
}

/// Keeps the `count` smallest distances.
pub(super) struct Nearest {
    count: usize,
    found: Vec<(f32, DocId)>,
    pub bound: f32,
}

impl Nearest {
    pub(super) fn new(count: usize, bound: f32) -> Nearest {
        Nearest { count, found: Vec::with_capacity(2 * count.min(512)), bound }
    }

    /// Returns the new bound.
    #[inline]
    pub(super) fn offer(&mut self, distance: f32, id: DocId) -> f32 {
        if distance < self.bound {
            self.found.push((distance, id));
        }
        if self.found.len() / 2 >= self.count {
            self.trim();
        }
        self.bound
    }

    /// In no particular order.
    pub(super) fn take(&mut self) -> Vec<(f32, DocId)> {
        self.trim();
        std::mem::take(&mut self.found)
    }

    fn trim(&mut self) {
        if self.found.len() > self.count {
            self.bound =
                self.found.select_nth_unstable_by(self.count, |a, b| a.0.total_cmp(&b.0)).1.0;
            self.found.truncate(self.count);
        }
    }
}
