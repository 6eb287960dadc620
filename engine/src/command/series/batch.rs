//! Runs a TS.MADD with late samples key by key, so that each chunk is rewritten once.
//!
//! Invariant: the replies and the samples are those of adding one sample after the other.

use super::compaction::{self, RULE_LOG_BYTES, series_at};
use super::late;
use super::write::{add_admitted, parse_sample, resolve_duplicate};
use crate::args::Args;
use crate::error::{CommandError, CommandResult};
use crate::keyspace::series::editing;
use crate::keyspace::{Missing, Space};
use crate::types::series::TYPE;
use crate::types::series::data::Series;
use crate::types::series::stats::Sample;

/// The reply for each sample.
type Results = [Result<i64, CommandError>];

/// Late samples of one key, with their places among the results.
type Deferred = Vec<(Sample, usize)>;

/// The order of the keys matters only if a rule feeds one of them.
pub(crate) fn is_possible(space: &mut Space<'_>, args: Args<'_>) -> bool {
    args.iter_from(1)
        .step_by(3)
        .all(|key| series_at(space, key).is_none_or(|series| series.details().source.is_none()))
}

pub(super) fn add_all(space: &mut Space<'_>, args: Args<'_>) -> Vec<Result<i64, CommandError>> {
    let word = |place: usize, offset: usize| args.at(1 + 3 * place + offset);
    let mut places = Vec::from_iter(0..args.len() / 3);
    let mut results = vec![Ok(0); places.len()];
    places.sort_by_key(|place| word(*place, 0));
    for places in places.chunk_by(|a, b| word(*a, 0) == word(*b, 0)) {
        let key = word(places[0], 0);
        let mut deferred = Deferred::new();
        let mut earliest = i64::MAX;
        for &place in places {
            let sample = match parse_sample(space, word(place, 1), word(place, 2)) {
                Ok(sample) => sample,
                Err(error) => {
                    results[place] = Err(error);
                    continue;
                }
            };
            let series = series_at(space, key);
            if series.is_some_and(|series| is_late(series, sample.time)) {
                earliest = earliest.min(sample.time);
                deferred.push((sample, place));
                continue;
            }
            if series.is_some_and(|series| may_outdate(series, sample.time, earliest)) {
                merge(space, key, std::mem::take(&mut deferred), &mut results);
                earliest = i64::MAX;
            }
            results[place] = add_admitted(space, key, sample);
        }
        merge(space, key, deferred, &mut results);
    }
    results
}

fn is_late(series: &Series, time: i64) -> bool {
    series.last().is_some_and(|last| (series.horizon()..last.time).contains(&time))
}

/// Whether a sample at `time` could change what happens to a deferred one at `earliest`.
fn may_outdate(series: &Series, time: i64, earliest: i64) -> bool {
    let retention_ms = series.options.retention_ms;
    retention_ms > 0 && (time - retention_ms > earliest || !series.details().rules.is_empty())
}

fn merge(space: &mut Space<'_>, key: &[u8], deferred: Deferred, results: &mut Results) {
    if !deferred.is_empty() && merge_at_once(space, key, &deferred, results).is_err() {
        for (sample, place) in deferred {
            results[place] = add_admitted(space, key, sample);
        }
    }
}

/// Fails without a change if a rule's bucket has partly expired, or the log entry lacks room.
fn merge_at_once(
    space: &mut Space<'_>,
    key: &[u8],
    deferred: &Deferred,
    results: &mut Results,
) -> CommandResult {
    let series = compaction::existing(space.peek_extension(key, &TYPE))?;
    let (samples, changed) = resolve(series, deferred.clone(), results);
    for rule in &series.details().rules {
        let mut firsts = changed.chunk_by(|a, b| b.0 <= rule.buckets.around(a.0).1);
        if !firsts.all(|spans| late::are_whole(series, rule, spans[0].0)) {
            return Err(late::PARTLY_EXPIRED);
        }
    }
    let rules = series.details().rules.clone();
    // A sample changes up to three buckets of `twa`.
    let bytes = rules.len() * (RULE_LOG_BYTES + 3 * Sample::BYTES * changed.len());
    rules.iter().try_for_each(|rule| space.check_room(&rule.destination, bytes))?;
    compaction::prepare(space, key, (0, 0), false)?;
    let outputs = space.edit_extension(key, &TYPE, Missing::Skip, |editor| {
        editing::put_all(editor, &samples);
        Ok((!changed.is_empty()).then(|| late::update_rules(editor, &changed, &[], None)))
    })?;
    compaction::deliver(space, key, outputs.flatten().unwrap_or_default());
    Ok(())
}

/// Applies the duplicate policy. Returns the samples to store, and the times whose values change.
fn resolve(
    series: &Series,
    mut deferred: Deferred,
    results: &mut Results,
) -> (Vec<Sample>, Vec<(i64, i64)>) {
    deferred.sort_by_key(|(sample, _)| sample.time);
    let runs = || deferred.chunk_by(|a, b| a.0.time == b.0.time);
    let (mut samples, mut changed) = (Vec::new(), Vec::new());
    for (run, old) in runs().zip(series.values_at(runs().map(|run| run[0].0.time))) {
        let (time, mut new) = (run[0].0.time, None);
        for (sample, place) in run {
            let resolved = resolve_duplicate(new.or(old), sample.value, series.options.duplicates);
            results[*place] = resolved.inspect(|value| new = Some(*value)).map(|_| time);
        }
        samples.extend(new.map(|value| Sample { time, value }));
        if new.is_some_and(|new| Some(new.to_bits()) != old.map(f64::to_bits)) {
            changed.push((time, time));
        }
    }
    (samples, changed)
}
