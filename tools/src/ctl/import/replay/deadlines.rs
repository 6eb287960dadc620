//! Defers expiry at the target while older commands remain to be replayed (ADR 46).
//!
//! Only the source lets keys expire, by its DEL. At the target, the deadline of a key before the
//! horizon and that of any field or member lie `SHIFT_MS` later, until they are released.
//!
//! Invariant: if a key has a deadline at the target, `keys` has the true one. An entry may outlive
//! its deadline, so it is applied with XX.
//!
//! A deadline is an expiry time. The horizon is about `hold_ms` ahead of the target's clock.

use std::collections::{BTreeMap, HashMap, HashSet};
use std::ops::Range;
use std::time::{SystemTime, UNIX_EPOCH};

use anyhow::{Result, bail};

use super::target::Target;

/// About 1,100 years: half of the latest deadline that a field can be given.
const SHIFT_MS: i64 = 1 << 45;
const FIELDS_PER_CALL: usize = 256;

/// Conditions such as GT decide the deadline of a field or member, so only the target knows it.
const RELEASE_FIELDS: &str = "\
local kind = redis.call('TYPE', KEYS[1]).ok
local letter = ({hash = 'H', set = 'S'})[kind]
local keyword = ({hash = 'FIELDS', set = 'MEMBERS'})[kind]
if not letter then return end
for i = 2, #ARGV do
  local at = redis.call(letter .. 'PEXPIRETIME', KEYS[1], keyword, 1, ARGV[i])[1] - ARGV[1]
  if at > 0 then
    redis.call(letter .. 'PEXPIREAT', KEYS[1], ('%.0f'):format(at), keyword, 1, ARGV[i])
  end
end";

type Name = Box<[u8]>;

pub(super) struct Deadlines {
    pub databases: BTreeMap<usize, Database>,
    /// How far ahead the horizon is.
    hold_ms: i64,
    horizon_ms: i64,
    /// The target's clock minus this machine's.
    skew_ms: i64,
}

#[derive(Default)]
pub(super) struct Database {
    keys: HashMap<Name, i64>,
    fields: HashMap<Name, HashSet<Name>>,
}

impl Deadlines {
    pub(super) fn new(hold_ms: i64, target_now_ms: i64) -> Deadlines {
        let (horizon_ms, skew_ms) = (target_now_ms + hold_ms, target_now_ms - local_ms());
        Deadlines { databases: Default::default(), hold_ms, horizon_ms, skew_ms }
    }

    pub(super) fn now_ms(&self) -> i64 {
        local_ms() + self.skew_ms
    }

    pub(super) fn database(&mut self, number: usize) -> &mut Database {
        self.databases.entry(number).or_default()
    }

    pub(super) fn swap(&mut self, one: usize, other: usize) {
        let mut spare = Database::default();
        for number in [one, other, one].into_iter().filter(|_| one != other) {
            std::mem::swap(self.database(number), &mut spare);
        }
    }

    /// Returns the deadline for the target.
    pub(crate) fn defer_key_expiry(&mut self, database: usize, key: &[u8], at_ms: i64) -> i64 {
        let at_ms = at_ms.max(1);
        self.database(database).keys.insert(key.into(), at_ms);
        if at_ms < self.horizon_ms { at_ms + SHIFT_MS } else { at_ms }
    }

