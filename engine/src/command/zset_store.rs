//! Combinations of sorted sets (or sets, whose members all score 1): union, intersection and
//! difference, replied, stored or counted.

use std::collections::HashMap;

use super::call::{Call, WorkBound};
use super::parse::integer;
use super::set_store::{Operand, Subtracted};
use super::zset::write_members;
use super::zset_range::store;
use crate::error::{CommandError, CommandResult, SYNTAX, WRONG_TYPE};
use crate::keyspace::{Entry, Space, ValueRef};
use crate::limits::LOOKUPS_PER_ELEMENT;
use crate::number::{parse_f64, parse_i64};
use crate::value::ZSet;
use crate::value::set::Member;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    Union,
    Intersection,
    Difference,
}

#[derive(Clone, Copy, Default)]
enum Aggregate {
    #[default]
    Sum,
    Min,
    Max,
    /// The sum of the weights alone.
    Count,
}

impl Aggregate {
    fn join(self, a: f64, b: f64) -> f64 {
        match self {
            // Infinities of both signs cancel.
            Aggregate::Sum | Aggregate::Count => not_nan(a + b),
            Aggregate::Min => a.min(b),
            Aggregate::Max => a.max(b),
        }
    }
}

fn not_nan(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

type Scores<'s> = Vec<(Member<'s>, f64)>;

pub(crate) fn zunion(call: &mut Call<'_, '_>) -> CommandResult {
    reply_combined(call, Operation::Union, "zunion")
}

pub(crate) fn zinter(call: &mut Call<'_, '_>) -> CommandResult {
    reply_combined(call, Operation::Intersection, "zinter")
}

pub(crate) fn zdiff(call: &mut Call<'_, '_>) -> CommandResult {
    reply_combined(call, Operation::Difference, "zdiff")
}

pub(crate) fn zunionstore(call: &mut Call<'_, '_>) -> CommandResult {
    store_combined(call, Operation::Union, "zunionstore")
}

pub(crate) fn zinterstore(call: &mut Call<'_, '_>) -> CommandResult {
    store_combined(call, Operation::Intersection, "zinterstore")
}

pub(crate) fn zdiffstore(call: &mut Call<'_, '_>) -> CommandResult {
    store_combined(call, Operation::Difference, "zdiffstore")
}

fn reply_combined(call: &mut Call<'_, '_>, operation: Operation, name: &str) -> CommandResult {
    let options = parse_options(call, 1, operation, name, true)?;
    // Avoid building a sorted set, whose packed encoding loses -0.
    let members = sorted(combine(&call.space, &mut call.bound, operation, &options)?);
    let members = members.iter().map(|(member, score)| (&member[..], *score));
    write_members(&mut call.reply, members, options.with_scores);
    Ok(())
}

fn store_combined(call: &mut Call<'_, '_>, operation: Operation, name: &str) -> CommandResult {
    let options = parse_options(call, 2, operation, name, false)?;
    let result = combine(&call.space, &mut call.bound, operation, &options)?;
    let (limits, hasher) = (call.space.settings.encoding, call.space.shards.hasher());
    let stored = ZSet::from_distinct(result.into_iter(), &limits, &hasher);
    store(call, call.args.at(1), stored)
}

struct Options<'a> {
    keys: Vec<&'a [u8]>,
    weights: Vec<f64>,
    aggregate: Aggregate,
    with_scores: bool,
}

/// Parses `numkeys` at `count_at`, the keys and the options.
fn parse_options<'a>(
    call: &mut Call<'a, '_>,
    count_at: usize,
    operation: Operation,
    name: &str,
    allows_withscores: bool,
) -> Result<Options<'a>, CommandError> {
    let args = call.args;
    let keys = parse_keys(call, count_at, name)?;
    let key_count = keys.len();
    let mut options = Options {
        keys,
        weights: vec![1.0; key_count],
        aggregate: Aggregate::default(),
        with_scores: false,
    };
    let weighted = operation != Operation::Difference;
    let mut at = count_at + 1 + key_count;
    while at < args.len() {
        if weighted && args.is(at, "weights") && args.len() - at > key_count {
            for (index, weight) in options.weights.iter_mut().enumerate() {
                *weight = parse_f64(args.at(at + 1 + index))
                    .ok_or(CommandError::new("ERR weight value is not a float"))?;
            }
            at += key_count;
        } else if weighted && args.is(at, "aggregate") && at + 1 < args.len() {
            at += 1;
            options.aggregate = match args.at(at).to_ascii_lowercase().as_slice() {
                b"sum" => Aggregate::Sum,
                b"min" => Aggregate::Min,
                b"max" => Aggregate::Max,
                b"count" => Aggregate::Count,
                _ => return Err(SYNTAX),
            };
        } else if allows_withscores && args.is(at, "withscores") {
            options.with_scores = true;
        } else {
            return Err(SYNTAX);
        }
        at += 1;
    }
    Ok(options)
}

/// Parses `numkeys` and the keys, and checks that each is a sorted set, a set or missing.
fn parse_keys<'a>(
    call: &mut Call<'a, '_>,
    count_at: usize,
    name: &str,
) -> Result<Vec<&'a [u8]>, CommandError> {
    let args = call.args;
    let key_count = integer(args.at(count_at))?;
    if key_count < 1 {
        return Err(CommandError::from_text(format!(
            "ERR at least 1 input key is needed for '{name}' command"
        )));
    }
    let available = args.len() - count_at - 1;
    let key_count = usize::try_from(key_count).ok().filter(|n| *n <= available).ok_or(SYNTAX)?;
    let keys: Vec<&[u8]> = args.iter_from(count_at + 1).take(key_count).collect();
    // Redis checks the keys before the options.
    for key in &keys {
        match call.space.read(key).map(Entry::try_value).transpose()? {
            None | Some(ValueRef::ZSet(_) | ValueRef::Set(_) | ValueRef::ExpiringSet(_)) => {}
            Some(_) => return Err(WRONG_TYPE),
        }
    }
    Ok(keys)
}

