//! Updates the buckets of compaction rules after a change at or before a source's last sample.
//!
//! Invariant: no bucket is computed from part of its samples. If some have expired, the change is
//! folded into the bucket's earlier state. It is refused if the function does not allow that.

use super::compaction::{Output, Outputs};
use crate::error::CommandError;
use crate::keyspace::editor::Editor;
use crate::types::series::data::Series;
use crate::types::series::rule::Rule;
pub(super) use crate::types::series::stats::{Aggregation, Sample, Stats};
use crate::types::series::{edits, error};

pub(crate) const PARTLY_EXPIRED: CommandError = error!(
    "the sample's compaction bucket has partly left the retention period, and its function \
     cannot be updated without those samples"
);

/// The first and the last time.
type Bucket = (i64, i64);

/// The effect of one sample on a partly expired bucket.
#[derive(Clone, Copy)]
pub(super) enum Fold {
    Unchanged,
    /// The open bucket's new state, without the last sample.
    Open(Stats),
    Closed(Adjustment),
}

/// A change of a result that only the destination knows.
#[derive(Clone, Copy)]
pub struct Adjustment {
    pub time: i64,
    step: Step,
    /// The result if the destination has none, and the source no other input.
    sole_result: Option<f64>,
    /// A result of 0 means that the bucket has no input left.
    is_count: bool,
}

#[derive(Clone, Copy)]
enum Step {
    Add(f64),
    AtMost(f64),
    AtLeast(f64),
    Set(f64),
}

/// A new or replaced sample, and the other samples of its bucket that have not expired.
struct Change {
    old: Option<f64>,
    new: Sample,
    before: Stats,
    after: Stats,
}

impl Adjustment {
    /// `None` stands for a bucket without a result.
    pub fn apply(self, result: Option<f64>) -> Option<f64> {
        let Some(result) = result else { return self.sole_result };
        let result = match self.step {
            Step::Add(difference) => result + difference,
            Step::AtMost(value) => result.min(value),
            Step::AtLeast(value) => result.max(value),
            Step::Set(value) => value,
        };
        (!self.is_count || result > 0.0).then_some(result)
    }
}

/// Whether samples that count for the bucket around `time` may have expired.
fn is_partial(series: &Series, rule: &Rule, time: i64) -> bool {
    let (start, end) = rule.buckets.around(time);
    let horizon = series.complete_from();
    // `twa` needs the preceding number. Its line begins here if a whole bucket before has none.
    let lacks_predecessor = || {
        (1..=start).contains(&horizon)
            && (start - horizon < rule.buckets.duration || series.details().expired_before > 0)
            && series.neighbor(start, true).is_none()
    };
    let is_retained =
        start >= horizon && !(rule.aggregation == Aggregation::Twa && lacks_predecessor());
    let Some(last) = series.last().filter(|last| last.time <= end) else { return !is_retained };
    // The open bucket knows its first input, whatever the retention has been.
    let Some(stats) = rule.open_stats(last) else { return !is_retained };
    if series.neighbor(start, true).is_some() {
        return false;
    }
    let lacks_number =
        || series.neighbor(start - 1, false).is_none_or(|it| stats.first.time < it.time);
    match rule.aggregation {
        // A dump has neither the time of the first input nor, for most functions, their number.
        _ if stats.count > 0 && stats.first.time < start => !is_retained,
        // `twa` counts the point at the bucket's start, which may coincide with a sample.
        Aggregation::CountNan | Aggregation::CountAll | Aggregation::Twa => {
            let kept = series.stats((start.max(horizon), end), rule.aggregation);
            rule.aggregation.input_count(&stats) > rule.aggregation.input_count(&kept)
        }
        _ => stats.count > 0 && lacks_number(),
    }
}

/// Whether every bucket that a change at `time` affects can be computed from its samples.
pub(crate) fn are_whole(series: &Series, rule: &Rule, time: i64) -> bool {
    !is_partial(series, rule, time) && has_whole_predecessor(series, rule, time)
}

/// The last number of an earlier `twa` bucket is interpolated towards the next one.
pub(crate) fn has_whole_predecessor(series: &Series, rule: &Rule, time: i64) -> bool {
    let start = rule.buckets.around(time).0;
    rule.aggregation != Aggregation::Twa
        || series
            .neighbor(time, true)
            .is_none_or(|it| it.time >= start || !is_partial(series, rule, it.time))
}

