//! Follows a source without PSYNC: each key is copied by DUMP, and again after each of its events.
//!
//! Some changes have no event. FLUSHALL, FLUSHDB and SWAPDB show in INFO and restart the copy, as a
//! lost subscription does. So does CONFIG SET, which may have turned events off for a while.
//! Streams, for their groups, most extension types and libraries are copied at the cut-over.

use std::collections::HashSet;
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use engine::rdb;
use engine::rdb_file::reader::Record;
use engine::types::{TYPES, ValueType};

use super::events::{self, Events, Name};
use super::feed::{Feed, lock};
use super::shard::{self, Outage, SOURCE_RESTARTED, Shard};
use crate::ctl::access::{SCAN_PROBE, require_visible};
use crate::ctl::client::{Link, Value, encode};
use crate::ctl::import::replay::Replay;
use crate::ctl::import::source::Entry;

/// The source holds the payloads of this many keys at once.
const STEP_KEYS: usize = 128;
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// The extension types whose modules announce every change.
const TYPES_WITH_EVENTS: [&str; 2] = ["ReJSON-RL", "TSDB-TYPE"];

pub(super) struct Scan {
    shard: Shard,
    trusts_events: bool,
    outage: Outage,
    /// `None` during an outage.
    pass: Option<Pass>,
    /// The writes of earlier passes. The end of a pass counts as one, since it may hide some.
    earlier_write_count: u64,
    /// The source's time when the first subscription was established.
    pub subscribed_at_s: i64,
}

/// The copy under one subscription.
struct Pass {
    link: Link,
    events: Arc<Mutex<Events>>,
    /// The source predates Redis 7, which added PEXPIRETIME and libraries.
    is_before_redis_7: bool,
    flushes: Vec<String>,
    checked_at: Instant,
    /// The databases that are still to be scanned, with their cursors.
    unscanned: Vec<(usize, String)>,
    queue: Vec<Name>,
    /// `Events::acked_ping` when the queue was last filled with changed keys.
    queued_ping: i64,
    /// The same for the last queue that was fully copied.
    copied_ping: i64,
    streams: HashSet<Name>,
    copied_count: u64,
}

impl Scan {
    pub(super) fn start(mut shard: Shard, trusts_events: bool) -> Result<Scan> {
        let mut pass = Pass::begin(&mut shard, trusts_events).context(shard.name())?;
        events::prove_hidden_setting(&mut shard).context(shard.name())?;
        let [seconds, _] = pass.link.ask(&["TIME"])?.pair()?;
        let (outage, subscribed_at_s) = (Outage::default(), seconds.number()?);
        let pass = Some(pass);
        Ok(Scan { shard, trusts_events, outage, pass, earlier_write_count: 0, subscribed_at_s })
    }

    /// A snapshot that has keys of this shard takes the place of its SCAN.
    pub(crate) fn on_loaded(&mut self, entry: &Entry<'_>) {
        if let (Some(pass), Record::Key { name, encoding, .. }) = (&mut self.pass, &entry.record)
            && self.shard.owns(name)
        {
            pass.unscanned.clear();
            if encoding.is_stream() {
                pass.streams.insert((entry.database as usize, name.to_vec()));
            }
        }
    }

    fn end_pass(&mut self) {
        self.earlier_write_count = self.write_count() + 1;
        self.pass = None;
    }

    fn try_step(&mut self, replay: &mut Replay) -> Result<bool> {
        let Some(pass) = &mut self.pass else {
            self.pass = Some(Pass::begin(&mut self.shard, self.trusts_events)?);
            self.outage.end();
            if std::mem::take(&mut self.shard.has_restarted) && self.shard.has_all_keys() {
                let keys = shard::info(&mut self.shard.connect()?, "keyspace")?.lasting_keys()?;
                replay.settle()?;
                let found = replay.await_lasting_keys(|found| keys >= found)?;
                ensure!(keys >= found, SOURCE_RESTARTED);
            }
            eprintln!("{}: events may be missing; copying all keys again", self.shard.name());
            return self.shard.clear(replay).map(|()| true);
        };
        if pass.queue.is_empty() {
            pass.refill()?;
        }
        let names = pass.queue.split_off(pass.queue.len().saturating_sub(STEP_KEYS));
        names.iter().try_for_each(|(_, key)| self.shard.check_key(key))?;
        pass.transfer(&names, replay)?;
        Ok(!names.is_empty() || !pass.unscanned.is_empty())
    }
}

