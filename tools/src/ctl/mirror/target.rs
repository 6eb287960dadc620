//! The connection to the mirror's target.
//!
//! Invariant: every write is in a transaction that runs only if the marker is unchanged. That
//! fences an older mirror, and detects a flushed target.
//!
//! The marker is a key at the target that names the mirror run and its last cut (restore point).
//! The shadow is the mirror's in-memory copy of the data, and a resync compares the target with it.

use std::io;
use std::time::Instant;

use anyhow::{Context, Error, Result, anyhow, ensure};
use archive::catalogue::Point;
use engine::keyspace::Entry;
use engine::rdb::{self, Format};
use serde::{Deserialize, Serialize};

use super::shadow::value_of;
use super::support::Support;
use crate::ctl::client::{Link, Server, UNEXPECTED, Value, encode, read_value};
use crate::ctl::import::commands::{Key, Outlet};

/// A string in database 0, until the cut-over.
pub(super) const MARKER: &str = "quoring-ctl:mirror";

/// A transaction of this size blocks the target for about a tenth of a second.
const BATCH_BYTES_MAX: usize = 4 << 20;

/// The time allowed for a queued command to run. Exceeding it may cost a resync.
const EXPIRY_MARGIN_MS: i64 = 10_000;

pub(super) struct Target {
    pub link: Link,
    pub support: Support,
    marker: Marker,
    /// The marker as the target has it.
    stored_marker: Value,
    batch: Vec<u8>,
    command_count: usize,
    db: u16,
    /// The batch must run before this time, when a key that it edits expires.
    deadline_ms: i64,
    /// The target's highest time, and when it was read.
    clock: (i64, Instant),
    /// Deferred until the commit, so that the shadow always reaches a cut.
    failure: Option<Error>,
}

#[derive(Serialize, Deserialize)]
struct Marker {
    data: String,
    /// A later mirror has a higher number. It is 0 before the first claim.
    run: i64,
    /// The target's state. Both are null between two cuts, and during a resync.
    cut: Option<u64>,
    time_ms: Option<i64>,
}

impl Target {
    /// Checks the server, and writes nothing.
    pub(super) fn connect(
        server: &Server,
        data_id: &str,
        skips_unsupported: bool,
    ) -> Result<Target> {
        let mut link = Link::open(server)?;
        let support = Support::probe(&mut link, data_id, skips_unsupported)?;
        let clock = (time_ms(link.ask(&["TIME"])?)?, Instant::now());
        let mut target = Target {
            link,
            support,
            marker: Marker { data: data_id.into(), run: 0, cut: None, time_ms: None },
            stored_marker: Value::Null,
            batch: Vec::new(),
            command_count: 0,
            db: 0,
            deadline_ms: i64::MAX,
            clock,
            failure: None,
        };
        target.read_claim().map(|_| target)
    }

    /// Discards the batch. The next commit takes the target over from an older mirror.
    pub(crate) fn reconnect(&mut self, server: &Server) -> Result<()> {
        let mut new = Target::connect(server, &self.marker.data, self.support.skips_unsupported)?;
        let other = new.read_claim()?;
        new.marker.run = match self.marker.run {
            // The process id separates two mirrors that start in the same millisecond.
            0 => (new.clock.0 * 1000).max(other + 1) + i64::from(std::process::id() % 1000),
            run => run,
        };
        ensure!(other <= new.marker.run, "a newer mirror has taken over the target");
        *self = new;
        Ok(())
    }

    /// Returns the run that has the target, or 0 if the target is empty.
    fn read_claim(&mut self) -> Result<i64> {
        let is_empty = !self.link.ask(&["INFO", "keyspace"])?.text()?.contains("keys=");
        self.link.ask(&["SELECT", "0"])?;
        self.stored_marker = self.link.ask(&["GET", MARKER])?;
        let Value::Text(bytes) = &self.stored_marker else {
            ensure!(
                is_empty,
                "the target has keys, and no marker {MARKER}, so it may be in use. If its data can \
                 be deleted, run FLUSHALL there"
            );
            return Ok(0);
        };
        let marker = serde_json::from_slice::<Marker>(bytes).ok();
        let run = marker.filter(|it| it.data == self.marker.data).map(|it| it.run);
        run.context("the target mirrors other data. Stop that mirror, and run FLUSHALL there")
    }

    /// Whether the target may expire something before a command that is queued now runs.
    pub(crate) fn may_expire(&self, at_ms: i64) -> bool {
        at_ms <= self.clock.0 + self.clock.1.elapsed().as_millis() as i64 + EXPIRY_MARGIN_MS
    }

    /// Queues a command that is correct only before the key expires.
    pub(super) fn edit(&mut self, db: u16, expires_at_ms: Option<i64>, args: &[&[u8]]) {
        self.deadline_ms = self.deadline_ms.min(expires_at_ms.unwrap_or(i64::MAX));
        self.queue(db, args);
    }

    pub(super) fn queue(&mut self, db: u16, args: &[&[u8]]) {
        let bytes_max = self.support.arg_bytes_max.min(self.support.query_bytes_max);
        if let Some(arg) = args.iter().find(|arg| arg.len() > bytes_max) {
            self.failure = Some(anyhow!(
                "a value has {} bytes. Raise proto-max-bulk-len and client-query-buffer-limit at \
                 the target",
                arg.len()
            ));
        }
        if self.failure.is_none() {
            self.push(db, args);
            if self.batch.len() > BATCH_BYTES_MAX.min(self.support.query_bytes_max / 4) {
                self.failure = self.commit(None).err();
            }
        }
    }

