//! `quoring-ctl import`: loads RDB files or an AOF into a running server.
//!
//! The file is read twice. The first pass checks all of it, so a corrupt file loads nothing. The
//! second sends commands that replace whole keys, so any part of it may be repeated.
//!
//! - `source`: the file, record by record. `commands`: a key as commands.
//! - `pipeline`: a connection. `routes`: all of them.
//! - `progress`: the file from which an import resumes.
//! - `support`: the data that the target would refuse. `libraries`: those of a target in use.
//! - `offline`: into a new directory instead. `stores`: files in S3.
//! - `aof`: append-only files. `replay`: commands that must not be repeated.

mod aof;
pub(super) mod commands;
pub(super) mod libraries;
mod offline;
pub(super) mod pipeline;
mod progress;
pub(super) mod replay;
mod routes;
pub(super) mod source;
pub(super) mod stores;
pub(super) mod support;

use std::cell::Cell;
use std::collections::BTreeSet;
use std::io::Write;
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};
use commands::Arrival;
use engine::hash::Hasher64;
use engine::rdb_file::reader::Record;
use engine::value::limits::EncodingLimits;
use engine::{keyspace, rdb};
use pipeline::Pipeline;
use progress::Progress;
use routes::Routes;
use source::{Entry, Source, Unreadable};
use support::Support;

use super::archive::time;
use super::capacity::{Demand, evictions, evictions_since};
pub use super::client as link;
use super::client::{self, Server, is_silence, is_transient};
use super::databases::{self, DatabaseMap};
use super::destination::Destination;
use super::event_streams::{self, MERGE_SCRIPT, is_stream_key};
use super::failover::Failover;
use super::loading::{self, Closes, Loading};
use super::masters::Masters;
use super::operator::{hint_at_interrupt, require_consent};
use super::status::Info;
use super::unfinished::RestoreMarker;

#[derive(clap::Args, Default)]
#[command(group(clap::ArgGroup::new("online").multiple(true).conflicts_with("dir")
    .args(["check", "replace", "resume", "rate", "progress_file", "map_db"])))]
pub struct Options {
    /// An RDB file of Redis up to 8.12 or Valkey up to 9.2, also as s3://BUCKET/PREFIX/NAME; or an
    /// AOF: its directory, its manifest or its single file
    file: PathBuf,
    /// More RDB files, such as those of the other shards
    #[arg(conflicts_with = "dir")]
    more_files: Vec<PathBuf>,
    #[command(flatten)]
    destination: Destination,
    #[command(flatten)]
    map: DatabaseMap,
    /// With --dir: write values to value files, and keep only keys and small values in memory
    #[arg(long, value_name = "BYTES", value_parser = super::memory::parse_limit)]
    maxmemory: Option<u64>,
    /// Only check the file; no server is needed
    #[arg(long)]
    check: bool,
    /// Import into a server that has keys; keys of the same name are replaced
    #[arg(long)]
    replace: bool,
    /// Resume an interrupted import of this file
    #[arg(long)]
    resume: bool,
    /// Leave out what the server would refuse, such as unknown module values and commands
    #[arg(long)]
    skip_unsupported: bool,
    /// Send the keys even if they exceed the server's memory or disk
    #[arg(long)]
    yes: bool,
    /// Rate limit in megabytes per second
    #[arg(long, value_name = "MB")]
    rate: Option<NonZeroU32>,
    /// Progress file for --resume [default: FILE.progress]
    #[arg(long, value_name = "PATH")]
    progress_file: Option<PathBuf>,
    #[command(flatten)]
    stores: stores::Stores,
    #[command(flatten)]
    key: super::encryption::KeyFlags,
    #[arg(skip)]
    existing: Option<Existing>,
    #[arg(skip)]
    is_restore: bool,
}

/// How a restore treats keys that the server already has. Either way it counts them, and sends each
/// key atomically.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Existing {
    Overwrite,
    Keep,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Outcome {
    Complete,
    /// The server already had some of the keys, and has kept them as it was told to.
    SomeKept,
    /// All keys have arrived. A repetition would not bring the events either.
    EventsLeftOut,
    KeysMissing,
}

