//! A bounded group of documents, with its own dictionaries and columns.
//!
//! Invariant: every posting list and column is in the order of the documents.

use std::cell::OnceCell;

use std::sync::Arc;

use smallvec::SmallVec;

use super::dictionary::{Dictionary, head, post};
use super::extract::Extract;
use crate::Budget;
use crate::limits::{PIECE_BYTES, SEGMENT_BYTES_MAX, SEGMENT_DOCUMENTS_MAX};
use crate::rows::{Cell, Cells};
use crate::schema::{Field, FieldKind, Flag, Schema};
use crate::shape::Shape;
use crate::source::Point;
use crate::tokens::{Token, is_word_byte, phonetic_code, stem, words};
use crate::vector::prefetch;

pub(crate) const LIVE: u64 = u64::MAX;

const BLOCK_DOCUMENTS: usize = 64;

/// As in Redis, so many positions lie between two elements of a JSON array.
const VALUE_GAP: u32 = 99;
const POSITION_MAX: u32 = (1 << 24) - 1;

/// A segment's slot (its index in the list of segments), and a position in the segment.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct DocId(pub u32);

#[derive(Default)]
pub(crate) struct Segment {
    /// Each running query holds a clone, which keeps the segment from being freed.
    pub pin: Arc<()>,
    keys: Vec<u8>,
    key_ends: Vec<u32>,
    /// The first distinctive bytes of each key. They decide most ties.
    pub ordinals: Vec<u64>,
    /// For each block of documents.
    min_ordinals: Vec<u64>,
    pub states: Vec<State>,
    pub norms: Vec<Norms>,
    /// The lengths in `norms` as bfloat16. Scoring a tag reads only these, from fewer cache lines.
    pub(super) lengths: Vec<u16>,
    pub terms: Dictionary<Postings>,
    /// By field.
    pub columns: Vec<Column>,
    pub removed: usize,
    first_expiry_ms: Option<i64>,
    pub bytes: usize,
    /// The share of the removed documents in `bytes`.
    pub removed_bytes: usize,
    /// The [`Extract::size`] of each document, and the sum for the live ones.
    sizes: Vec<u32>,
    live_size: usize,
}

pub(crate) struct State {
    /// The index's version, or [`LIVE`].
    pub removed_at: u64,
    expires_at_ms: i64,
    fingerprint: u64,
}

#[derive(Clone, Copy, Default)]
pub(crate) struct Norms {
    /// The weighted number of terms, and the count of the most frequent one.
    pub length: f32,
    pub top_frequency: f32,
    pub score: f32,
}

/// The occurrences of a word, and of the words that have it as their stem or sound.
#[derive(Default)]
pub(crate) struct Postings {
    pub occurrences: SmallVec<Occurrence, 2>,
    pub documents: u16,
    pub has_derived: bool,
    /// The position of the word's own stem, plus one. 0 while it is unknown.
    stem: u32,
}

#[derive(Clone, Copy)]
pub(crate) struct Occurrence {
    pub doc: u16,
    /// The document's length in bfloat16, which saves scoring a cache miss. 0 if it was unknown.
    pub length: u16,
    /// From the top: 7 bits of text field, 24 of position, and whether the word is derived.
    bits: u32,
}

/// Only the parts for the field's type are used.
#[derive(Default)]
pub(crate) struct Column {
    pub tags: Dictionary<SmallVec<u16, 8>>,
    /// The document of each number, point or shape.
    pub docs: Vec<u16>,
    pub numbers: Vec<f64>,
    pub points: Vec<Point>,
    pub shapes: Vec<Shape>,
    /// Positions of the older `numbers`, by value. The first query sorts them.
    pub by_value: OnceCell<Vec<u16>>,
    pub missing: Vec<u16>,
}

/// The start of the next piece of a document.
#[derive(Clone, Copy, Default)]
pub(crate) struct Place {
    /// In bytes: the start of a cell, and the part of its text that is done.
    cell: usize,
    offset: usize,
    field: usize,
    /// In words: the start of the field in the document, and the position in the field.
    field_start: u32,
    position: u32,
}

/// The moment at which a query sees the documents.
#[derive(Clone, Copy)]
pub(crate) struct Snapshot {
    pub version: u64,
    pub now_ms: i64,
}

