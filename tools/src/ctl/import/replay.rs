//! Replays a snapshot and the writes after it on a server, for AOF files and migrations.
//!
//! - `sequence`: bytes as writes. `deadlines`: no key expires early. `target`: exactly once.
//! - `omissions`: the keys that are too large for the target.
//!
//! A deadline is an expiry time. During the replay, near deadlines are held (moved far ahead), and
//! at the end they are released (restored). The marker is a key at the target that numbers the
//! applied batches.
//!
//! Callers and `omissions` use the source's numbers of databases. `deadlines` and `target` use the
//! target's.

mod deadlines;
mod omissions;
pub(crate) mod sequence;
mod target;

use std::borrow::Cow;
use std::collections::BTreeSet;
use std::fmt::Display;
use std::num::NonZeroU32;
use std::time::{Duration, Instant};

use anyhow::{Context, Result, bail, ensure};
use deadlines::Deadlines;
use engine::command::parse::possible_database;
use engine::command::spec::CommandSpec;
use engine::number::parse_i64;
use engine::rdb;
use engine::rdb::input::Input;
use engine::rdb_file::reader::Record;
use omissions::Omissions;
use sequence::{Command, database_positions};
use target::{MARKER, Target};

use super::commands::{Key, Outlet, record_mark};
use super::source::{self, Entry, Source};
use super::support::Support;
use crate::ctl::access::{SCAN_PROBE, require_visible};
use crate::ctl::client::{self, Server};
use crate::ctl::databases::{self, DatabaseMap};
use crate::ctl::event_streams::{self, is_stream_key};
use crate::ctl::failover::Failover;
use crate::ctl::status::Info;
use crate::ctl::wait::wait_until;

/// While a snapshot is only read, deadlines are deferred after this many records.
const SETTLE_EVERY_RECORDS: u64 = 100_000;

/// Above the longest heartbeat interval, within which a follower learns of a commit.
const FOLLOWER_LAG_MAX: Duration = Duration::from_secs(3);

/// Well above the longest tolerated outage of the target.
pub(crate) const HOLD_MS_DEFAULT: u64 = 600_000;

const TIME_OPTIONS: [&str; 4] = ["EX", "PX", "EXAT", "PXAT"];

pub(crate) struct Replay {
    target: Target,
    deadlines: Deadlines,
    /// The keys to which the target appends events. The source's keys of these names are left out.
    pub(crate) event_streams: Vec<String>,
    pub(crate) omissions: Omissions,
    map: DatabaseMap,
    /// The target's database for the current command.
    database: usize,
    /// The target's databases that this run has used, and the number that it can have.
    used_databases: BTreeSet<usize>,
    database_count: usize,
    /// When the current commands came from the source. Redis before 7.0 sends relative times.
    pub received_at: Option<Instant>,
}

impl Replay {
    pub(crate) fn open(
        server: &Server,
        map: &DatabaseMap,
        hold_ms: u64,
        rate: Option<NonZeroU32>,
    ) -> Result<Replay> {
        let info = Info::parse(&client::command(server, &["INFO"])?);
        ensure!(info.text("quoring_version").is_ok(), "--at does not name a Quoring server");
        ensure!(
            !info.evicts(),
            "the server may evict keys between two commands: set maxmemory-policy to noeviction \
             until all data is there"
        );
        let mut target = Target::open(server, map.home().into())?;
        target.megabytes_per_second = rate;
        let [seconds, micros] = target.query(target.home, &["TIME"])?.pair()?;
        let now_ms = seconds.number()? * 1000 + micros.number()? / 1000;
        Ok(Replay {
            target,
            deadlines: Deadlines::new(hold_ms as i64, now_ms),
            map: map.clone(),
            database: 0,
            used_databases: BTreeSet::new(),
            database_count: info.possible_database_count(),
            event_streams: event_streams::live_keys(&info),
            omissions: Omissions::default(),
            received_at: None,
        })
    }

