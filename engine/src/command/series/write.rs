//! The commands that create a series, and add or delete its samples.

use super::compaction::{self, Outputs, existing};
use super::options::{Words, parse_range, parse_settings, parse_time, require};
use super::{batch, late};
use crate::args::Args;
use crate::command::call::{Call, WorkBound};
use crate::error::{CommandError, CommandResult, WRONG_TYPE, wrong_arity};
use crate::keyspace::editor::Editor;
use crate::keyspace::series::editing;
use crate::keyspace::{Missing, Space};
use crate::number::{parse_f64, parse_i64};
pub(super) use crate::types::series::data::{Options, Policy, Series};
use crate::types::series::rule::Rule;
pub(super) use crate::types::series::stats::{Aggregation, Sample};
use crate::types::series::{TYPE, edits, error};

pub(crate) const NO_SERIES: CommandError = error!("the key is not a TSDB key");
const EXPIRED: CommandError = error!("Timestamp is older than retention");

pub(crate) fn create(call: &mut Call<'_, '_>) -> CommandResult {
    let edit = creation(&Words::before(call.args, 2, "labels"))?;
    require(!call.space.contains(call.args.at(1)), error!("key already exists"))?;
    create_with(&mut call.space, call.args.at(1), &edit)?;
    call.reply.ok();
    Ok(())
}

pub(crate) fn alter(call: &mut Call<'_, '_>) -> CommandResult {
    let (key, words) = (call.args.at(1), Words::before(call.args, 2, "labels"));
    creation(&words)?;
    let series = existing(call.space.peek_extension(key, &TYPE))?;
    let (options, details) = parse_settings(&words, (series.options, series.details().clone()))?;
    let options = Options { is_compressed: series.options.is_compressed, ..options };
    call.bound.admit(series.chunk_count())?;
    call.space.edit_extension(key, &TYPE, Missing::Skip, |editor| {
        let edit = edits::configuration(options, &details);
        editor.check_room(edit.len())?;
        editing::delete_expired(editor, true);
        editor.edit(&edit);
        editing::delete_expired(editor, true);
        Ok(())
    })?;
    call.reply.ok();
    Ok(())
}

pub(crate) fn add(call: &mut Call<'_, '_>) -> CommandResult {
    let Call { args, space, reply, bound, .. } = call;
    let (key, sample) = (args.at(1), parse_sample(space, args.at(2), args.at(3))?);
    let policy = if args.len() > 4 { Words::new(*args, 4).policy("on_duplicate")? } else { None };
    let time = match add_sample(space, bound, key, sample, policy)? {
        Some(time) => time,
        None => add_first(space, &Words::before(*args, 4, "labels"), sample)?,
    };
    reply.integer(time);
    Ok(())
}

pub(crate) fn madd(call: &mut Call<'_, '_>) -> CommandResult {
    let Call { args, space, reply, bound, .. } = call;
    if args.len() % 3 != 1 {
        return Err(wrong_arity("ts.madd"));
    }
    let positions = (1..args.len()).step_by(3);
    let mut work = 0;
    let mut latest = 0;
    let mut late_count = 0;
    for at in positions.clone() {
        let (key, time) = (args.at(at), parse_time(args.at(at + 1)).unwrap_or(space.now_ms()));
        let sample_work = compaction::prepare(space, key, (time, time), time < latest)?;
        late_count += usize::from(sample_work >= crate::types::series::chunk::CHUNK_ELEMENTS);
        work += 1 + sample_work;
        latest = latest.max(time);
        bound.admit(work)?;
    }
    reply.array(positions.len());
    let mut write = |result| match result {
        Ok(time) => reply.integer(time),
        Err(CommandError(text)) => reply.error(text),
    };
    match late_count > 1 && batch::is_possible(space, *args) {
        true => batch::add_all(space, *args).into_iter().for_each(write),
        false => positions.for_each(|at| write(add_at(space, *args, at))),
    }
    Ok(())
}

/// Adds the sample of TS.MADD whose key is at this position.
fn add_at(space: &mut Space<'_>, args: Args<'_>, at: usize) -> Result<i64, CommandError> {
    add_admitted(space, args.at(at), parse_sample(space, args.at(at + 1), args.at(at + 2))?)
}

/// Adds a sample whose work has been admitted.
pub(crate) fn add_admitted(
    space: &mut Space<'_>,
    key: &[u8],
    sample: Sample,
) -> Result<i64, CommandError> {
    let mut bound = WorkBound::NONE;
    add_sample(space, &mut bound, key, sample, None)?.ok_or(NO_SERIES)
}

