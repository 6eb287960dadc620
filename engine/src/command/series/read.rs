//! The commands that read series by key.

use std::borrow::Cow;

use search::Budget;

use super::compaction::{details_in_force, existing, linked, open_result, with_latest};
use super::options::{Words, parse_functions, parse_range, parse_time, require};
use crate::args::{Args, OwnedArgs};
use crate::command::call::{Block, Call, NothingReply, WorkBound};
use crate::error::{CommandError, CommandResult};
use crate::keyspace::Space;
use crate::keyspace::waiters::Reading;
use crate::number::parse_i64;
use crate::reply::Reply;
use crate::settings::Settings;
pub(super) use crate::types::series::data::{Policy, Series, labels_in};
use crate::types::series::scan::{ROW_NS, Range, Scan};
pub(super) use crate::types::series::stats::Aggregation;
use crate::types::series::{TYPE, error};

/// The values of one reply. With at most 53 bytes for each, it stays within `REPLY_BYTES_MAX`.
pub(crate) const VALUES_MAX: usize = 16 << 20;
/// The size of a reply is checked after this much work.
pub const SLICE_NS: usize = 1_000_000;
/// A usual size of a value in a reply.
pub const VALUE_BYTES: usize = 32;

/// Bounds the work and the size of a reply.
pub struct Meter<'c> {
    pub bound: &'c mut WorkBound,
    pub settings: &'c Settings,
    pub spent_ns: usize,
    pub value_count: usize,
}

impl Meter<'_> {
    pub fn charge(&mut self, ns: usize, values: usize) -> CommandResult {
        let before = self.value_count;
        self.spent_ns += ns;
        self.value_count = before + values;
        self.bound.admit(self.spent_ns / ROW_NS)?;
        check_value_count(self.value_count)?;
        self.settings.check_growth(VALUE_BYTES * before, VALUE_BYTES * self.value_count)
    }

    fn scan(
        &mut self,
        series: &Series,
        range: &Range,
        mut emit: impl FnMut(i64, &[f64]),
    ) -> CommandResult {
        check_value_count(range.values_min(series))?;
        let mut scan = Scan::new(series, range);
        loop {
            let (mut budget, mut count) = (Budget(SLICE_NS), 0);
            let is_done = scan.run(series, range, &mut budget, &mut |time, values| {
                count += values.len();
                emit(time, values)
            });
            self.charge(SLICE_NS - budget.0, count)?;
            if is_done {
                return Ok(());
            }
        }
    }
}

pub(crate) fn check_value_count(count: usize) -> CommandResult {
    if count <= VALUES_MAX {
        return Ok(());
    }
    Err(CommandError::from_text(format!(
        "ERR TSDB: a reply has at most {VALUES_MAX} values: use COUNT, a shorter range or longer \
         buckets"
    )))
}

pub fn get(call: &mut Call<'_, '_>) -> CommandResult {
    let (words, key) = (Words::new(call.args, 2), call.args.at(1));
    if call.args.len() > 3 {
        return Err(words.wrong_arity());
    }
    let last = open(&mut call.space, key, words.has("latest"))?.last();
    require(call.args.len() == 2 || words.has("latest"), error!("wrong 3rd argument"))?;
    match last {
        Some(last) => write_row(&mut call.reply, last.time, &[last.value]),
        None => call.reply.array(0),
    }
    Ok(())
}

pub fn range(call: &mut Call<'_, '_>, is_reversed: bool) -> CommandResult {
    existing(call.space.peek_extension(call.args.at(1), &TYPE))?;
    write_range(call, &Range { is_reversed, ..parse_range(&Words::new(call.args, 2), 1)? })
}

fn write_range(call: &mut Call<'_, '_>, range: &Range) -> CommandResult {
    let Call { args, space, reply, bound, .. } = call;
    let mut meter = Meter { bound, settings: space.settings, spent_ns: 0, value_count: 0 };
    let (series, array) = (open(space, args.at(1), range.wants_latest)?, reply.array_later());
    meter.scan(&series, range, |time, values| write_row(reply, time, values))?;
    reply.finish_array(array, meter.value_count / range.width());
    Ok(())
}

