//! Set intersection, union and difference, returned or stored.
//!
//! The sets may be in several shards. Each key is first looked up normally (expiry, type check,
//! access time), then all are borrowed at once. Nothing is written until the result is complete.

use super::call::Call;
use super::parse::integer;
use crate::error::{CommandError, CommandResult, SYNTAX};
use crate::keyspace::{Space, Value, ValueRef};
use crate::limits::LOOKUPS_PER_ELEMENT;
use crate::value::Set;

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    Intersection,
    Union,
    Difference,
}

pub(crate) fn sinter(call: &mut Call<'_, '_>) -> CommandResult {
    reply_combined(call, Operation::Intersection)
}

pub(crate) fn sunion(call: &mut Call<'_, '_>) -> CommandResult {
    reply_combined(call, Operation::Union)
}

pub(crate) fn sdiff(call: &mut Call<'_, '_>) -> CommandResult {
    reply_combined(call, Operation::Difference)
}

pub(crate) fn sinterstore(call: &mut Call<'_, '_>) -> CommandResult {
    store_combined(call, Operation::Intersection)
}

pub(crate) fn sunionstore(call: &mut Call<'_, '_>) -> CommandResult {
    store_combined(call, Operation::Union)
}

pub(crate) fn sdiffstore(call: &mut Call<'_, '_>) -> CommandResult {
    store_combined(call, Operation::Difference)
}

pub(crate) fn sintercard(call: &mut Call<'_, '_>) -> CommandResult {
    count_combined(call, Operation::Intersection)
}

pub(super) fn sunioncard(call: &mut Call<'_, '_>) -> CommandResult {
    count_combined(call, Operation::Union)
}

pub(super) fn sdiffcard(call: &mut Call<'_, '_>) -> CommandResult {
    count_combined(call, Operation::Difference)
}

fn count_combined(call: &mut Call<'_, '_>, operation: Operation) -> CommandResult {
    let args = call.args;
    let too_few = || CommandError::new("ERR numkeys should be greater than 0");
    let key_count = integer(args.at(1)).ok().filter(|count| *count > 0).ok_or_else(too_few)?;
    let Some(key_count) = usize::try_from(key_count).ok().filter(|n| *n <= args.len() - 2) else {
        return Err(CommandError::new("ERR Number of keys can't be greater than number of args"));
    };
    let negative = || CommandError::new("ERR LIMIT can't be negative");
    let mut limit = 0;
    let mut at = 2 + key_count;
    while at < args.len() {
        // The exact count also serves as the estimate.
        if operation == Operation::Union && args.is(at, "approx") {
            at += 1;
            continue;
        }
        let Some(value) = args.get(at + 1).filter(|_| args.is(at, "limit")) else {
            return Err(SYNTAX);
        };
        let value = integer(value).map_err(|_| negative())?;
        limit = usize::try_from(value).map_err(|_| negative())?;
        at += 2;
    }
    let keys: Vec<&[u8]> = args.iter_from(2).take(key_count).collect();
    check_sets(&mut call.space, &keys)?;
    let sets = borrow_sets(&call.space, &keys, operation);
    let work = work_of(&sets, operation);
    call.bound.admit(lookup_work_of(&sets, operation))?;
    let count = match operation {
        Operation::Intersection => {
            let (smallest, others) = split_smallest(&sets);
            let members = smallest.into_iter().flat_map(Set::iter);
            call.bound.count_matches(work, limit, members.map(|it| is_in_all(&others, &it)))?
        }
        Operation::Union => {
            let (limits, hasher) = (&call.space.settings.encoding, call.space.shards.hasher());
            let (members, mut seen) = (sets.iter().flatten().flat_map(|it| it.iter()), Set::new());
            call.bound.count_matches(
                work,
                limit,
                members.map(|it| seen.add(&it, limits, &hasher)),
            )?
        }
        Operation::Difference => {
            let is_kept = |member: &[u8]| !sets[1..].iter().flatten().any(|it| it.contains(member));
            let members = sets[0].into_iter().flat_map(Set::iter);
            call.bound.count_matches(work, limit, members.map(|it| is_kept(&it)))?
        }
    };
    call.reply.count(count);
    Ok(())
}

fn reply_combined(call: &mut Call<'_, '_>, operation: Operation) -> CommandResult {
    let result = combine(call, 1, operation)?;
    call.reply.set(result.len());
    result.iter().for_each(|member| call.reply.bulk(&member));
    Ok(())
}

