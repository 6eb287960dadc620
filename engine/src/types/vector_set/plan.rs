//! Chooses the links that an insertion or a removal changes. Only the leader does this work: the
//! log carries the chosen links, so the rules here may change between releases.

use search::Budget;

use super::data::{LEVEL_COUNT, VectorSet};
use super::edits::{Element, Step};
use super::search::{Hit, Search};
use super::shape::Shape;
use crate::types::Extension;

/// After a removal, each neighbor is compared with this many of the others.
const REPAIR_WINDOW: usize = 96;

/// Changes a set step by step, and collects the steps as one edit.
struct Plan<'s> {
    set: &'s mut VectorSet,
    edit: Vec<u8>,
}

/// An element without its place in the graph.
pub(crate) struct Insertion<'a> {
    pub shape: Shape,
    pub name: &'a [u8],
    pub attributes: Option<&'a [u8]>,
    pub row: &'a [u32],
    /// The number of near elements among which the links are chosen.
    pub effort: usize,
}

impl Insertion<'_> {
    /// The time that it takes in a set of `count` elements, in estimated nanoseconds.
    pub(crate) fn estimate_ns(&self, count: usize) -> usize {
        let (candidates, m) = (self.effort.max(self.shape.m).min(count), self.shape.m.min(count));
        ((candidates * m).min(count) + candidates * m / 2) * self.shape.distance_ns()
    }

    /// Adds the element, or replaces the one of its name. Returns the edit.
    pub(crate) fn apply(&self, value: &mut Extension) -> Vec<u8> {
        super::edits::create_if_blank(value, self.shape);
        Plan::run(value, |plan| {
            plan.remove(self.name);
            plan.insert(self);
        })
    }
}

/// Removes an element and links its neighbors with each other. Returns the edit.
pub(crate) fn remove(value: &mut Extension, name: &[u8]) -> Vec<u8> {
    Plan::run(value, |plan| plan.remove(name))
}

/// The time that a removal takes, in estimated nanoseconds.
pub(crate) fn estimate_removal_ns(set: &VectorSet, id: u32) -> usize {
    let counts = (0..=set.level(id)).map(|level| set.links(id, level).len());
    counts.map(|count| count * REPAIR_WINDOW.min(count / 2)).sum::<usize>()
        * set.shape.distance_ns()
}

/// One in `m` elements of a level is on the next one too.
fn level_of(name: &[u8], m: usize) -> usize {
    (u64::MAX / xxhash_rust::xxh3::xxh3_64(name).max(1)).ilog(m as u64).min(LEVEL_COUNT as u32 - 1)
        as usize
}

