//! SORTBY and LIMIT. As in Redis, they are one step in each stretch between two GROUPBYs, at the
//! place of the first of them. A later LIMIT or MAX replaces an earlier one.

use super::value::compare_by;
use super::{Record, Step, parse_sort_keys};
use crate::Result;
use crate::meter::Meter;
use crate::request::{Command, Request};
use crate::words::Words;

/// The rows that SORTBY keeps without MAX or LIMIT.
const SORTED_ROWS_DEFAULT: usize = 10;

#[derive(Debug, Default)]
pub(super) struct Arrangement {
    /// Properties, each with whether it descends.
    pub keys: Vec<(usize, bool)>,
    offset: usize,
    count: Option<usize>,
}

impl Arrangement {
    /// Parses LIMIT or SORTBY. `current` is the position of this stretch's step, if it has one.
    pub(super) fn parse(
        current: &mut Option<usize>,
        request: &mut Request,
        name: &str,
        mut words: Words<'_>,
    ) -> Result<()> {
        let mut new = Arrangement::default();
        if name == "LIMIT" {
            (new.offset, new.count) = words.limit().map(|(offset, count)| (offset, Some(count)))?;
        } else {
            new.keys = parse_sort_keys(request, words.list(name)?)?;
            let max = if words.accept("MAX") { words.number("MAX")? } else { 0 };
            new.count = Some(max).filter(|max| *max > 0);
        }
        let steps = &mut request.pipeline.steps;
        // Redis refuses a second sort, and one by a property that is computed later.
        let is_key = |at: &usize| new.keys.iter().any(|key| key.0 == *at);
        let computes_key = |step: &Step| matches!(step, Step::Apply(_, at) if is_key(at));
        let shared = current.filter(|at| !steps[*at..].iter().any(computes_key));
        match shared.map(|at| &mut steps[at]) {
            Some(Step::Arrange(step)) if step.keys.is_empty() || new.keys.is_empty() => {
                step.offset = if name == "LIMIT" { new.offset } else { step.offset };
                step.count = new.count.or(step.count);
                step.keys.append(&mut new.keys);
            }
            _ => {
                *current = Some(steps.len());
                steps.push(Step::Arrange(new));
            }
        }
        Ok(())
    }

    pub(super) fn run(&self, records: &mut Vec<Record<'_>>, meter: &mut Meter<'_>) -> Result<()> {
        if !self.keys.is_empty() {
            meter.charge(200 * self.keys.len() * records.len(), 0)?;
            meter.reserve(size_of_val(&records[..]))?;
            records.sort_by(|a, b| compare_by(&self.keys, &a.values, &b.values));
        }
        records.truncate(self.end());
        records.drain(..records.len().min(self.offset));
        Ok(())
    }

    /// The number of rows up to the last one that is kept.
    pub(super) fn end(&self) -> usize {
        let default = if self.keys.is_empty() { usize::MAX } else { SORTED_ROWS_DEFAULT };
        self.offset.saturating_add(self.count.unwrap_or(default))
    }
}

/// Lets the shards apply a first step that is unsorted, or sorted by one number of the index.
pub(super) fn push_down(request: &mut Request) {
    let Some(Step::Arrange(first)) = request.pipeline.steps.first() else { return };
    let is_plain = request.command == Command::Aggregate && request.query.vector.is_none();
    let sort = match first.keys[..] {
        _ if !is_plain || first.end() > crate::limits::RESULTS_MAX => return,
        [] => None,
        [key] if request.is_numeric(&request.columns[key.0]) => Some(key),
        _ => return,
    };
    request.pipeline.wanted = Some(first.end());
    request.sort = sort;
}