    /// Leaves out dictionaries, which are sent before the keys.
    pub(crate) fn load(&mut self, entry: &Entry<'_>) -> Result<()> {
        match entry.record {
            Record::Key { ref name, expires_at_ms, encoding } => {
                let key = Key { name, expires_at_ms, encoding, value: entry.value };
                self.send_key(entry.database as usize, &key, entry.expanded_bytes)
            }
            Record::Functions(ref source) => self.load_library(source),
            Record::ModuleKey(ref name) | Record::ForeignKey { ref name, .. } => {
                bail!("unsupported: the key \"{}\"", name.escape_ascii())
            }
            Record::Dictionaries(_) | Record::Template { .. } => Ok(()),
            Record::Database(_) | Record::End { .. } => Ok(()),
        }
    }

    /// With a map, libraries are not replayed: see [`super::libraries`].
    pub(crate) fn load_library(&mut self, source: &[u8]) -> Result<()> {
        if self.map.is_given() { Ok(()) } else { self.run(0, &[b"FUNCTION", b"LOAD", source]) }
    }

    /// Gives the target the databases and dictionaries of the snapshots that `support` has seen.
    pub(crate) fn prepare_for(&mut self, support: &Support) -> Result<()> {
        if let Some(database) = support.last_database {
            self.use_database(database)?;
        }
        support.commands().iter().try_for_each(|command| self.run(0, command))?;
        self.settle()
    }

    /// The first pass of a migration over a snapshot. Lists and counts the parts that the target
    /// would refuse. With `skips`, dictionaries and keys that are too large do not count.
    pub(crate) fn list_unsupported(
        &mut self,
        source: &mut Source,
        support: &mut Support,
        skips: bool,
    ) -> Result<u64> {
        let (mut count, mut refused_count) = (0_u64, 0);
        source.read("checking", source::skip_value, |entry| {
            let is_waived = |_: &String| skips && support.size_refusal(entry).is_some();
            let mut refusals =
                Vec::from_iter(support.key_refusal(entry).filter(|it| !is_waived(it)));
            for refusal in support.add_dictionaries(entry) {
                match skips {
                    true => eprintln!("warning: NOT COPIED: {refusal}"),
                    false => refusals.push(refusal + ". --skip-unsupported omits it"),
                }
            }
            if matches!(entry.record, Record::Key { .. }) && refusals.is_empty() {
                support.last_database = support.last_database.max(Some(entry.database));
            }
            refusals.iter().for_each(|refusal| eprintln!("unsupported: {refusal}"));
            refused_count += refusals.len() as u64;
            count += 1;
            if count.is_multiple_of(SETTLE_EVERY_RECORDS) { self.settle() } else { Ok(()) }
        })?;
        Ok(refused_count)
    }

    pub(crate) fn apply(&mut self, command: &Command<'_>) -> Result<()> {
        let spec = command.spec().context("unsupported")?;
        if self.omissions.omits_command(command)? {
            self.skip(command);
            return Ok(());
        }
        let args: Vec<_> = command.args.iter_from(0).collect();
        if command.is_continued && !self.target.keeps_together {
            self.deadlines.advance(&mut self.target)?;
            self.target.keeps_together = true;
        }
        match (spec.full_name, &args[1..]) {
            ("restore", [key, time, payload, options @ ..]) => {
                let form = if position(options, &["ABSTTL"]).is_some() { "pxat" } else { "px" };
                let at_ms = (*time != b"0").then(|| self.to_unix_ms(form.as_bytes(), time));
                self.restore(command.database, key, payload, at_ms.transpose()?)?;
            }
            _ if !self.map.is_given() => self.run(command.database, &args)?,
            _ => self.run_mapped(spec, command.database, &args)?,
        }
        self.target.keeps_together = command.is_continued;
        self.target.flush_if_full()
    }

