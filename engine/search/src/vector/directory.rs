//! Finds the lists nearest to a vector. It scans the codes of the centroids, and then compares the
//! best centroids exactly.

use super::Metric;
use super::codes::{Codes, Nearest, Target};
use super::kernels::prefetch;
use super::lists::{Band, VectorIndex};
use crate::Budget;
use crate::index::segment::DocId;

/// The assumed cosine between the best residual of a list and the direction to the query.
const COSINE: f32 = 0.4;

/// With COSINE, a list's rank adds this part of its mean squared residual to its distance. A wide
/// list has a short centroid, which is near to all queries without holding their neighbors.
const SPREAD_WEIGHT: f32 = 0.5;

/// The centroids that are compared exactly with a new vector.
const CENTROIDS_CHECKED: usize = 12;

impl VectorIndex {
    /// The lists that may take a vector, nearest first.
    pub(super) fn nearest_in_band(
        &self,
        target: &Target,
        band: usize,
        budget: &mut Budget,
    ) -> Vec<(f32, DocId)> {
        self.nearest_lists(target, Some(band), (CENTROIDS_CHECKED, CENTROIDS_CHECKED), budget)
    }

    /// About the `count` nearest lists of one band or all, nearest first. After the first
    /// `checked`, distances are estimates.
    pub(super) fn nearest_lists(
        &self,
        target: &Target,
        band: Option<usize>,
        (count, checked): (usize, usize),
        budget: &mut Budget,
    ) -> Vec<(f32, DocId)> {
        let mut nearest = Nearest::new(count, f32::INFINITY);
        let list = |id: DocId| &self.lists[id.0 as usize];
        let bands = band.map_or(&self.bands[..], |it| &self.bands[it..=it]);
        let is_plain = bands.len() == 1 && !target.is_product;
        // A wide list may hold a neighbor far from its centroid.
        let optimistic_distance = |distance: f32, id| match () {
            () if is_plain => distance,
            () if target.is_product => distance - 2.0 * COSINE * target.length * list(id).radius,
            () => {
                let along = COSINE * distance.max(0.0).sqrt();
                let residual = along.min(list(id).radius);
                distance - residual * (2.0 * along - residual)
            }
        };
        for Band { origin, directory, .. } in bands {
            let (base, none) = ((target.distance_to(origin), 0.0), (&Codes::default(), &[][..]));
            directory.scan(&[], none, target, base, f32::INFINITY, |[distance, _], id| {
                let bound = nearest.offer(optimistic_distance(distance, id), id);
                match () {
                    () if is_plain => bound,
                    () if target.is_product => f32::INFINITY,
                    () => bound.max(bound / (1.0 - COSINE * COSINE)),
                }
            });
        }
        let (mut found, order) = (nearest.take(), |a: &(f32, _), b: &(f32, _)| a.0.total_cmp(&b.0));
        let checked = checked.min(found.len());
        if checked < found.len() {
            found.select_nth_unstable_by(checked, order);
        }
        found[..checked].iter().for_each(|it| prefetch(std::slice::from_ref(list(it.1))));
        for at in 0..checked {
            if let Some(it) = found[..checked].get(at + 2) {
                prefetch(&list(it.1).centroid);
            }
            let id = found[at].1;
            found[at].0 = optimistic_distance(target.distance_to(&list(id).centroid), id);
        }
        if band.is_none() && is_plain && self.kind.metric == Metric::Cosine {
            found.iter_mut().for_each(|it| it.0 += SPREAD_WEIGHT * list(it.1).spread);
        }
        found.sort_unstable_by(order);
        budget.spend(
            target.values.len() * (self.list_count() / 100 + checked / 3 + 1) + 30 * found.len(),
        );
        found
    }
}
