//! Reassembles a large value from its pieces.

use std::collections::BTreeMap;

use crate::codec::{DecodeError, Reader};
use crate::hash::Hasher64;
use crate::image::{
    EXPIRING_HASH, EXPIRING_SET, EXTENSION, HASH, LIST, SET, SORTED_SET, STREAM, STRING,
};
use crate::keyspace::entry::Value;
use crate::limits::PREFETCHED_KEYS_MAX;
use crate::types::{self, Extension};
use crate::value::Text;
use crate::value::expiring::{DEADLINES_ORDINAL, Expiring, Named};
use crate::value::limits::EncodingLimits;
use crate::value::list::End;
use crate::value::zset::Gathered;
use crate::value::{ExpiringHash, ExpiringSet, Hash, List, Set, Stream};

/// A partially loaded value.
pub struct Parts {
    /// Elements still to come.
    remaining: u64,
    value: Partial,
}

enum Partial {
    /// A string, with zeros where pieces are missing. Overlapping pieces would leave gaps.
    Text {
        bytes: Text,
        pieces: BTreeMap<u64, u64>,
        total: u64,
    },
    List {
        list: List,
        next: u64,
        out_of_order: BTreeMap<u64, (u64, Vec<u8>)>,
    },
    Set(Set),
    Hash(Hash),
    ExpiringHash(ExpiringHash),
    ExpiringSet(ExpiringSet),
    ZSet(Gathered),
    Extension {
        value: Extension,
        next: u64,
    },
    Stream {
        stream: Box<Stream>,
        next: u64,
    },
}

#[derive(Debug)]
pub enum PartsError {
    Malformed(DecodeError),
    Wrong(&'static str),
}

impl From<DecodeError> for PartsError {
    fn from(error: DecodeError) -> PartsError {
        PartsError::Malformed(error)
    }
}

impl Parts {
    /// `total` counts elements, or bytes for a string. `capacity` is the capacity to preallocate.
    pub fn begin(
        kind: u8,
        total: u64,
        capacity: usize,
        limits: &EncodingLimits,
        hasher: &Hasher64,
    ) -> Result<Parts, PartsError> {
        if total == 0 {
            return Err(PartsError::Wrong("a value in pieces is not empty"));
        }
        let value = match kind {
            STRING => Partial::Text {
                bytes: Text::with_capacity(capacity),
                pieces: BTreeMap::new(),
                total,
            },
            LIST => Partial::List { list: List::new(), next: 1, out_of_order: BTreeMap::new() },
            SET => Partial::Set(Set::with_room(capacity, limits, hasher)),
            HASH => Partial::Hash(Hash::with_room(capacity, limits, hasher)),
            // At least half of its elements are parts.
            EXPIRING_HASH => Partial::ExpiringHash(ExpiringHash::new(Hash::with_room(
                capacity / 2,
                limits,
                hasher,
            ))),
            EXPIRING_SET => {
                Partial::ExpiringSet(ExpiringSet::new(Set::with_room(capacity / 2, limits, hasher)))
            }
            SORTED_SET => Partial::ZSet(Gathered::with_room(capacity, hasher)),
            EXTENSION => Partial::Extension { value: Extension::default(), next: 1 },
            STREAM => Partial::Stream { stream: Box::default(), next: 1 },
            _ => return Err(PartsError::Wrong("there is no such type of value")),
        };
        Ok(Parts { remaining: total, value })
    }

    pub fn add(
        &mut self,
        ordinal: u64,
        elements: u64,
        content: &[u8],
        limits: &EncodingLimits,
        hasher: &Hasher64,
    ) -> Result<(), PartsError> {
        self.remaining = self.remaining.checked_sub(elements).ok_or(TOO_MANY)?;
        let mut reader = Reader::new(content);
        match &mut self.value {
            Partial::Text { total, .. } if ordinal.saturating_add(elements) > *total => {
                Err(TOO_MANY)
            }
            Partial::Text { bytes, pieces, .. } => {
                add_text(bytes, pieces, ordinal, elements, content)
            }
            Partial::List { list, next, out_of_order } => {
                if ordinal != *next {
                    let before = out_of_order.insert(ordinal, (elements, content.to_vec()));
                    return if before.is_some() || ordinal < *next {
                        Err(DUPLICATE)
                    } else {
                        Ok(())
                    };
                }
                push_all(list, elements, &mut reader, limits)?;
                *next += 1;
                while let Some((elements, content)) = out_of_order.remove(next) {
                    push_all(list, elements, &mut Reader::new(&content), limits)?;
                    *next += 1;
                }
                Ok(())
            }
            Partial::Set(set) => add_all(set, elements, reader, limits, hasher),
            Partial::Hash(hash) => add_all(hash, elements, reader, limits, hasher),
            Partial::ExpiringHash(hash) => {
                add_to_expiring(hash, (ordinal, elements), reader, limits, hasher)
            }
            Partial::ExpiringSet(set) => {
                add_to_expiring(set, (ordinal, elements), reader, limits, hasher)
            }
            Partial::ZSet(gathered) => add_all(gathered, elements, reader, limits, hasher),
            Partial::Extension { value, next } => {
                let fits = ordinal == *next && types::image::apply(value, content).is_some();
                *next += 1;
                fits.then_some(()).ok_or(PartsError::Wrong("a piece does not fit its value"))
            }
            Partial::Stream { stream, next } => {
                let fits = ordinal == *next && stream.apply_all(content, limits) == Some(elements);
                *next += 1;
                fits.then_some(()).ok_or(PartsError::Wrong("a piece does not fit its stream"))
            }
        }
    }

