//! A series in Redis's dumps. The output does not depend on the chunks in memory.

use super::TYPE;
use super::data::{Details, Options, Policy, Series, labels_in};
use super::gorilla::{self, Encoder};
use super::rule::Rule;
use super::stats::Aggregation::{self, *};
use super::stats::{Buckets, Sample, Stats};
use crate::rdb::module::{ModuleReader, ModuleWriter};
use crate::rdb::{RdbError, Result};
use crate::types::Extension;
use crate::value::stream::Element;

const UNCOMPRESSED: u64 = 1;
const COMPRESSED: u64 = 2;
/// Redis ignores the upper half of the flags, which holds the [`expiry_gap`].
const GAP_SHIFT: u32 = 32;
const NO_BUCKET: u64 = u64::MAX;
/// Twice what Redis's largest chunk can hold. It bounds the memory for decoding one.
const CHUNK_LEN_MAX: usize = 8 << 20;

const MALFORMED: RdbError = RdbError::Malformed("a time series");

pub(super) fn write(value: &Extension, out: &mut ModuleWriter<'_>) {
    let series = Series::of(value);
    let (options, details) = (series.options, series.details());
    let (chunks, last) = (chunks_of(series), series.last().unwrap_or_default());
    let encoding = if options.is_compressed { COMPRESSED } else { UNCOMPRESSED };
    let gap = if out.is_for_digest() { 0 } else { expiry_gap(series).unwrap_or(0) };
    let flags = u64::from(gap) << GAP_SHIFT | encoding;
    out.key();
    numbers(out, [options.retention_ms as u64, options.chunk_bytes.into(), flags]);
    out.unsigned(last.time as u64);
    out.double(last.value);
    out.unsigned(chunks.iter().map(|chunk| u64::from(chunk.count)).sum());
    numbers(out, [options.duplicates as u64, details.source.is_some().into()]);
    details.source.iter().for_each(|source| out.string(source));
    out.unsigned(details.ignored.0 as u64);
    out.double(details.ignored.1);
    out.unsigned(labels_in(&details.labels).count() as u64);
    labels_in(&details.labels).flat_map(<[_; 2]>::from).for_each(|text| out.string(text));
    out.unsigned(details.rules.len() as u64);
    details.rules.iter().for_each(|rule| write_rule(out, rule, last));
    out.unsigned(chunks.len() as u64);
    for chunk in chunks {
        write_chunk(out, chunk, options.is_compressed);
    }
}

pub(super) fn read(input: &mut ModuleReader<'_, '_>, version: u16) -> Result<Extension> {
    input.string()?;
    let (retention_ms, mut details) = (time(input)?, Details::default());
    let chunk_bytes = input.unsigned()?.saturating_mul(if version < 2 { 16 } else { 1 });
    let flags = if version >= 1 { input.unsigned()? } else { UNCOMPRESSED };
    let mut series = Series::new(Options {
        retention_ms,
        chunk_bytes: chunk_bytes.try_into().map_err(|_| MALFORMED)?,
        is_compressed: flags & UNCOMPRESSED == 0,
        duplicates: Policy::Block,
    });
    if version >= 2 {
        // The last sample and the count follow from the chunks.
        _ = (input.unsigned()?, input.double()?, input.unsigned()?);
    }
    if version >= 3 {
        series.options.duplicates = Policy::by_number(input.unsigned()?.max(1)).ok_or(MALFORMED)?;
    }
    if version >= 2 && input.unsigned()? != 0 {
        details.source = Some(input.string()?.into());
    }
    if version >= 8 {
        details.ignored = (time(input)?, input.double()?);
    }
    for _ in 0..input.unsigned()? {
        [input.string()?, input.string()?].iter().for_each(|it| it[..].put(&mut details.labels));
    }
    for _ in 0..input.unsigned()?.min(super::data::RULES_MAX as u64 + 1) {
        details.rules.push(read_rule(input, version)?);
    }
    if !details.is_within_limits() {
        return Err(RdbError::Malformed("a time series with too many labels or rules"));
    }
    for _ in 0..input.unsigned()? {
        for sample in read_chunk(input, version, series.options.is_compressed)? {
            if sample.time < series.last().map_or(0, |last| last.time) {
                return Err(MALFORMED);
            }
            series.put(sample);
        }
    }
    details.rules.iter_mut().for_each(|rule| restore_precision(rule, &series));
    series.set_details(&details);
    if let gap @ 1.. = (flags >> GAP_SHIFT) as i64
        && let Some(first) = series.first().filter(|_| !details.rules.is_empty())
    {
        series.set_expired_before((first.time - gap + 1).max(0));
    }
    Ok(Extension::object(&TYPE, series))
}

