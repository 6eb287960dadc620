//! The pipeline of FT.AGGREGATE. It runs once, over the rows of all shards.

pub(crate) mod expression;
mod functions;
mod reducers;
mod value;

use std::collections::BTreeMap;

use expression::Expression;
use reducers::{Reducer, State};
pub use value::Value;
use value::compare_by;

use crate::limits::COLUMNS_MAX;
use crate::meter::Meter;
use crate::query::Parameters;
use crate::request::{Origin, Request};
use crate::rows::{Cells, Partial, Row};
use crate::words::{Words, bad};
use crate::{Budget, Result};

#[derive(Debug, Default)]
pub struct Pipeline {
    steps: Vec<Step>,
    /// The properties after the last GROUPBY. Before the first, they are the request's columns.
    grouped: Option<Vec<String>>,
}

#[derive(Debug)]
enum Step {
    Apply(Expression, usize),
    Filter(Expression),
    Group(Vec<usize>, Vec<Reducer>),
    /// Properties, each with whether it descends.
    Sort(Vec<(usize, bool)>),
    Limit {
        offset: usize,
        count: usize,
    },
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
        let mut meter = Meter::new(request, budget);
        let values_bytes = request.columns.len() * size_of::<Value>();
        let record_bytes = size_of::<Row<'_>>() + size_of::<Record<'_>>() + values_bytes;
        meter.reserve(partial.items().count() * record_bytes + partial.bytes())?;
        let mut records = match &request.hybrid {
            Some(hybrid) => hybrid.fuse(request, partial),
            None => {
                partial.best(request).1.into_iter().map(|row| Record::of(request, row)).collect()
            }
        };
        let mut total = records.len();
        for step in &request.pipeline.steps {
            meter.charge(100 * records.len(), 0)?;
            step.run(&mut records, &mut meter)?;
            if !matches!(step, Step::Limit { .. }) {
                total = records.len();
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
        for (at, (name, words)) in steps.iter().enumerate() {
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
                "GROUPBY" => parse_group(request, words)?,
                "LIMIT" => words.limit().map(|(offset, count)| Step::Limit { offset, count })?,
                "SORTBY" => {
                    let keys = parse_sort_keys(request, words.list(name)?)?;
                    // As in Redis, a LIMIT directly before applies after the sort.
                    let earlier =
                        request.pipeline.steps.pop_if(|_| at > 0 && steps[at - 1].0 == "LIMIT");
                    request.pipeline.steps.push(Step::Sort(keys));
                    let mut later = steps[at..].iter().take_while(|it| it.0 != "GROUPBY");
                    // As in Redis, LIMIT replaces MAX, whose default is 10.
                    if later.any(|it| it.0 == "LIMIT") {
                        continue;
                    }
                    let count = if words.accept("MAX") { words.number("MAX")? } else { 0 };
                    earlier.unwrap_or(Step::Limit {
                        offset: 0,
                        count: if count == 0 { 10 } else { count },
                    })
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
        Ok(())
    }
}

impl Step {
    fn run(&self, records: &mut Vec<Record<'_>>, meter: &mut Meter<'_>) -> Result<()> {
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
            Step::Group(keys, reducers) => *records = group(records, keys, reducers, meter)?,
            Step::Sort(keys) => {
                meter.charge(200 * keys.len() * records.len(), 0)?;
                meter.reserve(size_of_val(&records[..]))?;
                records.sort_by(|a, b| compare_by(keys, &a.values, &b.values));
            }
            Step::Limit { offset, count } => {
                records.truncate(offset.saturating_add(*count));
                records.drain(..records.len().min(*offset));
            }
        }
        Ok(())
    }
}

impl<'a> Record<'a> {
    pub(crate) fn of(request: &Request, Row { cells: mut rest, .. }: Row<'a>) -> Record<'a> {
        let values = request.columns.iter().map(|it| {
            rest.next().map_or(Value::Missing, |cell| Value::of(cell, request.is_numeric(it)))
        });
        Record { values: values.collect(), rest }
    }
}

/// A record whose key is a list joins the group of each element.
fn group(
    records: &[Record<'_>],
    keys: &[usize],
    reducers: &[Reducer],
    meter: &mut Meter<'_>,
) -> Result<Vec<Record<'static>>> {
    let mut groups = BTreeMap::<Vec<&Value>, Vec<State<'_>>>::new();
    for Record { values, .. } in records {
        let choices = || {
            keys.iter().map(|at| {
                Some(values[*at].elements()).filter(|it| !it.is_empty()).unwrap_or(&[Value::Null])
            })
        };
        for mut number in 0..choices().fold(1, |product, it| it.len().saturating_mul(product)) {
            let key = choices().map(|it| {
                let chosen = &it[number % it.len()];
                number /= it.len();
                chosen
            });
            let states = groups.entry(key.collect()).or_default();
            let new = if states.is_empty() { reducers.len() + keys.len() } else { 0 };
            meter.charge(200, new * size_of::<State<'_>>())?;
            meter.reserve(new.min(1) * GROUP_BYTES)?;
            states.resize_with(reducers.len(), State::default);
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
    request.add_column(name, origin)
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
    let (mut list, mut names, mut keys, mut reducers) =
        (words.list("GROUPBY")?, Vec::new(), Vec::new(), Vec::new());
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