/// The findings of the first pass.
#[derive(Default)]
struct FileSummary {
    key_count: u64,
    unsupported_count: u64,
    first_unsupported: Option<String>,
    unsupported: BTreeSet<String>,
    checksum: u64,
    /// One more than the highest database that has a supported key.
    database_count: usize,
}

/// The second pass, over all its connections.
struct Transfer {
    support: Support,
    progress: Progress,
    /// Keys before this offset were imported by an earlier run.
    start: u64,
    server_evicts: bool,
    /// The keys to which the server appends events.
    event_streams: Vec<String>,
    /// Values that were deleted since the server had evicted their first parts.
    evicted_count: u64,
    /// At most so many unread events could not be put into the server's own streams.
    unmerged_count: u64,
    existing: Option<Existing>,
    existing_count: u64,
    /// Some of them are no event streams.
    has_found_keys: bool,
    /// Keys before this offset may exist only because an earlier attempt has sent them.
    unsent_offset: u64,
    /// Such keys were sent again, so `existing_count` may be too low.
    has_repeated: bool,
}

/// Imports the file. Returns false if it is refused, or if keys or unread events were lost.
pub fn import(options: &Options, server: &Server, out: &mut impl Write) -> Result<bool> {
    loading::act_as_loader();
    let paths: Vec<_> = options.paths().collect();
    if paths.iter().any(|path| aof::is_aof(path)) {
        ensure!(paths.len() == 1, "an AOF is imported alone; name its directory or manifest");
        return aof::import(options, server, out);
    }
    if let Some(path) = &options.destination.dir {
        return offline::import(options, &mut options.stores.open(&options.file)?, path, out);
    }
    let mut target = (!options.check).then(|| Failover::open(server)).transpose()?;
    let opened = options.paths().map(|path| options.stores.open(path));
    import_sources(options, opened, target.as_mut(), out).map(|it| it == Outcome::Complete)
}

/// Imports RDB files, or only checks them without a target. `opened` has one for each path.
pub(super) fn import_sources(
    options: &Options,
    opened: impl IntoIterator<Item = Result<Source>>,
    mut target: Option<&mut Failover>,
    out: &mut impl Write,
) -> Result<Outcome> {
    let mut support = Support::of(None, &options.map)?;
    if let Some(target) = &mut target {
        support = target.retry(|server| Support::of(Some(server), &options.map))?;
        ensure!(
            !target.retry(|server| options.has_keys(server))? || options.replace || options.resume,
            "the server has keys: give --replace or --resume"
        );
    }
    let (mut sources, mut total) = (Vec::new(), FileSummary::default());
    let mut demand = Demand::default();
    for (path, source) in options.paths().zip(opened) {
        let (mut source, mut summary) = (source?, FileSummary::default());
        let findings = check(&mut source, &mut summary, &mut support, &mut demand);
        if let Some(target) = &mut target {
            let clashes = target.retry(|server| support.libraries.take_clashes(server))?;
            clashes.into_iter().for_each(|clash| summary.count_unsupported(clash));
        }
        let findings = findings.map(|()| summary);
        let Some(summary) = options.accept_file(path, findings, out)? else { continue };
        if options.check {
            writeln!(out, "{} is sound: {} keys", path.display(), summary.key_count)?;
        }
        total.key_count += summary.key_count;
        total.database_count = total.database_count.max(summary.database_count);
        total.checksum = total.checksum.rotate_left(1) ^ summary.checksum;
        sources.push(source);
    }
    if sources.len() < options.paths().count() {
        return Ok(Outcome::KeysMissing);
    }
    let Some(target) = target else { return Ok(Outcome::Complete) };
    if !options.accept_size(&demand, target, out)? {
        return Ok(Outcome::KeysMissing);
    }
    target.retry(|server| databases::raise(server, total.database_count))?;
    let is_addition = options.replace || options.resume;
    let closes = if is_addition { Closes::OnlyIfClosed } else { Closes::IfEmpty };
    let loading = match options.is_restore {
        true => Loading::default(),
        false => Loading::begin_in(&options.map, target, &options.work("import"), closes)?,
    };
    let outcome = load(options, sources, (&total, support), target, out);
    loading.conclude(target, outcome)
}

