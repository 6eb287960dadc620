//! Reads a range of a series in either direction, as samples or as aggregated buckets. A scan can
//! stop when its budget is spent, and continue on the same snapshot.

use search::Budget;

use super::chunk::Chunk;
use super::data::Series;
use super::stats::{Aggregation, Buckets, Sample, Stats};

/// Estimated times, for the budget.
pub const SAMPLE_NS: usize = 10;
pub const ROW_NS: usize = 100;

const ANY_NUMBER: (f64, f64) = (f64::NEG_INFINITY, f64::INFINITY);

#[derive(Clone)]
pub struct Range {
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

pub struct Scan {
    cursor: Cursor,
    rows_left: usize,
    /// The bucket being collected, and the next part of one, each with its first and last time.
    current: Option<((i64, i64), Stats)>,
    next: Option<((i64, i64), Stats)>,
    /// A time in the bucket that follows the last reported one.
    following: Option<i64>,
    /// The nearest number that the scan has passed, and the last result of a search ahead.
    behind: Option<Sample>,
    ahead: Option<Option<Sample>>,
    row: Vec<f64>,
}

/// Decodes the samples that pass a range's filters, a chunk at a time.
struct Cursor {
    unread: Option<(i64, i64)>,
    is_reversed: bool,
    samples: Vec<Sample>,
    /// The part of `samples` that has not been consumed.
    pending: std::ops::Range<usize>,
}

impl Range {
    pub fn new(from: i64, to: i64) -> Range {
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
    pub fn width(&self) -> usize {
        self.aggregations.len().max(1)
    }

    /// The values that EMPTY alone would produce, so that a huge reply is refused at once.
    pub fn values_min(&self, series: &Series) -> usize {
        let span = || {
            let first = self.neighbor(series, -1, false)?.time.max(self.from);
            let last = series
                .last()
                .filter(|it| self.accepts(it))
                .or_else(|| self.neighbor(series, i64::MAX, true));
            usize::try_from((last?.time.min(self.to) - first) / self.buckets.duration).ok()
        };
        let rows = if self.has_empty_buckets { span().unwrap_or(0) } else { 0 };
        rows.min(self.rows_max).saturating_mul(self.width())
    }

    fn has_filter(&self) -> bool {
        self.values.is_some() || !self.times.is_empty()
    }

    fn accepts(&self, sample: &Sample) -> bool {
        self.values.is_none_or(|(min, max)| (min..=max).contains(&sample.value))
            && (self.times.is_empty() || self.times.binary_search(&sample.time).is_ok())
    }

    fn may_accept(&self, chunk: &Chunk) -> bool {
        let is_inside = |time: &i64| (chunk.first_time..=chunk.last_time).contains(time);
        self.values.is_none_or(|values| chunk.may_have_value_in(values))
            && (self.times.is_empty() || self.times.iter().any(is_inside))
    }

    /// The nearest number before or after `time` that passes the filters, even outside the range.
    pub fn neighbor(&self, series: &Series, time: i64, is_before: bool) -> Option<Sample> {
        let horizon = series.horizon();
        let times = match is_before {
            true => (horizon, time - 1),
            false => (time.checked_add(1)?.max(horizon), i64::MAX),
        };
        let numbers = Range { values: self.values.or(Some(ANY_NUMBER)), ..self.clone() };
        let mut cursor = Cursor::new(times, is_before);
        while cursor.pending.is_empty() && cursor.unread.is_some() {
            cursor.load(series, &numbers, |_| false);
        }
        cursor.peek()
    }
}

impl Series {
    /// Visits the stored samples from `from` to `to` in runs, including those that retention hides.
    pub(super) fn for_each_run(&self, times: (i64, i64), mut visit: impl FnMut(&[Sample])) {
        let (mut cursor, range) = (Cursor::new(times, false), Range::new(times.0, times.1));
        while cursor.unread.is_some() {
            cursor.load(self, &range, |_| false);
            visit(&cursor.samples[cursor.pending.clone()]);
        }
    }

    /// As [`Series::for_each_run`], but aggregates them.
    pub(super) fn stats(&self, times: (i64, i64), aggregation: Aggregation) -> Stats {
        let (mut cursor, range) = (Cursor::new(times, false), Range::new(times.0, times.1));
        let mut stats = Stats::EMPTY;
        while cursor.unread.is_some() {
            let summary = cursor.load(self, &range, |_| !aggregation.needs_samples());
            let decoded = || Stats::of(&cursor.samples[cursor.pending.clone()]);
            stats = stats.followed_by(summary.unwrap_or_else(decoded));
        }
        stats
    }

    pub(super) fn count_between(&self, times: (i64, i64)) -> u64 {
        Aggregation::CountAll.input_count(&self.stats(times, Aggregation::CountAll))
    }

