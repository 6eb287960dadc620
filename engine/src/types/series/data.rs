//! A series in memory: sealed chunks, then a tail that grows, then the last sample.
//!
//! Invariant: times ascend strictly through all three, and only an empty series has no last sample.
//!
//! Retention hides a sample at once, and frees it with its whole chunk.

use std::sync::Arc;

use super::chunk::{self, Chunk};
use super::gorilla::{self, Encoder};
use super::rule::Rule;
use super::stats::Sample;
use crate::defrag::{Defrag, Relocate};
use crate::keyspace::ValueRef;
use crate::table::alloc_size;
use crate::types::{Extension, Object};
use crate::value::stream::Element;
use crate::value::stream::sorted::Sorted;

/// Every change of a series' settings logs its labels and rules, and an undo log copies them.
pub(crate) const LABEL_BYTES_MAX: usize = 64 << 10;
pub(crate) const RULES_MAX: usize = 128;
pub(crate) const RULE_KEY_BYTES_MAX: usize = 4096;

const NO_SAMPLE: Sample = Sample { time: -1, value: 0.0 };

#[derive(Clone)]
pub struct Series {
    pub(crate) options: Options,
    /// `None` in place of the default, which saves memory.
    details: Option<Box<Details>>,
    sealed: Option<Arc<Sealed>>,
    pub(crate) tail: Encoder,
    last: Sample,
}

#[derive(Clone, Copy)]
pub(crate) struct Options {
    /// 0 keeps all samples.
    pub retention_ms: i64,
    /// Only reported, and used for dumps.
    pub chunk_bytes: u32,
    pub duplicates: Policy,
    pub is_compressed: bool,
}

/// What a sample does to an earlier one of the same time. The numbers are those of Redis's dumps.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Policy {
    Block = 1,
    Last,
    First,
    Min,
    Max,
    Sum,
}

#[derive(Clone, Default)]
pub(crate) struct Details {
    /// The differences of time and value up to which a sample is ignored.
    pub ignored: (i64, f64),
    /// Names and values in turn, each after its length.
    pub labels: Vec<u8>,
    pub source: Option<Box<[u8]>>,
    pub rules: Vec<Rule>,
    /// The rules have counted samples before this time that have expired since. It outlasts a
    /// change of the retention, and of the other details as long as a rule remains.
    pub expired_before: i64,
}

#[derive(Clone, Default)]
struct Sealed {
    chunks: Sorted<Chunk>,
    sample_count: usize,
}

impl Default for Options {
    fn default() -> Options {
        Options {
            retention_ms: 0,
            chunk_bytes: 4096,
            duplicates: Policy::Block,
            is_compressed: true,
        }
    }
}

impl Policy {
    pub(crate) const ALL: [(&str, Policy); 6] = [
        ("block", Policy::Block),
        ("last", Policy::Last),
        ("first", Policy::First),
        ("min", Policy::Min),
        ("max", Policy::Max),
        ("sum", Policy::Sum),
    ];

    pub(crate) fn by_number(number: u64) -> Option<Policy> {
        Policy::ALL.iter().map(|it| it.1).find(|it| *it as u64 == number)
    }
}

pub(crate) fn labels_in(mut bytes: &[u8]) -> impl Iterator<Item = (&[u8], &[u8])> + Clone {
    std::iter::from_fn(move || Some((Element::take(&mut bytes)?, Element::take(&mut bytes)?)))
}

impl Details {
    /// The keys at the other ends of rules.
    pub(crate) fn linked_keys(&self) -> impl Iterator<Item = &[u8]> {
        self.source.as_deref().into_iter().chain(self.rules.iter().map(|rule| &*rule.destination))
    }

    pub(crate) fn is_within_limits(&self) -> bool {
        self.labels.len() <= LABEL_BYTES_MAX
            && self.rules.len() <= RULES_MAX
            && self.linked_keys().all(|key| key.len() <= RULE_KEY_BYTES_MAX)
            && self.rules.iter().all(|it| it.buckets.duration > 0 && it.buckets.alignment >= 0)
    }
}

impl Series {
    pub(super) fn new(options: Options) -> Series {
        Series { options, details: None, sealed: None, tail: Encoder::default(), last: NO_SAMPLE }
    }

    pub(crate) fn of(value: &Extension) -> &Series {
        value.as_object().expect("the type was checked")
    }

    #[inline]
    pub(crate) fn in_value(value: ValueRef<'_>) -> Option<&Series> {
        if let ValueRef::Extension(value) = value { value.as_object() } else { None }
    }

    /// Whether commands can reach the series without naming its key.
    pub(crate) fn has_labels_or_rules(&self) -> bool {
        !self.details().labels.is_empty() || self.details().linked_keys().next().is_some()
    }

    pub(crate) fn details(&self) -> &Details {
        static DEFAULT: Details = Details {
            ignored: (0, 0.0),
            labels: Vec::new(),
            source: None,
            rules: Vec::new(),
            expired_before: 0,
        };
        self.details.as_deref().unwrap_or(&DEFAULT)
    }