    /// Runs a command so that it touches only the mapped databases.
    fn run_mapped(&mut self, spec: &CommandSpec, database: usize, args: &[&[u8]]) -> Result<()> {
        let mut sources = Vec::from_iter(self.map.pairs().iter().map(|it| usize::from(it.0)));
        match spec.name {
            "flushall" => sources.into_iter().try_for_each(|it| self.run(it, &[b"FLUSHDB"])),
            "flushdb" if !sources.contains(&database) => Ok(()),
            "swapdb" => self.run(sources.swap_remove(0), args),
            _ if spec.group == "scripting" => Ok(()),
            name if spec.group == "search" && !self.map.keeps_indexes() => {
                bail!("unsupported: {}, without --map-db 0=0", name.to_uppercase())
            }
            _ => self.run(database, args),
        }
    }

    /// Leaves out a command, which may end a transaction.
    pub(crate) fn skip(&mut self, command: &Command<'_>) {
        self.target.keeps_together &= command.is_continued;
    }

    /// Replaces a key by the payload of a DUMP.
    pub(crate) fn restore(
        &mut self,
        database: usize,
        name: &[u8],
        payload: &[u8],
        expires_at_ms: Option<i64>,
    ) -> Result<()> {
        let unsupported = || format!("unsupported: the value of \"{}\"", name.escape_ascii());
        let (encoding, value) = rdb::unseal(payload).with_context(unsupported)?;
        let mut input = Input::new(value, u64::MAX);
        if !source::skip_value(&mut input, encoding).with_context(unsupported)? {
            return self.delete(database, name);
        }
        let key = Key { name, expires_at_ms, encoding, value };
        self.send_key(database, &key, input.expanded_bytes())
    }

    /// The target has no key of a database that is not mapped.
    pub(crate) fn delete(&mut self, database: usize, name: &[u8]) -> Result<()> {
        self.map.target_of(database).map_or(Ok(()), |_| self.run(database, &[b"DEL", name]))
    }

    fn send_key(&mut self, database: usize, key: &Key<'_>, expanded_bytes: u64) -> Result<()> {
        self.database = self.use_database(database)?;
        match self.omissions.omits_value(database, key, expanded_bytes) {
            true => self.send(&[b"DEL", key.name]),
            false => key.send(expanded_bytes, self).map(drop),
        }
    }

    fn run(&mut self, database: usize, args: &[&[u8]]) -> Result<()> {
        self.database = self.use_database(database)?;
        let mut numbers = Vec::new();
        for at in database_positions(args) {
            let source = parse_i64(args[at]).context("a database is not a number")?;
            numbers.push((at, self.use_database(source)?.to_string()));
        }
        let mut args = Cow::Borrowed(args);
        numbers.iter().for_each(|(at, number)| args.to_mut()[*at] = number.as_bytes());
        self.send(&args)
    }

    /// Deletes the target's keys, indexes and libraries or, with a map, only what the mapped
    /// databases have. Event streams stay.
    pub(crate) fn clear(&mut self) -> Result<()> {
        self.omissions.keys.clear();
        if !self.event_streams.is_empty() {
            if self.map.keeps_indexes() {
                for index in self.target.query(0, &["FT._LIST"])?.items()? {
                    self.run(0, &[b"FT.DROPINDEX", &index.bytes()?])?;
                }
            }
            self.delete_where(|_| true)?;
        } else if self.map.is_given() {
            for (source, _) in self.map.pairs().to_vec() {
                self.run(source.into(), &[b"FLUSHDB"])?;
            }
        } else {
            self.run(0, &[b"FLUSHALL"])?;
        }
        if self.map.is_given() { Ok(()) } else { self.run(0, &[b"FUNCTION", b"FLUSH"]) }
    }