/// The time from the last expired sample that rules have counted to the first sample of the dump.
/// A long gap is shortened, which can only refuse more late samples.
fn expiry_gap(series: &Series) -> Option<u32> {
    let details = Some(series.details()).filter(|it| !it.rules.is_empty())?;
    let recorded = Some(details.expired_before - 1).filter(|time| *time >= 0);
    let expired = recorded.max(series.last_expired().map(|it| it.time))?;
    Some((series.first()?.time - expired).clamp(1, u32::MAX.into()) as u32)
}

/// A dump has only the sums of a variance. The samples are more precise, if all are still there.
fn restore_precision(rule: &mut Rule, series: &Series) {
    let (Some(dumped), Some(last)) = (rule.open, series.last()) else { return };
    if rule.aggregation.is_variance() {
        let start = rule.buckets.around(last.time).0;
        let earlier = series.stats((start, last.time - 1), rule.aggregation);
        let exact = Rule { open: Some(earlier), includes_last: false, ..rule.clone() };
        if exact.open_stats(last).is_some_and(|it| it.has_sums_of(&dumped)) {
            *rule = exact;
        }
    }
}

/// Redis expects at least one chunk.
fn chunks_of(series: &Series) -> Vec<Encoder> {
    let bytes_max = series.options.chunk_bytes.clamp(1024, 8192) as usize;
    let (mut chunks, mut open) = (Vec::new(), Encoder::default());
    series.for_each_run((series.horizon(), i64::MAX), |samples| {
        for sample in samples {
            let raw_bytes = usize::from(open.count) * Sample::BYTES;
            let bytes = if series.options.is_compressed { open.bytes.len() } else { raw_bytes };
            if bytes + Sample::BYTES > bytes_max {
                chunks.push(std::mem::take(&mut open));
            }
            open.push(*sample);
        }
    });
    chunks.push(open);
    chunks
}

fn write_chunk(out: &mut ModuleWriter<'_>, chunk: Encoder, is_compressed: bool) {
    let first = Sample::all_in(&chunk.bytes).next().unwrap_or_default();
    let (mut samples, count) = (Vec::new(), u64::from(chunk.count));
    let mut bytes = chunk.bytes.get(gorilla::HEADER_BYTES..).unwrap_or_default().to_vec();
    if is_compressed {
        bytes.resize(bytes.len().next_multiple_of(8).max(48), 0);
        let bit_count = u64::from(chunk.bit_count).saturating_sub(8 * gorilla::HEADER_BYTES as u64);
        let Encoder { previous, interval, leading, trailing, .. } = chunk;
        numbers(out, [bytes.len() as u64, count, bit_count, first.value.to_bits()]);
        numbers(out, [first.time, previous.time, interval].map(|time| time as u64));
        out.unsigned(previous.value.to_bits());
        numbers(out, if count == 0 { [32, 32] } else { [leading.into(), trailing.into()] });
    } else {
        chunk.decode(&mut samples);
        samples.resize(samples.len().max(3), Sample::default());
        bytes = samples.iter().flat_map(|sample| sample.to_bytes()).collect();
        numbers(out, [first.time as u64, count, bytes.len() as u64]);
    }
    out.string(&bytes);
}

fn read_chunk(
    input: &mut ModuleReader<'_, '_>,
    version: u16,
    is_compressed: bool,
) -> Result<Vec<Sample>> {
    if version < 2 {
        return Ok(vec![Sample { time: time(input)?, value: input.double()? }]);
    }
    let ([_, count, _], mut samples) = (read_numbers(input)?, Vec::new());
    let count = Some(count as usize).filter(|count| *count <= CHUNK_LEN_MAX).ok_or(MALFORMED)?;
    if is_compressed {
        let [value, time, ..] = read_numbers::<7>(input)?.map(u64::to_le_bytes);
        let bytes = [&time[..], &value, &input.string()?].concat();
        gorilla::decode(&bytes, count, &mut samples).ok_or(MALFORMED)?;
    } else {
        let bytes = input.string()?;
        samples.extend(Sample::all_in(bytes.get(..count * Sample::BYTES).ok_or(MALFORMED)?));
    }
    Ok(samples)
}

