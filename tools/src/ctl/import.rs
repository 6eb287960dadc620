//! `quoring-ctl import`: loads RDB files or an AOF into a running server.
//!
//! The file is read twice. The first pass checks all of it, so a corrupt file loads nothing. The
//! second sends commands that replace whole keys, so any part of it may be repeated.
//!
//! - `source`: the file, record by record. `commands`: a key as commands.
//! - `pipeline`: a connection. `routes`: all of them.
//! - `progress`: the file from which an import resumes.
//! - `support`: the data that the target would refuse.
//! - `offline`: into a new directory instead. `stores`: files in S3.
//! - `aof`: append-only files. `replay`: commands that must not be repeated.

mod aof;
pub(super) mod commands;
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
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use commands::Arrival;
use engine::hash::Hasher64;
use engine::keyspace;
use engine::rdb::{self, file::Record};
use engine::value::limits::EncodingLimits;
use pipeline::{Moved, Pipeline};
use progress::Progress;
use routes::Routes;
use source::{Entry, Source, Unreadable};
use support::Support;

use super::archive::time;
use super::capacity::Demand;
pub use super::client as link;
use super::client::{self, Server};
use super::destination::Destination;
use super::event_streams::{self, MERGE_SCRIPT, is_stream_key};
use super::masters::{Masters, are_spread};
use super::operator::require_consent;
use super::status::Info;
use super::unfinished::RestoreMarker;

pub(super) const RESUME_HINT: &str = "--resume continues from there";

/// Maximum redirects without progress: one to reach the leader, and one per hand-over.
const REDIRECTS_MAX: usize = 8;

/// The time for all nodes to learn of a shard's new leader.
const MOVE_WAIT: Duration = Duration::from_millis(250);

#[derive(clap::Args, Default)]
#[command(group(clap::ArgGroup::new("online").multiple(true).conflicts_with("dir")
    .args(["check", "replace", "resume", "rate", "progress_file"])))]
pub struct Options {
    /// An RDB file of Redis up to 8.12 or Valkey up to 9.2, also as s3://BUCKET/PREFIX/NAME; or an
    /// AOF: its directory, its manifest or its single file
    file: PathBuf,
    /// More RDB files, such as those of the other shards
    #[arg(conflicts_with = "dir")]
    more_files: Vec<PathBuf>,
    #[command(flatten)]
    destination: Destination,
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
}

/// How a restore treats keys that the server already has. Either way it counts them, and sends each
/// key atomically.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Existing {
    Overwrite,
    Keep,
}

/// The findings of the first pass.
#[derive(Default)]
struct FileSummary {
    key_count: u64,
    unsupported_count: u64,
    first_unsupported: Option<String>,
    unsupported: BTreeSet<String>,
    checksum: u64,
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
}

/// Imports the file. Returns false if it is refused, or if unread events were left out.
pub fn import(options: &Options, server: &Server, out: &mut impl Write) -> Result<bool> {
    let paths: Vec<_> = options.paths().collect();
    if paths.iter().any(|path| aof::is_aof(path)) {
        ensure!(paths.len() == 1, "an AOF is imported alone; name its directory or manifest");
        return aof::import(options, server, out);
    }
    if let Some(path) = &options.destination.dir {
        return offline::import(options, &mut options.stores.open(&options.file)?, path, out);
    }
    import_sources(options, options.paths().map(|path| options.stores.open(path)), server, out)
}

/// Imports RDB files into a server. `opened` has one for each path of the options.
pub(super) fn import_sources(
    options: &Options,
    opened: impl IntoIterator<Item = Result<Source>>,
    server: &Server,
    out: &mut impl Write,
) -> Result<bool> {
    if !options.check {
        let may_have_keys = options.replace || options.resume;
        ensure!(
            !has_keys(server)? || may_have_keys,
            "the server has keys: give --replace or --resume"
        );
    }
    let (mut sources, mut total) = (Vec::new(), FileSummary::default());
    let mut support = Support::of((!options.check).then_some(server))?;
    let mut demand = Demand::default();
    for (path, source) in options.paths().zip(opened) {
        let (mut source, mut summary) = (source?, FileSummary::default());
        let findings =
            check(&mut source, &mut summary, &mut support, &mut demand).map(|()| summary);
        let Some(summary) = options.accept_file(path, findings, out)? else { continue };
        if options.check {
            writeln!(out, "{} is sound: {} keys", path.display(), summary.key_count)?;
        }
        total.key_count += summary.key_count;
        total.checksum = total.checksum.rotate_left(1) ^ summary.checksum;
        sources.push(source);
    }
    if sources.len() < options.paths().count() || !options.accept_size(&demand, server, out)? {
        return Ok(false);
    }
    if options.check { Ok(true) } else { load(options, sources, (&total, support), server, out) }
}

