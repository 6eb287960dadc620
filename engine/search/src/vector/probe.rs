//! Finds the candidates of an approximate vector query. It scans the codes (quantized vectors) of
//! the lists (clusters) nearest to the query.

use std::sync::Arc;

use super::codes::{ALL_BLOCKS, Codes, Nearest, Target};
use super::kernels::{dot, prefetch, rotate};
use super::lists::VectorIndex;
use super::{Metric, VectorQuery};
use crate::Budget;
use crate::index::segment::DocId;

/// Redis's default of EF_RUNTIME, which frameworks also send explicitly.
pub const EFFORT_DEFAULT: usize = 10;

/// One standard deviation of an estimate, over its slope and the distance to the centroid.
const DEVIATION: f32 = 0.6;

/// Codes cannot order a list that is this much closer to the query than the index's offset is, in
/// squared distance. The nearest such lists are compared exactly.
const DENSE_RATIO: f32 = 100.0;
const DENSE_LISTS_MAX: usize = 4;

pub struct Probe {
    target: Arc<Target>,
    /// The codes estimate `scale * (distance + shift)`.
    scale: f32,
    shift: f32,
    /// A candidate's distance is taken to be at most so many deviations below its estimate.
    deviations: f32,
    /// The members of dense lists.
    dense_members: Vec<DocId>,
    /// The lists that remain, nearest last.
    lists: Vec<(f32, DocId)>,
    /// The search ends after this many eligible codes without a likely neighbor.
    quota: usize,
    quota_remaining: usize,
    is_filtered: bool,
    nearest: Nearest,
    /// The likely neighbors among the candidates.
    likely_neighbors: Nearest,
}

impl Probe {
    /// `eligible` is the number of listed vectors that pass the filter. `shards` is the number of
    /// shards over which the neighbors are spread at random. None is farther than `radius`.
    pub fn new(
        index: &VectorIndex,
        query: &VectorQuery,
        (eligible, shards): (usize, usize),
        radius: f32,
        budget: &mut Budget,
    ) -> Probe {
        let (effort, k) =
            (query.effort as f64 / EFFORT_DEFAULT as f64, query.neighbors.unwrap_or(10) as f64);
        // This shard's part of a count, with a margin for chance.
        let share = |count: f64| {
            count.min(count / shards as f64 + 2.5 * (count / shards as f64).sqrt()).ceil() as usize
        };
        let total = k + (2.0 * k + 40.0) * effort.sqrt();
        // A filter makes the lists a finer partition, so fewer codes give the same recall.
        let thinning = (eligible as f64 / index.listed.max(1) as f64).sqrt().sqrt().sqrt();
        let quota = (effort * 33.0 * thinning * (eligible as f64).sqrt()) as usize + share(total);
        let (is_filtered, is_range) = (eligible < index.listed, query.neighbors.is_none());
        let expected = (quota + 20 * share(k)) * index.list_count() / index.listed.max(1) + 1;
        let count = if is_filtered || is_range { usize::MAX } else { 4 * expected };
        let checked = if is_range { count } else { 2 * expected + 4 };
        let is_product = query.kind.metric == Metric::InnerProduct;
        let prepare = || {
            let mut values = query.values.clone();
            query.kind.normalize(&mut values);
            if is_product {
                rotate(&mut values)
            } else {
                index.transform(&mut values)
            }
            Arc::new(Target::new(values, is_product))
        };
        let target = if index.offset.is_empty() {
            query.target.get_or_init(prepare).clone()
        } else {
            prepare()
        };
        let mut lists = index.nearest_lists(&target, None, (count, checked), budget);
        lists.reverse();
        let (scale, shift) = match query.kind.metric {
            Metric::L2 => (1.0, 0.0),
            Metric::Cosine => (2.0, 0.0),
            Metric::InnerProduct => {
                let offset = index.offset.get(..query.values.len());
                (2.0, offset.map_or(0.0, |it| dot(&query.values, it)) - 1.0)
            }
        };
        let bound = scale * (radius + shift);
        let limit =
            if is_product { f32::MIN } else { dot(&target.values, &target.values) / DENSE_RATIO };
        let dense = lists.iter().rev().take(DENSE_LISTS_MAX).take_while(|it| it.0 < limit);
        let dense_members =
            dense.flat_map(|it| &index.lists[it.1.0 as usize].codes.ids).copied().collect();
        Probe {
            target,
            dense_members,
            lists,
            quota,
            quota_remaining: quota,
            is_filtered,
            scale,
            shift,
            deviations: if is_range { 4.0 } else { 2.0 * effort.sqrt().sqrt() as f32 },
            nearest: Nearest::new(if is_range { usize::MAX } else { share(3.0 * total) }, bound),
            likely_neighbors: Nearest::new((k / shards as f64).ceil() as usize, bound),
        }
    }