fn load(
    options: &Options,
    sources: Vec<Source>,
    (summary, support): (&FileSummary, Support),
    target: &mut Failover,
    out: &mut impl Write,
) -> Result<Outcome> {
    let local = options.file.file_name().filter(|_| stores::is_remote(&options.file));
    let name = local.map_or(&*options.file, Path::new).display();
    let path = options.progress_file.clone().unwrap_or_else(|| format!("{name}.progress").into());
    let info = Info::parse(&target.retry(|server| client::command(server, &["INFO"]))?);
    // Progress under another map is none.
    let mix = |sum: u64, (from, to): &(u16, u16)| {
        rdb::CHECKSUM.checksum(format!("{sum} {from} {to}").as_bytes())
    };
    let checksum = options.map.pairs().iter().fold(summary.checksum, mix);
    let mut progress = Progress::new(path, checksum, info.data_id()?);
    progress.check_path()?;
    let marker = progress::marker_value(checksum, &info)?;
    let has_keys = |server: &Server| has_keys_in(server, options.map.targets().as_deref());
    let mut start = if options.resume && target.retry(has_keys)? { progress.load()? } else { 0 };
    let stored = |server: &Server| options.marker(server).interrupted_cut();
    if start > 0 && target.retry(stored)? != Some(marker) {
        writeln!(out, "the server may have lost keys of the interrupted import; starting over")?;
        start = 0;
    }
    progress.save(start)?;
    let hint = match options.is_restore {
        true => "repeat the command to finish",
        false => "--resume continues from there",
    };
    hint_at_interrupt(hint)?;
    // A restore has a marker of its own.
    if !options.is_restore {
        target.retry(|server| options.marker(server).begin(marker))?;
    }
    let mut transfer = Transfer {
        support,
        progress,
        start,
        server_evicts: info.evicts(),
        event_streams: event_streams::live_keys(&info),
        evicted_count: 0,
        unmerged_count: 0,
        existing: options.existing,
        existing_count: 0,
        has_found_keys: false,
        unsent_offset: 0,
        has_repeated: false,
    };
    let evicted_before = info.evicts().then(|| target.retry(evictions)).transpose()?;
    let sent = sources.into_iter().try_fold(0, |mut count, mut source| {
        if transfer.start < source.snapshot_len() {
            count += transfer.run(&mut source, target, options.rate)?;
        }
        transfer.start = transfer.start.saturating_sub(source.snapshot_len());
        transfer.progress.earlier_bytes += source.snapshot_len();
        anyhow::Ok(count)
    });
    let count = sent.map_err(|error| anyhow::anyhow!("{error:#}; {hint}"))?;
    if !options.is_restore {
        target.retry_printing(out, |server, out| transfer.support.create_indexes(server, out))?;
        target.retry(|server| transfer.support.libraries.copy(server))?;
        target.retry(|server| options.marker(server).finish())?;
    }
    transfer.progress.remove()?;
    report(&transfer, count, summary, out)?;
    if let Some(before) = evicted_before
        && let count @ 1.. = target.retry(|server| evictions_since(server, &before))?
    {
        writeln!(out, "The server has EVICTED {count} keys meanwhile. Raise maxmemory.")?;
        if !options.yes {
            return Ok(Outcome::KeysMissing);
        }
    }
    let has_events = transfer.unmerged_count == 0 || options.skip_unsupported;
    let has_kept = transfer.existing == Some(Existing::Keep) && transfer.has_found_keys;
    Ok(match (has_events, has_kept) {
        (false, _) => Outcome::EventsLeftOut,
        (true, true) => Outcome::SomeKept,
        (true, false) => Outcome::Complete,
    })
}

fn report(
    transfer: &Transfer,
    count: u64,
    summary: &FileSummary,
    out: &mut impl Write,
) -> Result<()> {
    let Transfer { server_evicts, evicted_count, unmerged_count, .. } = *transfer;
    let Transfer { existing, existing_count, has_repeated, .. } = *transfer;
    let kept_count = if existing == Some(Existing::Keep) { existing_count } else { 0 };
    let imported = count.saturating_sub(evicted_count + kept_count);
    writeln!(out, "imported {imported} keys of {}", summary.key_count)?;
    if let Some(existing) = existing {
        let bound = if has_repeated { "at least " } else { "" };
        let fate = if existing == Existing::Keep { "kept" } else { "overwritten" };
        writeln!(out, "{bound}{existing_count} existing keys were {fate}")?;
    }
    if evicted_count > 0 {
        writeln!(out, "warning: {evicted_count} keys were evicted while they arrived")?;
    }
    if server_evicts {
        writeln!(out, "warning: maxmemory-policy may have evicted imported keys; compare DBSIZE")?;
    }
    if unmerged_count > 0 {
        writeln!(
            out,
            "All keys have arrived, but up to {unmerged_count} unread events were left out: the \
             server's own streams have been trimmed, or have an earlier copy of them."
        )?;
    }
    Ok(())
}

