//! `quoring-ctl export`: writes a snapshot of a running server as an RDB file. With spread leaders,
//! each shard has its own snapshot time.
//!
//! The server sends checkpoint blocks, and this program converts them to RDB to spare the server's
//! cores. The file gets its name only once it is complete and durable.

mod draft;
mod session;
mod spread;

use std::collections::VecDeque;
use std::fs::File;
use std::hash::{BuildHasher, RandomState};
use std::io::{Read, Seek, Write};
use std::num::NonZeroU32;
use std::path::{Path, PathBuf};
use std::time::{Duration, Instant};

use anyhow::{Context, Result, anyhow, bail, ensure};
use draft::Draft;
use engine::checkpoint::Contents;
use engine::checkpoint::values::Values;
use engine::hash::Hasher64;
use engine::number::parse_i64;
use engine::rdb::{Format, has_disputed_length};
use engine::rdb_file::writer::{Counts, FileWriter};
use indicatif::{ProgressBar, ProgressStyle};
use session::{Refusal, Session};

use super::client::{Server, UNEXPECTED};
use super::masters::are_spread;
use crate::ctl::wait::wait_until;

/// Well below the time for which a server defers new checkpoints.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Kept small, since one core may have to serve all of them in one event loop iteration.
const READS_IN_FLIGHT_MAX: usize = 2;

/// Attempts at an export with spread leaders.
const ATTEMPTS_MAX: usize = 5;

#[derive(clap::Args)]
pub struct Options {
    /// The RDB file to write; an existing RDB file is replaced at the end
    file: PathBuf,
    /// The oldest server that is to load it: redis-7.0 or redis-7.2 (also Valkey); redis-7.4,
    /// valkey-9 or valkey-9.1, with the expiry times of hash fields; redis-8.8, with those and the
    /// idempotent ids of streams; redis-8.12, also with the expiry times of set members
    /// [default: redis-7.2, with exit code 1 if that loses any of these]
    #[arg(long, value_parser = parse_format)]
    format: Option<Target>,
    /// Rate limit in megabytes per second
    #[arg(long, value_name = "MB")]
    rate: Option<NonZeroU32>,
    /// Comma-separated shards to export, for a cluster that has lost the others
    #[arg(long, value_name = "LIST", value_delimiter = ',')]
    only_shards: Vec<usize>,
}

#[derive(Clone, Copy)]
struct Target {
    format: Format,
    has_new_listpacks: bool,
}

const DEFAULT_TARGET: Target = Target { format: Format::Redis72, has_new_listpacks: false };

/// The snapshot that the server holds.
struct Snapshot {
    id: String,
    at_ms: i64,
    /// By shard; `None` if another node leads it.
    shards: Vec<Option<Contents>>,
}

/// A file that is being written.
struct Output<'a> {
    file: &'a mut File,
    writer: FileWriter,
    has_new_listpacks: bool,
    /// The operator has named the server that is to load the file.
    has_format: bool,
    bar: ProgressBar,
    megabytes_per_second: Option<NonZeroU32>,
    /// By shard: all its keys are in the file, or none is wanted.
    is_done: Vec<bool>,
}

/// Marks a connection or server error that occurs while shards are read.
#[derive(Debug)]
struct TransferInterrupted;

impl std::fmt::Display for TransferInterrupted {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the transfer was interrupted")
    }
}

/// A partly fetched shard.
struct ShardFetch {
    shard: usize,
    read_count: u64,
    block: Vec<u8>,
    values: Values,
}

