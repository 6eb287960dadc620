//! Hashes whose fields may expire. They are a type of their own, so that other hashes pay nothing
//! for them (`docs/adr/0036`).
//!
//! Invariant: each member of `deadlines` is a field, and its score is a whole number of
//! milliseconds up to [`DEADLINE_MS_MAX`].

use std::ops::Bound;

use super::limits::EncodingLimits;
use super::walk::Piece;
use super::{Hash, HashRef, ZSet, pick};
use crate::codec::{DecodeError, Reader, put_bytes};
use crate::defrag::relocate_fields;
use crate::hash::Hasher64;
use crate::rng::Rng;
use crate::table::alloc_size;

/// The latest deadline that Redis stores. A double holds it exactly.
pub(crate) const DEADLINE_MS_MAX: i64 = (1 << 48) - 1;

/// The ordinal of a checkpoint's pieces that hold deadlines.
pub(crate) const DEADLINES_ORDINAL: u64 = 1;

/// A hash with per-field expiry times (deadlines). Stored boxed.
pub struct ExpiringHash {
    fields: Hash,
    deadlines: ZSet,
    /// The deadlines as they were when the snapshot began, if they were packed then.
    snapshot_deadlines: Option<Box<Piece>>,
}

impl ExpiringHash {
    pub fn new(fields: Hash) -> ExpiringHash {
        ExpiringHash { fields, deadlines: ZSet::new(), snapshot_deadlines: None }
    }

    /// No field may have a deadline.
    pub(crate) fn into_fields(self) -> Hash {
        assert!(self.deadlines.is_empty(), "a plain hash has no deadlines");
        self.fields
    }

    /// All fields, including expired ones.
    pub fn fields(&self) -> &Hash {
        &self.fields
    }

    /// The fields that expire, with their deadlines as scores.
    pub fn deadlines(&self) -> &ZSet {
        &self.deadlines
    }

    pub fn deadline_ms(&self, field: &[u8]) -> Option<i64> {
        self.deadlines.score(field).map(|at_ms| at_ms as i64)
    }

    /// The field that expires first.
    pub fn earliest(&self) -> Option<(&[u8], i64)> {
        self.deadlines.iter().next().map(|(field, at_ms)| (field, at_ms as i64))
    }

    /// The unexpired fields.
    pub fn live(&self, now_ms: i64) -> LiveFields<'_> {
        let has_expired = self.earliest().is_some_and(|(_, at_ms)| at_ms < now_ms);
        let hidden_before_ms = has_expired.then_some(now_ms);
        LiveFields { fields: self.fields.view(), expiring: Some(self), hidden_before_ms }
    }

    /// The name that OBJECT ENCODING reports.
    pub fn encoding(&self) -> &'static str {
        match self.fields.encoding() {
            "listpack" => "listpackex",
            other => other,
        }
    }

    /// For setting fields, which keep their deadlines. Deletion is [`ExpiringHash::delete`].
    pub(crate) fn fields_mut(&mut self) -> &mut Hash {
        &mut self.fields
    }

    /// Deletes a field; true if it was there.
    pub fn delete(&mut self, field: &[u8]) -> bool {
        self.persist(field);
        self.fields.delete(field)
    }

    /// False if the field is absent or the time is out of range.
    pub(crate) fn set_deadline(
        &mut self,
        field: &[u8],
        at_ms: i64,
        limits: &EncodingLimits,
        hasher: &Hasher64,
    ) -> bool {
        let fits = (0..=DEADLINE_MS_MAX).contains(&at_ms) && self.fields.contains(field);
        if fits {
            self.deadlines.set(field, at_ms as f64, limits, hasher);
        }
        fits
    }

    /// Removes a field's deadline; true if it had one.
    pub fn persist(&mut self, field: &[u8]) -> bool {
        self.deadlines.remove(field).is_some()
    }

    /// Reads `count` serialized deadlines, each for a field that has none yet.
    pub(crate) fn read_deadlines(
        &mut self,
        count: u64,
        reader: &mut Reader<'_>,
        limits: &EncodingLimits,
        hasher: &Hasher64,
    ) -> Result<(), DecodeError> {
        for _ in 0..count {
            let (offset, len) = (reader.offset(), self.deadlines.len());
            let at_ms = reader.score()? as i64;
            self.set_deadline(reader.bytes()?, at_ms, limits, hasher);
            if self.deadlines.len() == len {
                return Err(DecodeError::Malformed { offset });
            }
        }
        Ok(())
    }

    /// Size of its allocations, with its own box.
    #[inline(never)]
    pub fn memory_bytes(&self) -> usize {
        alloc_size(size_of::<Self>()) + self.fields.memory_bytes() + self.deadlines.memory_bytes()
    }

    /// Fields and deadlines.
    pub fn element_count(&self) -> usize {
        self.fields.len() + self.deadlines.len()
    }

    /// Frees about `max` elements of a discarded value. Returns true once empty.
    pub fn drain_slice(&mut self, max: usize) -> bool {
        if self.fields.is_empty() {
            return self.deadlines.drain_slice(max);
        }
        self.fields.drain_slice(max);
        false
    }

    /// Begins a snapshot iteration. Returns false, and does nothing, if the fields are packed.
    pub(crate) fn begin_walk(&mut self) -> bool {
        let has_begun = self.fields.begin_walk();
        if has_begun && !self.deadlines.begin_walk() {
            let piece = self.snapshot_deadlines.insert(Box::default());
            for (field, at_ms) in self.deadlines.iter() {
                piece.elements += 1;
                piece.bytes.extend_from_slice(&at_ms.to_le_bytes());
                put_bytes(&mut piece.bytes, field);
            }
        }
        has_begun
    }

    /// Yields all fields, then all deadlines. A walk that began on the plain hash has no deadlines.
    pub(crate) fn next_piece(&mut self) -> Option<Piece> {
        self.fields.next_piece().or_else(|| {
            let snapshot = self.snapshot_deadlines.take().map(|piece| *piece);
            let piece = snapshot.or_else(|| self.deadlines.next_piece())?;
            Some(Piece { ordinal: DEADLINES_ORDINAL, ..piece })
        })
    }

    pub(crate) fn end_walk(&mut self) {
        self.fields.end_walk();
        self.deadlines.end_walk();
        self.snapshot_deadlines = None;
    }
}