/// Event streams do not count. Refuses the port of a core, which shows only a part of the keys.
pub(super) fn has_keys(server: &Server) -> Result<bool> {
    has_keys_in(server, None)
}

/// As [`has_keys`], for some databases or, with `None`, for all.
pub(super) fn has_keys_in(server: &Server, databases: Option<&[u16]>) -> Result<bool> {
    ensure!(
        !client::command(server, &["INFO", "cluster"])?.contains("quoring_at_core_port:1"),
        "this is the port of one core: give --at the node's own port"
    );
    masters(server)?.servers.iter().try_fold(false, |has_keys, master| {
        let mut link = client::Link::open(master)?;
        let info = Info::parse(&link.ask(&["INFO"])?.text()?).limited_to(databases);
        let streams = event_streams::live_keys(&info);
        Ok(has_keys || info.keys()? > event_streams::count_existing(&mut link, &info, &streams)?)
    })
}

/// A user who may not look up a single leader finds it by a redirect.
pub(super) fn masters(server: &Server) -> Result<Masters> {
    let info = Info::parse(&client::command(server, &["INFO", "replication", "cluster"])?);
    match info.is_spread() {
        true => Masters::ask(server),
        false if info.text("role").ok() == Some("master") => Ok(Masters::alone(server)),
        false => Masters::of(server, &info).or_else(|_| Ok(Masters::alone(server))),
    }
}

fn check(
    source: &mut Source,
    summary: &mut FileSummary,
    support: &mut Support,
    demand: &mut Demand,
) -> Result<()> {
    let (limits, hasher) = (EncodingLimits::default(), Hasher64::new([1, 2, 3, 4]));
    let (built, now_ms) = (Cell::new(None), time::now_ms());
    summary.checksum = source.read(
        "checking",
        |input, encoding| {
            let value = rdb::build(input, encoding, &limits, &hasher)?;
            Ok(value.map(|value| built.set(Some(value))).is_some())
        },
        |entry| {
            if let Record::Functions(source) = &entry.record
                && support.map.is_given()
            {
                support.libraries.add(source)?;
            }
            if let (true, Record::Key { name, expires_at_ms, .. }, Some(value)) =
                (summary.count_entry(entry, support), &entry.record, built.take())
                && let Some(db) = support.map.target_of(entry.database)
                && expires_at_ms.is_none_or(|at_ms| at_ms > now_ms)
            {
                demand.add(db, &keyspace::Entry::new(name, value, *expires_at_ms));
            }
            Ok(())
        },
    )?;
    for it in support.add_indexes(source) {
        summary.count_unsupported(it);
    }
    Ok(())
}

impl Options {
    pub(super) fn replacing(
        file: PathBuf,
        progress_file: PathBuf,
        existing: Option<Existing>,
        yes: bool,
    ) -> Options {
        Options {
            file,
            progress_file: Some(progress_file),
            replace: true,
            yes,
            is_restore: true,
            existing,
            ..Options::default()
        }
    }

    /// Whether the databases to be filled have keys. Fails if mapped ones have an application's.
    fn has_keys(&self, server: &Server) -> Result<bool> {
        if let Some(db) = loading::database_in_use(server, &self.map)? {
            bail!("database {db} of the server has keys, and --map-db needs an empty one");
        }
        has_keys_in(server, self.map.targets().as_deref())
    }

    /// The name under which the server shows this import. Several with a map may run at once.
    fn work(&self, kind: &str) -> String {
        match self.map.is_given() {
            true => format!("import {} {}", self.file.display(), self.map.flag()),
            false => kind.into(),
        }
    }