pub fn export(options: &Options, server: &Server, out: &mut impl Write) -> Result<bool> {
    let name = options.file.display();
    ensure!(options.file != Path::new("-"), "an export cannot go to standard output: name a file");
    let path = options.file.canonicalize().or_else(|_| std::path::absolute(&options.file))?;
    ensure!(!path.exists() || path.is_file(), "{name} is not a regular file");
    ensure!(may_replace(&path), "{name} exists and is not an RDB file; it was not replaced");
    if super::unfinished::has_migration(server).unwrap_or(false) {
        eprintln!("warning: a migration is unfinished, so keys and expiry times may be wrong");
    } else {
        for work in super::unfinished::survey(server).lines {
            eprintln!("warning: keys may be missing, because of unfinished work: {work}");
        }
    }
    let folder = path.parent().unwrap_or(Path::new("/"));
    let mut draft = Draft::create(folder).with_context(|| format!("cannot write {name}"))?;
    // Flatten the error, so that a broken server connection is not mistaken for closed stdout.
    let counts = write(options, server, &mut draft.file)
        .map_err(|error| anyhow!("{error:#}; {name} was not written"))?;
    draft.persist(folder, &path)?;
    File::open(folder)?.sync_all()?;
    writeln!(out, "exported {} keys to {name}", counts.written)?;
    if let count @ 1.. = counts.of_modules {
        writeln!(out, "note: {count} keys need modules of Redis, such as JSON or vector sets")?;
    }
    if let count @ 1.. = counts.arrays {
        writeln!(out, "note: {count} keys are arrays, which need Redis 8.8 or later")?;
    }
    for (count, loss) in [
        (
            counts.without_deadlines,
            "hashes or sets lack the expiry times of their fields or members",
        ),
        (counts.without_idempotent_ids, "streams lack their idempotent ids"),
    ] {
        if count > 0 {
            writeln!(out, "warning: {count} {loss}; see --format")?;
        }
    }
    if let Some(Target { format, .. }) = options.format {
        let arrays = if format.is_since_8_8() { 0 } else { counts.arrays };
        let vector_sets = if format == Format::Valkey9 { counts.vector_sets } else { 0 };
        if arrays + vector_sets > 0 {
            writeln!(
                out,
                "the server of this --format refuses the file, because of {arrays} arrays and \
                 {vector_sets} vector sets. Delete those keys, or use Redis 8.8"
            )?;
            return Ok(false);
        }
    }
    let is_whole = counts.without_deadlines + counts.without_idempotent_ids == 0;
    if !is_whole && options.format.is_none() {
        writeln!(out, "--format redis-8.8 keeps them, and --format redis-7.2 accepts the loss")?;
        if counts.without_deadlines > 0 {
            writeln!(out, "members of sets keep their expiry times only with --format redis-8.12")?;
        }
        return Ok(false);
    }
    Ok(true)
}

/// A slip of the name must not destroy a key file or a log. An empty file is a placeholder.
fn may_replace(path: &Path) -> bool {
    let mut start = Vec::new();
    let _ = File::open(path).and_then(|file| file.take(6).read_to_end(&mut start));
    start.is_empty() || start.starts_with(b"REDIS") || start == b"VALKEY"
}

fn parse_format(name: &str) -> Result<Target> {
    let format = match name {
        "redis-7.0" => Format::Redis70,
        "redis-7.2" => Format::Redis72,
        "redis-7.4" => Format::Redis74,
        "redis-8.8" => Format::Redis88,
        "redis-8.12" => Format::Redis812,
        "valkey-9" | "valkey-9.1" => Format::Valkey9,
        _ => bail!(
            "the formats are redis-7.0, redis-7.2, redis-7.4, redis-8.8, redis-8.12, valkey-9 and \
             valkey-9.1"
        ),
    };
    Ok(Target { format, has_new_listpacks: format.is_since_8_8() || name == "valkey-9.1" })
}

/// With spread leaders, a leader change may interrupt a transfer; the file is then restarted.
fn write(options: &Options, server: &Server, file: &mut File) -> Result<Counts> {
    let mut attempts = 1;
    loop {
        let mut session = Session::open(server)?;
        let snapshot = begin(&mut session)?;
        let error = match write_once(options, server, session, &snapshot, file) {
            Err(error)
                if error.is::<TransferInterrupted>() && are_spread(server).unwrap_or(false) =>
            {
                error
            }
            outcome => return outcome,
        };
        ensure!(
            attempts < ATTEMPTS_MAX,
            "{error:#}; that was attempt {attempts}: if leads move, run quoring-ctl balance off"
        );
        eprintln!("retrying: {error:#}");
        attempts += 1;
        file.set_len(0)?;
        file.rewind()?;
    }
}

