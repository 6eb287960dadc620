//! Images: serialized values, as used by `Put` and checkpoints. See `effect/FORMAT.md`.

use crate::codec::{DecodeError, Reader, put_bytes, put_varint};
use crate::hash::Hasher64;
use crate::keyspace::entry::{Value, ValueRef};
use crate::number::parse_i64;
use crate::types::value::expiring;
use crate::types::{self, Extension};
use crate::value::Text;
use crate::value::limits::EncodingLimits;
use crate::value::list::End;
use crate::value::stream::Element;
use crate::value::{ExpiringHash, ExpiringSet, Hash, List, Set, Stream, ZSet};

pub(crate) const STRING: u8 = 1;
pub(crate) const LIST: u8 = 2;
pub(crate) const SET: u8 = 3;
pub(crate) const HASH: u8 = 4;
pub(crate) const SORTED_SET: u8 = 5;
pub(crate) const STREAM: u8 = 6;
pub(crate) const EXPIRING_HASH: u8 = 7;
/// Checkpoints use 8 to 12, and 14, for other records.
pub(crate) const EXTENSION: u8 = 13;
pub(crate) const EXPIRING_SET: u8 = 15;

/// Maximum sizes of a length prefix and of a decimal integer.
const LENGTH_BYTES_MAX: usize = 10;
const INTEGER_DIGITS_MAX: usize = 20;

/// Appends the image of a value.
pub fn write(value: ValueRef<'_>, out: &mut Vec<u8>) {
    out.push(kind_of(value));
    write_content(value, out);
}

/// An upper bound on a value's image size. Loose if at most `small_bytes`, otherwise measured.
pub(crate) fn bytes_max(value: ValueRef<'_>, small_bytes: usize) -> usize {
    let text_bytes = |text: &[u8]| text.len() + LENGTH_BYTES_MAX;
    let (memory_bytes, exact): (usize, &dyn Fn() -> usize) = match &value {
        ValueRef::Integer(_) => return LENGTH_BYTES_MAX + INTEGER_DIGITS_MAX,
        ValueRef::Embedded(text) => return text_bytes(text),
        ValueRef::Raw(text) => return text_bytes(text),
        ValueRef::Stream(stream) => return LENGTH_BYTES_MAX + stream_bytes(stream),
        ValueRef::Extension(value) => {
            return LENGTH_BYTES_MAX
                + types::image::edits(value).map(|it| text_bytes(&it)).sum::<usize>();
        }
        expiring!() => {
            return parts_of(value).map(|part| bytes_max(part, small_bytes / 2)).sum();
        }
        ValueRef::List(list) => {
            (list.plain_bytes(), &|| list.iter().map(|it| text_bytes(&it)).sum())
        }
        ValueRef::Set(set) => (set.memory_bytes(), &|| set.iter().map(|m| text_bytes(&m)).sum()),
        ValueRef::Hash(hash) => (hash.plain_bytes(), &|| {
            hash.iter().map(|(field, value)| text_bytes(field) + text_bytes(value)).sum()
        }),
        ValueRef::ZSet(zset) => (zset.memory_bytes(), &|| {
            zset.iter().map(|(member, _)| size_of::<f64>() + text_bytes(member)).sum()
        }),
    };
    // A packed element takes at least two bytes, and its image under 30 bytes more.
    let bound = memory_bytes.saturating_mul(16);
    LENGTH_BYTES_MAX + if bound <= small_bytes { bound } else { exact() }
}