    pub(super) fn set_details(&mut self, details: &Details) {
        let expired_before =
            if details.rules.is_empty() { 0 } else { self.details().expired_before };
        self.details = Some(Box::new(Details { expired_before, ..details.clone() }));
        if details.ignored == (0, 0.0) && !self.has_labels_or_rules() {
            self.details = None;
        }
    }

    pub(crate) fn last(&self) -> Option<Sample> {
        Some(self.last).filter(|last| last.time >= 0)
    }

    /// The earliest time that retention keeps.
    pub(crate) fn horizon(&self) -> i64 {
        let retention_ms = self.options.retention_ms;
        if retention_ms == 0 { 0 } else { (self.last.time - retention_ms).max(0) }
    }

    /// The time from which no sample has expired, also under an earlier retention.
    pub(crate) fn complete_from(&self) -> i64 {
        self.horizon().max(self.details().expired_before)
    }

    /// Deletes the samples before `time`, which remain part of the rules' buckets.
    pub(super) fn expire_before(&mut self, time: i64) {
        self.delete(0, time - 1);
        self.set_expired_before(time.max(self.details().expired_before));
    }

    pub(crate) fn set_expired_before(&mut self, time: i64) {
        if let Some(it) = &mut self.details {
            it.expired_before = time;
        }
    }

    /// The number of samples, including those that retention hides.
    pub(crate) fn stored_count(&self) -> usize {
        let sealed = self.sealed.as_ref().map_or(0, |sealed| sealed.sample_count);
        sealed + usize::from(self.tail.count) + self.last().iter().len()
    }

    pub(crate) fn chunk_count(&self) -> usize {
        self.sealed.as_ref().map_or(0, |sealed| sealed.chunks.len())
    }

    /// The sealed chunks that end at or after `time`.
    pub(crate) fn chunks_from(&self, time: i64) -> impl Iterator<Item = &Chunk> {
        self.sealed.iter().flat_map(move |sealed| sealed.chunks.iter_from(&time))
    }

    /// The last sealed chunk that begins at or before `time`.
    pub(super) fn chunk_up_to(&self, time: i64) -> Option<&Chunk> {
        let around = self.chunks_from(time).next().filter(|chunk| chunk.first_time <= time);
        around.or_else(|| self.sealed.as_ref()?.chunks.iter_below(&time).next())
    }

    /// The first time after the sealed chunks. Negative for an empty series.
    pub(crate) fn open_time(&self) -> i64 {
        self.tail.first_time().unwrap_or(self.last.time)
    }

    /// Appends the samples after the sealed chunks, or at least those from `from` on.
    pub(super) fn decode_open(&self, from: i64, out: &mut Vec<Sample>) {
        if from <= self.tail.previous.time {
            self.tail.decode(out);
        }
        out.extend(self.last());
    }

    /// Adds a sample, or replaces the one of its time. Only a new last sample updates the rules.
    pub(crate) fn put(&mut self, sample: Sample) {
        if sample.time > self.last.time {
            let last = self.last();
            let rules = self.details.iter_mut().flat_map(|details| &mut details.rules);
            rules.for_each(|rule| rule.on_append(last, sample));
            self.append(sample);
            return self.free_expired();
        } else if sample.time == self.last.time {
            return self.last = sample;
        }
        self.merge(&[sample]);
    }

    /// As [`Series::put`] for each of the samples, which ascend. Rewrites each chunk once.
    pub(crate) fn merge(&mut self, mut new: &[Sample]) {
        while let Some(first) = new.first().filter(|first| first.time < self.last.time) {
            let end = self.chunks_from(first.time).next().map_or(self.last.time, |it| it.last_time);
            let (part, rest) = new.split_at(new.partition_point(|it| it.time <= end));
            self.rewrite(first.time, |samples| {
                // The sort is stable, so a new sample precedes the one that it replaces.
                samples.splice(..0, part.iter().copied());
                samples.sort_by_key(|sample| sample.time);
                samples.dedup_by_key(|sample| sample.time);
            });
            new = rest;
        }
        new.iter().for_each(|sample| self.put(*sample));
    }

    /// Adds a sample after the last one, whatever the rules and the retention.
    pub(super) fn append(&mut self, sample: Sample) {
        if let Some(last) = self.last() {
            self.tail.push(last);
        }
        self.last = sample;
        let bytes = match self.options.is_compressed {
            true => self.tail.bytes.len(),
            false => usize::from(self.tail.count) * Sample::BYTES,
        };
        if bytes + gorilla::SAMPLE_BYTES_MAX > chunk::BODY_BYTES_MAX
            || usize::from(self.tail.count) >= chunk::SEALED_LEN_MAX
        {
            self.seal_tail();
        }
    }

    pub(super) fn delete(&mut self, from: i64, to: i64) {
        let retain =
            |samples: &mut Vec<Sample>| samples.retain(|it| it.time < from || it.time > to);
        let overlapping = self.chunks_from(from).take_while(|chunk| chunk.first_time <= to);
        for (first, last) in Vec::from_iter(overlapping.map(|it| (it.first_time, it.last_time))) {
            match from <= first && last <= to {
                true => drop(self.remove_chunk(last)),
                false => self.rewrite(last, retain),
            }
        }
        if to >= self.open_time() && from <= self.last.time {
            self.rewrite(self.last.time, retain);
        }
    }