fn write_once(
    options: &Options,
    server: &Server,
    mut session: Session,
    snapshot: &Snapshot,
    file: &mut File,
) -> Result<Counts> {
    let (only, count) = (&options.only_shards, snapshot.shards.len());
    ensure!(only.iter().all(|shard| *shard < count), "the shards are 0 to {}", count - 1);
    // The sizes are hints to the loader, so those of the first node will do.
    let mut sizes = Contents::default();
    for shard in snapshot.shards.iter().flatten() {
        sizes.keys.iter_mut().zip(shard.keys).for_each(|(sum, more)| *sum += more);
    }
    let style = ProgressStyle::with_template("exporting {wide_bar} {pos}/{len} keys {eta}")?;
    let Target { format, has_new_listpacks } = options.format.unwrap_or(DEFAULT_TARGET);
    let mut output = Output {
        file,
        writer: FileWriter::new(format, snapshot.at_ms, sizes)
            .with_new_listpacks(has_new_listpacks),
        has_new_listpacks,
        has_format: options.format.is_some(),
        bar: ProgressBar::new(0).with_style(style),
        megabytes_per_second: options.rate,
        is_done: (0..count).map(|shard| !only.is_empty() && !only.contains(&shard)).collect(),
    };
    output.write_shards(&mut session, snapshot)?;
    drop(session);
    if output.is_done.contains(&false) {
        spread::export_remaining(server, &mut output)?;
    }
    let Output { file, writer, is_done, .. } = output;
    assert!(!is_done.contains(&false), "a file has all shards");
    let counts = writer.counts;
    file.write_all(&writer.finish())?;
    file.sync_all()?;
    Ok(counts)
}

impl Output<'_> {
    /// Writes the shards of this snapshot that the file lacks.
    fn write_shards(&mut self, session: &mut Session, snapshot: &Snapshot) -> Result<()> {
        let Output { file, writer, has_new_listpacks, has_format, bar, is_done, .. } = self;
        let led = (0..is_done.len()).filter(|shard| snapshot.shards[*shard].is_some());
        let (done, shards): (Vec<usize>, Vec<usize>) = led.partition(|shard| is_done[*shard]);
        if let ([shard, ..], []) = (&done[..], &shards[..]) {
            // No shard is needed from this node. Read once anyway: the server ends an export at a
            // disconnect only if that connection has read from it.
            let sent = session.send(&["EXPORTREAD", &shard.to_string(), &snapshot.id, "0"]);
            let _ = sent.and_then(|()| session.read());
        }
        let contents = shards.iter().flat_map(|shard| &snapshot.shards[*shard]);
        let key_count: u64 = contents.flat_map(|contents| contents.keys).sum();
        let expected = writer.counts.written + writer.counts.expired + key_count;
        bar.inc_length(key_count);
        fetch(session, &snapshot.id, &shards, self.megabytes_per_second, |values, block| {
            let mut is_disputed = false;
            let read = values.read(block, |head, value| {
                if !*has_new_listpacks && has_disputed_length(value) {
                    is_disputed = true;
                    eprintln!(
                        "quoring-ctl: warning: Redis 8.8 and Valkey 9.1 crash when they read the \
                         stream \"{}\" in db{} of this file. For them, use --format redis-8.8 \
                         or valkey-9.1",
                        head.key.escape_ascii(),
                        head.db
                    );
                }
                writer.add(head, value)
            });
            read.context("the server's data is unreadable; use the quoring-ctl of its version")?;
            ensure!(
                !is_disputed || *has_format,
                "no file suits all servers: name the one that is to load it with --format"
            );
            if values.system.revision() > 0 {
                if !values.system.table(engine::system::Section::Indexes).is_empty() {
                    eprintln!(
                        "quoring-ctl: note: Redis and Valkey skip this file's search indexes and \
                         dictionaries; quoring-ctl import loads them"
                    );
                }
                writer.add_indexes(&values.system);
                writer.add_libraries(&std::mem::take(&mut values.system));
            }
            bar.set_position(writer.counts.written);
            Ok(file.write_all(&writer.take())?)
        })?;
        let found = writer.counts.written + writer.counts.expired;
        ensure!(found == expected, "the exported keys differ from those that the server announced");
        for shard in shards {
            is_done[shard] = true;
        }
        Ok(())
    }
}