impl Feed for Scan {
    fn step(&mut self, replay: &mut Replay) -> Result<bool> {
        self.try_step(replay).or_else(|error| {
            self.end_pass();
            self.outage.wait_or_fail(&self.shard, error).map(|()| false)
        })
    }

    fn lag(&self) -> String {
        let Some(pass) = &self.pass else { return "waiting for the source".into() };
        if self.follows() {
            format!("lag {} keys", pass.queue.len() + lock(&pass.events).changed.len())
        } else {
            format!("{} keys scanned", pass.copied_count)
        }
    }

    fn follows(&self) -> bool {
        self.pass.as_ref().is_some_and(|pass| pass.copied_ping > 0)
    }

    fn set_goal(&mut self, primary: &mut Link) -> Result<()> {
        events::check_setting(primary, self.trusts_events)?;
        let flushes = count_flushes(primary)?;
        if self.pass.as_ref().is_some_and(|pass| pass.flushes != flushes) {
            self.end_pass();
        }
        self.pass.iter().for_each(|pass| lock(&pass.events).requested_ping += 1);
        Ok(())
    }

    fn has_reached_goal(&self) -> bool {
        self.pass.as_ref().is_some_and(|pass| pass.copied_ping == lock(&pass.events).requested_ping)
    }

    fn write_count(&self) -> u64 {
        self.earlier_write_count
            + self.pass.as_ref().map_or(0, |pass| lock(&pass.events).write_count)
    }

    fn complete(&mut self, replay: &mut Replay) -> Result<()> {
        let pass = self.pass.as_mut().context("the connection is lost")?;
        let mut names = Vec::new();
        for kind in TYPES.iter().filter(|kind| !TYPES_WITH_EVENTS.contains(&kind.name)) {
            names.extend(pass.keys_without_events(kind)?);
        }
        names.iter().try_for_each(|(_, key)| self.shard.check_key(key))?;
        names.extend(pass.streams.iter().cloned());
        names.chunks(STEP_KEYS).try_for_each(|names| pass.transfer(names, replay))?;
        for source in pass.libraries()? {
            replay.load_library(&source)?;
        }
        Ok(())
    }
}

impl Pass {
    fn begin(shard: &mut Shard, trusts_events: bool) -> Result<Pass> {
        let mut link = shard.connect()?;
        events::check_setting(&mut link, trusts_events)?;
        let events = events::subscribe(shard.connect()?)?;
        lock(&events).requested_ping = 1;
        let flushes = count_flushes(&mut link)?;
        let unscanned = first_cursors(&mut link)?;
        let info = shard::info(&mut link, "server")?;
        let major = info.text("redis_version")?.split('.').next().unwrap_or_default();
        let mut pass = Pass {
            link,
            events,
            is_before_redis_7: major.parse::<u32>()? < 7 && info.text("quoring_version").is_err(),
            flushes,
            checked_at: Instant::now(),
            unscanned,
            queue: Vec::new(),
            queued_ping: 0,
            copied_ping: 0,
            streams: HashSet::new(),
            copied_count: 0,
        };
        // Detect a missing permission now, not at the cut-over.
        pass.libraries().map(|_| pass)
    }

    fn refill(&mut self) -> Result<()> {
        lock(&self.events).failure.take().map_or(Ok(()), Err)?;
        if self.checked_at.elapsed() > CHECK_EVERY {
            let is_same = count_flushes(&mut self.link)? == self.flushes;
            ensure!(
                is_same,
                std::io::Error::other(
                    "a database was flushed or swapped, or a setting was changed"
                )
            );
            self.checked_at = Instant::now();
        }
        if self.unscanned.is_empty() {
            let mut events = lock(&self.events);
            self.copied_ping = std::mem::replace(&mut self.queued_ping, events.acked_ping);
            let changed = std::mem::take(&mut events.changed);
            drop(events);
            self.queue.extend(changed);
            return Ok(());
        }
        self.queue = self.scan(&[])?;
        Ok(())
    }

