//! Mutators of sets.

use super::entry::{Value, ValueMut};
use super::undo_log::Part;
use super::update::{Collection, Update};
use crate::effect::Kind;
use crate::value::Set;

impl Collection for Set {
    fn empty() -> Value {
        Value::Set(Set::new())
    }

    fn of(value: ValueMut<'_>) -> Option<&mut Set> {
        match value {
            ValueMut::Set(set) => Some(set),
            _ => None,
        }
    }

    fn len(&self) -> usize {
        Set::len(self)
    }

    fn memory_bytes(&self) -> usize {
        Set::memory_bytes(self)
    }
}

impl Update<'_, Set> {
    /// Converts to the encoding that Redis would choose before adding `count` members, starting
    /// with `first`. The contents do not change, so nothing is logged.
    pub fn expect(&mut self, first: &[u8], count: usize) {
        if self.value.is_empty() {
            *self.value = Set::for_len(first, count, self.limits, self.hasher);
        } else {
            self.value.expect_len(count, self.limits, self.hasher);
        }
    }

    /// Converts a hash table back to the packed encoding, if the members fit.
    pub(crate) fn repack(&mut self) {
        self.value.repack(self.limits, self.hasher);
    }

    /// Adds a member. Returns whether it is new.
    pub fn add(&mut self, member: &[u8]) -> bool {
        let added = self.value.add(member, self.limits, self.hasher);
        if added {
            self.save(|_| Part::Member(member.into(), false));
            self.emit(Kind::SetAdd, |a| a.bytes(member));
        }
        added
    }

    /// Removes a member. Returns whether it was there.
    pub fn remove(&mut self, member: &[u8]) -> bool {
        let removed = self.value.remove(member);
        if removed {
            self.save(|_| Part::Member(member.into(), true));
            self.emit(Kind::SetRemove, |a| a.bytes(member));
        }
        removed
    }
}