impl DocId {
    pub(crate) fn new(slot: usize, local: usize) -> DocId {
        DocId((slot * SEGMENT_DOCUMENTS_MAX + local) as u32)
    }

    pub(crate) fn slot(self) -> usize {
        self.0 as usize / SEGMENT_DOCUMENTS_MAX
    }

    pub(crate) fn local(self) -> usize {
        self.0 as usize % SEGMENT_DOCUMENTS_MAX
    }
}

impl Occurrence {
    /// The number among the TEXT fields.
    pub(crate) fn field(self) -> usize {
        (self.bits >> 25) as usize
    }

    /// As in Redis, it counts on from one field to the next, so a phrase may span two.
    pub(crate) fn position(self) -> u64 {
        u64::from(self.bits >> 1 & POSITION_MAX)
    }

    /// Whether the term is the stem or phonetic code of the word in the text.
    pub(crate) fn is_derived(self) -> bool {
        self.bits & 1 == 1
    }
}

impl Postings {
    /// Returns the growth in bytes.
    fn add(&mut self, at: Occurrence) -> usize {
        self.documents += u16::from(self.occurrences.last().is_none_or(|last| last.doc != at.doc));
        self.has_derived |= at.is_derived();
        post(&mut self.occurrences, at)
    }
}

impl Segment {
    pub(crate) fn len(&self) -> usize {
        self.states.len()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.len() == SEGMENT_DOCUMENTS_MAX || self.bytes >= SEGMENT_BYTES_MAX
    }

    pub(crate) fn is_pinned(&self) -> bool {
        Arc::strong_count(&self.pin) > 1
    }

    pub(crate) fn key(&self, doc: usize) -> &[u8] {
        &self.keys[doc.checked_sub(1).map_or(0, |before| self.key_ends[before]) as usize
            ..self.key_ends[doc] as usize]
    }

    /// Prefetches the ordinal of a document, and the position of its key.
    pub(crate) fn prefetch_document(&self, doc: usize) {
        prefetch(&self.ordinals[doc..=doc]);
        prefetch(&self.key_ends[doc..=doc]);
    }

    /// A lower bound on a document's ordinal.
    pub(crate) fn min_ordinal(&self, doc: u16) -> u64 {
        self.min_ordinals[usize::from(doc) / BLOCK_DOCUMENTS]
    }

    pub(crate) fn is_visible(&self, doc: usize, at: Snapshot) -> bool {
        self.states[doc].removed_at > at.version && self.states[doc].expires_at_ms >= at.now_ms
    }

    pub(crate) fn has_expired(&self, now_ms: i64) -> bool {
        self.first_expiry_ms.is_some_and(|at_ms| at_ms < now_ms)
    }

    /// Takes the new expiry. False if anything else has changed.
    pub(super) fn refresh(&mut self, doc: usize, new: &Extract) -> bool {
        let is_same = self.states[doc].fingerprint == new.fingerprint;
        if is_same {
            self.states[doc].expires_at_ms = new.expires_at_ms;
            self.first_expiry_ms =
                Some(self.first_expiry_ms.unwrap_or(i64::MAX).min(new.expires_at_ms));
        }
        is_same
    }

    /// Appends a document without its values, which [`Segment::fill`] adds.
    pub(super) fn push(&mut self, schema: &Schema, key: &[u8], new: &Extract) {
        let (doc, capacity) = (self.len(), self.keys.capacity());
        self.keys.extend_from_slice(key);
        let prefix_len = if let [prefix] = &schema.prefixes[..] { prefix.len() } else { 0 };
        let ordinal = head(&key[prefix_len..]);
        match self.min_ordinals.get_mut(doc / BLOCK_DOCUMENTS) {
            Some(min) => *min = ordinal.min(*min),
            None => self.bytes += push(&mut self.min_ordinals, ordinal),
        }
        self.bytes += self.keys.capacity() - capacity
            + push(&mut self.key_ends, self.keys.len() as u32)
            + push(&mut self.ordinals, ordinal)
            + push(&mut self.sizes, new.size(key) as u32)
            + push(&mut self.norms, Norms { score: new.score, ..Norms::default() })
            + push(&mut self.lengths, 0)
            + push(
                &mut self.states,
                State { removed_at: LIVE, expires_at_ms: 0, fingerprint: new.fingerprint },
            )
            + size_of::<Column>() * (schema.fields.len() - self.columns.len());
        self.columns.resize_with(schema.fields.len(), Column::default);
        self.live_size += new.size(key);
        self.refresh(doc, new);
    }

