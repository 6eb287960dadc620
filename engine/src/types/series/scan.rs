//! Reads a range of a series in either direction, as samples or as aggregated buckets. A scan can
//! stop when its budget is spent, and continue on the same snapshot.

use search::Budget;

use super::chunk::Chunk;
use super::data::Series;
use super::stats::{Aggregation, Buckets, Sample, Stats};

/// Estimated times, for the budget.
pub(crate) const SAMPLE_NS: usize = 10;
pub(crate) const ROW_NS: usize = 100;

/// The work that an estimate of a reply's size may take.
const ESTIMATE_NS: usize = 50_000;

const ANY_NUMBER: (f64, f64) = (f64::NEG_INFINITY, f64::INFINITY);

#[derive(Clone)]
pub(crate) struct Range {
    /// Both inclusive.
    pub from: i64,
    pub to: i64,
    pub is_reversed: bool,
    pub rows_max: usize,
    pub values: Option<(f64, f64)>,
    /// Sorted. Empty for all times.
    pub times: Vec<i64>,
    /// Empty for raw samples.
    pub aggregations: Vec<Aggregation>,
    pub buckets: Buckets,
    /// The time that a bucket reports, from its start.
    pub reported_offset: i64,
    pub has_empty_buckets: bool,
    /// A compaction includes its open bucket.
    pub wants_latest: bool,
}

#[derive(Clone)]
pub(crate) struct Scan {
    cursor: Cursor,
    rows_left: usize,
    /// The bucket being collected, and the next part of one, each with its first and last time.
    current: Option<((i64, i64), Stats)>,
    next: Option<((i64, i64), Stats)>,
    /// The summaries of a chunk that come after `next`, the nearest last.
    parts: Vec<Stats>,
    /// A time in the bucket that follows the last reported one.
    following: Option<i64>,
    /// The nearest number that the scan has passed, and the last result of a search ahead.
    behind: Option<Sample>,
    ahead: Option<Option<Sample>>,
    /// The unfinished searches for those.
    search_behind: Option<Search>,
    search_ahead: Option<Search>,
    row: Vec<f64>,
}

/// Finds the nearest number before or after a time that passes a range's filters, even outside it.
#[derive(Clone)]
struct Search(Cursor);

/// Decodes the samples that pass a range's filters, a chunk at a time.
#[derive(Clone)]
struct Cursor {
    unread: Option<(i64, i64)>,
    is_reversed: bool,
    skips_nan: bool,
    samples: Vec<Sample>,
    /// The number of samples before the filters.
    decoded_count: usize,
    /// The part of `samples` that has not been consumed.
    pending: std::ops::Range<usize>,
}

impl Range {
    pub(crate) fn new(from: i64, to: i64) -> Range {
        Range {
            from,
            to,
            is_reversed: false,
            rows_max: usize::MAX,
            values: None,
            times: Vec::new(),
            aggregations: Vec::new(),
            buckets: Buckets { duration: 1, alignment: 0 },
            reported_offset: 0,
            has_empty_buckets: false,
            wants_latest: false,
        }
    }

    /// The number of values in a row.
    pub(crate) fn width(&self) -> usize {
        self.aggregations.len().max(1)
    }

    /// A lower bound on the values that EMPTY produces, so that a huge reply is refused at once.
    pub(crate) fn values_min(&self, series: &Series) -> usize {
        let nearest = |time, is_before| {
            let budget = &mut Budget(ESTIMATE_NS);
            Search::new(series, time, is_before).run(series, self, budget).flatten()
        };
        let span = || {
            let first = nearest(-1, false)?.time.max(self.from);
            let last = series.last().filter(|it| self.accepts(it));
            let last = last.or_else(|| nearest(i64::MAX, true))?.time.min(self.to);
            usize::try_from((last - first) / self.buckets.duration).ok()
        };
        let rows = if self.has_empty_buckets { span().unwrap_or(0) } else { 0 };
        rows.min(self.rows_max).saturating_mul(self.width())
    }

    fn needs_neighbors(&self) -> bool {
        self.has_empty_buckets || self.aggregations.contains(&Aggregation::Twa)
    }

    fn has_filter(&self) -> bool {
        self.values.is_some() || !self.times.is_empty()
    }

    fn accepts(&self, sample: &Sample) -> bool {
        self.values.is_none_or(|(min, max)| (min..=max).contains(&sample.value))
            && (self.times.is_empty() || self.times.binary_search(&sample.time).is_ok())
    }

    fn may_accept(&self, chunk: &Chunk) -> bool {
        let next_time = || self.times.get(self.times.partition_point(|it| *it < chunk.first_time));
        self.values.is_none_or(|values| chunk.may_have_value_in(values))
            && (self.times.is_empty() || next_time().is_some_and(|it| *it <= chunk.last_time))
    }
}

