//! Vectors as one bit per dimension, after RaBitQ (Gao and Long, SIGMOD 2024).
//!
//! A rotated vector is a centroid `c` plus a residual `r`, and its code is the signs `s` of `r`.
//! With `f = |r|² / |r|₁`, the product of `r` with any `y` is about `f (s·y)`. So the squared
//! distance to `q` is about `|q - c|² + offset + slope (s·q)`, with `offset = |r|² + 2f (s·c)` and
//! `slope = -2f`. One set of lookup tables for `s·q` serves all centroids.

use super::kernels::{self, Group, LANES, squared_distance_bf16};
use super::{Metric, VectorField, from_bf16};
use crate::index::segment::DocId;

/// A rotated vector in bfloat16.
pub type Centroid = Box<[u16]>;

/// A bit for each block of codes, modulo 64.
pub type Blocks = u64;
pub const ALL_BLOCKS: Blocks = Blocks::MAX;

/// A rotated vector, prepared for comparisons with codes.
#[derive(Debug)]
pub struct Target {
    pub values: Vec<f32>,
    tables: Vec<Group>,
    /// `s·q = scale * sum + shift`.
    scale: f32,
    shift: f32,
    /// Distances are `-2 q·x` instead of `|q - x|²`.
    pub is_product: bool,
}

/// An unordered set of codes.
#[derive(Default)]
pub struct Codes {
    /// Blocks of [`LANES`] codes.
    groups: Vec<Group>,
    /// The offsets and slopes of each block.
    factors: Vec<[[f32; LANES]; 2]>,
    pub ids: Vec<DocId>,
    /// No residual is longer.
    pub radius: f32,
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
    pub fn new(values: Vec<f32>, is_product: bool) -> Target {
        let groups = values.as_chunks::<4>().0;
        let spans = groups.iter().map(|[a, b, c, d]| (a.abs() + b.abs()) + (c.abs() + d.abs()));
        let (total, widest) =
            spans.fold((0.0, 1e-30_f32), |(total, widest), it| (total + it, widest.max(it)));
        let mut tables = vec![Group::default(); groups.len()];
        kernels::fill_tables(groups, 255.0 / widest, &mut tables);
        Target { values, tables, scale: 2.0 * widest / 255.0, shift: -total, is_product }
    }

    /// A bound on the usual error of `s·q` from the rounding of the tables.
    pub fn rounding_error(&self) -> f32 {
        self.scale * (self.tables.len() as f32).sqrt()
    }

    pub fn distance_to(&self, centroid: &[u16]) -> f32 {
        match self.is_product {
            true => -2.0 * kernels::dot_bf16(&self.values, centroid),
            false => squared_distance_bf16(&self.values, centroid),
        }
    }
}

impl Codes {
    pub fn len(&self) -> usize {
        self.ids.len()
    }

    pub fn memory_bytes(&self) -> usize {
        16 * self.groups.capacity() + 8 * LANES * self.factors.capacity() + 4 * self.ids.capacity()
    }

    pub fn push(&mut self, id: DocId, values: &[f32], centroid: &[u16]) {
        let (block, lane, width) = (self.len() / LANES, self.len() % LANES, values.len() / 4);
        if lane == 0 {
            self.resize(block + 1, width);
        }
        let fours = values.as_chunks::<4>().0.iter().zip(centroid.as_chunks::<4>().0);
        for (group, (components, center)) in self.groups[block * width..].iter_mut().zip(fours) {
            set_bits(
                group,
                lane,
                (0..4).fold(0, |bits, at| {
                    bits | u8::from(components[at] > from_bf16(center[at])) << at
                }),
            );
        }
        let (square, (sum, product)) =
            (squared_distance_bf16(values, centroid), kernels::residual_sums(values, centroid));
        let slope = -2.0 * square / sum.max(f32::MIN_POSITIVE);
        let [offsets, slopes] = &mut self.factors[block];
        (offsets[lane], slopes[lane]) = (square - slope * product, slope);
        self.ids.push(id);
        self.radius = self.radius.max(square.sqrt());
    }

    /// The last code takes its place.
    pub fn remove(&mut self, id: DocId) {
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

    /// The number of codes that pass a test, and their blocks.
    pub fn select(&self, passes: impl Fn(DocId) -> bool) -> (usize, Blocks) {
        self.ids.chunks(LANES).enumerate().fold((0, 0), |(total, blocks), (at, ids)| {
            let count = ids.iter().filter(|id| passes(**id)).count();
            (total + count, blocks | Blocks::from(count > 0) << (at % 64))
        })
    }

    /// Visits the codes whose estimated distance is below a bound, which `visit` may lower. `base`
    /// is the distance to the centroid. Estimates are reduced by `margin` times their slope.
    /// `visit` gets them with and without that reduction. `next` is scanned next.
    #[inline]
    pub fn scan(
        &self,
        blocks: Blocks,
        (next, next_blocks): (&Codes, Blocks),
        target: &Target,
        (base, margin): (f32, f32),
        mut bound: f32,
        mut visit: impl FnMut([f32; 2], DocId) -> f32,
    ) {
        let (weight, mut estimates) = (if target.is_product { 0.0 } else { 1.0 }, [0.0; LANES]);
        let (width, is_in) =
            (target.tables.len(), |set: Blocks, at: &usize| set >> (at % 64) & 1 == 1);
        let selected = (0..self.factors.len()).filter(|at| is_in(blocks, at));
        let later = (0..next.factors.len()).filter(|at| is_in(next_blocks, at));
        let mut ahead =
            selected.clone().skip(1).map(|at| (self, at)).chain(later.map(|at| (next, at)));
        for at in selected {
            let (groups, factors) = (&self.groups[at * width..][..width], &self.factors[at]);
            let ids = &self.ids[at * LANES..self.len().min((at + 1) * LANES)];
            let ahead = ahead.next().map_or(groups, |(codes, at)| {
                kernels::prefetch(&codes.factors[at]);
                &codes.groups[at * width..][..width]
            });
            let terms = [weight, target.scale, target.shift + margin, bound - base];
            let mut below =
                kernels::estimate([groups, ahead], &target.tables, factors, terms, &mut estimates);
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

fn set_bits(group: &mut Group, lane: usize, bits: u8) {
    let (byte, shift) = (&mut group[lane % 16], lane / 16 * 4);
    *byte = *byte & !(15 << shift) | bits << shift;
}

/// Keeps the `count` smallest distances.
pub struct Nearest {
    count: usize,
    found: Vec<(f32, DocId)>,
    pub bound: f32,
}

impl Nearest {
    pub fn new(count: usize, bound: f32) -> Nearest {
        Nearest { count, found: Vec::with_capacity(2 * count.min(512)), bound }
    }

    /// Returns the new bound.
    #[inline]
    pub fn offer(&mut self, distance: f32, id: DocId) -> f32 {
        if distance < self.bound {
            self.found.push((distance, id));
        }
        if self.found.len() / 2 >= self.count {
            self.trim();
        }
        self.bound
    }

    /// In no particular order.
    pub fn take(&mut self) -> Vec<(f32, DocId)> {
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