    fn marker<'a>(&self, server: &'a Server) -> RestoreMarker<'a> {
        RestoreMarker { db: self.map.home(), ..RestoreMarker::new(server, "import") }
    }

    fn paths(&self) -> impl Iterator<Item = &PathBuf> {
        [&self.file].into_iter().chain(&self.more_files)
    }

    /// Prints the findings. `None` if the file is rejected.
    fn accept(
        &self,
        findings: Result<FileSummary>,
        out: &mut impl Write,
    ) -> Result<Option<FileSummary>> {
        self.accept_file(&self.file, findings, out)
    }

    /// Returns false, and prints why, if the keys do not fit the server.
    fn accept_size(
        &self,
        demand: &Demand,
        target: &mut Failover,
        out: &mut impl Write,
    ) -> Result<bool> {
        let shortage = if self.yes || self.is_restore {
            None
        } else {
            target.retry(|it| demand.shortage(it))?
        };
        match shortage.map(|shortage| require_consent(false, &shortage)) {
            Some(Err(refusal)) => Ok(writeln!(out, "{refusal}").map(|()| false)?),
            _ => Ok(true),
        }
    }

    fn accept_file(
        &self,
        path: &Path,
        findings: Result<FileSummary>,
        out: &mut impl Write,
    ) -> Result<Option<FileSummary>> {
        let name = path.display();
        let summary = match findings {
            Err(error) if error.is::<Unreadable>() => {
                writeln!(out, "{name}: {error}. Nothing was imported.")?;
                return Ok(None);
            }
            result => result.with_context(|| name.to_string())?,
        };
        if let Some(first) = &summary.first_unsupported {
            summary.unsupported.iter().try_for_each(|it| writeln!(out, "unsupported: {it}"))?;
            writeln!(out, "{name}: {} unsupported, first {first}", summary.unsupported_count)?;
            if self.is_restore {
                writeln!(out, "No key was restored. A restore with --dir takes all of them.")?;
                return Ok(None);
            } else if !self.skip_unsupported {
                writeln!(out, "Nothing was imported. --skip-unsupported imports the rest.")?;
                return Ok(None);
            }
        }
        Ok(Some(summary))
    }
}

impl FileSummary {
    /// Returns whether the record is supported.
    fn count_entry(&mut self, entry: &Entry<'_>, support: &mut Support) -> bool {
        if let Some(refusal) = support.key_refusal(entry) {
            self.count_unsupported(refusal);
            return false;
        }
        for it in support.add_dictionaries(entry) {
            self.count_unsupported(it);
        }
        if let Record::Key { .. } = entry.record
            && let Some(db) = support.map.target_of(entry.database)
        {
            self.key_count += 1;
            self.database_count = self.database_count.max(usize::from(db) + 1);
        }
        true
    }

    fn count_unsupported(&mut self, what: String) {
        self.unsupported_count += 1;
        self.first_unsupported.get_or_insert_with(|| what.clone());
        self.unsupported.insert(what);
    }
}

impl Transfer {
    /// After a failure it continues at the first unacknowledged key. Returns the keys sent.
    fn run(
        &mut self,
        source: &mut Source,
        target: &mut Failover,
        rate: Option<NonZeroU32>,
    ) -> Result<u64> {
        let mut offset = self.start;
        self.unsent_offset = 0;
        loop {
            let opened = masters(target.server()).and_then(|it| Routes::open(it, rate, offset));
            let mut routes = match opened {
                Ok(routes) => routes,
                Err(error) => {
                    target.recover(&error)?;
                    continue;
                }
            };
            let sent = self.send(source, &mut routes);
            self.existing_count += routes.existing_count();
            self.has_found_keys |= routes.existing_count() > 0;
            if sent.is_ok() || routes.done_offset() > offset {
                target.on_progress();
            }
            offset = routes.done_offset();
            self.progress.save(offset)?;
            let error = match sent {
                Err(error) if is_transient(&error) => error,
                outcome => return outcome,
            };
            ensure!(
                !is_silence(&error) && routes.close(),
                "{error:#}. A node is silent, and may still run what it was sent: stop it first"
            );
            target.recover(&error)?;
        }
    }

