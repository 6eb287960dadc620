//! Parses the options of the TS commands. As in Redis, their order is free and unknown words are
//! ignored. Unlike there, a key is never taken for an option.

use crate::args::Args;
use crate::error::{CommandError, CommandResult, wrong_arity};
use crate::number::{parse_f64, parse_i64};
pub(super) use crate::types::series::data::{Details, LABEL_BYTES_MAX, Options, Policy};
use crate::types::series::error;
use crate::types::series::scan::Range;
pub(super) use crate::types::series::stats::Aggregation;
use crate::value::stream::Element;

const FILTERED_TIMES_MAX: usize = 100_000;
const AGGREGATIONS_MAX: usize = 16;

/// The arguments among which options are searched.
#[derive(Clone)]
pub(crate) struct Words<'a> {
    pub args: Args<'a>,
    pub positions: std::ops::Range<usize>,
}

impl<'a> Words<'a> {
    pub(crate) fn new(args: Args<'a>, first: usize) -> Words<'a> {
        Words { args, positions: first..args.len() }
    }

    /// The options from `first` up to a keyword.
    pub(crate) fn before(args: Args<'a>, first: usize, keyword: &str) -> Words<'a> {
        let end = Words::new(args, first).find(keyword).unwrap_or(args.len());
        Words { args, positions: first..end }
    }

    pub(crate) fn find(&self, name: &str) -> Option<usize> {
        self.positions.clone().find(|at| self.args.is(*at, name))
    }

    pub(crate) fn has(&self, name: &str) -> bool {
        self.find(name).is_some()
    }

    /// Empty beyond the end.
    pub(crate) fn at(&self, position: usize) -> &'a [u8] {
        self.args.get(position).unwrap_or_default()
    }

    /// The word after an option.
    pub(crate) fn value(&self, name: &str) -> Option<&'a [u8]> {
        self.find(name).map(|at| self.at(at + 1))
    }

    pub(crate) fn wrong_arity(&self) -> CommandError {
        wrong_arity(&String::from_utf8_lossy(self.at(0)).to_lowercase())
    }

    /// The word after an option, in lower case.
    fn choice(&self, name: &str) -> Result<Option<Vec<u8>>, CommandError> {
        let word = |at: usize| self.args.get(at + 1).ok_or_else(|| self.wrong_arity());
        Ok(self.find(name).map(word).transpose()?.map(<[u8]>::to_ascii_lowercase))
    }

    pub(crate) fn policy(&self, name: &str) -> Result<Option<Policy>, CommandError> {
        let Some(word) = self.value(name) else { return Ok(None) };
        require(!word.is_empty(), error!("Couldn't parse DUPLICATE_POLICY"))?;
        let known = Policy::ALL.iter().find(|it| word.eq_ignore_ascii_case(it.0.as_bytes()));
        known.map(|it| Some(it.1)).ok_or(error!("Unknown DUPLICATE_POLICY"))
    }
}

#[inline]
pub(crate) fn require(holds: bool, error: CommandError) -> CommandResult {
    if holds { Ok(()) } else { Err(error) }
}

pub(crate) fn parse_time(word: &[u8]) -> Option<i64> {
    parse_i64(word).filter(|time| *time >= 0)
}

