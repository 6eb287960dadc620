//! Set intersection, union and difference, returned or stored.
//!
//! The sets may be in several shards. Each key is first looked up normally (expiry, type check,
//! access time), then all are borrowed at once. Nothing is written until the result is complete.

use std::collections::{BTreeMap, HashSet};

use ahash::RandomState;

use super::call::{Call, WorkBound};
use super::parse::integer;
use crate::error::{CommandError, CommandResult, SYNTAX};
use crate::hash::Hasher64;
use crate::keyspace::{Space, Value, ValueRef};
use crate::limits::LOOKUPS_PER_ELEMENT;
use crate::value::set::Member;
use crate::value::{ExpiringSet, LiveMembers, Set, ZSet};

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
            let members = smallest.into_iter().flat_map(LiveMembers::iter);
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
            let subtracted = subtracted_from_first(&sets, &call.space.shards.hasher());
            let members = sets[0].into_iter().flat_map(LiveMembers::iter);
            call.bound.count_matches(work, limit, members.map(|it| !subtracted.contains(it)))?
        }
    };
    call.reply.count(count);
    Ok(())
}

fn reply_combined(call: &mut Call<'_, '_>, operation: Operation) -> CommandResult {
    let keys: Vec<&[u8]> = call.args.iter_from(1).collect();
    check_sets(&mut call.space, &keys)?;
    let sets = borrow_sets(&call.space, &keys, operation);
    admit(&mut call.bound, &sets, operation)?;
    let limits = &call.space.settings.encoding;
    let mut write = |members: &[Member<'_>]| {
        call.reply.set(members.len());
        members.iter().for_each(|member| call.reply.bulk(member));
    };
    // Redis builds a set for the reply, unless it is an intersection. That sorts a few integers.
    let members = members_of(&sets, operation, &call.space.shards.hasher());
    if operation == Operation::Intersection || members.len() > limits.set_max_intset_entries {
        write(&members);
    } else {
        write(&Vec::from_iter(build(&call.space, &sets, operation, &members).iter()));
    }
    Ok(())
}

fn store_combined(call: &mut Call<'_, '_>, operation: Operation) -> CommandResult {
    let keys: Vec<&[u8]> = call.args.iter_from(2).collect();
    check_sets(&mut call.space, &keys)?;
    let sets = borrow_sets(&call.space, &keys, operation);
    admit(&mut call.bound, &sets, operation)?;
    let members = members_of(&sets, operation, &call.space.shards.hasher());
    let result = build(&call.space, &sets, operation, &members);
    let len = result.len();
    let value = with_deadlines(&call.space, result, &sets, operation);
    call.space.store(call.args.at(1), (len > 0).then_some(value))?;
    call.reply.count(len);
    Ok(())
}

/// As in Redis, a stored member gets the latest of its deadlines in a union, and otherwise the
/// earliest. A set in which it has no deadline does not count.
fn with_deadlines(
    space: &Space<'_>,
    result: Set,
    sets: &[Option<LiveMembers<'_>>],
    operation: Operation,
) -> Value {
    let sources = if operation == Operation::Difference { &sets[..1] } else { sets };
    let mut deadlines = BTreeMap::new();
    for set in sources.iter().flatten().filter(|set| set.may_have_deadlines()) {
        let mut note = |member: Member<'_>| {
            let Some(at_ms) = set.deadline_ms(&member) else { return };
            let known = deadlines.entry(member.to_vec()).or_insert(at_ms);
            *known = match operation {
                Operation::Union => at_ms.max(*known),
                _ => at_ms.min(*known),
            };
        };
        // A union has all members of each source, and the other results have no further ones.
        match operation {
            Operation::Union => set.iter().for_each(&mut note),
            _ => result.iter().for_each(&mut note),
        }
    }
    if deadlines.is_empty() {
        return Value::Set(result);
    }
    let (limits, hasher) = (&space.settings.encoding, space.shards.hasher());
    let mut result = ExpiringSet::new(result);
    for (member, at_ms) in deadlines {
        result.set_deadline(&member, at_ms, limits, &hasher);
    }
    Value::ExpiringSet(Box::new(result))
}

fn admit(
    bound: &mut WorkBound,
    sets: &[Option<LiveMembers<'_>>],
    operation: Operation,
) -> CommandResult {
    bound.admit(work_of(sets, operation).max(lookup_work_of(sets, operation)))
}

/// The members of an operation's result, in the order in which they are first met.
fn members_of<'s>(
    sets: &[Option<LiveMembers<'s>>],
    operation: Operation,
    hasher: &Hasher64,
) -> Vec<Member<'s>> {
    let mut members = Vec::new();
    match operation {
        Operation::Intersection => {
            let (smallest, others) = split_smallest(sets);
            let whole = others.iter().map(|it| it.and_then(LiveMembers::whole));
            if let Some(common) = smallest.and_then(|it| it.whole()?.common_integers(whole)) {
                return common;
            }
            smallest.into_iter().flat_map(LiveMembers::iter).for_each(|member| {
                members.extend(is_in_all(&others, &member).then_some(member));
            });
        }
        Operation::Union => {
            let largest = sets.iter().flatten().map(|set| set.len()).max().unwrap_or(0);
            let mut seen = HashSet::with_capacity_and_hasher(largest, hasher.for_map());
            sets.iter().flatten().flat_map(|set| set.iter()).for_each(|member| {
                members.extend(seen.insert(member).then_some(member));
            });
        }
        Operation::Difference => {
            let subtracted = subtracted_from_first(sets, hasher);
            sets[0].into_iter().flat_map(LiveMembers::iter).for_each(|member| {
                members.extend((!subtracted.contains(member)).then_some(member));
            });
        }
    }
    members
}

