//! Finds the elements that are nearest to a vector: through the graph, or by comparing all.
//!
//! Invariant: the result depends only on the value. Equal distances are ordered by id.

use std::cell::Cell;
use std::cmp::Reverse;
use std::collections::BinaryHeap;

use search::Budget;
use search::vector::kernels::prefetch;

use super::data::VectorSet;

/// The rows that are being loaded while one is compared. More would evict each other.
const PREFETCHED_BYTES: usize = 1024;

thread_local! {
    /// A bit for each element that the current search has seen. All are clear between searches.
    static MARKS: Cell<Vec<u64>> = const { Cell::new(Vec::new()) };
}

/// An element with its distance, ordered by distance. A distance that is no number comes last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Hit(u64);

/// Decides whether an element may be a result, and deducts the time that this takes.
pub(crate) trait Accepts: FnMut(u32, &mut Budget) -> bool {}

impl<F: FnMut(u32, &mut Budget) -> bool> Accepts for F {}

pub(crate) struct Search<'s> {
    pub set: &'s VectorSet,
    pub query: &'s [u32],
    /// Once it is spent, the search ends with incomplete results.
    pub budget: Budget,
}

/// The nearest elements so far.
struct Nearest {
    heap: BinaryHeap<Hit>,
    count_max: usize,
    /// Only a nearer hit is of interest.
    bound: Hit,
}

impl Hit {
    const FARTHEST: Hit = Hit(u64::MAX);

    #[inline(always)]
    pub(super) fn new(distance: f32, id: u32) -> Hit {
        let bits = if distance.is_nan() { i32::MAX } else { distance.to_bits().cast_signed() };
        let rank = (bits ^ (bits >> 31 | i32::MIN)).cast_unsigned();
        Hit(u64::from(rank) << 32 | u64::from(id))
    }

    #[inline(always)]
    pub(crate) fn id(self) -> u32 {
        self.0 as u32
    }

    pub(crate) fn distance(self) -> f32 {
        let rank = (self.0 >> 32) as i32;
        f32::from_bits((rank ^ (!rank >> 31 | i32::MIN)).cast_unsigned())
    }
}

impl Nearest {
    fn new(count_max: usize) -> Nearest {
        let heap = BinaryHeap::with_capacity(count_max.min(256));
        Nearest { heap, count_max, bound: Hit::FARTHEST }
    }

    /// The hit must be nearer than the bound.
    #[inline]
    fn push(&mut self, hit: Hit) {
        if self.heap.len() < self.count_max {
            self.heap.push(hit);
        } else if let Some(mut farthest) = self.heap.peek_mut() {
            *farthest = hit;
        }
        if self.heap.len() == self.count_max {
            self.bound = self.heap.peek().copied().unwrap_or(Hit::FARTHEST);
        }
    }

    fn into_sorted(self) -> Vec<Hit> {
        let mut hits = self.heap.into_vec();
        hits.sort_unstable();
        hits
    }
}

impl Search<'_> {
    /// The `count` nearest of all accepted elements, nearest first.
    pub(crate) fn compare_all(&mut self, count: usize, mut accepts: impl Accepts) -> Vec<Hit> {
        let (mut nearest, distance_ns) = (Nearest::new(count), self.set.shape.distance_ns());
        for id in 0..self.set.count() as u32 {
            let hit = self.hit(id);
            if hit < nearest.bound && accepts(id, &mut self.budget) {
                nearest.push(hit);
            }
            self.budget.spend(distance_ns);
            if self.budget.is_spent() {
                break;
            }
        }
        nearest.into_sorted()
    }

    /// Walks down from the top, and returns an element of `level` that is near the query.
    pub(crate) fn descend(&mut self, level: usize) -> Hit {
        let (top, entrance) = self.set.entrance();
        let mut nearest = self.hit(entrance);
        for level in (level + 1..=top).rev() {
            while !self.budget.is_spent() {
                let (start, links) = (nearest, self.set.links(nearest.id(), level));
                self.compare(links, |_, hit| nearest = nearest.min(hit));
                if nearest == start {
                    break;
                }
            }
        }
        nearest
    }

    /// Follows the links of a level from `start`, until the `count` nearest accepted elements stop
    /// changing, or for `hops_max` elements. Returns them, nearest first.
    pub(crate) fn explore(
        &mut self,
        (level, start): (usize, Hit),
        count: usize,
        hops_max: usize,
        mut accepts: impl Accepts,
    ) -> Vec<Hit> {
        let (set, mut nearest, mut marks) = (self.set, Nearest::new(count), MARKS.take());
        marks.resize(marks.len().max(set.count().div_ceil(64)), 0);
        let mut pending = BinaryHeap::with_capacity(512);
        let mut seen = Vec::with_capacity(4096);
        mark(&mut marks, &[start.id()], &mut seen);
        pending.push(Reverse(start));
        if accepts(start.id(), &mut self.budget) {
            nearest.push(start);
        }
        for _ in 0..hops_max {
            let Some(Reverse(from)) = pending.pop() else { break };
            if from > nearest.bound || self.budget.is_spent() {
                break;
            }
            pending.peek().into_iter().for_each(|Reverse(next)| set.prefetch_links(next.id()));
            let old_count = seen.len();
            mark(&mut marks, set.links(from.id(), level), &mut seen);
            self.compare(&seen[old_count..], |budget, hit| {
                if hit < nearest.bound {
                    if pending.peek().is_none_or(|Reverse(next)| hit < *next) {
                        set.prefetch_links(hit.id());
                    }
                    pending.push(Reverse(hit));
                    if accepts(hit.id(), budget) {
                        nearest.push(hit);
                    }
                }
            });
        }
        seen.into_iter().for_each(|id| marks[id as usize / 64] = 0);
        MARKS.set(marks);
        nearest.into_sorted()
    }

    #[inline(always)]
    fn hit(&self, id: u32) -> Hit {
        Hit::new(self.set.shape.distance(self.query, self.set.row(id)), id)
    }

    #[inline(always)]
    pub(super) fn compare(&mut self, ids: &[u32], mut visit: impl FnMut(&mut Budget, Hit)) {
        let words = self.query.len().min(PREFETCHED_BYTES / 4);
        let mut ahead = ids.iter().map(|id| &self.set.row(*id)[..words]);
        // This lets the processor translate all addresses at once.
        ahead.clone().for_each(|row| prefetch(&row[..1]));
        ahead.by_ref().take(PREFETCHED_BYTES / 4 / words + 1).for_each(prefetch);
        for id in ids {
            let hit = self.hit(*id);
            ahead.next().into_iter().for_each(prefetch);
            visit(&mut self.budget, hit);
        }
        self.budget.spend(ids.len() * self.set.shape.distance_ns());
    }
}

/// Marks elements, and appends the new ones to `seen`. A branch would be unpredictable.
#[inline(always)]
fn mark(marks: &mut [u64], ids: &[u32], seen: &mut Vec<u32>) {
    let mut len = seen.len();
    seen.extend_from_slice(ids);
    for id in ids {
        let (word, bit) = (&mut marks[*id as usize / 64], 1 << (id % 64));
        seen[len] = *id;
        len += usize::from(*word & bit == 0);
        *word |= bit;
    }
    seen.truncate(len);
}
