//! `quoring-ctl import`: the keys of an RDB file into a running server.
//!
//! The file is read twice. The first pass checks all of it, so a damaged file loads nothing. The
//! second sends commands that replace whole keys, so any part of it may be repeated.
//!
//! - `source`: the file, record by record. `commands`: a key as commands.
//! - `pipeline`: the connection. `progress`: the note from which an import resumes.

mod commands;
mod pipeline;
mod progress;
mod source;

use std::io::Write;
use std::num::NonZeroU32;
use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use engine::hash::Hasher64;
use engine::limits::DATABASE_COUNT;
use engine::rdb::{self, file::Record};
use engine::value::limits::EncodingLimits;

use super::status::{self, Server};
use pipeline::Pipeline;
use progress::Progress;
use source::{Source, Unreadable};

#[derive(clap::Args)]
pub struct Options {
    /// An RDB file of Redis up to 8.8 or Valkey up to 9
    file: PathBuf,
    /// Only check the file; no server is needed
    #[arg(long)]
    check: bool,
    /// Import into a server that has keys; keys of the same name are replaced
    #[arg(long)]
    replace: bool,
    /// Go on where an interrupted import of this file stopped
    #[arg(long)]
    resume: bool,
    /// Leave out functions, values of modules and databases above 15
    #[arg(long)]
    skip_unsupported: bool,
    /// Send at most so many megabytes a second
    #[arg(long, value_name = "MB")]
    rate: Option<NonZeroU32>,
    /// The note that --resume reads [default: FILE.progress]
    #[arg(long, value_name = "PATH")]
    progress_file: Option<PathBuf>,
}

/// The findings of the first pass.
#[derive(Default)]
struct Contents {
    key_count: u64,
    unsupported_count: u64,
    first_unsupported: Option<String>,
    checksum: u64,
}

/// Imports the file. Returns false if it is refused; then nothing was sent.
pub fn import(options: &Options, server: &Server, out: &mut impl Write) -> Result<bool> {
    let name = options.file.display();
    let mut source = Source::open(&options.file).with_context(|| name.to_string())?;
    if !options.check {
        let may_have_keys = options.replace || options.resume;
        ensure!(
            !has_keys(server)? || may_have_keys,
            "the server has keys: give --replace or --resume"
        );
    }
    let contents = match check(&mut source) {
        Err(error) if error.is::<Unreadable>() => {
            writeln!(out, "{name}: {error}. Nothing was imported.")?;
            return Ok(false);
        }
        result => result.with_context(|| name.to_string())?,
    };
    if let Some(first) = &contents.first_unsupported {
        writeln!(out, "{name}: {} unsupported, first {first}", contents.unsupported_count)?;
        if !options.skip_unsupported {
            writeln!(out, "Nothing was imported. --skip-unsupported imports the rest.")?;
            return Ok(false);
        }
    }
    if options.check {
        writeln!(out, "{name} is sound: {} keys", contents.key_count)?;
        return Ok(true);
    }
    let path = options.progress_file.clone().unwrap_or_else(|| format!("{name}.progress").into());
    let mut progress = Progress::new(path, contents.checksum, server);
    // An empty server has none of what the note counts as done.
    let start = if options.resume && has_keys(server)? { progress.load()? } else { 0 };
    progress.save(start)?;
    let mut pipeline = Pipeline::open(server, options.rate, start)?;
    let sent = send(&mut source, &mut pipeline, &mut progress);
    progress.save(pipeline.done_offset())?;
    // Flattened, since a broken pipe to the server must not pass for one of standard output.
    let count = sent.map_err(|error| anyhow::anyhow!("{error:#}; --resume goes on from there"))?;
    progress.remove()?;
    writeln!(out, "imported {count} keys of {}", contents.key_count)?;
    Ok(true)
}

fn has_keys(server: &Server) -> Result<bool> {
    Ok(status::command(server, &["INFO", "keyspace"])?.contains("keys="))
}

fn check(source: &mut Source) -> Result<Contents> {
    let (limits, hasher) = (EncodingLimits::default(), Hasher64::new([1, 2, 3, 4]));
    let mut contents = Contents::default();
    contents.checksum = source.read(
        "checking",
        |input, encoding| Ok(rdb::build(input, encoding, &limits, &hasher)?.is_some()),
        |entry| {
            let unsupported = match &entry.record {
                Record::Key { .. } if entry.database < DATABASE_COUNT as u64 => {
                    contents.key_count += 1;
                    return Ok(());
                }
                Record::Key { .. } => format!("a key of database {}", entry.database),
                Record::ModuleKey(name) => {
                    format!("the key \"{}\" of a module", name.escape_ascii())
                }
                Record::Functions => "a library of functions".into(),
                Record::Database(_) | Record::End { .. } => return Ok(()),
            };
            contents.unsupported_count += 1;
            contents.first_unsupported.get_or_insert(unsupported);
            Ok(())
        },
    )?;
    Ok(contents)
}

/// Returns the number of keys sent.
fn send(source: &mut Source, pipeline: &mut Pipeline, progress: &mut Progress) -> Result<u64> {
    let (start, mut count) = (pipeline.done_offset(), 0);
    source.read("importing", source::skip_value, |entry| {
        if let Record::Key { name, expires_at_ms, encoding } = &entry.record
            && entry.database < DATABASE_COUNT as u64
            && entry.offset >= start
        {
            pipeline.begin_key(entry.offset, entry.database)?;
            let key = commands::Key {
                name,
                expires_at_ms: *expires_at_ms,
                encoding: *encoding,
                value: entry.value,
            };
            key.send(entry.expanded_bytes, pipeline)?;
            count += 1;
        }
        progress.advance(pipeline.done_offset())
    })?;
    pipeline.finish().map(|()| count)
}