/// TS.INCRBY and TS.DECRBY.
pub(crate) fn increment(call: &mut Call<'_, '_>, sign: f64) -> CommandResult {
    let Call { args, space, reply, bound, .. } = call;
    let (key, mut words) = (args.at(1), Words::before(*args, 3, "labels"));
    let (mut time, end) = (words.value("timestamp"), args.len() - 2);
    if time.is_none() && end > words.positions.end && args.at(end) == b"TIMESTAMP" {
        // Redis replicates the time after the labels.
        time = args.get(end + 1);
        words.args = args.head(end);
    }
    let last = match space.peek_extension(key, &TYPE) {
        Ok(None) => Sample::default(),
        found => existing(found)?.last().unwrap_or_default(),
    };
    let step = parse_f64(args.at(2)).ok_or(error!("invalid increase/decrease value"))?;
    let time = match time {
        None | Some(b"*") => space.now_ms(),
        Some(word) => parse_time(word).ok_or(error!("invalid timestamp"))?,
    };
    const EARLY: &str =
        "TSDB: timestamp must be equal to or higher than the maximum existing timestamp";
    require(time >= last.time, CommandError::new(EARLY))?;
    require(!last.value.is_nan(), error!("cannot increment/decrement NaN value"))?;
    let sample = Sample { time, value: last.value + sign * step };
    let added = add_sample(space, bound, key, sample, Some(Policy::Last))?;
    reply.integer(added.map_or_else(|| add_first(space, &words, sample), Ok)?);
    Ok(())
}

pub(crate) fn delete(call: &mut Call<'_, '_>) -> CommandResult {
    let Call { args, space, reply, bound, .. } = call;
    let (key, range) = (args.at(1), parse_range(&Words::new(*args, 2), 1)?);
    let rules = compaction::details_in_force(space, key)?.rules;
    let series = existing(space.peek_extension(key, &TYPE))?;
    let (horizon, complete_from) = (series.horizon(), series.complete_from());
    let is_kept = |rule: &Rule| {
        rule.buckets.around(range.from).0 >= complete_from
            && late::are_whole(series, rule, range.from)
    };
    require(
        rules.iter().all(is_kept),
        error!(
            "When a series has compactions, deleting samples or compaction buckets beyond the \
             series retention period is not possible"
        ),
    )?;
    let times = (range.from.max(horizon), range.to);
    bound.admit(compaction::prepare(space, key, times, true)?)?;
    let mut outputs = Outputs::new();
    let count = space.edit_extension(key, &TYPE, Missing::Skip, |editor| {
        let count = Series::of(editor).count_between(times);
        if count > 0 {
            editing::delete_expired(editor, true);
            editing::delete(editor, times);
            outputs = late::update_rules(editor, &[times], &[], Some(complete_from));
        }
        Ok(count)
    })?;
    compaction::deliver(space, key, outputs);
    reply.integer(count.unwrap_or(0) as i64);
    Ok(())
}

fn creation(words: &Words<'_>) -> Result<Vec<u8>, CommandError> {
    let (options, details) = parse_settings(words, Default::default())?;
    Ok(edits::configuration(options, &details))
}

fn create_with(space: &mut Space<'_>, key: &[u8], edit: &[u8]) -> CommandResult {
    let created = space.edit_extension(key, &TYPE, Missing::Create, |editor| {
        editor.edit(edit);
        Ok(())
    });
    created.map(drop)
}

fn add_first(space: &mut Space<'_>, words: &Words<'_>, first: Sample) -> Result<i64, CommandError> {
    create_with(space, words.at(1), &creation(words)?)?;
    add_admitted(space, words.at(1), first)
}

pub(crate) fn parse_sample(
    space: &Space<'_>,
    time: &[u8],
    value: &[u8],
) -> Result<Sample, CommandError> {
    let is_nan =
        || ["nan", "-nan", "+nan"].iter().any(|it| value.eq_ignore_ascii_case(it.as_bytes()));
    let value =
        parse_f64(value).filter(|it| it.is_finite()).or_else(|| is_nan().then_some(f64::NAN));
    match (if time == b"*" { Some(space.now_ms()) } else { parse_i64(time) }, value) {
        (_, None) => Err(error!("invalid value")),
        (None, _) => Err(error!("invalid timestamp")),
        (Some(..0), _) => Err(error!("invalid timestamp, must be a nonnegative integer")),
        (Some(time), Some(value)) => Ok(Sample { time, value }),
    }
}

