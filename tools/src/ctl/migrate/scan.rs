//! Follows a source without PSYNC: each key is copied by DUMP, and again after each of its events.
//!
//! Some changes have no event. FLUSHALL, FLUSHDB and SWAPDB show in INFO and restart the copy, as a
//! lost subscription does. So does CONFIG SET, which may have turned events off for a while.
//! Streams, for their groups, most extension types and libraries are copied at the cut-over.

use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, ensure};
use engine::command::table::of_group;
use engine::rdb_file::reader::Record;
use engine::types::TYPES;

use super::dumps::{Dumper, STEP_KEYS, first_cursors, has_events, is_silent};
use super::events::{self, Events, Name};
use super::feed::{Feed, lock};
use super::shard::{self, Outage, SOURCE_RESTARTED, Shard};
use super::survey::has_run;
use crate::ctl::client::Link;
use crate::ctl::import::replay::Replay;
use crate::ctl::import::source::Entry;

const CHECK_EVERY: Duration = Duration::from_secs(1);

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
    source: Dumper,
    events: Arc<Mutex<Events>>,
    flushes: Vec<String>,
    checked_at: Instant,
    queue: Vec<Name>,
    /// `Events::acked_ping` when the queue was last filled with changed keys.
    queued_ping: i64,
    /// The same for the last queue that was fully copied.
    copied_ping: i64,
}

impl Scan {
    pub(super) fn start(mut shard: Shard, trusts_events: bool) -> Result<Scan> {
        let mut pass = Pass::begin(&mut shard, trusts_events).context(shard.name())?;
        events::prove_hidden_setting(&mut shard).context(shard.name())?;
        let [seconds, _] = pass.source.link.ask(&["TIME"])?.pair()?;
        let (outage, subscribed_at_s) = (Outage::default(), seconds.number()?);
        let pass = Some(pass);
        Ok(Scan { shard, trusts_events, outage, pass, earlier_write_count: 0, subscribed_at_s })
    }

    /// A snapshot that has keys of this shard takes the place of its SCAN.
    pub(crate) fn on_loaded(&mut self, entry: &Entry<'_>) {
        if let (Some(pass), Record::Key { name, encoding, .. }) = (&mut self.pass, &entry.record)
            && self.shard.owns(name)
        {
            pass.source.unscanned.clear();
            if is_silent(*encoding, entry.value) {
                pass.source.silent_keys.insert((entry.database as usize, name.to_vec()));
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
        pass.source.transfer(&names, replay)?;
        Ok(!names.is_empty() || !pass.source.unscanned.is_empty())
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
            format!("{} keys scanned", pass.source.copied_count)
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
        let earlier = std::mem::take(&mut pass.source.silent_keys);
        for kind in TYPES.iter().filter(|kind| !has_events(kind)) {
            if has_run(&mut pass.source.link, of_group(kind.group).map(|spec| spec.name))? {
                pass.source.copy_all(kind, &self.shard, replay)?;
            }
        }
        // These are the streams, and the keys that have vanished without an event.
        let others = Vec::from_iter(earlier.difference(&pass.source.silent_keys).cloned());
        others.chunks(STEP_KEYS).try_for_each(|names| pass.source.transfer(names, replay))?;
        for source in pass.source.libraries()? {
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
        let mut source = Dumper::new(link)?;
        source.unscanned = first_cursors(&mut source.link)?;
        let mut pass = Pass {
            source,
            events,
            flushes,
            checked_at: Instant::now(),
            queue: Vec::new(),
            queued_ping: 0,
            copied_ping: 0,
        };
        // Detect a missing permission now, not at the cut-over.
        pass.source.libraries().map(|_| pass)
    }

    fn refill(&mut self) -> Result<()> {
        lock(&self.events).failure.take().map_or(Ok(()), Err)?;
        if self.checked_at.elapsed() > CHECK_EVERY {
            let is_same = count_flushes(&mut self.source.link)? == self.flushes;
            ensure!(
                is_same,
                std::io::Error::other(
                    "a database was flushed or swapped, or a setting was changed"
                )
            );
            self.checked_at = Instant::now();
        }
        if self.source.unscanned.is_empty() {
            let mut events = lock(&self.events);
            self.copied_ping = std::mem::replace(&mut self.queued_ping, events.acked_ping);
            let changed = std::mem::take(&mut events.changed);
            drop(events);
            self.queue.extend(changed);
            return Ok(());
        }
        self.queue = self.source.scan(&[])?;
        Ok(())
    }
}

/// The counts of the commands that may hide a change of keys, and the id of the counting run.
fn count_flushes(link: &mut Link) -> Result<Vec<String>> {
    let (stats, server) = (shard::info(link, "commandstats")?, shard::info(link, "server")?);
    let names = ["flushall", "flushdb", "swapdb", "config|set"];
    let lines = names.map(|name| stats.text(&format!("cmdstat_{name}")));
    let first = |line: Result<&str>| line.unwrap_or("calls=0").split(',').take(1).collect();
    Ok(lines.into_iter().chain([server.text("run_id")]).map(first).collect())
}