/// TS.NRANGE and TS.NREVRANGE: a row for each time, with the values of all keys.
pub(crate) fn joined_range(call: &mut Call<'_, '_>, is_reversed: bool) -> CommandResult {
    let Call { args, space, reply, bound, .. } = call;
    let count = parse_i64(args.at(1)).filter(|count| *count > 0);
    let count = count.ok_or(error!("numkeys must be a positive integer"))? as usize;
    let words = Words::new(*args, 2 + count);
    if count > args.len() - 4 {
        return Err(words.wrong_arity());
    }
    let lists = words.find("aggregation").map(|at| at + 1);
    if let Some(first) = lists.filter(|_| count > 1) {
        let is_list = |at| args.get(at).is_some_and(|word| parse_i64(word).is_none());
        let has_more = Aggregation::parse(words.at(first + count)).is_some();
        require(
            (first..first + count).all(is_list) && !has_more,
            error!("the number of AGGREGATION arguments must be equal to numkeys"),
        )?;
    }
    let mut range = Range { is_reversed, ..parse_range(&words, count)? };
    let mut meter = Meter { bound, settings: space.settings, spent_ns: 0, value_count: 0 };
    let (mut cells, mut width) = (Vec::new(), 0);
    for index in 0..count {
        if let Some(first) = lists {
            range.aggregations = parse_functions(args.at(first + index))?;
        }
        let series = open(space, args.at(2 + index), range.wants_latest)?;
        meter.scan(&series, &range, |time, values| {
            cells.extend(values.iter().zip(width..).map(|(value, column)| (time, column, *value)))
        })?;
        width += range.width();
    }
    cells.sort_by_key(|cell| if is_reversed { -cell.0 } else { cell.0 });
    let rows = || cells.chunk_by(|a, b| a.0 == b.0).take(range.rows_max);
    let missing = (rows().count() * width).saturating_sub(cells.len());
    meter.charge(missing * ROW_NS, missing)?;
    reply.array(rows().count());
    for row in rows() {
        let mut values = vec![f64::NAN; width];
        row.iter().for_each(|(_, column, value)| values[*column] = *value);
        reply.array(2);
        reply.integer(row[0].0);
        reply.array(width);
        for value in values {
            write_value(reply, value);
        }
    }
    Ok(())
}

/// TS.READ.
pub fn read(call: &mut Call<'_, '_>) -> CommandResult {
    let (args, words) = (call.args, Words::new(call.args, 3));
    let (block, limit) = (words.find("block"), words.find("max_count"));
    if args.len() != 3 + 3 * block.iter().len() + 2 * limit.iter().len() {
        return Err(words.wrong_arity());
    }
    let number = |at: Option<usize>, offset, min, text| {
        let parse = |at| parse_i64(words.at(at + offset)).filter(|it| *it >= min);
        at.map(|at| parse(at).map(|it| it as u64).ok_or(CommandError::new(text))).transpose()
    };
    let timeout_ms =
        number(block, 1, 0, "TSDB: BLOCK milliseconds must be a non-negative integer")?;
    let min = number(block, 2, 1, "TSDB: BLOCK min_count must be a positive integer")?.unwrap_or(1);
    let max =
        number(limit, 1, 1, "TSDB: MAX_COUNT must be a positive integer")?.unwrap_or(u64::MAX);
    require(min <= max, CommandError::new("TSDB: BLOCK min_count must be <= MAX_COUNT"))?;
    let series = call.space.peek_extension(args.at(1), &TYPE)?.map(Series::of);
    let from = match (args.at(2), series.and_then(Series::last)) {
        (b"+", Some(last)) => last.time,
        (b"$", Some(last)) => last.time.saturating_add(1),
        (b"-" | b"+" | b"$", _) => 0,
        (word, _) => parse_time(word).ok_or(CommandError::new("TSDB: invalid timestamp"))?,
    };
    match timeout_ms.filter(|_| !series.is_some_and(|series| series.has_samples(from, min))) {
        Some(timeout_ms) => {
            let (time, count) = (from.to_string(), series.map_or(0, |_| min));
            let head = [args.at(0), args.at(1), time.as_bytes()];
            call.block = Some(Box::new(Block {
                resolved: Some(OwnedArgs::from_words(head.into_iter().chain(args.iter_from(3)))),
                in_transaction: NothingReply::NotAllowed,
                ..Block::for_streams(1..2, vec![Reading::Samples { from, count }], timeout_ms)
            }));
        }
        None if series.is_none() => call.reply.array(0),
        None => write_range(call, &Range { rows_max: max as usize, ..Range::new(from, i64::MAX) })?,
    }
    Ok(())
}

pub(crate) fn timeout_position(args: Args<'_>) -> Option<usize> {
    Words::new(args, 3).find("block").map(|at| at + 1).filter(|at| *at < args.len())
}

/// For a blocked TS.READ: the command that gives its reply after the timeout or a deletion.
pub fn without_block(args: Args<'_>) -> Option<OwnedArgs> {
    let at = args.is(0, "ts.read").then(|| timeout_position(args))??;
    Some(OwnedArgs::from_words(args.iter_from(0).take(at - 1).chain(args.iter_from(at + 2))))
}