    pub(crate) fn delete_where(&mut self, should_delete: impl Fn(&[u8]) -> bool) -> Result<()> {
        let sources: BTreeSet<usize> = if self.map.is_given() {
            self.map.pairs().iter().map(|(source, _)| usize::from(*source)).collect()
        } else {
            // A follower's INFO may not yet show the latest writes.
            let listed = self.keyspace()?;
            listed.databases().map(usize::from).chain(self.used_databases.clone()).collect()
        };
        sources.into_iter().try_for_each(|database| self.delete_in(database, &should_delete))
    }

    pub(crate) fn delete_in(
        &mut self,
        database: usize,
        should_delete: impl Fn(&[u8]) -> bool,
    ) -> Result<()> {
        if self.map.target_of(database).is_none() {
            return Ok(());
        }
        let target_db = self.use_database(database)?;
        self.omissions.keys.retain(|(db, key)| *db != database || !should_delete(key));
        require_visible(self.target.query(target_db, &SCAN_PROBE)).context("the target")?;
        let mut cursor = String::from("0");
        loop {
            let reply = self.target.query(target_db, &["SCAN", &cursor, "COUNT", "10000"])?;
            let [next, keys] = reply.pair()?;
            for key in keys.items()? {
                let key = key.bytes()?;
                if should_delete(&key) {
                    self.run(database, &[b"DEL", &key])?;
                }
            }
            cursor = next.text()?;
            if cursor == "0" {
                return Ok(());
            }
        }
    }

    /// Waits until all commands have run. An idle caller must keep calling it, so that approaching
    /// expiry times are deferred.
    pub(crate) fn settle(&mut self) -> Result<()> {
        self.deadlines.advance(&mut self.target)?;
        self.deadlines.check(&mut self.target)
    }

    pub(crate) fn failover(&mut self) -> &mut Failover {
        &mut self.target.failover
    }

    pub(crate) fn now_ms(&self) -> i64 {
        self.deadlines.now_ms()
    }

    /// The target's keys without a deadline, not counting the marker and event streams.
    pub(crate) fn lasting_keys(&mut self) -> Result<u64> {
        let info = self.keyspace()?;
        let mut own_count = 1;
        for db in info.databases().filter(|_| !self.event_streams.is_empty()) {
            let keys = self.event_streams.iter().map(String::as_str);
            let exists: Vec<_> = ["EXISTS"].into_iter().chain(keys).collect();
            own_count += self.target.query(db.into(), &exists)?.number()? as u64;
        }
        Ok(info.lasting_keys()?.saturating_sub(own_count))
    }

    /// As `lasting_keys`, but waits a while for an expected count: a follower's may lag.
    pub(crate) fn await_lasting_keys(&mut self, is_expected: impl Fn(u64) -> bool) -> Result<u64> {
        wait_until(Duration::from_millis(10), |waited| {
            let count = self.lasting_keys()?;
            if is_expected(count) || waited > FOLLOWER_LAG_MAX {
                return Ok(Some(count));
            }
            self.settle().map(|()| None)
        })
    }

    /// Releases the deadlines, after a failure too if the target still answers. The marker is
    /// deleted after a success, or if nothing was sent.
    pub(crate) fn end<T>(mut self, outcome: Result<T>) -> Result<T> {
        self.target.keeps_together = false;
        let outcome = outcome.and_then(|value| self.settle().map(|()| value));
        let released = self.deadlines.release(&mut self.target);
        let outcome = outcome.and_then(|value| released.map(|()| value));
        if outcome.is_ok() || self.target.is_untouched() {
            self.target.query(self.target.home, &["DEL", MARKER])?;
        }
        outcome
    }

    /// The key counts of the target's databases that this replay fills.
    fn keyspace(&mut self) -> Result<Info> {
        let text = self.target.query(self.target.home, &["INFO", "keyspace"])?.text()?;
        Ok(Info::parse(&text).limited_to(self.map.targets().as_deref()))
    }