/// Changes the settings that the options name. Any words after `words` are LABELS and its pairs.
pub(crate) fn parse_settings(
    words: &Words<'_>,
    (mut options, mut details): (Options, Details),
) -> Result<(Options, Details), CommandError> {
    if words.positions.end < words.args.len() {
        details.labels = parse_labels(words.args.tail(words.positions.end + 1))?;
    }
    // Some clients send options after the labels. Redis takes these as options and as labels.
    let find = |name| {
        let mut names = words.positions.end + 1..words.args.len();
        let in_capitals = str::to_ascii_uppercase(name);
        words.find(name).or_else(|| names.find(|at| words.at(*at) == in_capitals.as_bytes()))
    };
    let only = |name| Words { positions: find(name).map_or(0..0, |at| at..at + 1), ..*words };
    if let Some(at) = find("retention") {
        let ms = parse_i64(words.at(at + 1)).ok_or(error!("Couldn't parse RETENTION"))?;
        require(ms >= 0, CommandError::new("TSDB: Couldn't parse RETENTION"))?;
        options.retention_ms = ms;
    }
    if let Some(at) = find("chunk_size") {
        let bytes = parse_i64(words.at(at + 1)).ok_or(error!("Couldn't parse CHUNK_SIZE"))?;
        require(
            (48..=1 << 20).contains(&bytes) && bytes % 8 == 0,
            error!("CHUNK_SIZE value must be a multiple of 8 in the range [48 .. 1048576]"),
        )?;
        options.chunk_bytes = bytes as u32;
    }
    options.is_compressed = match only("encoding").choice("encoding")?.as_deref() {
        None => find("uncompressed").is_none(),
        Some(b"compressed") => true,
        Some(b"uncompressed") => false,
        Some(_) => return Err(error!("unknown ENCODING parameter")),
    };
    let policy = only("duplicate_policy").policy("duplicate_policy")?;
    options.duplicates = policy.unwrap_or(options.duplicates);
    if let Some(at) = find("ignore") {
        let limits = parse_i64(words.at(at + 1)).zip(parse_f64(words.at(at + 2)));
        details.ignored = limits.ok_or(error!("Couldn't parse IGNORE"))?;
        let is_valid = details.ignored.0 >= 0 && details.ignored.1 >= 0.0;
        require(is_valid, error!("IGNORE arguments cannot be negative"))?;
    }
    Ok((options, details))
}

fn parse_labels(pairs: Args<'_>) -> Result<Vec<u8>, CommandError> {
    let mut labels = Vec::new();
    for (name, value) in (1..pairs.len()).step_by(2).map(|at| (pairs.at(at - 1), pairs.at(at))) {
        let is_valid = !value.is_empty() && memchr::memchr3(b'(', b')', b',', value).is_none();
        require(is_valid && !name.is_empty(), error!("Couldn't parse LABELS"))?;
        // Each length takes at most three bytes.
        if labels.len() + name.len() + value.len() + 6 > LABEL_BYTES_MAX {
            return Err(CommandError::from_text(format!(
                "ERR TSDB: the labels of a series are limited to {LABEL_BYTES_MAX} bytes"
            )));
        }
        for text in [name, value] {
            text.put(&mut labels);
        }
    }
    Ok(labels)
}

/// Parses two times and the options after them. AGGREGATION has `lists` lists of functions, of
/// which the result has the first.
pub(crate) fn parse_range(words: &Words<'_>, lists: usize) -> Result<Range, CommandError> {
    let [from, to] = [0, 1].map(|offset| words.at(words.positions.start + offset));
    let mut range = Range::new(
        if from == b"-" { 0 } else { parse_time(from).ok_or(error!("wrong fromTimestamp"))? },
        if to == b"+" { i64::MAX } else { parse_time(to).ok_or(error!("wrong toTimestamp"))? },
    );
    let aggregation = words.find("aggregation");
    let functions = aggregation.map_or(0..0, |at| at + 1..at + 1 + lists);
    let is_count = |at: &usize| words.args.is(*at, "count") && !functions.contains(at);
    if let Some(at) = words.positions.clone().find(is_count) {
        let word = words.args.get(at + 1).ok_or(error!("COUNT argument is missing"))?;
        let count = parse_i64(word).ok_or(error!("Couldn't parse COUNT"))?;
        require(count > 0, error!("Invalid COUNT value"))?;
        range.rows_max = count as usize;
    }
    if aggregation.is_some() {
        (range.aggregations, range.buckets.duration) = parse_aggregation(words, &functions)?;
        parse_bucket_options(words, functions.end + 1, &mut range)?;
    }
    if let Some(word) = words.choice("align")? {
        let alignment = match &word[..] {
            b"-" | b"start" if from == b"-" => {
                Err(error!("start alignment can only be used with explicit start timestamp"))
            }
            b"+" | b"end" if to == b"+" => {
                Err(error!("end alignment can only be used with explicit end timestamp"))
            }
            b"-" | b"start" => Ok(range.from),
            b"+" | b"end" => Ok(range.to),
            _ => Ok(parse_time(&word).ok_or(error!("unknown ALIGN parameter"))?),
        };
        aggregation.ok_or(error!("ALIGN parameter can only be used with AGGREGATION"))?;
        range.buckets.alignment = alignment?;
    }
    parse_filters(words, &mut range)?;
    Ok(Range { wants_latest: words.has("latest"), ..range })
}