    /// Queues the commands that replace or delete a key, whatever the target has.
    pub(super) fn write(&mut self, db: u16, name: &[u8], entry: Option<&Entry>) -> Result<()> {
        match entry {
            Some(entry) if self.support.should_copy(db, entry)? => {
                let payload = rdb::dump_as(self.support.format, value_of(entry));
                let (encoding, value) = rdb::unseal(&payload).expect("it was just sealed");
                let key = Key { name, expires_at_ms: entry.expires_at_ms(), encoding, value };
                // The format does not tell which form of such a stream the target reads. A value
                // that counts as large is sent as commands.
                let expanded_bytes =
                    if rdb::has_disputed_length(value_of(entry)) { u32::MAX.into() } else { 0 };
                key.send(expanded_bytes, &mut InDatabase(self, db))?;
            }
            _ if self.support.may_write(db, name) => self.queue(db, &[b"UNLINK", name]),
            _ => {}
        }
        Ok(())
    }

    /// Runs the batch. `point` is the cut that the target then equals.
    pub(super) fn commit(&mut self, point: Option<Point>) -> Result<()> {
        (self.marker.cut, self.marker.time_ms) = point.map(|it| (it.number, it.time_ms)).unzip();
        let marker = serde_json::to_vec(&self.marker)?;
        if !matches!(&self.stored_marker, Value::Text(stored) if *stored == marker) {
            self.push(0, &[b"SET", MARKER.as_bytes(), &marker]);
        }
        self.execute().map(|()| self.stored_marker = Value::Text(marker))
    }

    /// Deletes the marker, after which no mirror writes to the target's data.
    pub(super) fn release(&mut self) -> Result<()> {
        self.push(0, &[b"DEL", MARKER.as_bytes()]);
        self.execute()
    }

    fn push(&mut self, db: u16, args: &[&[u8]]) {
        if std::mem::replace(&mut self.db, db) != db {
            self.push(db, &[b"SELECT", db.to_string().as_bytes()]);
        }
        encode(&mut self.batch, args);
        self.command_count += 1;
    }

    fn execute(&mut self) -> Result<()> {
        self.failure.take().map_or(Ok(()), Err)?;
        let changed = || io::Error::other("the target was flushed, or another mirror has started");
        let mut opening = Vec::new();
        for args in [&["SELECT", "0"][..], &["WATCH", MARKER], &["GET", MARKER], &["MULTI"]] {
            encode(&mut opening, args);
        }
        self.link.write(&opening)?;
        let replies = (0..4).map(|_| self.link.read()?.checked()).collect::<Result<Vec<_>>>()?;
        ensure!(replies[2] == self.stored_marker, changed());
        self.push(0, &[b"TIME"]);
        encode(&mut self.batch, &["EXEC"]);
        self.link.write(&self.batch)?;
        for number in 0..self.command_count {
            self.link.read()?.checked().with_context(|| self.describe(number))?;
        }
        let replies = self.link.read()?;
        ensure!(replies != Value::Null, changed());
        let mut replies = replies.items()?;
        let now_ms = time_ms(replies.pop().context(UNEXPECTED)?)?;
        for (number, reply) in replies.into_iter().enumerate() {
            match reply.checked().with_context(|| self.describe(number)) {
                Err(error)
                    if self.support.skips_unsupported
                        && error.to_string().starts_with("FUNCTION") =>
                {
                    eprintln!("warning: NOT COPIED: {error:#}");
                }
                outcome => drop(outcome?),
            }
        }
        ensure!(now_ms < self.deadline_ms, io::Error::other("a key expired during a stall"));
        self.batch = Vec::new();
        self.command_count = 0;
        self.deadline_ms = i64::MAX;
        self.clock = (now_ms.max(self.clock.0), Instant::now());
        Ok(())
    }

    /// Names a command of the batch and its key or library, without values.
    fn describe(&self, number: usize) -> String {
        let mut rest = &self.batch[..];
        let command = std::iter::from_fn(|| read_value(&mut rest).ok()?.items().ok()).nth(number);
        let args: Vec<_> = command.into_iter().flatten().take(3).flat_map(Value::text).collect();
        let has_subcommand = args.first().is_some_and(|it| it == "FUNCTION" || it == "XGROUP");
        let shown = args.iter().take(2 + usize::from(has_subcommand));
        let shown: Vec<_> = shown.filter_map(|arg| arg.lines().next()).collect();
        format!("{} failed at the target", shown.join(" ").escape_debug())
    }
}

struct InDatabase<'a>(&'a mut Target, u16);

impl Outlet for InDatabase<'_> {
    /// Servers differ in how RESTORE treats expired fields.
    const REWRITES_DEADLINES: bool = true;

    fn send(&mut self, args: &[&[u8]]) -> Result<()> {
        self.0.queue(self.1, args);
        Ok(())
    }

    fn length(&mut self, _: &[&[u8]]) -> Result<Option<u64>> {
        Ok(None)
    }

    fn format(&self) -> Format {
        self.0.support.format
    }

    fn loads_vector_sets(&self) -> bool {
        self.0.support.loads_vector_sets
    }
}

fn time_ms(reply: Value) -> Result<i64> {
    let [seconds, microseconds] = reply.pair()?;
    Ok(seconds.number()? * 1000 + microseconds.number()? / 1000)
}