/// The set of a result's members, in the encoding that Redis would give it.
fn build(
    space: &Space<'_>,
    sets: &[Option<LiveMembers<'_>>],
    operation: Operation,
    members: &[Member<'_>],
) -> Set {
    let (limits, hasher) = (&space.settings.encoding, space.shards.hasher());
    let mut result = Set::with_room(members.len(), limits, &hasher);
    if operation == Operation::Difference && removes_others(sets) {
        for member in sets[0].into_iter().flat_map(LiveMembers::iter) {
            result.add(&member, limits, &hasher);
        }
        for member in sets[1..].iter().flatten().flat_map(|set| set.iter()) {
            result.remove(&member);
        }
    } else {
        for member in members {
            result.add(member, limits, &hasher);
        }
    }
    result
}

fn subtracted_from_first<'s>(
    sets: &[Option<LiveMembers<'s>>],
    hasher: &Hasher64,
) -> Subtracted<'s> {
    let others = sets[1..].iter().flatten().map(|set| Operand::Set(*set));
    Subtracted::new(sets[0].map_or(0, LiveMembers::len), others, hasher)
}

/// An input of an operation on sorted sets, or of a difference.
#[derive(Clone, Copy)]
pub(super) enum Operand<'s> {
    Set(LiveMembers<'s>),
    ZSet(&'s ZSet),
}

impl<'s> Operand<'s> {
    /// Borrows the value of a key that was read before. `None` if it is absent, or of another type.
    pub(super) fn of(space: &'s Space<'_>, key: &[u8]) -> Option<Operand<'s>> {
        match space.value_of(key)? {
            ValueRef::ZSet(zset) => Some(Operand::ZSet(zset)),
            other => other.members(space.now_ms()).map(Operand::Set),
        }
    }

    pub(super) fn len(self) -> usize {
        match self {
            Operand::Set(set) => set.len(),
            Operand::ZSet(zset) => zset.len(),
        }
    }
}

/// The sets and sorted sets that a difference subtracts. Those that are much smaller than the first
/// input are merged, so that a difference costs no more than a few times the size of its inputs.
pub(super) struct Subtracted<'s> {
    merged: HashSet<Member<'s>, RandomState>,
    large: Vec<Operand<'s>>,
}

impl<'s> Subtracted<'s> {
    /// Merging a member costs about as much as this many lookups.
    const LOOKUPS_PER_MERGE: usize = 4;

    pub(super) fn new(
        first_len: usize,
        values: impl Iterator<Item = Operand<'s>>,
        hasher: &Hasher64,
    ) -> Self {
        let (mut merged, mut large) = (HashSet::with_hasher(hasher.for_map()), Vec::new());
        for value in values {
            match value {
                _ if value.len() * Self::LOOKUPS_PER_MERGE >= first_len => large.push(value),
                Operand::Set(set) => merged.extend(set.iter()),
                Operand::ZSet(zset) => merged.extend(zset.iter().map(|it| Member::Bytes(it.0))),
            }
        }
        Subtracted { merged, large }
    }

    pub(super) fn contains(&self, member: Member<'s>) -> bool {
        let has_member = |value: &Operand<'_>| match value {
            Operand::Set(set) => set.contains(&member),
            Operand::ZSet(zset) => zset.score(&member).is_some(),
        };
        self.merged.contains(&member) || self.large.iter().any(has_member)
    }
}

/// The number of members that an operation visits.
fn work_of(sets: &[Option<LiveMembers<'_>>], operation: Operation) -> usize {
    let mut lens = sets.iter().map(|set| set.map_or(0, LiveMembers::len));
    match operation {
        Operation::Intersection => lens.min().unwrap_or(0),
        Operation::Union => lens.sum(),
        Operation::Difference => lens.next().unwrap_or(0),
    }
}

/// The work of seeking each of those members in many sets.
fn lookup_work_of(sets: &[Option<LiveMembers<'_>>], operation: Operation) -> usize {
    let each = if operation == Operation::Union { 0 } else { sets.len() / LOOKUPS_PER_ELEMENT };
    each * work_of(sets, operation)
}

/// Whether to compute a difference by removing the other sets' members from a copy of the first,
/// rather than by lookups. Uses Redis's cost estimate, since the choice affects the encoding.
fn removes_others(sets: &[Option<LiveMembers<'_>>]) -> bool {
    let present: Vec<usize> = sets.iter().flatten().map(|set| set.len()).collect();
    let Some(first) = sets[0] else { return false };
    let with_itself = sets[1..].iter().flatten().any(|set| set.is_same(first));
    !with_itself && first.len() * present.len() / 2 > present.iter().sum()
}

/// Returns the smallest set, and the others in order of size. A missing set is empty.
fn split_smallest<'s>(
    sets: &[Option<LiveMembers<'s>>],
) -> (Option<LiveMembers<'s>>, Vec<Option<LiveMembers<'s>>>) {
    let mut sets = sets.to_vec();
    sets.sort_by_key(|set| set.map_or(0, LiveMembers::len));
    (sets.remove(0), sets)
}

fn is_in_all(sets: &[Option<LiveMembers<'_>>], member: &[u8]) -> bool {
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
) -> Vec<Option<LiveMembers<'s>>> {
    let find = |key: &&[u8]| space.value_of(key)?.members(space.now_ms());
    let others = keys[1..]
        .iter()
        .map(find)
        .filter(|set| set.is_some() || operation != Operation::Difference);
    [find(&keys[0])].into_iter().chain(others).collect()
}