/// Waits until no checkpoint and no other export is in progress.
fn begin(session: &mut Session) -> Result<Snapshot> {
    let mut last_reason = String::new();
    let reply = wait_until(RETRY_PAUSE, |_| {
        session.send(&["EXPORTBEGIN"])?;
        let error = match session.read() {
            Ok(reply) => return Ok(Some(reply)),
            Err(error) => error,
        };
        let refusal = error.downcast_ref::<Refusal>();
        let Some(why) = refusal.and_then(|it| it.0.strip_prefix("TRYAGAIN ")) else {
            return Err(error);
        };
        if std::mem::replace(&mut last_reason, why.into()) != why {
            eprintln!("waiting: {why}");
        }
        Ok(None)
    })?;
    let [id, at_ms, shards @ ..] = &reply[..] else { bail!(UNEXPECTED) };
    let decode = |shard: &Vec<u8>| (!shard.is_empty()).then(|| Contents::decode(shard)).transpose();
    let shards = shards.iter().map(decode).collect::<Result<_, _>>()?;
    let at_ms = parse_i64(at_ms).context(UNEXPECTED)?;
    Ok(Snapshot { id: String::from_utf8(id.clone())?, at_ms, shards })
}

/// Reads shards round-robin, because writes to each queue up blocks in the server.
fn fetch(
    session: &mut Session,
    id: &str,
    shards: &[usize],
    megabytes_per_second: Option<NonZeroU32>,
    mut on_block: impl FnMut(&mut Values, &[u8]) -> Result<()>,
) -> Result<()> {
    let hasher = Hasher64::new([0, 1, 2, 3].map(|seed| RandomState::new().hash_one(seed)));
    let start = |shard| {
        let values = Values::new(hasher.clone());
        ShardFetch { shard, read_count: 0, block: Vec::new(), values }
    };
    let mut queue: VecDeque<_> = shards.iter().copied().map(start).collect();
    let mut in_flight = 0;
    loop {
        let requested_at = Instant::now();
        for ShardFetch { shard, read_count, .. } in
            queue.iter().take(READS_IN_FLIGHT_MAX).skip(in_flight)
        {
            let (shard, read_count) = (shard.to_string(), read_count.to_string());
            session.send(&["EXPORTREAD", &shard, id, &read_count]).context(TransferInterrupted)?;
            in_flight += 1;
        }
        let Some(mut next) = queue.pop_front() else { return Ok(()) };
        let reply = session.read().context(TransferInterrupted)?;
        let [state, bytes] = &reply[..] else { bail!(UNEXPECTED) };
        in_flight -= 1;
        next.read_count += 1;
        next.block.extend_from_slice(bytes);
        match &state[..] {
            b"part" => {}
            b"block" => on_block(&mut next.values, &std::mem::take(&mut next.block))?,
            b"end" => continue,
            _ => bail!(UNEXPECTED),
        }
        queue.push_back(next);
        if let Some(rate) = megabytes_per_second {
            let due = Duration::from_micros(bytes.len() as u64) / rate.get();
            std::thread::sleep(due.saturating_sub(requested_at.elapsed()));
        }
    }
}
