//! Finds the candidates of an approximate query, by scanning the nearest lists.

use super::codes::{Nearest, Target};
use super::lists::VectorIndex;
use super::{Metric, VectorQuery};
use crate::Budget;
use crate::index::segment::DocId;

/// Redis's default of EF_RUNTIME, which frameworks also send explicitly.
pub const EFFORT_DEFAULT: usize = 10;

/// One standard deviation of an estimate, over its slope and the distance to the centroid.
const DEVIATION: f32 = 0.6;

pub struct Probe {
    /// The lists that remain, nearest last.
    lists: Vec<(f32, DocId)>,
    /// The eligible codes that are to be scanned, in all and from now on.
    quota: usize,
    left: usize,
    is_filtered: bool,
    nearest: Nearest,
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
        let total = (3.0 * k + 40.0) * effort.sqrt();
        let share = total / shards as f64;
        let candidates = (share + 2.0 * share.sqrt()).min(total).max(k) as usize;
        let quota = (effort * 45.0 * (eligible as f64).sqrt() * (k / 10.0).max(1.0).cbrt())
            as usize
            + 4 * candidates;
        let is_filtered = eligible < index.listed;
        let count = match is_filtered || query.neighbors.is_none() {
            true => usize::MAX,
            false => 2 * quota * index.directory.len() / index.listed.max(1) + 4,
        };
        let mut lists = index.nearest_lists(query.target(), count, budget);
        lists.reverse();
        let nearest = match (query.neighbors, query.kind.metric) {
            (Some(_), _) => Nearest::new(candidates, f32::INFINITY),
            (None, Metric::L2) => Nearest::new(usize::MAX, query.radius),
            (None, Metric::Cosine) => Nearest::new(usize::MAX, 2.0 * query.radius),
            (None, Metric::InnerProduct) => Nearest::new(usize::MAX, 2.0 * (query.radius - 1.0)),
        };
        Probe { lists, quota, left: quota, is_filtered, nearest }
    }

    /// Returns the candidates once it is done. A range query goes on while it finds some.
    pub fn run(
        &mut self,
        index: &VectorIndex,
        query: &VectorQuery,
        is_eligible: impl Fn(DocId) -> bool,
        budget: &mut Budget,
    ) -> Option<Vec<DocId>> {
        let (target, is_range, nearest) =
            (query.target(), query.neighbors.is_none(), &mut self.nearest);
        while self.left > 0
            && let Some((_, DocId(list))) = self.lists.pop()
        {
            self.lists
                .last()
                .into_iter()
                .for_each(|next| index.lists[next.1.0 as usize].codes.prefetch());
            // The list may have changed since the last slice.
            let list = &index.lists[list as usize];
            let eligible = if self.is_filtered {
                list.codes.ids.iter().filter(|id| is_eligible(**id)).count()
            } else {
                list.codes.len()
            };
            let (base, before) = (target.distance_to(&list.centroid), nearest.len());
            let reach = if target.is_product { query.squared_norm } else { base };
            let margin =
                if is_range { 4.0 * DEVIATION * reach.sqrt() + target.rounding() } else { 0.0 };
            if eligible > 0 {
                list.codes.scan(target, (base, margin), nearest.bound, |distance, id| {
                    if is_eligible(id) { nearest.offer(distance, id) } else { nearest.bound }
                });
            }
            self.left = if is_range && nearest.len() > before {
                self.quota
            } else {
                self.left.saturating_sub(eligible)
            };
            budget.spend(100 + list.codes.len() * target.values.len() / 64);
            if budget.is_spent() {
                return None;
            }
        }
        let mut found: Vec<_> = nearest.take().into_iter().map(|(_, id)| id).collect();
        found.sort_unstable();
        found.dedup();
        Some(found)
    }
}

impl VectorQuery {
    fn target(&self) -> &Target {
        self.coded.get_or_init(|| {
            let mut values = self.values.clone();
            self.kind.transform(&mut values);
            Target::new(values, self.kind.metric == Metric::InnerProduct)
        })
    }
}