pub fn info(call: &mut Call<'_, '_>) -> CommandResult {
    let Call { args, space, reply, bound, .. } = call;
    let (key, words) = (args.at(1), Words::new(*args, 2));
    if args.len() > 3 {
        return Err(words.wrong_arity());
    }
    let (details, is_debug) = (details_in_force(space, key)?, words.has("debug"));
    let value = space.extension(key, &TYPE)?;
    let series = existing(Ok(value))?;
    bound.admit(if is_debug { 5 * series.chunk_count() } else { 0 })?;
    let (options, hidden) = (series.options, series.count_between((0, series.horizon() - 1)));
    reply.map(if is_debug { 16 } else { 14 });
    field(reply, "totalSamples").count(series.stored_count() - hidden as usize);
    field(reply, "memoryUsage").count(value.map_or(0, |value| value.memory_bytes()));
    field(reply, "firstTimestamp").integer(series.first().unwrap_or_default().time);
    field(reply, "lastTimestamp").integer(series.last().unwrap_or_default().time);
    field(reply, "retentionTime").integer(options.retention_ms);
    field(reply, "chunkCount").count(series.chunk_count() + 1);
    field(reply, "chunkSize").integer(options.chunk_bytes.into());
    let encoding = if options.is_compressed { "compressed" } else { "uncompressed" };
    field(reply, "chunkType").simple(encoding);
    field(reply, "duplicatePolicy").simple(Policy::ALL[options.duplicates as usize - 1].0);
    write_labels(field(reply, "labels"), labels_in(&details.labels).map(|it| (it.0, Some(it.1))));
    field(reply, "sourceKey").bulk_or_null(details.source.as_deref());
    begin_entries(field(reply, "rules"), details.rules.len());
    for rule in &details.rules {
        begin_entry(reply, &rule.destination, 3);
        reply.integer(rule.buckets.duration);
        reply.simple(&rule.aggregation.name().to_uppercase());
        reply.integer(rule.buckets.alignment);
    }
    field(reply, "ignoreMaxTimeDiff").integer(details.ignored.0);
    field(reply, "ignoreMaxValDiff").double(details.ignored.1);
    if is_debug {
        field(reply, "keySelfName").bulk(key);
        write_chunks(field(reply, "Chunks"), series);
    }
    Ok(())
}

fn write_chunks(reply: &mut Reply<'_>, series: &Series) {
    let chunks = series.chunks_from(0);
    let sealed = chunks.map(|it| (it.first_time, it.last_time, it.len(), it.bytes.len()));
    let open = series.last().map_or((-1, -1, 0, 0), |last| {
        let bytes = series.tail.bytes.len() + size_of_val(&last);
        (series.open_time(), last.time, usize::from(series.tail.count) + 1, bytes)
    });
    reply.array(series.chunk_count() + 1);
    for (first, last, count, bytes) in sealed.chain([open]) {
        reply.map(5);
        field(reply, "startTimestamp").integer(first);
        field(reply, "endTimestamp").integer(last);
        field(reply, "samples").count(count);
        field(reply, "size").count(bytes);
        field(reply, "bytesPerSample").double(bytes as f64 / count.max(1) as f64);
    }
}

fn open<'s>(
    space: &'s mut Space<'_>,
    key: &[u8],
    wants_latest: bool,
) -> Result<Cow<'s, Series>, CommandError> {
    let mut latest = None;
    if wants_latest
        && let Some(source) = existing(space.peek_extension(key, &TYPE))?.details().source.clone()
    {
        latest = open_result(linked(space, key, &source)?, key);
    }
    Ok(with_latest(existing(space.extension(key, &TYPE))?, latest))
}

fn field<'a, 'r>(reply: &'a mut Reply<'r>, name: &str) -> &'a mut Reply<'r> {
    reply.simple(name);
    reply
}

/// Entries are a map in RESP3. In RESP2 each is an array that begins with its name.
pub(crate) fn begin_entries(reply: &mut Reply<'_>, count: usize) {
    if reply.is_resp3() { reply.map(count) } else { reply.array(count) }
}

pub(crate) fn begin_entry(reply: &mut Reply<'_>, name: &[u8], value_count: usize) {
    if !reply.is_resp3() {
        reply.array(1 + value_count);
    }
    reply.bulk(name);
    if reply.is_resp3() && value_count > 1 {
        reply.array(value_count);
    }
}

pub(crate) fn write_labels<'a>(
    reply: &mut Reply<'_>,
    labels: impl Iterator<Item = (&'a [u8], Option<&'a [u8]>)> + Clone,
) {
    begin_entries(reply, labels.clone().count());
    for (name, value) in labels {
        begin_entry(reply, name, 1);
        reply.bulk_or_null(value);
    }
}

pub(crate) fn write_row(reply: &mut Reply<'_>, time: i64, values: &[f64]) {
    reply.array(1 + values.len());
    reply.integer(time);
    values.iter().for_each(|value| write_value(reply, *value));
}

fn write_value(reply: &mut Reply<'_>, value: f64) {
    let mut buffer = ryu::Buffer::new();
    match value {
        _ if reply.is_resp3() => reply.double(value),
        f64::INFINITY => reply.simple("Infinity"),
        f64::NEG_INFINITY => reply.simple("-Infinity"),
        _ if value == 0.0 || (1.0..1e16).contains(&value.abs()) => {
            reply.simple(buffer.format_finite(value).trim_end_matches(".0"))
        }
        _ => reply.simple(&format!("{value:E}")),
    }
}