/// For each rule, the fold that `new` needs, if any. Call before it replaces `old`.
pub(crate) fn plan_folds(
    series: &Series,
    old: Option<f64>,
    new: Sample,
) -> Result<Vec<Option<Fold>>, CommandError> {
    let plan = |rule: &Rule| match are_whole(series, rule, new.time) {
        true => Ok(None),
        false => plan_fold(series, rule, old, new).map(Some).ok_or(PARTLY_EXPIRED),
    };
    series.details().rules.iter().map(plan).collect()
}

fn plan_fold(series: &Series, rule: &Rule, old: Option<f64>, new: Sample) -> Option<Fold> {
    // It may repeat or precede an expired sample.
    if new.time < series.complete_from() {
        return None;
    }
    let ((start, end), last) = (rule.buckets.around(new.time), series.last()?);
    let stats = |times| series.stats(times, rule.aggregation);
    let before = stats((start.max(series.horizon()), new.time - 1));
    let after = new.time.checked_add(1).map_or(Stats::EMPTY, |next| stats((next, end)));
    let change = Change { old, new, before, after };
    match rule.open {
        _ if last.time > end => change.fold_closed(rule.aggregation, start),
        // The rule has had no sample yet.
        None => Some(Fold::Unchanged),
        // The state does not have the last sample, but `twa` has used it for the bucket's start.
        Some(open) if new.time == last.time && !rule.includes_last => {
            let is_first = rule.aggregation == Aggregation::Twa && before.count == 0;
            (!is_first).then_some(Fold::Open(open))
        }
        Some(open) => change.fold_into(open, rule, last).map(Fold::Open),
    }
}

impl Change {
    /// The samples that come and go.
    fn parts(&self) -> (Stats, Stats) {
        let old = self.old.map(|value| Sample { value, ..self.new });
        (Stats::of(old.as_slice()), Stats::of(&[self.new]))
    }

    /// Whether the bucket's minimum and maximum do not rest on the replaced value.
    fn keeps_extremes(&self, function: Aggregation) -> bool {
        let ((old, new), others) = (self.parts(), self.before.followed_by(self.after));
        let keeps_min = others.min.min(new.min) <= old.min;
        let keeps_max = others.max.max(new.max) >= old.max;
        match function {
            Aggregation::Min => keeps_min,
            Aggregation::Max => keeps_max,
            Aggregation::Range => keeps_min && keeps_max,
            _ => true,
        }
    }

    /// For a closed bucket. `None` if the result alone does not suffice.
    fn fold_closed(&self, function: Aggregation, time: i64) -> Option<Fold> {
        use Aggregation::*;
        let ((old, new), value) = (self.parts(), self.new.value);
        let kept = self.before.followed_by(old).followed_by(self.after);
        let step = match function {
            _ if function.input_count(&new) + function.input_count(&old) == 0 => None,
            Count | CountNan | CountAll | Sum => {
                Some(Step::Add(function.value(&new) - function.value(&old)))
            }
            _ if !self.keeps_extremes(function) => return None,
            Min => Some(Step::AtMost(value)),
            Max => Some(Step::AtLeast(value)),
            Last => (self.after.count == 0).then_some(Step::Set(value)),
            First if self.before.count > 0 => None,
            Range if (kept.min..=kept.max).contains(&value) => None,
            _ => return None,
        };
        let is_sole = function.input_count(&kept) == 0 && function.input_count(&new) > 0;
        let sole_result = is_sole.then(|| function.value(&new));
        let is_count = matches!(function, Count | CountNan | CountAll);
        let adjustment = step.map(|step| Adjustment { time, step, sole_result, is_count });
        Some(adjustment.map_or(Fold::Unchanged, Fold::Closed))
    }

    /// For the open bucket, whose state is `stats`.
    fn fold_into(&self, mut stats: Stats, rule: &Rule, last: Sample) -> Option<Stats> {
        let (old, new) = self.parts();
        let knows_first = stats.first.time >= rule.buckets.around(last.time).0;
        let needs_predecessor = match rule.aggregation {
            Aggregation::Twa => true,
            Aggregation::First => !knows_first,
            _ => false,
        };
        if new.count > 0 && needs_predecessor && self.before.count == 0
            || !self.keeps_extremes(rule.aggregation)
        {
            return None;
        }
        // Unless the state includes the last sample, its line ends before that.
        let is_omitted = |it: &Sample| !rule.includes_last && it.time == last.time;
        let next = Some(self.after.first).filter(|it| self.after.count > 0 && !is_omitted(it));
        let area_with = |part: Stats| {
            let line = Stats::of(&[self.before.last]).followed_by(part);
            line.followed_by(Stats::of(next.as_slice())).area
        };
        // A dump of `countall` has one total, which is restored as the count of numbers.
        let lacks_nan = old.nan_count > stats.nan_count + new.nan_count;
        if lacks_nan && rule.aggregation == Aggregation::CountAll {
            stats.count = stats.count.saturating_sub(1);
        }
        stats.nan_count = (stats.nan_count + new.nan_count).saturating_sub(old.nan_count);
        if new.count > 0 && stats.count == 0 {
            return Some(Stats { nan_count: stats.nan_count, ..new });
        } else if new.count > 0 {
            stats.count = (stats.count + 1).saturating_sub(old.count);
            self.old
                .into_iter()
                .filter(|it| !it.is_nan())
                .for_each(|it| stats.add_to_sums(it, -1.0));
            stats.add_to_sums(self.new.value, 1.0);
            stats.min = stats.min.min(new.min);
            stats.max = stats.max.max(new.max);
            stats.area += area_with(new) - area_with(old);
            stats.last = if next.is_none() { self.new } else { stats.last };
        }
        Some(stats)
    }
}

