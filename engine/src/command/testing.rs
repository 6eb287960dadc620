//! Runs commands in process with a mock clock. After each command it checks the "law of effects":
//! replaying the logged changes (effects) on a copy of the old state must give the new state.

use std::collections::BTreeMap;

use super::call::{self, Call, Run};
use super::spec::flag::WRITE;
use super::table;
use crate::args::OwnedArgs;
use crate::hash::Hasher64;
use crate::keyspace::{Shard, Shards, Space, ValueRef};
use crate::replay::apply::apply;
use crate::reply::{Protocol, Reply};
use crate::rng::Rng;
use crate::settings::{EntryLimits, Settings};
use crate::types::value::expiring;

/// 2026-01-01. Any time far from 0 would do.
const START_MS: i64 = 1_767_225_600_000;

/// Each key's value, with members in canonical order, and its expiry time.
pub(crate) type Contents = BTreeMap<(u16, Vec<u8>), (String, Option<i64>)>;

/// The outcome of a command.
pub struct Ran {
    pub reply: Vec<u8>,
    /// The command logged effects.
    pub changed: bool,
}

pub struct Fixture {
    shards: Shards,
    /// Replicas built only by replaying effects.
    followers: Shards,
    pub settings: Settings,
    pub protocol: Protocol,
    pub db: u16,
    pub bound: call::WorkBound,
    now_ms: i64,
    rng: Rng,
    /// Shard and payload of the last entries.
    entries: Vec<(usize, Vec<u8>)>,
}

impl Fixture {
    pub fn new(shard_count: usize) -> Fixture {
        let build = |seeds| {
            let hasher = Hasher64::new(seeds);
            let mut shards = Shards::new(shard_count, hasher.clone());
            (0..shard_count)
                .for_each(|id| shards.put(Box::new(Shard::new(id as u16, hasher.clone()))));
            shards
        };
        Fixture {
            shards: build([1, 2, 3, 4]),
            followers: build([5, 6, 7, 8]),
            settings: Settings::default(),
            protocol: Protocol::Resp2,
            db: 0,
            bound: call::WorkBound::NONE,
            now_ms: START_MS,
            rng: Rng::new(1),
            entries: Vec::new(),
        }
    }

    pub fn shards(&self) -> &Shards {
        &self.shards
    }

    pub fn shards_mut(&mut self) -> &mut Shards {
        &mut self.shards
    }

    /// Splits the shards and their replicas into a multiple of their number.
    pub fn split(&mut self, count: usize) {
        for shards in [&mut self.shards, &mut self.followers] {
            let counts = (shards.count(), count);
            let parents = Vec::from_iter((0..counts.0).filter_map(|id| shards.take(id)));
            shards.set_count(count);
            parents.into_iter().flat_map(|it| it.split(counts, 0)).for_each(|it| shards.put(it));
        }
    }

    pub fn advance_ms(&mut self, ms: i64) {
        self.now_ms += ms;
    }

    /// Runs a space-separated command. `""` is an empty argument.
    pub fn run(&mut self, line: &str) -> String {
        let words = line.split_whitespace();
        let words: Vec<&[u8]> =
            words.map(|word| if word == "\"\"" { b"" } else { word.as_bytes() }).collect();
        String::from_utf8_lossy(&self.run_words(&words)).into_owned()
    }

    /// Runs a command and returns the length of its effects.
    pub fn logged_bytes(&mut self, line: &str) -> usize {
        self.entries_of(line).iter().map(|(_, payload)| payload.len()).sum()
    }

    /// Runs a command and returns shard and payload of its entries.
    pub fn entries_of(&mut self, line: &str) -> Vec<(usize, Vec<u8>)> {
        self.run(line);
        std::mem::take(&mut self.entries)
    }

