//! Samples, and the aggregations over them.

/// A sum that is scaled by this cannot overflow.
const SUM_SCALE: f64 = 1.0 / (1u128 << 64) as f64;

#[derive(Clone, Copy, Debug, Default)]
pub struct Sample {
    /// Never negative.
    pub time: i64,
    pub value: f64,
}

/// Everything that any aggregation needs of consecutive samples. Only `nan_count` includes NaN.
#[derive(Clone, Copy)]
pub struct Stats {
    pub count: u64,
    pub nan_count: u64,
    pub sum: f64,
    pub scaled_sum: f64,
    /// Only for dumps. It would cancel in the variance of large, close values.
    pub sum_of_squares: f64,
    /// The sums of the differences from `first`, and of their squares.
    pub offset_sum: f64,
    pub offset_squares: f64,
    pub min: f64,
    pub max: f64,
    pub first: Sample,
    pub last: Sample,
    /// The area under the lines between the samples.
    pub area: f64,
}

/// The numbers are those of Redis's dumps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Aggregation {
    Min = 1,
    Max,
    Sum,
    Avg,
    Count,
    First,
    Last,
    Range,
    StdP,
    StdS,
    VarP,
    VarS,
    Twa,
    CountNan,
    CountAll,
}

/// A division of time into buckets.
#[derive(Clone, Copy)]
pub struct Buckets {
    pub duration: i64,
    pub alignment: i64,
}

impl Sample {
    pub const BYTES: usize = 16;

    pub fn to_bytes(self) -> [u8; Sample::BYTES] {
        (u128::from(self.value.to_bits()) << 64 | u128::from(self.time as u64)).to_le_bytes()
    }

    pub(crate) fn all_in(bytes: &[u8]) -> impl Iterator<Item = Sample> {
        let words = bytes.as_chunks().0.iter().copied().map(u128::from_le_bytes);
        words.map(|word| Sample { time: word as i64, value: f64::from_bits((word >> 64) as u64) })
    }

    /// The point at `time` on the line to a later sample.
    pub(crate) fn interpolate(self, later: Sample, time: i64) -> Sample {
        let rise = time.wrapping_sub(self.time) as f64 * (later.value - self.value);
        Sample { time, value: self.value + rise / later.time.wrapping_sub(self.time) as f64 }
    }

    fn area_to(self, later: Sample) -> f64 {
        (self.value + later.value) * later.time.wrapping_sub(self.time) as f64 / 2.0
    }
}

pub(crate) fn is_ascending(samples: &[Sample]) -> bool {
    samples.is_sorted_by(|a, b| a.time < b.time) && samples.first().is_none_or(|it| it.time >= 0)
}

impl Stats {
    pub(crate) const EMPTY: Stats = Stats::with_sum(0.0);

    pub(crate) const fn with_sum(sum: f64) -> Stats {
        Stats {
            count: 0,
            nan_count: 0,
            sum,
            scaled_sum: sum * SUM_SCALE,
            sum_of_squares: 0.0,
            offset_sum: 0.0,
            offset_squares: 0.0,
            min: f64::INFINITY,
            max: f64::NEG_INFINITY,
            first: Sample { time: 0, value: 0.0 },
            last: Sample { time: 0, value: 0.0 },
            area: 0.0,
        }
    }

    #[inline(always)]
    pub fn of(samples: &[Sample]) -> Stats {
        let mut stats = Stats::EMPTY;
        samples.iter().for_each(|sample| stats.add(*sample));
        stats
    }

    /// Adds a later sample.
    #[inline(always)]
    pub fn add(&mut self, sample @ Sample { value, .. }: Sample) {
        if value.is_nan() {
            return self.nan_count = self.nan_count.wrapping_add(1);
        }
        match self.count {
            0 => self.first = sample,
            _ => self.area += self.last.area_to(sample),
        }
        self.count = self.count.wrapping_add(1);
        self.last = sample;
        self.add_to_sums(value, 1.0);
        self.min = if value < self.min { value } else { self.min };
        self.max = if value > self.max { value } else { self.max };
    }

    /// A `sign` of -1 takes the value out again.
    #[inline(always)]
    pub(crate) fn add_to_sums(&mut self, value: f64, sign: f64) {
        let offset = value - self.first.value;
        self.sum += sign * value;
        self.scaled_sum += sign * value * SUM_SCALE;
        self.sum_of_squares += sign * value * value;
        self.offset_sum += sign * offset;
        self.offset_squares += sign * offset * offset;
    }

    /// Whether a dump could not tell the variances of the two apart.
    pub(crate) fn has_sums_of(&self, other: &Stats) -> bool {
        (self.count, self.sum, self.sum_of_squares)
            == (other.count, other.sum, other.sum_of_squares)
    }

    /// Derives the sums of differences from those that dumps have, with their loss of precision.
    pub(crate) fn with_offsets_from_sums(self) -> Stats {
        let (count, first) = (self.count as f64, self.first.value);
        let offset_sum = self.sum - count * first;
        let offset_squares = self.sum_of_squares - first * (self.sum + offset_sum);
        Stats { offset_sum, offset_squares, ..self }
    }