    /// Returns the target's database for one of the source, and makes sure that it exists. If
    /// SELECT failed, keys would go to another one.
    fn use_database(&mut self, source: impl TryInto<u16> + Display + Copy) -> Result<usize> {
        let database = self.map.target_of(source).map(usize::from);
        let Some(database) = database.filter(|database| *database < self.database_count) else {
            let cause = if self.map.is_given() { ", which --map-db does not name" } else { "" };
            bail!("unsupported: a write to database {source}{cause}");
        };
        if self.used_databases.insert(database) {
            self.target.failover.retry(|server| databases::raise(server, database + 1))?;
        }
        Ok(database)
    }

    /// The Unix time in milliseconds. `form` is the name of an option or of a command.
    fn to_unix_ms(&self, form: &[u8], time: &[u8]) -> Result<i64> {
        let form = form.to_ascii_lowercase();
        let unit_ms =
            if matches!(form[..], [b'p', ..] | [b'h' | b's', b'p', ..]) { 1 } else { 1000 };
        let lag_ms = self.received_at.map_or(0, |at| at.elapsed().as_millis() as i64);
        let base_ms = if form.ends_with(b"at") { 0 } else { self.now_ms() - lag_ms };
        let time = parse_i64(time).context("a deadline is not a number")?;
        Ok(time.saturating_mul(unit_ms).saturating_add(base_ms))
    }

    /// Defers the keys' expiry. Returns the argument for the target.
    fn defer_expiry(&mut self, keys: &[&[u8]], form: &[u8], time: &[u8]) -> Result<Vec<u8>> {
        let (at_ms, mut held_ms) = (self.to_unix_ms(form, time)?, 0);
        for key in keys {
            held_ms = self.deadlines.defer_key_expiry(self.database, key, at_ms);
        }
        Ok(held_ms.to_string().into())
    }

    /// Sends a command that may have an option such as EX after its `fixed` words.
    fn send_with_option(&mut self, args: &[&[u8]], fixed: usize, keys: &[&[u8]]) -> Result<()> {
        let Some(at) = time_option(args, fixed) else { return self.forward(args) };
        let time = self.defer_expiry(keys, args[at], args[at + 1])?;
        self.forward(&[&args[..at], &[b"PXAT", &time], &args[at + 2..]].concat())
    }

    /// Sends HEXPIRE, HSETEX, SEXPIRE or one of their relatives.
    fn send_with_fields(&mut self, name: &[u8], args: &[&[u8]]) -> Result<()> {
        let step = if name == b"hsetex" { 2 } else { 1 };
        let (keyword, command) = match name.starts_with(b"h") {
            true => ("FIELDS", b"HPEXPIREAT"),
            false => ("MEMBERS", b"SPEXPIREAT"),
        };
        let first = position(&args[2..], &[keyword]).context(format!("{keyword} is missing"))? + 4;
        let fields = counted_args(args, first - 1, step)?;
        let (form_at, form, time_at): (_, &[u8], _) = if name.ends_with(b"ex") {
            let before = time_option(&args[..first - 2], 2);
            let found = before.or_else(|| time_option(args, first + fields.len()));
            let Some(at) = found else { return self.forward(args) };
            (at, b"PXAT", at + 1)
        } else {
            (0, command, 2)
        };
        let at_ms = self.to_unix_ms(args[form_at], args[time_at])?;
        let fields = fields.iter().copied().step_by(step);
        let time =
            self.deadlines.defer_field_expiry(self.database, args[1], fields, at_ms).to_string();
        let mut args = args.to_vec();
        (args[form_at], args[time_at]) = (form, time.as_bytes());
        self.forward(&args)
    }

