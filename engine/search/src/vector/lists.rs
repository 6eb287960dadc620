//! Clusters one shard's vectors into inverted lists (IVF), without a training phase.
//!
//! A vector joins the list with the nearest centroid, and a full list splits in two. Every change
//! earns some steps of Lloyd's algorithm, so the lists follow the data as it grows or drifts.
//!
//! A vector is "listed" once it is in a list. A slot is the index of a segment, not a hash slot.

use std::collections::VecDeque;

use super::codes::{ALL_BLOCKS, Centroid, Codes, Nearest, Target};
use super::kernels::{dot, prefetch, rotate, squared_distance};
use super::{VectorField, is_moderate};
use crate::Budget;
use crate::index::VectorReader;
use crate::index::segment::{DocId, push};

/// A split of 384 dimensions then takes half a millisecond.
const LIST_LEN_MAX: usize = 192;

/// The members of a smaller list move to others.
const LIST_LEN_MIN: usize = LIST_LEN_MAX / 8;

/// With fewer dimensions, neighbors lie too close together for the codes to tell apart.
const DIMENSIONS_MIN: usize = 8;

/// The centroids that are compared exactly with a new vector.
const CENTROIDS_CHECKED: usize = 12;

/// Vectors get an offset if their squared lengths exceed their squared distances by this factor.
const OFFSET_RATIO: f32 = 4.0;

/// The squared lengths in a band differ from its typical one by at most this factor.
const BAND_RATIO: f32 = 9.0;

/// All shorter vectors share a band.
const LENGTH_MIN: f32 = 1e-15;

/// The assumed cosine between the best residual of a list and the direction to the query.
const COSINE: f32 = 0.4;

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
    bands: Vec<Band>,
    /// It is subtracted from vectors that lie far from zero, since rounding grows with their
    /// length. Usually it is empty.
    pub(super) offset: Vec<f32>,
    /// The vectors in lists.
    pub listed: usize,
    /// Earned reassignments, the list being refined, and its members that remain.
    refinements_due: usize,
    refining_list: usize,
    unrefined: Vec<DocId>,
    bytes: usize,
}

/// The documents of a segment.
#[derive(Default)]
struct Slot {
    /// For each document: its list, or `NO_VECTOR`, `EXACT` or `QUEUED`.
    assignments: Vec<u32>,
    /// The live documents that are searched exactly.
    unlisted: usize,
    /// Some document has no vector.
    has_gaps: bool,
}

#[derive(Default)]
pub(super) struct List {
    pub centroid: Centroid,
    pub codes: Codes,
    band: usize,
}

/// The lists of vectors of about one length. A long vector among short ones would pull their
/// centroid away, and the errors of codes grow with their residuals.
struct Band {
    /// The typical squared length.
    squared_norm: f32,
    /// The codes of the centroids, relative to `origin`. Their ids are list numbers.
    directory: Codes,
    origin: Centroid,
}

type Member = (DocId, Vec<f32>);

impl VectorIndex {
    pub fn new(kind: VectorField) -> VectorIndex {
        let (slots, queue, lists, free_lists, bands, unrefined) = Default::default();
        VectorIndex {
            kind,
            slots,
            queue,
            lists,
            free_lists,
            bands,
            offset: Vec::new(),
            listed: 0,
            refinements_due: 0,
            refining_list: 0,
            unrefined,
            bytes: 0,
        }
    }

    pub fn memory_bytes(&self) -> usize {
        let directories: usize =
            self.bands.iter().map(|it| it.directory.memory_bytes() + 2 * it.origin.len()).sum();
        self.bytes + directories + 4 * self.queue.capacity()
    }

    /// The steps of maintenance that remain.
    pub fn backlog(&self) -> usize {
        self.refinements_due + if self.can_assign_queued() { self.queue.len() } else { 0 }
    }

    pub fn has_vector(&self, id: DocId) -> bool {
        self.assignment(id) != NO_VECTOR
    }

    pub fn is_listed(&self, id: DocId) -> bool {
        self.assignment(id) < QUEUED
    }

