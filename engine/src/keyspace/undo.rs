//! Begins, commits and rolls back a shard's undo log.
//!
//! Rollback uses the normal mutation paths, so a running checkpoint stays correct.

use super::entry::{Entry, ValueRef};
use super::shard::Shard;
use super::shards::Shards;
use super::space::Space;
use super::undo_log::{Part, PriorState, UndoLog, UndoStep};
use super::update::{Collection, Missing, Update};
use crate::codec::Reader;
use crate::limits::EFFECT_BUFFER_KEPT_BYTES_MAX;
use crate::settings::Settings;
use crate::types::value::strings;
use crate::value::{ExpiringHash, ExpiringSet, Hash, List, Set, ZSet};

impl Shard {
    /// Starts recording. The current log entry must stay open until commit or rollback.
    pub fn begin_undo_log(&mut self, whole_bytes_max: usize) {
        self.undo.data_bytes = self.data_bytes + self.garbage_bytes();
        self.undo.measured = (0, 0);
        let log = &mut self.undo;
        assert!(!log.is_on && log.steps.is_empty());
        log.is_on = true;
        log.whole_bytes_max = whole_bytes_max;
        log.first_valid = 0;
        log.effects_len = self.effects.len();
        log.stats = self.stats;
        log.notices_len = self.notices.len();
        log.event_counts = self.event_counts;
        self.watched.begin_undo_log();
    }

    /// The memory taken since the undo log began, by data, effects, notices and that log itself.
    pub fn growth_bytes(&mut self) -> usize {
        let now =
            self.data_bytes + self.garbage_bytes() + self.effects.len() + self.notices.bytes();
        let UndoLog { steps, measured: (count, saved), data_bytes, effects_len, .. } =
            &mut self.undo;
        *saved += steps[*count..].iter().map(UndoStep::memory_bytes).sum::<usize>();
        *count = steps.len();
        (now + *saved).saturating_sub(*data_bytes + *effects_len)
    }

    /// The elements that undoing would restore. The count of each step ends at about `limit`.
    pub fn undo_elements(&self, limit: usize) -> usize {
        let part_elements =
            |part: &Part| if let Part::Removed { count, .. } = part { *count } else { 1 };
        let step_elements = |step: &UndoStep| match &step.prior {
            PriorState::Parts(parts) => parts.iter().take(limit).map(part_elements).sum(),
            _ => 1,
        };
        self.undo.steps.iter().take(limit).map(step_elements).sum()
    }

    /// Commits the changes.
    pub fn drop_undo_log(&mut self) {
        self.undo.is_on = false;
        while let Some(step) = self.undo.steps.pop() {
            match step.prior {
                PriorState::Whole(Some(entry)) => self.garbage.add_saved_entry(entry),
                PriorState::Database(database) => self.discard_database(*database),
                PriorState::Parts(parts) => self.garbage.add_parts(parts),
                _ => {}
            }
        }
        let UndoLog { steps, keys, whole_key_steps: whole, .. } = &mut self.undo;
        keys.clear();
        whole.clear();
        if keys.capacity() + steps.capacity() * size_of::<UndoStep>() > EFFECT_BUFFER_KEPT_BYTES_MAX
        {
            self.undo = UndoLog::default();
        }
    }
}

impl Shards {
    /// Rolls a held shard back to the start of its undo log.
    pub fn undo(&mut self, shard_index: usize, settings: &Settings) {
        let Some(shard) = self.get_mut(shard_index).filter(|shard| shard.undo.is_on) else {
            return;
        };
        let log = std::mem::take(&mut shard.undo);
        shard.effects.set_muted(true);
        for UndoStep { db, key, prior } in log.steps.into_iter().rev() {
            restore(&mut Space::for_replay(self, settings, db), shard_index, &log.keys[key], prior);
        }
        let Some(shard) = self.get_mut(shard_index) else { return };
        shard.effects.set_muted(false);
        shard.truncate_effects(log.effects_len);
        shard.notices.truncate(log.notices_len);
        shard.stats = log.stats;
        shard.event_counts = log.event_counts;
        shard.watched.undo();
        shard.counts.clear();
    }
}

