//! The keys that a flush has removed from one shard, and which of them were written since.
//!
//! The entries after the last cut (restore point) before the flush are replayed without the flush
//! itself. A key that is written afterwards starts from nothing, as it did on the server.

use std::collections::{BTreeMap, BTreeSet};

use engine::effect::decode::{Change, Decoder, Effect};
use engine::keyspace::digest::digest_of_value;
use engine::keyspace::event_stream::{PREFIX, TOOL_PREFIX};
use engine::keyspace::tombstones::is_tombstone;
use engine::keyspace::{Entry, Shard, Shards};
use engine::replay::apply::apply_effects;
use engine::settings::Settings;
use engine::system::{Section, tombstones};

use crate::object::{Kind, Record};
use crate::{Error, Result};

pub struct Undo {
    shards: Shards,
    shard: u16,
    index: u64,
    /// Flushes up to this index are undone.
    through: u64,
    databases: BTreeMap<u16, DatabaseState>,
    /// The search indexes and aliases that were created after the flush.
    redefined: BTreeSet<Box<[u8]>>,
    keeps_event_streams: bool,
    tombstones_until_ms: i64,
}

type Expiries = BTreeMap<Box<[u8]>, Option<i64>>;

#[derive(Default)]
struct DatabaseState {
    is_flushed: bool,
    /// Keys written since its last flush that is undone.
    written: BTreeSet<Box<[u8]>>,
    /// The written keys that the flush had removed.
    superseded: BTreeSet<Box<[u8]>>,
    /// Those of them that began anew with another value, and the expiry times of their old ones.
    displaced: Expiries,
    /// Those of them that a client deleted while they were missing.
    deleted: Expiries,
}

impl Undo {
    /// `shard` has the data as of `index`. `shards` is empty, and has the shard's hasher.
    pub fn new(mut shards: Shards, shard: Box<Shard>, (index, through): (u64, u64)) -> Undo {
        let (id, tombstones_until_ms) = (shard.id(), tombstones::until_ms(shard.system.records()));
        shards.put(shard);
        let (databases, redefined) = Default::default();
        Undo {
            shards,
            shard: id,
            index,
            through,
            databases,
            redefined,
            keeps_event_streams: false,
            tombstones_until_ms,
        }
    }

    /// Counts flushed event streams as lost even if later events have recreated them.
    pub fn with_event_streams(self) -> Undo {
        Undo { keeps_event_streams: true, ..self }
    }

    /// As [`Undo::apply_object`], with the memory limit and the value files of `settings`.
    pub fn apply_object_within(&mut self, mut body: &[u8], settings: &Settings) -> Result<()> {
        while !body.is_empty() {
            let Record { kind, shard, index, bytes } =
                Record::take(&mut body).ok_or("a record is malformed")?;
            if (kind, shard) == (Kind::Entry, self.shard) && index > self.index {
                self.index = index;
                for effect in Decoder::new(bytes) {
                    self.on_effect(effect.map_err(Error::other)?, settings)?;
                }
            }
        }
        Ok(())
    }

    /// The removed keys that nobody has written since, with their databases.
    pub fn lost_entries(&self) -> impl Iterator<Item = (u16, &Entry)> {
        self.shards.held().flat_map(Shard::entries).filter(|(db, entry)| {
            let database = self.databases.get(db);
            database.is_some_and(|it| it.is_flushed && !it.written.contains(entry.key()))
        })
    }

    /// The removed keys that were written since.
    pub fn superseded(&self) -> impl Iterator<Item = (u16, &[u8])> {
        let databases = self.databases.iter();
        databases.flat_map(|(&db, it)| it.superseded.iter().map(move |key| (db, &**key)))
    }

    /// The superseded keys whose old values are lost, and would not have expired by now.
    pub fn displaced(&self, now_ms: i64) -> impl Iterator<Item = (u16, &[u8])> {
        self.unexpired(now_ms, |it| &it.displaced)
    }

    /// The removed keys that a client deleted next, and that would not have expired by now.
    pub fn deleted(&self, now_ms: i64) -> impl Iterator<Item = (u16, &[u8])> {
        self.unexpired(now_ms, |it| &it.deleted)
    }

    /// Of the first shard: the time up to which all deletions since the flush were logged.
    pub fn tombstones_until_ms(&self) -> i64 {
        self.tombstones_until_ms
    }

