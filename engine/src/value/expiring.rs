//! Hashes and sets whose parts may expire. They are types of their own, so that other hashes and
//! sets pay nothing for them (`docs/adr/0036`). A *part* is a field or a member.
//!
//! Invariant: each member of `deadlines` is a part, and its score is a whole number of
//! milliseconds up to [`DEADLINE_MS_MAX`].

mod live;

pub use live::{LiveFields, LiveMembers};

use super::limits::EncodingLimits;
use super::walk::Piece;
use super::{Hash, Set, ZSet};
use crate::codec::{DecodeError, Reader, put_bytes};
use crate::defrag::relocate_fields;
use crate::hash::Hasher64;
use crate::table::alloc_size;

/// The latest deadline that Redis stores. A double holds it exactly.
pub(crate) const DEADLINE_MS_MAX: i64 = (1 << 48) - 1;

/// The ordinal of a checkpoint's pieces that hold deadlines.
pub(crate) const DEADLINES_ORDINAL: u64 = 1;

pub type ExpiringHash = Expiring<Hash>;
pub type ExpiringSet = Expiring<Set>;

/// A collection with an expiry time (a deadline) for some of its parts. Stored boxed.
pub struct Expiring<C> {
    plain: C,
    deadlines: ZSet,
    /// The deadlines as they were when the snapshot began, if they were packed then.
    snapshot_deadlines: Option<Box<Piece>>,
}

/// A collection whose parts have names. The methods are those of [`Hash`] and [`Set`].
pub trait Named: Clone {
    fn part_count(&self) -> usize;
    fn has_part(&self, name: &[u8]) -> bool;
    fn remove_part(&mut self, name: &[u8]) -> bool;
    fn encoding(&self) -> &'static str;
    fn memory_bytes(&self) -> usize;
    fn drain_slice(&mut self, max: usize) -> bool;
    fn begin_walk(&mut self) -> bool;
    fn next_piece(&mut self) -> Option<Piece>;
    fn end_walk(&mut self);
}

macro_rules! impl_named {
    ($type:ty, $remove:ident) => {
        impl Named for $type {
            fn part_count(&self) -> usize {
                self.len()
            }
            fn has_part(&self, name: &[u8]) -> bool {
                self.contains(name)
            }
            fn remove_part(&mut self, name: &[u8]) -> bool {
                self.$remove(name)
            }
            fn encoding(&self) -> &'static str {
                self.encoding()
            }
            fn memory_bytes(&self) -> usize {
                self.memory_bytes()
            }
            fn drain_slice(&mut self, max: usize) -> bool {
                self.drain_slice(max)
            }
            fn begin_walk(&mut self) -> bool {
                self.begin_walk()
            }
            fn next_piece(&mut self) -> Option<Piece> {
                self.next_piece()
            }
            fn end_walk(&mut self) {
                self.end_walk()
            }
        }
    };
}
impl_named!(Hash, delete);
impl_named!(Set, remove);

impl<C: Named> Expiring<C> {
    pub fn new(plain: C) -> Self {
        Expiring { plain, deadlines: ZSet::new(), snapshot_deadlines: None }
    }

    /// No part may have a deadline.
    pub(crate) fn into_plain(self) -> C {
        assert!(self.deadlines.is_empty(), "a plain collection has no deadlines");
        self.plain
    }

    /// All parts, including expired ones.
    pub fn plain(&self) -> &C {
        &self.plain
    }

    /// The parts that expire, with their deadlines as scores.
    pub fn deadlines(&self) -> &ZSet {
        &self.deadlines
    }

    pub fn deadline_ms(&self, name: &[u8]) -> Option<i64> {
        self.deadlines.score(name).map(|at_ms| at_ms as i64)
    }

    /// The part that expires first.
    pub fn earliest(&self) -> Option<(&[u8], i64)> {
        self.deadlines.iter().next().map(|(name, at_ms)| (name, at_ms as i64))
    }

    /// The name that OBJECT ENCODING reports.
    pub fn encoding(&self) -> &'static str {
        match self.plain.encoding() {
            "hashtable" => "hashtable",
            _ => "listpackex",
        }
    }

    /// For adding and setting parts, which keep their deadlines. Deletion is [`Expiring::delete`].
    pub(crate) fn plain_mut(&mut self) -> &mut C {
        &mut self.plain
    }

    /// Deletes a part; true if it was there.
    pub fn delete(&mut self, name: &[u8]) -> bool {
        self.persist(name);
        self.plain.remove_part(name)
    }

    /// False if the part is absent or the time is out of range.
    pub(crate) fn set_deadline(
        &mut self,
        name: &[u8],
        at_ms: i64,
        limits: &EncodingLimits,
        hasher: &Hasher64,
    ) -> bool {
        let fits = (0..=DEADLINE_MS_MAX).contains(&at_ms) && self.plain.has_part(name);
        if fits {
            self.deadlines.set(name, at_ms as f64, limits, hasher);
        }
        fits
    }

    /// Removes a part's deadline; true if it had one.
    pub fn persist(&mut self, name: &[u8]) -> bool {
        self.deadlines.remove(name).is_some()
    }

    /// Reads `count` serialized deadlines, each for a part that has none yet.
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
        alloc_size(size_of::<Self>()) + self.plain.memory_bytes() + self.deadlines.memory_bytes()
    }

    /// Parts and deadlines.
    pub fn element_count(&self) -> usize {
        self.plain.part_count() + self.deadlines.len()
    }

    /// The elements that are left in a partly freed value.
    pub(crate) fn undrained(&self) -> usize {
        self.plain.part_count() + self.deadlines.undrained()
    }

    /// Frees about `max` elements of a discarded value. Returns true once empty.
    pub fn drain_slice(&mut self, max: usize) -> bool {
        if self.plain.part_count() == 0 {
            return self.deadlines.drain_slice(max);
        }
        self.plain.drain_slice(max);
        false
    }

    /// Begins a snapshot iteration. Returns false, and does nothing, if the parts are packed.
    pub(crate) fn begin_walk(&mut self) -> bool {
        let has_begun = self.plain.begin_walk();
        if has_begun && !self.deadlines.begin_walk() {
            let piece = self.snapshot_deadlines.insert(Box::default());
            for (name, at_ms) in self.deadlines.iter() {
                piece.elements += 1;
                piece.bytes.extend_from_slice(&at_ms.to_le_bytes());
                put_bytes(&mut piece.bytes, name);
            }
        }
        has_begun
    }

    /// Yields all parts, then all deadlines. A walk that began on the plain type has no deadlines.
    pub(crate) fn next_piece(&mut self) -> Option<Piece> {
        self.plain.next_piece().or_else(|| {
            let snapshot = self.snapshot_deadlines.take().map(|piece| *piece);
            let piece = snapshot.or_else(|| self.deadlines.next_piece())?;
            Some(Piece { ordinal: DEADLINES_ORDINAL, ..piece })
        })
    }

    pub(crate) fn end_walk(&mut self) {
        self.plain.end_walk();
        self.deadlines.end_walk();
        self.snapshot_deadlines = None;
    }
}

impl<C: Named> Clone for Expiring<C> {
    fn clone(&self) -> Self {
        Expiring { deadlines: self.deadlines.clone(), ..Expiring::new(self.plain.clone()) }
    }
}

relocate_fields!(ExpiringHash: plain, deadlines);
relocate_fields!(ExpiringSet: plain, deadlines);
