//! Creates compaction rules, and writes their results to the destinations.
//!
//! Invariant: a rule is in force only while its two series name each other. So deleting, copying
//! or restoring one of them needs no change of the other.

use std::borrow::Cow;

use super::late::Adjustment;
use super::options::{Words, parse_aggregation, parse_time, require};
use crate::args::Args;
use crate::command::call::Call;
use crate::command::spec::CommandSpec;
use crate::command::table::find_command;
use crate::error::{CommandError, CommandResult, WRONG_TYPE};
use crate::keyspace::editor::Editor;
use crate::keyspace::series::editing;
use crate::keyspace::{Missing, Shards, Space};
use crate::types::Extension;
use crate::types::series::chunk::CHUNK_ELEMENTS;
use crate::types::series::data::{Details, RULE_KEY_BYTES_MAX, RULES_MAX, Series};
use crate::types::series::rule::Rule;
pub(super) use crate::types::series::stats::{Aggregation, Buckets, Sample};
use crate::types::series::{TYPE, edits, error};

/// Bounds the log bytes of a rule's state and of one command's changes to its destination, except
/// for the key, which they name up to five times.
pub(crate) const RULE_LOG_BYTES: usize = 512;

const NO_RULE: CommandError = error!("compaction rule does not exist");

/// Changes of destinations, by key.
pub type Outputs = Vec<(Box<[u8]>, Output)>;

pub enum Output {
    /// In ascending order.
    Put(Vec<Sample>),
    Adjust(Adjustment),
    Delete((i64, i64)),
}

pub fn existing(found: Result<Option<&Extension>, CommandError>) -> Result<&Series, CommandError> {
    match found {
        Ok(value) => value.map(Series::of).ok_or(error!("the key does not exist")),
        Err(error) if error == WRONG_TYPE => {
            Err(CommandError::from_text([b"ERR ", &*error.0].concat()))
        }
        Err(error) => Err(error),
    }
}

pub(crate) fn create_rule(call: &mut Call<'_, '_>) -> CommandResult {
    let (words, space) = (Words::new(call.args, 3), &mut call.space);
    if call.args.len() > 7 || !call.args.is(3, "aggregation") {
        return Err(words.wrong_arity());
    }
    let (functions, duration) = parse_aggregation(&words, &(4..5))?;
    let alignment = call.args.get(6).map_or(Some(0), parse_time);
    let alignment = alignment.ok_or(error!("Couldn't parse alignTimestamp"))?;
    let [aggregation] = functions[..] else {
        return Err(error!("CREATERULE requires exactly one aggregation type"));
    };
    let from = words.at(1);
    let to = words.at(2);
    let buckets = Buckets { duration, alignment };
    require(from != to, error!("the source key and destination key should be different"))?;
    let mut source = details_in_force(space, from)?;
    require(source.source.is_none(), error!("the source key already has a source rule"))?;
    let mut destination = details_in_force(space, to)?;
    require(destination.rules.is_empty(), error!("the destination key already has a dst rule"))?;
    require(destination.source.is_none(), error!("the destination key already has a src rule"))?;
    let rule =
        Rule { destination: to.into(), aggregation, buckets, open: None, includes_last: false };
    source.rules.push(rule);
    destination.source = Some(from.into());
    let changes = plan(space, vec![(from, source), (to, destination)])?;
    apply(space, &changes);
    notify(space, from, "ts.createrule:src");
    notify(space, to, "ts.createrule:dest");
    call.reply.ok();
    Ok(())
}

/// With spread leaders, a rule between shards is deleted only at the first key, at either end.
pub(crate) fn delete_rule(call: &mut Call<'_, '_>) -> CommandResult {
    let from = call.args.at(1);
    let to = call.args.at(2);
    let space = &mut call.space;
    let mut source = details_in_force(space, from)?;
    if space.shards.are_spread() && space.shards.check_link(from, to).is_err() {
        let found = space.edit_extension(from, &TYPE, Missing::Skip, |it| Ok(unlink(it, to)))?;
        return require(found == Some(true), NO_RULE).map(|()| call.reply.ok());
    }
    let position = source.rules.iter().position(|rule| *rule.destination == *to);
    source.rules.remove(position.ok_or(NO_RULE)?);
    let destination = Details { source: None, ..details_in_force(space, to)? };
    let changes = plan(space, vec![(from, source), (to, destination)])?;
    apply(space, &changes);
    notify(space, from, "ts.deleterule:src");
    notify(space, to, "ts.deleterule:dest");
    call.reply.ok();
    Ok(())
}

