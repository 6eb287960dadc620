//! Derives a command's notices: keyspace events, and changes and reads for client tracking.
//!
//! Handlers are not involved. An [`Observation`] inspects the keys before and after the command,
//! and the mutators report which keys changed. `names` maps commands to events, and `parts`
//! finds those of fields and members. [`streams`] protects the event streams from commands.

mod names;
mod parts;
pub mod streams;

use smallvec::SmallVec;

use self::parts::{ChangedParts, changes_deadlines, names_parts};
use super::keys::key_positions;
use super::parse;
use super::spec::CommandSpec;
use crate::args::Args;
use crate::classes::Classes;
use crate::keyspace::notices::{Client, Notice};
use crate::keyspace::{Shards, ValueRef};

#[derive(Clone, Copy)]
pub struct Observed<'a> {
    pub spec: &'static CommandSpec,
    pub args: Args<'a>,
    pub db: u16,
    pub now_ms: i64,
    pub client: Client,
    /// The client may cache the reply.
    pub is_tracked: bool,
    /// The enabled event classes.
    pub classes: Classes,
}

/// The state of a command's keys before it ran.
pub struct Observation<'a> {
    command: Observed<'a>,
    keys: SmallVec<Key, 2>,
    /// The shards of the keys, each with the length of its notices.
    notice_offsets: SmallVec<(usize, usize), 2>,
    backlogs: Vec<streams::Backlog>,
}

#[derive(Clone, Copy)]
struct Key {
    /// The key's argument position.
    arg_index: usize,
    db: u16,
    before: Option<Shape>,
    /// The end of its shard's effects and notices before the command.
    marks: (usize, usize),
}

/// The part of a value that events depend on.
#[derive(Clone, Copy, Default)]
struct Shape {
    type_name: &'static str,
    has_expiry: bool,
    /// Entries of a stream.
    len: usize,
    entries_added: u64,
    /// Consumers of the group that the command names.
    consumers: usize,
}

