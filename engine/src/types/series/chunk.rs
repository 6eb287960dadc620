//! An immutable run of samples in its smallest encoding, with a summary that saves decoding it.

use std::sync::Arc;

use super::decimal;
use super::gorilla::{self, Encoder};
use super::stats::{Buckets, Sample, Stats, is_ascending};
use crate::defrag::relocate_fields;
use crate::table::{alloc_size, prefetch_slice};
use crate::value::stream::sorted::Item;

const RAW: u8 = 0;
const GORILLA: u8 = 1;
const DECIMAL: u8 = 2;

const HEADER_BYTES: usize = 3;
const ARC_BYTES: usize = 16;

/// The work of decoding or rewriting a chunk, in elements of a collection.
pub(crate) const CHUNK_ELEMENTS: usize = 100;

/// A size class of the allocator, of which a chunk's overhead is under 5 %. Larger chunks would
/// save little, and more samples would be decoded at the edges of buckets.
const ALLOCATION_BYTES: usize = if cfg!(test) { 128 } else { 2560 };
pub(crate) const BODY_BYTES_MAX: usize = ALLOCATION_BYTES - ARC_BYTES - HEADER_BYTES;
/// New chunks have at most so many samples, since a late sample rewrites its whole chunk.
pub(crate) const SEALED_LEN_MAX: usize = 1024;
/// Gorilla needs at least two bits for a sample.
pub(crate) const LEN_MAX: usize = 4 * BODY_BYTES_MAX;

/// With fewer samples in a bucket, summaries by bucket save little.
const BUCKET_LEN_MIN: u32 = if cfg!(test) { 2 } else { 32 };

#[derive(Clone)]
pub(crate) struct Chunk {
    pub bytes: Arc<[u8]>,
    pub first_time: i64,
    pub last_time: i64,
    len: u32,
    nan_count: u32,
    sum: f64,
    min: f64,
    max: f64,
}

impl Chunk {
    /// `samples` is not empty. `gorilla` has the same samples; without it they are not compressed.
    pub(crate) fn new(samples: &[Sample], gorilla: Option<&Encoder>) -> Chunk {
        let decimal = gorilla.and_then(|_| decimal::encode(samples));
        let (encoding, body) = match (gorilla, &decimal) {
            (Some(gorilla), Some(body)) if body.len() < gorilla.bytes.len() => (DECIMAL, body),
            (Some(gorilla), _) => (GORILLA, &gorilla.bytes),
            (None, _) => (RAW, &samples.iter().flat_map(|it| it.to_bytes()).collect()),
        };
        let bytes = [&[encoding][..], &(samples.len() as u16).to_le_bytes(), body].concat();
        Chunk::summarize(&bytes, samples)
    }

    pub(crate) fn parse(bytes: &[u8]) -> Option<Chunk> {
        let mut samples = Vec::new();
        decode(bytes, &mut samples)?;
        (!samples.is_empty() && is_ascending(&samples)).then(|| Chunk::summarize(bytes, &samples))
    }

    pub(crate) fn len(&self) -> usize {
        self.len as usize
    }

    pub(crate) fn decode(&self, out: &mut Vec<Sample>) {
        decode(&self.bytes, out).expect("a chunk was checked when it was made");
    }

    /// Enough for the aggregations that do not need samples. `None` if the sum has overflowed.
    pub(crate) fn summary(&self) -> Option<Stats> {
        let at = |time| Sample { time, value: f64::NAN };
        self.sum.is_finite().then(|| Stats {
            count: (self.len - self.nan_count).into(),
            nan_count: self.nan_count.into(),
            min: self.min,
            max: self.max,
            first: at(self.first_time),
            last: at(self.last_time),
            ..Stats::with_sum(self.sum)
        })
    }

    /// As [`Chunk::summary`] for each bucket, in ascending order. `None` unless that is cheap.
    pub(crate) fn summaries(&self, buckets: Buckets, needs_extremes: bool) -> Option<Vec<Stats>> {
        // The position of each block depends on the previous one, so its cache misses would add up.
        prefetch_slice(&self.bytes);
        // Integers have at most 50 bits, so only the long chunks of earlier releases can overflow.
        let only_sums = !needs_extremes && self.len() <= SEALED_LEN_MAX;
        let bucket_count = (self.last_time - self.first_time) / buckets.duration;
        let is_cheap = self.bytes[0] == DECIMAL
            && self.nan_count == 0
            && bucket_count < (self.len / BUCKET_LEN_MIN).into();
        is_cheap.then(|| {
            decimal::summarize(&self.bytes[HEADER_BYTES..], self.len(), buckets, only_sums)
        })?
    }

    pub(crate) fn may_have_value_in(&self, (min, max): (f64, f64)) -> bool {
        self.nan_count < self.len && self.min <= max && self.max >= min
    }

    fn summarize(bytes: &[u8], samples: &[Sample]) -> Chunk {
        let Stats { nan_count, sum, min, max, .. } = Stats::of(samples);
        let (first_time, last_time) = (samples[0].time, samples[samples.len() - 1].time);
        let (len, nan_count) = (samples.len() as u32, nan_count as u32);
        Chunk { bytes: bytes.into(), first_time, last_time, len, nan_count, sum, min, max }
    }
}

fn decode(bytes: &[u8], out: &mut Vec<Sample>) -> Option<()> {
    let (&[encoding, low, high], body) = bytes.split_first_chunk::<HEADER_BYTES>()?;
    let count = Some(usize::from(u16::from_le_bytes([low, high]))).filter(|it| *it <= LEN_MAX)?;
    match encoding {
        RAW => (body.len() == count * Sample::BYTES).then(|| out.extend(Sample::all_in(body))),
        GORILLA => gorilla::decode(body, count, out),
        DECIMAL => decimal::decode(body, count, out),
        _ => None,
    }
}

impl Item for Chunk {
    type Key = i64;

    fn key(&self) -> &i64 {
        &self.last_time
    }

    fn owned_bytes(&self) -> usize {
        alloc_size(ARC_BYTES + self.bytes.len())
    }
}

relocate_fields!(Chunk: bytes);