/// Returns the time for the reply, or `None` if the key is missing.
fn add_sample(
    space: &mut Space<'_>,
    bound: &mut WorkBound,
    key: &[u8],
    sample: Sample,
    policy: Option<Policy>,
) -> Result<Option<i64>, CommandError> {
    let (mut is_prepared, mut outputs) = (false, Outputs::new());
    loop {
        let added = space.edit_extension(key, &TYPE, Missing::Skip, |editor| {
            store(editor, sample, policy, is_prepared.then_some(&mut outputs))
        });
        match added.map_err(|error| if error == WRONG_TYPE { NO_SERIES } else { error })? {
            Some(None) => {
                bound.admit(compaction::prepare(space, key, (sample.time, sample.time), false)?)?;
                is_prepared = true;
            }
            time => {
                if is_prepared {
                    compaction::deliver(space, key, outputs);
                }
                return Ok(time.flatten());
            }
        }
    }
}

/// Changes nothing and returns `None` if the series has rules, and there is no place for their
/// `outputs`.
fn store(
    editor: &mut Editor<'_, '_>,
    mut sample: Sample,
    policy: Option<Policy>,
    outputs: Option<&mut Outputs>,
) -> Result<Option<i64>, CommandError> {
    let series = Series::of(editor);
    let (details, policy) = (series.details(), policy.unwrap_or(series.options.duplicates));
    let Some(last) = series.last() else {
        editing::put(editor, sample);
        return Ok(Some(sample.time));
    };
    if policy == Policy::Last
        && (0..=details.ignored.0).contains(&(sample.time - last.time))
        && (sample.value - last.value).abs() <= details.ignored.1
    {
        return Ok(Some(last.time));
    }
    let mut old = None;
    if sample.time <= last.time {
        require(sample.time >= series.horizon(), EXPIRED)?;
        old = series.value_at(sample.time);
        sample.value = resolve_duplicate(old, sample.value, policy)?;
    }
    let is_same = old.is_some_and(|old| old.to_bits() == sample.value.to_bits());
    match outputs {
        _ if is_same || !compaction::is_affected(&details.rules, last, sample) => {
            editing::put(editor, sample)
        }
        None => return Ok(None),
        Some(outputs) if sample.time > last.time => *outputs = append(editor, last, sample),
        Some(outputs) => {
            let folds = late::plan_folds(series, old, sample)?;
            editing::put(editor, sample);
            *outputs = late::update_rules(editor, &[(sample.time, sample.time)], &folds, None);
        }
    }
    Ok(Some(sample.time))
}

/// Appends a sample, and returns the results of the buckets that it completes.
fn append(editor: &mut Editor<'_, '_>, last: Sample, sample: Sample) -> Outputs {
    let mut outputs = compaction::closed_buckets(&Series::of(editor).details().rules, last, sample);
    editing::put(editor, sample);
    if last.value.is_nan() && !sample.value.is_nan() {
        // The line of `twa` from an earlier bucket's last number has only now found its end.
        let (series, time) = (Series::of(editor), sample.time);
        let is_due = |rule: &Rule| {
            let start = rule.buckets.around(time).0;
            rule.aggregation == Aggregation::Twa
                && series.neighbor(time, true).is_some_and(|it| it.time < start)
                && late::has_whole_predecessor(series, rule, time)
        };
        let fold = |rule| (!is_due(rule)).then_some(late::Fold::Unchanged);
        let folds = Vec::from_iter(series.details().rules.iter().map(fold));
        outputs.extend(late::update_rules(editor, &[(time, time)], &folds, None));
    }
    outputs
}

pub(crate) fn resolve_duplicate(
    old: Option<f64>,
    new: f64,
    policy: Policy,
) -> Result<f64, CommandError> {
    let Some(old) = old else { return Ok(new) };
    let are_alike = old.is_nan() == new.is_nan();
    match policy {
        Policy::First => Ok(if old.is_nan() { new } else { old }),
        Policy::Last => Ok(if new.is_nan() { old } else { new }),
        Policy::Min if are_alike => Ok(old.min(new)),
        Policy::Max if are_alike => Ok(old.max(new)),
        Policy::Sum if are_alike => Ok(old + new),
        _ => Err(error!(
            "Error at upsert, update is not supported when DUPLICATE_POLICY is set to BLOCK mode, \
             or either current or new value is NaN and DUPLICATE_POLICY is MAX/MIN/SUM"
        )),
    }
}