    /// The next keys of the databases in `unscanned`.
    fn scan(&mut self, options: &[&str]) -> Result<Vec<Name>> {
        let Some((database, cursor)) = self.unscanned.pop() else { return Ok(Vec::new()) };
        self.link.ask(&["SELECT", &database.to_string()])?;
        let [next, keys] =
            self.link.ask(&[&["SCAN", &cursor, "COUNT", "1000"], options].concat())?.pair()?;
        self.unscanned.extend(Some((database, next.text()?)).filter(|(_, next)| next != "0"));
        keys.items()?.into_iter().map(|key| Ok((database, key.bytes()?))).collect()
    }

    /// All keys of a type that Redis creates and changes without events, if one of its commands
    /// has run.
    fn keys_without_events(&mut self, kind: &ValueType) -> Result<Vec<Name>> {
        let mut names = Vec::new();
        if super::survey::has_run(
            &mut self.link,
            engine::command::table::of_group(kind.group).map(|spec| spec.name),
        )? {
            self.unscanned = first_cursors(&mut self.link)?;
        }
        while !self.unscanned.is_empty() {
            names.extend(self.scan(&["TYPE", kind.name])?);
        }
        Ok(names)
    }

    /// A key that changes between its two queries triggers another event.
    fn transfer(&mut self, names: &[Name], replay: &mut Replay) -> Result<()> {
        let (deadline, base_ms) =
            if self.is_before_redis_7 { ("PTTL", replay.now_ms()) } else { ("PEXPIRETIME", 0) };
        let selects = |at: usize| at == 0 || names[at - 1].0 != names[at].0;
        let mut requests = Vec::new();
        for (at, (database, key)) in names.iter().enumerate() {
            if selects(at) {
                encode(&mut requests, &["SELECT", &database.to_string()]);
            }
            encode(&mut requests, &[&b"DUMP"[..], key]);
            encode(&mut requests, &[deadline.as_bytes(), key]);
        }
        self.link.write(&requests)?;
        for (at, name @ (database, key)) in names.iter().enumerate() {
            if selects(at) {
                self.link.read()?.checked()?;
            }
            let (payload, time_ms) = (self.link.read()?.checked()?, self.link.read()?.number()?);
            self.streams.remove(name);
            let (Value::Text(payload), -1..) = (payload, time_ms) else {
                replay.delete(*database, key)?;
                continue;
            };
            if rdb::unseal(&payload).is_some_and(|(encoding, _)| encoding.is_stream()) {
                self.streams.insert(name.clone());
            }
            let at_ms = (time_ms >= 0).then(|| base_ms.saturating_add(time_ms));
            replay.restore(*database, key, &payload, at_ms)?;
        }
        self.copied_count += names.len() as u64;
        Ok(())
    }

    fn libraries(&mut self) -> Result<Vec<Vec<u8>>> {
        if self.is_before_redis_7 {
            return Ok(Vec::new());
        }
        let payload = self.link.ask(&["FUNCTION", "DUMP"]).context("FUNCTION DUMP")?.bytes()?;
        let sources = engine::rdb_file::libraries::sources(&payload)
            .ok()
            .context("unsupported: a library")?;
        Ok(sources.into_iter().map(Vec::from).collect())
    }
}

/// Each database that has keys, with the cursor that starts its scan. Fails if a scan would hide
/// keys.
pub(crate) fn first_cursors(link: &mut Link) -> Result<Vec<(usize, String)>> {
    let keyspace = link.ask(&["INFO", "keyspace"])?.text()?;
    let number = |line: &str| line.strip_prefix("db")?.split_once(':')?.0.parse().ok();
    let begin = |database: usize| {
        link.ask(&["SELECT", &database.to_string()])?;
        require_visible(link.ask(&SCAN_PROBE)).map(|()| (database, "0".into()))
    };
    keyspace.lines().filter_map(number).map(begin).collect()
}

/// The counts of the commands that may hide a change of keys, and the id of the counting run.
fn count_flushes(link: &mut Link) -> Result<Vec<String>> {
    let (stats, server) = (shard::info(link, "commandstats")?, shard::info(link, "server")?);
    let names = ["flushall", "flushdb", "swapdb", "config|set"];
    let lines = names.map(|name| stats.text(&format!("cmdstat_{name}")));
    let first = |line: Result<&str>| line.unwrap_or("calls=0").split(',').take(1).collect();
    Ok(lines.into_iter().chain([server.text("run_id")]).map(first).collect())
}