    fn unexpired(
        &self,
        now_ms: i64,
        keys: fn(&DatabaseState) -> &Expiries,
    ) -> impl Iterator<Item = (u16, &[u8])> {
        self.databases.iter().flat_map(move |(&db, it)| {
            let alive = keys(it).iter().filter(move |(_, at)| at.is_none_or(|at| at > now_ms));
            alive.map(move |(key, _)| (db, &**key))
        })
    }

    /// Whether a search index or alias of this name was created since, and perhaps dropped again.
    pub fn is_redefined(&self, name: &[u8]) -> bool {
        self.redefined.contains(name)
    }

    fn on_effect(&mut self, effect: Effect<'_>, settings: &Settings) -> Result<()> {
        if let (Change::System(Some(_)), Some(Section::Indexes), [_kind, name @ ..]) =
            (effect.change, Section::from_number(effect.db), effect.key)
            && self.index > self.through
        {
            self.redefined.insert(name.into());
        }
        if let (Change::System(Some(record)), Some(Section::Settings), tombstones::RECORD) =
            (effect.change, Section::from_number(effect.db), effect.key)
            && let Some(until_ms) = tombstones::decode(record)
            // A later flush extends the period only if that had not ended.
            && (self.index <= self.through
                || until_ms.saturating_sub(tombstones::PERIOD_MS) <= self.tombstones_until_ms)
        {
            self.tombstones_until_ms = until_ms;
        }
        let (db, mut applies) = (effect.db, self.index <= self.through);
        let database = self.databases.entry(db).or_default();
        let is_kept = |key: &[u8]| {
            self.keeps_event_streams && database.is_flushed && key.starts_with(PREFIX.as_bytes())
        };
        match effect.change {
            Change::Rename { to } if is_kept(to) => return Ok(()),
            _ if is_kept(effect.key) => return Ok(()),
            Change::System(_) | Change::Cut { .. } => return Ok(()),
            Change::FlushDatabase => {
                if applies {
                    *database = DatabaseState { is_flushed: true, ..DatabaseState::default() };
                }
                return Ok(());
            }
            Change::SwapDatabases { other } if other != u64::from(db) => {
                let other = u16::try_from(other).map_err(Error::other)?;
                let state = std::mem::take(database);
                let other_state = self.databases.insert(other, state);
                self.databases.insert(db, other_state.unwrap_or_default());
                applies = true;
            }
            Change::SwapDatabases { .. } => return Ok(()),
            Change::Rename { to } => self.on_write(to, effect, settings)?,
            _ => self.on_write(effect.key, effect, settings)?,
        }
        if applies { self.apply(effect, settings) } else { Ok(()) }
    }

    fn on_write(&mut self, key: &[u8], effect: Effect<'_>, settings: &Settings) -> Result<()> {
        let db = effect.db;
        let database = self.databases.entry(db).or_default();
        if !database.is_flushed || database.written.contains(key) {
            return Ok(());
        }
        // Later effects are not applied, so keys that they create need no memory here.
        if self.index <= self.through {
            database.written.insert(key.into());
        }
        let Some(old) = self.shards.entry(db, key) else { return Ok(()) };
        database.superseded.insert(key.into());
        let (old_digest, expires_at_ms) = (old.with_value(digest_of_value)?, old.expires_at_ms());
        let deletion = Effect { db, key, change: Change::Delete };
        self.apply(deletion, settings)?;
        if is_tombstone(&effect.change) {
            self.databases.entry(db).or_default().deleted.insert(key.into(), expires_at_ms);
            return Ok(());
        }
        // An earlier run has brought the value back: at once, or under a name of its own.
        let is_restored = match effect.change {
            Change::Rename { .. } => effect.key.starts_with(TOOL_PREFIX.as_bytes()),
            _ => {
                // An effect that cannot create the key restores nothing.
                let _ = self.apply(effect, settings);
                let new = self.shards.entry(db, key).map(|it| it.with_value(digest_of_value));
                if new.is_some() {
                    self.apply(deletion, settings)?;
                }
                new.transpose()? == Some(old_digest)
            }
        };
        if !is_restored {
            self.databases.entry(db).or_default().displaced.insert(key.into(), expires_at_ms);
        }
        Ok(())
    }

    fn apply(&mut self, effect: Effect<'_>, settings: &Settings) -> Result<()> {
        apply_effects(&mut self.shards, self.shard.into(), settings, &[effect])
            .map_err(Error::other)
    }
}
