//! One shard's part of an index.
//!
//! Documents are appended to *segments*, and never change. An update marks the old document as
//! removed at the index's current version, so a query keeps its snapshot while writes go on. A
//! segment with many removed documents is compacted by indexing its remaining keys again.
//!
//! A slot here is an index into `Index::segments`, not a hash slot.

mod candidates;
mod dictionary;
mod extract;
mod filters;
pub(crate) mod matching;
mod occurrences;
pub(crate) mod postings;
pub(crate) mod scoring;
pub(crate) mod segment;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use extract::Extract;
use segment::{DocId, LIVE, Place, Segment};

use crate::Budget;
use crate::limits::{LIVE_PER_REMOVED, PIECE_BYTES, WASTE_BYTES_MIN};
use crate::schema::{FieldKind, Schema};
use crate::source::Source;
use crate::vector::lists::VectorIndex;
use crate::vector::{Buffers, VectorField, VectorQuery};

pub struct Index {
    pub schema: Arc<Schema>,
    /// By slot. A free slot has an empty segment.
    pub(crate) segments: Vec<Segment>,
    /// The slot that takes new documents.
    open_slot: Option<usize>,
    /// The live documents, by a hash of their keys.
    by_key: BTreeSet<(u32, DocId)>,
    /// The next expiry of a field in each live document that has one, in both directions.
    field_expiries: BTreeMap<DocId, i64>,
    by_field_expiry: BTreeSet<(i64, DocId)>,
    seed: u64,
    /// The index of each vector field, with the field's position in the schema.
    pub(crate) vectors: Vec<(usize, VectorIndex)>,
    pub(crate) version: u64,
    /// The segment being compacted, and its next document.
    compaction: Option<(usize, usize)>,
    /// Some segment may need compaction.
    has_waste: bool,
    /// The size of the documents to move before the next update, so that compaction keeps up.
    compaction_debt: usize,
    segment_bytes: usize,
    removed_bytes: usize,
    /// The sum of the live documents' lengths.
    pub(crate) total_length: f64,
    /// Keys with a hash tag, which are not spread evenly over the shards.
    pub(crate) tagged_keys: usize,
    pub(crate) failures: u64,
    /// The reason, the key, and the time from [`Index::date_failure`].
    pub(crate) last_failure: Option<(String, Vec<u8>, Option<i64>)>,
    /// The document that is being indexed.
    scratch: Extract,
    /// Its slot and next piece, if a slice has ended within it.
    unfinished: Option<(usize, Place)>,
}

/// The reason for indexing a key.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Cause {
    Write,
    /// Its vectors are searched exactly until maintenance has assigned them to clusters.
    Backfill,
    Compaction,
}

impl Index {
    /// `seed` must be secret, so that clients cannot make keys collide.
    pub fn new(schema: Arc<Schema>, seed: u64) -> Index {
        let vectors = schema.fields.iter().enumerate().filter_map(|(at, field)| match field.kind {
            FieldKind::Vector(kind) => Some((at, VectorIndex::new(kind))),
            _ => None,
        });
        Index {
            vectors: vectors.collect(),
            schema,
            segments: Vec::new(),
            open_slot: None,
            by_key: BTreeSet::new(),
            field_expiries: BTreeMap::new(),
            by_field_expiry: BTreeSet::new(),
            seed,
            version: 0,
            compaction: None,
            has_waste: false,
            compaction_debt: 0,
            segment_bytes: 0,
            removed_bytes: 0,
            total_length: 0.0,
            tagged_keys: 0,
            failures: 0,
            last_failure: None,
            scratch: Extract::default(),
            unfinished: None,
        }
    }

    pub fn documents(&self) -> usize {
        self.by_key.len()
    }

    /// The keys of the documents.
    pub fn keys(&self) -> impl Iterator<Item = &[u8]> {
        self.by_key.iter().map(|(_, id)| self.key(*id))
    }

    pub fn memory_bytes(&self) -> usize {
        let tree_bytes = 14 * self.by_key.len() + 56 * self.field_expiries.len();
        size_of::<Index>() + self.segment_bytes + tree_bytes + self.vector_bytes()
    }

