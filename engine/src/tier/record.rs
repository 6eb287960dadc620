//! Encodes and decodes the records of `FORMAT.md`. Must never panic on corrupt input.

use std::borrow::Cow;
use std::ops::Range;

use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed, xxh3_128};

use super::store::ValueFile;
use crate::codec::Reader;
use crate::hash::Hasher64;
use crate::image;
use crate::keyspace::{Entry, Value, ValueRef};
use crate::limits::TIERED_STRING_BYTES_MAX;
use crate::types::value::encoding_of;
use crate::types::{self, Extension};
use crate::value::limits::EncodingLimits;
use crate::value::{ExpiringHash, Set, Text};

const LENGTH_BYTES: usize = 4;
const TAG_BYTES: usize = 16;
pub(super) const BYTES_MAX: usize = TIERED_STRING_BYTES_MAX + 64;

/// The first byte of a record's content has these bits.
const COMPRESSED: u8 = 1;
/// The value had outgrown its compact encoding.
const EXPANDED: u8 = 2;
/// A string or set whose members may read as integers, but were kept as text.
const TEXT: u8 = 4;

/// The value to write, and the bits that restore its encoding, which clients see in the order of
/// elements. A value whose deadlines have all ended is stored as a plain one.
pub(super) fn stored_form(value: ValueRef<'_>) -> (ValueRef<'_>, u8) {
    let value =
        if let ValueRef::ExpiringSet(set) = value { ValueRef::Set(set.plain()) } else { value };
    let form = match (value, encoding_of(value)) {
        (ValueRef::Embedded(_), _) | (_, "listpack") => TEXT,
        (_, "int" | "intset" | "listpackex") => 0,
        _ => EXPANDED,
    };
    (value.plain(), form)
}

/// The content of a record for an image that comes from another node or from the archive.
pub(super) fn content_of_copy(image: &[u8]) -> Vec<u8> {
    match image {
        // The last byte is the number of deadlines.
        [image::EXPIRING_HASH, fields @ .., 0] => [&[0, image::HASH], fields].concat(),
        [image::EXPIRING_SET, members @ .., 0] => [&[0, image::SET], members].concat(),
        [image::HASH, ..] => [&[TEXT], image].concat(),
        _ => [&[0], image].concat(),
    }
}

/// Appends a record's content: the form and the image, compressed if that saves an eighth.
pub(super) fn put_content(
    form: u8,
    image: &[u8],
    should_compress: bool,
    out: &mut Vec<u8>,
) -> bool {
    let compressed = should_compress.then(|| lz4_flex::block::compress_prepend_size(image));
    let compressed = compressed.filter(|it| it.len() < image.len() / 8 * 7);
    out.push(if compressed.is_some() { form | COMPRESSED } else { form });
    out.extend_from_slice(compressed.as_deref().unwrap_or(image));
    compressed.is_some()
}

/// Appends the record for `offset`, whose content `write` appends.
pub(super) fn seal(
    file: &ValueFile,
    offset: u32,
    out: &mut Vec<u8>,
    write: impl FnOnce(&mut Vec<u8>),
) {
    let start = out.len();
    out.extend([0; LENGTH_BYTES]);
    write(out);
    let (length, content) = out[start..].split_at_mut(LENGTH_BYTES);
    length.copy_from_slice(&((LENGTH_BYTES + content.len() + TAG_BYTES) as u32).to_le_bytes());
    let tag = match &file.cipher {
        Some(cipher) => cipher.encrypt(offset, content),
        None => checksum(file, offset, content),
    };
    out.extend(tag);
}

/// Verifies a record, and returns its content.
pub(super) fn unseal<'a>(file: &ValueFile, offset: u32, record: &'a [u8]) -> Option<Cow<'a, [u8]>> {
    let (_, stored) = record
        .split_first_chunk()
        .filter(|it| u32::from_le_bytes(*it.0) as usize == record.len())?;
    if let Some(cipher) = &file.cipher {
        return cipher.decrypt(offset, stored).map(Cow::Owned);
    }
    let (content, tag) = stored.split_last_chunk()?;
    (*tag == checksum(file, offset, content)).then_some(Cow::Borrowed(content))
}

