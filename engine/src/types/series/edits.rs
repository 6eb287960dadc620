//! The edits of `FORMAT.md`. Applying one must never panic on corrupt input.

use super::TYPE;
use super::chunk::Chunk;
use super::data::{Details, Options, Policy, Series};
use super::gorilla;
use super::rule::Rule;
use super::stats::{Aggregation, Buckets, Sample, Stats, is_ascending};
use crate::types::{Edits, Extension};
use crate::value::stream::Element;

const CONFIGURE: u8 = 1;
pub(crate) const PUT: u8 = 2;
pub(crate) const DELETE: u8 = 3;
const TAIL: u8 = 4;
const CHUNK: u8 = 5;
pub(crate) const MERGE: u8 = 6;
const EXPIRE: u8 = 7;

/// The states of a rule. The last has the sums of differences in fields that a variance ignores,
/// and earlier releases take it for `OMITS_LAST`.
const UNOPENED: u64 = 0;
const OMITS_LAST: u64 = 1;
const INCLUDES_LAST: u64 = 2;
const HAS_OFFSETS: u64 = 3;

/// A logged edit, for the change feed.
pub enum Change {
    Put {
        time: i64,
        value: f64,
    },
    /// Several samples, as times and values.
    Merge(Vec<(i64, f64)>),
    Delete {
        from: i64,
        to: i64,
    },
    Configure {
        retention_ms: i64,
        labels: Vec<[Vec<u8>; 2]>,
    },
}

pub fn describe(mut edit: &[u8]) -> Option<Change> {
    let bytes = &mut edit;
    match *bytes.split_off_first()? {
        PUT => {
            Sample::all_in(bytes).next().map(|Sample { time, value }| Change::Put { time, value })
        }
        MERGE => Some(Change::Merge(Sample::all_in(bytes).map(|it| (it.time, it.value)).collect())),
        DELETE => Some(Change::Delete { from: time(bytes)?, to: time(bytes)? }),
        EXPIRE => Some(Change::Delete { from: 0, to: time(bytes)? - 1 }),
        CONFIGURE => parse_configuration(bytes).map(|(options, details)| Change::Configure {
            retention_ms: options.retention_ms,
            labels: super::data::labels_in(&details.labels)
                .map(|it| [it.0.into(), it.1.into()])
                .collect(),
        }),
        _ => None,
    }
}

/// The edits of an image, after the type's id.
pub(crate) fn edits_in(mut image: &[u8]) -> impl Iterator<Item = &[u8]> {
    std::iter::from_fn(move || <&[u8]>::take(&mut image))
}

/// At most so many chunks are decoded or rewritten by an edit of a series with `chunk_count` sealed
/// ones. Advances `last_time`, the time of its last sample.
pub(crate) fn rewritten_chunks(edit: &[u8], chunk_count: usize, last_time: &mut i64) -> usize {
    match edit {
        [PUT | MERGE, samples @ ..] => {
            let is_late = |sample: &Sample| {
                *last_time = sample.time.max(*last_time);
                sample.time < *last_time
            };
            Sample::all_in(samples).filter(is_late).count().min(chunk_count + 1)
        }
        [DELETE | EXPIRE, ..] => 1 + chunk_count.min(1),
        [TAIL | CHUNK, ..] => 1,
        _ => 0,
    }
}

pub(crate) fn has_known_kind(edit: &[u8]) -> bool {
    matches!(edit, [CONFIGURE..=EXPIRE, ..])
}

pub(crate) fn changes_labels_or_rules(edit: &[u8]) -> bool {
    edit.first() == Some(&CONFIGURE)
}

pub(crate) fn expiry(before: i64) -> Vec<u8> {
    let mut edit = vec![EXPIRE];
    (before as u64).put(&mut edit);
    edit
}

pub(crate) fn configuration(options: Options, details: &Details) -> Vec<u8> {
    let mut edit = vec![CONFIGURE];
    let numbers = |out: &mut Vec<u8>, all: &[u64]| all.iter().for_each(|it| it.put(out));
    let Options { retention_ms, chunk_bytes, duplicates, is_compressed } = options;
    numbers(&mut edit, &[retention_ms as u64, chunk_bytes.into(), duplicates as u64]);
    numbers(&mut edit, &[is_compressed.into(), details.ignored.0 as u64]);
    numbers(&mut edit, &[details.ignored.1.to_bits(), details.source.is_some().into()]);
    details.source.iter().for_each(|source| source[..].put(&mut edit));
    details.labels[..].put(&mut edit);
    for Rule { destination, aggregation, buckets, open, includes_last } in &details.rules {
        destination[..].put(&mut edit);
        let state = match open {
            None => UNOPENED,
            Some(_) if *includes_last => INCLUDES_LAST,
            Some(_) if aggregation.is_variance() => HAS_OFFSETS,
            Some(_) => OMITS_LAST,
        };
        let [duration, alignment] = [buckets.duration, buckets.alignment].map(|it| it as u64);
        numbers(&mut edit, &[*aggregation as u64, duration, alignment, state]);
        if let Some(it) = open {
            let sums = match state {
                HAS_OFFSETS => [it.sum, it.offset_sum, it.sum_of_squares, it.offset_squares],
                _ => [it.sum, it.scaled_sum, it.sum_of_squares, it.area],
            };
            numbers(
                &mut edit,
                &[it.count, it.nan_count, it.first.time as u64, it.last.time as u64],
            );
            numbers(&mut edit, &[it.first.value, it.last.value, it.min, it.max].map(f64::to_bits));
            numbers(&mut edit, &sums.map(f64::to_bits));
        }
    }
    edit
}

