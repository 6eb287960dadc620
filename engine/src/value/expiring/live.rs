//! Read views of hashes and sets of either type. They hide the parts that have expired.

use std::ops::Bound;

use super::{Expiring, ExpiringHash, ExpiringSet, Named};
use crate::rng::Rng;
use crate::value::set::Member;
use crate::value::{HashRef, Set, ZSet, pick};

#[derive(Clone, Copy)]
pub struct LiveFields<'a> {
    fields: HashRef<'a>,
    deadlines: Deadlines<'a>,
}

#[derive(Clone, Copy)]
pub struct LiveMembers<'a> {
    members: &'a Set,
    deadlines: Deadlines<'a>,
}

/// The deadlines of a collection at one moment.
#[derive(Clone, Copy, Default)]
struct Deadlines<'a> {
    all: Option<&'a ZSet>,
    /// `None` where no part is hidden.
    hidden_before_ms: Option<i64>,
}

type Pair<'a> = (&'a [u8], &'a [u8]);

impl ExpiringHash {
    pub fn live(&self, now_ms: i64) -> LiveFields<'_> {
        LiveFields { fields: self.plain.view(), deadlines: Deadlines::of(self, now_ms) }
    }
}

impl ExpiringSet {
    pub fn live(&self, now_ms: i64) -> LiveMembers<'_> {
        LiveMembers { members: &self.plain, deadlines: Deadlines::of(self, now_ms) }
    }
}

impl<'a> From<HashRef<'a>> for LiveFields<'a> {
    fn from(fields: HashRef<'a>) -> Self {
        LiveFields { fields, deadlines: Deadlines::default() }
    }
}

impl<'a> From<&'a Set> for LiveMembers<'a> {
    fn from(members: &'a Set) -> Self {
        LiveMembers { members, deadlines: Deadlines::default() }
    }
}

impl<'a> LiveFields<'a> {
    pub fn len(self) -> usize {
        self.fields.len() - self.deadlines.hidden_count()
    }

    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    #[inline]
    pub fn get(self, field: &[u8]) -> Option<&'a [u8]> {
        self.fields.get(field).filter(|_| self.deadlines.is_live(field))
    }

    pub fn deadline_ms(self, field: &[u8]) -> Option<i64> {
        self.deadlines.get(field)
    }

    /// The earliest deadline of the unexpired fields.
    pub(crate) fn next_deadline_ms(self) -> Option<i64> {
        let (all, hidden_count) = (self.deadlines.all?, self.deadlines.hidden_count());
        all.range(hidden_count..all.len()).next().map(|(_, at_ms)| at_ms as i64)
    }

    pub fn iter(self) -> impl Iterator<Item = Pair<'a>> {
        self.fields.iter().filter(move |(field, _)| self.deadlines.is_live(field))
    }

    /// As [`HashRef::scan`].
    pub fn scan(self, cursor: u64, at_least: usize, mut visit: impl FnMut(&[u8], &[u8])) -> u64 {
        self.fields.scan(cursor, at_least, |field, value| {
            if self.deadlines.is_live(field) {
                visit(field, value);
            }
        })
    }

    /// A function that chooses a pair by random bits.
    pub(crate) fn chooser(self) -> impl Fn(u64) -> Option<Pair<'a>> {
        let listed = is_sparse(self.len(), self.fields.len()).then(|| self.iter().collect());
        let is_live = move |pair: &Pair<'_>| self.deadlines.is_live(pair.0);
        chooser(listed, move |bits| self.fields.random(bits), is_live)
    }
}

impl<'a> LiveMembers<'a> {
    pub fn len(self) -> usize {
        self.members.len() - self.deadlines.hidden_count()
    }

    pub fn is_empty(self) -> bool {
        self.len() == 0
    }

    #[inline]
    pub fn contains(self, member: &[u8]) -> bool {
        self.members.contains(member) && self.deadlines.is_live(member)
    }

    pub fn deadline_ms(self, member: &[u8]) -> Option<i64> {
        self.deadlines.get(member)
    }

    pub(crate) fn may_have_deadlines(self) -> bool {
        self.deadlines.all.is_some()
    }

    /// The stored set, if it has no expired member.
    pub(crate) fn whole(self) -> Option<&'a Set> {
        self.deadlines.hidden_before_ms.is_none().then_some(self.members)
    }

    pub(crate) fn is_same(self, other: LiveMembers<'_>) -> bool {
        std::ptr::eq(self.members, other.members)
    }

    pub fn iter(self) -> impl Iterator<Item = Member<'a>> {
        self.members.iter().filter(move |member| self.deadlines.is_live(member))
    }

    /// As [`Set::scan`].
    pub fn scan(self, cursor: u64, at_least: usize, mut visit: impl FnMut(&[u8])) -> u64 {
        self.members.scan(cursor, at_least, |member| {
            if self.deadlines.is_live(member) {
                visit(member);
            }
        })
    }

    /// A function that chooses a member by random bits.
    pub(crate) fn chooser(self) -> impl Fn(u64) -> Option<Member<'a>> {
        let listed = is_sparse(self.len(), self.members.len()).then(|| self.iter().collect());
        let is_live = move |member: &Member<'_>| self.deadlines.is_live(member);
        chooser(listed, move |bits| self.members.random(bits), is_live)
    }
}

impl<'a> Deadlines<'a> {
    fn of(value: &'a Expiring<impl Named>, now_ms: i64) -> Self {
        let has_expired = value.earliest().is_some_and(|(_, at_ms)| at_ms < now_ms);
        Deadlines { all: Some(&value.deadlines), hidden_before_ms: has_expired.then_some(now_ms) }
    }

    fn get(self, name: &[u8]) -> Option<i64> {
        self.all?.score(name).map(|at_ms| at_ms as i64)
    }

    #[inline]
    fn hidden_count(self) -> usize {
        self.all.zip(self.hidden_before_ms).map_or(0, |(all, now_ms)| {
            all.ranks_by_score(Bound::Unbounded, Bound::Excluded(now_ms as f64)).len()
        })
    }

    #[inline]
    fn is_live(self, name: &[u8]) -> bool {
        let Some(now_ms) = self.hidden_before_ms else { return true };
        self.get(name).is_none_or(|at_ms| at_ms >= now_ms)
    }
}

/// Whether so many parts have expired that rejection sampling would be slow.
fn is_sparse(live_count: usize, count: usize) -> bool {
    live_count * 16 < count
}

/// Chooses from the `listed` parts if there is such a list, and otherwise by rejection sampling.
fn chooser<T: Copy>(
    listed: Option<Vec<T>>,
    draw: impl Fn(u64) -> Option<T>,
    is_live: impl Fn(&T) -> bool,
) -> impl Fn(u64) -> Option<T> {
    move |bits| match &listed {
        Some(parts) => parts.get(pick(bits, parts.len())).copied(),
        None => {
            let mut rng = Rng::new(bits);
            let draws = std::iter::once(bits).chain(std::iter::repeat_with(|| rng.next_u64()));
            draws.map_while(&draw).find(&is_live)
        }
    }
}