/// The first list of functions, and the duration after the last.
pub(crate) fn parse_aggregation(
    words: &Words<'_>,
    lists: &std::ops::Range<usize>,
) -> Result<(Vec<Aggregation>, i64), CommandError> {
    let duration = parse_i64(words.at(lists.end)).ok_or(error!("Couldn't parse AGGREGATION"))?;
    let functions = parse_functions(words.at(lists.start))?;
    require(duration > 0, error!("bucketDuration must be greater than zero"))?;
    Ok((functions, duration))
}

pub(crate) fn parse_functions(list: &[u8]) -> Result<Vec<Aggregation>, CommandError> {
    let parse = |(index, name): (usize, &[u8])| {
        require(!name.is_empty(), error!("Empty aggregation type in list"))?;
        require(index < AGGREGATIONS_MAX, error!("Too many aggregation types"))?;
        Aggregation::parse(name).ok_or(error!("Unknown aggregation type"))
    };
    list.split(|byte| *byte == b',').enumerate().map(parse).collect()
}

/// `next` is the position after the duration.
fn parse_bucket_options(words: &Words<'_>, next: usize, range: &mut Range) -> CommandResult {
    require(
        words.find("empty").is_none_or(|at| at == next || at == next + 2),
        error!("EMPTY flag should be the 3rd or 5th flag after AGGREGATION flag"),
    )?;
    require(
        words.find("buckettimestamp").is_none_or(|at| at == next || at == next + 1),
        error!("BUCKETTIMESTAMP flag should be the 3rd or 4th flag after AGGREGATION flag"),
    )?;
    range.has_empty_buckets = words.has("empty");
    range.reported_offset = match words.choice("buckettimestamp")?.as_deref() {
        None | Some(b"-" | b"start") => 0,
        Some(b"~" | b"mid") => range.buckets.duration / 2,
        Some(b"+" | b"end") => range.buckets.duration,
        Some(_) => return Err(error!("unknown BUCKETTIMESTAMP parameter")),
    };
    Ok(())
}

fn parse_filters(words: &Words<'_>, range: &mut Range) -> CommandResult {
    if let Some(at) = words.find("filter_by_value") {
        words
            .args
            .get(at + 2)
            .ok_or(error!("FILTER_BY_VALUE one or more arguments are missing"))?;
        let min = parse_f64(words.at(at + 1)).ok_or(error!("Couldn't parse MIN"))?;
        range.values =
            Some((min, parse_f64(words.at(at + 2)).ok_or(error!("Couldn't parse MAX"))?));
    }
    if let Some(at) = words.find("filter_by_ts") {
        let times = words.args.iter_from(at + 1).map_while(parse_time);
        range.times = times.take(FILTERED_TIMES_MAX + 1).collect();
        require(
            range.times.len() <= FILTERED_TIMES_MAX,
            error!("FILTER_BY_TS takes at most 100000 timestamps"),
        )?;
        range.times.sort_unstable();
        range.times.first().ok_or(error!("FILTER_BY_TS one or more arguments are missing"))?;
    }
    Ok(())
}