impl Search {
    fn new(series: &Series, time: i64, is_before: bool) -> Search {
        let horizon = series.horizon();
        let times = match time.checked_add(1) {
            _ if is_before => (horizon, time - 1),
            Some(next) => (next.max(horizon), i64::MAX),
            None => (1, 0),
        };
        Search(Cursor { skips_nan: true, ..Cursor::new(times, is_before) })
    }

    /// `None` if the budget ends first.
    fn run(
        &mut self,
        series: &Series,
        range: &Range,
        budget: &mut Budget,
    ) -> Option<Option<Sample>> {
        let Search(cursor) = self;
        while cursor.pending.is_empty() && cursor.unread.is_some() {
            if budget.is_spent() {
                return None;
            }
            cursor.load(series, range, |_| None);
            budget.spend(ROW_NS + cursor.decoded_count * SAMPLE_NS);
        }
        Some(cursor.peek())
    }
}

impl Series {
    /// Visits the stored samples from `from` to `to` in runs, including those that retention hides.
    pub(super) fn for_each_run(&self, times: (i64, i64), mut visit: impl FnMut(&[Sample])) {
        let (mut cursor, range) = (Cursor::new(times, false), Range::new(times.0, times.1));
        while cursor.unread.is_some() {
            cursor.load(self, &range, |_| None);
            visit(&cursor.samples[cursor.pending.clone()]);
        }
    }

    /// As [`Series::for_each_run`], but aggregates them.
    pub(crate) fn stats(&self, times: (i64, i64), aggregation: Aggregation) -> Stats {
        let (mut cursor, range) = (Cursor::new(times, false), Range::new(times.0, times.1));
        let mut stats = Stats::EMPTY;
        while cursor.unread.is_some() {
            let summary = cursor
                .load(self, &range, |it| it.summary().filter(|_| !aggregation.needs_samples()));
            let decoded = || Stats::of(&cursor.samples[cursor.pending.clone()]);
            stats = stats.followed_by(summary.unwrap_or_else(decoded));
        }
        stats
    }

    /// The nearest number before or after `time`.
    pub(crate) fn neighbor(&self, time: i64, is_before: bool) -> Option<Sample> {
        let (all, budget) = (Range::new(0, i64::MAX), &mut Budget(usize::MAX));
        Search::new(self, time, is_before).run(self, &all, budget).flatten()
    }

    pub(crate) fn value_at(&self, time: i64) -> Option<f64> {
        let mut found = None;
        self.for_each_run((time, time), |run| found = run.first().map(|it| it.value));
        found
    }

    /// The values at these ascending times. Decodes each chunk once.
    pub(crate) fn values_at(&self, times: impl Iterator<Item = i64>) -> Vec<Option<f64>> {
        let (mut cursor, all) = (Cursor::new((0, i64::MAX), false), Range::new(0, i64::MAX));
        let value_at = |time| {
            if cursor.unread.is_some_and(|(from, _)| from <= time) {
                cursor.unread = Some((time, i64::MAX));
                cursor.load(self, &all, |_| None);
            }
            let position = cursor.samples.binary_search_by_key(&time, |sample| sample.time);
            position.ok().map(|at| cursor.samples[at].value)
        };
        times.map(value_at).collect()
    }

    pub(crate) fn count_between(&self, times: (i64, i64)) -> u64 {
        Aggregation::CountAll.input_count(&self.stats(times, Aggregation::CountAll))
    }

    pub(crate) fn first(&self) -> Option<Sample> {
        let mut cursor = Cursor::new((self.horizon(), i64::MAX), false);
        cursor.load(self, &Range::new(0, i64::MAX), |_| None);
        cursor.peek()
    }

    /// The latest stored sample that retention hides.
    pub(crate) fn last_expired(&self) -> Option<Sample> {
        let mut cursor = Cursor::new((0, self.horizon() - 1), true);
        cursor.load(self, &Range::new(0, i64::MAX), |_| None);
        cursor.peek()
    }

    /// Whether there are at least `count` samples from `from` on.
    pub fn has_samples(&self, from: i64, count: u64) -> bool {
        self.last().is_some_and(|last| last.time >= from)
            && count <= self.stored_count() as u64
            && (count == 1 || self.count_between((from.max(self.horizon()), i64::MAX)) >= count)
    }
}

impl Scan {
    pub(crate) fn new(series: &Series, range: &Range) -> Scan {
        let start = if range.is_reversed { range.to } else { range.from };
        Scan {
            cursor: Cursor::new((range.from.max(series.horizon()), range.to), range.is_reversed),
            rows_left: range.rows_max,
            current: None,
            next: None,
            parts: Vec::new(),
            following: None,
            behind: None,
            ahead: None,
            search_behind: range
                .needs_neighbors()
                .then(|| Search::new(series, start, !range.is_reversed)),
            search_ahead: None,
            row: Vec::new(),
        }
    }

