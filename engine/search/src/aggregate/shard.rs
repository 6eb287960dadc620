//! Runs the first steps of a pipeline in a shard, so that it sends few rows.
//!
//! Before a sort or a limit, the shard keeps only its best rows. Before a GROUPBY of counts, sums
//! and extremes, it sends a summary of each group. Any row may still be sent as it is, so one that
//! fails or is too costly here is left to the merge.

use std::collections::BTreeMap;

use super::reducers::Summary;
use super::value::compare_by;
use super::{Record, Step, Value, keys_of};
use crate::index::scoring::Scorer;
use crate::request::{Command, Request};
use crate::rows::{Cell, Cells, Row};
use crate::{Budget, Result};

/// Twice as many rows are sorted in one step, in about a millisecond.
const BEST_ROWS_MAX: usize = 2048;

/// Beyond this, all that is held is sent.
const HELD_BYTES_MAX: usize = if cfg!(test) { 16 << 10 } else { 1 << 20 };

/// The time for the expressions of one row, and the groups that it may join.
const ROW_NS_MAX: usize = 200_000;
const ROW_GROUPS_MAX: usize = 64;

pub(crate) struct ShardSteps {
    /// The position of the step that the shard prepares. APPLY and FILTER steps precede it.
    last: usize,
    groups: BTreeMap<Vec<Value>, Vec<Summary>>,
    /// Each encoded row, with its values after the preceding steps.
    rows: Vec<(Vec<Value>, Vec<u8>)>,
    bytes: usize,
    /// The rows that have passed the filters, but are not among the best.
    pub dropped_count: usize,
}

/// One shard's part of a group. Its item has null, the length of the key, its values, and then four
/// numbers for each reducer.
pub(super) struct ReducedGroup {
    pub key: Vec<Value>,
    pub summaries: Vec<Summary>,
}

type Send<'a> = &'a mut dyn FnMut(&[u8]);

impl ShardSteps {
    /// `None` if shards cannot save anything.
    pub(crate) fn new(request: &Request) -> Option<ShardSteps> {
        let steps = &request.pipeline.steps;
        let last = steps.iter().position(|it| matches!(it, Step::Group(..) | Step::Arrange(_)))?;
        let is_small = match &steps[last] {
            Step::Group(_, reducers) => reducers.iter().all(|it| it.needs_only_summary()),
            Step::Arrange(arrangement) => arrangement.end() <= BEST_ROWS_MAX,
            Step::Apply(..) | Step::Filter(_) => false,
        };
        // These depend on the rows of all shards, or count them.
        let needs_all = request.wanted().is_some()
            || request.scorer == Scorer::Bm25ByBest
            || request.profile.is_some();
        let (groups, rows) = Default::default();
        (is_small && !needs_all && request.command == Command::Aggregate).then_some(ShardSteps {
            last,
            groups,
            rows,
            bytes: 0,
            dropped_count: 0,
        })
    }

    pub(crate) fn memory_bytes(&self) -> usize {
        self.bytes
    }

    pub(crate) fn add(
        &mut self,
        request: &Request,
        row: &[u8],
        budget: &mut Budget,
        send: Send<'_>,
    ) {
        let (steps, mut allowance) = (&request.pipeline.steps, Budget(ROW_NS_MAX));
        let Some(decoded) = Row::decode(row) else { return send(row) };
        let values =
            prepare(&steps[..self.last], Record::of(request, decoded).values, &mut allowance);
        budget.spend(300 + ROW_NS_MAX - allowance.0);
        let Ok(values) = values else { return send(row) };
        let Some(values) = values else { return };
        match &steps[self.last] {
            Step::Group(keys, reducers) if keys_of(&values, keys).len() <= ROW_GROUPS_MAX => {
                for key in keys_of(&values, keys) {
                    let key_bytes: usize = key.iter().map(|it| it.bytes()).sum();
                    budget.spend(200 + key_bytes + 50 * reducers.len());
                    let summaries = self.groups.entry(key.into_iter().cloned().collect());
                    let summaries = summaries.or_insert_with(|| {
                        self.bytes += 100 + key_bytes + reducers.len() * size_of::<Summary>();
                        vec![Summary::default(); reducers.len()]
                    });
                    reducers.iter().zip(summaries).for_each(|(it, sum)| it.summarize(sum, &values));
                }
            }
            Step::Arrange(arrangement) => {
                self.rows.push((values, row.into()));
                self.bytes += self.rows.last().map_or(0, row_bytes);
                if self.rows.len() > 2 * arrangement.end() {
                    self.keep_best(request, budget);
                }
            }
            _ => send(row),
        }
        if self.bytes > HELD_BYTES_MAX {
            self.flush(request, budget, send);
        }
    }