    fn send(&mut self, source: &mut Source, routes: &mut Routes) -> Result<u64> {
        let (done_offset, mut count) = (routes.done_offset(), 0);
        // Dictionaries go first: the server's own words may leave no room for them.
        for command in self.support.commands().iter().filter(|_| done_offset == 0) {
            let pipeline = routes.begin_key(0, 0, command[1])?;
            pipeline.send(command).and_then(|()| pipeline.finish())?;
        }
        source.read("importing", source::skip_checked_value, |entry| {
            if let Record::Key { ref name, expires_at_ms, encoding } = entry.record
                && self.support.key_refusal(entry).is_none()
                && let Some(db) = self.support.map.target_of(entry.database)
            {
                count += u64::from(entry.offset >= self.start);
                if entry.offset >= done_offset {
                    let pipeline = routes.begin_key(entry.offset, db.into(), name)?;
                    let key = commands::Key { name, expires_at_ms, encoding, value: entry.value };
                    let arrival = match self.existing {
                        _ if self.is_event_stream(&key) => {
                            self.send_event_stream(&key, entry.expanded_bytes, pipeline)?
                        }
                        None => key.send(entry.expanded_bytes, pipeline)?,
                        Some(existing) => {
                            self.probe(entry.offset, name, pipeline)?;
                            let replaces = existing == Existing::Overwrite;
                            key.send_atomically(entry.expanded_bytes, replaces, pipeline)?
                        }
                    };
                    self.on_arrival(arrival, name, pipeline)?;
                }
            }
            if let Record::Functions(source) = &entry.record
                && entry.offset >= done_offset
                && !self.support.map.is_given()
            {
                let pipeline = routes.begin_key(entry.offset, 0, source)?;
                match self.existing {
                    Some(Existing::Keep) => pipeline.send(&[b"FUNCTION", b"LOAD", source])?,
                    _ => pipeline.send(&[b"FUNCTION", b"LOAD", b"REPLACE", source])?,
                }
                pipeline.finish()?;
            }
            self.progress.advance(routes.done_offset())
        })?;
        routes.finish().map(|()| count)
    }

    fn probe(&mut self, offset: u64, name: &[u8], pipeline: &mut Pipeline) -> Result<()> {
        if offset < self.unsent_offset {
            self.has_repeated = true;
            return Ok(());
        }
        self.unsent_offset = offset + 1;
        pipeline.probe(name)
    }

    fn is_event_stream(&self, key: &commands::Key<'_>) -> bool {
        is_stream_key(key.name)
            && key.encoding.is_stream()
            && self.event_streams.iter().any(|it| it.as_bytes() == key.name)
    }

    /// Never removes live events. A restore that overwrites keys leaves a live stream as it is.
    fn send_event_stream(
        &mut self,
        key: &commands::Key<'_>,
        expanded_bytes: u64,
        pipeline: &mut Pipeline,
    ) -> Result<Arrival> {
        let key = commands::Key { expires_at_ms: None, ..*key };
        if self.existing == Some(Existing::Overwrite) {
            return key.send_atomically(expanded_bytes, false, pipeline);
        }
        let staged = commands::staging_name(key.name);
        let arrival = commands::Key { name: &staged, ..key }.send(expanded_bytes, pipeline)?;
        ensure!(
            matches!(arrival, Arrival::Complete),
            "{} was evicted while it arrived",
            pipeline.describe_key()
        );
        let merge = [b"EVAL", MERGE_SCRIPT.as_bytes(), b"2", &staged, key.name];
        loop {
            if let outcome @ 1.. = pipeline.query_number(&merge)? {
                self.existing_count += u64::from(outcome >= 2);
                self.unmerged_count += outcome.saturating_sub(2);
                return Ok(arrival);
            }
        }
    }

    fn on_arrival(&mut self, arrival: Arrival, name: &[u8], pipeline: &mut Pipeline) -> Result<()> {
        let Arrival::LengthMismatch { sent, found } = arrival else { return Ok(()) };
        ensure!(
            self.server_evicts && found < sent,
            "{} was changed while it arrived: its length is {found}, not {sent}",
            pipeline.describe_key()
        );
        if self.existing.is_none() {
            pipeline.query_number(&[b"DEL", name])?;
        }
        self.evicted_count += 1;
        Ok(())
    }
}