    /// The part of [`Index::memory_bytes`] that compaction is about to free.
    pub fn garbage_bytes(&self) -> usize {
        excess_waste(self.segment_bytes, self.removed_bytes, LIVE_PER_REMOVED)
    }

    /// Whether a segment may still need compaction.
    pub fn has_waste(&self) -> bool {
        self.has_waste
    }

    pub(crate) fn vector_bytes(&self) -> usize {
        self.vectors.iter().map(|(_, it)| it.memory_bytes()).sum()
    }

    /// Makes the index agree with a key that the schema covers, whether or not the key exists.
    /// A long document may be left for [`Index::finish`].
    pub fn update(&mut self, source: &dyn Source, key: &[u8], cause: Cause, budget: &mut Budget) {
        assert!(self.is_finished(), "documents are indexed one at a time");
        let (mut new, mut outcome) = (std::mem::take(&mut self.scratch), Ok(false));
        source.read(key, self.schema.key_type, &mut |document| {
            outcome = new.fill(&self.schema, key, document)
        });
        budget.spend(1000 + new.cells.len() + new.floats.len());
        let is_indexed = outcome.unwrap_or_else(|reason| {
            self.failures += 1;
            self.last_failure = Some((reason, key[..key.len().min(256)].into(), None));
            false
        });
        match self.find(key) {
            Some(old)
                if is_indexed
                    && cause != Cause::Compaction
                    && self.segments[old.slot()].refresh(old.local(), &new) =>
            {
                self.set_field_expiry(old, new.field_expires_at_ms)
            }
            old => {
                if let Some(old) = old {
                    self.remove(key, old);
                }
                if is_indexed {
                    self.add(source, key, &new, cause, budget);
                }
            }
        }
        self.scratch = if self.is_finished() { new.recycled() } else { new };
        match cause {
            Cause::Compaction => self.finish_document(budget),
            _ => self.finish(source, budget),
        }
    }

    /// The key of a document with a field that is indexed, but has expired. An update from a source
    /// that hides the field corrects that.
    pub fn key_with_expired_field(&self, now_ms: i64) -> Option<&[u8]> {
        self.by_field_expiry.first().filter(|it| it.0 < now_ms).map(|it| self.key(it.1))
    }

    /// Gives a new indexing failure its Unix time, by which FT.INFO finds the latest of all shards.
    pub fn date_failure(&mut self, now_us: i64) {
        if let Some(it) = &mut self.last_failure {
            _ = it.2.get_or_insert(now_us);
        }
    }

    /// False within a document. The index can then be neither updated nor read.
    pub fn is_finished(&self) -> bool {
        self.unfinished.is_none()
    }

    /// Continues the last update. The budget is spent if the index is still not finished.
    pub fn finish(&mut self, source: &dyn Source, budget: &mut Budget) {
        self.finish_document(budget);
        while self.compaction_debt > 0 && !budget.is_spent() {
            if !self.compact(source, budget) {
                self.compaction_debt = 0;
            }
        }
    }

    fn finish_document(&mut self, budget: &mut Budget) {
        while let Some((slot, cursor)) = &mut self.unfinished
            // A short document never makes queries wait for the next slice.
            && (!budget.is_spent() || self.scratch.cells.len() <= PIECE_BYTES)
        {
            let segment = &mut self.segments[*slot];
            let before = segment.bytes;
            let is_last = segment.fill(&self.schema, &self.scratch, cursor);
            self.segment_bytes += segment.bytes - before;
            budget.spend(80 * self.scratch.cells.len().min(PIECE_BYTES) + segment.bytes - before);
            if is_last {
                self.total_length += f64::from(segment.norms[segment.len() - 1].length);
                self.open_slot.take_if(|_| segment.is_full());
                self.scratch = std::mem::take(&mut self.scratch).recycled();
                self.unfinished = None;
            }
        }
    }

    /// Prefetches keys that are about to be updated.
    pub fn prefetch(&self, source: &dyn Source, keys: &[&[u8]]) {
        let field = self.schema.fields.get(self.vectors.first().map_or(0, |it| it.0));
        if let Some(it) = field {
            source.prefetch(keys, &it.identifier);
        }
    }

