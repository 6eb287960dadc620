//! Mutators of hashes and sets whose parts may expire. They have the names of the plain types'
//! mutators.

use super::entry::{Entry, Value, ValueMut};
use super::shard::Shard;
use super::space::Space;
use super::undo_log::{Part, PriorState};
use super::update::{Collection, Missing, Update};
use crate::classes::Classes;
use crate::effect::Kind;
use crate::error::CommandError;
use crate::types::value::ValueRef;
use crate::value::expiring::{Expiring, Named};
use crate::value::{ExpiringHash, ExpiringSet, Hash, Set};

/// A plain type that has a twin with deadlines.
pub(crate) trait Expirable: Named + Collection + Default {
    const DELETE: Kind;
    const EXPIRE: Kind;
    const PERSIST: Kind;
    /// The keyspace event for parts that have expired.
    const EXPIRED: (Classes, &'static str);

    fn wrap(value: Expiring<Self>) -> Value;
    fn expiring(value: ValueMut<'_>) -> Option<&mut Expiring<Self>>;
    fn is_plain(value: ValueRef<'_>) -> bool;
    /// The present state of a part, for an undo log.
    fn part(&self, name: &[u8]) -> Part;
}

impl Expirable for Hash {
    const DELETE: Kind = Kind::HashDelete;
    const EXPIRE: Kind = Kind::HashExpire;
    const PERSIST: Kind = Kind::HashPersist;
    const EXPIRED: (Classes, &'static str) = (Classes::HASH, "hexpired");

    fn wrap(hash: ExpiringHash) -> Value {
        Value::ExpiringHash(Box::new(hash))
    }

    fn expiring(value: ValueMut<'_>) -> Option<&mut ExpiringHash> {
        if let ValueMut::ExpiringHash(hash) = value { Some(hash) } else { None }
    }

    fn is_plain(value: ValueRef<'_>) -> bool {
        matches!(value, ValueRef::Hash(_))
    }

    fn part(&self, field: &[u8]) -> Part {
        Part::Field(field.into(), self.get(field).map(Box::from))
    }
}

impl Expirable for Set {
    const DELETE: Kind = Kind::SetRemove;
    const EXPIRE: Kind = Kind::SetExpire;
    const PERSIST: Kind = Kind::SetPersist;
    const EXPIRED: (Classes, &'static str) = (Classes::SET, "sexpired");

    fn wrap(set: ExpiringSet) -> Value {
        Value::ExpiringSet(Box::new(set))
    }

    fn expiring(value: ValueMut<'_>) -> Option<&mut ExpiringSet> {
        if let ValueMut::ExpiringSet(set) = value { Some(set) } else { None }
    }

    fn is_plain(value: ValueRef<'_>) -> bool {
        matches!(value, ValueRef::Set(_))
    }

    fn part(&self, member: &[u8]) -> Part {
        Part::Member(member.into(), self.contains(member))
    }
}

impl<C: Expirable> Collection for Expiring<C> {
    const NOTES_ACCESS: bool = false;

    fn empty() -> Value {
        C::wrap(Expiring::new(C::default()))
    }

    fn of(value: ValueMut<'_>) -> Option<&mut Self> {
        C::expiring(value)
    }

    fn len(&self) -> usize {
        self.plain().part_count()
    }

    fn memory_bytes(&self) -> usize {
        Expiring::memory_bytes(self)
    }

    fn part_deadline_ms(&self) -> Option<i64> {
        self.earliest().map(|(_, at_ms)| at_ms)
    }
}

/// `Space::update` for a `Hash` or a `Set`, with or without deadlines. `$names` are the parts that
/// `$change` accesses. The plain type is tried first, so that it has no overhead.
macro_rules! update_either {
    ($type:ty, $space:expr, $key:expr, $missing:expr, $names:expr, |$value:ident| $change:expr) => {
        match $space.update::<$type, _>($key, $missing, |$value| $change) {
            Ok(result) => Ok(result),
            Err(_) => $crate::keyspace::expiring::out_of_line(|| {
                match $space.delete_due_parts::<$type>($key, $names)? {
                    true => $space.update_expiring::<$type, _>($key, |$value| $change),
                    false => $space.update::<$type, _>($key, $missing, |$value| $change),
                }
            }),
        }
    };
}
pub(crate) use update_either;

#[cold]
#[inline(never)]
pub(crate) fn out_of_line<R>(run: impl FnOnce() -> R) -> R {
    run()
}

impl Space<'_> {
    /// Deletes the expired parts among `names`, and returns whether the key still exists. This is
    /// a separate update, because deleting the last part deletes the key.
    #[cold]
    pub(crate) fn delete_due_parts<'n, C: Expirable>(
        &mut self,
        key: &[u8],
        names: impl IntoIterator<Item = &'n [u8]>,
    ) -> Result<bool, CommandError> {
        let (db, now_ms) = (self.db(), self.now_ms());
        let mut deleted = Vec::new();
        let is_left = self.update_expiring::<C, _>(key, |value| {
            deleted.extend(names.into_iter().filter(|name| {
                value.deadline_ms(name).is_some_and(|at_ms| at_ms < now_ms) && value.delete(name)
            }));
            !value.is_empty()
        })? == Some(true);
        if !deleted.is_empty() {
            let shard = self.shards.of_key(key).0;
            shard.record_part_expiry(C::EXPIRED, (db, key), &deleted, !is_left, now_ms);
        }
        Ok(is_left)
    }

    /// Updates a value with deadlines. The caller has looked the key up, which was the access.
    #[cold]
    pub(crate) fn update_expiring<C: Expirable, R>(
        &mut self,
        key: &[u8],
        change: impl FnOnce(&mut Update<'_, Expiring<C>>) -> R,
    ) -> Result<Option<R>, CommandError> {
        self.update(key, Missing::Skip, change)
    }

    /// Sets the deadline of parts in a value of either type. Returns whether all of them exist. The
    /// caller has checked the cluster version.
    pub(crate) fn expire_parts<C: Expirable>(
        &mut self,
        key: &[u8],
        names: &[&[u8]],
        at_ms: i64,
    ) -> bool {
        let db = self.db();
        let (shard, hash) = self.shard_of(key);
        if shard.table(db).get(hash, key).and_then(Entry::resident).is_some_and(C::is_plain) {
            if shard.must_save_part(db, hash, key) {
                shard.undo.push(db, hash, key, PriorState::Plain);
            }
            shard.toggle_deadlines(db, hash, key);
        }
        let expire =
            |value: &mut Update<'_, Expiring<C>>| names.iter().all(|it| value.expire(it, at_ms));
        self.update_expiring::<C, _>(key, expire) == Ok(Some(true))
    }

    /// Removes the deadline of parts. Returns whether all of them had one.
    pub(crate) fn persist_parts<C: Expirable>(&mut self, key: &[u8], names: &[&[u8]]) -> bool {
        let persist = |value: &mut Update<'_, Expiring<C>>| {
            names.iter().filter(|name| value.persist(name)).count()
        };
        self.update_expiring::<C, _>(key, persist) == Ok(Some(names.len()))
    }
}

impl Shard {
    /// Converts a hash or a set without deadlines between its two types. No part is copied.
    pub(super) fn toggle_deadlines(&mut self, db: u16, hash: u64, key: &[u8]) {
        self.before_change(db, hash, key);
        let Some(entry) = self.table(db).get_mut(hash, key) else { return };
        let before = entry.memory_bytes() as isize;
        let converted = match entry.replace_value(Value::Integer(0)) {
            Value::Hash(fields) => Hash::wrap(Expiring::new(fields)),
            Value::Set(members) => Set::wrap(Expiring::new(members)),
            Value::ExpiringHash(expiring) => Value::Hash(expiring.into_plain()),
            Value::ExpiringSet(expiring) => Value::Set(expiring.into_plain()),
            _ => unreachable!("the value is a hash or a set"),
        };
        entry.replace_value(converted);
        let grown = entry.memory_bytes() as isize - before;
        self.adjust_entry_bytes(db, grown);
    }
}

#[expect(private_bounds, reason = "all of these methods are private to the crate")]
impl<C: Expirable> Update<'_, Expiring<C>> {
    /// Deletes a part. Returns whether it existed.
    pub(crate) fn delete(&mut self, name: &[u8]) -> bool {
        self.save(|value| Part::Deadline(name.into(), value.deadline_ms(name)));
        self.save(|value| value.plain().part(name));
        let deleted = self.value.delete(name);
        if deleted {
            self.emit(C::DELETE, |a| a.bytes(name));
        }
        deleted
    }

    /// Removes a part's deadline. Returns whether it had one.
    pub(crate) fn persist(&mut self, name: &[u8]) -> bool {
        self.save(|value| Part::Deadline(name.into(), value.deadline_ms(name)));
        let had_one = self.value.persist(name);
        if had_one {
            self.emit(C::PERSIST, |a| a.bytes(name));
        }
        had_one
    }

    pub(super) fn expire(&mut self, name: &[u8], at_ms: i64) -> bool {
        self.save(|value| Part::Deadline(name.into(), value.deadline_ms(name)));
        let fits = self.value.set_deadline(name, at_ms, self.limits, self.hasher);
        if fits {
            self.emit(C::EXPIRE, |a| a.i64(at_ms).bytes(name));
        }
        fits
    }
}

impl Update<'_, ExpiringHash> {
    pub fn get(&self, field: &[u8]) -> Option<&[u8]> {
        self.plain().get(field)
    }

    pub fn expect(&mut self, count: usize) {
        self.value.plain_mut().expect(count, self.limits, self.hasher);
    }

    /// Sets a field and removes its deadline. Returns whether it is new.
    pub fn set(&mut self, field: &[u8], value: &[u8]) -> bool {
        self.persist(field);
        self.set_keeping_deadline(field, value)
    }

    pub(crate) fn set_keeping_deadline(&mut self, field: &[u8], value: &[u8]) -> bool {
        self.save(|hash| hash.plain().part(field));
        let created = self.value.plain_mut().set(field, value, self.limits, self.hasher);
        self.emit(Kind::HashSet, |a| a.bytes(field).bytes(value));
        created
    }
}

impl Update<'_, ExpiringSet> {
    pub fn expect(&mut self, _first: &[u8], count: usize) {
        self.value.plain_mut().expect_len(count, self.limits, self.hasher);
    }

    /// Does nothing, since a set with deadlines keeps its encoding.
    pub(crate) fn repack(&mut self) {}

    /// Adds a member. Returns whether it is new. An existing one keeps its deadline.
    pub fn add(&mut self, member: &[u8]) -> bool {
        let added = self.value.plain_mut().add(member, self.limits, self.hasher);
        if added {
            self.save(|_| Part::Member(member.into(), false));
            self.emit(Kind::SetAdd, |a| a.bytes(member));
        }
        added
    }

    pub fn remove(&mut self, member: &[u8]) -> bool {
        self.delete(member)
    }
}