impl Plan<'_> {
    fn run(value: &mut Extension, change: impl FnOnce(&mut Plan<'_>)) -> Vec<u8> {
        let edit = super::edits::change(value, |set| {
            let mut plan = Plan { set, edit: Vec::new() };
            change(&mut plan);
            Some(plan.edit)
        });
        edit.expect("the type was checked")
    }

    fn take(&mut self, step: Step<'_>) {
        step.write(&mut self.edit);
        step.apply(self.set).expect("a planned step fits the set");
    }

    fn insert(&mut self, insertion: &Insertion<'_>) {
        let Insertion { shape, name, attributes, row, effort } = *insertion;
        let mut candidates = vec![Vec::new(); 1 + level_of(name, shape.m)];
        if self.set.count() > 0 {
            let mut search = Search { set: self.set, query: row, budget: Budget(usize::MAX) };
            let top = self.set.entrance().0.min(candidates.len() - 1);
            let mut start = search.descend(top);
            for level in (0..=top).rev() {
                let (count, all) = (effort.max(shape.m), |_, _: &mut _| true);
                candidates[level] = search.explore((level, start), count, usize::MAX, all);
                start = candidates[level][0];
            }
        }
        let links = candidates.iter().enumerate().map(|(level, it)| self.choose(level, it));
        let (links, row) = (links.collect(), shape.bytes_of(row));
        self.take(Step::Add(Element { shape, name, attributes, row, links }));
    }

    /// Chooses the links of a new element, and makes room for them. It prefers candidates in
    /// different directions: those that are nearer to the element than to any chosen one.
    fn choose(&mut self, level: usize, candidates: &[Hit]) -> Vec<u32> {
        let (m, mut chosen) = (self.set.shape.m, Vec::new());
        for (count, must_be_diverse) in [(m, true), (m / 2, false)] {
            for hit in candidates {
                if chosen.len() >= count {
                    break;
                }
                let covers = |other: &u32| match must_be_diverse {
                    true => self.set.distance(hit.id(), *other) < hit.distance(),
                    false => hit.id() == *other,
                };
                if !chosen.iter().any(covers) && self.make_room(level, *hit) {
                    chosen.push(hit.id());
                }
            }
        }
        if let ([], [nearest, ..]) = (&chosen[..], candidates) {
            // All candidates are full, so the element takes the place of one link.
            chosen = vec![nearest.id(), self.links_by_distance(level, nearest.id())[0].id()];
            self.take(Step::Toggle { level, ends: [chosen[0], chosen[1]] });
        }
        chosen.sort_unstable();
        chosen
    }

    /// A full element gives up a longer link whose ends stay connected through a third element.
    fn make_room(&mut self, level: usize, hit: Hit) -> bool {
        if self.set.has_room(hit.id(), level) {
            return true;
        }
        let is_spare = |other: &u32| {
            let links = self.set.links(*other, level);
            links.len() > self.set.shape.m / 2
                && links.iter().any(|third| self.set.are_linked(level, [hit.id(), *third]))
        };
        let links = self.links_by_distance(level, hit.id());
        let longer = links.iter().rev().take_while(|link| link.distance() > hit.distance());
        let Some(other) = longer.map(|link| link.id()).find(is_spare) else { return false };
        self.take(Step::Toggle { level, ends: [hit.id(), other] });
        true
    }

    fn links_by_distance(&self, level: usize, id: u32) -> Vec<Hit> {
        let mut search = Search { set: self.set, query: self.set.row(id), budget: Budget(0) };
        let mut hits = Vec::new();
        search.compare(self.set.links(id, level), |_, hit| hits.push(hit));
        hits.sort_unstable();
        hits
    }

    fn remove(&mut self, name: &[u8]) {
        let Some(id) = self.set.find(name) else { return };
        let last = self.set.count() as u32 - 1;
        let new_id = |other: &u32| if *other == last { id } else { *other };
        let neighbors = |level| Vec::from_iter(self.set.links(id, level).iter().map(new_id));
        let levels = Vec::from_iter((0..=self.set.level(id)).map(neighbors));
        self.take(Step::Remove { name });
        levels.iter().enumerate().for_each(|(level, neighbors)| self.repair(level, neighbors));
    }

    /// Links the nearest pairs of former neighbors, so that each gets a link back and all stay
    /// connected, as far as they have room.
    fn repair(&mut self, level: usize, ids: &[u32]) {
        let (mut groups, mut pairs) = (Vec::from_iter(0..ids.len()), Vec::new());
        for a in 0..ids.len() {
            for b in a + 1..ids.len().min(a + REPAIR_WINDOW) {
                match self.set.are_linked(level, [ids[a], ids[b]]) {
                    true => _ = unite(&mut groups, [a, b]),
                    false => pairs.push((Hit::new(self.set.distance(ids[a], ids[b]), a as u32), b)),
                }
            }
        }
        pairs.sort_unstable();
        let mut lacks_link = vec![true; ids.len()];
        for (a, b) in pairs.into_iter().map(|(hit, b)| (hit.id() as usize, b)) {
            let ends = [ids[a], ids[b]];
            if ends.iter().all(|id| self.set.has_room(*id, level))
                && (unite(&mut groups, [a, b]) || lacks_link[a] && lacks_link[b])
            {
                (lacks_link[a], lacks_link[b]) = (false, false);
                self.take(Step::Toggle { level, ends });
            }
        }
    }
}

/// Merges the groups of two members in a union-find forest. False if they were one group.
fn unite(parents: &mut [usize], members: [usize; 2]) -> bool {
    let [a, b] = members.map(|mut at| {
        while parents[at] != at {
            parents[at] = parents[parents[at]];
            at = parents[at];
        }
        at
    });
    parents[a] = b;
    a != b
}
