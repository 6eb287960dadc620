//! Finds the candidates of an approximate query, by scanning the nearest lists.

use super::codes::{Nearest, Target};
use super::kernels::{dot, rotate};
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
    target: Target,
    /// The members of dense lists.
    certain: Vec<DocId>,
    /// The lists that remain, nearest last.
    lists: Vec<(f32, DocId)>,
    /// The search ends after this many eligible codes without a likely neighbor.
    quota: usize,
    left: usize,
    is_filtered: bool,
    nearest: Nearest,
    /// The likely neighbors among the candidates.
    leaders: Nearest,
}

impl Probe {
    /// `eligible` is the number of listed vectors that pass the filter. `shards` is the number of
    /// shards over which the neighbors are spread at random.
    pub fn new(
        index: &VectorIndex,
        query: &VectorQuery,
        eligible: usize,
        shards: usize,
        budget: &mut Budget,
    ) -> Probe {
        let (effort, k) =
            (query.effort as f64 / EFFORT_DEFAULT as f64, query.neighbors.unwrap_or(10) as f64);
        // This shard's part of a count, with a margin for chance.
        let share = |count: f64| {
            count.min(count / shards as f64 + 2.5 * (count / shards as f64).sqrt()).ceil() as usize
        };
        let total = k + (2.0 * k + 40.0) * effort.sqrt();
        let quota = (effort * 30.0 * (eligible as f64).sqrt()) as usize + share(total);
        let is_filtered = eligible < index.listed;
        let count = match is_filtered || query.neighbors.is_none() {
            true => usize::MAX,
            false => 4 * (quota + 20 * share(k)) * index.directory.len() / index.listed.max(1) + 4,
        };
        let (mut values, is_product) =
            (query.values.clone(), query.kind.metric == Metric::InnerProduct);
        query.kind.normalize(&mut values);
        let shift = dot(&values, &index.offset);
        if is_product {
            rotate(&mut values)
        } else {
            index.transform(&mut values)
        }
        let target = Target::new(values, is_product);
        let mut lists = index.nearest_lists(&target, count, budget);
        lists.reverse();
        let nearest = match (query.neighbors, query.kind.metric) {
            (Some(_), _) => Nearest::new(share(total), f32::INFINITY),
            (None, Metric::L2) => Nearest::new(usize::MAX, query.radius),
            (None, Metric::Cosine) => Nearest::new(usize::MAX, 2.0 * query.radius),
            (None, Metric::InnerProduct) => {
                Nearest::new(usize::MAX, 2.0 * (query.radius - 1.0 + shift))
            }
        };
        let limit =
            if is_product { f32::MIN } else { dot(&target.values, &target.values) / DENSE_RATIO };
        let dense = lists.iter().rev().take(DENSE_LISTS_MAX).take_while(|it| it.0 < limit);
        let certain =
            dense.flat_map(|it| &index.lists[it.1.0 as usize].codes.ids).copied().collect();
        Probe {
            target,
            certain,
            lists,
            quota,
            left: quota,
            is_filtered,
            nearest,
            leaders: Nearest::new((k / shards as f64).ceil() as usize, f32::INFINITY),
        }
    }

    /// Returns the candidates once it is done.
    pub fn run(
        &mut self,
        index: &VectorIndex,
        query: &VectorQuery,
        is_eligible: impl Fn(DocId) -> bool,
        budget: &mut Budget,
    ) -> Option<Vec<DocId>> {
        let (target, is_range, nearest) =
            (&self.target, query.neighbors.is_none(), &mut self.nearest);
        while self.left > 0
            && let Some((_, DocId(list))) = self.lists.pop()
        {
            let next = &index.lists[self.lists.last().map_or(list, |it| it.1.0) as usize].codes;
            // The list may have changed since the last slice.
            let list = &index.lists[list as usize];
            let eligible = if self.is_filtered {
                list.codes.ids.iter().filter(|id| is_eligible(**id)).count()
            } else {
                list.codes.len()
            };
            let base = target.distance_to(&list.centroid);
            self.left = self.left.saturating_sub(eligible);
            let reach = if target.is_product { query.squared_norm as f32 } else { base };
            let margin =
                if is_range { 4.0 * DEVIATION * reach.sqrt() + target.rounding() } else { 0.0 };
            if eligible > 0 {
                list.codes.scan(next, target, (base, margin), nearest.bound, |distance, id| {
                    if !is_eligible(id) {
                        return nearest.bound;
                    }
                    if is_range || distance < self.leaders.bound {
                        self.left = self.quota;
                        self.leaders.offer(distance, id);
                    }
                    nearest.offer(distance, id)
                });
            }
            budget.spend(100 + list.codes.len() * target.values.len() / 64);
            if budget.is_spent() {
                return None;
            }
        }
        let mut found: Vec<_> = nearest.take().into_iter().map(|(_, id)| id).collect();
        found.extend(self.certain.iter().filter(|id| is_eligible(**id)));
        found.sort_unstable();
        found.dedup();
        Some(found)
    }
}