    pub(crate) fn flush(&mut self, request: &Request, budget: &mut Budget, send: Send<'_>) {
        self.keep_best(request, budget);
        budget.spend(std::mem::take(&mut self.bytes));
        self.rows.drain(..).for_each(|(_, row)| send(&row));
        for (key, summaries) in std::mem::take(&mut self.groups) {
            send(&ReducedGroup { key, summaries }.encode());
        }
    }

    /// Orders the rows as the merge will.
    fn keep_best(&mut self, request: &Request, budget: &mut Budget) {
        let Step::Arrange(arrangement) = &request.pipeline.steps[self.last] else { return };
        let Some(excess @ 1..) = self.rows.len().checked_sub(arrangement.end()) else { return };
        budget.spend(200 * self.rows.len());
        self.rows.select_nth_unstable_by(arrangement.end(), |a, b| {
            let positions = || [&a.1, &b.1].map(|row| Row::decode(row).map(|it| it.position()));
            compare_by(&arrangement.keys, &a.0, &b.0).then_with(|| {
                let [a, b] = positions();
                a.cmp(&b)
            })
        });
        self.rows.truncate(arrangement.end());
        self.dropped_count += excess;
        self.bytes = self.rows.iter().map(row_bytes).sum();
    }
}

impl ReducedGroup {
    fn encode(&self) -> Vec<u8> {
        let mut item = Vec::new();
        Cell::Null.put(&mut item);
        Cell::Number(self.key.len() as f64).put(&mut item);
        self.key.iter().for_each(|value| put_value(value, &mut item));
        for Summary { count, sum, min, max } in &self.summaries {
            for it in [count, sum, min, max] {
                Cell::Number(*it).put(&mut item);
            }
        }
        item
    }

    /// `None` for another kind of item.
    pub(super) fn decode(item: &[u8]) -> Option<ReducedGroup> {
        let mut cells = Cells(item);
        cells.next().filter(|it| *it == Cell::Null)?;
        let len = cells.next()?.number()? as usize;
        let key = (0..len).map(|_| take_value(&mut cells)).collect::<Option<_>>()?;
        let numbers = Vec::from_iter(cells.map_while(Cell::number));
        let summaries = numbers.as_chunks().0.iter().map(|&[count, sum, min, max]| Summary {
            count,
            sum,
            min,
            max,
        });
        Some(ReducedGroup { key, summaries: summaries.collect() })
    }
}

/// Runs APPLY and FILTER steps on one record. `None` if a filter rejects it.
fn prepare(
    steps: &[Step],
    mut values: Vec<Value>,
    budget: &mut Budget,
) -> Result<Option<Vec<Value>>> {
    for step in steps {
        match step {
            Step::Apply(expression, at) => values[*at] = expression.evaluate(&values, budget)?,
            Step::Filter(test) if !test.evaluate(&values, budget)?.is_true() => return Ok(None),
            _ => {}
        }
    }
    Ok(Some(values))
}

fn row_bytes((values, row): &(Vec<Value>, Vec<u8>)) -> usize {
    row.len() + values.iter().map(Value::bytes).sum::<usize>()
}

/// A key is never missing, and never a list. `Missing` announces a value with its shown text.
fn put_value(value: &Value, out: &mut Vec<u8>) {
    if let Value::Shown(_, text) = value {
        Cell::Missing.put(out);
        Cell::Text(text).put(out);
    }
    match value.operand() {
        Value::Number(number) => Cell::Number(*number).put(out),
        Value::Text(text) => Cell::Text(text).put(out),
        _ => Cell::Null.put(out),
    }
}

fn take_value(cells: &mut Cells<'_>) -> Option<Value> {
    Some(match cells.next()? {
        Cell::Missing => {
            let text = cells.next()?.text();
            Value::Shown(Value::of(cells.next()?, false).into(), text.into())
        }
        cell => Value::of(cell, false),
    })
}