    /// Moves tracked deadlines with their keys. A source propagates only commands that took effect.
    fn track_deadlines(&mut self, name: &[u8], arguments: &[&[u8]]) -> Result<()> {
        let current_db = self.database;
        let number = |word| possible_database(word).map(usize::from).context("no such database");
        match (name, arguments) {
            (b"del" | b"unlink" | b"getdel", keys) => {
                keys.iter().for_each(|key| self.deadlines.database(current_db).forget(key));
            }
            (b"hdel" | b"srem", [key, fields @ ..]) => {
                self.deadlines.database(current_db).forget_fields(key, fields)
            }
            (b"smove", [from, to, member]) => {
                self.deadlines.database(current_db).move_member(from, to, member)
            }
            (b"sunionstore" | b"sinterstore" | b"sdiffstore", [to, sources @ ..]) => {
                self.deadlines.database(current_db).store_members(sources, to)
            }
            (b"rename" | b"renamenx", [from, to]) if from != to => {
                self.deadlines.copy((current_db, from), (current_db, to));
                self.deadlines.database(current_db).forget(from);
            }
            (b"move", [key, target_db, ..]) => {
                let target_db = number(target_db)?;
                self.deadlines.copy((current_db, key), (target_db, key));
                self.deadlines.database(current_db).forget(key);
            }
            (b"copy", [from, to, options @ ..]) => {
                let target_db = options.windows(2).rfind(|pair| is_any(pair[0], &["DB"]));
                let target_db = target_db.map_or(Ok(current_db), |pair| number(pair[1]))?;
                self.deadlines.copy((current_db, from), (target_db, to));
            }
            (b"swapdb", [one, other]) => self.deadlines.swap(number(one)?, number(other)?),
            (b"flushdb", _) => _ = self.deadlines.databases.remove(&current_db),
            (b"flushall", _) => self.deadlines.databases.clear(),
            _ => {}
        }
        Ok(())
    }

    fn changes_event_stream(&self, name: &[u8], arguments: &[&[u8]]) -> bool {
        match (name, arguments) {
            (b"xgroup", [_, key, ..])
            | (b"del" | b"unlink", [key])
            | (b"restore" | [b'x', ..], [key, ..]) => {
                is_stream_key(key) && self.event_streams.iter().any(|it| it.as_bytes() == *key)
            }
            _ => false,
        }
    }

    fn forward(&mut self, args: &[&[u8]]) -> Result<()> {
        self.target.send(self.database, args)
    }
}

impl Outlet for Replay {
    const REWRITES_DEADLINES: bool = true;

    fn send(&mut self, args: &[&[u8]]) -> Result<()> {
        if !self.target.keeps_together {
            self.deadlines.advance(&mut self.target)?;
        }
        let name = &args[0].to_ascii_lowercase()[..];
        match (name, &args[1..]) {
            _ if self.changes_event_stream(name, &args[1..]) => Ok(()),
            (b"set", [key, ..]) => self.send_with_option(args, 3, &[key]),
            (b"getex", [key, ..]) => self.send_with_option(args, 2, &[key]),
            (b"msetex", _) => {
                let keys: Vec<_> = counted_args(args, 1, 2)?.iter().copied().step_by(2).collect();
                self.send_with_option(args, 2 + 2 * keys.len(), &keys)
            }
            (b"setex" | b"psetex", [key, time, value]) => {
                let time = self.defer_expiry(&[key], name, time)?;
                self.forward(&[b"SET", key, value, b"PXAT", &time])
            }
            // Drop NX, XX, GT or LT: it was met at the source, but might not be against a shifted
            // deadline.
            (b"expire" | b"pexpire" | b"expireat" | b"pexpireat", [key, time, ..]) => {
                let time = self.defer_expiry(&[key], name, time)?;
                self.forward(&[b"PEXPIREAT", key, &time])
            }
            // Only `Key` sends it here, always with these options.
            (b"restore", [key, time, payload, ..]) if *time != b"0" => {
                let time = self.defer_expiry(&[key], b"pxat", time)?;
                self.forward(&[b"RESTORE", key, &time, payload, b"REPLACE", b"ABSTTL"])
            }
            (
                b"hexpire" | b"hpexpire" | b"hexpireat" | b"hpexpireat" | b"hsetex" | b"hgetex",
                [_, ..],
            ) => self.send_with_fields(name, args),
            (b"sexpire" | b"spexpire" | b"sexpireat" | b"spexpireat" | b"saddex", [_, ..]) => {
                self.send_with_fields(name, args)
            }
            (b"xadd" | b"xtrim", [key, ..]) => {
                let Some((args, mark)) = without_replica_options(args) else { return Ok(()) };
                self.forward(&args)?;
                mark.map_or(Ok(()), |mark| self.forward(&record_mark(key, mark)))
            }
            // Each shard of a Redis Cluster brings the same libraries.
            (b"function", [verb, source]) if is_any(verb, &["LOAD"]) => {
                self.forward(&[b"FUNCTION", b"LOAD", b"REPLACE", source])
            }
            (b"function", [verb, payload, policy @ ..])
                if is_any(verb, &["RESTORE"]) && position(policy, &["FLUSH"]).is_none() =>
            {
                self.forward(&[b"FUNCTION", b"RESTORE", payload, b"REPLACE"])
            }
            (_, arguments) => {
                self.track_deadlines(name, arguments).and_then(|()| self.forward(args))
            }
        }
    }