    /// Marks a document as removed. Returns its estimated share of `bytes`.
    pub(super) fn remove(&mut self, doc: usize, version: u64) -> usize {
        let size = self.sizes[doc] as usize;
        let share = (self.bytes - self.removed_bytes) * size / self.live_size;
        self.states[doc].removed_at = version;
        self.removed += 1;
        self.removed_bytes += share;
        self.live_size -= size;
        share
    }

    /// Indexes the next piece of the last document. Returns true after its last piece.
    pub(super) fn fill(&mut self, schema: &Schema, new: &Extract, cursor: &mut Place) -> bool {
        let doc = self.len() - 1;
        let start = cursor.cell + cursor.offset;
        let mut found = Vec::new();
        let mut cells = Cells(&new.cells[cursor.cell..]);
        while cursor.cell + cursor.offset < start + PIECE_BYTES
            && let Some(cell) = cells.next()
        {
            let (field, column) = (&schema.fields[cursor.field], &mut self.columns[cursor.field]);
            let (text, rest) = split_piece(field, &cell.text()[cursor.offset..]);
            match (&field.kind, cell) {
                (FieldKind::Text { weight }, Cell::Text(all)) => {
                    let number = u32::from(field.text_number.unwrap_or(0));
                    let empty = (all.is_empty() && field.has(Flag::IndexEmpty)).then(Token::new);
                    for word in
                        words(text).filter(|word| !schema.stopwords.contains(word)).chain(empty)
                    {
                        let position = POSITION_MAX.min(cursor.field_start + cursor.position);
                        found.push((word, number << 25 | position << 1));
                        self.norms[doc].length += weight;
                        self.lengths[doc] = (self.norms[doc].length.to_bits() >> 16) as u16;
                        cursor.position += 1;
                    }
                }
                (_, Cell::Missing) if cursor.position == 0 && field.has(Flag::IndexMissing) => {
                    self.bytes += push(&mut column.missing, doc as u16)
                }
                (_, Cell::Text(_)) => self.bytes += column.add(field, doc as u16, Cell::Text(text)),
                _ => self.bytes += column.add(field, doc as u16, cell),
            }
            let next = Place { cell: new.cells.len() - cells.0.len(), offset: 0, ..*cursor };
            *cursor = match (rest, cell) {
                (Some(rest), _) => Place { offset: cell.text().len() - rest.len(), ..*cursor },
                (_, Cell::Missing) => {
                    let len =
                        field.text_number.map_or(0, |_| cursor.position.saturating_sub(VALUE_GAP));
                    let field_start = cursor.field_start + len;
                    Place { field: cursor.field + 1, field_start, position: 0, ..next }
                }
                _ => Place { position: cursor.position + VALUE_GAP, ..next },
            };
        }
        let is_last = cursor.cell == new.cells.len();
        let length = if is_last { self.length_bf16(doc as u16) } else { 0 };
        for (word, bits) in found {
            self.add_word(schema, new, &word, Occurrence { doc: doc as u16, length, bits });
        }
        is_last
    }

    /// A document's length for scores. `cached` is that of an occurrence, or 0.
    #[inline]
    pub(crate) fn length(&self, doc: u16, cached: u16) -> f32 {
        f32::from_bits(u32::from(if cached == 0 { self.length_bf16(doc) } else { cached }) << 16)
    }

    fn length_bf16(&self, doc: u16) -> u16 {
        self.lengths[usize::from(doc)]
    }

    /// Frees the dictionaries. Returns true once they are empty.
    pub(super) fn drain(&mut self, budget: &mut Budget) -> bool {
        while !budget.is_spent() {
            budget.spend(100);
            if !self.terms.pop() && self.columns.iter_mut().all(|it| !it.tags.pop()) {
                budget.spend(self.len());
                return true;
            }
        }
        false
    }

