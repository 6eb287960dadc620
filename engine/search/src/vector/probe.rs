//! Finds the candidates of an approximate vector query. It scans the codes (quantized vectors) of
//! the lists (clusters) nearest to the query.

use std::sync::Arc;

use super::codes::{Nearest, Selection, Target};
use super::kernels::{dot, prefetch, rotate};
use super::lists::{List, VectorIndex};
use super::{Metric, VectorQuery};
use crate::Budget;
use crate::index::segment::DocId;

/// Redis's default of EF_RUNTIME, which frameworks also send explicitly.
pub(crate) const EFFORT_DEFAULT: usize = 10;

/// At the default effort, the quota is `QUOTA_PER_ROOT * √vectors + QUOTA_MIN` codes. That gives
/// a recall of 0.96 or more on shards of 30,000 to 500,000 text embeddings.
const QUOTA_PER_ROOT: f64 = 8.0;
const QUOTA_MIN: f64 = 1500.0;

/// The quota's factor with IP. Lists follow Euclidean distance, and predict products less well.
const PRODUCT_QUOTA: f64 = 2.0;

/// At the default effort, `k + CANDIDATES_PER_NEIGHBOR * k + CANDIDATES_MIN` candidates are kept.
/// Their margins spare most of them the exact comparison. Data without structure needs them all.
const CANDIDATES_PER_NEIGHBOR: f64 = 8.0;
const CANDIDATES_MIN: f64 = 130.0;

/// The quota grows by so many codes for each candidate, which matters when K is large.
const CODES_PER_CANDIDATE: usize = 1;

/// A shard's part of a count exceeds its mean by more deviations than these once in 100 times.
const SHARE_DEVIATIONS: f64 = 2.5;

/// A range query is planned as one for this many neighbors.
const RANGE_NEIGHBORS: usize = 10;

/// Centroids are compared exactly for twice the lists that fill the quota, and for one in so many
/// of all lists, since more of them compete with the best. The limit bounds a slice.
const LISTS_PER_CHECKED: usize = 64;
const CHECKED_MAX: usize = 1024;

/// The margin of an estimate at the default effort, in deviations. A range query has a wider one,
/// since it has no second-best result to offer.
const DEVIATIONS: f32 = 2.0;
const RANGE_DEVIATIONS: f32 = 4.0;

/// One standard deviation of an estimate, over its slope and the distance to the centroid.
const DEVIATION: f32 = 0.6;

/// Codes cannot order a list that is this much closer to the query than the index's offset is, in
/// squared distance. The nearest such lists are compared exactly.
const DENSE_RATIO: f32 = 100.0;
const DENSE_LISTS_MAX: usize = 4;

/// A bit for each document id.
#[derive(Default)]
pub(crate) struct DocSet(pub Vec<u64>);

pub(crate) struct Probe {
    target: Arc<Target>,
    /// The codes estimate `scale * (distance + shift)`.
    scale: f32,
    shift: f32,
    /// A candidate's distance is taken to be at most so many deviations below its estimate.
    deviations: f32,
    /// The candidates from dense lists.
    dense: Vec<(f32, DocId)>,
    /// The lists to scan, nearest first, and the number that are done.
    lists: Vec<(f32, DocId)>,
    lists_done: usize,
    /// Other lists exist, and are ranked once these are done.
    may_extend: bool,
    /// The search ends after this many codes without a likely neighbor, plus those before the last
    /// one. So it goes on longer where neighbors are scattered. Codes count by [`weight`].
    quota: usize,
    scanned: usize,
    scanned_max: usize,
    is_filtered: bool,
    nearest: Nearest,
    /// The likely neighbors among the candidates.
    likely_neighbors: Nearest,
}