/// As [`Space::rename`]. The rules of a series stay in force.
pub fn rename(space: &mut Space<'_>, from: &[u8], to: &[u8]) -> Result<bool, CommandError> {
    if series_at(space, from).is_none_or(|series| !series.has_labels_or_rules()) {
        return space.rename(from, to);
    }
    let (own, mut others) = (details_in_force(space, from)?, Vec::new());
    for key in own.linked_keys().filter(|key| *key != to) {
        let Some(other) = linked(space, from, key)? else { continue };
        let mut details = other.details().clone();
        details.rules.retain(|rule| *rule.destination != *to);
        let destinations = details.rules.iter_mut().map(|rule| &mut rule.destination);
        let names = destinations.chain(&mut details.source);
        names.filter(|name| ***name == *from).for_each(|name| *name = to.into());
        others.push((key, details));
    }
    let changes = plan(space, others)?;
    space.rename(from, to).inspect(|_| apply(space, &changes))
}

/// A series' details, without the rules that are known to have ended.
pub(crate) fn details_in_force(space: &mut Space<'_>, key: &[u8]) -> Result<Details, CommandError> {
    let mut details = existing(space.peek_extension(key, &TYPE))?.details().clone();
    let mut has_ended = |other: &[u8], holds: &dyn Fn(&Series) -> bool| {
        linked(space, key, other).is_ok_and(|series| !series.is_some_and(holds))
    };
    details.rules.retain(|rule| !has_ended(&rule.destination, &|it| has_source(it, key)));
    details.source.take_if(|source| has_ended(source, &|it| rule_to(it, key).is_some()));
    Ok(details)
}

/// The TS.DEL that an ACL DRYRUN asks about. The answer needs its shards, for the [`destinations`].
#[inline]
pub fn dry_run_deletion<'a>(
    spec: &CommandSpec,
    args: Args<'a>,
) -> Option<(&'static CommandSpec, Args<'a>)> {
    let is_deletion = spec.full_name == "acl|dryrun" && args.len() == 7 && args.is(3, "ts.del");
    let deletion = is_deletion.then(|| args.tail(3))?;
    Some((find_command(deletion).ok()?, deletion))
}

/// The destinations of a key's rules, except those that are known to have ended.
pub fn destinations<'s>(
    shards: &'s Shards,
    db: u16,
    key: &'s [u8],
) -> impl Iterator<Item = &'s [u8]> {
    let find = move |key: &[u8]| {
        let shard = shards.get(shards.shard_of(key))?;
        Some(shard.live_value(db, shards.hash(key), key, i64::MIN).and_then(Series::in_value))
    };
    let rules = find(key).flatten().into_iter().flat_map(|series| &series.details().rules);
    let is_in_force = move |other: &&[u8]| {
        find(other).is_none_or(|series| series.is_some_and(|it| has_source(it, key)))
    };
    rules.map(|rule| &*rule.destination).filter(is_in_force)
}

/// The series at the other end of a rule of `key`.
pub fn linked<'s>(
    space: &'s mut Space<'_>,
    key: &[u8],
    other: &[u8],
) -> Result<Option<&'s Series>, CommandError> {
    space.shards.check_link(key, other)?;
    Ok(series_at(space, other))
}

/// The result so far of the open bucket of the rule from `source` to `key`.
pub(crate) fn open_result(source: Option<&Series>, key: &[u8]) -> Option<Sample> {
    rule_to(source?, key)?.result(source?.last()?, None)
}

pub(crate) fn with_latest(series: &Series, latest: Option<Sample>) -> Cow<'_, Series> {
    let mut series = Cow::Borrowed(series);
    if let Some(sample) = latest {
        // The open bucket is not stored, so it must not push other samples out of the retention.
        let (horizon, copy) = (series.horizon(), series.to_mut());
        copy.options.retention_ms = 0;
        copy.put(sample);
        copy.options.retention_ms = copy.last().map_or(0, |last| last.time - horizon);
    }
    series
}

/// Whether a sample needs more of the rules than [`Rule::on_append`].
#[inline]
pub fn is_affected(rules: &[Rule], last: Sample, sample: Sample) -> bool {
    rules.iter().any(|rule| match sample.time - last.time {
        ..0 => true,
        0 => rule.includes_last || rule.aggregation == Aggregation::Twa,
        1.. if rule.aggregation == Aggregation::Twa && last.value.is_nan() => true,
        1.. => sample.time > rule.buckets.around(last.time).1,
    })
}

/// Fails unless a change of these times can update all destinations. Returns the work of the
/// change. `may_be_late`: it may precede the last sample, even if it does not now.
pub fn prepare(
    space: &mut Space<'_>,
    key: &[u8],
    (from, to): (i64, i64),
    may_be_late: bool,
) -> Result<usize, CommandError> {
    let Some(series) = series_at(space, key) else { return Ok(0) };
    let Details { rules, labels, .. } = series.details();
    let chunks = |(from, to)| series.chunks_from(from).take_while(|it| it.first_time <= to).count();
    let mut work = 0;
    if may_be_late || series.last().is_some_and(|last| from <= last.time) {
        work = CHUNK_ELEMENTS + chunks((from, to));
        for rule in rules {
            let each = if rule.aggregation.needs_samples() { CHUNK_ELEMENTS } else { 1 };
            let [first, last] = [from, to].map(|time| chunks(rule.buckets.around(time)));
            work += CHUNK_ELEMENTS + each * (first + last);
        }
    }
    let keys = Vec::from_iter(rules.iter().map(|rule| rule.destination.clone()));
    let bytes = keys.iter().fold(labels.len(), |sum, key| sum + 5 * key.len() + RULE_LOG_BYTES);
    for other in &keys {
        space.shards.check_link(key, other)?;
        [key, other].into_iter().try_for_each(|key| space.check_room(key, bytes))?;
    }
    Ok(work + if keys.is_empty() { 0 } else { bytes / RULE_LOG_BYTES })
}