    /// Compacts segments, and improves the lists of vectors. Work is left if the budget is spent.
    pub fn maintain(&mut self, source: &dyn Source, may_grow: bool, budget: &mut Budget) {
        self.finish(source, budget);
        while self.has_waste && !budget.is_spent() && self.compact(source, budget) {}
        for (field, vectors) in self.vectors.iter_mut().filter(|_| may_grow) {
            vectors
                .maintain(&VectorReader::new(&self.schema, *field, &self.segments, source), budget);
        }
    }

    /// Frees part of an index that is no longer used. Returns true once the rest is small.
    pub fn drain(&mut self, budget: &mut Budget) -> bool {
        while !budget.is_spent() && self.by_key.pop_first().is_some() {
            _ = (self.field_expiries.pop_first(), self.by_field_expiry.pop_first());
            budget.spend(80);
        }
        self.vectors.pop_if(|(_, vectors)| vectors.drain(budget));
        while self.segments.pop_if(|segment| segment.drain(budget)).is_some() {}
        self.by_key.is_empty() && self.vectors.is_empty() && self.segments.is_empty()
    }

    pub(crate) fn find(&self, key: &[u8]) -> Option<DocId> {
        let hash = self.hash(key);
        let equal = self.by_key.range((hash, DocId(0))..).take_while(|it| it.0 == hash);
        equal.map(|it| it.1).find(|id| self.key(*id) == key)
    }

    pub(crate) fn key(&self, id: DocId) -> &[u8] {
        self.segments[id.slot()].key(id.local())
    }

    pub(crate) fn vectors_of(&self, field: usize) -> &VectorIndex {
        &self.vectors.iter().find(|it| it.0 == field).expect("the parser has checked the type").1
    }

    fn hash(&self, key: &[u8]) -> u32 {
        xxhash_rust::xxh3::xxh3_64_with_seed(key, self.seed) as u32
    }

    fn add(
        &mut self,
        source: &dyn Source,
        key: &[u8],
        new: &Extract,
        cause: Cause,
        budget: &mut Budget,
    ) {
        let slot = *self.open_slot.get_or_insert_with(|| {
            self.segments.iter().position(|it| it.len() == 0).unwrap_or_else(|| {
                self.segments.push(Segment::default());
                self.segments.len() - 1
            })
        });
        let segment = &mut self.segments[slot];
        let (id, before) = (DocId::new(slot, segment.len()), segment.bytes);
        segment.push(&self.schema, key, new);
        self.segment_bytes += segment.bytes - before;
        budget.spend(segment.bytes - before);
        self.unfinished = Some((slot, Place::default()));
        if cause == Cause::Compaction {
            self.compaction_debt = self.compaction_debt.saturating_sub(new.size(key));
        } else if self.garbage_bytes() > 0 {
            self.compaction_debt = (LIVE_PER_REMOVED + 1) * new.size(key);
        }
        self.tagged_keys += usize::from(key.contains(&b'{'));
        self.by_key.insert((self.hash(key), id));
        self.set_field_expiry(id, new.field_expires_at_ms);
        for ((field, vectors), range) in self.vectors.iter_mut().zip(&new.vectors) {
            vectors.add(id, &new.floats[range.clone()]);
            if cause != Cause::Backfill {
                vectors.assign_queued(
                    &VectorReader::new(&self.schema, *field, &self.segments, source),
                    budget,
                );
            }
        }
    }

    fn remove(&mut self, key: &[u8], id: DocId) {
        self.by_key.remove(&(self.hash(key), id));
        self.set_field_expiry(id, None);
        self.version += 1;
        let segment = &mut self.segments[id.slot()];
        self.removed_bytes += segment.remove(id.local(), self.version);
        self.total_length -= f64::from(segment.norms[id.local()].length);
        self.has_waste |= self.garbage_bytes() > 0 || self.is_wasteful(&self.segments[id.slot()]);
        self.tagged_keys -= usize::from(key.contains(&b'{'));
        self.vectors.iter_mut().for_each(|(_, vectors)| vectors.remove(id));
    }