    fn length(&mut self, _: &[&[u8]]) -> Result<Option<u64>> {
        Ok(None)
    }
}

/// A producer, its idempotent id, and the id of the entry.
type Mark<'a> = [&'a [u8]; 3];

/// A primary makes the trimming exact and the id explicit. It keeps LIMIT and IDMP, which only a
/// replica accepts then. `None` for a duplicate that the primary suppressed: its id is still `*`.
fn without_replica_options<'a>(args: &[&'a [u8]]) -> Option<(Vec<&'a [u8]>, Option<Mark<'a>>)> {
    let (mut is_idempotent, mut named) = (false, None);
    let (mut kept, mut rest) = (args[..2].to_vec(), &args[2..]);
    while let [option, next, ..] = rest {
        let (len, is_kept) = match &option.to_ascii_lowercase()[..] {
            b"maxlen" | b"minid" => (2 + usize::from(is_any(next, &["=", "~"])), true),
            b"nomkstream" | b"keepref" | b"delref" | b"acked" => (1, true),
            b"limit" | b"idmpauto" => (2, false),
            b"idmp" => (3, false),
            _ => break,
        };
        let Some(part) = rest.split_off(..len) else { break };
        is_idempotent |= is_any(option, &["IDMP", "IDMPAUTO"]);
        if let [_, producer, name] = *part
            && is_any(option, &["IDMP"])
        {
            named = Some((producer, name));
        }
        kept.extend(part.iter().filter(|_| is_kept));
    }
    kept.extend(rest);
    let mark = named.zip(rest.first()).map(|((producer, name), id)| [producer, name, id]);
    (!is_idempotent || !matches!(rest, [b"*", ..])).then_some((kept, mark))
}

/// The index of EX or a similar option that has an argument.
fn time_option(args: &[&[u8]], mut at: usize) -> Option<usize> {
    while at + 1 < args.len() {
        if is_any(args[at], &TIME_OPTIONS) {
            return Some(at);
        }
        at += 1 + usize::from(is_any(args[at], &["IFEQ", "IFNE", "IFDEQ", "IFDNE"]));
    }
    None
}

/// The groups of `step` words whose count is at index `at`.
fn counted_args<'a>(args: &'a [&'a [u8]], at: usize, step: usize) -> Result<&'a [&'a [u8]]> {
    let count = args.get(at).and_then(|word| usize::try_from(parse_i64(word)?).ok());
    let groups = count.and_then(|count| args[at + 1..].get(..count.checked_mul(step)?));
    groups.context("a count does not fit its command")
}

fn position(args: &[&[u8]], names: &[&str]) -> Option<usize> {
    args.iter().position(|word| is_any(word, names))
}

fn is_any(word: &[u8], names: &[&str]) -> bool {
    names.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()))
}
