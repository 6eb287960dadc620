//! Mutators of sorted sets.

use std::ops::Range;

use super::entry::{Value, ValueMut};
use super::undo_log::Part;
use super::update::{Collection, Update};
use crate::effect::removal::{LISTED_BYTES_MAX, Removal};
use crate::effect::{EFFECT_BYTES, Kind};
use crate::error::CommandResult;
use crate::value::ZSet;

impl Collection for ZSet {
    fn empty() -> Value {
        Value::ZSet(ZSet::new())
    }

    fn of(value: ValueMut<'_>) -> Option<&mut ZSet> {
        match value {
            ValueMut::ZSet(zset) => Some(zset),
            _ => None,
        }
    }

    fn len(&self) -> usize {
        ZSet::len(self)
    }

    fn memory_bytes(&self) -> usize {
        ZSet::memory_bytes(self)
    }
}

impl Update<'_, ZSet> {
    /// Converts to the encoding that Redis would choose before adding `len` members. The length of
    /// `first` matters only for a new sorted set.
    pub fn expect(&mut self, first: &[u8], len: usize) {
        let member_len = if self.value.is_empty() { first.len() } else { 0 };
        self.value.expect(len, member_len, self.limits, self.hasher);
    }

    /// Gives a member this score, adding it where absent. The score is not NaN.
    pub fn put(&mut self, member: &[u8], score: f64) {
        assert!(!score.is_nan(), "a score is never NaN");
        self.save(|zset| Part::Score(member.into(), zset.score(member)));
        self.value.set(member, score, self.limits, self.hasher);
        // The packed encoding turns -0 into 0.
        let score = if score == 0.0 { self.value.score(member).unwrap_or(0.0) } else { score };
        self.emit(Kind::SortedSetAdd, |a| a.f64(score).bytes(member));
    }

    /// Removes a member. Returns whether it was there.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        self.save(|zset| Part::Score(member.into(), zset.score(member)));
        let removed = self.value.remove(member).is_some();
        if removed {
            self.emit(Kind::SortedSetRemove, |a| a.bytes(member));
        }
        removed
    }

    /// Removes the members of these ranks, which must exist.
    pub(crate) fn remove_ranks(&mut self, ranks: Range<usize>) -> CommandResult {
        // Counting may stop once the members are too long to be listed.
        let (mut members, mut bytes) = (Vec::new(), 0);
        for (member, _) in self.value.range(ranks.clone()) {
            members.push(member.to_vec());
            bytes += member.len() + EFFECT_BYTES;
            if bytes > LISTED_BYTES_MAX {
                break;
            }
        }
        if self.lists_removal(bytes) {
            members.iter().for_each(|member| _ = self.remove(member));
        } else if let Some(first) = members.first() {
            self.check_room(first.len() + 2 * EFFECT_BYTES)?;
            self.remove(first);
            self.remove_compactly(ranks.start..ranks.end - 1);
        }
        Ok(())
    }

    /// Removes a range of ranks with one effect. Returns whether all of them were there.
    pub(crate) fn remove_compactly(&mut self, ranks: Range<usize>) -> bool {
        let fits = ranks.end <= self.value.len();
        if fits && !ranks.is_empty() {
            let removal = Removal::Ranks { start: ranks.start, count: ranks.len() };
            let mut saved = self.saved.as_deref_mut();
            self.value.remove_range(ranks, |member, score| {
                if let Some(it) = &mut saved {
                    it.push(Part::Score(member.into(), Some(score)));
                }
            });
            self.emit(Kind::Extension, |a| removal.write(a));
        }
        fits
    }
}
