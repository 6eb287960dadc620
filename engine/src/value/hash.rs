//! Hashes: fields and their values, packed while small, then in a table.
//!
//! | form | storage | OBJECT ENCODING | used for |
//! | --- | --- | --- | --- |
//! | A, small | packed | `listpack` | hashes within Redis's listpack limits |
//! | C, medium | packed | `hashtable` | a few fields with longer values, such as a vector |
//! | B, large | table | `hashtable` | all others |
//!
//! Invariant: the packed form keeps its pairs in the order in which their fields were first set.

use small::{Pairs, encode_length};
pub(crate) use view::HashRef;

use super::compact::{Compact, Form};
use super::element::Element;
use super::limits::EncodingLimits;
use super::thin::{ThinBox, ThinBytes};
use super::walk::{Piece, TableWalk};
use crate::codec::put_bytes;
use crate::defrag::relocate_fields;
use crate::hash::Hasher64;
use crate::limits::{MEDIUM_HASH_BYTES_MAX, MEDIUM_HASH_FIELDS_MAX};
use crate::table::{Entry, Probe, Table};

mod small;
mod view;

type Repr = Compact<ThinBytes, ThinBox<Large>, ThinBytes>;

pub struct Hash {
    repr: Repr,
}

/// The large form.
struct Large {
    table: Table<Pair>,
    /// Memory used by the pairs.
    pair_bytes: usize,
    walk: Option<Box<TableWalk>>,
}

/// A field and its value in one allocation:
/// `[field length: 1 byte, or 255 and 4 bytes] field · value`.
pub struct Pair {
    bytes: Element,
}

/// Marks a four-byte field length.
const LONG: u8 = 255;

impl Pair {
    fn new(field: &[u8], value: &[u8]) -> Self {
        Self { bytes: Element::from_parts(&[encode_length(field, &mut [0; 5]), field, value]) }
    }

    pub fn field(&self) -> &[u8] {
        self.parts().0
    }

    pub fn value(&self) -> &[u8] {
        self.parts().1
    }

    fn parts(&self) -> (&[u8], &[u8]) {
        match self.bytes[..] {
            [LONG, a, b, c, d, ref rest @ ..] => {
                rest.split_at(u32::from_le_bytes([a, b, c, d]) as usize)
            }
            [len, ref rest @ ..] => rest.split_at(usize::from(len)),
            [] => (&[], &[]),
        }
    }

    fn set_value(&mut self, value: &[u8]) {
        let start = self.bytes.len() - self.value().len();
        match start + value.len() == self.bytes.len() {
            true => self.bytes[start..].copy_from_slice(value),
            false => self.bytes = Element::from_parts(&[&self.bytes[..start], value]),
        }
    }
}

impl Large {
    fn with_room(len: usize, hasher: &Hasher64) -> Self {
        Self { table: Table::with_room(hasher.clone(), len), pair_bytes: 0, walk: None }
    }

    fn set(&mut self, field: &[u8], value: &[u8]) -> bool {
        let hash = self.table.hash(field);
        self.before_change(hash, field);
        match self.table.probe(hash, field) {
            Probe::Occupied(mut pair) => {
                let pair = pair.get_mut();
                self.pair_bytes -= pair.bytes.memory_bytes();
                pair.set_value(value);
                self.pair_bytes += pair.bytes.memory_bytes();
                false
            }
            Probe::Vacant(vacant) => {
                let pair = Pair::new(field, value);
                self.pair_bytes += pair.bytes.memory_bytes();
                vacant.insert(pair);
                true
            }
        }
    }

    fn delete(&mut self, field: &[u8]) -> bool {
        let hash = self.table.hash(field);
        self.before_change(hash, field);
        let removed = self.table.remove(hash, field);
        self.pair_bytes -= removed.as_ref().map_or(0, |pair| pair.bytes.memory_bytes());
        removed.is_some()
    }

    #[inline]
    fn before_change(&mut self, hash: u64, field: &[u8]) {
        if let Some(walk) = &mut self.walk {
            walk.copy_before(&mut self.table, hash, field, put_pair);
        }
    }
}

fn put_pair(pair: &Pair, out: &mut Vec<u8>) {
    let (field, value) = pair.parts();
    put_bytes(out, field);
    put_bytes(out, value);
}

impl Entry for Pair {
    #[inline]
    fn key(&self) -> &[u8] {
        self.field()
    }
}

impl Hash {
    pub fn new() -> Self {
        Self { repr: Repr::new(Form::A(ThinBytes::new())) }
    }

    /// An empty hash, encoded and presized for `len` fields.
    pub(crate) fn with_room(len: usize, limits: &EncodingLimits, hasher: &Hasher64) -> Self {
        if len <= limits.hash_max_listpack_entries {
            return Self::new();
        }
        let large = Large::with_room(len, hasher);
        Self { repr: Repr::new(Form::B(ThinBox::new(large))) }
    }