    pub fn has_unlisted(&self, slot: usize) -> bool {
        self.slots[slot].unlisted > 0
    }

    pub fn are_all_listed(&self, slot: usize) -> bool {
        !self.has_unlisted(slot) && !self.slots[slot].has_gaps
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
        slot.has_gaps |= floats == 0;
        self.bytes += push(
            &mut slot.assignments,
            match floats {
                0 => NO_VECTOR,
                _ if is_listable => QUEUED,
                _ => EXACT,
            },
        );
    }

    pub fn remove(&mut self, id: DocId) {
        match self.assignment(id) {
            NO_VECTOR => return,
            EXACT | QUEUED => self.slots[id.slot()].unlisted -= 1,
            list => {
                self.update_list(list, |it| it.codes.remove(id));
                self.adjust_listed(-1);
                if self.lists[list as usize].codes.len() == 0 {
                    self.free_list(list);
                }
            }
        }
        self.slots[id.slot()].assignments[id.local()] = EXACT;
    }

    pub fn free_slot(&mut self, slot: usize) {
        self.bytes -= 4 * std::mem::take(&mut self.slots[slot]).assignments.capacity();
    }

    /// Moves the newest queued vector to a list.
    pub fn assign_queued(&mut self, vectors: &VectorReader<'_>, budget: &mut Budget) {
        let count = if self.listed == 0 { LIST_LEN_MAX / 2 } else { 1 };
        let mut ids = Vec::new();
        for _ in 0..if self.can_assign_queued() { count } else { 0 } {
            budget.spend(10);
            let Some(id) = self.queue.pop_back().filter(|id| self.assignment(*id) == QUEUED) else {
                continue;
            };
            // A reused id may be queued twice.
            self.slots[id.slot()].assignments[id.local()] = EXACT;
            self.slots[id.slot()].unlisted -= 1;
            ids.push(id);
        }
        match ids[..] {
            [] => {}
            [id] if self.listed > 0 => {
                self.assign(vectors, self.read(vectors, id, budget), None, budget)
            }
            _ => self.bootstrap(vectors, &ids, budget),
        }
        self.adjust_listed(ids.len() as isize);
        if self.queue.is_empty() {
            self.queue.shrink_to(LIST_LEN_MAX);
        }
    }