fn load(
    options: &Options,
    sources: Vec<Source>,
    (summary, support): (&FileSummary, Support),
    server: &Server,
    out: &mut impl Write,
) -> Result<bool> {
    let local = options.file.file_name().filter(|_| stores::is_remote(&options.file));
    let name = local.map_or(&*options.file, Path::new).display();
    let path = options.progress_file.clone().unwrap_or_else(|| format!("{name}.progress").into());
    let info = Info::parse(&client::command(server, &["INFO"])?);
    let mut progress = Progress::new(path, summary.checksum, info.data_id()?);
    progress.check_path()?;
    // Saved progress does not apply to an empty server.
    let start = if options.resume && has_keys(server)? { progress.load()? } else { 0 };
    progress.save(start)?;
    // A restore has a marker of its own.
    let marker =
        options.existing.is_none().then(|| RestoreMarker { server, command: "import".into() });
    marker.as_ref().map(|marker| marker.begin(0)).transpose()?;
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
    };
    let sent = sources.into_iter().try_fold(0, |mut count, mut source| {
        if transfer.start < source.snapshot_len() {
            count += transfer.run(&mut source, server.clone(), options.rate)?;
        }
        transfer.start = transfer.start.saturating_sub(source.snapshot_len());
        transfer.progress.earlier_bytes += source.snapshot_len();
        anyhow::Ok(count)
    });
    // Flatten the error, so that a broken server connection is not mistaken for closed stdout.
    let count = sent.map_err(|error| anyhow::anyhow!("{error:#}; {RESUME_HINT}"))?;
    let Transfer { progress, server_evicts, evicted_count, unmerged_count, .. } = transfer;
    let Transfer { existing, existing_count, .. } = transfer;
    marker.iter().try_for_each(RestoreMarker::finish)?;
    progress.remove()?;
    let kept_count = if existing == Some(Existing::Keep) { existing_count } else { 0 };
    let imported = count.saturating_sub(evicted_count + kept_count);
    writeln!(out, "imported {imported} keys of {}", summary.key_count)?;
    match existing {
        Some(Existing::Overwrite) => {
            writeln!(out, "{existing_count} existing keys were overwritten")?
        }
        Some(Existing::Keep) => writeln!(out, "{existing_count} existing keys were kept")?,
        None => {}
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
    Ok(unmerged_count == 0 || options.skip_unsupported)
}

/// Event streams do not count. Refuses the port of a core, which shows only a part of the keys.
pub(super) fn has_keys(server: &Server) -> Result<bool> {
    ensure!(
        !client::command(server, &["INFO", "cluster"])?.contains("quoring_at_core_port:1"),
        "this is the port of one core: give --at the node's own port"
    );
    let masters = if are_spread(server)? { Masters::ask(server)? } else { Masters::alone(server) };
    masters.servers.iter().try_fold(false, |has_keys, master| {
        let mut link = client::Link::open(master)?;
        let info = Info::parse(&link.ask(&["INFO"])?.text()?);
        let streams = event_streams::live_keys(&info);
        Ok(has_keys || info.keys()? > event_streams::count_existing(&mut link, &info, &streams)?)
    })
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
            if let (true, Record::Key { name, expires_at_ms, .. }, Some(value)) =
                (summary.count_entry(entry, support), &entry.record, built.take())
                && expires_at_ms.is_none_or(|at_ms| at_ms > now_ms)
            {
                demand
                    .add(entry.database as u16, &keyspace::Entry::new(name, value, *expires_at_ms));
            }
            Ok(())
        },
    )?;
    Ok(())
}

impl Options {
    pub(super) fn replacing(
        file: PathBuf,
        progress_file: PathBuf,
        existing: Option<Existing>,
    ) -> Options {
        Options {
            file,
            progress_file: Some(progress_file),
            replace: true,
            yes: true,
            existing,
            ..Options::default()
        }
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
    fn accept_size(&self, demand: &Demand, server: &Server, out: &mut impl Write) -> Result<bool> {
        let shortage = if self.check || self.yes { None } else { demand.shortage(server)? };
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
            if !self.skip_unsupported {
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
        support.add_dictionaries(entry).into_iter().for_each(|it| self.count_unsupported(it));
        self.key_count += u64::from(matches!(entry.record, Record::Key { .. }));
        true
    }

    fn count_unsupported(&mut self, what: String) {
        self.unsupported_count += 1;
        self.first_unsupported.get_or_insert_with(|| what.clone());
        self.unsupported.insert(what);
    }
}

impl Transfer {
    /// Follows redirects. Returns the number of keys sent.
    fn run(
        &mut self,
        source: &mut Source,
        mut server: Server,
        rate: Option<NonZeroU32>,
    ) -> Result<u64> {
        let (mut offset, mut redirects) = (self.start, 0);
        while redirects <= REDIRECTS_MAX {
            let is_spread = are_spread(&server)?;
            let masters = if is_spread { Masters::ask(&server)? } else { Masters::alone(&server) };
            let mut routes = Routes::open(masters, rate, offset)?;
            let sent = self.send(source, &mut routes);
            self.existing_count += routes.existing_count();
            redirects = if routes.done_offset() > offset { 1 } else { redirects + 1 };
            offset = routes.done_offset();
            self.progress.save(offset)?;
            let moved: Moved = match sent {
                Ok(count) => return Ok(count),
                Err(error) => error.downcast()?,
            };
            routes.close();
            match is_spread {
                true => std::thread::sleep(MOVE_WAIT),
                false => Moved { host: server.host, port: server.port } = moved,
            }
        }
        anyhow::bail!("the nodes redirected more than {REDIRECTS_MAX} times")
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
            {
                count += u64::from(entry.offset >= self.start);
                if entry.offset >= done_offset {
                    let pipeline = routes.begin_key(entry.offset, entry.database, name)?;
                    let key = commands::Key { name, expires_at_ms, encoding, value: entry.value };
                    let arrival = match self.existing {
                        _ if self.is_event_stream(&key) => {
                            self.send_event_stream(&key, entry.expanded_bytes, pipeline)?
                        }
                        None => key.send(entry.expanded_bytes, pipeline)?,
                        Some(existing) => {
                            pipeline.probe(name)?;
                            let replaces = existing == Existing::Overwrite;
                            key.send_atomically(entry.expanded_bytes, replaces, pipeline)?
                        }
                    };
                    self.on_arrival(arrival, name, pipeline)?;
                }
            }
            if let Record::Functions(source) = &entry.record
                && entry.offset >= done_offset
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
