//! A read view of a hash, whether separately allocated or embedded with its key.

use super::small::Pairs;
use super::{Hash, Large, Pair, Repr};
use crate::table::Table;
use crate::value::compact::Form;
use crate::value::thin::{HEADER_BYTES, ThinBytes};
use crate::value::{alloc_size, pick};

/// A borrowed hash.
#[derive(Clone, Copy)]
pub enum HashRef<'a> {
    /// The small form, in the allocation of the key.
    Embedded(&'a [u8]),
    /// A hash with an allocation of its own.
    Apart(&'a Hash),
}

enum Fields<'a> {
    Packed(Pairs<'a>),
    Table(&'a Large),
}

impl<'a> HashRef<'a> {
    #[inline]
    pub fn len(self) -> usize {
        match self.fields() {
            Fields::Packed(pairs) => pairs.len(),
            Fields::Table(large) => large.table.len(),
        }
    }

    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    /// The name that OBJECT ENCODING reports.
    pub fn encoding(self) -> &'static str {
        if self.small_bytes().is_some() { "listpack" } else { "hashtable" }
    }

    pub fn get(self, field: &[u8]) -> Option<&'a [u8]> {
        match self.fields() {
            Fields::Packed(pairs) => pairs.get(field),
            Fields::Table(Large { table, .. }) => {
                table.get(table.hash(field), field).map(Pair::value)
            }
        }
    }

    /// Iterates in insertion order while packed, otherwise in no particular order.
    pub fn iter(self) -> impl Iterator<Item = (&'a [u8], &'a [u8])> {
        let (packed, table) = match self.fields() {
            Fields::Packed(pairs) => (Some(pairs.iter()), None),
            Fields::Table(large) => (None, Some(large.table.iter().map(Pair::parts))),
        };
        packed.into_iter().flatten().chain(table.into_iter().flatten())
    }

    /// HSCAN: visits some pairs from a cursor on and returns the next, 0 at the end. The packed
    /// form is visited whole.
    pub fn scan(self, cursor: u64, at_least: usize, mut visit: impl FnMut(&[u8], &[u8])) -> u64 {
        match self.fields() {
            Fields::Packed(pairs) => {
                pairs.iter().for_each(|(field, value)| visit(field, value));
                0
            }
            Fields::Table(large) => {
                large.table.scan(cursor, at_least, |pair| visit(pair.field(), pair.value()))
            }
        }
    }

    /// A field and its value, chosen by random bits.
    pub fn random(self, random: u64) -> Option<(&'a [u8], &'a [u8])> {
        match self.fields() {
            Fields::Packed(pairs) => pairs.iter().nth(pick(random, pairs.len())),
            Fields::Table(large) => large.table.random(random).map(Pair::parts),
        }
    }

    /// Prefetches for looking up these elements.
    pub(crate) fn prefetch_all<'k>(self, members: impl Iterator<Item = &'k [u8]>) {
        if let Fields::Table(large) = self.fields() {
            large.table.prefetch(members);
        }
    }

    /// The table of the large form.
    pub(crate) fn table(self) -> Option<&'a Table<Pair>> {
        if let Fields::Table(large) = self.fields() { Some(&large.table) } else { None }
    }

    /// Memory used outside the key's entry.
    pub fn memory_bytes(self) -> usize {
        if let HashRef::Apart(hash) = self { hash.memory_bytes() } else { 0 }
    }

    /// The memory use that the hash would have if it were not embedded.
    pub fn plain_bytes(self) -> usize {
        match self {
            HashRef::Embedded(packed) => alloc_size(HEADER_BYTES + packed.len()),
            HashRef::Apart(hash) => hash.memory_bytes(),
        }
    }

    /// The raw bytes of the small form.
    #[inline]
    pub(crate) fn small_bytes(self) -> Option<&'a [u8]> {
        match self {
            HashRef::Embedded(packed) => Some(packed),
            HashRef::Apart(hash) => match hash.repr.get() {
                Form::A(packed) => Some(packed),
                Form::B(_) | Form::C(_) => None,
            },
        }
    }

    /// The raw bytes, if the hash is packed.
    #[inline]
    pub(crate) fn packed(self) -> Option<&'a [u8]> {
        if let Fields::Packed(pairs) = self.fields() { Some(pairs.0) } else { None }
    }

    pub(crate) fn to_hash(self) -> Hash {
        match self {
            HashRef::Embedded(packed) => Hash::from_packed(packed, packed.len()),
            HashRef::Apart(hash) => hash.clone(),
        }
    }

    #[inline]
    fn fields(self) -> Fields<'a> {
        match self {
            HashRef::Embedded(packed) => Fields::Packed(Pairs(packed)),
            HashRef::Apart(hash) => match hash.repr.get() {
                Form::A(packed) | Form::C(packed) => Fields::Packed(Pairs(packed)),
                Form::B(large) => Fields::Table(large),
            },
        }
    }
}

impl Hash {
    /// Builds a hash from [`HashRef::small_bytes`], with room for `capacity` bytes.
    pub(crate) fn from_packed(packed: &[u8], capacity: usize) -> Hash {
        let mut bytes = ThinBytes::with_capacity(capacity);
        bytes.extend_from_slice(packed);
        Hash { repr: Repr::new(Form::A(bytes)) }
    }
}
