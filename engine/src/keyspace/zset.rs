//! Mutators of sorted sets.

use super::entry::{Value, ValueMut};
use super::undo_log::Part;
use super::update::{Collection, Update};
use crate::effect::Kind;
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
}