    /// The value, if all pieces are there.
    pub fn finish(self, limits: &EncodingLimits, hasher: &Hasher64) -> Result<Value, PartsError> {
        const MISSING: PartsError = PartsError::Wrong("a value ends before all its pieces came");
        if self.remaining != 0 {
            return Err(MISSING);
        }
        Ok(match self.value {
            Partial::Text { bytes, .. } => Value::Raw(bytes),
            Partial::List { out_of_order, .. } if !out_of_order.is_empty() => return Err(MISSING),
            Partial::List { list, .. } => Value::List(list),
            Partial::Set(set) => Value::Set(set),
            Partial::Hash(hash) => Value::Hash(hash),
            Partial::ExpiringHash(hash) => Value::ExpiringHash(Box::new(hash)),
            Partial::ExpiringSet(set) => Value::ExpiringSet(Box::new(set)),
            Partial::ZSet(gathered) => Value::ZSet(gathered.into_zset(limits, hasher)),
            Partial::Extension { value, .. } => Value::Extension(value),
            Partial::Stream { stream, .. } => Value::Stream(stream),
        })
    }
}

const TOO_MANY: PartsError = PartsError::Wrong("a value has more elements than declared");
const DUPLICATE: PartsError = PartsError::Wrong("duplicate element or fragment");
const TRAILING: PartsError = PartsError::Wrong("a piece has more bytes than elements");

/// A collection that accepts elements in any order.
trait Elements {
    /// Reads an element and prefetches the memory for inserting it.
    fn prefetch(&self, reader: &mut Reader<'_>) -> Result<(), DecodeError>;

    /// Reads an element and adds it; false if it is there already.
    fn add(
        &mut self,
        reader: &mut Reader<'_>,
        limits: &EncodingLimits,
        hasher: &Hasher64,
    ) -> Result<bool, DecodeError>;
}

impl Elements for Set {
    fn prefetch(&self, reader: &mut Reader<'_>) -> Result<(), DecodeError> {
        Set::prefetch(self, reader.bytes()?);
        Ok(())
    }

    fn add(
        &mut self,
        reader: &mut Reader<'_>,
        limits: &EncodingLimits,
        hasher: &Hasher64,
    ) -> Result<bool, DecodeError> {
        Ok(Set::add(self, reader.bytes()?, limits, hasher))
    }
}

impl Elements for Hash {
    fn prefetch(&self, reader: &mut Reader<'_>) -> Result<(), DecodeError> {
        Hash::prefetch(self, reader.bytes()?);
        reader.bytes().map(drop)
    }

    fn add(
        &mut self,
        reader: &mut Reader<'_>,
        limits: &EncodingLimits,
        hasher: &Hasher64,
    ) -> Result<bool, DecodeError> {
        let field = reader.bytes()?;
        Ok(self.set(field, reader.bytes()?, limits, hasher))
    }
}

impl Elements for Gathered {
    fn prefetch(&self, reader: &mut Reader<'_>) -> Result<(), DecodeError> {
        reader.score()?;
        Gathered::prefetch(self, reader.bytes()?);
        Ok(())
    }

    fn add(
        &mut self,
        reader: &mut Reader<'_>,
        _: &EncodingLimits,
        _: &Hasher64,
    ) -> Result<bool, DecodeError> {
        let score = reader.score()?;
        Ok(Gathered::add(self, reader.bytes()?, score))
    }
}

/// Adds elements in batches, so that cache misses overlap.
fn add_all(
    collection: &mut impl Elements,
    elements: u64,
    mut reader: Reader<'_>,
    limits: &EncodingLimits,
    hasher: &Hasher64,
) -> Result<(), PartsError> {
    const BATCH_LEN: u64 = PREFETCHED_KEYS_MAX as u64;
    let mut remaining = elements;
    while remaining > 0 {
        let count = remaining.min(BATCH_LEN);
        let mut ahead = reader.clone();
        for _ in 0..count {
            collection.prefetch(&mut ahead)?;
        }
        for _ in 0..count {
            if !collection.add(&mut reader, limits, hasher)? {
                return Err(DUPLICATE);
            }
        }
        remaining -= count;
    }
    if reader.is_empty() { Ok(()) } else { Err(TRAILING) }
}

fn add_to_expiring(
    value: &mut Expiring<impl Elements + Named>,
    (ordinal, elements): (u64, u64),
    mut reader: Reader<'_>,
    limits: &EncodingLimits,
    hasher: &Hasher64,
) -> Result<(), PartsError> {
    if ordinal != DEADLINES_ORDINAL {
        return add_all(value.plain_mut(), elements, reader, limits, hasher);
    }
    value.read_deadlines(elements, &mut reader, limits, hasher)?;
    if reader.is_empty() { Ok(()) } else { Err(TRAILING) }
}

fn push_all(
    list: &mut List,
    elements: u64,
    reader: &mut Reader<'_>,
    limits: &EncodingLimits,
) -> Result<(), PartsError> {
    for _ in 0..elements {
        list.push(End::Tail, reader.bytes()?, limits);
    }
    if reader.is_empty() { Ok(()) } else { Err(TRAILING) }
}

/// Rejects overlapping and out-of-range pieces, so reaching the total implies no gaps.
fn add_text(
    bytes: &mut Text,
    pieces: &mut BTreeMap<u64, u64>,
    offset: u64,
    len: u64,
    content: &[u8],
) -> Result<(), PartsError> {
    if len != content.len() as u64 || len == 0 {
        return Err(TRAILING);
    }
    let end = offset.checked_add(len).filter(|end| *end < u64::from(u32::MAX)).ok_or(TOO_MANY)?;
    let before = pieces.range(..end).next_back();
    if before.is_some_and(|(_, before_end)| *before_end > offset) {
        return Err(DUPLICATE);
    }
    pieces.insert(offset, end);
    bytes.write_at(offset as usize, content);
    Ok(())
}