impl<'a> Observation<'a> {
    pub fn begin(shards: &Shards, mut command: Observed<'a>) -> Observation<'a> {
        let mut keys = SmallVec::new();
        let mut notice_offsets = SmallVec::<(usize, usize), 2>::new();
        for (at, db) in command.keys() {
            let shard_index = shards.shard_of(command.args.at(at));
            let Some(shard) = shards.get(shard_index) else { continue };
            if notice_offsets.iter().all(|(marked, _)| *marked != shard_index) {
                notice_offsets.push((shard_index, shard.notices.len()));
            }
            if let Some(streamed) = shard.streamed_classes().filter(|_| !command.spec.is_read()) {
                command.classes = command.classes | streamed | Classes::KEYSPACE;
            }
            let before = command.classes.has_channel().then(|| command.shape(shards, db, at));
            let marks = (shard.effects.mark(), shard.notices.len());
            keys.push(Key { arg_index: at, db, before: before.flatten(), marks });
        }
        let backlogs =
            streams::backlogs(shards, &command, keys.iter().map(|it: &Key| it.arg_index));
        Observation { command, keys, notice_offsets, backlogs }
    }

    /// Call after the command has run.
    pub fn end(self, shards: &mut Shards, has_failed: bool) {
        let command = &self.command;
        self.backlogs.iter().for_each(|backlog| backlog.count_loss(shards, command));
        for &(shard_index, offset) in &self.notice_offsets {
            let Some(shard) = shards.get_mut(shard_index) else { continue };
            shard.notices.attribute(offset, command.client);
        }
        if command.is_tracked && command.spec.is_read() {
            self.keys
                .iter()
                .for_each(|key| self.push_notice(shards, key, Notice::Read(command.client)));
        }
        if has_failed || !command.classes.has_channel() {
            return;
        }
        if command.classes.has(Classes::MISS) {
            for key in self
                .keys
                .iter()
                .filter(|key| key.before.is_none() && command.counts_as_miss(key.arg_index))
            {
                self.push_notice(shards, key, Notice::Event(Classes::MISS, "keymiss"));
            }
        }
        if !command.spec.is_read() {
            self.emit_events(shards);
        }
    }

    fn emit_events(&self, shards: &mut Shards) {
        let (command, mut changed) = (&self.command, self.changed_keys(shards));
        let mut events = SmallVec::<_, 4>::new();
        for key in &self.keys {
            let name = (key.db, shards.hash(command.args.at(key.arg_index)));
            let is_repeated = match changed.binary_search_by_key(&name, |(name, _)| *name) {
                Ok(found) => std::mem::replace(&mut changed[found].1, true),
                Err(_) if command.notifies_if_unchanged(key) => false,
                Err(_) => continue,
            };
            if is_repeated && !command.notifies_per_mention() {
                continue;
            }
            let after = command.shape(shards, key.db, key.arg_index);
            let key = Key { before: if is_repeated { after } else { key.before }, ..*key };
            let Some(parts) = self.changed_parts(shards, &key) else {
                let emit = |class, name| events.push((key, class, name, Vec::new()));
                command.for_each_event(&key, after, emit);
                continue;
            };
            let of_key = |class, name| (class, name, Vec::new());
            let new = key.before.is_none().then(|| of_key(Classes::NEW, "new"));
            let del = after.is_none().then(|| of_key(Classes::GENERIC, "del"));
            let all = new.into_iter().chain(parts.into_events(command.spec)).chain(del);
            events.extend(all.map(|(class, name, parts)| (key, class, name, parts)));
        }
        if matches!(command.spec.name, "rename" | "renamenx" | "move") {
            events.sort_by_key(|(_, class, ..)| *class != Classes::NEW);
        }
        for (key, class, name, parts) in events {
            if command.classes.has(class) {
                let text = command.args.at(key.arg_index);
                let parts = Vec::from_iter(parts.iter().map(Vec::as_slice));
                let shard = shards.of_key(text).0;
                shard.record_event_of_parts((class, name), (key.db, text), &parts, command.now_ms);
            }
        }
    }

    /// The fields or members that the command has changed, if its events depend on them.
    fn changed_parts(&self, shards: &Shards, key: &Key) -> Option<ChangedParts> {
        let Observed { spec, args, classes, .. } = self.command;
        if !(changes_deadlines(spec) || classes.has_subkeys() && names_parts(spec)) {
            return None;
        }
        let name = args.at(key.arg_index);
        let shard = shards.get(shards.shard_of(name))?;
        let effects = shard.effects.since(key.marks.0).filter(|it| it.key == name);
        // SMOVE deletes expired members only in its target.
        let lapsed = shard.notices.since(key.marks.1).filter(|it| it.0 == Notice::Subkey);
        let lapsed_count =
            if spec.name == "smove" && key.arg_index == 1 { 0 } else { lapsed.count() };
        Some(ChangedParts::of(spec, effects.map(|it| it.change), lapsed_count))
    }

    /// Database and hash of the keys that the command changed, sorted, each with an unset flag.
    fn changed_keys(&self, shards: &Shards) -> SmallVec<((u16, u64), bool), 2> {
        let notices = |(shard_index, offset): &(usize, usize)| {
            Some(shards.get(*shard_index)?.notices.since(*offset))
        };
        let all = self.notice_offsets.iter().filter_map(notices).flatten();
        let changes = all.filter(|(notice, ..)| matches!(notice, Notice::Changed(_)));
        let mut changed: SmallVec<_, _> =
            changes.map(|(_, db, key)| ((db, shards.hash(key)), false)).collect();
        changed.sort_unstable();
        changed.dedup();
        changed
    }

    fn push_notice(&self, shards: &mut Shards, key: &Key, notice: Notice) {
        let name = self.command.args.at(key.arg_index);
        shards.of_key(name).0.notices.push(notice, key.db, name);
    }
}

impl Observed<'_> {
    /// Position and database of each key, in the order of their events.
    fn keys(&self) -> SmallVec<(usize, u16), 2> {
        let Observed { spec, args, db, .. } = *self;
        let database = |at| args.get(at).and_then(parse::possible_database).unwrap_or(db);
        match spec.name {
            "move" => [(1, db), (1, database(2))].into(),
            "copy" => {
                let option = (3..args.len()).rfind(|at| args.is(*at, "db"));
                [(1, db), (2, option.map_or(db, |at| database(at + 1)))].into()
            }
            _ if self.is_list_move() => [(2, db), (1, db)].into(),
            _ => key_positions(spec, args).iter().flatten().map(|at| (*at as usize, db)).collect(),
        }
    }

    fn is_list_move(&self) -> bool {
        matches!(
            self.spec.name,
            "lmove" | "blmove" | "lmovem" | "blmovem" | "rpoplpush" | "brpoplpush"
        )
    }

    fn shape(&self, shards: &Shards, db: u16, at: usize) -> Option<Shape> {
        let (key, now_ms) = (self.args.at(at), self.now_ms);
        let location = shards.locate(key);

        let entry =
            shards.get(location.shard.into())?.database(db).table.get(location.hash, key)?;
        if entry.expires_at_ms().is_some_and(|at_ms| now_ms > at_ms) {
            return None;
        }
        let shape = Shape {
            type_name: entry.type_name(),
            has_expiry: entry.expires_at_ms().is_some(),
            ..Shape::default()
        };
        let Some(ValueRef::Stream(stream)) = entry.resident() else { return Some(shape) };
        let group = self.group().and_then(|name| stream.group(name));
        let consumers = group.map_or(0, |group| group.consumer_count());
        Some(Shape { len: stream.len(), entries_added: stream.entries_added(), consumers, ..shape })
    }

    /// The group of a command that may create a consumer.
    fn group(&self) -> Option<&[u8]> {
        let args = self.args;
        match self.spec.name {
            "xreadgroup" => args.get((1..args.len()).find(|at| args.is(*at, "group"))? + 1),
            "xclaim" | "xautoclaim" => args.get(2),
            _ => None,
        }
    }
}
