//! The pipeline of FT.AGGREGATE. It runs once, over the rows of all shards. `shard` lets them send
//! fewer.

mod arrangement;
pub(crate) mod expression;
mod functions;
mod reducers;
pub(crate) mod shard;
mod value;

use std::collections::BTreeMap;

use arrangement::{Arrangement, push_down};
use expression::Expression;
use reducers::{Reducer, State};
use shard::ReducedGroup;
pub use value::Value;

use crate::limits::COLUMNS_MAX;
use crate::meter::Meter;
use crate::query::Parameters;
use crate::request::{Column, Origin, Request};
use crate::rows::{Cell, Cells, Partial, Row};
use crate::schema::Flag;
use crate::tokens::fold_case;
use crate::words::{Words, bad};
use crate::{Budget, Result};

#[derive(Debug, Default)]
pub struct Pipeline {
    steps: Vec<Step>,
    /// The properties after the last GROUPBY. Before the first, they are the request's columns.
    grouped: Option<Vec<String>>,
    /// The number of rows that each shard needs to send, if that is less than all.
    pub(crate) wanted: Option<usize>,
}

#[derive(Debug)]
enum Step {
    Apply(Expression, usize),
    Filter(Expression),
    Group(Vec<usize>, Vec<Reducer>),
    Arrange(Arrangement),
}

pub struct Record<'a> {
    /// By position in [`Pipeline::names`].
    pub values: Vec<Value>,
    /// The names and values of `LOAD *`.
    pub rest: Cells<'a>,
}

/// The error of a pipeline that has spent its budget.
pub const OVER_BUDGET: &str = "Timeout limit was reached";

/// A group's entry in a half-empty tree node, and its record.
const GROUP_BYTES: usize = 4 * size_of::<Vec<u8>>() + size_of::<Record<'_>>();

impl Pipeline {
    pub fn names(request: &Request) -> Vec<&str> {
        match &request.pipeline.grouped {
            Some(names) => names.iter().map(String::as_str).collect(),
            None => request.columns.iter().map(|it| it.name.as_str()).collect(),
        }
    }

    /// Returns the number of records before any final LIMIT, and the records.
    pub fn run<'a>(
        request: &Request,
        partial: &'a Partial,
        budget: &mut Budget,
    ) -> Result<(usize, Vec<Record<'a>>)> {
        Pipeline::run_observed(request, partial, budget, &mut |_, _| ())
    }

    /// As [`Pipeline::run`]. `observe` gets Redis's name for each step, and its number of records.
    pub fn run_observed<'a>(
        request: &Request,
        partial: &'a Partial,
        budget: &mut Budget,
        observe: &mut dyn FnMut(&'static str, usize),
    ) -> Result<(usize, Vec<Record<'a>>)> {
        let mut meter = Meter::new(request, budget);
        let values_bytes = request.columns.len() * size_of::<Value>();
        let record_bytes = size_of::<Row<'_>>() + size_of::<Record<'_>>() + values_bytes;
        let has_two_forms =
            request.prints_arrays() || request.columns.iter().any(|it| it.is_folded);
        let text_bytes = partial.bytes() * if has_two_forms { 2 } else { 1 };
        meter.reserve(partial.items().count() * record_bytes + text_bytes)?;
        let mut records = match &request.hybrid {
            Some(hybrid) => hybrid.fuse(request, partial),
            None => {
                partial.best(request).1.into_iter().map(|row| Record::of(request, row)).collect()
            }
        };
        let is_cut_short = request.pipeline.wanted.is_some();
        // These rows passed the steps before the first sort, but were not among a shard's best.
        let mut dropped = if request.profile.is_none() { partial.count(1) as usize } else { 0 };
        let mut total =
            if is_cut_short { partial.count(0) as usize } else { records.len() + dropped };
        let mut reduced = Vec::from_iter(partial.items().filter_map(ReducedGroup::decode));
        for step in &request.pipeline.steps {
            meter.charge(100 * records.len(), 0)?;
            step.run(&mut records, &mut reduced, &mut meter)?;
            observe(step.name(), records.len());
            match step {
                Step::Arrange(_) => dropped = 0,
                _ => total = records.len() + dropped,
            }
        }
        Ok((total, records))
    }

    /// Moves past the arguments of a step. False if it is unknown.
    pub(crate) fn skip_step(step: &str, words: &mut Words<'_>) -> Result<bool> {
        match step {
            "LOAD" if words.accept("*") => {}
            "LOAD" | "GROUPBY" | "SORTBY" => _ = words.list(step)?,
            "APPLY" | "FILTER" => _ = words.value(step)?,
            "LIMIT" => _ = (words.value(step)?, words.value(step)?),
            _ => return Ok(false),
        }
        while step == "GROUPBY" && words.accept("REDUCE") {
            _ = (words.value("REDUCE")?, words.list("REDUCE")?);
            if words.accept("AS") {
                words.value("AS")?;
            }
        }
        if step == "APPLY" && words.accept("AS") || step == "SORTBY" && words.accept("MAX") {
            words.value(step)?;
        }
        Ok(true)
    }

    pub(crate) fn parse(
        request: &mut Request,
        steps: Vec<(String, Words<'_>)>,
        parameters: &Parameters<'_>,
    ) -> Result<()> {
        if steps.len() > COLUMNS_MAX {
            return Err(format!("A pipeline is limited to {COLUMNS_MAX} steps"));
        }
        if request.shape.has_score {
            request.add_column("__score", Origin::Score)?;
        }
        let mut arrangement = None;
        for (name, words) in &steps {
            let mut words = words.clone();
            let mut expression =
                |text| Expression::parse(text, parameters, &mut |it| resolve(request, it));
            let step = match name.as_str() {
                "APPLY" => {
                    let text = words.text(name)?;
                    Step::Apply(
                        expression(text)?,
                        define(request, if words.accept("AS") { words.text("AS")? } else { text })?,
                    )
                }
                "FILTER" => Step::Filter(expression(words.text(name)?)?),
                "GROUPBY" => {
                    arrangement = None;
                    parse_group(request, words)?
                }
                "LIMIT" | "SORTBY" => {
                    Arrangement::parse(&mut arrangement, request, name, words)?;
                    continue;
                }
                _ if request.pipeline.grouped.is_some() => {
                    return Err("LOAD cannot be applied after projectors or reducers".into());
                }
                _ if words.accept("*") => {
                    request.loads_all = true;
                    continue;
                }
                _ => {
                    request.add_columns(name, words.list(name)?)?;
                    continue;
                }
            };
            request.pipeline.steps.push(step);
        }
        push_down(request);
        Ok(())
    }
}

