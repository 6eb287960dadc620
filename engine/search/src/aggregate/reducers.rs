//! The functions of REDUCE.

use super::value::{Value, compare_by};
use super::{parse_sort_keys, resolve};
use crate::Result;
use crate::request::Request;
use crate::words::{Words, bad, quote};

#[derive(Debug)]
pub(super) struct Reducer {
    kind: Kind,
    property: usize,
    /// The quantile, or the size of the sample.
    parameter: f64,
    /// The order of FIRST_VALUE.
    keys: Vec<(usize, bool)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Count,
    CountDistinct,
    Sum,
    Min,
    Max,
    Average,
    Deviation,
    Quantile,
    List,
    First,
    Sample,
}

const KINDS: &[(&str, Kind)] = &[
    ("COUNT", Kind::Count),
    ("COUNT_DISTINCT", Kind::CountDistinct),
    ("COUNT_DISTINCTISH", Kind::CountDistinct),
    ("SUM", Kind::Sum),
    ("MIN", Kind::Min),
    ("MAX", Kind::Max),
    ("AVG", Kind::Average),
    ("STDDEV", Kind::Deviation),
    ("QUANTILE", Kind::Quantile),
    ("TOLIST", Kind::List),
    ("FIRST_VALUE", Kind::First),
    ("RANDOM_SAMPLE", Kind::Sample),
];

/// One reducer's view of one group.
#[derive(Default)]
pub(super) struct State<'a> {
    pub summary: Summary,
    values: Vec<&'a Value>,
    first: Option<&'a [Value]>,
}

/// All that COUNT, SUM, MIN, MAX and AVG need. The summaries of two parts of a group can be merged.
#[derive(Clone, Copy)]
pub(super) struct Summary {
    pub count: f64,
    pub sum: f64,
    pub min: f64,
    pub max: f64,
}

impl Default for Summary {
    fn default() -> Summary {
        Summary { count: 0.0, sum: 0.0, min: f64::INFINITY, max: f64::NEG_INFINITY }
    }
}

impl Summary {
    pub(super) fn merge(&mut self, other: Summary) {
        self.count += other.count;
        self.sum += other.sum;
        self.min = self.min.min(other.min);
        self.max = self.max.max(other.max);
    }
}

impl Reducer {
    /// Also returns the name of the result, for when there is no AS.
    pub(super) fn parse(request: &mut Request, words: &mut Words<'_>) -> Result<(Reducer, String)> {
        let name = words.clone().text("REDUCE")?;
        let (kind, mut list) = (words.choice("The reducer", KINDS)?, words.list(name)?);
        let arguments: Vec<_> = list.clone().map(|it| quote(it).replace('@', "")).collect();
        let property = if kind == Kind::Count { 0 } else { resolve(request, list.text(name)?)? };
        let parameter = match kind {
            Kind::Quantile => list.number_in(name, 0.0, 1.0)?,
            Kind::Sample => list.number_in(name, 0.0, 1000.0)?,
            _ => 0.0,
        };
        if !(list.0.is_empty() || kind == Kind::First && list.accept("BY")) {
            return Err(bad(name, "Too many arguments"));
        }
        let reducer = Reducer { kind, property, parameter, keys: parse_sort_keys(request, list)? };
        Ok((reducer, format!("__generated_alias{name}{}", arguments.join(",")).to_lowercase()))
    }

    pub(crate) fn needs_only_summary(&self) -> bool {
        matches!(self.kind, Kind::Count | Kind::Sum | Kind::Min | Kind::Max | Kind::Average)
    }

    pub(super) fn summarize(&self, summary: &mut Summary, record: &[Value]) {
        if self.kind == Kind::Count {
            return summary.count += 1.0;
        }
        for number in record[self.property].elements().iter().filter_map(Value::number) {
            summary.merge(Summary { count: 1.0, sum: number, min: number, max: number });
        }
    }

    /// Returns the number of values kept.
    pub(super) fn add<'a>(&self, state: &mut State<'a>, record: &'a [Value]) -> usize {
        let before = state.values.len();
        match self.kind {
            _ if self.needs_only_summary() => self.summarize(&mut state.summary, record),
            Kind::First => {
                state.first = state
                    .first
                    .filter(|it| compare_by(&self.keys, it, record).is_le())
                    .or(Some(record))
            }
            _ => state.values.extend(record[self.property].elements()),
        }
        state.values.len() - before
    }

    pub(super) fn finish(&self, State { summary, mut values, first }: State<'_>) -> Value {
        if let Kind::CountDistinct | Kind::List = self.kind {
            values.sort_unstable();
            values.dedup();
        }
        let mut numbers: Vec<f64> = values.iter().filter_map(|it| it.number()).collect();
        let (sum, len) = (numbers.iter().sum::<f64>(), numbers.len() as f64);
        Value::Number(match self.kind {
            Kind::First => {
                return first
                    .map(|it| &it[self.property])
                    .filter(|it| !it.is_null())
                    .map_or(Value::Null, Value::clone);
            }
            Kind::List => return Value::List(values.into_iter().cloned().collect()),
            Kind::Sample => {
                // A systematic sample, so that every node gives the same.
                let size = values.len().min(self.parameter as usize);
                return Value::List(
                    (0..size).map(|at| values[at * values.len() / size].clone()).collect(),
                );
            }
            Kind::Count => summary.count,
            Kind::CountDistinct => values.len() as f64,
            Kind::Sum if summary.count == 0.0 => f64::NAN,
            Kind::Quantile if numbers.is_empty() => f64::NAN,
            Kind::Sum => summary.sum,
            Kind::Average => summary.sum / summary.count,
            Kind::Min => summary.min,
            Kind::Max => summary.max,
            Kind::Deviation => (numbers.iter().map(|it| (it - sum / len).powi(2)).sum::<f64>()
                / (len - 1.0).max(1.0))
            .sqrt(),
            Kind::Quantile => {
                *numbers
                    .select_nth_unstable_by(
                        ((self.parameter * len).ceil() - 1.0) as usize,
                        f64::total_cmp,
                    )
                    .1
            }
        })
    }
}