    pub fn maintain(&mut self, vectors: &VectorReader<'_>, budget: &mut Budget) {
        while !budget.is_spent() && self.backlog() > 0 {
            if self.can_assign_queued() {
                self.assign_queued(vectors, budget)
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

    pub(super) fn list_count(&self) -> usize {
        self.lists.len() - self.free_lists.len()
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
        // A wide list may hold a neighbor far from its centroid.
        let (bands, length) = (
            band.map_or(&self.bands[..], |it| &self.bands[it..=it]),
            squared_norm(&target.values).sqrt(),
        );
        let is_plain = bands.len() == 1 && !target.is_product;
        let optimistic_distance = |distance: f32, id| match () {
            () if is_plain => distance,
            () if target.is_product => distance - 2.0 * COSINE * length * list(id).codes.radius,
            () => {
                let along = COSINE * distance.max(0.0).sqrt();
                let residual = along.min(list(id).codes.radius);
                distance - residual * (2.0 * along - residual)
            }
        };
        for Band { origin, directory, .. } in bands {
            let (base, none) = ((target.distance_to(origin), 0.0), (&Codes::default(), 0));
            directory.scan(ALL_BLOCKS, none, target, base, f32::INFINITY, |[distance, _], id| {
                let bound = nearest.offer(optimistic_distance(distance, id), id);
                if target.is_product {
                    f32::INFINITY
                } else {
                    bound.max(bound / (1.0 - COSINE * COSINE))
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
            found.get(at + 2).into_iter().for_each(|next| prefetch(&list(next.1).centroid));
            found[at].0 =
                optimistic_distance(target.distance_to(&list(found[at].1).centroid), found[at].1);
        }
        found.sort_unstable_by(order);
        budget.spend(
            target.values.len() * (self.list_count() / 100 + checked / 3 + 1) + 30 * found.len(),
        );
        found
    }

    /// A lower bound on the squared distances between a list and a shorter vector of this length.
    pub(super) fn min_distance(&self, list: &List, length: f32) -> f32 {
        ((self.bands[list.band].squared_norm / BAND_RATIO).sqrt() - LENGTH_MIN - length)
            .max(0.0)
            .powi(2)
    }

    /// Moves a normalized vector into the space of the codes.
    pub(super) fn transform(&self, values: &mut [f32]) {
        values.iter_mut().zip(&self.offset).for_each(|(value, offset)| *value -= offset);
        rotate(values);
    }

    /// Chooses the offset, and opens the first list.
    fn bootstrap(&mut self, vectors: &VectorReader<'_>, ids: &[DocId], budget: &mut Budget) {
        let mut members =
            Vec::from_iter(ids.iter().map(|id| self.read_normalized(vectors, *id, budget)));
        let is_close = |a: &[f32], b: &[f32]| OFFSET_RATIO * squared_distance(a, b) < dot(a, a);
        let typical = members.iter().take(8).find(|(_, candidate)| {
            2 * members.iter().filter(|it| is_close(candidate, &it.1)).count() > members.len()
        });
        self.offset = typical.map(|it| it.1.clone()).unwrap_or_default();
        members.iter_mut().for_each(|it| self.transform(&mut it.1));
        members.sort_by_cached_key(|it| squared_norm(&it.1).to_bits());
        let mut band = Band::for_vector(&members[members.len() / 2].1);
        let (in_band, others): (Vec<_>, _) =
            members.into_iter().partition(|it| band.covers(squared_norm(&it.1)));
        band.origin = to_centroid(&mean(&in_band));
        self.bands = vec![band];
        self.create_list(0, &in_band);
        others.into_iter().for_each(|member| self.assign(vectors, member, None, budget));
    }

    fn can_assign_queued(&self) -> bool {
        self.queue.len() >= if self.listed == 0 { LIST_LEN_MAX / 2 } else { 1 }
    }

    fn assignment(&self, id: DocId) -> u32 {
        self.slots[id.slot()].assignments.get(id.local()).copied().unwrap_or(NO_VECTOR)
    }

    fn adjust_listed(&mut self, delta: isize) {
        self.listed = self.listed.saturating_add_signed(delta);
        self.refinements_due = (self.refinements_due + REFINEMENTS * delta.unsigned_abs())
            .min(REFINEMENTS * self.listed);
    }

    fn read(&self, vectors: &VectorReader<'_>, id: DocId, budget: &mut Budget) -> Member {
        let mut member = self.read_normalized(vectors, id, budget);
        self.transform(&mut member.1);
        member
    }

    /// A key that has changed may have any value. It is indexed again soon.
    fn read_normalized(
        &self,
        vectors: &VectorReader<'_>,
        id: DocId,
        budget: &mut Budget,
    ) -> Member {
        let mut values = Vec::with_capacity(self.kind.coded_dimensions());
        vectors.read(id, &self.kind, &mut values);
        if !is_moderate(&values) {
            values.clear();
        }
        self.kind.normalize(&mut values);
        budget.spend(700 + 6 * values.len());
        (id, values)
    }

    /// Moves a vector from its list, if it has one, to the nearest.
    fn assign(
        &mut self,
        vectors: &VectorReader<'_>,
        (id, values): Member,
        from: Option<u32>,
        budget: &mut Budget,
    ) {
        let norm_squared = squared_norm(&values);
        let band = from.map(|it| self.lists[it as usize].band);
        let band = band
            .or_else(|| self.bands.iter().position(|it| it.covers(norm_squared)))
            .unwrap_or_else(|| {
                self.bands.push(Band::for_vector(&values));
                self.bands.len() - 1
            });
        let Some(&any) = self.bands[band].directory.ids.first() else {
            return self.create_list(band, &[(id, values)]);
        };
        let target = Target::new(values, false);
        let nearest = self
            .nearest_lists(&target, Some(band), (CENTROIDS_CHECKED, CENTROIDS_CHECKED), budget)
            .into_iter()
            .find(|it| Some(it.1.0) != from);
        let (distance, DocId(to)) = nearest.unwrap_or((f32::INFINITY, any));
        if let Some(from) = from {
            let List { centroid, codes, .. } = &self.lists[from as usize];
            if to == from || codes.len() >= LIST_LEN_MIN && target.distance_to(centroid) <= distance
            {
                return;
            }
            self.update_list(from, |it| it.codes.remove(id));
            if self.lists[from as usize].codes.len() == 0 {
                self.free_list(from);
            }
        }
        self.update_list(to, |it| it.codes.push(id, &target.values, &it.centroid));
        self.slots[id.slot()].assignments[id.local()] = to;
        if self.lists[to as usize].codes.len() > LIST_LEN_MAX {
            let mut members = self.dissolve(vectors, to, budget);
            let at = bisect(&mut members);
            self.create_list(band, &members[..at]);
            self.create_list(band, &members[at..]);
        }
    }

    /// Reassigns one member of a list. After the last, the centroid moves to the new mean.
    fn refine(&mut self, vectors: &VectorReader<'_>, budget: &mut Budget) {
        let list = self.refining_list as u32;
        budget.spend(50);
        let Some(id) = self.unrefined.pop() else {
            if self.lists[self.refining_list].codes.len() > 0 {
                let band = self.lists[self.refining_list].band;
                let members = self.dissolve(vectors, list, budget);
                self.create_list(band, &members);
            }
            self.refining_list = (self.refining_list + 1) % self.lists.len();
            return self.unrefined.clone_from(&self.lists[self.refining_list].codes.ids);
        };
        self.refinements_due -= 1;
        if self.assignment(id) == list {
            self.assign(vectors, self.read(vectors, id, budget), Some(list), budget);
        }
    }

    fn dissolve(
        &mut self,
        vectors: &VectorReader<'_>,
        list: u32,
        budget: &mut Budget,
    ) -> Vec<Member> {
        let mut members = Vec::new();
        for ids in self.lists[list as usize].codes.ids.chunks(16) {
            vectors.prefetch(ids.iter().copied());
            members.extend(ids.iter().map(|id| self.read(vectors, *id, budget)));
        }
        self.free_list(list);
        members
    }

    fn create_list(&mut self, band: usize, members: &[Member]) {
        let list = self.free_lists.pop().unwrap_or_else(|| {
            self.bytes += push(&mut self.lists, List::default());
            self.lists.len() as u32 - 1
        });
        let center = mean(members);
        let Band { directory, origin, .. } = &mut self.bands[band];
        directory.push(DocId(list), &center, origin);
        self.update_list(list, |it| {
            it.band = band;
            it.centroid = to_centroid(&center);
            members.iter().for_each(|(id, values)| it.codes.push(*id, values, &it.centroid));
        });
        members.iter().for_each(|(id, _)| self.slots[id.slot()].assignments[id.local()] = list);
    }

    fn free_list(&mut self, list: u32) {
        self.bands[self.lists[list as usize].band].directory.remove(DocId(list));
        self.update_list(list, |it| *it = List::default());
        self.free_lists.push(list);
    }

    fn update_list(&mut self, list: u32, change: impl FnOnce(&mut List)) {
        let (list, bytes) = (&mut self.lists[list as usize], |it: &List| {
            2 * it.centroid.len() + it.codes.memory_bytes()
        });
        self.bytes -= bytes(list);
        change(list);
        self.bytes += bytes(list);
    }
}

impl Band {
    fn for_vector(values: &[f32]) -> Band {
        Band {
            squared_norm: squared_norm(values),
            directory: Codes::default(),
            origin: vec![0; values.len()].into(),
        }
    }

    fn covers(&self, square: f32) -> bool {
        square.max(self.squared_norm) <= BAND_RATIO * square.min(self.squared_norm)
    }
}

fn squared_norm(values: &[f32]) -> f32 {
    dot(values, values).max(LENGTH_MIN * LENGTH_MIN)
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