    /// Returns the deadline for the target.
    pub(crate) fn defer_field_expiry<'a>(
        &mut self,
        database: usize,
        key: &[u8],
        fields: impl Iterator<Item = &'a [u8]>,
        at_ms: i64,
    ) -> i64 {
        let held = self.database(database).fields.entry(key.into()).or_default();
        held.extend(fields.map(Name::from));
        at_ms.clamp(1, SHIFT_MS - 1) + SHIFT_MS
    }

    pub(super) fn copy(&mut self, from: (usize, &[u8]), to: (usize, &[u8])) {
        let Database { keys, fields } = self.database(from.0);
        let (at_ms, names) = (keys.get(from.1).copied(), fields.get(from.1).cloned());
        self.database(to.0).keys.extend(at_ms.map(|at_ms| (to.1.into(), at_ms)));
        self.database(to.0).fields.extend(names.map(|names| (to.1.into(), names)));
    }

    /// Moves the horizon on, once a tenth of its distance is used up.
    pub(super) fn advance(&mut self, target: &mut Target) -> Result<()> {
        let next_ms = self.now_ms() + self.hold_ms;
        if next_ms - self.horizon_ms > self.hold_ms / 10 {
            self.send_key_deadlines(self.horizon_ms..next_ms, SHIFT_MS, target)?;
            self.check(target)?;
            self.horizon_ms = next_ms;
        }
        Ok(())
    }

    /// Waits for the target. Fails if a key may have expired there before a command for it ran.
    pub(super) fn check(&self, target: &mut Target) -> Result<()> {
        target.finish()?;
        let passed = self.horizon_ms..=self.now_ms();
        let mut keys = self.databases.values().flat_map(|database| &database.keys);
        if !passed.is_empty()
            && let Some((key, _)) = keys.find(|(_, at_ms)| passed.contains(at_ms))
        {
            bail!("\"{}\" may have expired at the target during a long stall", key.escape_ascii());
        }
        Ok(())
    }

    /// Restores all true deadlines.
    pub(super) fn release(&self, target: &mut Target) -> Result<()> {
        self.send_key_deadlines(0..self.horizon_ms, 0, target)?;
        let shift = SHIFT_MS.to_string();
        for (&number, database) in &self.databases {
            for (key, fields) in &database.fields {
                let head: [&[u8]; 5] =
                    [b"EVAL", RELEASE_FIELDS.as_bytes(), b"1", key, shift.as_bytes()];
                let fields: Vec<&[u8]> = fields.iter().map(AsRef::as_ref).collect();
                for part in fields.chunks(FIELDS_PER_CALL) {
                    target.send(number, &[&head, part].concat())?;
                }
            }
        }
        target.finish()
    }

    fn send_key_deadlines(
        &self,
        due: Range<i64>,
        shift_ms: i64,
        target: &mut Target,
    ) -> Result<()> {
        for (&number, database) in &self.databases {
            for (key, at_ms) in database.keys.iter().filter(|(_, at_ms)| due.contains(at_ms)) {
                let at_ms = (at_ms + shift_ms).to_string();
                target.send(number, &[b"PEXPIREAT", key, at_ms.as_bytes(), b"XX"])?;
            }
        }
        Ok(())
    }
}

impl Database {
    pub(super) fn forget(&mut self, key: &[u8]) {
        self.keys.remove(key);
        self.fields.remove(key);
    }

    /// A member takes its deadline to another set.
    pub(crate) fn move_member(&mut self, from: &[u8], to: &[u8], member: &[u8]) {
        if self.fields.get(from).is_some_and(|held| held.contains(member)) {
            self.forget_fields(from, &[member]);
            self.fields.entry(to.into()).or_default().insert(member.into());
        }
    }

    /// A stored member may have its deadline from any of the sources.
    pub(crate) fn store_members(&mut self, sources: &[&[u8]], to: &[u8]) {
        let held = sources.iter().filter_map(|key| self.fields.get(*key)).flatten();
        let held: HashSet<Name> = held.cloned().collect();
        if !held.is_empty() {
            self.fields.insert(to.into(), held);
        }
    }

    pub(crate) fn forget_fields(&mut self, key: &[u8], names: &[&[u8]]) {
        let Some(held) = self.fields.get_mut(key) else { return };
        for name in names {
            held.remove(*name);
        }
        if held.is_empty() {
            self.fields.remove(key);
        }
    }
}

fn local_ms() -> i64 {
    SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default().as_millis() as i64
}
