//! Clusters one shard's vectors into inverted lists (IVF), without a training phase.
//!
//! A vector joins the list with the nearest centroid, and a full list splits in two. Every change
//! earns one step of Lloyd's algorithm, so the lists follow the data as it grows or drifts.
//!
//! A vector is a "member" of that list, and usually a "guest" of a second one, after SOAR (Sun et
//! al., NeurIPS 2023). A query misses a list if it lies in the direction of the member's residual,
//! so the second list is sought in that direction. Guests do not move a centroid.
//!
//! A vector is "listed" once it is in a list. A slot is the index of a segment, not a hash slot.

use std::collections::VecDeque;

use super::codes::{Centroid, Codes, Target};
use super::kernels::{dot, rotate, squared_distance, squared_distance_bf16};
use super::{VectorField, from_bf16, is_moderate};
use crate::Budget;
use crate::index::VectorReader;
use crate::index::segment::{DocId, push};

/// The members and guests of a list. A split of 384 dimensions then takes a millisecond at most.
const LIST_LEN_MAX: usize = 192;
const GUESTS_MAX: usize = 320;

/// A second list is sought this many residuals beyond a vector. From 1 to 4, recall is the same.
const GUEST_REACH: f32 = 2.0;

/// A guest's squared residual exceeds that in its own list by at most this factor. A longer one
/// would give estimates too rough to compete, and its own list is then easy to find.
const GUEST_RATIO_MAX: f32 = 2.0;

/// The members of a smaller list move to others.
const LIST_LEN_MIN: usize = LIST_LEN_MAX / 8;

/// With fewer dimensions, neighbors lie too close together for the codes to tell apart.
const DIMENSIONS_MIN: usize = 8;

/// Vectors get an offset if their squared lengths exceed their squared distances by this factor.
const OFFSET_RATIO: f32 = 4.0;

/// The squared lengths in a band differ from its typical one by at most this factor.
const BAND_RATIO: f32 = 9.0;

/// All shorter vectors share a band.
const LENGTH_MIN: f32 = 1e-15;

/// States of a document that is in no list.
const NO_VECTOR: u32 = u32::MAX;
/// It is searched exactly: it has several vectors, was removed, or is in a FLAT field.
const EXACT: u32 = u32::MAX - 1;
/// It is searched exactly until it is listed.
const QUEUED: u32 = u32::MAX - 2;

/// In place of a second list.
const NO_HOST: u32 = u32::MAX;

pub(crate) struct VectorIndex {
    pub(super) kind: VectorField,
    slots: Vec<Slot>,
    queue: VecDeque<DocId>,
    pub(super) lists: Vec<List>,
    free_lists: Vec<u32>,
    pub(super) bands: Vec<Band>,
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
    /// For each document: the list that has it as a guest, or `NO_HOST`.
    hosts: Vec<u32>,
    /// The live documents that are searched exactly.
    unlisted: usize,
    /// Some document has no vector.
    has_gaps: bool,
}

#[derive(Default)]
pub(super) struct List {
    pub centroid: Centroid,
    /// Of members and guests.
    pub codes: Codes,
    /// Invariant: a list without members is free, and has no guests.
    member_count: usize,
    /// No member's residual is longer.
    pub radius: f32,
    /// The mean squared residual of the first members.
    pub spread: f32,
    pub band: usize,
}

/// The lists of vectors of about one length. A long vector among short ones would pull their
/// centroid away, and the errors of codes grow with their residuals.
pub(super) struct Band {
    /// The typical squared length.
    squared_norm: f32,
    /// The codes of the centroids, relative to `origin`. Their ids are list numbers.
    pub directory: Codes,
    pub origin: Centroid,
}

type Member = (DocId, Vec<f32>);

