//! A data digest, independent of encoding, insertion order and machine. It is defined in
//! `effect/FORMAT.md`. No stored data depends on it.

use std::collections::hash_map::{Entry, HashMap};
use std::fmt;
use std::ops::BitXorAssign;

use smallvec::SmallVec;
use xxhash_rust::xxh3::{xxh3_128, xxh3_128_with_seed};

use super::entry::ValueRef;
use super::seam::Head;
use super::shard::Shard;
use crate::image;
use crate::types::value::expiring;
use crate::value::stream::{Edit, Sequence, Stream, pack};

/// A database's digest is the XOR of its keys' digests.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Digest(u128);

impl BitXorAssign for Digest {
    fn bitxor_assign(&mut self, other: Digest) {
        self.0 ^= other.0;
    }
}

/// Forty digits, as Redis has.
impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}00000000", self.0)
    }
}

impl Digest {
    /// Hashes an ordered list of parts.
    fn of(parts: &[&[u8]]) -> Digest {
        let mut bytes = SmallVec::<u8, 256>::new();
        for part in parts {
            bytes.extend_from_slice_copy(&(part.len() as u64).to_le_bytes());
            bytes.extend_from_slice_copy(part);
        }
        Digest(xxh3_128(&bytes))
    }

    fn bytes(self) -> [u8; 16] {
        self.0.to_le_bytes()
    }
}

pub fn digest_of_value(value: ValueRef<'_>) -> Digest {
    let mut sum = Digest::default();
    match value {
        ValueRef::Integer(integer) => {
            sum = Digest::of(&[b"string", itoa::Buffer::new().format(integer).as_bytes()]);
        }
        ValueRef::Embedded(text) => sum = Digest::of(&[b"string", text]),
        ValueRef::Raw(text) => sum = Digest::of(&[b"string", text]),
        ValueRef::List(list) => {
            list.iter().for_each(|item| sum = Digest::of(&[b"list", &sum.bytes(), &item]));
        }
        ValueRef::Set(set) => set.iter().for_each(|member| sum ^= Digest::of(&[b"set", &member])),
        ValueRef::Hash(hash) => {
            hash.iter().for_each(|(field, value)| sum ^= Digest::of(&[b"hash", field, value]));
        }
        ValueRef::ZSet(zset) => zset.iter().for_each(|(member, score)| {
            sum ^= Digest::of(&[b"zset", member, &score.to_bits().to_le_bytes()]);
        }),
        expiring!() => image::parts_of(value).for_each(|part| sum ^= digest_of_value(part)),
        ValueRef::Stream(stream) => sum = digest_of_stream(stream),
        ValueRef::Extension(value) => {
            sum = Digest::of(&[b"extension", &crate::rdb::module::encode(value)])
        }
    }
    sum
}

/// Hashes the edits that recreate the stream, however its pending entries (deliveries) are divided
/// among them.
fn digest_of_stream(stream: &Stream) -> Digest {
    let of = |edit: Edit<'_>| Digest::of(&[b"stream", &pack([edit])]);
    let (mut sum, mut last) = (Digest::default(), None);
    stream.for_each_edit(|edit| {
        if let Edit::SetConsumer { deliveries, .. } | Edit::Release { deliveries, .. } = edit {
            deliveries.iter().for_each(|one| sum ^= of(with_deliveries(edit, &pack([one]))));
        }
        let bare = of(with_deliveries(edit, &[]));
        let counts = match edit {
            Edit::Release { .. } => false,
            // A serialized stream may repeat these edits. Count each once, or the XOR would cancel
            // them.
            Edit::SetConsumer { .. } | Edit::SetIdempotence { .. } => {
                last.replace(bare) != Some(bare)
            }
            _ => true,
        };
        if counts {
            sum ^= bare;
        }
    });
    sum
}

fn with_deliveries<'a>(mut edit: Edit<'a>, packed: &'a [u8]) -> Edit<'a> {
    if let Edit::SetConsumer { deliveries, .. } | Edit::Release { deliveries, .. } = &mut edit {
        *deliveries = Sequence::new(packed);
    }
    edit
}

/// As `try_digest_of_database`.
///
/// # Panics
/// If a cold value cannot be read.
pub fn digest_of_database(shard: &Shard, db: u16) -> Digest {
    try_digest_of_database(shard, db, None).expect("all values are readable")
}

/// Covers all databases of a shard, as `try_digest_of_database` does for one.
pub fn try_digest_of_shard(shard: &Shard) -> Result<Digest, String> {
    sum_databases(shard, None)
}

/// The digests of cold values by the hashes of their records, for a caller that compares the same
/// shards again and again. Each record is still read and verified, but decoded only once.
#[derive(Default)]
pub struct DigestCache(HashMap<u128, Digest>);

impl DigestCache {
    /// As [`try_digest_of_shard`].
    pub fn try_digest_of_shard(&mut self, shard: &Shard) -> Result<Digest, String> {
        sum_databases(shard, Some(self))
    }

    /// `checksum` is the one that decoding compares with the record.
    pub(crate) fn get_or_compute(
        &mut self,
        checksum: u32,
        record: &[u8],
        compute: impl FnOnce(&[u8]) -> Result<Digest, String>,
    ) -> Result<Digest, String> {
        Ok(match self.0.entry(xxh3_128_with_seed(record, checksum.into())) {
            Entry::Occupied(known) => *known.get(),
            Entry::Vacant(place) => *place.insert(compute(record)?),
        })
    }
}

fn sum_databases(shard: &Shard, mut cache: Option<&mut DigestCache>) -> Result<Digest, String> {
    let mut sum = Digest::default();
    for (db, _) in shard.databases() {
        sum ^= try_digest_of_database(shard, db, cache.as_deref_mut())?;
    }
    Ok(sum)
}

/// Covers all keys of one database in a shard, including expiry times. Blocks to read cold values.
fn try_digest_of_database(
    shard: &Shard,
    db: u16,
    cache: Option<&mut DigestCache>,
) -> Result<Digest, String> {
    let mut sum = Digest::default();
    shard.for_each_digest(db, cache, |head, value| sum ^= with_head(head, value))?;
    Ok(sum)
}

pub fn digest_of_key(head: Head<'_>, value: ValueRef<'_>) -> Digest {
    with_head(head, digest_of_value(value))
}

fn with_head(Head { db, expires_at_ms, key }: Head<'_>, value: Digest) -> Digest {
    let at_ms = expires_at_ms.unwrap_or(-1).to_le_bytes();
    Digest::of(&[&db.to_le_bytes(), key, &at_ms, &value.bytes()])
}
