//! Clusters one shard's vectors into lists, without a training phase.
//!
//! A vector joins the list with the nearest centroid, and a full list splits in two. Every change
//! earns some steps of Lloyd's algorithm, so the lists follow the data as it grows or drifts.

use std::collections::VecDeque;

use super::codes::{Centroid, Codes, Nearest, Target};
use super::kernels::{dot, prefetch, rotate, squared_distance};
use super::{VectorField, is_moderate};
use crate::Budget;
use crate::index::Vectors;
use crate::index::segment::{DocId, push};

/// A split of 384 dimensions then takes half a millisecond.
const LIST_LEN_MAX: usize = 192;

/// The members of a smaller list move to others.
const LIST_LEN_MIN: usize = LIST_LEN_MAX / 8;

/// With fewer dimensions, neighbors lie too close together for the codes to tell apart.
const DIMENSIONS_MIN: usize = 8;

/// The centroids that are compared exactly with a new vector.
const CENTROIDS_CHECKED: usize = 12;

/// The reassignments that each change earns.
const REFINEMENTS: usize = 2;

/// States of a document that is in no list.
const NO_VECTOR: u32 = u32::MAX;
/// It is searched exactly: it has several vectors, was removed, or is in a FLAT field.
const EXACT: u32 = u32::MAX - 1;
/// It is searched exactly until it is listed.
const QUEUED: u32 = u32::MAX - 2;

pub struct VectorIndex {
    kind: VectorField,
    slots: Vec<Slot>,
    queue: VecDeque<DocId>,
    pub(super) lists: Vec<List>,
    free_lists: Vec<u32>,
    /// The codes of the centroids, relative to the first one. Their ids are list numbers.
    pub(super) directory: Codes,
    origin: Centroid,
    /// The first vector. It is subtracted from all, since rounding grows with their length.
    pub(super) offset: Vec<f32>,
    /// The vectors in lists.
    pub listed: usize,
    /// Earned reassignments, the list being refined, and its members that remain.
    debt: usize,
    refined: usize,
    unrefined: Vec<DocId>,
    bytes: usize,
}

/// The documents of a segment.
#[derive(Default)]
struct Slot {
    /// A list or a state.
    homes: Vec<u32>,
    /// The live documents that are searched exactly.
    unlisted: usize,
}

#[derive(Default)]
pub(super) struct List {
    pub centroid: Centroid,
    pub codes: Codes,
}

type Member = (DocId, Vec<f32>);

impl VectorIndex {
    pub fn new(kind: VectorField) -> VectorIndex {
        let (slots, queue, lists, free_lists, directory, origin, unrefined) = Default::default();
        VectorIndex {
            kind,
            slots,
            queue,
            lists,
            free_lists,
            directory,
            origin,
            offset: Vec::new(),
            listed: 0,
            debt: 0,
            refined: 0,
            unrefined,
            bytes: 0,
        }
    }

    pub fn memory_bytes(&self) -> usize {
        self.bytes + self.directory.memory_bytes() + 4 * self.queue.capacity()
    }

    /// The steps of maintenance that remain.
    pub fn backlog(&self) -> usize {
        self.debt + if self.can_list() { self.queue.len() } else { 0 }
    }

    pub fn has_vector(&self, id: DocId) -> bool {
        self.home(id) != NO_VECTOR
    }

    pub fn is_listed(&self, id: DocId) -> bool {
        self.home(id) < QUEUED
    }

    pub fn has_unlisted(&self, slot: usize) -> bool {
        self.slots[slot].unlisted > 0
    }

    /// Registers the next document of a segment, with all its vectors.
    pub fn add(&mut self, id: DocId, values: &[f32]) {
        let floats = values.len();
        let is_listable = self.kind.is_approximate
            && floats == self.kind.dimensions
            && floats >= DIMENSIONS_MIN
            && is_moderate(values);
        self.queue.extend(is_listable.then_some(id));
        self.slots.resize_with(self.slots.len().max(id.slot() + 1), Slot::default);
        let slot = &mut self.slots[id.slot()];
        slot.unlisted += usize::from(floats > 0);
        self.bytes += push(
            &mut slot.homes,
            match floats {
                0 => NO_VECTOR,
                _ if is_listable => QUEUED,
                _ => EXACT,
            },
        );
    }

    pub fn remove(&mut self, id: DocId) {
        match self.home(id) {
            NO_VECTOR => return,
            EXACT | QUEUED => self.slots[id.slot()].unlisted -= 1,
            list => {
                self.change(list, |it| it.codes.remove(id));
                self.count(-1);
                if self.lists[list as usize].codes.len() == 0 {
                    self.close(list);
                }
            }
        }
        self.slots[id.slot()].homes[id.local()] = EXACT;
    }