fn restore(space: &mut Space<'_>, shard_index: usize, key: &[u8], prior: PriorState) {
    let (db, hash) = (space.db(), space.shards.hash(key));
    let Some(shard) = space.shards.get_mut(shard_index) else { return };
    match prior {
        PriorState::Whole(entry) => {
            shard.delete(db, hash, key);
            if let Some(entry) = entry {
                shard.add_dependents(db, &entry);
                shard.insert_entry(db, hash, entry);
                shard.reindex(db, key);
            }
        }
        PriorState::Expiry(Some(at_ms)) => assert!(space.expire(key, at_ms)),
        PriorState::Expiry(None) => _ = space.persist(key),
        PriorState::Text { len, offset, bytes } => {
            let entry = shard.table(db).get_mut(hash, key);
            let text = entry.and_then(Entry::raw_string_mut).expect("later steps are undone");
            let before = text.memory_bytes() as isize;
            text.truncate(len);
            text.write_at(offset, &bytes);
            let delta_bytes = text.memory_bytes() as isize - before;
            shard.adjust_entry_bytes(db, delta_bytes);
        }
        PriorState::Parts(parts) => restore_parts(space, key, parts),
        PriorState::Plain => shard.toggle_deadlines(db, hash, key),
        PriorState::RenamedFrom(name) => assert!(space.rename(key, &name) == Ok(true)),
        PriorState::Database(database) => {
            let newer = shard.take_database(db);
            shard.discard_database(newer);
            shard.update_database(db, |empty| *empty = *database);
        }
        PriorState::SwappedWith(other) => shard.swap_databases(db, other),
        PriorState::System(system) => shard.system = *system,
    }
}

fn restore_parts(space: &mut Space<'_>, key: &[u8], parts: Vec<Part>) {
    match space.peek(key).and_then(Entry::resident) {
        Some(ValueRef::Hash(_)) => {
            restore_each::<Hash>(space, key, parts, |hash, part| match part {
                Part::Field(field, Some(value)) => _ = hash.set(&field, &value),
                Part::Field(field, None) => _ = hash.delete(&field),
                _ => unreachable!("no part of a hash"),
            })
        }
        Some(ValueRef::ExpiringHash(_)) => {
            restore_each::<ExpiringHash>(space, key, parts, |hash, part| match part {
                Part::Field(field, Some(value)) => _ = hash.set_keeping_deadline(&field, &value),
                Part::Field(field, None) => _ = hash.delete(&field),
                Part::Deadline(field, Some(at_ms)) => _ = hash.expire(&field, at_ms),
                Part::Deadline(field, None) => _ = hash.persist(&field),
                _ => unreachable!("no part of a hash"),
            })
        }
        Some(ValueRef::Set(_)) => restore_each::<Set>(space, key, parts, |set, part| match part {
            Part::Member(member, true) => _ = set.add(&member),
            Part::Member(member, false) => _ = set.remove(&member),
            _ => unreachable!("no part of a set"),
        }),
        Some(ValueRef::ExpiringSet(_)) => {
            restore_each::<ExpiringSet>(space, key, parts, |set, part| match part {
                Part::Member(member, true) => _ = set.add(&member),
                Part::Member(member, false) => _ = set.remove(&member),
                Part::Deadline(member, Some(at_ms)) => _ = set.expire(&member, at_ms),
                Part::Deadline(member, None) => _ = set.persist(&member),
                _ => unreachable!("no part of a set"),
            })
        }
        Some(ValueRef::ZSet(_)) => {
            restore_each::<ZSet>(space, key, parts, |zset, part| match part {
                Part::Score(member, Some(score)) => zset.put(&member, score),
                Part::Score(member, None) => _ = zset.remove(&member),
                _ => unreachable!("no part of a sorted set"),
            })
        }
        Some(ValueRef::List(_)) => {
            restore_each::<List>(space, key, parts, |list, part| match part {
                Part::Inserted(at) => assert!(list.remove_range(at, 1)),
                Part::Removed { at, count, elements } => {
                    let mut reader = Reader::new(&elements);
                    assert!(
                        (at..at + count)
                            .all(|at| reader.bytes().is_ok_and(|it| list.insert(at, it)))
                    );
                }
                _ => unreachable!("no part of a list"),
            })
        }
        None | Some(strings!() | ValueRef::Stream(_) | ValueRef::Extension(_)) => {
            unreachable!("only collections are saved in parts")
        }
    }
}

fn restore_each<V: Collection>(
    space: &mut Space<'_>,
    key: &[u8],
    parts: Vec<Part>,
    restore: fn(&mut Update<'_, V>, Part),
) {
    let all =
        |value: &mut Update<'_, V>| parts.into_iter().rev().for_each(|part| restore(value, part));
    assert!(space.update(key, Missing::Skip, all) == Ok(Some(())), "later steps are undone");
}