impl Probe {
    /// `eligible` is the number of listed vectors that pass the filter. `shards` is the number of
    /// shards over which the neighbors are spread at random. None is farther than `radius`.
    pub(crate) fn new(
        index: &VectorIndex,
        query: &VectorQuery,
        (eligible, shards): (usize, usize),
        radius: f32,
        budget: &mut Budget,
    ) -> Probe {
        let effort = query.effort as f64 / EFFORT_DEFAULT as f64;
        let k = query.neighbors.unwrap_or(RANGE_NEIGHBORS) as f64;
        let total = k + (CANDIDATES_PER_NEIGHBOR * k + CANDIDATES_MIN) * effort.sqrt();
        let mean = total / shards as f64;
        let candidates = total.min(mean + SHARE_DEVIATIONS * mean.sqrt()).ceil() as usize;
        let quota = effort * (QUOTA_PER_ROOT * (index.listed as f64).sqrt() + QUOTA_MIN);
        let factor = if query.kind.metric == Metric::InnerProduct { PRODUCT_QUOTA } else { 1.0 };
        let quota = (factor * quota) as usize + CODES_PER_CANDIDATE * candidates;
        let (is_filtered, is_range) = (eligible < index.listed, query.neighbors.is_none());
        // Most vectors have two codes, so these are twice the lists that fill the quota.
        let expected = quota * index.list_count() / weight(eligible, index.listed).max(1) + 1;
        let checked = expected + index.list_count() / LISTS_PER_CHECKED;
        let counts = (2 * checked, checked.min(CHECKED_MAX));
        let target = prepare(index, query);
        let lists = index.nearest_lists(&target, None, counts, budget);
        let (scale, shift) = match query.kind.metric {
            Metric::L2 => (1.0, 0.0),
            Metric::Cosine => (2.0, 0.0),
            Metric::InnerProduct => {
                let offset = index.offset.get(..query.values.len());
                (2.0, offset.map_or(0.0, |it| dot(&query.values, it)) - 1.0)
            }
        };
        let bound = scale * (radius + shift);
        let limit = target.length * target.length / DENSE_RATIO;
        let dense =
            lists.iter().take(DENSE_LISTS_MAX).take_while(|it| !target.is_product && it.0 < limit);
        let dense = dense.flat_map(|it| &index.lists[it.1.0 as usize].codes.ids);
        Probe {
            dense: dense.map(|id| (f32::MIN, *id)).collect(),
            target,
            may_extend: lists.len() < index.list_count(),
            lists,
            lists_done: 0,
            quota,
            scanned: 0,
            scanned_max: quota,
            is_filtered,
            scale,
            shift,
            deviations: if is_range {
                RANGE_DEVIATIONS
            } else {
                DEVIATIONS * effort.sqrt().sqrt() as f32
            },
            nearest: Nearest::new(if is_range { usize::MAX } else { candidates }, bound),
            likely_neighbors: Nearest::new((k / shards as f64).ceil() as usize, bound),
        }
    }

    /// Returns the candidates once it is done, with probable lower bounds on distance, nearest
    /// last. It removes them from `eligible`, since most vectors are in two lists.
    pub(crate) fn run(
        &mut self,
        index: &VectorIndex,
        query: &VectorQuery,
        eligible: &mut DocSet,
        budget: &mut Budget,
    ) -> Option<Vec<(f32, DocId)>> {
        if self.lists_done == 0 {
            self.dense.retain(|it| eligible.remove(it.1));
        }
        // Lists may have changed since the last slice.
        let mut selected = None;
        while self.scanned < self.scanned_max {
            if self.lists_done == self.lists.len() && std::mem::take(&mut self.may_extend) {
                self.extend(index, budget);
                selected = None;
            }
            let mut upcoming =
                self.lists[self.lists_done..].iter().map(|it| &index.lists[it.1.0 as usize]);
            let Some(list) = upcoming.next() else { break };
            let next = upcoming.next().unwrap_or(list);
            prefetch(&next.centroid);
            upcoming.next().filter(|_| self.is_filtered).inspect(|it| prefetch(&it.codes.ids));
            upcoming.next().inspect(|it| prefetch(std::slice::from_ref(*it)));
            let select = |list: &List| match self.is_filtered {
                true => list.codes.select(|id| eligible.contains(id)),
                false => Selection::new(),
            };
            let selection = selected.take().unwrap_or_else(|| select(list));
            let next = (next, &selected.insert(select(next))[..]);
            self.scan_list(index, query, list, &selection, next, eligible);
            self.lists_done += 1;
            budget.spend(100 + list.codes.len() * self.target.values.len() / 64);
            if budget.is_spent() {
                return None;
            }
        }
        let mut found = self.nearest.take();
        found.iter_mut().for_each(|it| it.0 = it.0 / self.scale - self.shift);
        found.sort_unstable_by(|a, b| b.0.total_cmp(&a.0));
        found.append(&mut self.dense);
        Some(found)
    }

