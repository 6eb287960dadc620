//! Imports an append-only file, or the files of a manifest, into an empty server.

use std::ffi::OsStr;
use std::fs::File;
use std::io::{Read, Write};
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, anyhow, bail, ensure};
use engine::rdb_file::aof;

use super::replay::sequence::{Command, Sequence};
use super::replay::{HOLD_MS_DEFAULT, Replay};
use super::source::{self, Source};
use super::support::Support;
use super::{FileSummary, Options, check};
use crate::ctl::capacity::Demand;
use crate::ctl::client::Server;
use crate::ctl::failover::Failover;
use crate::ctl::loading::{Closes, Loading, unfinished_work};
use crate::ctl::masters::require_together;

const WORK: &str = "import of an AOF";

pub(crate) fn is_aof(path: &Path) -> bool {
    let mut first = [0];
    path.is_dir()
        || path.extension().is_some_and(|extension| extension == "aof" || extension == "manifest")
        || path.is_file()
            && File::open(path).and_then(|mut file| file.read_exact(&mut first)).is_ok()
            && b"*#".contains(&first[0])
}

/// Returns false if the files are refused; then nothing was sent.
pub(super) fn import(options: &Options, server: &Server, out: &mut impl Write) -> Result<bool> {
    ensure!(
        !(options.replace || options.resume || options.destination.dir.is_some()),
        "the commands of an AOF need a running, empty server: no --replace, --resume or --dir"
    );
    if !options.check {
        require_together(server, "an AOF")?;
    }
    let mut support = Support::of((!options.check).then_some(server), &options.map)?;
    let has_keys = !options.check && options.has_keys(server)?;
    // Only an earlier attempt can have written to a database that it has closed.
    let is_repeated = match options.map.is_given() {
        true => has_keys,
        false => !options.check && unfinished_work(server)?.as_deref() == Some(WORK),
    };
    ensure!(is_repeated || !has_keys, "the server has keys; an AOF needs an empty one");
    let (name, mut summary) = (options.file.display(), FileSummary::default());
    let mut demand = Demand::default();
    let checked = check_all(options, &mut summary, &mut support, &mut demand, out);
    let (mut files, command_count) = match checked {
        Err(error) if !error.is::<std::io::Error>() => {
            writeln!(out, "{error:#}. Nothing was imported.")?;
            return Ok(false);
        }
        checked => checked?,
    };
    if !options.check {
        let clashes = support.libraries.take_clashes(server)?;
        clashes.into_iter().for_each(|clash| summary.count_unsupported(clash));
    }
    let Some(summary) = options.accept(Ok(summary), out)? else { return Ok(false) };
    if !options.check && !options.accept_size(&demand, &mut Failover::open(server)?, out)? {
        return Ok(false);
    }
    let amount = format!("{} keys and {command_count} commands", summary.key_count);
    if options.check {
        return Ok(writeln!(out, "{name} is sound: {amount}").map(|()| true)?);
    }
    let target = &mut Failover::open(server)?;
    let loading = Loading::begin_in(&options.map, target, &options.work(WORK), Closes::IfEmpty)?;
    let remedy = if loading.is_closed() { "" } else { "; FLUSHALL before the next import" };
    let mut replay_all = || {
        let mut replay = Replay::open(server, &options.map, HOLD_MS_DEFAULT, options.rate)?;
        let cleared = if is_repeated { replay.clear() } else { Ok(()) };
        let sent = cleared
            .and_then(|()| replay.prepare_for(&support))
            .and_then(|()| files.iter_mut().try_for_each(|it| send(it, &support, &mut replay)));
        replay.end(sent).map_err(|error| anyhow!("{error:#}{remedy}"))?;
        support.libraries.copy(server)?;
        support.create_indexes(server, out)
    };
    loading.conclude(target, replay_all())?;
    Ok(writeln!(out, "imported {amount}").map(|()| true)?)
}