/// Converts all intact records of a file in place, and erases all other bytes.
pub(super) fn reseal_all(from: &ValueFile, to: &ValueFile, bytes: &mut [u8]) {
    let (mut offset, mut sealed) = (0, Vec::new());
    while let rest @ [_, ..] = &mut bytes[offset..] {
        // The first two bytes of the content rule out most false starts cheaply.
        let length = rest.first_chunk().filter(|_| {
            matches!(
                rest.get(LENGTH_BYTES..),
                Some([1 | 3 | 5, ..] | [0 | 2 | 4, 1..=image::EXTENSION, ..])
            )
        });
        let record = length.and_then(|length| rest.get(..u32::from_le_bytes(*length) as usize));
        sealed.clear();
        match record.and_then(|record| unseal(from, offset as u32, record)) {
            Some(content) => {
                seal(to, offset as u32, &mut sealed, |out| out.extend_from_slice(&content))
            }
            None => sealed.push(0),
        }
        rest[..sealed.len()].copy_from_slice(&sealed);
        offset += sealed.len();
    }
}

/// The same for an encrypted file, whose records cannot be recognized. `records` is ascending.
pub(super) fn reseal_listed(
    from: &ValueFile,
    to: &ValueFile,
    records: &[Range<u32>],
    bytes: &mut [u8],
) {
    let (mut done, mut sealed) = (0, Vec::new());
    for record in records {
        let (start, end) = (record.start as usize, record.end as usize);
        let stored = bytes.get(start..end).filter(|_| start >= done);
        let Some(content) = stored.and_then(|it| unseal(from, record.start, it)) else { continue };
        sealed.clear();
        seal(to, record.start, &mut sealed, |out| out.extend_from_slice(&content));
        bytes[done..start].fill(0);
        bytes[start..end].copy_from_slice(&sealed);
        done = end;
    }
    bytes[done..].fill(0);
}

pub(super) fn image_of(content: &[u8]) -> Option<Cow<'_, [u8]>> {
    let (form, stored) = content.split_first()?;
    if form & COMPRESSED == 0 {
        return Some(Cow::Borrowed(stored));
    }
    // LZ4 expands at most 255 times.
    let bytes_max = BYTES_MAX.min(255 * stored.len());
    let (len, block) =
        lz4_flex::block::uncompressed_size(stored).ok().filter(|it| it.0 <= bytes_max)?;
    lz4_flex::block::decompress(block, len).ok().map(Cow::Owned)
}

/// Builds an entry without an expiry.
pub(super) fn entry_of(
    key: &[u8],
    content: &[u8],
    limits: &EncodingLimits,
    hasher: &Hasher64,
) -> Option<Entry> {
    let image = image_of(content)?;
    let form = content[0] & !COMPRESSED;
    let mut limits = *limits;
    if form == EXPANDED {
        limits.set_max_intset_entries = 0;
        limits.hash_max_listpack_entries = 0;
        limits.set_max_listpack_entries = 0;
        limits.zset_max_listpack_entries = 0;
    }
    Some(match (&*image, form) {
        ([image::STRING, text @ ..], TEXT) => Entry::text(key, text, None),
        ([image::STRING, text @ ..], EXPANDED) => {
            Entry::new(key, Value::Raw(Text::from(text)), None)
        }
        ([image::SET, members @ ..], TEXT) => {
            let (mut set, mut reader) = (Set::new(), Reader::new(members));
            set.convert_to_packed();
            for _ in 0..reader.varint().ok().filter(|count| *count > 0)? {
                set.add(reader.bytes().ok()?, &limits, hasher);
            }
            Entry::new(key, Value::Set(set), None)
        }
        ([image::STREAM | image::EXPIRING_HASH | image::EXPIRING_SET, ..], _) => return None,
        _ => match image::read(&image, &limits, hasher).ok()? {
            Value::Hash(fields) if form == 0 => {
                Entry::new(key, Value::ExpiringHash(Box::new(ExpiringHash::new(fields))), None)
            }
            value => Entry::new(key, value, None),
        },
    })
}

/// A digest of an image that ignores the order of a set's members and of a hash's fields.
pub(super) fn digest(image: &[u8]) -> Option<u32> {
    let (&kind, content) = image.split_first()?;
    let (mut reader, mut sum) = (Reader::new(content), u64::from(kind));
    match kind {
        image::SET | image::HASH => {
            for _ in 0..reader.varint().ok()? {
                let seed = if kind == image::HASH { xxh3_64(reader.bytes().ok()?) } else { 0 };
                sum = sum.wrapping_add(xxh3_64_with_seed(reader.bytes().ok()?, seed));
            }
        }
        image::EXTENSION => {
            let mut value = Extension::default();
            types::image::apply(&mut value, content)?;
            sum = xxh3_64(&crate::rdb::module::encode(&value));
        }
        _ => sum = xxh3_64(image),
    }
    Some(sum as u32)
}

fn checksum(file: &ValueFile, offset: u32, content: &[u8]) -> [u8; TAG_BYTES] {
    (xxh3_128(content) ^ (u128::from(file.id) << 64 | u128::from(offset))).to_le_bytes()
}