    fn extend(&mut self, index: &VectorIndex, budget: &mut Budget) {
        self.lists.sort_unstable_by_key(|it| it.1);
        let checked = CHECKED_MAX.min(2 * self.lists.len());
        let mut others = index.nearest_lists(&self.target, None, (usize::MAX, checked), budget);
        others.retain(|other| self.lists.binary_search_by_key(&other.1, |it| it.1).is_err());
        self.lists.append(&mut others);
    }

    fn scan_list(
        &mut self,
        index: &VectorIndex,
        query: &VectorQuery,
        list: &List,
        selection: &[u32],
        (next, next_selection): (&List, &[u32]),
        eligible: &mut DocSet,
    ) {
        let count = match self.is_filtered {
            true => selection.iter().map(|it| it.count_ones() as usize).sum(),
            false => list.codes.len(),
        };
        if count == 0 {
            return;
        }
        self.scanned += weight(count, list.codes.len());
        let (target, nearest) = (&*self.target, &mut self.nearest);
        let base = target.distance_to(&list.centroid);
        let reach = if target.is_product { query.squared_norm as f32 } else { base };
        let margin = self.deviations * DEVIATION * reach.sqrt() + target.rounding_error();
        let gap = Some(index.min_distance(list, target.length))
            .filter(|it| *it > 0.0 && !target.is_product);
        let (next, bound) = ((&next.codes, next_selection), nearest.bound);
        list.codes.scan(selection, next, target, (base, margin), bound, |estimates, id| {
            let [lower_bound, likely] = estimates.map(|it| it.max(gap.unwrap_or(it)));
            if lower_bound >= nearest.bound || !eligible.remove(id) {
                return nearest.bound;
            }
            if query.neighbors.is_none() || likely < self.likely_neighbors.bound {
                self.scanned_max = 2 * self.scanned + self.quota;
                self.likely_neighbors.offer(likely, id);
            }
            nearest.offer(lower_bound, id)
        });
    }
}

impl DocSet {
    #[inline]
    fn contains(&self, id: DocId) -> bool {
        self.0.get(id.0 as usize / 64).is_some_and(|word| word >> (id.0 % 64) & 1 == 1)
    }

    /// False if it was absent.
    #[inline]
    fn remove(&mut self, id: DocId) -> bool {
        let is_present = self.contains(id);
        if is_present {
            self.0[id.0 as usize / 64] ^= 1 << (id.0 % 64);
        }
        is_present
    }
}

/// The part of the quota that `len` codes use up if only some are eligible. Neighbors under a
/// filter lie farther out, but the lists are a finer partition of them. A filter that passes one
/// code in 16 thus needs only twice the lists.
fn weight(eligible: usize, len: usize) -> usize {
    (len as f64 * (eligible as f64 / len as f64).sqrt().sqrt()) as usize
}

/// Moves the query into the space of the index's codes.
fn prepare(index: &VectorIndex, query: &VectorQuery) -> Arc<Target> {
    let is_product = query.kind.metric == Metric::InnerProduct;
    let transform = || {
        let mut values = query.values.clone();
        query.kind.normalize(&mut values);
        if is_product {
            rotate(&mut values)
        } else {
            index.transform(&mut values)
        }
        Arc::new(Target::new(values, is_product))
    };
    if index.offset.is_empty() { query.target.get_or_init(transform).clone() } else { transform() }
}