fn store_combined(call: &mut Call<'_, '_>, operation: Operation) -> CommandResult {
    let target = call.args.at(1);
    let result = combine(call, 2, operation)?;
    let len = result.len();
    call.space.store(target, (len > 0).then_some(Value::Set(result)))?;
    call.reply.count(len);
    Ok(())
}

/// The result of an operation on the sets of all arguments from `first` on.
fn combine(
    call: &mut Call<'_, '_>,
    first: usize,
    operation: Operation,
) -> Result<Set, CommandError> {
    let keys: Vec<&[u8]> = call.args.iter_from(first).collect();
    check_sets(&mut call.space, &keys)?;
    let (limits, hasher) = (&call.space.settings.encoding, call.space.shards.hasher());
    let sets = borrow_sets(&call.space, &keys, operation);
    call.bound.admit(work_of(&sets, operation).max(lookup_work_of(&sets, operation)))?;
    let mut result = Set::new();
    let mut add = |member: &[u8]| {
        result.add(member, limits, &hasher);
    };
    match operation {
        Operation::Intersection => {
            let (smallest, others) = split_smallest(&sets);
            let members = smallest.into_iter().flat_map(Set::iter);
            members.filter(|member| is_in_all(&others, member)).for_each(|member| add(&member));
        }
        Operation::Union => {
            let members = sets.iter().flatten().flat_map(|set| set.iter());
            members.for_each(|member| add(&member));
        }
        Operation::Difference => {
            let (first, others) = sets.split_first().expect("the arity asks for a key");
            let members = first.iter().flat_map(|set| set.iter());
            if removes_others(&sets) {
                members.for_each(|member| add(&member));
                for member in others.iter().flatten().flat_map(|set| set.iter()) {
                    result.remove(&member);
                }
            } else {
                members
                    .filter(|member| !others.iter().flatten().any(|set| set.contains(member)))
                    .for_each(|member| add(&member));
            }
        }
    }
    Ok(result)
}

/// The number of members that an operation visits.
fn work_of(sets: &[Option<&Set>], operation: Operation) -> usize {
    let mut lens = sets.iter().map(|set| set.map_or(0, Set::len));
    match operation {
        Operation::Intersection => lens.min().unwrap_or(0),
        Operation::Union => lens.sum(),
        Operation::Difference => lens.next().unwrap_or(0),
    }
}

/// The work of seeking each of those members in many sets.
fn lookup_work_of(sets: &[Option<&Set>], operation: Operation) -> usize {
    let each = if operation == Operation::Union { 0 } else { sets.len() / LOOKUPS_PER_ELEMENT };
    each * work_of(sets, operation)
}

/// Whether to compute a difference by removing the other sets' members from a copy of the first,
/// rather than by lookups. Uses Redis's cost estimate, since the choice affects the encoding.
fn removes_others(sets: &[Option<&Set>]) -> bool {
    let present: Vec<usize> = sets.iter().flatten().map(|set| set.len()).collect();
    let Some(first) = sets[0] else { return false };
    let with_itself = sets[1..].iter().flatten().any(|set| std::ptr::eq(*set, first));
    !with_itself && first.len() * present.len() / 2 > present.iter().sum()
}

/// Returns the smallest set, and the others in order of size. A missing set is empty.
fn split_smallest<'s>(sets: &[Option<&'s Set>]) -> (Option<&'s Set>, Vec<Option<&'s Set>>) {
    let mut sets = sets.to_vec();
    sets.sort_by_key(|set| set.map_or(0, Set::len));
    (sets.remove(0), sets)
}

fn is_in_all(sets: &[Option<&Set>], member: &[u8]) -> bool {
    sets.iter().all(|set| set.is_some_and(|set| set.contains(member)))
}

/// Looks up each key for reading and checks its type.
fn check_sets(space: &mut Space<'_>, keys: &[&[u8]]) -> CommandResult {
    keys.iter().try_for_each(|key| space.set(key).map(drop))
}

/// Borrows the sets, except missing ones that a difference subtracts. Call [`check_sets`] first.
fn borrow_sets<'s>(
    space: &'s Space<'_>,
    keys: &[&[u8]],
    operation: Operation,
) -> Vec<Option<&'s Set>> {
    let find = |key: &&[u8]| match space.value_of(key)? {
        ValueRef::Set(set) => Some(set),
        _ => None,
    };
    let others = keys[1..]
        .iter()
        .map(find)
        .filter(|set| set.is_some() || operation != Operation::Difference);
    [find(&keys[0])].into_iter().chain(others).collect()
}
