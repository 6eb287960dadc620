//! Sends restored keys to a running server, which holds a marker until all have arrived.

use std::borrow::Cow;
use std::io::{BufWriter, Write};

use anyhow::{Context, Error, Result};
use engine::checkpoint::Contents;
use engine::checkpoint::record::Head;
use engine::keyspace::Entry;
use engine::rdb::Format;
use engine::rdb_file::writer::FileWriter;
use engine::system::Records;

use crate::ctl::archive::time;
use crate::ctl::capacity::Demand;
use crate::ctl::event_streams::is_stream_key;
use crate::ctl::failover::Failover;
use crate::ctl::import::source::Source;
use crate::ctl::import::{self, Existing, Outcome};
use crate::ctl::memory::MemoryFlags;
use crate::ctl::operator::require_consent;
use crate::ctl::status::bytes;
use crate::ctl::unfinished::{RestoreMarker, is_internal_key};
use crate::ctl::{indexes, rules};

pub(in crate::ctl) struct Delivery<'a> {
    pub target: &'a mut Failover,
    /// The name of this restore in the marker.
    pub command: String,
    /// The number of the restore point.
    pub cut: u64,
    pub existing: Existing,
    /// Goes before the name of each key.
    pub prefix: &'a [u8],
    /// The archive is encrypted, so no plaintext may reach a disk.
    pub is_encrypted: bool,
    pub memory: &'a MemoryFlags,
    pub ignores_capacity: bool,
}

impl Delivery<'_> {
    /// Sends the keys through an unnamed RDB file.
    pub(crate) fn send<'e, Keys: Iterator<Item = (u16, &'e Entry)>>(
        &mut self,
        keys: impl Fn() -> Keys,
        libraries: Option<&Records>,
        out: &mut impl Write,
    ) -> Result<Outcome> {
        let now_ms = time::now_ms();
        let alive = || keys().filter(|it| it.1.expires_at_ms().is_none_or(|at_ms| at_ms > now_ms));
        let mut demand = Demand::default();
        alive().for_each(|(db, entry)| demand.add_as(db, &prefixed(self.prefix, entry), entry));
        if let Some(shortage) = self.target.retry(|server| demand.shortage(server))? {
            require_consent(self.ignores_capacity, &shortage)?;
        }
        let mut file = self.memory.temporary_file(self.is_encrypted)?;
        // Event streams go first, since the events of other keys would create them.
        let is_stream = |it: &(u16, &Entry)| is_stream_key(it.1.key());
        let ordered = keys().filter(is_stream).chain(keys().filter(|it| !is_stream(it)));
        write_rdb(ordered, self.prefix, libraries, BufWriter::new(file.writer())).with_context(
            || {
                let folder = if self.memory.is_limited() { "--spool" } else { "TMPDIR" };
                format!("cannot write about {} of keys to {folder}", bytes(demand.total_bytes))
            },
        )?;
        let progress_dir = tempfile::tempdir()?;
        // Large values are normally built under a staging key and then renamed. A user who may not
        // write this tool's keys overwrites in place instead.
        let is_marked =
            self.target.retry(|it| RestoreMarker::new(it, &self.command).begin(self.cut))?;
        let existing = Some(self.existing).filter(|it| is_marked || *it == Existing::Keep);
        let options = import::Options::replacing(
            "the restored keys".into(),
            progress_dir.path().join("progress"),
            existing,
            self.ignores_capacity,
        );
        let outcome = import::import_sources(&options, [Source::of(file)], Some(self.target), out)?;
        self.target.retry_printing(out, |server, out| {
            libraries.map_or(Ok(()), |records| indexes::restore(records, server, out))?;
            // The marker lets the same command run again, although the server has keys by now.
            if outcome != Outcome::KeysMissing {
                RestoreMarker::new(server, &self.command).finish()?;
            }
            // A copy under another name takes no part in the compaction rules of its original.
            let originals = alive().filter(|_| self.prefix.is_empty());
            rules::report_missing(originals, server, out).map(|()| outcome)
        })
    }
}

/// Whether the target has keys, and the cut of an interrupted run of `command`.
pub(in crate::ctl) fn inspect(
    target: Option<&mut Failover>,
    command: &str,
) -> Result<(bool, Option<u64>)> {
    let Some(target) = target else { return Ok((false, None)) };
    target.retry(|server| match import::has_keys(server)? {
        true => Ok((true, RestoreMarker::new(server, command).interrupted_cut()?)),
        false => Ok((false, None)),
    })
}

/// For a dry run.
pub(crate) fn list_keys<'e>(
    keys: impl Iterator<Item = (u16, &'e Entry)>,
    prefix: &[u8],
    out: &mut impl Write,
) -> Result<bool> {
    for (db, entry) in keys {
        writeln!(out, "db{db} \"{}\"", prefixed(prefix, entry).escape_ascii())?;
    }
    Ok(true)
}

fn prefixed<'e>(prefix: &[u8], entry: &'e Entry) -> Cow<'e, [u8]> {
    if prefix.is_empty() { entry.key().into() } else { [prefix, entry.key()].concat().into() }
}

fn write_rdb<'e>(
    keys: impl Iterator<Item = (u16, &'e Entry)>,
    prefix: &[u8],
    libraries: Option<&Records>,
    mut file: impl Write,
) -> Result<()> {
    let (now_ms, mut cold) = (time::now_ms(), Vec::new());
    let mut writer = FileWriter::new(Format::Redis812, now_ms, Contents::default());
    if let Some(records) = libraries {
        writer.add_libraries(records);
    }
    let mut add = |db, entry: &Entry| {
        let head = Head { db, expires_at_ms: entry.expires_at_ms(), key: &prefixed(prefix, entry) };
        entry.with_value(|value| writer.add(head, value)).map_err(Error::msg)?;
        anyhow::Ok(file.write_all(&writer.take())?)
    };
    for (db, entry) in keys.filter(|(_, entry)| !is_internal_key(entry.key())) {
        match entry.begin_read().map(|read| read.reference.id()) {
            // Restoring an expired key would only delete a live key of the same name at the server.
            _ if entry.expires_at_ms().is_some_and(|at_ms| at_ms <= now_ms) => {}
            Some((file_id, offset)) => cold.push((file_id, offset, db, entry)),
            None => add(db, entry)?,
        }
    }
    // Each change of database costs the import a round trip.
    cold.sort_unstable_by_key(|&(file_id, offset, db, _)| (db, file_id, offset));
    cold.into_iter().try_for_each(|(.., db, entry)| add(db, entry))?;
    file.write_all(&writer.finish())?;
    Ok(file.flush()?)
}