    pub(super) fn first(&self) -> Option<Sample> {
        let mut cursor = Cursor::new((self.horizon(), i64::MAX), false);
        cursor.load(self, &Range::new(0, i64::MAX), |_| false);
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
    pub fn new(series: &Series, range: &Range) -> Scan {
        let start = if range.is_reversed { range.to } else { range.from };
        let needs_neighbors =
            range.has_empty_buckets || range.aggregations.contains(&Aggregation::Twa);
        let behind = needs_neighbors.then(|| range.neighbor(series, start, !range.is_reversed));
        Scan {
            cursor: Cursor::new((range.from.max(series.horizon()), range.to), range.is_reversed),
            rows_left: range.rows_max,
            current: None,
            next: None,
            following: behind.flatten().map(|_| start),
            behind: behind.flatten(),
            ahead: None,
            row: Vec::new(),
        }
    }

    /// Passes each row's time and values to `emit`. Returns false if the budget ends first.
    pub fn run(
        &mut self,
        series: &Series,
        range: &Range,
        budget: &mut Budget,
        emit: &mut dyn FnMut(i64, &[f64]),
    ) -> bool {
        let uses_summaries = !range.has_filter()
            && !range.aggregations.is_empty()
            && !range.aggregations.iter().any(|it| it.needs_samples());
        let is_in_one_bucket = |chunk: &Chunk| {
            uses_summaries && range.buckets.around(chunk.first_time).1 >= chunk.last_time
        };
        while self.rows_left > 0 {
            if budget.is_spent() {
                return false;
            }
            budget.spend(ROW_NS);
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
                (false, None) if self.cursor.unread.is_some() => {
                    let summary = self.cursor.load(series, range, is_in_one_bucket);
                    self.next = summary.map(|it| (range.buckets.around(it.first.time), it));
                    budget.spend(
                        self.cursor.samples.capacity() * SAMPLE_NS * usize::from(summary.is_none()),
                    );
                }
                _ if self.advance(series, range, emit) => {}
                _ => break,
            }
        }
        true
    }

    /// Takes the next part into the current bucket, or reports a bucket. False at the end.
    fn advance(
        &mut self,
        series: &Series,
        range: &Range,
        emit: &mut dyn FnMut(i64, &[f64]),
    ) -> bool {
        let gap = self
            .following
            .filter(|time| range.has_empty_buckets && (range.from..=range.to).contains(time));
        match (self.current.take(), self.next, gap.map(|time| range.buckets.around(time))) {
            (Some((bucket, stats)), Some((next, part)), _) if bucket == next => {
                let (earlier, later) =
                    if range.is_reversed { (part, stats) } else { (stats, part) };
                (self.current, self.next) = (Some((bucket, earlier.followed_by(later))), None);
            }
            (Some((bucket, stats)), ..) => self.report(series, range, (bucket, stats), emit),
            (None, Some((next, _)), gap) if gap.is_none_or(|gap| gap == next) => {
                self.current = self.next.take()
            }
            (None, next, Some(gap))
                if next.is_some() || self.ahead(series, range, gap).is_some() =>
            {
                self.report(series, range, (gap, Stats::EMPTY), emit)
            }
            (None, ..) => return false,
        }
        true
    }

    fn report(
        &mut self,
        series: &Series,
        range: &Range,
        (bucket, stats): ((i64, i64), Stats),
        emit: &mut dyn FnMut(i64, &[f64]),
    ) {
        if range.has_empty_buckets || range.aggregations.iter().any(|it| it.input_count(&stats) > 0)
        {
            let edges = (bucket.0.max(range.from), bucket.1.saturating_add(1).min(range.to));
            self.row.clear();
            for aggregation in &range.aggregations {
                let mut neighbors = || match range.is_reversed {
                    true => [self.ahead(series, range, bucket), self.behind],
                    false => [self.behind, self.ahead(series, range, bucket)],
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

    /// The nearest number beyond a bucket, in the direction of the scan.
    fn ahead(&mut self, series: &Series, range: &Range, bucket: (i64, i64)) -> Option<Sample> {
        if let Some((_, next)) = self.next.filter(|(_, next)| next.count > 0) {
            return Some(if range.is_reversed { next.last } else { next.first });
        }
        let edge =
            if range.is_reversed { bucket.0.max(range.from) } else { bucket.1.min(range.to) };
        let is_passed = |it: Sample| it.time == edge || (it.time > edge) == range.is_reversed;
        self.ahead.take_if(|found| found.is_some_and(is_passed));
        *self.ahead.get_or_insert_with(|| range.neighbor(series, edge, range.is_reversed))
    }
}

impl Cursor {
    fn new(times: (i64, i64), is_reversed: bool) -> Cursor {
        let unread = Some(times).filter(|(from, to)| from <= to);
        Cursor { unread, is_reversed, samples: Vec::new(), pending: 0..0 }
    }

    /// Replaces the pending samples with those of the next chunk. Returns its summary instead, if
    /// all of it is wanted and `accepts_summary`.
    fn load(
        &mut self,
        series: &Series,
        range: &Range,
        accepts_summary: impl Fn(&Chunk) -> bool,
    ) -> Option<Stats> {
        self.samples.clear();
        self.pending = 0..0;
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
        let whole = chunk.filter(|chunk| from <= first && last <= to && accepts_summary(chunk));
        match (chunk, whole.and_then(Chunk::summary)) {
            (_, Some(summary)) => return Some(summary),
            _ if first > to || last < from => {}
            (Some(chunk), _) if range.may_accept(chunk) => chunk.decode(&mut self.samples),
            (Some(_), _) => {}
            (None, _) => series.decode_open(from, &mut self.samples),
        }
        if range.has_filter() {
            self.samples.retain(|sample| range.accepts(sample));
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