impl Step {
    fn name(&self) -> &'static str {
        match self {
            Step::Apply(..) => "Projector",
            Step::Filter(_) => "Filter",
            Step::Group(..) => "Grouper",
            Step::Arrange(it) if it.keys.is_empty() => "Pager/Limiter",
            Step::Arrange(_) => "Sorter",
        }
    }

    /// The first GROUPBY takes the groups that the shards have `reduced`.
    fn run(
        &self,
        records: &mut Vec<Record<'_>>,
        reduced: &mut Vec<ReducedGroup>,
        meter: &mut Meter<'_>,
    ) -> Result<()> {
        match self {
            Step::Apply(expression, at) => {
                for Record { values, .. } in records {
                    let value = expression.evaluate(values, meter.budget)?;
                    meter.charge(0, value.bytes())?;
                    values.resize(values.len().max(at + 1), Value::Missing);
                    values[*at] = value;
                }
            }
            Step::Filter(expression) => {
                for record in std::mem::take(records) {
                    meter.reserve(size_of::<Record<'_>>())?;
                    if expression.evaluate(&record.values, meter.budget)?.is_true() {
                        records.push(record);
                    }
                }
            }
            Step::Group(keys, reducers) => {
                *records = group((records, &std::mem::take(reduced)), keys, reducers, meter)?
            }
            Step::Arrange(arrangement) => arrangement.run(records, meter)?,
        }
        Ok(())
    }
}

impl<'a> Record<'a> {
    pub(crate) fn of(request: &Request, Row { cells: mut rest, score, .. }: Row<'a>) -> Record<'a> {
        let values = request.columns.iter().map(|column| match rest.next() {
            None => Value::Missing,
            // The row's own score is normalized.
            Some(_) if column.origin == Origin::Score => Value::Number(score),
            Some(cell) => value_of(request, column, cell),
        });
        Record { values: values.collect(), rest }
    }
}

fn value_of(request: &Request, column: &Column, cell: Cell<'_>) -> Value {
    let is_stored = matches!(column.origin, Origin::Field(_) | Origin::Identifier(_));
    let is_sortable =
        matches!(column.origin, Origin::Field(at) if request.schema.fields[at].has(Flag::Sortable));
    let is_loaded = column.is_loaded || request.loads_all;
    let (value, text) = match cell {
        Cell::Text(text) if is_stored && request.prints_arrays() => {
            match Value::first_match(text) {
                (first, true) => return Value::Shown(first.into(), text.into()),
                (only, false) => (only, text),
            }
        }
        Cell::Text(text) if column.is_folded => (Value::Text(fold_case(text).into_vec()), text),
        Cell::Text(text)
            if request.loads_all && request.is_numeric(column) && !column.is_loaded =>
        {
            (Value::of(cell, true), text)
        }
        _ => return Value::of(cell, request.is_numeric(column)),
    };
    // A sortable field that was not loaded is shown in the form by which it is sorted.
    if is_sortable && !is_loaded { value } else { Value::Shown(value.into(), text.into()) }
}

/// The keys of the groups that a record joins: one for each element, if a property is a list.
fn keys_of<'a>(
    values: &'a [Value],
    keys: &[usize],
) -> impl ExactSizeIterator<Item = Vec<&'a Value>> {
    let choices = move || {
        keys.iter().map(move |at| {
            Some(values[*at].elements()).filter(|it| !it.is_empty()).unwrap_or(&[Value::Null])
        })
    };
    (0..choices().fold(1, |product, it| it.len().saturating_mul(product))).map(move |mut number| {
        let key = choices().map(|it| {
            let chosen = &it[number % it.len()];
            number /= it.len();
            chosen
        });
        key.collect()
    })
}