impl VectorIndex {
    pub(crate) fn new(kind: VectorField) -> VectorIndex {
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

    pub(crate) fn memory_bytes(&self) -> usize {
        let directories: usize =
            self.bands.iter().map(|it| it.directory.memory_bytes() + 2 * it.origin.len()).sum();
        self.bytes + directories + 4 * self.queue.capacity()
    }

    /// The steps of maintenance that remain.
    pub(crate) fn backlog(&self) -> usize {
        self.refinements_due + if self.can_assign_queued() { self.queue.len() } else { 0 }
    }

    pub(crate) fn has_vector(&self, id: DocId) -> bool {
        self.assignment(id) != NO_VECTOR
    }

    pub(crate) fn is_listed(&self, id: DocId) -> bool {
        self.assignment(id) < QUEUED
    }

    pub(crate) fn has_unlisted(&self, slot: usize) -> bool {
        self.slots[slot].unlisted > 0
    }

    pub(crate) fn are_all_listed(&self, slot: usize) -> bool {
        !self.has_unlisted(slot) && !self.slots[slot].has_gaps
    }

    /// Registers the next document of a segment, with all its vectors.
    pub(crate) fn add(&mut self, id: DocId, values: &[f32]) {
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
        self.bytes += push(&mut slot.hosts, NO_HOST);
        self.bytes += push(
            &mut slot.assignments,
            match floats {
                0 => NO_VECTOR,
                _ if is_listable => QUEUED,
                _ => EXACT,
            },
        );
    }

    pub(crate) fn remove(&mut self, id: DocId) {
        match self.assignment(id) {
            NO_VECTOR => return,
            EXACT | QUEUED => self.slots[id.slot()].unlisted -= 1,
            list => {
                self.remove_guest(id);
                self.remove_member(list, id);
                self.adjust_listed(-1);
            }
        }
        self.slots[id.slot()].assignments[id.local()] = EXACT;
    }

    pub(crate) fn free_slot(&mut self, slot: usize) {
        let slot = std::mem::take(&mut self.slots[slot]);
        self.bytes -= 4 * (slot.assignments.capacity() + slot.hosts.capacity());
    }

    /// Moves the newest queued vector to a list.
    pub(crate) fn assign_queued(&mut self, vectors: &VectorReader<'_>, budget: &mut Budget) {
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

    pub(crate) fn maintain(&mut self, vectors: &VectorReader<'_>, budget: &mut Budget) {
        while !budget.is_spent() && self.backlog() > 0 {
            if self.can_assign_queued() {
                self.assign_queued(vectors, budget)
            } else {
                self.refine(vectors, budget)
            }
        }
    }

    /// Returns true once all lists are freed.
    pub(crate) fn drain(&mut self, budget: &mut Budget) -> bool {
        while !budget.is_spent() && self.lists.pop().is_some() {
            budget.spend(500);
        }
        self.lists.is_empty()
    }

    pub(super) fn list_count(&self) -> usize {
        self.lists.len() - self.free_lists.len()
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
        for member in others {
            self.assign(vectors, member, None, budget);
        }
    }

    fn can_assign_queued(&self) -> bool {
        self.queue.len() >= if self.listed == 0 { LIST_LEN_MAX / 2 } else { 1 }
    }

    fn assignment(&self, id: DocId) -> u32 {
        self.slots[id.slot()].assignments.get(id.local()).copied().unwrap_or(NO_VECTOR)
    }

    fn host(&mut self, id: DocId) -> &mut u32 {
        &mut self.slots[id.slot()].hosts[id.local()]
    }

    fn adjust_listed(&mut self, delta: isize) {
        self.listed = self.listed.saturating_add_signed(delta);
        self.refinements_due = (self.refinements_due + delta.unsigned_abs()).min(self.listed);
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
            self.create_list(band, &[(id, values)]);
            return;
        };
        let target = Target::new(values, false);
        let nearest = self.nearest_in_band(&target, band, budget);
        let other = nearest.into_iter().find(|it| Some(it.1.0) != from);
        let (distance, DocId(mut to)) = other.unwrap_or((f32::INFINITY, any));
        if let Some(from) = from {
            let List { centroid, member_count, .. } = &self.lists[from as usize];
            if *member_count >= LIST_LEN_MIN && target.distance_to(centroid) <= distance {
                to = from;
            }
        }
        if Some(to) != from {
            self.remove_guest(id);
            if let Some(from) = from {
                self.remove_member(from, id);
            }
            self.add_member(to, id, &target.values);
        }
        self.assign_guest(id, &target.values, budget);
        if self.lists[to as usize].member_count > LIST_LEN_MAX {
            self.rebuild(vectors, to, bisect, budget);
        }
    }

    /// Chooses the second list of a member.
    fn assign_guest(&mut self, id: DocId, values: &[f32], budget: &mut Budget) {
        let (own, old) = (self.assignment(id), *self.host(id));
        let List { centroid, band, .. } = &self.lists[own as usize];
        let distance_max = GUEST_RATIO_MAX * squared_distance_bf16(values, centroid);
        budget.spend(4 * values.len());
        let target = Target::new(beyond(values, centroid), false);
        let nearest = self.nearest_in_band(&target, *band, budget);
        let new = nearest.iter().map(|it| it.1.0).find(|&list| {
            let List { centroid, codes, member_count, .. } = &self.lists[list as usize];
            list != own
                && (list == old || codes.len() - member_count < GUESTS_MAX)
                && squared_distance_bf16(values, centroid) < distance_max
        });
        if new != Some(old) {
            self.remove_guest(id);
            if let Some(list) = new {
                self.add_guest(list, id, values);
            }
        }
    }

    /// Reassigns one member of a list. After the last, the centroid moves to the new mean.
    fn refine(&mut self, vectors: &VectorReader<'_>, budget: &mut Budget) {
        let list = self.refining_list as u32;
        budget.spend(50);
        let Some(id) = self.unrefined.pop() else {
            if self.lists[self.refining_list].member_count > 0 {
                self.rebuild(vectors, list, |members| members.len(), budget);
            }
            self.refining_list = (self.refining_list + 1) % self.lists.len();
            self.unrefined = self.members_and_guests(self.refining_list as u32).0;
            return;
        };
        self.refinements_due -= 1;
        if self.assignment(id) == list {
            self.assign(vectors, self.read(vectors, id, budget), Some(list), budget);
        }
    }

    fn members_and_guests(&self, list: u32) -> (Vec<DocId>, Vec<DocId>) {
        self.lists[list as usize].codes.ids.iter().partition(|id| self.assignment(**id) == list)
    }

    /// Replaces a list by one or two. `divide` orders the members, and counts those of the first.
    fn rebuild(
        &mut self,
        vectors: &VectorReader<'_>,
        list: u32,
        divide: fn(&mut [Member]) -> usize,
        budget: &mut Budget,
    ) {
        let band = self.lists[list as usize].band;
        let (members, guests) = self.members_and_guests(list);
        let [mut members, guests] = [members, guests].map(|ids| {
            let mut all = Vec::with_capacity(ids.len());
            for ids in ids.chunks(16) {
                vectors.prefetch(ids.iter().copied());
                all.extend(ids.iter().map(|id| self.read(vectors, *id, budget)));
            }
            all
        });
        self.free_list(list);
        let at = divide(&mut members);
        let first = self.create_list(band, &members[..at]);
        let second = (at < members.len()).then(|| self.create_list(band, &members[at..]));
        for (id, values) in guests {
            let centroid = |list: u32| &self.lists[list as usize].centroid;
            let nearer = second.filter(|second| {
                let aim = beyond(&values, centroid(self.assignment(id)));
                squared_distance_bf16(&aim, centroid(*second))
                    < squared_distance_bf16(&aim, centroid(first))
            });
            self.add_guest(nearer.unwrap_or(first), id, &values);
        }
    }

    fn create_list(&mut self, band: usize, members: &[Member]) -> u32 {
        let list = self.free_lists.pop().unwrap_or_else(|| {
            self.bytes += push(&mut self.lists, List::default());
            self.lists.len() as u32 - 1
        });
        let center = mean(members);
        let Band { directory, origin, .. } = &mut self.bands[band];
        directory.push(DocId(list), &center, origin);
        self.update_list(list, |it| (it.band, it.centroid) = (band, to_centroid(&center)));
        let squares = members.iter().map(|(id, values)| self.add_member(list, *id, values));
        self.lists[list as usize].spread = squares.sum::<f32>() / members.len() as f32;
        list
    }

    /// Its guests have no second list until they are reassigned.
    fn free_list(&mut self, list: u32) {
        for id in self.members_and_guests(list).1 {
            *self.host(id) = NO_HOST;
        }
        self.bands[self.lists[list as usize].band].directory.remove(DocId(list));
        self.update_list(list, |it| *it = List::default());
        self.free_lists.push(list);
    }

    /// Returns the squared length of the residual.
    fn add_member(&mut self, list: u32, id: DocId, values: &[f32]) -> f32 {
        self.slots[id.slot()].assignments[id.local()] = list;
        self.update_list(list, |it| {
            let square = it.codes.push(id, values, &it.centroid);
            it.radius = it.radius.max(square.sqrt());
            it.member_count += 1;
            square
        })
    }

    fn remove_member(&mut self, list: u32, id: DocId) {
        self.update_list(list, |it| it.codes.remove(id));
        self.lists[list as usize].member_count -= 1;
        if self.lists[list as usize].member_count == 0 {
            self.free_list(list);
        }
    }

    fn add_guest(&mut self, list: u32, id: DocId, values: &[f32]) {
        *self.host(id) = list;
        self.update_list(list, |it| it.codes.push(id, values, &it.centroid));
    }

    fn remove_guest(&mut self, id: DocId) {
        let host = std::mem::replace(self.host(id), NO_HOST);
        if host != NO_HOST {
            self.update_list(host, |it| it.codes.remove(id));
        }
    }

    fn update_list<T>(&mut self, list: u32, change: impl FnOnce(&mut List) -> T) -> T {
        let list = &mut self.lists[list as usize];
        let bytes = |it: &List| 2 * it.centroid.len() + it.codes.memory_bytes();
        self.bytes -= bytes(list);
        let result = change(list);
        self.bytes += bytes(list);
        result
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

/// The point near which a member's second list is sought.
fn beyond(values: &[f32], centroid: &[u16]) -> Vec<f32> {
    values
        .iter()
        .zip(centroid)
        .map(|(it, center)| it + GUEST_REACH * (it - from_bf16(*center)))
        .collect()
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