impl Clone for ExpiringHash {
    fn clone(&self) -> ExpiringHash {
        ExpiringHash {
            fields: self.fields.clone(),
            deadlines: self.deadlines.clone(),
            snapshot_deadlines: None,
        }
    }
}

/// A read view of a hash of either type, which hides expired fields.
#[derive(Clone, Copy)]
pub struct LiveFields<'a> {
    fields: HashRef<'a>,
    expiring: Option<&'a ExpiringHash>,
    /// `None` where no field is hidden.
    hidden_before_ms: Option<i64>,
}

type Pair<'a> = (&'a [u8], &'a [u8]);

impl<'a> From<HashRef<'a>> for LiveFields<'a> {
    fn from(fields: HashRef<'a>) -> Self {
        LiveFields { fields, expiring: None, hidden_before_ms: None }
    }
}

impl<'a> LiveFields<'a> {
    pub fn len(self) -> usize {
        let hidden = self.expiring.zip(self.hidden_before_ms).map_or(0, |(hash, now_ms)| {
            hash.deadlines.ranks_by_score(Bound::Unbounded, Bound::Excluded(now_ms as f64)).len()
        });
        self.fields.len() - hidden
    }

    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    #[inline]
    pub fn get(self, field: &[u8]) -> Option<&'a [u8]> {
        self.fields.get(field).filter(|_| self.is_live(field))
    }

    pub fn deadline_ms(self, field: &[u8]) -> Option<i64> {
        self.expiring?.deadline_ms(field)
    }

    /// The earliest deadline of the unexpired fields.
    pub(crate) fn next_deadline_ms(self) -> Option<i64> {
        let (deadlines, hidden) = (&self.expiring?.deadlines, self.fields.len() - self.len());
        deadlines.range(hidden..deadlines.len()).next().map(|(_, at_ms)| at_ms as i64)
    }

    pub fn iter(self) -> impl Iterator<Item = Pair<'a>> {
        self.fields.iter().filter(move |(field, _)| self.is_live(field))
    }

    /// As [`HashRef::scan`].
    pub fn scan(self, cursor: u64, at_least: usize, mut visit: impl FnMut(&[u8], &[u8])) -> u64 {
        self.fields.scan(cursor, at_least, |field, value| {
            if self.is_live(field) {
                visit(field, value);
            }
        })
    }

    /// A function that chooses a pair by random bits.
    pub(crate) fn chooser(self) -> impl Fn(u64) -> Option<Pair<'a>> {
        // Rejection sampling would be slow if nearly all fields have expired.
        let live_pairs: Option<Vec<_>> =
            (self.len() * 16 < self.fields.len()).then(|| self.iter().collect());
        move |bits| match &live_pairs {
            Some(pairs) => pairs.get(pick(bits, pairs.len())).copied(),
            None => {
                let mut rng = Rng::new(bits);
                let draws = std::iter::once(bits).chain(std::iter::repeat_with(|| rng.next_u64()));
                draws.map_while(|bits| self.fields.random(bits)).find(|pair| self.is_live(pair.0))
            }
        }
    }

    #[inline]
    fn is_live(self, field: &[u8]) -> bool {
        let Some(now_ms) = self.hidden_before_ms else { return true };
        self.deadline_ms(field).is_none_or(|at_ms| at_ms >= now_ms)
    }
}

relocate_fields!(ExpiringHash: fields, deadlines);