/// A value with deadlines as the plain value, and then the deadlines as a sorted set.
pub(crate) fn parts_of(value: ValueRef<'_>) -> impl Iterator<Item = ValueRef<'_>> {
    [value.plain()].into_iter().chain(value.deadlines().map(ValueRef::ZSet))
}

/// Entries share field names in memory, so memory use does not bound the image size.
fn stream_bytes(stream: &Stream) -> usize {
    let (mut total, mut bytes) = (0, Vec::new());
    stream.for_each_edit(|edit| {
        bytes.clear();
        edit.put(&mut bytes);
        total += bytes.len();
    });
    total
}

/// The type byte of the value's image.
pub(crate) fn kind_of(value: ValueRef<'_>) -> u8 {
    match value {
        ValueRef::Integer(_) | ValueRef::Embedded(_) | ValueRef::Raw(_) => STRING,
        ValueRef::List(_) => LIST,
        ValueRef::Set(_) => SET,
        ValueRef::Hash(_) => HASH,
        ValueRef::ZSet(_) => SORTED_SET,
        ValueRef::Stream(_) => STREAM,
        ValueRef::ExpiringHash(_) => EXPIRING_HASH,
        ValueRef::ExpiringSet(_) => EXPIRING_SET,
        ValueRef::Extension(_) => EXTENSION,
    }
}

/// Appends the image without its type byte.
pub(crate) fn write_content(value: ValueRef<'_>, out: &mut Vec<u8>) {
    match value {
        ValueRef::Integer(integer) => {
            out.extend_from_slice(itoa::Buffer::new().format(integer).as_bytes());
        }
        ValueRef::Embedded(bytes) => out.extend_from_slice(bytes),
        ValueRef::Raw(bytes) => out.extend_from_slice(bytes),
        ValueRef::Stream(stream) => stream.for_each_edit(|edit| edit.put(out)),
        ValueRef::Extension(value) => types::image::write(value, out),
        expiring!() => parts_of(value).for_each(|part| write_content(part, out)),
        ValueRef::List(list) => {
            put_varint(out, list.len() as u64);
            list.iter().for_each(|element| put_bytes(out, &element));
        }
        ValueRef::Set(set) => {
            put_varint(out, set.len() as u64);
            set.iter().for_each(|member| put_bytes(out, &member));
        }
        ValueRef::Hash(hash) => {
            put_varint(out, hash.len() as u64);
            for (field, value) in hash.iter() {
                put_bytes(out, field);
                put_bytes(out, value);
            }
        }
        ValueRef::ZSet(zset) => {
            put_varint(out, zset.len() as u64);
            for (member, score) in zset.iter() {
                out.extend_from_slice(&score.to_bits().to_le_bytes());
                put_bytes(out, member);
            }
        }
    }
}

/// Reads an image. Collections take the encoding that `limits` ask for; an empty one is malformed,
/// since no key holds one.
pub fn read(
    image: &[u8],
    limits: &EncodingLimits,
    hasher: &Hasher64,
) -> Result<Value, DecodeError> {
    let mut reader = Reader::new(image);
    let kind = reader.u8()?;
    read_content(kind, reader, limits, hasher)
}

/// Reads an image without its type byte, up to the end of `reader`.
pub(crate) fn read_content(
    kind: u8,
    mut reader: Reader<'_>,
    limits: &EncodingLimits,
    hasher: &Hasher64,
) -> Result<Value, DecodeError> {
    if kind == STRING {
        let text = reader.rest();
        return Ok(match parse_i64(text) {
            Some(integer) => Value::Integer(integer),
            None => Value::Raw(Text::from(text)),
        });
    }
    let offset = reader.offset();
    if kind == EXTENSION {
        let mut value = Extension::default();
        types::image::apply(&mut value, reader.rest()).ok_or(DecodeError::Malformed { offset })?;
        return Ok(Value::Extension(value));
    }
    if kind == STREAM {
        let mut stream = Box::<Stream>::default();
        let is_complete = stream.apply_all(reader.rest(), limits) == Some(stream.len() as u64 + 1);
        return is_complete
            .then_some(Value::Stream(stream))
            .ok_or(DecodeError::Malformed { offset });
    }
    let count = reader.varint()?;
    if count == 0 {
        return Err(DecodeError::Malformed { offset });
    }
    let value = match kind {
        LIST => {
            let mut list = List::new();
            for _ in 0..count {
                list.push(End::Tail, reader.bytes()?, limits);
            }
            Value::List(list)
        }
        SET => Value::Set(read_set(count, &mut reader, limits, hasher)?),
        EXPIRING_SET => {
            let mut set = ExpiringSet::new(read_set(count, &mut reader, limits, hasher)?);
            set.read_deadlines(reader.varint()?, &mut reader, limits, hasher)?;
            Value::ExpiringSet(Box::new(set))
        }
        HASH => Value::Hash(read_hash(count, &mut reader, limits, hasher)?),
        EXPIRING_HASH => {
            let mut hash = ExpiringHash::new(read_hash(count, &mut reader, limits, hasher)?);
            hash.read_deadlines(reader.varint()?, &mut reader, limits, hasher)?;
            Value::ExpiringHash(Box::new(hash))
        }
        SORTED_SET => {
            let mut zset = ZSet::new();
            for _ in 0..count {
                let score = reader.score()?;
                zset.set(reader.bytes()?, score, limits, hasher);
            }
            Value::ZSet(zset)
        }
        kind => return Err(DecodeError::UnknownKind { kind, offset: 0 }),
    };
    if reader.is_empty() {
        Ok(value)
    } else {
        Err(DecodeError::Malformed { offset: reader.offset() })
    }
}

fn read_set(
    count: u64,
    reader: &mut Reader<'_>,
    limits: &EncodingLimits,
    hasher: &Hasher64,
) -> Result<Set, DecodeError> {
    let mut set = Set::new();
    for _ in 0..count {
        set.add(reader.bytes()?, limits, hasher);
    }
    Ok(set)
}

fn read_hash(
    count: u64,
    reader: &mut Reader<'_>,
    limits: &EncodingLimits,
    hasher: &Hasher64,
) -> Result<Hash, DecodeError> {
    let mut hash = Hash::new();
    for _ in 0..count {
        let field = reader.bytes()?;
        hash.expect(count as usize, limits, hasher);
        hash.set(field, reader.bytes()?, limits, hasher);
    }
    Ok(hash)
}