    pub fn free_slot(&mut self, slot: usize) {
        self.bytes -= 4 * std::mem::take(&mut self.slots[slot]).homes.capacity();
    }

    /// Moves the newest queued vector to a list.
    pub fn list_next(&mut self, vectors: &Vectors<'_>, budget: &mut Budget) {
        let count = if self.listed == 0 { LIST_LEN_MAX / 2 } else { 1 };
        let mut members = Vec::new();
        for _ in 0..if self.can_list() { count } else { 0 } {
            budget.spend(10);
            let Some(id) = self.queue.pop_back().filter(|id| self.home(*id) == QUEUED) else {
                continue;
            };
            // A reused id may be queued twice.
            self.slots[id.slot()].homes[id.local()] = EXACT;
            self.slots[id.slot()].unlisted -= 1;
            if self.listed == 0 && members.is_empty() {
                vectors.read(id, &self.kind, &mut self.offset);
                if !is_moderate(&self.offset) {
                    self.offset.clear();
                }
                self.kind.normalize(&mut self.offset);
            }
            members.push(self.read(vectors, id, budget));
        }
        let added = members.len() as isize;
        match self.listed {
            _ if members.is_empty() => {}
            0 => {
                self.origin = to_centroid(&mean(&members));
                self.open(&members);
            }
            _ => members.into_iter().for_each(|member| self.assign(vectors, member, None, budget)),
        }
        self.count(added);
        if self.queue.is_empty() {
            self.queue.shrink_to(LIST_LEN_MAX);
        }
    }

    pub fn maintain(&mut self, vectors: &Vectors<'_>, budget: &mut Budget) {
        while !budget.is_spent() && self.backlog() > 0 {
            if self.can_list() {
                self.list_next(vectors, budget)
            } else {
                self.refine(vectors, budget)
            }
        }
    }

    /// Returns true once all lists are freed.
    pub fn drain(&mut self, budget: &mut Budget) -> bool {
        while !budget.is_spent() && self.lists.pop().is_some() {
            budget.spend(500);
        }
        self.lists.is_empty()
    }

    /// About the `count` nearest lists, with the distances to their centroids, nearest first.
    pub(super) fn nearest_lists(
        &self,
        target: &Target,
        count: usize,
        budget: &mut Budget,
    ) -> Vec<(f32, DocId)> {
        let mut nearest = Nearest::new(count, f32::INFINITY);
        self.directory.scan(
            &Codes::default(),
            target,
            (0.0, 0.0),
            nearest.bound,
            |distance, list| nearest.offer(distance, list),
        );
        let (mut found, centroid) =
            (nearest.take(), |list: DocId| &self.lists[list.0 as usize].centroid);
        for at in 0..found.len() {
            found.get(at + 2).into_iter().for_each(|next| prefetch(centroid(next.1)));
            found[at].0 = target.distance_to(centroid(found[at].1));
        }
        found.sort_unstable_by(|a, b| a.0.total_cmp(&b.0));
        budget.spend(target.values.len() * (self.directory.len() / 100 + found.len() / 3 + 1));
        found
    }

    /// Moves a normalized vector into the space of the codes.
    pub(super) fn transform(&self, values: &mut [f32]) {
        values.iter_mut().zip(&self.offset).for_each(|(value, offset)| *value -= offset);
        rotate(values);
    }

    fn can_list(&self) -> bool {
        self.queue.len() >= if self.listed == 0 { LIST_LEN_MAX / 2 } else { 1 }
    }

    fn home(&self, id: DocId) -> u32 {
        self.slots[id.slot()].homes.get(id.local()).copied().unwrap_or(NO_VECTOR)
    }

    fn count(&mut self, change: isize) {
        self.listed = self.listed.saturating_add_signed(change);
        self.debt =
            (self.debt + REFINEMENTS * change.unsigned_abs()).min(REFINEMENTS * self.listed);
    }

    /// A key that has changed may have any value. It is indexed again soon.
    fn read(&self, vectors: &Vectors<'_>, id: DocId, budget: &mut Budget) -> Member {
        let mut values = Vec::with_capacity(self.kind.coded_dimensions());
        vectors.read(id, &self.kind, &mut values);
        if !is_moderate(&values) {
            values.clear();
        }
        self.kind.normalize(&mut values);
        self.transform(&mut values);
        budget.spend(700 + 6 * values.len());
        (id, values)
    }