    /// Passes each row's time and values to `emit`. Returns false if the budget ends first.
    pub(crate) fn run(
        &mut self,
        series: &Series,
        range: &Range,
        budget: &mut Budget,
        emit: &mut dyn FnMut(i64, &[f64]),
    ) -> bool {
        if let Some(search) = &mut self.search_behind {
            let Some(behind) = search.run(series, range, budget) else { return false };
            let start = if range.is_reversed { range.to } else { range.from };
            self.behind = behind;
            self.following = behind.map(|_| start);
            self.search_behind = None;
        }
        while self.rows_left > 0 {
            if budget.is_spent() {
                return false;
            }
            match (self.next.is_some(), self.cursor.peek()) {
                (false, Some(sample)) if range.aggregations.is_empty() => {
                    self.cursor.consume(1);
                    emit(sample.time, &[sample.value]);
                    self.rows_left -= 1;
                }
                (false, Some(sample)) => {
                    let bucket = range.buckets.around(sample.time);
                    self.next = Some((bucket, Stats::of(self.cursor.consume_bucket(bucket))));
                }
                (false, None) if self.cursor.unread.is_some() || !self.parts.is_empty() => {
                    let summary = self.parts.pop().or_else(|| self.load(series, range, budget));
                    self.next = summary.map(|it| (range.buckets.around(it.first.time), it));
                }
                _ if !self.look_ahead(series, range, budget) => return false,
                _ if self.advance(range, emit) => {}
                _ => break,
            }
            budget.spend(ROW_NS);
        }
        true
    }

    /// Moves on to the next chunk. Returns its first summary, unless its samples are needed.
    fn load(&mut self, series: &Series, range: &Range, budget: &mut Budget) -> Option<Stats> {
        let needs_samples = range.has_filter()
            || range.aggregations.is_empty()
            || range.aggregations.iter().any(|it| it.needs_samples());
        let summary = self.cursor.load(series, range, |chunk| {
            if needs_samples {
                return None;
            } else if range.buckets.around(chunk.first_time).1 >= chunk.last_time {
                return chunk.summary();
            }
            let is_extreme =
                |it: &_| matches!(it, Aggregation::Min | Aggregation::Max | Aggregation::Range);
            self.parts =
                chunk.summaries(range.buckets, range.aggregations.iter().any(is_extreme))?;
            budget.spend(chunk.len() * SAMPLE_NS / 2);
            if !range.is_reversed {
                self.parts.reverse();
            }
            self.parts.pop()
        });
        budget.spend(self.cursor.decoded_count * SAMPLE_NS);
        summary
    }

    /// Takes the next part into the current bucket, or reports a bucket. False at the end.
    fn advance(&mut self, range: &Range, emit: &mut dyn FnMut(i64, &[f64])) -> bool {
        match (self.current.take(), self.next, self.gap(range)) {
            (Some((bucket, stats)), Some((next, part)), _) if bucket == next => {
                let (earlier, later) =
                    if range.is_reversed { (part, stats) } else { (stats, part) };
                self.current = Some((bucket, earlier.followed_by(later)));
                self.next = None;
            }
            (Some((bucket, stats)), ..) => self.report(range, (bucket, stats), emit),
            (None, Some((next, _)), gap) if gap.is_none_or(|gap| gap == next) => {
                self.current = self.next.take()
            }
            (None, next, Some(gap)) if next.is_some() || self.ahead(range).is_some() => {
                self.report(range, (gap, Stats::EMPTY), emit)
            }
            (None, ..) => return false,
        }
        true
    }

    /// With EMPTY, the bucket after the last reported one.
    fn gap(&self, range: &Range) -> Option<(i64, i64)> {
        let is_wanted =
            |time: &i64| range.has_empty_buckets && (range.from..=range.to).contains(time);
        self.following.filter(is_wanted).map(|time| range.buckets.around(time))
    }

    fn report(
        &mut self,
        range: &Range,
        (bucket, stats): ((i64, i64), Stats),
        emit: &mut dyn FnMut(i64, &[f64]),
    ) {
        if range.has_empty_buckets || range.aggregations.iter().any(|it| it.input_count(&stats) > 0)
        {
            let edges = (bucket.0.max(range.from), bucket.1.saturating_add(1).min(range.to));
            self.row.clear();
            for aggregation in &range.aggregations {
                let neighbors = || match range.is_reversed {
                    true => [self.ahead(range), self.behind],
                    false => [self.behind, self.ahead(range)],
                };
                let value = match aggregation {
                    Aggregation::Twa => aggregation.value(&stats.extended(neighbors(), edges)),
                    Aggregation::Last if stats.count == 0 => {
                        neighbors()[0].map_or(f64::NAN, |before| before.value)
                    }
                    _ => aggregation.value(&stats),
                };
                self.row.push(value);
            }
            emit(bucket.0.saturating_add(range.reported_offset), &self.row);
            self.rows_left -= 1;
        }
        if stats.count > 0 {
            self.behind = Some(if range.is_reversed { stats.first } else { stats.last });
        }
        self.following =
            if range.is_reversed { Some(bucket.0 - 1) } else { bucket.1.checked_add(1) };
    }