    fn add_word(&mut self, schema: &Schema, new: &Extract, word: &[u8], occurrence: Occurrence) {
        let Segment { terms, norms, bytes, .. } = self;
        let (field, term) = (schema.text_field(occurrence.field()), terms.intern(word, bytes));
        *bytes += terms[term].add(occurrence);
        let repeats = terms[term]
            .occurrences
            .iter()
            .rev()
            .take(256)
            .take_while(|it| it.doc == occurrence.doc);
        let top = &mut norms[usize::from(occurrence.doc)].top_frequency;
        *top = top.max(repeats.count() as f32 * schema.text_fields[occurrence.field()].1);
        if field.is_phonetic
            && let Some(sound) = phonetic_code(word)
        {
            let sound = terms.intern(&sound, bytes);
            *bytes += terms[sound].add(Occurrence { bits: occurrence.bits | 1, ..occurrence });
        }
        if field.has(Flag::NoStem) {
            return;
        }
        if terms[term].stem == 0 || schema.language_field.is_some() {
            terms[term].stem = 1 + terms
                .intern(&stem(word, new.language.unwrap_or(schema.language)), bytes)
                as u32;
        }
        let stem = terms[term].stem as usize - 1;
        if stem != term {
            *bytes += terms[stem].add(Occurrence { bits: occurrence.bits | 1, ..occurrence });
        }
    }
}

impl Column {
    /// The positions of a document's numbers, points or shapes.
    pub(crate) fn range_of(&self, doc: u16) -> std::ops::Range<usize> {
        let at = usize::from(doc);
        // Usually every document has one value.
        let is_dense = self.docs.get(at) == Some(&doc) && (at == 0 || self.docs[at - 1] < doc);
        let start = if is_dense { at } else { self.docs.partition_point(|it| *it < doc) };
        start..start + self.docs[start..].iter().take_while(|it| **it == doc).count()
    }

    /// Returns the growth in bytes.
    fn add(&mut self, field: &Field, doc: u16, cell: Cell<'_>) -> usize {
        match (&field.kind, cell) {
            (_, Cell::Number(number)) => {
                if (self.numbers.len() + 1).is_multiple_of(SEGMENT_DOCUMENTS_MAX / 16) {
                    self.by_value.take();
                }
                push(&mut self.docs, doc) + push(&mut self.numbers, number) + size_of::<u16>()
            }
            (FieldKind::Geo, Cell::Text(text)) => Point::parse(text)
                .map_or(0, |point| push(&mut self.docs, doc) + push(&mut self.points, point)),
            (FieldKind::GeoShape { is_flat }, Cell::Text(text)) => Shape::parse(text, *is_flat)
                .map_or(0, |it| {
                    it.heap_bytes() + push(&mut self.docs, doc) + push(&mut self.shapes, it)
                }),
            (FieldKind::Tag { separator }, Cell::Text(text)) => {
                let tags = text
                    .split(|byte| Some(*byte) == *separator)
                    .map(|tag| if separator.is_some() { tag.trim_ascii() } else { tag });
                let mut bytes = 0;
                for tag in tags.filter(|tag| !tag.is_empty() || field.has(Flag::IndexEmpty)) {
                    let at = self.tags.intern(&field.normalize_tag(tag), &mut bytes);
                    let list = &mut self.tags[at];
                    if list.last() != Some(&doc) {
                        bytes += post(list, doc);
                    }
                }
                bytes
            }
            _ => 0,
        }
    }
}

/// Returns the growth in bytes.
pub(crate) fn push<T>(list: &mut Vec<T>, item: T) -> usize {
    let before = list.capacity();
    list.push(item);
    (list.capacity() - before) * size_of::<T>()
}

/// Splits a text around the first separator of words or tags after [`PIECE_BYTES`].
fn split_piece<'a>(field: &Field, text: &'a [u8]) -> (&'a [u8], Option<&'a [u8]>) {
    let end = (PIECE_BYTES..text.len()).find(|&at| match field.kind {
        FieldKind::Tag { separator } => Some(text[at]) == separator,
        FieldKind::Text { .. } => {
            let backslashes = text[..at].iter().rev().take_while(|it| **it == b'\\');
            !is_word_byte(text[at]) && backslashes.count() % 2 == 0
        }
        _ => false,
    });
    end.map_or((text, None), |end| (&text[..end], Some(&text[end + 1..])))
}