    /// Moves a vector from its list, if it has one, to the nearest.
    fn assign(
        &mut self,
        vectors: &Vectors<'_>,
        (id, values): Member,
        from: Option<u32>,
        budget: &mut Budget,
    ) {
        let target = Target::new(values, false);
        let nearest = self
            .nearest_lists(&target, CENTROIDS_CHECKED, budget)
            .into_iter()
            .find(|it| Some(it.1.0) != from);
        let (distance, DocId(to)) = nearest.unwrap_or((f32::INFINITY, self.directory.ids[0]));
        if let Some(from) = from {
            let List { centroid, codes } = &self.lists[from as usize];
            if to == from || codes.len() >= LIST_LEN_MIN && target.distance_to(centroid) <= distance
            {
                return;
            }
            self.change(from, |it| it.codes.remove(id));
            if self.lists[from as usize].codes.len() == 0 {
                self.close(from);
            }
        }
        self.change(to, |it| it.codes.push(id, &target.values, &it.centroid));
        self.slots[id.slot()].homes[id.local()] = to;
        if self.lists[to as usize].codes.len() > LIST_LEN_MAX {
            let mut members = self.dissolve(vectors, to, budget);
            let at = bisect(&mut members);
            self.open(&members[..at]);
            self.open(&members[at..]);
        }
    }

    /// Reassigns one member of a list. After the last, the centroid moves to the new mean.
    fn refine(&mut self, vectors: &Vectors<'_>, budget: &mut Budget) {
        let list = self.refined as u32;
        budget.spend(50);
        let Some(id) = self.unrefined.pop() else {
            if self.lists[self.refined].codes.len() > 0 {
                let members = self.dissolve(vectors, list, budget);
                self.open(&members);
            }
            self.refined = (self.refined + 1) % self.lists.len();
            return self.unrefined.clone_from(&self.lists[self.refined].codes.ids);
        };
        self.debt -= 1;
        if self.home(id) == list {
            self.assign(vectors, self.read(vectors, id, budget), Some(list), budget);
        }
    }

    fn dissolve(&mut self, vectors: &Vectors<'_>, list: u32, budget: &mut Budget) -> Vec<Member> {
        let mut members = Vec::new();
        for ids in self.lists[list as usize].codes.ids.chunks(16) {
            vectors.prefetch(ids.iter().copied());
            members.extend(ids.iter().map(|id| self.read(vectors, *id, budget)));
        }
        self.close(list);
        members
    }

    fn open(&mut self, members: &[Member]) {
        let list = self.free_lists.pop().unwrap_or_else(|| {
            self.bytes += push(&mut self.lists, List::default());
            self.lists.len() as u32 - 1
        });
        let center = mean(members);
        self.directory.push(DocId(list), &center, &self.origin);
        self.change(list, |it| {
            it.centroid = to_centroid(&center);
            members.iter().for_each(|(id, values)| it.codes.push(*id, values, &it.centroid));
        });
        members.iter().for_each(|(id, _)| self.slots[id.slot()].homes[id.local()] = list);
    }

    fn close(&mut self, list: u32) {
        self.change(list, |it| *it = List::default());
        self.directory.remove(DocId(list));
        self.free_lists.push(list);
    }

    fn change(&mut self, list: u32, change: impl FnOnce(&mut List)) {
        let (list, bytes) = (&mut self.lists[list as usize], |it: &List| {
            2 * it.centroid.len() + it.codes.memory_bytes()
        });
        self.bytes -= bytes(list);
        change(list);
        self.bytes += bytes(list);
    }
}

fn mean(members: &[Member]) -> Vec<f32> {
    let (mut mean, share) = (vec![0.0; members[0].1.len()], 1.0 / members.len() as f32);
    for (_, values) in members {
        mean.iter_mut().zip(values).for_each(|(sum, it)| *sum += share * it);
    }
    mean
}

fn to_centroid(values: &[f32]) -> Centroid {
    values.iter().map(|it| ((it.to_bits() + 0x8000) >> 16) as u16).collect()
}

/// Orders the members into two clusters, and returns the size of the first. Each gets a quarter at
/// least, also if all vectors are equal.
fn bisect(members: &mut [Member]) -> usize {
    let (len, mut at) = (members.len(), members.len() / 2);
    for _ in 0..5 {
        let (first, second) = (mean(&members[..at]), mean(&members[at..]));
        let axis: Vec<f32> = first.iter().zip(&second).map(|(a, b)| b - a).collect();
        members.sort_by_cached_key(|(_, values)| crate::scan::sortable(dot(values, &axis).into()));
        at = members
            .partition_point(|(_, it)| squared_distance(it, &first) < squared_distance(it, &second))
            .clamp(len / 4, len - len / 4);
    }
    at
}