    /// Runs a command and returns its reply as bytes.
    pub fn run_words(&mut self, words: &[&[u8]]) -> Vec<u8> {
        let name = String::from_utf8_lossy(words[0]).into_owned();
        let outcome = self.try_words(words).unwrap_or_else(|error| panic!("{name}: {error}"));
        outcome
            .unwrap_or_else(|| panic!("the engine does not run {name} of {} words", words.len()))
            .reply
    }

    /// Runs an engine command, or returns `None` for other commands or a wrong arity. An error
    /// describes a replay mismatch.
    pub fn try_words(&mut self, words: &[&[u8]]) -> Result<Option<Ran>, String> {
        let Some(reply) = self.call(words) else { return Ok(None) };
        Ok(Some(Ran { reply, changed: self.check_effects()? }))
    }

    /// Runs commands and undoes them. The error describes any change that remains.
    pub fn try_undone(
        &mut self,
        commands: &[Vec<&[u8]>],
        whole_bytes_max: usize,
    ) -> Result<(), String> {
        self.shards.held_mut().for_each(|shard| shard.begin_undo_log(whole_bytes_max));
        commands.iter().for_each(|words| drop(self.call(words)));
        (0..self.shards.count())
            .for_each(|shard_index| self.shards.undo(shard_index, &self.settings));
        if self.check_effects()? { Err("effects are left".into()) } else { Ok(()) }
    }

    /// Takes a step of the timers of TEMPORARY indexes, as a leader does.
    pub fn expire_indexes(&mut self, timers: &mut crate::search::IdleTimers) {
        self.run("FT._LIST");
        for shard in self.shards.held_mut() {
            let (catalog, mut budget) = (&self.settings.catalog, search::Budget(usize::MAX));
            shard.set_index_time(self.now_ms);
            shard.index_changes(catalog, &mut budget);
            shard.maintain_indexes(catalog, &mut budget, &mut (1 << 40));
        }
        timers.follow(&self.settings.catalog, self.now_ms);
        timers.expire(&mut Space::new(&mut self.shards, &self.settings, 0, self.now_ms));
        self.check_effects().expect("followers replay the deletions");
    }

    /// Runs a command and leaves its entry open.
    pub(crate) fn call(&mut self, words: &[&[u8]]) -> Option<Vec<u8>> {
        let args = OwnedArgs::from_words(words.iter().copied());
        let mut spec = table::find(words[0])?;
        if let Some(word) = words.get(1)
            && let Some(sub) = table::find_subcommand(spec, word)
        {
            spec = sub;
        }
        let handler = match spec.run {
            Run::Engine(handler) => handler,
            Run::Server(call::ServerCommand::Search) if spec.has(WRITE) => super::search::define,
            _ => return None,
        };
        if let Some(catalog) = self.settings.catalog.updated(self.shards.get(0)?.system.records()) {
            self.settings.catalog = catalog.into();
        }
        if !spec.arity_fits(words.len()) {
            return None;
        }
        if self.settings.tiering.store.is_some() {
            self.shards.may_have_cold_values = true;
            let loaded = self.shards.load_for_command(
                self.db,
                spec,
                args.as_args(),
                &self.settings.encoding,
            );
            if let Err(error) = loaded {
                return Some([b"-", &*error.0, b"\r\n"].concat());
            }
        }
        let mut out = Vec::new();
        let mut call = Call {
            shared: None,
            args: args.as_args(),
            space: Space::new(&mut self.shards, &self.settings, self.db, self.now_ms),
            reply: Reply::new(&mut out, self.protocol),
            rng: &mut self.rng,
            block: None,
            bound: self.bound,
        };
        call::run(handler, !spec.has(WRITE), &mut call);
        Some(out)
    }

    /// Runs commands one after the other and compares each reply.
    #[track_caller]
    pub fn check(&mut self, steps: &[(&str, &str)]) {
        for (line, expected) in steps {
            assert_eq!(self.run(line), *expected, "{line}");
        }
    }