    #[inline]
    pub fn view(&self) -> HashRef<'_> {
        HashRef::Apart(self)
    }

    pub fn len(&self) -> usize {
        self.view().len()
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    pub fn encoding(&self) -> &'static str {
        self.view().encoding()
    }

    pub fn get(&self, field: &[u8]) -> Option<&[u8]> {
        self.view().get(field)
    }

    pub fn contains(&self, field: &[u8]) -> bool {
        self.get(field).is_some()
    }

    /// Length of a field's value; 0 where there is none.
    #[cfg(test)]
    pub(crate) fn value_len(&self, field: &[u8]) -> usize {
        self.get(field).map_or(0, <[u8]>::len)
    }

    /// Converts to a table if the current form cannot hold `count` fields.
    #[inline]
    pub fn expect(&mut self, count: usize, limits: &EncodingLimits, hasher: &Hasher64) {
        if count > limits.hash_max_listpack_entries
            || count > MEDIUM_HASH_FIELDS_MAX && self.is_medium()
        {
            self.convert(hasher);
        }
    }

    /// Sets a field; true if it was not there. `hasher` is for the table, once there is one.
    pub fn set(
        &mut self,
        field: &[u8],
        value: &[u8],
        limits: &EncodingLimits,
        hasher: &Hasher64,
    ) -> bool {
        if field.len().max(value.len()) > limits.hash_max_listpack_value {
            self.expect_long_pair(field.len() + value.len(), hasher);
        }
        let mut is_oversized = false;
        let created = match self.repr.get_mut() {
            Form::A(mut packed) => small::set(&mut packed, field, value),
            Form::B(mut large) => large.set(field, value),
            Form::C(mut packed) => {
                let created = small::set(&mut packed, field, value);
                is_oversized = packed.len() > MEDIUM_HASH_BYTES_MAX;
                created
            }
        };
        if is_oversized {
            self.convert(hasher);
        } else if created {
            self.expect(self.len(), limits, hasher);
        }
        created
    }

    /// Deletes a field; true if it was there.
    pub fn delete(&mut self, field: &[u8]) -> bool {
        match self.repr.get_mut() {
            Form::A(mut packed) | Form::C(mut packed) => small::delete(&mut packed, field),
            Form::B(mut large) => large.delete(field),
        }
    }

    pub fn iter(&self) -> impl Iterator<Item = (&[u8], &[u8])> {
        self.view().iter()
    }

    pub fn memory_bytes(&self) -> usize {
        let inner = match self.repr.get() {
            Form::A(_) | Form::C(_) => 0,
            Form::B(large) => {
                let walk = large.walk.as_ref().map_or(0, |walk| walk.memory_bytes());
                large.table.memory_bytes() + large.pair_bytes + walk
            }
        };
        self.repr.block_bytes() + inner
    }

    /// Frees about `max` elements of a discarded value. Returns true once empty.
    pub fn drain_slice(&mut self, max: usize) -> bool {
        match self.repr.get_mut() {
            Form::A(mut packed) | Form::C(mut packed) => {
                *packed = ThinBytes::new();
                true
            }
            Form::B(mut large) => {
                let Large { table, pair_bytes, .. } = &mut **large;
                table.drain_slice(max, |pair| *pair_bytes -= pair.bytes.memory_bytes())
            }
        }
    }

    /// Prefetches for setting this field.
    pub fn prefetch(&self, field: &[u8]) {
        if let Form::B(large) = self.repr.get() {
            large.table.prefetch_chunk(large.table.hash(field));
        }
    }

    /// Begins a snapshot iteration. Returns false, and does nothing, for a compact encoding.
    pub(crate) fn begin_walk(&mut self) -> bool {
        if let Form::B(mut large) = self.repr.get_mut() {
            large.walk = Some(TableWalk::begin(&mut large.table));
            return true;
        }
        false
    }

    /// The snapshot's next piece, or `None` at the end.
    pub(crate) fn next_piece(&mut self) -> Option<Piece> {
        let Form::B(mut large) = self.repr.get_mut() else { return None };
        let Large { table, walk, .. } = &mut **large;
        walk.as_mut()?.next_piece(table, put_pair)
    }

    pub(crate) fn end_walk(&mut self) {
        if let Form::B(mut large) = self.repr.get_mut() {
            large.walk = None;
            large.table.end_walk();
        }
    }

    fn is_medium(&self) -> bool {
        matches!(self.repr.get(), Form::C(_))
    }

    /// Leaves the small form, before setting a pair that is too long for it.
    fn expect_long_pair(&mut self, pair_bytes: usize, hasher: &Hasher64) {
        if pair_bytes > MEDIUM_HASH_BYTES_MAX || self.len() > MEDIUM_HASH_FIELDS_MAX {
            return self.convert(hasher);
        }
        let packed = match self.repr.get_mut() {
            Form::A(mut packed) => std::mem::take(&mut *packed),
            Form::B(_) | Form::C(_) => return,
        };
        self.repr.replace(Form::C(packed));
    }

    fn convert(&mut self, hasher: &Hasher64) {
        let (Form::A(packed) | Form::C(packed)) = self.repr.get() else { return };
        let mut large = Large::with_room(0, hasher);
        for (field, value) in Pairs(packed).iter() {
            large.set(field, value);
        }
        self.repr.replace(Form::B(ThinBox::new(large)));
    }
}

impl Default for Hash {
    fn default() -> Self {
        Self::new()
    }
}

impl Clone for Hash {
    fn clone(&self) -> Self {
        let repr = match self.repr.get() {
            Form::A(packed) => Form::A(packed.into()),
            Form::B(large) => {
                // Entries arrive in the order of their hashes, and would crowd a growing table.
                let mut copy = Large::with_room(large.table.len(), large.table.hasher());
                for (field, value) in large.table.iter().map(Pair::parts) {
                    copy.set(field, value);
                }
                Form::B(ThinBox::new(copy))
            }
            Form::C(packed) => Form::C(packed.into()),
        };
        Self { repr: Repr::new(repr) }
    }
}

/// Equal contents, whatever the encodings and orders.
impl PartialEq for Hash {
    fn eq(&self, other: &Self) -> bool {
        self.len() == other.len()
            && self.iter().all(|(field, value)| other.get(field) == Some(value))
    }
}

impl Eq for Hash {}

impl std::fmt::Debug for Hash {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

relocate_fields!(Hash: repr);
relocate_fields!(Large: table);
relocate_fields!(Pair: bytes);

#[cfg(test)]
mod tests;