    /// Returns the candidates once it is done, with probable lower bounds on distance, nearest
    /// last.
    pub fn run(
        &mut self,
        index: &VectorIndex,
        query: &VectorQuery,
        is_eligible: impl Fn(DocId) -> bool,
        budget: &mut Budget,
    ) -> Option<Vec<(f32, DocId)>> {
        let (target, is_range, nearest) =
            (&*self.target, query.neighbors.is_none(), &mut self.nearest);
        let length = dot(&target.values, &target.values).sqrt();
        let select = |codes: &Codes| match self.is_filtered {
            true => codes.select(&is_eligible),
            false => (codes.len(), ALL_BLOCKS),
        };
        // Lists may have changed since the last slice.
        let mut selected = None;
        while self.quota_remaining > 0
            && let Some((_, id)) = self.lists.pop()
        {
            let mut upcoming = self.lists.iter().rev().map(|it| &index.lists[it.1.0 as usize]);
            let list = &index.lists[id.0 as usize];
            let next = upcoming.next().unwrap_or(list);
            prefetch(&next.centroid);
            upcoming
                .next()
                .filter(|_| self.is_filtered)
                .into_iter()
                .for_each(|it| prefetch(&it.codes.ids));
            upcoming.next().into_iter().for_each(|it| prefetch(std::slice::from_ref(it)));
            let (eligible, blocks) = selected.unwrap_or_else(|| select(&list.codes));
            let next = (&next.codes, selected.insert(select(&next.codes)).1);
            self.quota_remaining = self.quota_remaining.saturating_sub(eligible);
            if eligible > 0 {
                let base = target.distance_to(&list.centroid);
                let reach = if target.is_product { query.squared_norm as f32 } else { base };
                let margin = self.deviations * DEVIATION * reach.sqrt() + target.rounding_error();
                let gap = Some(index.min_distance(list, length))
                    .filter(|it| *it > 0.0 && !target.is_product);
                let bound = nearest.bound;
                list.codes.scan(blocks, next, target, (base, margin), bound, |estimates, id| {
                    if !is_eligible(id) {
                        return nearest.bound;
                    }
                    let [lower_bound, likely] = estimates.map(|it| it.max(gap.unwrap_or(it)));
                    if is_range || likely < self.likely_neighbors.bound {
                        self.quota_remaining = self.quota;
                        self.likely_neighbors.offer(likely, id);
                    }
                    nearest.offer(lower_bound, id)
                });
            }
            budget.spend(100 + list.codes.len() * target.values.len() / 64);
            if budget.is_spent() {
                return None;
            }
        }
        let mut found = nearest.take();
        found.iter_mut().for_each(|it| it.0 = it.0 / self.scale - self.shift);
        found.extend(
            self.dense_members.iter().filter(|id| is_eligible(**id)).map(|id| (f32::MIN, *id)),
        );
        found.sort_unstable_by(|a, b| a.1.cmp(&b.1).then(a.0.total_cmp(&b.0)));
        found.dedup_by_key(|it| it.1);
        found.sort_unstable_by(|a, b| b.0.total_cmp(&a.0));
        Some(found)
    }
}