    /// The nearest number beyond the bucket to be reported, in the direction of the scan.
    fn ahead(&self, range: &Range) -> Option<Sample> {
        match self.next.filter(|(_, next)| next.count > 0) {
            Some((_, next)) => Some(if range.is_reversed { next.last } else { next.first }),
            None => self.ahead.flatten(),
        }
    }

    /// Searches for that number, if the next part lacks it. False if the budget ends first.
    fn look_ahead(&mut self, series: &Series, range: &Range, budget: &mut Budget) -> bool {
        if !range.needs_neighbors() || self.next.is_some_and(|(_, next)| next.count > 0) {
            return true;
        }
        let Some(bucket) = self.current.map(|it| it.0).or_else(|| self.gap(range)) else {
            return true;
        };
        let edge =
            if range.is_reversed { bucket.0.max(range.from) } else { bucket.1.min(range.to) };
        let is_passed = |it: Sample| it.time == edge || (it.time > edge) == range.is_reversed;
        self.ahead.take_if(|found| found.is_some_and(is_passed));
        if self.ahead.is_none() {
            let search = self
                .search_ahead
                .get_or_insert_with(|| Search::new(series, edge, range.is_reversed));
            self.ahead = search.run(series, range, budget);
            self.search_ahead.take_if(|_| self.ahead.is_some());
        }
        self.ahead.is_some()
    }
}

impl Cursor {
    fn new(times: (i64, i64), is_reversed: bool) -> Cursor {
        let unread = Some(times).filter(|(from, to)| from <= to);
        Cursor {
            unread,
            is_reversed,
            skips_nan: false,
            samples: Vec::new(),
            decoded_count: 0,
            pending: 0..0,
        }
    }

    /// Replaces the pending samples with those of the next chunk. If all of it is wanted, any
    /// result of `summarize` is returned instead.
    fn load(
        &mut self,
        series: &Series,
        range: &Range,
        summarize: impl FnOnce(&Chunk) -> Option<Stats>,
    ) -> Option<Stats> {
        self.samples.clear();
        self.pending = 0..0;
        self.decoded_count = 0;
        let (from, to) = self.unread.take()?;
        let chunk = match self.is_reversed {
            true if to >= series.open_time() => None,
            true => Some(series.chunk_up_to(to)?),
            false => series.chunks_from(from).next(),
        };
        let (first, last) =
            chunk.map_or((series.open_time(), i64::MAX), |it| (it.first_time, it.last_time));
        self.unread = match self.is_reversed {
            true => (from < first).then(|| (from, first - 1)),
            false => (last < to).then(|| (last + 1, to)),
        };
        let whole = chunk.filter(|_| from <= first && last <= to);
        match (chunk, whole.and_then(summarize)) {
            (_, Some(summary)) => return Some(summary),
            _ if first > to || last < from => {}
            (Some(chunk), _) if self.skips_nan && !chunk.may_have_value_in(ANY_NUMBER) => {}
            (Some(chunk), _) if range.may_accept(chunk) => chunk.decode(&mut self.samples),
            (Some(_), _) => {}
            (None, _) => series.decode_open(from, &mut self.samples),
        }
        self.decoded_count = self.samples.len();
        if range.has_filter() || self.skips_nan {
            self.samples.retain(|it| range.accepts(it) && !(self.skips_nan && it.value.is_nan()));
        }
        let start = self.samples.partition_point(|it| it.time < from);
        self.pending = start..self.samples.partition_point(|it| it.time <= to);
        None
    }

    fn peek(&self) -> Option<Sample> {
        let pending = &self.samples[self.pending.clone()];
        if self.is_reversed { pending.last().copied() } else { pending.first().copied() }
    }

    fn consume_bucket(&mut self, (start, end): (i64, i64)) -> &[Sample] {
        let pending = &self.samples[self.pending.clone()];
        self.consume(match self.is_reversed {
            true => pending.len() - pending.partition_point(|it| it.time < start),
            false => pending.partition_point(|it| it.time <= end),
        })
    }

    fn consume(&mut self, count: usize) -> &[Sample] {
        if self.is_reversed {
            self.pending.end -= count;
            return &self.samples[self.pending.end..][..count];
        }
        self.pending.start += count;
        &self.samples[self.pending.start - count..][..count]
    }
}