pub(crate) fn closed_buckets(rules: &[Rule], last: Sample, next: Sample) -> Outputs {
    let closed = rules.iter().filter(|rule| next.time > rule.buckets.around(last.time).1);
    let output = |rule: &Rule| {
        Some((rule.destination.clone(), Output::Put(vec![rule.result(last, Some(next))?])))
    };
    closed.filter_map(output).collect()
}

/// Also removes the rules that have ended. Call only after [`prepare`].
pub fn deliver(space: &mut Space<'_>, source: &[u8], outputs: Outputs) {
    for (key, output) in outputs {
        if !series_at(space, &key).is_some_and(|series| has_source(series, source)) {
            edit(space, source, |editor| _ = unlink(editor, &key));
            continue;
        }
        edit(space, &key, |editor| {
            let (series, horizon) = (Series::of(editor), Series::of(editor).horizon());
            match &output {
                Output::Put(all) => {
                    let kept = &all[all.partition_point(|it| it.time < horizon)..];
                    editing::put_all(editor, kept)
                }
                Output::Adjust(adjustment) if adjustment.time < horizon => {}
                &Output::Adjust(adjustment @ Adjustment { time, .. }) => {
                    match adjustment.apply(series.value_at(time)) {
                        Some(value) => editing::put(editor, Sample { time, value }),
                        None => delete_results(editor, (time, time)),
                    }
                }
                Output::Delete(times) => delete_results(editor, *times),
            }
        });
        if !matches!(output, Output::Delete(_)) {
            notify(space, &key, "ts.add:dest");
        }
    }
}

fn delete_results(editor: &mut Editor<'_, '_>, times: (i64, i64)) {
    if Series::of(editor).count_between(times) > 0 {
        editing::delete_expired(editor, false);
        editing::delete(editor, times);
    }
}

/// Removes a series' end of its rule with another key. False if there is none.
fn unlink(editor: &mut Editor<'_, '_>, other: &[u8]) -> bool {
    let series = Series::of(editor);
    let is_linked = series.details().linked_keys().any(|key| key == other);
    if is_linked {
        let mut details = series.details().clone();
        details.rules.retain(|rule| *rule.destination != *other);
        details.source.take_if(|source| **source == *other);
        editor.edit(&edits::configuration(series.options, &details));
    }
    is_linked
}

/// Checked edits, by key.
type Plan<'k> = Vec<(&'k [u8], Vec<u8>)>;

fn plan<'k>(
    space: &mut Space<'_>,
    all: Vec<(&'k [u8], Details)>,
) -> Result<Plan<'k>, CommandError> {
    let (mut plan, mut bytes) = (Plan::new(), 0);
    for (key, details) in all {
        if !details.is_within_limits() {
            return Err(CommandError::from_text(format!(
                "ERR TSDB: a series has at most {RULES_MAX} rules, between keys of at most \
                 {RULE_KEY_BYTES_MAX} bytes"
            )));
        }
        let options = existing(space.peek_extension(key, &TYPE))?.options;
        let edit = edits::configuration(options, &details);
        bytes += edit.len();
        space.check_room(key, bytes)?;
        plan.push((key, edit));
    }
    Ok(plan)
}

fn apply(space: &mut Space<'_>, plan: &Plan<'_>) {
    plan.iter().for_each(|(key, bytes)| edit(space, key, |editor| editor.edit(bytes)));
}

fn edit(space: &mut Space<'_>, key: &[u8], change: impl FnOnce(&mut Editor<'_, '_>)) {
    let edited = space.edit_extension(key, &TYPE, Missing::Skip, |editor| {
        change(editor);
        Ok(())
    });
    assert!(edited == Ok(Some(())), "the key was found to be a series");
}

/// `None` for a cold series too, which has no rules.
pub(crate) fn series_at<'s>(space: &'s mut Space<'_>, key: &[u8]) -> Option<&'s Series> {
    Series::in_value(space.peek(key)?.resident()?)
}

fn has_source(series: &Series, key: &[u8]) -> bool {
    series.details().source.as_deref() == Some(key)
}

fn rule_to<'s>(series: &'s Series, key: &[u8]) -> Option<&'s Rule> {
    series.details().rules.iter().find(|rule| *rule.destination == *key)
}

fn notify(space: &mut Space<'_>, key: &[u8], name: &'static str) {
    let (db, now_ms) = (space.db(), space.now_ms());
    space.shards.of_key(key).0.record_event((TYPE.event_class, name), db, key, now_ms);
}