    fn set_field_expiry(&mut self, id: DocId, at_ms: Option<i64>) {
        if let Some(old_ms) = self.field_expiries.remove(&id) {
            self.by_field_expiry.remove(&(old_ms, id));
        }
        if let Some(at_ms) = at_ms {
            self.field_expiries.insert(id, at_ms);
            self.by_field_expiry.insert((at_ms, id));
        }
    }

    /// Takes one step. False if there is none to take now.
    fn compact(&mut self, source: &dyn Source, budget: &mut Budget) -> bool {
        let Some((slot, local)) =
            self.compaction.take().or_else(|| Some((self.most_wasteful()?, 0)))
        else {
            self.has_waste = self.segments.iter().any(|it| self.is_wasteful(it));
            return false;
        };
        self.open_slot.take_if(|open| *open == slot);
        let segment = &mut self.segments[slot];
        if let Some(live) = (local..segment.len()).find(|it| segment.states[*it].removed_at == LIVE)
        {
            let key = segment.key(live).to_vec();
            self.compaction = Some((slot, live + 1));
            self.update(source, &key, Cause::Compaction, budget);
        } else if !segment.is_pinned() && segment.drain(budget) {
            self.removed_bytes -= segment.removed_bytes;
            self.segment_bytes -= std::mem::take(segment).bytes;
            self.vectors.iter_mut().for_each(|(_, vectors)| vectors.free_slot(slot));
        }
        true
    }

    fn most_wasteful(&self) -> Option<usize> {
        let is_due =
            |it: &Segment| self.is_wasteful(it) && !(it.removed == it.len() && it.is_pinned());
        let due = self.segments.iter().enumerate().filter(|(_, it)| is_due(it));
        due.max_by_key(|(_, it)| 1024 * it.removed_bytes / it.bytes).map(|(slot, _)| slot)
    }

    /// Compaction is cheaper the longer it waits, so without garbage it waits for half a segment.
    fn is_wasteful(&self, segment: &Segment) -> bool {
        let live_per_removed = if self.garbage_bytes() > 0 { LIVE_PER_REMOVED } else { 1 };
        excess_waste(segment.bytes, segment.removed_bytes, live_per_removed) > 0
    }
}

fn excess_waste(bytes: usize, removed_bytes: usize, live_per_removed: usize) -> usize {
    removed_bytes.saturating_sub(WASTE_BYTES_MIN.max((bytes - removed_bytes) / live_per_removed))
}

/// Reads the full vectors of a field, which only the keys have.
pub(crate) struct VectorReader<'a> {
    schema: &'a Schema,
    field: usize,
    segments: &'a [Segment],
    source: &'a dyn Source,
}

impl<'a> VectorReader<'a> {
    pub(crate) fn new(
        schema: &'a Schema,
        field: usize,
        segments: &'a [Segment],
        source: &'a dyn Source,
    ) -> VectorReader<'a> {
        VectorReader { schema, field, segments, source }
    }

    /// Leaves `out` empty if the key has changed and has no vector now.
    pub(crate) fn read(&self, id: DocId, kind: &VectorField, out: &mut Vec<f32>) {
        out.clear();
        let identifier = &self.schema.fields[self.field].identifier;
        self.source.read(
            self.segments[id.slot()].key(id.local()),
            self.schema.key_type,
            &mut |document| {
                if !document.vectors(identifier, kind, out) {
                    out.clear();
                }
            },
        );
    }

    /// `None` if the document has no vector within the query's radius.
    pub(crate) fn distance(
        &self,
        id: DocId,
        query: &VectorQuery,
        buffers: &mut Buffers,
    ) -> Option<f64> {
        let identifier = &self.schema.fields[self.field].identifier;
        let (key, mut distance) = (self.segments[id.slot()].key(id.local()), None);
        self.source.read(key, self.schema.key_type, &mut |document| {
            distance = query.distance((document, identifier), buffers)
        });
        distance
    }

    /// Prefetches the vectors of at most 16 documents.
    pub(crate) fn prefetch(&self, ids: impl Iterator<Item = DocId>) {
        let keys = ids.take(16).map(|id| self.segments[id.slot()].key(id.local()));
        self.source.prefetch(
            &keys.collect::<smallvec::SmallVec<_, 16>>(),
            &self.schema.fields[self.field].identifier,
        );
    }
}