    /// Runs a command and returns its reply in one line, without the lengths.
    pub fn run_flat(&mut self, line: &str) -> String {
        let is_length = |line: &str| line.starts_with(['*', '$']) && !line.ends_with("-1");
        self.run(line).lines().filter(|line| !is_length(line)).collect::<Vec<_>>().join(" ")
    }

    /// As [`Fixture::check`], with the replies of [`Fixture::run_flat`].
    #[track_caller]
    pub fn check_flat(&mut self, steps: &[(&str, &str)]) {
        for (line, expected) in steps {
            assert_eq!(self.run_flat(line), *expected, "{line}");
        }
    }

    /// Removes all expired data, in small slices.
    pub fn expire(&mut self) {
        for shard in self.shards.held_mut() {
            while shard.expire_slice(self.db, self.now_ms, 3) == 3 {}
        }
        self.check_effects().expect("expiry obeys the law of effects");
    }

    /// Verifies replay. Returns whether there were effects.
    fn check_effects(&mut self) -> Result<bool, String> {
        self.entries.clear();
        for shard_index in 0..self.shards.count() {
            let shard = self.shards.get_mut(shard_index).expect("the fixture holds all shards");
            shard.check_memory();
            let payload = shard.effects.payload().to_vec();
            shard.close_entry();
            shard.run_tiering(&self.settings, self.now_ms, 2);
            if !payload.is_empty() {
                apply(&mut self.followers, shard_index, &strictest(&self.settings), &payload)
                    .map_err(|error| format!("its effects cannot be applied: {error}"))?;
                self.entries.push((shard_index, payload));
            }
        }
        let (contents, replayed) = (contents(&self.shards), contents(&self.followers));
        if contents != replayed {
            return Err(format!("made {contents:?}\nits effects {replayed:?}"));
        }
        Ok(!self.entries.is_empty())
    }
}

pub(crate) fn contents(shards: &Shards) -> Contents {
    let mut contents = Contents::new();
    for shard in shards.held() {
        for db in shard.database_numbers() {
            for entry in shard.database(db).table.iter() {
                let value = entry.with_value(describe).expect("every value can be read");
                contents.insert((db, entry.key().to_vec()), (value, entry.expires_at_ms()));
            }
        }
    }
    contents
}

fn describe(value: ValueRef<'_>) -> String {
    let text = |bytes: &[u8]| bytes.escape_ascii().to_string();
    let sorted = |mut lines: Vec<String>| {
        lines.sort();
        lines.join(" ")
    };
    match value {
        ValueRef::Integer(integer) => format!("string {integer}"),
        ValueRef::Embedded(bytes) => format!("string {}", text(bytes)),
        ValueRef::Raw(bytes) => format!("string {}", text(bytes)),
        ValueRef::Set(set) => {
            format!("set {}", sorted(set.iter().map(|member| text(&member)).collect()))
        }
        ValueRef::Hash(hash) => {
            let pairs = hash.iter().map(|(f, v)| format!("{}={}", text(f), text(v)));
            format!("hash {}", sorted(pairs.collect()))
        }
        // Such a value may return from disk as a plain one.
        expiring!() if !value.has_deadlines() => describe(value.plain()),
        expiring!() => crate::image::parts_of(value).map(describe).collect(),
        ValueRef::Extension(_) => format!("dump {}", text(&crate::rdb::dump(value))),
        other @ (ValueRef::List(_) | ValueRef::ZSet(_) | ValueRef::Stream(_)) => {
            let mut image = Vec::new();
            crate::image::write(other, &mut image);
            format!("image {}", text(&image))
        }
    }
}

/// Settings that refuse all they can. Replay must succeed under any limits, since they may be
/// lower at a follower or after a restart.
fn strictest(settings: &Settings) -> Settings {
    let entry =
        EntryLimits { closed_bytes: 0, words_bytes_max: 0, copied_bytes_max: 0, can_spare: None };
    Settings {
        string_bytes_max: 0,
        maxmemory_bytes: 1,
        can_spare: |_| false,
        entry,
        ..settings.clone()
    }
}