pub(crate) fn image(value: &Extension) -> Edits {
    let (series, mut next_time) = (Series::of(value).clone(), 0);
    let head = configuration(series.options, series.details());
    let tail = series.last().map(|last| {
        let count = series.tail.count.to_le_bytes();
        [&[TAIL][..], &last.to_bytes(), &count, &series.tail.bytes].concat()
    });
    let expired = Some(series.details().expired_before).filter(|it| *it > 0).map(expiry);
    Box::new([head].into_iter().chain(expired).chain(tail).chain(std::iter::from_fn(move || {
        let chunk = series.chunks_from(next_time).next()?;
        next_time = chunk.last_time + 1;
        Some([&[CHUNK], &*chunk.bytes].concat())
    })))
}

pub(crate) fn apply(value: &mut Extension, edit: &[u8], _: &mut Vec<Extension>) -> Option<()> {
    let (&kind, mut bytes) = edit.split_first()?;
    if kind != CONFIGURE {
        return value.with_object(|series| change_samples(series, kind, bytes))?;
    }
    let (options, details) = parse_configuration(&mut bytes)?;
    if value.is_blank() {
        *value = Extension::object(&TYPE, Series::new(options));
    }
    value.with_object(|series: &mut Series| {
        series.options = options;
        series.set_details(&details);
    })
}

fn change_samples(series: &mut Series, kind: u8, mut bytes: &[u8]) -> Option<()> {
    match kind {
        PUT if bytes.len() == Sample::BYTES => {
            series.put(Sample::all_in(bytes).find(|sample| sample.time >= 0)?)
        }
        MERGE if bytes.len().is_multiple_of(Sample::BYTES) => {
            let samples = Vec::from_iter(Sample::all_in(bytes));
            is_ascending(&samples).then(|| series.merge(&samples))?
        }
        DELETE => series.delete(time(&mut bytes)?, time(&mut bytes)?),
        EXPIRE => series.expire_before(time(&mut bytes)?),
        TAIL if series.last().is_none() => {
            let (last, mut samples) = (bytes.split_off(..Sample::BYTES)?, Vec::new());
            let (count, bits) = bytes.split_first_chunk()?;
            gorilla::decode(bits, u16::from_le_bytes(*count).into(), &mut samples)?;
            samples.extend(Sample::all_in(last));
            is_ascending(&samples).then(|| samples.iter().for_each(|it| series.append(*it)))?
        }
        CHUNK => {
            let chunk = Chunk::parse(bytes).filter(|it| it.last_time < series.open_time())?;
            let is_next = series.chunks_from(chunk.first_time).next().is_none();
            is_next.then(|| series.insert_chunk(chunk))?
        }
        _ => return None,
    }
    Some(())
}

fn parse_configuration(bytes: &mut &[u8]) -> Option<(Options, Details)> {
    let options = Options {
        retention_ms: time(bytes)?,
        chunk_bytes: u64::take(bytes)?.try_into().ok()?,
        duplicates: Policy::by_number(u64::take(bytes)?)?,
        is_compressed: u64::take(bytes)? != 0,
    };
    let ignored = (time(bytes)?, f64::from_bits(u64::take(bytes)?));
    let source = if u64::take(bytes)? != 0 { Some(<&[u8]>::take(bytes)?.into()) } else { None };
    let labels = <&[u8]>::take(bytes)?.into();
    let mut details = Details { ignored, source, labels, ..Details::default() };
    while !bytes.is_empty() && details.rules.len() <= super::data::RULES_MAX {
        let destination = <&[u8]>::take(bytes)?.into();
        let aggregation = Aggregation::by_number(u64::take(bytes)?)?;
        let buckets = Buckets { duration: time(bytes)?, alignment: time(bytes)? };
        let state = u64::take(bytes)?;
        let open = if state == UNOPENED { None } else { Some(parse_stats(bytes, state)?) };
        let includes_last = state == INCLUDES_LAST;
        details.rules.push(Rule { destination, aggregation, buckets, open, includes_last });
    }
    details.is_within_limits().then_some((options, details))
}

fn parse_stats(bytes: &mut &[u8], state: u64) -> Option<Stats> {
    let mut numbers = [0; 12];
    numbers.iter_mut().try_for_each(|number| u64::take(bytes).map(|it| *number = it))?;
    let [count, nan_count, first_time, last_time, floats @ ..] = numbers;
    let [first, last, min, max, sum, scaled_sum, sum_of_squares, area] = floats.map(f64::from_bits);
    let first = Sample { time: first_time as i64, value: first };
    let last = Sample { time: last_time as i64, value: last };
    let (offset_sum, offset_squares) = (scaled_sum, area);
    let stats = Stats {
        count,
        nan_count,
        sum,
        scaled_sum,
        sum_of_squares,
        offset_sum,
        offset_squares,
        min,
        max,
        first,
        last,
        area,
    };
    Some(if state == HAS_OFFSETS { stats } else { stats.with_offsets_from_sums() })
}

fn time(bytes: &mut &[u8]) -> Option<i64> {
    u64::take(bytes)?.try_into().ok()
}