fn write_rule(out: &mut ModuleWriter<'_>, rule: &Rule, last: Sample) {
    let Rule { aggregation, buckets, .. } = *rule;
    let (start, end) = buckets.around(last.time);
    let stats = rule.open_stats(last).unwrap_or(Stats::EMPTY);
    out.string(&rule.destination);
    numbers(out, [buckets.duration as u64, buckets.alignment as u64, aggregation as u64]);
    out.unsigned(rule.open.map_or(NO_BUCKET, |_| start as u64));
    out.unsigned((aggregation.input_count(&stats) > 0).into());
    match aggregation {
        Min | Max | Range => {
            out.double(stats.max.max(f64::MIN));
            out.double(stats.min.min(f64::MAX));
        }
        Sum | Count | CountNan | CountAll | Last => out.double(aggregation.value(&stats)),
        First => {
            out.double(stats.first.value);
            out.unsigned((stats.count == 0).into());
        }
        Avg => {
            let has_overflowed = !stats.sum.is_finite();
            out.double(if has_overflowed { Avg.value(&stats) } else { stats.sum });
            out.double(stats.count as f64);
            out.unsigned(has_overflowed.into());
        }
        StdP | StdS | VarP | VarS => {
            out.double(stats.sum);
            out.double(stats.sum_of_squares);
            out.unsigned(stats.count);
        }
        Twa => {
            out.double(stats.area);
            out.unsigned(stats.last.time as u64);
            out.double(stats.last.value);
            numbers(out, [start as u64, end as u64 + 1, stats.first.time as u64]);
            numbers(out, [stats.last.time as u64, 1, stats.count, 0]);
        }
    }
}

fn read_rule(input: &mut ModuleReader<'_, '_>, version: u16) -> Result<Rule> {
    let (destination, duration) = (input.string()?.into(), time(input)?);
    let buckets = Buckets { duration, alignment: if version >= 6 { time(input)? } else { 0 } };
    let aggregation = Aggregation::by_number(input.unsigned()?).ok_or(MALFORMED)?;
    let is_open = input.unsigned()? != NO_BUCKET;
    let has_samples = version < 9 || input.unsigned()? != 0;
    let value = input.double()?;
    let sample = Sample { time: 0, value };
    let mut stats =
        Stats { count: 1, max: value, first: sample, last: sample, ..Stats::with_sum(value) };
    match aggregation {
        Min | Max | Range => stats.min = input.double()?,
        Sum | First | Last => {}
        Count | CountAll => stats.count = value as u64,
        CountNan => stats.nan_count = value as u64,
        Avg => {
            stats.count = input.double()? as u64;
            if version >= 4 && input.unsigned()? != 0 {
                stats.scaled_sum *= stats.count as f64;
                stats.sum = f64::INFINITY;
            }
        }
        StdP | StdS | VarP | VarS => {
            (stats.sum_of_squares, stats.count) = (input.double()?, input.unsigned()?);
            stats.first.value = value / stats.count as f64;
            stats = stats.with_offsets_from_sums();
        }
        Twa => {
            stats.last = Sample { time: time(input)?, value: input.double()? };
            let [_, _, first_time, _, _, count, _] = read_numbers(input)?;
            stats.area = value;
            stats.first.time = first_time as i64;
            stats.count = count;
        }
    }
    // These flags repeat whether the bucket is empty.
    match (aggregation, version) {
        (Min | Max | Range, ..6) => drop(input.string()?),
        (First, 3..) | (Sum | Count | Last, 3..7) => drop(input.unsigned()?),
        _ => {}
    }
    let has_samples = has_samples && aggregation.input_count(&stats) > 0;
    let open = is_open.then_some(if has_samples { stats } else { Stats::EMPTY });
    Ok(Rule { destination, aggregation, buckets, open, includes_last: is_open })
}

fn numbers<const N: usize>(out: &mut ModuleWriter<'_>, all: [u64; N]) {
    for number in all {
        out.unsigned(number);
    }
}

fn read_numbers<const N: usize>(input: &mut ModuleReader<'_, '_>) -> Result<[u64; N]> {
    let mut all = [0; N];
    all.iter_mut().try_for_each(|number| input.unsigned().map(|it| *number = it))?;
    Ok(all)
}

fn time(input: &mut ModuleReader<'_, '_>) -> Result<i64> {
    input.unsigned()?.try_into().map_err(|_| MALFORMED)
}