/// One of the keys, with its weight.
#[derive(Clone, Copy)]
struct Input<'s> {
    value: Option<Operand<'s>>,
    weight: f64,
    ignores_scores: bool,
}

impl<'s> Input<'s> {
    fn len(self) -> usize {
        self.value.map_or(0, Operand::len)
    }

    /// Infinity with weight 0 is NaN here. As in Redis, that zeroes a sum, and MIN and MAX skip it.
    fn score(self, member: &[u8]) -> Option<f64> {
        let score = match self.value? {
            Operand::ZSet(zset) => zset.score(member)?,
            Operand::Set(set) if set.contains(member) => 1.0,
            _ => return None,
        };
        Some(self.weighted(score))
    }

    fn weighted(self, score: f64) -> f64 {
        if self.ignores_scores { self.weight } else { score * self.weight }
    }

    fn for_each(self, mut visit: impl FnMut(Member<'s>, f64)) {
        let mut weigh = |member, score: f64| visit(member, not_nan(self.weighted(score)));
        match self.value {
            Some(Operand::ZSet(zset)) => {
                zset.iter().for_each(|(member, score)| weigh(Member::Bytes(member), score));
            }
            Some(Operand::Set(set)) => set.iter().for_each(|member| weigh(member, 1.0)),
            _ => {}
        }
    }
}

/// The caller has already checked the keys for expiry and type.
fn combine<'s>(
    space: &'s Space<'_>,
    bound: &mut WorkBound,
    operation: Operation,
    options: &Options<'_>,
) -> Result<Scores<'s>, CommandError> {
    let input = |(key, weight): (&&[u8], &f64)| Input {
        value: Operand::of(space, key),
        weight: *weight,
        ignores_scores: matches!(options.aggregate, Aggregate::Count),
    };
    let mut inputs: Vec<Input<'s>> = options.keys.iter().zip(&options.weights).map(input).collect();
    if operation != Operation::Difference {
        // Sums of doubles depend on their order. Redis takes the smallest set first.
        inputs.sort_by_key(|input| input.len());
    } else {
        inputs.extract_if(1.., |input| input.value.is_none()).for_each(drop);
    }
    let (first, others) = inputs.split_first().expect("the options ask for a key");
    let (mut result, aggregate) = (Scores::new(), options.aggregate);
    let hasher = space.shards.hasher();
    if operation == Operation::Union {
        bound.admit(inputs.iter().map(|input| input.len()).sum())?;
        let largest = others.last().unwrap_or(first).len();
        let mut index_by_member = HashMap::with_capacity_and_hasher(largest, hasher.for_map());
        result.reserve(largest);
        for input in &inputs {
            input.for_each(|member, score| {
                let index = *index_by_member.entry(member).or_insert(result.len());
                match result.get_mut(index) {
                    Some((_, sum)) => *sum = aggregate.join(*sum, score),
                    None => result.push((member, score)),
                }
            });
        }
        return Ok(result);
    }
    bound.admit(first.len() * (inputs.len() / LOOKUPS_PER_ELEMENT).max(1))?;
    if operation == Operation::Difference {
        let values = others.iter().filter_map(|other| other.value);
        let subtracted = Subtracted::new(first.len(), values, &hasher);
        first.for_each(|member, score| {
            result.extend((!subtracted.contains(member)).then_some((member, score)));
        });
        return Ok(result);
    }
    first.for_each(|member, score| {
        let mut scores = others.iter().map(|other| other.score(&member));
        let kept = scores.try_fold(score, |sum, more| Some(aggregate.join(sum, more?)));
        result.extend(kept.map(|score| (member, score)));
    });
    Ok(result)
}

fn sorted(mut scores: Scores<'_>) -> Scores<'_> {
    scores.sort_unstable_by(|(a, x), (b, y)| {
        x.partial_cmp(y).expect("a score is never NaN").then_with(|| a[..].cmp(b))
    });
    scores
}

pub(crate) fn zintercard(call: &mut Call<'_, '_>) -> CommandResult {
    let args = call.args;
    let keys = parse_keys(call, 1, "zintercard")?;
    let key_count = keys.len();
    let mut limit = 0;
    let mut at = 2 + key_count;
    while at < args.len() {
        let Some(value) = args.get(at + 1).filter(|_| args.is(at, "limit")) else {
            return Err(SYNTAX);
        };
        limit = parse_i64(value)
            .and_then(|limit| usize::try_from(limit).ok())
            .ok_or(CommandError::new("ERR LIMIT can't be negative"))?;
        at += 2;
    }
    let input =
        |key| Input { value: Operand::of(&call.space, key), weight: 1.0, ignores_scores: true };
    let mut inputs: Vec<Input<'_>> = keys.into_iter().map(input).collect();
    inputs.sort_by_key(|input| input.len());
    call.bound.admit(inputs[0].len() * (inputs.len() / LOOKUPS_PER_ELEMENT))?;
    let is_common = |member: &[u8]| inputs[1..].iter().all(|other| other.score(member).is_some());
    let count = match inputs[0].value {
        Some(Operand::ZSet(zset)) => {
            call.bound.count_matches(zset.len(), limit, zset.iter().map(|(it, _)| is_common(it)))?
        }
        Some(Operand::Set(set)) => {
            call.bound.count_matches(set.len(), limit, set.iter().map(|it| is_common(&it)))?
        }
        _ => 0,
    };
    call.reply.count(count);
    Ok(())
}

#[cfg(test)]
mod tests;
