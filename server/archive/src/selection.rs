//! The keys that a partial restore wants, and the other keys that their values came from (ADR 136).
//!
//! Every effect describes one key, except for a rename within a shard and a swap of databases. A
//! replay that meets one whose source it has left out stops. [`Selection::trace`] then finds all
//! such sources, and a second replay follows each of them until its last rename.

use std::collections::{BTreeMap, BTreeSet};

use engine::command::glob::{literal_len, matches};
use engine::effect::decode::{Change, Decoder, Effect};
use engine::slot::{shard_of_slot, slot_of};
use engine::system::SYSTEM_SHARD;

use crate::object::{Kind, Record};
use crate::plan::Plan;
use crate::{Error, ErrorKind, Result};

/// The index of an entry, and the number of an effect in it.
pub(crate) type Position = (u64, usize);

#[derive(Default)]
pub struct Selection {
    keys: BTreeSet<Box<[u8]>>,
    patterns: Vec<Box<[u8]>>,
    /// The only database that is followed.
    db: Option<u16>,
    /// The other keys that are followed, each up to a position.
    sources: BTreeMap<Box<[u8]>, Position>,
}

impl Selection {
    pub fn of_keys<'k>(keys: impl Iterator<Item = &'k [u8]>) -> Selection {
        Selection { keys: keys.map(Box::from).collect(), ..Selection::default() }
    }

    pub fn of_patterns<'p>(patterns: impl Iterator<Item = &'p [u8]>, db: Option<u16>) -> Selection {
        let (keys, patterns): (Vec<_>, _) = patterns.partition(|it| literal_len(it) == it.len());
        let patterns = patterns.into_iter().map(Box::from).collect();
        Selection { patterns, db, ..Selection::of_keys(keys.into_iter()) }
    }

    /// Whether the key's name is wanted. A replay may leave other keys behind, with stale values.
    pub fn wants(&self, key: &[u8]) -> bool {
        self.keys.contains(key) || self.patterns.iter().any(|pattern| matches(pattern, key))
    }

    /// Whether a shard of the plan's base can have anything that is wanted. The system records
    /// always are, since they tell whether the moment is whole.
    pub fn needs_shard(&self, plan: &Plan, shard: u16) -> bool {
        let shard_of = |key: &[u8]| shard_of_slot(slot_of(key), plan.images.len());
        shard == SYSTEM_SHARD
            || !self.patterns.is_empty()
            || self.keys.iter().any(|it| shard_of(it) == usize::from(shard))
    }

    /// The objects for [`Selection::trace`], newest first. Entries may follow a base's checkpoints.
    pub fn objects_to_trace(&self, plan: &Plan) -> Vec<String> {
        let images = (0..).zip(&plan.images).filter(|(shard, _)| self.needs_shard(plan, *shard));
        let parts = images.flat_map(|(_, image)| image.parts.iter().cloned());
        let mut names = Vec::from_iter(parts.chain(plan.log_objects()));
        names.reverse();
        names
    }

    /// Adds the sources of the renames in an object's body. Afterwards all databases are followed.
    pub fn trace(&mut self, mut body: &[u8]) -> Result<()> {
        self.db = None;
        let mut renames = Vec::new();
        while !body.is_empty() {
            let record = Record::take(&mut body).ok_or("a record is malformed")?;
            let payload = if record.kind == Kind::Entry { record.bytes } else { &[] };
            for (number, effect) in Decoder::new(payload).enumerate() {
                let Effect { key, change, .. } = effect.map_err(Error::other)?;
                if let Change::Rename { to } = change {
                    renames.push(((record.index, number), key, to));
                }
            }
        }
        for (position, from, to) in renames.into_iter().rev() {
            if self.follows_name(to, position) && !self.follows_name(from, position) {
                self.sources.insert(from.into(), position);
            }
        }
        Ok(())
    }

    /// The effect as it applies to the followed keys, or `None` if it does not concern them.
    ///
    /// Fails with [`ErrorKind::Untraced`] if it gives them values that were not followed.
    pub(crate) fn narrow<'e>(
        &self,
        effect: Effect<'e>,
        position: Position,
    ) -> Result<Option<Effect<'e>>> {
        let follows = |key| self.follows(effect.db, key, position);
        let untraced = || Err(Error::new(ErrorKind::Untraced, "a key's origin was not followed"));
        match effect.change {
            Change::System(_) | Change::FlushDatabase => Ok(Some(effect)),
            Change::SwapDatabases { other } => match self.db {
                Some(db) if [effect.db.into(), other].contains(&db.into()) => untraced(),
                _ => Ok(Some(effect)),
            },
            Change::Rename { to } => match (follows(effect.key), follows(to)) {
                (true, true) => Ok(Some(effect)),
                (true, false) => Ok(Some(Effect { change: Change::Delete, ..effect })),
                (false, true) => untraced(),
                (false, false) => Ok(None),
            },
            _ => Ok(follows(effect.key).then_some(effect)),
        }
    }

    pub(crate) fn follows(&self, db: u16, key: &[u8], position: Position) -> bool {
        self.db.is_none_or(|only| only == db) && self.follows_name(key, position)
    }

    fn follows_name(&self, key: &[u8], position: Position) -> bool {
        self.wants(key) || self.sources.get(key).is_some_and(|last| position <= *last)
    }
}

#[cfg(test)]
mod tests;