/// Returns the open files and the number of their commands.
fn check_all(
    options: &Options,
    summary: &mut FileSummary,
    support: &mut Support,
    demand: &mut Demand,
    out: &mut impl Write,
) -> Result<(Vec<Source>, u64)> {
    let paths = list_files(&options.file).with_context(|| options.file.display().to_string())?;
    // All are opened at once, since a rewrite at a running server deletes them.
    let open = |path: &PathBuf| options.stores.open(path).map(Source::with_commands);
    let (mut files, mut count) = (paths.iter().map(open).collect::<Result<Vec<_>>>()?, 0);
    for (source, path) in files.iter_mut().zip(&paths) {
        let name = path.display().to_string();
        if source.has_snapshot()? {
            check(source, summary, support, demand).context(name.clone())?;
        }
        let read = read_commands(source, "refused", &mut |command| {
            match support.command_refusal(command) {
                None => count += 1,
                Some(refusal) => summary.count_unsupported(refusal),
            }
            if support.map.is_given() && command.args.is(0, "function") {
                support.libraries.on_command(command.args)?;
            }
            Ok(())
        });
        let rest = read.context(name.clone())?;
        let end = match (rest.is_in_transaction(), rest.window.is_empty()) {
            (false, true) => continue,
            (false, false) => format!("the command at offset {} is cut off", rest.offset),
            (true, _) => "the last transaction has no EXEC".into(),
        };
        ensure!(Some(path) == paths.last(), "{name}: {end}, and another file follows");
        ensure!(
            !aof::hides_commands(&rest.window),
            "{name}: refused at offset {}: a length reaches over later commands",
            rest.offset
        );
        writeln!(out, "warning: {name}: {end}; it is left out")?;
    }
    Ok((files, count))
}

/// The files in the order of loading.
fn list_files(path: &Path) -> Result<Vec<PathBuf>> {
    let is_manifest =
        |path: &Path| path.extension().is_some_and(|extension| extension == "manifest");
    if path.is_dir() {
        let mut entries = path.read_dir()?.collect::<Result<Vec<_>, _>>()?;
        entries.retain(|entry| {
            let is_temporary = entry.file_name().as_bytes().starts_with(b"temp-");
            is_manifest(&entry.path()) && entry.path().is_file() && !is_temporary
        });
        return match &entries[..] {
            [one] => list_files(&one.path()),
            [] => bail!("the directory has no manifest: name the appendonlydir, or a file"),
            _ => bail!("the directory has several manifests: name one"),
        };
    }
    if !is_manifest(path) {
        return Ok(vec![path.into()]);
    }
    let names = aof::manifest(&std::fs::read(path)?).map_err(|why| anyhow!("manifest: {why}"))?;
    Ok(names.iter().map(|name| path.with_file_name(OsStr::from_bytes(name))).collect())
}

fn send(source: &mut Source, support: &Support, replay: &mut Replay) -> Result<()> {
    if source.has_snapshot()? {
        source.read("importing", source::skip_value, |entry| {
            if support.key_refusal(entry).is_none() { replay.load(entry) } else { Ok(()) }
        })?;
    }
    let mut apply = |command: &Command<'_>| match support.command_refusal(command) {
        None => replay.apply(command),
        Some(_) => Ok(()),
    };
    read_commands(source, "stopped", &mut apply).map(drop)
}

/// Returns the state at the end of the file. An error begins with `failure` and the offset.
fn read_commands(
    source: &Source,
    failure: &str,
    visit: &mut impl FnMut(&Command<'_>) -> Result<()>,
) -> Result<Sequence> {
    let mut sequence = Sequence::starting_at(source.snapshot_len());
    while source.read_behind(sequence.offset, &mut sequence.window)? {
        sequence
            .drain(visit)
            .with_context(|| format!("{failure} at offset {}", sequence.offset))?;
    }
    Ok(sequence)
}