fn group(
    (records, reduced): (&[Record<'_>], &[ReducedGroup]),
    keys: &[usize],
    reducers: &[Reducer],
    meter: &mut Meter<'_>,
) -> Result<Vec<Record<'static>>> {
    let mut groups = BTreeMap::<Vec<&Value>, Vec<State<'_>>>::new();
    let open = |states: &mut Vec<State<'_>>, meter: &mut Meter<'_>| {
        let new = if states.is_empty() { reducers.len() + keys.len() } else { 0 };
        meter.charge(200, new * size_of::<State<'_>>())?;
        meter.reserve(new.min(1) * GROUP_BYTES)?;
        states.resize_with(reducers.len(), State::default);
        Result::Ok(())
    };
    for ReducedGroup { key, summaries } in reduced.iter().filter(|it| it.key.len() == keys.len()) {
        let states = groups.entry(key.iter().collect()).or_default();
        open(states, meter)?;
        states.iter_mut().zip(summaries).for_each(|(state, it)| state.summary.merge(*it));
    }
    for Record { values, .. } in records {
        for key in keys_of(values, keys) {
            let states = groups.entry(key).or_default();
            open(states, meter)?;
            for (reducer, state) in reducers.iter().zip(states) {
                meter.charge(50, reducer.add(state, values) * size_of::<&Value>())?;
            }
        }
    }
    let finish = |(key, states): (Vec<&Value>, Vec<State<'_>>)| {
        let values = key
            .into_iter()
            .cloned()
            .chain(reducers.iter().zip(states).map(|(it, state)| it.finish(state)));
        let values =
            values.map(|it| meter.charge(0, it.bytes()).map(|()| it)).collect::<Result<_>>()?;
        Ok(Record { values, rest: Cells(b"") })
    };
    groups.into_iter().map(finish).collect()
}

/// The position of a property. Fields of the schema are loaded on demand.
fn resolve(request: &mut Request, name: &str) -> Result<usize> {
    let name = name.trim_start_matches('@');
    if let Some(at) = Pipeline::names(request).iter().position(|it| *it == name) {
        return Ok(at);
    }
    let origin = request.origin_of(name);
    if request.pipeline.grouped.is_some()
        || matches!(origin, Origin::Identifier(_)) && !request.loads_all
    {
        return Err(format!("Property `{name}` not loaded nor in pipeline"));
    }
    // Unless it was loaded, a sortable field enters a pipeline in the form by which it is sorted.
    let is_folded = matches!(origin, Origin::Field(at) if request.schema.is_sorted_folded(at));
    let at = request.add_column(name, origin)?;
    request.columns[at].is_folded = is_folded && !request.loads_all;
    Ok(at)
}

fn define(request: &mut Request, name: &str) -> Result<usize> {
    let Some(names) = &mut request.pipeline.grouped else {
        return request.add_column(name, Origin::Computed);
    };
    Ok(names.iter().position(|it| it == name).unwrap_or_else(|| {
        names.push(name.into());
        names.len() - 1
    }))
}

fn parse_sort_keys(request: &mut Request, mut list: Words<'_>) -> Result<Vec<(usize, bool)>> {
    let mut keys = Vec::new();
    while !list.0.is_empty() {
        keys.push((
            resolve(request, list.text("SORTBY")?)?,
            !list.accept("ASC") && list.accept("DESC"),
        ));
    }
    Ok(keys)
}

fn parse_group(request: &mut Request, mut words: Words<'_>) -> Result<Step> {
    let mut list = words.list("GROUPBY")?;
    let mut names = Vec::new();
    let mut keys = Vec::new();
    let mut reducers = Vec::new();
    while !list.0.is_empty() {
        let name = list
            .text("GROUPBY")?
            .strip_prefix('@')
            .ok_or_else(|| bad("GROUPBY", "A property starts with `@`"))?;
        keys.push(resolve(request, name)?);
        names.push(name.to_owned());
    }
    while words.accept("REDUCE") {
        let (reducer, name) = Reducer::parse(request, &mut words)?;
        names.push(if words.accept("AS") { words.text("AS")?.into() } else { name });
        reducers.push(reducer);
    }
    if names.len() > COLUMNS_MAX {
        return Err(format!("A query is limited to {COLUMNS_MAX} properties"));
    }
    request.pipeline.grouped = Some(names);
    Ok(Step::Group(keys, reducers))
}