    /// The chunk must not overlap other samples, and must precede the tail.
    pub(super) fn insert_chunk(&mut self, chunk: Chunk) {
        let sealed = Arc::make_mut(self.sealed.get_or_insert_default());
        sealed.sample_count += chunk.len();
        sealed.chunks.insert(chunk);
    }

    fn remove_chunk(&mut self, last_time: i64) -> Option<Chunk> {
        let sealed = Arc::make_mut(self.sealed.as_mut()?);
        sealed.chunks.remove(&last_time).inspect(|chunk| sealed.sample_count -= chunk.len())
    }

    #[cold]
    fn seal_tail(&mut self) {
        let (tail, mut samples) = (std::mem::take(&mut self.tail), Vec::new());
        tail.decode(&mut samples);
        self.insert_chunk(Chunk::new(&samples, self.options.is_compressed.then_some(&tail)));
    }

    /// With rules, the latest expired sample stays, since it tells which buckets are incomplete.
    fn free_expired(&mut self) {
        while self.options.retention_ms > 0
            && let Some(first) = self.sealed.as_ref().and_then(|sealed| sealed.chunks.first())
            && first.last_time < self.horizon()
        {
            let next = self.chunks_from(first.last_time + 1).next();
            let next_time = next.map_or(self.open_time(), |it| it.first_time);
            if next_time >= self.horizon() && !self.details().rules.is_empty() {
                return;
            }
            self.remove_chunk(first.last_time);
        }
    }

    /// Changes the samples of the chunk to which `time` belongs, or those after the sealed chunks.
    fn rewrite(&mut self, time: i64, change: impl FnOnce(&mut Vec<Sample>)) {
        let (mut samples, key) = (Vec::new(), self.chunks_from(time).next().map(|it| it.last_time));
        if let Some(chunk) = key.and_then(|key| self.remove_chunk(key)) {
            chunk.decode(&mut samples);
            change(&mut samples);
            return self.seal(&samples);
        }
        self.decode_open(0, &mut samples);
        change(&mut samples);
        if samples.is_empty()
            && let Some(key) = self.chunk_up_to(i64::MAX).map(|chunk| chunk.last_time)
            && let Some(chunk) = self.remove_chunk(key)
        {
            chunk.decode(&mut samples);
        }
        self.tail = Encoder::default();
        self.last = NO_SAMPLE;
        for sample in samples {
            self.append(sample);
        }
    }

    fn seal(&mut self, samples: &[Sample]) {
        if samples.len() > chunk::SEALED_LEN_MAX {
            let len = samples.len().div_ceil(samples.len().div_ceil(chunk::SEALED_LEN_MAX));
            return samples.chunks(len).for_each(|part| self.seal(part));
        }
        let gorilla = self.options.is_compressed.then(|| Encoder::of(samples));
        let bytes = gorilla.as_ref().map_or(samples.len() * Sample::BYTES, |it| it.bytes.len());
        if bytes > chunk::BODY_BYTES_MAX {
            samples.chunks(samples.len().div_ceil(2)).for_each(|half| self.seal(half));
        } else if !samples.is_empty() {
            self.insert_chunk(Chunk::new(samples, gorilla.as_ref()));
        }
    }
}

impl Object for Series {
    fn snapshot(&self) -> Box<dyn Object> {
        Box::new(self.clone())
    }

    fn memory_bytes(&self) -> usize {
        let sealed = |it: &Sealed| alloc_size(16 + size_of::<Sealed>()) + it.chunks.memory_bytes();
        let details = |it: &Details| {
            let fixed = alloc_size(size_of::<Details>()) + size_of_val(&it.rules[..]);
            it.linked_keys().fold(fixed + alloc_size(it.labels.len()), |sum, key| sum + key.len())
        };
        alloc_size(self.tail.bytes.len())
            + self.sealed.as_deref().map_or(0, sealed)
            + self.details.as_deref().map_or(0, details)
    }

    fn compressed_elements(&self) -> usize {
        self.stored_count() / 8
    }

    fn drain_slice(&mut self, max: usize) -> bool {
        let Some(sealed) = self.sealed.as_mut().and_then(Arc::get_mut) else { return true };
        !(0..max).all(|_| sealed.chunks.drain_step(|_| false))
    }
}

impl Relocate for Series {
    fn relocate(&mut self, defrag: &mut Defrag) -> bool {
        defrag.buffer(&mut self.tail.bytes);
        if let Some(details) = self.details.as_mut().filter(|it| defrag.selects_box(it)) {
            *details = details.clone();
        }
        let sealed = self.sealed.as_mut().and_then(|sealed| defrag.unshared(sealed));
        sealed.is_none_or(|sealed| sealed.chunks.relocate(defrag))
    }
}