    pub(crate) fn followed_by(self, later: Stats) -> Stats {
        let nan_count = self.nan_count + later.nan_count;
        if self.count == 0 || later.count == 0 {
            return Stats { nan_count, ..if self.count == 0 { later } else { self } };
        }
        let shift = later.first.value - self.first.value;
        let shifted_sum = later.offset_sum + later.count as f64 * shift;
        Stats {
            count: self.count + later.count,
            nan_count,
            sum: self.sum + later.sum,
            scaled_sum: self.scaled_sum + later.scaled_sum,
            sum_of_squares: self.sum_of_squares + later.sum_of_squares,
            offset_sum: self.offset_sum + shifted_sum,
            offset_squares: self.offset_squares
                + later.offset_squares
                + shift * (later.offset_sum + shifted_sum),
            min: self.min.min(later.min),
            max: self.max.max(later.max),
            first: self.first,
            last: later.last,
            area: self.area + self.last.area_to(later.first) + later.area,
        }
    }

    /// For a time-weighted average: adds the points at both edges of a bucket, where it has a
    /// neighboring sample.
    pub fn extended(mut self, [before, after]: [Option<Sample>; 2], edges: (i64, i64)) -> Stats {
        if self.count == 0 {
            let Some((before, after)) = before.zip(after) else { return self };
            return Stats::of(&[edges.0, edges.1].map(|time| before.interpolate(after, time)));
        }
        if let Some(before) = before {
            self = Stats::of(&[before.interpolate(self.first, edges.0)]).followed_by(self);
        }
        if let Some(after) = after {
            self.add(self.last.interpolate(after, edges.1));
        }
        self
    }

    fn variance(&self, is_of_sample: bool) -> f64 {
        let count = self.count as f64;
        let variance = (self.offset_squares - self.offset_sum * self.offset_sum / count) / count;
        match () {
            () if self.count == 1 || variance < 0.0 => 0.0,
            () if is_of_sample => variance * count / (count - 1.0),
            () => variance,
        }
    }
}

impl Aggregation {
    pub const ALL: [(&str, Aggregation); 15] = [
        ("min", Aggregation::Min),
        ("max", Aggregation::Max),
        ("sum", Aggregation::Sum),
        ("avg", Aggregation::Avg),
        ("count", Aggregation::Count),
        ("first", Aggregation::First),
        ("last", Aggregation::Last),
        ("range", Aggregation::Range),
        ("std.p", Aggregation::StdP),
        ("std.s", Aggregation::StdS),
        ("var.p", Aggregation::VarP),
        ("var.s", Aggregation::VarS),
        ("twa", Aggregation::Twa),
        ("countnan", Aggregation::CountNan),
        ("countall", Aggregation::CountAll),
    ];

    pub fn parse(word: &[u8]) -> Option<Aggregation> {
        Aggregation::ALL.iter().find(|it| word.eq_ignore_ascii_case(it.0.as_bytes())).map(|it| it.1)
    }

    pub(crate) fn by_number(number: u64) -> Option<Aggregation> {
        Aggregation::ALL.iter().map(|it| it.1).find(|it| *it as u64 == number)
    }

    pub fn name(self) -> &'static str {
        Aggregation::ALL[self as usize - 1].0
    }

    /// Whether the summary of a chunk is not enough.
    pub(crate) fn needs_samples(self) -> bool {
        use Aggregation::*;
        matches!(self, First | Last | StdP | StdS | VarP | VarS | Twa)
    }

    pub(crate) fn is_variance(self) -> bool {
        use Aggregation::*;
        matches!(self, StdP | StdS | VarP | VarS)
    }

    /// The number of samples that the aggregation considers.
    pub(crate) fn input_count(self, stats: &Stats) -> u64 {
        match self {
            Aggregation::CountNan => stats.nan_count,
            Aggregation::CountAll => stats.count.wrapping_add(stats.nan_count),
            _ => stats.count,
        }
    }

    pub fn value(self, stats: &Stats) -> f64 {
        use Aggregation::*;
        match self {
            Count | CountNan | CountAll => self.input_count(stats) as f64,
            Sum => stats.sum,
            _ if stats.count == 0 => f64::NAN,
            Min => stats.min,
            Max => stats.max,
            Avg if stats.sum.is_finite() => stats.sum / stats.count as f64,
            Avg => stats.scaled_sum / stats.count as f64 / SUM_SCALE,
            First => stats.first.value,
            Range => stats.max - stats.min,
            StdP | StdS => stats.variance(self == StdS).sqrt(),
            VarP | VarS => stats.variance(self == VarS),
            Twa if stats.first.time < stats.last.time => {
                stats.area / stats.last.time.wrapping_sub(stats.first.time) as f64
            }
            Last | Twa => stats.last.value,
        }
    }
}

impl Buckets {
    /// The first and the last time of the bucket that contains `time`.
    pub fn around(self, time: i64) -> (i64, i64) {
        let start = time - (time - self.alignment).rem_euclid(self.duration);
        (start.max(0), start.saturating_add(self.duration - 1))
    }
}