/// Updates the rules after the samples in these ascending spans have changed. A rule with a fold
/// takes that. After a deletion, `deleted_within` is the earliest time that retention had kept.
pub(crate) fn update_rules(
    editor: &mut Editor<'_, '_>,
    spans: &[(i64, i64)],
    folds: &[Option<Fold>],
    deleted_within: Option<i64>,
) -> Outputs {
    let series = Series::of(editor);
    let mut details = series.details().clone();
    let mut outputs = vec![];
    let mut is_reopened = false;
    for (at, rule) in details.rules.iter_mut().enumerate() {
        match folds.get(at).copied().flatten() {
            None => is_reopened |= recompute(series, rule, spans, deleted_within, &mut outputs),
            Some(Fold::Unchanged) => {}
            Some(Fold::Open(stats)) => (rule.open, is_reopened) = (Some(stats), true),
            Some(Fold::Closed(adjustment)) => {
                outputs.push((rule.destination.clone(), Output::Adjust(adjustment)))
            }
        }
    }
    if is_reopened {
        editor.edit(&edits::configuration(series.options, &details));
    }
    outputs
}

/// Computes the affected buckets from their samples. Returns whether the open one is among them.
fn recompute(
    series: &Series,
    rule: &mut Rule,
    spans: &[(i64, i64)],
    deleted_within: Option<i64>,
    outputs: &mut Outputs,
) -> bool {
    let Rule { buckets, aggregation, .. } = *rule;
    let neighbor = |time, is_before| {
        (aggregation == Aggregation::Twa).then(|| series.neighbor(time, is_before))?
    };
    let stats = |(from, to): Bucket| series.stats((from.max(series.horizon()), to), aggregation);
    let open = series.last().map(|last| buckets.around(last.time));
    let mut changed =
        Vec::from_iter(spans.iter().flat_map(|it| [it.0, it.1]).map(|it| buckets.around(it)));
    changed.dedup();
    // A bucket that has partly expired keeps its result.
    let reopened = open.filter(|open| Some(open.0) >= deleted_within);
    if let (Some(_), [first, .., last] | [first @ last]) = (deleted_within, &changed[..]) {
        let first = reopened.map_or(*first, |open| open.min(*first));
        outputs.push((rule.destination.clone(), Output::Delete((first.0, last.0))));
    }
    let neighbors = spans.iter().flat_map(|it| [neighbor(it.0, true), neighbor(it.1, false)]);
    changed.extend(neighbors.flatten().map(|it| buckets.around(it.time)));
    changed.sort_unstable();
    changed.dedup();
    let mut results = Vec::new();
    for &(start, end) in changed.iter().filter(|it| Some(**it) < open) {
        let neighbors = [neighbor(start, true), neighbor(end, false)];
        match rule.result_of(stats((start, end)), start, neighbors) {
            Some(result) => results.push(result),
            // A number has replaced the bucket's last NaN.
            None if aggregation == Aggregation::CountNan => {
                outputs.push((rule.destination.clone(), Output::Delete((start, start))))
            }
            None => {}
        }
    }
    outputs.extend((!results.is_empty()).then(|| (rule.destination.clone(), Output::Put(results))));
    if changed.last().copied() < open {
        return false;
    }
    rule.open = reopened.zip(series.last()).map(|((start, _), last)| {
        let earlier = stats((start, last.time - 1));
        // For `twa`, the bucket's line begins at its start.
        let first = neighbor(start - 1, false);
        let edge = neighbor(start, true).zip(first).map(|(it, first)| it.interpolate(first, start));
        Stats::of(edge.as_slice()).followed_by(earlier)
    });
    rule.includes_last = false;
    true
}
